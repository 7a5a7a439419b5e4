//! Compares this build's encoding of every message, byte by byte, with the encoding of the last
//! release, which is recorded in `released.txt`.
//!
//! Identical bytes prove compatibility in both directions. rkyv numbers variants by their position,
//! so the samples name every variant, and use no list such as `Op::ALL` that would be reordered with
//! them. To change a message, add a new packet type. Record a release with the following command, and
//! never use it to accept a change:
//!
//! `WATCHFIRE_RECORD=1 cargo test -p watchfire-wire --test wire released::`

#![allow(clippy::too_many_lines, reason = "one function lists every message")]

use core::net::SocketAddr;
use std::time::Duration;

use watchfire_wire::frame::{FrameBuf, Seal};
use watchfire_wire::keys::KeyRing;
use watchfire_wire::limits::DATAGRAM_BYTES;
use watchfire_wire::message::batch::{BatchPacket, ChecksUpdate, RecentHead, Route};
use watchfire_wire::message::evidence::EvidencePacket;
use watchfire_wire::message::overrides::{Op, Override, OverridesBody, member_key};
use watchfire_wire::message::replica::{
    Claim, Cover, Delta, FailureShare, Floor, Head, Hold, Opinion, ProbeRequest, ProbeSummary,
    Replica, Slot, Value,
};
use watchfire_wire::message::swim::{MemberState, Profile, Rumor, Swim};
use watchfire_wire::message::traffic::{
    CheckReport, KnownBackground, RateSum, Traffic, TrafficPacket,
};
use watchfire_wire::message::{Body, Message, Packet, PacketType};
use watchfire_wire::{Actor, Cause, CheckId, Finding, NodeId, Severity, Verdict, Vote};

const RECORD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released.txt");

const CHECK: CheckId = CheckId([5; 16]);

const fn sample_actor(n: u64) -> Actor {
    Actor {
        node: NodeId(n),
        epoch: n + 1,
        boot: n + 2,
    }
}

fn sample_rumors() -> Vec<Rumor> {
    let alive = |addr: [u8; 4]| {
        MemberState::Alive(Profile {
            name: "a-name-longer-than-inline".to_owned(),
            addr: SocketAddr::from((addr, 7946)),
            capacity: 100,
            draining: false,
            prober_healthy: true,
            braked: [false; 2],
            checks: 11,
            keys: vec![2, 1],
            protocol_min: 2,
            protocol_max: 2,
        })
    };
    let by = NodeId(9);
    let all = [
        alive([127, 0, 1, 2]),
        MemberState::Suspect { by },
        MemberState::Dead { by },
        MemberState::Left,
    ];
    let rumor = |(incarnation, claimed)| Rumor {
        about: sample_actor(3),
        incarnation,
        state: claimed,
    };
    (4..).zip(all).map(rumor).collect()
}

fn sample_swim_messages() -> Vec<Swim> {
    let (seq, target, nonce, token) = (1, NodeId(2), 3, 4);
    vec![
        Swim::Ping {
            seq,
            to: target,
            digest: 5,
            view: 6,
        },
        Swim::Ack {
            synchronised: true,
            seq,
            digest: 5,
            view: 6,
            wall_ms: 7,
        },
        Swim::PingReq {
            seq,
            target,
            window_us: 8,
        },
        Swim::IndirectAck { seq, target },
        Swim::Nack { seq },
        Swim::JoinRequest { nonce },
        Swim::JoinToken { nonce, token },
        Swim::Join {
            nonce,
            token,
            found_no_conflict: true,
        },
        Swim::Welcome {
            nonce,
            epoch_floor: 9,
        },
        Swim::Gossip,
        Swim::View {
            parts: vec![1, 2],
            answer: true,
        },
        Swim::Roster,
    ]
}

fn sample_replica_messages() -> Vec<Replica> {
    let (pull, token, ask) = (1, 2, 3);
    let slot = |hold| Slot {
        check: CHECK,
        seq: 1,
        term: 2,
        priority: 3,
        hold,
        value: Value {
            verdict: Verdict::Down,
            reason: Cause::from_code(4),
            contrary: 5,
            agreed: 6,
            dissented: 7,
            latency_us: 8,
            since_ms: 9,
            confirmed_by: NodeId(10),
        },
    };
    let floors = vec![Floor {
        node: NodeId(1),
        epoch: 2,
    }];
    let question = ProbeRequest::new(ask, CHECK, Duration::from_millis(4));
    vec![
        Replica::Pull {
            pull,
            claims: vec![Claim {
                actor: sample_actor(1),
                seq: 2,
                digest: 3,
            }],
            cover: Some(Cover {
                first: sample_actor(1),
                last: sample_actor(2),
            }),
            floors: floors.clone(),
        },
        Replica::Part {
            pull,
            answer: 2,
            index: 3,
            count: 4,
            deltas: vec![Delta {
                actor: sample_actor(1),
                lo: 5,
                hi: 6,
                trim: 7,
                snapshot: true,
                slots: [Hold::Live, Hold::Released, Hold::Declined]
                    .map(slot)
                    .into(),
            }],
            floors,
        },
        Replica::BulkOffer { pull, token },
        Replica::BulkHello { pull, token },
        Replica::Notify {
            heads: vec![Head {
                actor: sample_actor(1),
                seq: 2,
            }],
            hops: 3,
        },
        Replica::SecondOpinionRequest {
            questions: vec![question],
        },
        Replica::Opinion {
            opinions: [Vote::Pass, Vote::Fail, Vote::Abstain]
                .map(|answer| Opinion {
                    request_id: ask,
                    check: CHECK,
                    answer,
                })
                .into(),
        },
        Replica::Query { question },
        Replica::QueryResponse {
            query: 1,
            check: CHECK,
            summary: ProbeSummary {
                cause: Cause::from_code(2),
                degraded: true,
                status: 3,
                connect_us: Some(4),
                tls_us: None,
                first_byte_us: Some(5),
                total_us: 6,
            },
        },
        Replica::SetRequest {
            set: 1,
            from: 2,
            sums: vec![3, 4],
        },
        Replica::SetPart {
            set: 1,
            from: 2,
            last: 3,
            differ: 4,
            prefixes: vec![5, 6],
        },
    ]
}

fn sample_override_messages() -> Vec<OverridesBody> {
    let record = |op| Override {
        counter: 1,
        by: sample_actor(2),
        op,
        at_ms: 3,
        until_ms: 4,
        author: "root@node-1".to_owned(),
        reason: "a reason longer than inline".to_owned(),
        names: vec!["short".to_owned(), "a-name-longer-than-inline".to_owned()],
    };
    vec![
        OverridesBody::Digest { digest: 1 },
        OverridesBody::Compare {
            sums: vec![1, 2],
            answer: true,
        },
        OverridesBody::Records {
            hops: 1,
            records: [
                Op::Auto,
                Op::Up,
                Op::Down,
                Op::Drain,
                Op::Freeze,
                Op::Evict,
                Op::Forget,
            ]
            .map(record)
            .into(),
        },
    ]
}

/// Returns the name under which `body` is recorded. The match is exhaustive, so a new message type
/// fails to compile until it is named here. It must then also be added to the samples above.
fn recorded_name(body: &Body) -> &'static str {
    match body {
        Body::Swim(swim) => match swim {
            Swim::Ping { .. } => "ping",
            Swim::Ack { .. } => "ack",
            Swim::PingReq { .. } => "ping-req",
            Swim::IndirectAck { .. } => "relayed",
            Swim::Nack { .. } => "nack",
            Swim::JoinRequest { .. } => "join-ask",
            Swim::JoinToken { .. } => "join-token",
            Swim::Join { .. } => "join",
            Swim::Welcome { .. } => "welcome",
            Swim::Gossip => "news",
            Swim::View { .. } => "view",
            Swim::Roster => "roster",
        },
        Body::Replica(replica) => match replica {
            Replica::Pull { .. } => "pull",
            Replica::Part { .. } => "part",
            Replica::BulkOffer { .. } => "bulk-offer",
            Replica::BulkHello { .. } => "bulk-hello",
            Replica::Notify { .. } => "notify",
            Replica::SecondOpinionRequest { .. } => "ask",
            Replica::Opinion { .. } => "opinion",
            Replica::Query { .. } => "look",
            Replica::QueryResponse { .. } => "seen",
            Replica::Reserved(_) => unreachable!("no member sends it"),
            Replica::SetRequest { .. } => "set-ask",
            Replica::SetPart { .. } => "set-part",
        },
        Body::Overrides(overrides) => match overrides {
            OverridesBody::Digest { .. } => "digest",
            OverridesBody::Compare { .. } => "compare",
            OverridesBody::Records { .. } => "decisions",
        },
    }
}

/// Encodes every sample message as a sealed frame. Returns one line per message, with its name and
/// its bytes in hexadecimal.
fn encode_all_samples() -> Vec<String> {
    let bodies = sample_swim_messages().into_iter().map(Body::Swim);
    let bodies = bodies.chain(sample_replica_messages().into_iter().map(Body::Replica));
    let bodies = bodies.chain(sample_override_messages().into_iter().map(Body::Overrides));
    let line = |body: Body| {
        let name = recorded_name(&body);
        let packet = Packet {
            from: sample_actor(1),
            rumors: if name == "news" {
                sample_rumors()
            } else {
                Vec::new()
            },
            body,
        };
        let mut frame = FrameBuf::new();
        let body = packet.encode(DATAGRAM_BYTES, &mut frame).expect("it fits");
        format_line(
            name,
            body.seal(PacketType::Base.code(), Seal::Checksum, &[1; 24]),
        )
    };
    let mut frame = FrameBuf::new();
    let batch = sample_batch().encode(DATAGRAM_BYTES, &mut frame);
    let batch = batch.expect("it fits");
    let batch = format_line(
        "batch",
        batch.seal(PacketType::Batch.code(), Seal::Checksum, &[1; 24]),
    );
    let traffic = sample_traffic().map(|(name, body)| {
        let packet = TrafficPacket::new(sample_actor(1), body);
        let body = packet.encode(DATAGRAM_BYTES, &mut frame).expect("it fits");
        format_line(
            name,
            body.seal(PacketType::Traffic.code(), Seal::Checksum, &[1; 24]),
        )
    });
    bodies
        .map(line)
        .chain([batch])
        .chain(traffic)
        .chain(encode_remaining_samples())
        .collect()
}

/// Returns the lines for the packet types, variants and field values that the other samples lack.
fn encode_remaining_samples() -> Vec<String> {
    let from = Actor {
        node: NodeId::from_name("edge-1"),
        ..sample_actor(1)
    };
    let mut frame = FrameBuf::new();
    let mut lines = Vec::new();

    let counts = [1, 7].map(sample_failure_share);
    let evidence = EvidencePacket::new(from, counts);
    let body = evidence
        .encode(DATAGRAM_BYTES, &mut frame)
        .expect("it fits");
    lines.push(format_line(
        "evidence",
        body.seal(PacketType::Evidence.code(), Seal::Checksum, &[1; 24]),
    ));

    // A batch without a route is a submission.
    let mut submission = sample_batch();
    submission.route = None;
    submission.deltas[0].snapshot = false;
    let verdicts = [Verdict::Unknown, Verdict::Up, Verdict::Down];
    for (slot, verdict) in submission.deltas[0].slots.iter_mut().zip(verdicts) {
        slot.check = CheckId::from_canonical_bytes(b"a check");
        slot.value.verdict = verdict;
    }
    let body = submission
        .encode(DATAGRAM_BYTES, &mut frame)
        .expect("it fits");
    lines.push(format_line(
        "verdicts",
        body.seal(PacketType::Batch.code(), Seal::Checksum, &[1; 24]),
    ));

    let mut report = CheckReport::new(CHECK, Finding::of_responses(Severity::Uncounted));
    report.is_background = true;
    let traffic = TrafficPacket::new(from, Traffic::Reports(vec![report]));
    let body = traffic.encode(DATAGRAM_BYTES, &mut frame).expect("it fits");
    lines.push(format_line(
        "background-finding",
        body.seal(PacketType::Traffic.code(), Seal::Checksum, &[1; 24]),
    ));

    // Each flag is set in one profile, so that no two flags can trade places.
    let profile = |flag| Rumor {
        about: from,
        incarnation: flag,
        state: MemberState::Alive(Profile {
            name: "edge-1".to_owned(),
            addr: "[2001:db8::1]:7946".parse().expect("an address"),
            capacity: 100,
            draining: flag == 0,
            prober_healthy: flag == 1,
            braked: [flag == 2, flag == 3],
            checks: 11,
            keys: Vec::new(),
            protocol_min: 2,
            protocol_max: 7,
        }),
    };
    let eviction = Override {
        counter: 1,
        by: from,
        op: Op::Evict,
        at_ms: 2,
        until_ms: 0,
        author: String::new(),
        reason: String::new(),
        names: vec![member_key("edge-2").to_string()],
    };
    let keys = KeyRing::parse(&format!("3 {}", "0a".repeat(32))).expect("a key");
    let (id, key) = keys.primary();
    let records = vec![eviction];
    for (name, body, rumors, seal) in [
        (
            "profiles",
            Body::Swim(Swim::Roster),
            (0..4).map(profile).collect(),
            Seal::Checksum,
        ),
        (
            "eviction",
            Body::Overrides(OverridesBody::Records { hops: 0, records }),
            Vec::new(),
            Seal::Checksum,
        ),
        (
            "encrypted",
            Body::Swim(Swim::Nack { seq: 1 }),
            Vec::new(),
            Seal::Keyed(id, key),
        ),
    ] {
        let packet = Packet { from, body, rumors };
        let body = packet.encode(DATAGRAM_BYTES, &mut frame).expect("it fits");
        lines.push(format_line(
            name,
            body.seal(PacketType::Base.code(), seal, &[1; 24]),
        ));
    }
    lines
}

fn sample_failure_share(first: u32) -> FailureShare {
    FailureShare {
        window_ms: first,
        probed: first + 1,
        failed: first + 2,
        networks_probed: first + 3,
        networks_failed: first + 4,
        networks: u64::from(first) + 5,
    }
}

fn sample_traffic() -> [(&'static str, Traffic); 3] {
    let findings = [
        Severity::Uncounted,
        Severity::Isolated,
        Severity::Failing,
        Severity::Sustained,
        Severity::Outage,
    ]
    .map(Finding::of_connections);
    let reports = findings.map(|finding| CheckReport::new(CHECK, finding));
    let background = KnownBackground::new(CHECK, Finding::of_responses(Severity::Isolated), 20);
    let [partial, total] = [2, 3].map(|members| RateSum {
        members,
        per_hour: 1_800 * u64::from(members),
    });
    [
        ("findings", Traffic::Reports(reports.into())),
        ("backgrounds", Traffic::Backgrounds(vec![background])),
        ("probe-rates", Traffic::ProbeRates(partial, total)),
    ]
}

fn sample_batch() -> BatchPacket {
    let mut route = Route::new(NodeId(2), NodeId(3));
    (route.hops, route.is_mass_event) = (4, true);
    let mut batch = BatchPacket::new(sample_actor(1));
    batch.route = Some(route);
    batch.deltas = sample_replica_messages()
        .into_iter()
        .find_map(|message| match message {
            Replica::Part { deltas, .. } => Some(deltas),
            _ => None,
        })
        .expect("the samples include a reply");
    batch.heads = vec![RecentHead::new(NodeId(5), 6)];
    batch.digests = vec![ChecksUpdate::new(sample_actor(7), 8, 9)];
    batch
}

fn format_line(name: &str, frame: &[u8]) -> String {
    let digits = frame.iter().map(|byte| format!("{byte:02x}"));
    format!("{name} {}", digits.collect::<String>())
}

#[test]
fn this_build_encodes_messages_like_the_last_release() {
    let encoded = encode_all_samples();
    if std::env::var_os("WATCHFIRE_RECORD").is_some() {
        std::fs::write(RECORD, encoded.join("\n") + "\n").expect("the repository is writable");
        return;
    }
    let record = std::fs::read_to_string(RECORD).expect("the record exists");
    let recorded: Vec<_> = record.lines().collect();
    let names = |lines: &[&str]| -> Vec<String> {
        let names = lines.iter().filter_map(|line| line.split(' ').next());
        names.map(str::to_owned).collect()
    };
    let ours: Vec<_> = encoded.iter().map(String::as_str).collect();
    assert_eq!(names(&ours), names(&recorded));
    let other = ours
        .iter()
        .zip(&recorded)
        .filter(|(one, other)| one != other);
    let other: Vec<_> = other.map(|(one, _)| *one).collect();
    assert!(
        other.is_empty(),
        "these messages are encoded differently than in the last release: {:?}",
        names(&other)
    );
}

//! What the last release says on the wire, byte by byte: `released.txt` was written by it.
//!
//! Equal bytes hold in both directions: it reads what this build says, and this build what
//! it says. Whoever must change a message makes a new protocol version and lets the old one
//! be spoken beside it (see `PROTOCOL_MIN`). A release is recorded with
//! `WATCHFIRE_RECORD=1 cargo test -p watchfire-wire --test released`, never to accept a change.

use core::net::SocketAddr;

use watchfire_wire::frame::{FrameBuf, Seal};
use watchfire_wire::limits::DATAGRAM_BYTES;
use watchfire_wire::message::overrides::{Decision, Op, OverridesBody};
use watchfire_wire::message::replica::{
    Claim, Cover, Delta, FailureShare, Floor, Head, Hold, Opinion, ProbeSummary, Question, Replica,
    Slot, Value,
};
use watchfire_wire::message::swim::{News, Profile, Rumor, Swim};
use watchfire_wire::message::{Body, PROTOCOL, Packet, encode};
use watchfire_wire::{Actor, Cause, CheckId, NodeId, Verdict, Vote};

const RECORD: &str = include_str!("released.txt");

const CHECK: CheckId = CheckId([5; 16]);

const fn actor(n: u64) -> Actor {
    Actor {
        node: NodeId(n),
        epoch: n + 1,
        boot: n + 2,
    }
}

fn rumors() -> Vec<Rumor> {
    let alive = |addr: [u8; 4]| {
        News::Alive(Profile {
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
        News::Suspect { by },
        News::Dead { by },
        News::Left,
    ];
    let rumor = |(incarnation, news)| Rumor {
        about: actor(3),
        incarnation,
        news,
    };
    (4..).zip(all).map(rumor).collect()
}

fn swim() -> Vec<Swim> {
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
        Swim::Relayed { seq, target },
        Swim::Nack { seq },
        Swim::JoinAsk { nonce },
        Swim::JoinToken { nonce, token },
        Swim::Join {
            nonce,
            token,
            asked: true,
        },
        Swim::Welcome {
            nonce,
            epoch_floor: 9,
        },
        Swim::News,
        Swim::View {
            parts: vec![1, 2],
            answer: true,
        },
        Swim::Roster,
    ]
}

fn replica() -> Vec<Replica> {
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
    let question = Question {
        ask,
        check: CHECK,
        wait_ms: 4,
    };
    vec![
        Replica::Pull {
            pull,
            claims: vec![Claim {
                actor: actor(1),
                seq: 2,
                digest: 3,
            }],
            cover: Some(Cover {
                first: actor(1),
                last: actor(2),
            }),
            floors: floors.clone(),
        },
        Replica::Part {
            pull,
            answer: 2,
            index: 3,
            count: 4,
            deltas: vec![Delta {
                actor: actor(1),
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
                actor: actor(1),
                seq: 2,
            }],
            hops: 3,
        },
        Replica::Ask {
            questions: vec![question],
        },
        Replica::Opinion {
            opinions: [Vote::Pass, Vote::Fail, Vote::Silent]
                .map(|answer| Opinion {
                    ask,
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
        Replica::Failures {
            failure_share: [1, 7].map(|first| FailureShare {
                window_ms: first,
                probed: first + 1,
                failed: first + 2,
                networks_probed: first + 3,
                networks_failed: first + 4,
                networks: u64::from(first) + 5,
            }),
        },
        Replica::SetAsk {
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

fn overrides() -> Vec<OverridesBody> {
    let decision = |op| Decision {
        counter: 1,
        by: actor(2),
        op,
        at_ms: 3,
        until_ms: 4,
        who: "root@node-1".to_owned(),
        why: "a reason longer than inline".to_owned(),
        names: vec!["short".to_owned(), "a-name-longer-than-inline".to_owned()],
    };
    vec![
        OverridesBody::Digest { digest: 1 },
        OverridesBody::Compare {
            sums: vec![1, 2],
            answer: true,
        },
        OverridesBody::Decisions {
            hops: 1,
            decisions: Op::ALL.map(decision).into(),
        },
    ]
}

/// Every body that there is, by what it is called. A new one does not compile here until
/// it has a name, and is to be added to those above.
fn name(body: &Body) -> &'static str {
    match body {
        Body::Swim(swim) => match swim {
            Swim::Ping { .. } => "ping",
            Swim::Ack { .. } => "ack",
            Swim::PingReq { .. } => "ping-req",
            Swim::Relayed { .. } => "relayed",
            Swim::Nack { .. } => "nack",
            Swim::JoinAsk { .. } => "join-ask",
            Swim::JoinToken { .. } => "join-token",
            Swim::Join { .. } => "join",
            Swim::Welcome { .. } => "welcome",
            Swim::News => "news",
            Swim::View { .. } => "view",
            Swim::Roster => "roster",
        },
        Body::Replica(replica) => match replica {
            Replica::Pull { .. } => "pull",
            Replica::Part { .. } => "part",
            Replica::BulkOffer { .. } => "bulk-offer",
            Replica::BulkHello { .. } => "bulk-hello",
            Replica::Notify { .. } => "notify",
            Replica::Ask { .. } => "ask",
            Replica::Opinion { .. } => "opinion",
            Replica::Query { .. } => "look",
            Replica::QueryResponse { .. } => "seen",
            Replica::Failures { .. } => "weather",
            Replica::SetAsk { .. } => "set-ask",
            Replica::SetPart { .. } => "set-part",
        },
        Body::Overrides(overrides) => match overrides {
            OverridesBody::Digest { .. } => "digest",
            OverridesBody::Compare { .. } => "compare",
            OverridesBody::Decisions { .. } => "decisions",
        },
    }
}

/// Each frame as it leaves, in hexadecimal digits.
fn said() -> Vec<String> {
    let bodies = swim().into_iter().map(Body::Swim);
    let bodies = bodies.chain(replica().into_iter().map(Body::Replica));
    let bodies = bodies.chain(overrides().into_iter().map(Body::Overrides));
    let line = |body: Body| {
        let name = name(&body);
        let packet = Packet {
            from: actor(1),
            rumors: if name == "news" { rumors() } else { Vec::new() },
            body,
        };
        let mut frame = FrameBuf::new();
        let body = encode(&packet, DATAGRAM_BYTES, &mut frame).expect("it fits");
        let frame = body.seal(PROTOCOL, Seal::Checksum, &[1; 24]);
        let digits = frame.iter().map(|byte| format!("{byte:02x}"));
        format!("{name} {}", digits.collect::<String>())
    };
    bodies.map(line).collect()
}

#[test]
fn this_build_says_what_the_last_release_said() {
    let said = said();
    if std::env::var_os("WATCHFIRE_RECORD").is_some() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released.txt");
        std::fs::write(file, said.join("\n") + "\n").expect("the repository is writable");
        return;
    }
    let recorded: Vec<_> = RECORD.lines().collect();
    let names = |lines: &[&str]| -> Vec<String> {
        let names = lines.iter().filter_map(|line| line.split(' ').next());
        names.map(str::to_owned).collect()
    };
    let ours: Vec<_> = said.iter().map(String::as_str).collect();
    assert_eq!(names(&ours), names(&recorded));
    let other = ours
        .iter()
        .zip(&recorded)
        .filter(|(one, other)| one != other);
    let other: Vec<_> = other.map(|(one, _)| *one).collect();
    assert!(
        other.is_empty(),
        "these are not what the last release says and hears: {:?}",
        names(&other)
    );
}

//! Tests that arbitrary input never causes a panic, that no frame is accepted without the key, and
//! that neither reading nor rejecting a frame allocates.

use core::net::SocketAddr;

use proptest::prelude::*;
use watchfire_wire::frame::{self, FrameBuf, Seal};
use watchfire_wire::keys::{Key, KeyId, KeyRing};
use watchfire_wire::limits::{DATAGRAM_BYTES, DATAGRAM_READ_BYTES};
use watchfire_wire::message::overrides::{Op, Override, OverridesBody};
use watchfire_wire::message::replica::{Claim, Delta, Hold, Replica, Slot, Value};
use watchfire_wire::message::swim::{
    ArchivedMemberState, MemberState, Profile, Rumor, Swim, rumor_bytes,
};
use watchfire_wire::message::{ArchivedBody, Body, EncodeError, Message, PACKET_BYTES, Packet};
use watchfire_wire::{Actor, Cause, CheckId, NodeId, Verdict};

fn sample_actor(n: u64) -> Actor {
    Actor {
        node: NodeId(n),
        epoch: n + 1,
        boot: n + 2,
    }
}

fn alive_rumor(name: &str) -> Rumor {
    Rumor {
        about: sample_actor(3),
        incarnation: 4,
        state: MemberState::Alive(Profile {
            name: name.to_owned(),
            addr: SocketAddr::from(([127, 0, 1, 2], 7946)),
            capacity: 100,
            draining: false,
            prober_healthy: true,
            braked: [false; 2],
            checks: 11,
            keys: vec![2, 1],
            protocol_min: 2,
            protocol_max: 2,
        }),
    }
}

/// Returns sample packets of each structure: flat, with lists, and with nested lists.
fn sample_packets() -> Vec<Packet> {
    let check = CheckId([5; 16]);
    let value = Value {
        verdict: Verdict::Up,
        reason: Cause::PASSED,
        contrary: 0,
        agreed: 0,
        dissented: 0,
        since_ms: 1,
        latency_us: 2,
        confirmed_by: NodeId(1),
    };
    let slot = |seq| Slot {
        check,
        seq,
        term: 1,
        priority: 2,
        hold: Hold::Live,
        value,
    };
    let bodies = [
        Body::Swim(Swim::Ping {
            seq: 1,
            to: NodeId(2),
            digest: 3,
            view: 4,
        }),
        Body::Swim(Swim::PingReq {
            seq: 1,
            target: NodeId(2),
            window_us: 100_000,
        }),
        Body::Swim(Swim::View {
            parts: (0..16).collect(),
            answer: true,
        }),
        Body::Replica(Replica::Pull {
            pull: 1,
            claims: (0..20)
                .map(|n| Claim {
                    actor: sample_actor(n),
                    seq: n,
                    digest: n,
                })
                .collect(),
            cover: None,
            floors: Vec::new(),
        }),
        Body::Replica(Replica::Part {
            pull: 1,
            answer: 1,
            index: 0,
            count: 1,
            deltas: vec![Delta {
                actor: sample_actor(1),
                lo: 0,
                hi: 2,
                trim: 0,
                snapshot: false,
                slots: vec![slot(1), slot(2)],
            }],
            floors: Vec::new(),
        }),
        Body::Overrides(OverridesBody::Compare {
            sums: (0..64).collect(),
            answer: false,
        }),
        Body::Overrides(OverridesBody::Records {
            hops: 1,
            records: vec![Override {
                counter: 1,
                by: sample_actor(1),
                op: Op::Drain,
                at_ms: 2,
                until_ms: 0,
                author: "root@node-1".to_owned(),
                reason: "a reason longer than inline".to_owned(),
                names: vec!["short".to_owned(), "a-name-longer-than-inline".to_owned()],
            }],
        }),
    ];
    bodies
        .into_iter()
        .enumerate()
        .map(|(n, body)| Packet {
            from: sample_actor(1),
            body,
            rumors: vec![alive_rumor("a-name-longer-than-inline"); n % 3],
        })
        .collect()
}

const KEY_ID: KeyId = KeyId::new(1).expect("not 0");

fn sample_key() -> Key {
    Key::from_bytes(&[7; 32])
}

fn encode_and_seal(packet: &Packet, by: Seal<'_>) -> FrameBuf {
    let mut frame = FrameBuf::new();
    let body = packet
        .encode(DATAGRAM_READ_BYTES, &mut frame)
        .expect("it fits");
    body.seal(1, by, &[1; 24]);
    frame
}

/// Opens and decodes the frame in `bytes` as a receiving agent does. Returns whether it contains a
/// valid packet.
fn is_valid_frame(bytes: &mut [u8], by: Seal<'_>) -> bool {
    match frame::decrypt(bytes, by) {
        Ok(body) => Packet::decode(body).is_ok(),
        Err(_) => false,
    }
}

#[test]
fn an_encoded_packet_is_read_in_place() {
    let frame_key = sample_key();
    let by = Seal::Keyed(KEY_ID, &frame_key);
    let packet = &sample_packets()[1];
    let mut frame = encode_and_seal(packet, by);
    let body = frame::decrypt(frame.as_mut_slice(), by).expect("our own frame");
    let read = Packet::decode(body).expect("our own packet");
    assert_eq!(Actor::from(&read.from), packet.from);
    let ArchivedBody::Swim(_) = &read.body else {
        panic!("expected a membership message")
    };
    let ArchivedMemberState::Alive(profile) = &read.rumors[0].state else {
        panic!("expected an alive rumor")
    };
    assert_eq!(profile.name, "a-name-longer-than-inline");
    let expected: SocketAddr = "127.0.1.2:7946".parse().expect("an address");
    assert_eq!(SocketAddr::from(&profile.addr), expected);
}

#[test]
fn an_ack_is_the_same_size_as_a_ping() {
    let body = |body| Packet {
        from: sample_actor(1),
        body: Body::Swim(body),
        rumors: Vec::new(),
    };
    let ping = body(Swim::Ping {
        seq: 1,
        to: NodeId(2),
        digest: 3,
        view: 4,
    });
    let ack = body(Swim::Ack {
        synchronised: true,
        seq: 1,
        digest: 3,
        view: 4,
        wall_ms: 5,
    });
    let bytes = |packet| encode_and_seal(packet, Seal::Checksum).as_slice().len();
    assert_eq!(bytes(&ack), bytes(&ping));
}

#[test]
fn a_ping_is_small() {
    let frame = encode_and_seal(&sample_packets()[0], Seal::Checksum);
    let bytes = frame.as_slice().len();
    // Idle traffic is ten such packets per second, plus their IPv4 and UDP headers.
    assert!(10 * (bytes + 28) < 1_800, "{bytes} bytes");
}

#[test]
fn the_size_of_rumors_is_never_underestimated() {
    for length in 0..=64 {
        for count in 0..9 {
            let mut packet = sample_packets().remove(0);
            packet.rumors = vec![alive_rumor(&"n".repeat(length)); count];
            let estimate = PACKET_BYTES + packet.rumors.iter().map(rumor_bytes).sum::<usize>();
            let actual = encode_and_seal(&packet, Seal::Checksum).as_slice().len();
            assert!(
                actual <= estimate && estimate <= actual + 32,
                "{actual} {estimate}"
            );
        }
    }
}

#[test]
fn a_packet_that_does_not_fit_is_refused() {
    let mut packet = sample_packets().remove(0);
    packet.rumors = vec![alive_rumor("n"); 40];
    let error = packet
        .encode(DATAGRAM_BYTES, &mut FrameBuf::new())
        .unwrap_err();
    let EncodeError::TooLarge { bytes, max_bytes } = error else {
        panic!("{error}")
    };
    assert!(bytes > max_bytes && max_bytes == DATAGRAM_BYTES);
}

#[test]
fn reading_and_refusing_allocate_nothing() {
    let (ours, theirs) = (sample_key(), Key::from_bytes(&[8; 32]));
    let by = Seal::Keyed(KEY_ID, &ours);
    for packet in sample_packets() {
        let good = encode_and_seal(&packet, by);
        let mut read = FrameBuf::from_slice(good.as_slice());
        let mut foreign = FrameBuf::from_slice(good.as_slice());
        let mut cut = FrameBuf::from_slice(&good.as_slice()[..good.as_slice().len() / 2]);
        // This body is not a valid packet.
        let mut broken = FrameBuf::from_slice(encode_and_seal(&packet, Seal::Checksum).as_slice());
        let end = broken.as_slice().len() - frame::TAG_BYTES;
        broken.as_mut_slice()[frame::HEADER_BYTES..end].fill(0xee);
        let mut results = [true; 4];
        let info = allocation_counter::measure(|| {
            results = [
                is_valid_frame(read.as_mut_slice(), by),
                is_valid_frame(foreign.as_mut_slice(), Seal::Keyed(KEY_ID, &theirs)),
                is_valid_frame(cut.as_mut_slice(), by),
                Packet::decode(&broken.as_slice()[frame::HEADER_BYTES..end]).is_ok(),
            ];
        });
        assert_eq!(results, [true, false, false, false]);
        assert_eq!(info.count_total, 0);
    }
}

#[test]
fn encoding_into_a_used_buffer_allocates_nothing() {
    let packets = sample_packets();
    let mut frame = FrameBuf::new();
    for packet in &packets {
        let _ = packet.encode(DATAGRAM_BYTES, &mut frame).expect("it fits");
    }
    let info = allocation_counter::measure(|| {
        for packet in &packets {
            let _ = packet.encode(DATAGRAM_BYTES, &mut frame).expect("it fits");
        }
    });
    assert_eq!(info.count_total, 0);
}

/// Generates bodies by mutating valid packets, so that realistic pointers, lengths and tags are
/// covered.
fn mutated_body() -> impl Strategy<Value = Vec<u8>> {
    let flips = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..12);
    (0..sample_packets().len(), flips, 0..3_usize).prop_map(|(which, flips, mode)| {
        let frame = encode_and_seal(&sample_packets()[which], Seal::Checksum);
        let end = frame.as_slice().len() - frame::TAG_BYTES;
        let mut body = frame.as_slice()[frame::HEADER_BYTES..end].to_vec();
        for (at, byte) in flips {
            let at = at.index(body.len());
            match mode {
                0 => body[at] = byte,
                1 => body[at] ^= 1 << (byte % 8),
                _ => {
                    body.remove(at);
                    body.push(byte);
                }
            }
        }
        body
    })
}

/// Decodes `body` and reads the fields of its rumors, as a receiver would. Returns a sum of the
/// values read, or 0 if the body is invalid.
fn read_rumor_fields(body: &[u8]) -> usize {
    let Ok(packet) = Packet::decode(body) else {
        return 0;
    };
    let mut seen = 1;
    for rumor in packet.rumors.iter() {
        seen += Actor::from(&rumor.about).epoch as usize & 1;
        if let ArchivedMemberState::Alive(profile) = &rumor.state {
            seen += profile.name.len() + SocketAddr::from(&profile.addr).port() as usize;
        }
    }
    seen
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn any_bytes_are_refused_without_the_key(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        let key = sample_key();
        for by in [Seal::Keyed(KEY_ID, &key), Seal::Checksum] {
            let mut frame = FrameBuf::from_slice(&bytes);
            prop_assert!(!is_valid_frame(frame.as_mut_slice(), by));
        }
    }

    #[test]
    fn a_valid_header_with_a_random_body_is_rejected(tail in prop::collection::vec(any::<u8>(), 0..400)) {
        let key = sample_key();
        let by = Seal::Keyed(KEY_ID, &key);
        let real = encode_and_seal(&sample_packets()[0], by);
        let mut bytes = real.as_slice()[..frame::HEADER_BYTES].to_vec();
        bytes.extend_from_slice(&tail);
        let mut frame = FrameBuf::from_slice(&bytes);
        prop_assert!(!is_valid_frame(frame.as_mut_slice(), by));
    }

    #[test]
    fn a_mutated_body_is_read_without_a_panic(body in mutated_body()) {
        let aligned = FrameBuf::from_slice(&body);
        prop_assert!(read_rumor_fields(aligned.as_slice()) <= body.len() + (1 << 17) * 128);
    }

    #[test]
    fn any_body_is_read_without_a_panic(body in prop::collection::vec(any::<u8>(), 0..300)) {
        let aligned = FrameBuf::from_slice(&body);
        prop_assert!(read_rumor_fields(aligned.as_slice()) < 1 << 26);
    }

    #[test]
    fn any_text_is_a_key_file_or_a_clear_error(text in "[0-9a-f# \n\t]{0,200}|\\PC{0,200}") {
        match KeyRing::parse(&text) {
            Ok(ring) => prop_assert!(ring.ids().count() > 0),
            Err(error) => prop_assert!(!error.to_string().is_empty()),
        }
    }
}

#[test]
fn an_empty_body_is_rejected() {
    assert!(Packet::decode(&[]).is_err());
}

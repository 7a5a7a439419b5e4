//! Tests of frame authentication, replay protection and key rotation.

use watchfire_wire::keys::Key;
use watchfire_wire::limits::DATAGRAM_BYTES;
use watchfire_wire::message::swim::Swim;
use watchfire_wire::message::{Body, PacketType};
use watchfire_wire::{Actor, NodeId};

use super::*;

fn key_id(id: u32) -> KeyId {
    KeyId::new(id).expect("the ID is not 0")
}

fn make_key_ring(id: u32, byte: u8) -> KeyRing {
    KeyRing::new(key_id(id), Key::from_bytes(&[byte; 32]))
}

fn make_gate(keys: Sealing) -> Gate {
    Gate::new(keys, Rng::from_seed([3; 32]))
}

fn sample_packet() -> Packet {
    Packet {
        from: Actor {
            node: NodeId(1),
            epoch: 2,
            boot: 3,
        },
        body: Body::Swim(Swim::Nack { seq: 4 }),
        rumors: Vec::new(),
    }
}

fn seal_sample_packet(gate: &mut Gate) -> FrameBuf {
    FrameBuf::from_slice(
        &gate
            .seal(&sample_packet(), DATAGRAM_BYTES)
            .expect("the packet fits"),
    )
}

#[test]
fn every_kind_of_refusal_has_its_own_counter() {
    let mut ours = make_gate(Sealing::Sealed(make_key_ring(1, 1)));
    let good = seal_sample_packet(&mut ours);
    let open = |gate: &mut Gate, mut frame: FrameBuf| {
        gate.open(frame.as_mut_slice())
            .map(|packet| Actor::from(&packet.from))
    };
    let copy = || FrameBuf::from_slice(good.as_slice());
    let altered = |at: usize| {
        let mut frame = copy();
        frame.as_mut_slice()[at] ^= 1;
        frame
    };

    assert_eq!(open(&mut ours, copy()), Ok(sample_packet().from));
    let short = FrameBuf::from_slice(&good.as_slice()[..20]);
    assert_eq!(open(&mut ours, short), Err(FrameRefused::Short));
    assert_eq!(open(&mut ours, altered(0)), Err(FrameRefused::BadMagic));
    assert_eq!(
        open(&mut ours, altered(2)),
        Err(FrameRefused::Protocol(PacketType::Base.code() ^ 1))
    );
    let cut = FrameBuf::from_slice(&good.as_slice()[..good.as_slice().len() - 1]);
    assert_eq!(open(&mut ours, cut), Err(FrameRefused::Forged));
    let foreign = seal_sample_packet(&mut make_gate(Sealing::Sealed(make_key_ring(1, 2))));
    assert_eq!(open(&mut ours, foreign), Err(FrameRefused::Forged));
    let unsealed = seal_sample_packet(&mut make_gate(Sealing::Insecure));
    assert_eq!(open(&mut ours, unsealed), Err(FrameRefused::Unsealed));
    for due in [false, false, false, true] {
        let newer = seal_sample_packet(&mut make_gate(Sealing::Sealed(make_key_ring(7, 1))));
        let id = key_id(7);
        assert_eq!(
            open(&mut ours, newer),
            Err(FrameRefused::UnknownKey { id, due })
        );
    }
    let expected = GateCounters {
        sealed: 1,
        opened: 1,
        short: 1,
        bad_magic: 1,
        protocol: 1,
        unknown_key: 4,
        unsealed: 1,
        forged: 2,
        malformed: 0,
        unaligned: 0,
        replayed: 0,
    };
    assert_eq!(*ours.counters(), expected);
    assert_eq!(ours.counters().refused_total(), 10);
}

#[test]
fn a_replayed_datagram_is_rejected() {
    let (mut one, mut two) = (
        make_gate(Sealing::Sealed(make_key_ring(1, 1))),
        Gate::new(
            Sealing::Sealed(make_key_ring(1, 1)),
            Rng::from_seed([4; 32]),
        ),
    );
    let (known_addr, elsewhere) = (([192, 0, 2, 1], 1).into(), ([192, 0, 2, 2], 1).into());
    let frames: Vec<_> = (0..3).map(|_| seal_sample_packet(&mut one)).collect();
    let open = |two: &mut Gate, at: usize, from| {
        let mut copy = FrameBuf::from_slice(frames[at].as_slice());
        two.open_datagram::<Packet>(from, copy.as_mut_slice())
            .map(drop)
    };
    assert_eq!(open(&mut two, 1, known_addr), Ok(()));
    two.confirm_sender_addr(known_addr);
    assert_eq!(
        open(&mut two, 0, known_addr),
        Ok(()),
        "reordering is allowed"
    );
    assert_eq!(open(&mut two, 2, elsewhere), Ok(()));
    assert_eq!(open(&mut two, 2, known_addr), Ok(()));
    assert_eq!(open(&mut two, 0, elsewhere), Ok(()), "separate window");
    for at in 0..3 {
        for from in [known_addr, elsewhere] {
            assert_eq!(open(&mut two, at, from), Err(FrameRefused::Replayed));
        }
    }
    // A forged frame number with a known sender ID must not advance the replay window.
    let mut forged = FrameBuf::from_slice(frames[0].as_slice());
    forged.as_mut_slice()[24..32].fill(0xff);
    let refused = two
        .open_datagram::<Packet>(known_addr, forged.as_mut_slice())
        .map(drop);
    assert_eq!(refused, Err(FrameRefused::Forged));
    let mut next = seal_sample_packet(&mut one);
    assert!(
        two.open_datagram::<Packet>(known_addr, next.as_mut_slice())
            .is_ok()
    );
    assert_eq!(two.counters().replayed, 6);
}

/// A flood of invented key IDs must not prevent the report of a real member's unknown key.
#[test]
fn a_members_unknown_key_is_reported_despite_random_key_ids() {
    let mut ours = make_gate(Sealing::Sealed(make_key_ring(1, 1)));
    let mut reported = Vec::new();
    for n in 0..1_000_u32 {
        for id in [100 + n % 500, if n % 4 == 0 { 77 } else { 5_000 + n }] {
            let mut frame =
                seal_sample_packet(&mut make_gate(Sealing::Sealed(make_key_ring(id, 1))));
            if let Err(FrameRefused::UnknownKey { id, due: true }) = ours.open(frame.as_mut_slice())
            {
                ours.mark_key_reported(id);
                reported.push(id.get());
            }
        }
    }
    assert_eq!(reported, [77]);
}

#[test]
fn an_authentic_frame_without_a_valid_packet_is_malformed() {
    let mut ours = make_gate(Sealing::Insecure);
    let mut bytes = seal_sample_packet(&mut ours).as_slice().to_vec();
    // Write an invalid enum tag and fix the checksum, so that only the body is invalid.
    let end = bytes.len() - frame::TAG_BYTES;
    bytes[frame::HEADER_BYTES..end].fill(0xff);
    let tag = xxhash_rust::xxh3::xxh3_128(&bytes[..end]).to_le_bytes();
    bytes[end..].copy_from_slice(&tag);
    let mut frame = FrameBuf::from_slice(&bytes);
    let refused = ours.open(frame.as_mut_slice()).err();
    assert_eq!(refused, Some(FrameRefused::Malformed));
}

#[test]
fn a_rotation_in_three_steps_never_shuts_a_node_out() {
    let (mut one, mut two) = (
        make_gate(Sealing::Sealed(make_key_ring(1, 1))),
        make_gate(Sealing::Sealed(make_key_ring(1, 1))),
    );
    let talk = |one: &mut Gate, two: &mut Gate| {
        let mut there = seal_sample_packet(one);
        assert!(two.open(there.as_mut_slice()).is_ok());
        let mut back = seal_sample_packet(two);
        assert!(one.open(back.as_mut_slice()).is_ok());
    };
    // Add the new key, make it the primary key, and remove the old one.
    for ids in [&[1, 2][..], &[2, 1], &[2]] {
        let mut keys = make_key_ring(ids[0].into(), ids[0]);
        for &id in &ids[1..] {
            let key = Key::from_bytes(&[id; 32]);
            keys.add(key_id(id.into()), key).expect("the ID is free");
        }
        one.set_keys(Sealing::Sealed(keys.clone()));
        talk(&mut one, &mut two);
        two.set_keys(Sealing::Sealed(keys.clone()));
        talk(&mut one, &mut two);
    }
    assert_eq!(
        one.counters().refused_total() + two.counters().refused_total(),
        0
    );
}

impl GateCounters {
    /// Returns the total number of rejected frames, for all reasons.
    const fn refused_total(&self) -> u64 {
        self.short
            + self.bad_magic
            + self.protocol
            + self.unknown_key
            + self.unsealed
            + self.forged
            + self.malformed
            + self.unaligned
            + self.replayed
    }
}

//! Tests with non-members, replayed datagrams and spoofed source addresses.

use core::time::Duration;

use watchfire_wire::frame::FrameBuf;
use watchfire_wire::message::swim::{MemberState, Rumor, Swim as Body};
use watchfire_wire::message::{ArchivedBody, Message, Packet};
use watchfire_wire::{Actor, NodeId};

use super::world::{Datagram, World, make_profile, node_addr};
use crate::swim::{Output, State};

fn encode_datagram(from: usize, to: usize, sender: Actor, body: Body) -> Datagram {
    encode_with_rumors(from, to, sender, body, Vec::new())
}

fn encode_with_rumors(
    from: usize,
    to: usize,
    sender: Actor,
    body: Body,
    rumors: Vec<Rumor>,
) -> Datagram {
    let packet = Packet {
        from: sender,
        body: watchfire_wire::message::Body::Swim(body),
        rumors,
    };
    let mut frame = FrameBuf::new();
    let body = packet.encode(1_400, &mut frame).expect("the packet fits");
    Datagram {
        from: node_addr(from),
        to: node_addr(to),
        body: body.body().to_vec(),
    }
}

fn non_member_actor() -> Actor {
    Actor {
        node: NodeId(77),
        epoch: 1,
        boot: 1,
    }
}

/// Delivers `datagram`, and returns the datagrams that are then sent to the non-member's address.
fn inject_and_collect_replies(world: &mut World, datagram: Datagram) -> Vec<Datagram> {
    world.record = Some(Vec::new());
    world.inject_datagram(datagram, Duration::ZERO);
    world.run_for(Duration::from_millis(1));
    let record = world.record.take().expect("recording is on");
    let to_non_member = |datagram: &Datagram| datagram.to == node_addr(99);
    record.into_iter().filter(to_non_member).collect()
}

#[test]
fn a_non_member_gets_only_a_token_no_larger_than_its_request() {
    let mut world = World::new_converged(3, 1);
    let ping = Body::Ping {
        seq: 1,
        to: NodeId::from_name("n0"),
        digest: 0,
        view: 0,
    };
    let view = Body::View {
        parts: vec![0; 16],
        answer: false,
    };
    let forged = Body::Join {
        nonce: 5,
        token: 6,
        found_no_conflict: true,
    };
    for body in [ping, view, forged, Body::Gossip, Body::Roster] {
        let sent = inject_and_collect_replies(
            &mut world,
            encode_datagram(99, 0, non_member_actor(), body),
        );
        assert_eq!(sent, []);
    }
    let request_id = encode_datagram(99, 0, non_member_actor(), Body::JoinRequest { nonce: 5 });
    let length = request_id.body.len();
    let sent = inject_and_collect_replies(&mut world, request_id);
    assert_eq!(sent.len(), 1);
    assert!(sent[0].body.len() <= length);
    assert_eq!(world.membership(0).living_count(), 2);
}

#[test]
fn a_join_token_is_valid_only_for_its_address() {
    let mut world = World::new_converged(3, 1);
    let request_id = encode_datagram(99, 0, non_member_actor(), Body::JoinRequest { nonce: 5 });
    let sent = inject_and_collect_replies(&mut world, request_id);
    let buffer = FrameBuf::from_slice(&sent[0].body);
    let packet = Packet::decode(buffer.as_slice()).expect("the packet is valid");
    let ArchivedBody::Swim(watchfire_wire::message::swim::ArchivedSwim::JoinToken {
        token, ..
    }) = &packet.body
    else {
        panic!("a token was expected")
    };
    for address in [98, 99] {
        let join = Body::Join {
            nonce: 5,
            token: token.to_native(),
            found_no_conflict: false,
        };
        let alive = Rumor {
            about: non_member_actor(),
            incarnation: 0,
            state: MemberState::Alive(make_profile("newcomer", node_addr(address))),
        };
        let datagram = encode_with_rumors(address, 0, non_member_actor(), join, vec![alive]);
        world.inject_datagram(datagram, Duration::ZERO);
        world.run_for(Duration::from_millis(1));
        // Only the join from the other address is rejected.
        assert_eq!(world.membership(0).counters().bad_joins, 1);
    }
}

#[test]
fn replayed_datagrams_are_not_amplified() {
    let mut world = World::new_converged(8, 4);
    world.record = Some(Vec::new());
    let suspect = world.membership(2).actor();
    world.with_membership(1, |swim, now, out| {
        swim.router.suspect_member(now, suspect, out)
    });
    world.run_for(Duration::from_secs(1));
    world.crash_node(7);
    world.start_node(7, 3_000);
    world.run_for(Duration::from_secs(2));
    world.crash_node(6);
    world.run_for(Duration::from_secs(4));
    for mut datagram in world.record.take().expect("recording is on") {
        let request_bytes = datagram.body.len();
        datagram.from = node_addr(99);
        let reply_bytes: usize = inject_and_collect_replies(&mut world, datagram.clone())
            .iter()
            .map(|answer| answer.body.len())
            .sum();
        assert!(
            reply_bytes <= request_bytes,
            "{reply_bytes} bytes for {request_bytes}: {datagram:?}"
        );
    }
}

#[test]
fn replayed_datagrams_revive_no_former_member() {
    let mut world = World::new_converged(6, 2);
    world.record = Some(Vec::new());
    let restarted = world.crash_node(4);
    world.start_node(4, 2_000);
    let dead = world.membership(5).actor();
    world.run_for(Duration::from_secs(2));
    let left = world.membership(3).actor();
    world.with_membership(3, |swim, now, out| swim.leave(now, out));
    world.run_for(Duration::from_secs(1));
    world.crash_node(3);
    world.crash_node(5);
    world.run_for(Duration::from_secs(5));
    let record = world.record.take().expect("recording is on");
    world.log.clear();
    for round in 0..2 {
        for (at, datagram) in record.iter().enumerate() {
            let after = Duration::from_micros(100 * (at as u64 + round));
            world.inject_datagram(datagram.clone(), after);
        }
        world.run_for(Duration::from_secs(3));
    }
    for gone in [restarted, dead, left] {
        let back = world.find_outputs(|o| *o == Output::Joined(gone));
        assert!(back.is_empty(), "{gone:?} came back {} times", back.len());
    }
    world.run_until_converged(Duration::from_secs(10));
    assert_eq!(world.running_nodes(), [0, 1, 2, 4]);
    let node = left.node;
    assert_eq!(
        world.membership(0).member(node).expect("remembered").state,
        State::Left
    );
}

//! Property tests that apply random rumors, in any order and with duplicates.

use core::time::Duration;

use proptest::prelude::*;
use watchfire_wire::frame::FrameBuf;
use watchfire_wire::message::swim::{MemberState, Rumor, Swim as Body};
use watchfire_wire::message::{Message, Packet};
use watchfire_wire::{Actor, NodeId, Time};

use super::world::{make_profile, node_addr};
use crate::rng::Rng;
use crate::swim::{Membership, Output, State, SwimConfig};

fn local_actor() -> Actor {
    Actor {
        node: NodeId::from_name("me"),
        epoch: 5,
        boot: 5,
    }
}

fn new_membership() -> Membership {
    let seeds = Vec::new();
    let rng = Rng::from_seed([1; 32]);
    let me_profile = make_profile("me", node_addr(0));
    Membership::new(
        SwimConfig::default(),
        local_actor(),
        me_profile,
        seeds,
        Time::from_millis(1),
        rng,
    )
}

fn arb_rumor() -> impl Strategy<Value = Rumor> {
    let names = prop::sample::select(vec!["a", "b", "c", "me"]);
    (names, 1..4_u64, 0..2_u64, 0..4_u32, 0..8_u8).prop_map(
        |(name, epoch, boot, incarnation, kind)| Rumor {
            about: Actor {
                node: NodeId::from_name(name),
                epoch,
                boot,
            },
            incarnation,
            state: match kind {
                0..4 => MemberState::Alive(make_profile(name, node_addr(1 + name.len()))),
                4 | 5 => MemberState::Suspect {
                    by: NodeId(u64::from(kind)),
                },
                6 => MemberState::Dead { by: NodeId(9) },
                _ => MemberState::Left,
            },
        },
    )
}

fn deliver_rumors(swim: &mut Membership, now: Time, rumors: &[Rumor]) -> Vec<Output> {
    let mut out = Vec::new();
    for rumors in rumors.chunks(4) {
        let packet = Packet {
            from: Actor {
                node: NodeId(1),
                epoch: 1,
                boot: 1,
            },
            body: watchfire_wire::message::Body::Swim(Body::Gossip),
            rumors: rumors.to_vec(),
        };
        let mut frame = FrameBuf::new();
        let body = packet.encode(1_400, &mut frame).expect("the packet fits");
        let body = FrameBuf::from_slice(body.body());
        let read = Packet::decode(body.as_slice()).expect("the packet is valid");
        swim.handle_rumors(now, node_addr(9), packet.from, &read.rumors, &mut out);
    }
    out
}

/// Generates any rumor except a death. Deaths depend on order by design, because they are accepted
/// only after a suspicion.
fn arb_non_death_rumor() -> impl Strategy<Value = Rumor> {
    arb_rumor().prop_filter("deaths follow suspicions", |rumor| {
        !matches!(rumor.state, MemberState::Dead { .. })
    })
}

/// Delivers an alive rumor for every other instance that `rumors` mentions. After that, the order
/// of `rumors` must not matter.
fn introduce_instances(swim: &mut Membership, rumors: &[Rumor]) {
    let mut instances: Vec<Rumor> = Vec::new();
    for rumor in rumors {
        let name = ["a", "b", "c"]
            .into_iter()
            .find(|name| NodeId::from_name(name) == rumor.about.node);
        if let Some(name) = name {
            instances.push(Rumor {
                about: rumor.about,
                incarnation: 0,
                state: MemberState::Alive(make_profile(name, node_addr(1 + name.len()))),
            });
        }
    }
    instances.sort_by_key(|rumor| (rumor.about.epoch, rumor.about.boot));
    deliver_rumors(swim, Time::from_millis(2), &instances);
}

fn member_statuses(swim: &Membership) -> Vec<(Actor, u32, State)> {
    swim.members()
        .map(|member| {
            // The last incarnation of an instance is irrelevant once it has left.
            let incarnation = match member.state {
                State::Left => 0,
                _ => member.incarnation,
            };
            (member.actor, incarnation, member.state)
        })
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn rumor_order_and_repetition_do_not_matter(
        rumors in prop::collection::vec(arb_non_death_rumor(), 0..24),
        shuffle in any::<[u8; 32]>(),
    ) {
        let mut one = new_membership();
        let mut two = new_membership();
        introduce_instances(&mut one, &rumors);
        introduce_instances(&mut two, &rumors);
        deliver_rumors(&mut one, Time::from_millis(3), &rumors);
        let mut other = rumors.clone();
        other.extend(rumors.iter().take(7).cloned());
        Rng::from_seed(shuffle).shuffle(&mut other);
        deliver_rumors(&mut two, Time::from_millis(3), &other);
        prop_assert_eq!(member_statuses(&one), member_statuses(&two));
    }

    #[test]
    fn only_a_suspect_can_die(rumors in prop::collection::vec(arb_rumor(), 0..24)) {
        let mut swim = new_membership();
        introduce_instances(&mut swim, &rumors);
        let mut suspects = Vec::new();
        for rumor in &rumors {
            let single = core::slice::from_ref(rumor);
            for output in deliver_rumors(&mut swim, Time::from_millis(3), single) {
                match output {
                    Output::Suspected(actor) => suspects.push(actor),
                    // A newer instance also ends an older one that was never suspected.
                    Output::Died(actor) if rumor.about == actor => {
                        prop_assert!(suspects.contains(&actor));
                    }
                    _ => {}
                }
            }
        }
    }

    #[test]
    fn a_node_refutes_every_accusation_against_itself(
        rumors in prop::collection::vec(arb_rumor(), 0..24),
    ) {
        let mut swim = new_membership();
        let mut rumors = rumors;
        for rumor in &mut rumors {
            if rumor.about.node == local_actor().node {
                rumor.about = local_actor();
            }
        }
        let out = deliver_rumors(&mut swim, Time::from_millis(3), &rumors);
        let accused = rumors
            .iter()
            .filter(|rumor| rumor.about == local_actor())
            .filter(|rumor| matches!(rumor.state, MemberState::Suspect { .. } | MemberState::Dead { .. }))
            .map(|rumor| rumor.incarnation)
            .max();
        if let Some(worst) = accused {
            prop_assert!(swim.incarnation() > worst);
        }
        let conflict = out.iter().any(|o| matches!(o, Output::Conflict { .. }));
        prop_assert!(!conflict);
    }

    #[test]
    fn next_timeout_is_bounded_and_advances_after_a_tick(
        rumors in prop::collection::vec(arb_rumor(), 0..40),
        step_ms in 1..400_u64,
    ) {
        let mut swim = new_membership();
        let mut now = Time::from_millis(1);
        for chunk in rumors.chunks(3) {
            deliver_rumors(&mut swim, now, chunk);
            let due = swim.next_timeout();
            prop_assert!(due <= now + Duration::from_secs(10));
            now = due.max(now + Duration::from_millis(step_ms));
            let mut out = Vec::new();
            swim.tick(now, &mut out);
            prop_assert!(swim.next_timeout() > now, "a tick must not leave itself due");
        }
    }
}

//! Tests of joins, crashes, departures, restarts and name conflicts.

use core::time::Duration;

use watchfire_wire::NodeId;

use super::world::{World, make_profile, node_addr};
use crate::swim::{Membership, Output, State, SwimConfig};

#[test]
fn a_pop_forms_within_seconds() {
    for n in [2, 5, 64] {
        let mut world = World::new(n, 1, SwimConfig::default());
        let took = world.run_until_converged(Duration::from_secs(5));
        assert!(took < Duration::from_secs(3), "{n} nodes took {took:?}");
        let admitted = world.find_outputs(|output| *output == Output::Admitted);
        assert_eq!(admitted.len(), n);
        assert!(
            world
                .find_outputs(|o| matches!(o, Output::Suspected(_)))
                .is_empty()
        );
    }
}

#[test]
fn a_node_without_other_seeds_is_alone_at_once() {
    let mut world = World::new_empty(1, SwimConfig::default());
    world.seeds = vec![node_addr(0)];
    world.add_node("n0", node_addr(0), 1);
    world.run_for(Duration::from_millis(1));
    assert!(world.membership(0).is_admitted());
}

#[test]
fn a_crash_is_known_to_all_within_three_seconds() {
    let mut worst = Duration::ZERO;
    let mut first = Duration::ZERO;
    for seed in 1..=4 {
        let mut world = World::new_converged(168, seed);
        for victim in [10, 90] {
            let began = world.now;
            let gone = world.crash_node(victim);
            world.run_for(Duration::from_secs(5));
            let died = world.find_outputs(|o| *o == Output::Died(gone));
            assert_eq!(died.len(), world.running_nodes().len());
            let suspected = world.find_outputs(|o| *o == Output::Suspected(gone));
            worst = worst.max(
                died.last()
                    .expect("an output was logged")
                    .0
                    .saturating_duration_since(began),
            );
            first = first.max(suspected[0].0.saturating_duration_since(began));
        }
        let deaths = world.find_outputs(|o| matches!(o, Output::Died(_))).len();
        assert_eq!(deaths, 167 + 166, "nobody else died");
    }
    assert!(
        worst < Duration::from_millis(3_200),
        "known to all after {worst:?}"
    );
    assert!(
        first < Duration::from_millis(1_500),
        "first suspected after {first:?}"
    );
}

#[test]
fn two_and_three_nodes_notice_a_crash_too() {
    for n in [2, 3] {
        let mut world = World::new_converged(n, 4);
        let gone = world.crash_node(n - 1);
        world.run_for(Duration::from_secs(3));
        assert_eq!(
            world.find_outputs(|o| *o == Output::Died(gone)).len(),
            n - 1
        );
    }
}

#[test]
fn a_member_that_leaves_is_never_suspected() {
    let mut world = World::new_converged(64, 2);
    let began = world.now;
    let gone = world.membership(7).actor();
    world.with_membership(7, |swim, now, out| swim.leave(now, out));
    world.run_for(Duration::from_millis(400));
    let left = world.find_outputs(|o| *o == Output::Left(gone));
    assert_eq!(left.len(), 63);
    assert!(
        left.last()
            .expect("an output was logged")
            .0
            .saturating_duration_since(began)
            < Duration::from_millis(150)
    );
    assert_eq!(world.find_outputs(|o| *o == Output::Departed).len(), 1);
    world.crash_node(7);
    world.run_for(Duration::from_secs(10));
    assert!(
        world
            .find_outputs(|o| matches!(o, Output::Suspected(_) | Output::Died(_)))
            .is_empty()
    );
    world.assert_converged();
}

#[test]
fn a_restart_creates_a_new_instance() {
    let mut world = World::new_converged(10, 3);
    let old = world.crash_node(4);
    world.start_node(4, 2_000);
    let took = world.run_until_converged(Duration::from_secs(3));
    assert!(took < Duration::from_millis(500), "{took:?}");
    let new = world.membership(4).actor();
    assert_eq!(world.find_outputs(|o| *o == Output::Died(old)).len(), 9);
    assert_eq!(world.find_outputs(|o| *o == Output::Joined(new)).len(), 9);
}

#[test]
fn a_restart_below_its_floor_takes_a_greater_epoch() {
    for gap in [Duration::ZERO, Duration::from_secs(8)] {
        let mut world = World::new_converged(10, 3);
        world.crash_node(4);
        world.run_for(gap);
        world.start_node(4, 7);
        world.run_until_converged(Duration::from_secs(3));
        assert_eq!(world.membership(4).actor().epoch, 1_001);
        assert_eq!(
            world
                .find_outputs(|o| *o == Output::EpochNeeded(1_001))
                .len(),
            1
        );
    }
}

#[test]
fn a_node_raises_its_epoch_above_a_departed_instance() {
    let mut world = World::new_converged(10, 4);
    world.crash_node(4);
    for node in &mut world.nodes[5..10] {
        node.group = 1;
    }
    world.run_for(Duration::from_secs(10));
    // One half sees node 4 join and leave. The other half then sees it with a lower epoch.
    world.start_node(4, 5_000);
    world.run_for(Duration::from_secs(3));
    world.with_membership(4, Membership::leave);
    world.run_for(Duration::from_secs(1));
    world.crash_node(4);
    world.nodes[4].group = 1;
    world.seeds = vec![node_addr(5)];
    world.start_node(4, 2_000);
    world.run_for(Duration::from_secs(3));
    assert_eq!(world.membership(4).actor().epoch, 2_000);
    assert!(world.membership(5).is_living(world.membership(4).actor()));
    // The partition heals while node 4 is unreachable, so it misses the resulting rumors.
    for node in &mut world.nodes {
        node.group = 0;
    }
    world.nodes[4].group = 2;
    world.run_for(Duration::from_secs(8));
    world.nodes[4].group = 0;
    world.run_until_converged(Duration::from_secs(20));
    assert!(world.membership(4).actor().epoch > 5_000);
}

#[test]
fn a_forgotten_member_rejoins_above_its_epoch_floor() {
    let config = SwimConfig {
        dead_memory: Duration::from_secs(10),
        ..SwimConfig::default()
    };
    let mut world = World::new(5, 3, config);
    world.run_for(Duration::from_secs(3));
    world.crash_node(4);
    world.run_for(Duration::from_secs(30));
    let node = NodeId::from_name("n4");
    assert!(world.membership(0).member(node).is_none());
    world.start_node(4, 999);
    world.run_until_converged(Duration::from_secs(3));
    assert_eq!(world.membership(4).actor().epoch, 1_001);
}

#[test]
fn a_newcomer_with_a_name_in_use_withdraws() {
    let mut world = World::new_converged(10, 5);
    let old = world.membership(4).actor();
    let newcomer = world.add_node("n4", node_addr(50), 5_000);
    world.run_for(Duration::from_secs(3));
    let conflicts = world.find_outputs(|o| matches!(o, Output::Conflict { .. }));
    assert_eq!(conflicts.len(), 1);
    assert_eq!(conflicts[0].1, newcomer);
    assert!(!world.membership(newcomer).is_admitted());
    world.crash_node(newcomer);
    world.run_for(Duration::from_secs(2));
    world.assert_converged();
    assert!(world.membership(0).is_living(old));
    assert!(
        world
            .find_outputs(|o| matches!(o, Output::Suspected(_) | Output::Died(_)))
            .is_empty()
    );
}

#[test]
fn a_repeatedly_restarted_clone_does_not_displace_the_original() {
    let mut world = World::new_converged(10, 5);
    let old = world.membership(4).actor();
    // The clone's only seed is the original node.
    world.seeds = vec![node_addr(4)];
    let copy = world.add_node("n4", node_addr(50), 5_000);
    for start in 1..20 {
        world.run_for(Duration::from_millis(300));
        world.crash_node(copy);
        world.run_for(Duration::from_millis(500));
        world.start_node(copy, 5_000 + start);
    }
    world.run_for(Duration::from_secs(20));
    let conflicts = world.find_outputs(|o| matches!(o, Output::Conflict { .. }));
    assert!(!conflicts.is_empty());
    assert!(conflicts.iter().all(|&(_, node_index)| node_index == copy));
    assert!(world.membership(0).is_living(old));
}

/// Returns the running nodes that report a duplicate name.
fn find_reporters(world: &World) -> Vec<usize> {
    let reports = |index: &usize| world.membership(*index).duplicate_names(world.now).count() > 0;
    world.running_nodes().into_iter().filter(reports).collect()
}

#[test]
fn a_clone_is_reported_and_the_original_keeps_its_epoch() {
    // The clone's clock is later or earlier than the original's.
    for epoch in [5_000, 5] {
        let mut world = World::new_converged(5, 5);
        let original = world.membership(4).actor();
        world.seeds = vec![node_addr(0)];
        let clone = world.add_node("n4", node_addr(50), epoch);
        for start in 1..5 {
            // A new profile queues a rumor about the clone, as in a real agent.
            let mut profile = make_profile("n4", node_addr(50));
            profile.draining = true;
            world.with_membership(clone, |swim, now, out| swim.set_profile(now, profile, out));
            world.run_for(Duration::from_secs(4));
            world.crash_node(clone);
            world.start_node(clone, epoch + start);
        }
        world.crash_node(clone);
        assert_eq!(world.membership(4).actor(), original);
        assert_eq!(find_reporters(&world), [0, 4]);
        for index in [0, 4] {
            let name = world.membership(index).duplicate_names(world.now).next();
            let addresses = name.map(|name| (name.addr, name.other_addr));
            assert_eq!(addresses, Some((node_addr(4), node_addr(50))));
        }
        world.run_for(crate::swim::limits::DUPLICATE_NAME_MEMORY + Duration::from_secs(1));
        assert!(find_reporters(&world).is_empty());
    }
}

#[test]
fn a_restart_at_any_address_is_no_duplicate_name() {
    for (addr, epoch) in [(4, 5_000), (4, 5), (50, 5_000), (50, 5)] {
        let mut world = World::new_converged(5, 5);
        world.crash_node(4);
        world.add_node("n4", node_addr(addr), epoch);
        for _ in 0..50 {
            world.run_for(Duration::from_millis(100));
            assert!(find_reporters(&world).is_empty());
        }
    }
}

#[test]
fn exactly_one_of_two_nodes_with_the_same_name_stays() {
    for seed in 0..20_u8 {
        let mut world = World::new(5, seed, SwimConfig::default());
        let gap = Duration::from_millis(100) * u32::from(seed);
        world.run_for(gap);
        let second = world.add_node("n4", node_addr(50), 1_000 + u64::from(seed % 3));
        world.run_for(Duration::from_secs(20));
        let gone = world.find_outputs(|o| matches!(o, Output::Conflict { .. }));
        assert_eq!(gone.len(), 1, "{seed}: {gone:?}");
        let stays = if gone[0].1 == second { 4 } else { second };
        world.crash_node(gone[0].1);
        world.run_until_converged(Duration::from_secs(10));
        assert!(
            world
                .membership(0)
                .is_living(world.membership(stays).actor()),
            "{seed}"
        );
    }
}

#[test]
fn a_name_moves_when_its_old_holder_is_silent() {
    let mut world = World::new_converged(10, 5);
    world.crash_node(4);
    let newcomer = world.add_node("n4", node_addr(50), 500);
    world.run_until_converged(Duration::from_secs(5));
    let actor = world.membership(newcomer).actor();
    assert!(actor.epoch > 1_000);
    assert_eq!(
        world
            .membership(0)
            .member(actor.node)
            .expect("the member is known")
            .addr,
        node_addr(50)
    );
    assert!(
        world
            .find_outputs(|o| matches!(o, Output::Conflict { .. }))
            .is_empty()
    );
}

#[test]
fn name_conflict_after_a_partition_stops_the_lower_epoch() {
    let mut world = World::new_converged(10, 6);
    for node in &mut world.nodes[5..10] {
        node.group = 1;
    }
    world.run_for(Duration::from_secs(10));
    // The half that contains n7 keeps it. The other half lists it as dead and admits a new n7.
    let newer = world.add_node("n7", node_addr(50), 9_000);
    world.run_for(Duration::from_secs(5));
    assert!(world.membership(newer).is_admitted());
    for node in &mut world.nodes {
        node.group = 0;
    }
    world.run_for(Duration::from_secs(10));
    let conflicts = world.find_outputs(|o| matches!(o, Output::Conflict { .. }));
    assert!(conflicts.iter().all(|&(_, node_index)| node_index == 7) && !conflicts.is_empty());
    world.crash_node(7);
    world.run_until_converged(Duration::from_secs(10));
    assert!(
        world
            .membership(9)
            .is_living(world.membership(newer).actor())
    );
}

#[test]
fn a_profile_change_reaches_all_members_quickly() {
    let mut world = World::new_converged(64, 7);
    let began = world.now;
    let mut changed = make_profile("n3", node_addr(3));
    changed.draining = true;
    world.with_membership(3, |swim, now, out| {
        swim.set_profile(now, changed.clone(), out)
    });
    world.run_for(Duration::from_secs(1));
    let node = NodeId::from_name("n3");
    for other in world.running_nodes().into_iter().filter(|&n| n != 3) {
        assert!(
            world
                .membership(other)
                .member(node)
                .expect("the member is known")
                .profile
                .draining
        );
    }
    let changes = world.find_outputs(|o| matches!(o, Output::ProfileChanged(_)));
    assert_eq!(changes.len(), 63);
    assert!(
        changes
            .last()
            .expect("an output was logged")
            .0
            .saturating_duration_since(began)
            < Duration::from_millis(100)
    );
}

#[test]
fn repeated_restarts_keep_the_member_list_bounded() {
    let mut world = World::new_converged(3, 9);
    for round in 0..3_000_u64 {
        // Alternate between a reused name and a new name.
        world.crash_node(2);
        if round % 2 == 0 {
            world.nodes[2].name = format!("passing-{round}");
        } else {
            world.nodes[2].name = "n2".to_owned();
        }
        world.start_node(2, 2_000 + round);
        world.run_for(Duration::from_millis(300));
    }
    let members = world.membership(0).members();
    let gone = members.filter(|member| !member.state.is_living()).count();
    assert!(gone > 1_000, "too few members to test the limit");
    assert!(gone <= crate::swim::limits::REMEMBERED, "{gone} remembered");
    world.nodes[2].name = "n2".to_owned();
    world.crash_node(2);
    world.start_node(2, 9_000);
    world.run_for(Duration::from_secs(30));
    let living = world
        .membership(0)
        .members()
        .filter(|m| m.state == State::Alive);
    assert_eq!(living.count(), 2);
}

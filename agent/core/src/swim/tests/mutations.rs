//! Tests that each seeded membership bug has a visible effect. A mutation without an effect would
//! let the simulator pass for the wrong reason.

use core::time::Duration;

use super::world::World;
use crate::mutations::{Mutation, Mutations};
use crate::swim::{Output, SwimConfig};

fn world_with_mutation(n: usize, bug: Option<Mutation>) -> World {
    let config = SwimConfig {
        mutations: bug.map_or(Mutations::NONE, Mutations::only),
        ..SwimConfig::default()
    };
    let mut world = World::new(n, 1, config);
    world.run_for(Duration::from_secs(10));
    world.log.clear();
    world
}

#[test]
fn without_refutation_an_accused_member_dies() {
    for (bug, deaths) in [(None, 0), (Some(Mutation::NoRefutation), 7)] {
        let mut world = world_with_mutation(8, bug);
        let accused = world.membership(2).actor();
        world.with_membership(1, |swim, now, out| {
            swim.router.suspect_member(now, accused, out)
        });
        world.run_for(Duration::from_secs(12));
        let died = world.find_outputs(|o| *o == Output::Died(accused));
        assert_eq!(died.len(), deaths, "{bug:?}");
    }
}

#[test]
fn a_late_nack_worsens_the_local_health_of_a_healthy_node() {
    let worst = [None, Some(Mutation::LateNack)].map(|bug| {
        let mut world = world_with_mutation(16, bug);
        world.crash_node(9);
        let mut worst = 0;
        for _ in 0..40 {
            world.run_for(Duration::from_millis(50));
            let health = world
                .running_nodes()
                .into_iter()
                .map(|n| world.membership(n).local_health_score());
            worst = worst.max(health.max().unwrap_or(0));
        }
        worst
    });
    assert_eq!(worst[0], 0);
    assert!(worst[1] >= 2, "{worst:?}");
}

#[test]
fn without_stall_protection_a_stall_causes_a_false_death() {
    for (bug, deaths) in [(None, 0), (Some(Mutation::SuspicionAfterStall), 1)] {
        let mut world = world_with_mutation(8, bug);
        let suspect = world.membership(6).actor();
        world.with_membership(5, |swim, now, out| {
            swim.router.suspect_member(now, suspect, out)
        });
        world.nodes[5].stalled_until = world.now + Duration::from_secs(30);
        world.run_for(Duration::from_secs(31));
        let died = world.find_outputs(|o| *o == Output::Died(suspect));
        assert_eq!(died.len(), deaths, "{bug:?}");
    }
}

#[test]
fn an_ignored_floor_keeps_a_node_out() {
    for (bug, agreed) in [
        (None, true),
        (Some(Mutation::EpochBelowFloorIgnored), false),
    ] {
        let mut world = world_with_mutation(8, bug);
        world.crash_node(4);
        world.run_for(Duration::from_secs(4));
        world.start_node(4, 7);
        world.run_for(Duration::from_secs(4));
        assert_eq!(world.is_converged(), agreed, "{bug:?}");
    }
}

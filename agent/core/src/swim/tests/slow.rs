//! Lifeguard's experiment: some members are disconnected for seconds at a time while their timers
//! keep running. They must not declare healthy members dead.

use core::time::Duration;

use watchfire_wire::NodeId;

use super::world::World;
use crate::swim::Output;

#[test]
fn blocked_members_declare_no_healthy_member_dead() {
    for (slow, rounds) in [(1, 3), (8, 3), (16, 5)] {
        let mut world = World::new_converged(64, 21);
        for _ in 0..rounds {
            for index in 0..slow {
                world.nodes[index].blocked_until = world.now + Duration::from_millis(8_192);
            }
            world.run_for(Duration::from_millis(8_192 + 64));
        }
        let is_slow = |node| (0..slow).any(|n| NodeId::from_name(&format!("n{n}")) == node);
        let healthy =
            world.find_outputs(|o| matches!(o, Output::Died(actor) if !is_slow(actor.node)));
        assert!(healthy.is_empty(), "{} healthy deaths", healthy.len());
        world.run_until_converged(Duration::from_secs(20));
    }
}

#[test]
fn an_isolated_node_eventually_declares_all_members_dead() {
    let mut world = World::new_converged(8, 22);
    world.nodes[0].group = 1;
    world.run_for(Duration::from_secs(9));
    assert_eq!(world.membership(0).living_count(), 7, "may be isolated");
    world.run_for(Duration::from_secs(4));
    assert_eq!(world.membership(0).living_count(), 0);
}

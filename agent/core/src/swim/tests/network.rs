//! Tests that packet loss, partitions and stalls cause no false deaths and hide no crashes.

use core::time::Duration;

use watchfire_wire::NodeId;

use super::world::World;
use crate::swim::Output;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn idle_traffic_is_small_and_does_not_grow_with_the_pop() {
    let mut rates = Vec::new();
    for n in [4, 32, 168] {
        let mut world = World::new_converged(n, 1);
        world.run_for(Duration::from_secs(10));
        world.nodes.iter_mut().for_each(|node| node.bytes = 0);
        world.run_for(Duration::from_secs(10));
        let total: u64 = world.nodes.iter().map(|node| node.bytes).sum();
        rates.push(total / 10 / n as u64);
        assert!(world.log.is_empty(), "{:?}", world.log);
    }
    assert!(
        rates.iter().all(|&rate| rate < 2_000),
        "{rates:?} bytes/s per node"
    );
    assert!(rates[2] <= rates[0] * 11 / 10, "{rates:?} bytes/s per node");
}

#[test]
fn packet_loss_causes_no_false_deaths() {
    for (loss, most) in [(0.05, 0), (0.20, 20)] {
        let mut world = World::new_converged(64, 2);
        world.loss = loss;
        world.run_for(5 * MINUTE);
        let died = world.find_outputs(|o| matches!(o, Output::Died(_)));
        assert!(died.is_empty(), "{} deaths at loss {loss}", died.len());
        let accused: u64 = (0..64)
            .map(|n| world.membership(n).counters().accusations)
            .sum();
        assert!(accused <= most, "{accused} accusations at loss {loss}");
    }
}

#[test]
fn nobody_is_accused_before_two_waves_of_relays_were_asked() {
    let mut world = World::new_converged(16, 2);
    world.crash_node(15);
    let accuser = |world: &World| (0..15).find(|&n| world.membership(n).counters().accusations > 0);
    while accuser(&world).is_none() {
        world.run_for(Duration::from_millis(1));
    }
    let accuser = world.membership(accuser(&world).expect("found above"));
    assert_eq!(accuser.counters().ping_reqs, 6);
}

#[test]
fn members_that_miss_a_roll_call_under_loss_can_refute() {
    for seed in 0..3 {
        let mut world = World::new_converged(168, seed);
        world.loss = 0.2;
        let gone: Vec<_> = (9..19).map(|n| world.crash_node(n)).collect();
        world.run_for(Duration::from_secs(20));
        assert!((19..168).any(|n| world.membership(n).counters().roll_calls > 0));
        let died =
            world.find_outputs(|o| matches!(o, Output::Died(actor) if !gone.contains(actor)));
        assert!(died.is_empty(), "{} deaths by seed {seed}", died.len());
    }
}

#[test]
fn a_crash_is_found_under_loss() {
    for loss in [0.05, 0.20] {
        let mut world = World::new_converged(64, 3);
        world.loss = loss;
        world.run_for(Duration::from_secs(5));
        let began = world.now;
        let gone = world.crash_node(9);
        world.run_for(Duration::from_secs(6));
        let died = world.find_outputs(|o| *o == Output::Died(gone));
        assert_eq!(died.len(), 63);
        let last = died
            .last()
            .expect("an output was logged")
            .0
            .saturating_duration_since(began);
        assert!(last < Duration::from_secs(4), "{last:?} at loss {loss}");
    }
}

#[test]
fn a_wrong_suspicion_ends_within_ten_milliseconds() {
    let mut world = World::new_converged(168, 4);
    let suspect = world.membership(50).actor();
    let began = world.now;
    world.with_membership(3, |swim, now, out| {
        swim.router.suspect_member(now, suspect, out);
        swim.router.push_urgent_rumors(now, out);
    });
    world.run_for(Duration::from_millis(10));
    let suspected = world.find_outputs(|o| *o == Output::Suspected(suspect));
    let refuted = world.find_outputs(|o| *o == Output::Refuted(suspect));
    assert!(!suspected.is_empty() && suspected.len() == refuted.len());
    let last = refuted
        .last()
        .expect("an output was logged")
        .0
        .saturating_duration_since(began);
    assert!(last < Duration::from_millis(10), "{last:?}");
    world.run_for(Duration::from_secs(2));
    world.assert_converged();
}

#[test]
fn a_healed_partition_becomes_one_pop_again() {
    for (left, right) in [(10, 10), (1, 19), (30, 34)] {
        let mut world = World::new_converged(left + right, 5);
        for node in world.nodes.iter_mut().skip(left) {
            node.group = 1;
        }
        world.run_for(Duration::from_secs(20));
        assert_eq!(world.membership(0).living_count(), left - 1);
        assert_eq!(world.membership(left).living_count(), right - 1);
        world.log.clear();
        world.nodes.iter_mut().for_each(|node| node.group = 0);
        let took = world.run_until_converged(Duration::from_secs(20));
        assert!(
            took < Duration::from_secs(10),
            "{left}+{right} took {took:?}"
        );
        let died = world.find_outputs(|o| matches!(o, Output::Died(_)));
        assert!(died.is_empty(), "{} deaths while healing", died.len());
    }
}

#[test]
fn a_node_that_is_cut_off_suspects_everybody_within_a_second() {
    let mut world = World::new_converged(168, 12);
    let began = world.now;
    world.nodes[5].group = 1;
    world.run_for(Duration::from_secs(1));
    let suspected = world.find_outputs(|o| matches!(o, Output::Suspected(_)));
    let by_it: Vec<_> = suspected
        .iter()
        .filter(|(_, node_index)| *node_index == 5)
        .collect();
    assert_eq!(by_it.len(), 167);
    assert!(by_it[166].0.saturating_duration_since(began) < Duration::from_millis(900));
    // The node reconnects before any member is declared dead, so the POP fully recovers.
    world.nodes[5].group = 0;
    world.run_for(Duration::from_secs(5));
    world.assert_converged();
    assert!(
        world
            .find_outputs(|o| matches!(o, Output::Died(_)))
            .is_empty()
    );
}

#[test]
fn a_one_way_path_is_saved_by_relays() {
    let mut world = World::new_converged(8, 6);
    world.links.cut(world.nodes[0].addr, world.nodes[1].addr);
    world.run_for(MINUTE);
    assert!(
        world
            .find_outputs(|o| matches!(o, Output::Died(_)))
            .is_empty()
    );
    assert!(world.membership(0).counters().saved_by_relay > 0);
    assert_eq!(world.membership(0).counters().accusations, 0);
}

#[test]
fn a_stalled_node_declares_no_member_dead_when_it_resumes() {
    let mut world = World::new_converged(32, 7);
    world.nodes[5].stalled_until = world.now + Duration::from_secs(8);
    let stalled = world.membership(5).actor();
    world.run_for(Duration::from_secs(8));
    assert_eq!(
        world.find_outputs(|o| *o == Output::Died(stalled)).len(),
        31
    );
    world.log.clear();
    let took = world.run_until_converged(Duration::from_secs(3));
    assert!(took < Duration::from_secs(1), "{took:?}");
    assert!(
        world
            .find_outputs(|o| matches!(o, Output::Died(_)))
            .is_empty()
    );
    assert!(world.membership(5).counters().stalls > 0);
    assert_eq!(
        world.membership(5).actor(),
        stalled,
        "the instance is unchanged"
    );
}

#[test]
fn a_suspicion_that_expires_during_a_stall_causes_no_death() {
    let mut world = World::new_converged(8, 8);
    let suspect = world.membership(6).actor();
    // Node 5 raises a suspicion and then stalls, so the refutation waits in its socket.
    world.with_membership(5, |swim, now, out| {
        swim.router.suspect_member(now, suspect, out)
    });
    world.nodes[5].stalled_until = world.now + Duration::from_secs(30);
    world.run_for(Duration::from_secs(31));
    let died = world.find_outputs(|o| matches!(o, Output::Died(actor) if *actor == suspect));
    assert!(died.is_empty());
    world.run_until_converged(Duration::from_secs(5));
}

#[test]
fn frequent_short_stalls_cause_no_false_deaths() {
    let mut world = World::new_converged(32, 9);
    let mut stalls = 0;
    for round in 0..600_u64 {
        let node_index = (round % 3) as usize;
        let span = Duration::from_millis(20 + round * 37 % 500);
        world.nodes[node_index].stalled_until = world.now + span;
        stalls += 1;
        world.run_for(Duration::from_millis(100));
    }
    assert_eq!(stalls, 600);
    let healthy = |actor: NodeId| (3..32).any(|n| NodeId::from_name(&format!("n{n}")) == actor);
    let died = world.find_outputs(|o| matches!(o, Output::Died(actor) if healthy(actor.node)));
    assert!(died.is_empty(), "{} healthy members died", died.len());
}

#[test]
fn mass_death_is_noticed_and_does_not_flood() {
    let mut world = World::new_converged(64, 10);
    world.nodes.iter_mut().for_each(|node| node.bytes = 0);
    for index in 32..64 {
        world.crash_node(index);
    }
    world.run_for(Duration::from_secs(12));
    world.assert_converged();
    let most = world.nodes.iter().map(|node| node.bytes).max();
    assert!(
        most.is_some_and(|bytes| bytes < 12 * 100_000),
        "{most:?} bytes"
    );
}

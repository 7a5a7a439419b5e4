//! Compares the events that nodes emit with the actual state of the world.

use watchfire_core::io::Event as NodeEvent;
use watchfire_wire::{CheckId, Verdict};

use super::{local, membership, reports};
use crate::action::Phase;
use crate::limits;
use crate::measure::SpreadWatch;
use crate::world::World;

/// The longest time for which a starting agent waits to synchronize before it probes.
const STARTUP_WAIT_US: u64 = 15_000_000;

/// Writes `event` from the node on `host` to the trace, and runs the invariant checks that depend
/// on it.
pub(crate) fn on_node_event(world: &mut World, host: usize, event: &NodeEvent) {
    world.write_trace(host, || format!("{event:?}"));
    reports::check_brake_event(world, host, event);
    match *event {
        NodeEvent::Suspected(_) => world.load.suspected += 1,
        NodeEvent::Died(actor) => membership::on_death(world, host, actor),
        NodeEvent::Transition(check, old, new) => on_transition(world, host, check, old, new),
        _ => {}
    }
}

fn on_transition(world: &mut World, host: usize, id: CheckId, old: Verdict, new: Verdict) {
    world.oracles.reasons_to_write += 1;
    let check = world.catalog.check_index(id);
    // A Down verdict for a reference address describes the uplink, so it is not a false Down.
    if new == Verdict::Down && check >= world.options.reference_count() {
        let reach_us = limits::TRUTH_INTERVALS * world.options.probe_period_us();
        let since_us = world.now_us.saturating_sub(reach_us);
        if !world.origins.was_unhealthy_since(check, since_us) {
            world.load.false_downs += 1;
            if is_isolated(world, host, check, since_us) {
                world.measures.isolated_downs += 1;
            } else {
                world.measures.false_downs += 1;
                world.record_violation(Some(host), "truthfulness", || {
                    format!("wrote Down for check {check}, whose origin is good")
                });
            }
        }
    }
    let mass = match world.phase {
        Phase::Single => false,
        Phase::Mass => true,
        _ => return,
    };
    if mass {
        world.measures.mass_transitions += 1;
    }
    // A host that has not received the previous verdict may skip it.
    world.oracles.spreading.remove(&check);
    if old == Verdict::Unknown {
        return;
    }
    let mut missing = vec![0_u64; world.hosts.len().div_ceil(64)];
    let mut missing_hosts = 0;
    for other in world.running_hosts().filter(|&other| other != host) {
        let has = world.hosts[other].table.verdicts[check as usize];
        if has.is_none_or(|has| has.verdict != new) {
            missing[other / 64] |= 1 << (other % 64);
            missing_hosts += 1;
        }
    }
    if missing_hosts > 0 {
        let at_us = world.now_us;
        let watch = SpreadWatch {
            at_us,
            verdict: new,
            mass,
            missing,
            missing_hosts,
        };
        world.oracles.spreading.insert(check, watch);
    }
}

/// Returns whether `host` had no way to tell its own network failure from a failure of the origin
/// of `check`. That is the case if, since `since_us`, it could reach neither the origins nor any
/// member that could give a second opinion. Delayed traffic, or the loss of `fall` probes, counts
/// as unreachable only if `host` knows no other member at all.
fn is_isolated(world: &World, host: usize, check: u32, since_us: u64) -> bool {
    let it = &world.hosts[host];
    let was_cut = !world.net.is_fully_connected() || world.healed_us > since_us;
    let Some(agent) = it.agent.as_ref().filter(|_| was_cut) else {
        return false;
    };
    let members = agent.node().members();
    let living = members.filter(|member| member.state.is_living());
    let peers: Vec<_> = living
        .filter(|member| member.actor != agent.actor())
        .collect();
    let id = world.catalog.check_id(check);
    let declined: Vec<_> = agent.node().store().declining_actors(id).collect();
    let could_vote = peers.iter().any(|member| {
        world.host_index(member.actor.node).is_some_and(|peer| {
            world.is_current_instance(peer, member.actor)
                // A peer abstains until it has synchronized, and while its prober is unhealthy.
                && world.hosts[peer].started_us + STARTUP_WAIT_US < since_us
                && world.hosts[peer].recovered_us < since_us
                && !world.net.last_partition_separated(host, peer)
                && world.hosts[peer].config[check as usize]
                && !declined.contains(&member.actor)
                && member.profile.prober_healthy
                && !member.profile.draining
                && !world.hosts[peer].prober_unhealthy
                && !world.hosts[peer].unmeasurable
        })
    });
    let was_blind = it.blind || it.unblinded_us > since_us;
    let lost_probes = world.oracles.local.count_lost_probes(host, check, since_us);
    let was_impaired = it.delayed_until_us > since_us || lost_probes >= local::FALL;
    was_blind && !could_vote || peers.is_empty() && was_impaired
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::pop::{Pop, check_ids};

    #[test]
    fn lost_probes_of_an_agent_without_members_count_as_an_isolated_down() {
        let mut pop = Pop::new(2, 1);
        pop.partition(&[1], false);
        pop.start_all_hosts(&check_ids(2));
        pop.run_for(Duration::from_secs(20));
        let world = &mut pop.0;
        for (check, lost) in [(0, local::FALL - 1), (1, local::FALL)] {
            for _ in 0..lost {
                world
                    .oracles
                    .local
                    .record_lost_probe(1, check, world.now_us);
            }
            on_transition(
                world,
                1,
                world.catalog.check_id(check),
                Verdict::Up,
                Verdict::Down,
            );
            assert_eq!(
                (world.measures.false_downs, world.measures.isolated_downs),
                (1, u64::from(check))
            );
        }
    }
}

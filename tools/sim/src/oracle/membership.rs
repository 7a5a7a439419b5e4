//! Membership: nobody that is well is held for dead, and nobody is ill because another is dead.

use watchfire_wire::Actor;

use crate::action::Phase;
use crate::faults::Fault;
use crate::limits;
use crate::world::World;

/// What a node says so soon after a stop, it worked out while it was stopped,
/// microseconds.
const RESUMED_US: u64 = 300_000;

/// A member is well after running for this long, microseconds.
const WELL_US: u64 = 500_000;

/// A death that somebody else spoke of so recently may be hearsay,
/// microseconds.
const HEARSAY_US: u64 = 20_000_000;

/// A node holds another for dead.
pub(crate) fn on_death(world: &mut World, observer: usize, dead: Actor) {
    let Some(&subject) = world.by_node.get(&dead.node) else {
        return;
    };
    let is_running = world.is_current_instance(subject, dead);
    world.load.died += u64::from(is_running);
    if let Some(watch) = world.oracles.crash.as_mut().filter(|_| !is_running)
        && watch.victim == subject
        && std::mem::take(&mut watch.untold[observer])
    {
        let took_ms = (world.now_us - watch.at_us) as f64 / 1e3;
        if !std::mem::replace(&mut watch.first_told, true) {
            world.measures.detect_first_ms.push(took_ms);
        }
        if watch.untold.iter().all(|&untold| !untold) {
            world.measures.detect_all_ms.push(took_ms);
        }
    }
    judge_death_after_stall(world, observer, subject, is_running);
    // A stopped, slow or unreachable member is rightly held for dead, and
    // who was stopped itself may well be wrong and tell others.
    let calm_since_us = world.last_disturbance_us() + limits::HEALTHY_AFTER_US;
    // Who was put out hears nobody, and is right to hold them for dead.
    let hears = !world.is_liar(observer);
    if hears && is_running && world.net.is_fully_connected() && calm_since_us < world.now_us {
        world.measures.false_positives += 1;
        world.record_violation(Some(observer), "membership", || {
            format!("holds n{subject} for dead, which is alive and well")
        });
    }
}

/// A node that was stopped itself has no right to hold others to a
/// suspicion that ran out meanwhile: the refutation waits in its socket.
fn judge_death_after_stall(world: &mut World, observer: usize, subject: usize, is_running: bool) {
    let now_us = world.now_us;
    let previous_us = std::mem::replace(&mut world.hosts[subject].died_us, now_us);
    let resumed_us = world.hosts[observer].stalled_until_us;
    let just_resumed = resumed_us > 0 && now_us - resumed_us.min(now_us) < RESUMED_US;
    let it = &world.hosts[subject];
    let well_since_us = it.started_us.max(it.stalled_until_us).max(it.delayed_until_us);
    let is_well = is_running && well_since_us + WELL_US < now_us;
    let first_to_say = previous_us + HEARSAY_US < now_us;
    let delivers = !world.options.faults.contains(Fault::Loss) && world.net.is_fully_connected();
    let healed = world.healed_us + HEARSAY_US < now_us;
    if just_resumed && is_well && first_to_say && delivers && healed {
        world.record_violation(Some(observer), "membership", || {
            format!("was stopped and, going on, holds n{subject} for dead, which is well")
        });
    }
}

/// On a network that delivers, a dead peer is no sign of ill health of
/// one's own.
pub(crate) fn judge_health(world: &mut World) {
    let delivers = !world.options.faults.iter().any(|fault| {
        matches!(
            fault,
            Fault::Loss | Fault::Delay | Fault::Truncation | Fault::BitFlips | Fault::ClockRate
        )
    });
    if world.phase != Phase::Crash || !delivers {
        return;
    }
    let worst = world
        .running_hosts()
        .filter_map(|host| {
            Some((
                world.hosts[host]
                    .agent
                    .as_ref()?
                    .node()
                    .membership()
                    .local_health_score(),
                host,
            ))
        })
        .max();
    if let Some((score, host)) = worst.filter(|worst| worst.0 > limits::HEALTH_SCORE_MAX) {
        world.record_violation(Some(host), "membership", || {
            format!("its health score is {score} because a peer is dead")
        });
    }
}

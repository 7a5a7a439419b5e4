//! Checks that no healthy member is declared dead, and that a peer's crash does not degrade a
//! node's local health.

use watchfire_wire::Actor;

use crate::action::Phase;
use crate::faults::Fault;
use crate::limits;
use crate::world::World;

/// The time after a paused process resumes during which it counts as just resumed, in microseconds.
/// A death that it declares in this time is attributed to the pause.
const RESUMED_US: u64 = 300_000;

/// The time for which a member must run undisturbed to count as healthy, in microseconds.
const HEALTHY_US: u64 = 500_000;

/// The time after one member declares a death during which other members may merely be repeating
/// the rumor, in microseconds.
const RUMOR_US: u64 = 20_000_000;

/// Records that `observer` has declared `dead` dead, and checks that the declaration is justified.
pub(crate) fn on_death(world: &mut World, observer: usize, dead: Actor) {
    let Some(&subject) = world.by_node.get(&dead.node) else {
        return;
    };
    let is_running = world.is_current_instance(subject, dead);
    world.load.died += u64::from(is_running);
    if let Some(watch) = world.oracles.crash.as_mut().filter(|_| !is_running)
        && watch.victim == subject
        && std::mem::take(&mut watch.undetected[observer])
    {
        let took_ms = (world.now_us - watch.at_us) as f64 / 1e3;
        if !std::mem::replace(&mut watch.first_detected, true) {
            world.measures.detect_first_ms.push(took_ms);
        }
        if watch.undetected.iter().all(|&undetected| !undetected) {
            world.measures.detect_all_ms.push(took_ms);
        }
    }
    check_death_after_stall(world, observer, subject, is_running);
    // A paused, slow or unreachable member may be declared dead. A member that was itself paused
    // may also be wrong and spread its error.
    let steady_since_us = world.last_disturbance_us() + limits::HEALTHY_AFTER_US;
    // An evicted member receives no replies, so it is right to declare the others dead.
    let receives_replies = !world.is_liar(observer);
    if receives_replies
        && is_running
        && world.net.is_fully_connected()
        && steady_since_us < world.now_us
    {
        world.measures.false_positives += 1;
        world.record_violation(Some(observer), "membership", || {
            format!("holds n{subject} for dead, which is alive and well")
        });
    }
}

/// Checks that a node that has just resumed does not act on a suspicion that expired during its
/// pause. The refutation may still be waiting in its socket.
fn check_death_after_stall(world: &mut World, observer: usize, subject: usize, is_running: bool) {
    let now_us = world.now_us;
    let previous_us = std::mem::replace(&mut world.hosts[subject].died_us, now_us);
    let resumed_us = world.hosts[observer].stalled_until_us;
    let just_resumed = resumed_us > 0 && now_us - resumed_us.min(now_us) < RESUMED_US;
    let it = &world.hosts[subject];
    let healthy_since_us = it
        .started_us
        .max(it.stalled_until_us)
        .max(it.delayed_until_us);
    let is_healthy = is_running && healthy_since_us + HEALTHY_US < now_us;
    let is_first_to_declare = previous_us + RUMOR_US < now_us;
    let is_reliable = !world.options.faults.contains(Fault::Loss) && world.net.is_fully_connected();
    let healed = world.healed_us + RUMOR_US < now_us;
    if just_resumed && is_healthy && is_first_to_declare && is_reliable && healed {
        world.record_violation(Some(observer), "membership", || {
            format!("was stopped and, going on, holds n{subject} for dead, which is well")
        });
    }
}

/// Checks that a peer's crash does not raise any node's local health score above the limit on a
/// reliable network.
pub(crate) fn check_local_health(world: &mut World) {
    let is_reliable = !world.options.faults.iter().any(|fault| {
        matches!(
            fault,
            Fault::Loss | Fault::Delay | Fault::Truncation | Fault::BitFlips | Fault::ClockRate
        )
    });
    if world.phase != Phase::Crash || !is_reliable {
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

//! Determines the outcomes of simulated probes, and records the probes that the origins receive.

use watchfire_probe_core::CheckSpec;
use watchfire_wire::{Reason, Unmeasured};

use crate::action::{OriginHealth, Phase};
use crate::clock::SECOND_US;
use crate::cpu::{ThreadCommand, probe_task};
use crate::faults::Fault;
use crate::oracle::reports;
use crate::uplink::Uplink;
use crate::world::World;
use crate::world::addresses::{has_ipv6, is_inside_pop};

/// The minimum and the maximum latency of a probe of a healthy origin, in microseconds.
const LATENCY_US: (u64, u64) = (500, 5_000);

/// The fraction of probes that fail under [`Fault::LostProbe`].
const LOST_PROBES: f64 = 0.005;

/// The probability that a probe fails when the uplink drops 30 % of the packets.
const LOSSY_UPLINK_FAILURES: f64 = 0.55;

/// Returns whether `check` is affected when a node runs out of local ports.
pub(crate) fn is_unmeasurable(check: u32) -> bool {
    check.is_multiple_of(2)
}

/// The outcome of a simulated probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SimOutcome {
    /// The origin responded correctly.
    Pass,
    /// The probe failed for the given reason.
    Fail(Reason),
    /// A local problem prevented the probe from testing the origin.
    NotMeasured(Unmeasured),
}

/// Queues `command` for the probe thread of `host`, and wakes the thread.
pub(crate) fn send_probe_command(world: &mut World, host: usize, command: ThreadCommand) {
    if let Some(probes) = &mut world.hosts[host].probes {
        probes.enqueue_command(command);
        world.wake_thread(probe_task(host));
    }
}

/// Records the resolved address at which `host` probes `check`.
pub(crate) fn record_probe_address(world: &mut World, host: usize, check: u32, spec: &CheckSpec) {
    if let Some(resolver) = &mut world.hosts[host].resolver {
        resolver.at[check as usize] = Some(spec.target.ip());
    }
}

/// Returns the outcome and the duration, in microseconds, of a probe of `check` that `host` starts
/// now.
pub(crate) fn simulate_probe(world: &mut World, host: usize, check: u32) -> (SimOutcome, u64) {
    let it = &world.hosts[host];
    let timeout_us = world.options.check_timeout_us(check);
    if it.prober_unhealthy {
        return (SimOutcome::NotMeasured(Unmeasured::OutOfFiles), 10);
    }
    if it.unmeasurable && is_unmeasurable(check)
        || world.script.unmeasurable.contains(&(host, check))
    {
        world.fired.record(Fault::Unmeasurable);
        return (SimOutcome::NotMeasured(Unmeasured::OutOfPorts), 10);
    }
    if it.blind {
        world.fired.record(Fault::Blind);
        return (SimOutcome::Fail(Reason::ConnectTimeout), timeout_us);
    }
    if world.oracles.local.blocked.contains(&(host, check)) {
        return match check.is_multiple_of(2) {
            _ if check.is_multiple_of(3) => {
                (SimOutcome::NotMeasured(Unmeasured::NetUnreachable), 10)
            }
            true => (SimOutcome::Fail(Reason::ConnectTimeout), timeout_us),
            false => (SimOutcome::Fail(Reason::ConnectRefused), LATENCY_US.0),
        };
    }
    if let Some(outcome) = uplink_failure(world, host, check) {
        let is_refused = outcome == SimOutcome::Fail(Reason::ConnectRefused);
        return (outcome, if is_refused { LATENCY_US.0 } else { timeout_us });
    }
    let took_us = world.rng.range(LATENCY_US.0, LATENCY_US.1);
    if let Some(outcome) = stale_address_failure(world, host, check) {
        return (outcome, took_us);
    }
    match world.origins.health(check) {
        OriginHealth::Good => {
            // Lose no probes while a host is blind. Its second opinions must be reliable, because
            // only two peers vote.
            let may_lose_probe = world.options.faults.contains(Fault::LostProbe)
                && !world.hosts.iter().any(|host| host.blind);
            if may_lose_probe && world.phase < Phase::Rest && world.rng.chance(LOST_PROBES) {
                world.fired.record(Fault::LostProbe);
                (world.oracles.local).record_lost_probe(host, check, world.now_us);
                return (SimOutcome::Fail(Reason::ConnectTimeout), timeout_us);
            }
            (SimOutcome::Pass, took_us)
        }
        // The connection succeeds, and the exchange reveals the status.
        OriginHealth::Unavailable => (SimOutcome::Pass, took_us),
        OriginHealth::Refusing => (SimOutcome::Fail(Reason::ConnectRefused), took_us),
        OriginHealth::Hanging => (SimOutcome::Fail(Reason::FirstByteTimeout), timeout_us),
    }
}

/// Returns the failure that the current uplink outage causes, or `None` if the probe gets through.
fn uplink_failure(world: &mut World, host: usize, check: u32) -> Option<SimOutcome> {
    let timeout = SimOutcome::Fail(Reason::ConnectTimeout);
    match world.uplink? {
        Uplink::Dead | Uplink::Restart => Some(timeout),
        Uplink::DeadWithInside => (!is_inside_pop(check, &world.options)).then_some(timeout),
        Uplink::Refusing => Some(SimOutcome::Fail(Reason::ConnectRefused)),
        Uplink::Ipv6 => has_ipv6(check, &world.options).then_some(timeout),
        Uplink::Slow => Some(SimOutcome::Fail(Reason::FirstByteTimeout)),
        Uplink::Lossy => world.rng.chance(LOSSY_UPLINK_FAILURES).then_some(timeout),
        Uplink::HalfOfPop => world.without_uplink[host].then_some(timeout),
        Uplink::Calm
        | Uplink::CalmWithoutBrake
        | Uplink::Series
        | Uplink::Third
        | Uplink::Networks
        | Uplink::Half
        | Uplink::Most
        | Uplink::HalfUnknown => None,
    }
}

/// Returns a failure if `host` probes an address at which the origin no longer responds, and `None`
/// otherwise.
fn stale_address_failure(world: &World, host: usize, check: u32) -> Option<SimOutcome> {
    let dns = world.dns.as_ref()?;
    let at = world.hosts[host].resolver.as_ref()?.at[check as usize];
    let answers = at.is_some_and(|at| dns.is_reachable_at(check, at, world.now_us));
    (!answers).then_some(SimOutcome::Fail(Reason::ConnectRefused))
}

/// Records a probe of `check` by `host` for the oracles and the measurements.
pub(crate) fn record_probe(world: &mut World, host: usize, check: u32) {
    let component = world.net.component_index(host);
    let now_us = world.now_us;
    world
        .trace
        .update_fingerprint(5, now_us ^ (host as u64) << 48 ^ u64::from(check));
    if world.trace.is_enabled() {
        world.write_trace(host, || format!("probes check {check}"));
    }
    let is_duplicate = world
        .oracles
        .coverage
        .record_probe(check, component, now_us);
    if world.phase == Phase::Quiet {
        world.measures.quiet_probes += 1;
        world.measures.quiet_duplicates += u64::from(is_duplicate);
        if is_duplicate {
            world.write_trace(host, || "that was a second one".to_owned());
        }
    }
    world.load.record_probe(host, check);
    if world.load.overload_period.is_some() && !world.origins.health(check).is_healthy() {
        world.load.dead_us.entry(check).or_insert(now_us);
    }
    count_probe(world);
    reports::record_probe(world, check);
    let interval_us = world.options.interval_us;
    if let Some(watch) = &mut world.oracles.crash
        && let Some(last_us) = watch.orphans.remove(&check)
    {
        let gap_us = (now_us - last_us).saturating_sub(interval_us);
        world.measures.takeover_gap_ms.push(gap_us as f64 / 1e3);
    }
}

/// Increments the probe count of the current second.
fn count_probe(world: &mut World) {
    let second = (world.now_us / SECOND_US) as usize;
    if world.oracles.probes_per_second.len() <= second {
        world.oracles.probes_per_second.resize(second + 1, 0);
    }
    world.oracles.probes_per_second[second] += 1;
}

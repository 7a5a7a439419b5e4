//! The bounds on the probes and the gossip that failure reports cause.
//!
//! The numbers are those of the Budget invariant. They are repeated here, and not imported from
//! the core, so that a change of the core's limits fails until the invariant is changed too.

use std::collections::BTreeMap;

use watchfire_core::io::{BrakeReleaseReason, Event};
use watchfire_probe_core::Outcome;
use watchfire_probe_core::engine::{Report, ReportKind};
use watchfire_wire::Verdict;
use watchfire_wire::message::PacketType;

use super::state::Process;
use crate::clock::SECOND_US;
use crate::limits::{DATAGRAM_BURST, DATAGRAMS_PER_S};
use crate::load::TokenBucket;
use crate::world::World;

/// The maximum number of probes per second that failure reports may trigger on one member. It is
/// also the burst size.
const TRIGGERS: f64 = 200.0;

/// The maximum number of datagrams with failure reports that one member may send per second. It is
/// also the burst size.
const REPORT_DATAGRAMS: f64 = 20.0;

/// The maximum number of probes in one test of the path, and their maximum rate per second. The rate
/// includes the single probes of a dead path. Both apply to each member and address family.
const PATH_PROBES: f64 = 52.0;
const PATH_PROBES_PER_S: f64 = PATH_PROBES / 3.0 + 2.0;

/// The time beyond two timeouts for which a result without a response justifies probes of the path.
const PATH_CAUSE_US: u64 = 10_000_000;

/// The required backoff between successive probes of one check that failure reports trigger on one
/// member, in seconds. The last value applies to all further probes.
const TRIGGER_GAPS_S: [u64; 4] = [1, 2, 4, 8];

/// The time without a report-triggered probe after which a check's backoff ([`TRIGGER_GAPS_S`])
/// resets. A Down verdict also resets it.
const TRIGGER_PAUSE_US: u64 = 60 * SECOND_US;

/// Returns the state of the running process on `host`.
fn process_of(world: &mut World, host: usize) -> &mut Process {
    // The core's buckets hold whole tokens, and also keep the fraction of the next one.
    let bucket = |per_s, burst| TokenBucket::new(per_s, burst + 1.0);
    let processes = &mut world.oracles.reports.processes;
    let entry = processes.entry((host, world.hosts[host].boots));
    entry.or_insert_with(|| Process {
        triggered: BTreeMap::new(),
        triggers: bucket(TRIGGERS, TRIGGERS),
        // One test can end just before the next one starts.
        path_probes: [0, 1].map(|_| bucket(PATH_PROBES_PER_S, 2.0 * PATH_PROBES)),
        report_datagrams: bucket(REPORT_DATAGRAMS, REPORT_DATAGRAMS),
        datagrams: TokenBucket::new(DATAGRAMS_PER_S, DATAGRAM_BURST),
    })
}

/// Checks the rate limits on early probes when `host` probes `check` ahead of schedule.
pub(crate) fn check_early_probe(world: &mut World, host: usize, check: u32) {
    let (now, id) = (world.monotonic_time(host), world.catalog.check_id(check));
    let Some(agent) = &world.hosts[host].agent else {
        return;
    };
    let triggers = agent.node().reports().recent_triggered_probes(now, id);
    let exceeded = if triggers.is_some_and(|it| it.last_at == now) {
        world.measures.triggered_probes += 1;
        record_triggered_probe(process_of(world, host), now.0, check)
    } else {
        Some(format!("an early probe of check {check} without a report"))
    };
    if let Some(description) = exceeded {
        world.record_violation(Some(host), "budget", || description);
    }
}

/// Records the result of one of the probes of `host`.
pub(crate) fn record_result(world: &mut World, host: usize, report: &Report) {
    let is_response = match report.kind {
        ReportKind::Signal(signal) => {
            matches!(signal.outcome, Some(Outcome::Fail(reason)) if reason.proves_reachability())
        }
        ReportKind::Measured { reason, .. }
        | ReportKind::Opinion {
            outcome: Outcome::Fail(reason),
            ..
        } => reason.proves_reachability(),
        ReportKind::Opinion { outcome, .. } => outcome == Outcome::Pass,
        ReportKind::Unmeasured { .. } => false,
        ReportKind::Certificate { .. } => true,
    };
    if !is_response {
        record_suspicion(world, host);
    }
}

/// Records that `host` has a cause to test its path.
pub(crate) fn record_suspicion(world: &mut World, host: usize) {
    world
        .oracles
        .reports
        .suspicion_us
        .insert(host, world.now_us);
}

/// Checks the cause and the rate limit when `host` probes `check` to test its path.
pub(crate) fn check_path_probe(world: &mut World, host: usize, check: u32) {
    world.measures.control_probes += 1;
    let is_recent = |at_us: &u64| {
        world.now_us
            <= world.hosts[host].stalled_until_us.max(*at_us)
                + PATH_CAUSE_US
                + 2 * world.options.timeout_us()
    };
    if !world
        .oracles
        .reports
        .suspicion_us
        .get(&host)
        .is_some_and(is_recent)
    {
        world.record_violation(Some(host), "budget", || {
            "tests its path, although all recent probes got a response".to_owned()
        });
    }
    let (now_us, family) = (
        world.monotonic_time(host).0,
        usize::from(world.catalog.engine_specs[check as usize].target.is_ipv6()),
    );
    if process_of(world, host).path_probes[family]
        .consume(now_us, 1.0)
        .is_some()
    {
        world.record_violation(Some(host), "budget", || {
            "too many probes test the path".to_owned()
        });
    }
}

/// Checks that `host` stays within its datagram rate limits, in failure report scenarios.
pub(crate) fn check_sent_datagram(world: &mut World, host: usize, bytes: &[u8]) {
    if world.options.reports.is_none() {
        return;
    }
    let now_us = world.monotonic_time(host).0;
    let is_report = PacketType::of_frame(bytes) == Some(PacketType::Traffic);
    world.measures.report_datagrams += u64::from(is_report);
    let process = process_of(world, host);
    let all = process.datagrams.consume(now_us, 1.0).map(|_| "datagrams");
    let reports = (process.report_datagrams).consume(now_us, f64::from(u8::from(is_report)));
    if let Some(kind) = all.or(reports.map(|_| "datagrams with reports")) {
        world.record_violation(Some(host), "bounds", || format!("sent too many {kind}"));
    }
}

/// Records a violation if `event` is unjustified in a failure report scenario without other faults:
/// the brake on Down verdicts engages needlessly or releases during an outage, or `host` concludes
/// that it alone cannot reach the origins.
pub(crate) fn check_brake_event(world: &mut World, host: usize, event: &Event) {
    let Some(reports) = world.options.reports else {
        return;
    };
    let description = match event {
        Event::Braked { .. } if !reports.scenario.may_brake() => {
            "engaged the brake, although the uplink works and few origins have failed"
        }
        // Under packet loss, the ratio is close to the threshold, and this release discards failures.
        Event::Released(BrakeReleaseReason::Passing)
            if reports.scenario == crate::reports::ReportScenario::UplinkLossy =>
        {
            return;
        }
        Event::Released(BrakeReleaseReason::Passing | BrakeReleaseReason::Split)
            if world.uplink.is_some() =>
        {
            "released the brake during the outage"
        }
        Event::Blind(true) if !world.hosts[host].blind => {
            "considers itself blind, although its route is like all others"
        }
        _ => return,
    };
    if world.options.faults.is_empty() {
        world.record_violation(Some(host), "brake", || description.to_owned());
    }
}

/// Records that a proxy has reported failed requests to the origins of `checks`.
pub(crate) fn record_reports(world: &mut World, checks: &[u32]) {
    world.measures.proxy_reports += checks.len() as u64;
    for &check in checks {
        let first_us = world.oracles.reports.first_report_us.entry(check);
        let first_us = first_us.or_insert(world.now_us);
        if *first_us < world.origins.last_change_us(check) {
            *first_us = world.now_us;
        }
    }
}

/// Records the time from the first failure report about `check`, if there was one, to the probe
/// that starts now.
pub(crate) fn record_probe(world: &mut World, check: u32) {
    if let Some(first_us) = world.oracles.reports.first_report_us.get(&check) {
        let after_ms = (world.now_us - first_us) as f64 / 1e3;
        world.measures.report_to_probe_ms.push(after_ms);
    }
}

/// Records that the table of `host` has changed to Down for `check`.
pub(crate) fn record_down_verdict(world: &mut World, host: usize, check: u32) {
    let Some(&first_us) = world.oracles.reports.first_report_us.get(&check) else {
        return;
    };
    if let Some((_, earlier)) = process_of(world, host).triggered.get_mut(&check) {
        *earlier = 0;
    }
    let shows_down = |host: usize| {
        let shown = world.hosts[host].table.verdicts[check as usize];
        shown.is_some_and(|it| it.verdict == Verdict::Down)
    };
    if first_us >= world.origins.last_change_us(check) && world.running_hosts().all(shows_down) {
        let took_ms = (world.now_us - first_us) as f64 / 1e3;
        world.measures.report_to_down_ms.push(took_ms);
    }
}

/// Records a probe of `check` that a failure report triggered. Returns a violation message if
/// the probe exceeds the rate limit or ignores the backoff.
fn record_triggered_probe(process: &mut Process, now_us: u64, check: u32) -> Option<String> {
    let last = process.triggered.get(&check).copied();
    let last = last.filter(|(at_us, _)| now_us - at_us < TRIGGER_PAUSE_US);
    let earlier = last.map_or(0, |(_, earlier)| earlier + 1);
    process.triggered.insert(check, (now_us, earlier));
    if process.triggers.consume(now_us, 1.0).is_some() {
        return Some(format!("more than {TRIGGERS} triggered probes per second"));
    }
    let (last_us, earlier) = last?;
    let min_s = TRIGGER_GAPS_S[earlier.min(TRIGGER_GAPS_S.len() - 1)];
    let gap_us = now_us - last_us;
    (gap_us < min_s * SECOND_US).then(|| {
        format!(
            "two triggered probes of check {check} are {} ms apart; the minimum is {min_s} s",
            gap_us / 1_000
        )
    })
}

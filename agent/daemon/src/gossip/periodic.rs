//! Performs the gossip thread's periodic work: it monitors the wall clock, the probe threads and
//! the configuration digests, and repeats the warnings about lasting problems.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use watchfire_api::Generation;
use watchfire_core::io::Input;
use watchfire_core::overrides::{MIN_CLOCKS, Wall};
use watchfire_host::{Host, OverloadChange};
use watchfire_probe::{Report, ReportKind};
use watchfire_table::FileStorage;
use watchfire_wire::{Time, Unmeasured};

use super::driver::{ExitReason, GossipDriver, LoopResult};
use super::faults::FaultLog;
use super::generations::Generations;
use super::members::living_members;
use super::{conditions, log};
use crate::clock;
use crate::limits::{DIGEST_SCAN_INTERVAL, WALL_CLOCK_CHECK_INTERVAL};

/// The delay from startup to the first warnings, which gives other members time to respond.
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(10);

/// The interval at which warnings about persistent problems are repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The maximum number of tenants named in one warning about the concurrency limit.
const THROTTLED_TENANTS_LOGGED: usize = 10;

/// The smallest change of the wall clock's offset that counts as a clock step. Smaller changes
/// result from reading the two clocks at slightly different times.
const WALL_MOVED_MS: u64 = 5;

/// The state of the gossip thread's periodic monitoring and warnings.
pub(super) struct PeriodicTasks {
    generations: Generations,
    faults: FaultLog,
    /// The time at which the members' configuration digests are next recorded in [`Generations`].
    next_digest_scan: Time,
    wall: Wall,
    next_wall: Time,
    next_warning: Time,
    forged_seen: u64,
    logged_duplicates: Vec<watchfire_api::DuplicateName>,
    /// The tenants whose probes were skipped at the concurrency limit since the last warning.
    throttled_tenants: BTreeSet<Arc<str>>,
}

impl Default for PeriodicTasks {
    fn default() -> Self {
        Self {
            generations: Generations::default(),
            faults: FaultLog::default(),
            next_digest_scan: Time::ZERO,
            wall: clock::wall_clock_at_monotonic_zero(),
            next_wall: clock::now() + WALL_CLOCK_CHECK_INTERVAL,
            next_warning: clock::now() + FIRST_WARNING_DELAY,
            forged_seen: 0,
            logged_duplicates: Vec::new(),
            throttled_tenants: BTreeSet::new(),
        }
    }
}

impl PeriodicTasks {
    /// Records the tenant for the next warning if `report` shows that a probe got no concurrency
    /// slot.
    pub(super) fn record_skipped_probe(&mut self, report: &Report, host: &Host<FileStorage>) {
        if let ReportKind::Unmeasured { reason, .. } = report.kind
            && reason == Unmeasured::InFlightFull
            && self.throttled_tenants.len() < THROTTLED_TENANTS_LOGGED
        {
            let tenant = host
                .catalogue()
                .tenant(host.probes().check_of_report(report));
            let tenant = tenant.map_or_else(|| Arc::from("nobody"), Arc::clone);
            self.throttled_tenants.insert(tenant);
        }
    }

    /// Returns the living members, grouped by configuration digest.
    pub(super) fn config_generations(&self, driver: &GossipDriver) -> Vec<Generation> {
        let digests: Vec<_> = living_members(driver.host.node())
            .map(|it| (it.profile.name.clone(), it.profile.checks))
            .collect();
        self.generations.group_by_digest(clock::now(), &digests)
    }

    /// Runs the periodic tasks that are due. Returns an error if a probe thread has exited.
    pub(super) fn run_due_tasks(&mut self, now: Time, driver: &mut GossipDriver) -> LoopResult {
        if driver.prober.statistics().has_ended() {
            // Exit, so that other members take over the checks and the service manager restarts the
            // agent with all of its probe threads.
            return Err(ExitReason::Failed(
                "a probe thread exited unexpectedly\n  \
                 help: find the cause in the preceding log lines, and restart the agent"
                    .to_owned(),
            ));
        }
        let late = driver.prober.statistics().take_lateness();
        if late >= watchfire_core::limits::LATE {
            driver.host.handle(now, Input::Late(late));
        }
        Self::monitor_prober_health(now, driver);
        Self::monitor_overload(now, driver);
        conditions::log_new_duplicate_names(driver.host.node(), &mut self.logged_duplicates);
        if now >= self.next_digest_scan {
            self.next_digest_scan = now + DIGEST_SCAN_INTERVAL;
            let statistics = driver.prober.statistics();
            let probes = statistics.measured_probes() + statistics.cancelled_probes();
            driver.host.record_probe_count(now, probes);
            (self.faults).update(driver.host.node(), now, now + WARNING_INTERVAL);
            let digests = living_members(driver.host.node()).map(|it| it.profile.checks);
            self.generations.record_digests(now, digests);
        }
        if now >= self.next_wall {
            self.next_wall = now + WALL_CLOCK_CHECK_INTERVAL;
            self.monitor_wall_clock(now, driver);
        }
        if now >= self.next_warning {
            self.next_warning = now + WARNING_INTERVAL;
            self.log_persistent_problems(driver);
        }
        Ok(())
    }

    /// Logs the problems that need an operator's attention: gossip that fails authentication,
    /// skipped probes, the eviction of this agent, and the absence of other members.
    fn log_persistent_problems(&mut self, driver: &GossipDriver) {
        let node = driver.host.node();
        let forged = node.forged_frame_count();
        if forged > self.forged_seen {
            tracing::warn!(
                frames = forged - self.forged_seen,
                senders = driver.rejected_senders.format_recent("forged"),
                "received gossip messages that failed authentication although their key ID is \
                 known; check that every agent in the POP has the same key file, and that no agent \
                 of another POP contacts this one"
            );
            self.forged_seen = forged;
        }
        let throttled_tenants = std::mem::take(&mut self.throttled_tenants);
        if !throttled_tenants.is_empty() {
            let tenants = Vec::from_iter(throttled_tenants.iter().map(|it| format!("\"{it}\"")));
            tracing::warn!(
                tenants = tenants.join(", "),
                "probes skipped: these tenants reached their share of the concurrency limit; \
                 raise probe.in_flight_max, or shorten the timeouts of their checks"
            );
        }
        if let Some(record) = node.evictions().own_eviction() {
            log::log_own_eviction(record);
        } else if driver.expects_peers && living_members(node).count() <= 1 {
            tracing::warn!(
                "no other member is reachable, so this agent probes all checks itself; check \
                 gossip.join, the key file and the firewall rules for the gossip port (UDP and \
                 TCP)"
            );
        }
    }

    /// Notifies the core if the wall clock was stepped or its synchronization state changed. Also
    /// passes the clock's error to the probe threads, so that a wrong local clock does not make an
    /// origin's certificate appear expired.
    fn monitor_wall_clock(&mut self, now: Time, driver: &mut GossipDriver) {
        let wall = clock::wall_clock_at_monotonic_zero();
        let moved = wall.at_zero_ms.abs_diff(self.wall.at_zero_ms) >= WALL_MOVED_MS;
        if moved || wall.synchronised != self.wall.synchronised {
            self.wall = wall;
            driver.host.handle(now, Input::Wall(wall));
        }
        let pop = driver.host.node().overrides().clock();
        // With fewer clocks, it is impossible to determine which one is wrong.
        let ahead_ms = match pop.source_clock_count() {
            MIN_CLOCKS.. => pop.own_clock_offset_ms(),
            _ => 0,
        };
        driver.prober.set_clock_offset(ahead_ms / 1_000);
    }

    /// Passes the load of the probe threads to the core, and logs the start and the end of an
    /// overload.
    fn monitor_overload(now: Time, driver: &mut GossipDriver) {
        let delay = driver.prober.statistics().schedule_delay();
        let is_congested = driver.prober.is_congested();
        match driver.host.observe_probe_load(now, delay, is_congested) {
            Some(OverloadChange::Started(stretch)) => tracing::warn!(
                factor = stretch.ratio(),
                "this agent is over capacity and stretches all probe intervals; raise probe.threads \
                 if the probe threads are out of CPU, raise probe.in_flight_max if \
                 watchfire_probe_slots is near it, or lengthen the intervals"
            ),
            Some(_) => tracing::info!("this agent probes at the configured intervals again"),
            None => {}
        }
    }

    /// Notifies the core, and logs it, when the probe threads lose or regain the ability to probe.
    fn monitor_prober_health(now: Time, driver: &mut GossipDriver) {
        let fault = driver.prober.statistics().fault();
        if driver.host.set_prober_healthy(now, fault.is_none()) {
            match fault {
                None => tracing::info!("this agent can probe again"),
                Some(reason) => tracing::warn!(
                    because = %reason,
                    "this agent cannot probe because of a local problem; other members take over \
                     its checks"
                ),
            }
        }
    }
}

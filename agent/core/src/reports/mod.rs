//! Failure reports: a proxy's failed request makes the prober of the origin probe it at once.
//!
//! A report passes two stages. The member whose proxy sent it de-duplicates it and *forwards* it to
//! the check's prober. The prober *triggers* a probe, which means that it brings the next probe
//! forward. Each stage has its own hold-off per check, and drops the reports that
//! belong to the check's background. A report never changes a verdict, and no
//! message is retried. The design is described in `docs/design/failure-reports.md`.

pub(crate) mod background;
mod holdoff;

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::message::traffic::CheckReport;
use watchfire_wire::timing::TokenBucket;
use watchfire_wire::{CheckId, NodeId, Severity, Time};

use self::background::{Assessment, Backgrounds};
pub use self::holdoff::{Holdoff, ReportSeries};
use self::holdoff::{Holdoffs, Rejection};
use crate::limits::{
    BACKGROUND_SAMPLES_PER_SECOND, PAUSE_PROBES_PER_SECOND, REPORT_DATAGRAMS_PER_SECOND,
    REPORT_FORWARD_HOLDOFF, REPORT_MEMORY, REPORT_QUEUE_PROBERS, REPORT_TRIGGER_HOLDOFF,
    REPORTS_FAILING_FOR, TRIGGER_BURST, TRIGGERS_PER_SECOND,
};
use crate::mutations::{Mutation, Mutations};

/// The time between two datagrams of failure reports when their rate limit is reached.
const SEND_GAP: Duration = Duration::from_micros(1_000_000 / REPORT_DATAGRAMS_PER_SECOND as u64);

/// The interval between two sweeps that remove expired series of reports.
const EXPIRY_PERIOD: Duration = Duration::from_secs(REPORT_MEMORY.as_secs() / 6);

/// The longest mean time between accepted failure reports for which a check still counts as
/// persistently reported.
const PERSISTENT_GAP: Duration = Duration::from_secs(10);

crate::counters::counters! {
    /// Counts failure reports by outcome. A report counts once for each check of its origin.
    pub struct ReportCounters as "reports_" {
        /// Failure reports that this agent sent to the member that probes the check.
        pub forwarded: u64,
        /// Failure reports that this agent received from other members.
        pub from_members: u64,
        /// Failure reports that were dropped because a recent report about the same check was
        /// accepted.
        pub held_off: u64 as "reports_dropped_duplicate",
        /// Failure reports that were dropped because the check is already failing or Down, or
        /// because the brake is engaged.
        pub failing: u64 as "reports_dropped_failing",
        /// Failure reports that were dropped because the check has no known prober, or because its
        /// prober runs a version that does not support reports.
        pub no_prober: u64 as "reports_dropped_no_prober",
        /// Failure reports that were dropped because a rate limit or a queue limit was reached.
        pub limited: u64 as "reports_dropped_limit",
        /// Failure reports for which this agent requested an early probe. A rate cap, a tenant's
        /// quota or an overload can still prevent that probe.
        pub triggered: u64,
        /// Probes that a failure report triggered and that failed.
        pub confirmed: u64,
        /// Probes that a failure report triggered and that passed.
        pub refuted: u64,
    }
}

/// The most recent early probe of a check that a proxy's failure report triggered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trigger {
    /// The member whose proxy sent the report.
    pub reporter: NodeId,
    /// Whether the probe failed, or `None` if it has no result.
    pub failed: Option<bool>,
    /// Whether the probe failed and no later probe has passed.
    pub is_failing: bool,
}

/// The failure reports that one node has forwarded or acted on.
#[derive(Clone, Debug)]
pub struct FailureReports {
    forwarded: Holdoffs<NodeId>,
    triggered: Holdoffs<Trigger>,
    /// The reports that wait to be forwarded, grouped into one datagram per prober, oldest first.
    queue: VecDeque<(NodeId, Vec<CheckReport>)>,
    /// The checks that other members have reported to this prober, until the driver polls them.
    pub(crate) received: Vec<CheckId>,
    pub(crate) backgrounds: Backgrounds,
    /// The number of reports that belonged to a background.
    pub(crate) in_background: u64,
    pub(crate) sample_rate: TokenBucket,
    /// Keeps the probes after pauses from using up `trigger_rate`.
    pub(crate) pause_rate: TokenBucket,
    pub(crate) send_rate: TokenBucket,
    trigger_rate: TokenBucket,
    send_at: Time,
    expire_at: Time,
    pub(crate) counters: ReportCounters,
}

impl FailureReports {
    pub(crate) fn new(mutations: Mutations) -> Self {
        let backs_off = !mutations.is_enabled(Mutation::ReportsNeverBackOff);
        let (forward, trigger) = if mutations.is_enabled(Mutation::ReportsNotDeduplicated) {
            (Duration::ZERO, Duration::ZERO)
        } else {
            (REPORT_FORWARD_HOLDOFF, REPORT_TRIGGER_HOLDOFF)
        };
        Self {
            forwarded: Holdoffs::new(forward, backs_off),
            triggered: Holdoffs::new(trigger, backs_off),
            queue: VecDeque::new(),
            received: Vec::new(),
            backgrounds: Backgrounds::default(),
            in_background: 0,
            sample_rate: TokenBucket::new(
                BACKGROUND_SAMPLES_PER_SECOND,
                4 * BACKGROUND_SAMPLES_PER_SECOND,
            ),
            pause_rate: TokenBucket::new(PAUSE_PROBES_PER_SECOND, PAUSE_PROBES_PER_SECOND),
            send_rate: TokenBucket::new(REPORT_DATAGRAMS_PER_SECOND, REPORT_DATAGRAMS_PER_SECOND),
            trigger_rate: TokenBucket::new(TRIGGERS_PER_SECOND, TRIGGER_BURST),
            send_at: Time::ZERO,
            expire_at: Time::NEVER,
            counters: ReportCounters::default(),
        }
    }

    /// Returns the local proxy's recent failure reports about `check`, with the member that was
    /// probing the check at the last one.
    #[must_use]
    pub fn recent_local_reports(&self, now: Time, check: CheckId) -> Option<&ReportSeries<NodeId>> {
        self.forwarded.get(now, check)
    }

    /// Returns the probes of `check` that reports have recently triggered on this node.
    #[must_use]
    pub fn recent_triggered_probes(
        &self,
        now: Time,
        check: CheckId,
    ) -> Option<&ReportSeries<Trigger>> {
        self.triggered.get(now, check)
    }

    /// Returns the checks that the local proxy has kept reporting for `REPORTS_FAILING_FOR`,
    /// although they have not been Down.
    pub fn persistently_reported_checks(
        &self,
        now: Time,
    ) -> impl Iterator<Item = (CheckId, &ReportSeries<NodeId>)> {
        self.forwarded.iter(now).filter(move |(_, series)| {
            let span = series.last_at.saturating_duration_since(series.first_at);
            span >= REPORTS_FAILING_FOR
                && now.saturating_duration_since(series.first_at) <= PERSISTENT_GAP * series.count
        })
    }

    /// Compares `report` with the background of its check, and learns from it.
    pub(crate) fn assess(&mut self, now: Time, report: CheckReport) -> Assessment {
        let assessment = self.backgrounds.assess(now, report);
        self.in_background += u64::from(matches!(assessment, Assessment::Background { .. }));
        self.expire_at = self.expire_at.min(now + EXPIRY_PERIOD);
        assessment
    }

    /// Records the local proxy's failure report about `check`. Returns `false` if a limit drops it.
    pub(crate) fn try_accept_local_report(
        &mut self,
        now: Time,
        check: CheckId,
        severity: Severity,
        prober: NodeId,
    ) -> bool {
        if let Err(rejection) = self.forwarded.check_admission(now, check, severity) {
            self.count_rejection(rejection);
            return false;
        }
        self.forwarded
            .record_accepted_report(now, check, severity, prober);
        self.expire_at = self.expire_at.min(now + EXPIRY_PERIOD);
        true
    }

    /// Queues `report` for `prober`, the member that probes its check. At most `capacity` reports wait for one
    /// member. At a limit, the least severe reports are dropped, and among those the newest.
    pub(crate) fn enqueue_for_prober(
        &mut self,
        prober: NodeId,
        report: CheckReport,
        capacity: usize,
    ) {
        let urgency = |report: &CheckReport| {
            core::cmp::Reverse(report.finding.severity.max(Severity::Isolated))
        };
        match self.queue.iter_mut().find(|(node, _)| *node == prober) {
            Some((_, reports)) => {
                reports.insert(
                    reports.partition_point(|queued| urgency(queued) <= urgency(&report)),
                    report,
                );
                self.counters.limited += u64::from(reports.len() > capacity);
                reports.truncate(capacity);
            }
            None => self.queue.push_back((prober, vec![report])),
        }
        self.queue
            .make_contiguous()
            .sort_by_key(|(_, reports)| reports.first().map(urgency));
        if self.queue.len() > REPORT_QUEUE_PROBERS
            && let Some((_, dropped)) = self.queue.pop_back()
        {
            self.counters.limited += dropped.len() as u64;
        }
    }

    /// Removes and returns the next recipient and its reported checks, if the rate limit allows a
    /// datagram.
    pub(crate) fn take_datagram(&mut self, now: Time) -> Option<(NodeId, Vec<CheckReport>)> {
        if self.queue.is_empty() || now < self.send_at {
            return None;
        }
        if !self.send_rate.try_acquire(now) {
            self.send_at = now + SEND_GAP;
            return None;
        }
        self.queue.pop_front()
    }

    /// Records a report about a check that this node probes. Returns whether it triggers a probe.
    pub(crate) fn try_accept_probe_trigger(
        &mut self,
        now: Time,
        check: CheckId,
        severity: Severity,
        reporter: NodeId,
    ) -> bool {
        // The last probe has probably seen the same failure.
        if self.triggered.has_just_accepted(now, check) {
            self.count_rejection(Rejection::HeldOff);
            return false;
        }
        if let Err(rejection) = self.triggered.check_admission(now, check, severity) {
            self.count_rejection(rejection);
            return false;
        }
        if !self.trigger_rate.try_acquire(now) {
            self.counters.limited += 1;
            return false;
        }
        let trigger = Trigger {
            reporter,
            failed: None,
            is_failing: false,
        };
        self.triggered
            .record_accepted_report(now, check, severity, trigger);
        self.expire_at = self.expire_at.min(now + EXPIRY_PERIOD);
        self.counters.triggered += 1;
        true
    }

    /// Records the result of the probe of `check` that a failure report triggered.
    pub(crate) fn record_triggered_probe_result(&mut self, check: CheckId, failed: bool) {
        if let Some(series) = self.triggered.get_mut(check) {
            (series.last.failed, series.last.is_failing) = (Some(failed), failed);
            self.counters.confirmed += u64::from(failed);
            self.counters.refuted += u64::from(!failed);
        }
    }

    /// Records that a probe of `check` has passed.
    pub(crate) fn record_passed_probe(&mut self, check: CheckId) {
        if let Some(series) = self.triggered.get_mut(check) {
            series.last.is_failing = false;
        }
    }

    /// Resets the backoff for failure reports about `check`. Call it when the check becomes Down,
    /// which confirms the reports.
    pub(crate) fn reset_backoff(&mut self, check: CheckId) {
        self.forwarded.reset_holdoff(check);
        self.triggered.reset_holdoff(check);
    }

    pub(crate) fn next_timeout(&self) -> Time {
        if self.queue.is_empty() {
            self.expire_at
        } else {
            self.expire_at.min(self.send_at)
        }
    }

    /// Removes the expired series of reports, if the periodic sweep is due.
    pub(crate) fn remove_expired_series(&mut self, now: Time) {
        if self.expire_at > now {
            return;
        }
        self.forwarded.remove_expired(now);
        self.triggered.remove_expired(now);
        self.backgrounds.remove_expired(now);
        self.expire_at = if self.backgrounds.is_empty()
            && self.forwarded.is_empty()
            && self.triggered.is_empty()
        {
            Time::NEVER
        } else {
            now + EXPIRY_PERIOD
        };
    }

    const fn count_rejection(&mut self, rejection: Rejection) {
        match rejection {
            Rejection::HeldOff => self.counters.held_off += 1,
            Rejection::Full => self.counters.limited += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_id(n: u8) -> CheckId {
        CheckId([n; 16])
    }

    #[test]
    fn only_frequent_reports_over_a_long_time_are_persistent() {
        let mut reports = FailureReports::new(Mutations::NONE);
        let mut persistent_at = |second: u64| {
            let now = Time::from_millis(second * 1_000);
            for (n, every) in [(1, 1), (2, 30)] {
                if second.is_multiple_of(every) {
                    reports.try_accept_local_report(
                        now,
                        check_id(n),
                        Severity::Uncounted,
                        NodeId(1),
                    );
                }
            }
            reports
                .persistently_reported_checks(now)
                .map(|it| it.0)
                .collect::<Vec<_>>()
        };
        assert!((0..60).all(|second| persistent_at(second).is_empty()));
        assert_eq!((60..200).map(persistent_at).last().unwrap(), [check_id(1)]);
    }

    #[test]
    fn reports_for_one_prober_share_a_datagram_and_datagrams_are_paced() {
        let (mut reports, now) = (
            FailureReports::new(Mutations::NONE),
            Time::from_millis(5_000),
        );
        for n in 0..200 {
            let report = CheckReport::new(
                check_id(n),
                watchfire_wire::Finding::of_responses(Severity::Isolated),
            );
            reports.enqueue_for_prober(NodeId(u64::from(n) % 40), report, 4);
        }
        // Eight probers exceed the queue, and the fifth check of each other exceeds its datagram.
        assert_eq!(reports.counters.limited, 8 * 5 + 32);
        let sent: Vec<_> = core::iter::from_fn(|| reports.take_datagram(now)).collect();
        assert_eq!(sent.len(), 20);
        let checks = Vec::from_iter(sent[1].1.iter().map(|report| report.check));
        assert_eq!(
            (sent[1].0, checks),
            (NodeId(1), [1, 41, 81, 121].map(check_id).into())
        );
        assert_eq!(reports.next_timeout(), now + SEND_GAP);
        assert!(reports.take_datagram(now + SEND_GAP).is_some());
    }
}

//! The engine's state for each check.

use core::ops::{Index, IndexMut};
use core::time::Duration;
use std::sync::Arc;

use watchfire_wire::{CheckId, ProbePurpose, ProbeTag, Reason, Time, Unmeasured};

use super::boundary::{NONE, TooManyChecks};
use super::report::{Report, ReportKind};
use super::timeliness::LatencyWatch;
use crate::check::{CheckDraft, CheckSpec};
use crate::health::{Health, Transition};
use crate::limits::{CHECKS, CLEAN_IN_A_ROW};
use crate::outcome::{Outcome, Phases};
use crate::rate::Caps;
use crate::schedule::current_interval;
use crate::stream::tls::TlsMemory;

/// The number of consecutive unmeasured probes that are reported individually. After that, a report
/// is sent only when the count reaches a power of two.
const REPORTED_IN_A_ROW: u32 = 8;

/// The definition and the probing state of one check.
#[derive(Debug)]
pub(super) struct RunningCheck {
    /// The time at which the current or the next probe is due. It is measured on the schedule
    /// clock, which falls behind the monotonic clock under overload.
    pub(super) due: Time,
    /// The slot of the probe in flight, or `NONE`.
    pub(super) flight: u32,
    /// The slot of the check's idle keep-alive connection, or `NONE`.
    pub(super) parked: u32,
    /// The number of slots that refer to this check, including those that are closing.
    pub(super) slots: u32,
    /// The index under which `SlotShares` tracks this check's combination of tenant and address.
    pub(super) destination: u32,
    pub(super) flags: CheckFlags,
    /// The reason for the last measured outcome.
    pub(super) reason: Reason,
    /// The reason why the last unmeasured probe was not measured.
    pub(super) unmeasured: Unmeasured,
    /// The index of the check's kind in the statistics.
    pub(super) kind: u8,
    pub(super) caps_apply: bool,
    pub(super) unmeasured_in_a_row: u32,
    /// The number of passes since the last degraded response.
    pub(super) clean_in_a_row: u8,
    pub(super) latency_us: u32,
    /// The latency model, if the check has early avoidance.
    pub(super) latency: Option<LatencyWatch>,
    pub(super) generation: u32,
    pub(super) health: Health,
    /// The prebuilt request bytes, without TLS and without the PROXY header.
    pub(super) prepared: Box<[u8]>,
    pub(super) spec: Arc<CheckSpec>,
    pub(super) id: CheckId,
    /// The TLS state that persists from one probe to the next.
    pub(super) tls: Option<Box<TlsMemory>>,
    /// The tag of the one-off probe, if this entry serves one.
    pub(super) tag: ProbeTag,
    pub(super) caps: Caps,
}

/// All checks of an engine, in a slab. A check keeps its index until it is released.
#[derive(Debug, Default)]
pub(super) struct Entries {
    all: Vec<RunningCheck>,
    free: Vec<u32>,
}

impl Index<u32> for Entries {
    type Output = RunningCheck;

    #[inline]
    fn index(&self, index: u32) -> &RunningCheck {
        &self.all[index as usize]
    }
}

impl IndexMut<u32> for Entries {
    #[inline]
    fn index_mut(&mut self, index: u32) -> &mut RunningCheck {
        &mut self.all[index as usize]
    }
}

impl Entries {
    pub(super) fn insert(&mut self, entry: RunningCheck) -> Result<u32, TooManyChecks> {
        if let Some(index) = self.free.pop() {
            self[index] = entry;
            return Ok(index);
        }
        if self.all.len() >= CHECKS as usize {
            return Err(TooManyChecks);
        }
        self.all.push(entry);
        Ok((self.all.len() - 1) as u32)
    }

    /// Drops the check at `index` and makes the index available for reuse.
    pub(super) fn release_entry(&mut self, index: u32) {
        self[index] = RunningCheck::vacant();
        self.free.push(index);
    }

    /// Iterates over all entries with their indexes, including vacant ones.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut RunningCheck)> {
        (0..).zip(&mut self.all)
    }
}

/// The state flags of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CheckFlags(u16);

impl CheckFlags {
    /// The check is stopped, and its entry is released once its slots are closed.
    pub(super) const STOPPED: u16 = 1;
    /// The next measured outcome is reported even if nothing changes.
    pub(super) const REPORT_NEXT: u16 = 2;
    /// The check is due and is waiting for a slot.
    pub(super) const WAITING: u16 = 4;
    /// The check is in the queue of checks with pending reports.
    pub(super) const QUEUED: u16 = 8;
    /// A report of a measured outcome is pending.
    pub(super) const MEASURED: u16 = 16;
    /// A report of unmeasured probes is pending.
    pub(super) const UNMEASURED: u16 = 32;
    /// The entry serves a second-opinion request and is probed only once.
    pub(super) const SECOND_OPINION: u16 = 64;
    /// The entry is vacant.
    pub(super) const FREE: u16 = 128;
    /// A recent passing probe matched a `degraded_*` condition.
    pub(super) const DEGRADED: u16 = 256;
    /// The last probe took at least half of its timeout.
    pub(super) const SLOW: u16 = 512;
    /// A report of the certificate's expiry time is pending.
    pub(super) const CERTIFICATE: u16 = 1_024;
    /// The check's due time matches its phase (its fixed offset within the interval), apart from
    /// any delay that overload has added to the whole schedule.
    pub(super) const ON_PHASE: u16 = 2_048;
    /// The check never aligns with its phase, because that would cost a short-lived check a probe.
    pub(super) const OWN_PHASE: u16 = 4_096;
    /// A failure report has started the running probe before its due time.
    pub(super) const EXPEDITED: u16 = 8_192;
    /// An expedited probe was refused, and has been counted in place of the next scheduled one.
    pub(super) const COUNTED_AHEAD: u16 = 16_384;

    /// Returns `true` if at least one of `flags` is set.
    pub(super) const fn contains(self, flags: u16) -> bool {
        self.0 & flags != 0
    }

    pub(super) const fn set(&mut self, flag: u16) {
        self.0 |= flag;
    }

    pub(super) const fn clear(&mut self, flag: u16) {
        self.0 &= !flag;
    }

    pub(super) const fn set_to(&mut self, flag: u16, value: bool) {
        if value {
            self.set(flag);
        } else {
            self.clear(flag);
        }
    }
}

impl RunningCheck {
    pub(super) fn new(
        id: CheckId,
        spec: &Arc<CheckSpec>,
        generation: u32,
        health: Health,
        caps: Caps,
        user_agent: &str,
    ) -> Self {
        Self {
            due: Time::NEVER,
            flight: NONE,
            parked: NONE,
            slots: 0,
            destination: NONE,
            flags: CheckFlags(CheckFlags::REPORT_NEXT),
            reason: Reason::Passed,
            unmeasured: Unmeasured::NotYet,
            kind: spec.kind.index(spec.tls.is_some()) as u8,
            caps_apply: caps.address.is_some() || caps.prefix.is_some(),
            unmeasured_in_a_row: 0,
            clean_in_a_row: 0,
            latency_us: 0,
            latency: spec.avoids.then_some(LatencyWatch::NEW),
            generation,
            health,
            prepared: spec.kind.prepare_request(user_agent, spec.tls.is_some()),
            spec: Arc::clone(spec),
            id,
            tls: None,
            tag: ProbePurpose::Vote.tag(0),
            caps,
        }
    }

    /// Returns the interval until the next probe, and whether that probe is aligned to the check's
    /// phase (its fixed offset within the interval). A destination's rate limit can lengthen the
    /// configured interval.
    pub(super) fn next_interval(&self, hurry: bool) -> (Duration, bool) {
        let (wanted, align) = current_interval(&self.spec, &self.health, hurry);
        let gap = self.caps.min_interval();
        if gap > wanted {
            (gap, true)
        } else {
            (wanted, align)
        }
    }

    /// Creates the placeholder for an unused index.
    fn vacant() -> Self {
        thread_local! {
            static PLACEHOLDER: Arc<CheckSpec> =
                Arc::new(CheckDraft::tcp(core::net::SocketAddr::from(([127, 0, 0, 1], 1))).build().unwrap());
        }
        let placeholder = PLACEHOLDER.with(Arc::clone);
        let health = Health::new(placeholder.rule);
        let mut entry = Self::new(
            CheckId([0; 16]),
            &placeholder,
            0,
            health,
            Caps::default(),
            "",
        );
        entry.flags = CheckFlags(CheckFlags::STOPPED | CheckFlags::FREE);
        entry
    }

    /// Applies `outcome` to the check. Returns the transition, if any, and whether a report is
    /// needed. If `down_at_once` is set, a failure marks the check Down immediately.
    pub(super) fn record_outcome(
        &mut self,
        outcome: Outcome,
        phases: Phases,
        down_at_once: bool,
    ) -> (Option<Transition>, bool) {
        let was_expedited = self.flags.contains(CheckFlags::EXPEDITED);
        self.flags.clear(CheckFlags::EXPEDITED);
        let (passed, reason) = match outcome {
            Outcome::NotMeasured(unmeasured) => return (None, self.record_unmeasured(unmeasured)),
            Outcome::Fail(reason) => (false, reason),
            Outcome::Pass if phases.silent => (true, Reason::Silent),
            Outcome::Pass => (true, Reason::Passed),
        };
        // The origin may have begun to block this server, and proxies treat a wrong answer differently.
        let fails_differently = self.health.verdict() == watchfire_wire::Verdict::Down
            && reason != self.reason
            && (matches!(reason, Reason::ConnectTimeout | Reason::ConnectRefused)
                || self.reason == Reason::ConnectRefused
                || reason.proves_reachability() != self.reason.proves_reachability());
        self.reason = reason;
        self.unmeasured_in_a_row = 0;
        self.flags.clear(CheckFlags::UNMEASURED);
        self.latency_us = phases.total_us;
        let was_contrary = self.health.contradicting_outcomes() > 0;
        let transition = if down_at_once && !passed {
            self.health.record_down()
        } else if self.flags.contains(CheckFlags::COUNTED_AHEAD) && !passed {
            None
        } else {
            self.health.record(passed)
        };
        let is_ahead = was_expedited
            && reason == Reason::ConnectRefused
            && !was_contrary
            && self.health.contradicting_outcomes() > 0
            && self.spec.counts_refusals_on_schedule();
        self.flags.set_to(CheckFlags::COUNTED_AHEAD, is_ahead);
        let was_degraded = self.flags.contains(CheckFlags::DEGRADED);
        if phases.degraded {
            self.flags.set(CheckFlags::DEGRADED);
            self.clean_in_a_row = 0;
        } else if passed {
            // Require several clean passes, so that a borderline origin does not cause a report per
            // probe.
            self.clean_in_a_row = self.clean_in_a_row.saturating_add(1);
            if self.clean_in_a_row >= CLEAN_IN_A_ROW {
                self.flags.clear(CheckFlags::DEGRADED);
            }
        }
        // Report the first contradicting outcome, because the POP core correlates early failures.
        let contradiction_changed = was_contrary != (self.health.contradicting_outcomes() > 0);
        let needs_report = transition.is_some()
            || contradiction_changed
            || fails_differently
            || was_degraded != self.flags.contains(CheckFlags::DEGRADED)
            || self.flags.contains(CheckFlags::REPORT_NEXT);
        if needs_report {
            self.flags.clear(CheckFlags::REPORT_NEXT);
            self.flags.set(CheckFlags::MEASURED);
        }
        (transition, needs_report)
    }

    /// Records a probe that was not measured. Returns `true` if a report is needed.
    fn record_unmeasured(&mut self, unmeasured: Unmeasured) -> bool {
        self.unmeasured = unmeasured;
        self.unmeasured_in_a_row = self.unmeasured_in_a_row.saturating_add(1);
        let count = self.unmeasured_in_a_row;
        let needs_report = count <= REPORTED_IN_A_ROW || count.is_power_of_two();
        if needs_report {
            // Also report the next measured outcome, so that the caller learns of the recovery.
            self.flags
                .set(CheckFlags::REPORT_NEXT | CheckFlags::UNMEASURED);
        }
        needs_report
    }

    /// Returns the check's next pending report, if any, and clears its flag.
    pub(super) fn take_report(&mut self) -> Option<Report> {
        if self.flags.contains(CheckFlags::STOPPED) {
            return None;
        }
        let kind = if self.flags.contains(CheckFlags::MEASURED) {
            self.flags.clear(CheckFlags::MEASURED);
            ReportKind::Measured {
                verdict: self.health.verdict(),
                reason: self.reason,
                contrary: self.health.contradicting_outcomes(),
                latency_us: self.latency_us,
            }
        } else if self.flags.contains(CheckFlags::UNMEASURED) {
            self.flags.clear(CheckFlags::UNMEASURED);
            ReportKind::Unmeasured {
                reason: self.unmeasured,
                in_a_row: self.unmeasured_in_a_row,
            }
        } else if self.flags.contains(CheckFlags::CERTIFICATE)
            && let Some(not_after_s) = self.tls.as_ref().and_then(|tls| tls.not_after_s())
        {
            self.flags.clear(CheckFlags::CERTIFICATE);
            ReportKind::Certificate { not_after_s }
        } else {
            return None;
        };
        Some(Report {
            check: self.id,
            generation: self.generation,
            kind,
            degraded: self.flags.contains(CheckFlags::DEGRADED),
        })
    }
}

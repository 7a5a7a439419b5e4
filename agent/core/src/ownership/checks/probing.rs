//! The state of a check that this node probes.
//!
//! A result is [awaited](NextResult), becomes the [last result](LastResult), and may meet a [`Delay`]
//! before it is written to the replication log.

use core::time::Duration;

use watchfire_wire::{Cause, Time, Verdict};

use super::Streak;
use crate::limits::{LATE, LATE_HOLD};
use crate::ownership::config::OwnershipConfig;

/// The state of a check that this node probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Probing {
    // The terms on which this node probes.
    pub(crate) basis: Basis,
    /// The basis on which probing started, until this node ranks first. It is the probes' cause.
    pub(crate) started_as: Basis,
    /// The time up to which probes have been charged to the rate limit for backup or shadow probes.
    pub(crate) charged_until: Time,
    /// The earliest time to write a slot that only repeats the verdict of a crashed owner.
    pub(crate) repeat_at: Time,

    // The results of the probes.
    pub(crate) next: NextResult,
    pub(crate) last: LastResult,
    pub(crate) streak: Option<Streak>,
    /// Whether the POP should avoid the origin while it is Up.
    pub(crate) is_avoided: bool,

    // The progress of the verdict that follows from them.
    pub(crate) delay: Delay,
    /// The numbers of agreeing and dissenting votes, if peers have confirmed the pending Down
    /// verdict.
    pub(crate) confirmed: Option<(u8, u8)>,
    /// The review of the verdict, while that is Down.
    pub(crate) review: Option<Review>,
}

/// The state that the next measured result ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NextResult {
    pub(crate) request: Request,
    /// The current streak of unmeasured probes, if the last probe was not measured.
    pub(crate) unmeasured: Option<UnmeasuredStreak>,
    /// The deadline for the result of a probe that a failure report has triggered.
    pub(crate) expedited_until: Option<Time>,
    /// The time at which to start the vote beside the probe that can complete `fall`.
    pub(crate) early_vote_at: Option<Time>,
}

/// The request to the probe thread to report the next result, even if it is unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Request {
    /// The probe thread reports only changes, so no result can be overdue.
    #[default]
    None,
    /// The result is overdue at this time.
    Due(Time),
    /// The deadline has had its one extension, because this node was stalled when it passed.
    Extended(Time),
}

/// The last measured result. Each result allows one write, so two nodes that both own a check
/// overwrite each other only once per probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastResult {
    /// Nothing was measured since probing started, or since this node wrote a weak slot.
    None,
    /// The result may be written to the replication log.
    Fresh(Measured),
    /// Another write needs a new result.
    Spent(Measured),
}

/// The reason why the last result is not written yet. Each evaluation of the write replaces it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Delay {
    #[default]
    None,
    /// The write waits until this time for the owner's Down, or for [`Probing::repeat_at`].
    Until(Time),
    /// This node has been overloaded since this time, which holds a Down for [`LATE_HOLD`].
    Overload(Time),
    /// A Down waits for a test of the path. It may already have waited out an overload.
    PathTest {
        until: Time,
        late_since: Option<Time>,
    },
}

/// The schedule of the votes on a lasting Down verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Review {
    pub(crate) due: Time,
    /// The number of the last request, and the index of its recipient among the voters.
    pub(crate) request_id: u64,
    pub(crate) voter: usize,
    /// The reason of the last probe.
    pub(crate) reason: Cause,
    /// Whether the last request preceded its time, in which case the next one must not.
    pub(crate) was_early: bool,
}

/// The reason why this node probes a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Basis {
    /// This node owns the check: it ranks first, or did so and probes until another member takes
    /// over.
    Owner,
    /// This node ranks second or third for the check, and no other member is known to probe it.
    Backup,
    /// The check's owner is suspected of having failed.
    Shadow,
}

/// A streak of consecutive probes that were not measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnmeasuredStreak {
    pub(crate) since: Time,
    pub(crate) in_a_row: u32,
    pub(crate) reason: Cause,
    /// Whether the streak has lasted for `unknown_after`, and that expiry has been handled.
    pub(crate) is_expired: bool,
}

/// A measured probe result, as the probe thread reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Measured {
    pub(crate) verdict: Verdict,
    pub(crate) reason: Cause,
    pub(crate) contrary: u8,
    pub(crate) latency_us: u32,
}

impl Probing {
    pub(crate) fn new(basis: Basis, charged_until: Time, outcome_due: Time) -> Self {
        Self {
            basis,
            started_as: basis,
            charged_until,
            repeat_at: Time::ZERO,
            next: NextResult {
                request: Request::Due(outcome_due),
                ..NextResult::default()
            },
            last: LastResult::None,
            streak: None,
            is_avoided: false,
            delay: Delay::None,
            confirmed: None,
            review: None,
        }
    }

    /// Returns the earliest deadline of this check, or `until` if that is earlier.
    pub(crate) fn next_deadline(&self, now: Time, until: Time, config: &OwnershipConfig) -> Time {
        let mut at = [
            self.delay.late_since().map(|since| since + LATE_HOLD),
            self.delay.until(),
            self.review.map(|review| review.due),
            self.next.early_vote_at,
        ]
        .into_iter()
        .flatten()
        .filter(|&deadline| deadline > now)
        .fold(until, Time::min);
        if let Request::Due(due) | Request::Extended(due) = self.next.request {
            at = at.min(due);
        }
        if let Some(unmeasured) = self.next.unmeasured
            && !unmeasured.is_expired
        {
            at = at.min(unmeasured.since + config.unknown_after);
        }
        at
    }

    pub(crate) fn record_result(&mut self, measured: Measured) {
        self.last = LastResult::Fresh(measured);
        self.next = NextResult::default();
    }
}

impl Request {
    /// Returns `true` if the result is overdue, and then allows it another `period`. `delayed_at` is
    /// the last time at which overload delayed a probe.
    pub(crate) fn poll_overdue(
        &mut self,
        now: Time,
        delayed_at: Option<Time>,
        period: Duration,
        slack: Duration,
    ) -> bool {
        // Overload delays results but loses none. A result is overdue only after one whole period
        // without overload.
        if let (Self::Due(due) | Self::Extended(due), Some(delayed_at)) = (&mut *self, delayed_at) {
            *due = (*due).max(delayed_at + period);
        }
        match self {
            // This node was stalled at the deadline, so the result may be waiting unread.
            Self::Due(due) if now.saturating_duration_since(*due) >= LATE => {
                *self = Self::Extended(now + slack)
            }
            Self::Due(due) | Self::Extended(due) if *due <= now => {
                *due = now + period;
                return true;
            }
            _ => {}
        }
        false
    }
}

impl LastResult {
    pub(crate) const fn measured(self) -> Option<Measured> {
        match self {
            Self::None => None,
            Self::Fresh(measured) | Self::Spent(measured) => Some(measured),
        }
    }

    pub(crate) const fn spend(&mut self) {
        if let Self::Fresh(measured) = *self {
            *self = Self::Spent(measured);
        }
    }
}

impl Delay {
    pub(crate) const fn until(self) -> Option<Time> {
        match self {
            Self::Until(until) | Self::PathTest { until, .. } => Some(until),
            Self::None | Self::Overload(_) => None,
        }
    }

    pub(crate) const fn late_since(self) -> Option<Time> {
        match self {
            Self::Overload(since) => Some(since),
            Self::PathTest { late_since, .. } => late_since,
            Self::None | Self::Until(_) => None,
        }
    }
}

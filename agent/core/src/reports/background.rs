//! Learns each check's *background*: the findings that proxies keep reporting while its probes pass.
//!
//! Every member learns from its own proxy. The prober also learns from the other members, and sends them
//! its knowledge, because a server of a large POP may see only one error an hour.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::traffic::{CheckPrefix, CheckReport, KnownBackground};
use watchfire_wire::{CheckId, Finding, Severity, Time};

use crate::limits::{BACKGROUND_MEMORY, BACKGROUNDS};

#[cfg(test)]
mod tests;

const MINUTE: Duration = Duration::from_secs(60);

/// The time for which reports count as one incident. It is refuted unless a probe fails meanwhile, or a
/// more severe finding follows.
const INCIDENT: Duration = Duration::from_secs(3);

/// The numbers of refuted incidents from which a background is probable, and from which it is established.
const PROBABLE: u8 = 2;
const ESTABLISHED: u8 = 5;

/// The time in which reports are counted to find a surge.
const SURGE_WINDOW: Duration = Duration::from_secs(2);

/// The factor by which the highest count of a window is discounted with each further window.
const PEAK_DECAY: f32 = 0.98;

/// The number of seconds for which reports are counted, and the number of those that are recent.
const COUNTED_SECONDS: usize = 30;
const RECENT_SECONDS: usize = 2;

/// The time without a report after which a server may have too few requests to notice a fault by itself.
const PAUSE: Duration = Duration::from_secs(10);

/// The meaning of one report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Assessment {
    /// The check has no such background.
    Unusual,
    /// Such reports are more than twice as frequent as they have recently been.
    Surge,
    /// The report belongs to the background.
    Background {
        /// Whether the recent reports exceed half of the earlier ones.
        is_rising: bool,
        /// Whether it is the first report after a [pause](PAUSE).
        ends_pause: bool,
    },
}

impl Assessment {
    const STEADY: Self = Self::Background {
        is_rising: false,
        ends_pause: false,
    };

    /// Returns whether the report shows that requests suffer, if a probe fails too.
    pub(crate) const fn shows_fault(self) -> bool {
        match self {
            Self::Unusual | Self::Surge => true,
            Self::Background { is_rising, .. } => is_rising,
        }
    }

    pub(crate) const fn ends_pause(self) -> bool {
        match self {
            Self::Unusual | Self::Surge => false,
            Self::Background { ends_pause, .. } => ends_pause,
        }
    }
}

/// The reports with one finding about one check.
#[derive(Clone, Debug, Default)]
struct Series {
    reported_at: Option<Time>,
    refuted: u8,
    /// The start of the incident that may yet be refuted.
    incident: Option<Time>,
    /// The time until which a failure explains the reports, so that nothing is learned from them.
    explained_until: Time,
    window_end: Time,
    in_window: u16,
    peak: f32,
    /// The reports in the second of the last one, and in each second before it.
    counts: [u16; COUNTED_SECONDS],
    /// One bit for each of those seconds, which is set if an avoidance has confirmed its reports.
    confirmed: u32,
    /// The time before which the end of a pause triggers no probe.
    backoff_until: Time,
}

impl Series {
    /// Returns the time until which reports with `severity` are a background.
    fn known_until(&self, severity: Severity) -> Time {
        let lifetime = match (severity, self.refuted) {
            (Severity::Isolated, ESTABLISHED..) => BACKGROUND_MEMORY,
            (Severity::Uncounted, ESTABLISHED..) | (Severity::Isolated, PROBABLE..) => 3 * MINUTE,
            (Severity::Uncounted, PROBABLE..) => MINUTE / 2,
            (_, ESTABLISHED..) => 10 * MINUTE,
            _ => return Time::ZERO,
        };
        self.reported_at.map_or(Time::ZERO, |at| at + lifetime)
    }

    fn is_expired(&self, now: Time, severity: Severity) -> bool {
        // Separate faults of single servers must not add up to a background of bursts.
        let memory = if severity > Severity::Isolated {
            MINUTE
        } else {
            5 * MINUTE
        };
        self.reported_at
            .is_none_or(|at| now.saturating_duration_since(at) >= memory)
            && self.known_until(severity) <= now
    }

    /// Concludes the incident and the window that have ended by `now`.
    fn advance(&mut self, now: Time) {
        if self
            .incident
            .take_if(|began| now.saturating_duration_since(*began) >= INCIDENT)
            .is_some()
        {
            self.refuted = self.refuted.saturating_add(1);
        }
        if self.window_end <= now && self.in_window > 0 {
            if self.explained_until < self.window_end {
                self.peak = (self.peak * PEAK_DECAY).max(self.in_window.into());
            }
            self.in_window = 0;
        }
    }

    fn record(&mut self, now: Time) {
        if self.in_window == 0 {
            self.window_end = now + SURGE_WINDOW;
        }
        self.in_window = self.in_window.saturating_add(1);
        let second_of = |time: Time| time.saturating_duration_since(Time::ZERO).as_secs();
        let elapsed = second_of(now).saturating_sub(self.reported_at.map_or(0, second_of));
        let shift = elapsed.min(COUNTED_SECONDS as u64) as usize;
        self.counts.rotate_right(shift);
        self.counts[..shift].fill(0);
        self.confirmed <<= shift;
        self.counts[0] = self.counts[0].saturating_add(1);
        self.reported_at = Some(now);
        if self.explained_until <= now {
            self.incident.get_or_insert(now);
        }
    }

    fn is_rising(&self) -> bool {
        let count = |second: usize| u32::from(self.counts[second]);
        let recent: u32 = (0..RECENT_SECONDS).map(count).sum();
        let earlier =
            (RECENT_SECONDS..COUNTED_SECONDS).filter(|second| self.confirmed >> second & 1 == 0);
        2 * recent > earlier.map(count).sum()
    }

    /// Confirms the reports since the last pause. Without a pause, they are steady, and only the recent
    /// ones can belong to the fault.
    fn confirm(&mut self, now: Time) {
        if self
            .reported_at
            .is_none_or(|at| now.saturating_duration_since(at) > SURGE_WINDOW)
        {
            return;
        }
        let mut periods = self.counts.windows(PAUSE.as_secs() as usize);
        let pause = periods.position(|counts| counts.iter().all(|count| *count == 0));
        self.confirmed |= (1 << pause.unwrap_or(RECENT_SECONDS)) - 1;
    }

    fn explain(&mut self, now: Time) {
        self.advance(now);
        self.incident = None;
        self.explained_until = now + SURGE_WINDOW;
    }
}

/// The backgrounds that this member has observed or received.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backgrounds {
    observed: BTreeMap<(CheckId, Finding), Series>,
    /// The end of each statement of a prober.
    received: BTreeMap<(CheckPrefix, Finding), Time>,
}

impl Backgrounds {
    /// Records `report`, and returns its meaning.
    pub(crate) fn assess(&mut self, now: Time, report: CheckReport) -> Assessment {
        let CheckReport {
            check, mut finding, ..
        } = report;
        // The uncounted reports about a check share one background, whatever their kind.
        finding.is_connect_failure &= finding.severity != Severity::Uncounted;
        let key = (check, finding);
        if let Some(series) = self.observed.get_mut(&key) {
            series.advance(now);
        }
        let is_known = finding.severity < Severity::Outage && report.is_background
            || self.is_known(now, check, finding);
        if !is_known && finding.severity > Severity::Isolated {
            let milder = (check, finding.with_severity(Severity::Isolated))..key;
            self.observed
                .range_mut(milder)
                .for_each(|(_, series)| series.explain(now));
        }
        let has_room = self.observed.len() < BACKGROUNDS || self.observed.contains_key(&key);
        if finding.severity >= Severity::Outage || !has_room {
            return if is_known {
                Assessment::STEADY
            } else {
                Assessment::Unusual
            };
        }
        let series = self.observed.entry(key).or_default();
        let ends_pause = series
            .reported_at
            .is_none_or(|at| now.saturating_duration_since(at) >= PAUSE);
        series.record(now);
        if !is_known {
            Assessment::Unusual
        } else if f32::from(series.in_window) > 2.0 * series.peak.max(1.0) {
            Assessment::Surge
        } else {
            Assessment::Background {
                is_rising: series.is_rising(),
                ends_pause,
            }
        }
    }

    /// Returns whether the end of a pause may trigger a probe of `check`, which has this `interval`, and
    /// records that probe.
    pub(crate) fn try_end_pause(&mut self, now: Time, check: CheckId, interval: Duration) -> bool {
        if self
            .series_of(check)
            .any(|series| now < series.backoff_until)
        {
            return false;
        }
        self.series_of(check)
            .for_each(|series| series.backoff_until = now + interval.max(PAUSE));
        true
    }

    fn series_of(&mut self, check: CheckId) -> impl Iterator<Item = &mut Series> {
        let first = (check, Finding::of_responses(Severity::Uncounted));
        let last = (check, Finding::of_connections(Severity::Outage));
        self.observed
            .range_mut(first..=last)
            .map(|(_, series)| series)
    }

    /// Returns whether `finding`, or a more severe one of its kind, is the background of `check`.
    pub(crate) fn is_known(&self, now: Time, check: CheckId, finding: Finding) -> bool {
        let end = match finding.severity {
            Severity::Uncounted => finding.with_severity(Severity::Isolated),
            _ => finding.with_severity(Severity::Outage),
        };
        let prefix = KnownBackground::prefix_of(check);
        let mut observed = self.observed.range((check, finding)..(check, end));
        let mut received = self.received.range((prefix, finding)..(prefix, end));
        observed.any(|((_, known), series)| now < series.known_until(known.severity))
            || received.any(|(_, until)| now < *until)
    }

    /// Records that a probe of `check` has failed, which explains its current reports.
    pub(crate) fn explain(&mut self, now: Time, check: CheckId) {
        self.series_of(check).for_each(|series| series.explain(now));
    }

    /// Records that `check` is avoided. Its last reports then belong to that fault, and must not outweigh
    /// those that follow when the origin receives requests again.
    pub(crate) fn confirm(&mut self, now: Time, check: CheckId) {
        self.series_of(check).for_each(|series| series.confirm(now));
    }

    /// Lists the established backgrounds of the checks that `is_probed` accepts, from `first` on. Each is
    /// valid for a third of its remaining time, so that a member's next report renews it.
    pub(crate) fn list_established(
        &self,
        now: Time,
        first: CheckId,
        is_probed: impl Fn(CheckId) -> bool,
    ) -> impl Iterator<Item = KnownBackground> {
        let first = (first, Finding::of_responses(Severity::Uncounted));
        let all = self
            .observed
            .range(first..)
            .chain(self.observed.range(..first));
        all.filter_map(move |(&(check, finding), series)| {
            if series.refuted < ESTABLISHED
                || finding.severity == Severity::Uncounted
                || !is_probed(check)
            {
                return None;
            }
            let minutes = series
                .known_until(finding.severity)
                .saturating_duration_since(now)
                .as_secs()
                / 60
                / 3;
            Some(KnownBackground::new(check, finding, minutes as u8))
        })
    }

    /// Stores a prober's `statement`.
    pub(crate) fn receive(&mut self, now: Time, statement: KnownBackground) {
        let key = (statement.prefix, statement.finding);
        if self.received.len() < BACKGROUNDS || self.received.contains_key(&key) {
            let until = self.received.entry(key).or_default();
            *until = (*until).max(now + (MINUTE * statement.minutes.into()).min(BACKGROUND_MEMORY));
        }
    }

    pub(super) fn remove_expired(&mut self, now: Time) {
        self.observed
            .retain(|(_, finding), series| !series.is_expired(now, finding.severity));
        self.received.retain(|_, until| now < *until);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.observed.is_empty() && self.received.is_empty()
    }
}

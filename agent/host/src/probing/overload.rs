//! Measures how much the probe threads stretch their intervals, and detects a lasting overload.

use std::collections::VecDeque;
use std::time::Duration;

use watchfire_core::ownership::Stretch;
use watchfire_wire::Time;

use crate::limits::{OVERLOAD_AFTER, OVERLOAD_ENDS_AFTER, OVERLOAD_PERCENT, STRETCH_WINDOW};

/// The start or the end of a sustained overload of the probe threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverloadChange {
    /// Overload has lengthened the probe intervals for `OVERLOAD_AFTER`. Contains the factor by
    /// which they are currently lengthened.
    Started(Stretch),
    /// The probe threads have been on schedule for `OVERLOAD_ENDS_AFTER`.
    Ended,
}

/// Estimates the factor by which overload stretches probe intervals, from samples of the probe
/// schedule's cumulative delay.
#[derive(Debug, Default)]
pub(crate) struct OverloadMeter {
    /// The samples of the schedule's cumulative delay within the last [`STRETCH_WINDOW`], and the
    /// last sample before that window.
    samples: VecDeque<(Time, Duration)>,
    pub(crate) stretch: Stretch,
    /// The time at which overload last delayed probes or their reports.
    pub(crate) delayed_at: Option<Time>,
    is_overloaded: bool,
    /// The time since which the measured probe delay has disagreed with `is_overloaded`, or `None`
    /// while they agree.
    contrary_since: Option<Time>,
}

impl OverloadMeter {
    /// Records a sample of the probe schedule's cumulative `delay`, and returns the start or end of
    /// an overload. See [`Host::observe_probe_load`](crate::Host::observe_probe_load).
    pub(crate) fn record_sample(
        &mut self,
        now: Time,
        delay: Duration,
        is_congested: bool,
    ) -> Option<OverloadChange> {
        let previous = self.samples.back().map_or(Duration::ZERO, |last| last.1);
        if delay > previous || is_congested {
            self.delayed_at = Some(now);
        }
        self.samples.push_back((now, delay));
        while (self.samples.get(1))
            .is_some_and(|second| now.saturating_duration_since(second.0) >= STRETCH_WINDOW)
        {
            self.samples.pop_front();
        }
        let (then, delay_then) = self.samples[0];
        self.stretch = Stretch::from_delay(
            delay.saturating_sub(delay_then),
            now.saturating_duration_since(then),
        );
        self.detect_overload_change(now)
    }

    fn detect_overload_change(&mut self, now: Time) -> Option<OverloadChange> {
        let is_stretched = self.stretch.percent() >= OVERLOAD_PERCENT;
        if is_stretched == self.is_overloaded {
            self.contrary_since = None;
            return None;
        }
        let (wait, change) = if is_stretched {
            (OVERLOAD_AFTER, OverloadChange::Started(self.stretch))
        } else {
            (OVERLOAD_ENDS_AFTER, OverloadChange::Ended)
        };
        if now.saturating_duration_since(*self.contrary_since.get_or_insert(now)) < wait {
            return None;
        }
        self.is_overloaded = is_stretched;
        self.contrary_since = None;
        Some(change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds a new meter with `phases`, each a duration in seconds and the percentage of that time
    /// by which the schedule falls behind.
    fn simulate_load_phases(phases: &[(u32, u64)]) -> (OverloadMeter, Vec<OverloadChange>) {
        let (mut meter, mut changes) = (OverloadMeter::default(), Vec::new());
        let (mut now, mut delay) = (Time::ZERO, Duration::ZERO);
        for &(seconds, percent) in phases {
            for _ in 0..seconds * 10 {
                now += Duration::from_millis(100);
                delay += Duration::from_millis(percent);
                changes.extend(meter.record_sample(now, delay, false));
            }
        }
        (meter, changes)
    }

    #[test]
    fn an_overload_with_pauses_is_reported_once() {
        let (meter, changes) = simulate_load_phases(&[(10, 0), (20, 50), (10, 0), (20, 75)]);
        let twice = Stretch::from_delay(Duration::from_secs(1), Duration::from_secs(2));
        assert_eq!(changes, [OverloadChange::Started(twice)]);
        assert_eq!(meter.stretch.apply(STRETCH_WINDOW), STRETCH_WINDOW * 4);
        let (meter, changes) = simulate_load_phases(&[(20, 50), (60, 0)]);
        assert_eq!(changes[1..], [OverloadChange::Ended]);
        assert_eq!(meter.stretch, Stretch::NONE);
        assert_eq!(meter.delayed_at, Some(Time::from_millis(20_000)));
    }

    #[test]
    fn a_short_burst_is_not_reported() {
        assert_eq!(simulate_load_phases(&[(10, 0), (1, 90), (60, 0)]).1, []);
    }
}

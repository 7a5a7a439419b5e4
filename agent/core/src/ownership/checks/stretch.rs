//! The interval stretch factor of the probe threads, as an input to ownership.

use core::time::Duration;

use watchfire_wire::Time;

/// The factor by which overload currently lengthens all probe intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stretch {
    thousandths: u32,
}

impl Stretch {
    /// A factor of 1, which means that the probe threads are on schedule.
    pub const NONE: Self = Self { thousandths: 1_000 };

    /// Returns the factor by which probe intervals grew if the schedule fell behind by `delay`
    /// during `period`. The factor is 1,000 if the schedule made no progress.
    #[must_use]
    pub fn from_delay(delay: Duration, period: Duration) -> Self {
        let progress = period.saturating_sub(delay).max(period / 1_000);
        let ratio = (period.as_micros() * 1_000).checked_div(progress.as_micros());
        let thousandths = ratio.and_then(|ratio| u32::try_from(ratio).ok());
        thousandths.map_or(Self::NONE, |thousandths| Self { thousandths })
    }

    /// Returns the ratio of the actual probe interval to the configured one, which is at least 1.
    #[must_use]
    pub fn ratio(self) -> f64 {
        f64::from(self.thousandths) / 1_000.0
    }

    /// Returns the actual probe interval as a percentage of the configured one, rounded.
    #[must_use]
    pub const fn percent(self) -> u32 {
        (self.thousandths + 5) / 10
    }

    /// Returns the actual time between probes for the configured `interval`.
    #[must_use]
    pub fn apply(self, interval: Duration) -> Duration {
        if self == Self::NONE {
            return interval;
        }
        interval.saturating_mul(self.thousandths) / 1_000
    }
}

impl Default for Stretch {
    fn default() -> Self {
        Self::NONE
    }
}

/// The load of the probe threads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProbeLoad {
    pub(crate) stretch: Stretch,
    /// The last time that overload delayed probes or their reports.
    pub(crate) delayed_at: Option<Time>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stretch_is_the_period_divided_by_the_progress() {
        let ms = Duration::from_millis;
        for (delay, period, expected) in [
            (0, 2_000, 10),
            (1_000, 2_000, 20),
            (1_500, 2_000, 40),
            (2_500, 2_000, 10_000),
            (0, 0, 10),
        ] {
            let stretch = Stretch::from_delay(ms(delay), ms(period));
            assert_eq!(stretch.apply(ms(10)), ms(expected), "{delay} of {period}");
        }
    }
}

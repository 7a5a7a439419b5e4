//! Limits the rate of log lines about transitions. Transitions above the rate are counted by
//! verdict and reason, and summarized in one line per second.

use std::collections::BTreeMap;

use crate::limits::TRANSITION_LINES_PER_SECOND;

/// A rate limiter for the log lines about transitions.
#[derive(Debug, Default)]
pub(super) struct LogLimiter {
    /// The current one-second window, as a Unix time in seconds. `lines` counts the lines logged in
    /// this window.
    second: u64,
    lines: u32,
    /// The number of transitions that were not logged, by verdict and reason.
    suppressed: BTreeMap<(String, String), u64>,
}

impl LogLimiter {
    /// Returns `true` if the rate limit allows logging this transition. Otherwise counts it for the
    /// next summary.
    pub(super) fn admit_or_count(&mut self, at_ms: u64, to: &str, reason: &str) -> bool {
        let second = at_ms / 1_000;
        if second != self.second {
            self.second = second;
            self.lines = 0;
        }
        self.lines += 1;
        if self.lines <= TRANSITION_LINES_PER_SECOND {
            return true;
        }
        let cause = (to.to_owned(), reason.to_owned());
        *self.suppressed.entry(cause).or_default() += 1;
        false
    }

    /// Returns `true` if no suppressed transition is waiting for a summary.
    pub(super) fn has_no_suppressed_lines(&self) -> bool {
        self.suppressed.is_empty()
    }

    /// Removes and returns the number of suppressed transitions and their breakdown, such as `down
    /// bad_status 12, up passed 3`. Returns `None` if there are none, or if the current one-second
    /// window has not ended.
    pub(super) fn take_summary(&mut self, now_ms: u64) -> Option<(u64, String)> {
        if self.suppressed.is_empty() || now_ms / 1_000 == self.second {
            return None;
        }
        let suppressed = std::mem::take(&mut self.suppressed);
        let causes = suppressed.iter();
        let causes: Vec<_> = causes
            .map(|((to, reason), count)| format!("{to} {reason} {count}"))
            .collect();
        Some((suppressed.values().sum(), causes.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_transition_is_either_logged_or_counted() {
        let mut log_limiter = LogLimiter::default();
        let mut lines = 0;
        let mut counted = 0;
        for n in 0..10_000_u64 {
            let reason = if n % 3 == 0 { "late" } else { "bad_status" };
            lines += u64::from(log_limiter.admit_or_count(5_000 + n / 5, "down", reason));
            counted += log_limiter
                .take_summary(5_000 + n / 5)
                .map_or(0, |(count, _)| count);
        }
        let (count, causes) = log_limiter.take_summary(9_000).unwrap();
        assert_eq!(lines + counted + count, 10_000);
        assert_eq!(lines, 2 * u64::from(TRANSITION_LINES_PER_SECOND));
        assert!(causes.starts_with("down bad_status "), "{causes}");
        assert_eq!(log_limiter.take_summary(10_000), None);
    }
}

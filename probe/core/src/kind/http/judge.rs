//! Matches a response's status and headers against a check's expectations, for any HTTP version.

use core::time::Duration;

use watchfire_wire::Reason;

use super::coding::Codings;
use super::extra::{Extra, Signs};
use super::spec::Spec;

/// Evaluates the head of a response while it is parsed.
pub(crate) trait Wanted {
    /// Handles one header. After a [`reset`](Self::reset), the same header may be passed again.
    fn header(&mut self, name: &[u8], value: &[u8]);

    /// Discards the headers so far, because they belong to an interim response or will be parsed
    /// again.
    fn again(&mut self);

    /// Evaluates the final `status` together with the preceding headers. Returns the reason if the
    /// probe fails.
    fn judge(&mut self, status: u16) -> Result<(), Reason>;

    /// Returns the content codings among the headers, if the check has body rules.
    fn codings(&self) -> Codings {
        Codings::default()
    }
}

/// The results of matching a check's rules against a response head.
#[derive(Debug, Default)]
pub(crate) struct HeadMatches {
    /// A bitmap of the `expect_headers` rules that have matched. A check has fewer than 64 rules.
    expected: u64,
    degraded: bool,
    down_at_once: bool,
    codings: Codings,
}

impl HeadMatches {
    /// Creates empty results, or returns `None` if `spec` has no optional settings.
    pub(crate) fn of(spec: &Spec) -> Option<Box<Self>> {
        spec.extra.as_ref().map(|_| Box::default())
    }

    pub(crate) const fn is_down_at_once(&self) -> bool {
        self.down_at_once
    }
}

/// Returns `true` if a passing response was too slow or matched a `degraded_*` rule.
pub(crate) fn is_degraded(spec: &Spec, seen: Option<&HeadMatches>, first_byte_us: u32) -> bool {
    let most = spec.extra.as_ref().and_then(|extra| extra.degraded_after);
    is_late(most, first_byte_us) || seen.is_some_and(|seen| seen.degraded)
}

/// Returns `true` if the time to the first byte exceeds `limit`.
pub(crate) fn is_late(most: Option<Duration>, first_byte_us: u32) -> bool {
    most.is_some_and(|most| u128::from(first_byte_us) > most.as_micros())
}

/// The matcher for a check that inspects only the status code.
pub(crate) struct Plain<'a>(pub(crate) &'a Spec);

impl Wanted for Plain<'_> {
    fn header(&mut self, _name: &[u8], _value: &[u8]) {}

    fn again(&mut self) {}

    fn judge(&mut self, status: u16) -> Result<(), Reason> {
        if self.0.expect.contains(status) {
            Ok(())
        } else {
            Err(Reason::BadStatus)
        }
    }
}

/// The matcher for a check that has optional rules for the status and headers.
pub(crate) struct Expected<'a> {
    pub(crate) spec: &'a Spec,
    pub(crate) extra: &'a Extra,
    pub(crate) seen: &'a mut HeadMatches,
}

impl Wanted for Expected<'_> {
    fn header(&mut self, name: &[u8], value: &[u8]) {
        for (place, rule) in self.extra.expect_headers.iter().enumerate() {
            if rule.holds(name, value) {
                self.seen.expected |= 1 << place;
            }
        }
        let shown = |signs: &Signs| signs.headers.iter().any(|rule| rule.holds(name, value));
        self.seen.degraded |= shown(&self.extra.degraded);
        self.seen.down_at_once |= shown(&self.extra.down_at_once);
        if !self.extra.expect_body.is_empty() && name.eq_ignore_ascii_case(b"content-encoding") {
            self.seen.codings.append(value);
        }
    }

    fn codings(&self) -> Codings {
        self.seen.codings
    }

    fn again(&mut self) {
        *self.seen = HeadMatches::default();
    }

    fn judge(&mut self, status: u16) -> Result<(), Reason> {
        let among = |signs: &Signs| {
            signs
                .status
                .as_ref()
                .is_some_and(|set| set.contains(status))
        };
        let is_sign = among(&self.extra.degraded);
        self.seen.degraded |= is_sign;
        self.seen.down_at_once |= among(&self.extra.down_at_once);
        if self.seen.down_at_once {
            return Err(Reason::DownAtOnce);
        }
        // A status in `degraded_status` passes even if `expect` does not list it.
        if !is_sign && !self.spec.expect.contains(status) {
            return Err(Reason::BadStatus);
        }
        let all = self.extra.expect_headers.len();
        if self.seen.expected.count_ones() as usize != all {
            return Err(Reason::BadHeader);
        }
        Ok(())
    }
}

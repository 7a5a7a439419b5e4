//! Matches a response's status and headers against a check's expectations, for any HTTP version.

use core::time::Duration;

use watchfire_wire::Reason;

use super::coding::Codings;
use super::extra::ResponseConditions;
use super::spec::Spec;

/// Evaluates the head of a response while it is parsed.
pub(crate) trait HeadMatcher {
    /// Handles one header. After [`Self::discard_headers`], the same header may be passed again.
    fn on_header(&mut self, name: &[u8], value: &[u8]);

    /// Discards the headers received so far, because they belong to an interim (1xx) response or
    /// will be parsed again.
    fn discard_headers(&mut self);

    /// Evaluates the final `status` together with the preceding headers. Returns the reason if the
    /// probe fails.
    fn evaluate_status(&mut self, status: u16) -> Result<(), Reason>;

    /// Returns the content codings among the headers, if the check has body rules.
    fn content_codings(&self) -> Codings {
        Codings::default()
    }
}

/// The results of matching a check's rules against a response head.
#[derive(Debug, Default)]
pub(crate) struct HeadMatches {
    /// A bitmap of the `expect_headers` rules that have matched. A check has fewer than 64 rules.
    expected: u64,
    degraded: bool,
    pub(crate) down_at_once: bool,
    codings: Codings,
}

impl HeadMatches {
    /// Returns `true` if a passing response was too slow or matched a `degraded_*` rule.
    pub(crate) fn is_degraded(&self, spec: &Spec, first_byte_us: u32) -> bool {
        let limit = spec.extra.as_ref().and_then(|extra| extra.degraded_after);
        exceeds_first_byte_limit(limit, first_byte_us) || self.degraded
    }
}

/// Returns `true` if the time to the first byte exceeds `limit`.
pub(crate) fn exceeds_first_byte_limit(limit: Option<Duration>, first_byte_us: u32) -> bool {
    limit.is_some_and(|limit| u128::from(first_byte_us) > limit.as_micros())
}

/// Matches a response head against the expected status and the optional rules of a check.
pub(crate) struct RuleMatcher<'a> {
    pub(crate) spec: &'a Spec,
    pub(crate) seen: &'a mut HeadMatches,
}

impl HeadMatcher for RuleMatcher<'_> {
    fn on_header(&mut self, name: &[u8], value: &[u8]) {
        let Some(extra) = &self.spec.extra else {
            return;
        };
        for (index, rule) in extra.expect_headers.iter().enumerate() {
            if rule.is_satisfied_by(name, value) {
                self.seen.expected |= 1 << index;
            }
        }
        let header_matches = |signs: &ResponseConditions| {
            signs
                .headers
                .iter()
                .any(|rule| rule.is_satisfied_by(name, value))
        };
        self.seen.degraded |= header_matches(&extra.degraded);
        self.seen.down_at_once |= header_matches(&extra.down_at_once);
        if !extra.expect_body.is_empty() && name.eq_ignore_ascii_case(b"content-encoding") {
            self.seen.codings.append(value);
        }
    }

    fn content_codings(&self) -> Codings {
        self.seen.codings
    }

    fn discard_headers(&mut self) {
        *self.seen = HeadMatches::default();
    }

    fn evaluate_status(&mut self, status: u16) -> Result<(), Reason> {
        let is_expected = self.spec.expect.contains(status);
        let Some(extra) = &self.spec.extra else {
            return is_expected.then_some(()).ok_or(Reason::BadStatus);
        };
        let status_matches = |signs: &ResponseConditions| {
            let set = signs.status.as_ref();
            set.is_some_and(|set| set.contains(status))
        };
        let is_degraded_status = status_matches(&extra.degraded);
        self.seen.degraded |= is_degraded_status;
        self.seen.down_at_once |= status_matches(&extra.down_at_once);
        if self.seen.down_at_once {
            return Err(Reason::DownAtOnce);
        }
        // A status in `degraded_status` passes even if `expect` does not list it.
        if !is_degraded_status && !is_expected {
            return Err(Reason::BadStatus);
        }
        let all = extra.expect_headers.len();
        if self.seen.expected.count_ones() as usize != all {
            return Err(Reason::BadHeader);
        }
        Ok(())
    }
}

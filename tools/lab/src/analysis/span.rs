//! Time spans, and operations that merge and subtract them.

use crate::clock::Micros;

/// A half-open time interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub(crate) struct TimeSpan {
    /// The inclusive start time.
    pub(crate) from: Micros,
    /// The exclusive end time.
    pub(crate) to: Micros,
}

impl TimeSpan {
    /// Returns whether the time `at` lies in the span.
    pub(crate) const fn contains(self, at: Micros) -> bool {
        self.from <= at && at < self.to
    }

    /// Returns the length of the span, in microseconds.
    pub(crate) const fn length(self) -> Micros {
        self.to.saturating_sub(self.from)
    }

    /// Returns whether the span overlaps `other`.
    pub(crate) const fn overlaps(self, other: Self) -> bool {
        self.from < other.to && other.from < self.to
    }

    /// Returns `spans` sorted by start time, with overlapping or adjacent spans merged.
    pub(crate) fn merge_overlapping(spans: &[Self]) -> Vec<Self> {
        let mut sorted = spans.to_vec();
        sorted.sort_by_key(|span| span.from);
        let mut merged: Vec<Self> = Vec::new();
        for span in sorted {
            match merged.last_mut() {
                Some(last) if span.from <= last.to => last.to = last.to.max(span.to),
                _ => merged.push(span),
            }
        }
        merged
    }

    /// Returns the parts of the span that `others` do not cover. `others` must be sorted and
    /// disjoint.
    pub(crate) fn subtract(self, others: &[Self]) -> Vec<Self> {
        let mut left = Vec::new();
        let mut from = self.from;
        for other in others.iter().filter(|other| self.overlaps(**other)) {
            if other.from > from {
                left.push(Self {
                    from,
                    to: other.from,
                });
            }
            from = from.max(other.to);
        }
        if from < self.to {
            left.push(Self { from, to: self.to });
        }
        left
    }

    /// Returns the span extended by `before` at its start and by `after` at its end.
    pub(crate) const fn extend_ends(self, before: Micros, after: Micros) -> Self {
        Self {
            from: self.from.saturating_sub(before),
            to: self.to.saturating_add(after),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn make_span(from: Micros, to: Micros) -> TimeSpan {
        TimeSpan { from, to }
    }

    #[test]
    fn spans_that_touch_become_one() {
        let merged = TimeSpan::merge_overlapping(&[
            make_span(5, 7),
            make_span(1, 3),
            make_span(3, 4),
            make_span(6, 9),
        ]);
        assert_eq!(merged, [make_span(1, 4), make_span(5, 9)]);
    }

    #[test]
    fn subtracting_spans_leaves_the_uncovered_parts() {
        let left = make_span(0, 10).subtract(&[make_span(2, 3), make_span(8, 12)]);
        assert_eq!(left, [make_span(0, 2), make_span(3, 8)]);
        assert_eq!(make_span(0, 10).subtract(&[make_span(0, 20)]), []);
        assert_eq!(make_span(0, 10).subtract(&[]), [make_span(0, 10)]);
    }
}

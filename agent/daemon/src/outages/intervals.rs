//! Sets of times, as sorted and disjoint intervals.

/// A set of Unix milliseconds. Each interval includes its start and excludes its end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Intervals(Vec<(u64, u64)>);

impl FromIterator<(u64, u64)> for Intervals {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(intervals: I) -> Self {
        let mut all = Vec::from_iter(intervals.into_iter().filter(|it| it.0 < it.1));
        all.sort_unstable();
        all.dedup_by(|next, previous| {
            let touches = next.0 <= previous.1;
            if touches {
                previous.1 = previous.1.max(next.1);
            }
            touches
        });
        Self(all)
    }
}

impl Intervals {
    pub(crate) fn as_slice(&self) -> &[(u64, u64)] {
        &self.0
    }

    pub(crate) fn total_ms(&self) -> u64 {
        self.0.iter().map(|(start, end)| end - start).sum()
    }

    /// Returns the parts of this set between `start` and `end`.
    fn clip(&self, (start, end): (u64, u64)) -> impl Iterator<Item = (u64, u64)> {
        let rest = self.0[self.0.partition_point(|it| it.1 <= start)..].iter();
        rest.take_while(move |it| it.0 < end)
            .map(move |it| (it.0.max(start), it.1.min(end)))
    }

    /// Returns whether this set contains all times between the two of `interval`.
    pub(super) fn covers(&self, interval: (u64, u64)) -> bool {
        self.clip(interval).next() == Some(interval)
    }

    pub(crate) fn intersect(&self, other: &Self) -> Self {
        Self(self.0.iter().flat_map(|it| other.clip(*it)).collect())
    }

    pub(crate) fn subtract(self, other: &Self) -> Self {
        if other.0.is_empty() {
            return self;
        }
        let starts = [0].into_iter().chain(other.0.iter().map(|it| it.1));
        let ends = other.0.iter().map(|it| it.0).chain([u64::MAX]);
        self.intersect(&starts.zip(ends).collect())
    }
}

//! Converts a histogram of microseconds to the buckets of a Prometheus native histogram.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use prometheus_client::encoding::{NativeHistogram, NativeHistogramBuckets};

/// The resolution of the native histogram. Each power of two is divided into 2^`SCHEMA` buckets, so
/// a bucket is about 9% wide.
const SCHEMA: i32 = 3;

/// The upper bound of the native histogram's zero bucket, in microseconds. It equals the resolution
/// of the measurements.
const ZERO_US: u64 = 1;

/// The non-empty buckets of a native histogram, in Prometheus' sparse encoding.
#[derive(Debug, Default)]
pub(super) struct NativeBuckets {
    zero: u64,
    /// For each run of consecutive buckets, its offset from the previous run and its length.
    spans: Vec<(i32, u32)>,
    /// The count of each bucket, as the difference from the previous bucket.
    deltas: Vec<i64>,
}

impl NativeBuckets {
    pub(super) fn new(times_us: &Histogram<u64>) -> Self {
        let mut native = Self::default();
        let mut counts = BTreeMap::<i32, u64>::new();
        for step in times_us.iter_recorded() {
            let us = times_us.median_equivalent(step.value_iterated_to());
            if us <= ZERO_US {
                native.zero += step.count_at_value();
            } else {
                *counts.entry(bucket_index(us)).or_default() += step.count_at_value();
            }
        }
        let (mut next_index, mut previous_count) = (0, 0);
        for (index, count) in counts {
            match native.spans.last_mut() {
                Some((_, length)) if index == next_index => *length += 1,
                _ => native.spans.push((index - next_index, 1)),
            }
            let count = i64::try_from(count).unwrap_or(i64::MAX);
            native.deltas.push(count - previous_count);
            (next_index, previous_count) = (index + 1, count);
        }
        native
    }

    pub(super) fn as_histogram(&self) -> NativeHistogram<'_> {
        NativeHistogram {
            schema: SCHEMA,
            zero_threshold: us_to_seconds(ZERO_US),
            zero_count: self.zero,
            negative: NativeHistogramBuckets {
                spans: &[],
                deltas: &[],
            },
            positive: NativeHistogramBuckets {
                spans: &self.spans,
                deltas: &self.deltas,
            },
            created: None,
        }
    }
}

/// Returns the index of the first bucket whose upper bound is at least `us`.
#[expect(clippy::cast_possible_truncation, reason = "a few hundred")]
fn bucket_index(us: u64) -> i32 {
    let per_doubling = f64::from(1 << SCHEMA);
    (us_to_seconds(us).log2() * per_doubling).ceil() as i32
}

pub(super) fn us_to_seconds(count: u64) -> f64 {
    u64_to_f64(count) / 1e6
}

#[expect(clippy::cast_precision_loss, reason = "the first 15 digits are enough")]
pub(super) const fn u64_to_f64(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upper_bounds_are_inclusive() {
        // Bucket 0 ends at one second, and the bound doubles every eight buckets.
        assert_eq!(bucket_index(1_000_000), 0);
        assert_eq!(bucket_index(1_000_001), 1);
        assert_eq!(bucket_index(2_000_000), 8);
        assert_eq!(bucket_index(500_000), -8);
    }

    #[test]
    fn empty_buckets_are_omitted() {
        let mut times = Histogram::new_with_bounds(1, 60_000_000, 2).unwrap();
        for us in [1, 480_000, 480_000, 520_000, 960_000] {
            times.record(us).unwrap();
        }
        let native = NativeBuckets::new(&times);
        assert_eq!(native.zero, 1);
        // Buckets -8, -7 and 0 hold 2, 1 and 1 values.
        assert_eq!(native.spans, [(-8, 2), (6, 1)]);
        assert_eq!(native.deltas, [2, -1, 0]);
    }
}

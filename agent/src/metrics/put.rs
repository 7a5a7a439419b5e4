//! Encodes metric families with their names, help texts, units and labels.

use std::fmt;

use hdrhistogram::Histogram;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeGaugeValue, EncodeMetric, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use super::native::NativeBuckets;

/// Upper bounds of the classic buckets of the probe histograms, in microseconds.
const BUCKETS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

pub(super) type Done = Result<(), fmt::Error>;

/// The label names and values of one series.
pub(super) type Labels<'a, const N: usize> = [(&'a str, &'a str); N];

/// A histogram with its labels.
pub(super) type Timed<'a, const N: usize> = (Labels<'a, N>, &'a Histogram<u64>);

/// Encodes metric families.
pub(super) struct Put<'a, 'b>(pub(super) &'a mut DescriptorEncoder<'b>);

impl Put<'_, '_> {
    fn family(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<&Unit>,
        kind: MetricType,
        write: impl FnOnce(MetricEncoder<'_>) -> Done,
    ) -> Done {
        write(self.0.encode_descriptor(name, help.trim(), unit, kind)?)
    }

    pub(super) fn gauges(&mut self, gauges: &[(&str, &str, usize)]) -> Done {
        for (name, help, value) in gauges {
            let metric = ConstGauge::new(integer(*value));
            self.family(name, help, None, MetricType::Gauge, |to| metric.encode(to))?;
        }
        Ok(())
    }

    pub(super) fn by_label(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: &[(&str, usize)],
    ) -> Done {
        let values: Vec<_> = values
            .iter()
            .map(|(value, count)| ([(label, *value)], integer(*count)))
            .collect();
        self.labelled(name, help, &values)
    }

    pub(super) fn labelled<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        values: &[(Labels<'_, N>, i64)],
    ) -> Done {
        self.gauges_of(name, help, None, values)
    }

    pub(super) fn labelled_seconds<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        values: &[(Labels<'_, N>, f64)],
    ) -> Done {
        self.gauges_of(name, help, Some(&Unit::Seconds), values)
    }

    fn gauges_of<const N: usize, V: EncodeGaugeValue + Copy>(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<&Unit>,
        values: &[(Labels<'_, N>, V)],
    ) -> Done
    where
        ConstGauge<V>: EncodeMetric,
    {
        self.family(name, help, unit, MetricType::Gauge, |mut to| {
            for (labels, value) in values {
                ConstGauge::new(*value).encode(to.encode_family(labels)?)?;
            }
            Ok(())
        })
    }

    pub(super) fn seconds(&mut self, name: &str, help: &str, value: f64) -> Done {
        let unit = Some(&Unit::Seconds);
        self.family(name, help, unit, MetricType::Gauge, |to| {
            ConstGauge::new(value).encode(to)
        })
    }

    pub(super) fn ratio(&mut self, name: &str, help: &str, value: f64) -> Done {
        self.family(name, help, None, MetricType::Gauge, |to| {
            ConstGauge::new(value).encode(to)
        })
    }

    pub(super) fn count(&mut self, name: &str, help: &str, count: u64) -> Done {
        self.family(name, help, None, MetricType::Counter, |to| {
            ConstCounter::new(count).encode(to)
        })
    }

    pub(super) fn count_seconds(&mut self, name: &str, help: &str, count: f64) -> Done {
        let unit = Some(&Unit::Seconds);
        self.family(name, help, unit, MetricType::Counter, |to| {
            ConstCounter::new(count).encode(to)
        })
    }

    pub(super) fn counts<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        counts: &[(Labels<'_, N>, u64)],
    ) -> Done {
        self.family(name, help, None, MetricType::Counter, |mut to| {
            for (labels, count) in counts {
                ConstCounter::new(*count).encode(to.encode_family(labels)?)?;
            }
            Ok(())
        })
    }

    /// Encodes histograms of microseconds in seconds, with both classic and native buckets.
    pub(super) fn histogram<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        of: &[Timed<'_, N>],
    ) -> Done {
        let unit = Some(&Unit::Seconds);
        self.family(name, help, unit, MetricType::Histogram, |mut to| {
            for (labels, times) in of {
                let (sum, buckets) = buckets(times);
                let native = NativeBuckets::new(times);
                to.encode_family(labels)?
                    .encode_histogram_with_native::<NoLabelSet>(
                        sum,
                        times.len(),
                        &buckets,
                        None,
                        native.as_histogram(),
                    )?;
            }
            Ok(())
        })
    }

    pub(super) fn metric(&mut self, name: &str, help: &str, metric: &impl EncodeMetric) -> Done {
        let unit = Some(&Unit::Seconds);
        self.family(name, help, unit, metric.metric_type(), |to| {
            metric.encode(to)
        })
    }
}

/// Returns the sum in seconds, accurate to 1%, and the bound and count of each classic bucket.
/// Each recorded value counts as the midpoint of its range in `times`.
fn buckets(times: &Histogram<u64>) -> (f64, Vec<(f64, u64)>) {
    let mut counts = [0; BUCKETS_US.len() + 1];
    let mut sum_us = 0.0;
    for step in times.iter_recorded() {
        let value = times.median_equivalent(step.value_iterated_to());
        let bucket = BUCKETS_US.partition_point(|bound| *bound < value);
        counts[bucket] += step.count_at_value();
        sum_us += whole(value) * whole(step.count_at_value());
    }
    let bounds = BUCKETS_US.iter().map(|bound| microseconds(*bound));
    let bounds = bounds.chain([f64::INFINITY]);
    (sum_us / 1e6, bounds.zip(counts).collect())
}

pub(super) fn integer(value: usize) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

pub(super) fn milliseconds(count: u64) -> f64 {
    whole(count) / 1e3
}

pub(super) fn microseconds(count: u64) -> f64 {
    whole(count) / 1e6
}

pub(super) fn nanoseconds(count: u64) -> f64 {
    whole(count) / 1e9
}

#[expect(clippy::cast_precision_loss, reason = "the first 15 digits are enough")]
pub(super) const fn whole(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use prometheus_client::collector::Collector;
    use prometheus_client::encoding::{prometheus_protobuf, text};
    use prometheus_client::registry::Registry;

    use super::*;

    const NAME: &str = "a\"},b=\\\n";

    #[derive(Debug)]
    struct Sample;

    impl Collector for Sample {
        fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Done {
            let mut times = Histogram::new_with_bounds(1, 60_000_000, 2).unwrap();
            for us in [1, 480_000, 480_000, 20_000_000] {
                times.record(us).unwrap();
            }
            let mut put = Put(&mut encoder);
            put.counts("a", "A.", &[([("origin", NAME)], 2)])?;
            put.histogram("b", "B.", &[([("kind", "tcp")], &times)])
        }
    }

    fn registry() -> Registry {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Sample));
        registry
    }

    #[test]
    fn text_escapes_label_values_once_and_has_an_infinite_bucket() {
        let mut page = String::new();
        text::encode(&mut page, &registry()).unwrap();
        assert!(
            page.contains(r#"a_total{origin="a\"},b=\\\n"} 2"#),
            "{page}"
        );
        let last = page.lines().rfind(|line| line.contains("_bucket")).unwrap();
        assert!(
            last.contains("le=\"+Inf\"") && last.ends_with(" 4"),
            "{page}"
        );
    }

    #[test]
    fn protobuf_has_raw_label_values_and_both_kinds_of_buckets() {
        let families = prometheus_protobuf::encode(&registry()).unwrap();
        let names: Vec<_> = families.iter().map(|it| it.name.as_str()).collect();
        assert_eq!(names, ["a_total", "b_seconds"]);
        assert_eq!(families[0].metric[0].label[0].value, NAME);

        let histogram = families[1].metric[0].histogram.as_ref().unwrap();
        assert_eq!(histogram.sample_count, 4);
        assert_eq!(histogram.bucket.len(), BUCKETS_US.len() + 1);
        let below = |bound: f64| {
            let mut buckets = histogram.bucket.iter();
            let bucket = buckets.find(|it| it.upper_bound >= bound).unwrap();
            bucket.cumulative_count
        };
        assert_eq!([0.25, 0.5, f64::INFINITY].map(below), [1, 3, 4]);
        assert_eq!((histogram.schema, histogram.zero_count), (3, 1));
        assert_eq!(histogram.positive_delta, [2, -1]);
    }

    #[test]
    fn buckets_hold_what_was_recorded_and_the_sum_is_right_to_a_percent() {
        let mut times = Histogram::new_with_bounds(1, 60_000_000, 2).unwrap();
        for us in [50, 100, 101, 3_000, 20_000_000] {
            times.record(us).unwrap();
        }
        let (sum, buckets) = buckets(&times);
        assert_eq!(buckets.iter().map(|(_, count)| count).sum::<u64>(), 5);
        assert_eq!(buckets[0], (0.000_1, 2));
        assert_eq!(buckets[1].1, 1);
        assert_eq!(buckets.last().unwrap().1, 1);
        assert!((sum - 20.003_251).abs() < 0.2, "{sum}");
    }
}

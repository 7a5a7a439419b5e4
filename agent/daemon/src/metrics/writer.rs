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

use super::native::{NativeBuckets, u64_to_f64, us_to_seconds};

/// Upper bounds of the classic buckets of the probe histograms, in microseconds.
const BUCKETS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

pub(super) type EncodeResult = Result<(), fmt::Error>;

/// The label names and values of one series.
pub(super) type Labels<'a, const N: usize> = [(&'a str, &'a str); N];

/// The labels of one series, and its histogram of durations in microseconds.
pub(super) type LabelledHistogram<'a, const N: usize> = (Labels<'a, N>, &'a Histogram<u64>);

/// A wrapper around the Prometheus encoder that writes one whole metric family per call.
pub(super) struct FamilyWriter<'a, 'b>(pub(super) &'a mut DescriptorEncoder<'b>);

impl FamilyWriter<'_, '_> {
    fn write_family(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<&Unit>,
        kind: MetricType,
        write: impl FnOnce(MetricEncoder<'_>) -> EncodeResult,
    ) -> EncodeResult {
        write(self.0.encode_descriptor(name, help.trim(), unit, kind)?)
    }

    pub(super) fn write_gauges(&mut self, gauges: &[(&str, &str, usize)]) -> EncodeResult {
        for (name, help, value) in gauges {
            let metric = ConstGauge::new(saturating_i64(*value));
            self.write_family(name, help, None, MetricType::Gauge, |encoder| {
                metric.encode(encoder)
            })?;
        }
        Ok(())
    }

    pub(super) fn write_gauge_by_label(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: &[(&str, usize)],
    ) -> EncodeResult {
        let values: Vec<_> = values
            .iter()
            .map(|(value, count)| ([(label, *value)], saturating_i64(*count)))
            .collect();
        self.write_labelled_gauge(name, help, &values)
    }

    pub(super) fn write_labelled_gauge<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        values: &[(Labels<'_, N>, i64)],
    ) -> EncodeResult {
        self.write_gauge_family(name, help, None, values)
    }

    pub(super) fn write_labelled_seconds_gauge<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        values: &[(Labels<'_, N>, f64)],
    ) -> EncodeResult {
        self.write_gauge_family(name, help, Some(&Unit::Seconds), values)
    }

    fn write_gauge_family<const N: usize, V: EncodeGaugeValue + Copy>(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<&Unit>,
        values: &[(Labels<'_, N>, V)],
    ) -> EncodeResult
    where
        ConstGauge<V>: EncodeMetric,
    {
        self.write_family(name, help, unit, MetricType::Gauge, |mut encoder| {
            for (labels, value) in values {
                ConstGauge::new(*value).encode(encoder.encode_family(labels)?)?;
            }
            Ok(())
        })
    }

    pub(super) fn write_seconds_gauge(
        &mut self,
        name: &str,
        help: &str,
        value: f64,
    ) -> EncodeResult {
        self.write_seconds_metric(name, help, &ConstGauge::new(value))
    }

    pub(super) fn write_ratio_gauge(&mut self, name: &str, help: &str, value: f64) -> EncodeResult {
        self.write_family(name, help, None, MetricType::Gauge, |encoder| {
            ConstGauge::new(value).encode(encoder)
        })
    }

    pub(super) fn write_counter(&mut self, name: &str, help: &str, count: u64) -> EncodeResult {
        self.write_family(name, help, None, MetricType::Counter, |encoder| {
            ConstCounter::new(count).encode(encoder)
        })
    }

    pub(super) fn write_seconds_counter(
        &mut self,
        name: &str,
        help: &str,
        count: f64,
    ) -> EncodeResult {
        self.write_seconds_metric(name, help, &ConstCounter::new(count))
    }

    pub(super) fn write_labelled_counter<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        counts: &[(Labels<'_, N>, u64)],
    ) -> EncodeResult {
        self.write_family(name, help, None, MetricType::Counter, |mut encoder| {
            for (labels, count) in counts {
                ConstCounter::new(*count).encode(encoder.encode_family(labels)?)?;
            }
            Ok(())
        })
    }

    /// Writes a histogram family with both classic and native buckets. The values in `histograms`
    /// are in microseconds and are exported in seconds.
    pub(super) fn write_histograms<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        histograms: &[LabelledHistogram<'_, N>],
    ) -> EncodeResult {
        let unit = Some(&Unit::Seconds);
        self.write_family(name, help, unit, MetricType::Histogram, |mut encoder| {
            for (labels, times) in histograms {
                let (sum, buckets) = sum_and_classic_buckets(times);
                let native = NativeBuckets::new(times);
                encoder
                    .encode_family(labels)?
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

    pub(super) fn write_seconds_metric(
        &mut self,
        name: &str,
        help: &str,
        metric: &impl EncodeMetric,
    ) -> EncodeResult {
        let unit = Some(&Unit::Seconds);
        self.write_family(name, help, unit, metric.metric_type(), |encoder| {
            metric.encode(encoder)
        })
    }
}

/// Returns the sum of `times` in seconds, accurate to 1%, and the upper bound and count of each
/// classic Prometheus bucket. Each recorded value counts as the midpoint of its HdrHistogram range.
fn sum_and_classic_buckets(times: &Histogram<u64>) -> (f64, Vec<(f64, u64)>) {
    let mut counts = [0; BUCKETS_US.len() + 1];
    let mut sum_us = 0.0;
    for step in times.iter_recorded() {
        let value = times.median_equivalent(step.value_iterated_to());
        let bucket = BUCKETS_US.partition_point(|bound| *bound < value);
        counts[bucket] += step.count_at_value();
        sum_us += u64_to_f64(value) * u64_to_f64(step.count_at_value());
    }
    let bounds = BUCKETS_US.iter().map(|bound| us_to_seconds(*bound));
    let bounds = bounds.chain([f64::INFINITY]);
    (sum_us / 1e6, bounds.zip(counts).collect())
}

pub(super) fn saturating_i64(value: usize) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

pub(super) fn ms_to_seconds(count: u64) -> f64 {
    u64_to_f64(count) / 1e3
}

pub(super) fn ns_to_seconds(count: u64) -> f64 {
    u64_to_f64(count) / 1e9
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
        fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> EncodeResult {
            let mut times = Histogram::new_with_bounds(1, 60_000_000, 2).unwrap();
            for us in [1, 480_000, 480_000, 20_000_000] {
                times.record(us).unwrap();
            }
            let mut writer = FamilyWriter(&mut encoder);
            writer.write_labelled_counter("a", "A.", &[([("origin", NAME)], 2)])?;
            writer.write_histograms("b", "B.", &[([("kind", "tcp")], &times)])
        }
    }

    fn sample_registry() -> Registry {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Sample));
        registry
    }

    #[test]
    fn text_escapes_label_values_once_and_has_an_infinite_bucket() {
        let mut page = String::new();
        text::encode(&mut page, &sample_registry()).unwrap();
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
        let families = prometheus_protobuf::encode(&sample_registry()).unwrap();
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
    fn buckets_count_all_values_and_the_sum_is_within_one_percent() {
        let mut times = Histogram::new_with_bounds(1, 60_000_000, 2).unwrap();
        for us in [50, 100, 101, 3_000, 20_000_000] {
            times.record(us).unwrap();
        }
        let (sum, buckets) = sum_and_classic_buckets(&times);
        assert_eq!(buckets.iter().map(|(_, count)| count).sum::<u64>(), 5);
        assert_eq!(buckets[0], (0.000_1, 2));
        assert_eq!(buckets[1].1, 1);
        assert_eq!(buckets.last().unwrap().1, 1);
        assert!((sum - 20.003_251).abs() < 0.2, "{sum}");
    }
}

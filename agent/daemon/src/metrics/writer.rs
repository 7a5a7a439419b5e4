//! Encodes metric families with their names, help texts, units and labels.

use std::fmt;

use hdrhistogram::Histogram;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeGaugeValue, EncodeLabelSet, EncodeMetric, NoLabelSet,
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

/// A wrapper around the Prometheus encoder that writes one whole metric family per call.
pub(super) struct FamilyWriter<'a, 'b>(pub(super) &'a mut DescriptorEncoder<'b>);

impl FamilyWriter<'_, '_> {
    fn write_metric(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<&Unit>,
        metric: &impl EncodeMetric,
    ) -> EncodeResult {
        let kind = metric.metric_type();
        metric.encode(self.0.encode_descriptor(name, help.trim(), unit, kind)?)
    }

    /// Writes a metric with one series for each label set in `all`.
    fn write_family(
        &mut self,
        (name, help, unit, kind): (&str, &str, Option<&Unit>, MetricType),
        all: impl Iterator<Item = (impl EncodeLabelSet, impl EncodeMetric)>,
    ) -> EncodeResult {
        let mut encoder = self.0.encode_descriptor(name, help.trim(), unit, kind)?;
        for (labels, metric) in all {
            metric.encode(encoder.encode_family(&labels)?)?;
        }
        Ok(())
    }

    pub(super) fn write_gauges(&mut self, gauges: &[(&str, &str, usize)]) -> EncodeResult {
        for &(name, help, value) in gauges {
            self.write_gauge(name, help, i64::try_from(value).unwrap_or(i64::MAX))?;
        }
        Ok(())
    }

    pub(super) fn write_gauge(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeGaugeValue,
    ) -> EncodeResult {
        self.write_metric(name, help, None, &ConstGauge::new(value))
    }

    pub(super) fn write_labelled_gauge(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (impl EncodeLabelSet, impl EncodeGaugeValue)>,
    ) -> EncodeResult {
        let all = values.into_iter().map(|it| (it.0, ConstGauge::new(it.1)));
        self.write_family((name, help, None, MetricType::Gauge), all)
    }

    pub(super) fn write_labelled_seconds_gauge(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (impl EncodeLabelSet, f64)>,
    ) -> EncodeResult {
        let all = values.into_iter().map(|it| (it.0, ConstGauge::new(it.1)));
        self.write_family((name, help, Some(&Unit::Seconds), MetricType::Gauge), all)
    }

    pub(super) fn write_seconds_gauge(
        &mut self,
        name: &str,
        help: &str,
        value: f64,
    ) -> EncodeResult {
        self.write_seconds_metric(name, help, &ConstGauge::new(value))
    }

    pub(super) fn write_counter(&mut self, name: &str, help: &str, count: u64) -> EncodeResult {
        self.write_metric(name, help, None, &ConstCounter::new(count))
    }

    pub(super) fn write_cpu_time(&mut self, name: &str, help: &str, us: u64) -> EncodeResult {
        self.write_seconds_metric(name, help, &ConstCounter::new(us_to_seconds(us)))
    }

    pub(super) fn write_labelled_counter(
        &mut self,
        name: &str,
        help: &str,
        counts: impl IntoIterator<Item = (impl EncodeLabelSet, u64)>,
    ) -> EncodeResult {
        let all = counts.into_iter().map(|it| (it.0, ConstCounter::new(it.1)));
        self.write_family((name, help, None, MetricType::Counter), all)
    }

    /// Writes a histogram family with both classic and native buckets. The values in `histograms`
    /// are in microseconds and are exported in seconds.
    pub(super) fn write_histograms<'h>(
        &mut self,
        name: &str,
        help: &str,
        histograms: impl IntoIterator<Item = (impl EncodeLabelSet, &'h Histogram<u64>)>,
    ) -> EncodeResult {
        let (unit, kind) = (Some(&Unit::Seconds), MetricType::Histogram);
        let mut encoder = self.0.encode_descriptor(name, help.trim(), unit, kind)?;
        for (labels, times) in histograms {
            let (sum, buckets) = sum_and_classic_buckets(times);
            let native = NativeBuckets::new(times);
            let (count, native) = (times.len(), native.as_histogram());
            let mut series = encoder.encode_family(&labels)?;
            series
                .encode_histogram_with_native::<NoLabelSet>(sum, count, &buckets, None, native)?;
        }
        Ok(())
    }

    pub(super) fn write_seconds_metric(
        &mut self,
        name: &str,
        help: &str,
        metric: &impl EncodeMetric,
    ) -> EncodeResult {
        self.write_metric(name, help, Some(&Unit::Seconds), metric)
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

pub(super) fn ms_to_seconds(count: u64) -> f64 {
    u64_to_f64(count) / 1e3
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
            writer.write_labelled_counter("a", "A.", [([("origin", NAME)], 2)])?;
            writer.write_histograms("b", "B.", [([("kind", "tcp")], &times)])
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

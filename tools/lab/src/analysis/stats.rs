//! Summaries of small samples.

pub(crate) use watchfire_testkit::percentile;

/// Returns the arithmetic mean of `sample`, or `None` if it is empty.
pub(crate) fn mean(sample: &[f64]) -> Option<f64> {
    (!sample.is_empty()).then(|| sample.iter().sum::<f64>() / sample.len() as f64)
}

/// Returns the p50, p99, maximum and mean of `sample`, each with the suffix of its metric name.
pub(crate) fn summary_statistics(sample: &[f64]) -> Vec<(&'static str, f64)> {
    let figures = [
        ("p50", percentile(sample, 0.5)),
        ("p99", percentile(sample, 0.99)),
        ("max", percentile(sample, 1.0)),
        ("mean", mean(sample)),
    ];
    figures
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect()
}

/// Formats a metric's `value` for display. `None` becomes "not measured".
pub(crate) fn format_metric(value: Option<f64>) -> String {
    match value {
        None => "not measured".to_owned(),
        Some(value) if value.fract() == 0.0 && value.abs() < 1e12 => format!("{value}"),
        Some(value) if value.abs() >= 100.0 => format!("{value:.0}"),
        Some(value) => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_sample_has_no_summary() {
        assert!(summary_statistics(&[]).is_empty());
        assert_eq!(mean(&[1.0, 3.0]), Some(2.0));
    }
}

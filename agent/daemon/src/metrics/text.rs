//! Converts OpenMetrics text to the Prometheus text format, in which a counter's metadata uses the
//! name with the `_total` suffix.
//!
//! The library's own encoder for this format writes `le="1"` instead of `le="1.0"`, which would
//! change the label values of released series.

use std::collections::HashSet;

/// Returns whether an `Accept` header lists OpenMetrics.
pub(super) fn wants_open_metrics(accept: &[u8]) -> bool {
    let wanted = b"application/openmetrics-text";
    accept.windows(wanted.len()).any(|part| part == wanted)
}

/// Converts `page` from OpenMetrics to version 0.0.4 of the Prometheus text format.
pub(super) fn to_prometheus_text(page: &str) -> String {
    let counters: HashSet<&str> = page
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"))
        .collect();
    let mut text = String::with_capacity(page.len());
    for line in page.lines() {
        let mut words = line.splitn(4, ' ');
        let (hash, keyword, name) = (words.next(), words.next(), words.next());
        match (hash, keyword, name) {
            (Some("#"), Some("EOF" | "UNIT"), _) => continue,
            (Some("#"), Some(keyword), Some(name)) if counters.contains(name) => {
                let rest = words.next().unwrap_or_default();
                text.push_str(&format!("# {keyword} {name}_total {rest}"));
            }
            _ => text.push_str(line),
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_appends_total_to_counters_and_drops_open_metrics_lines() {
        let page = "# HELP a A.\n# TYPE a counter\na_total{b=\"c\"} 1\n# HELP d_seconds D.\n\
                    # TYPE d_seconds gauge\n# UNIT d_seconds seconds\nd_seconds 2\n# EOF\n";
        let expected = "# HELP a_total A.\n# TYPE a_total counter\na_total{b=\"c\"} 1\n\
                        # HELP d_seconds D.\n# TYPE d_seconds gauge\nd_seconds 2\n";
        assert_eq!(to_prometheus_text(page), expected);
        assert!(wants_open_metrics(
            b"text/plain, application/openmetrics-text;q=0.9"
        ));
        assert!(!wants_open_metrics(b"*/*"));
    }
}

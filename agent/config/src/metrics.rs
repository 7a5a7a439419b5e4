//! Parses `[metrics]`, which configures the Prometheus endpoint and its per-origin metrics.

use glob::Pattern;
use serde::Deserialize;
use toml::Spanned;

use super::source::{Result, Source};
use crate::pattern::matches_name;

/// The patterns of the origins that have per-origin metrics even while they are Up.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MetricsOrigins(pub Vec<Pattern>);

impl MetricsOrigins {
    /// Returns whether the origin `name` matches one of the patterns.
    pub fn matches(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| matches_name(pattern, name))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawMetrics {
    /// The TCP address on which the agent serves `/metrics`. The endpoint does not authenticate
    /// clients.
    ///
    /// - Type: IP address and port
    /// - Default: required
    /// - Example: `"127.0.0.1:9948"`
    pub(super) listen: Spanned<String>,
    /// The names or glob patterns of the origins that have per-origin metrics even while they are
    /// Up. One agent exports per-origin metrics for at most 1,000 origins, and it counts the
    /// remaining origins in `watchfire_origin_series_left_out`.
    ///
    /// - Type: list of strings
    /// - Default: `[]`
    /// - Example: `["shop-*"]`
    #[serde(default)]
    pub(super) origins: Vec<Spanned<String>>,
}

/// Parses the glob `patterns` of `metrics.origins`.
pub(super) fn parse_origin_patterns(
    source: &Source,
    patterns: &[Spanned<String>],
) -> Result<MetricsOrigins> {
    let patterns = patterns.iter().map(|pattern| {
        Pattern::new(pattern.get_ref()).map_err(|error| {
            source.error(
                pattern.span(),
                format!(
                    "\"{}\" in metrics.origins is not a valid pattern: {error}",
                    pattern.get_ref()
                ),
                "use an origin name or a glob pattern, such as \"shop-*\"",
            )
        })
    });
    patterns.collect::<Result<_, _>>().map(MetricsOrigins)
}

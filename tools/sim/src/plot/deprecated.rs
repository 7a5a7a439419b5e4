//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `cumulative_distribution`")]
#[doc(hidden)]
#[must_use]
pub fn distribution(name: &str, values: &[f64]) -> Series {
    cumulative_distribution(name, values)
}

#[deprecated(note = "renamed to `write_line_chart`")]
#[doc(hidden)]
pub fn lines(path: &Path, chart: Chart<'_>, series: &[Series]) -> Result<(), PlotError> {
    write_line_chart(path, chart, series)
}

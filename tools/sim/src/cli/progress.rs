//! Shows a progress bar if standard error is a terminal.

use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// Creates a progress bar with `steps` steps. The bar is hidden unless standard error is a
/// terminal.
pub(crate) fn create_bar(steps: u64, label: &'static str) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{msg} {wide_bar} {pos}/{len} {prefix} ({eta})")
        .expect("the template is well-formed");
    let bar = ProgressBar::new(steps)
        .with_style(style)
        .with_message(label);
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

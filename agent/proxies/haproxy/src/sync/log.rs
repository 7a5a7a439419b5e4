//! Keeps the log short: a lasting condition is logged once, and a list of names is bounded.

use std::fmt::Display;

use tracing::{info, warn};

use super::limits::LOGGED_NAMES;

/// Formats up to `LOGGED_NAMES` of `names` for a log line, followed by the number of omitted names.
/// Control characters are escaped.
pub(super) fn format_name_list(names: &[&str]) -> String {
    let shown = names.iter().take(LOGGED_NAMES);
    let shown: Vec<_> = shown.map(|name| name.escape_debug().to_string()).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        others => format!("{} and {others} more", shown.join(", ")),
    }
}

/// A problem that is logged when it begins or changes.
#[derive(Default)]
pub(super) struct Problem(Option<String>);

impl Problem {
    pub(super) fn report(&mut self, message: impl Display) {
        let message = message.to_string().replace("\n  help:", ";");
        if self.0.as_ref() != Some(&message) {
            warn!("{message}");
            self.0 = Some(message);
        }
    }

    pub(super) const fn message(&self) -> Option<&String> {
        self.0.as_ref()
    }

    /// Marks the problem as resolved. Returns `true` if a problem was active.
    pub(super) fn clear(&mut self) -> bool {
        self.0.take().is_some()
    }
}

/// A set of names that is logged when it changes.
#[derive(Default)]
pub(super) struct Names(Vec<String>);

impl Names {
    pub(super) fn report(&mut self, description: &str, names: &[&str]) {
        if self.0 == names {
            return;
        }
        match names.len() {
            0 => info!("{description}: none"),
            count => warn!("{description} ({count}): {}", format_name_list(names)),
        }
        self.0 = names.iter().map(|&name| name.to_owned()).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_bounded_and_stays_on_one_line() {
        assert_eq!(format_name_list(&["a/b", "c\nd"]), "a/b, c\\nd");
        assert!(format_name_list(&["a"; LOGGED_NAMES + 3]).ends_with("a, a and 3 more"));
    }
}

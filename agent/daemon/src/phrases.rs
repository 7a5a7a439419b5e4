//! Plurals, times, columns and remedies in text for people.

use std::borrow::Borrow;
use std::net::SocketAddr;
use std::time::Duration;

use watchfire_wire::Unmeasured;

use crate::clock;

/// The directory in which the packages install the manual.
pub const MANUAL_DIR: &str = "/usr/share/doc/watchfire";

/// Returns `count` followed by `noun`, with a plural "s" unless `count` is 1.
pub fn count_with_noun(count: impl std::fmt::Display, noun: &str) -> String {
    match count.to_string().as_str() {
        "1" => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}

/// Joins the first `limit` of `names` with commas, and counts the others, as in `a, b and 3 more`.
pub(crate) fn join_with_limit(names: &[impl Borrow<str>], limit: usize) -> String {
    match names.len().saturating_sub(limit) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..limit].join(", ")),
    }
}

/// Formats the time since the Unix time `since_ms`, such as `3m 20s`. Returns "never" if `since_ms`
/// is 0.
pub fn format_age(since_ms: u64) -> String {
    if since_ms == 0 {
        return "never".to_owned();
    }
    let age = clock::since_unix_epoch().saturating_sub(Duration::from_millis(since_ms));
    humantime::format_duration(Duration::from_secs(age.as_secs())).to_string()
}

/// Returns " until TIME" for an override's expiry time `ms`, or an empty string if it does not
/// expire.
pub fn format_expiry_suffix(ms: Option<u64>) -> String {
    ms.map_or_else(String::new, |ms| {
        format!(" until {}", clock::format_rfc3339_seconds(ms))
    })
}

/// Returns the operator's reason `why` in parentheses after a space, or an empty string if no
/// reason was given.
pub fn format_reason_suffix(why: &str) -> String {
    match why {
        "" => String::new(),
        why => format!(" ({why})"),
    }
}

/// Returns whether the reason key `reason` means that this server has no route to an origin.
pub(crate) fn is_missing_route(reason: &str) -> bool {
    reason == Unmeasured::NetUnreachable.key() || reason == Unmeasured::NetDown.key()
}

/// Returns the remedy for a probe of the socket address `address` that was not measured for `reason`.
pub(crate) fn suggest_probe_remedy(reason: &str, address: &str) -> String {
    let ip = address.parse().map(|it: SocketAddr| it.ip().to_string());
    let lookup = format!("`ip route get {}`", ip.as_deref().unwrap_or("ADDRESS"));
    if is_missing_route(reason) {
        format!("restore the route, and verify it with {lookup}")
    } else if reason == Unmeasured::NotPermitted.key() {
        format!("check this server's firewall and {lookup}")
    } else {
        format!("see {reason} in the runbook")
    }
}

/// Formats `rows` of cells as text with left-aligned columns, one line per row.
pub fn format_columns(rows: &[Vec<String>]) -> String {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..count).map(width).collect();
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str(&format!("{cell:<width$}  ", width = *width));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Returns a reference to `section` of the installed runbook.
pub fn runbook_reference(section: &str) -> String {
    format!("{MANUAL_DIR}/operations/runbook.md, section \"{section}\"")
}

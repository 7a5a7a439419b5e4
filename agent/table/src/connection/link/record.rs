//! The records of which a link's messages consist.
//!
//! A record is one line with a kind, a key and a value, which are separated by tabs. A receiver
//! ignores a kind that it does not know.
//!
//! | Sender | Kind | Key | Value |
//! | --- | --- | --- | --- |
//! | integration | `hello` | The proxy, such as `nginx` | The name in its heartbeats, and the instance |
//! | integration | `load` | The instance | The start and the end of the load, in Unix milliseconds |
//! | integration | `variable` | An assumption | `true` or `false` |
//! | integration | `dispute` | The server | The origin, and the results of the proxy and of Watchfire |
//! | integration | `addresses` | The pool | For each server, its host name, a space and its address; either can be empty |
//! | integration | `property` | `file`, `standby` or `notice` | See [`Link::describe`](super::Link::describe) |
//! | integration | `figures` | `probes` | See [`Link::report_probes`](super::Link::report_probes) |
//! | integration | `figures` | `trial` | The run, the compared servers, the failures, and those that Watchfire and the proxy saw first |
//! | integration | `empty` | The servers of a pool without a usable origin, if their names do not include the pool | `true` |
//! | integration | `connect` | An origin that the agent should connect to | A number that identifies the proxy's load |
//! | both | `memory` | A name | Text that the agent persists, and returns after `hello` |
//! | agent | `welcome` | | Whether the agent accepts this user's records |
//! | agent | `checks` | | Nothing; the next three kinds of records replace all earlier ones |
//! | agent | `check` | The origin | A [`ConvertedCheck`] |
//! | agent | `init-state` | The origin name of an HAProxy server with that keyword | Nothing; the library ignores this record |
//! | agent | `variable` | An assumption | Nothing |
//! | agent | `connection` | The origin of a `connect` record | That number, and whether the origin has accepted the connection |
//! | agent | `applied` | | The starts of the loads that the checks and the table account for |
//!
//! An integration deletes a record by sending it with an empty value.

use std::fmt::{self, Write as _};

/// Appends a record to `message`. `key` must contain no control character.
pub fn append_record(message: &mut String, kind: &str, key: &str, value: impl fmt::Display) {
    let _ = writeln!(message, "{kind}\t{key}\t{value}");
}

/// Returns the kind, the key and the value of each line of `message`, or `None` for a malformed line.
pub fn parse_records(message: &str) -> impl Iterator<Item = Option<[&str; 3]>> {
    message.split_terminator('\n').map(|line| {
        let mut fields = line.splitn(3, '\t');
        Some([fields.next()?, fields.next()?, fields.next()?])
    })
}

/// Returns the assumption that the environment variable `name` has `value`. It contains only a hash
/// of the value.
#[must_use]
pub fn format_assumption(name: &str, value: Option<&str>) -> String {
    match value {
        Some(value) => format!("{name}={:x}", xxhash_rust::xxh3::xxh3_64(value.as_bytes())),
        None => format!("{name}="),
    }
}

/// The properties of an origin that the agent has converted from the proxy's own check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConvertedCheck {
    /// A hash of the check's settings, apart from its address.
    pub fingerprint: u64,
    /// The interval of the proxy's own check, in milliseconds.
    pub interval_ms: u32,
    /// That interval while the server is down.
    pub down_interval_ms: u32,
    /// The longest time in which Watchfire's probes notice a recovery, in milliseconds.
    pub rise_ms: u32,
    /// The longest time in which Watchfire's probes notice a failure, in milliseconds.
    pub fall_ms: u32,
    /// Whether the origin follows the proxy's configuration, unlike a snapshot or a check with the operator's own path.
    pub is_followed: bool,
    /// Whether the operator has adjusted the check, so that its results may differ on purpose once it has passed.
    pub is_adjusted: bool,
    /// Whether the proxy may have loaded another check.
    pub is_unconfirmed: bool,
    /// The XXH3 hash of the [followed probe](crate::controller::Controller::add), or 0 if the converter
    /// supplies none.
    pub signature: u64,
    /// Whether the proxy's own check must keep running while the server is down, because its failures
    /// make the proxy resolve the server's host name again.
    pub runs_while_down: bool,
    /// Whether a rule of the proxy reacts to the pool becoming empty, as it would with a backup.
    pub has_fallback: bool,
    /// Whether the stored conversion, which has no agreements, shows that the check has replaced the proxy's own.
    pub is_agreed: bool,
}

impl ConvertedCheck {
    /// Returns the probes per hour that the proxy's own check sends, or 0 if its interval is unknown.
    #[must_use]
    pub fn probes_per_hour(&self, is_up: bool) -> u64 {
        let interval_ms = if is_up {
            self.interval_ms
        } else {
            self.down_interval_ms
        };
        3_600_000_u64.checked_div(interval_ms.into()).unwrap_or(0)
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(' ');
        let fingerprint = u64::from_str_radix(fields.next()?, 16).ok()?;
        let mut number = || fields.next()?.parse::<u32>().ok();
        Some(Self {
            fingerprint,
            interval_ms: number()?,
            down_interval_ms: number()?,
            rise_ms: number()?,
            fall_ms: number()?,
            is_followed: number()? == 1,
            is_adjusted: number()? == 1,
            is_unconfirmed: number()? == 1,
            signature: u64::from_str_radix(fields.next().unwrap_or("0"), 16).ok()?,
            runs_while_down: fields.next() == Some("1"),
            has_fallback: fields.next() == Some("1"),
            is_agreed: fields.next() == Some("1"),
        })
    }
}

impl fmt::Display for ConvertedCheck {
    /// Writes the value of a `check` record.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.fingerprint)?;
        write!(f, " {} {}", self.interval_ms, self.down_interval_ms)?;
        write!(f, " {} {}", self.rise_ms, self.fall_ms)?;
        for flag in [self.is_followed, self.is_adjusted, self.is_unconfirmed] {
            write!(f, " {}", u8::from(flag))?;
        }
        write!(f, " {:x}", self.signature)?;
        for flag in [self.runs_while_down, self.has_fallback, self.is_agreed] {
            write!(f, " {}", u8::from(flag))?;
        }
        Ok(())
    }
}

//! HAProxy's agent-check protocol: the request is an origin name, and the reply is its state.
//!
//! HAProxy connects once per `agent-inter`, sends the `agent-send` string, reads one line and
//! applies it. This module performs no I/O. The caller reads the request, sends the reply and
//! closes the connection.

use std::collections::HashSet;

use watchfire_table::limits::NAME_BYTES;
use watchfire_table::{Entry, Lookup, StalePolicy, TableVerdict, Usage, rule};

use crate::limits::{DOWNS_TRACKED_MAX, DRAINS_TRACKED_MAX};

/// Maximum length of a request, in bytes: a name and a line ending. A longer request is invalid.
pub(super) const LINE_BYTES: usize = NAME_BYTES + 2;

/// The result of parsing an HAProxy agent-check request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request<'a> {
    /// The line is incomplete, so the caller should read more.
    Incomplete,
    /// The request is complete and contains this origin name.
    Name(&'a [u8]),
    /// The request is invalid, because the name is empty or too long.
    Invalid,
}

/// Parses an agent-check request from `received`, which holds all bytes received so far.
#[must_use]
pub(super) fn parse_request(received: &[u8]) -> Request<'_> {
    let Some(end) = received.iter().position(|&byte| byte == b'\n') else {
        return if received.len() < LINE_BYTES {
            Request::Incomplete
        } else {
            Request::Invalid
        };
    };
    let line = &received[..end];
    let name = line.strip_suffix(b"\r").unwrap_or(line);
    if name.is_empty() || name.len() > NAME_BYTES {
        return Request::Invalid;
    }
    Request::Name(name)
}

/// The reply to an invalid request. It is only a comment, so it does not change the server's state.
pub(super) const INVALID_REQUEST_REPLY: &str = "#not a name\n";

/// The states that this process has sent to HAProxy and may later have to revert.
///
/// A reply never sets an administrative state, because `ready` would also end a `maint` or `drain`
/// that an operator set by hand. Instead, a draining origin is reported with a weight of 0%, and a
/// weight of 100% reverts that. Only origins that were reported at 0% are ever reported at 100%, so
/// manual weights on other servers are preserved.
///
/// If an origin was reported `down` or draining, and it later becomes Unknown or is removed from
/// the table, it is reported `up` again.
///
/// Each request uses its own connection, and several backends may request the same name, so clients
/// cannot be told apart. A revert is therefore sent to every client for the lifetime of the
/// process. HAProxy keeps its state when the agent restarts, so a new process must restore the
/// names with [`SentStates::from_drained`] and [`SentStates::with_down_names`].
#[derive(Debug, Default)]
pub struct SentStates {
    drained: HashSet<Box<[u8]>>,
    down: HashSet<Box<[u8]>>,
}

impl SentStates {
    /// Creates the record of sent states after a restart. `names` are the origins that the previous
    /// process reported to HAProxy as draining.
    #[must_use]
    pub fn from_drained(names: impl IntoIterator<Item = Vec<u8>>) -> Self {
        let names = names.into_iter().take(DRAINS_TRACKED_MAX);
        Self {
            drained: names.map(Vec::into_boxed_slice).collect(),
            down: HashSet::new(),
        }
    }

    /// Adds the `names` that a previous process reported as down.
    #[must_use]
    pub fn with_down_names(mut self, names: impl IntoIterator<Item = Vec<u8>>) -> Self {
        for name in names {
            self.record_down(&name);
        }
        self
    }

    /// Returns the origins that were reported to HAProxy as draining, in no particular order. If
    /// building a reply adds an origin, persist the list before sending that reply.
    pub fn drained(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.drained.iter().map(AsRef::as_ref)
    }

    /// Returns the origins that were reported to HAProxy as down, in no particular order. If
    /// building a reply adds an origin, persist the list before sending that reply.
    pub fn down_names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.down.iter().map(AsRef::as_ref)
    }

    /// Returns the reply line for the origin `name`, according to the [routing rule](rule).
    ///
    /// HAProxy has no "try last" state, so a degraded origin is reported as up. If the verdict is
    /// Unknown, the reply only reverts earlier replies. If the table is stale, the reply `up` leaves a
    /// server without an override to HAProxy's own check, if it has one. The text after `#`
    /// appears in HAProxy's log and statistics.
    #[must_use]
    pub(super) fn build_reply(&mut self, name: &[u8], lookup: &Lookup) -> String {
        let weight = if self.drained.contains(name) {
            " 100%"
        } else {
            ""
        };
        let needs_revert =
            !weight.is_empty() || self.down.contains(name) || self.down.len() >= DOWNS_TRACKED_MAX;
        let stale = !lookup.freshness().fresh;
        let usage = rule::usage(Some(lookup), StalePolicy::Open);
        if stale && usage == Usage::DoNotUse {
            return "#the table is stale\n".to_owned();
        }
        let remark = match lookup {
            Lookup::Busy { .. } => return "#busy\n".to_owned(),
            _ if stale => " #the table is stale".to_owned(),
            Lookup::NotInTable { .. } if needs_revert => " #not in the table any more".to_owned(),
            Lookup::NotInTable { .. } => return "#not in the table\n".to_owned(),
            Lookup::Found { entry, .. } => match entry.verdict {
                TableVerdict::Draining => return self.draining_reply(name, entry),
                TableVerdict::Unknown if needs_revert => {
                    format!(" #unknown: {}", entry.reason.words())
                }
                TableVerdict::Unknown => return format!("#unknown: {}\n", entry.reason.words()),
                TableVerdict::Up if usage == Usage::Use => String::new(),
                TableVerdict::Up | TableVerdict::Down => {
                    format!(" #{}", entry.reason.words())
                }
            },
        };
        if usage == Usage::DoNotUse {
            self.record_down(name);
            return format!("down{weight}{remark}\n");
        }
        format!("up{weight}{remark}\n")
    }

    fn record_down(&mut self, name: &[u8]) {
        if self.down.len() < DOWNS_TRACKED_MAX && !self.down.contains(name) {
            self.down.insert(name.into());
        }
    }

    /// Returns the agent-check reply for a draining origin. The reply sets the weight to 0% only if
    /// there is room to record `name`, because the weight must be restored later.
    fn draining_reply(&mut self, name: &[u8], entry: &Entry) -> String {
        if self.drained.len() < DRAINS_TRACKED_MAX && !self.drained.contains(name) {
            self.drained.insert(name.into());
        }
        let is_recorded = self.drained.contains(name);
        if entry.is_down_while_draining() {
            // A server with weight 0 that is up would still receive its sticky sessions.
            self.record_down(name);
            let weight = if is_recorded { " 0%" } else { "" };
            format!("down{weight} #draining, and {}\n", entry.reason.words())
        } else if is_recorded {
            "up 0% #draining\n".to_owned()
        } else {
            "#draining, but too many drain already\n".to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use watchfire_table::{Cause, Flags, Freshness};
    use watchfire_wire::Unmeasured;

    use super::*;

    const FRESH: Freshness = Freshness {
        age_ns: 1,
        fresh: true,
    };
    const STALE: Freshness = Freshness {
        age_ns: u64::MAX,
        fresh: false,
    };

    fn found_lookup(verdict: TableVerdict, freshness: Freshness) -> Lookup {
        Lookup::Found {
            entry: Entry {
                verdict,
                reason: Cause::from_code(1),
                ..Entry::default()
            },
            freshness,
        }
    }

    #[test]
    fn requests_are_lines_of_bounded_length() {
        assert_eq!(parse_request(b""), Request::Incomplete);
        assert_eq!(parse_request(b"orig"), Request::Incomplete);
        assert_eq!(parse_request(b"origin-7\n"), Request::Name(b"origin-7"));
        assert_eq!(
            parse_request(b"origin-7\r\nmore"),
            Request::Name(b"origin-7")
        );
        assert_eq!(parse_request(b"\n"), Request::Invalid);
        assert_eq!(parse_request(&[b'x'; LINE_BYTES - 1]), Request::Incomplete);
        assert_eq!(parse_request(&[b'x'; LINE_BYTES]), Request::Invalid);
        let mut long = vec![b'x'; NAME_BYTES + 1];
        long.push(b'\n');
        assert_eq!(parse_request(&long), Request::Invalid);
    }

    #[test]
    fn a_fresh_table_is_reported() {
        let mut sent = SentStates::default();
        let mut answer = |verdict| sent.build_reply(b"a", &found_lookup(verdict, FRESH));
        assert_eq!(answer(TableVerdict::Up), "up\n");
        assert_eq!(
            answer(TableVerdict::Down),
            "down #the origin refused the connection\n"
        );
        assert_eq!(answer(TableVerdict::Draining), "up 0% #draining\n");
        assert_eq!(answer(TableVerdict::Up), "up 100%\n");
        assert!(answer(TableVerdict::Down).starts_with("down 100% #"));
        let other = sent.build_reply(b"b", &found_lookup(TableVerdict::Up, FRESH));
        assert_eq!(other, "up\n");
    }

    #[test]
    fn a_missing_verdict_leaves_the_state_unchanged() {
        let mut sent = SentStates::default();
        let mut answer = |lookup| sent.build_reply(b"a", &lookup);
        let unknown = answer(found_lookup(TableVerdict::Unknown, FRESH));
        assert!(unknown.starts_with("#unknown"), "{unknown}");
        let absent = answer(Lookup::NotInTable { freshness: FRESH });
        assert_eq!(absent, "#not in the table\n");
        let busy = answer(Lookup::Busy { freshness: FRESH });
        assert!(
            busy.starts_with('#'),
            "the reply must not change the state: {busy}"
        );
    }

    #[test]
    fn removing_an_origin_reverts_its_down_or_drain() {
        let mut sent = SentStates::default();
        let gone = Lookup::NotInTable { freshness: FRESH };
        let mut answer = |name: &[u8], lookup| sent.build_reply(name, &lookup);
        assert!(answer(b"a", found_lookup(TableVerdict::Down, FRESH)).starts_with("down"));
        assert!(answer(b"b", found_lookup(TableVerdict::Draining, FRESH)).starts_with("up 0%"));
        assert_eq!(answer(b"a", gone), "up #not in the table any more\n");
        assert_eq!(answer(b"a", gone), "up #not in the table any more\n");
        assert_eq!(answer(b"b", gone), "up 100% #not in the table any more\n");
        assert_eq!(answer(b"c", gone), "#not in the table\n");
        assert_eq!(answer(b"a", found_lookup(TableVerdict::Up, FRESH)), "up\n");
        // Another backend may not have received the `up`.
        assert_eq!(answer(b"a", gone), "up #not in the table any more\n");
    }

    #[test]
    fn an_unknown_verdict_reverts_down_and_drain_also_after_a_restart() {
        let mut sent = SentStates::default();
        for (name, verdict) in [(b"a", TableVerdict::Down), (b"b", TableVerdict::Draining)] {
            let _ = sent.build_reply(name, &found_lookup(verdict, FRESH));
        }
        let restored = SentStates::from_drained(sent.drained().map(<[u8]>::to_vec))
            .with_down_names(sent.down_names().map(<[u8]>::to_vec));
        let unknown = found_lookup(TableVerdict::Unknown, FRESH);
        for mut sent in [sent, restored] {
            for (name, start) in [(b"a", "up #"), (b"b", "up 100% #"), (b"c", "#")] {
                let reply = sent.build_reply(name, &unknown);
                assert!(reply.starts_with(start), "{reply}");
            }
        }
    }

    #[test]
    fn a_draining_origin_is_down_if_its_checks_fail() {
        let mut sent = SentStates::default();
        let mut answer = |reason| {
            let entry = Entry {
                verdict: TableVerdict::Draining,
                flags: Flags::FORCED,
                reason,
                ..Entry::default()
            };
            let freshness = FRESH;
            sent.build_reply(b"a", &Lookup::Found { entry, freshness })
        };
        assert_eq!(
            answer(Cause::from_code(1)),
            "down 0% #draining, and the origin refused the connection\n"
        );
        assert_eq!(answer(Unmeasured::Operator.cause()), "up 0% #draining\n");
    }

    #[test]
    fn a_down_beyond_the_limit_is_reverted_too() {
        let names = (0..DOWNS_TRACKED_MAX).map(|number| number.to_string().into_bytes());
        let mut sent = SentStates::default().with_down_names(names);
        let mut answer = |lookup| sent.build_reply(b"one more", &lookup);
        assert!(answer(found_lookup(TableVerdict::Down, FRESH)).starts_with("down"));
        assert!(answer(Lookup::NotInTable { freshness: FRESH }).starts_with("up"));
        assert_eq!(sent.down_names().len(), DOWNS_TRACKED_MAX);
    }

    #[test]
    fn a_stale_table_fails_open_except_for_overrides() {
        let mut sent = SentStates::default();
        let mut answer = |verdict| sent.build_reply(b"a", &found_lookup(verdict, STALE));
        assert!(answer(TableVerdict::Down).starts_with("up #"));
        assert!(answer(TableVerdict::Draining).starts_with('#'));
    }

    #[test]
    fn a_restarted_agent_reverts_earlier_drains() {
        let mut sent = SentStates::default();
        let draining = found_lookup(TableVerdict::Draining, FRESH);
        assert_eq!(sent.build_reply(b"a", &draining), "up 0% #draining\n");
        let mut restored = SentStates::from_drained(sent.drained().map(<[u8]>::to_vec));
        let up = found_lookup(TableVerdict::Up, FRESH);
        assert_eq!(restored.build_reply(b"a", &up), "up 100%\n");
        assert_eq!(restored.build_reply(b"b", &up), "up\n");
    }

    #[test]
    fn a_drain_beyond_the_limit_is_not_sent() {
        let mut sent = SentStates::default();
        let draining = found_lookup(TableVerdict::Draining, FRESH);
        for number in 0..DRAINS_TRACKED_MAX {
            let name = number.to_string();
            let answer = sent.build_reply(name.as_bytes(), &draining);
            assert!(answer.starts_with("up 0%"));
        }
        let mut answer = |name| sent.build_reply(name, &draining);
        assert!(answer(b"one more").starts_with('#'));
        assert!(answer(b"0").starts_with("up 0%"));
    }
}

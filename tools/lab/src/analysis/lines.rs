//! Parses lines of the origins' access log and of the agents' logs.

use std::net::IpAddr;

use super::probes::LoggedProbe;
use crate::clock::{Micros, SECOND};
use crate::net;

/// The request path of checks that a `configure` step wrote with `changed = true`.
pub(crate) const CHANGED_PATH: &str = "/other";

/// A line of an agent's log that the lab evaluates.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LogLine {
    /// The agent logged a change of another member's state.
    Member {
        at: Micros,
        of: usize,
        what: MemberEvent,
    },
    /// The agent reloaded its configuration.
    Reloaded { at: Micros },
    /// The agent logged that an origin's verdict changed to Down.
    Down,
}

/// A change of a member's state that an agent can log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberEvent {
    /// The member joined the POP.
    Joined,
    /// The member is suspected because it does not answer pings.
    Suspected,
    /// The member refuted a suspicion.
    Refuted,
    /// The member was declared dead.
    Died,
    /// The member left the POP gracefully.
    Left,
}

/// Parses a line of the access log, whose fields are the time, the agent's address, the origin's
/// address, the status, the path and the scheme.
pub(crate) fn parse_probe_line(line: &str) -> Option<LoggedProbe> {
    let mut words = line.split(' ');
    let at = parse_epoch_seconds(words.next()?)?;
    let agent = net::agent_index_of(net::to_lab_ipv4(words.next()?.parse().ok()?)?)?;
    let server: IpAddr = words.next()?.parse().ok()?;
    let origin = net::origin_index_of(net::to_lab_ipv4(server)?)?;
    let status = words.next()?.parse().ok()?;
    let changed = words.next()? == CHANGED_PATH;
    Some(LoggedProbe {
        at,
        origin: u32::try_from(origin).ok()?,
        agent: u16::try_from(agent).ok()?,
        status,
        changed,
        ipv6: server.is_ipv6(),
        https: words.next() == Some("https"),
    })
}

/// Parses a time in seconds with three decimals, such as "1795655337.414", into microseconds.
fn parse_epoch_seconds(text: &str) -> Option<Micros> {
    let (whole, part) = text.split_once('.')?;
    let thousandths: Micros = part.parse().ok().filter(|_| part.len() == 3)?;
    Some(whole.parse::<Micros>().ok()? * SECOND + thousandths * 1_000)
}

/// Parses a line of an agent's log. Returns `None` for lines that the lab does not evaluate.
pub(crate) fn parse_agent_line(line: &str) -> Option<LogLine> {
    let (stamp, rest) = line.split_once("  ").or_else(|| line.split_once(' '))?;
    let (_, message) = rest.trim_start().split_once(' ')?;
    if message.starts_with("verdict changed ") && message.contains(" to=\"down\"") {
        return Some(LogLine::Down);
    }
    if message.starts_with("configuration read ") {
        return parse_timestamp(stamp).map(|at| LogLine::Reloaded { at });
    }
    let words = [
        ("member joined ", MemberEvent::Joined),
        ("member is suspected ", MemberEvent::Suspected),
        ("member is no longer suspected ", MemberEvent::Refuted),
        ("member was declared dead ", MemberEvent::Died),
        ("member left ", MemberEvent::Left),
    ];
    let (_, what) = words.iter().find(|(word, _)| message.starts_with(word))?;
    let of = find_quoted_value(message, "member=\"")?
        .strip_prefix('n')?
        .parse()
        .ok()?;
    Some(LogLine::Member {
        at: parse_timestamp(stamp)?,
        of,
        what: *what,
    })
}

fn find_quoted_value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let from = text.find(key)? + key.len();
    let length = text[from..].find('"')?;
    Some(&text[from..from + length])
}

/// Parses an RFC 3339 timestamp into microseconds since the Unix epoch.
fn parse_timestamp(text: &str) -> Option<Micros> {
    let time = humantime::parse_rfc3339(text).ok()?;
    let since = time.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some(since.as_micros() as Micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_the_origins_log_is_a_probe() {
        let read = parse_probe_line("1795655337.414 10.77.0.3 10.80.1.2 200 /other").unwrap();
        assert_eq!(read.at, 1_795_655_337_414_000);
        assert_eq!((read.agent, read.origin, read.status), (2, 251, 200));
        assert!(read.changed);
        assert!(!read.ipv6 && !read.https);
        let read = parse_probe_line("1795655337.414 fd00:4d::3 fd00:50:1::2 200 / https").unwrap();
        assert_eq!((read.agent, read.origin), (2, 251));
        assert!(read.ipv6 && read.https);
        for broken in [
            "",
            "1795655337.414 10.77.0.3",
            "1795655337.414 10.77.0.3 10.80.1.2 200",
            "x 10.77.0.3 10.80.1.2 200 /",
            "1795655337.414 10.9.0.3 10.80.1.2 200 /",
        ] {
            assert_eq!(parse_probe_line(broken), None, "{broken}");
        }
    }

    #[test]
    fn membership_events_are_parsed_from_agent_logs() {
        let died = parse_agent_line(
            "2026-11-26T01:09:01.599485Z  WARN member was declared dead member=\"n3\"",
        )
        .unwrap();
        let LogLine::Member { at, of, what } = died else {
            panic!("{died:?}");
        };
        assert_eq!((of, what), (3, MemberEvent::Died));
        assert_eq!(at % SECOND, 599_485);
        let refuted = "2026-11-26T01:09:01.5Z  INFO member is no longer suspected member=\"n12\"";
        std::assert_matches!(
            parse_agent_line(refuted),
            Some(LogLine::Member {
                of: 12,
                what: MemberEvent::Refuted,
                ..
            })
        );
        assert_eq!(
            parse_agent_line("2026-11-26T01:09:01.5Z  INFO left the POP"),
            None
        );
        assert_eq!(parse_agent_line("nonsense"), None);
    }

    #[test]
    fn only_a_transition_to_down_counts_as_down() {
        let line = |fields| format!("2026-11-26T01:09:01.5Z  WARN verdict changed {fields}");
        let down = line(r#"origin="o1" from="up" to="down" reason="connect_refused""#);
        assert_eq!(parse_agent_line(&down), Some(LogLine::Down));
        assert_eq!(
            parse_agent_line(&line(r#"origin="o1" from="down" to="up""#)),
            None
        );
    }
}

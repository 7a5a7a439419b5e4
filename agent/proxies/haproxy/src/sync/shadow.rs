//! Compares the results of HAProxy's own checks with the table, and changes nothing.

use std::collections::HashMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError};

use serde::Serialize;
use watchfire_table::{Entry, Flags, Lookup, Reader, TableVerdict, monotonic_ns};

use super::error::{Error, SocketError};
use super::log::Problem;
use super::options::Options;
use super::servers::{self, Check, Health, Server};
use super::socket::{Process, Session};

/// The HAProxy command that prints the statistics of all servers as CSV.
const STATISTICS: &str = "show stat -1 4 -1";

/// The result of comparing HAProxy's health check results with Watchfire's verdicts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The number of HAProxy servers, excluding empty `server-template` slots.
    pub servers: usize,
    /// The number of servers for which both HAProxy and Watchfire have a result.
    pub compared: usize,
    /// Whether the agent's heartbeat in the verdict table is recent.
    pub fresh: bool,
    /// The servers on whose health HAProxy and Watchfire disagree.
    pub disagreements: Vec<Disagreement>,
    /// The servers that match no origin, as `backend/server`.
    pub unmatched: Vec<String>,
}

/// A server that HAProxy considers usable and Watchfire does not, or vice versa.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Disagreement {
    /// The server, as `backend/server`.
    pub server: String,
    /// The name of the origin that the server matches.
    pub origin: String,
    /// The server's state in HAProxy: `up`, `stopping` or `down`.
    pub haproxy: &'static str,
    /// The result of HAProxy's last check.
    pub haproxy_reason: String,
    /// The origin's verdict: `up`, `down` or `draining`.
    pub watchfire: &'static str,
    /// The reason for the verdict.
    pub watchfire_reason: String,
}

/// Compares HAProxy's checks with the table once. The socket may have any privilege level.
///
/// # Errors
/// Fails if the table cannot be opened, or if a request to HAProxy fails.
pub fn compare(options: &Options) -> Result<Report, Error> {
    let table = Reader::open(&options.table)?;
    compare_with(options, &table).map_err(|cause| options.socket_error(cause))
}

/// Repeats the comparison at the reconciliation interval, until `stop` receives a message or is
/// disconnected. Calls `print` with the first report and with each changed one. Failures are
/// logged.
///
/// # Errors
/// Returns the first error of `print`.
pub fn shadow<E>(
    options: &Options,
    stop: &Receiver<()>,
    mut print: impl FnMut(&Report) -> Result<(), E>,
) -> Result<(), E> {
    let mut last: Option<Report> = None;
    let mut problem = Problem::default();
    loop {
        match compare(options) {
            Ok(report) => {
                if problem.clear() || last.as_ref() != Some(&report) {
                    print(&report)?;
                }
                last = Some(report);
            }
            Err(error) => problem.report(error),
        }
        let interval = options.reconcile_interval_for(last.as_ref().map_or(0, |it| it.servers));
        if stop.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
    }
}

fn compare_with(options: &Options, table: &Reader) -> Result<Report, SocketError> {
    // This request recognizes the master socket, on which a session would only time out.
    Process::query_at(&options.socket)?;
    let mut session = Session::open(&options.socket)?;
    let servers = servers::parse(&session.query(servers::COMMAND)?)?;
    let now_ns = monotonic_ns();
    let mut report = build_report(&servers, |server| {
        let (name, found) = options.find_origin(table, server, now_ns)?;
        Some((String::from_utf8_lossy(name.as_bytes()).into_owned(), found))
    });
    report.fresh = table.freshness(now_ns).fresh;
    if !report.disagreements.is_empty() {
        let reasons = parse_reasons(&session.query(STATISTICS)?)?;
        for it in &mut report.disagreements {
            it.haproxy_reason = reasons.get(&it.server).cloned().unwrap_or_default();
        }
    }
    Ok(report)
}

/// Compares the health of `servers` with their origins' verdicts, and leaves each `haproxy_reason`
/// for the caller to fill in. `find` returns the origin that a server matches.
fn build_report(servers: &[Server], find: impl Fn(&Server) -> Option<(String, Lookup)>) -> Report {
    let mut report = Report::default();
    for server in servers.iter().filter(|server| !server.is_empty_slot()) {
        report.servers += 1;
        let Some((origin, found)) = find(server) else {
            report.unmatched.push(server.id.clone());
            continue;
        };
        let is_checked =
            server.check == Check::Enabled && server.has_check_result && !server.in_maintenance;
        let entry = found
            .entry()
            .filter(|it| it.verdict != TableVerdict::Unknown);
        let Some(entry) = entry.filter(|_| is_checked) else {
            continue;
        };
        report.compared += 1;
        if (server.health == Health::Up) != (entry.verdict == TableVerdict::Up) {
            report.disagreements.push(Disagreement {
                server: server.id.clone(),
                origin,
                haproxy: server.health.as_str(),
                haproxy_reason: String::new(),
                watchfire: entry.verdict.as_str(),
                watchfire_reason: describe_reason(&entry),
            });
        }
    }
    report
}

fn describe_reason(entry: &Entry) -> String {
    match entry.flags {
        Flags::NONE => entry.reason.words().to_owned(),
        flags => format!("{} ({flags})", entry.reason.words()),
    }
}

/// Returns the result of the last check of each server in `statistics`, keyed by `backend/server`.
fn parse_reasons(statistics: &str) -> Result<HashMap<String, String>, SocketError> {
    let invalid = || SocketError::unexpected(STATISTICS, statistics);
    let mut rows = parse_csv(statistics.strip_prefix("# ").ok_or_else(invalid)?);
    let header = rows.next().ok_or_else(invalid)?;
    let columns = ["pxname", "svname", "check_desc", "check_code", "last_chk"]
        .map(|name| header.iter().position(|column| column == name));
    let reason_of = |row: Vec<String>| {
        let [backend, server, description, code, detail] =
            columns.map(|column| column.and_then(|at| row.get(at)).map_or("", String::as_str));
        let mut reason = description.to_owned();
        if !code.is_empty() {
            reason += &format!(", code {code}");
        }
        if !detail.is_empty() {
            reason += &format!(": {detail}");
        }
        (format!("{backend}/{server}"), reason)
    };
    Ok(rows.map(reason_of).collect())
}

/// Splits the CSV `text` into rows of fields. A field in double quotes may contain commas, newlines
/// and doubled quotes.
fn parse_csv(text: &str) -> impl Iterator<Item = Vec<String>> {
    let mut chars = text.chars().peekable();
    std::iter::from_fn(move || {
        chars.peek()?;
        let (mut row, mut field, mut is_quoted) = (Vec::new(), String::new(), false);
        while let Some(char) = chars.next() {
            match char {
                '"' if is_quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
                '"' => is_quoted = !is_quoted,
                ',' if !is_quoted => row.push(std::mem::take(&mut field)),
                '\n' if !is_quoted => break,
                _ => field.push(char),
            }
        }
        row.push(field);
        Some(row)
    })
}

#[cfg(test)]
mod tests {
    use watchfire_table::Freshness;

    use super::*;

    #[test]
    fn only_servers_with_two_results_are_compared() {
        let servers = servers::from_rows(&[
            "differs down 192.0.2.1 2 0 1 15 6 0 80",
            "differs up 192.0.2.1 0 0 1 8 6 0 80",
            "agrees up 192.0.2.1 2 0 1 15 6 0 80",
            "agrees unknown 192.0.2.1 0 0 1 8 6 0 80",
            "no-check down 192.0.2.1 2 0 1 1 0 0 80",
            "not-checked-yet down 192.0.2.1 2 0 1 1 6 0 80",
            "maintenance up 192.0.2.1 0 1 1 15 14 0 80",
            "b unmatched 192.0.2.1 2 0 1 15 6 0 80",
            "b slot - 0 32 1 1 14 0 80",
        ]);
        let report = build_report(&servers, |server| {
            let mut verdicts = (0..4).filter_map(TableVerdict::from_code);
            let verdict = verdicts.find(|it| it.as_str() == server.name())?;
            let entry = Entry {
                verdict,
                ..Entry::default()
            };
            let freshness = Freshness {
                age_ns: 0,
                fresh: true,
            };
            Some((server.id.clone(), Lookup::Found { entry, freshness }))
        });
        let listed: Vec<_> = report.disagreements.iter().map(|it| &it.server).collect();
        assert_eq!(listed, ["differs/down", "differs/up"]);
        assert_eq!((report.servers, report.compared), (8, 3));
        assert_eq!(report.unmatched, ["b/unmatched"]);
    }

    #[test]
    fn a_reason_may_contain_csv_syntax() {
        let statistics = "# pxname,svname,check_code,last_chk,check_desc,\n\
                          b,s,503,\"a, \"\"b\"\"\nc\",Layer7 wrong status,\n\
                          b,t,,,Layer4 timeout,\n";
        let reasons = parse_reasons(statistics).unwrap();
        assert_eq!(reasons["b/s"], "Layer7 wrong status, code 503: a, \"b\"\nc");
        assert_eq!(reasons["b/t"], "Layer4 timeout");
    }
}

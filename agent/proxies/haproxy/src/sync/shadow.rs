//! Compares the results of HAProxy's own checks with the table, and changes nothing.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::mpsc::Receiver;
use std::time::Instant;

use serde::Serialize;
use watchfire_table::arbiter::Found;
use watchfire_table::link::Link;
use watchfire_table::{AddressMatch, Entry, Flags, Reader, TableVerdict, monotonic_ns};

use super::error::{Error, SocketError};
use super::limits::RELOAD_POLL_INTERVAL;
use super::log::Problem;
use super::options::Options;
use super::servers::{self, Health, Server};
use super::socket::{Process, Session};
use super::statistics::{self, Keywords};
use super::target::Exception;
use super::trial::TrialReporter;
use super::{load, watchdog};

/// The result of comparing HAProxy's health check results with Watchfire's verdicts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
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
    /// The servers that match an origin by name, but would be left to HAProxy.
    pub left_to_haproxy: Vec<LeftServer>,
}

/// A server to which only overrides would apply, or no verdict at all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LeftServer {
    /// The server, as `backend/server`.
    pub server: String,
    /// The cause: `other_address`, `unknown_address`, `observe` or `uncontrollable`.
    pub cause: &'static str,
    /// The text that completes "servers that".
    #[serde(skip)]
    pub description: &'static str,
}

/// A server that HAProxy considers usable and Watchfire does not, or vice versa.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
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
    compare_supervised(options, None, &|| {})
}

fn compare_supervised(
    options: &Options,
    trial: Option<&mut TrialReporter>,
    feed_watchdog: &dyn Fn(),
) -> Result<Report, Error> {
    let table = Reader::open(&options.table)?;
    compare_with(options, &table, trial, feed_watchdog).map_err(|cause| options.socket_error(cause))
}

/// Repeats the comparison at the reconciliation interval, until `stop` receives a message or is
/// disconnected. Calls `print` with the first report and with each changed one. Failures are
/// logged. Calls `feed_watchdog` like [`run`](super::run).
///
/// # Errors
/// Returns the first error of `print`.
pub fn shadow<E>(
    options: &Options,
    stop: &Receiver<()>,
    feed_watchdog: &dyn Fn(),
    mut print: impl FnMut(&Report) -> Result<(), E>,
) -> Result<(), E> {
    let feed_watchdog = &watchdog::throttle(feed_watchdog);
    let mut last: Option<Report> = None;
    let mut problem = Problem::default();
    let mut trial = TrialReporter::new(options);
    let mut process = None;
    loop {
        match compare_supervised(options, Some(&mut trial), feed_watchdog) {
            Ok(report) => {
                if problem.clear() || last.as_ref() != Some(&report) {
                    print(&report)?;
                }
                last = Some(report);
            }
            Err(error) => {
                trial.counts = Err(error.to_string());
                problem.report(error);
            }
        }
        let interval = options.reconcile_interval_for(last.as_ref().map_or(0, |it| it.servers));
        let next_comparison = Instant::now() + interval;
        while Instant::now() < next_comparison {
            // The comparison logs any problem with the socket.
            let _ = report_load(options, &mut trial.link, &mut process, feed_watchdog);
            trial.send_heartbeat_if_due();
            if !watchdog::pause(RELOAD_POLL_INTERVAL, stop, feed_watchdog) {
                return Ok(());
            }
        }
    }
}

/// Reports HAProxy's load like the real sync process, unless `process` is still running.
fn report_load(
    options: &Options,
    link: &mut Link,
    process: &mut Option<Process>,
    feed_watchdog: &dyn Fn(),
) -> Result<(), SocketError> {
    let has_update = link.poll(monotonic_ns());
    if *process != Some(Process::query_at(&options.socket, feed_watchdog)?) {
        let mut session = Session::open(&options.socket, feed_watchdog)?;
        load::report(link, &mut session)?;
        *process = Some(session.process);
    } else if has_update {
        load::verify_variables(link, &mut Session::open(&options.socket, feed_watchdog)?)?;
    }
    Ok(())
}

fn compare_with(
    options: &Options,
    table: &Reader,
    trial: Option<&mut TrialReporter>,
    feed_watchdog: &dyn Fn(),
) -> Result<Report, SocketError> {
    // This request recognizes the master socket, on which a session would only time out.
    Process::query_at(&options.socket, feed_watchdog)?;
    let mut session = Session::open(&options.socket, feed_watchdog)?;
    let servers = servers::parse(&session.query(servers::COMMAND)?)?;
    let response = session.query(statistics::OF_SERVERS)?;
    let keywords = statistics::parse_keywords(&response)?;
    let now_ns = monotonic_ns();
    let mut report = build_report(&servers, &keywords, |server| {
        let found = options.find_origin(table, server, now_ns)?;
        let name = String::from_utf8_lossy(found.origin.as_bytes()).into_owned();
        Some((name, Found::new(&found, None)))
    });
    report.fresh = table.freshness(now_ns).fresh;
    let mut reasons = HashMap::new();
    if !report.disagreements.is_empty() {
        reasons = parse_reasons(&response)?;
        for it in &mut report.disagreements {
            it.haproxy_reason = reasons.get(&it.server).cloned().unwrap_or_default();
        }
    }
    if let Some(trial) = trial {
        trial.record(options, table, &servers, &reasons);
    }
    Ok(report)
}

/// Compares the health of `servers` with their origins' verdicts, and leaves each `haproxy_reason`
/// for the caller to fill in. `find` returns the origin that a server matches.
fn build_report(
    servers: &[Server],
    keywords: &HashMap<String, Keywords>,
    find: impl Fn(&Server) -> Option<(String, Found)>,
) -> Report {
    let (mut report, unaddressable) = (Report::default(), servers::unaddressable_ids(servers));
    for server in servers.iter().filter(|server| !server.is_empty_slot()) {
        report.servers += 1;
        let Some((origin, found)) = find(server) else {
            report.unmatched.push(server.id.clone());
            continue;
        };
        let keywords = keywords.get(&server.id).copied().unwrap_or_default();
        let exception = match unaddressable.contains(server.id.as_str()) {
            true => Some(Exception::Uncontrollable),
            false => Exception::of(server, keywords, found.address),
        };
        if let Some(exception) = exception {
            let (cause, description) = exception.key_and_description();
            let server = server.id.clone();
            (report.left_to_haproxy).push(LeftServer {
                server,
                cause,
                description,
            });
        }
        let is_checked = found.address != AddressMatch::Other && server.has_own_result();
        let entry = found.lookup.entry().filter(|_| is_checked);
        let Some(entry) = entry.filter(|it| it.verdict != TableVerdict::Unknown) else {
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

/// Returns the result of the last check of each server in the `response` to `show stat`, keyed by
/// `backend/server`.
fn parse_reasons(response: &str) -> Result<HashMap<String, String>, SocketError> {
    let columns = ["pxname", "svname", "check_desc", "check_code", "last_chk"];
    let rows = statistics::parse(statistics::OF_SERVERS, response, columns)?;
    let reason_of = |[backend, server, description, code, detail]: [Cow<'_, str>; 5]| {
        let mut reason = description.into_owned();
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

#[cfg(test)]
mod tests {
    use watchfire_table::{Freshness, Lookup};

    use super::*;

    #[test]
    fn only_servers_with_two_results_are_compared() {
        let servers = servers::tests::from_rows(&[
            "differs down 192.0.2.1 2 0 1 15 6 0 80",
            "differs up 192.0.2.1 0 0 1 8 6 0 80",
            "agrees up 192.0.2.1 2 0 1 15 6 0 80",
            "agrees unknown 192.0.2.1 0 0 1 8 6 0 80",
            "no-check down 192.0.2.1 2 0 1 1 0 0 80",
            "not-checked-yet down 192.0.2.1 2 0 1 1 6 0 80",
            "maintenance up 192.0.2.1 0 1 1 15 14 0 80",
            "b unmatched 192.0.2.1 2 0 1 15 6 0 80",
            "b slot - 0 32 1 1 14 0 80",
            "twice unknown 192.0.2.1 2 0 1 15 6 0 80",
            "twice unknown 192.0.2.1 2 0 1 15 6 0 80",
        ]);
        let report = build_report(&servers, &HashMap::new(), |server| {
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
            let lookup = Lookup::Found { entry, freshness };
            Some((server.id.clone(), Found::from_lookup(lookup)))
        });
        let listed: Vec<_> = report.disagreements.iter().map(|it| &it.server).collect();
        assert_eq!(listed, ["differs/down", "differs/up"]);
        assert_eq!((report.servers, report.compared), (10, 3));
        let left = report
            .left_to_haproxy
            .iter()
            .map(|it| (&*it.server, it.cause));
        assert_eq!(
            Vec::from_iter(left),
            [("twice/unknown", "uncontrollable"); 2]
        );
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

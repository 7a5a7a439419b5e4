//! Reports the comparisons of a dry run to the agent, which keeps their totals.

use std::collections::HashMap;

use watchfire_table::arbiter::{Candidate, Found};
use watchfire_table::link::Link;
use watchfire_table::trial::Trial;
use watchfire_table::{AddressMatch, LazyReader, Reader, ServerMatch, monotonic_ns};

use super::limits::{HEARTBEAT_INTERVAL, REPORTED_DISPUTES};
use super::load;
use super::options::Options;
use super::servers::{Health, Server};

pub(super) struct TrialReporter {
    pub(super) link: Link,
    trial: Trial,
    name: String,
    table: LazyReader,
    /// The numbers of all servers and of the matched ones, or the error of the last comparison.
    pub(super) counts: Result<(usize, usize), String>,
    next_heartbeat_ns: u64,
}

impl TrialReporter {
    pub(super) fn new(options: &Options) -> Self {
        let name = format!("the dry run for {}", options.socket.display());
        let socket = options.socket.to_string_lossy();
        let mut link = Link::new(&options.table, "haproxy", &name, &socket);
        let trial = Trial::new(monotonic_ns());
        trial.report(&mut link);
        Self {
            link,
            trial,
            name,
            table: LazyReader::new(&options.table),
            counts: Ok((0, 0)),
            next_heartbeat_ns: 0,
        }
    }

    pub(super) fn send_heartbeat_if_due(&mut self) {
        let now_ns = monotonic_ns();
        if now_ns < self.next_heartbeat_ns {
            return;
        }
        self.next_heartbeat_ns = now_ns + HEARTBEAT_INTERVAL.as_nanos() as u64;
        match &self.counts {
            Ok((servers, matched)) => self
                .table
                .send_heartbeat(&self.name, *servers, *matched, now_ns),
            Err(problem) => self.table.send_problem(&self.name, problem),
        }
    }

    /// Compares `servers` with `table`. `reasons` has the results of HAProxy's checks that differ.
    pub(super) fn record(
        &mut self,
        options: &Options,
        table: &Reader,
        servers: &[Server],
        reasons: &HashMap<String, String>,
    ) {
        let now_ns = monotonic_ns();
        let mut disagreements = Vec::new();
        let mut counts = (0, 0);
        for server in servers.iter().filter(|server| !server.is_empty_slot()) {
            let found = options
                .find_origin(table, server, now_ns)
                .filter(|found| found.address != AddressMatch::Other);
            counts.0 += 1;
            counts.1 += usize::from(found.is_some());
            let results = found.as_ref().and_then(|found| compare(server, found));
            let check = found
                .as_ref()
                .and_then(|found| self.link.converted_check(found.origin.as_bytes()));
            let (id, now_ms) = (server.id.as_bytes(), now_ns / 1_000_000);
            let disagrees = self.trial.compare(id, results, check, now_ms);
            let is_avoided = found.as_ref().is_some_and(|found| found.is_avoided);
            self.trial
                .compare_avoidance(id, is_avoided, results, now_ms);
            if disagrees && let Some(found) = &found {
                let reason = reasons.get(&server.id).map(String::as_str);
                let reason = reason.unwrap_or(server.health.as_str());
                let own = match server.health {
                    Health::Down => format!("fails ({reason})"),
                    _ => format!("passes ({reason})"),
                };
                disagreements.extend(load::describe_dispute(server, found, own));
            }
        }
        self.counts = Ok(counts);
        self.trial
            .retain(servers.iter().map(|server| server.id.as_bytes()));
        self.trial.report(&mut self.link);
        self.link
            .report_disputes(disagreements.into_iter().take(REPORTED_DISPUTES));
        load::announce(&mut self.link, servers);
        load::report_probes(&mut self.link, options, table, servers);
    }
}

/// Returns whether `server` is up for Watchfire and for HAProxy, if probes have decided both.
fn compare(server: &Server, found: &ServerMatch) -> Option<(bool, bool)> {
    let verdict = Candidate::classify(&[], Some(&Found::new(found, None)), true).verdict?;
    let is_checked = server.has_own_result();
    is_checked.then_some((verdict, server.health != Health::Down))
}

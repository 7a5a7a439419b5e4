//! The driver's exchange with the agent, and the results of HAProxy's checks that it depends on.

use std::collections::HashSet;

use watchfire_table::monotonic_ns;

use super::Driver;
use crate::sync::error::SocketError;
use crate::sync::heartbeat::Heartbeat;
use crate::sync::limits::{HEARTBEAT_INTERVAL, PIPELINED_COMMANDS, REPORTED_DISPUTES};
use crate::sync::{load, servers};

impl Driver<'_> {
    pub(super) fn send_heartbeat_if_due(&mut self) {
        if !self.only_restores && self.timers.heartbeat.restart_if_due(HEARTBEAT_INTERVAL) {
            self.send_heartbeat(false);
        }
    }

    pub(super) fn send_heartbeat(&self, has_stopped: bool) {
        let problem = match (self.socket_problem.message(), self.table.opened()) {
            (Some(problem), _) => Some(problem.clone()),
            (None, None) => self.table_problem.message().cloned(),
            (None, Some(_)) => self.planner.find_ineffective_command().map(|command| {
                format!(
                    "HAProxy accepts `{command}`, but the command has no lasting effect; stop any \
                     other program that changes the server, or reload HAProxy"
                )
            }),
        };
        let heartbeat = Heartbeat {
            socket: self.options.socket.display().to_string(),
            has_stopped,
            problem,
            haproxy_start_ms: self.haproxy_start_ms,
        };
        heartbeat.send(&self.options.table);
        if !has_stopped && self.is_current {
            let (servers, matched) = self.planner.count_matches();
            let name = load::integration_name(self.options);
            (self.table).send_heartbeat(&name, servers, matched, monotonic_ns());
        }
    }

    pub(super) fn poll_link(&mut self) {
        if self.link.poll(monotonic_ns()) {
            self.has_agent_update = true;
            self.planner.authority.arbiter.restore(&mut self.link);
        }
    }

    /// Sends the planner's new requests to test a connection to the agent. This process has no network.
    pub(super) fn request_connection_tests(&mut self) {
        let servers = self.planner.take_connection_tests();
        let Some(table) = self.table.opened().filter(|_| !servers.is_empty()) else {
            return;
        };
        for server in servers {
            if let Some(found) = self.options.find_origin(table, server, monotonic_ns()) {
                let origin = String::from_utf8_lossy(found.origin.as_bytes());
                self.link.test_connection(&origin, self.loads);
            }
        }
        self.poll_link();
    }

    /// Returns whether the agent's checks may have changed, after verifying their assumptions.
    pub(super) fn take_agent_update(&mut self) -> Result<bool, SocketError> {
        if self.has_agent_update && self.link.assumed_variables().next().is_some() {
            let mut session = self.open_session()?;
            load::verify_variables(&mut self.link, &mut session)?;
        }
        Ok(std::mem::take(&mut self.has_agent_update))
    }

    /// Reads the servers of the backends for which a decision is due, and returns those backends.
    pub(super) fn read_due_backends(&mut self) -> Result<HashSet<usize>, SocketError> {
        let due = self.planner.due_backends();
        for chunk in due.chunks(PIPELINED_COMMANDS) {
            let mut session = self.open_session()?;
            let commands = chunk
                .iter()
                .map(|(_, name)| format!("{} {name}", servers::COMMAND));
            for ((backend, _), response) in chunk
                .iter()
                .zip(session.execute(&Vec::from_iter(commands))?)
            {
                self.is_current &= self.process == Some(session.process)
                    && servers::parse(&response).is_ok_and(|servers| {
                        load::announce_backend(&mut self.link, &servers);
                        self.tracker.watch(
                            *backend,
                            servers.iter().map(|server| self.options.describe(server)),
                        );
                        self.planner.update_backend(*backend, servers)
                    });
            }
        }
        Ok(due.into_iter().map(|(backend, _)| backend).collect())
    }

    /// Reports the disputes and the probes to the agent, and lets it persist the agreements.
    pub(super) fn report_to_agent(&mut self) {
        let disputes = self.planner.disputed_servers().filter_map(|server| {
            let found = self
                .options
                .find_origin(self.table.opened()?, server, monotonic_ns())?;
            let entry = found.lookup.entry()?;
            let own = match server.last_probe.result() {
                Some((true, name)) => format!("passes ({name})"),
                Some((false, name)) => format!("fails ({name})"),
                None => "has no result since the reload".to_owned(),
            };
            let origin = String::from_utf8_lossy(found.origin.as_bytes()).into_owned();
            Some([
                server.id.clone(),
                origin,
                own,
                format!("{} ({})", entry.verdict, entry.reason.words()),
            ])
        });
        self.link.report_disputes(disputes.take(REPORTED_DISPUTES));
        if let Some(table) = self.table.opened() {
            load::report_probes(&mut self.link, self.options, table, self.planner.servers());
        }
        self.planner.authority.arbiter.save(&mut self.link);
    }
}

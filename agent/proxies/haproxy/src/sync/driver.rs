//! The loop that polls the table and HAProxy, and sends the planner's commands.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tracing::{info, warn};
use watchfire_table::{Reader, WhenStale, monotonic_ns};

use super::error::{Error, SocketError, excerpt};
use super::limits::{
    PIPELINED_COMMANDS, RELOAD_POLL_INTERVAL, REPORT_INTERVAL, SOCKET_TIMEOUT, TABLE_POLL_INTERVAL,
    TABLE_RETRY_INTERVAL,
};
use super::log::{self, Names, Problem};
use super::options::Options;
use super::plan::{Action, Command, Outcome, Planner};
use super::servers::{self, Health};
use super::socket::{Process, Session};
use super::state_file;

/// Applies the table to HAProxy until `stop` receives a message or is disconnected, and then undoes
/// all changes. While it runs, failures are logged and retried.
///
/// # Errors
/// Fails if the state file is unusable at the start, or if the changes cannot be undone.
pub fn run(options: &Options, stop: &Receiver<()>) -> Result<(), Error> {
    let mut driver = Driver::new(options)?;
    loop {
        driver.poll_table();
        if let Err(cause) = driver.synchronize() {
            // HAProxy may have executed any part of the last request.
            driver.is_current = false;
            driver.socket_problem.report(options.socket_error(cause));
        }
        if stop.recv_timeout(TABLE_POLL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return driver
                .restore_servers()
                .map_err(|it| options.socket_error(it));
        }
    }
}

/// The timer of a periodic task. It is due immediately after it is created.
#[derive(Default)]
struct Timer(Option<Instant>);

impl Timer {
    /// Returns `true` and restarts the timer if `interval` has elapsed.
    fn restart_if_due(&mut self, interval: Duration) -> bool {
        let is_due = self.0.is_none_or(|last| last.elapsed() >= interval);
        if is_due {
            self.0 = Some(Instant::now());
        }
        is_due
    }
}

#[derive(Default)]
struct Timers {
    open_table: Timer,
    poll_process: Timer,
    reconcile: Timer,
    report: Timer,
}

#[derive(Default)]
struct Reported {
    unmatched: Names,
    skipped: Names,
    in_panic: Names,
    unused_origins: Names,
}

struct Driver<'a> {
    options: &'a Options,
    planner: Planner,
    table: Option<Reader>,
    /// The table's `Reader::version` when commands were last planned, or 0 if no table was open.
    version: u64,
    /// The HAProxy process from which the planner's server states were read.
    process: Option<Process>,
    /// Whether the planner's state is valid for the HAProxy process that currently accepts
    /// connections.
    is_current: bool,
    /// Whether the lists of problematic servers have been logged since commands were last planned.
    is_reported: bool,
    timers: Timers,
    reported: Reported,
    socket_problem: Problem,
    table_problem: Problem,
    command_problem: Problem,
    state_file_problem: Problem,
}

impl<'a> Driver<'a> {
    fn new(options: &'a Options) -> Result<Self, Error> {
        let mut planner = Planner::default();
        if let Some(path) = &options.state_file {
            planner = Planner::new(state_file::read(path)?);
            state_file::write(path, &planner.claimed_server_ids())?;
        }
        Ok(Self {
            options,
            planner,
            table: None,
            version: 0,
            process: None,
            is_current: false,
            is_reported: false,
            timers: Timers::default(),
            reported: Reported::default(),
            socket_problem: Problem::default(),
            table_problem: Problem::default(),
            command_problem: Problem::default(),
            state_file_problem: Problem::default(),
        })
    }

    /// Opens the table if necessary, and logs when it becomes stale or usable.
    fn poll_table(&mut self) {
        if !self.timers.open_table.restart_if_due(TABLE_RETRY_INTERVAL) {
            return;
        }
        let path = &self.options.table;
        if self.table.is_none() {
            self.table = Reader::open(path)
                .inspect_err(|error| {
                    let message = format!("all servers are left to HAProxy: {error}");
                    self.table_problem.report(message);
                })
                .ok();
        }
        let Some(table) = &self.table else { return };
        if !table.freshness(monotonic_ns()).fresh {
            let effect = match self.options.rule.when_stale {
                WhenStale::Static => "servers that are out stay out",
                WhenStale::Open => "only overrides apply",
            };
            self.table_problem.report(format_args!(
                "the table {} is stale, so {effect} and HAProxy's own checks resume for the other \
                 servers; check that the agent is running",
                path.display()
            ));
        } else if self.table_problem.clear() {
            info!("the table {} is fresh", path.display());
        }
    }

    fn synchronize(&mut self) -> Result<(), SocketError> {
        let polls_process = self
            .timers
            .poll_process
            .restart_if_due(RELOAD_POLL_INTERVAL);
        if polls_process && self.process != Some(Process::query_at(&self.options.socket)?) {
            self.is_current = false;
        }
        // After a failure, HAProxy is contacted again only at the next poll.
        if !self.is_current && !polls_process {
            return Ok(());
        }
        let interval = (self.options).reconcile_interval_for(self.planner.server_count());
        let reconciles = self.timers.reconcile.restart_if_due(interval) || !self.is_current;
        if reconciles {
            self.read_servers()?;
        }
        let now_ns = monotonic_ns();
        let version = self.table.as_ref().map_or(0, |it| it.version(now_ns));
        if reconciles || version != self.version {
            self.version = version;
            self.is_reported = false;
            let (options, table) = (self.options, self.table.as_ref());
            let commands = self.planner.plan(&options.rule, |server| {
                Some(options.find_origin(table?, server, now_ns)?.1)
            });
            self.send_commands(&commands)?;
            if self.socket_problem.clear() {
                info!("HAProxy responds again");
            }
        }
        if !self.is_reported && self.timers.report.restart_if_due(REPORT_INTERVAL) {
            self.is_reported = true;
            self.log_server_lists();
        }
        Ok(())
    }

    fn read_servers(&mut self) -> Result<(), SocketError> {
        let mut session = Session::open(&self.options.socket)?;
        if session.level != "admin" {
            return Err(SocketError::NotAdmin(excerpt(&session.level)));
        }
        let servers = servers::parse(&session.query(servers::COMMAND)?)?;
        let is_new_process = self.process.replace(session.process) != Some(session.process);
        if is_new_process {
            let (pid, count) = (session.process.pid, servers.len());
            info!("synchronizing {count} servers of HAProxy process {pid}");
        }
        self.planner.load(servers, is_new_process);
        self.is_current = true;
        Ok(())
    }

    /// Sends `commands`, unless HAProxy has reloaded since they were planned.
    fn send_commands(&mut self, commands: &[Command]) -> Result<(), SocketError> {
        // The list of changed servers is saved first, so that a crash cannot leave an unrecorded
        // change.
        self.save_claims();
        if commands.is_empty() {
            return Ok(());
        }
        let mut session = Session::open(&self.options.socket)?;
        if self.process != Some(session.process) {
            self.is_current = false;
            return Ok(());
        }
        let mut changes = Vec::new();
        let mut rejection = None;
        let result = commands.chunks(PIPELINED_COMMANDS).try_for_each(|chunk| {
            let lines: Vec<_> = chunk
                .iter()
                .map(|it| self.planner.command_line(*it))
                .collect();
            let responses = session.execute(&lines)?;
            for ((command, line), response) in chunk.iter().zip(lines).zip(responses) {
                match self.planner.record_response(*command, &response) {
                    Outcome::Changed => changes.push(*command),
                    Outcome::Unchanged => {}
                    Outcome::Rejected => _ = rejection.get_or_insert((line, response)),
                }
            }
            Ok(())
        });
        self.log_changes(&changes);
        match rejection {
            Some((line, response)) => self.command_problem.report(format_args!(
                "HAProxy rejected `{line}`: {:?}; retrying at the next reconciliation",
                excerpt(&response)
            )),
            None => _ = self.command_problem.clear(),
        }
        result
    }

    fn log_changes(&self, changes: &[Command]) {
        for (action, description) in [
            (Action::DisableCheck, "disabled HAProxy's own check"),
            (Action::SetHealth(Health::Up), "marked up"),
            (Action::SetHealth(Health::Stopping), "marked stopping"),
            (Action::SetHealth(Health::Down), "marked down"),
            (Action::EnableCheck, "enabled HAProxy's own check"),
        ] {
            let commands = changes.iter().filter(|command| command.action == action);
            let ids: Vec<_> = commands
                .map(|command| self.planner.server_id(*command))
                .collect();
            if !ids.is_empty() {
                info!(
                    "{description} ({}): {}",
                    ids.len(),
                    log::format_name_list(&ids)
                );
            }
        }
    }

    /// Writes the list of servers that Watchfire has changed to the state file. A write failure
    /// does not stop the synchronization, because routing around a dead origin matters more than
    /// being able to undo the changes after a crash.
    fn save_claims(&mut self) {
        let Some(path) = &self.options.state_file else {
            return;
        };
        if self.planner.take_claims_changed() || self.state_file_problem.is_active() {
            match state_file::write(path, &self.planner.claimed_server_ids()) {
                Ok(()) => _ = self.state_file_problem.clear(),
                Err(error) => self.state_file_problem.report(error),
            }
        }
    }

    fn log_server_lists(&mut self) {
        let (planner, reported) = (&self.planner, &mut self.reported);
        let ids = self.options.origins.keys().map(String::as_str);
        let unused = planner.filter_unknown_ids(ids);
        (reported.unused_origins).report("servers in --origin that HAProxy does not have", &unused);
        if self.table.is_none() {
            return;
        }
        (reported.unmatched).report(
            "servers that match no origin",
            &planner.unmatched_server_ids(),
        );
        (reported.in_panic).report("backends in panic mode", &planner.backends_in_panic());
        reported.skipped.report(
            "servers that are left to HAProxy because of `track`, `agent-check`, or a duplicate or \
             invalid name",
            &planner.skipped_server_ids(),
        );
    }

    /// Undoes all changes that Watchfire has made to HAProxy's servers.
    fn restore_servers(&mut self) -> Result<(), SocketError> {
        let deadline = Instant::now() + SOCKET_TIMEOUT;
        while !self.planner.claimed_server_ids().is_empty() {
            match self.read_servers() {
                // The changes ended with the HAProxy process.
                Err(SocketError::NotListening) => return Ok(()),
                result => result?,
            }
            // A server is removed from the state file in the first round that finds nothing to undo
            // for it.
            let commands = self.planner.plan(&self.options.rule, |_| None);
            self.send_commands(&commands)?;
            if commands.is_empty() {
                break;
            }
            if Instant::now() > deadline {
                let ids = log::format_name_list(&self.planner.claimed_server_ids());
                warn!("failed to verify that these servers were restored; reload HAProxy: {ids}");
                return Err(SocketError::Timeout);
            }
            std::thread::sleep(TABLE_POLL_INTERVAL);
        }
        Ok(())
    }
}

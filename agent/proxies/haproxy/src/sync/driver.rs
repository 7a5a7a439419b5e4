//! The loop that polls the table and HAProxy, and sends the planner's commands.

use std::collections::{HashMap, HashSet};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use tracing::{info, warn};
use watchfire_table::arbiter::{Arbiter, Found};
use watchfire_table::link::Link;
use watchfire_table::{
    AddressMatch, Changes, ExtensionState, LazyReader, PoolRule, ReportError, Reporter,
    ReturnReason, StalePolicy, Tracker, monotonic_ns,
};

use super::error::{Error, SocketError, excerpt};
use super::heartbeat::Heartbeat;
use super::init_state;
use super::limits::{
    COUNTER_POLL_INTERVAL, HEARTBEAT_INTERVAL, PIPELINED_COMMANDS, RELOAD_POLL_INTERVAL,
    REPORT_INTERVAL, REPORTED_DISPUTES, SOCKET_TIMEOUT, TABLE_POLL_INTERVAL, TABLE_RETRY_INTERVAL,
};
use super::log::{self, Names, Problem};
use super::options::Options;
use super::plan::{Action, Command, Outcome, Planner};
use super::reports::{Counters, Failure};
use super::servers::{self, Health, Server};
use super::socket::{Process, Session};
use super::target::Exception;
use super::{load, state_file, statistics, watchdog};

/// Applies the table to HAProxy until `stop` receives a message or is disconnected, and then undoes
/// all changes. While it runs, failures are logged and retried.
///
/// Calls `feed_watchdog` as long as it makes progress. Two calls are at most [`SOCKET_TIMEOUT`] plus
/// `HEARTBEAT_INTERVAL` apart.
///
/// # Errors
/// Fails if the state file is unusable at the start, or if the changes cannot be undone.
pub fn run(options: &Options, stop: &Receiver<()>, feed_watchdog: &dyn Fn()) -> Result<(), Error> {
    let feed_watchdog = &watchdog::throttle(feed_watchdog);
    let mut driver = Driver::new(options, feed_watchdog)?;
    loop {
        driver.poll_link();
        driver.poll_table();
        if let Err(cause) = driver.synchronize() {
            driver.handle_failure(cause);
        }
        driver.send_heartbeat_if_due();
        if !watchdog::pause(TABLE_POLL_INTERVAL, stop, feed_watchdog) {
            (driver.restore_servers()).map_err(|it| options.socket_error(it))?;
            driver.send_heartbeat(true);
            return Ok(());
        }
    }
}

/// Hands the servers that an earlier process has changed back to HAProxy. Without a state file,
/// every disabled check is enabled, and every server without a check is marked up.
///
/// # Errors
/// Fails if the state file is unusable, or if the changes cannot be undone.
pub fn restore(options: &Options) -> Result<(), Error> {
    if (options.state_file.as_deref()).is_some_and(state_file::take_handover_marker) {
        return Ok(());
    }
    let mut driver = Driver::new(options, &|| {})?;
    driver.only_restores = true;
    driver.claims_all = options.state_file.is_none();
    (driver.restore_servers()).map_err(|it| options.socket_error(it))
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
    heartbeat: Timer,
    poll_counters: Timer,
    read_totals: Timer,
    watch: Timer,
    read_queued: Timer,
}

/// The lists of names that were last logged.
#[derive(Default)]
struct Reported {
    exceptions: [Names; Exception::ALL.len()],
    disputed: Names,
    in_panic: Names,
    unused_origins: Names,
    unused_thresholds: Names,
}

struct Driver<'a> {
    options: &'a Options,
    /// Reports progress to the service manager.
    feed_watchdog: &'a dyn Fn(),
    only_restores: bool,
    planner: Planner,
    table: LazyReader,
    link: Link,
    /// Whether `link` has changed since commands were last planned.
    has_agent_update: bool,
    /// Finds the backends that the table's writes affect, by their index in the planner.
    tracker: Tracker,
    /// Whether HAProxy has rejected a command since commands were last planned.
    has_rejection: bool,
    /// The HAProxy process from which the planner's server states were read.
    process: Option<Process>,
    /// The number of HAProxy processes so far. In a container, their IDs can repeat.
    loads: u64,
    /// The start time of `process`, in Unix milliseconds.
    haproxy_start_ms: Option<u64>,
    /// Whether the planner's state is valid for the HAProxy process that currently accepts
    /// connections.
    is_current: bool,
    /// Whether the lists of problematic servers have been logged since commands were last planned.
    is_reported: bool,
    /// Whether all changes that a new HAProxy process shows are attributed to Watchfire.
    claims_all: bool,
    /// Whether HAProxy has reloaded since the keywords of its servers were read.
    has_outdated_keywords: bool,
    /// The number of failed tries of each backend when the table became stale.
    failures_before: HashMap<String, u64>,
    /// The backends in which a request has failed since the table became stale.
    failing_backends: HashSet<String>,
    reporter: Option<Reporter>,
    counters: Counters,
    reports_problem: Problem,
    timers: Timers,
    reported: Reported,
    socket_problem: Problem,
    table_problem: Problem,
    extension_problem: Problem,
    /// The last logged response with which HAProxy rejected a command.
    last_rejection: Option<String>,
    state_file_problem: Problem,
}

impl<'a> Driver<'a> {
    fn new(options: &'a Options, feed_watchdog: &'a dyn Fn()) -> Result<Self, Error> {
        let mut planner = Planner::default();
        if let Some(path) = &options.state_file {
            planner = Planner::new(state_file::read(path)?);
            state_file::write(path, &planner.claimed_server_ids())?;
        }
        planner.authority.arbiter = Arbiter::new(monotonic_ns());
        Ok(Self {
            link: load::create_link(options),
            has_agent_update: false,
            options,
            feed_watchdog,
            only_restores: false,
            planner,
            table: LazyReader::new(&options.table),
            tracker: Tracker::default(),
            has_rejection: false,
            process: None,
            loads: 0,
            haproxy_start_ms: None,
            is_current: false,
            is_reported: false,
            claims_all: false,
            has_outdated_keywords: false,
            failures_before: HashMap::new(),
            failing_backends: HashSet::new(),
            reporter: None,
            counters: Counters::default(),
            reports_problem: Problem::default(),
            timers: Timers::default(),
            reported: Reported::default(),
            socket_problem: Problem::default(),
            table_problem: Problem::default(),
            extension_problem: Problem::default(),
            last_rejection: None,
            state_file_problem: Problem::default(),
        })
    }

    /// Opens the table if necessary, and logs when it becomes stale or usable.
    fn poll_table(&mut self) {
        if !self.timers.open_table.restart_if_due(TABLE_RETRY_INTERVAL) {
            return;
        }
        let path = &self.options.table;
        let table = self.table.table(monotonic_ns());
        self.claims_all = table.is_none();
        if let Some(error) = self.table.error() {
            (self.table_problem).report(format_args!("all servers are left to HAProxy: {error}"));
        }
        let Some(table) = table else { return };
        match table.extension_state() {
            ExtensionState::Damaged => self.extension_problem.report(format_args!(
                "the extension of the table {} is damaged, so servers match origins by name \
                 alone; restart the agent",
                path.display()
            )),
            _ => _ = self.extension_problem.clear(),
        }
        if !table.freshness(monotonic_ns()).fresh {
            let effect = match self.options.rule.when_stale {
                StalePolicy::Static => "only the checks of the servers that are in use resume",
                StalePolicy::Open => "only overrides apply",
                _ => "HAProxy's own checks resume",
            };
            self.table_problem.report(format_args!(
                "the table {} is stale, so {effect}; check that the agent is running",
                path.display()
            ));
        } else if self.table_problem.clear() {
            info!("the table {} is fresh", path.display());
        }
    }

    fn open_session(&mut self) -> Result<Session<'a>, SocketError> {
        self.send_heartbeat_if_due();
        Session::open(&self.options.socket, self.feed_watchdog)
    }

    fn handle_failure(&mut self, cause: SocketError) {
        // HAProxy may have executed any part of the last request.
        self.is_current = false;
        // Without a readable state, the servers are handed back according to the last known one.
        if matches!(
            cause,
            SocketError::Unexpected { .. } | SocketError::TooLarge
        ) {
            let commands = self.planner.plan(|_| PoolRule::default(), |_| None);
            // A failure is retried after the next unexpected response.
            let _ = self.send_commands(&commands);
        }
        self.socket_problem.report(self.options.socket_error(cause));
    }

    fn synchronize(&mut self) -> Result<(), SocketError> {
        self.planner.authority.now_ms = monotonic_ns() / 1_000_000;
        let polls_process = self
            .timers
            .poll_process
            .restart_if_due(RELOAD_POLL_INTERVAL);
        if polls_process
            && self.process != Some(Process::query_at(&self.options.socket, self.feed_watchdog)?)
        {
            self.is_current = false;
        }
        // After a failure, HAProxy is contacted again only at the next poll.
        if !self.is_current && !polls_process {
            return Ok(());
        }
        let interval = (self.options).reconcile_interval_for(self.planner.servers().len());
        let reconciles = self.timers.reconcile.restart_if_due(interval) || !self.is_current;
        if reconciles {
            let backends_before = self.planner.backends().count();
            self.read_servers()?;
            let backends = self.planner.backends();
            let removed = backends_before.saturating_sub(self.planner.backends().count());
            for (index, servers) in backends.chain(vec![&[][..]; removed]).enumerate() {
                (self.tracker).watch(index, servers.iter().map(|it| self.options.describe(it)));
            }
        }
        let has_new_failures = self.poll_failures()?;
        let has_agent_update = self.take_agent_update()?;
        let mut affected = self.read_due_backends()?;
        let now_ns = monotonic_ns();
        let try_state = |server: &Server| self.counters.try_state(&server.id, now_ns);
        affected.extend(self.planner.find_changed_strains(try_state));
        let poll = |table| {
            self.tracker
                .poll(table, now_ns, |it| _ = affected.insert(it))
        };
        let plans_all = self.table.opened().map(poll) == Some(Changes::All)
            || reconciles
            || has_new_failures
            || has_agent_update
            || self.has_rejection;
        if plans_all || !affected.is_empty() {
            self.has_rejection = false;
            self.apply_table(now_ns, |it| plans_all || affected.contains(&it))?;
            if reconciles && self.link.is_settled() && self.table.opened().is_some() {
                self.planner.authority.arbiter.forget_unused();
            }
            // After a reload, the verdicts come first, because `show stat` is slow.
            if self.has_outdated_keywords && self.is_current {
                let mut session = self.open_session()?;
                self.read_keywords(&mut session)?;
                self.apply_table(monotonic_ns(), |_| true)?;
            }
            if self.socket_problem.clear() {
                info!("HAProxy responds again");
            }
        }
        if !self.is_reported && self.timers.report.restart_if_due(REPORT_INTERVAL) {
            self.is_reported = true;
            self.log_server_lists();
            self.report_to_agent();
        }
        let failures = self.read_counters()?;
        self.send_reports(&failures);
        Ok(())
    }

    /// Reads the counters that are due, and returns the servers that show new failures.
    fn read_counters(&mut self) -> Result<Vec<Failure>, SocketError> {
        if self.table.opened().is_none() {
            return Ok(Vec::new());
        }
        if self.timers.watch.restart_if_due(COUNTER_POLL_INTERVAL) {
            self.counters.watch(self.planner.watched_ids());
        }
        let interval = self.counters.poll_interval(self.options.reports.is_some());
        let polls = self.timers.read_totals.restart_if_due(interval);
        let is_due = |pause| self.timers.read_queued.restart_if_due(pause);
        if !polls && !self.counters.queue_pause().is_some_and(is_due) {
            return Ok(Vec::new());
        }
        self.open_reporter();
        let mut session = Session::open(&self.options.socket, self.feed_watchdog)?;
        let mut execute = |commands: &[String]| session.execute(commands);
        match polls {
            true => self.counters.poll(monotonic_ns(), &mut execute),
            false => self.counters.read_queued(monotonic_ns(), &mut execute),
        }
    }

    fn open_reporter(&mut self) {
        let Some(path) = &self.options.reports else {
            return;
        };
        let opened = match (path.try_exists(), self.reporter.take()) {
            (Ok(false), _) => Err(ReportError::NoSocket),
            (_, reporter) => reporter.map_or_else(|| Reporter::open(path), Ok),
        };
        match opened {
            Ok(reporter) => self.reporter = Some(reporter),
            Err(error) => self
                .reports_problem
                .report(format_args!("{}: {error}", path.display())),
        }
    }

    fn send_reports(&mut self, failures: &[Failure]) {
        let (Some(path), Some(reporter), Some(table)) =
            (&self.options.reports, &self.reporter, self.table.opened())
        else {
            return;
        };
        let failures: HashMap<_, _> = (failures.iter().map(|it| (&it.id, it))).collect();
        let servers = self
            .planner
            .servers()
            .iter()
            .take_while(|_| !failures.is_empty());
        for (server, failure) in servers.filter_map(|it| Some((it, failures.get(&it.id)?))) {
            let found = self.options.find_origin(table, server, monotonic_ns());
            if let Some(found) = found.filter(|found| found.address != AddressMatch::Other)
                && let Err(error) =
                    reporter.report_finding(found.origin.as_bytes(), failure.finding)
            {
                self.reports_problem
                    .report(format_args!("{}: {error}", path.display()));
            }
        }
    }

    /// Applies the table to the backends whose index `includes` accepts.
    fn apply_table(
        &mut self,
        now_ns: u64,
        includes: impl Fn(usize) -> bool,
    ) -> Result<(), SocketError> {
        self.is_reported = false;
        let (options, table) = (self.options, self.table.opened());
        let rule_of = |backend: &str| {
            let mut rule = options.rule_of(backend);
            if self.failing_backends.contains(backend) {
                rule.when_stale = StalePolicy::Open;
            }
            rule
        };
        let find = |server: &Server| {
            let found = options.find_origin(table?, server, now_ns)?;
            let is_redirected = options.origins.contains_key(&server.id);
            let mut entry = Found::new(&found, (!is_redirected).then_some(&self.link));
            let origin = found.origin.as_bytes();
            entry.accepts_connection = self.link.accepts_connection(origin, self.loads);
            Some(entry)
        };
        let try_state = |server: &Server| self.counters.try_state(&server.id, now_ns);
        let commands = self
            .planner
            .plan_backends(includes, rule_of, find, try_state);
        self.request_connection_tests();
        self.send_commands(&commands)
    }

    /// While the table is stale, finds the backends whose requests fail although a Down verdict
    /// keeps one of their servers out. Returns `true` if there is a new one.
    fn poll_failures(&mut self) -> Result<bool, SocketError> {
        let table = self.table.opened();
        let freshness = table.map(|table| table.freshness(monotonic_ns()));
        if !self.options.rule.when_stale.awaits_failure(freshness) {
            self.failures_before.clear();
            self.failing_backends.clear();
            return Ok(false);
        }
        if !self
            .timers
            .poll_counters
            .restart_if_due(COUNTER_POLL_INTERVAL)
        {
            return Ok(false);
        }
        let backends = self.planner.backends_with_stale_downs();
        if backends.is_empty() {
            return Ok(false);
        }
        let mut session = Session::open(&self.options.socket, self.feed_watchdog)?;
        let response = session.query(statistics::OF_BACKENDS)?;
        let failures = statistics::parse_backend_failures(&response)?;
        let known = self.failing_backends.len();
        let before = std::mem::replace(&mut self.failures_before, failures);
        let is_failing = |backend: &&str| {
            let before = before.get(*backend);
            before.is_some() && before < self.failures_before.get(*backend)
        };
        let failing = backends.into_iter().filter(is_failing);
        self.failing_backends.extend(failing.map(str::to_owned));
        Ok(self.failing_backends.len() > known)
    }

    fn read_servers(&mut self) -> Result<(), SocketError> {
        let opened = Instant::now();
        let mut session = self.open_session()?;
        self.send_heartbeat_if_due();
        if session.level != "admin" {
            return Err(SocketError::NotAdmin(excerpt(&session.level)));
        }
        let servers = servers::parse(&session.query(servers::COMMAND)?)?;
        load::announce(&mut self.link, &servers);
        let is_new_process = self.process != Some(session.process);
        if is_new_process {
            let (pid, count) = (session.process.pid, servers.len());
            if !self.only_restores {
                self.haproxy_start_ms = load::report(&mut self.link, &mut session)?;
                self.poll_link();
            }
            self.process = Some(session.process);
            self.loads += 1;
            self.counters.restart();
            info!("synchronizing {count} servers of HAProxy process {pid}");
        }
        self.planner.load(servers, is_new_process);
        // Only a server state file makes a state older than its process. Both times are rounded.
        let uptime_s = session
            .uptime_s
            .map(|it| it + opened.elapsed().as_secs() + 1);
        let has_state_file = uptime_s.is_some_and(|it| self.planner.longest_unchanged_s() > it);
        if is_new_process && (self.claims_all || has_state_file) {
            // The state file lists the later changes of Watchfire, so the others are the operator's.
            let is_recorded = !self.claims_all && self.options.state_file.is_some();
            let age_s = session.uptime_s.filter(|_| is_recorded).unwrap_or(0);
            self.planner.claim_unchanged_for(age_s.saturating_sub(1));
        }
        self.has_outdated_keywords |= is_new_process;
        if self.planner.lacks_keywords() {
            self.read_keywords(&mut session)?;
        }
        self.is_current = true;
        Ok(())
    }

    fn read_keywords(&mut self, session: &mut Session<'_>) -> Result<(), SocketError> {
        self.send_heartbeat_if_due();
        let response = session.query(statistics::OF_SERVERS)?;
        self.planner
            .set_keywords(&statistics::parse_keywords(&response)?);
        self.has_outdated_keywords = false;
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
        let mut session = self.open_session()?;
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
            self.send_heartbeat_if_due();
            let enabling = chunk
                .iter()
                .filter(|command| command.action == Action::EnableCheck);
            let enabled =
                Vec::from_iter(enabling.map(|command| &self.planner.servers()[command.index]));
            let responses = init_state::execute_and_repair(&mut session, &lines, &enabled)?;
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
        if let Some((line, response)) = rejection {
            // The next plan hands the server back.
            self.has_rejection = true;
            let response = excerpt(&response);
            if self.last_rejection.replace(response.clone()) != Some(response.clone()) {
                warn!("HAProxy rejected `{line}`: {response:?}; leaving the server to HAProxy");
            }
        }
        result
    }

    /// Writes the list of servers that Watchfire has changed to the state file. A write failure
    /// does not stop the synchronization, because routing around a dead origin matters more than
    /// being able to undo the changes after a crash.
    fn save_claims(&mut self) {
        let Some(path) = &self.options.state_file else {
            return;
        };
        if self.planner.take_claims_changed() || self.state_file_problem.message().is_some() {
            match state_file::write(path, &self.planner.claimed_server_ids()) {
                Ok(()) => _ = self.state_file_problem.clear(),
                Err(error) => self.state_file_problem.report(error),
            }
        }
    }

    /// Undoes all changes that Watchfire has made to HAProxy's servers.
    fn restore_servers(&mut self) -> Result<(), SocketError> {
        let deadline = Instant::now() + SOCKET_TIMEOUT;
        let mut is_first_round = self.only_restores;
        while std::mem::take(&mut is_first_round) || !self.planner.claimed_server_ids().is_empty() {
            match self.read_servers() {
                // The changes ended with the HAProxy process.
                Err(SocketError::NotListening) => return Ok(()),
                result => result?,
            }
            // A server is removed from the state file in the first round that finds nothing to undo
            // for it.
            let commands = self.planner.plan(|_| PoolRule::default(), |_| None);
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

    fn send_heartbeat_if_due(&mut self) {
        if !self.only_restores && self.timers.heartbeat.restart_if_due(HEARTBEAT_INTERVAL) {
            self.send_heartbeat(false);
        }
    }

    fn send_heartbeat(&self, has_stopped: bool) {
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
            for (backend, servers) in self.planner.returns() {
                self.table
                    .note_return(backend, servers, ReturnReason::Strained, monotonic_ns());
            }
            let (servers, matched) = self.planner.count_matches();
            let name = load::integration_name(self.options);
            (self.table).send_heartbeat(&name, servers, matched, monotonic_ns());
        }
    }

    fn poll_link(&mut self) {
        if self.link.poll(monotonic_ns()) {
            self.has_agent_update = true;
            self.planner.authority.arbiter.restore(&mut self.link);
        }
    }

    /// Sends the planner's new requests to test a connection to the agent. This process has no network.
    fn request_connection_tests(&mut self) {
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
    fn take_agent_update(&mut self) -> Result<bool, SocketError> {
        if self.has_agent_update && self.link.assumed_variables().next().is_some() {
            let mut session = self.open_session()?;
            load::verify_variables(&mut self.link, &mut session)?;
        }
        Ok(std::mem::take(&mut self.has_agent_update))
    }

    /// Reads the servers of the backends for which a decision is due, and returns those backends.
    fn read_due_backends(&mut self) -> Result<HashSet<usize>, SocketError> {
        let due = self.planner.due_backends();
        for chunk in due.chunks(PIPELINED_COMMANDS) {
            let mut session = self.open_session()?;
            let commands = chunk.iter().map(|(_, name)| servers::command_for(name));
            let responses = session.execute(&Vec::from_iter(commands))?;
            for ((backend, _), response) in chunk.iter().zip(responses) {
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
    fn report_to_agent(&mut self) {
        let disputes = self.planner.disputed_servers().filter_map(|server| {
            let found = self
                .options
                .find_origin(self.table.opened()?, server, monotonic_ns())?;
            let own = match server.last_probe.result() {
                Some((true, name)) => format!("passes ({name})"),
                Some((false, name)) => format!("fails ({name})"),
                None => "has no result since the reload".to_owned(),
            };
            load::describe_dispute(server, &found, own)
        });
        self.link.report_disputes(disputes.take(REPORTED_DISPUTES));
        if let Some(table) = self.table.opened() {
            load::report_probes(&mut self.link, self.options, table, self.planner.servers());
        }
        self.planner.authority.arbiter.save(&mut self.link);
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
                let names = log::format_name_list(&ids);
                info!("{description} ({}): {names}", ids.len());
            }
        }
    }

    fn log_server_lists(&mut self) {
        let (planner, reported) = (&self.planner, &mut self.reported);
        let ids = self.options.origins.keys().map(String::as_str);
        let unused = planner.filter_unknown_ids(ids);
        (reported.unused_origins).report("servers in --origin that HAProxy does not have", &unused);
        let backends = self.options.panic.keys().map(String::as_str);
        let unused: Vec<_> = backends.filter(|it| !planner.has_backend(it)).collect();
        (reported.unused_thresholds)
            .report("backends in --panic that HAProxy does not have", &unused);
        if self.table.opened().is_none() {
            return;
        }
        for (exception, names) in Exception::ALL.into_iter().zip(&mut reported.exceptions) {
            let description = format!("servers that {}", exception.key_and_description().1);
            names.report(&description, &planner.server_ids_with(exception));
        }
        let disputed = Vec::from_iter(planner.disputed_servers().map(|server| &*server.id));
        reported
            .disputed
            .report("servers whose own check disputes the verdict", &disputed);
        (reported.in_panic).report("backends in panic mode", &planner.backends_in_panic());
    }
}

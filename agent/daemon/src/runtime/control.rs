//! Runs the control thread's event loop, which handles signals, reloads and the listeners for the
//! admin API, metrics and HAProxy.
//!
//! The loop runs on a single-threaded tokio runtime, so that the gossip thread never waits for a
//! client. It only queues writes to the state directory, and makes no decisions about verdicts or
//! membership.

use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tracing_appender::non_blocking::ErrorCounter;
use watchfire_config::AgentConfig;
use watchfire_table::{Reader, TableError};

use super::access::MemberAccess;
use super::disk_monitor::DiskMonitor;
use super::error::ControlError;
use super::listeners::Listeners;
use super::seeds::new_interval;
use super::signals::{SignalAction, Signals};
use super::supervisor::Supervisor;
use super::{address, declared, seeds};
use crate::admin::handles::Handles;
use crate::admin::inspector::Inspector;
use crate::admin::screen::ScreenService;
use crate::gossip::command::{Command, CommandSender};
use crate::gossip::{ExitReason, Gossip};
use crate::history::Recorder;
use crate::limits::{COMMANDS, EGRESS_CHECK_INTERVAL, LEAVE_TIMEOUT, SOCKET_CHECK_INTERVAL};
use crate::links::Links;
use crate::member_history::{self, MemberClient};
use crate::sources::added::AddedOrigins;
use crate::sources::reload::Configuration;
use crate::sources::request::{ControlRequest, ReloadScope, Requests};
use crate::state::epoch;
use crate::state::overrides::{OverridesFile, PersistResult};
use crate::state::peers::Peers;

const GOSSIP_PANICKED: &str = "the gossip thread panicked\n  \
                               help: report this bug, and include the panic message from the log";

/// The components that are started before the control loop, which then takes ownership of them.
pub(super) struct Services {
    pub(super) configuration: Configuration,
    pub(super) gossip: Gossip,
    pub(super) listeners: Listeners,
    pub(super) peers: Peers,
    pub(super) recorder: Recorder,
    /// The number of log lines that were dropped because the log queue was full.
    pub(super) lines_lost: ErrorCounter,
    /// Whether SIGHUP stops the agent instead of reloading its configuration.
    pub(super) stops_on_hangup: bool,
}

/// Why the control loop returned.
pub(super) enum Exit {
    Ended(ExitReason),
    /// The agent has stopped, and must start again on a new gossip address.
    Restart,
}

/// The progress of a shutdown.
#[derive(Default)]
struct Shutdown {
    /// The time at which the agent stops waiting for other members to take over its checks. It is
    /// `None` until a shutdown begins.
    deadline: Option<tokio::time::Instant>,
    restarts: bool,
}

impl Shutdown {
    /// Starts a graceful shutdown, which hands this agent's checks over to other members. If a
    /// shutdown or restart is already in progress, makes the agent exit without waiting any longer.
    async fn stop(&mut self, gossip: &CommandSender, supervisor: Option<&Supervisor>) {
        let now = tokio::time::Instant::now();
        self.restarts = false;
        if self.deadline.is_none() {
            tracing::info!(
                "shutting down: handing over checks to other members; send a second signal to \
                 stop immediately"
            );
            self.deadline = Some(now + LEAVE_TIMEOUT);
            if let Some(supervisor) = supervisor {
                supervisor.notify_stopping();
            }
            gossip.send(Command::Leave).await;
        } else {
            self.deadline = Some(now);
        }
    }

    /// Starts handing this agent's checks over to other members, so that the agent can then restart
    /// with the gossip address `address`.
    async fn restart(&mut self, gossip: &CommandSender, address: IpAddr) {
        tracing::warn!(%address, "the detected gossip address has changed; restarting the agent");
        self.deadline = Some(tokio::time::Instant::now() + LEAVE_TIMEOUT);
        self.restarts = true;
        gossip.send(Command::Leave).await;
    }

    fn to_exit(&self, ending: ExitReason) -> Exit {
        match ending {
            ExitReason::Left | ExitReason::Abandoned if self.restarts => Exit::Restart,
            ending => Exit::Ended(ending),
        }
    }
}

/// Runs the control loop on this thread until the gossip thread ends.
pub(super) fn run(parts: Services, config: &AgentConfig) -> Result<Exit, ControlError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(ControlError::Setup)?;
    let ending = runtime.block_on(run_control_loop(parts, config));
    // Connections that still wait for an answer will not get one.
    runtime.shutdown_background();
    ending
}

async fn run_control_loop(parts: Services, config: &AgentConfig) -> Result<Exit, ControlError> {
    let (requests, mut inbox) = mpsc::channel(COMMANDS);
    let (disk, on_disk) = watch::channel(PersistResult::default());
    let handles = build_handles(&parts, config, Requests::new(requests), on_disk)?;
    let Services {
        mut configuration,
        mut gossip,
        listeners,
        peers,
        stops_on_hangup,
        ..
    } = parts;
    let mut signals = Signals::listen(stops_on_hangup)?;
    let mut sockets = listeners.serve(&handles, config)?;
    let _access = MemberAccess::start(config).map_err(ControlError::Setup)?;
    log_start(config, configuration.origin_count());

    let supervisor = Supervisor::from_environment();
    let commands = gossip.commands.clone();
    let supervision = notify_supervisor(supervisor.as_ref(), &commands, config);
    let renumbered = address::wait_for_address_change(config, &commands);
    tokio::pin!(supervision, renumbered);
    let mut socket_timer = new_interval(SOCKET_CHECK_INTERVAL);
    let mut egress_timer = new_interval(EGRESS_CHECK_INTERVAL);
    spawn_membership_tasks(config, peers, &gossip);
    let links = configuration.sync_monitor().links;
    tokio::spawn(test_connections(links.clone(), commands.clone()));
    let _declarations = declared::start(config, &links, &commands).map_err(ControlError::Setup)?;
    serve_member_requests(&mut gossip, &handles.inspector.recorder);
    let mut epochs = gossip.epoch.clone();
    let mut kept = gossip.kept.clone();
    let decisions = OverridesFile::new(&config.state_dir, &config.name);
    let mut disk_monitor = DiskMonitor::new(config);
    let names = configuration.names_view();
    let mut announcement_timer = new_interval(std::time::Duration::from_secs(1));
    let mut shutdown = Shutdown::default();
    configuration.start_watching(&gossip.commands).await;
    loop {
        tokio::select! {
            ended = &mut gossip.ended => {
                gossip.join();
                configuration.persist_resolved_names();
                let ending = ended.unwrap_or_else(|_| ExitReason::Failed(GOSSIP_PANICKED.into()));
                return Ok(shutdown.to_exit(ending));
            }
            Some(request) = inbox.recv() => match request {
                ControlRequest::Read(scope, reply) => configuration.request_reload(Some(reply), scope),
                ControlRequest::Diff(reply) => configuration.request_diff(reply),
            },
            _ = socket_timer.tick() => {
                sockets.recreate_deleted_sockets();
                disk_monitor.poll();
            }
            Some(changes) = gossip.name_demand.recv() => configuration.set_name_demand(&changes),
            () = names.wait_for_change() => configuration.apply_name_changes(&gossip.commands).await,
            () = links.address_events.notified() => configuration.apply_announcements(&gossip.commands).await,
            _ = announcement_timer.tick(), if configuration.expects_announcements() => {
                configuration.review_announcements(&gossip.commands).await;
            }
            _ = egress_timer.tick() => {
                configuration.forget_withdrawn_addresses(&gossip.commands).await;
                configuration.revalidate_egress(&gossip.commands).await;
                configuration.persist_resolved_names();
            }
            ended = configuration.wait_for_read() => match ended {
                Ok(ended) => configuration.on_read_finished(ended, &gossip.commands).await,
                Err(error) => return Ok(Exit::Ended(ExitReason::Failed(error))),
            },
            Ok(()) = epochs.changed() => {
                let epoch = *epochs.borrow_and_update();
                epoch::store(&config.state_dir, &config.name, epoch);
            }
            Ok(()) = kept.changed() => decisions.queue_write(kept.borrow_and_update().clone(), &disk),
            () = &mut supervision => {}
            ip = &mut renumbered, if shutdown.deadline.is_none() => {
                shutdown.restart(&commands, ip).await;
            }
            asked = signals.next_action() => match asked {
                // Success and refusal are both logged where they happen.
                SignalAction::Reload => configuration.request_reload(None, ReloadScope::All { allow_removals: false }),
                SignalAction::Leave => shutdown.stop(&commands, supervisor.as_ref()).await,
            },
            () = sleep_until_deadline(shutdown.deadline) => {
                tracing::warn!(
                    "stopping before the handover has finished; other members will take over the \
                     remaining checks when they detect that this agent has stopped"
                );
                return Ok(shutdown.to_exit(ExitReason::Abandoned));
            }
        }
    }
}

/// Starts to answer the other members' requests for the history in `recorder`.
fn serve_member_requests(gossip: &mut Gossip, recorder: &Recorder) {
    let (_, closed) = mpsc::channel(1);
    let inbound = std::mem::replace(&mut gossip.history_requests, closed);
    member_history::serve_requests(inbound, gossip.commands.clone(), recorder.clone());
}

/// Runs the integrations' tests of connections on the `gossip` thread. Never returns.
async fn test_connections(links: Links, gossip: CommandSender) {
    loop {
        for test in links.take_connection_tests().await {
            let (sender, result) = tokio::sync::oneshot::channel();
            gossip
                .send(Command::TestConnection(test.origin.clone(), sender))
                .await;
            let links = links.clone();
            tokio::spawn(async move {
                // The gossip thread drops the sender of a test that it cannot start.
                links.finish_connection_test(&test, result.await.unwrap_or(false));
            });
        }
    }
}

fn log_start(config: &AgentConfig, origins: usize) {
    tracing::info!(
        node = config.name,
        gossip = %config.gossip.bind,
        origins,
        table = %config.table.path.display(),
        version = crate::version::VERSION,
        "agent started"
    );
    let has_source = !config.origins.is_empty()
        || config.remote.is_some()
        || !config.proxy_sources.is_empty()
        || !config.declarers.is_empty();
    if origins == 0 && !has_source {
        tracing::warn!(
            "the agent has no source of origins; create origins files in {}, and run `watchfire \
             reload`",
            config.base_dir().join("origins.d").display()
        );
    }
}

/// Sends readiness and watchdog notifications to `supervisor`, if there is one. The future never
/// completes.
async fn notify_supervisor(
    supervisor: Option<&Supervisor>,
    commands: &CommandSender,
    config: &AgentConfig,
) {
    if let Some(supervisor) = supervisor {
        supervisor
            .notify_ready_and_feed_watchdog(commands, config)
            .await;
    }
    std::future::pending().await
}

/// Builds the handles through which admin and metrics connections access the agent.
fn build_handles(
    parts: &Services,
    config: &AgentConfig,
    requests: Requests,
    on_disk: watch::Receiver<PersistResult>,
) -> Result<Handles, TableError> {
    let (configuration, gossip) = (&parts.configuration, &parts.gossip);
    let inspector = Arc::new(Inspector {
        initial_config: config.clone(),
        check_host: super::preflight::collect_errors,
        statistics: gossip.statistics.clone(),
        timings: gossip.timings.clone(),
        table: Reader::open_unpopulated(&config.table.path)?,
        dropped_log_counter: parts.lines_lost.clone(),
        recorder: parts.recorder.clone(),
        names: configuration.names_view(),
        reports: Arc::default(),
        sync_monitor: configuration.sync_monitor(),
    });
    let commands = gossip.commands.clone();
    Ok(Handles {
        config: configuration.subscribe_to_state(),
        on_disk,
        added: Arc::new(AddedOrigins::new(config, requests.clone())),
        screens: Arc::new(ScreenService::new()),
        members: Arc::new(MemberClient::new(config, commands.clone())),
        outages: Arc::default(),
        inspector,
        requests,
        gossip: commands,
    })
}

/// Starts the tasks that persist the addresses of members and keep the seeds current.
fn spawn_membership_tasks(config: &AgentConfig, peers: Peers, gossip: &Gossip) {
    let (sender, persisted) = watch::channel(peers.seeds());
    let (overrides, commands) = (gossip.kept.clone(), &gossip.commands);
    let (departures, config) = (gossip.departures.clone(), Arc::new(config.clone()));
    let persist = seeds::keep_peers_updated(peers, overrides, departures, sender, commands.clone());
    tokio::spawn(persist);
    tokio::spawn(seeds::keep_seeds_updated(
        config,
        persisted,
        commands.clone(),
    ));
}

async fn sleep_until_deadline(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

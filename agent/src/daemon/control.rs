//! Runs the control thread's event loop, which handles signals, reloads, writes to the state
//! directory and the listeners for the admin API, metrics and HAProxy.
//!
//! The loop runs on a single-threaded tokio runtime, so that the gossip thread never waits for the
//! disk or for a client. The loop makes no decisions about verdicts or membership.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;
use tracing_appender::non_blocking::ErrorCounter;
use watchfire_config::AgentConfig;
use watchfire_table::{Reader, TableError};
use watchfire_wire::NodeId;

use super::error::ControlError;
use super::listeners::Listeners;
use super::signals::{Signalled, Signals};
use super::supervisor::Supervisor;
use super::{address, seeds};
use crate::admin::handles::Handles;
use crate::admin::inspector::Inspector;
use crate::admin::overrides::OverridesHandle;
use crate::admin::screen::Screens;
use crate::gossip::command::{Command, CommandSender};
use crate::gossip::{Ending, Gossip};
use crate::history::Recorder;
use crate::limits::{COMMANDS, LEAVE_PATIENCE, PEERS_KEPT, SOCKET_WATCH, WAYS_WATCH};
use crate::sources::added::Added;
use crate::sources::reload::Configuration;
use crate::sources::request::{ControlRequest, ReloadScope, Requests};
use crate::state::epoch;
use crate::state::overrides::{DecisionsFile, OnDisk};
use crate::state::peers::Peers;

const GOSSIP_PANICKED: &str = "the gossip thread panicked\n  \
                               help: report this bug, and include the panic message from the log";

/// What was started before the control loop, and is its own from then on.
pub(super) struct Services {
    pub(super) configuration: Configuration,
    pub(super) gossip: Gossip,
    pub(super) listeners: Listeners,
    pub(super) recorder: Recorder,
    /// Log lines that found no room.
    pub(super) lines_lost: ErrorCounter,
    /// SIGHUP stops the agent instead of reloading its configuration.
    pub(super) stops_on_hangup: bool,
}

/// Why the control loop returned.
pub(super) enum Exit {
    Ended(Ending),
    /// The agent has stopped, and must start again on a new gossip address.
    Restart,
}

/// The progress of a shutdown.
#[derive(Default)]
struct Shutdown {
    /// When the agent stops waiting for the handover.
    deadline: Option<tokio::time::Instant>,
    restarts: bool,
}

impl Shutdown {
    /// Starts the handover. A second call ends the wait for it, and cancels a restart.
    async fn stop(&mut self, gossip: &CommandSender, supervisor: Option<&Supervisor>) {
        let now = tokio::time::Instant::now();
        self.restarts = false;
        if self.deadline.is_none() {
            tracing::info!(
                "shutting down: handing over checks to other members; send a second signal to \
                 stop immediately"
            );
            self.deadline = Some(now + LEAVE_PATIENCE);
            if let Some(supervisor) = supervisor {
                supervisor.stopping();
            }
            gossip.send(Command::Leave).await;
        } else {
            self.deadline = Some(now);
        }
    }

    /// Starts the handover, after which the agent restarts on `address`.
    async fn restart(&mut self, gossip: &CommandSender, address: IpAddr) {
        tracing::warn!(%address, "the detected gossip address has changed; restarting the agent");
        self.deadline = Some(tokio::time::Instant::now() + LEAVE_PATIENCE);
        self.restarts = true;
        gossip.send(Command::Leave).await;
    }

    fn exit(&self, ending: Ending) -> Exit {
        match ending {
            Ending::Left | Ending::Abandoned if self.restarts => Exit::Restart,
            ending => Exit::Ended(ending),
        }
    }
}

/// Runs the control loop on this thread until the gossip thread ends.
pub(super) fn run(parts: Services, config: &AgentConfig) -> Result<Exit, ControlError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(ControlError::Set)?;
    let ending = runtime.block_on(control(parts, config));
    // Connections that still wait for an answer will not get one.
    runtime.shutdown_background();
    ending
}

async fn control(parts: Services, config: &AgentConfig) -> Result<Exit, ControlError> {
    let (requests, mut inbox) = mpsc::channel(COMMANDS);
    let (disk, on_disk) = watch::channel(OnDisk::default());
    let handles = handles(&parts, config, Requests::new(requests), on_disk)?;
    let Services {
        mut configuration,
        mut gossip,
        listeners,
        stops_on_hangup,
        ..
    } = parts;
    let mut signals = Signals::listen(stops_on_hangup)?;
    let mut sockets = listeners.serve(&handles, config)?;
    log_start(config, configuration.origins());

    let supervisor = Supervisor::from_environment();
    let commands = gossip.commands.clone();
    let watched_over = watch_over(supervisor.as_ref(), &commands, config);
    let renumbered = address::wait_for_change(&config.gossip, &commands);
    tokio::pin!(watched_over, renumbered);
    let mut look = every(SOCKET_WATCH);
    let mut ways = every(WAYS_WATCH);
    spawn_membership_tasks(config, &commands);
    let mut epochs = gossip.epoch.clone();
    let mut kept = gossip.kept.clone();
    let mut decisions = DecisionsFile::new(&config.state_dir, &config.name);
    let names = configuration.names();
    let mut shutdown = Shutdown::default();
    configuration.start(&gossip.commands).await;
    loop {
        tokio::select! {
            ended = &mut gossip.ended => {
                gossip.join();
                configuration.keep_names();
                let ending = ended.unwrap_or_else(|_| Ending::Failed(GOSSIP_PANICKED.into()));
                return Ok(shutdown.exit(ending));
            }
            Some(request) = inbox.recv() => match request {
                ControlRequest::Read(for_what, reply) => configuration.ask(Some(reply), for_what),
                ControlRequest::Diff(reply) => configuration.diff(reply),
            },
            _ = look.tick() => sockets.recreate_deleted(config),
            Some(changes) = gossip.name_demand.recv() => configuration.set_name_demand(&changes),
            () = names.changed() => configuration.apply_name_changes(&gossip.commands).await,
            _ = ways.tick() => {
                configuration.look_at_ways(&gossip.commands).await;
                configuration.keep_names();
            }
            ended = configuration.ended() => match ended {
                Ok(ended) => configuration.finish(ended, &gossip.commands).await,
                Err(error) => return Ok(Exit::Ended(Ending::Failed(error))),
            },
            Ok(()) = epochs.changed() => {
                let epoch = *epochs.borrow_and_update();
                epoch::store(&config.state_dir, &config.name, epoch);
            }
            Ok(()) = kept.changed() => {
                let kept = kept.borrow_and_update().clone();
                disk.send_replace(decisions.store(&kept));
            }
            () = &mut watched_over => {}
            ip = &mut renumbered, if shutdown.deadline.is_none() => {
                shutdown.restart(&commands, ip).await;
            }
            asked = signals.next() => match asked {
                // Success and refusal are both logged where they happen.
                Signalled::Reload => configuration.ask(None, ReloadScope::All { allow_removals: false }),
                Signalled::Leave => shutdown.stop(&commands, supervisor.as_ref()).await,
            },
            () = until(shutdown.deadline) => {
                tracing::warn!(
                    "stopping before the handover has finished; other members will take over the \
                     remaining checks when they detect that this agent has stopped"
                );
                return Ok(shutdown.exit(Ending::Abandoned));
            }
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
    let has_source =
        !config.origins.is_empty() || config.remote.is_some() || !config.proxy_sources.is_empty();
    if origins == 0 && !has_source {
        tracing::warn!(
            "the agent has no source of origins; create origins files in {}, and run `watchfire \
             reload`",
            config.base().join("origins.d").display()
        );
    }
}

/// Keeps the supervisor informed, if there is one. It never ends.
async fn watch_over(
    supervisor: Option<&Supervisor>,
    commands: &CommandSender,
    config: &AgentConfig,
) {
    if let Some(supervisor) = supervisor {
        supervisor.watch_over(commands, config).await;
    }
    std::future::pending().await
}

/// What connections get.
fn handles(
    parts: &Services,
    config: &AgentConfig,
    requests: Requests,
    on_disk: watch::Receiver<OnDisk>,
) -> Result<Handles, TableError> {
    let (configuration, gossip) = (&parts.configuration, &parts.gossip);
    let inspector = Arc::new(Inspector {
        me: NodeId::of_name(&config.name),
        statistics: gossip.statistics.clone(),
        timings: gossip.timings.clone(),
        table: Reader::open(&config.table.path)?,
        chosen: config.metrics_origins.clone(),
        log: parts.lines_lost.clone(),
        recorder: parts.recorder.clone(),
        user_agent: config.probe.user_agent.clone(),
        names: configuration.names(),
        reports: Arc::default(),
    });
    let commands = gossip.commands.clone();
    // Another at every start: the process's id keeps two of one millisecond apart.
    let life = crate::clock::wall_ms() << 22 | u64::from(std::process::id());
    Ok(Handles {
        config: configuration.state(),
        overrides: OverridesHandle::new(&config.name, commands.clone(), on_disk),
        added: Arc::new(Added::new(config, requests.clone())),
        screens: Arc::new(Screens::new(life, commands.clone(), Arc::clone(&inspector))),
        inspector,
        requests,
        gossip: commands,
    })
}

/// Starts the tasks that persist the addresses of members and resolve the names in `gossip.join`.
fn spawn_membership_tasks(config: &AgentConfig, gossip: &CommandSender) {
    let (peers, persisted) = Peers::load(&config.state_dir, &config.name);
    tokio::spawn(persist_peers(peers, gossip.clone()));
    tokio::spawn(seeds::follow_names(
        Arc::new(config.clone()),
        persisted,
        gossip.clone(),
    ));
}

/// Persists the addresses of the live members until the gossip thread ends.
async fn persist_peers(mut peers: Peers, gossip: CommandSender) {
    let mut period = every(PEERS_KEPT);
    loop {
        period.tick().await;
        let Some(alive) = gossip.ask(Command::Peers).await else {
            return;
        };
        peers.store(alive);
    }
}

fn every(period: Duration) -> tokio::time::Interval {
    let mut every = tokio::time::interval(period);
    every.set_missed_tick_behavior(MissedTickBehavior::Delay);
    every
}

async fn until(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

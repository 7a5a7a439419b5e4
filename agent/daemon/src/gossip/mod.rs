//! The gossip thread, which owns the POP core, the gossip sockets and the table writer.
//!
//! One mio loop passes datagrams, bulk frames, probe reports, commands and the time to the core,
//! and executes the resulting outputs. The loop never blocks on files, DNS or clients; other
//! threads handle those.

mod bulk;
pub(crate) mod command;
mod conditions;
mod datagrams;
mod driver;
mod event_loop;
mod executor;
pub(crate) mod faults;
mod generations;
pub(crate) mod history_requests;
mod local;
mod log;
mod members;
mod observer;
mod overrides;
mod periodic;
mod queries;
mod reports;
mod sockets;
mod span_tracker;
pub(crate) mod status;
mod summary;
pub(crate) mod timeout_advice;
pub(crate) mod why;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use mio::{Poll, Waker};
use tokio::sync::{mpsc, oneshot, watch};
use watchfire_config::AgentConfig;
use watchfire_core::node::Node;
use watchfire_core::overrides::PersistedOverrides;
use watchfire_host::{CpuBudget, Host, NameDemand, OriginChange};
use watchfire_probe::{Prober, Statistics};
use watchfire_table::Writer;
use watchfire_wire::{CheckId, NodeId, Time};

use self::bulk::BulkStreams;
use self::command::CommandSender;
use self::datagrams::Datagrams;
pub(crate) use self::driver::ExitReason;
use self::driver::{GossipDriver, LogLimiter};
use self::event_loop::WAKER;
use self::observer::Observer;
pub(crate) use self::observer::Timings;
use crate::dns::TemplateMarks;
use crate::history::Recorder;
use crate::history::batch::RecorderBatch;
use crate::limits::{
    AVOIDANCE_LINES_PER_S, DEMAND_BATCHES, MEMBER_REQUESTS_QUEUED, UNMEASURED_LINES_PER_S,
};

/// An error in starting the gossip thread. No thread is left running after this error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GossipError {
    /// The gossip sockets or the table could not be created.
    #[error("{0}")]
    Setup(String),
    #[error(transparent)]
    Probe(#[from] watchfire_probe::StartError),
    #[error(
        "failed to start the gossip thread: {0}\n  \
         help: check the limit on open files (`ulimit -n`)"
    )]
    Io(#[from] std::io::Error),
}

/// The control thread's handle to the running gossip thread.
pub(crate) struct Gossip {
    /// The queue for commands to the gossip thread.
    pub(crate) commands: CommandSender,
    /// The latest epoch, which the control thread must persist.
    pub(crate) epoch: watch::Receiver<u64>,
    /// The latest overrides, which the control thread must persist.
    pub(crate) kept: watch::Receiver<Arc<PersistedOverrides>>,
    /// Changes whenever a member has left the POP.
    pub(crate) departures: watch::Receiver<()>,
    /// Changes in the set of checks whose host names this member must resolve.
    pub(crate) name_demand: mpsc::Receiver<Vec<(CheckId, NameDemand)>>,
    /// The connections on which other members request this agent's history.
    pub(crate) history_requests: mpsc::Receiver<history_requests::Inbound>,
    /// The statistics of the probe threads.
    pub(crate) statistics: Statistics,
    /// The histograms of propagation delay, takeover time and loop iteration time.
    pub(crate) timings: Timings,
    /// The channel that receives the gossip thread's exit reason.
    pub(crate) ended: oneshot::Receiver<ExitReason>,
    thread: JoinHandle<()>,
}

impl Gossip {
    /// Binds the sockets, starts the probe threads, creates the table and starts the gossip thread.
    ///
    /// `load` passes the initial origins to its argument before the agent joins the POP, and its
    /// result is returned. The agent's first profile then already has the right configuration
    /// digest, which saves gossiping an update. The agent `began` to read its files at that time.
    pub(crate) fn start<T>(
        config: &AgentConfig,
        (node, began): (Node, Time),
        unprobed: BTreeSet<Arc<str>>,
        load: impl FnOnce(&mut dyn FnMut(TemplateMarks, &OriginChange)) -> T,
        recorder: Recorder,
        table: impl FnOnce() -> Result<Writer, String>,
    ) -> Result<(Self, T), GossipError> {
        let (udp, listener) = sockets::bind(config.gossip.bind).map_err(GossipError::Setup)?;
        let source = crate::gossip_source::SourceAddress::of(&config.gossip);
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        let prober = {
            let waker = waker.clone();
            // Waking fails only if the descriptor is closed. A missed wake-up would merely delay
            // the report until the next tick.
            Prober::start(config.probe.clone(), Arc::new(move || drop(waker.wake())))?
        };
        if let Some(reason) = prober.fallback() {
            tracing::warn!("{reason}");
        }
        let table = table().map_err(GossipError::Setup)?;
        let (commands, receiver) = command::command_channel(waker);
        let mut host = Host::new(node, &config.name, table);
        host.set_policy(config.policy.clone());
        host.set_unprobed_servers(crate::clock::now(), unprobed);
        let loaded = load(&mut |marks, change| {
            let now = crate::clock::now();
            host.record_load_time(now, now.saturating_duration_since(began));
            executor::mark_templates(&mut host, now, marks);
            host.configure_origins(now, change);
        });
        host.set_local_verdicts(crate::clock::now(), config.local_verdicts);
        host.set_has_reports(config.reports.is_some());
        let configured_sources = config.probe.source_addrs.clone();
        let name = config.name.clone();
        let statistics = prober.statistics().clone();
        let timings = Timings::new();
        let observer = Observer::new(NodeId::from_name(&config.name), timings.clone());
        let expects_peers = config.gossip.joins_others();
        let (epoch_sender, epoch) = watch::channel(0);
        let (kept_sender, kept) = watch::channel(Arc::new(PersistedOverrides::default()));
        let (departure_sender, departures) = watch::channel(());
        let (demand_sender, name_demand) = mpsc::channel(DEMAND_BATCHES);
        let (request_sender, history_requests) = mpsc::channel(MEMBER_REQUESTS_QUEUED);
        let (ending, ended) = oneshot::channel();
        let thread = thread::Builder::new()
            .name("gossip".into())
            .spawn(move || {
                let driver = GossipDriver {
                    name,
                    started: crate::clock::now(),
                    draining: false,
                    udp: Datagrams::new(udp, source),
                    listener,
                    streams: BulkStreams::new(source),
                    cpu: CpuBudget::new(crate::clock::now(), crate::clock::thread_cpu_time()),
                    prober,
                    host,
                    configured_sources,
                    sources_of_downs: HashMap::new(),
                    avoidance_log: LogLimiter::new(AVOIDANCE_LINES_PER_S, 10),
                    rejected_senders: conditions::RejectedSenders::default(),
                    departed: BTreeSet::new(),
                    unmeasured_log: LogLimiter::new(UNMEASURED_LINES_PER_S, 20),
                    epoch: epoch_sender,
                    kept: kept_sender,
                    departures: departure_sender,
                    name_demand: demand_sender,
                    history_requests: request_sender,
                    expects_peers,
                    observer,
                    recorder: RecorderBatch::new(recorder),
                };
                let Err(reason) = event_loop::run_event_loop(poll, driver, receiver);
                // Sending fails only if the control thread no longer waits for the exit reason.
                let _ = ending.send(reason);
            })?;
        let gossip = Self {
            commands,
            epoch,
            statistics,
            timings,
            kept,
            departures,
            name_demand,
            history_requests,
            ended,
            thread,
        };
        Ok((gossip, loaded))
    }

    /// Waits for the gossip thread to exit, which releases the table lock and the sockets.
    pub(crate) fn join(self) {
        // If the thread panicked, the panic hook has already reported it.
        let _ = self.thread.join();
    }
}

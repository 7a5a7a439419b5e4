//! The gossip thread, which owns the POP core, the gossip sockets and the table writer.
//!
//! One mio loop passes datagrams, bulk frames, probe reports, commands and the time to the core,
//! and executes the resulting effects. The loop never blocks on files, DNS or clients; other
//! threads handle those.

mod act;
mod bulk;
pub(crate) mod command;
mod datagrams;
mod generations;
mod glance;
mod log;
mod members;
mod observer;
mod overrides;
mod queries;
mod reports;
mod shell;
mod sockets;
pub(crate) mod status;
pub(crate) mod timeout_advice;
mod turn;
mod upkeep;
pub(crate) mod why;

use std::sync::Arc;
use std::thread::{self, JoinHandle};

use mio::{Poll, Waker};
use tokio::sync::{mpsc, oneshot, watch};
use watchfire_config::AgentConfig;
use watchfire_core::node::Node;
use watchfire_core::overrides::KeptOverrides;
use watchfire_host::{CpuBudget, Host, NameDemand, OriginChange};
use watchfire_probe::{Prober, Statistics};
use watchfire_table::Writer;
use watchfire_wire::{CheckId, NodeId};

use self::bulk::BulkStreams;
use self::command::CommandSender;
use self::datagrams::Datagrams;
use self::observer::Observer;
pub(crate) use self::observer::Timings;
pub(crate) use self::shell::Ending;
use self::shell::Shell;
use self::turn::WAKER;
use crate::history::Recorder;
use crate::history::batch::RecorderBatch;
use crate::limits::DEMAND_BATCHES;

/// Why the gossip thread could not start. Nothing was left running.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GossipError {
    #[error(transparent)]
    Bind(#[from] sockets::BindError),
    #[error("{0}")]
    Table(String),
    #[error(transparent)]
    Probe(#[from] watchfire_probe::StartError),
    #[error(
        "failed to start the gossip thread: {0}\n  \
         help: check the limit on open files (`ulimit -n`)"
    )]
    Io(#[from] std::io::Error),
}

/// The running gossip thread.
pub(crate) struct Gossip {
    /// What to ask of it.
    pub(crate) commands: CommandSender,
    /// The epoch that belongs on disk: a state, so that the last one wins.
    pub(crate) epoch: watch::Receiver<u64>,
    /// The decisions of operators that belong on disk.
    pub(crate) kept: watch::Receiver<Arc<KeptOverrides>>,
    /// Changes in which checks' names this member needs.
    pub(crate) name_demand: mpsc::Receiver<Vec<(CheckId, NameDemand)>>,
    /// What the probe threads did.
    pub(crate) statistics: Statistics,
    /// How long news took.
    pub(crate) timings: Timings,
    /// Tells that the thread has ended, and how.
    pub(crate) ended: oneshot::Receiver<Ending>,
    thread: JoinHandle<()>,
}

impl Gossip {
    /// Binds the sockets, starts the probe threads, makes the table and starts the
    /// gossip thread, which knows its first set of origins before it joins: what a
    /// member configures is part of how it introduces itself, and need not be spread
    /// a moment later as news.
    pub(crate) fn start(
        config: &AgentConfig,
        node: Node,
        first: OriginChange,
        recorder: Recorder,
        table: impl FnOnce() -> Result<Writer, String>,
    ) -> Result<Self, GossipError> {
        let (udp, listener) = sockets::bind(config.gossip.bind)?;
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        let prober = {
            let waker = waker.clone();
            // A wake-up that fails (it cannot, short of a closed descriptor)
            // costs the time until the next tick.
            Prober::start(config.probe.clone(), Arc::new(move || drop(waker.wake())))?
        };
        if let Some(why) = prober.fallback() {
            tracing::warn!("{why}");
        }
        let table = table().map_err(GossipError::Table)?;
        let (commands, receiver) = command::queue(waker);
        let mut host = Host::new(node, &config.name, table);
        // Another thread allocates from another heap. In this thread's heap, the records would fill
        // the gaps between the parsed origins and keep their pages resident after they are freed.
        thread::scope(|scope| {
            let configure = || host.configure(crate::clock::now(), &first);
            thread::Builder::new()
                .spawn_scoped(scope, configure)
                .map(drop)
        })?;
        // It lists every origin, and would otherwise be kept for the agent's life.
        drop(first);
        let name = config.name.clone();
        let statistics = prober.statistics().clone();
        let timings = Timings::new();
        let observer = Observer::new(NodeId::of_name(&config.name), timings.clone());
        let expects_peers = config.gossip.joins_others();
        let (epoch_sender, epoch) = watch::channel(0);
        let (kept_sender, kept) = watch::channel(Arc::new(KeptOverrides::default()));
        let (demand_sender, name_demand) = mpsc::channel(DEMAND_BATCHES);
        let (ending, ended) = oneshot::channel();
        let thread = thread::Builder::new()
            .name("gossip".into())
            .spawn(move || {
                let shell = Shell {
                    name,
                    started: crate::clock::now(),
                    draining: false,
                    udp: Datagrams::new(udp),
                    listener,
                    streams: BulkStreams::new(),
                    cpu: CpuBudget::new(crate::clock::now(), crate::clock::thread_cpu()),
                    prober,
                    host,
                    epoch: epoch_sender,
                    kept: kept_sender,
                    name_demand: demand_sender,
                    expects_peers,
                    observer,
                    recorder: RecorderBatch::new(recorder),
                };
                // Nobody may be waiting any more; then nobody wants to know.
                let _ = ending.send(turn::run(poll, shell, receiver));
            })?;
        Ok(Self {
            commands,
            epoch,
            statistics,
            timings,
            kept,
            name_demand,
            ended,
            thread,
        })
    }

    /// Waits until the thread is gone, table lock and sockets with it.
    pub(crate) fn join(self) {
        // A panic was reported by its own hook already.
        let _ = self.thread.join();
    }
}

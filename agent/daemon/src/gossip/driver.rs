//! Holds the sockets, channels and other state that the gossip thread owns around the core.

use std::sync::Arc;

use mio::Registry;
use mio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use watchfire_core::overrides::PersistedOverrides;
use watchfire_host::{CpuBudget, Host, NameDemand};
use watchfire_probe::Prober;
use watchfire_table::FileStorage;
use watchfire_wire::{CheckId, Time};

use super::bulk::BulkStreams;
use super::datagrams::Datagrams;
use super::observer::Observer;
use crate::clock;
use crate::history::batch::RecorderBatch;

/// The reason why the gossip thread exited.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ExitReason {
    /// The agent left the POP gracefully.
    Left,
    /// The agent stopped without leaving gracefully, because leaving timed out or was interrupted.
    Abandoned,
    /// Another running agent has the same node name.
    Conflict(String),
    /// The thread failed with the given error message.
    Failed(String),
}

/// The result of a step of the gossip loop. An error makes the loop exit.
pub(super) type LoopResult = Result<(), ExitReason>;

/// The state of the gossip thread: the sans-IO `Host`, and the sockets and channels that perform
/// its I/O.
pub(super) struct GossipDriver {
    pub(super) name: String,
    pub(super) started: Time,
    /// Whether this agent is draining, that is, handing over all its checks.
    pub(super) draining: bool,
    pub(super) udp: Datagrams,
    pub(super) listener: TcpListener,
    pub(super) streams: BulkStreams,
    pub(super) cpu: CpuBudget,
    pub(super) prober: Prober,
    pub(super) host: Host<FileStorage>,
    pub(super) sources: super::local::SourceAddresses,
    pub(super) avoidance_log: super::local::AvoidanceLog,
    pub(super) rejected_senders: super::conditions::RejectedSenders,
    pub(super) unmeasured_log: super::unmeasured::UnmeasuredLog,
    pub(super) epoch: watch::Sender<u64>,
    pub(super) departures: watch::Sender<()>,
    pub(super) kept: watch::Sender<Arc<PersistedOverrides>>,
    pub(super) name_demand: mpsc::Sender<Vec<(CheckId, NameDemand)>>,
    pub(super) history_requests: mpsc::Sender<super::history_requests::Inbound>,
    /// Whether `gossip.join` refers to any agent other than this one.
    pub(super) expects_peers: bool,
    pub(super) observer: Observer,
    pub(super) recorder: RecorderBatch,
}

impl GossipDriver {
    /// Returns the number of seconds since the gossip thread started.
    pub(super) fn uptime_s(&self) -> u64 {
        clock::now()
            .saturating_duration_since(self.started)
            .as_secs()
    }

    /// Notifies the control thread of changes in the host names that must be resolved, if its queue
    /// has room.
    pub(super) fn send_name_demand(&mut self, now: Time) {
        if self.name_demand.capacity() == 0 {
            return;
        }
        let changes = self.host.poll_name_demand(now);
        if !changes.is_empty() {
            // This thread is the only sender, so sending fails only during shutdown.
            let _ = self.name_demand.try_send(changes);
        }
    }

    /// Accepts pending bulk connections, with reserved capacity for the addresses of members.
    pub(super) fn accept_bulk_streams(&mut self, registry: &Registry) {
        let node = self.host.node();
        let is_member = |peer| {
            node.members()
                .any(|member| member.addr.ip().to_canonical() == peer)
        };
        self.streams
            .accept(&self.listener, registry, clock::now(), &is_member);
    }
}

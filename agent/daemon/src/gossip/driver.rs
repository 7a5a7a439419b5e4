//! Holds the sockets, channels and other state that the gossip thread owns around the core.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::sync::Arc;

use mio::Registry;
use mio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use watchfire_core::gate::Sealing;
use watchfire_core::overrides::PersistedOverrides;
use watchfire_host::{CpuBudget, Host, NameDemand};
use watchfire_probe::{CheckSpec, Prober};
use watchfire_table::FileStorage;
use watchfire_wire::timing::TokenBucket;
use watchfire_wire::{CheckId, Time};

use super::bulk::BulkStreams;
use super::datagrams::Datagrams;
use super::observer::Observer;
use crate::clock;
use crate::history::RecorderMessage;
use crate::history::batch::RecorderBatch;
use crate::member_exchange::Hello;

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
    /// The value of `probe.source_addresses`.
    pub(super) configured_sources: Vec<IpAddr>,
    /// The source address of each check that is Down on this server alone.
    pub(super) sources_of_downs: HashMap<CheckId, String>,
    pub(super) avoidance_log: LogLimiter,
    pub(super) rejected_senders: super::conditions::RejectedSenders,
    /// The origins that have left a polled list, but keep their entries.
    pub(super) departed: std::collections::BTreeSet<Arc<str>>,
    pub(super) unmeasured_log: LogLimiter,
    pub(super) epoch: watch::Sender<u64>,
    pub(super) departures: watch::Sender<()>,
    pub(super) kept: watch::Sender<Arc<PersistedOverrides>>,
    pub(super) name_demand: mpsc::Sender<Vec<(CheckId, NameDemand)>>,
    pub(super) history_requests: mpsc::Sender<Inbound>,
    /// Whether `gossip.join` refers to any agent other than this one.
    pub(super) expects_peers: bool,
    pub(super) observer: Observer,
    pub(super) recorder: RecorderBatch,
}

impl GossipDriver {
    /// Returns the number of seconds since the gossip thread started.
    pub(super) fn uptime_s(&self) -> u64 {
        let uptime = clock::now().saturating_duration_since(self.started);
        uptime.as_secs()
    }

    pub(super) fn record(&mut self, message: RecorderMessage) {
        self.recorder.submit(clock::now(), message);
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

/// Limits the rate of one kind of log line.
pub(super) struct LogLimiter {
    rate: TokenBucket,
    /// The number of lines that were dropped since the last admitted one.
    suppressed: u64,
}

impl LogLimiter {
    /// Allows `per_s` lines per second, and a burst of the lines of `burst_s` seconds.
    pub(super) fn new(per_s: u32, burst_s: u32) -> Self {
        Self {
            rate: TokenBucket::new(per_s, per_s * burst_s),
            suppressed: 0,
        }
    }

    /// If a line may be logged now, returns the number of lines that were dropped before it.
    pub(super) fn admit(&mut self) -> Option<u64> {
        if !self.rate.try_acquire(clock::now()) {
            self.suppressed += 1;
            return None;
        }
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// Returns the source addresses that the probes of `spec` use, separated by commas.
pub(super) fn format_sources(configured: &[IpAddr], spec: &CheckSpec) -> String {
    let is_usable = |it: &&IpAddr| it.is_ipv4() == spec.target.is_ipv4();
    let configured = Vec::from_iter(configured.iter().filter(is_usable).map(IpAddr::to_string));
    match spec.egress.as_ref().and_then(|it| it.source) {
        Some(source) => source.to_string(),
        None if configured.is_empty() => {
            routed_source(spec).map_or_else(|_| "unknown".to_owned(), |it| it.to_string())
        }
        None => configured.join(","),
    }
}

/// Returns the source address that the kernel selects for `spec`. No packet is sent.
fn routed_source(spec: &CheckSpec) -> std::io::Result<IpAddr> {
    let any: IpAddr = match spec.target.is_ipv4() {
        true => Ipv4Addr::UNSPECIFIED.into(),
        false => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    if let Some(egress) = &spec.egress {
        let socket = socket2::SockRef::from(&socket);
        egress.mark.map_or(Ok(()), |it| socket.set_mark(it))?;
        (egress.interface.as_ref()).map_or(Ok(()), |it| socket.bind_device(Some(it.as_bytes())))?;
    }
    socket.connect(spec.target)?;
    Ok(socket.local_addr()?.ip())
}

/// A connection whose first frame the gossip thread has authenticated.
pub(crate) struct Inbound {
    pub(crate) socket: std::net::TcpStream,
    pub(crate) hello: Hello,
    pub(crate) keys: Sealing,
}

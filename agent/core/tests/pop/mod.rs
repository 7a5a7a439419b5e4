//! A test harness that runs a whole POP in one thread and in virtual time. It simulates a network
//! with delay and loss, and origins that pass or fail.

#![allow(dead_code, unreachable_pub, reason = "each test uses only a part")]

pub mod garbler;
mod observe;
mod pause;
mod prober;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use watchfire_core::io::{
    BulkEvent, CheckMeta, ConnId, Event, Input, Output, Published, ReportKind,
};
use watchfire_core::node::{Node, NodeConfig};
use watchfire_core::overrides::{Decided, Decision, DecisionRequest, KeptOverrides, Op};
use watchfire_core::rng::Rng;
use watchfire_testkit::{CutLinks, EventQueue};
use watchfire_wire::frame::{FrameBuf, HEADER_BYTES, TAG_BYTES};
use watchfire_wire::message::{ArchivedBody, access};
use watchfire_wire::{CheckId, NodeId, Time, Vote};

use prober::Prober;

pub const INTERVAL: Duration = Duration::from_secs(1);
pub const TIMEOUT: Duration = Duration::from_millis(500);
const WALL_MS: u64 = 1_800_000_000_000;

/// A simulated POP: its hosts, network, origins and virtual clock.
pub struct Pop {
    pub now: Time,
    pub hosts: Vec<Host>,
    pub loss_percent: usize,
    pub links: CutLinks<usize>,
    pub down: BTreeSet<CheckId>,
    pub blind: BTreeSet<usize>,
    pub unmeasurable: BTreeSet<(usize, CheckId)>,
    /// The hosts whose probe threads never report a result.
    pub stuck: BTreeSet<usize>,
    /// Whether the network drops all replication traffic. Membership traffic is still delivered.
    pub slots_lost: bool,
    pub garbler: garbler::Garbler,
    /// Every probe that was started, including those that measured nothing.
    pub tries: Vec<Probed>,
    pub probes: Vec<Probed>,
    pub bytes: u64,
    pub bulk_bytes: u64,
    queue: EventQueue<SimEvent>,
    /// The number of accepted TCP connections, from which their IDs are derived.
    accepted: u64,
    rng: Rng,
    configure: Box<dyn Fn(&mut NodeConfig)>,
}

/// A record of one probe: its time, its host and its check.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Probed {
    pub at: Time,
    pub by: usize,
    pub check: CheckId,
}

/// One simulated server, with its agent, verdict table and disk.
pub struct Host {
    pub node: Option<Node>,
    pub checks: BTreeSet<CheckId>,
    pub table: BTreeMap<CheckId, Published>,
    pub table_at: BTreeMap<CheckId, Time>,
    pub events: Vec<(Time, Event)>,
    pub left: bool,
    pub conflict: bool,
    pub epoch: u64,
    /// The overrides that the host has persisted to its simulated disk.
    pub kept: KeptOverrides,
    /// The active override that the host has published for each target name.
    pub forced: BTreeMap<String, Arc<Decision>>,
    /// The error of the host's wall clock, in milliseconds.
    pub wall_off_ms: i64,
    starts: u64,
    probers: BTreeMap<CheckId, Prober>,
    streams: BTreeMap<u64, (usize, u64)>,
    wake: Time,
}

enum SimEvent {
    Datagram {
        from: usize,
        to: usize,
        bytes: Vec<u8>,
    },
    Stream {
        to: usize,
        conn: u64,
        bytes: Option<Vec<u8>>,
    },
    Wake {
        host: usize,
    },
    Probe {
        host: usize,
        check: CheckId,
        generation: u32,
        start: u64,
    },
    Opinion {
        host: usize,
        check: CheckId,
        ask: u64,
        start: u64,
    },
}

pub fn check_id(n: u32) -> CheckId {
    CheckId::of_canonical(&n.to_le_bytes())
}

pub fn check_ids(n: u32) -> Vec<CheckId> {
    (0..n).map(check_id).collect()
}

pub fn host_addr(host: usize) -> SocketAddr {
    let [_, _, high, low] = u32::try_from(host + 1).unwrap().to_be_bytes();
    SocketAddr::from(([127, 1, high, low], 7_946))
}

/// Returns the index of the host with the address `at`, or `usize::MAX` for an address that a
/// faulty member invented.
fn host_for_addr(at: SocketAddr) -> usize {
    (0..512)
        .find(|&host| host_addr(host) == at)
        .unwrap_or(usize::MAX)
}

impl Pop {
    pub fn new(hosts: usize, seed: u8) -> Self {
        Self::with_config(hosts, seed, |_| {})
    }

    pub fn with_config(
        hosts: usize,
        seed: u8,
        configure: impl Fn(&mut NodeConfig) + 'static,
    ) -> Self {
        Self {
            now: Time::from_millis(1_000),
            hosts: (0..hosts).map(|_| Host::new()).collect(),
            loss_percent: 0,
            links: CutLinks::default(),
            down: BTreeSet::new(),
            blind: BTreeSet::new(),
            unmeasurable: BTreeSet::new(),
            stuck: BTreeSet::new(),
            slots_lost: false,
            garbler: garbler::Garbler::default(),
            tries: Vec::new(),
            probes: Vec::new(),
            bytes: 0,
            bulk_bytes: 0,
            queue: EventQueue::default(),
            accepted: 0,
            rng: Rng::from_seed([seed; 32]),
            configure: Box::new(configure),
        }
    }

    /// Creates a POP in which all `hosts` have the same `n` checks, and runs it until it reaches a
    /// steady state.
    pub fn new_converged(hosts: usize, n: u32, seed: u8) -> Self {
        let mut pop = Self::new(hosts, seed);
        pop.start_all_hosts(&check_ids(n));
        pop.run_for(Duration::from_secs(8));
        pop
    }

    pub fn start_all_hosts(&mut self, checks: &[CheckId]) {
        for host in 0..self.hosts.len() {
            self.start_host(host, checks);
        }
    }

    pub fn host_name(host: usize) -> String {
        format!("edge-{host}")
    }

    pub fn node_id(host: usize) -> NodeId {
        NodeId::of_name(&Self::host_name(host))
    }

    /// Starts or restarts the agent on `host`, with `checks` configured.
    pub fn start_host(&mut self, host: usize, checks: &[CheckId]) {
        let seeds = (0..self.hosts.len().min(3))
            .filter(|&seed| seed != host)
            .map(host_addr)
            .collect();
        let mut config = NodeConfig {
            boot: self.rng.next_u64(),
            persisted_epoch: self.hosts[host].epoch,
            wall_at_zero_ms: WALL_MS.saturating_add_signed(self.hosts[host].wall_off_ms),
            overrides: self.hosts[host].kept.clone(),
            seeds,
            rng_seed: self.rng.random_bytes(),
            ..NodeConfig::new(Self::host_name(host), host_addr(host))
        };
        (self.configure)(&mut config);
        let node = Node::new(config, self.now);
        let this = &mut self.hosts[host];
        this.starts += 1;
        this.node = Some(node);
        this.probers.clear();
        this.streams.clear();
        this.wake = Time::NEVER;
        this.left = false;
        this.forced.clear();
        this.checks = checks.iter().copied().collect();
        self.change_checks(host, checks, &[], false);
    }

    /// Stops the agent on `host` without any shutdown, like SIGKILL.
    pub fn kill_host(&mut self, host: usize) {
        let this = &mut self.hosts[host];
        this.node = None;
        this.probers.clear();
        this.starts += 1;
    }

    pub fn add_checks(&mut self, host: usize, checks: &[CheckId]) {
        self.hosts[host].checks.extend(checks);
        self.change_checks(host, checks, &[], false);
    }

    pub fn remove_checks(&mut self, host: usize, checks: &[CheckId]) {
        for check in checks {
            self.hosts[host].checks.remove(check);
            self.hosts[host].table.remove(check);
        }
        self.change_checks(host, &[], checks, false);
    }

    pub fn change_checks(&mut self, host: usize, add: &[CheckId], remove: &[CheckId], more: bool) {
        let add: Vec<_> = add
            .iter()
            .map(|&check| (check, default_check_meta()))
            .collect();
        let add = &add;
        self.feed_input(host, Input::Checks { add, remove, more });
    }

    pub fn feed_input(&mut self, host: usize, input: Input<'_>) {
        let now = self.now;
        if let Some(node) = &mut self.hosts[host].node {
            node.handle(now, input);
            self.perform_outputs(host);
        }
    }

    /// Submits an operator's override to `host`. `duration_ms` is its duration in milliseconds.
    pub fn apply_override(
        &mut self,
        host: usize,
        op: Op,
        names: &[&str],
        duration_ms: Option<u64>,
    ) -> Decided {
        let now = self.now;
        let request = DecisionRequest {
            op,
            names: names.iter().map(|name| Arc::from(*name)).collect(),
            for_ms: duration_ms,
            who: format!("someone@{host}"),
            why: "a test".into(),
        };
        let node = self.hosts[host].node.as_mut().expect("the host is running");
        let decided = node
            .apply_override(now, request)
            .expect("the override is accepted");
        self.perform_outputs(host);
        decided
    }

    pub fn node(&self, host: usize) -> &Node {
        self.hosts[host].node.as_ref().expect("the host is running")
    }

    pub fn running_hosts(&self) -> Vec<usize> {
        (0..self.hosts.len())
            .filter(|&host| self.hosts[host].node.is_some())
            .collect()
    }

    pub fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some((at_us, happening)) = self.queue.pop_due(end.as_micros()) {
            self.now = self.now.max(Time::from_micros(at_us));
            self.handle_event(happening);
        }
        self.now = end;
    }

    /// Runs the POP until `condition` returns `true`, and returns the elapsed time. Returns `None`
    /// if that takes longer than `limit`.
    pub fn run_until(
        &mut self,
        limit: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> Option<Duration> {
        let start = self.now;
        let end = start + limit;
        while !condition(self) {
            if self.now >= end {
                return None;
            }
            self.run_for(Duration::from_millis(1));
        }
        Some(self.now.since(start))
    }

    fn handle_event(&mut self, happening: SimEvent) {
        match happening {
            SimEvent::Datagram { from, to, bytes } => {
                let mut frame = FrameBuf::copied(&bytes);
                self.feed_input(
                    to,
                    Input::Datagram {
                        from: host_addr(from),
                        bytes: frame.as_mut_slice(),
                        age: Duration::ZERO,
                    },
                );
            }
            SimEvent::Stream { to, conn, bytes } => {
                let conn = ConnId(conn);
                match bytes {
                    Some(bytes) => {
                        let mut frame = FrameBuf::copied(&bytes);
                        let event = BulkEvent::Frame(frame.as_mut_slice());
                        self.feed_input(to, Input::Bulk { conn, event });
                    }
                    None => self.feed_input(
                        to,
                        Input::Bulk {
                            conn,
                            event: BulkEvent::Closed,
                        },
                    ),
                }
            }
            SimEvent::Wake { host } => {
                if self.hosts[host].wake == self.now {
                    self.hosts[host].wake = Time::NEVER;
                    self.feed_input(host, Input::Tick);
                }
            }
            SimEvent::Probe {
                host,
                check,
                generation,
                start,
            } => {
                if self.hosts[host].starts == start {
                    self.run_probe(host, check, generation);
                }
            }
            SimEvent::Opinion {
                host,
                check,
                ask,
                start,
            } => {
                if self.hosts[host].starts == start {
                    let answer = if self.unmeasurable.contains(&(host, check)) {
                        Vote::Silent
                    } else if self.would_probe_pass(host, check) {
                        Vote::Pass
                    } else {
                        Vote::Fail
                    };
                    self.deliver_probe_report(host, check, 0, ReportKind::Opinion { ask, answer });
                }
            }
        }
    }

    fn schedule_event(&mut self, at: Time, happening: SimEvent) {
        self.queue.push(at.max(self.now).as_micros(), happening);
    }

    fn perform_outputs(&mut self, host: usize) {
        while let Some(output) = self.hosts[host].node.as_mut().and_then(Node::poll_output) {
            match output {
                Output::Datagram { to, bytes } => {
                    self.bytes += bytes.len() as u64 + 28;
                    let to = host_for_addr(to);
                    let lost = self.rng.random_below(100) < self.loss_percent
                        || self.slots_lost && is_replication_frame(&bytes);
                    if !lost && to < self.hosts.len() && !self.links.is_cut(host, to) {
                        let bytes = self.garbler.corrupt_if_faulty(host, bytes);
                        let delay = Duration::from_micros(80 + self.rng.random_below(40) as u64);
                        self.schedule_event(
                            self.now + delay,
                            SimEvent::Datagram {
                                from: host,
                                to,
                                bytes,
                            },
                        );
                    }
                }
                // The simulated probers have no fast interval.
                Output::Hurry(_) | Output::Resolve { .. } | Output::Expedite { .. } => {}
                Output::BulkConnect { conn, to, hello } => {
                    let to = host_for_addr(to);
                    let open = !self.slots_lost
                        && !self.links.is_cut(host, to)
                        && self.hosts.get(to).is_some_and(|host| host.node.is_some());
                    if open {
                        self.accepted += 1;
                        let accepted = self.accepted | ConnId::ACCEPTED;
                        self.hosts[host].streams.insert(conn.0, (to, accepted));
                        self.hosts[to].streams.insert(accepted, (host, conn.0));
                        self.send_on_stream(host, conn.0, Some(hello));
                    } else {
                        let event = SimEvent::Stream {
                            to: host,
                            conn: conn.0,
                            bytes: None,
                        };
                        self.schedule_event(self.now + Duration::from_millis(1), event);
                    }
                }
                Output::BulkSend { conn, bytes } => self.send_on_stream(host, conn.0, Some(bytes)),
                Output::BulkClose { conn } => {
                    self.send_on_stream(host, conn.0, None);
                    self.hosts[host].streams.remove(&conn.0);
                }
                Output::Start {
                    check,
                    generation,
                    inherit,
                    first,
                } => self.start_probing(host, check, generation, inherit, first),
                Output::Stop { check } => {
                    let was = self.hosts[host].probers.remove(&check);
                    assert!(was.is_some(), "stopped without a start: {check}");
                }
                Output::Attend { check } => {
                    let prober = self.hosts[host].probers.get_mut(&check);
                    prober.expect("attended while probing").attend = true;
                }
                // These tests start no POP-wide queries.
                Output::Queried { .. } => {}
                Output::Ask { check, ask } => {
                    let start = self.hosts[host].starts;
                    let event = SimEvent::Opinion {
                        host,
                        check,
                        ask,
                        start,
                    };
                    self.schedule_event(self.now + Duration::from_micros(400), event);
                }
                Output::Publish { check, what } => {
                    let this = &mut self.hosts[host];
                    this.table_at.insert(check, self.now);
                    match what {
                        Some(what) => this.table.insert(check, what),
                        None => this.table.remove(&check),
                    };
                }
                Output::Override { name, what } => {
                    let forced = &mut self.hosts[host].forced;
                    match what {
                        Some(what) => forced.insert(name.to_string(), what),
                        None => forced.remove(&*name),
                    };
                }
                Output::OverridesSettled => {}
                Output::KeepOverrides(kept) => self.hosts[host].kept = (*kept).clone(),
                Output::PersistEpoch(epoch) => self.hosts[host].epoch = epoch,
                Output::Left => {
                    self.hosts[host].left = true;
                    self.kill_host(host);
                    return;
                }
                Output::Conflict { .. } => {
                    self.hosts[host].conflict = true;
                    self.kill_host(host);
                    return;
                }
                Output::Event(event) => self.hosts[host].events.push((self.now, event)),
            }
        }
        let due = self.node(host).next_timeout().max(self.now);
        let wake = self.hosts[host].wake;
        if due < wake || (wake < due && wake <= self.now) {
            self.hosts[host].wake = due;
            self.schedule_event(due, SimEvent::Wake { host });
        }
    }

    fn send_on_stream(&mut self, from: usize, conn: u64, bytes: Option<Vec<u8>>) {
        let Some(&(to, conn)) = self.hosts[from].streams.get(&conn) else {
            return;
        };
        self.bulk_bytes += bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
        let delay = Duration::from_micros(300);
        let bytes = bytes.map(|bytes| self.garbler.corrupt_if_faulty(from, bytes));
        self.schedule_event(self.now + delay, SimEvent::Stream { to, conn, bytes });
    }
}

impl Host {
    fn new() -> Self {
        Self {
            node: None,
            checks: BTreeSet::new(),
            table: BTreeMap::new(),
            table_at: BTreeMap::new(),
            events: Vec::new(),
            left: false,
            conflict: false,
            epoch: 0,
            kept: KeptOverrides::default(),
            forced: BTreeMap::new(),
            wall_off_ms: 0,
            starts: 0,
            probers: BTreeMap::new(),
            streams: BTreeMap::new(),
            wake: Time::NEVER,
        }
    }
}

/// Returns whether the unencrypted frame in `bytes` carries a replication message.
fn is_replication_frame(bytes: &[u8]) -> bool {
    let body = FrameBuf::copied(&bytes[HEADER_BYTES..bytes.len() - TAG_BYTES]);
    let packet = access(body.as_slice()).expect("the harness encoded this packet");
    matches!(packet.body, ArchivedBody::Replica(_))
}

fn default_check_meta() -> CheckMeta {
    CheckMeta {
        interval: INTERVAL,
        timeout: TIMEOUT,
        carried: None,
        network: 0,
        reference: false,
        able: true,
        unresolved: false,
    }
}

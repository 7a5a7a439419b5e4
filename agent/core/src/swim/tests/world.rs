//! A simulated POP for membership tests. Datagrams can be delayed, lost or blocked by a partition,
//! and nodes can crash, stall and restart.

use core::cmp::Reverse;
use core::net::SocketAddr;
use core::time::Duration;
use std::collections::{BTreeMap, BinaryHeap};

use watchfire_testkit::{CutLinks, EventQueue};
use watchfire_wire::frame::{FrameBuf, OVERHEAD_BYTES};
use watchfire_wire::limits::DATAGRAM_BYTES;
use watchfire_wire::message::swim::Profile;
use watchfire_wire::message::{ArchivedBody, Body, Message, Packet};
use watchfire_wire::{Actor, NodeId, Time};

use crate::budget::Budget;
use crate::rng::Rng;
use crate::swim::{Membership, Output, State, SwimConfig};

/// The one-way latency of the simulated network.
pub(crate) const ONE_WAY_DELAY: Duration = Duration::from_micros(100);
/// The combined size of the IPv4 and UDP headers.
pub(crate) const IP_UDP_BYTES: u64 = 28;

/// A datagram in transit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Datagram {
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
    pub(crate) body: Vec<u8>,
}

pub(crate) struct Node {
    pub(crate) swim: Option<Membership>,
    pub(crate) name: String,
    pub(crate) addr: SocketAddr,
    pub(crate) group: u8,
    pub(crate) stalled_until: Time,
    /// The time until which the node's traffic is held back in both directions. Its timers keep
    /// running.
    pub(crate) blocked_until: Time,
    pub(crate) bytes: u64,
    pub(crate) packets: u64,
    pub(crate) budget: Budget,
}

pub(crate) struct World {
    pub(crate) now: Time,
    pub(crate) nodes: Vec<Node>,
    pub(crate) at: BTreeMap<SocketAddr, usize>,
    pub(crate) config: SwimConfig,
    pub(crate) loss: f64,
    pub(crate) seeds: Vec<SocketAddr>,
    /// The links that are cut, in addition to those between partition groups.
    pub(crate) links: CutLinks<SocketAddr>,
    /// The emitted membership events, each with its time and node index. Sends are not logged.
    pub(crate) log: Vec<(Time, usize, Output)>,
    /// Every sent datagram, if a test has enabled recording by setting this field to `Some`.
    pub(crate) record: Option<Vec<Datagram>>,
    queue: EventQueue<Datagram>,
    /// The pending timer wakeups. At equal times, they run after all datagrams and in node order.
    ticks: BinaryHeap<Reverse<(Time, usize)>>,
    rng: Rng,
}

pub(crate) fn node_addr(n: usize) -> SocketAddr {
    let high = u8::try_from(n / 250).expect("a small POP");
    let low = u8::try_from(n % 250).expect("below 250");
    SocketAddr::from(([10, 0, high, low + 1], 7_946))
}

pub(crate) fn make_profile(name: &str, addr: SocketAddr) -> Profile {
    Profile {
        name: name.to_owned(),
        addr,
        capacity: 100,
        draining: false,
        prober_healthy: true,
        braked: [false; 2],
        checks: 0,
        keys: Vec::new(),
        protocol_min: 1,
        protocol_max: 1,
    }
}

impl World {
    /// Creates a POP of `n` nodes that start together and use the first three as seeds.
    pub(crate) fn new(n: usize, seed: u8, config: SwimConfig) -> Self {
        let mut world = Self::new_empty(seed, config);
        for index in 0..n {
            world.add_node(&format!("n{index}"), node_addr(index), 1_000);
        }
        world
    }

    pub(crate) fn new_empty(seed: u8, config: SwimConfig) -> Self {
        Self {
            now: Time::from_millis(1_000),
            nodes: Vec::new(),
            at: BTreeMap::new(),
            config,
            loss: 0.0,
            seeds: (0..3).map(node_addr).collect(),
            links: CutLinks::default(),
            log: Vec::new(),
            record: None,
            queue: EventQueue::default(),
            ticks: BinaryHeap::new(),
            rng: Rng::from_seed([seed; 32]),
        }
    }

    /// Creates a POP of `n` nodes whose views have converged, with an empty log.
    pub(crate) fn new_converged(n: usize, seed: u8) -> Self {
        let mut world = Self::new(n, seed, SwimConfig::default());
        world.run_until_converged(Duration::from_secs(12));
        // Let the send budgets refill after the joins.
        world.run_for(Duration::from_secs(5));
        world.assert_converged();
        world.log.clear();
        world
    }

    pub(crate) fn add_node(&mut self, name: &str, addr: SocketAddr, epoch: u64) -> usize {
        let index = self.nodes.len();
        self.nodes.push(Node {
            swim: None,
            name: name.to_owned(),
            addr,
            group: 0,
            stalled_until: Time::ZERO,
            blocked_until: Time::ZERO,
            bytes: 0,
            packets: 0,
            budget: Budget::new(),
        });
        self.start_node(index, epoch);
        index
    }

    /// Starts a new agent instance with `epoch` on the node `index`, for example after a crash.
    pub(crate) fn start_node(&mut self, index: usize, epoch: u64) {
        let (name, addr) = (self.nodes[index].name.clone(), self.nodes[index].addr);
        let me = Actor {
            node: NodeId::from_name(&name),
            epoch,
            boot: self.rng.next_u64(),
        };
        let seeds = self.seeds.clone();
        let rng = self.rng.split();
        let config = self.config.clone();
        let swim = Membership::new(config, me, make_profile(&name, addr), seeds, self.now, rng);
        self.nodes[index].swim = Some(swim);
        self.at.insert(addr, index);
        self.ticks.push(Reverse((self.now, index)));
    }

    pub(crate) fn crash_node(&mut self, index: usize) -> Actor {
        let actor = self.membership(index).actor();
        self.nodes[index].swim = None;
        actor
    }

    pub(crate) fn membership(&self, index: usize) -> &Membership {
        self.nodes[index]
            .swim
            .as_ref()
            .expect("the node is running")
    }

    /// Calls `action` on the membership of the node `index`, and performs the resulting outputs.
    pub(crate) fn with_membership(
        &mut self,
        index: usize,
        action: impl FnOnce(&mut Membership, Time, &mut Vec<Output>),
    ) {
        let mut action = Some(action);
        self.run_action(index, &mut |swim, now, out| {
            if let Some(action) = action.take() {
                action(swim, now, out);
            }
        });
    }

    fn run_action(
        &mut self,
        index: usize,
        action: &mut dyn FnMut(&mut Membership, Time, &mut Vec<Output>),
    ) {
        let mut out = Vec::new();
        let now = self.now;
        let node = &mut self.nodes[index];
        let Some(swim) = &mut node.swim else {
            return;
        };
        swim.set_send_allowance(node.budget.allowance(now));
        action(swim, now, &mut out);
        let actor = swim.actor();
        let next = swim.next_timeout();
        out.retain(|output| match output {
            Output::Send { class, .. } => {
                let granted = node.budget.allowance(now).allows(*class);
                if granted {
                    node.budget.charge_datagram(now, DATAGRAM_BYTES / 2);
                }
                granted
            }
            _ => true,
        });
        self.ticks.push(Reverse((next.max(now), index)));
        for output in out {
            match output {
                Output::Send {
                    to, body, rumors, ..
                } => {
                    let packet = Packet {
                        from: actor,
                        body: Body::Swim(body),
                        rumors,
                    };
                    self.send_packet(index, to, &packet);
                }
                Output::PeerDigest { .. } | Output::PeerClock { .. } => {}
                Output::EpochNeeded(epoch) => {
                    self.log.push((now, index, Output::EpochNeeded(epoch)));
                    self.run_action(index, &mut |swim, now, out| {
                        swim.adopt_epoch(now, epoch, out)
                    });
                }
                other => self.log.push((now, index, other)),
            }
        }
    }

    fn send_packet(&mut self, index: usize, to: SocketAddr, packet: &Packet) {
        let mut frame = FrameBuf::new();
        let body = packet.encode(DATAGRAM_BYTES, &mut frame);
        let body = body.expect("the packet fits in a datagram").body().to_vec();
        let node = &mut self.nodes[index];
        node.bytes += (body.len() + OVERHEAD_BYTES) as u64 + IP_UDP_BYTES;
        node.packets += 1;
        let datagram = Datagram {
            from: node.addr,
            to,
            body,
        };
        if let Some(record) = &mut self.record {
            record.push(datagram.clone());
        }
        let lost = (self.rng.next_u32() as f64) < self.loss * f64::from(u32::MAX);
        let crosses = self
            .at
            .get(&to)
            .is_some_and(|&other| self.nodes[other].group != self.nodes[index].group);
        let blocked = self.links.is_cut(datagram.from, to);
        if !lost && !crosses && !blocked {
            let held = self.nodes[index]
                .blocked_until
                .saturating_duration_since(self.now);
            self.inject_datagram(datagram, held + ONE_WAY_DELAY);
        }
    }

    /// Schedules the delivery of `datagram` after the delay `after`, bypassing loss and partitions.
    pub(crate) fn inject_datagram(&mut self, datagram: Datagram, after: Duration) {
        self.queue.push((self.now + after).as_micros(), datagram);
    }

    pub(crate) fn run_for(&mut self, span: Duration) {
        let end = self.now + span;
        loop {
            let datagram = self.queue.next_us().map(Time::from_micros);
            let tick = self.ticks.peek().map(|Reverse((time, _))| *time);
            let Some(next) = [datagram, tick].into_iter().flatten().min() else {
                break;
            };
            if next > end {
                break;
            }
            self.now = self.now.max(next);
            if datagram == Some(next) {
                let Some((_, datagram)) = self.queue.pop() else {
                    break;
                };
                self.deliver_datagram(datagram);
            } else {
                let Some(Reverse((_, index))) = self.ticks.pop() else {
                    break;
                };
                self.tick_node(index);
            }
        }
        self.now = end;
    }

    fn tick_node(&mut self, index: usize) {
        let node = &self.nodes[index];
        let Some(swim) = &node.swim else {
            return;
        };
        if node.stalled_until > self.now {
            // After a stall, timers run before queued datagrams, as they can in the real loop.
            self.ticks.push(Reverse((node.stalled_until, index)));
        } else if swim.next_timeout() <= self.now {
            self.with_membership(index, |swim, now, out| swim.tick(now, out));
        }
    }

    fn deliver_datagram(&mut self, datagram: Datagram) {
        let Some(&index) = self.at.get(&datagram.to) else {
            return;
        };
        let node = &self.nodes[index];
        if node.swim.is_none() {
            return;
        }
        let shut = node.stalled_until.max(node.blocked_until);
        if shut > self.now {
            let wait = shut.saturating_duration_since(self.now) + Duration::from_micros(50);
            return self.inject_datagram(datagram, wait);
        }
        let buffer = FrameBuf::from_slice(&datagram.body);
        let packet = Packet::decode(buffer.as_slice()).expect("the packet is valid");
        let sender = Actor::from(&packet.from);
        let ArchivedBody::Swim(body) = &packet.body else {
            panic!("expected a membership message")
        };
        let from = datagram.from;
        self.with_membership(index, |swim, now, out| {
            swim.handle_message(now, from, sender, body, &packet.rumors, out);
        });
    }

    /// Returns the time and node index of each logged output that matches `predicate`.
    pub(crate) fn find_outputs(&self, predicate: impl Fn(&Output) -> bool) -> Vec<(Time, usize)> {
        let log = self.log.iter();
        log.filter(|(_, _, output)| predicate(output))
            .map(|(time, index, _)| (*time, *index))
            .collect()
    }

    pub(crate) fn running_nodes(&self) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|&index| self.nodes[index].swim.is_some())
            .collect()
    }

    /// Returns `true` if every running node lists exactly the other running nodes as living, and no
    /// member is suspected.
    pub(crate) fn is_converged(&self) -> bool {
        let running = self.running_nodes();
        let views: Vec<u64> = running
            .iter()
            .map(|&n| self.membership(n).view_digest())
            .collect();
        let has_no_suspects = |n: usize| {
            let members = self.membership(n).members();
            members
                .filter(|member| member.state.is_living())
                .all(|member| member.state == State::Alive)
        };
        running.iter().all(|&n| {
            self.membership(n).living_count() + 1 == running.len()
                && self.membership(n).is_admitted()
        }) && views.windows(2).all(|pair| pair[0] == pair[1])
            && running.iter().all(|&n| has_no_suspects(n))
    }

    pub(crate) fn assert_converged(&self) {
        let running = self.running_nodes();
        let living: Vec<usize> = running
            .iter()
            .map(|&n| self.membership(n).living_count())
            .collect();
        assert!(self.is_converged(), "at {}: living {living:?}", self.now);
    }

    /// Runs until the views have converged, and returns the elapsed time. Panics after `limit`.
    pub(crate) fn run_until_converged(&mut self, limit: Duration) -> Duration {
        let start = self.now;
        while !self.is_converged() {
            assert!(
                self.now.saturating_duration_since(start) < limit,
                "no agreement within {limit:?}"
            );
            self.run_for(Duration::from_millis(10));
        }
        self.now.saturating_duration_since(start)
    }
}

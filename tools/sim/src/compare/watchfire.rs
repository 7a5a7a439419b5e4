//! Runs Watchfire's production core, without checks, for the membership comparison.

mod deprecated;

pub use self::deprecated::*;

use rkyv::util::AlignedVec;
use watchfire_core::io::{Event, Input};
use watchfire_host::Effect as HostEffect;
use watchfire_testkit::SeededRng;
use watchfire_wire::{Actor, NodeId, Time};

use super::net::{ContestMember, PeerEffect};
use crate::agent::{Agent, AgentConfig};
use crate::endpoint::{Endpoint, host_addr};

/// The number of members that serve as join seeds.
const JOIN_SEEDS: usize = 3;
/// The wall-clock time at virtual time zero, in Unix milliseconds.
const WALL_AT_ZERO_MS: u64 = 1_800_000_000_000;

/// A cluster member that runs Watchfire.
#[derive(Debug)]
pub struct WatchfirePeer {
    agent: Agent,
    members: usize,
    /// The index of each member, keyed by node ID.
    numbers: std::sync::Arc<std::collections::HashMap<NodeId, usize>>,
    buffer: AlignedVec<16>,
}

/// Returns a factory for the members of a cluster of size `n`, which share one index of node IDs.
pub fn member_factory(n: usize) -> impl Fn(usize, usize, SeededRng) -> WatchfirePeer {
    let numbers: std::collections::HashMap<NodeId, usize> = (0..n)
        .map(|i| (NodeId::of_name(&member_name(i)), i))
        .collect();
    let numbers = std::sync::Arc::new(numbers);
    move |me, n, mut rng| {
        let boot = AgentConfig {
            name: member_name(me),
            addr: host_addr(me),
            boot: rng.bits(),
            persisted_epoch: 0,
            overrides: watchfire_core::overrides::PersistedOverrides::default(),
            wall_at_zero_ms: WALL_AT_ZERO_MS,
            seeds: (0..n.min(JOIN_SEEDS))
                .filter(|&i| i != me)
                .map(host_addr)
                .collect(),
            table: watchfire_table::HeapStorage::new(),
            names: 1,
            rng_seed: rng.seed_bytes(),
            sealed: false,
            protocol_max: watchfire_wire::message::PROTOCOL,
            foreign_least: None,
            mutation: None,
            brake: false,
        };
        WatchfirePeer {
            agent: Agent::start(&boot, Time::ZERO),
            members: n,
            numbers: numbers.clone(),
            buffer: AlignedVec::new(),
        }
    }
}

fn member_name(i: usize) -> String {
    format!("edge-{i}")
}

impl WatchfirePeer {
    fn drain_effects(&mut self, out: &mut Vec<PeerEffect<Vec<u8>>>) {
        while let Some(output) = self.agent.poll_effect() {
            match output {
                HostEffect::Datagram { to, bytes } => {
                    if let Some(Endpoint::Host(to)) = Endpoint::from_addr(to, self.members) {
                        out.push(PeerEffect::Send {
                            to,
                            bytes: bytes.len(),
                            message: bytes,
                        });
                    }
                }
                HostEffect::Event(Event::Died(who)) => {
                    self.push_view_change(who, PeerEffect::Died, out)
                }
                HostEffect::Event(Event::Suspected(who)) => {
                    self.push_view_change(who, PeerEffect::Suspected, out)
                }
                HostEffect::Event(Event::Joined(who, _) | Event::Refuted(who)) => {
                    self.push_view_change(who, PeerEffect::Alive, out);
                }
                // Without checks, the agent does not replicate, probe or publish anything.
                _ => {}
            }
        }
    }

    fn push_view_change(
        &self,
        who: Actor,
        effect: fn(usize) -> PeerEffect<Vec<u8>>,
        out: &mut Vec<PeerEffect<Vec<u8>>>,
    ) {
        if let Some(&number) = self.numbers.get(&who.node) {
            out.push(effect(number));
        }
    }
}

impl ContestMember for WatchfirePeer {
    type Message = Vec<u8>;

    fn receive(
        &mut self,
        now_us: u64,
        from: usize,
        bytes: Vec<u8>,
        out: &mut Vec<PeerEffect<Vec<u8>>>,
    ) {
        self.buffer.clear();
        self.buffer.extend_from_slice(&bytes);
        let from = host_addr(from);
        self.agent.handle_input(
            Time(now_us),
            Input::Datagram {
                from,
                bytes: &mut self.buffer,
                age: core::time::Duration::ZERO,
            },
        );
        self.drain_effects(out);
    }

    fn wake(&mut self, now_us: u64, out: &mut Vec<PeerEffect<Vec<u8>>>) {
        self.agent.handle_input(Time(now_us), Input::Tick);
        self.drain_effects(out);
    }

    fn next_us(&self) -> u64 {
        self.agent.next_timeout().0
    }
}

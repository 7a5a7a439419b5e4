//! The production host, as the simulator starts it and looks into it. The only
//! file that knows how one is made.

use core::net::SocketAddr;
use std::sync::Arc;

use watchfire_core::gate::Sealing;
use watchfire_core::io::Input;
pub use watchfire_core::mutations::Mutation;
use watchfire_core::mutations::Mutations;
use watchfire_core::node::{Node, NodeConfig};
use watchfire_core::overrides::{
    Decided, Decision, DecisionError, DecisionRequest, KeptOverrides, POP,
};
use watchfire_core::swim::State;
use watchfire_host::{Effect, Host, OriginChange};
use watchfire_probe_core::engine::Report;
use watchfire_table::{Condition, Entry, HeapHome, HeapReader, Writer, WriterOptions};
use watchfire_wire::keys::{Key, KeyId, KeyRing};
use watchfire_wire::{Actor, Time};

/// What a process knows when it starts.
#[derive(Clone, Debug)]
pub struct Boot {
    /// Its configured name.
    pub name: String,
    /// Where others reach it.
    pub addr: SocketAddr,
    /// 64 random bits of this start.
    pub boot: u64,
    /// The epoch on its disk; 0 if there is none.
    pub persisted_epoch: u64,
    /// The decisions of operators on its disk.
    pub overrides: KeptOverrides,
    /// The wall clock at monotonic zero, milliseconds since 1970.
    pub wall_at_zero_ms: u64,
    /// Where to join.
    pub seeds: Vec<SocketAddr>,
    /// Its table: what an earlier process left there is adopted.
    pub table: HeapHome,
    /// Names to make room for in it.
    pub names: usize,
    /// Seed of its own randomness.
    pub rng_seed: [u8; 32],
    /// Seal frames with a real key.
    pub sealed: bool,
    /// The highest protocol version that it understands.
    pub protocol_max: u8,
    /// Slots on checks that nobody configures that it takes of one name; as many
    /// as ever unless said.
    pub foreign_least: Option<usize>,
    /// A bug to be found.
    pub mutation: Option<Mutation>,
    /// It holds Downs back when much fails at once.
    pub brake: bool,
}

/// The keys of all agents.
#[must_use]
pub fn keys(sealed: bool) -> Sealing {
    if !sealed {
        return Sealing::Insecure;
    }
    let id = KeyId::new(1).expect("1 is a key's id");
    Sealing::Sealed(KeyRing::of(id, Key::from_bytes(&[7; 32])))
}

/// Whether this build can plant bugs.
///
/// # Errors
/// It cannot, and what to do.
pub const fn can_plant() -> Result<(), &'static str> {
    if cfg!(feature = "mutations") {
        return Ok(());
    }
    Err("this simulator has no seeded bugs; build it with `--features mutations`")
}

fn planted(mutation: Mutation) -> Mutations {
    #[cfg(feature = "mutations")]
    return Mutations::only(mutation);
    #[cfg(not(feature = "mutations"))]
    panic!("{}: {:?}", mutation.as_str(), can_plant());
}

/// A running agent: the production host, with its table on the heap.
#[derive(Debug)]
pub struct Agent {
    host: Host<HeapHome>,
    table: HeapHome,
}

impl Agent {
    /// A process starts.
    #[must_use]
    pub fn start(boot: &Boot, now: Time) -> Self {
        let mut config = NodeConfig::new(boot.name.clone(), boot.addr);
        config.boot = boot.boot;
        config.persisted_epoch = boot.persisted_epoch;
        config.overrides = boot.overrides.clone();
        config.wall_at_zero_ms = boot.wall_at_zero_ms;
        config.seeds.clone_from(&boot.seeds);
        config.rng_seed = boot.rng_seed;
        config.protocol.1 = boot.protocol_max;
        config.ownership.brake.enabled = boot.brake;
        config.mutations = boot.mutation.map_or(Mutations::NONE, planted);
        config.keys = keys(boot.sealed);
        if let Some(least) = boot.foreign_least {
            config.replica.foreign_least = least;
        }
        let node = Node::new(config, now);
        let table = boot.table.clone();
        let options = WriterOptions {
            capacity: boot.names.max(1),
            ..WriterOptions::new(node.actor(), &boot.name)
        };
        let writer = Writer::open_in(table.clone(), &options, now.0.saturating_mul(1_000))
            .expect("the heap has room for a table");
        Self {
            host: Host::new(node, &boot.name, writer),
            table,
        }
    }

    /// See [`Host::handle`].
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        self.host.handle(now, input);
    }

    /// See [`Host::report`].
    pub fn report(&mut self, now: Time, report: Report) {
        self.host.handle_probe_report(now, report);
    }

    /// See [`Host::report_failures`].
    pub fn report_failures<'a>(&mut self, now: Time, names: impl IntoIterator<Item = &'a str>) {
        self.host.report_failures(now, names);
    }

    /// See [`Host::configure`].
    pub fn configure(&mut self, now: Time, change: &OriginChange) {
        self.host.configure_origins(now, change);
    }

    /// See [`Host::poll_name_demand`].
    pub fn poll_name_demand(
        &mut self,
        now: Time,
    ) -> Vec<(watchfire_wire::CheckId, watchfire_host::NameDemand)> {
        self.host.poll_name_demand(now)
    }

    /// See [`Host::decide`].
    ///
    /// # Errors
    /// What cannot be decided.
    pub fn decide(
        &mut self,
        now: Time,
        request: DecisionRequest,
    ) -> Result<Decided, DecisionError> {
        self.host.submit_override(now, request)
    }

    /// The decision of operators about a name, or about the POP, that is in force.
    #[must_use]
    pub fn override_of(&self, name: &str) -> Option<&Arc<Decision>> {
        if name == POP {
            self.host.active_freeze()
        } else {
            self.host.active_override(name)
        }
    }

    /// How the POP is by the header of its table.
    #[must_use]
    pub fn condition(&self) -> Condition {
        let reader = HeapReader::open(&self.table);
        reader.map_or_else(
            |_| Condition::default(),
            |it| it.view().pop_state().condition,
        )
    }

    /// See [`Host::prober_healthy`].
    pub fn prober_healthy(&mut self, now: Time, healthy: bool) -> bool {
        self.host.set_prober_healthy(now, healthy)
    }

    /// See [`Host::observe_probe_load`].
    pub fn observe_probe_load(&mut self, now: Time, delay: std::time::Duration) {
        self.host.observe_probe_load(now, delay, false);
    }

    /// See [`Host::heartbeat`].
    pub fn heartbeat(&mut self, now: Time) {
        self.host.write_heartbeat(now.0.saturating_mul(1_000));
    }

    /// See [`Host::poll_effect`].
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.host.poll_effect()
    }

    /// See [`Host::next_timeout`].
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        self.host.next_timeout()
    }

    /// What its table says of an origin, as a reader finds it.
    #[must_use]
    pub fn shown(&self, name: &str, now: Time) -> Option<Entry> {
        let mut reader = HeapReader::open(&self.table).ok()?;
        reader
            .get(name.as_bytes(), now.0.saturating_mul(1_000))
            .entry()
    }

    /// The node in it, for those who look into it.
    #[must_use]
    pub fn node(&self) -> &Node {
        self.host.node()
    }

    /// Who this is, in its present life.
    #[must_use]
    pub fn actor(&self) -> Actor {
        self.node().membership().actor()
    }

    /// The last sequence number that it wrote in its present life.
    #[must_use]
    pub fn written(&self) -> u64 {
        let me = self.actor();
        self.node()
            .log_claims()
            .find(|(actor, _, _)| *actor == me)
            .map_or(0, |(_, seq, _)| seq)
    }

    /// How many members it holds for alive, itself included.
    #[must_use]
    pub fn living_members(&self) -> usize {
        self.node()
            .members()
            .filter(|member| member.state == State::Alive)
            .count()
    }
}

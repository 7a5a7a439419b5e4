//! Wraps the production [`Host`] for the simulator. No other module constructs a `Host`.

use core::net::SocketAddr;
use std::sync::Arc;

use watchfire_core::gate::Sealing;
pub use watchfire_core::mutations::Mutation;
use watchfire_core::mutations::Mutations;
use watchfire_core::node::{Node, NodeConfig};
use watchfire_core::overrides::{Override, POP, PersistedOverrides};
use watchfire_core::swim::State;
use watchfire_host::Host;
use watchfire_table::{Condition, Entry, HeapReader, HeapStorage, Writer, WriterOptions};
use watchfire_wire::keys::{Key, KeyId, KeyRing};
use watchfire_wire::{Actor, Finding, Time};

/// The configuration and the persisted state with which an agent starts.
#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// The member's node name.
    pub name: String,
    /// The gossip address at which other members reach the agent.
    pub addr: SocketAddr,
    /// A random ID that identifies this agent instance.
    pub boot: u64,
    /// The epoch in the state directory, or 0 if none is stored.
    pub persisted_epoch: u64,
    /// The overrides in the state directory.
    pub overrides: PersistedOverrides,
    /// The wall-clock time at which the monotonic clock was zero, in Unix milliseconds.
    pub wall_at_zero_ms: u64,
    /// The addresses of the members through which the agent joins the POP.
    pub seeds: Vec<SocketAddr>,
    /// The storage for the table. The agent adopts the entries that a previous instance left there.
    pub table: HeapStorage,
    /// The capacity of the table, in origin names.
    pub names: usize,
    /// The seed of the agent's random number generator.
    pub rng_seed: [u8; 32],
    /// Whether the agent encrypts gossip frames with a real key.
    pub sealed: bool,
    /// The number of replicated records (slots) that each member may write for checks that no
    /// member has configured. `None` selects the production default.
    pub min_foreign_quota: Option<usize>,
    /// The deliberate bug to enable, if any.
    pub mutation: Option<Mutation>,
    /// Whether the brake is enabled, which suspends Down verdicts when many origins fail at once.
    pub brake: bool,
}

/// Returns the key ring that all simulated agents share, or no encryption if `sealed` is `false`.
#[must_use]
pub(crate) fn shared_keys(sealed: bool) -> Sealing {
    if !sealed {
        return Sealing::Insecure;
    }
    let id = KeyId::new(1).expect("1 is a valid key ID");
    Sealing::Sealed(KeyRing::new(id, Key::from_bytes(&[7; 32])))
}

/// Checks that this build supports mutations.
///
/// # Errors
/// Returns a message with the remedy if the Cargo feature `mutations` is disabled.
pub const fn ensure_mutations_supported() -> Result<(), &'static str> {
    if cfg!(feature = "mutations") {
        return Ok(());
    }
    Err("this simulator has no seeded bugs; build it with `--features mutations`")
}

fn enable_mutation(mutation: Mutation) -> Mutations {
    #[cfg(feature = "mutations")]
    return Mutations::only(mutation);
    #[cfg(not(feature = "mutations"))]
    panic!("{}: {:?}", mutation.as_str(), ensure_mutations_supported());
}

/// A running simulated agent. It wraps the production `Host` state machine, and keeps the verdict
/// table on the heap instead of in shared memory.
#[derive(Debug)]
pub struct Agent {
    /// The production state machine.
    pub host: Host<HeapStorage>,
    table: HeapStorage,
}

impl Agent {
    /// Starts an agent instance with the configuration and the persisted state in `boot`.
    #[must_use]
    pub fn start(boot: &AgentConfig, now: Time) -> Self {
        Self::start_with(boot, now, |_| {})
    }

    /// Like [`start`](Self::start), but passes the node's configuration through `edit`.
    pub(crate) fn start_with(
        boot: &AgentConfig,
        now: Time,
        edit: impl Fn(&mut NodeConfig),
    ) -> Self {
        let mut config = NodeConfig::new(boot.name.clone(), boot.addr);
        config.boot = boot.boot;
        config.persisted_epoch = boot.persisted_epoch;
        config.overrides = boot.overrides.clone();
        config.wall_at_zero_ms = boot.wall_at_zero_ms;
        config.seeds.clone_from(&boot.seeds);
        config.rng_seed = boot.rng_seed;
        config.ownership.brake.enabled = boot.brake;
        config.mutations = boot.mutation.map_or(Mutations::NONE, enable_mutation);
        config.keys = shared_keys(boot.sealed);
        if let Some(least) = boot.min_foreign_quota {
            config.replica.min_foreign_quota = least;
        }
        edit(&mut config);
        let node = Node::new(config, now);
        let table = boot.table.clone();
        let options = WriterOptions {
            capacity: boot.names.max(1),
            ..WriterOptions::new(node.actor(), &boot.name)
        };
        let writer = Writer::open_in(table.clone(), &options, now.0.saturating_mul(1_000))
            .expect("the heap has room for a table");
        let mut host = Host::new(node, &boot.name, writer);
        host.set_has_reports(true);
        Self { host, table }
    }

    /// Passes a proxy's `finding` about each origin in `names` to the host, as one batch.
    pub(crate) fn report_failures<'a>(
        &mut self,
        now: Time,
        names: impl IntoIterator<Item = &'a str>,
        finding: Finding,
    ) {
        for name in names {
            self.host.report_failure(now, name, finding);
        }
        self.host.flush(now);
    }

    pub(crate) fn estimate_probes_per_hour(&self) -> u64 {
        self.host.catalogue().scheduled_probes_per_hour() + self.host.foreign_probes_per_hour()
    }

    /// Returns the active override for the origin `name`, or the active freeze if `name` is
    /// [`POP`].
    #[must_use]
    pub fn active_override(&self, name: &str) -> Option<&Arc<Override>> {
        if name == POP {
            self.host.active_freeze()
        } else {
            self.host.active_override(name)
        }
    }

    /// Returns the POP's condition as shown in the header of the agent's table.
    #[must_use]
    pub(crate) fn pop_condition(&self) -> Condition {
        let reader = HeapReader::open(&self.table);
        reader.map_or_else(
            |_| Condition::default(),
            |it| it.view().pop_state().condition,
        )
    }

    /// Updates the table's heartbeat. See [`Host::write_heartbeat`].
    pub(crate) fn write_heartbeat(&mut self, now: Time) {
        self.host.write_heartbeat(now.0.saturating_mul(1_000));
    }

    /// Looks up the origin `name` in the agent's table, as a proxy would.
    #[must_use]
    pub(crate) fn table_entry(&self, name: &str, now: Time) -> Option<Entry> {
        let mut reader = HeapReader::open(&self.table).ok()?;
        reader
            .get(name.as_bytes(), now.0.saturating_mul(1_000))
            .entry()
    }

    /// Returns the protocol state machine, so that the simulator can check its invariants.
    #[must_use]
    pub fn node(&self) -> &Node {
        self.host.node()
    }

    /// Returns the ID of this agent instance.
    #[must_use]
    pub fn actor(&self) -> Actor {
        self.node().membership().actor()
    }

    /// Returns the last sequence number in this instance's own replication log, or 0 if it is
    /// empty.
    #[must_use]
    pub(crate) fn last_written_seq(&self) -> u64 {
        let me = self.actor();
        self.node()
            .log_claims()
            .find(|(actor, _, _)| *actor == me)
            .map_or(0, |(_, seq, _)| seq)
    }

    /// Returns the number of members that the agent considers alive, including itself.
    #[must_use]
    pub(crate) fn alive_member_count(&self) -> usize {
        self.node()
            .members()
            .filter(|member| member.state == State::Alive)
            .count()
    }
}

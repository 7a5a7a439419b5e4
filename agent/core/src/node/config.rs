//! The startup configuration of a node.

use core::net::SocketAddr;
use core::time::Duration;

use watchfire_wire::limits::DATAGRAM_BYTES;

use crate::gate::Sealing;
use crate::mutations::Mutations;
use crate::overrides::PersistedOverrides;
use crate::ownership::OwnershipConfig;
use crate::replica::ReplicaConfig;
use crate::swim::SwimConfig;

/// The startup configuration of a node. Start from [`NodeConfig::new`] and override fields.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's name, which identifies it in the POP.
    pub name: String,
    /// The UDP and TCP address at which other members reach this node.
    pub addr: SocketAddr,
    /// A random number that identifies this agent instance.
    pub boot: u64,
    /// The epoch that the previous instance persisted, or 0 if there is none.
    pub persisted_epoch: u64,
    /// The wall-clock time at which the monotonic clock was zero, in Unix milliseconds.
    pub wall_at_zero_ms: u64,
    /// Whether a time service, such as NTP, keeps the wall clock synchronized.
    pub wall_synchronised: bool,
    /// The overrides that the previous instance persisted.
    pub overrides: PersistedOverrides,
    /// The addresses through which the node joins. Without any, it is alone until others join it.
    pub seeds: Vec<SocketAddr>,
    /// Whether more seed addresses will arrive in an `Input::Seeds`. Until then, a node without
    /// seeds waits for `join_timeout` before it probes alone.
    pub awaits_seeds: bool,
    /// The node's weight in rendezvous hashing. A node with capacity 0 owns no checks.
    pub capacity: u16,
    /// The keys with which gossip frames are encrypted and authenticated.
    pub keys: Sealing,
    /// The time after which a node that could not join the POP starts probing alone.
    pub join_timeout: Duration,
    /// The time without a newly discovered member after which a joined node starts probing.
    pub join_settle_time: Duration,
    /// The maximum size of a datagram that the node sends, in bytes.
    pub datagram_bytes: usize,
    /// The seed of the node's random number generator. Agents take it from the operating system.
    pub rng_seed: [u8; 32],
    /// The membership settings. `datagram_bytes` and `mutations` override the values in them.
    pub swim: SwimConfig,
    /// The replication settings. `datagram_bytes` overrides the datagram size in them.
    pub replica: ReplicaConfig,
    /// The settings of check ownership, second opinions and the brake.
    pub ownership: OwnershipConfig,
    /// The retention periods of obsolete replication data.
    pub retention: Retention,
    /// The seeded bugs that are enabled, for simulator tests.
    pub mutations: Mutations,
}

/// The retention periods after which obsolete slots and replication logs are garbage-collected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The time between two rounds of garbage collection.
    pub every: Duration,
    /// The time for which a release (a former owner's last verdict record) is kept after it is
    /// superseded, so that members that lack the newer record still have a verdict.
    pub released: Duration,
    /// The minimum time between two garbage collections of this node's released verdict records.
    /// Each collection must be replicated to all members.
    pub between: Duration,
    /// The time between two garbage collections of this node's released verdict records while it
    /// writes nothing else. A collection is replicated like a write, so it is free only if it
    /// accompanies one.
    pub quiet: Duration,
    /// The time for which a release (a former owner's last verdict record) is kept if no record
    /// supersedes it. After that, it is rewritten if this node has the check configured, and is
    /// dropped otherwise. If no member has the check, `released` applies instead.
    pub orphan: Duration,
    /// The time for which the log of a replaced agent instance is kept if it provides no verdict.
    pub superseded: Duration,
    /// The time for which the log of a departed instance is kept if it sent implausible data.
    pub suspension: Duration,
    /// The longest time for which the log of a departed agent instance is kept.
    pub departed: Duration,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            every: Duration::from_secs(5),
            released: Duration::from_secs(30),
            between: Duration::from_secs(60),
            quiet: Duration::from_secs(600),
            orphan: Duration::from_secs(600),
            superseded: Duration::from_secs(30),
            suspension: Duration::from_secs(5),
            departed: Duration::from_secs(600),
        }
    }
}

impl NodeConfig {
    /// Returns the default configuration for a node called `name` that is reachable at `addr`.
    #[must_use]
    pub fn new(name: String, addr: SocketAddr) -> Self {
        Self {
            name,
            addr,
            boot: 0,
            persisted_epoch: 0,
            wall_at_zero_ms: 0,
            wall_synchronised: true,
            overrides: PersistedOverrides::default(),
            seeds: Vec::new(),
            awaits_seeds: false,
            capacity: 100,
            keys: Sealing::Insecure,
            join_timeout: Duration::from_secs(3),
            join_settle_time: Duration::from_millis(400),
            datagram_bytes: DATAGRAM_BYTES,
            rng_seed: [0; 32],
            swim: SwimConfig::default(),
            replica: ReplicaConfig::default(),
            ownership: OwnershipConfig::default(),
            retention: Retention::default(),
            mutations: Mutations::NONE,
        }
    }

    /// Returns this configuration with the failure detector's protocol period set to `period`.
    #[must_use]
    pub fn with_period(mut self, period: Duration) -> Self {
        self.swim.period = period;
        self
    }
}

//! Replicates verdicts between members with a delta-state CRDT.
//!
//! An *actor* is one agent instance. A *slot* is an actor's latest record about one check, and only
//! that actor writes it. A *log* holds all slots of one actor. A node's *claim* on a log is the
//! sequence number up to which it has received that log.
//!
//! The replicated state is a product of max-registers, one per actor and check. Batches carry new
//! slots to all nodes, and a node requests (*pulls*) the slots above its claims that it has missed.
//! See `docs/design/replication.md` for the invariants and their reasons.

mod arena;
mod batch;
mod cells;
mod compare;
mod config;
mod context;
mod delta;
#[cfg(any(test, feature = "exhaustive"))]
pub mod exhaustive;
mod fetch;
mod floors;
mod merge;
pub(crate) mod output;
mod progress;
mod pulls;
mod quota;
mod replicator;
mod reply;
mod rounds;
mod server;
mod slowdown;
mod store;
mod suspension;
mod tables;

pub(crate) use self::batch::broadcast_tree_children;
pub use self::cells::AuthoredSlot;
pub use self::config::{ReplicaConfig, ReplicaCounters};
pub use self::delta::PullReply;
pub(crate) use self::delta::{MAX_ACTOR, next_actor};
pub use self::floors::Floors;
pub use self::merge::Applied;
pub(crate) use self::output::{Peer, ReplicaOutput};
pub use self::replicator::Replicator;
pub use self::reply::Frame;
pub(crate) use self::slowdown::Slowdown;
pub use self::store::{Collect, Store};
pub use crate::hasher::CheckHasher;

#[cfg(test)]
mod tests;

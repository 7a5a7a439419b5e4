//! Processors in virtual time: work waits until its node's processor is free,
//! costs what was measured, and may share the processor with other nodes.
//!
//! A node has two threads, as in production: one for gossip and one for
//! probes. A [machine] runs threads in slices; the gossip thread
//! works off its inputs in the order of a [turn]; the probe
//! thread runs the production engine over simulated sockets. What
//! work costs is read from one [file](costs).

pub mod costs;
pub mod machine;
pub(crate) mod probes;
mod processors;
pub mod socket;
pub(crate) mod threads;
pub mod turn;

pub use costs::{BadCosts, Costs};
pub use machine::Cores;
pub(crate) use machine::{Task, gossip_of, probes_of};
pub(crate) use probes::{ProbeCommand, ProbeThread, SocketEvent};
pub(crate) use processors::Processors;
pub(crate) use threads::{GossipThread, ProcessCommand};

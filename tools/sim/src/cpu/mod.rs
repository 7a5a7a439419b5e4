//! The CPU model. Work waits for a free core and then takes a measured amount of virtual time.
//! Several nodes can share a core.
//!
//! As in production, a node has a gossip thread and a probe thread. The [machine] module runs
//! threads in time slices. The gossip thread handles its inputs in the order that [event_loop]
//! defines, and the probe thread runs the production engine over simulated sockets. The [costs] of
//! all operations come from one file.

pub mod costs;
pub mod event_loop;
pub mod machine;
pub(crate) mod probes;
mod processors;
pub mod socket;
pub(crate) mod threads;

pub use costs::{Costs, InvalidCosts};
pub use machine::Cores;
pub(crate) use machine::{Task, gossip_task, probe_task};
pub(crate) use probes::{ProbeThread, SocketEvent, ThreadCommand};
pub(crate) use processors::Processors;
pub(crate) use threads::{GossipThread, ProcessCommand};

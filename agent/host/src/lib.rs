//! One agent without its sockets, threads, files and clocks: the POP core, the
//! catalogue of what is configured, the publisher that writes the table, and
//! the adapter between the core and the probe engine.
//!
//! The agent's gossip thread and the simulator run the same [`Host`]: what goes
//! in are the core's inputs, the probe engine's reports and changes of the
//! origins; what comes out are [`Effect`]s to be carried out in order. Time is
//! an argument. The table is written in place, wherever its
//! [`Home`](watchfire_table::Home) is.
//!
//! A host that is alone is given an origin, and soon wants it probed:
//!
//! ```
//! use std::sync::Arc;
//!
//! use watchfire_core::io::Input;
//! use watchfire_core::node::{Node, NodeConfig};
//! use watchfire_host::{Effect, Host, OriginChange, Origins, ProbeEffect};
//! use watchfire_probe_core::CheckDraft;
//! use watchfire_table::{HeapHome, Writer, WriterOptions};
//! use watchfire_wire::Time;
//!
//! let mut now = Time::ZERO;
//! let node = Node::new(NodeConfig::new("edge-1".into(), "192.0.2.1:7946".parse()?), now);
//! let table = Writer::open_in(HeapHome::new(), &WriterOptions::new(node.actor(), "edge-1"), 1)?;
//! let mut host = Host::new(node, "edge-1", table);
//!
//! let shop = Arc::new(CheckDraft::tcp("192.0.2.10:80".parse()?).build()?);
//! let mut origins = Origins::default();
//! origins.names.insert("shop".into(), shop.id().into());
//! origins.checks.insert(shop.id(), Arc::clone(&shop));
//! host.configure(now, &OriginChange::between(None, &origins));
//!
//! let probed = loop {
//!     match host.poll_effect() {
//!         Some(Effect::Probe(ProbeEffect::Start { spec, .. })) => break spec,
//!         Some(_) => {}
//!         None => {
//!             now = host.next_timeout().max(now);
//!             host.handle(now, Input::Tick);
//!         }
//!     }
//! };
//! assert_eq!(probed, shop);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

pub mod book;
mod catalogue;
mod certificates;
mod change;
mod combine;
mod cpu_budget;
mod crowd;
mod demand;
pub mod dns;
mod effect;
mod failover;
mod host;
pub mod limits;
mod pop_state;
mod probes;
mod publisher;
pub mod resolve;
mod shown;
mod spread;
mod tally;
mod turns;
mod unwritten;
mod written;

pub use catalogue::Catalogue;
pub use change::{OriginChange, Origins, Refusal};
pub use combine::{Combine, OriginChecks, Several, Together, together};
pub use cpu_budget::CpuBudget;
pub use demand::NameDemand;
pub use effect::{Effect, JointTransition, ProbeEffect, Trouble};
pub use host::Host;
pub use probes::Probes;
pub use publisher::Publisher;
pub use tally::Tally;

//! The logic of one agent, without sockets, threads, files or clocks. It combines the POP core, the
//! catalogue of configured origins, the publisher that writes the table, and the adapter to the
//! probe engine.
//!
//! The agent's gossip thread and the simulator run the same [`Host`]. It consumes the core's
//! inputs, probe reports and origin changes, and produces [`Output`]s that the caller must handle
//! in order. It receives the time as an argument, and writes the table directly to its
//! [`Storage`](watchfire_table::Storage).
//!
//! In this example, a single host is given an origin and requests that it be probed:
//!
//! ```
//! use std::sync::Arc;
//!
//! use watchfire_core::io::Input;
//! use watchfire_core::node::{Node, NodeConfig};
//! use watchfire_host::{Host, OriginChange, Origins, Output, ProbeCommand};
//! use watchfire_probe_core::CheckDraft;
//! use watchfire_table::{HeapStorage, Writer, WriterOptions};
//! use watchfire_wire::Time;
//!
//! let mut now = Time::ZERO;
//! let node = Node::new(NodeConfig::new("edge-1".into(), "192.0.2.1:7946".parse()?), now);
//! let table = Writer::open_in(HeapStorage::new(), &WriterOptions::new(node.actor(), "edge-1"), 1)?;
//! let mut host = Host::new(node, "edge-1", table);
//!
//! let shop = Arc::new(CheckDraft::tcp("192.0.2.10:80".parse()?).build()?);
//! let mut origins = Origins::default();
//! origins.names.insert("shop".into(), shop.id().into());
//! origins.checks.insert(shop.id(), Arc::clone(&shop));
//! host.configure_origins(now, &OriginChange::between(None, &origins));
//!
//! let probed = loop {
//!     match host.poll_output() {
//!         Some(Output::Probe(ProbeCommand::Start { spec, .. })) => break spec,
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
#![cfg_attr(
    test,
    allow(
        clippy::too_many_lines,
        reason = "a scenario reads best as one function"
    )
)]

mod cpu_budget;
pub mod dns;
mod host;
pub mod limits;
mod origins;
mod output;
mod probing;
mod publish;
mod view;

pub use cpu_budget::CpuBudget;
pub use dns::demand::NameDemand;
pub use dns::resolve;
pub use host::Host;
pub use origins::catalogue::Catalogue;
pub use origins::change::{OriginChange, Origins, Refusal};
pub use origins::combine::{Combine, CombinedChecks, CombinedVerdict, OriginChecks};
pub use origins::declared::{DeclaredPool, DeclaredServer};
pub use origins::destination_load::shortest_interval;
pub use origins::{group, per_address};
pub use output::{
    AvoidanceCause, AvoidanceRecord, LocalChange, OriginTransition, Output, ProbeCommand,
    TableProblem,
};
pub use probing::overload::OverloadChange;
pub use probing::probes::Probes;
pub use publish::preview::preview_table;
pub use publish::publisher::Publisher;
pub use publish::verdict_counts::VerdictCounts;
pub use view::LocalCounters;
pub use view::trigger_quota::TriggerQuota;

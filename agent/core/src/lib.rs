//! The distributed core of Watchfire: membership, verdict replication and check ownership.
//!
//! Each agent runs one [`Node`](node::Node), a state machine that consumes [`Input`](io::Input)s
//! and produces [`Output`](io::Output)s. A node has no sockets, clock, threads or entropy source,
//! and it receives the time as an argument. The agent and the simulator therefore run the same
//! code, and a seed reproduces any simulated failure. A node does not probe: it selects the checks
//! that this agent should probe, and receives their results.
//!
//! In this example, two nodes discover each other in virtual time, with a `Vec` as the network:
//!
//! ```
//! use std::net::SocketAddr;
//! use std::time::Duration;
//!
//! use watchfire_core::io::{Action, Input, Output};
//! use watchfire_core::node::{Node, NodeConfig};
//! use watchfire_wire::{Time, frame::FrameBuf};
//!
//! let addr = |host: u8| SocketAddr::from(([192, 0, 2, host], 7946));
//! let mut now = Time::ZERO;
//! let start = |host: u8| {
//!     let mut config = NodeConfig::new(format!("server-{host}"), addr(host));
//!     config.seeds = vec![addr(0), addr(1)];
//!     config.boot = u64::from(host);
//!     config.rng_seed = [host; 32];
//!     Node::new(config, now)
//! };
//! let mut nodes = [start(0), start(1)];
//!
//! while nodes.iter().any(|node| node.live_member_count() < 2) {
//!     now = nodes.iter().map(Node::next_timeout).min().expect("two nodes").max(now);
//!     assert!(now < Time::ZERO + Duration::from_secs(5), "discovery timed out");
//!     let mut network = Vec::new();
//!     for (host, node) in nodes.iter_mut().enumerate() {
//!         node.handle(now, Input::Tick);
//!         while let Some(output) = node.poll_output() {
//!             if let Output::Action(Action::Datagram { to, bytes }) = output {
//!                 network.push((addr(host as u8), to, bytes));
//!             }
//!         }
//!     }
//!     for (from, to, bytes) in network {
//! // A node decrypts a frame in place, so the buffer must be aligned.
//!         let mut frame = FrameBuf::from_slice(&bytes);
//!         let (bytes, age) = (frame.as_mut_slice(), Duration::ZERO);
//!         let to = usize::from(to == addr(1));
//!         nodes[to].handle(now, Input::Datagram { from, bytes, age });
//!     }
//! }
//! ```
//!
//! | module | purpose |
//! | --- | --- |
//! | [`io`] | all inputs and outputs of a node |
//! | [`node`] | combines membership, replication and ownership |
//! | [`swim`] | membership and failure detection |
//! | [`replica`] | replicates each member's verdict records to all members |
//! | [`ownership`] | check assignment, second opinions and the brake |
//! | [`holdings`] | tracks which checks each member has configured |
//! | [`overrides`] | replicates operators' overrides |
//! | [`reports`] | turns a proxy's failure reports into early probes |
//! | [`gate`], [`budget`] | frame authentication and send rate limits |
//! | [`limits`] | named limits |
//! | [`mutations`] | seeded bugs that show that the simulator detects faults |
//!
//! The design is described in `docs/design/membership.md`, `docs/design/replication.md`,
//! `docs/design/ownership.md` and `docs/design/path.md`.

#![forbid(unsafe_code)]
#![cfg_attr(
    test,
    allow(
        clippy::too_many_lines,
        reason = "a scenario reads best as one function"
    )
)]

pub mod budget;
pub mod compact;
pub mod counters;
#[cfg(test)]
mod fixtures;
pub mod gate;
mod hasher;
pub mod holdings;
pub mod io;
pub mod limits;
pub mod mutations;
pub mod node;
mod node_map;
mod override_record;
pub mod overrides;
pub mod ownership;
mod pop_clock;
pub mod prefetch;
pub mod query;
mod replay;
pub mod replica;
pub mod reports;
pub mod rng;
mod rtt;
pub mod swim;

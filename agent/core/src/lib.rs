//! The POP core: who is there, what each check's verdict is, and who probes it.
//!
//! One [`Node`](node::Node) runs on each server. It is told what happens
//! ([`Input`](io::Input)) and says what is to be done ([`Output`](io::Output)). It has no
//! socket, no clock, no thread and no randomness of its own: time comes in as an argument,
//! so the same code runs in the agent and in the simulator, and a seed plays every failure
//! again. It does not probe either: it says which checks are to be probed here, and is told
//! what was found.
//!
//! Two nodes find each other, in virtual time and over a network that is a `Vec`:
//!
//! ```
//! use std::net::SocketAddr;
//! use std::time::Duration;
//!
//! use watchfire_core::io::{Input, Output};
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
//! while nodes.iter().any(|node| node.living() < 2) {
//!     now = nodes.iter().map(Node::next_timeout).min().expect("two").max(now);
//!     assert!(now < Time::ZERO + Duration::from_secs(5), "they never met");
//!     let mut network = Vec::new();
//!     for (host, node) in nodes.iter_mut().enumerate() {
//!         node.handle(now, Input::Tick);
//!         while let Some(output) = node.poll_output() {
//!             if let Output::Datagram { to, bytes } = output {
//!                 network.push((addr(host as u8), to, bytes));
//!             }
//!         }
//!     }
//!     for (from, to, bytes) in network {
//!         // A node opens a frame where it lies, and that must be aligned.
//!         let mut frame = FrameBuf::copied(&bytes);
//!         let (bytes, age) = (frame.as_mut_slice(), Duration::ZERO);
//!         let to = usize::from(to == addr(1));
//!         nodes[to].handle(now, Input::Datagram { from, bytes, age });
//!     }
//! }
//! ```
//!
//! | module | idea |
//! | --- | --- |
//! | [`io`] | the whole boundary |
//! | [`node`] | the three machines below, put together |
//! | [`swim`] | membership: who is alive |
//! | [`replica`] | every member's slot on every check, on all members |
//! | [`ownership`] | who probes what, second opinions, the brake |
//! | [`holdings`] | who configures what |
//! | [`overrides`] | what operators decided |
//! | [`gate`], [`budget`] | what comes in, sealed; what may go out, and how much |
//! | [`limits`] | every bound, named |
//! | [`mutations`] | planted bugs, by which the simulator shows that it would find them |
//!
//! `docs/membership.md`, `docs/replication.md`, `docs/ownership.md` and `docs/brake.md` have the
//! rules and why simpler ones do not hold.

#![forbid(unsafe_code)]

pub mod budget;
pub mod counters;
pub mod gate;
mod hasher;
pub mod holdings;
pub mod io;
pub mod limits;
pub mod mutations;
pub mod node;
mod node_map;
pub mod overrides;
pub mod ownership;
pub mod prefetch;
pub mod query;
mod rate;
mod replay;
pub mod replica;
pub mod rng;
mod rtt;
pub mod swim;

//! Shared helpers for tests, benchmarks and tools. This crate depends on no other Watchfire crate,
//! so the tests of any crate can use it. It is not part of a release.
//!
//! - [`SeededRng`] is a reproducible random number generator.
//! - [`EventQueue`] orders events in virtual time, and [`CutLinks`] tracks the broken links of a
//!   virtual network. Neither reads a clock or opens a socket.
//! - [`AgentProcess`] is a real agent, [`ProxyProcess`] a real nginx or HAProxy, and [`Running`]
//!   any other program. Each ends with its test. [`nginx_config`] writes a configuration, and
//!   [`free_addrs`] returns addresses on which a server can listen.
//! - [`percentile`] and [`median`] summarize measurements.
//! - [`has_program`] and [`report_skip`] skip a test that lacks a program or a privilege.
//! - [`in_sandbox`] runs a test in its own network, where it can use fixed ports.
//! - [`StallMeter`] excludes the machine's stalls from a measured duration.
//! - [`wrap_markdown`] wraps the prose of a generated page.
//!
//! ```
//! use watchfire_testkit::{CutLinks, EventQueue, SeededRng};
//!
//! let mut rng = SeededRng::new(7);
//! let mut links = CutLinks::default();
//! links.partition(&['a', 'b'], &['c']);
//!
//! // Node a sends to the other two. A datagram takes about 100 microseconds.
//! let mut arrivals = EventQueue::default();
//! for to in ['b', 'c'] {
//!     if !links.is_cut('a', to) {
//!         arrivals.push(rng.range(80, 120), to);
//!     }
//! }
//! assert_eq!(arrivals.pop_due(50), None);
//! assert!(matches!(arrivals.pop_due(200), Some((80..120, 'b'))));
//! assert!(arrivals.is_empty());
//! ```

#![forbid(unsafe_code)]

mod installed;
mod links;
mod markdown;
mod ports;
mod process;
mod proxy;
mod queue;
mod rng;
mod sandbox;
mod stalls;
mod stats;

pub use installed::{
    has_file, has_haproxy, has_nginx, has_nginx_with_lua, has_program, has_root, program,
    report_skip,
};
pub use links::CutLinks;
pub use markdown::wrap_markdown;
pub use ports::{free_addrs, free_port};
pub use process::{AgentProcess, Running, run_ok, wait_until};
pub use proxy::{ProxyProcess, nginx_config, nginx_lua_config, nginx_user};
pub use queue::EventQueue;
pub use rng::SeededRng;
pub use sandbox::{can_sandbox, current_test_command, in_sandbox, in_sandbox_with_io_uring};
pub use stalls::StallMeter;
pub use stats::{median, percentile};

//! What tests, benches and tools share, so that each has only its own story to tell. It knows
//! nothing of Watchfire, so the tests of any crate may use it, and is never part of what ships.
//!
//! - [`SeededRng`] is chance that a seed replays.
//! - [`EventQueue`] is what happens next in a virtual world, and [`CutLinks`] who cannot reach
//!   whom there. Neither reads a clock or opens a socket.
//! - [`ProxyProcess`] is a real nginx or HAProxy that ends with its test. [`has_nginx`] and its
//!   like say whether there is one, [`free_addrs`] where it may listen.
//! - [`in_sandbox`] runs a test in its own network, where it can use fixed ports.
//!
//! ```
//! use watchfire_testkit::{CutLinks, EventQueue, SeededRng};
//!
//! let mut rng = SeededRng::new(7);
//! let mut links = CutLinks::default();
//! links.partition(&['a', 'b'], &['c']);
//!
//! // One calls the two others; a datagram takes about 100 microseconds.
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
mod ports;
mod proxy;
mod queue;
mod rng;
mod sandbox;

pub use installed::{has_haproxy, has_nginx, has_nginx_with_lua, program};
pub use links::CutLinks;
pub use ports::{free_addrs, free_port};
pub use proxy::{ProxyProcess, nginx_lua_config, nginx_user};
pub use queue::EventQueue;
pub use rng::SeededRng;
pub use sandbox::{can_sandbox, in_sandbox};

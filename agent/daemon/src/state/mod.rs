//! The files in the state directory (`node.state_dir`). Each name starts with the node's name.
//!
//! | file | content | module |
//! | --- | --- | --- |
//! | `.lock` | held while the agent runs | [`lock`] |
//! | `.epoch` | the epoch of the last start | [`epoch`] |
//! | `.peers` | addresses of other members | [`peers`] |
//! | `.overrides` | overrides, freezes and evictions | [`overrides`] |
//! | `.names` | resolved addresses | [`names`] |
//! | `.drains`, `.downs` | origins that were reported to HAProxy as draining or down | [`agent_check`] |
//! | `.origins/` | the last valid content of each origins file | [`last_good`] |
//! | `.added.toml`, `.remote.toml`, `.haproxy-HASH.toml`, `.envoy-HASH.toml` | generated origins files | [`crate::sources`] |
//! | `.history`, `.db`, `.webhook/`, `.nats/` | transitions, outages and undelivered events | [`crate::history`] |
//!
//! The names and formats are stable: every release must read the files of every earlier one.
//!
//! The control and gossip threads never write here, and no reload waits for a sync. Use
//! [`background`] for a file that only the next start needs, and [`write_promptly`] for a file that
//! this process reads back. [`latency`] measures both.

pub(crate) mod agent_check;
mod atomic_write;
pub(crate) mod background;
pub(crate) mod epoch;
pub(crate) mod last_good;
pub(crate) mod latency;
pub(crate) mod lock;
pub(crate) mod names;
pub(crate) mod overrides;
pub(crate) mod peers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub use self::atomic_write::{write_atomically, write_promptly};

/// Remembers whether the last write of a file has failed, so that a series of failures is logged once.
#[derive(Clone, Debug, Default)]
struct WriteFailures(Arc<AtomicBool>);

impl WriteFailures {
    /// Records the `error` of a write, and returns it unless the previous write has failed too.
    fn take_first<E>(&self, error: Option<E>) -> Option<E> {
        let is_known = self.0.swap(error.is_some(), Ordering::Relaxed);
        error.filter(|_| !is_known)
    }
}

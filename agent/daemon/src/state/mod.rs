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

pub use self::atomic_write::{write_atomically, write_promptly};

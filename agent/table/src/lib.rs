//! The shared-memory table: what proxies read before they send a request.
//!
//! One agent writes it, any process on the server reads it: origin name → verdict. A lookup
//! takes no lock, makes no system call, reads no clock and is never torn; the writer may die at
//! any instruction. A [`Writer`] makes the table, a [`Reader`] is shared by a proxy's threads,
//! and [`Usage`] is what it tells them to do with an origin.
//!
//! ```
//! use watchfire_table::{
//!     Entry, Reader, TableVerdict, Usage, WhenStale, Writer, WriterOptions, monotonic_ns,
//! };
//! use watchfire_wire::{Actor, NodeId};
//!
//! # let folder = tempfile::tempdir()?;
//! # let path = folder.path().join("table");
//! let agent = Actor { node: NodeId::of_name("server-1"), epoch: 1, boot: 7 };
//! let options = WriterOptions::new(agent, "server-1");
//! # // Wherever this runs; agents want a tmpfs.
//! # let options = WriterOptions { any_filesystem: true, ..options };
//! let mut writer = Writer::open(&path, &options, monotonic_ns())?;
//! let down = Entry { verdict: TableVerdict::Down, ..Entry::default() };
//! writer.set(b"origin-7", &down)?;
//!
//! let table = Reader::open(&path)?;
//! let usage = |name| table.usage(name, monotonic_ns(), WhenStale::Static);
//! assert_eq!(usage(b"origin-7"), Usage::DoNotUse);
//! assert_eq!(usage(b"origin-8"), Usage::Use, "nobody says that it is bad");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `LAYOUT.md` has every byte of it, and `include/watchfire.h` the same table for C.
//!
//! | module | idea |
//! | --- | --- |
//! | [`layout`] | where everything lies |
//! | `twin` | two copies and a counter: the entry protocol |
//! | [`entry`] | what is said of one origin |
//! | [`view`], [`verify`] | reading words as a table |
//! | `content`, [`writer`] | writing one file; growing and moving |
//! | [`home`], [`mod@file`], `mapping` | where tables live |
//! | [`notice`] | what the writer mended, for the log |
//! | [`pop_state`] | how the POP is, for people |
//! | [`rule`] | what it all means for a request |
//! | [`reader`] | the proxy's handle |
//! | [`answer`] | the answer in C's shape; C's functions are in `c/` |
//! | [`agentcheck`] | HAProxy's agent-check |

// This crate shares memory between processes, which cannot be said in safe
// Rust. Each block names the invariant that makes it sound.
#![allow(unsafe_code)]

#[doc(hidden)]
pub mod sync;
#[doc(hidden)]
pub mod twin;

// The model checker runs the entry protocol alone: its atomics live nowhere
// but on its own heap.
#[cfg(not(loom))]
pub mod agentcheck;
#[cfg(not(loom))]
pub mod answer;
#[cfg(not(loom))]
mod content;
#[cfg(not(loom))]
pub mod entry;
#[cfg(not(loom))]
pub mod error;
#[cfg(not(loom))]
pub mod file;
#[cfg(not(loom))]
pub mod home;
#[cfg(not(loom))]
pub mod layout;
#[cfg(not(loom))]
pub mod limits;
#[cfg(not(loom))]
mod mapping;
#[cfg(not(loom))]
pub mod notice;
#[cfg(not(loom))]
pub mod pop_state;
#[cfg(not(loom))]
pub mod reader;
#[cfg(not(loom))]
pub mod rule;
#[cfg(not(loom))]
pub mod verify;
#[cfg(not(loom))]
pub mod view;
#[cfg(not(loom))]
pub mod writer;

#[cfg(not(loom))]
pub use self::{
    entry::{Entry, Flags, TableVerdict},
    error::TableError,
    file::FileHome,
    home::{HeapHome, HeapReader, Home},
    notice::Notice,
    pop_state::{Condition, PopState},
    reader::{Cursor, Moved, Reader},
    rule::{PoolRule, Usage, WhenStale},
    verify::{Stat, Verification},
    view::{Freshness, Lookup, View},
    writer::{Writer, WriterOptions},
};

/// Now, nanoseconds on `CLOCK_MONOTONIC`: what callers pass to the functions
/// that want the time. Nothing in this crate calls it.
#[cfg(not(loom))]
#[must_use]
pub fn monotonic_ns() -> u64 {
    nix::time::clock_gettime(nix::time::ClockId::CLOCK_MONOTONIC).map_or(0, |now| {
        let seconds = u64::try_from(now.tv_sec()).unwrap_or(0);
        seconds * 1_000_000_000 + u64::try_from(now.tv_nsec()).unwrap_or(0)
    })
}
pub use watchfire_wire::Cause;

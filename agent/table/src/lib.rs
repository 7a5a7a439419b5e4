//! Reads the verdicts of the Watchfire origin health checker from shared memory.
//!
//! ```
//! use watchfire_table::{LazyReader, Usage, monotonic_ns};
//!
//! // Create one reader, and share it between threads. The table need not exist yet.
//! let table = LazyReader::new("/run/watchfire/table");
//!
//! let origins = ["shop/192.0.2.10:80", "shop/192.0.2.11:80"];
//! let now_ns = monotonic_ns();
//! let first_with = |usage| origins.iter().find(|it| table.usage(it.as_bytes(), now_ns) == usage);
//! let origin = first_with(Usage::Use).or_else(|| first_with(Usage::TryLast));
//! println!("send the request to {origin:?}");
//! ```
//!
//! The table maps origin names to verdicts. One agent writes it, and any process on the server with
//! read permission can read it. A lookup normally takes no lock, makes no system call and reads no
//! clock. It never returns a partially written entry, even if the writer crashes.
//! [`LazyReader::table`] returns the [`Reader`], which also evaluates pools and returns the reason
//! for a verdict.
//!
//! A reader needs no default feature. With `default-features = false`, the crate does not depend on
//! rkyv or on any cryptography.
//!
//! The agent, and the tests of a proxy, use a [`Writer`]:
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
//! # // Allows this example to run without a tmpfs.
//! # let options = WriterOptions { any_filesystem: true, ..options };
//! let mut writer = Writer::open(&path, &options, monotonic_ns())?;
//! let down = Entry { verdict: TableVerdict::Down, ..Entry::default() };
//! writer.set(b"origin-7", &down)?;
//!
//! let table = Reader::open(&path)?;
//! let usage = |name| table.usage(name, monotonic_ns(), WhenStale::Static);
//! assert_eq!(usage(b"origin-7"), Usage::DoNotUse);
//! assert_eq!(usage(b"origin-8"), Usage::Use, "an origin that is not in the table is used");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `LAYOUT.md` specifies the file format, and `include/watchfire.h` declares the C API.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`reader`], `lazy` | the handles that a proxy uses |
//! | [`rule`] | decides whether to use an origin or a pool |
//! | [`report`], `heartbeat` | report failed requests and the reader's state to the agent |
//! | [`link`] | exchanges the proxy's loads and converted checks with the agent |
//! | [`arbiter`] | decides between a verdict and the proxy's own check |
//! | [`entry`] | the data stored for one origin |
//! | [`pop_state`] | whether the POP is braked or frozen |
//! | [`answer`] | the lookup result for C, whose functions are in `c/` |
//! | [`agentcheck`] | HAProxy's agent-check protocol |
//! | [`layout`] | offsets and sizes in the file |
//! | `extension`, `address` | the data beside the entries, such as the probed address |
//! | `seqlock` | lock-free updates with two copies and a sequence counter |
//! | [`view`], [`verify`] | lookups in mapped memory, and consistency checks |
//! | `content`, [`writer`] | writes entries, and moves to a larger file |
//! | [`home`], [`mod@file`], `mapping` | storage in a file or on the heap |
//! | [`notice`] | repairs that the writer reports for the log |

// This crate shares memory between processes, which safe Rust cannot express. Each unsafe block
// states the invariant that makes it sound.
#![allow(unsafe_code)]

mod deprecated;
#[doc(hidden)]
pub mod seqlock;
#[doc(hidden)]
pub mod sync;

pub use deprecated::*;

// Under loom, only the seqlock is built, because loom's atomics cannot live in mapped memory.
#[cfg(not(loom))]
mod address;
#[cfg(not(loom))]
pub mod agentcheck;
#[cfg(not(loom))]
pub mod answer;
#[cfg(not(loom))]
pub mod arbiter;
#[cfg(not(loom))]
mod avoidance;
#[cfg(not(loom))]
mod content;
#[cfg(not(loom))]
pub mod controller;
#[cfg(not(loom))]
pub mod entry;
#[cfg(not(loom))]
mod entry_name;
#[cfg(not(loom))]
pub mod error;
#[cfg(not(loom))]
mod extension;
#[cfg(not(loom))]
pub mod file;
#[cfg(not(loom))]
mod heartbeat;
#[cfg(not(loom))]
pub mod home;
#[cfg(not(loom))]
mod host_index;
#[cfg(not(loom))]
pub mod layout;
#[cfg(not(loom))]
mod lazy;
#[cfg(not(loom))]
pub mod limits;
#[cfg(not(loom))]
pub mod link;
#[cfg(not(loom))]
mod mapping;
#[cfg(not(loom))]
pub mod notice;
#[cfg(not(loom))]
pub mod pop_state;
#[cfg(not(loom))]
pub mod reader;
#[cfg(not(loom))]
pub mod report;
#[cfg(not(loom))]
pub mod rule;
#[cfg(not(loom))]
pub mod server;
#[cfg(not(loom))]
mod tracker;
#[cfg(not(loom))]
pub mod trial;
#[cfg(not(loom))]
pub mod verify;
#[cfg(not(loom))]
pub mod view;
#[cfg(not(loom))]
pub mod writer;

#[cfg(not(loom))]
pub use self::{
    address::{AddressMatch, ProbedAddress},
    avoidance::Avoidance,
    entry::{Entry, Flags, TableVerdict},
    entry_name::EntryName,
    error::TableError,
    extension::ExtensionState,
    file::FileStorage,
    heartbeat::ReaderHeartbeat,
    home::{HeapReader, HeapStorage, Storage},
    host_index::HostIndex,
    lazy::LazyReader,
    notice::Notice,
    pop_state::{Condition, PopState},
    reader::{Cursor, Moved, Reader},
    report::{ReportError, Reporter},
    rule::{PoolRule, Usage, WhenStale},
    server::{OriginName, Server, ServerMatch},
    tracker::{Changes, Tracker},
    verify::{Stat, Verification},
    view::{Freshness, Lookup, View},
    writer::{Writer, WriterOptions},
};

/// Returns the current `CLOCK_MONOTONIC` time in nanoseconds, for use as a `now_ns` argument.
/// Lookups and writes never read the clock themselves.
#[cfg(not(loom))]
#[must_use]
pub fn monotonic_ns() -> u64 {
    nix::time::clock_gettime(nix::time::ClockId::CLOCK_MONOTONIC).map_or(0, |now| {
        let seconds = u64::try_from(now.tv_sec()).unwrap_or(0);
        seconds * 1_000_000_000 + u64::try_from(now.tv_nsec()).unwrap_or(0)
    })
}
pub use watchfire_wire::Cause;

// These are the former names of the storage types.
#[cfg(not(loom))]
#[allow(deprecated)]
pub use self::{
    file::FileHome,
    home::{HeapHome, Home},
};

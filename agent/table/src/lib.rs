//! Reads the verdicts of the Watchfire origin health checker from shared memory.
//!
//! A proxy opens a [`Client`], describes its pools, picks a server for each try, and records the outcome:
//!
//! ```
//! use std::net::SocketAddr;
//!
//! use watchfire_table::{Client, Tried, Try};
//!
//! # fn send_request(_: SocketAddr) -> Option<u16> { Some(200) }
//! let client = Client::open("edge")?; // The agent need not be running yet.
//! client.tick_in_background()?;
//! let servers: [SocketAddr; 2] = ["192.0.2.10:80".parse()?, "192.0.2.11:80".parse()?];
//! let pool = client.pool("shop", servers);
//!
//! let mut tried = Tried::default();
//! while let Some(server) = pool.pick(&mut tried) {
//!     let status = send_request(server.address);
//!     pool.record(&mut tried, status.map_or(Try::ConnectFailed, Try::Status));
//!     if status.is_some() {
//!         break;
//!     }
//! }
//! # assert_eq!(tried.count(), 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The [`Pool`] applies every routing rule, and reports failures to the agent. A proxy's tests set verdicts
//! with a [`TestAgent`].
//!
//! # The low level
//!
//! The table maps origin names to verdicts. One agent writes it, and any process on the server with
//! read permission can read it. A lookup normally takes no lock, makes no system call and reads no
//! clock. It never returns a partially written entry, even if the writer crashes.
//!
//! A [`LazyReader`] looks up one origin by its name, and its [`Reader`] also returns the reason for a
//! verdict. A [`Tracker`] finds the pools that have changed, and a [`Reporter`] reports failures.
//!
//! A reader needs no default feature. With `default-features = false`, the crate does not depend on
//! rkyv or on any cryptography. `LAYOUT.md` specifies the file format, and `include/watchfire.h` declares
//! the C API.

// The source has five parts, of which each uses only the earlier ones:
//
// - `storage/` stores the verdicts in shared memory.
// - `routing/` decides which servers of a pool are used.
// - `connection/` talks to the agent.
// - `control/` decides between a verdict and the proxy's own check.
// - `client/` combines the rules for a proxy that selects its own servers.

// This crate shares memory between processes, which safe Rust cannot express. Each unsafe block
// states the invariant that makes it sound.
#![allow(unsafe_code)]
#![warn(missing_docs, rustdoc::private_intra_doc_links)]

#[doc(hidden)]
pub mod seqlock;
#[doc(hidden)]
pub mod sync;

// Under loom, only the seqlock is built, because loom's atomics cannot live in mapped memory.
#[cfg(not(loom))]
mod client;
#[cfg(not(loom))]
mod connection;
#[cfg(not(loom))]
mod control;
#[cfg(not(loom))]
#[doc(hidden)]
pub mod limits;
#[cfg(not(loom))]
mod routing;
#[cfg(not(loom))]
mod storage;

#[cfg(not(loom))]
#[doc(inline)]
pub use self::{
    client::{
        Client, ClientOptions, Health, InvalidSetting, Picked, Pool, PoolOptions, PoolServer,
        ServerStatus, TestAgent, TestState, Tried, Try,
    },
    connection::outcomes::{Outcomes, Tries},
    connection::report::{ReportError, Reporter},
    routing::lazy::LazyReader,
    routing::ranking::Rank,
    routing::reader::{Cursor, Moved, Reader},
    routing::rule::{PoolRule, StalePolicy, Usage},
    routing::server::{OriginName, Server, ServerMatch},
    routing::tracker::{Changes, Tracker},
    routing::{rule, server},
    storage::address::AddressMatch,
    storage::entry::{Entry, Flags, TableVerdict},
    storage::error::TableError,
    storage::pop_state::{Condition, PopState},
    storage::view::{Freshness, Lookup},
};

// Only the agent, its integrations and its tools use these items.
#[cfg(not(loom))]
#[doc(hidden)]
pub use self::{
    connection::heartbeat::{PoolReturn, ReaderHeartbeat},
    connection::{link, outcome_table, outcomes::Strain, outcomes::TimedTry},
    control::{arbiter, controller, reserve::Reserve, trial},
    routing::spelling::{canonical_target, split_host_name},
    routing::strain::{Removals, ReturnReason, ReturningDowns, TryState},
    routing::{answer, avoidance, host_index::HostIndex, last_resort, missing_path, ranking},
    storage::backend::{HeapReader, HeapStorage, Storage},
    storage::extension::ExtensionState,
    storage::verify::{Stat, Verification},
    storage::writer::{Writer, WriterOptions},
    storage::{address::ProbedAddress, entry_name::EntryName, entry_name::TAG_BYTES},
    storage::{file, file::FileStorage, layout, notice::Notice, view::View},
};

/// Another name of [`StalePolicy`].
#[cfg(not(loom))]
pub type WhenStale = StalePolicy;

/// Returns the current `CLOCK_MONOTONIC` time in nanoseconds, for use as a `now_ns` argument.
/// Lookups and writes never read the clock themselves.
#[cfg(not(loom))]
#[must_use]
pub fn monotonic_ns() -> u64 {
    read_clock_ns(nix::time::ClockId::CLOCK_MONOTONIC)
}

/// Returns that time as of the kernel's last tick, which is a few milliseconds old and much cheaper to read.
#[cfg(not(loom))]
#[inline]
fn coarse_monotonic_ns() -> u64 {
    read_clock_ns(nix::time::ClockId::CLOCK_MONOTONIC_COARSE)
}

#[cfg(not(loom))]
#[inline]
fn read_clock_ns(clock: nix::time::ClockId) -> u64 {
    nix::time::clock_gettime(clock).map_or(0, |now| {
        let seconds = u64::try_from(now.tv_sec()).unwrap_or(0);
        seconds * 1_000_000_000 + u64::try_from(now.tv_nsec()).unwrap_or(0)
    })
}

pub use watchfire_wire::{Cause, Finding, Severity};

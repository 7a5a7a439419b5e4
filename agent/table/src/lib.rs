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
//! A proxy's tests set verdicts with a [`TestAgent`]. The rest of this crate is the low level.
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
//! The agent uses a [`Writer`]:
//!
//! ```
//! use watchfire_table::{
//!     Entry, Reader, TableVerdict, Usage, WhenStale, Writer, WriterOptions, monotonic_ns,
//! };
//! use watchfire_wire::{Actor, NodeId};
//!
//! # let folder = tempfile::tempdir()?;
//! # let path = folder.path().join("table");
//! let agent = Actor { node: NodeId::from_name("server-1"), epoch: 1, boot: 7 };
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
//! The source has five parts, of which each uses only the earlier ones:
//!
//! | folder | purpose | main modules |
//! | --- | --- | --- |
//! | `storage/` | stores the verdicts in shared memory | [`entry`], [`layout`], [`view`], [`writer`] |
//! | `routing/` | decides which servers of a pool are used | [`reader`], [`server`], [`rule`] |
//! | `connection/` | talks to the agent | [`link`], [`report`] |
//! | `control/` | decides between a verdict and the proxy's own check | [`arbiter`], [`controller`] |
//! | `client/` | combines the rules for a proxy that selects its own servers | [`Client`], [`Pool`] |

// This crate shares memory between processes, which safe Rust cannot express. Each unsafe block
// states the invariant that makes it sound.
#![allow(unsafe_code)]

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
pub mod limits;
#[cfg(not(loom))]
mod routing;
#[cfg(not(loom))]
mod storage;

// The released paths of these modules do not include their folders.
#[cfg(not(loom))]
pub use self::{
    connection::{link, report},
    control::{arbiter, controller, trial},
    routing::{agentcheck, answer, reader, rule, server},
    storage::{entry, error, file, home, layout, notice, pop_state, verify, view, writer},
};

#[cfg(not(loom))]
#[doc(hidden)]
pub use self::{
    connection::outcome_table,
    routing::{last_resort, missing_path},
};

#[cfg(not(loom))]
pub use self::{
    client::{
        Client, ClientOptions, InvalidSetting, Picked, Pool, PoolOptions, PoolServer, Rank,
        ServerStatus, TestAgent, TestState, Tried, Try,
    },
    connection::heartbeat::ReaderHeartbeat,
    connection::outcomes::{Outcomes, Tries},
    entry::{Entry, Flags, TableVerdict},
    error::TableError,
    file::FileStorage,
    home::{HeapReader, HeapStorage, Storage},
    notice::Notice,
    pop_state::{Condition, PopState},
    reader::{Cursor, Moved, Reader},
    report::{ReportError, Reporter},
    routing::avoidance::Avoidance,
    routing::host_index::HostIndex,
    routing::lazy::LazyReader,
    routing::tracker::{Changes, Tracker},
    rule::{PoolRule, StalePolicy, Usage, WhenStale},
    server::{OriginName, Server, ServerMatch},
    storage::address::{AddressMatch, ProbedAddress},
    storage::entry_name::EntryName,
    storage::extension::ExtensionState,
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
pub use watchfire_wire::{Cause, Finding, Severity};

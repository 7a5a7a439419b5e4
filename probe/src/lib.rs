//! Probe threads that perform the I/O for the [`watchfire_probe_core`] engine, using io_uring or
//! epoll.
//!
//! This crate does not interpret responses and knows nothing about other agents. A [`Prober`] owns
//! the threads, accepts checks and returns [`Report`]s without blocking. Any thread can read its
//! [`Statistics`]. [`probe_once`] runs a single probe, and a [`Benchmark`] measures the threads.
//!
//! ```
//! use std::net::TcpListener;
//! use std::sync::{Arc, mpsc};
//! use std::time::Duration;
//!
//! use watchfire_probe::{CheckDraft, Options, Prober, ReportKind, Start, Tenant};
//! use watchfire_wire::Verdict;
//!
//! let origin = TcpListener::bind("127.0.0.1:0")?;
//! let (bell, rung) = mpsc::channel();
//! let mut prober = Prober::start(Options::default(), Arc::new(move || drop(bell.send(()))))?;
//!
//! let mut check = CheckDraft::tcp(origin.local_addr()?);
//! check.interval = Duration::from_millis(200);
//! check.timeout = Duration::from_millis(200);
//! prober.start_check(Tenant::NOBODY, Arc::new(check.build()?), Start::default());
//! prober.flush();
//!
//! let mut verdict = Verdict::Unknown;
//! while verdict != Verdict::Up {
//!     rung.recv_timeout(Duration::from_secs(10))?;
//!     while let Some(report) = prober.poll_report() {
//!         if let ReportKind::Measured { verdict: found, .. } = report.kind {
//!             verdict = found;
//!         }
//!     }
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![allow(
    unsafe_code,
    reason = "io_uring and socket options take pointers; every block names its invariant"
)]

mod ability;
mod bench;
mod clock;
mod conntrack;
mod driver;
mod error;
mod faults;
pub mod heap;
mod host;
mod limits;
mod mailbox;
mod once;
mod options;
mod prober;
mod rate_limiters;
mod start;
mod statistics;
mod tls_roots;
mod tls_session;
mod tls_verify;
mod wake;
mod worker;

pub use ability::{Families, HostCapabilities, MissingPrerequisite};
pub use bench::{
    BenchError, BenchPlan, BenchRate, BenchReport, BenchSetup, BenchThread, Benchmark,
};
pub use clock::{is_synchronised, now, read_clock_sync};
pub use conntrack::Conntrack;
pub use driver::features::Fallback;
pub use error::{StartError, UringError};
pub use faults::{HostFault, NeighbourTable};
pub use host::ephemeral_port_range;
pub use limits::FILES_BESIDE;
pub use once::{OnceReport, probe_once};
pub use options::{Backend, Options, OptionsError, THREADS_MAX, UnknownBackend};
pub use prober::Prober;
pub use start::{detect_fallbacks, try_port_range};
pub use statistics::{Statistics, ThreadFault};
pub use tls_roots::{TrustedRoots, load_ca_certificates};
pub use watchfire_probe_core::demand::ThrottledDestinations;
pub use watchfire_probe_core::engine::{Inherited, Report, ReportKind, Start};
pub use watchfire_probe_core::trace::{CheckHistory, Excerpt, PastProbe};
pub use watchfire_probe_core::{
    CheckDraft, CheckSpec, KIND_KEYS, Kind, Outcome, Phases, Stats, Tenant,
};

//! The probe engine, without I/O: check definitions, the protocol of each kind of check, and the
//! rules that turn probe results into verdicts.
//!
//! An [`Engine`] holds the [checks](check::CheckSpec) of one probe thread. It opens no sockets and
//! reads no clock. Instead, it emits [`SocketAction`](engine::SocketAction)s, and a driver reports
//! each result as a [`Completion`](engine::Completion). The same engine therefore runs on io_uring,
//! on epoll and in virtual time. It knows nothing about other agents.
//!
//! This example runs a TCP check against an origin that accepts each connection after 1 ms:
//!
//! ```
//! use std::sync::Arc;
//! use std::time::Duration;
//!
//! use watchfire_probe_core::check::CheckDraft;
//! use watchfire_probe_core::engine::{SocketAction, EngineConfig, Engine, Completion, Pacing, ReportKind, Start};
//! use watchfire_probe_core::rate::Caps;
//! use watchfire_probe_core::schedule::Schedule;
//! use watchfire_wire::{Time, Verdict};
//!
//! let mut now = Time::ZERO;
//! let config = EngineConfig {
//!     slots: 16,
//!     pacing: Pacing::Scheduled,
//!     user_agent: String::new(),
//!     schedule: Schedule::new(now, 1_700_000_000_000_000),
//!     tls: None,
//!     seed: [7; 32],
//! };
//! let mut engine = Engine::new(config, now);
//! let check = Arc::new(CheckDraft::tcp(([192, 0, 2, 10], 80).into()).build().unwrap());
//! engine.start(check.id(), &check, Start::default(), Caps::default(), now)?;
//!
//! let mut verdict = Verdict::Unknown;
//! while verdict != Verdict::Up {
//!     // One iteration of a driver's loop: advance the clock and perform the actions.
//!     now = engine.next_timeout().expect("a check is due").max(now);
//!     engine.begin_turn(0);
//!     engine.advance(now);
//!     let mut actions = Vec::new();
//!     engine.take_actions(&mut actions);
//!     for action in actions {
//!         if let SocketAction::Open(slot) = action {
//!             now = now + Duration::from_millis(1);
//!             engine.on_event(now, slot, Completion::Connected);
//!             engine.on_event(now, slot, Completion::Closed);
//!         }
//!     }
//!     while let Some(report) = engine.poll_report() {
//!         if let ReportKind::Measured { verdict: found, .. } = report.kind {
//!             verdict = found;
//!         }
//!     }
//! }
//! # Ok::<(), watchfire_probe_core::engine::TooManyChecks>(())
//! ```
//!
//! Each kind of check is one directory in [`kind`]. To add one, see
//! `docs/development/extending.md`.

#![forbid(unsafe_code)]
#![cfg_attr(
    test,
    allow(
        clippy::too_many_lines,
        reason = "a scenario reads best as one function"
    )
)]

pub mod check;
pub mod demand;
mod egress;
mod encoding;
pub mod engine;
mod errno;
pub mod health;
mod http2;
pub mod keys;
pub mod kind;
pub mod limits;
pub mod outcome;
pub mod pattern;
pub mod policy;
pub mod rate;
pub mod schedule;
mod socket_mode;
pub mod stats;
pub mod stream;
pub mod tape;
mod tenant;
mod thread_cell;
pub mod thread_health;
pub mod trace;
mod weak_cache;
mod wheel;

pub use check::{CheckDraft, CheckSpec, HealthRule, HostName, SpecError};
pub use egress::Egress;
pub use engine::Engine;
pub use health::{Health, Transition};
pub use kind::http::Method;
pub use kind::http::status::StatusSet;
pub use kind::tcp::Spec as TcpSpec;
pub use kind::{KIND_KEYS, Kind};
pub use outcome::{Outcome, Phases};
pub use schedule::Schedule;
pub use stats::Stats;
pub use stream::TlsSpec;
pub use stream::proxy::ProxyHeader;
pub use tenant::Tenant;

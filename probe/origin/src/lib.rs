//! An origin farm: one process that simulates thousands of origins on loopback addresses, with
//! faults that can be changed at run time.
//!
//! The farm is designed to be faster than a prober on one core, to inject exactly the requested
//! faults, and to keep an access log against which a prober's counters can be verified. It listens
//! only on the loopback interface, unless a [`FarmEndpoint`] specifies another address. It is not a
//! web server: an origin gives the same response to every request.
//!
//! ```
//! use watchfire_origin::{Farm, FarmOptions, OriginFault};
//!
//! let farm = Farm::start(FarmOptions { count: 10, ..FarmOptions::default() })?;
//! farm.set_fault(0..3, OriginFault::Status(503))?;
//! assert_eq!(farm.address(9).port(), farm.address(0).port());
//! farm.stop();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod behaviour;
mod command;
mod connection;
mod counts;
mod farm;
mod fault;
mod hits;
mod kernel;
pub mod limits;
mod listen;
mod options;
mod request;
mod stream;
mod tls;
mod worker;

pub use command::{CommandError, FarmCommand, OriginRange};
pub use counts::Counts;
pub use farm::{Farm, FarmError};
pub use fault::{ExchangeStage, FaultError, OriginFault};
pub use hits::{Hit, now_us};
pub use kernel::{KernelCounts, raise_open_files};
pub use options::{FarmEndpoint, FarmOptions, Listen, OriginKind};
pub use tls::FarmTls;

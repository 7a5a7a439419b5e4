//! The agent process: start-up, the wiring between its threads, signals and supervision.

pub mod access;
mod address;
mod control;
mod declared;
mod disk_monitor;
mod error;
mod listeners;
mod log;
mod preflight;
mod seeds;
mod signals;
mod start;
mod supervisor;

pub use self::address::load_agent_config;
pub use self::log::{JOURNAL_SOCKET, LogFormat, start as start_logging};
pub use self::start::{
    RunOptions, block_signals, check_adjusted_config, check_config, check_config_with, run,
};
pub use self::supervisor::Supervisor;

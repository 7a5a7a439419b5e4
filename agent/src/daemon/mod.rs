//! The agent process: start-up, the wiring between its threads, signals and supervision.

pub(crate) mod access;
mod address;
mod control;
mod disk_monitor;
mod error;
mod listeners;
mod log;
mod preflight;
mod seeds;
mod signals;
mod start;
mod supervisor;

pub(crate) use self::address::load_agent_config;
pub(crate) use self::log::{JOURNAL_SOCKET, LogFormat, start as start_logging};
pub(crate) use self::start::{RunOptions, block_signals, check_config, check_config_with, run};
pub(crate) use self::supervisor::Supervisor;

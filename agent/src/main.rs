//! Watchfire: origin health checks for a POP. Each origin is probed by one
//! server, and every server knows.
//!
//! The threads of an agent: probe threads ([`watchfire_probe`]) watch origins,
//! the gossip thread ([`gossip`]) holds the POP core and writes the table, and
//! the control thread ([`control`]) deals with files, people and programs.

mod cli;
mod clock;
mod config;
mod control;
mod convert;
#[cfg(feature = "demo")]
mod demo;
mod disk;
mod events;
mod files;
mod gossip;
mod http_client;
mod keys;
mod limits;
mod log;
mod names;
mod pattern;
mod preflight;
mod recorder;
mod remote;
mod token;
mod version;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}

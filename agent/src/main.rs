//! Watchfire checks the health of origins for a POP. Each origin is probed by one server, which
//! shares the verdict with all other servers.
//!
//! This crate is the command line. The agent that `watchfire run` starts is [`watchfire_daemon`].

mod cli;
#[cfg(feature = "demo")]
mod demo;
mod gossip_port;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}

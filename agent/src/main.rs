//! Watchfire checks the health of origins for a POP. Each origin is probed by one server, which
//! shares the verdict with all other servers.
//!
//! Each module has one job. An agent runs them on three kinds of threads: probe threads
//! ([`watchfire_probe`]) probe origins, the gossip thread ([`gossip`]) runs the POP core and writes
//! the table, and the control thread ([`daemon`]) does everything that may block.

mod admin;
mod bridges;
mod cli;
mod clock;
mod credentials;
mod daemon;
#[cfg(feature = "demo")]
mod demo;
mod diagnosis;
mod dns;
mod explanation;
mod file_list;
mod gossip;
mod gossip_port;
mod gossip_source;
mod history;
mod http_client;
mod labels;
mod limits;
mod links;
mod member_exchange;
mod member_history;
mod metrics;
mod outages;
mod overview;
mod phrases;
mod reports;
mod sources;
mod state;
mod sync_monitor;
mod threads;
mod unix_socket;
mod version;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}

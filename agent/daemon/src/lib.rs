//! The running agent: its threads, its sources of origins, its history and its admin API.
//!
//! An agent runs on three kinds of threads. Probe threads ([`watchfire_probe`]) probe origins, the
//! gossip thread runs the POP core and writes the table, and the control thread ([`runtime`]) does
//! everything that may block.
//!
//! The command line starts an agent with [`runtime::run`], and reaches a running one only through
//! [`watchfire_api`]. The other public modules let it read files and describe results as the agent
//! does.

mod admin;
pub mod bridges;
pub mod clock;
pub mod credentials;
mod declarations;
pub mod diagnosis;
pub mod dns;
pub mod explanation;
mod file_list;
mod gossip;
pub mod gossip_source;
mod history;
mod http_client;
mod labels;
pub mod limits;
pub mod links;
mod member_exchange;
mod member_history;
mod metrics;
pub mod outages;
pub mod overview;
pub mod phrases;
mod reports;
pub mod runtime;
pub mod sources;
pub mod state;
mod sync_monitor;
mod threads;
mod unix_socket;
pub mod version;

//! Defines the errors that prevent the control thread from starting.

use crate::reports::ReportsError;
use crate::unix_socket::BindError;

/// An error that prevents the control thread from starting.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ControlError {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(
        "failed to listen on {addr} for {listener}: {source}\n  \
         help: configure another address, or run `ss -ltnp` to find the process that uses this one"
    )]
    Listen {
        addr: std::net::SocketAddr,
        listener: &'static str,
        source: std::io::Error,
    },
    #[error(transparent)]
    Reports(#[from] ReportsError),
    #[error(transparent)]
    Config(#[from] watchfire_config::ConfigError),
    #[error(transparent)]
    Table(#[from] watchfire_table::TableError),
    #[error(
        "failed to start the control thread: {0}\n  \
         help: check the limit on open files (`ulimit -n`)"
    )]
    Setup(std::io::Error),
    #[error("failed to set up signal handling: {0}")]
    Signals(std::io::Error),
}

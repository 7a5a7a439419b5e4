//! `watchfire serve`: answers HTTP health requests from the table.

use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use listenfd::ListenFd;
use nix::sys::socket::{Shutdown, shutdown};
use watchfire_daemon::runtime::{JOURNAL_SOCKET, LogFormat, Supervisor, start_logging};
use watchfire_serve::Settings;

use super::output::Failure;
use super::routing::RoutingOptions;

/// Answer a proxy's HTTP health requests from the table.
///
/// GET /v1/up/NAME returns status 200 if the origin NAME should receive requests, and 503 if it
/// should not. A proxy can instead request /v1/up and identify the server with the headers
/// Watchfire-Pool and Watchfire-Address. A server that matches no origin receives 200, and
/// /v1/status lists it.
///
/// While this process is not running, every health request fails, so the proxy stops using all of
/// its servers.
#[derive(Args)]
pub(super) struct Options {
    /// Listen on this IP address and port; requests are not authenticated
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:5778")]
    listen: SocketAddr,
    #[command(flatten)]
    routing: RoutingOptions,
    /// Enter panic mode, which also uses Down servers, if a pool has fewer than COUNT usable servers
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    at_least: u32,
    /// Present the certificate chain in this PEM file to a proxy that connects with TLS, instead of
    /// a temporary self-signed certificate
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_certificate: Option<PathBuf>,
    /// PEM file with the private key of --tls-certificate
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    tls_key: Option<PathBuf>,
    /// Remove a server from its pool after DURATION without a request; this must exceed the proxy's
    /// check interval
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    forget_after: Duration,
    /// Write the log as JSON, with one object per line
    #[arg(long)]
    json: bool,
    /// Path of the systemd journal socket that receives structured log entries
    #[arg(long, hide = true, default_value = JOURNAL_SOCKET)]
    journal: PathBuf,
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(duration) if duration >= Duration::from_secs(1) => Ok(duration),
        _ => Err("specify a duration of at least one second, such as 30s or 5m".into()),
    }
}

/// The name under which the service manager keeps the listener of `--listen` between two processes.
const STORED_NAME: &str = "listen";

/// Returns the listener of a socket unit, or else the one for `address` that an earlier process has stored. Call this
/// function before any other thread starts, because it changes the environment.
fn take_inherited_listener(
    address: SocketAddr,
    manager: Option<&Supervisor>,
) -> Result<Option<TcpListener>, Failure> {
    let explain = |cause: String| {
        format!(
            "failed to use the socket from the service manager: {cause}\n  \
             help: give the socket unit exactly one ListenStream=, with a TCP address"
        )
    };
    let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
    let stored_index = names.split(':').position(|name| name == STORED_NAME);
    let mut sockets = ListenFd::from_env();
    let unit_indexes =
        Vec::from_iter((0..sockets.len()).filter(|index| Some(*index) != stored_index));
    let mut take = |index| {
        let taken = sockets.take_tcp_listener(index);
        taken.map_err(|error| explain(error.to_string()))
    };
    let activated = match unit_indexes[..] {
        [] => None,
        [index] => take(index)?,
        _ => return Err(explain(format!("there are {} sockets", unit_indexes.len())).into()),
    };
    let Some(stored) = stored_index.map(take).transpose()?.flatten() else {
        return Ok(activated);
    };
    if activated.is_none() && stored.local_addr().ok() == Some(address) {
        return Ok(Some(stored));
    }
    if let Some(manager) = manager {
        manager.remove_listener(STORED_NAME);
    }
    // This frees the port at once, although the service manager closes its copy later.
    let _ = shutdown(stored.as_raw_fd(), Shutdown::Both);
    Ok(activated)
}

pub(super) fn run_serve_command(options: &Options) -> Result<(), Failure> {
    let manager = Supervisor::from_environment();
    let mut listener = take_inherited_listener(options.listen, manager.as_ref())?;
    let format = if options.json {
        LogFormat::Json
    } else {
        LogFormat::Text
    };
    let _log = start_logging(format, &options.journal);
    let settings = Settings {
        listen: options.listen,
        table: options.routing.table.clone(),
        rule: options.routing.pool_rule(options.at_least),
        forget_after: options.forget_after,
        tls_files: options.tls_certificate.clone().zip(options.tls_key.clone()),
    };
    if let (None, Some(manager)) = (&listener, manager) {
        let bound = watchfire_serve::listen(options.listen)?;
        if let Err(error) = manager.store_listener(STORED_NAME, &bound) {
            tracing::warn!(%error, "failed to pass the port to the service manager, so a restart will close it");
        }
        listener = Some(bound);
    }
    Ok(watchfire_serve::run(listener, settings)?)
}

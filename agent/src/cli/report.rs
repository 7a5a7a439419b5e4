//! `watchfire origin report`: sends failure reports to the local agent, as a proxy does.

use std::io::{self, ErrorKind};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use watchfire_config::{AgentConfig, REPORTS_SOCKET, TABLE};
use watchfire_daemon::clock;
use watchfire_daemon::limits::REPORT_SEND_TIMEOUT;
use watchfire_table::{Lookup, Reader};

use super::output::{Failure, Format, print_json};
use super::text::count_with_noun;

#[derive(Args)]
#[command(after_help = "Example:\n  watchfire origin report shop-1\n\n\
                        Exit status:\n  \
                        0  all reports were sent\n  \
                        2  a name is unknown, or the agent does not accept reports")]
pub(super) struct Report {
    /// Origin names, exactly as they appear in the table
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Send to the reports socket at PATH [default: /run/watchfire/reports.sock]
    #[arg(long, value_name = "PATH", conflicts_with = "config")]
    reports_socket: Option<PathBuf>,
    /// Verify the names against the table file at PATH [default: /run/watchfire/table]
    #[arg(long, value_name = "PATH", conflicts_with = "config")]
    table: Option<PathBuf>,
    /// Read the paths of the reports socket and the table from the agent configuration file FILE
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    format: Format,
}

impl Report {
    /// Returns the paths of the reports socket and the table.
    fn socket_and_table_paths(&self) -> Result<(PathBuf, PathBuf), Failure> {
        let Some(file) = &self.config else {
            let socket = self.reports_socket.clone().unwrap_or(REPORTS_SOCKET.into());
            return Ok((socket, self.table.clone().unwrap_or(TABLE.into())));
        };
        let config = AgentConfig::load(file)?;
        let reports = config.reports.ok_or_else(|| {
            format!(
                "failure reports are not enabled in {}\n  \
                 help: add a [reports] section with socket = \"{REPORTS_SOCKET}\", and restart \
                 the agent",
                file.display()
            )
        })?;
        Ok((reports.socket, config.table.path))
    }
}

pub(super) fn send_failure_reports(options: &Report) -> Result<(), Failure> {
    let (path, table) = options.socket_and_table_paths()?;
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(REPORT_SEND_TIMEOUT))?;
    let connected = socket.connect(&path);
    connected.map_err(|error| describe_socket_error(&path, &error))?;

    let (table, names) = (Reader::open(&table)?, &options.names);
    let unknown = names.iter().filter(|name| {
        let lookup = table.get(name.as_bytes(), clock::now_ns());
        matches!(lookup, Lookup::NotInTable { .. })
    });
    let unknown: Vec<_> = unknown.map(|name| format!("{name:?}")).collect();
    if !unknown.is_empty() {
        return Err(Failure::Error(format!(
            "no report was sent, because no origin is named {}\n  \
             help: run `watchfire table dump` to see the names",
            unknown.join(" or ")
        )));
    }

    for (sent, name) in names.iter().enumerate() {
        socket.send(name.as_bytes()).map_err(|error| {
            let error = describe_socket_error(&path, &error);
            let count = names.len();
            format!("{error}\n  note: {sent} of {count} reports were sent")
        })?;
    }
    if options.format.json {
        return print_json(&json!({ "reported": names }));
    }
    let subject = match names.as_slice() {
        [name] => name.clone(),
        names => count_with_noun(names.len(), "origin"),
    };
    outln!("{subject}: failure reported");
    Ok(())
}

/// Formats an error of the socket at `path`, with a remedy.
fn describe_socket_error(path: &Path, error: &io::Error) -> String {
    let help = match error.kind() {
        ErrorKind::PermissionDenied => "run the command as a member of the group in reports.group",
        ErrorKind::WouldBlock => "the agent is not reading the socket; run `watchfire status`",
        _ => "check that the agent is running, and that reports.socket in agent.toml is this path",
    };
    let path = path.display();
    format!("failed to send to the reports socket {path}: {error}\n  help: {help}")
}

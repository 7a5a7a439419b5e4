//! `watchfire run URL...`: runs a temporary agent, and prints its verdicts as they change.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use serde_json::json;
use watchfire_config::ConfigErrors;
use watchfire_daemon::runtime::{self, RunOptions};
use watchfire_table::{Reader, TableVerdict};

use super::urls::{UrlOptions, UrlOrigin};
use crate::cli::client::is_system_agent_reachable;
use crate::cli::client::runtime_dir::{CONFIG_FILE, RuntimeDir, SOCKET_FILE, TABLE_FILE};
use crate::cli::output::{Failure, Format, print_json};
use crate::cli::table::{entry_to_json, format_entry_cells};
use crate::cli::text::{count_with_noun, shell_quote};

/// The interval at which the temporary agent's table is polled for verdict changes.
const TABLE_POLL: Duration = Duration::from_millis(100);

pub(super) fn run_temporary_agent(
    urls: &UrlOptions,
    format: Format,
    options: &RunOptions,
) -> Result<(), Failure> {
    let origins = urls.parse_origins()?;
    // A signal must not end the process before it has removed the directory.
    runtime::block_signals()?;
    let directory = RuntimeDir::create()?;
    let path = directory.path();
    urls.write_config_files(&origins, path)?;
    let config = path.join(CONFIG_FILE);
    validate_generated_config(&config)?;
    let (running, stopped) = mpsc::channel::<()>();
    let origins = &origins;
    let result = std::thread::scope(|scope| {
        scope.spawn(move || {
            let Some(table) = wait_for_table(path, &stopped) else {
                return Ok(());
            };
            print_introduction(origins, urls.interval, path, format)?;
            print_verdict_changes(&table, &stopped, format)
        });
        let _running = running;
        runtime::run(&config, options)
    });
    Ok(result?)
}

/// Validates the generated configuration. The error omits file paths, because the user did not
/// write these files.
fn validate_generated_config(config: &Path) -> Result<(), Failure> {
    let errors = match runtime::check_config(config) {
        Err(ConfigErrors(errors)) => errors,
        Ok(reading) => {
            let held = reading.read.into_iter().flat_map(|read| read.held);
            held.flat_map(|held| held.errors).collect()
        }
    };
    match errors.first() {
        None => Ok(()),
        Some(error) => Err(format!("{}\n  help: {}", error.message, error.hint).into()),
    }
}

/// Sleeps for [`TABLE_POLL`], and returns whether the agent still runs.
fn sleep_while_running(stopped: &Receiver<()>) -> bool {
    stopped.recv_timeout(TABLE_POLL) == Err(RecvTimeoutError::Timeout)
}

fn wait_for_table(directory: &Path, stopped: &Receiver<()>) -> Option<Reader> {
    while sleep_while_running(stopped) {
        if let Ok(table) = Reader::open(&directory.join(TABLE_FILE)) {
            return Some(table);
        }
    }
    None
}

fn print_introduction(
    origins: &[UrlOrigin],
    interval: Duration,
    directory: &Path,
    format: Format,
) -> Result<(), Failure> {
    let socket = directory.join(SOCKET_FILE);
    if format.json {
        let names: Vec<_> = origins.iter().map(|origin| &origin.name).collect();
        let table = directory.join(TABLE_FILE);
        return print_json(&json!({ "origins": names, "socket": socket, "table": table }));
    }
    outln!(
        "Checking {} every {}. Press Ctrl-C to stop.",
        count_with_noun(origins.len(), "origin"),
        humantime::format_duration(interval)
    );
    let mut flag = String::new();
    if is_system_agent_reachable() {
        outln!("Subcommands without --socket use the system agent that also runs on this host.");
        flag = format!(" --socket {}", shell_quote(&socket.to_string_lossy()));
    }
    outln!("In another terminal, try:");
    outln!("  watchfire status{flag}");
    outln!("  watchfire why {}{flag}", shell_quote(&origins[0].name));
    outln!("  watchfire top{flag}\n");
    Ok(())
}

fn print_verdict_changes(
    table: &Reader,
    stopped: &Receiver<()>,
    format: Format,
) -> Result<(), Failure> {
    let mut printed = BTreeMap::new();
    loop {
        for (name, entry) in table.entries() {
            let columns = format_entry_cells(table, &name, &entry);
            let [origin, verdict, .., reason] = &columns[..] else {
                continue;
            };
            let state = (entry.verdict, entry.flags, entry.reason);
            let is_unknown = entry.verdict == TableVerdict::Unknown;
            // Do not print the initial Unknown state, because the first verdict follows shortly.
            let is_waiting = is_unknown && matches!(entry.reason.key(), "not_yet" | "passed");
            if is_waiting || printed.insert(name.clone(), state) == Some(state) {
                continue;
            }
            if format.json {
                print_json(&entry_to_json(table, &name, &entry, None))?;
            } else {
                let now = humantime::format_rfc3339_seconds(std::time::SystemTime::now());
                if is_unknown {
                    outln!("{now}  {origin} has no verdict yet: {reason}");
                } else {
                    outln!("{now}  {origin} is {verdict}: {reason}");
                }
            }
        }
        if !sleep_while_running(stopped) {
            return Ok(());
        }
    }
}

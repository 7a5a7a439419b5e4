//! `watchfire reload`, and the helper for all subcommands that send one request to the agent and
//! print its one-line reply.

use std::path::Path;

use clap::Args;
use watchfire_api::{AdminCall, ConfirmationResponse, Reload};
use watchfire_config::AgentConfig;
use watchfire_convert::Program;
use watchfire_daemon::sources::follow::conversion::proxy_of;
use watchfire_daemon::sources::follow::load_marker_path;
use watchfire_daemon::state::write_atomically;

use super::client::{ClientOptions, DEFAULT_CONFIG_PATH};
use super::output::{Failure, print_json};

#[derive(Args)]
#[command(after_help = "Exit status:\n  \
                        0  the agent accepted the whole configuration\n  \
                        2  the agent rejected part or all of the configuration, or the agent is \
                        unreachable")]
pub(super) struct ReloadOptions {
    /// Apply the reload even if it removes more origins than `origins.removals_max_percent` allows
    #[arg(long)]
    allow_removals: bool,
    /// Only record that PROXY has just loaded its configuration, so that the agent applies the
    /// followed files of that proxy; this also works while the agent is stopped, and has no effect if
    /// the integration reports loads itself
    #[arg(long, value_name = "PROXY", conflicts_with_all = ["allow_removals", "socket"])]
    loaded_by: Option<Program>,
    #[command(flatten)]
    client: ClientOptions,
}

pub(super) fn run_reload_command(options: &ReloadOptions) -> Result<(), Failure> {
    if let Some(program) = options.loaded_by {
        let done = record_load(program, options.client.agent.config.as_deref())?;
        return print_result(&options.client, &done);
    }
    let allow_removals = options.allow_removals;
    let call = AdminCall::Reload(Reload { allow_removals });
    send_and_print_result(&options.client, &call)
}

/// Updates the file from which the agent with `config` learns that `program` has loaded its
/// configuration, and returns a description of the result.
fn record_load(program: Program, config: Option<&Path>) -> Result<String, Failure> {
    let (proxy, name) = (proxy_of(program), program.name());
    let default = Path::new(DEFAULT_CONFIG_PATH);
    // The drop-ins also run on a server whose agent is not set up yet.
    if config.is_none() && matches!(default.try_exists(), Ok(false)) {
        return Ok(format!(
            "{DEFAULT_CONFIG_PATH} does not exist, so nothing is followed"
        ));
    }
    let agent = AgentConfig::load(config.unwrap_or(default))?;
    if agent.followed.iter().all(|it| it.proxy.kind != proxy) {
        return Ok(format!("the agent follows no configuration of {name}"));
    }
    let marker = load_marker_path(&agent.table.path, proxy);
    write_atomically(&marker, "").map_err(|error| {
        format!(
            "failed to write {}: {error}\n  help: run the command as root or as the agent's user",
            marker.display()
        )
    })?;
    Ok(format!("the agent will apply the configuration of {name}"))
}

/// Sends `call` to the agent, and prints the one-sentence reply as text or JSON.
pub(super) fn send_and_print_result(
    client: &ClientOptions,
    call: &AdminCall,
) -> Result<(), Failure> {
    let ConfirmationResponse { message: done } = client.fetch(call)?;
    print_result(client, &done)
}

fn print_result(client: &ClientOptions, done: &str) -> Result<(), Failure> {
    if client.format.json {
        return print_json(&serde_json::json!({ "ok": done }));
    }
    outln!("{}", done);
    Ok(())
}

//! `watchfire reload`, and the helper for all subcommands that send one request to the agent and
//! print its one-line reply.

use clap::Args;
use watchfire_api::{AdminCall, Reload, Sentence};

use super::client::ClientOptions;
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
    #[command(flatten)]
    client: ClientOptions,
}

pub(super) fn run_reload_command(options: &ReloadOptions) -> Result<(), Failure> {
    let allow_removals = options.allow_removals;
    send_and_print_result(
        &options.client,
        &AdminCall::Reload(Reload { allow_removals }),
    )
}

/// Sends `call` to the agent, and prints the one-sentence reply as text or JSON.
pub(super) fn send_and_print_result(
    client: &ClientOptions,
    call: &AdminCall,
) -> Result<(), Failure> {
    let answer = client.send_request(call)?;
    let Sentence { done } = serde_json::from_value(answer)?;
    if client.format.json {
        return print_json(&serde_json::json!({ "ok": done }));
    }
    outln!("{}", done);
    Ok(())
}

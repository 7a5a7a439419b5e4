//! `watchfire member`: lists, evicts and forgets members of the POP.

use std::slice::from_ref;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use watchfire_api::{AdminCall, OverrideStatus, Status};

use super::client::ClientOptions;
use super::origin::{Attribution, format_override_cells, send_override};
use super::output::{Failure, print_json};
use super::text::{format_expiry_suffix, format_table};

#[derive(Subcommand)]
pub(super) enum MemberCommand {
    /// List the members of the POP, including evicted members.
    List(ClientOptions),
    /// Evict a faulty member from the POP.
    ///
    /// The other members ignore the evicted member's messages and discard the results that it
    /// reported. Run this subcommand on a server other than the one that you are evicting. An
    /// eviction normally reaches all agents within a second, and it persists across restarts. The
    /// evicted agent keeps running on its own until you stop it, and it reports the eviction in its
    /// log and in `watchfire status`.
    ///
    /// Eviction does not protect against a compromised server, because anyone who has the gossip
    /// key can impersonate another member. If a server is compromised, also rotate the gossip key.
    Evict(Evict),
    /// End the eviction of a member, or delete the records of a member that has left.
    ///
    /// All agents delete their records of the member, including the results that it reported. The
    /// agents ignore the member for ten seconds, after which it can join the POP as a new member. A
    /// member that is alive in the POP cannot be forgotten.
    Forget(Forget),
}

#[derive(Args)]
#[command(after_help = "Example:\n  \
                        watchfire member evict edge-7 --for 1h --why \"faulty network card\"\n\n\
                        Exit status:\n  \
                        0  the member was evicted\n  \
                        2  the request was rejected, or the agent is unreachable")]
pub(super) struct Evict {
    /// Name of the member, as set by `node.name` in its configuration
    name: String,
    /// End the eviction automatically after the duration TIME, such as 1h (by default, the eviction
    /// lasts until you run `watchfire member forget`)
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    lasts: Option<Duration>,
    #[command(flatten)]
    attribution: Attribution,
}

#[derive(Args)]
#[command(after_help = "Exit status:\n  \
                        0  the member was forgotten\n  \
                        2  the request was rejected, or the agent is unreachable")]
pub(super) struct Forget {
    /// Name of the member, as set by `node.name` in its configuration
    name: String,
    #[command(flatten)]
    attribution: Attribution,
}

pub(super) fn run_member_command(subcommand: &MemberCommand) -> Result<(), Failure> {
    match subcommand {
        MemberCommand::List(client) => list_members(client),
        MemberCommand::Evict(options) => evict_member(options),
        MemberCommand::Forget(options) => forget_member(options),
    }
}

fn list_members(client: &ClientOptions) -> Result<(), Failure> {
    let status: Status = client.fetch(&AdminCall::Status)?;
    let evictions: serde_json::Value = client.fetch(&AdminCall::Evictions)?;
    if client.format.json {
        return print_json(&json!({ "members": status.members, "evictions": evictions }));
    }
    let evictions: Vec<OverrideStatus> = serde_json::from_value(evictions)?;
    let members = status.members.iter().map(|it| {
        let cells: [&str; 6] = [&it.name, &it.addr, &it.state, "-", "-", "-"];
        cells.map(str::to_owned).to_vec()
    });
    let evictions = evictions.into_iter().map(|it| {
        let member = vec![it.name.clone(), "-".to_owned(), "evicted".to_owned()];
        [member, format_override_cells(it)].concat()
    });
    let head = ["MEMBER", "ADDRESS", "STATE", "SINCE", "UNTIL", "BY", "WHY"];
    outln!("{}", format_table(&head, members.chain(evictions)));
    Ok(())
}

fn evict_member(options: &Evict) -> Result<(), Failure> {
    let (name, attribution) = (&options.name, &options.attribution);
    let status: Status = attribution.client.fetch(&AdminCall::Status)?;
    let done = send_override(attribution, "evict", from_ref(name), options.lasts)?;
    attribution.print_response(&done, || {
        outln!("{name}: evicted{}", format_expiry_suffix(done.until_ms));
        if status.members.iter().all(|it| it.name != *name) {
            errln!(
                "warning: the eviction was saved, but this agent knows no member with that name"
            );
        }
    })
}

fn forget_member(Forget { name, attribution }: &Forget) -> Result<(), Failure> {
    let status: Status = attribution.client.fetch(&AdminCall::Status)?;
    let evictions: Vec<OverrideStatus> = attribution.client.fetch(&AdminCall::Evictions)?;
    let done = send_override(attribution, "forget", from_ref(name), None)?;
    attribution.print_response(&done, || {
        outln!("{name}: forgotten; the member can rejoin in 10 seconds");
        let is_member = status.members.iter().any(|it| it.name == *name);
        if !is_member && evictions.iter().all(|it| it.name != *name) {
            errln!("warning: this agent had no record of a member with that name");
        }
    })
}

//! `watchfire member`: lists, evicts and forgets members of the POP.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use watchfire_api::{AdminCall, OverrideStatus, Status};

use super::client::ClientOptions;
use super::origin::{
    Attribution, format_expiry_time, format_override_expiry, print_override_warnings, send_override,
};
use super::output::{Failure, print_json};
use super::text::{format_age, format_columns};

#[derive(Subcommand)]
pub(super) enum MemberCommand {
    /// List the members of the POP, including evicted members.
    List(ListMembers),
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
pub(super) struct ListMembers {
    #[command(flatten)]
    client: ClientOptions,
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
        MemberCommand::List(options) => list_members(options),
        MemberCommand::Evict(options) => evict_member(options),
        MemberCommand::Forget(options) => forget_member(options),
    }
}

fn list_members(options: &ListMembers) -> Result<(), Failure> {
    let status: Status = options.client.fetch(&AdminCall::Status)?;
    let evictions = options.client.send_request(&AdminCall::Evictions)?;
    if options.client.format.json {
        let members = serde_json::to_value(&status.members)?;
        return print_json(&json!({ "members": members, "evictions": evictions }));
    }
    let evictions: Vec<OverrideStatus> = serde_json::from_value(evictions)?;
    let head = ["MEMBER", "ADDRESS", "STATE", "SINCE", "UNTIL", "BY", "WHY"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for it in status.members {
        let dash = || "-".to_owned();
        rows.push(vec![
            it.name,
            it.addr,
            it.state,
            dash(),
            dash(),
            dash(),
            String::new(),
        ]);
    }
    for it in evictions {
        let since = format!("{} ago", format_age(it.at_ms));
        let until = it
            .until_ms
            .map_or_else(|| "-".to_owned(), format_expiry_time);
        let state = "evicted".to_owned();
        rows.push(vec![
            it.name,
            "-".to_owned(),
            state,
            since,
            until,
            it.author,
            it.reason,
        ]);
    }
    outln!("{}", format_columns(&rows).trim_end());
    Ok(())
}

fn evict_member(options: &Evict) -> Result<(), Failure> {
    let names = [options.name.clone()];
    let client = &options.attribution.client;
    let status: Status = client.fetch(&AdminCall::Status)?;
    let known: BTreeSet<String> = status.members.into_iter().map(|it| it.name).collect();
    let done = send_override(&options.attribution, "evict", &names, options.lasts)?;
    if options.attribution.client.format.json {
        return print_json(&done);
    }
    outln!("{}: evicted{}", options.name, format_override_expiry(&done));
    if !known.contains(&options.name) {
        errln!(
            "warning: the eviction was saved, but this agent knows no member with that \
             name"
        );
    }
    print_override_warnings(&done);
    Ok(())
}

fn forget_member(options: &Forget) -> Result<(), Failure> {
    let names = [options.name.clone()];
    let client = &options.attribution.client;
    let status: Status = client.fetch(&AdminCall::Status)?;
    let evictions: Vec<OverrideStatus> = client.fetch(&AdminCall::Evictions)?;
    let members = status.members.into_iter().map(|it| it.name);
    let known: BTreeSet<String> = members
        .chain(evictions.into_iter().map(|it| it.name))
        .collect();
    let done = send_override(&options.attribution, "forget", &names, None)?;
    if options.attribution.client.format.json {
        return print_json(&done);
    }
    outln!(
        "{}: forgotten; the member can rejoin in 10 seconds",
        options.name
    );
    if !known.contains(&options.name) {
        errln!("warning: this agent had no record of a member with that name");
    }
    print_override_warnings(&done);
    Ok(())
}

//! Logs membership changes, overrides, the brake and other events of the POP.

use std::sync::Arc;

use watchfire_core::io::{BrakeReleaseReason, Event, Implausible};
use watchfire_core::node::Node;
use watchfire_core::overrides::{Op, Override, POP, member_name_from_key};
use watchfire_host::{Host, TableProblem};
use watchfire_table::FileStorage;

use super::conditions::RejectedSenders;
use super::members::member_name;
use crate::phrases::join_with_limit;

/// Logs an event that the sans-IO protocol core has emitted.
pub(super) fn log_event(event: Event, host: &Host<FileStorage>, rejected: &RejectedSenders) {
    let node = host.node();
    match event {
        Event::Joined(actor, addr) => {
            let name = member_name(node, actor.node);
            tracing::info!(member = name, %addr, epoch = actor.epoch, "member joined the POP");
        }
        Event::Suspected(actor) => {
            let member = member_name(node, actor.node);
            tracing::info!(member, "member is suspected of having failed");
        }
        Event::Refuted(actor) => {
            let member = member_name(node, actor.node);
            tracing::info!(member, "member is no longer suspected of having failed");
        }
        Event::Died(actor) => {
            let member = member_name(node, actor.node);
            tracing::warn!(member, "member was declared dead");
        }
        Event::Left(actor) => {
            let member = member_name(node, actor.node);
            tracing::info!(member, "member left the POP");
        }
        Event::EpochTaken(epoch) => tracing::info!(
            epoch,
            "this agent raised its epoch (restart counter) so that other members can distinguish \
             it from an earlier instance"
        ),
        Event::Implausible(actor, violation) => tracing::warn!(
            member = member_name(node, actor.node),
            epoch = actor.epoch,
            says = match violation {
                Implausible::Term => "verdict sequence numbers (terms) that are implausibly high",
                Implausible::Foreign => "too many checks that are not configured on this agent",
            },
            "ignoring implausible replication data from a member; if this continues, remove the \
             member with `watchfire member evict` or rotate the gossip key"
        ),
        Event::Repaired(actor) => tracing::warn!(
            member = member_name(node, actor.node),
            "replicated state differed from another member's copy, so this agent pulled a repair"
        ),
        // The recorder thread logs transitions and second opinions.
        Event::Transition(..) | Event::Opinions(..) => {}
        Event::Dissent(check) => {
            let origins = host.catalogue().origins_using_check(check);
            let origins = origins.cloned().collect::<Vec<_>>().join(", ");
            tracing::warn!(
                origins,
                "origin not marked Down: probes fail on this agent, but other members can reach \
                 the origin"
            );
        }
        Event::Blind(true) => tracing::error!(
            "this agent cannot reach many origins that other members can reach, so it has stopped \
             changing verdicts and is handing over its checks; check this server's network path \
             to the origins"
        ),
        Event::Blind(false) => tracing::info!("this agent can reach the origins again"),
        Event::Braked { held, networks } => tracing::warn!(
            held,
            networks,
            "brake engaged: the POP's own uplink may be at fault, because many origins fail at \
             once or no reference address responds; probing continues, but no further origins are \
             marked Down"
        ),
        Event::Released(why) => tracing::warn!(
            because = describe_release(why),
            "brake released: failing origins can be marked Down again"
        ),
        Event::OverrideSubmitted { record, names } => log_override(&record, &names, node),
        Event::OverrideExpired { record, names } => log_override_expiry(&record, &names),
        Event::UnknownKey(id) => tracing::warn!(
            key = id,
            senders = rejected.format_recent("unknown_key"),
            "received gossip that is encrypted with an unknown key; if the POP's keys were \
             rotated, copy the current key file to this server"
        ),
    }
}

const fn describe_release(why: BrakeReleaseReason) -> &'static str {
    match why {
        BrakeReleaseReason::Passing => "the origins respond again",
        BrakeReleaseReason::References => "the reference addresses respond, so the uplink works",
        BrakeReleaseReason::Split => "other origins pass steadily, so the uplink works",
        BrakeReleaseReason::Blind => {
            "other members can reach the origins and take over this agent's checks"
        }
        BrakeReleaseReason::Bound => {
            "the brake reached its time limit (brake.hold or brake.hold_dark)"
        }
    }
}

/// Logs a problem that occurred while the agent maintained its shared-memory table.
pub(super) fn log_host_error(problem: TableProblem) {
    match problem {
        TableProblem::Write { origin, error } => {
            tracing::error!(
                %origin,
                %error,
                "failed to write a verdict to the shared-memory table; check the free space on the \
                 file system that holds table.path"
            );
        }
        TableProblem::Name { node, error } => {
            tracing::warn!(node, %error, "failed to store a member's name in the shared-memory table");
        }
        TableProblem::Table(notice) => tracing::warn!("{notice}"),
    }
}

/// Logs that this agent was evicted from the POP. The caller repeats the message periodically.
pub(super) fn log_own_eviction(record: &Override) {
    tracing::error!(
        who = &*record.author,
        why = &*record.reason,
        until = format_expiry(record.until_ms),
        "THIS AGENT WAS EVICTED from the POP: other members ignore it, and its table shows only \
         its own probe results; to readmit this agent, run `watchfire member forget` on another \
         member"
    );
}

/// Logs a new override, freeze or eviction, together with the operator who made it.
fn log_override(record: &Override, names: &[Arc<str>], node: &Node) {
    let by = member_name(node, record.id.by.node);
    let until = format_expiry(record.until_ms);
    let (who, why) = (&*record.author, &*record.reason);
    let is_pop = names.iter().any(|name| &**name == POP);
    match format_member_names(names) {
        Some(members) if record.op == Op::Evict => tracing::warn!(
            members,
            who,
            why,
            by,
            until,
            "an operator evicted members from the POP; their messages are ignored and their \
             verdicts are discarded"
        ),
        Some(members) => tracing::warn!(
            members,
            who,
            why,
            by,
            "an operator ran `watchfire member forget`, which deletes a member's records and \
             ends any eviction of that member"
        ),
        None if is_pop && record.op == Op::Freeze => tracing::warn!(
            who,
            why,
            by,
            until,
            "the POP is frozen by an operator; probing continues, but probe results do not \
             change existing verdicts"
        ),
        None if is_pop => tracing::warn!(
            who,
            why,
            by,
            "an operator ended the freeze; probe results change verdicts again"
        ),
        None => tracing::info!(
            origins = join_with_limit(names, NAMES_LOGGED_MAX),
            op = record.op.as_str(),
            who,
            why,
            by,
            // The removal of an override has no end time.
            until = (record.op != Op::Auto).then_some(until.as_str()),
            "an operator changed an override"
        ),
    }
}

/// Logs that an override, a freeze or an eviction has expired.
fn log_override_expiry(record: &Override, names: &[Arc<str>]) {
    let (who, why) = (&*record.author, &*record.reason);
    match format_member_names(names) {
        Some(members) => tracing::warn!(
            members,
            who,
            why,
            "an eviction expired; the evicted members may rejoin the POP"
        ),
        None if names.iter().any(|name| &**name == POP) => tracing::warn!(
            who,
            why,
            "the freeze expired; probe results change verdicts again"
        ),
        None => tracing::info!(
            origins = join_with_limit(names, NAMES_LOGGED_MAX),
            op = record.op.as_str(),
            who,
            why,
            "an override expired; probe results determine the verdict again"
        ),
    }
}

/// Lists the members that an override's `names` refer to, if there are any.
fn format_member_names(names: &[Arc<str>]) -> Option<String> {
    let members = Vec::from_iter(names.iter().filter_map(|name| member_name_from_key(name)));
    (!members.is_empty()).then(|| members.join(", "))
}

fn format_expiry(until_ms: Option<u64>) -> String {
    until_ms.map_or_else(
        || "an operator ends it".to_owned(),
        crate::clock::format_rfc3339_seconds,
    )
}

/// The maximum number of origin names in one log line.
const NAMES_LOGGED_MAX: usize = 10;

/// Warns that the `origins` with `addresses = "each"` lack entries for some of their addresses.
pub(super) fn log_truncated_origins(origins: &[std::sync::Arc<str>]) {
    if let Some(first) = origins.first() {
        tracing::warn!(
            origin = &**first,
            further_origins = origins.len() - 1,
            "some addresses of this origin are not checked, because the agent has reached its limit \
             of {} entries for addresses = \"each\"; use addresses = \"first\" for some origins, or \
             divide the origins between separate POPs",
            watchfire_host::per_address::ENTRIES_PER_AGENT
        );
    }
}

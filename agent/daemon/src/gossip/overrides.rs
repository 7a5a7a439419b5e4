//! Converts overrides, freezes and evictions to the types of the admin API and the history.

use std::sync::Arc;

use watchfire_api::{OverrideStatus, OverridesStatus};
use watchfire_core::overrides::{Op, Override, POP, member_name_from_key};
use watchfire_host::Host;
use watchfire_table::FileStorage;

use crate::clock;
use crate::history::OverrideRecord;

/// Converts the history record `decided` to the API status of an override that has ended.
pub(super) fn describe_past_override(name: &str, decided: &OverrideRecord) -> OverrideStatus {
    OverrideStatus {
        name: name.to_owned(),
        op: decided.op.clone(),
        in_force: false,
        known_here: true,
        author: decided.author.clone(),
        reason: decided.reason.clone(),
        at_ms: decided.at_ms,
        until_ms: decided.until_ms,
    }
}

pub(super) fn describe_override(
    name: &str,
    record: &Override,
    in_force: bool,
    host: &Host<FileStorage>,
) -> OverrideStatus {
    OverrideStatus {
        name: name.to_owned(),
        op: record.op.as_str().to_owned(),
        in_force,
        known_here: name == POP || host.publisher().accepts_override(name),
        author: record.author.to_string(),
        reason: record.reason.to_string(),
        at_ms: record.at_ms,
        until_ms: record.until_ms,
    }
}

/// Returns the active overrides of origins and any active freeze. If `include_expired` is set, the
/// latest override of each name is returned even if it has ended.
pub(super) fn list_overrides(
    host: &Host<FileStorage>,
    include_expired: bool,
) -> Vec<OverrideStatus> {
    let all = host.node().overrides().map().iter();
    all.filter(|(name, _, _)| member_name_from_key(name).is_none())
        .filter(|(_, _, in_force)| include_expired || *in_force)
        .map(|(name, record, in_force)| describe_override(name, record, in_force, host))
        .collect()
}

/// Returns those of an override's `names` on which it has no effect on this server.
pub(super) fn list_unknown_names(host: &Host<FileStorage>, names: &[Arc<str>]) -> Vec<String> {
    let is_known = |name: &str| {
        name == POP
            || member_name_from_key(name).is_some()
            || host.publisher().accepts_override(name)
    };
    let unknown = names.iter().filter(|name| !is_known(name));
    unknown.map(ToString::to_string).collect()
}

pub(super) fn summarize_overrides(host: &Host<FileStorage>) -> OverridesStatus {
    let overrides = host.node().overrides();
    let now = clock::now();
    let mut short = OverridesStatus {
        in_force: [Op::Up, Op::Down, Op::Drain]
            .map(|op| (op.as_str().to_owned(), 0))
            .into(),
        remembered: overrides.map().len(),
        next_end_ms: overrides.map().next_expiry_ms(),
        pop_ms: overrides.clock().now_ms(now),
        clocks: overrides.clock().source_clock_count(),
        clock_error_ms: overrides.clock().own_clock_offset_ms(),
        ..OverridesStatus::default()
    };
    for (name, record, in_force) in overrides.map().iter() {
        if !in_force || member_name_from_key(name).is_some() {
            continue;
        }
        let oldest = short.oldest_ms.get_or_insert(record.at_ms);
        *oldest = record.at_ms.min(*oldest);
        if &**name == POP {
            short.frozen = Some(describe_override(name, record, true, host));
        } else {
            let count = short.in_force.entry(record.op.as_str().to_owned());
            *count.or_default() += 1;
        }
    }
    short
}

/// Returns the active evictions of members.
pub(super) fn active_evictions(host: &Host<FileStorage>) -> Vec<OverrideStatus> {
    let all = host.node().overrides().map().iter();
    all.filter(|(_, record, in_force)| *in_force && record.op == Op::Evict)
        .filter_map(|(key, record, _)| {
            let name = member_name_from_key(key)?;
            Some(describe_override(name, record, true, host))
        })
        .collect()
}

/// Returns the eviction of this agent, if an operator has evicted it.
pub(super) fn own_eviction(host: &Host<FileStorage>) -> Option<OverrideStatus> {
    let record = host.node().evictions().own_eviction()?;
    let own = &host.node().members().next()?.profile.name;
    Some(describe_override(own, record, true, host))
}

/// Converts the override `record` to a history record. Returns `None` if `names` contains only
/// members, as for an eviction.
pub(super) fn to_history_record(record: &Override, names: &[Arc<str>]) -> Option<OverrideRecord> {
    let of_origins = names.iter().filter(|it| member_name_from_key(it).is_none());
    let names = Vec::from_iter(of_origins.map(ToString::to_string));
    (!names.is_empty()).then(|| OverrideRecord {
        names,
        op: record.op.as_str().to_owned(),
        author: record.author.to_string(),
        reason: record.reason.to_string(),
        at_ms: record.at_ms,
        until_ms: record.until_ms,
    })
}

//! Describes and logs this server's own view of the origins, where it differs from the POP's.

use std::sync::Arc;

use watchfire_api::{AvoidedOrigin, LocalDown, LocalStatus, RecentAvoidance, UnmeasuredOrigin};
use watchfire_core::counters::Counter;
use watchfire_host::{AvoidanceRecord, LocalChange};
use watchfire_wire::{Cause, CheckId};

use super::driver::{GossipDriver, format_sources};
use crate::clock;
use crate::phrases::{is_missing_route, suggest_probe_remedy};

fn describe_cause(record: &AvoidanceRecord) -> String {
    let cause = record.cause.description();
    match record.is_reported {
        true => format!("{cause}, and requests failed"),
        false => cause.to_string(),
    }
}

/// Returns the last avoidances of `checks` in this server's table, oldest first.
pub(super) fn list_avoidances(driver: &GossipDriver, checks: &[CheckId]) -> Vec<RecentAvoidance> {
    let records = driver
        .host
        .recent_avoidances()
        .filter(|record| checks.contains(&record.check));
    let describe = |record: &AvoidanceRecord| RecentAvoidance {
        began_ms: record.began_ms,
        ended_ms: record.ended_ms,
        local: record.is_local,
        cause: describe_cause(record),
    };
    records.map(describe).collect()
}

pub(super) fn record_change(driver: &mut GossipDriver, change: LocalChange) {
    let catalogue = driver.host.catalogue();
    let origin_of = |check| catalogue.origins_using_check(check).next().map(|it| &**it);
    match change {
        LocalChange::Down(check, reason) => {
            let spec = catalogue.unpack_spec(check);
            let source = spec.map(|it| format_sources(&driver.configured_sources, &it));
            let source = source.unwrap_or_default();
            let address = format_target(driver, check);
            let explanation = match is_missing_route(reason.key()) {
                true => format!(
                    "this server has no route to it; {}",
                    suggest_probe_remedy(reason.key(), &address)
                ),
                false => {
                    "other members reach it; check the origin's allow-list and this server's route"
                        .to_owned()
                }
            };
            tracing::warn!(
                origin = origin_of(check),
                source,
                reason = reason.key(),
                address,
                "origin marked Down on this server only, because {explanation}"
            );
            driver.sources_of_downs.insert(check, source);
        }
        LocalChange::Ended(check) => {
            tracing::info!(
                origin = origin_of(check),
                "origin is no longer Down on this server only"
            );
            driver.sources_of_downs.remove(&check);
        }
        LocalChange::Degraded(check, true) => tracing::warn!(
            origin = origin_of(check),
            address = format_target(driver, check),
            "origin is degraded on this server only, because requests have failed and only this \
             server's probes are degraded; check the origin's allow-list and rate limits"
        ),
        LocalChange::Degraded(check, false) => tracing::info!(
            origin = origin_of(check),
            "origin is no longer degraded on this server only"
        ),
        LocalChange::Unmeasured(check, cause) => log_unmeasured(driver, check, Some(cause)),
        LocalChange::UnmeasuredEnded(check) => log_unmeasured(driver, check, None),
        LocalChange::Avoided(record) => {
            let Some(unlogged) = driver.avoidance_log.admit() else {
                return;
            };
            tracing::info!(
                origin = origin_of(record.check),
                scope = if record.is_local { "server" } else { "pop" },
                unlogged,
                "origin is avoided, because {}",
                describe_cause(&record)
            );
        }
        LocalChange::Unreachable([false, false]) => {
            tracing::info!("a sample of origins responds to this server again");
        }
        LocalChange::Unreachable(families) => tracing::error!(
            families = family_names(families).join(","),
            "this server reaches practically no origin, so its proxies' own checks resume; check \
             the uplink"
        ),
        _ => {}
    }
}

/// Logs that the local probes of `check` are not measured for `cause`, or that this state has ended.
fn log_unmeasured(driver: &mut GossipDriver, check: CheckId, cause: Option<Cause>) {
    let Some(unlogged) = driver.unmeasured_log.admit() else {
        return;
    };
    let mut origins = driver.host.catalogue().origins_using_check(check);
    let origin = origins.next().map(|name| &**name);
    let address = format_target(driver, check);
    match cause {
        Some(cause) => tracing::warn!(
            origin,
            address,
            reason = cause.key(),
            unlogged,
            "this server cannot probe a reported origin, so its verdict is not current and the \
             proxy's own check decides; {}",
            suggest_probe_remedy(cause.key(), &address)
        ),
        None => tracing::info!(
            origin,
            address,
            unlogged,
            "origin is no longer unmeasured on this server"
        ),
    }
}

/// Returns the IP address and the port that `check` probes.
fn format_target(driver: &GossipDriver, check: CheckId) -> String {
    let spec = driver.host.catalogue().unpack_spec(check);
    spec.map(|spec| spec.target.to_string()).unwrap_or_default()
}

fn family_names(families: [bool; 2]) -> Vec<String> {
    let named = ["IPv4", "IPv6"].into_iter().zip(families);
    named.filter(|it| it.1).map(|it| it.0.to_owned()).collect()
}

/// Returns this server's own view, with at most `limit` origins that `is_wanted` selects.
pub(super) fn describe(
    driver: &GossipDriver,
    limit: usize,
    is_wanted: impl Fn(&Arc<str>) -> bool,
) -> LocalStatus {
    let (host, mut status) = (&driver.host, LocalStatus::default());
    (status.checks_announced, status.checks_announced_probed) =
        host.node().count_announced_checks();
    let is_wanted = |name: &&Arc<str>| is_wanted(name);
    let origins_of = |check| {
        host.catalogue()
            .origins_using_check(check)
            .filter(is_wanted)
    };
    for (check, verdict) in host.local_downs() {
        status.checks_down += 1;
        for name in origins_of(check).take(limit - status.down.len()) {
            status.down.push(LocalDown {
                origin: name.to_string(),
                node: driver.name.clone(),
                address: format_target(driver, check),
                source: driver
                    .sources_of_downs
                    .get(&check)
                    .cloned()
                    .unwrap_or_default(),
                reason: verdict.reason.key().to_owned(),
                since_ms: verdict.since_ms,
            });
        }
    }
    for (check, local) in host.avoided_checks() {
        status.checks_avoided += 1;
        let origins = origins_of(check).filter(|name| host.publisher().is_avoided(name));
        for name in origins.take(limit - status.avoided.len()) {
            let origin = name.to_string();
            status.avoided.push(AvoidedOrigin { origin, local });
        }
    }
    for (check, cause) in host.unmeasured_checks() {
        status.checks_unmeasured += 1;
        for name in origins_of(check).take(limit - status.unmeasured.len()) {
            status.unmeasured.push(UnmeasuredOrigin {
                origin: name.to_string(),
                address: format_target(driver, check),
                reason: cause.cause().key().to_owned(),
            });
        }
    }
    status.unmeasured.sort_by(|a, b| a.origin.cmp(&b.origin));
    status.avoided.sort_by(|a, b| a.origin.cmp(&b.origin));
    status.avoided.dedup_by(|a, b| a.origin == b.origin);
    status.down.sort_by(|a, b| a.origin.cmp(&b.origin));
    status.unreachable = family_names(host.unreachable_families());
    status.gossip_faults = super::faults::list_gossip_faults(host.node());
    status.checks_probed_privately = host.node().private_probe_count();
    status.cut_off = host.is_cut_off(clock::now());
    status
}

pub(super) fn counters(driver: &GossipDriver) -> [Counter; 4] {
    let counts = driver.host.local_counters();
    [
        Counter::new(
            "local_probes",
            "Probes of origins that this server's proxy reported, or that are Down only here.",
            counts.check_probes,
        ),
        Counter::new(
            "local_probes_limited",
            "Local probes that a rate limit, a tenant's quota or a full list dropped or delayed.",
            counts.limited,
        ),
        Counter::new(
            "sample_probes",
            "Probes with which this agent tested its own path to the origins.",
            counts.sample_probes,
        ),
        Counter::new(
            "avoidances",
            "Early avoidances that this agent has started, for the POP or for its own server.",
            counts.avoidances,
        ),
    ]
}

//! Describes and logs this server's own view of the origins, where it differs from the POP's.

use std::sync::Arc;

use watchfire_api::{AvoidedOrigin, LocalDown, LocalStatus, RecentAvoidance};
use watchfire_core::counters::Counter;
use watchfire_host::{AvoidanceRecord, LocalChange};
use watchfire_wire::CheckId;

use super::driver::GossipDriver;
use super::unmeasured;
use crate::clock;
use crate::phrases::{is_missing_route, suggest_probe_remedy};

fn describe_cause(record: &AvoidanceRecord) -> String {
    let requests = if record.is_reported {
        ", and requests failed"
    } else {
        ""
    };
    format!("{}{requests}", record.cause.description())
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
            let source = spec.map(|it| driver.sources.find(&it)).unwrap_or_default();
            let address = unmeasured::format_target(driver, check);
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
            driver.sources.of_downs.insert(check, source);
        }
        LocalChange::Ended(check) => {
            tracing::info!(
                origin = origin_of(check),
                "origin is no longer Down on this server only"
            );
            driver.sources.of_downs.remove(&check);
        }
        LocalChange::Degraded(check, true) => tracing::warn!(
            origin = origin_of(check),
            address = unmeasured::format_target(driver, check),
            "origin is degraded on this server only, because requests have failed and only this \
             server's probes are degraded; check the origin's allow-list and rate limits"
        ),
        LocalChange::Degraded(check, false) => tracing::info!(
            origin = origin_of(check),
            "origin is no longer degraded on this server only"
        ),
        LocalChange::Unmeasured(check, cause) => unmeasured::log_change(driver, check, Some(cause)),
        LocalChange::UnmeasuredEnded(check) => unmeasured::log_change(driver, check, None),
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
    for (check, verdict) in host.local_downs() {
        status.checks_down += 1;
        let origins = host.catalogue().origins_using_check(check);
        for origin in origins
            .filter(|it| is_wanted(it))
            .take(limit - status.down.len())
        {
            let mut down = LocalDown::default();
            (down.origin, down.node) = (origin.to_string(), driver.name.clone());
            down.address = unmeasured::format_target(driver, check);
            down.source = driver
                .sources
                .of_downs
                .get(&check)
                .cloned()
                .unwrap_or_default();
            (down.reason, down.since_ms) = (verdict.reason.key().to_owned(), verdict.since_ms);
            status.down.push(down);
        }
    }
    for (check, is_local) in host.avoided_checks() {
        status.checks_avoided += 1;
        let origins = host
            .catalogue()
            .origins_using_check(check)
            .filter(|name| is_wanted(name) && host.publisher().is_avoided(name));
        for name in origins.take(limit - status.avoided.len()) {
            let avoided = AvoidedOrigin {
                origin: name.to_string(),
                local: is_local,
            };
            status.avoided.push(avoided);
        }
    }
    unmeasured::describe(driver, &mut status, limit, is_wanted);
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

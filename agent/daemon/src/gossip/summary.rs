//! Builds the summary of the POP that the status page and `watchfire top` show.
//!
//! The summary is small enough to request every second. It contains no verdicts, because those are
//! read from the table.

use watchfire_api::{AgentSummary, OverrideStatus};
use watchfire_core::overrides::member_name_from_key;

use super::driver::GossipDriver;
use super::members::member_statuses;
use super::overrides;
use super::overrides::describe_override;
use super::status::brake_status;
use crate::limits::SUMMARY_OVERRIDES;

/// The maximum number of locally Down origins that a summary names.
const SUMMARY_LOCAL_DOWNS: usize = 20;

/// Builds the current summary of the POP.
pub(super) fn build_summary(driver: &GossipDriver) -> AgentSummary {
    let node = driver.host.node();
    AgentSummary {
        version: crate::version::VERSION.to_owned(),
        node: driver.name.clone(),
        uptime_s: driver.uptime_s(),
        draining: driver.draining,
        braked: brake_status(node),
        prober_ailment: driver
            .prober
            .statistics()
            .fault()
            .map(|reason| reason.key().to_owned()),
        checks: driver.host.catalogue().check_count(),
        members: member_statuses(node),
        evictions: overrides::active_evictions(&driver.host),
        evicted: overrides::own_eviction(&driver.host),
        overrides: overrides::summarize_overrides(&driver.host),
        recent_overrides: newest_origin_overrides(driver),
        local: super::local::describe(driver, SUMMARY_LOCAL_DOWNS, |_| true),
    }
}

/// Returns the most recent active overrides of origins, newest first.
fn newest_origin_overrides(driver: &GossipDriver) -> Vec<OverrideStatus> {
    let all = driver.host.node().overrides().map().iter();
    let mut given: Vec<_> = all
        .filter(|(name, _, in_force)| {
            *in_force && !name.is_empty() && member_name_from_key(name).is_none()
        })
        .map(|(name, record, _)| (record.at_ms, name, record))
        .collect();
    given.sort_unstable_by(|a, b| (b.0, a.1).cmp(&(a.0, b.1)));
    given
        .iter()
        .take(SUMMARY_OVERRIDES)
        .map(|(_, name, record)| describe_override(name, record, true, &driver.host))
        .collect()
}

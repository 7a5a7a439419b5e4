//! Builds the summary of the POP that the status page and `watchfire top` show.
//!
//! The summary is small enough to request every second. It contains no verdicts, because those are
//! read from the table.

use watchfire_api::{Glance, OverrideStatus};
use watchfire_core::overrides::member_name_from_key;

use super::members::member_statuses;
use super::overrides;
use super::overrides::describe_override;
use super::shell::Shell;
use super::status::brake_status;
use crate::limits::SUMMARY_OVERRIDES;

/// The maximum number of locally Down origins that a summary names.
const SUMMARY_LOCAL_DOWNS: usize = 20;

/// Builds the current summary of the POP.
pub(super) fn build_summary(shell: &Shell) -> Glance {
    let node = shell.host.node();
    Glance {
        version: crate::version::VERSION.to_owned(),
        node: shell.name.clone(),
        uptime_s: shell.uptime_s(),
        draining: shell.draining,
        braked: brake_status(node),
        prober_ailment: shell
            .prober
            .statistics()
            .ailment()
            .map(|why| why.key().to_owned()),
        checks: shell.host.catalogue().check_count(),
        members: member_statuses(node),
        evictions: overrides::active_evictions(&shell.host),
        evicted: overrides::own_eviction(&shell.host),
        overrides: overrides::summarize_overrides(&shell.host),
        given: newest_origin_overrides(shell),
        local: super::local::describe(shell, SUMMARY_LOCAL_DOWNS, |_| true),
    }
}

/// Returns the most recent active overrides of origins, newest first.
fn newest_origin_overrides(shell: &Shell) -> Vec<OverrideStatus> {
    let all = shell.host.node().overrides().map().iter();
    let mut given: Vec<_> = all
        .filter(|(name, _, in_force)| {
            *in_force && !name.is_empty() && member_name_from_key(name).is_none()
        })
        .map(|(name, decision, _)| (decision.at_ms, name, decision))
        .collect();
    given.sort_unstable_by(|a, b| (b.0, a.1).cmp(&(a.0, b.1)));
    given
        .iter()
        .take(SUMMARY_OVERRIDES)
        .map(|(_, name, decision)| describe_override(name, decision, true, &shell.host))
        .collect()
}

//! Describes failure reports for `watchfire why`, `watchfire doctor` and events.

use watchfire_api::{Reported, Triggered};
use watchfire_core::node::Node;
use watchfire_host::Host;
use watchfire_table::FileStorage;
use watchfire_wire::{CheckId, Finding, Time, Verdict};

use super::members::member_name;
use crate::clock;

/// The maximum number of names that [`origins_reported_while_up`] returns.
const NAMES_LISTED: usize = 20;

pub(super) fn describe_local_reports(node: &Node, check: CheckId) -> Option<Reported> {
    let series = node.reports().recent_local_reports(clock::now(), check)?;
    Some(Reported {
        first_ms: to_wall_ms(series.first_at),
        last_ms: to_wall_ms(series.last_at),
        count: series.count,
        prober: member_name(node, series.last),
    })
}

pub(super) fn describe_triggered_probes(node: &Node, check: CheckId) -> Option<Triggered> {
    let series = node
        .reports()
        .recent_triggered_probes(clock::now(), check)?;
    let outcome = series
        .last
        .failed
        .map(|it| if it { "fail" } else { "pass" });
    Some(Triggered {
        at_ms: to_wall_ms(series.last_at),
        reported_by: member_name(node, series.last.reporter),
        outcome: outcome.map(str::to_owned),
        count: series.count,
    })
}

/// Returns the name of the member whose proxy's failure report triggered the latest probe of
/// `check`, if that probe revealed the current failure.
pub(super) fn reporter_of_failure(node: &Node, check: CheckId) -> Option<String> {
    let trigger = node
        .reports()
        .recent_triggered_probes(clock::now(), check)?
        .last;
    trigger
        .is_failing
        .then(|| member_name(node, trigger.reporter))
}

/// Returns the origins that the local proxy keeps reporting although their checks pass.
pub(super) fn origins_reported_while_up(host: &Host<FileStorage>) -> Vec<String> {
    let node = host.node();
    let checks = node.reports().persistently_reported_checks(clock::now());
    let verdict_of = |check| Some(node.published_verdict(check)?.verdict);
    let passing = checks
        .map(|it| it.0)
        .filter(|&it| verdict_of(it) == Some(Verdict::Up));
    let names = passing.filter_map(|check| host.catalogue().origins_using_check(check).next());
    let mut names: Vec<_> = names.take(NAMES_LISTED).map(ToString::to_string).collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn to_wall_ms(at: Time) -> u64 {
    let age_ms = clock::now().as_millis().saturating_sub(at.as_millis());
    clock::wall_ms().saturating_sub(age_ms)
}

/// Passes a batch of the local proxy's failure `reports` to `host`.
pub(super) fn submit(host: &mut Host<FileStorage>, now: Time, reports: &[(Box<str>, Finding)]) {
    for (name, finding) in reports {
        host.report_failure(now, name, *finding);
    }
    host.flush(now);
}

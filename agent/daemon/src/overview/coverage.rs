//! Describes the servers that Watchfire steers, in the same words for every display.

use std::collections::BTreeMap;

use watchfire_api::{Coverage, FollowedProxy, IntegrationStatus, Status};

use crate::phrases::{count_with_noun, join_with_limit};

/// Returns the count of `coverage`, such as `2 of 4 servers`.
pub fn format_count(coverage: &Coverage) -> String {
    let total = coverage.covered + coverage.uncovered.len();
    format!(
        "{} of {}",
        coverage.covered,
        count_with_noun(total, "server")
    )
}

/// Returns the names of the servers that are not covered, by their cause.
pub fn group_by_cause(coverage: &Coverage) -> BTreeMap<&str, Vec<&str>> {
    let mut by_cause = BTreeMap::<_, Vec<_>>::new();
    for server in &coverage.uncovered {
        by_cause
            .entry(&*server.cause)
            .or_default()
            .push(&*server.server);
    }
    by_cause
}

/// Returns a clause that counts the steered servers of `proxy`.
pub fn describe_count(proxy: &FollowedProxy, coverage: &Coverage) -> String {
    let verb = if proxy.state == "steering" {
        "covers"
    } else {
        "would cover"
    };
    format!(
        "Watchfire {verb} {} of {}",
        format_count(coverage),
        proxy.source
    )
}

/// Returns a clause for each cause, with at most `limit` servers.
pub fn describe_causes(coverage: &Coverage, limit: usize) -> Vec<String> {
    let describe = |(cause, servers): (&str, Vec<&str>)| {
        let names = join_with_limit(&servers, limit);
        let verb = if servers.len() == 1 { "is" } else { "are" };
        format!("{names} {verb} not covered, because {cause}")
    };
    group_by_cause(coverage).into_iter().map(describe).collect()
}

/// Returns whether the coverage of a followed proxy accounts for every server of `integration`.
/// Otherwise, the integration's own count is the only evidence, for example of added servers.
pub fn accounts_for(status: &Status, integration: &IntegrationStatus) -> bool {
    let proxies = status.local.followed.iter();
    let of_kind = proxies.filter(|proxy| integration.kind.as_ref() == Some(&proxy.kind));
    let explained = of_kind
        .filter_map(|proxy| Some(proxy.coverage.as_ref()?.uncovered.len()))
        .reduce(|sum, next| sum + next);
    explained.is_some_and(|explained| integration.matched + explained >= integration.servers)
}

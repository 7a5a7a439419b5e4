//! The states that need attention, with which every display begins.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use watchfire_api::{LocalDown, MemberStatus, OverrideStatus, Problem, RowRef, Status};
use watchfire_table::{Flags, TableVerdict};
use watchfire_wire::Reason;

use super::census::Census;
use super::gossip::{UPGRADE_MEMBER, describe_unsupported_members};
use crate::clock::wall_ms;
use crate::limits::REFUSED_POOLS_LISTED;
use crate::phrases::{count_with_noun, format_age, format_expiry_suffix, format_reason_suffix};

/// The time after which an edit that the proxy has not loaded is a problem.
const STAGED_MS: u64 = 3_600_000;

/// Returns the problems in `status`, the most far-reaching first. At most `limit` origins, files or
/// members of each kind are listed.
pub(super) fn find(status: &Status, census: &Census<'_>, limit: usize) -> Vec<Problem> {
    let mut problems = find_in_agent(status);
    let unsupported = describe_unsupported_members(status)
        .map(|found| Problem::new("MEMBER", format!("{found}\n  help: {UPGRADE_MEMBER}"), ""));
    problems.extend(shorten(unsupported, limit));
    problems.extend(super::conditions::describe_conditions(&status.local));
    problems.extend(find_in_followed_proxies(status));
    problems.extend(find_in_overrides(status));
    problems.extend(describe_local_view(&status.local, limit));
    let files = status.files_held.iter().map(|file| {
        let active = match file.has_last_good {
            true => "its last valid content remains active",
            false => "none of its origins are active",
        };
        let text = format!(
            "{}\n  {active}; rejected for {}",
            file.error,
            format_age(file.since_ms)
        );
        Problem::new("REJECTED", text, "WatchfireConfigRefused")
    });
    problems.extend(shorten(files, limit));
    problems.extend(describe_refused_pools(status, limit));
    let named = census.empty_pools.iter().map(ToString::to_string);
    let reported = status.integrations.iter().flat_map(|it| &it.empty_pools);
    let pools = named.chain(reported.map(|backends| format!("the pool of {backends}")));
    let pools = pools.map(|pool| Problem::new("POOL", format!("{pool} has no usable origin"), ""));
    problems.extend(shorten(pools, limit));
    let disputes = status.integrations.iter().flat_map(|it| &it.disputes);
    let disputes = disputes.map(describe_dispute).map(|(text, remedy)| {
        let text = format!("{text}\n  help: {remedy}");
        Problem::new("DISPUTED", text, "WatchfireCheckDisputed")
    });
    problems.extend(shorten(disputes, limit));
    let members = status.members.iter().filter_map(|member| {
        let (state, section) = match &*member.state {
            "dead" => ("is dead", "WatchfireAgentGone"),
            "alive" if !member.prober_healthy => ("cannot probe", "WatchfireProberUnhealthy"),
            "alive" if member.braked && status.braked.is_none() => {
                ("has engaged its brake", "WatchfireBraked")
            }
            _ => return None,
        };
        let text = format!("{} {state}", member.name);
        Some(Problem::new("MEMBER", text, section))
    });
    problems.extend(shorten(members, limit));
    problems.extend(shorten(find_avoided(status, census).into_iter(), limit));
    problems.extend(find_in_origins(status, census, limit));
    let snapshots = status.outdated_snapshots.iter();
    problems.extend(snapshots.map(|text| Problem::new("OUTDATED", text.clone(), "")));
    problems
}

fn describe_refused_pools(status: &Status, limit: usize) -> Vec<Problem> {
    let Some(declared) = &status.local.declared else {
        return Vec::new();
    };
    let listed = declared.refused.iter().take(limit).map(|refused| {
        let (pool, tenant, reason) = (&refused.pool, &refused.tenant, &refused.reason);
        let active = match refused.has_check {
            true => "its valid parts, or its last valid check, remain active",
            false => "it has no check",
        };
        let text = format!("the pool {pool} of tenant {tenant}: {reason}\n  {active}");
        Problem::new("REFUSED", text, "")
    });
    let mut problems = Vec::from_iter(listed);
    if let rest @ 1.. = declared.pools_refused - problems.len() {
        problems.push(Problem::new(
            "REFUSED",
            format!("{rest} more; `watchfire status --all` lists up to {REFUSED_POOLS_LISTED}"),
            "",
        ));
    }
    problems
}

/// Returns the avoided origins that are Up on this server. Any other state supersedes an avoidance.
fn find_avoided(status: &Status, census: &Census<'_>) -> Vec<Problem> {
    let local_downs = status.local.down.iter().map(|down| &*down.origin);
    let mut not_up: HashSet<&str> = local_downs.collect();
    not_up.extend(census.failing.iter().map(|row| row.name));
    let avoided = status.local.avoided.iter();
    let up = avoided.filter(|it| !not_up.contains(&*it.origin));
    Vec::from_iter(up.map(|it| {
        let scope = if it.local { " from this server" } else { "" };
        let text = format!("{} is Up, but its last probes{scope} were bad", it.origin);
        Problem::new("AVOIDED", text, "")
    }))
}

fn find_in_origins(status: &Status, census: &Census<'_>, limit: usize) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (label, verdict) in [
        ("DOWN", TableVerdict::Down),
        ("UNKNOWN", TableVerdict::Unknown),
    ] {
        let is_local = |name: &str| status.local.down.iter().any(|down| down.origin == name);
        let is_listed = |row: &&RowRef<'_>| {
            row.verdict == verdict && row.reason != "not_yet" && !is_local(row.name)
        };
        let mut rows = Vec::from_iter(census.failing.iter().filter(is_listed));
        rows.sort_by_key(|row| (row.flags.contains(Flags::FORCED), row.name));
        let origins = rows.iter().map(|row| {
            let age = (row.since_ms > 0).then(|| format!(" for {}", format_age(row.since_ms)));
            let text = format!("{}{}", row.name, age.unwrap_or_default());
            Problem::new(label, text, row.reason)
        });
        problems.extend(shorten(origins, limit));
    }
    problems
}

/// Returns the first `limit` of `problems`, and one that counts the rest.
fn shorten(mut problems: impl Iterator<Item = Problem>, limit: usize) -> Vec<Problem> {
    let mut listed = Vec::from_iter(problems.by_ref().take(limit));
    if let Some(next) = problems.next() {
        let text = format!(
            "{} more, which `watchfire status --all` lists",
            1 + problems.count()
        );
        listed.push(Problem::new(&next.label, text, ""));
    }
    listed
}

fn find_in_followed_proxies(status: &Status) -> Vec<Problem> {
    let absent = super::absent_proxies(status).map(|proxy| {
        let text = format!("no integration reports for {}", proxy.source);
        Problem::new("PROXY", text, "WatchfireIntegrationAbsent")
    });
    let staged = status.local.followed.iter().filter_map(|proxy| {
        let since_ms = proxy
            .staged_ms
            .filter(|since_ms| wall_ms() > since_ms + STAGED_MS)?;
        let text = format!(
            "an edit of {} has waited {} for a reload",
            proxy.source,
            format_age(since_ms)
        );
        Some(Problem::new("STAGED", text, "WatchfireEditWaiting"))
    });
    let without_path = status.local.followed.iter().filter_map(|proxy| {
        let servers = &proxy.coverage.as_ref()?.without_health_path;
        let pools =
            BTreeSet::from_iter(servers.iter().filter_map(|server| server.split('/').next()));
        let text = format!(
            "the health path returns a 4xx status in {}, so those servers are degraded\n  \
             help: set their `path` or `host` in [[origins.follow.pool]]",
            Vec::from_iter(pools.iter().take(super::LISTED).copied()).join(", ")
                + if pools.len() > super::LISTED {
                    " and other upstreams"
                } else {
                    ""
                }
        );
        (!pools.is_empty()).then(|| Problem::new("PATH", text, ""))
    });
    absent.chain(staged).chain(without_path).collect()
}

/// The runbook's section for a server that reaches no origin, unless other servers are known to.
pub const NO_ORIGIN_REACHABLE: &str = "No origin is reachable";

/// Returns both results of `dispute`, and the remedy.
pub fn describe_dispute(dispute: &watchfire_api::Dispute) -> (String, String) {
    let watchfire_api::Dispute {
        server,
        origin,
        proxy,
        watchfire,
    } = dispute;
    (
        format!(
            "the proxy's own check of {server} {proxy}, but the verdict is {watchfire}; the proxy decides"
        ),
        format!(
            "compare the output of `watchfire check {origin}` with the proxy's check, and correct the difference"
        ),
    )
}

/// Returns each difference between this server's view and the POP's. At most `limit` origins are
/// listed.
pub fn describe_local_view(local: &watchfire_api::LocalStatus, limit: usize) -> Vec<Problem> {
    const SECTION: &str = "WatchfireOriginDownLocally";
    let mut problems = Vec::new();
    if !local.unreachable.is_empty() {
        let (others, section) = match local.cut_off {
            true => (", although other members do", "WatchfireServerCutOff"),
            false => ("", NO_ORIGIN_REACHABLE),
        };
        let families = local.unreachable.join(" or ");
        let text = format!(
            "this server reaches practically no {families} origin{others}, so Up verdicts are not \
             current here"
        );
        problems.push(Problem::new("UNREACHABLE", text, section));
    }
    for it in local.down.iter().take(limit) {
        let text = format!(
            "{} has {} from {} for {}: {}{}",
            it.node,
            describe_failure(it),
            it.source,
            format_age(it.since_ms),
            it.reason,
            super::unmeasured::format_remedy_suffix(it)
        );
        let section = super::unmeasured::select_section(it);
        problems.push(Problem::new("LOCAL DOWN", text, section));
    }
    if let Some(rest @ 1..) = local.down.len().checked_sub(limit) {
        let text = format!("{rest} more, which `watchfire status --all` lists");
        problems.push(Problem::new("LOCAL DOWN", text, SECTION));
    }
    problems.extend(super::unmeasured::describe(local, limit));
    problems
}

/// Returns how the probes of `down` fail, worded to follow "has" and to precede "from SOURCE".
fn describe_failure(down: &LocalDown) -> String {
    let origin = format!("{} ({})", down.origin, down.address);
    match Reason::ALL.iter().find(|it| it.key() == down.reason) {
        None
        | Some(
            Reason::ConnectRefused
            | Reason::ConnectTimeout
            | Reason::ConnectReset
            | Reason::HostUnreachable
            | Reason::PortUnreachable
            | Reason::NoAnswer,
        ) => format!("failed to reach {origin}"),
        Some(_) => format!("reached {origin}, but its check has failed"),
    }
}

/// Returns whether this agent should have contact with another member, and has none.
pub fn is_alone(status: &Status) -> bool {
    status.joins_others && count_living_members(status) < 2
}

pub(super) fn count_living_members(status: &Status) -> usize {
    let is_living = |it: &&MemberStatus| matches!(&*it.state, "alive" | "suspect");
    status.members.iter().filter(is_living).count()
}

/// Returns the problems of this agent and of its proxies' integrations.
fn find_in_agent(status: &Status) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |label, text, section| problems.push(Problem::new(label, text, section));
    if let Some(braked) = status.braked {
        let time = humantime::format_duration(Duration::from_secs(braked.for_s));
        let held = count_with_noun(braked.held, "failing check");
        let text = format!("the POP's uplink may have failed; holding {held} for {time}");
        add("BRAKED", text, "WatchfireBraked");
    }
    for it in &status.sync_processes {
        let state = match (&*it.state, &it.problem) {
            ("working", _) => continue,
            ("stopped", _) => "was stopped".to_owned(),
            ("failing", Some(problem)) => format!("fails: {problem}"),
            _ => format!("has been silent for {} s", it.heartbeat_age_s),
        };
        let text = format!("the sync process for {} {state}", it.socket);
        add("SYNC", text, "WatchfireSyncFailing");
    }
    for it in &status.integrations {
        if let Some(problem) = &it.problem {
            add("PROXY", format!("{} fails: {problem}", it.name), "");
        }
    }
    if let Some(cause) = &status.prober_ailment {
        let text = format!("this agent cannot probe: {cause}");
        add("PROBING", text, "WatchfireProberUnhealthy");
    }
    for it in &status.local.host_faults {
        let text = format!("{}\n  help: {}", it.text, it.remedy);
        add("HOST", text, "WatchfireHostFault");
    }
    if status.interval_stretch_percent >= watchfire_host::limits::OVERLOAD_PERCENT {
        let text = format!(
            "probe intervals are stretched to {}%",
            status.interval_stretch_percent
        );
        add("OVER CAPACITY", text, "WatchfireIntervalsStretched");
    }
    for it in super::describe_gossip_faults(&status.local, super::LISTED) {
        let text = format!("{}\n  help: {}", it.found, it.remedy);
        add(it.label, text, it.section);
    }
    if is_alone(status) {
        let text = "this agent has no contact with another member".to_owned();
        add("ALONE", text, "WatchfireMembersMissing");
    }
    if status.files_held.is_empty()
        && let Some(error) = &status.config_error
    {
        let age = format_age(status.config_loaded_ms);
        let text = format!("{error}\n  the configuration loaded {age} ago remains active");
        add("REJECTED", text, "WatchfireConfigRefused");
    }
    problems
}

/// Returns the operators' actions that hide failures or exclude members.
fn find_in_overrides(status: &Status) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |label, text, section| problems.push(Problem::new(label, text, section));
    if let Some(action) = status.evicted.as_ref().map(describe_action) {
        let text = format!("the other members ignore this agent; evicted {action}");
        add("EVICTED", text, "");
    }
    for it in &status.evictions {
        let text = format!("member {} was evicted {}", it.name, describe_action(it));
        add("EVICTED", text, "");
    }
    if let Some(it) = &status.overrides.frozen {
        let text = describe_action(it) + "; probe results do not change the tables";
        add("FROZEN", text, "");
    }
    if let count @ 1.. = status.origins_forced_over_down {
        let text = format!(
            "`origin up` keeps {} in use",
            count_with_noun(count, "failing origin")
        );
        add("OVERRIDE", text, "WatchfireDownHidden");
    }
    problems
}

/// Returns the author, the age, the expiry and the reason of an operator's action.
pub(crate) fn describe_action(it: &OverrideStatus) -> String {
    let (age, expiry) = (format_age(it.at_ms), format_expiry_suffix(it.until_ms));
    let reason = format_reason_suffix(&it.reason);
    format!("by {} {age} ago{expiry}{reason}", it.author)
}

#[cfg(test)]
mod tests {
    use watchfire_api::AvoidedOrigin;

    use super::*;

    /// Returns the banners while `shop/s1` is Down here for `reason`, and both servers are avoided.
    fn find_banners(reason: &str) -> Vec<String> {
        let down = LocalDown {
            origin: "shop/s1".into(),
            node: "edge-1".into(),
            address: "192.0.2.1:80".into(),
            reason: reason.into(),
            ..LocalDown::default()
        };
        let mut status = Status::default();
        status.local.down.push(down);
        for origin in ["shop/s1", "shop/s2"] {
            let avoided = AvoidedOrigin {
                origin: origin.into(),
                ..AvoidedOrigin::default()
            };
            status.local.avoided.push(avoided);
        }
        let problems = find(&status, &Census::default(), 5).into_iter();
        problems.map(|problem| problem.text).collect()
    }

    #[test]
    fn only_a_failure_to_connect_is_called_a_failure_to_reach() {
        for reason in ["connect_timeout", "connect_refused", "net_unreachable"] {
            let text = &find_banners(reason)[0];
            assert!(
                text.starts_with("edge-1 has failed to reach shop/s1"),
                "{text}"
            );
        }
        for reason in ["bad_status", "tls_expired", "first_byte_timeout"] {
            let text = &find_banners(reason)[0];
            assert!(text.starts_with("edge-1 has reached shop/s1"), "{text}");
        }
    }

    #[test]
    fn an_origin_that_is_down_here_is_not_called_up() {
        assert_eq!(
            find_banners("bad_status")[1..],
            ["shop/s2 is Up, but its last probes were bad"]
        );
    }
}

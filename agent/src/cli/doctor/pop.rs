//! The findings of `watchfire doctor` about the running agent and the other members.

use watchfire_api::{MemberStatus, Status, SyncStatus};
use watchfire_daemon::overview::{
    UPGRADE_MEMBER, describe_local_view, describe_unsupported_members,
};

use super::finding::Finding;
use super::see_runbook;
use crate::cli::text::count_with_noun;
use crate::cli::transcript::escape_for_terminal;

/// The largest offset of a member's clock from the POP's median that is not reported, in
/// milliseconds.
const MAX_CLOCK_SKEW_MS: u64 = 1_000;

/// The maximum number of local Downs that get a finding of their own.
const LOCAL_DOWNS_SHOWN: usize = 10;

/// Returns the time, in milliseconds, after which a live member that has not answered a direct ping
/// counts as unreachable in at least one direction.
///
/// The limit grows with the number of `members`, because the agent pings one member every 200 ms in
/// turn.
fn ping_silence_limit_ms(members: usize) -> u64 {
    30_000.max(1_000 * members as u64)
}

pub(super) fn summarize_agent(status: &Status) -> String {
    format!(
        "{} runs watchfire {} with the {} backend and probes {} of {}",
        status.node,
        status.version,
        status.backend,
        status.checks_probed,
        count_with_noun(status.checks, "check")
    )
}

fn diagnose_sync_process(sync: &SyncStatus) -> Finding {
    let process = format!("the sync process for {}", sync.socket.escape_debug());
    let runbook = see_runbook("WatchfireSyncFailing");
    match (sync.state.as_str(), &sync.problem) {
        ("working", _) => Finding::ok("sync", format!("{process} applies the verdicts")),
        ("stopped", _) => Finding::advice(
            "sync",
            format!("{process} was stopped, so the proxy uses only its own checks"),
            "run `systemctl start watchfire-sync-haproxy`",
        ),
        ("failing", Some(problem)) => {
            let problem = escape_for_terminal(problem);
            Finding::problem("sync", format!("{process} fails: {problem}"), runbook)
        }
        _ => Finding::problem(
            "sync",
            format!(
                "{process} has sent no heartbeat for {} s, so the proxy may have outdated server \
                 states and disabled checks",
                sync.heartbeat_age_s
            ),
            runbook,
        ),
    }
}

/// Returns findings for the problems that the local agent reports in `status`.
pub(super) fn diagnose_agent(status: &Status) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(ailment) = &status.prober_ailment {
        let runbook = see_runbook("WatchfireProberUnhealthy");
        findings.push(Finding::problem(
            "probing",
            format!("this agent cannot probe: {ailment}"),
            format!("check the agent's log, and {runbook}"),
        ));
    }
    if status.interval_stretch_percent >= watchfire_host::limits::OVERLOAD_PERCENT {
        findings.push(Finding::advice(
            "probing",
            format!(
                "this agent is over capacity and has stretched its probe intervals to {}%",
                status.interval_stretch_percent
            ),
            see_runbook("WatchfireIntervalsStretched"),
        ));
    }
    if !status.reported_while_up.is_empty() {
        findings.push(Finding::advice(
            "reports",
            format!(
                "requests to these origins keep failing, although their checks pass: {}",
                status.reported_while_up.join(", ")
            ),
            "the checks probably test something other than what clients request; compare the \
             proxy's error log with the check's path, Host header and port in `watchfire why NAME`",
        ));
    }
    for it in describe_local_view(&status.local, LOCAL_DOWNS_SHOWN) {
        let next = see_runbook(&it.section);
        findings.push(Finding::problem("local view", it.text, next));
    }
    for found in describe_unsupported_members(status) {
        findings.push(Finding::problem("members", found, UPGRADE_MEMBER));
    }
    findings.extend(status.sync_processes.iter().map(diagnose_sync_process));
    findings.extend(diagnose_files(status));
    if status.origins_forced_over_down > 0 {
        findings.push(Finding::problem(
            "overrides",
            format!(
                "proxies still use {} because of an `origin up` override",
                count_with_noun(status.origins_forced_over_down, "failing origin")
            ),
            "run `watchfire origin list` to see who set the override, and `watchfire origin auto \
             NAME` to remove it",
        ));
    }
    if let Some(braked) = status.braked {
        let runbook = see_runbook("WatchfireBraked");
        findings.push(Finding::problem(
            "brake",
            format!(
                "the brake has been engaged for {} s and is withholding the Down verdict of {}",
                braked.for_s,
                count_with_noun(braked.held, "failing check")
            ),
            format!("check whether the POP's own uplink has failed, and {runbook}"),
        ));
    }
    findings
}

/// Returns findings about the files from which the agent's origins come.
fn diagnose_files(status: &Status) -> Vec<Finding> {
    let mut findings = Vec::new();
    for warning in &status.outdated_snapshots {
        let (found, next) = warning.split_once("\n  help: ").unwrap_or((warning, ""));
        findings.push(Finding::problem("snapshot", found, next));
    }
    for it in status.origin_sources.iter().filter(|it| it.kind == "file") {
        findings.push(match it.notices.as_slice() {
            [] => Finding::ok("follow", format!("the origins follow {}", it.source)),
            notices => Finding::advice("follow", it.source.clone(), notices.join("\n")),
        });
    }
    let remedy = "fix the error, then run `watchfire reload`";
    for held in &status.files_held {
        let found = format!("{}: {}", held.file, held.error);
        findings.push(Finding::problem("files", found, remedy));
    }
    if let Some(error) = &status.config_error
        && status.files_held.is_empty()
    {
        let found = format!("the last reload was rejected: {error}");
        findings.push(Finding::problem("files", found, remedy));
    }
    findings
}

/// Returns findings about the POP's members: their states, configurations, gossip keys, clocks and
/// reachability.
pub(super) fn diagnose_pop(status: &Status) -> Vec<Finding> {
    let mut findings = check_member_states(status);
    findings.push(check_config_agreement(status));
    findings.push(check_gossip_keys(status));
    findings.push(check_clock_skew(status));
    findings.push(check_direct_reachability(status));
    findings
}

fn check_member_states(status: &Status) -> Vec<Finding> {
    let is_live = |it: &&MemberStatus| matches!(it.state.as_str(), "alive" | "suspect");
    let living = status.members.iter().filter(is_live).count();
    let next = "check gossip.join, the key file, this server's clock, and the firewall rules for \
                the gossip port (UDP and TCP)";
    let mut findings = vec![match (living > 1, status.joins_others) {
        (true, _) => Finding::ok("members", format!("the POP has {living} live members")),
        (false, true) => Finding::problem(
            "members",
            "this agent is the only live member, although gossip.join lists other members",
            next,
        ),
        (false, false) => Finding::advice("members", "this agent is the only live member", next),
    }];
    for member in &status.members {
        let (found, next) = match member.state.as_str() {
            "dead" => (
                "is dead: it stopped responding without leaving the POP",
                "check that the server and its agent are running, and read the agent's log",
            ),
            "suspect" => (
                "is suspect: it has stopped answering pings",
                "wait a few seconds, then run `watchfire doctor --pop` again",
            ),
            "alive" if !member.prober_healthy => {
                ("cannot probe", "run `watchfire doctor` on that server")
            }
            _ => continue,
        };
        let found = format!("{} {found}", member.name);
        findings.push(Finding::problem("members", found, next));
    }
    let drains = |it: &&MemberStatus| it.draining && it.state == "alive";
    for member in status.members.iter().filter(drains) {
        findings.push(Finding::advice(
            "members",
            format!("{} is draining", member.name),
            "to resume probing, run `watchfire undrain` on that server",
        ));
    }
    findings
}

fn check_config_agreement(status: &Status) -> Finding {
    match status.generations.as_slice() {
        [] => Finding::advice(
            "configuration",
            "no member has reported its configuration yet",
            "wait a few seconds, then run `watchfire doctor --pop` again",
        ),
        [one] => Finding::ok(
            "configuration",
            format!(
                "configuration {} is active on all live members ({})",
                one.digest,
                one.members.len()
            ),
        ),
        [newest, older @ ..] => {
            let behind = older.iter().flat_map(|it| &it.members);
            let behind = Vec::from_iter(behind.map(String::as_str));
            let hold = newest.members.len();
            let who = match hold < behind.len() {
                true => newest.members.join(", "),
                false => count_with_noun(hold, "member"),
            };
            Finding::problem(
                "configuration",
                format!(
                    "configuration {} has been active on {who} for {} s, but these members have a \
                     different configuration: {}",
                    newest.digest,
                    newest.for_s,
                    behind.join(", ")
                ),
                "compare the origins files of the members, and run `watchfire status` on each to \
                 see whether it rejected a file",
            )
        }
    }
}

fn check_gossip_keys(status: &Status) -> Finding {
    let refused = |name: &str| status.counters.get(name).copied().unwrap_or(0);
    let unknown = refused("frames_refused_unknown_key");
    let forged = refused("frames_refused_forged");
    let unsealed = refused("frames_refused_unsealed");
    if unknown + forged + unsealed == 0 {
        let found = match status.keys.seals {
            Some(seals) => {
                format!(
                    "gossip is encrypted with key {seals}, and no message has failed decryption"
                )
            }
            None => "no key is configured, so gossip is not encrypted".to_owned(),
        };
        return Finding::ok("keys", found);
    }
    Finding::advice(
        "keys",
        format!(
            "gossip messages rejected since the agent started: {unknown} with an unknown key \
             ID, {forged} with failed authentication, {unsealed} without encryption{}",
            super::conditions::format_rejected_senders(&status.local)
        ),
        "install the same key file on every member; if a key rotation is in progress, complete \
         the rotation; if a sender belongs to another POP, remove this server from its \
         gossip.join, and run `watchfire member forget` there",
    )
}

fn check_clock_skew(status: &Status) -> Finding {
    let off = status.members.iter().filter_map(|member| {
        let off = member.clock_off_ms?;
        (off.unsigned_abs() > MAX_CLOCK_SKEW_MS).then(|| format!("{} ({off} ms)", member.name))
    });
    let off: Vec<_> = off.collect();
    if off.is_empty() {
        let known = status.members.iter().filter(|it| it.clock_off_ms.is_some());
        let known = count_with_noun(known.count(), "clock");
        let found = format!("no clock is more than 1 s from the POP's median ({known} compared)");
        return Finding::ok("clocks", found);
    }
    Finding::problem(
        "clocks",
        format!(
            "the clocks of these members differ from the POP's median by more than 1 s: {}",
            off.join(", ")
        ),
        "run an NTP client such as chrony or systemd-timesyncd on those servers",
    )
}

/// Checks that every alive member has recently answered a direct ping, which proves that gossip
/// works in both directions.
fn check_direct_reachability(status: &Status) -> Finding {
    let limit_ms = ping_silence_limit_ms(status.members.len());
    let others = || {
        let all = status.members.iter();
        all.filter(|it| it.state == "alive" && it.name != status.node)
    };
    let has_just_started = status.uptime_s * 1_000 < limit_ms;
    let silent = others().filter(|it| match it.answered_ms_ago {
        Some(ago) => ago > limit_ms,
        None => !has_just_started,
    });
    let silent: Vec<_> = silent.map(|it| it.name.as_str()).collect();
    if silent.is_empty() {
        return Finding::ok(
            "reachability",
            format!(
                "no member is overdue in answering this agent's direct pings ({} checked)",
                count_with_noun(others().count(), "other member")
            ),
        );
    }
    Finding::problem(
        "reachability",
        format!(
            "these members are alive but have not answered this agent's direct pings for {} s: {}",
            limit_ms / 1_000,
            silent.join(", ")
        ),
        "check that the firewalls and routes between the servers pass UDP gossip traffic in both \
         directions",
    )
}

#[cfg(test)]
mod tests {
    use watchfire_api::Generation;

    use super::*;
    use crate::cli::doctor::finding::Severity;

    fn alive_member(name: &str) -> MemberStatus {
        MemberStatus {
            name: name.into(),
            addr: "127.0.0.1:1".into(),
            state: "alive".into(),
            capacity: 1,
            draining: false,
            braked: false,
            prober_healthy: true,
            epoch: 1,
            clock_off_ms: Some(3),
            answered_ms_ago: Some(100),
            gone_ms_ago: None,
            protocol: Some(7),
        }
    }

    #[test]
    fn origins_that_fail_only_for_clients_are_reported() {
        assert_eq!(diagnose_agent(&healthy_status()), []);
        let findings = diagnose_agent(&Status {
            reported_while_up: vec!["shop".into()],
            ..healthy_status()
        });
        assert_eq!(
            (findings[0].subject, findings[0].severity),
            ("reports", Severity::Advice)
        );
        assert!(findings[0].observation.ends_with(": shop"));
    }

    fn healthy_status() -> Status {
        Status {
            node: "a".into(),
            uptime_s: 1_000,
            members: ["a", "b", "c"].map(alive_member).into(),
            generations: vec![Generation {
                digest: "8f3a".into(),
                for_s: 60,
                members: ["a", "b", "c"].map(str::to_owned).into(),
            }],
            ..Status::default()
        }
    }

    fn problem_findings(status: &Status) -> Vec<(&'static str, String)> {
        let all = diagnose_pop(status).into_iter();
        all.filter(|it| it.severity == Severity::Wrong)
            .map(|it| (it.subject, it.observation))
            .collect()
    }

    #[test]
    fn healthy_pop_has_no_problems() {
        assert_eq!(problem_findings(&healthy_status()), []);
        let all = diagnose_pop(&healthy_status());
        assert!(
            all.iter()
                .all(|it| it.severity == Severity::Ok && it.remedy.is_none()),
            "{all:?}"
        );
    }

    #[test]
    fn each_problem_is_reported_with_the_affected_member() {
        type Change = fn(&mut Status);
        let cases: [(&str, &str, Change); 8] = [
            ("members", "gossip.join lists other members", |it| {
                it.members.truncate(1);
                it.joins_others = true;
            }),
            ("members", "b is dead", |it| {
                it.members[1].state = "dead".into()
            }),
            ("members", "c is suspect", |it| {
                it.members[2].state = "suspect".into()
            }),
            ("members", "b cannot probe", |it| {
                it.members[1].prober_healthy = false
            }),
            ("configuration", "different configuration: b", |it| {
                it.generations[0].members.remove(1);
                it.generations.push(Generation {
                    digest: "1".into(),
                    for_s: 90,
                    members: vec!["b".into()],
                });
            }),
            ("clocks", "b (-90000 ms)", |it| {
                it.members[1].clock_off_ms = Some(-90_000)
            }),
            ("reachability", "pings for 30 s: c", |it| {
                it.members[2].answered_ms_ago = Some(60_000)
            }),
            ("reachability", "pings for 30 s: c", |it| {
                it.members[2].answered_ms_ago = None
            }),
        ];
        for (subject, part, change) in cases {
            let mut it = healthy_status();
            change(&mut it);
            let found = problem_findings(&it);
            assert!(
                found.len() == 1 && found[0].0 == subject && found[0].1.contains(part),
                "{found:?} for {part}"
            );
        }
        // An agent that has just started has not pinged every member yet.
        let mut young = healthy_status();
        young.uptime_s = 2;
        young.members[2].answered_ms_ago = None;
        assert_eq!(problem_findings(&young), []);
    }

    #[test]
    fn decryption_failures_are_reported_as_advice() {
        let mut it = healthy_status();
        it.counters.insert("frames_refused_forged".into(), 3);
        let found = diagnose_pop(&it);
        let keys = found.iter().find(|it| it.subject == "keys").unwrap();
        assert!(
            keys.severity == Severity::Advice && keys.observation.contains("3 with"),
            "{keys:?}"
        );
    }
}

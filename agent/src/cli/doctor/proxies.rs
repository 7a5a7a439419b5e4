//! The findings of `watchfire doctor` about the integrations that read the agent's table.

use watchfire_api::{Coverage, FollowedProxy, IntegrationStatus, Status};
use watchfire_daemon::links::ProxyKind;
use watchfire_daemon::overview::{LISTED, absent_proxies, coverage, describe_dispute};

use super::finding::Finding;
use super::see_runbook;
use crate::cli::text::{MANUAL_DIR, count_with_noun};
use crate::cli::transcript::escape_for_terminal;

/// The maximum number of disputes that are listed for one integration.
const DISPUTES_LISTED: usize = 10;

/// Returns a problem for each followed proxy whose configuration relies on a module that does not report.
pub(super) fn diagnose_modules(status: &Status) -> impl Iterator<Item = Finding> {
    let absent = absent_proxies(status).filter(|proxy| proxy.uses_module);
    absent.map(|proxy| {
        let source = escape_for_terminal(&proxy.source);
        let runbook = see_runbook("WatchfireIntegrationAbsent");
        Finding::problem(
            "proxy",
            format!("{source} enables the module, but the module does not report"),
            format!("check that the proxy runs, and that its user can read the table; {runbook}"),
        )
    })
}

/// Returns a problem if Envoy's module has replaced a check that a host of the cluster needs.
fn diagnose_unchecked_hosts(status: &Status) -> Option<Finding> {
    if status.local.unchecked_hosts.is_empty() {
        return None;
    }
    let mut hosts = Coverage::default();
    hosts.uncovered.clone_from(&status.local.unchecked_hosts);
    let found = format!(
        "the module has replaced Envoy's check of {} without a usable verdict: {}",
        count_with_noun(hosts.uncovered.len(), "host"),
        coverage::describe_causes(&hosts, LISTED).join("; ")
    );
    Some(Finding::problem(
        "proxy",
        escape_for_terminal(&found),
        "remove the cause, or restore the original `health_checks` of those hosts' clusters",
    ))
}

/// Returns the servers of each followed proxy that are steered, and the causes for the others.
pub(super) fn diagnose_coverage(status: &Status) -> Vec<Finding> {
    let mut findings = Vec::from_iter(diagnose_unchecked_hosts(status));
    for proxy in &status.local.followed {
        if let Some(file) = &proxy.ignored_file {
            let found = format!(
                "the agent follows {}, and ignores nginx's loads of {file}",
                proxy.source
            );
            findings.push(Finding::problem(
                "proxy",
                escape_for_terminal(&found),
                "correct `files` in [[origins.follow]]; if nginx runs in a container, set `mounts`",
            ));
        }
        let Some(covered) = &proxy.coverage else {
            continue;
        };
        if let [first, ..] = &*covered.without_status_500 {
            let found = format!(
                "{} does not report the status 500 for {}, such as {first}, so an origin that \
                 answers with it is not avoided early",
                proxy.source,
                count_with_noun(covered.without_status_500.len(), "upstream")
            );
            findings.push(Finding::advice(
                "proxy",
                escape_for_terminal(&found),
                "add 500 to the statuses, as in `watchfire_report_statuses 403 500 502-504;`",
            ));
        }
        let count = escape_for_terminal(&coverage::describe_count(proxy, covered));
        if covered.uncovered.is_empty() {
            findings.push(Finding::ok("proxy", count));
            continue;
        }
        let causes = coverage::describe_causes(covered, LISTED);
        let causes = causes.iter().map(escape_for_terminal);
        findings.push(Finding::advice(
            "proxy",
            format!("{count}: {}", Vec::from_iter(causes).join("; ")),
            "the proxy treats those servers as it does alone; `watchfire status --all` lists them",
        ));
    }
    findings
}

pub(super) fn diagnose_integrations(status: &Status) -> Vec<Finding> {
    let integrations = &status.integrations;
    if integrations.is_empty() {
        return vec![Finding::advice(
            "proxy",
            "no proxy module or sync process has reported that it reads the table",
            "if a proxy uses one, check that it is enabled and up to date, and that its user can \
             read the table",
        )];
    }
    let mut findings = Vec::new();
    for integration in integrations {
        findings.push(diagnose_integration(status, integration));
        let disputes = integration.disputes.iter().take(DISPUTES_LISTED);
        let disputes = disputes.map(describe_dispute);
        findings.extend(disputes.map(|(text, remedy)| match integration.dry_run {
            true => Finding::advice("proxy", text, remedy),
            false => Finding::problem("proxy", text, remedy),
        }));
        let name = escape_for_terminal(&integration.name);
        if let Some(notice) = &integration.notice {
            let found = format!("{name}: {}", escape_for_terminal(notice));
            let next = format!("see the proxy's page in {MANUAL_DIR}/proxies");
            findings.push(Finding::advice("proxy", found, next));
        }
        if let Some(user) = integration.untrusted_user
            && integration.kind.as_deref() == Some(ProxyKind::Own.key())
        {
            findings.push(Finding::problem(
                "proxy",
                format!("{name} runs as user {user}, whose announcements the agent does not accept"),
                format!("if you trust that user, set `announcer = \"{user}\"` in [reports], and restart the agent"),
            ));
        } else if let Some(user) = integration.untrusted_user {
            let found =
                format!("{name} runs as user {user}, whose reports the agent does not accept");
            let next =
                format!("if you trust that user, set `user = \"{user}\"` in [[origins.follow]]");
            // The agent would keep checking the servers that this proxy had before its last load.
            let is_followed =
                |proxy: &FollowedProxy| integration.kind.as_ref() == Some(&proxy.kind);
            findings.push(match status.local.followed.iter().any(is_followed) {
                true => Finding::problem("proxy", found, next),
                false => Finding::advice("proxy", found, next),
            });
        }
    }
    findings
}

fn diagnose_integration(status: &Status, integration: &IntegrationStatus) -> Finding {
    let name = escape_for_terminal(&integration.name);
    if let Some(problem) = &integration.problem {
        let problem = escape_for_terminal(problem);
        let found = format!("{name} fails: {problem}");
        return Finding::problem("proxy", found, "check the integration's log for the remedy");
    }
    if coverage::accounts_for(status, integration) {
        return Finding::ok("proxy", format!("{name} reads the table"));
    }
    let (matched, servers) = (integration.matched, integration.servers);
    let total = count_with_noun(servers, "server");
    let found = format!("{name} reads the table, and matches {matched} of {total}");
    if matched >= servers {
        return Finding::ok("proxy", found);
    }
    if !integration.unmatched.is_empty() {
        let names = escape_for_terminal(&integration.unmatched.join(", "));
        let is_partial = integration.unmatched.len() < servers - matched;
        let more = if is_partial { " and others" } else { "" };
        let next = format!(
            "list those servers under the names of their pools, and give a server of a host name \
             `host=HOST`; see {MANUAL_DIR}/proxies/own-proxy.md"
        );
        let found = format!("{found}; no origin matches {names}{more}");
        return Finding::advice("proxy", found, next);
    }
    let next = format!(
        "no verdict applies to the other servers; see the integration's log and \
         {MANUAL_DIR}/proxies/proxies.md"
    );
    Finding::advice("proxy", found, next)
}

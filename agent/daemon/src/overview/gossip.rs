//! Words the faults of a server's gossip, for the log, `status` and `doctor`.

use watchfire_api::{GossipFault, LocalStatus, Status};

use crate::phrases::{count_with_noun, format_age, join_with_limit};

/// A fault for people.
pub struct GossipProblem {
    pub(crate) label: &'static str,
    pub found: String,
    pub remedy: &'static str,
    /// The runbook's section.
    pub section: &'static str,
}

const STALLED: &str = "WatchfireVerdictsStalled";
const NOT_ADMITTED: &str = "WatchfireNotAdmitted";
const CONSEQUENCE: &str = "so they are not current here";

/// The protocol that every member must advertise, because this agent sends all packet types up to it.
const REQUIRED_PROTOCOL: u8 = 7;

/// The remedy for a member that [`describe_unsupported_members`] names.
pub const UPGRADE_MEMBER: &str = "upgrade that server to 0.7.0 first, and then to this release";

/// Describes each live member that advertises less than [`REQUIRED_PROTOCOL`].
pub fn describe_unsupported_members(status: &Status) -> impl Iterator<Item = String> {
    status.members.iter().filter_map(|member| {
        match (member.state.as_str(), member.protocol?) {
            ("alive" | "suspect", protocol @ ..REQUIRED_PROTOCOL) => Some(format!(
                "{} runs an unsupported release: it advertises gossip protocol {protocol}, and this \
                 agent requires {REQUIRED_PROTOCOL}",
                member.name
            )),
            _ => None,
        }
    })
}

/// Returns one problem for the faults of each kind in `local`. It names at most `limit` members or addresses.
pub fn describe_gossip_faults(local: &LocalStatus, limit: usize) -> Vec<GossipProblem> {
    let mut sorted = Vec::from_iter(&local.gossip_faults);
    sorted.sort_by_key(|fault| (&fault.kind, &fault.author));
    let kinds = sorted.chunk_by(|a, b| a.kind == b.kind);
    let mut problems = Vec::from_iter(kinds.map(|faults| describe(faults, limit)));
    if let (Some(last), count @ 1..) = (problems.last_mut(), local.checks_probed_privately) {
        last.found += &format!(
            ", and this server probes {} for itself",
            count_with_noun(count, "check")
        );
    }
    problems
}

fn describe(faults: &[&GossipFault], limit: usize) -> GossipProblem {
    let list = |name: &dyn Fn(&GossipFault) -> String| {
        let mut names = Vec::from_iter(faults.iter().map(|fault| name(fault)));
        names.sort_unstable();
        names.dedup();
        join_with_limit(&names, limit.max(1))
    };
    let authors = list(&|fault| fault.author.clone().unwrap_or_default());
    let addresses = list(&|fault| fault.address.clone());
    let peers = list(&|fault| match &fault.peer {
        Some(name) => format!("{name} ({})", fault.address),
        None => fault.address.clone(),
    });
    let age = format_age(faults.iter().map(|it| it.since_ms).min().unwrap_or(0));
    let missing = format!("the verdicts of {authors} have not arrived for {age}, {CONSEQUENCE}");
    let (section, found, remedy) = match faults[0].kind.as_str() {
        "transfer_stalled" => (
            STALLED,
            format!("TCP connections to {peers} get no reply; {missing}"),
            "open the gossip port for TCP between all servers, as for UDP",
        ),
        "wrong_source" => (
            STALLED,
            format!(
                "the verdicts of {authors} come from {addresses} instead of the advertised address, \
                 {CONSEQUENCE}"
            ),
            "on that server, set gossip.advertise to the address that others see, or remove the NAT rule",
        ),
        "ignored" => (
            NOT_ADMITTED,
            format!(
                "the POP has not admitted this agent: {peers} and any other members answer its pings, but have \
                 ignored its requests for {age}, so their verdicts are not current here"
            ),
            "run `watchfire status` on that member, which shows if this agent's gossip comes from another \
             address than gossip.advertise",
        ),
        "join_unfinished" => (
            NOT_ADMITTED,
            format!(
                "the POP has not admitted this agent, although the seed {addresses} has answered for {age}"
            ),
            "read the seed's log, and verify that gossip.datagram_bytes fits the MTU between the servers",
        ),
        "join_from_wrong_source" => (
            NOT_ADMITTED,
            format!(
                "the POP has not admitted this agent, because a seed replies from {addresses}, which \
                 gossip.join does not list"
            ),
            "list each seed under its advertised address, and remove any NAT rule for the gossip port",
        ),
        _ => (
            STALLED,
            format!("requests to {peers} get no reply over UDP; {missing}"),
            "verify that gossip.datagram_bytes fits the MTU between the servers",
        ),
    };
    GossipProblem {
        label: if section == STALLED {
            "STALLED"
        } else {
            "NOT ADMITTED"
        },
        found,
        remedy,
        section,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_of_one_kind_are_one_problem_with_their_members_and_addresses() {
        let faults = [("c", "b"), ("b", "b"), ("d", "b")].map(|(author, peer)| GossipFault {
            kind: "transfer_stalled".into(),
            address: "10.0.0.2:7946".into(),
            author: Some(author.into()),
            peer: Some(peer.into()),
            ..GossipFault::default()
        });
        let local = LocalStatus {
            gossip_faults: faults.into(),
            ..LocalStatus::default()
        };
        let [problem] = &describe_gossip_faults(&local, 2)[..] else {
            panic!("one problem");
        };
        let start = "TCP connections to b (10.0.0.2:7946) get no reply; the verdicts of b, c and 1 more have";
        assert!(problem.found.starts_with(start), "{}", problem.found);
    }
}

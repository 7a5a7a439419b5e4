//! Collects a probe result from every member for `watchfire check --everywhere`, and replies once
//! all checks of the origin have been queried.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use tokio::sync::oneshot;
use watchfire_api::MemberProbeResult;
use watchfire_core::query::QueryResults;
use watchfire_host::OriginChecks;
use watchfire_wire::message::replica::ProbeSummary;
use watchfire_wire::{CheckId, NodeId, Unmeasured};

use super::driver::GossipDriver;
use super::members::member_name;
use crate::clock;

/// The channel that receives the probe results of all members, or an error message.
pub(crate) type Reply = oneshot::Sender<Result<Vec<MemberProbeResult>, String>>;

/// The unfinished POP-wide probe queries (`watchfire check --everywhere`), keyed by query ID. The
/// protocol core limits their number.
#[derive(Default)]
pub(super) struct OpenQueries(HashMap<u64, Round>);

/// The state of one request to probe an origin from every member. The origin's checks are queried
/// one after another.
struct Round {
    reply: Reply,
    /// The owner of the check that is currently being queried, if the check has a verdict.
    owner: Option<NodeId>,
    /// The name of the current check, if the origin has several checks.
    label: Option<Arc<str>>,
    /// The checks that have not been queried yet, with their names.
    remaining_checks: VecDeque<(CheckId, Option<Arc<str>>)>,
    seen: Vec<MemberProbeResult>,
}

impl OpenQueries {
    /// Starts asking every member to probe each check of the origin `name`. The results are sent to
    /// `reply`.
    pub(super) fn start_round(&mut self, name: &str, reply: Reply, driver: &mut GossipDriver) {
        let remaining_checks = match driver.host.catalogue().checks_of(name) {
            Some(OriginChecks::One(check)) => VecDeque::from([(*check, None)]),
            Some(OriginChecks::Several(several)) => {
                let labels = several.check_names.iter().cloned().map(Some);
                several.checks.iter().copied().zip(labels).collect()
            }
            None => {
                let unknown = format!("this agent's configuration has no origin named \"{name}\"");
                return drop(reply.send(Err(unknown)));
            }
        };
        let round = Round {
            reply,
            owner: None,
            label: None,
            remaining_checks,
            seen: Vec::new(),
        };
        self.query_next_check(round, driver);
    }

    fn query_next_check(&mut self, mut round: Round, driver: &mut GossipDriver) {
        // Sending the reply fails only if the requester has stopped waiting, which is harmless.
        let Some((check, label)) = round.remaining_checks.pop_front() else {
            return drop(round.reply.send(Ok(round.seen)));
        };
        let winner = driver.host.node().published_verdict(check);
        round.owner = winner.map(|winner| winner.owner);
        round.label = label;
        match driver.host.start_pop_query(clock::now(), check) {
            Ok(query) => drop(self.0.insert(query, round)),
            Err(reason) => drop(round.reply.send(Err(reason.to_string()))),
        }
    }

    /// Stores the results of the finished `query`, then queries the next check or sends the reply.
    pub(super) fn on_query_finished(
        &mut self,
        query: u64,
        results: &QueryResults,
        driver: &mut GossipDriver,
    ) {
        let Some(mut round) = self.0.remove(&query) else {
            return;
        };
        let node = driver.host.node();
        let mut seen: Vec<_> = results
            .iter()
            .map(|&(id, summary)| MemberProbeResult {
                check: round.label.as_ref().map(ToString::to_string),
                is_owner: round.owner == Some(id),
                ..describe_probe_result(member_name(node, id), summary)
            })
            .collect();
        seen.sort_by(|a, b| a.member.cmp(&b.member));
        round.seen.extend(seen);
        self.query_next_check(round, driver);
    }
}

fn describe_probe_result(member: String, summary: Option<ProbeSummary>) -> MemberProbeResult {
    let Some(summary) = summary else {
        let explanation = "the member did not reply in time: its agent is stopped or unreachable";
        return MemberProbeResult {
            member,
            explanation: explanation.to_owned(),
            ..MemberProbeResult::default()
        };
    };
    let explanation = if summary.cause == Unmeasured::NotYet.cause() {
        "the member did not run the probe: the check is not configured or is denied there, or \
         the member is unable to probe"
    } else {
        summary.cause.words()
    };
    MemberProbeResult {
        member,
        outcome: Some(summary.cause.outcome_key().to_owned()),
        reason: Some(summary.cause.key().to_owned()),
        explanation: explanation.to_owned(),
        status: (summary.status > 0).then_some(summary.status),
        degraded: summary.degraded,
        connect_us: summary.connect_us,
        tls_us: summary.tls_us,
        first_byte_us: summary.first_byte_us,
        total_us: (summary.total_us > 0).then_some(summary.total_us),
        ..MemberProbeResult::default()
    }
}

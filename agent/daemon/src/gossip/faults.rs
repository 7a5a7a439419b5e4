//! Describes and logs the faults of this agent's gossip that pings do not reveal.

use std::collections::BTreeSet;

use watchfire_api::{GossipFault, LocalStatus};
use watchfire_core::node::{GossipFaultKind, Node};
use watchfire_wire::{NodeId, Time};

use crate::clock;
use crate::overview::describe_gossip_faults;

/// The maximum number of faults in one warning.
const LOGGED: usize = 3;

/// The key of each kind of fault in the API and in the metrics.
pub(crate) const KINDS: [(GossipFaultKind, &str); 6] = [
    (GossipFaultKind::TransferStalled, "transfer_stalled"),
    (GossipFaultKind::RequestUnanswered, "request_unanswered"),
    (GossipFaultKind::WrongSource, "wrong_source"),
    (GossipFaultKind::Ignored, "ignored"),
    (GossipFaultKind::JoinUnfinished, "join_unfinished"),
    (
        GossipFaultKind::JoinFromWrongSource,
        "join_from_wrong_source",
    ),
];

pub(super) fn list_gossip_faults(node: &Node) -> Vec<GossipFault> {
    let now = clock::now();
    let name_of = |id: Option<NodeId>| Some(node.member(id?)?.profile.name.clone());
    let describe = |fault: watchfire_core::node::GossipFault| {
        let mut described = GossipFault::default();
        let key = KINDS.iter().find(|(kind, _)| *kind == fault.kind);
        described.kind = key.map_or("unknown", |(_, key)| key).to_owned();
        (described.author, described.peer) = (name_of(fault.author), name_of(fault.peer));
        described.address = fault.addr.to_string();
        let age_ms = u64::try_from(now.saturating_duration_since(fault.since).as_millis())
            .unwrap_or(u64::MAX);
        described.since_ms = clock::wall_ms().saturating_sub(age_ms);
        described
    };
    node.gossip_faults(now).into_iter().map(describe).collect()
}

/// Logs each kind of fault when it begins, and the end of the last one.
#[derive(Default)]
pub(super) struct FaultLog {
    kinds: BTreeSet<String>,
    repeat_at: Time,
}

impl FaultLog {
    /// Logs the changes since the last call. Lasting faults are logged again at `repeat_at`.
    pub(super) fn update(&mut self, node: &Node, now: Time, repeat_at: Time) {
        let faults = list_gossip_faults(node);
        let kinds = BTreeSet::from_iter(faults.iter().map(|fault| fault.kind.clone()));
        if kinds.is_empty() {
            if !std::mem::take(&mut self.kinds).is_empty() {
                tracing::info!("gossip with the other members works again");
            }
        } else if !kinds.is_subset(&self.kinds) || self.repeat_at <= now {
            let mut local = LocalStatus::default();
            (local.gossip_faults, local.checks_probed_privately) =
                (faults, node.private_probe_count());
            for problem in describe_gossip_faults(&local, LOGGED) {
                tracing::warn!("{}; {}", problem.found, problem.remedy);
            }
            self.kinds.extend(kinds);
            self.repeat_at = repeat_at;
        }
    }
}

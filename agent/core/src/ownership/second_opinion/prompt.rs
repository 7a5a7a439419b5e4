//! Prompt votes, which confirm an early avoidance. The voter replies Fail as soon as its probe has
//! taken longer than the request allows, so such a vote is no evidence for a Down.

use std::collections::BTreeMap;

use watchfire_wire::NodeId;
use watchfire_wire::message::replica::Opinion;
use watchfire_wire::timing::Deadlines;

use crate::limits::OPINIONS;

#[derive(Clone, Debug, Default)]
pub(crate) struct PromptVotes {
    /// The voters of this node's last [`OPINIONS`] unanswered requests, by request number.
    requested: BTreeMap<u64, NodeId>,
    /// The replies that the driver has not polled yet.
    pub(crate) received: Vec<Opinion>,
    /// The deadline and the ID of each probe for another member.
    pub(crate) served: Deadlines<u64>,
}

impl PromptVotes {
    pub(crate) fn record_request(&mut self, request_id: u64, voter: NodeId) {
        if self.requested.len() >= OPINIONS {
            self.requested.pop_first();
        }
        self.requested.insert(request_id, voter);
    }

    /// Queues `opinion` and returns `true` if it answers a request for a prompt vote.
    pub(crate) fn accept(&mut self, from: NodeId, opinion: Opinion) -> bool {
        let is_prompt = self.requested.get(&opinion.request_id) == Some(&from);
        if is_prompt {
            self.requested.remove(&opinion.request_id);
            self.received.push(opinion);
        }
        is_prompt
    }
}

//! Prompt votes, which confirm an early avoidance. The voter replies Fail as soon as its probe has
//! taken longer than the request allows, so such a vote is no evidence for a Down.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::NodeId;
use watchfire_wire::message::replica::{Opinion, ProbeRequest};
use watchfire_wire::timing::Deadlines;

use crate::limits::OPINIONS;

/// The bit of [`ProbeRequest::wait_ms`] that requests a prompt vote, because a new field would change the
/// encoding of that message.
const PROMPT_FLAG: u32 = 1 << 31;

/// Returns the wait of a request for a prompt vote within `limit`.
pub(crate) fn encode_limit(limit: Duration) -> Duration {
    limit + Duration::from_millis(PROMPT_FLAG.into())
}

/// Removes the flag from `question`, and returns its limit if it requests a prompt vote.
pub(crate) fn take_limit(question: &mut ProbeRequest) -> Option<Duration> {
    question.wait_ms = question.wait_ms.checked_sub(PROMPT_FLAG)?;
    Some(Duration::from_millis(question.wait_ms.into()))
}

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

#[cfg(test)]
mod tests {
    use watchfire_wire::CheckId;

    use super::*;

    /// A change of this bit would break a POP that mixes versions.
    #[test]
    fn a_prompt_vote_has_the_released_encoding() {
        let limit = Duration::from_millis(0x123);
        assert_eq!(encode_limit(limit).as_millis(), 0x8000_0123);
        for (wait_ms, expected) in [(0x8000_0123, Some(limit)), (0x7fff_ffff, None)] {
            let mut question = ProbeRequest {
                request_id: 1,
                check: CheckId([2; 16]),
                wait_ms,
            };
            assert_eq!(take_limit(&mut question), expected);
        }
    }
}

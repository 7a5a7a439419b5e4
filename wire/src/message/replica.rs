//! The messages that replicate verdicts, request second opinions and compare sets of checks.

use core::time::Duration;

use rkyv::{Archive, Deserialize, Serialize};

use crate::cause::Cause;
use crate::ids::{Actor, CheckId, NodeId};
use crate::verdict::{Verdict, Vote};

/// A message of the replication and ownership protocols.
#[derive(Clone, Debug, PartialEq, Archive, Serialize)]
pub enum Replica {
    /// Requests the updates that the sender is missing, by listing how much of each replication log
    /// it holds.
    Pull {
        /// The request ID, which the reply echoes.
        pull: u64,
        /// How much the sender already holds of each listed replication log, sorted by the log's
        /// author. The list may omit logs.
        claims: Vec<Claim>,
        /// The range of log authors for which `claims` lists every log that the sender holds. The
        /// sender also requests all unlisted logs in this range. If `None`, it requests only the
        /// listed logs.
        cover: Option<Cover>,
        /// The lowest epoch (restart counter) for which the sender still accepts logs, for the
        /// nodes within `cover`.
        floors: Vec<Floor>,
    },
    /// One numbered part of the reply to a [`Replica::Pull`]. The receiver buffers the parts and
    /// applies them atomically.
    Part {
        /// The ID of the pull request that this part answers.
        pull: u64,
        /// The ID of the snapshot from which the parts were taken. A duplicated pull request is
        /// answered twice, and this ID keeps the parts of the two replies apart.
        answer: u64,
        /// The index of this part, starting at 0.
        index: u16,
        /// The total number of parts in the reply.
        count: u16,
        /// The changes to each author's replication log. If one log's changes span several parts of
        /// the reply, each part repeats the `Delta` with a subset of its records.
        deltas: Vec<Delta>,
        /// The lowest epoch (restart counter) that is still accepted from each listed node.
        /// Requested logs from earlier epochs have been permanently deleted.
        floors: Vec<Floor>,
    },
    /// Offers to send the reply to a pull request over TCP, because it is too large for datagrams.
    BulkOffer {
        /// The ID of the pull request that this offer answers.
        pull: u64,
        /// A short-lived token that authorizes one TCP connection.
        token: u64,
    },
    /// Opens a bulk TCP stream, as its first frame, by presenting the token from a
    /// [`Replica::BulkOffer`].
    BulkHello {
        /// The ID of the pull request, copied from the offer.
        pull: u64,
        /// The token, copied from the offer.
        token: u64,
    },
    /// Announces new writes to replication logs. A receiver that is missing them sends a pull
    /// request.
    Notify {
        /// The latest sequence number of each announced log.
        heads: Vec<Head>,
        /// The number of times that this notification has been forwarded.
        hops: u8,
    },
    /// Requests second opinions: the receiver probes each listed check once and returns its vote.
    SecondOpinionRequest {
        /// One request per check to probe.
        questions: Vec<ProbeRequest>,
    },
    /// Returns the votes that a [`Replica::SecondOpinionRequest`] requested.
    Opinion {
        /// One vote per answered request.
        opinions: Vec<Opinion>,
    },
    /// Asks the receiver, on behalf of an operator, to probe a check once and return the detailed
    /// result.
    Query {
        /// The check to probe, and the ID of the query.
        question: ProbeRequest,
    },
    /// Returns the probe result that a [`Replica::Query`] requested.
    QueryResponse {
        /// The ID of the query that this message answers.
        query: u64,
        /// The check that was probed.
        check: CheckId,
        /// The outcome and timings of the probe.
        summary: ProbeSummary,
    },
    /// No member sends this variant. It fixes the numbers of the later variants and the size of the
    /// archived enum, which are both part of the encoding.
    Reserved([u64; 8]),
    /// Requests the IDs of the receiver's configured checks, when the two members have different
    /// sets of checks. Checks are hashed into buckets, and only the buckets that differ are
    /// returned.
    SetRequest {
        /// The hash that identifies the requested set of checks, which is the receiver's current
        /// set.
        set: u64,
        /// The lowest check ID prefix that the reply should include.
        from: u64,
        /// The checksum of each bucket of the sender's own set of checks, in bucket order.
        sums: Vec<u64>,
    },
    /// The reply to a [`Replica::SetRequest`]. It lists the sender's checks that are in a differing
    /// bucket and whose ID prefix lies between `from` and `last`.
    SetPart {
        /// The hash of the set of checks, copied from the request.
        set: u64,
        /// The first check ID prefix of the range that this reply covers.
        from: u64,
        /// The last check ID prefix of the range that this reply covers.
        last: u64,
        /// A bitmask of the buckets that differ. The lowest bit is the first bucket.
        differ: u64,
        /// The first 8 bytes of each check's ID, in ascending order.
        prefixes: Vec<u64>,
    },
}

/// The results of one node's latest test of its path, in one address family.
///
/// Counts are in thousandths of a check or of a network. Each network has a total weight of one,
/// regardless of how many of its checks the node probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FailureShare {
    /// A reserved field that must be 0, because a peer may otherwise ignore the counts.
    pub window_ms: u32,
    /// The number of checks that were probed, multiplied by 1,000.
    pub probed: u32,
    /// The number of probed checks that failed, multiplied by 1,000.
    pub failed: u32,
    /// The number of origin networks (/24 or /48) that were probed, multiplied by 1,000.
    pub networks_probed: u32,
    /// The fraction of checks that failed in each probed network, summed over the networks and
    /// multiplied by 1,000.
    pub networks_failed: u32,
    /// A 64-bit set of the failing networks, in which a hash of each network selects one bit.
    pub networks: u64,
}

/// The result of one probe, for display to an operator. All times are in microseconds since the
/// start of the probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProbeSummary {
    /// The code of a [`Reason`](crate::Reason) or an [`Unmeasured`](crate::Unmeasured).
    pub cause: Cause,
    /// Whether the probe passed but matched a condition that marks the origin as degraded.
    pub degraded: bool,
    /// The status code of the response, or 0 if there was none.
    pub status: u16,
    /// The time until the connection was established, or `None` if it never was.
    pub connect_us: Option<u32>,
    /// The time until the TLS handshake completed, if one did.
    pub tls_us: Option<u32>,
    /// The time until the first byte of the response arrived, if one did.
    pub first_byte_us: Option<u32>,
    /// The time until the probe's outcome was known.
    pub total_us: u32,
}

impl ProbeSummary {
    /// Creates a summary that has only `cause`, without a status code or timings.
    #[must_use]
    pub const fn from_cause(cause: Cause) -> Self {
        Self {
            cause,
            degraded: false,
            status: 0,
            connect_us: None,
            tls_us: None,
            first_byte_us: None,
            total_us: 0,
        }
    }
}

/// A request to probe one check once, in a [`Replica::SecondOpinionRequest`] or a [`Replica::Query`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProbeRequest {
    /// The request ID, which the reply echoes.
    pub request_id: u64,
    /// The check to probe.
    pub check: CheckId,
    /// The [wait](Self::wait) in milliseconds, with [`PROMPT`] in its highest bit.
    wait_ms: u32,
}

/// The bit of a request's `wait_ms` that requests a prompt vote.
const PROMPT: u32 = 1 << 31;

impl ProbeRequest {
    /// Creates a request whose sender waits for `wait`, which is limited to about 24 days.
    #[must_use]
    pub fn new(request_id: u64, check: CheckId, wait: Duration) -> Self {
        Self {
            request_id,
            check,
            wait_ms: wait.as_millis().min((PROMPT - 1).into()) as u32,
        }
    }

    /// Returns this request as one for a [prompt](Self::is_prompt) vote.
    #[must_use]
    pub const fn into_prompt(mut self) -> Self {
        self.wait_ms |= PROMPT;
        self
    }

    /// Returns the time for which the requester will still wait for the reply.
    #[must_use]
    pub fn wait(&self) -> Duration {
        Duration::from_millis((self.wait_ms & !PROMPT).into())
    }

    /// Returns whether the voter replies Fail as soon as its probe exceeds the [wait](Self::wait).
    #[must_use]
    pub const fn is_prompt(&self) -> bool {
        self.wait_ms & PROMPT != 0
    }
}

/// One member's second opinion on a check, in a [`Replica::Opinion`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Opinion {
    /// The ID of the request that this vote answers.
    pub request_id: u64,
    /// The check that was probed.
    pub check: CheckId,
    /// The result of the member's probe.
    pub answer: Vote,
}

/// An entry of a version vector. It states that a member holds one author's replication log up to a
/// sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Claim {
    /// The author of the log.
    pub actor: Actor,
    /// The highest sequence number up to which the member holds the log, or 0 if it holds nothing.
    pub seq: u64,
    /// A digest of the member's copy of the log. If two copies have the same sequence number but
    /// different digests, one is replaced with a snapshot of the other.
    pub digest: u64,
}

/// An inclusive range of agent instances, which selects the replication logs that they wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Cover {
    /// The first author in the range.
    pub first: Actor,
    /// The last author in the range.
    pub last: Actor,
}

/// The lowest epoch that is still accepted from a node. The node's logs from earlier epochs have
/// been permanently deleted and must not be reintroduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Floor {
    /// The node whose logs from before `epoch` are rejected.
    pub node: NodeId,
    /// The lowest epoch whose log is accepted.
    pub epoch: u64,
}

/// The latest known position of one author's replication log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Head {
    /// The author of the log.
    pub actor: Actor,
    /// The latest sequence number in the log.
    pub seq: u64,
}

/// The records (slots) of one author's replication log that a requesting member is missing, or a
/// subset of them.
#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub struct Delta {
    /// The author of the log.
    pub actor: Actor,
    /// The sequence number up to which the requester already holds the log. This delta starts after
    /// it.
    pub lo: u64,
    /// The sequence number that the requester holds after it has applied the whole reply.
    pub hi: u64,
    /// The sequence number up to which the author has garbage-collected its records of checks that
    /// it no longer probes.
    pub trim: u64,
    /// Whether the slots replace the requester's whole copy of the log.
    pub snapshot: bool,
    /// The slots, in ascending order of their sequence numbers.
    pub slots: Vec<Slot>,
}

/// The latest record that one agent instance has written about one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub struct Slot {
    /// The check that this record is about.
    pub check: CheckId,
    /// The author's sequence number at the time of the write.
    pub seq: u64,
    /// A counter that orders different members' records of the same check. A member that supersedes
    /// another member's record uses that record's term plus one.
    pub term: u64,
    /// The author's rendezvous score for the check at the time of the write. It breaks ties between
    /// equal terms.
    pub priority: u64,
    /// Whether the author is still probing the check.
    pub hold: Hold,
    /// The verdict and the details of its measurement.
    pub value: Value,
}

impl Slot {
    /// Returns whether the author wants the POP to avoid the origin, although its verdict is Up.
    #[must_use]
    pub fn is_avoided(&self) -> bool {
        self.value.verdict == Verdict::Up && self.value.dissented == AVOIDED
    }

    /// Returns whether the author has marked its verdict as not current, because its probes have not
    /// confirmed it.
    #[must_use]
    pub fn is_marked_not_current(&self) -> bool {
        self.hold == Hold::Live && self.value.contrary > 0
    }

    /// Returns the number of outcomes against the verdict that the author has passed on to its
    /// successor, which is 0 while the author probes the check.
    #[must_use]
    pub const fn handed_over_contrary(&self) -> u8 {
        if self.hold.is_released() {
            self.value.contrary
        } else {
            0
        }
    }
}

/// Whether the author of a [`Slot`] is probing the check, or why it has stopped.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize,
)]
#[rkyv(derive(Clone, Copy, Debug, PartialEq, Eq))]
#[repr(u8)]
pub enum Hold {
    /// The author is probing the check. If this record takes precedence over those of other
    /// members, they treat the check as being probed.
    Live = 0,
    /// The author has stopped probing the check, because another member is probing it or is about
    /// to. The slot can still provide the verdict, but is not evidence of probing.
    Released = 1,
    /// The author has stopped probing the check, because it no longer has the check or cannot
    /// measure it. The author is not considered for ownership of the check until it writes a `Live`
    /// record.
    Declined = 2,
}

impl Hold {
    /// Returns whether the author has stopped probing, that is, whether the slot is released or
    /// declined.
    #[must_use]
    pub const fn is_released(self) -> bool {
        !matches!(self, Self::Live)
    }
}

/// The verdict that a [`Slot`] records for its check, with the details of its measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub struct Value {
    /// The check's verdict, after applying the `rise` and `fall` thresholds.
    pub verdict: Verdict,
    /// The code of the [`crate::Reason`] or [`crate::Unmeasured`] that explains the verdict.
    pub reason: Cause,
    /// The number of probe outcomes so far that contradict the verdict. It is set when the
    /// author hands the check over to another member gracefully. A live slot
    /// stores [another flag](Slot::is_marked_not_current) here.
    pub contrary: u8,
    /// The number of second opinions that confirmed the failure.
    pub agreed: u8,
    /// The number of second opinions that contradicted the failure. No vote precedes an Up, so
    /// that verdict stores [another flag](Slot::is_avoided) here.
    pub dissented: u8,
    /// The latency of the probe that produced this slot, in microseconds.
    pub latency_us: u32,
    /// The time of the last transition, in milliseconds since 1970 on the wall clock of the author
    /// that first wrote the verdict.
    pub since_ms: u64,
    /// A member whose role depends on the slot's `Hold`. While the author probes the check, this is
    /// the member that first confirmed the verdict. After the author has stopped, it is the member
    /// that takes over. If there is no such member, it is the author.
    pub confirmed_by: NodeId,
}

/// The value of `dissented` that flags an Up verdict as avoided.
const AVOIDED: u8 = 0x80;

impl Value {
    /// Returns this Up verdict with the flag that [`Slot::is_avoided`] reads.
    #[must_use]
    pub const fn with_avoided(mut self, is_avoided: bool) -> Self {
        self.dissented = if is_avoided { AVOIDED } else { 0 };
        self
    }

    /// Returns this value of a live slot with the flag that [`Slot::is_marked_not_current`] reads.
    #[must_use]
    pub const fn with_not_current_mark(mut self, is_marked: bool) -> Self {
        self.contrary = if is_marked { 1 } else { 0 };
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_stores_its_flags_in_dissented_and_contrary() {
        let plain = Value {
            verdict: Verdict::Up,
            reason: Cause::PASSED,
            contrary: 0,
            agreed: 0,
            dissented: 0,
            latency_us: 1,
            since_ms: 2,
            confirmed_by: NodeId(3),
        };
        for (is_avoided, is_marked, dissented, contrary) in [
            (false, false, 0, 0),
            (true, false, 0x80, 0),
            (false, true, 0, 1),
        ] {
            let value = plain
                .with_avoided(is_avoided)
                .with_not_current_mark(is_marked);
            assert_eq!((value.dissented, value.contrary), (dissented, contrary));
            let mut slot = Slot {
                check: CheckId([4; 16]),
                seq: 5,
                term: 6,
                priority: 7,
                hold: Hold::Live,
                value,
            };
            assert_eq!(slot.is_avoided(), is_avoided);
            assert_eq!(slot.is_marked_not_current(), is_marked);
            assert_eq!(slot.handed_over_contrary(), 0);
            (slot.hold, slot.value.verdict) = (Hold::Released, Verdict::Down);
            assert!(!slot.is_avoided() && !slot.is_marked_not_current());
            assert_eq!(slot.handed_over_contrary(), contrary);
        }
    }

    #[test]
    fn only_a_prompt_request_sets_the_highest_bit_of_its_wait() {
        let request = |wait| ProbeRequest::new(1, CheckId([2; 16]), wait);
        let limit = Duration::from_millis(0x123);
        let prompt = request(limit).into_prompt();
        assert_eq!(prompt.wait_ms, 0x8000_0123);
        assert!(prompt.is_prompt() && prompt.wait() == limit);
        assert_eq!(request(Duration::MAX).wait_ms, 0x7fff_ffff);
        assert!(!request(Duration::MAX).is_prompt());
    }
}

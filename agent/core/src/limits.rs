//! Limits of replication, ownership, overrides and gossip traffic.
//!
//! A *slot* is one member's latest record for one check. A *log* holds the slots of one agent
//! instance, and its *head* is its latest sequence number. A *pull* requests missing slots, which
//! arrive in *deltas*. The *send budget* is the token bucket that limits gossip datagrams.

mod datagrams;
mod path;
mod transfers;

use core::time::Duration;

use watchfire_wire::limits::{BUFFER_ALIGN, MEMBERS};
use watchfire_wire::message;
use watchfire_wire::message::replica::{ArchivedDelta, ArchivedReplica, ArchivedSlot};

pub use self::datagrams::slots_per_part;
pub(crate) use self::datagrams::{
    claims_per_pull, heads_per_notify, prefixes_per_part, questions_per_datagram,
};
pub use self::path::*;
pub use self::transfers::{TRANSFER_OVERLOAD_FACTOR, TRANSFER_TIMEOUT};

/// Maximum number of replication logs that an agent stores, including those of former agent
/// instances. At the limit, new logs are rejected and counted until old ones are garbage-collected.
pub const LOGS: usize = 4_096;

/// Maximum number of verdict records (slots) that an agent stores across all replication logs. An
/// update that would exceed the limit is rejected and counted.
pub const SLOTS: usize = 4_000_000;

/// Minimum quota of verdict records per member for checks that are not configured on this agent
/// (about 15 MB). The quota allows a new configuration to reach servers one at a time.
pub(crate) const FOREIGN_SLOTS_MIN: usize = 100_000;

/// Quota of verdict records per member for checks that are not configured on this agent, as a
/// multiple of the most checks that this agent has had. An update over the quota is rejected and
/// counted, and replication from its author is suspended.
pub(crate) const FOREIGN_SLOTS_FACTOR: usize = 4;

/// Maximum number of departed members whose minimum accepted epoch is remembered by replication. At
/// the limit, the entry with the lowest epoch is dropped.
pub(crate) const FLOORS: usize = 4_096;

/// Maximum number of checks configured on one agent. Further checks are rejected and counted.
pub const CHECKS: usize = 1_000_000;

/// Maximum number of replication requests (pulls) that an agent has in flight. Further requests
/// wait until one finishes.
pub(crate) const PULLS: usize = 6;

/// Maximum number of replication requests in flight to one peer. Further requests wait or go to
/// another peer.
pub(crate) const PULLS_PER_PEER: usize = 2;

/// Maximum number of replication logs that are queued for fetching. At the limit, notifications
/// about further logs are dropped, and a later digest comparison finds the missing updates.
pub(crate) const WANTED: usize = LOGS;

/// Maximum number of peers that are remembered as sources for one replication log update. At the
/// limit, the oldest source is dropped.
pub(crate) const SOURCES: usize = 3;

/// Maximum number of minimum-epoch records in one replication request or reply. Obsolete logs that
/// these records do not cover are rejected individually.
pub(crate) const FLOORS_PER_PULL: usize = 8;

/// Maximum number of datagrams in one replication reply. A larger reply is offered over TCP.
pub(crate) const PARTS: usize = 6;

/// Send budget level, in tenths, below which a replication reply of more than [`PARTS_LOW`]
/// datagrams is sent over TCP.
pub(crate) const STREAM_TENTHS: u32 = 8;

/// Maximum number of replication logs that an agent fetches individually. If more logs have
/// updates, the agent fetches all logs together in batched rounds. It also does so if the send
/// budget is below [`STREAM_TENTHS`], unless batches are arriving: membership rumors can drain the
/// budget, and rounds would then add load to a POP that is already overloaded.
pub(crate) const MASS_HEADS: usize = 32;

/// Duration of a batched replication round for each doubling of the POP's size. With 168 members, a
/// round lasts 208 ms.
pub(crate) const ROUND_PER_DOUBLING: Duration = Duration::from_millis(26);

/// Minimum duration of a batched replication round.
pub(crate) const ROUND_MIN: Duration = Duration::from_millis(80);

/// Maximum time that a batched replication round waits for the reply to the previous round, to
/// avoid fetching the same data twice.
pub(crate) const ROUND_TIMEOUT: Duration = Duration::from_millis(500);

/// Time added to [`ROUND_TIMEOUT`] for each verdict record that has already arrived in the pending
/// reply.
pub(crate) const ROUND_TIMEOUT_PER_SLOT: Duration = Duration::from_millis(1);

/// Maximum number of consecutive unanswered batched replication rounds. After that, the agent also
/// requests individual logs over UDP.
pub(crate) const ROUNDS_UNANSWERED: u32 = 3;

/// Maximum number of datagrams in one replication reply while the send budget is below
/// [`STREAM_TENTHS`]. A larger reply is offered over TCP.
pub(crate) const PARTS_LOW: usize = 1;

/// Encoded size of one verdict record (slot), in bytes.
pub(crate) const SLOT_BYTES: usize = size_of::<ArchivedSlot>();

/// Encoded size of one replication update (delta) without its records, in bytes.
pub(crate) const DELTA_BYTES: usize = size_of::<ArchivedDelta>();

/// Maximum fixed overhead of a replication message, including its frame and packet headers, in
/// bytes.
pub(crate) const PACKET_BYTES: usize =
    message::PACKET_BYTES + size_of::<ArchivedReplica>() + 2 * BUFFER_ALIGN;

/// Maximum number of verdict records in one frame of a TCP replication stream. Further records go
/// in the next frame.
pub(crate) const SLOTS_PER_BULK_FRAME: usize = 2_000;

/// Maximum size of one frame of a TCP replication stream, in bytes. A larger frame is counted and
/// not sent.
pub const BULK_FRAME_BYTES: usize = 256 * 1024;

/// Maximum number of frames in one TCP replication stream. The requesting agent rejects and counts
/// a longer reply.
pub(crate) const BULK_FRAMES: usize = 4_096;

/// Maximum number of pending offers of a TCP replication stream. At the limit, the oldest offer is
/// withdrawn and its requester retries.
pub(crate) const OFFERS: usize = 256;

/// Maximum number of pending offers of a TCP replication stream to one peer. At the limit, the
/// oldest offer is withdrawn.
pub(crate) const OFFERS_PER_PEER: usize = PULLS_PER_PEER + 1;

/// Time after which an unused offer of a TCP replication stream expires.
pub(crate) const OFFER_LIFETIME: Duration = Duration::from_secs(2);

/// Maximum number of hops over which a batch or an override is forwarded.
pub(crate) const HOPS: u8 = 12;

/// Fan-out of the tree along which batches and notifications are forwarded. Three levels below the
/// root reach 259 members in total.
pub(crate) const TREE_WIDTH: usize = 6;

/// Maximum number of changed replication logs in a reply that does not indicate a mass event.
pub(crate) const TREE_HEADS: usize = 8;

/// Share of the send budget, in tenths, that an agent in a POP of at most [`TREE_HEADS`] members
/// can use before it slows down and switches to batched replication rounds.
pub(crate) const SMALL_POP_TENTHS: u32 = 4;

/// Maximum number of datagrams in one batch of deltas. Further deltas wait for the next batch.
pub(crate) const BATCH_DATAGRAMS: usize = 6;

/// Maximum number of datagrams that wait for batches. With more, the POP pulls in rounds instead.
/// The takeover of a crashed member's checks must fit, because rounds delay every other verdict.
pub(crate) const BATCH_BACKLOG: usize = 8 * BATCH_DATAGRAMS;

/// Maximum number of changed verdicts in that backlog. More of them indicate a mass failure.
pub(crate) const BATCH_BACKLOG_CHANGES: usize = 110;

/// Number of further timeouts for which an overloaded agent awaits a collector. If all authors gave up on a slow
/// collector, their own batches would add to the overload.
pub(crate) const BATCH_LATE_WAITS: u32 = 2;

/// Time after a submission at which an author stops waiting for the collector, and sends a batch itself.
pub(crate) const BATCH_TIMEOUT: Duration = Duration::from_millis(220);

/// Time for which batches repeat the head of a delta under loss, for which an author submits a delta again, and
/// for which a collector keeps its role. After that, a digest comparison finds the update.
pub(crate) const BATCH_MEMORY: Duration = Duration::from_secs(1);

/// Time after a missed batch for which an agent repeats the heads of all recent batches, and not only of the previous one.
pub(crate) const BATCH_LOSS_MEMORY: Duration = Duration::from_secs(10);

/// Number of its own digests, and of its peers' digests, among which an agent looks for a match.
pub(crate) const RECENT_DIGESTS: usize = 8;

/// Maximum number of heads that an agent remembers for repetition. The oldest head is dropped first.
pub(crate) const BATCH_HEADS: usize = 80;

/// Maximum number of unexpired second-opinion requests that an agent holds for other members.
/// Further requests are answered without a vote.
pub(crate) const OPINIONS: usize = 16_384;

/// Maximum number of requesters whose last second-opinion request is remembered for replay
/// protection. At the limit, requesters that are no longer members are forgotten.
pub(crate) const REQUESTERS: usize = 2 * MEMBERS;

/// Maximum number of members that vote in one second opinion.
pub(crate) const VOTERS: usize = 4;

/// Maximum number of members contacted for one second opinion, including those that return no vote.
/// At the limit, the owner decides with the votes that it has.
pub(crate) const VOTERS_CONTACTED: usize = 8;
const _: () = assert!(VOTERS <= VOTERS_CONTACTED);

/// Number of hash buckets that two agents compare to find where their sets of configured checks
/// differ.
pub(crate) const SET_BUCKETS: usize = 64;
const _: () = assert!(SET_BUCKETS.is_power_of_two() && SET_BUCKETS <= u64::BITS as usize);

/// Maximum number of newly announced addresses per second that an agent probes at once. Declared pools
/// that rarely change have the same number again. Further addresses are probed within the first-probe window.
pub(crate) const NEW_ADDRESSES_PER_S: u32 = 64;

/// Maximum number of its own previous check sets that an agent remembers. At the limit, the oldest
/// set is forgotten.
pub(crate) const SETS_OWN: usize = 8;

/// Maximum time that an agent waits for the next batch of a configuration change. After that, it
/// announces the checks that it has so far.
pub(crate) const SET_CHANGES_WITHIN: Duration = Duration::from_secs(10);

/// Maximum number of distinct check sets that an agent requests from other members at once. A
/// member with a further set is assumed to have every check.
pub(crate) const SETS_REQUESTED: usize = 256;

/// Maximum total number of check id prefixes that an agent stores to describe how other members'
/// check sets differ from its own. At the limit, the set that differs most is dropped, and its
/// members are assumed to have every check.
pub(crate) const SETS_PREFIXES: usize = 1 << 20;

/// Maximum number of requests for its check set that an agent answers per second. Further requests
/// are counted and dropped, and their senders retry.
pub(crate) const SET_ANSWERS_PER_S: u32 = 50;

/// Burst size of the [`SET_ANSWERS_PER_S`] rate limit, in requests.
pub(crate) const SET_ANSWERS_BURST: u32 = 100;

/// Maximum number of top-ranked members that may probe a check while no member is known to probe
/// it. A lower-ranked member moves up only when one of them dies, leaves, declines or lacks the
/// check.
pub(crate) const RANKS_WITHOUT_EVIDENCE: usize = 3;
const _: () = assert!(RANKS_WITHOUT_EVIDENCE < RANKS);

/// Maximum number of members that hand over their checks because they cannot probe. If more members
/// than this, or more than half of the POP, are affected, the problem is treated as POP-wide and
/// they keep their checks.
pub(crate) const UNHEALTHY_PROBERS: usize = 16;

/// Number of backup probes that an agent may send in a burst beyond the [`BACKUP_TENTHS`] rate
/// limit.
pub(crate) const BACKUP_BURST: u64 = 2;

/// Maximum number of backup probes (of checks that have no known owner) per ten probes of the
/// agent's own checks. Further backup probes are deferred.
pub(crate) const BACKUP_TENTHS: u64 = 3;

/// Maximum number of shadow probes (of checks whose owner is suspect) per ten probes of the agent's
/// own checks. Further shadow probes are deferred.
pub(crate) const SHADOW_TENTHS: u64 = 1;

/// Maximum unused allowance for shadow probes, expressed as microseconds of the agent's normal
/// probe rate.
pub(crate) const SHADOW_SAVED_US: u64 = 1_000_000;

/// Number of second-opinion requests that an agent may send, and may serve, for each of its
/// scheduled probes. It raises `OPINIONS_PER_S`, `VOTE_REQUESTS_PER_S` and their burst sizes.
pub const OPINIONS_PER_PROBE: u32 = 4;

/// Maximum number of second-opinion requests that an agent with few checks serves per second.
/// Further requests are answered without a vote.
pub const OPINIONS_PER_S: u32 = 50;

/// Burst size of the [`OPINIONS_PER_S`] rate limit, in requests.
pub(crate) const OPINIONS_BURST: u32 = 500;

/// Maximum number of second-opinion requests that an agent with few checks sends per second.
/// Further requests wait, and count as returning no vote if they time out.
pub const VOTE_REQUESTS_PER_S: u32 = 100;

/// Burst size of the [`VOTE_REQUESTS_PER_S`] rate limit, in requests.
pub(crate) const VOTE_REQUESTS_BURST: u32 = 1_000;

/// Number of top-ranked members that are cached for each check. If none of them can own the check,
/// the agent computes the full ranking.
pub(crate) const RANKS: usize = 4;

/// Maximum average number of gossip datagrams that an agent sends per second (the send budget). At
/// the limit, datagrams are withheld and counted, lowest priority first.
pub const DATAGRAMS_PER_SECOND: u64 = 50;

/// Burst size of the [`DATAGRAMS_PER_SECOND`] rate limit, in datagrams.
pub const DATAGRAM_BURST: u64 = 200;

/// Maximum number of ping acknowledgements that an agent may send after its send budget is
/// exhausted. Further acknowledgements are dropped.
pub const ACK_DEBT: u64 = 50;

/// Size above which a datagram counts as more than one against the send budget, in bytes. This
/// limits gossip over UDP to 64 KiB per second.
pub const DATAGRAM_COST_BYTES: u64 = (64 << 10) / DATAGRAMS_PER_SECOND;

/// Maximum number of ping acknowledgements sent to one member per second. Further acknowledgements
/// are dropped and counted.
pub(crate) const ACKS_PER_PEER_PER_SECOND: u64 = 10;

/// Burst size of the [`ACKS_PER_PEER_PER_SECOND`] rate limit, in acknowledgements.
pub(crate) const ACK_BURST_PER_PEER: u64 = 20;

/// Maximum number of peers whose acknowledgement rate is tracked. If more peers send pings at the
/// same time, the additional peers get no acknowledgement.
pub(crate) const ACK_BUCKETS: usize = 2 * MEMBERS;

/// Maximum bandwidth that an agent uses to send TCP replication streams, in bytes per second. At
/// the limit, the next frame is delayed. The verdicts of 100,000 checks take about 3 s at this rate, so other
/// members' requests do not time out while one member joins.
pub const BULK_BYTES_PER_SECOND: u64 = 2 << 20;

/// Burst size of the [`BULK_BYTES_PER_SECOND`] rate limit, in bytes. A burst can exceed this size
/// by one frame, because frames are not split.
pub const BULK_BURST: u64 = 1 << 20;

/// Maximum number of TCP replication streams that an agent serves concurrently. Further streams are
/// rejected, and their requesters retry.
pub(crate) const BULK_SERVED: usize = 8;

/// Timeouts of successive attempts to connect a TCP replication stream. They recover from a lost
/// SYN faster than the kernel's one-second retransmission. After the last timeout, the agent leaves
/// retransmission to the kernel.
pub const BULK_RECONNECTS: [Duration; 5] = [
    Duration::from_millis(20),
    Duration::from_millis(20),
    Duration::from_millis(40),
    Duration::from_millis(80),
    Duration::from_millis(160),
];

/// Maximum number of replication requests from other members that are queued for a reply. At the
/// limit, the oldest request is dropped.
pub(crate) const PULLS_WAITING: usize = 64;

/// Maximum number of replication requests answered in one iteration of the gossip loop. The rest
/// wait for the next iteration.
pub(crate) const ANSWERS_PER_TURN: usize = 8;

/// Maximum number of checks whose ownership and verdict are re-evaluated in one step of the gossip
/// loop. The rest wait for later steps, so that pings are still answered promptly.
pub(crate) const CHECKS_PER_TURN: usize = 512;

/// Maximum time that a replication request from another member stays queued. An older request is
/// dropped, because its sender has already tried another peer.
pub(crate) const PULL_STALE: Duration = Duration::from_secs(2);

/// Minimum time before an unanswered replication request is retransmitted.
pub(crate) const PULL_EARLY_REPEAT: Duration = Duration::from_millis(25);

/// Maximum number of early retransmissions of one replication request. After that, the request
/// waits for its regular timeout.
pub(crate) const PULL_EARLY_REPEATS: u8 = 5;

/// Upper bound of the adaptive timeout for a replication request.
pub(crate) const PULL_WAIT_MAX: Duration = Duration::from_secs(2);

/// Maximum number of timed-out replication requests whose late reply is still accepted. At the
/// limit, the oldest request is forgotten.
pub(crate) const PULLS_LAPSED: usize = 16;

/// Maximum number of POP-wide probe queries that one agent runs concurrently. A further query is
/// rejected.
pub const QUERIES: usize = 8;

/// Minimum interval between the requests that an agent sends for POP-wide probe queries.
pub(crate) const QUERY_GAP: Duration = Duration::from_millis(25);

/// Minimum interval before a POP-wide probe query is sent again to a member that has not replied.
pub(crate) const QUERY_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Time added to the deadline of a POP-wide probe query to allow for network and queueing delays.
pub(crate) const QUERY_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Maximum number of POP-wide probe queries that an agent takes part in at once. It answers further
/// queries with the reason `rate_capped`.
pub(crate) const QUERIES_ANSWERED: usize = 64;

/// Maximum number of POP-wide probe queries that an agent accepts per second. It answers further
/// queries with the reason `rate_capped`.
pub const QUERIES_PER_S: u32 = 4;

/// Burst size of the [`QUERIES_PER_S`] rate limit, in queries.
pub(crate) const QUERIES_BURST: u32 = 16;

/// Minimum interval between batches of second-opinion requests and votes. The interval grows as the
/// send budget is depleted.
pub(crate) const VOTE_REQUEST_GAP: Duration = Duration::from_millis(5);

/// Scheduling delay of the gossip loop at which an agent considers itself late (overloaded).
pub const LATE: Duration = Duration::from_millis(50);

/// Time beyond a check's period and timeout for which its verdict stays current without an owner.
/// The proxies' own checks then resume.
pub(crate) const OWNERLESS_GRACE: Duration = Duration::from_secs(4);

/// Time for which a Down verdict may wait for a test of the path before the previous verdict
/// ceases to be current.
pub(crate) const BRIEF_HOLD: Duration = Duration::from_secs(1);

/// Time for which an agent still counts as late after its last scheduling delay of [`LATE`] or
/// more.
pub(crate) const LATE_HOLD: Duration = Duration::from_secs(1);

/// Time after which an agent that is continuously late extends its failure detection timeouts
/// further.
pub(crate) const LATE_LONG: Duration = Duration::from_secs(3);

/// Maximum factor by which an agent that has been late for [`LATE_LONG`] slows its batches and repairs down.
pub(crate) const SLOWDOWN_MAX: u32 = 10;

/// Maximum time that an agent that has been late for [`LATE_LONG`] allows for a ping and its ack to wait in sockets.
pub(crate) const QUEUEING_TIME_MAX: Duration = Duration::from_secs(60);

/// Maximum duration of an override that expires. A longer duration is rejected; an override without
/// a duration never expires.
pub const OVERRIDE_DURATION_MAX: Duration = Duration::from_secs(10 * 366 * 86_400);

/// Maximum number of names whose latest override is stored, including overrides that have ended. At
/// the limit, the oldest ended overrides are dropped. If all are active, new overrides are
/// rejected.
pub const OVERRIDES: usize = 65_536;

/// Maximum number of origins in one override request. A request with more origins is rejected.
pub const NAMES_PER_OVERRIDE: usize = 1_000;

/// Number of hash buckets that two agents compare to find where their overrides differ.
pub(crate) const OVERRIDE_BUCKETS: usize = 64;

/// Maximum number of overrides, submitted before the agent knows the POP's time, whose timestamps
/// are corrected later. Further overrides keep their original timestamps.
pub(crate) const EARLY_OVERRIDES: usize = 16;

/// Maximum number of overrides that an agent gossips at once. Further overrides reach other members
/// through digest comparison instead.
pub(crate) const OVERRIDES_GOSSIPED: usize = 256;

/// Maximum number of datagrams in one reply to an override comparison. The next comparison
/// transfers the remaining differences.
pub(crate) const OVERRIDE_DATAGRAMS: usize = 8;

/// Maximum time that an override's logical timestamp may be ahead of the POP's time, in
/// milliseconds. An override with a later timestamp is dropped and counted.
pub(crate) const COUNTER_AHEAD_MS: u64 = 86_400_000;

const _: () =
    assert!(PACKET_BYTES + SLOTS_PER_BULK_FRAME * SLOT_BYTES + DELTA_BYTES <= BULK_FRAME_BYTES);
const _: () = assert!(LOGS >= 2 * MEMBERS);
const _: () = assert!(BULK_FRAME_BYTES as u64 <= BULK_BURST);
// A node can ping every member of a large POP once without being in debt.
const _: () = assert!(DATAGRAM_BURST >= 168);
const _: () = assert!(SLOTS < u32::MAX as usize);

/// Maximum time that a verdict record's logical timestamp (term) may be ahead of the POP's time, in
/// milliseconds. An update with a later term is rejected, and replication from its author is
/// suspended.
pub(crate) const TERM_AHEAD_MS: u64 = 24 * 3_600_000;

/// Maximum time that an agent instance's epoch, which derives from its start time, may be ahead of
/// the POP's time, in milliseconds. A later epoch is rejected.
pub(crate) const EPOCH_AHEAD_MS: u64 = 366 * 24 * 3_600_000;

/// Initial time for which replication from an agent instance is suspended after it sends an
/// implausible update. The time doubles on each repeat, up to [`SUSPENSION_MAX`].
pub(crate) const SUSPENSION_MIN: Duration = Duration::from_secs(1);
/// Maximum time for which replication from an agent instance is suspended after it sends an
/// implausible update.
pub(crate) const SUSPENSION_MAX: Duration = Duration::from_secs(60);

/// Maximum number of agent instances from which replication is suspended. At the limit, the
/// suspension that would end soonest is lifted.
pub(crate) const SUSPENDED_AUTHORS: usize = 1_024;

/// Maximum number of suspended agent instances that a replication request lists, so that the peer
/// omits their logs. The logs of further suspended instances are sent and rejected again.
pub(crate) const SUSPENDED_AUTHORS_PER_PULL: usize = 4;

/// Number of authenticated senders in each of the two generations of the replay protection cache.
/// When the newer generation is full, the senders that are only in the older one are forgotten.
pub(crate) const REPLAY_SENDERS: usize = 4_096;

/// Factor by which a starting agent extends its wait for the POP's state if peers are responding or
/// the agent is overloaded. After the wait, the agent starts probing with the state that it has.
pub(crate) const JOIN_TIMEOUT_FACTOR: u32 = 5;

/// Additional time that a starting agent waits for the POP's state, as a multiple of the time that
/// it took to load its own checks. This allows for slower agents that started at the same time.
pub(crate) const JOIN_SETUP_TIMES: u32 = 3;

/// Maximum check loading time that counts toward [`JOIN_SETUP_TIMES`].
pub(crate) const JOIN_SETUP_MAX: Duration = Duration::from_secs(40);

/// Factor by which an overloaded agent extends its wait for further members to appear at start-up.
pub(crate) const JOIN_SETTLE_FACTOR: u32 = 3;

/// Minimum interval between log messages about unknown gossip keys, so that forged frames cannot
/// flood the log.
pub(crate) const UNKNOWN_KEY_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Size of the replay protection window for one sender, in 64-bit words. The window covers 1,024
/// frames, and an older frame is rejected as a replay.
pub(crate) const REPLAY_WORDS: usize = 17;

/// Time after a proxy's failure report during which an agent drops its proxy's further reports
/// about the same check. It doubles with each accepted report.
pub const REPORT_FORWARD_HOLDOFF: Duration = Duration::from_millis(500);

/// Time after a triggered probe during which the prober drops all failure reports about the same
/// check. It doubles with each triggered probe, until the check is Down.
pub const REPORT_TRIGGER_HOLDOFF: Duration = Duration::from_secs(1);

/// Maximum number of times that a hold-off for failure reports doubles.
pub const REPORT_HOLDOFF_DOUBLINGS: u32 = 3;

/// Time without an accepted failure report after which the hold-off of a check is reset.
pub const REPORT_MEMORY: Duration = Duration::from_secs(60);

/// Time for which a proxy must keep reporting a passing check before `watchfire doctor` lists it.
pub(crate) const REPORTS_FAILING_FOR: Duration = Duration::from_secs(60);

/// Maximum number of checks whose failure reports an agent tracks. At the limit, reports about
/// other checks are dropped.
pub const REPORTED_CHECKS: usize = 65_536;

/// Time after the last isolated error for which an agent knows that a check has a background of them.
pub const BACKGROUND_MEMORY: Duration = Duration::from_secs(3_600);

/// Maximum number of backgrounds that an agent observes, and of those that it receives from probers. At
/// the limit, the errors of other checks act as if they had no background.
pub const BACKGROUNDS: usize = 131_072;

/// Maximum number of isolated reports per second that an agent forwards although they belong to a background.
pub const BACKGROUND_SAMPLES_PER_SECOND: u32 = 1;

/// Maximum number of probes per second that the first report of a background after a pause triggers.
pub const PAUSE_PROBES_PER_SECOND: u32 = 20;

/// Maximum number of datagrams with failure reports that an agent sends per second. At the limit,
/// the reports for each prober are queued and combined into one datagram.
pub(crate) const REPORT_DATAGRAMS_PER_SECOND: u32 = 20;

/// Maximum number of probers for which failure reports are queued. At the limit, reports for other
/// probers are dropped.
pub(crate) const REPORT_QUEUE_PROBERS: usize = 32;

/// Maximum number of probes per second that failure reports trigger on one agent. At the limit,
/// further reports are dropped.
pub const TRIGGERS_PER_SECOND: u32 = 200;

/// Maximum number of probes that failure reports trigger at once on one agent.
pub(crate) const TRIGGER_BURST: u32 = 200;

/// Maximum number of origins in one test of the path.
pub(crate) const PATH_PANEL: usize = 40;

/// Maximum number of those origins in one network.
pub(crate) const PATH_PANEL_PER_NETWORK: usize = 12;

/// Maximum time for which a Down waits for missing votes or for a test of the path. A timeout above
/// 500 ms extends it by twice the excess.
pub(crate) const UNCONFIRMED_WAIT: Duration = Duration::from_secs(12);

/// Minimum time between two periodic votes that the owner requests on a check that stays Down.
pub(crate) const DOWN_REVIEW_MIN: Duration = Duration::from_secs(60);

/// Minimum number of a check's intervals between those votes.
pub(crate) const DOWN_REVIEW_INTERVALS: u32 = 30;

#[cfg(test)]
mod tests;

//! The bounds that the oracles enforce on the protocol, and the simulator's own limits.

use watchfire_core::limits as core;

/// The period at which the oracles sweep over all checks and nodes, in microseconds.
pub(crate) const SWEEP_US: u64 = 250_000;

/// The number of winning slots that one sweep reads across all nodes. Successive sweeps read
/// different checks.
pub(crate) const WINNERS_PER_SWEEP: usize = 5_000;

/// The longest time that a check may go unprobed after a single fault on a lossless network, in
/// microseconds. The time is in addition to the probe period (the interval plus the ticks that a
/// timeout skips).
pub(crate) const TAKEOVER_BOUND_US: u64 = 4_000_000;

/// The equivalent of [`TAKEOVER_BOUND_US`] for overlapping faults, where the successor may crash
/// too and notifications may be lost. With all faults, one of 400 seeds exceeds 13 s, because
/// replayed datagrams make an owner on the other side of a partition appear alive.
pub(crate) const TAKEOVER_BOUND_MULTI_FAULT_US: u64 = 14_000_000;

/// The time allowed for each failure that a member of a small partition must detect, in
/// microseconds. The members of the partition share the detection of all unreachable members.
pub(crate) const MINORITY_US_PER_OTHER: u64 = 3_000_000;

/// The maximum time from the start of an agent until it participates, in microseconds.
pub(crate) const JOIN_BOUND_US: u64 = 8_000_000;

/// The maximum time from the last fault until all replicas agree and exactly one agent probes each
/// check, in microseconds.
pub(crate) const CONVERGENCE_BOUND_US: u64 = 15_000_000;

/// The time after a simultaneous start of all agents during which concurrent writes are allowed, in
/// microseconds. Agents that have not discovered each other write concurrently, and then hand
/// checks over to the last to join. 168 agents with 5,000 checks need about 32 s.
pub(crate) const FORMING_US: u64 = 40_000_000;

/// The maximum time from the write of a verdict until it is in every reachable table, in
/// microseconds. The bound does not apply if a newer slot supersedes the verdict.
pub(crate) const SPREAD_BOUND_US: u64 = 10_000_000;

/// A verdict counts as correct if the origin was in that state within this many probe periods
/// before the write. The window covers the failure threshold, a second opinion and a pause of the
/// writer.
pub(crate) const TRUTH_INTERVALS: u64 = 8;

/// The maximum fraction of probes in the idle phase that may duplicate another probe in the same
/// interval.
pub(crate) const QUIET_DUPLICATES: f64 = 0.001;

/// The longest overlap of a handover, in probe periods. It ends when the previous owner
/// receives the new owner's first outcome.
pub(crate) const HANDOVER_INTERVALS: u64 = 2;

/// The minimum average time between writes of a check in the idle phase, in seconds. A false
/// suspicion or a lost probe may cause a write, but steady probing must not.
pub(crate) const QUIET_S_PER_WRITE: u64 = 5;

/// The number of times that a node may garbage-collect its own releases in a run without disruptive
/// faults. Each collection consumes a sequence number, as a write does.
pub(crate) const COLLECTIONS_PER_NODE: u64 = 8;

/// The oracle tolerates one extra write per this many expected writes, because two nodes that start
/// probing at the same time may both write.
pub(crate) const EXCESS_WRITES_DIVISOR: u64 = 10;

/// Declaring a running member dead is a violation only if no host has been paused or delayed for
/// this time, in microseconds. Until then, an incorrect record may still be propagating.
pub(crate) const HEALTHY_AFTER_US: u64 = 10_000_000;

/// The highest local health score that a node may reach on a lossless network when a peer has
/// crashed. An unresponsive peer is no evidence of a local problem.
pub(crate) const HEALTH_SCORE_MAX: u32 = 1;

/// The number of bytes that a non-member may receive in excess of the bytes that it has sent.
pub(crate) const OUTSIDER_EXCESS_BYTES: u64 = 0;

/// The capacity of a paused process's socket, in datagrams. Further datagrams are dropped, as they
/// would be by the kernel.
pub(crate) const SOCKET_DATAGRAMS: usize = 2_000;

/// The maximum time from the death or eviction of a malicious member until all of its forged state
/// is gone, in microseconds.
pub(crate) const FORGED_STATE_BOUND_US: u64 = 30_000_000;

/// The per-member quota of slots for unconfigured checks in runs with a malicious member.
pub(crate) const FOREIGN_SLOTS_MIN: usize = 100;

/// The maximum number of violations that a run reports. The run ends when it reaches the limit.
pub(crate) const VIOLATIONS_MAX: usize = 8;

/// The maximum number of outputs that one input may produce. More outputs indicate an endless loop.
pub(crate) const OUTPUTS_PER_INPUT: usize = 200_000;

/// The factor by which rate limits are relaxed, because a node's clock may run fast.
pub(crate) const SECOND_SLACK: f64 = 1.01;

/// The maximum average number of datagrams that an agent may send per second.
pub(crate) const DATAGRAMS_PER_S: f64 = core::DATAGRAMS_PER_SECOND as f64 * SECOND_SLACK;
/// The burst allowance for datagrams, including the debt that acks may incur.
pub(crate) const DATAGRAM_BURST: f64 = (core::DATAGRAM_BURST + core::ACK_DEBT + 1) as f64;

/// The maximum average number of datagram bytes that an agent may send per second.
pub(crate) const DATAGRAM_BYTES_PER_S: f64 =
    DATAGRAMS_PER_S * core::DATAGRAM_COST_BYTES as f64 * SECOND_SLACK;
/// The burst allowance for datagram bytes.
pub(crate) const DATAGRAM_BYTES_BURST: f64 = DATAGRAM_BURST * core::DATAGRAM_COST_BYTES as f64;

/// The maximum average number of bytes that an agent may send on bulk streams per second.
pub(crate) const BULK_BYTES_PER_S: f64 = core::BULK_BYTES_PER_SECOND as f64 * SECOND_SLACK;
/// The burst allowance for bulk streams, in bytes. It exceeds the agent's own allowance, because
/// the agent does not split a frame and does not count the request for one.
pub(crate) const BULK_BYTES_BURST: f64 =
    (core::BULK_BURST + 2 * core::BULK_FRAME_BYTES as u64) as f64;

/// The maximum ratio of started probes to scheduled probes in any window of 10 s. Second opinions
/// are not counted.
pub(crate) const PROBE_RATIO: f64 = 1.5;

/// The time after the start of a POP during which [`PROBE_RATIO`] does not apply, in seconds.
pub(crate) const PROBE_GRACE_S: u64 = 10;

/// The maximum number of nodes that may probe one check for longer than [`PROBERS_NOTICE_US`].
pub(crate) const PROBERS_MAX: usize = 3;

/// The time that nodes have to notice that they probe the same check, in microseconds. During a
/// mass failure, a slot needs nine gossip rounds to reach 168 members.
pub(crate) const PROBERS_NOTICE_US: u64 = 2_000_000;

/// The maximum time from the first probe of a failed origin until its Down verdict, in
/// microseconds, even under overload. [`SPREAD_BOUND_US`] then applies to the propagation.
pub(crate) const DOWN_BOUND_US: u64 = 10_000_000;

/// [`DOWN_BOUND_US`] applies only while at most one in this many origins has failed. More failures
/// could indicate an uplink outage.
pub(crate) const FEW_DEAD_DIVISOR: usize = 10;

/// The maximum time from the end of an overload until the POP is in the steady state, in
/// microseconds.
pub(crate) const RECOVERY_BOUND_US: u64 = 10_000_000;

//! The settings and counters of ownership.

use core::time::Duration;

use crate::mutations::{Mutation, Mutations};

/// The probe timeout that the configured deadlines and windows assume. A longer one extends them.
const BASE_TIMEOUT: Duration = Duration::from_millis(500);

/// The number of consecutive probes that a second-opinion round has time for: those of the first
/// peers, of their replacements if they abstain, and of a tie-breaker.
const PROBES_PER_ROUND: u32 = 3;

/// The settings for assigning checks to members and confirming Down verdicts. Durations that must
/// span a probe assume a probe timeout of up to 500 ms, and are extended for longer timeouts.
#[derive(Clone, Debug, PartialEq)]
pub struct OwnershipConfig {
    /// The time that a backup waits for each higher-ranked member, in addition to the check's
    /// timeout. It lets that member start probing and replicate its verdict first.
    pub backup_wait: Duration,
    /// The window over which the first probes after a takeover are spread.
    pub spread: Duration,
    /// The time over which the first probes of checks without a verdict are spread. It is capped at
    /// each check's interval.
    pub first_within: Duration,
    /// The delay after a membership change, during which further changes join the same batch.
    pub gather: Duration,
    /// The delay for batching membership changes before this node is ready to probe.
    pub gather_joining: Duration,
    /// The time for which all members are assumed to have a check after it is added on this node.
    /// Their announcements of a configuration reload take time to arrive.
    pub propagation_grace: Duration,
    /// The time for which the POP counts as overloaded after the last sign of overload.
    pub overload_hold: Duration,
    /// The minimum time for which this node must rank first for a check before it takes the check
    /// over from another member. The handover also waits for `settle` and `settle_rollout`.
    pub handover_delay: Duration,
    /// The time after the last join before handovers start, so that a starting POP moves each check
    /// once and not with every join.
    pub settle: Duration,
    /// The time after a member last changed its checks before handovers start, so that a rollout
    /// does not move checks at each step. Once all members have the same checks, `settle` applies.
    pub settle_rollout: Duration,
    /// The longest time for which joining members and configuration rollouts can delay the handover
    /// of a check.
    pub handover_delay_max: Duration,
    /// The average spacing between the first probes of new checks, if there are too many to fit in
    /// `first_within`. A starting agent with many checks thus sends no more probes than in the
    /// steady state.
    pub pace: Duration,
    /// The longest wait before this node tries again to start probing as a backup or shadow, after
    /// a rate limit or an overload prevented it.
    pub budget_retry: Duration,
    /// How long before a check's regular probe time its new owner sends the first probe in a
    /// handover. It is capped at a tenth of the interval.
    pub handover_lead: Duration,
    /// The time that backups wait for a check's new owner to publish a verdict, if the previous
    /// owner named that member as its successor.
    pub successor_timeout: Duration,
    /// The longest time that a draining or leaving node waits for others to take over its checks.
    pub handover_bound: Duration,
    /// The time beyond a probe's timeout within which the probe thread must report a requested
    /// result. An overdue result counts as not measured.
    pub outcome_slack: Duration,
    /// The number of consecutive unmeasured probes after which this node gives up a check. A check
    /// that this node has never measured is given up after the first unmeasured probe.
    pub unmeasured_limit: u32,
    /// The time after which the verdict of a check that no member can measure becomes Unknown.
    pub unknown_after: Duration,
    /// The initial backoff before this node retries a check that it gave up. It doubles each time.
    pub retry: Duration,
    /// The initial backoff for a check that this node gave up because of a brief overload.
    pub retry_late: Duration,
    /// The maximum backoff before this node retries a check that it gave up.
    pub retry_max: Duration,
    /// The time for which members with unhealthy probe threads may still own checks, after most
    /// members were unable to probe. During that time, each member gives up individual checks
    /// instead of all of them.
    pub common_failure_hold: Duration,
    /// The duration of continuous overload after which this node starts to shed checks.
    pub shed_after: Duration,
    /// The minimum interval at which an overloaded node gives up checks, one at a time.
    pub late_pace: Duration,
    /// The number of peers whose votes are requested for a second opinion.
    pub opinions: usize,
    /// The time beyond the check's timeout that this node waits for a vote.
    pub opinion_wait: Duration,
    /// The maximum duration of a second-opinion round.
    pub opinion_bound: Duration,
    /// The time until an unanswered vote request is first resent. Later retries back off.
    pub opinion_repeat: Duration,
    /// The settings of the brake, which holds back new Down verdicts.
    pub brake: BrakeConfig,
    /// The seeded bugs that are enabled, for simulator tests.
    pub mutations: Mutations,
}

impl OwnershipConfig {
    /// Returns the time over which the first probes are spread when many checks are taken over.
    pub(super) fn catch_up_window(&self) -> Duration {
        5 * self.spread
    }

    /// Returns for how long all members are assumed to have a new check while the POP is
    /// overloaded.
    pub(super) fn overload_grace(&self) -> Duration {
        10 * self.propagation_grace
    }

    /// Returns this configuration with the seeded bugs in `mutations` enabled.
    #[must_use]
    pub(crate) fn with_mutations(mut self, mutations: Mutations) -> Self {
        self.brake.enabled &= !mutations.is_enabled(Mutation::NoBrake);
        self.mutations = mutations;
        self
    }
}

impl Default for OwnershipConfig {
    fn default() -> Self {
        Self {
            backup_wait: Duration::from_millis(300),
            spread: Duration::from_millis(100),
            first_within: Duration::from_secs(5),
            gather: Duration::from_millis(150),
            gather_joining: Duration::from_secs(5),
            propagation_grace: Duration::from_secs(3),
            overload_hold: Duration::from_secs(10),
            handover_delay: Duration::from_secs(1),
            settle: Duration::from_millis(1_500),
            settle_rollout: Duration::from_secs(10),
            handover_delay_max: Duration::from_secs(60),
            pace: Duration::from_millis(20),
            budget_retry: Duration::from_secs(1),
            handover_lead: Duration::from_millis(400),
            successor_timeout: Duration::from_secs(5),
            handover_bound: Duration::from_secs(3),
            outcome_slack: Duration::from_millis(500),
            unmeasured_limit: 3,
            unknown_after: Duration::from_secs(10),
            retry: Duration::from_secs(30),
            retry_late: Duration::from_secs(4),
            retry_max: Duration::from_secs(600),
            common_failure_hold: Duration::from_secs(60),
            shed_after: Duration::from_secs(30),
            late_pace: Duration::from_secs(2),
            opinions: 2,
            opinion_wait: Duration::from_millis(150),
            opinion_bound: Duration::from_secs(2),
            opinion_repeat: Duration::from_millis(100),
            brake: BrakeConfig::default(),
            mutations: Mutations::NONE,
        }
    }
}

/// The settings of the brake, which suspends new Down verdicts while many checks fail at once.
#[derive(Clone, Debug, PartialEq)]
pub struct BrakeConfig {
    /// Whether the brake may suspend Down verdicts during a mass failure.
    pub enabled: bool,
    /// The share of a path test's probes, in thousandths, that must fail for packet loss to engage the
    /// brake. One address family's silence engages it if the family has this share of the networks.
    pub share: u64,
    /// The failure ratio, in thousandths, that engages the brake in a small, noisier sample.
    pub small_sample_share: u64,
    /// The failure ratio, in thousandths, below which the brake releases.
    pub release_share: u64,
    /// The minimum number of origins whose failure engages the brake.
    pub min_origins: u64,
    /// The minimum number of probes for `share` to apply.
    pub large_sample: u64,
    /// The minimum number of failing networks that engages the brake. A failure of fewer networks
    /// cannot be distinguished from a failure of the uplink.
    pub networks: u32,
    /// The period at which this node sends its failure counts to peers.
    pub report_period: Duration,
    /// The number of peers that receive the failure counts in each period.
    pub peers: usize,
    /// The minimum number of failing networks that engages the brake for one address family alone.
    /// It exceeds `networks`, because one provider may host most of a POP's IPv6 origins.
    pub networks_of_family: u32,
    /// The longest time for which the brake stays engaged if some networks still respond.
    pub hold: Duration,
    /// The longest time for which the brake stays engaged if almost no network responds.
    pub hold_dark: Duration,
}

impl BrakeConfig {
    /// Returns the time for which another member's failure counts stay valid.
    pub(super) fn peer_counts_ttl(&self) -> Duration {
        6 * self.report_period
    }
}

impl Default for BrakeConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            share: 450,
            small_sample_share: 800,
            release_share: 380,
            min_origins: 6,
            large_sample: 20,
            networks: 3,
            report_period: Duration::from_millis(500),
            peers: 4,
            networks_of_family: 8,
            hold: Duration::from_secs(300),
            hold_dark: Duration::from_secs(3_600),
        }
    }
}

crate::counters::counters! {
    /// The ownership counters, cumulative since the agent started.
    pub struct OwnershipCounters as "" {
        /// Times that this agent started probing a check.
        pub starts: u64 as "probing_started",
        /// Checks that this agent took over because their previous owner was no longer probing
        /// them.
        pub takeovers: u64,
        /// Checks that this agent started probing because their owner was suspected of having
        /// failed.
        pub shadows: u64,
        /// Checks that this agent started probing as the second- or third-ranked member because no
        /// member was known to probe them.
        pub backups: u64,
        /// Checks that this agent started probing during a handover, while the previous owner was
        /// still probing them.
        pub overlaps: u64 as "handover_overlaps",
        /// Times that this agent stopped probing a check.
        pub stops: u64 as "probing_stopped",
        /// Verdict records (slots) that this agent wrote to its replication log, excluding
        /// releases.
        pub writes: u64 as "slots_written",
        /// Records that this agent wrote to its replication log to release a check that it stopped
        /// probing.
        pub releases: u64 as "slots_released",
        /// Times that this agent gave up a check, or reported it as not measured, because it could
        /// not probe the origin.
        pub unmeasurable: u64 as "checks_unmeasurable",
        /// Probe results that the probe threads did not report by their deadline.
        pub outcomes_overdue: u64,
        /// Records that this agent wrote to its replication log to report that it could not measure
        /// a check.
        pub weak_slots: u64,
        /// Checks that this agent handed to other members because it was persistently overloaded.
        pub handed_over: u64 as "checks_given_away",
        /// Second opinions that this agent requested from other members.
        pub second_opinions: u64,
        /// Second opinions in which the other members did not confirm a Down verdict.
        pub overruled: u64 as "second_opinions_overruled",
        /// Second opinions in which no other member returned a vote.
        pub second_opinions_silent: u64,
        /// Down verdicts that this agent postponed because it suspected its own network path or was
        /// overloaded.
        pub downs_held: u64,
        /// Times that this agent engaged the brake, which holds back new Down verdicts.
        pub brakes: u64,
        /// Votes that this agent returned for second opinions that other members requested.
        pub opinions: u64 as "opinions_given",
        /// Second-opinion requests that this agent answered without a vote.
        pub opinions_refused: u64,
        /// Checks that were rejected because this agent has reached its limit on configured checks.
        pub checks_refused: u64,
        /// Probe results that were dropped because probing of their check had since been stopped or
        /// restarted.
        pub stale_reports: u64 as "reports_stale",
    }
}

/// Returns by how much `timeout` exceeds [`BASE_TIMEOUT`].
pub(super) const fn timeout_excess(timeout: Duration) -> Duration {
    timeout.saturating_sub(BASE_TIMEOUT)
}

/// Returns the time from the start of a probe that times out to the start of the next one.
/// The ticks of `interval` that fall inside the probe are skipped.
#[must_use]
pub fn timeout_period(interval: Duration, timeout: Duration) -> Duration {
    let skipped = timeout.as_micros() / interval.as_micros().max(1);
    interval.saturating_mul(u32::try_from(skipped + 1).unwrap_or(u32::MAX))
}

impl OwnershipConfig {
    /// Returns how long a peer has to answer a request for a second opinion. If this node is
    /// `late`, its peers probably are too.
    #[must_use]
    pub fn opinion_deadline(&self, timeout: Duration, late: bool) -> Duration {
        if late {
            self.opinion_bound + timeout_excess(timeout)
        } else {
            timeout + self.opinion_wait
        }
    }

    /// Returns how long a second-opinion round may last, including replacements and tie-breakers.
    pub(super) fn round_deadline(&self, timeout: Duration) -> Duration {
        self.opinion_bound + timeout_excess(timeout) * PROBES_PER_ROUND
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_that_times_out_skips_the_ticks_inside_it() {
        let ms = Duration::from_millis;
        for (timeout, period) in [(500, 1_000), (1_000, 2_000), (2_000, 3_000), (2_500, 3_000)] {
            assert_eq!(timeout_period(ms(1_000), ms(timeout)), ms(period));
        }
    }
}

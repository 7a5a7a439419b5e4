//! The knobs of ownership, and what it counts.

use core::time::Duration;

use crate::mutations::{Mutation, Mutations};

/// The knobs of ownership. Windows that must span a probe are given for a timeout of up to
/// 500 ms, and grow with a longer one.
#[derive(Clone, Debug, PartialEq)]
pub struct OwnershipConfig {
    /// What the patience of a rank adds to the check's timeout: the time for
    /// the first rank to start, and for its slot to travel.
    pub patience: Duration,
    /// First probes after a takeover are spread over this.
    pub spread: Duration,
    #[doc(hidden)]
    #[deprecated(note = "has no effect: derived from `spread`")]
    pub catch_up_within: Duration,
    /// First probes of checks without any verdict are spread over this, or over
    /// the interval if that is shorter.
    pub first_within: Duration,
    /// Changes of members are looked at together, so long after the first.
    pub gather: Duration,
    /// The same before this node takes part.
    pub gather_joining: Duration,
    /// Whoever does not say that it configures a check may do so for this long
    /// after this node learnt of it: the news of a reload takes its time.
    pub news_grace: Duration,
    #[doc(hidden)]
    #[deprecated(note = "has no effect: derived from `news_grace`")]
    pub news_grace_strained: Duration,
    /// For so long after that it counts as strained.
    pub strained: Duration,
    /// Who has become the first that should probe a check, while somebody else
    /// does, takes it over after this, and once no member has come for
    /// [`settle`](Self::settle) or changed what it configures for
    /// [`settle_rollout`](Self::settle_rollout).
    pub standing: Duration,
    /// See [`standing`](Self::standing): a POP that starts shall move each check
    /// once and not with every member that comes.
    pub settle: Duration,
    /// See [`standing`](Self::standing): nor shall a rollout, at each step. It is
    /// over, and [`settle`](Self::settle) is enough, once all configure the same.
    pub settle_rollout: Duration,
    /// However long members come and change, a check is taken over after this.
    pub standing_max: Duration,
    #[doc(hidden)]
    #[deprecated(note = "has no effect: a shadow starts without a delay")]
    pub shadow_after: Duration,
    #[doc(hidden)]
    #[deprecated(note = "has no effect: a shadow writes its first result at once")]
    pub shadow_silence: Duration,
    #[doc(hidden)]
    #[deprecated(note = "has no effect: an overloaded node writes its first result at once")]
    pub undecided_silence: Duration,
    /// First probes of new checks take at least this long each, if that is more
    /// than [`first_within`](Self::first_within) for all: then each has its first one at
    /// its phase, and an agent that starts sends no more than one that has run for days.
    pub pace: Duration,
    /// The longest time until a backup or shadow that could not start, because of its budget or
    /// an overload, tries again.
    pub budget_retry: Duration,
    /// Who takes over from one that goes on until it hears of it probes so much
    /// beside the check's phase; a tenth of the interval at most.
    pub aside: Duration,
    /// How long the slot of whoever goes on may take to come, after the release
    /// that names it.
    pub handover_news: Duration,
    /// How long a node that drains or leaves waits for others to take over.
    pub handover_bound: Duration,
    /// What a prober may take beyond the probe's timeout until it tells of an
    /// outcome that was asked for; then it counts as not measured.
    pub outcome_slack: Duration,
    /// Probes in a row that measured nothing before a check is given up that
    /// this node has measured before; one that it has not is given up at the
    /// first.
    pub unmeasured_limit: u32,
    /// When nobody has been able to measure a check for this long its verdict is
    /// known no more.
    pub unknown_after: Duration,
    /// How long a given-up check stays given up, the first time; twice as long
    /// each further time.
    pub retry: Duration,
    /// The same where this node was late for a moment.
    pub retry_late: Duration,
    /// The longest of these times.
    pub retry_max: Duration,
    /// Once most members could not measure, none steps back for so long: each gives up single
    /// checks.
    pub common_trouble: Duration,
    #[doc(hidden)]
    #[deprecated(note = "has no effect: `budget_retry` applies instead")]
    pub late_retry: Duration,
    #[doc(hidden)]
    #[deprecated(note = "has no effect: `limits::LATE_HOLD` applies instead")]
    pub late_hold: Duration,
    /// A node that has been late for this long gives checks away.
    pub late_long: Duration,
    /// From one check that a late node gives up or away to the next.
    pub late_pace: Duration,
    /// Second-opinion votes that this agent gave to other members.
    pub opinions: usize,
    /// How long answers may take beyond the check's timeout.
    pub opinion_wait: Duration,
    /// How long all of a second opinion may take.
    pub opinion_bound: Duration,
    /// From a question that is not answered to its first repetition; later ones
    /// come more slowly.
    pub opinion_repeat: Duration,
    /// Dissents on this many different checks within
    /// [`blind_window`](Self::blind_window), and on a tenth of what this node
    /// probes, mean that its own path is dead.
    pub blind_checks: usize,
    /// See [`blind_checks`](Self::blind_checks).
    pub blind_window: Duration,
    #[doc(hidden)]
    #[deprecated(note = "has no effect: derived from `blind_window`")]
    pub blind_retry: Duration,
    /// When new Downs are held back.
    pub brake: BrakeConfig,
    /// Planted bugs.
    pub mutations: Mutations,
}

impl OwnershipConfig {
    /// Returns the time over which the first probes are spread when many checks are taken over.
    pub(super) fn catch_up_window(&self) -> Duration {
        5 * self.spread
    }

    /// Returns the grace period for new checks while the POP is overloaded.
    pub(super) fn strained_grace(&self) -> Duration {
        10 * self.news_grace
    }

    /// Returns the time between two self-tests of a blind node.
    pub(super) fn self_test_period(&self) -> Duration {
        self.blind_window / 2
    }

    /// The same with these planted bugs.
    #[must_use]
    pub fn with_mutations(mut self, mutations: Mutations) -> Self {
        if mutations.on(Mutation::BrakeHidesAThird) {
            self.brake.share = 250;
            self.brake.share_to_let_go = 200;
        }
        self.brake.enabled &= !mutations.on(Mutation::NoBrake);
        self.mutations = mutations;
        self
    }
}

#[allow(deprecated)]
impl Default for OwnershipConfig {
    fn default() -> Self {
        Self {
            patience: Duration::from_millis(300),
            spread: Duration::from_millis(100),
            catch_up_within: Duration::from_millis(500),
            first_within: Duration::from_secs(5),
            gather: Duration::from_millis(150),
            gather_joining: Duration::from_secs(5),
            news_grace: Duration::from_secs(3),
            news_grace_strained: Duration::from_secs(30),
            strained: Duration::from_secs(10),
            standing: Duration::from_secs(1),
            settle: Duration::from_millis(1_500),
            settle_rollout: Duration::from_secs(10),
            standing_max: Duration::from_secs(60),
            shadow_after: Duration::from_millis(40),
            shadow_silence: Duration::from_millis(400),
            undecided_silence: Duration::from_millis(1_500),
            pace: Duration::from_millis(20),
            budget_retry: Duration::from_secs(1),
            aside: Duration::from_millis(400),
            handover_news: Duration::from_secs(5),
            handover_bound: Duration::from_secs(3),
            outcome_slack: Duration::from_millis(500),
            unmeasured_limit: 3,
            unknown_after: Duration::from_secs(10),
            retry: Duration::from_secs(30),
            retry_late: Duration::from_secs(4),
            retry_max: Duration::from_secs(600),
            common_trouble: Duration::from_secs(60),
            late_retry: Duration::from_millis(200),
            late_hold: crate::limits::LATE_HOLD,
            late_long: Duration::from_secs(30),
            late_pace: Duration::from_secs(2),
            opinions: 2,
            opinion_wait: Duration::from_millis(150),
            opinion_bound: Duration::from_secs(2),
            opinion_repeat: Duration::from_millis(100),
            blind_checks: 5,
            blind_window: Duration::from_secs(10),
            blind_retry: Duration::from_secs(5),
            brake: BrakeConfig::default(),
            mutations: Mutations::NONE,
        }
    }
}

/// When to hold and when to let go.
#[derive(Clone, Debug, PartialEq)]
pub struct BrakeConfig {
    /// Off, no Down is held.
    pub enabled: bool,
    /// So many thousandths of what was probed, by checks and by networks, must
    /// fail: above what one provider takes with it, below what half of a dead
    /// uplink does.
    pub share: u64,
    /// The same where few checks were probed: there chance is larger.
    pub share_of_few: u64,
    /// Below this it lets go.
    pub share_to_let_go: u64,
    /// So many checks must have been probed for the larger share.
    pub few: u64,
    #[doc(hidden)]
    #[deprecated(note = "has no effect: derived from `many`")]
    pub alone: u64,
    /// And so many for the smaller one.
    pub many: u64,
    /// In so many networks at least: who has origins in fewer cannot tell them
    /// from the uplink.
    pub networks: u32,
    /// The window over which outcomes are counted, at most.
    pub window: Duration,
    #[doc(hidden)]
    #[deprecated(note = "has no effect: derived from `telling`")]
    pub heard: Duration,
    /// From one telling to the next.
    pub telling: Duration,
    /// Peers that are told each time.
    pub peers: usize,
    #[doc(hidden)]
    #[deprecated(note = "has no effect: derived from `telling`")]
    pub review: Duration,
    /// The same for one family of addresses, if it is to be at fault alone: a
    /// provider may well have most of a POP's IPv6.
    pub networks_of_family: u32,
    #[doc(hidden)]
    #[deprecated(note = "has no effect: derived from `telling`")]
    pub reference_spread: Duration,
    /// The longest hold where some networks still answer.
    pub hold: Duration,
    /// The longest hold where nothing answers at all.
    pub hold_dark: Duration,
    /// So many thousandths of the checks that failed and passed again mean that
    /// the path loses packets.
    pub lossy: u64,
    /// A Down then waits until its check has failed for this long.
    pub isolated: Duration,
    /// One survey of all that is probed serves the Downs of so long, if they
    /// began to fail within as long.
    pub survey_lasts: Duration,
}

impl BrakeConfig {
    /// Returns the smallest sample from which a clear result is accepted.
    pub(super) const fn min_clear_sample(&self) -> u64 {
        self.many / 2
    }

    /// Returns the time for which another member's failure counts stay valid.
    pub(super) fn peer_counts_ttl(&self) -> Duration {
        6 * self.telling
    }

    /// Returns the time between two evaluations of an engaged brake.
    pub(super) fn review_period(&self) -> Duration {
        2 * self.telling
    }
}

#[allow(deprecated)]
impl Default for BrakeConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            share: 450,
            share_of_few: 800,
            share_to_let_go: 380,
            few: 6,
            alone: 10,
            many: 20,
            networks: 3,
            window: Duration::from_secs(5),
            heard: Duration::from_secs(3),
            telling: Duration::from_millis(500),
            peers: 4,
            review: Duration::from_secs(1),
            networks_of_family: 8,
            reference_spread: Duration::from_secs(1),
            hold: Duration::from_secs(300),
            hold_dark: Duration::from_secs(3_600),
            lossy: 50,
            isolated: Duration::from_secs(4),
            survey_lasts: Duration::from_millis(100),
        }
    }
}

crate::counters::counters! {
    /// Counters of ownership, since the start.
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
        pub given_away: u64 as "checks_given_away",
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

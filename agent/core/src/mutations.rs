//! Seeded bugs (mutations). Each one breaks a single protocol rule, so that tests can prove that
//! the simulator detects the resulting failure.
//!
//! Without the `mutations` feature, no mutation can be enabled outside of this crate's tests, and
//! every hook compiles to nothing.

/// Defines [`Mutation`], its list and its names from one table, so that the simulator tests every variant.
macro_rules! mutations {
    ($($(#[doc = $doc:literal])+ $variant:ident = $name:literal,)*) => {
        /// A deliberate bug that tests can enable.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Mutation {
            $($(#[doc = $doc])+ $variant,)*
        }

        impl Mutation {
            /// All mutations.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// Returns the name of this mutation, as used in the simulator's options and reports.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

mutations! {
    /// Replication keeps a single record per check. A write replaces the records that its author
    /// has seen, and priority resolves concurrent writes. This merge is not associative.
    TalkMerge = "talk-merge",
    /// The datagrams of a replication reply are applied as they arrive, instead of all together.
    MergePerChunk = "merge-per-chunk",
    /// The first datagram of a replication reply already advances the receiver's version vector.
    ClaimPerChunk = "claim-per-chunk",
    /// Concurrent verdict records are ranked by priorities from the reader's own view, instead of
    /// the stored priorities.
    ViewPriority = "view-priority",
    /// The record that releases a check gets a higher term, so it overrides the next owner's
    /// records.
    ReleaseWinsTerm = "release-wins-term",
    /// A record from a former agent instance or a dead member counts as evidence that a check is
    /// being probed.
    StaleSlotIsEvidence = "stale-slot-is-evidence",
    /// Released records are garbage-collected without notifying the other members.
    CollectWithoutTrim = "collect-without-trim",
    /// A node keeps its epoch even if the POP remembers a higher epoch or floor for its name.
    EpochBelowFloorIgnored = "epoch-below-floor-ignored",
    /// A node never refutes a rumor that it is suspect or dead.
    NoRefutation = "no-refutation",
    /// A relay sends its nack after the requester's round has ended.
    LateNack = "late-nack",
    /// Suspicions that time out while this node is stalled still declare the suspect dead.
    SuspicionAfterStall = "suspicion-after-stall",
    /// A member keeps probing a check although a higher-ranked member is known to probe it.
    TakeoverNeverStops = "takeover-never-stops",
    /// A prober overwrites another author's winning record on receipt, without probing again first.
    WriteOnPull = "write-on-pull",
    /// If no member is known to probe a check, members of every rank start after their delay,
    /// instead of only the top ranks.
    EveryRankProbesWithoutEvidence = "every-rank-probes-without-evidence",
    /// Backup and shadow probes are not rate-limited.
    BackupWithoutBudget = "backup-without-budget",
    /// A member that has not yet confirmed that it has a check is treated as not having it.
    SilenceIsANo = "silence-is-a-no",
    /// A record which reports that a check cannot be measured lets members of every rank start
    /// probing.
    WeakSlotOpensTheDoor = "weak-slot-opens-the-door",
    /// The send budget does not limit a node's datagrams.
    UnboundedDatagrams = "unbounded-datagrams",
    /// A replication request times out after 25 ms, and a later reply is discarded.
    LateAnswersDropped = "late-answers-dropped",
    /// The event loop drains its sockets before it runs timers, and handles bulk data before acks.
    /// This bug is in the driver, so only the simulator's loop implements it.
    SocketsFirst = "sockets-first",
    /// Once the brake has engaged, it never releases the suspended Down verdicts.
    BrakeNeverLetsGo = "brake-never-lets-go",
    /// The brake hides a real failure of a third of the origins, although the others pass.
    BrakeHidesAThird = "brake-hides-a-third",
    /// The brake never engages, regardless of how many checks fail.
    NoBrake = "no-brake",
    /// A restarted node loses its persisted overrides.
    OverrideLostAtRestart = "override-lost-at-restart",
    /// Ended overrides are deleted without a tombstone, so an older override can return.
    OverrideResurrected = "override-resurrected",
    /// Each node keeps whichever of two concurrent overrides it received first.
    OverridesDiverge = "overrides-diverge",
    /// A member may store any number of records for checks that are not configured on the receiver.
    ForeignWithoutShare = "foreign-without-share",
    /// A record's term is accepted regardless of how far it is ahead of POP time.
    AnyTerm = "any-term",
    /// A dead member's winning record takes precedence over a living member's measurement.
    DeadOutrankTheLiving = "dead-outrank-the-living",
    /// An epoch is accepted regardless of how far it is ahead of POP time.
    AnyEpoch = "any-epoch",
    /// Messages from an evicted member are still accepted.
    EvictedIsHeard = "evicted-is-heard",
    /// A check's identity includes the resolved address of its host name. This bug is in the
    /// driver, so only the simulator implements it.
    NewAddressIsNewCheck = "new-address-is-new-check",
    /// A DNS timeout is treated as an answer that the name has no address. Only the simulator
    /// implements this bug.
    DeadResolverIsNoAddress = "dead-resolver-is-no-address",
    /// Every failure report is forwarded and triggers a probe.
    ReportsNotDeduplicated = "reports-not-deduplicated",
    /// The hold-off for failure reports does not grow when the triggered probes pass.
    ReportsNeverBackOff = "reports-never-back-off",
    /// The test of the path samples only checks that are failing, such as those that proxies report.
    ReportsBiasTheBrake = "reports-bias-the-brake",
    /// The brake releases if any origin passes, even one inside the POP.
    AnyPassEndsTheHold = "any-pass-ends-the-hold",
    /// A test of the path ignores its lost repeats.
    LossEndsTheHold = "loss-ends-the-hold",
    /// A local Down starts without proof that this server reaches other origins.
    LocalDownWithoutWitness = "local-down-without-witness",
    /// Every failure report causes a local probe, although those probes pass.
    LocalProbesNeverBackOff = "local-probes-never-back-off",
    /// A check that is locally Down is not probed again.
    LocalDownNeverEnds = "local-down-never-ends",
    /// Reports of error responses and of failed connections share one backoff.
    ErrorsDelayLocalProbes = "errors-delay-local-probes",
}

/// The set of seeded bugs that are enabled on one node. The set is always empty in production
/// builds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mutations {
    #[cfg(any(test, feature = "mutations"))]
    bits: u64,
}

impl Mutations {
    /// The empty set, in which no bug is enabled.
    pub const NONE: Self = Self {
        #[cfg(any(test, feature = "mutations"))]
        bits: 0,
    };

    /// Returns a set in which only `mutation` is enabled.
    #[cfg(any(test, feature = "mutations"))]
    #[must_use]
    pub const fn only(mutation: Mutation) -> Self {
        Self {
            bits: 1 << mutation as u8,
        }
    }

    /// Returns `true` if `mutation` is enabled.
    #[cfg(any(test, feature = "mutations"))]
    #[must_use]
    pub const fn is_enabled(self, mutation: Mutation) -> bool {
        self.bits & (1 << mutation as u8) != 0
    }

    /// Always returns `false`, because this build does not have the `mutations` feature.
    #[cfg(not(any(test, feature = "mutations")))]
    #[inline(always)]
    #[must_use]
    pub const fn is_enabled(self, mutation: Mutation) -> bool {
        let _ = mutation;
        false
    }
}

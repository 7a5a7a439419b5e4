//! Seeded bugs (mutations). Each one breaks a single protocol rule, so that tests can prove that
//! the simulator detects the resulting failure.
//!
//! Without the `mutations` feature, no mutation can be enabled outside of this crate's tests, and
//! every hook compiles to nothing.

/// A deliberate bug that tests can enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Mutation {
    /// Replication keeps a single record per check. A write replaces the records that its author
    /// has seen, and priority resolves concurrent writes. This merge is not associative.
    TalkMerge,
    /// The datagrams of a replication reply are applied as they arrive, instead of all together.
    MergePerChunk,
    /// The first datagram of a replication reply already advances the receiver's version vector.
    ClaimPerChunk,
    /// Concurrent verdict records are ranked by priorities from the reader's own view, instead of
    /// the stored priorities.
    ViewPriority,
    /// The record that releases a check gets a higher term, so it overrides the next owner's
    /// records.
    ReleaseWinsTerm,
    /// A record from a former agent instance or a dead member counts as evidence that a check is
    /// being probed.
    StaleSlotIsEvidence,
    /// Released records are garbage-collected without notifying the other members.
    CollectWithoutTrim,
    /// A node keeps its epoch even if the POP remembers a higher epoch or floor for its name.
    EpochBelowFloorIgnored,
    /// A node never refutes a rumor that it is suspect or dead.
    NoRefutation,
    /// A relay sends its nack after the requester's round has ended.
    LateNack,
    /// Suspicions that time out while this node is stalled still declare the suspect dead.
    SuspicionAfterStall,
    /// A member keeps probing a check although a higher-ranked member is known to probe it.
    TakeoverNeverStops,
    /// A prober overwrites another author's winning record on receipt, without probing again first.
    WriteOnPull,
    /// If no member is known to probe a check, members of every rank start after their delay,
    /// instead of only the top ranks.
    EveryRankProbesWithoutEvidence,
    /// Backup and shadow probes are not rate-limited.
    BackupWithoutBudget,
    /// A member that has not yet confirmed that it has a check is treated as not having it.
    SilenceIsANo,
    /// A record which reports that a check cannot be measured lets members of every rank start
    /// probing.
    WeakSlotOpensTheDoor,
    /// The send budget does not limit a node's datagrams.
    UnboundedDatagrams,
    /// A replication request times out after 25 ms, and a later reply is discarded.
    LateAnswersDropped,
    /// The event loop drains its sockets before it runs timers, and handles bulk data before acks.
    /// This bug is in the driver, so only the simulator's loop implements it.
    SocketsFirst,
    /// Once the brake has engaged, it never releases the suspended Down verdicts.
    BrakeNeverLetsGo,
    /// The brake hides a real failure of a third of the origins, although the others pass.
    BrakeHidesAThird,
    /// The brake never engages, regardless of how many checks fail.
    NoBrake,
    /// A restarted node loses its persisted overrides.
    OverrideLostAtRestart,
    /// Ended overrides are deleted without a tombstone, so an older override can return.
    OverrideResurrected,
    /// Each node keeps whichever of two concurrent overrides it received first.
    OverridesDiverge,
    /// A member may store any number of records for checks that are not configured on the receiver.
    ForeignWithoutShare,
    /// A record's term is accepted regardless of how far it is ahead of POP time.
    AnyTerm,
    /// A dead member's winning record takes precedence over a living member's measurement.
    DeadOutrankTheLiving,
    /// An epoch is accepted regardless of how far it is ahead of POP time.
    AnyEpoch,
    /// Messages from an evicted member are still accepted.
    EvictedIsHeard,
    /// A check's identity includes the resolved address of its host name. This bug is in the
    /// driver, so only the simulator implements it.
    NewAddressIsNewCheck,
    /// A DNS timeout is treated as an answer that the name has no address. Only the simulator
    /// implements this bug.
    DeadResolverIsNoAddress,
    /// Every failure report is forwarded and triggers a probe.
    ReportsNotDeduplicated,
    /// The hold-off for failure reports does not grow when the triggered probes pass.
    ReportsNeverBackOff,
    /// The test of the path samples only checks that are failing, such as those that proxies report.
    ReportsBiasTheBrake,
    /// The brake releases if any origin passes, even one inside the POP.
    AnyPassEndsTheHold,
    /// A test of the path ignores its lost repeats.
    LossEndsTheHold,
    /// A local Down starts without proof that this server reaches other origins.
    LocalDownWithoutWitness,
    /// Every failure report causes a local probe, although those probes pass.
    LocalProbesNeverBackOff,
    /// A check that is locally Down is not probed again.
    LocalDownNeverEnds,
    /// Reports of error responses and of failed connections share one backoff.
    ErrorsDelayLocalProbes,
}

impl Mutation {
    /// All mutations. The simulator tests only the ones in this list.
    pub const ALL: &'static [Self] = &[
        Self::TalkMerge,
        Self::MergePerChunk,
        Self::ClaimPerChunk,
        Self::ViewPriority,
        Self::ReleaseWinsTerm,
        Self::StaleSlotIsEvidence,
        Self::CollectWithoutTrim,
        Self::EpochBelowFloorIgnored,
        Self::NoRefutation,
        Self::LateNack,
        Self::SuspicionAfterStall,
        Self::TakeoverNeverStops,
        Self::WriteOnPull,
        Self::EveryRankProbesWithoutEvidence,
        Self::BackupWithoutBudget,
        Self::SilenceIsANo,
        Self::WeakSlotOpensTheDoor,
        Self::UnboundedDatagrams,
        Self::LateAnswersDropped,
        Self::SocketsFirst,
        Self::BrakeNeverLetsGo,
        Self::BrakeHidesAThird,
        Self::NoBrake,
        Self::OverrideLostAtRestart,
        Self::OverrideResurrected,
        Self::OverridesDiverge,
        Self::ForeignWithoutShare,
        Self::AnyTerm,
        Self::DeadOutrankTheLiving,
        Self::AnyEpoch,
        Self::EvictedIsHeard,
        Self::NewAddressIsNewCheck,
        Self::DeadResolverIsNoAddress,
        Self::ReportsNotDeduplicated,
        Self::ReportsNeverBackOff,
        Self::ReportsBiasTheBrake,
        Self::AnyPassEndsTheHold,
        Self::LossEndsTheHold,
        Self::LocalDownWithoutWitness,
        Self::LocalProbesNeverBackOff,
        Self::LocalDownNeverEnds,
        Self::ErrorsDelayLocalProbes,
    ];

    /// Returns the name of this mutation, as used in the simulator's options and reports.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TalkMerge => "talk-merge",
            Self::MergePerChunk => "merge-per-chunk",
            Self::ClaimPerChunk => "claim-per-chunk",
            Self::ViewPriority => "view-priority",
            Self::ReleaseWinsTerm => "release-wins-term",
            Self::StaleSlotIsEvidence => "stale-slot-is-evidence",
            Self::CollectWithoutTrim => "collect-without-trim",
            Self::EpochBelowFloorIgnored => "epoch-below-floor-ignored",
            Self::NoRefutation => "no-refutation",
            Self::LateNack => "late-nack",
            Self::SuspicionAfterStall => "suspicion-after-stall",
            Self::TakeoverNeverStops => "takeover-never-stops",
            Self::WriteOnPull => "write-on-pull",
            Self::EveryRankProbesWithoutEvidence => "every-rank-probes-without-evidence",
            Self::BackupWithoutBudget => "backup-without-budget",
            Self::SilenceIsANo => "silence-is-a-no",
            Self::WeakSlotOpensTheDoor => "weak-slot-opens-the-door",
            Self::UnboundedDatagrams => "unbounded-datagrams",
            Self::LateAnswersDropped => "late-answers-dropped",
            Self::BrakeHidesAThird => "brake-hides-a-third",
            Self::NoBrake => "no-brake",
            Self::BrakeNeverLetsGo => "brake-never-lets-go",
            Self::SocketsFirst => "sockets-first",
            Self::OverrideLostAtRestart => "override-lost-at-restart",
            Self::OverrideResurrected => "override-resurrected",
            Self::OverridesDiverge => "overrides-diverge",
            Self::ForeignWithoutShare => "foreign-without-share",
            Self::AnyTerm => "any-term",
            Self::DeadOutrankTheLiving => "dead-outrank-the-living",
            Self::AnyEpoch => "any-epoch",
            Self::EvictedIsHeard => "evicted-is-heard",
            Self::NewAddressIsNewCheck => "new-address-is-new-check",
            Self::DeadResolverIsNoAddress => "dead-resolver-is-no-address",
            Self::ReportsNotDeduplicated => "reports-not-deduplicated",
            Self::ReportsNeverBackOff => "reports-never-back-off",
            Self::ReportsBiasTheBrake => "reports-bias-the-brake",
            Self::AnyPassEndsTheHold => "any-pass-ends-the-hold",
            Self::LossEndsTheHold => "loss-ends-the-hold",
            Self::LocalDownWithoutWitness => "local-down-without-witness",
            Self::LocalProbesNeverBackOff => "local-probes-never-back-off",
            Self::LocalDownNeverEnds => "local-down-never-ends",
            Self::ErrorsDelayLocalProbes => "errors-delay-local-probes",
        }
    }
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

//! Ranks the servers of one pool, for the client and for the modules of nginx, Envoy and Varnish.
//!
//! [`Ranking::rank`] applies the rules in their order: the stale policy, panic mode, the missing health path,
//! avoidance and the last resort.

use super::avoidance::Avoidance;
use super::last_resort::is_last_resort;
use super::missing_path::{PathKey, PathMemory, PathResult};
use super::rule::{self, OriginClass, PoolRule, StalePolicy, Usage};
use super::server::ServerMatch;
use crate::storage::view::Freshness;

/// A pool's preference for a server, best first. A try goes to an untried server with the best rank.
///
/// The numeric values are part of the C API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
#[repr(u8)]
pub enum Rank {
    /// A primary server that is healthy, or that the pool cannot spare.
    Preferred,
    /// A primary server that is avoided or degraded, or Down in a stale table.
    TryLast,
    /// A backup that would otherwise be preferred.
    Backup,
    /// A backup that would otherwise be tried last.
    BackupTryLast,
    /// A server that is Down because it refuses connections, and that may have restarted since. It is
    /// tried only after all better ones, and only if the last try got no response.
    LastResort,
    /// A server that is Down, drained or disabled.
    #[default]
    Unused,
}

impl Rank {
    pub(crate) const ALL: [Self; 6] = [
        Self::Preferred,
        Self::TryLast,
        Self::Backup,
        Self::BackupTryLast,
        Self::LastResort,
        Self::Unused,
    ];
}

/// The proxy's own view of a server. In every state but the first, the pool counts the server's weight as lost.
///
/// The numeric values are part of the C API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum MemberState {
    /// The proxy can use the server.
    #[default]
    InService,
    /// The proxy skips the server for a while, because its tries have failed.
    Failing,
    /// The proxy does not use the server, but its verdict still counts for panic mode.
    Withheld,
    /// The server does not count for panic mode, and its rank depends only on its own verdict.
    OutOfService,
}

/// One server of a pool. It has the layout of `watchfire_member`, and all zeros are a valid value.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Member {
    /// Identifies the server in [`Ranking::paths`].
    pub path_key: PathKey,
    /// The server's share of the requests.
    pub weight: u32,
    /// The proxy's view of the server.
    pub state: MemberState,
    /// Whether the server is used only if no primary one is left.
    pub is_backup: bool,
    /// Whether the fields below hold the server's current entry, which saves its lookup. A ranking sets it.
    pub is_looked_up: bool,
    /// The result of the last ranking.
    pub rank: Rank,
    /// Whether the server has the rank [`Rank::LastResort`] unless the pool uses it.
    pub is_last_resort: bool,
    is_matched: bool,
    is_avoided: bool,
    class: OriginClass,
    path: PathResult,
}

impl Member {
    /// Creates the member for a server that the proxy can use, unless its `weight` is 0.
    pub(crate) fn new(path_key: PathKey, weight: u32, is_backup: bool) -> Self {
        Self {
            path_key,
            weight,
            state: match weight {
                0 => MemberState::OutOfService,
                _ => MemberState::InService,
            },
            is_backup,
            ..Self::default()
        }
    }

    fn set_entry(
        &mut self,
        found: Option<&ServerMatch>,
        policy: StalePolicy,
        has_panic_mode: bool,
    ) {
        self.is_looked_up = true;
        self.is_matched = found.is_some();
        self.is_avoided = found.is_some_and(|found| found.is_avoided);
        self.is_last_resort = found.is_some_and(|found| is_last_resort(found, has_panic_mode));
        self.class = OriginClass::from_lookup(found.map(|found| &found.lookup), policy);
        self.path = PathResult::of(found);
    }

    /// Returns whether the server is one of the pool's backups, or of its primary servers.
    fn is_in_group(&self, is_backup: bool) -> bool {
        self.is_backup == is_backup && self.state != MemberState::OutOfService
    }

    /// Returns the weight that the server contributes to that group.
    fn weight_in_group(&self, is_backup: bool) -> u32 {
        match self.state {
            MemberState::InService if self.is_backup == is_backup => self.weight,
            _ => 0,
        }
    }

    /// Sets the rank from the `usage` that the pool's rules have given the server.
    fn set_rank(&mut self, usage: Usage) {
        let usage = match self.state {
            MemberState::InService | MemberState::Failing => usage,
            MemberState::Withheld => Usage::DoNotUse,
            MemberState::OutOfService => self.class.usage(),
        };
        self.rank = match (usage, self.is_backup) {
            (Usage::Use, false) => Rank::Preferred,
            (Usage::TryLast, false) => Rank::TryLast,
            (Usage::Use, true) => Rank::Backup,
            (Usage::TryLast, true) => Rank::BackupTryLast,
            (Usage::DoNotUse, _) if self.is_last_resort => Rank::LastResort,
            (Usage::DoNotUse, _) => Rank::Unused,
        };
    }
}

/// The settings and the state with which a pool is ranked.
#[derive(Debug)]
pub struct Ranking<'a> {
    /// The panic thresholds and the stale policy.
    pub rule: PoolRule,
    /// The memory for the missing health path, or `None` to skip that rule.
    pub paths: Option<PathMemory<'a>>,
    /// The state of early avoidance, or `None` to skip that rule.
    pub avoidance: Option<&'a mut Avoidance>,
    /// Whether a try has failed since the pool began to [await a failure](Evaluation::awaits_failure).
    pub has_failed_try: bool,
    /// Whether the proxy has a panic mode of its own, which allows a last resort like that of `rule`.
    pub has_own_panic_mode: bool,
}

/// The results of a ranking, other than the ranks. It has the layout of `watchfire_evaluation`.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Evaluation {
    /// The number of servers that match an origin.
    pub matched: usize,
    /// Whether the pool is in panic mode.
    pub is_in_panic: bool,
    /// Whether the ranks depend on the time, so that the ranking must be repeated once a second.
    pub has_avoided: bool,
    /// Whether they depend on the statuses of the responses.
    pub needs_statuses: bool,
    /// Whether they depend on a failed try, because the table is stale.
    pub awaits_failure: bool,
}

impl Ranking<'_> {
    /// Sets the rank of each of `members`. `freshness` is that of the table, if there is one, and
    /// `find_origin` matches the server with an index in it. `usages` is a reusable buffer.
    pub fn rank(
        self,
        members: &mut [Member],
        freshness: Option<Freshness>,
        now_ns: u64,
        usages: &mut Vec<Usage>,
        find_origin: impl Fn(usize) -> Option<ServerMatch>,
    ) -> Evaluation {
        let mut result = Evaluation {
            awaits_failure: self.rule.when_stale.awaits_failure(freshness),
            ..Evaluation::default()
        };
        let policy = if result.awaits_failure && self.has_failed_try {
            StalePolicy::Open
        } else {
            self.rule.when_stale
        };
        let has_panic_mode = self.has_own_panic_mode || self.rule.has_panic_mode();
        let mut lost_weight = 0;
        for (index, member) in members.iter_mut().enumerate() {
            if !member.is_looked_up {
                member.set_entry(find_origin(index).as_ref(), policy, has_panic_mode);
            }
            result.matched += usize::from(member.is_matched);
            if member.state != MemberState::InService && !member.is_backup {
                lost_weight += u64::from(member.weight);
            }
        }

        usages.resize(members.len(), Usage::Use);
        let classify = |index: usize| match members[index].state {
            MemberState::OutOfService => OriginClass::Excluded,
            _ => members[index].class,
        };
        result.is_in_panic = rule::apply_thresholds(&self.rule, classify, usages);

        if let Some(paths) = self.paths {
            // The primary servers and the backups are spared separately.
            for (is_backup, lost_weight) in [(false, lost_weight), (true, 0)] {
                result.needs_statuses |= paths.apply(usages, lost_weight, |index| {
                    let member = &members[index];
                    let path = if member.is_in_group(is_backup) {
                        member.path
                    } else {
                        PathResult::Other
                    };
                    (member.path_key, member.weight_in_group(is_backup), path)
                });
            }
        }

        if let Some(avoidance) = self.avoidance
            && !result.is_in_panic
            && members.iter().any(|member| member.is_in_group(false))
        {
            let weight = |index: usize| members[index].weight_in_group(false);
            let is_avoided = |index: usize| members[index].is_avoided;
            result.has_avoided =
                avoidance.apply(&self.rule, lost_weight, usages, now_ns, weight, is_avoided);
        }

        for (member, usage) in members.iter_mut().zip(usages) {
            member.set_rank(*usage);
        }
        result
    }
}

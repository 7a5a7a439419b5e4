//! One server of a pool, with the inputs and the result of its [ranking](super::ranking).

use super::last_resort::is_last_resort;
use super::missing_path::{PathKey, PathResult};
use super::rule::{OriginClass, StalePolicy, Usage};
use super::server::ServerMatch;
use super::strain::{ReturningDowns, TryState, is_unavailable};
use crate::storage::entry::{Flags, TableVerdict};

/// A pool's preference for a server, best first. A try goes to an untried server with the best rank.
///
/// The numeric values are part of the C API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
#[repr(u8)]
pub enum Rank {
    /// A primary server that is healthy, or that the pool cannot spare.
    Preferred,
    /// A primary server that is avoided or degraded, that is Down in a stale table, or that keeps failing
    /// without a current verdict.
    TryLast,
    /// A backup that would otherwise be preferred.
    Backup,
    /// A backup that would otherwise be tried last.
    BackupTryLast,
    /// A server that is Down because it refuses or closes connections, and that may have restarted
    /// since. It is tried only after all better ones, and only if the last try got no response.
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

/// The part of a server's entry that decides how its pool treats the tries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Standing {
    /// The server has no current verdict, so its tries decide.
    #[default]
    Unverified,
    /// It is Down in a stale table, and returns once the usable servers have failed.
    StaleDown,
    /// It is Down, but returns while the others are strained.
    ReturningDown,
    /// It has another current verdict, or an override.
    Settled,
}

impl Standing {
    fn of(found: Option<&ServerMatch>, returning_downs: ReturningDowns) -> Self {
        let Some((found, entry)) = found.and_then(|found| Some((found, found.lookup.entry()?)))
        else {
            return Self::Unverified;
        };
        let is_fresh = found.lookup.freshness().fresh;
        let may_return = match returning_downs {
            ReturningDowns::None => false,
            ReturningDowns::WithDefaultCheck => found.fails_default_check,
            ReturningDowns::All => true,
        };
        match entry.verdict {
            _ if entry.flags.contains(Flags::FORCED) => Self::Settled,
            TableVerdict::Down if !is_fresh => Self::StaleDown,
            TableVerdict::Down if may_return && is_unavailable(&entry) => Self::ReturningDown,
            TableVerdict::Up if !is_fresh || found.is_unverified => Self::Unverified,
            TableVerdict::Unknown => Self::Unverified,
            _ => Self::Settled,
        }
    }
}

/// One server of a pool. It has the layout of `watchfire_member`, and all zeros are a valid value.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Member {
    /// Identifies the server in the memory for the missing health path.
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
    /// The result of its recent tries, if the pool watches them.
    pub try_state: TryState,
    /// Whether those tries have removed it, except for a retest or a return.
    pub is_ejected: bool,
    pub(super) standing: Standing,
    pub(super) is_matched: bool,
    pub(crate) is_avoided: bool,
    pub(super) class: OriginClass,
    pub(super) path: PathResult,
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

    /// Creates a member that represents a healthy majority of the primary servers.
    pub(crate) fn healthy_majority() -> Self {
        Self {
            weight: u32::MAX,
            is_looked_up: true,
            standing: Standing::Settled,
            ..Self::default()
        }
    }

    /// Returns whether the server is preferred for its own state, and not because its pool needs it.
    pub(crate) fn is_healthy_primary(&self) -> bool {
        let is_healthy = self.class == OriginClass::Good && !self.try_state.has_failed();
        is_healthy && !self.is_avoided && self.rank == Rank::Preferred && self.is_in_service()
    }

    pub(super) fn set_entry(
        &mut self,
        found: Option<&ServerMatch>,
        policy: StalePolicy,
        has_panic_mode: bool,
        returning_downs: ReturningDowns,
    ) {
        self.is_looked_up = true;
        self.is_matched = found.is_some();
        self.is_avoided = found.is_some_and(|found| found.is_avoided);
        self.is_last_resort = found.is_some_and(|found| is_last_resort(found, has_panic_mode));
        self.standing = Standing::of(found, returning_downs);
        self.class = OriginClass::from_lookup(found.map(|found| &found.lookup), policy);
        self.path = PathResult::of(found);
    }

    /// Returns whether the server is one of the pool's backups, or of its primary servers.
    pub(super) fn is_in_group(&self, is_backup: bool) -> bool {
        self.is_backup == is_backup && self.state != MemberState::OutOfService
    }

    /// Returns the weight that the server contributes to that group.
    pub(super) fn weight_in_group(&self, is_backup: bool) -> u32 {
        match self.state {
            MemberState::InService if self.is_backup == is_backup => self.weight,
            _ => 0,
        }
    }

    /// Returns whether the proxy can send requests to the server, unless the pool removes it.
    pub(super) fn is_in_service(&self) -> bool {
        self.state == MemberState::InService && self.weight > 0
    }

    /// Returns whether the pool has removed the server, and takes it back if the others need that.
    pub(super) fn may_return(&self, has_panic_mode: bool) -> bool {
        let is_removed = match self.rank {
            Rank::Preferred | Rank::Backup => false,
            _ if self.is_ejected => true,
            Rank::TryLast | Rank::BackupTryLast => {
                has_panic_mode && self.standing != Standing::StaleDown
            }
            Rank::LastResort | Rank::Unused => {
                has_panic_mode && self.standing == Standing::ReturningDown
            }
        };
        is_removed && self.is_in_service()
    }

    /// Returns whether no current verdict or override applies to the server.
    pub(super) const fn lacks_verdict(&self) -> bool {
        matches!(self.standing, Standing::Unverified | Standing::StaleDown)
    }

    /// Sets the rank from the `usage` that the pool's rules have given the server.
    pub(super) fn set_rank(&mut self, usage: Usage) {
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

//! Ranks the servers of one pool, for the client and for the modules of nginx, Envoy and Varnish.
//!
//! [`Ranking::rank`] applies the rules in their order: the stale policy, panic mode, the missing health path,
//! the pool's own tries, avoidance, the last resort and the return of removed servers.

use super::avoidance;
use super::member::Standing;
pub use super::member::{Member, MemberState, Rank};
use super::missing_path::{PathMemory, PathResult};
use super::rule::{self, OriginClass, PoolRule, StalePolicy, Usage};
use super::server::ServerMatch;
use super::strain::{Removals, ReturnReason, ReturningDowns, TryState};
use crate::storage::view::Freshness;

/// The settings and the state with which a pool is ranked.
#[derive(Debug)]
pub struct Ranking<'a> {
    /// The panic thresholds and the stale policy.
    pub rule: PoolRule,
    /// The memory for the missing health path, or `None` to skip that rule.
    pub paths: Option<PathMemory<'a>>,
    /// The state of the return of removed servers, or `None` to skip that rule.
    pub removals: Option<&'a mut Removals>,
    /// The servers that this rule returns although they are Down.
    pub returning_downs: ReturningDowns,
    /// Whether the pool applies early avoidance.
    pub avoids: bool,
    /// Whether the pool judges servers without a current verdict by their tries, because the proxy does not.
    pub ejects: bool,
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
    /// The number of removed servers that have returned.
    pub returned: usize,
    /// The reason for that.
    pub return_reason: ReturnReason,
    /// Whether the pool is in panic mode.
    pub is_in_panic: bool,
    /// Whether the ranks depend on the time, so that the ranking must be repeated once a second.
    pub is_temporary: bool,
    /// Whether they depend on the [`TryState`] of the servers.
    pub watches_tries: bool,
    /// Whether they depend on the statuses of the responses.
    pub needs_statuses: bool,
    /// Whether they depend on a failed try, because the table is stale.
    pub awaits_failure: bool,
}

impl Ranking<'_> {
    /// Sets the rank of each of `members`. `freshness` is that of the table, if there is one. `find_origin`
    /// matches the server with an index in it, and `find_try_state` returns the result of that server's recent
    /// tries. `usages` is a reusable buffer.
    pub fn rank(
        mut self,
        members: &mut [Member],
        freshness: Option<Freshness>,
        now_ns: u64,
        usages: &mut Vec<Usage>,
        find_origin: impl Fn(usize) -> Option<ServerMatch>,
        find_try_state: impl Fn(usize) -> TryState,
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
                let found = find_origin(index);
                member.set_entry(found.as_ref(), policy, has_panic_mode, self.returning_downs);
            }
            (member.try_state, member.is_ejected) = (TryState::Normal, false);
            result.matched += usize::from(member.is_matched);
            if member.state != MemberState::InService && !member.is_backup {
                lost_weight += u64::from(member.weight);
            }
        }

        // Reading the states of every pool would make the memory of idle ones resident.
        let watch_tries = |members: &mut [Member], result: &mut Evaluation| {
            if !std::mem::replace(&mut result.watches_tries, true) {
                for (index, member) in members.iter_mut().enumerate() {
                    member.try_state = find_try_state(index);
                    result.is_temporary |=
                        member.try_state.is_unusual() || member.state == MemberState::Failing;
                }
            }
        };
        let ejects = self.ejects
            && policy != StalePolicy::Static
            && members.iter().any(Member::lacks_verdict);
        if ejects {
            watch_tries(members, &mut result);
        }

        let uses_stale_downs = ejects && have_usable_servers_failed(members);
        result.is_in_panic = self.apply_thresholds(members, uses_stale_downs, usages);

        // The primary servers and the backups are spared separately.
        for (is_backup, lost_weight) in [(false, lost_weight), (true, 0)] {
            if let Some(paths) = self.paths {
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
            if ejects {
                self.eject_failing(members, usages, is_backup);
            }
        }

        if self.avoids && !result.is_in_panic {
            let weight = |index: usize| members[index].weight_in_group(false);
            let is_avoided = |index: usize| members[index].is_avoided;
            result.is_temporary |=
                avoidance::apply(&self.rule, lost_weight, usages, weight, is_avoided);
        }

        set_ranks(members, usages);
        if let Some(removals) = self.removals.take() {
            let removed = members
                .iter()
                .filter(|member| member.may_return(has_panic_mode));
            let removed = removed.count();
            removals.update(removed, now_ns);
            if removed > 0 {
                watch_tries(members, &mut result);
                (result.returned, result.return_reason) =
                    return_servers(members, has_panic_mode, |state| {
                        removals.is_strained(state, now_ns)
                    });
            }
        }
        for member in members {
            if member.is_ejected && member.try_state == TryState::DueForRetest {
                member.set_rank(Usage::Use);
            }
        }
        result
    }

    /// Fills `usages` from the verdicts, and returns whether the pool is in panic mode.
    fn apply_thresholds(
        &self,
        members: &[Member],
        uses_stale_downs: bool,
        usages: &mut Vec<Usage>,
    ) -> bool {
        usages.resize(members.len(), Usage::Use);
        let classify = |index: usize| match &members[index] {
            member if member.state == MemberState::OutOfService => OriginClass::Excluded,
            member if member.standing == Standing::StaleDown && uses_stale_downs => {
                OriginClass::Good
            }
            member => member.class,
        };
        rule::apply_thresholds(&self.rule, classify, usages)
    }

    /// Demotes the servers of one group that keep failing without a current verdict, if half of the weight
    /// that the verdicts leave stays in use.
    fn eject_failing(&self, members: &mut [Member], usages: &mut [Usage], is_backup: bool) {
        set_ranks(members, usages);
        let is_used = |member: &Member| matches!(member.rank, Rank::Preferred | Rank::Backup);
        let weight = |index: usize| match &members[index] {
            member if is_used(member) => member.weight_in_group(is_backup),
            _ => 0,
        };
        let keeps_failing =
            |index: usize| members[index].lacks_verdict() && members[index].try_state.has_failed();
        avoidance::apply(&self.rule, 0, usages, weight, keeps_failing);
        for (member, usage) in members.iter_mut().zip(usages) {
            member.is_ejected |=
                is_used(member) && member.is_in_service() && *usage == Usage::TryLast;
        }
    }
}

fn set_ranks(members: &mut [Member], usages: &[Usage]) {
    for (member, usage) in members.iter_mut().zip(usages) {
        member.set_rank(*usage);
    }
}

/// Returns whether the pool has usable primary servers, and each of them is strained or has failed.
fn have_usable_servers_failed(members: &[Member]) -> bool {
    let is_usable = |member: &&Member| {
        member.weight_in_group(false) > 0
            && member.standing != Standing::StaleDown
            && member.class.usage() != Usage::DoNotUse
    };
    let mut usable = members.iter().filter(is_usable).peekable();
    usable.peek().is_some() && usable.all(|member| member.try_state != TryState::Normal)
}

/// Takes the removed servers back if the remaining ones cannot serve. Returns their number, and the reason.
fn return_servers(
    members: &mut [Member],
    has_panic_mode: bool,
    is_strained: impl Fn(TryState) -> bool,
) -> (usize, ReturnReason) {
    let usable = || {
        let members = members.iter();
        members.filter(|member| member.is_in_service() && member.rank < Rank::LastResort)
    };
    let best = usable().map(|member| member.rank).min();
    let remaining = || usable().filter(|member| Some(member.rank) == best);
    let is_any_strained = remaining().any(|member| is_strained(member.try_state));
    let are_all_failing = remaining().all(|member| member.try_state == TryState::Failing);
    let is_needed = |member: &Member| match best {
        // A request reaches a last resort by itself, and only if it needs one.
        None => !member.is_last_resort,
        Some(Rank::Preferred | Rank::TryLast) => is_any_strained && !member.is_backup,
        Some(_) if member.is_backup => is_any_strained,
        // A primary server takes all requests from the backups, so it must be the better choice.
        Some(_) => are_all_failing && member.try_state != TryState::Failing,
    };
    let mut returned = 0;
    for member in members {
        if member.may_return(has_panic_mode) && is_needed(member) {
            member.set_rank(Usage::Use);
            returned += 1;
        }
    }
    match best {
        Some(_) => (returned, ReturnReason::Strained),
        None => (returned, ReturnReason::Unavailable),
    }
}

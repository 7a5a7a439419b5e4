//! Ranks the servers of one pool, from the table and from their tries.

use std::time::Duration;

use super::ClientState;
use super::health::Health;
use super::options::Rules;
use super::rotation::Servers;
use super::server::Member;
use super::slow_start;
use super::surplus::Surplus;
use crate::routing::missing_path::PathKey;
use crate::routing::ranking::{self, Evaluation, Ranking};
use crate::{PoolRule, Rank, Removals, ServerMatch, TableVerdict, TryState, Usage};

/// The buffers for an evaluation, which must not allocate because a request can cause it.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    ranked: Vec<ranking::Member>,
    usages: Vec<Usage>,
}

impl Buffers {
    pub(super) fn reserve(&mut self, servers: usize) {
        self.ranked.clear();
        self.ranked.reserve(servers);
        self.usages.clear();
        self.usages.reserve(servers);
    }
}

/// A pool at one time.
pub(super) struct Evaluator<'a> {
    pub(super) client: &'a ClientState,
    pub(super) name: &'a str,
    pub(super) rules: &'a Rules,
    pub(super) servers: &'a Servers,
    pub(super) now_ns: u64,
}

impl Evaluator<'_> {
    /// Ranks all servers. Also returns the state that the verdicts give the pool, and its surplus.
    pub(super) fn rank_all(
        &self,
        removals: &mut Removals,
        Buffers { ranked, usages }: &mut Buffers,
    ) -> (Evaluation, Health, Option<Surplus>) {
        let members = &self.servers.members;
        ranked.clear();
        ranked.extend(members.iter().map(|member| self.describe(member)));
        let mut result = self.rank(members, ranked, self.rules.pool, Some(removals), usages);
        for (member, ranked) in members.iter().zip(&*ranked) {
            self.update_ramp(member, ranked, self.rules.slow_start);
        }
        if members.iter().any(|it| it.ramp.skipped_percent() > 0) {
            (result.is_temporary, result.watches_tries) = (true, true);
            self.end_harmful_slow_starts(ranked);
        }
        for (member, ranked) in members.iter().zip(&*ranked) {
            member.set_results(ranked.rank, ranked.try_state);
        }
        self.servers.update_schedule();

        let usable = members.iter().zip(&*ranked);
        let usable = usable.filter(|(_, ranked)| ranked.rank < Rank::LastResort);
        let health = usable.map(|(member, ranked)| match ranked.is_avoided {
            _ if (result.is_in_panic || result.returned > 0) && self.is_down(member) => {
                Health::Down
            }
            true if self.rules.avoids => Health::Suspect,
            _ => Health::Healthy,
        });
        let surplus = Surplus::of(ranked, &self.rules.pool).filter(|_| result.returned == 0);
        (result, health.min().unwrap_or(Health::Down), surplus)
    }

    /// Ranks only the server at `index`, and returns what is left of `surplus`. Returns `None` instead if all
    /// servers must be ranked.
    pub(super) fn rank_one(
        &self,
        index: usize,
        surplus: Surplus,
        buffers: &mut Buffers,
    ) -> Option<Surplus> {
        let member = (self.servers.members.get(index)).filter(|it| !it.server.is_backup)?;
        let rule = PoolRule {
            at_least: self.rules.pool.has_panic_mode().into(),
            share_percent: 0,
            ..self.rules.pool
        };
        let mut ranked = [self.describe(member), ranking::Member::healthy_majority()];
        let members = std::slice::from_ref(member);
        self.rank(members, &mut ranked, rule, None, &mut buffers.usages);
        let surplus = surplus.after(member.server.weight, member.rank(), ranked[0].rank)?;
        self.update_ramp(member, &ranked[0], self.rules.slow_start);
        self.servers.change_rank(index, ranked[0].rank);
        Some(surplus)
    }

    fn describe(&self, member: &Member) -> ranking::Member {
        let is_up = || {
            let entry = self.find_origin(member).and_then(|it| it.lookup.entry());
            entry.is_some_and(|entry| entry.verdict == TableVerdict::Up)
        };
        let weight = member.server.weight * u32::from(!self.rules.requires_up || is_up());
        let path_key = PathKey::from_hash(member.key);
        ranking::Member::new(path_key, weight, member.server.is_backup)
    }

    /// Sets the ranks of `ranked`, whose first elements describe `members`.
    fn rank(
        &self,
        members: &[Member],
        ranked: &mut [ranking::Member],
        rule: PoolRule,
        removals: Option<&mut Removals>,
        usages: &mut Vec<Usage>,
    ) -> Evaluation {
        let ranking = Ranking {
            rule,
            paths: Some(self.client.shared.paths()),
            removals,
            returning_downs: self.rules.returning_downs,
            avoids: self.rules.avoids,
            ejects: true,
            has_failed_try: false,
            has_own_panic_mode: false,
        };
        let table = self.client.table.opened();
        let result = ranking.rank(
            ranked,
            table.map(|table| table.freshness(self.now_ns)),
            self.now_ns,
            usages,
            |index| self.find_origin(members.get(index)?),
            |index| {
                members
                    .get(index)
                    .map_or_default(|it| self.find_try_state(it))
            },
        );
        for disabled in ranked.iter_mut().filter(|it| it.weight == 0) {
            disabled.rank = Rank::Unused;
        }
        result
    }

    fn update_ramp(&self, member: &Member, ranked: &ranking::Member, duration: Duration) {
        // An ejected server is preferred only for a retest, which must not be skipped.
        let rank = if ranked.is_ejected {
            Rank::TryLast
        } else {
            ranked.rank
        };
        member.ramp.update(rank, duration, self.now_ns);
    }

    /// Ends every slow start if the other servers cannot take more requests.
    fn end_harmful_slow_starts(&self, ranked: &mut [ranking::Member]) {
        let members = self.servers.members.iter();
        for (member, ranked) in members.clone().zip(&mut *ranked) {
            ranked.try_state = self.find_try_state(member);
        }
        if !slow_start::can_skip(members.clone().map(|it| &it.ramp).zip(&*ranked)) {
            for (member, ranked) in members.zip(ranked) {
                self.update_ramp(member, ranked, Duration::ZERO);
            }
        }
    }

    fn find_origin(&self, member: &Member) -> Option<ServerMatch> {
        member.find_origin(self.name, self.client.table.opened(), self.now_ns)
    }

    fn find_try_state(&self, member: &Member) -> TryState {
        let outcomes = self.client.shared.outcomes();
        outcomes.find(member.key).try_state(self.now_ns)
    }

    fn is_down(&self, member: &Member) -> bool {
        let found = self.find_origin(member);
        let found = found.filter(|it| it.lookup.freshness().fresh && !it.is_unverified);
        let entry = found.and_then(|found| found.lookup.entry());
        entry.is_some_and(|entry| entry.verdict == TableVerdict::Down)
    }
}

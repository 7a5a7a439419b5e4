//! Derives the inputs of the placement rules for one check: its candidates, this node's position
//! among them, and the timing of a takeover.

use core::time::Duration;

use watchfire_wire::message::replica::Hold;
use watchfire_wire::{NodeId, Time};

use super::assignments::{Assignments, Beginning};
use super::hrw;
use super::roster::Roster;
use super::rules::{Evidence, Facts};
use super::slot_summary::Standing;
use crate::limits::RANKS_WITHOUT_EVIDENCE;
use crate::mutations::Mutation;
use crate::ownership::checks::{Basis, Check, CheckIx, Checks};
use crate::ownership::config::OwnershipConfig;
use crate::ownership::context::Ctx;
use crate::replica::AuthoredSlot;

/// A read-only view of all that this node knows about one check at one instant.
#[derive(Clone, Copy)]
pub(crate) struct Case<'a> {
    now: Time,
    late: bool,
    /// The highest sequence number of this node's log that has been sent to a peer.
    fetched: u64,
    config: &'a OwnershipConfig,
    roster: &'a Roster,
    checks: &'a Checks,
    check: &'a Check,
    standing: &'a Standing,
}

impl<'a> Case<'a> {
    pub(crate) fn new(
        ctx: &Ctx<'a>,
        roster: &'a Roster,
        checks: &'a Checks,
        ix: CheckIx,
        standing: &'a Standing,
    ) -> Self {
        Self {
            now: ctx.now,
            late: ctx.load.late,
            fetched: ctx.store.own_seq_sent(),
            config: ctx.config,
            roster,
            checks,
            check: &checks[ix],
            standing,
        }
    }

    /// Returns the inputs of the placement rules. `ready` is whether this node may start probing.
    pub(crate) fn facts(&self, ready: bool, assignments: &Assignments) -> Facts {
        let &Self { now, check, .. } = self;
        let me = self.roster.me();
        let eligible = self.roster.ranks().is_eligible(me);
        let (place, place_at) = if eligible {
            self.place()
        } else {
            (RANKS_WITHOUT_EVIDENCE, Time::NEVER)
        };
        let evidence = self.evidence();
        let suspected = matches!(
            evidence,
            Evidence::Other {
                suspected: Some(_),
                ..
            }
        );
        let cut_off = self.roster.is_cut_off(self.late);
        let (afforded_at, start_afforded_at) = if cut_off {
            (now, now)
        } else {
            assignments.afforded_at(now, suspected)
        };
        let told = self.standing.winner.map(|authored| authored.slot.seq);
        Facts {
            now,
            ready: ready && check.meta.able,
            eligible,
            healthy: (self.roster.members().get(me)).is_some_and(|view| view.healthy),
            late: self.late,
            place,
            place_at,
            given_up: check.rare().backoff.lasts(now),
            evidence,
            told: told.is_some_and(|seq| seq <= self.fetched),
            cut_off,
            follows: ((suspected || cut_off) && eligible).then(|| {
                let unsuspected = |node| !self.roster.members().is_suspect(node);
                self.rank_among(|node| self.could(node) && unsuspected(node))
            }),
            settled_at: self.settled_at(),
            // Rendezvous hashing loads all members alike, so the first rank is as slow as this node.
            lead: self.checks.load.stretch.apply(self.lead()),
            patience: check.meta.timeout + self.config.patience,
            afforded_at,
            start_afforded_at,
            interval: check.meta.interval,
            bugs: self.config.mutations,
        }
    }

    /// Returns whether any other member is a candidate for the check.
    pub(crate) fn has_alternative(&self) -> bool {
        let me = self.roster.me();
        let could = |node| node != me && self.could(node);
        self.roster.ranks().best(self.check.ix, could).is_some()
    }

    /// Returns the number of members that would rank above this node if all were healthy. All
    /// members compute the same order, regardless of health updates that are still in transit.
    pub(crate) fn place_among_all(&self) -> usize {
        let members = self.roster.members();
        let score = |node| {
            let view = members.get(node).filter(|it| it.living && !it.draining)?;
            Some(hrw::score(node, view.capacity, self.check.id))
        };
        let own = score(self.roster.me());
        members
            .ids()
            .filter(|&node| score(node) > own && self.may_hold(node))
            .count()
    }

    /// Returns the timing of the first probe if this node starts probing as `basis`.
    pub(crate) fn beginning(&self, basis: Basis, overlap: bool) -> Beginning {
        match (&self.standing.winner, basis) {
            (_, Basis::Backup | Basis::Shadow) => Beginning::CatchUp,
            (None, Basis::Owner) if self.check.rare().carried.is_some() => Beginning::AtPhase,
            (None, Basis::Owner) => Beginning::Within(self.first_within()),
            (Some(_), Basis::Owner) if overlap && !self.standing.is_weak() => {
                Beginning::BeforePhase
            }
            (Some(_), Basis::Owner) => Beginning::CatchUp,
        }
    }

    /// Returns whether the check's last prober is dead or suspect, so there is no orderly handover.
    pub(crate) fn was_deserted(&self) -> bool {
        let last = self.standing.winner;
        last.is_some_and(|authored| !self.hands_over(&authored))
    }

    /// Returns which member probes the check, according to the winning slot.
    fn evidence(&self) -> Evidence {
        let me = self.roster.me();
        match self.standing.evidence {
            None => Evidence::None,
            Some(owner) if owner == me => Evidence::Mine,
            Some(_) if self.standing.is_weak() => Evidence::Weak,
            Some(owner) => Evidence::Other {
                above: self.roster.ranks().is_above(owner, me, self.check.id),
                suspected: self.roster.members().suspected_since(owner),
            },
        }
    }

    /// Returns the time from which the check is not expected to move again. A higher-ranked member
    /// that has declined the check will take it back, and each move costs the origin a probe.
    fn settled_at(&self) -> Time {
        let (me, ranks) = (self.roster.me(), self.roster.ranks());
        let comes_back = |&node: &NodeId| {
            ranks.is_eligible(node)
                && ranks.is_above(node, me, self.check.id)
                && self.may_hold(node)
        };
        if self.standing.declined.iter().any(comes_back) {
            Time::NEVER
        } else {
            self.roster.settled_at(self.config)
        }
    }

    /// Returns the number of candidates that rank above this node, and when that may change.
    fn place(&self) -> (usize, Time) {
        if self.now < self.roster.back_at() {
            return (RANKS_WITHOUT_EVIDENCE, self.roster.back_at());
        }
        let mut again = Time::NEVER;
        let news_at = self.news_at();
        if news_at > self.now && !self.roster.holdings().are_all_sets_identical() {
            again = news_at;
        }
        if self.could(self.roster.me()) {
            return (self.rank_among(|node| self.could(node)), again);
        }
        if let Some(until) = self.check.rare().backoff.until {
            again = again.min(until);
        }
        // If all members have declined the check, ignore that, so that the first rank continues.
        let ranks = self.roster.ranks();
        if ranks.best(self.check.ix, |node| self.could(node)).is_some() {
            return (RANKS_WITHOUT_EVIDENCE, again);
        }
        (self.rank_among(|node| self.may_hold(node)), again)
    }

    /// Counts the members above this node that satisfy `counts`, up to `RANKS_WITHOUT_EVIDENCE`.
    fn rank_among(&self, counts: impl Fn(NodeId) -> bool) -> usize {
        let (ix, me) = (self.check.ix, self.roster.me());
        let ranks = self.roster.ranks();
        ranks.place(ix, me, RANKS_WITHOUT_EVIDENCE, counts)
    }

    /// Returns whether `node` may have the check configured and has not declined it.
    fn could(&self, node: NodeId) -> bool {
        if node == self.roster.me() {
            return self.check.is_probed() || !self.check.rare().backoff.lasts(self.now);
        }
        !self.standing.declined.contains(&node) && self.may_hold(node)
    }

    /// Returns whether `node` may have the check configured. A reload reaches all members at once,
    /// but their announcements take time, so a recently added check is assumed to be on all
    /// members.
    fn may_hold(&self, node: NodeId) -> bool {
        let holdings = self.roster.holdings();
        if self.config.mutations.on(Mutation::SilenceIsANo) {
            return holdings.is_known_to_have_check(node, self.check.id);
        }
        holdings.are_all_sets_identical()
            || self.now < self.news_at()
            || holdings.may_have_check(node, self.check.id)
    }

    fn news_at(&self) -> Time {
        let learnt_at = self.check.learnt_at;
        self.roster.news_at(self.now, learnt_at, self.config)
    }

    /// Returns the time that the first candidate may take to send its first probe.
    fn lead(&self) -> Duration {
        let meta = &self.check.meta;
        // In an overloaded POP, the first candidate may learn of a new check seconds later than
        // this node, and its slot takes as long to arrive.
        let behind = self.config.strained * u32::from(self.roster.is_strained(self.now));
        match &self.standing.winner {
            None if self.check.rare().carried.is_some() => meta.interval + behind,
            None => self.first_within() + behind,
            Some(authored) if self.goes_on_elsewhere(authored) => self.config.handover_news,
            Some(_) => self.config.spread,
        }
    }

    fn first_within(&self) -> Duration {
        let interval = self.check.meta.interval;
        self.checks.first_within(interval, self.config)
    }

    /// Returns whether `authored` is a release that names a successor whose slot has yet to arrive.
    fn goes_on_elsewhere(&self, authored: &AuthoredSlot) -> bool {
        let successor = authored.slot.value.confirmed_by;
        authored.slot.hold == Hold::Released
            && successor != authored.actor.node
            && successor != self.roster.me()
            && self.roster.ranks().is_eligible(successor)
            && !self.roster.members().is_suspect(successor)
            && !self.standing.declined.contains(&successor)
    }

    /// Returns whether the author of `authored` is a live member that is not suspect.
    fn hands_over(&self, authored: &AuthoredSlot) -> bool {
        let members = self.roster.members();
        members.is_current(authored.actor) && !members.is_suspect(authored.actor.node)
    }
}

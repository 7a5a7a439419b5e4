//! Derives the inputs of the placement rules for one check: its candidates, this node's position
//! among them, and the timing of a takeover.

use core::time::Duration;

use watchfire_wire::message::replica::Hold;
use watchfire_wire::{NodeId, Time, Verdict};

use super::assignments::{Assignments, StartTiming};
use super::hrw;
use super::roster::{LARGE_POP, NEW_ADDRESS_STEP, RELEASED_ADDRESS_STEP, Roster};
use super::rules::{Announced, Evidence, Facts};
use super::slot_view::SlotView;
use crate::limits::RANKS_WITHOUT_EVIDENCE;
use crate::ownership::checks::{Basis, Check, CheckIx, Checks, Presence};
use crate::ownership::config::OwnershipConfig;
use crate::ownership::context::Ctx;
use crate::replica::AuthoredSlot;

/// A read-only view of all that this node knows about one check at one instant.
#[derive(Clone, Copy)]
pub(crate) struct CheckView<'a> {
    now: Time,
    late: bool,
    /// The highest sequence number of this node's log that has been sent to a peer.
    sent_seq: u64,
    config: &'a OwnershipConfig,
    roster: &'a Roster,
    checks: &'a Checks,
    check: &'a Check,
    slots: &'a SlotView,
}

impl<'a> CheckView<'a> {
    pub(crate) fn new(
        ctx: &Ctx<'a>,
        roster: &'a Roster,
        checks: &'a Checks,
        ix: CheckIx,
        slots: &'a SlotView,
    ) -> Self {
        Self {
            now: ctx.now,
            late: ctx.load.late,
            sent_seq: ctx.store.own_seq_sent,
            config: ctx.config,
            roster,
            checks,
            check: &checks[ix],
            slots,
        }
    }

    /// Collects the facts that decide whether this node probes the check. `ready` is whether this
    /// node may start probing.
    pub(crate) fn placement_facts(&self, ready: bool, assignments: &Assignments) -> Facts {
        let &Self { now, check, .. } = self;
        let me = self.roster.me;
        let eligible = self.roster.ranks.is_eligible(me);
        let (position, position_due) = if eligible {
            self.position()
        } else {
            (RANKS_WITHOUT_EVIDENCE, Time::NEVER)
        };
        let evidence = self.probing_evidence();
        let suspected = matches!(
            evidence,
            Evidence::Other {
                suspected: Some(_),
                ..
            }
        );
        let cut_off = self.roster.is_cut_off(self.late);
        let (allowed_at, start_allowed_at) = if cut_off {
            (now, now)
        } else {
            assignments.budgets.next_affordable_times(now, suspected)
        };
        let is_replicated = self.slots.winner.map(|authored| authored.slot.seq);
        Facts {
            now,
            ready: ready && check.meta.able,
            eligible,
            healthy: (self.roster.members.get(me)).is_some_and(|view| view.healthy),
            late: self.late,
            position,
            position_due,
            given_up: check.rare_state().backoff.is_active(now),
            evidence,
            is_replicated: is_replicated.is_some_and(|seq| seq <= self.sent_seq),
            cut_off,
            shadow_rank: ((suspected || cut_off) && eligible).then(|| {
                let unsuspected = |node| !self.roster.members.is_suspect(node);
                self.position_among(|node| self.is_candidate(node) && unsuspected(node))
            }),
            settled_at: self.settled_at(),
            // Rendezvous hashing loads all members alike, so the first rank is as slow as this node.
            first_probe_delay: self.checks.load.stretch.apply(self.first_probe_delay()),
            rank_delay: check.meta.timeout + self.config.backup_wait,
            allowed_at,
            start_allowed_at,
            interval: check.meta.interval,
            mutations: self.config.mutations,
            announced: check.is_announced().then(|| self.announced_facts(evidence)),
        }
    }

    fn announced_facts(&self, evidence: Evidence) -> Announced {
        let Roster {
            holdings,
            ranks,
            members,
            me,
            ..
        } = self.roster;
        let can_own = |node| {
            ranks.is_eligible(node)
                && !members.is_suspect(node)
                && !self.slots.declined.contains(&node)
        };
        if holdings.members_listing(self.check.id).any(can_own) {
            return Announced::ListedElsewhere;
        }
        if self.check.is_probed() || matches!(evidence, Evidence::Other { .. }) {
            return Announced::StartsAfter(Duration::ZERO);
        }
        if self.check.rare_state().backoff.is_active(self.now) {
            // This node takes the check back early only if no other member turns out to have it.
            return Announced::StartsAfter(self.staggered_start(self.roster.last_tier() + 1));
        }
        let above = ranks.count_ranked_above(self.check.ix, *me, usize::MAX, |node| {
            self.is_candidate(node)
        });
        let tier = (above + 1).ilog2();
        let is_handed_over = |last: &AuthoredSlot| {
            let author = members.get(last.actor.node);
            author.is_some_and(|author| author.draining)
                || last.slot.hold == Hold::Declined && last.slot.value.verdict == Verdict::Up
        };
        let is_prompt = !self.roster.is_pop_overloaded(self.now);
        Announced::StartsAfter(match &self.slots.winner {
            _ if tier == 0 => Duration::ZERO,
            _ if self.slots.lone_down.is_some() => NEW_ADDRESS_STEP * tier,
            None if self.check.presence == Presence::Urgent => {
                NEW_ADDRESS_STEP * tier * (1 + u32::from(members.live_count() > LARGE_POP))
            }
            Some(last) if is_prompt && is_handed_over(last) => RELEASED_ADDRESS_STEP * tier,
            _ => self.staggered_start(tier),
        })
    }

    /// Returns the delay of `tier` that leaves each earlier tier the time for a whole probe.
    fn staggered_start(&self, tier: u32) -> Duration {
        self.checks.load.stretch.apply(self.first_probe_delay())
            + (self.check.meta.timeout + self.config.backup_wait) * tier
    }

    /// Returns whether another eligible member could take over the check.
    pub(crate) fn has_other_candidate(&self) -> bool {
        let me = self.roster.me;
        if self.check.is_announced() {
            // Only a live slot shows that another member has the check.
            return self.slots.evidence.is_some_and(|owner| owner != me);
        }
        let is_alternative = |node| node != me && self.is_candidate(node);
        let ranks = &self.roster.ranks;
        ranks
            .highest_ranked(self.check.ix, is_alternative)
            .is_some()
    }

    /// Returns the member that should own the check.
    pub(crate) fn first_candidate(&self) -> Option<NodeId> {
        (self.roster.ranks).highest_ranked(self.check.ix, |node| self.is_candidate(node))
    }

    /// Returns the number of members that would rank above this node if all were healthy. All
    /// members compute the same order, regardless of health updates that are still in transit.
    pub(crate) fn position_if_all_healthy(&self) -> usize {
        let members = &self.roster.members;
        let score = |node| {
            let view = members.get(node).filter(|it| it.living && !it.draining)?;
            Some(hrw::score(node, view.capacity, self.check.id))
        };
        let own = score(self.roster.me);
        members
            .ids()
            .filter(|&node| score(node) > own && self.may_have_check(node))
            .count()
    }

    /// Returns the timing of the first probe if this node starts probing in the role `basis`.
    pub(crate) fn first_probe_timing(&self, basis: Basis, overlap: bool) -> StartTiming {
        let interval = self.check.meta.interval;
        match (&self.slots.winner, basis) {
            (_, Basis::Backup | Basis::Shadow) => StartTiming::CatchUp,
            _ if self.slots.lone_down.is_some() => StartTiming::CatchUp,
            (None, Basis::Owner) if self.check.presence == Presence::Urgent => {
                StartTiming::Within(Duration::ZERO)
            }
            (None, Basis::Owner) if self.check.rare_state().carried.is_some() => {
                StartTiming::AtPhase
            }
            (None, Basis::Owner) => {
                StartTiming::Within(self.checks.spread_window(interval, self.config))
            }
            (Some(_), Basis::Owner) if overlap && !self.slots.is_weak() => StartTiming::BeforePhase,
            (Some(_), Basis::Owner) => StartTiming::CatchUp,
        }
    }

    /// Returns whether the check's last prober is dead or suspect, so there is no orderly handover.
    pub(crate) fn was_abandoned(&self) -> bool {
        let last = self.slots.winner;
        last.is_some_and(|authored| !self.is_author_alive(&authored))
    }

    /// Returns which member probes the check, according to its replicated verdict record.
    fn probing_evidence(&self) -> Evidence {
        let me = self.roster.me;
        match self.slots.evidence {
            None => Evidence::None,
            Some(owner) if owner == me || self.contradicts_lone_down() => Evidence::Mine,
            Some(_) if self.slots.is_weak() => Evidence::Weak,
            Some(owner) => Evidence::Other {
                above: self.roster.ranks.outranks(owner, me, self.check.id),
                suspected: self.roster.members.suspected_since(owner),
            },
        }
    }

    /// Returns whether this node measures Up, while the winning slot is a Down without a second
    /// opinion. After a reunion, stopping would put that Down into this side's tables.
    fn contradicts_lone_down(&self) -> bool {
        let measured = self.check.measured();
        let winner = self.slots.winner.map(|authored| authored.slot.value);
        measured.is_some_and(|last| last.verdict == Verdict::Up && last.contrary == 0)
            && winner.is_some_and(|value| value.verdict == Verdict::Down && value.agreed == 0)
    }

    /// Returns the time from which the check's owner is not expected to change again. Returns
    /// `Time::NEVER` if a higher-ranked member has declined the check, because that member will
    /// take it back and each handover costs the origin a probe.
    fn settled_at(&self) -> Time {
        let (me, ranks) = (self.roster.me, &self.roster.ranks);
        let comes_back = |&node: &NodeId| {
            ranks.is_eligible(node)
                && ranks.outranks(node, me, self.check.id)
                && self.may_have_check(node)
        };
        if self.slots.declined.iter().any(comes_back) {
            Time::NEVER
        } else {
            self.roster.settled_at(self.config)
        }
    }

    /// Returns the number of higher-ranked members that could own the check, and the time at which
    /// that number may change.
    fn position(&self) -> (usize, Time) {
        if self.now < self.roster.resume_at {
            return (RANKS_WITHOUT_EVIDENCE, self.roster.resume_at);
        }
        let mut again = Time::NEVER;
        let update_due_at = self.grace_deadline();
        if update_due_at > self.now && !self.roster.holdings.are_all_sets_identical() {
            again = update_due_at;
        }
        if self.is_candidate(self.roster.me) {
            return (self.position_among(|node| self.is_candidate(node)), again);
        }
        if let Some(until) = self.check.rare_state().backoff.until {
            again = again.min(until);
        }
        // If all members have declined the check, ignore that, so that the first rank continues.
        let ranks = &self.roster.ranks;
        let is_candidate = |node| self.is_candidate(node);
        if ranks.highest_ranked(self.check.ix, is_candidate).is_some() {
            return (RANKS_WITHOUT_EVIDENCE, again);
        }
        (self.position_among(|node| self.may_have_check(node)), again)
    }

    /// Counts the members above this node that satisfy `counts`, up to `RANKS_WITHOUT_EVIDENCE`.
    fn position_among(&self, counts: impl Fn(NodeId) -> bool) -> usize {
        let (ix, me) = (self.check.ix, self.roster.me);
        let ranks = &self.roster.ranks;
        ranks.count_ranked_above(ix, me, RANKS_WITHOUT_EVIDENCE, counts)
    }

    /// Returns whether `node` may have the check configured and has not declined it.
    fn is_candidate(&self, node: NodeId) -> bool {
        if node == self.roster.me {
            return self.check.is_probed() || !self.check.rare_state().backoff.is_active(self.now);
        }
        !self.slots.declined.contains(&node) && self.may_have_check(node)
    }

    fn may_have_check(&self, node: NodeId) -> bool {
        self.roster
            .may_hold(node, self.check, self.now, self.config)
    }

    fn grace_deadline(&self) -> Time {
        let added_at = self.check.added_at;
        self.roster.grace_deadline(self.now, added_at, self.config)
    }

    /// Returns the time that the highest-ranked member may need to send its first probe of the
    /// check.
    fn first_probe_delay(&self) -> Duration {
        let meta = &self.check.meta;
        // In an overloaded POP, the first candidate may learn of a new check seconds later than
        // this node, and its slot takes as long to arrive.
        let behind = self.config.overload_hold * u32::from(self.roster.is_pop_overloaded(self.now));
        match &self.slots.winner {
            None if self.check.rare_state().carried.is_some() => meta.interval + behind,
            None => self.checks.spread_window(meta.interval, self.config) + behind,
            Some(authored) if self.awaits_successor(authored) => self.config.successor_timeout,
            Some(_) => self.config.spread,
        }
    }

    /// Returns whether the record `authored` hands the check to a successor whose own record has
    /// not arrived yet.
    fn awaits_successor(&self, authored: &AuthoredSlot) -> bool {
        let successor = authored.slot.value.confirmed_by;
        authored.slot.hold == Hold::Released
            && successor != authored.actor.node
            && successor != self.roster.me
            && self.roster.ranks.is_eligible(successor)
            && !self.roster.members.is_suspect(successor)
            && !self.slots.declined.contains(&successor)
    }

    /// Returns whether the author of `authored` is a live member that is not suspect.
    fn is_author_alive(&self, authored: &AuthoredSlot) -> bool {
        let members = &self.roster.members;
        members.is_live_instance(authored.actor) && !members.is_suspect(authored.actor.node)
    }
}

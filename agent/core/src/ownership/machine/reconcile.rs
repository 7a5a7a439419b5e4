//! Reconciles one check: decides this node's role and carries out the decision. All starts and
//! stops of probing, slot writes and table updates originate here.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::replica::{Hold, Opinion, ProbeRequest, Value};
use watchfire_wire::{Cause, CheckId, NodeId, Reason, Time, Unmeasured, Verdict, Vote};

use super::timers::Timers;
use super::voter_pool;
use crate::io::{Event, Inherit, Output, Published, Report, ReportKind};
use crate::limits::{
    BRIEF_HOLD, DOWN_REVIEW_INTERVALS, DOWN_REVIEW_MIN, LATE_HOLD, OWNERLESS_GRACE,
    UNCONFIRMED_WAIT, VOTERS_CONTACTED,
};
use crate::mutations::Mutation;
use crate::ownership::avoided::AvoidedChecks;
use crate::ownership::brake::Brake;
use crate::ownership::checks::{
    Backoff, Basis, CheckIx, Checks, Delay, LastResult, Measured, Request, Review, Streak,
    UnmeasuredStreak,
};
use crate::ownership::config::{timeout_excess, timeout_period};
use crate::ownership::context::Ctx;
use crate::ownership::failure::Symptom;
use crate::ownership::path::{Obstacle, PathState, Paths, family_of};
use crate::ownership::placement::assignments::{Assignments, Release, StartTiming};
use crate::ownership::placement::check_view::CheckView;
use crate::ownership::placement::roster::Roster;
use crate::ownership::placement::rules::{RoleChange, decide_role};
use crate::ownership::placement::shedding::LoadShedder;
use crate::ownership::placement::slot_view::{SlotView, is_lone_down, is_weak, verdict_slot};
use crate::ownership::placement::slot_writes::{
    self, Stamp, WriteDecision, WriteFacts, decide_write,
};
use crate::ownership::second_opinion::SecondOpinions;
use crate::prefetch::BATCH;
use crate::replica::AuthoredSlot;

/// The number of periods in which a new prober normally reaches `rise` or `fall`.
const PERIODS_TO_DECIDE: u32 = 3;

/// The borrowed state for reconciling a check, which means deciding whether this node probes it and
/// then updating its verdict.
pub(super) struct Reconciler<'a, 'c> {
    pub(super) ctx: &'a mut Ctx<'c>,
    /// Whether this node has started to take part in probing.
    pub(super) ready: bool,
    pub(super) roster: &'a Roster,
    pub(super) checks: &'a mut Checks,
    pub(super) timers: &'a mut Timers,
    pub(super) assignments: &'a mut Assignments,
    pub(super) private: &'a mut PrivateProbes,
    pub(super) opinions: &'a mut SecondOpinions,
    pub(super) brake: &'a mut Brake,
    pub(super) paths: &'a mut Paths,
    pub(super) shedder: &'a mut LoadShedder,
    pub(super) avoided: &'a mut AvoidedChecks,
}

/// Whether the path allows a failure without a response to become a Down verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clearance {
    /// Probes since the failure have found no fault in the path.
    Granted,
    /// A test has been requested, or packet loss requires further failures.
    Pending,
    /// The path is silent, loses packets or has stalled.
    Denied,
}

/// Probes checks for this server alone, while their owner's verdicts cannot reach it.
///
/// Suppose that a firewall drops this node's TCP transfers after a restart. The owner of a check is alive
/// and probes it, so this node must neither suspect it nor take the check. It marks the verdict as not
/// current, and probes the check *privately*: the results go only into its own table.
#[derive(Clone, Debug, Default)]
pub(super) struct PrivateProbes {
    /// For each such member, whether this node probes its checks privately.
    pub(super) stalled: BTreeMap<NodeId, bool>,
    pub(super) probes: BTreeMap<CheckIx, PrivateProbe>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PrivateProbe {
    /// The last verdict that this node's probes have established. Its owner is set when it is published.
    verdict: Option<Published>,
    /// Whether the last probe has left that verdict valid.
    is_current: bool,
}

impl Reconciler<'_, '_> {
    /// Handles the deadlines of the check at `ix`, updates its role, and publishes its verdict.
    pub(super) fn reconcile(&mut self, ix: CheckIx) {
        if self.checks.is_configured(ix) {
            self.handle_deadlines(ix);
            self.give_up_if_lone_down_is_refuted(ix);
            self.update_role_and_publish(ix);
        }
    }

    /// Reconciles the checks in `all` in order, prefetching their state in batches.
    pub(super) fn reconcile_all(&mut self, all: &[CheckIx]) {
        for batch in all.chunks(BATCH) {
            self.checks.prefetch(batch);
            self.timers.prefetch(batch);
            self.roster.ranks.prefetch(batch);
            self.ctx
                .store
                .prefetch_slots(batch.iter().map(|&ix| self.checks[ix].id));
            for &ix in batch {
                self.reconcile(ix);
            }
        }
    }

    /// Records the probe result in `report`, unless it is stale, and reconciles its check.
    pub(super) fn on_probe_report(&mut self, report: &Report) {
        let Some(ix) = self.checks.index_of(report.check) else {
            self.assignments.count_stale_probe(report);
            return;
        };
        if self.accept_private_result(ix, report) {
            return self.reconcile(ix);
        }
        let now = self.ctx.now;
        let check = &mut self.checks[ix];
        let current = check.generation == report.generation;
        let (interval, timeout) = (check.meta.interval, check.meta.timeout);
        let family = family_of(check.meta.network);
        let Some(probing) = check.probing_mut().filter(|_| current) else {
            self.ctx.counters.stale_reports += 1;
            self.assignments.count_stale_probe(report);
            return;
        };
        if let Request::Extended(due) = probing.next.request {
            probing.next.request = Request::Due(due);
        }
        // A backup's start pays for its first probe, however long that takes, and for one more.
        probing.charged_until = probing.charged_until.min(now + interval);
        match report.kind {
            ReportKind::Measured {
                verdict,
                reason,
                contrary,
                latency_us,
            } => {
                self.assignments
                    .count_probe(self.ctx, report.check, probing);
                probing.record_result(Measured {
                    verdict,
                    reason,
                    contrary,
                    latency_us,
                });
                if verdict != Verdict::Down {
                    probing.confirmed = None;
                    if contrary == 0 || !check.rare_state().backoff.was_overruled {
                        check.update_rare_state(|rare| rare.backoff = Backoff::default());
                    }
                    self.opinions.rounds.cancel_round(ix);
                }
                check.measured_before = true;
                // This result is newer than any slot from a partition.
                if let Some((author, _)) = check.rare_state().disputed {
                    check.update_rare_state(|rare| rare.disputed = Some((author, 0)));
                }
                self.update_streak(
                    ix,
                    verdict,
                    reason,
                    Duration::from_micros(latency_us.into()),
                );
            }
            ReportKind::Unmeasured { reason, in_a_row } => {
                if let Request::Due(due) = &mut probing.next.request {
                    *due = now + interval + timeout + self.ctx.config.outcome_slack;
                }
                let lacks_route = matches!(
                    reason.unmeasured(),
                    Some(Unmeasured::NetUnreachable | Unmeasured::NetDown)
                );
                if lacks_route
                    && check
                        .published
                        .is_some_and(|shown| shown.verdict == Verdict::Up)
                {
                    self.paths.request_test(family, false);
                }
                self.on_unmeasured_probe(ix, reason, in_a_row);
            }
            ReportKind::Opinion { .. } | ReportKind::Summary { .. } => {}
        }
        self.reconcile(ix);
    }

    /// Restarts probing the check at `ix` on its existing schedule, and discards its earlier
    /// results.
    pub(super) fn restart_probing(&mut self, ix: CheckIx) {
        if !self.checks[ix].is_probed() {
            return;
        }
        let slots = self.slot_view(ix);
        self.opinions.rounds.cancel_round(ix);
        let check = &mut self.checks[ix];
        self.assignments.restart_probing(self.ctx, check, &slots);
        self.set_timer(ix, Time::NEVER);
    }

    /// Stops probing `ix` and releases it. Does nothing if this node does not probe the check.
    pub(super) fn stop_probing(&mut self, ix: CheckIx, release: Release) {
        if self.checks[ix].is_probed() {
            self.opinions.rounds.cancel_round(ix);
            self.checks.change_role(ix, |check| {
                self.assignments.stop_probing(self.ctx, check, release)
            });
        }
    }

    /// Gives up the failing check at `ix`, because `dissented` peers could reach its origin.
    pub(super) fn on_overruled(&mut self, ix: CheckIx, dissented: u8) {
        let slots = self.slot_view(ix);
        self.give_up_check(ix, &slots, Unmeasured::Blind.cause(), dissented);
    }

    /// Gives up one check that another member could probe, if this node is persistently overloaded.
    pub(super) fn shed_check_if_late(&mut self) {
        if !self.shedder.should_shed(self.ctx, &self.roster.members) {
            return;
        }
        let many = self.checks.indices().end;
        for _ in 0..many {
            let ix = self.shedder.advance_cursor(many);
            if !self.checks[ix].is_probed() {
                continue;
            }
            let slots = self.slot_view(ix);
            if self.check_view(ix, &slots).has_other_candidate() {
                self.ctx.counters.handed_over += 1;
                self.give_up_check(ix, &slots, Unmeasured::Late.cause(), 0);
                return;
            }
        }
    }

    pub(super) fn slot_view(&self, ix: CheckIx) -> SlotView {
        SlotView::new(&self.checks[ix], self.ctx, self.roster)
    }

    pub(super) fn check_view<'b>(&'b self, ix: CheckIx, slots: &'b SlotView) -> CheckView<'b> {
        CheckView::new(self.ctx, self.roster, self.checks, ix, slots)
    }

    fn update_role_and_publish(&mut self, ix: CheckIx) {
        // A node that is not ready decides nothing. It reconciles all checks when it becomes ready.
        let effective = if self.ready || self.checks[ix].is_probed() {
            self.update_role(ix)
        } else {
            verdict_slot(&self.checks[ix], self.ctx.store, self.roster)
        };
        if !(self.has_stalls() && self.publish_if_stalled(ix)) {
            self.publish_slot(ix, effective);
        }
    }

    /// Decides whether this node starts, continues or stops probing the check at `ix`, and acts on
    /// that. Returns the record that then provides the check's verdict.
    fn update_role(&mut self, ix: CheckIx) -> Option<AuthoredSlot> {
        // After a stop, the rules run once more, because the node may have to start again later.
        for _ in 0..2 {
            let slots = self.slot_view(ix);
            let facts = self
                .check_view(ix, &slots)
                .placement_facts(self.ready, self.assignments);
            let is_stalled = self.replaces_backup(ix, &slots);
            let check = &mut self.checks[ix];
            match decide_role(&facts, &check.role, self.ctx.config) {
                // The owner's slot is missing only here.
                RoleChange::Start {
                    basis: Basis::Backup,
                    ..
                } if is_stalled => return slots.winner,
                RoleChange::Wait { standby, until } => {
                    self.checks.set_standby(ix, standby);
                    self.timers.set_deadline(self.ctx.now, ix, until);
                    return slots.winner;
                }
                RoleChange::Start { .. } if check.meta.unresolved => {
                    self.ctx.out.push_back(Output::Resolve { check: check.id });
                    return slots.winner;
                }
                RoleChange::Start { basis, overlap } => {
                    self.start_probing(ix, &slots, basis, overlap);
                    break;
                }
                RoleChange::Continue { basis, pays, until } => {
                    self.assignments
                        .keep_probing(self.ctx.now, check, basis, pays);
                    if let Some(probing) = check.probing_mut().filter(|_| facts.position == 0) {
                        probing.started_as = Basis::Owner;
                    }
                    self.write_slot_if_needed(ix, &slots);
                    self.update_avoided_flag(ix, &slots);
                    self.start_early_vote_if_due(ix);
                    self.review_down_if_due(ix);
                    self.set_timer(ix, until);
                    break;
                }
                RoleChange::Stop => {
                    let other = slots.evidence.filter(|&owner| owner != self.ctx.local_id());
                    self.stop_probing(ix, other.map_or(Release::ToNext, Release::To));
                }
            }
        }
        verdict_slot(&self.checks[ix], self.ctx.store, self.roster)
    }

    fn start_probing(&mut self, ix: CheckIx, slots: &SlotView, basis: Basis, overlap: bool) {
        self.stop_private_probes(ix);
        let view = self.check_view(ix, slots);
        let (timing, was_abandoned) = (
            view.first_probe_timing(basis, overlap),
            view.was_abandoned(),
        );
        let counters = &mut self.ctx.counters;
        counters.starts += 1;
        match basis {
            Basis::Shadow => counters.shadows += 1,
            Basis::Backup => counters.backups += 1,
            Basis::Owner if overlap => counters.overlaps += 1,
            Basis::Owner => counters.takeovers += u64::from(was_abandoned),
        }
        self.checks.change_role(ix, |check| {
            (self.assignments).start_probing(self.ctx, check, slots, basis, timing);
            if was_abandoned && check.is_current {
                self.assignments.pace_takeover(self.ctx, check);
            }
        });
        self.set_timer(ix, Time::NEVER);
    }

    /// Schedules the probed check `ix` to be reconciled at `until`, or at its own earlier deadline.
    fn set_timer(&mut self, ix: CheckIx, until: Time) {
        let now = self.ctx.now;
        if let Some(probing) = self.checks[ix].probing() {
            let at = probing.next_deadline(now, until, self.ctx.config);
            self.timers.set_deadline(now, ix, at);
        }
    }

    /// Writes a verdict record for the check at `ix` if its last probe result must be replicated.
    /// If that result was already written once, requests the next result instead.
    fn write_slot_if_needed(&mut self, ix: CheckIx, slots: &SlotView) {
        let me = self.ctx.store.local_actor();
        let check = &mut self.checks[ix];
        let (id, carried) = (check.id, check.rare_state().carried);
        let owner_needs = check.meta.interval + self.ctx.config.opinion_bound;
        let is_retry =
            check.rare_state().backoff.was_overruled && slots.is_measured_by_other(me.node);
        let Some(probing) = check.probing_mut() else {
            return;
        };
        let delay = core::mem::take(&mut probing.delay);
        let Some(measured) = probing.last.measured() else {
            return;
        };
        if slots.lone_down.is_some() && measured.contrary > 0 {
            // Such a result neither confirms nor refutes the other member's Down.
            return Assignments::request_next_result(self.ctx, check);
        }
        let store = &self.ctx.store;
        let own = store.find_slot(me, id);
        let known = WriteFacts {
            pop_verdict: slots.verdict(),
            // This node must also outrank the slot of a dead member. That slot is ignored now, but
            // would apply again if this node died.
            own_wins: store
                .winning_slot(id)
                .is_some_and(|authored| authored.actor == me),
            own: own.map(|slot| AuthoredSlot { actor: me, slot }),
            fresh: matches!(probing.last, LastResult::Fresh(_))
                || self.ctx.config.mutations.is_enabled(Mutation::WriteOnPull),
            is_retry,
        };
        let is_repetition = !probing.is_avoided && slot_writes::repeats_winner(&measured, slots);
        let votes = match decide_write(&measured, &known) {
            WriteDecision::Nothing => {
                // Votes that arrive after the Down was written must not confirm a later one.
                probing.confirmed = None;
                // After a reunion, only a new probe may assert a Down against the other side.
                if measured.verdict == Verdict::Down {
                    probing.last.spend();
                }
                return;
            }
            WriteDecision::Decline => {
                // If the origin has failed for all members, the owner's Down is about to arrive.
                let until = delay.until().unwrap_or(self.ctx.now + owner_needs);
                if until <= self.ctx.now {
                    return self.on_overruled(ix, 1);
                }
                probing.delay = Delay::Until(until);
                return;
            }
            WriteDecision::Restart => return self.restart_probing(ix),
            WriteDecision::Later => return Assignments::request_next_result(self.ctx, check),
            WriteDecision::Verdict if self.ctx.now < probing.repeat_at && is_repetition => {
                return probing.delay = Delay::Until(probing.repeat_at);
            }
            WriteDecision::Verdict => (0, 0),
            WriteDecision::Down => match self.try_confirm_down(ix, slots, delay.late_since()) {
                Some(votes) => votes,
                None => return,
            },
        };
        let mut value =
            slot_writes::measured_value(&measured, votes, slots, carried, self.current_stamp());
        // A result that contradicts the verdict does not make it current again.
        value = value.with_not_current_mark(measured.contrary > 0 && !self.checks[ix].is_current);
        if value.verdict == Verdict::Down && self.has_lone_down_as_vote(slots) {
            value.agreed = value.agreed.max(1);
        }
        self.write_slot(ix, value);
        if let Some(probing) = self.checks[ix].probing_mut() {
            probing.last.spend();
            // A later Down needs its own second opinion.
            probing.confirmed = None;
        }
        self.emit_transition(id, known.pop_verdict, measured.verdict);
    }

    /// Returns the agreeing and dissenting votes if the check at `ix` may be marked Down now.
    /// Returns `None` while overload or the path delays the verdict, or while a second opinion is
    /// pending. Requests the second opinion if necessary.
    fn try_confirm_down(
        &mut self,
        ix: CheckIx,
        slots: &SlotView,
        held_since: Option<Time>,
    ) -> Option<(u8, u8)> {
        if self.has_lone_down_as_vote(slots) {
            self.opinions.rounds.cancel_round(ix);
            self.checks[ix].probing_mut()?.confirmed = Some((1, 0));
        }
        if let Some(votes) = self.opinions.take_early_votes(self.ctx, ix, self.checks) {
            self.checks[ix].probing_mut()?.confirmed = Some(votes);
        }
        if self.hold_down_if_late(ix, held_since) {
            return None;
        }
        let clearance = self.clear_down(ix);
        if clearance == Clearance::Denied {
            // The fault of the path may have caused the votes so far.
            self.opinions.rounds.cancel_round(ix);
            self.checks[ix].probing_mut()?.confirmed = None;
            return None;
        }
        // The votes are collected while the test runs.
        let pool = voter_pool(self.roster, self.checks, self.paths);
        let votes = (self.checks[ix].probing()?.confirmed).or_else(|| {
            self.opinions
                .request_opinion(self.ctx, pool, ix)
                .then_some((0, 0))
        });
        votes.filter(|_| clearance == Clearance::Granted)
    }

    /// Returns whether to delay marking the check at `ix` Down, because this node's overload may
    /// have caused the failure. The delay ends after [`LATE_HOLD`], because lasting overload may be
    /// POP-wide while the origin is really down. There is no delay if the origin responded or
    /// refused the connection, or if a peer confirmed the failure.
    fn hold_down_if_late(&mut self, ix: CheckIx, since: Option<Time>) -> bool {
        let is_definite = self.checks[ix].has_definite_failure();
        let Some(probing) = self.checks[ix].probing_mut() else {
            return false;
        };
        let is_certain = is_definite || probing.confirmed.is_some_and(|(agreed, _)| agreed > 0);
        if !self.ctx.load.late || is_certain {
            return false;
        }
        let late_since = since.unwrap_or(self.ctx.load.late_since);
        probing.delay = Delay::Overload(late_since);
        let holds = self.ctx.now.saturating_duration_since(late_since) < LATE_HOLD;
        self.ctx.counters.downs_held += u64::from(holds && since.is_none());
        holds
    }

    pub(super) fn write_slot(&mut self, ix: CheckIx, value: Value) {
        let id = self.checks[ix].id;
        let priority = self.roster.ranks.score(self.ctx.local_id(), id);
        self.ctx.store.write_slot(id, priority, value);
        self.ctx.counters.writes += 1;
    }

    /// Writes a record (a weak slot) showing that this node probes `ix` but cannot measure it.
    pub(super) fn write_weak_slot(
        &mut self,
        ix: CheckIx,
        slots: &SlotView,
        verdict: Verdict,
        reason: Cause,
    ) {
        self.write_slot(
            ix,
            slot_writes::weak_value(verdict, reason, slots, self.current_stamp()),
        );
        self.ctx.counters.weak_slots += 1;
        let check = &mut self.checks[ix];
        // The next measured result must be written, whatever its verdict.
        if let Some(probing) = check.probing_mut() {
            probing.last = LastResult::None;
        }
        Assignments::request_next_result(self.ctx, check);
        let id = check.id;
        self.emit_transition(id, slots.verdict(), verdict);
    }

    const fn current_stamp(&self) -> Stamp {
        Stamp {
            me: self.ctx.local_id(),
            wall_ms: self.ctx.wall_ms,
        }
    }

    fn emit_transition(&mut self, check: CheckId, from: Verdict, to: Verdict) {
        if from != to {
            self.ctx.emit_event(Event::Transition(check, from, to));
        }
    }

    /// Stops probing the check at `ix`, and declines to own it for an exponentially growing
    /// backoff.
    pub(super) fn give_up_check(
        &mut self,
        ix: CheckIx,
        slots: &SlotView,
        reason: Cause,
        dissented: u8,
    ) {
        self.stop_probing(ix, Release::Declined);
        let (now, config) = (self.ctx.now, self.ctx.config);
        // After a brief overload, checks should move back early, while the POP is still busy, and
        // not disturb the steady state later.
        let brief = reason == Unmeasured::Late.cause()
            && !self.shedder.is_persistent(now, self.ctx.load, config);
        let retry = if brief {
            config.retry_late
        } else {
            config.retry
        };
        // Members retry in rank order. Otherwise all would retry at once, each as first candidate.
        let before =
            u32::try_from(self.check_view(ix, slots).position_if_all_healthy()).unwrap_or(u32::MAX);
        let check = &mut self.checks[ix];
        let turn = check
            .meta
            .interval
            .saturating_mul(before)
            .min(config.retry_max);
        check.update_rare_state(|rare| {
            (rare.backoff).start(now + turn, retry, config.retry_max, brief);
            rare.backoff.was_overruled = dissented > 0;
        });
        let id = check.id;
        if reason == Unmeasured::Late.cause() {
            self.shedder.record_given_up(id, now);
        }
        let priority = self.roster.ranks.score(self.ctx.local_id(), id);
        let value = slot_writes::decline_value(reason, dissented, slots, self.current_stamp());
        if self.ctx.store.decline_check(id, priority, value).is_some() {
            self.ctx.counters.releases += 1;
        }
        self.update_role_and_publish(ix);
    }

    /// Rewrites this node's slot of the check at `ix` if its flag is outdated. The slot may have just
    /// inherited the flag from the winner in `before`.
    pub(super) fn update_avoided_flag(&mut self, ix: CheckIx, before: &SlotView) {
        let is_wanted = self.checks[ix]
            .probing()
            .is_some_and(|probing| probing.is_avoided);
        if (is_wanted || before.winner.is_some_and(|winner| winner.slot.is_avoided()))
            && let Some(winner) = self.slot_view(ix).winner
            && winner.actor == self.ctx.store.local_actor()
            && (winner.slot.hold, winner.slot.value.verdict) == (Hold::Live, Verdict::Up)
            && winner.slot.is_avoided() != is_wanted
        {
            self.write_slot(ix, winner.slot.value.with_avoided(is_wanted));
        }
    }

    /// Returns whether `slots` have the lone Down of a member that still measures the check.
    pub(super) fn has_lone_down_as_vote(&self, slots: &SlotView) -> bool {
        (slots.lone_down)
            .is_some_and(|down| self.is_measuring(down) && !down.slot.is_marked_not_current())
    }

    /// Gives up the check at `ix` if another holder has answered this node's lone Down with an Up.
    /// That slot counts like a pass vote.
    pub(super) fn give_up_if_lone_down_is_refuted(&mut self, ix: CheckIx) {
        let check = &self.checks[ix];
        if !check.is_announced() || !check.is_probed() {
            return;
        }
        let (id, actor) = (check.id, self.ctx.store.local_actor());
        let Some(slot) = self.ctx.store.find_slot(actor, id) else {
            return;
        };
        let own = AuthoredSlot { actor, slot };
        let is_refutation = |winner: AuthoredSlot| {
            winner.slot.value.verdict == Verdict::Up
                && self.is_measuring(winner)
                && !winner.slot.is_marked_not_current()
        };
        if is_lone_down(check, own)
            && self.is_measuring(own)
            && self.slot_view(ix).winner.is_some_and(is_refutation)
        {
            self.ctx.emit_event(Event::Dissent(id));
            self.ctx.counters.overruled += 1;
            self.on_overruled(ix, 1);
        }
    }

    /// Returns whether the verdicts of any member fail to arrive, or did so at the last reconciliation.
    pub(super) fn has_stalls(&self) -> bool {
        !self.private.stalled.is_empty() || !self.private.probes.is_empty()
    }

    /// Returns the member that probably probes the check at `ix`, if its verdicts do not arrive.
    fn find_stalled_owner(&self, ix: CheckIx, slots: &SlotView) -> Option<NodeId> {
        let stalled = &self.private.stalled;
        if stalled.is_empty() || self.checks[ix].is_probed() {
            return None;
        }
        let live = slots.winner.filter(|winner| {
            winner.slot.hold == Hold::Live && self.roster.members.is_live_instance(winner.actor)
        });
        match live.map(|winner| winner.actor.node) {
            Some(author) if stalled.contains_key(&author) => Some(author),
            Some(_) if !slots.is_weak() => None,
            // The ranks do not show who has an announced check, and each holder starts it anyway.
            _ if self.checks[ix].is_announced() => None,
            _ => {
                (self.check_view(ix, slots).first_candidate()).filter(|it| stalled.contains_key(it))
            }
        }
    }

    /// Returns whether private probes take the place of a backup for the check at `ix`.
    pub(super) fn replaces_backup(&self, ix: CheckIx, slots: &SlotView) -> bool {
        (self.find_stalled_owner(ix, slots)).is_some_and(|owner| self.private.stalled[&owner])
    }

    /// Starts or stops the private probes of the check at `ix`, and publishes their verdict. Returns
    /// `false`, and publishes nothing, if the shared verdict applies as usual.
    pub(super) fn publish_if_stalled(&mut self, ix: CheckIx) -> bool {
        let slots = self.slot_view(ix);
        let Some(owner) = self.find_stalled_owner(ix, &slots) else {
            self.stop_private_probes(ix);
            return false;
        };
        let me = self.roster.members.get(self.roster.me);
        let is_able = self.ready && self.checks[ix].meta.able && me.is_some_and(|me| me.healthy);
        if is_able && self.private.stalled[&owner] {
            self.start_private_probes(ix);
        } else {
            self.stop_private_probes(ix);
        }
        let probe = self.private.probes.get(&ix).copied().unwrap_or_default();
        if !probe.is_current {
            self.set_current(ix, false);
        }
        // The entry keeps its owner, because that member delivers the events of the check.
        if let Some(verdict) = probe.verdict {
            self.publish_if_changed(ix, Some(Published { owner, ..verdict }));
        } else if let Some(shared) = slots.winner.map(to_published)
            && shared.verdict != Verdict::Unknown
        {
            self.publish_if_changed(ix, Some(shared));
        }
        self.set_current(ix, probe.is_current);
        self.avoided.set(self.checks[ix].id, false);
        true
    }

    fn start_private_probes(&mut self, ix: CheckIx) {
        if self.private.probes.contains_key(&ix) {
            return;
        }
        let window = (self.checks).spread_window(self.checks[ix].meta.interval, self.ctx.config);
        let (now, check) = (self.ctx.now, &mut self.checks[ix]);
        if check.meta.unresolved {
            return self.ctx.out.push_back(Output::Resolve { check: check.id });
        }
        if self.ctx.load.late {
            let retry_at = now + self.ctx.config.budget_retry;
            return self.timers.advance_deadline(now, ix, retry_at);
        }
        self.private.probes.insert(ix, PrivateProbe::default());
        check.generation = check.generation.wrapping_add(1);
        let shown = check.published.map(|shown| shown.verdict);
        let first =
            (self.assignments).schedule_first_probe(self.ctx, check, StartTiming::Within(window));
        self.ctx.out.push_back(Output::Start {
            check: check.id,
            generation: check.generation,
            inherit: (shown.filter(|&verdict| verdict != Verdict::Unknown)).map(|verdict| {
                Inherit {
                    verdict,
                    contrary: 0,
                }
            }),
            first,
        });
    }

    pub(super) fn stop_private_probes(&mut self, ix: CheckIx) {
        if self.private.probes.remove(&ix).is_some() {
            let check = self.checks[ix].id;
            self.ctx.out.push_back(Output::Stop { check });
        }
    }

    /// Records `report` if it belongs to a private probe of the check at `ix`, and returns whether it does.
    pub(super) fn accept_private_result(&mut self, ix: CheckIx, report: &Report) -> bool {
        let check = &self.checks[ix];
        let probe = self.private.probes.get(&ix).copied();
        let Some(mut probe) = probe.filter(|_| check.generation == report.generation) else {
            return false;
        };
        match report.kind {
            ReportKind::Measured {
                verdict, reason, ..
            } if verdict == Verdict::Unknown
                || verdict == Verdict::Down && self.may_be_own_fault(ix, reason) =>
            {
                probe.is_current = false;
            }
            // A result that contradicts the verdict neither confirms nor withdraws it.
            ReportKind::Measured { contrary: 1.., .. } => {}
            ReportKind::Measured {
                verdict,
                reason,
                latency_us,
                ..
            } => {
                let unchanged = check.published.filter(|shown| shown.verdict == verdict);
                probe.is_current = true;
                probe.verdict = Some(Published {
                    verdict,
                    reason,
                    since_ms: unchanged.map_or(self.ctx.wall_ms, |shown| shown.since_ms),
                    latency_us,
                    owner: self.roster.me,
                    frozen: false,
                });
            }
            _ => probe.is_current = false,
        }
        if !probe.is_current {
            // The probe threads would not report the next result if it were unchanged.
            self.ctx
                .out
                .push_back(Output::ReportNextOutcome { check: check.id });
        }
        self.private.probes.insert(ix, probe);
        true
    }

    /// Returns whether this node may have caused the failure `reason` of the check at `ix`. No vote
    /// verifies a private Down, so the proxy decides in that case.
    fn may_be_own_fault(&self, ix: CheckIx, reason: Cause) -> bool {
        let family = family_of(self.checks[ix].meta.network);
        let has_bad_path =
            self.paths.states[family].is_dead() || self.brake.engaged_families()[family];
        match reason.reason() {
            Some(reason) if reason.proves_reachability() => reason.depends_on_verifier(),
            Some(Reason::ConnectRefused) => has_bad_path,
            _ => has_bad_path || self.ctx.load.late,
        }
    }
}

/// Decides which verdict of a check the table shows, and whether that verdict is current.
///
/// A verdict is current while its check has an owner that holds back no failure. An owner announces
/// a held failure with a [mark](watchfire_wire::message::replica::Slot::is_marked_not_current) on its slot.
impl Reconciler<'_, '_> {
    /// Republishes the verdicts of the checks in `all` whose frozen flag has changed.
    pub(super) fn update_frozen_flags(&mut self, all: &[CheckIx]) {
        for batch in all.chunks(BATCH) {
            self.checks.prefetch(batch);
            for &ix in batch {
                if self.checks.is_configured(ix) {
                    self.publish_if_changed(ix, self.checks[ix].published);
                }
            }
        }
    }

    /// Publishes the verdict in the record `effective` to the table, if the check's entry changes.
    pub(super) fn publish_slot(&mut self, ix: CheckIx, effective: Option<AuthoredSlot>) {
        let effective = self.keep_incumbent(ix, effective);
        let (now, config) = (self.ctx.now, self.ctx.config);
        let members = &self.roster.members;
        let is_held = effective.is_some_and(|authored| {
            authored.slot.hold == Hold::Live && members.is_live_instance(authored.actor)
        });
        let check = &mut self.checks[ix];
        // The next owner writes its first slot only after a probe of its own.
        let grace = config.unknown_after + timeout_excess(check.meta.timeout);
        let expires_at = check.update_expiry(now, is_held, grace);
        if let Some(until) = expires_at.filter(|&until| until > now) {
            self.timers.set_deadline(now, ix, until);
        }
        // The verdict expires once no member has probed the check for the grace period.
        let effective = effective.filter(|_| expires_at.is_none_or(|until| until > now));
        let published = effective.map(to_published);
        let published = self.keep_verdict_until_result(ix, published);
        let is_current = self.evaluate_currency(ix, effective);
        if !is_current {
            self.set_current(ix, false);
        }
        self.publish_if_changed(ix, published);
        self.set_current(ix, is_current);
        let is_flagged =
            effective.is_some_and(|shown| shown.slot.is_avoided() && self.is_measuring(shown));
        self.avoided.set(self.checks[ix].id, is_flagged);
    }

    /// Returns the entry that the table shows in place of `new`.
    ///
    /// A member can start a check before the verdict of another one reaches it. Its slot is Unknown
    /// until it has a result, which is no evidence about the origin. The verdict stays, and expires like
    /// any other that no member can measure, so that all tables agree again.
    fn keep_verdict_until_result(
        &mut self,
        ix: CheckIx,
        new: Option<Published>,
    ) -> Option<Published> {
        let now = self.ctx.now;
        let check = &mut self.checks[ix];
        let has_verdict = check
            .published
            .is_some_and(|shown| shown.verdict != Verdict::Unknown);
        let without_result = new.filter(|next| {
            has_verdict
                && next.verdict == Verdict::Unknown
                && next.reason != Unmeasured::Nobody.cause()
                && self.roster.ranks.eligible_count() > 1
        });
        let retained_until = without_result.and_then(|next| {
            let is_delayed = self.ctx.load.late
                || self.roster.is_pop_overloaded(now)
                || next.reason == Unmeasured::Late.cause();
            match check.rare_state().retained_until {
                Some(until) if now < until => Some(until),
                Some(_) if !is_delayed => None,
                _ => {
                    let period = timeout_period(check.meta.interval, check.meta.timeout);
                    Some(now + period * PERIODS_TO_DECIDE + self.ctx.config.unknown_after)
                }
            }
        });
        if check.rare_state().retained_until != retained_until {
            check.update_rare_state(|rare| rare.retained_until = retained_until);
        }
        let Some(until) = retained_until else {
            return new;
        };
        self.timers.advance_deadline(now, ix, until);
        check.published
    }

    /// Publishes the verdict `published` for the check at `ix`, if it has changed. Flags it as frozen if
    /// its owner is unable to probe or has engaged the brake.
    pub(super) fn publish_if_changed(&mut self, ix: CheckIx, mut published: Option<Published>) {
        let check = &self.checks[ix];
        let (id, family) = (check.id, family_of(check.meta.network));
        if let Some(published) = &mut published {
            let owner = self.roster.members.get(published.owner);
            published.frozen = owner.is_some_and(|owner| owner.is_frozen(family));
        }
        if self.checks.set_published(ix, published) {
            self.ctx.out.push_back(Output::Publish {
                check: id,
                verdict: published,
            });
        }
    }

    /// Returns the slot that the table shows in place of `winner`.
    ///
    /// After a partition, two members probe a check, and either slot may win. If they disagree, the
    /// table keeps its current verdict until the winner's author measures again, or the other stops.
    /// A mark, or a Down without a second opinion, does not count as such a measurement.
    fn keep_incumbent(
        &mut self,
        ix: CheckIx,
        winner: Option<AuthoredSlot>,
    ) -> Option<AuthoredSlot> {
        let check = &self.checks[ix];
        let winner = winner?;
        let (author, value) = (winner.actor.node, winner.slot.value);
        let is_doubtful = winner.slot.is_marked_not_current()
            || value.verdict == Verdict::Down && value.agreed == 0;
        let (members, store) = (&self.roster.members, &self.ctx.store);
        let other = if author == self.ctx.local_id() {
            None
        } else if is_doubtful {
            store.effective_slot(check.id, |actor| {
                actor.node != author && members.is_live_instance(actor)
            })
        } else {
            check
                .published
                .filter(|_| check.is_current)
                .and_then(|shown| {
                    let actor = members
                        .get(shown.owner)
                        .filter(|member| !member.suspect)?
                        .actor;
                    Some(AuthoredSlot {
                        actor,
                        slot: store.find_slot(actor, check.id)?,
                    })
                })
        };
        let incumbent = other.filter(|&other| {
            let verdict = other.slot.value.verdict;
            let disagrees = verdict != value.verdict || winner.slot.is_marked_not_current();
            let applies_here = other.actor.node == self.roster.me || !is_lone_down(check, other);
            other.actor.node != author
                && applies_here
                && verdict != Verdict::Unknown
                && disagrees
                && self.is_measuring(other)
        });
        let first = (check.rare_state().disputed).filter(|(node, _)| *node == author);
        let is_new = first.is_some_and(|(_, seq)| seq != winner.slot.seq);
        let incumbent = incumbent.filter(|_| !is_new || is_doubtful || !self.is_measuring(winner));
        let disputed = incumbent.map(|_| first.unwrap_or((author, winner.slot.seq)));
        if check.rare_state().disputed != disputed {
            self.checks[ix].update_rare_state(|rare| rare.disputed = disputed);
        }
        Some(incumbent.unwrap_or(winner))
    }

    /// Returns whether the author of `authored` is alive and measures the check.
    pub(super) fn is_measuring(&self, authored: AuthoredSlot) -> bool {
        authored.slot.hold == Hold::Live
            && !is_weak(authored)
            && self.roster.members.is_live_instance(authored.actor)
    }

    /// Returns whether the verdict of the check at `ix` is current, given the slot that it `shows`.
    fn evaluate_currency(&mut self, ix: CheckIx, shows: Option<AuthoredSlot>) -> bool {
        let now = self.ctx.now;
        // An overloaded POP starts no shadow, and declares a member dead only much later.
        let up = shows.filter(|shown| shown.slot.value.verdict == Verdict::Up);
        let silent_since = up.and_then(|shown| self.roster.members.silent_since(shown.actor.node));
        let is_retained = self.checks[ix].rare_state().retained_until.is_some();
        let owned = shows.filter(|&shown| self.is_measuring(shown) && !is_retained);
        let owned =
            owned.filter(|&shown| silent_since.is_none() || shown.slot.is_marked_not_current());
        let check = &mut self.checks[ix];
        let has_verdict = shows.is_some() || check.rare_state().carried.is_some();
        let is_expiring = owned.is_none() && has_verdict && check.is_current;
        let ownerless_at = is_expiring.then(|| {
            check
                .rare_state()
                .ownerless_at
                .or(silent_since)
                .unwrap_or(now)
        });
        if check.rare_state().ownerless_at != ownerless_at {
            check.update_rare_state(|rare| rare.ownerless_at = ownerless_at);
        }
        if let Some(since) = ownerless_at {
            // Coverage limits the start of the next probe, whose result can take a timeout.
            let timeout = check.meta.timeout;
            let until =
                since + timeout_period(check.meta.interval, timeout) + timeout + OWNERLESS_GRACE;
            if until > now {
                self.timers.advance_deadline(now, ix, until);
            }
            return until > now;
        }
        match owned {
            Some(owned) if owned.slot.is_marked_not_current() => false,
            Some(owned) if owned.slot.value.verdict != Verdict::Unknown => true,
            _ => check.is_current,
        }
    }

    pub(super) fn set_current(&mut self, ix: CheckIx, is_current: bool) {
        let check = &mut self.checks[ix];
        if core::mem::replace(&mut check.is_current, is_current) != is_current {
            let check = check.id;
            self.ctx
                .out
                .push_back(Output::Current { check, is_current });
        }
    }

    /// Announces that the brake or missing votes hold back the failure of the check at `ix`. Under
    /// packet loss, the hold is deliberate and the verdict stays current.
    pub(super) fn announce_held_failure(&mut self, ix: CheckIx) {
        let check = &self.checks[ix];
        let path = self.paths.states[family_of(check.meta.network)];
        if !matches!(path, PathState::Lossy { .. }) || check.has_definite_failure() {
            self.mark_unconfirmed(ix);
        }
    }

    /// Withdraws the verdict of the probed check at `ix` until its next probe, if this node has
    /// stalled for longer than Coverage allows.
    pub(super) fn distrust_after_stall(&mut self, ix: CheckIx, stall: core::time::Duration) {
        let meta = &self.checks[ix].meta;
        if stall > timeout_period(meta.interval, meta.timeout) + OWNERLESS_GRACE {
            self.mark_unconfirmed(ix);
            self.restart_probing(ix);
        }
    }

    /// Repeats the verdict of the check at `ix` with the mark, unless another member measures it.
    fn mark_unconfirmed(&mut self, ix: CheckIx) {
        let (slots, me) = (self.slot_view(ix), self.ctx.local_id());
        let is_marked = |it: &AuthoredSlot| it.actor.node == me && it.slot.is_marked_not_current();
        if let Some(winner) = slots.winner.filter(|it| !is_marked(it))
            && !slots.is_measured_by_other(me)
        {
            self.write_slot(ix, winner.slot.value.with_not_current_mark(true));
        }
    }
}

/// Applies the state of the path to pending Down verdicts, the brake and the blind state.
impl Reconciler<'_, '_> {
    /// Records a scheduled probe of the check at `ix`, and prepares the evidence that a Down would need.
    pub(super) fn update_streak(
        &mut self,
        ix: CheckIx,
        verdict: Verdict,
        cause: Cause,
        took: Duration,
    ) {
        let now = self.ctx.now;
        let Some(probing) = self.checks[ix].probing() else {
            return;
        };
        let streak = Streak::after_probe(probing.streak, now, cause, took);
        let was_failing = self.checks.replace_streak(ix, streak).is_some();
        let check = &self.checks[ix];
        let family = family_of(check.meta.network);
        if let Some(reason) = cause.reason().filter(|reason| *reason != Reason::Silent) {
            self.paths
                .record_result(self.ctx, check, now - took, Symptom::of(reason));
        }
        match streak.map(|streak| streak.failures) {
            None if was_failing => self.paths.on_recovery(family),
            Some(failures) if !check.is_down() && verdict != Verdict::Down => {
                self.paths.listen(self.ctx, self.checks, check, failures);
                if !was_failing {
                    Assignments::request_next_result(self.ctx, &mut self.checks[ix]);
                } else if failures.symptom != Symptom::Hang
                    && !self.paths.needs_no_test(now, check, failures)
                {
                    // The test must end in time for the Down. That of a hang is short, and runs beside the vote.
                    self.paths.request_test(family, failures.needs_repeats());
                }
            }
            _ => {}
        }
    }

    /// Decides whether the path allows the check at `ix` to become Down, and engages the brake or
    /// schedules the next evaluation if it does not.
    pub(super) fn clear_down(&mut self, ix: CheckIx) -> Clearance {
        let (now, config, check) = (self.ctx.now, &self.ctx.config.brake, &mut self.checks[ix]);
        let family = family_of(check.meta.network);
        let is_stuck = self.brake.since[family].is_some()
            && (self.ctx.config.mutations).is_enabled(Mutation::BrakeNeverLetsGo);
        let wait = UNCONFIRMED_WAIT + 2 * timeout_excess(check.meta.timeout);
        // A response proves the path, and the verdict of a reference address describes it.
        let Some(streak) = check
            .streak()
            .filter(|streak| !streak.is_accepted && !check.meta.reference)
        else {
            return Clearance::Granted;
        };
        if self.paths.states[family].is_cut_off() {
            self.on_overruled(ix, 1);
            return Clearance::Denied;
        }
        let obstacle = match streak.failures {
            _ if !config.enabled => None,
            _ if is_stuck => Some(Obstacle::Outage),
            failures => {
                self.paths
                    .find_obstacle(now, check, failures, failures.since + config.hold)
            }
        };
        match obstacle {
            None => return Clearance::Granted,
            Some(Obstacle::Outage) => {
                self.engage_brake(family);
                self.announce_held_failure(ix);
            }
            Some(Obstacle::Loss) => Assignments::request_next_result(self.ctx, check),
            Some(Obstacle::Untested) => {
                let deferred_at = streak.deferred_at.unwrap_or(now);
                let limits = [deferred_at + BRIEF_HOLD, deferred_at + wait];
                if let Some(probing) = check.probing_mut() {
                    probing.streak = Some(Streak {
                        deferred_at: Some(deferred_at),
                        ..streak
                    });
                    if let Some(until) = limits.into_iter().find(|&limit| limit > now) {
                        let late_since = probing.delay.late_since();
                        probing.delay = Delay::PathTest { until, late_since };
                    }
                }
                if now >= limits[1] {
                    return Clearance::Granted;
                } else if now >= limits[0] {
                    self.announce_held_failure(ix);
                }
                return Clearance::Pending;
            }
        }
        Clearance::Denied
    }

    fn engage_brake(&mut self, family: usize) {
        if self.brake.since == [None; 2] {
            let failing = self.checks.silently_failing_checks();
            let mut networks: Vec<_> = failing.map(|check| check.meta.network).collect();
            let held = networks.len();
            networks.sort_unstable();
            networks.dedup();
            self.ctx.counters.brakes += 1;
            self.ctx.emit_event(Event::Braked {
                held,
                networks: networks.len(),
            });
        }
        self.brake.since[family].get_or_insert(self.ctx.now);
    }
}

/// Runs the vote on a Down beside the last of the `fall` probes, so that it costs no further timeout.
impl Reconciler<'_, '_> {
    /// Starts the early vote on the check at `ix` if it is due. The proof of the path comes first, so
    /// that the end of an outage cannot lie between the voters' failures and the proof.
    pub(super) fn start_early_vote_if_due(&mut self, ix: CheckIx) {
        let now = self.ctx.now;
        let check = &mut self.checks[ix];
        let Some(at) = check
            .probing_mut()
            .and_then(|probing| probing.next.early_vote_at.take_if(|at| *at <= now))
        else {
            return;
        };
        if check.is_down() || check.rare_state().backoff.was_overruled {
            return;
        }
        // The verdict of a reference address describes the path, so it never waits for a test of it.
        let needs_path = self.ctx.config.brake.enabled && !check.meta.reference;
        let obstacle = match check.streak() {
            Some(streak) if needs_path => {
                self.paths
                    .find_obstacle(now, check, streak.failures, Time::NEVER)
            }
            _ => None,
        };
        match (obstacle, check.probing_mut()) {
            (None, _) => {
                let pool = voter_pool(self.roster, self.checks, self.paths);
                self.opinions.start_round(self.ctx, pool, ix);
            }
            // The end of the test reconciles the check.
            (Some(Obstacle::Untested), Some(probing)) => probing.next.early_vote_at = Some(at),
            _ => {}
        }
    }
}

/// Reviews lasting Down verdicts. An origin that has recovered but blocks its owner receives no
/// requests, so no failure report can reveal the wrong verdict.
impl Reconciler<'_, '_> {
    /// Requests one vote on the probed check at `ix` if it has been Down for a whole review period, or
    /// if its connections have begun to fail in a way that the earlier votes did not cover.
    pub(super) fn review_down_if_due(&mut self, ix: CheckIx) {
        let (now, check) = (self.ctx.now, &mut self.checks[ix]);
        let period = DOWN_REVIEW_MIN.max(check.meta.interval * DOWN_REVIEW_INTERVALS);
        let Some(probing) = check.probing_mut() else {
            return;
        };
        let Some(last) = probing
            .last
            .measured()
            .filter(|last| last.verdict == Verdict::Down)
        else {
            probing.review = None;
            return;
        };
        let review = probing.review.get_or_insert(Review {
            due: now + period,
            request_id: 0,
            voter: 0,
            reason: last.reason,
            was_early: false,
        });
        let may_be_blocked = core::mem::replace(&mut review.reason, last.reason) != last.reason
            && matches!(
                last.reason.reason(),
                Some(Reason::ConnectTimeout | Reason::ConnectRefused)
            );
        if review.due <= now || may_be_blocked && !review.was_early {
            review.was_early = now < review.due;
            review.due = now + period;
            // The voter changes, because the origin may block it too.
            let turn = (now.0 / period.as_micros() as u64) as usize;
            let holders = self
                .roster
                .count_likely_holders(&self.checks[ix], self.ctx.store);
            self.request_review_vote(ix, turn % holders.clamp(1, 3));
        }
    }

    /// Requests the vote of the voter with `index`, if there is one.
    fn request_review_vote(&mut self, ix: CheckIx, index: usize) {
        let check = &self.checks[ix];
        let voters = self
            .roster
            .select_voters(check, self.ctx.store, &|_| false, index + 1);
        let Some(&voter) = voters.get(index) else {
            return;
        };
        let wait = self.ctx.config.opinion_deadline(check.meta.timeout, true);
        let request_id = self
            .opinions
            .rounds
            .queue_single_request(voter, |id| ProbeRequest::new(id, check.id, wait));
        if let Some(probing) = self.checks[ix].probing_mut()
            && let Some(review) = &mut probing.review
        {
            review.request_id = request_id;
            review.voter = index;
        }
    }

    /// Gives up a check if `opinion` is a pass vote in its review, and replaces a voter that abstains.
    pub(super) fn on_review_vote(&mut self, opinion: Opinion) {
        let Some(ix) = self.checks.index_of(opinion.check) else {
            return;
        };
        let review = self.checks[ix].probing().and_then(|probing| probing.review);
        let Some(review) = review.filter(|review| review.request_id == opinion.request_id) else {
            return;
        };
        match opinion.answer {
            Vote::Pass => self.on_overruled(ix, 1),
            Vote::Abstain if review.voter + 1 < VOTERS_CONTACTED => {
                self.request_review_vote(ix, review.voter + 1);
            }
            _ => {}
        }
    }
}

/// Handles the checks whose probes are overdue or measure nothing.
impl Reconciler<'_, '_> {
    /// Handles the deadlines of `ix`: an overdue result, a long unmeasured streak, or a backoff.
    pub(super) fn handle_deadlines(&mut self, ix: CheckIx) {
        let (now, config) = (self.ctx.now, self.ctx.config);
        let delayed_at = self.checks.load.delayed_at;
        let check = &mut self.checks[ix];
        let period = check.meta.interval + check.meta.timeout + config.outcome_slack;
        let Some(probing) = check.probing_mut() else {
            if self.ctx.load.late {
                check.update_rare_state(|rare| rare.backoff.extend_if_late(now, config.retry_late));
            }
            return;
        };
        let request = &mut probing.next.request;
        if request.poll_overdue(now, delayed_at, period, config.outcome_slack) {
            // Only some probes of an unmeasured streak are reported. The rest have the same reason.
            let (reason, in_a_row) = probing
                .next
                .unmeasured
                .map_or((Unmeasured::Late.cause(), 0), |it| (it.reason, it.in_a_row));
            self.ctx.counters.outcomes_overdue += 1;
            self.on_unmeasured_probe(ix, reason, in_a_row + 1);
        }
        if let Some(probing) = self.checks[ix].probing_mut()
            && let Some(unmeasured) = &mut probing.next.unmeasured
            && !unmeasured.is_expired
            && now.saturating_duration_since(unmeasured.since) >= config.unknown_after
        {
            unmeasured.is_expired = true;
            let reason = unmeasured.reason;
            self.expire_verdict(ix, reason);
        }
    }

    /// Handles a probe that was not measured. If another member could probe the check, this node
    /// gives it up after `unmeasured_limit` such probes, or at once if it has never measured the
    /// check. Otherwise, it records in its replication log that it cannot measure the check.
    pub(super) fn on_unmeasured_probe(&mut self, ix: CheckIx, reason: Cause, in_a_row: u32) {
        let (now, config) = (self.ctx.now, self.ctx.config);
        let check = &mut self.checks[ix];
        // A probe that was lost to this node's load is no evidence about its route to the origin.
        let is_excused = reason == Unmeasured::InFlightFull.cause()
            || self.ctx.load.late && reason == Unmeasured::Late.cause();
        let is_new_here = !check.measured_before && !is_excused;
        let Some(probing) = check.probing_mut() else {
            return;
        };
        let before = probing.next.unmeasured;
        probing.next.unmeasured = Some(UnmeasuredStreak {
            since: before.map_or(now, |before| before.since),
            in_a_row,
            reason,
            is_expired: before.is_some_and(|before| before.is_expired),
        });
        let me = self.ctx.local_id();
        let slots = self.slot_view(ix);
        let elsewhere = slots.is_measured_by_other(me);
        if (is_new_here || in_a_row >= config.unmeasured_limit)
            && (elsewhere || self.check_view(ix, &slots).has_other_candidate())
            && self.shedder.try_give_up(self.ctx, &self.roster.members)
        {
            self.ctx.counters.unmeasurable += 1;
            self.give_up_check(ix, &slots, reason, 0);
            return;
        }
        let mine = slots.evidence == Some(me);
        let is_slot_current = mine && (slots.is_weak() || in_a_row < config.unmeasured_limit);
        if elsewhere || is_slot_current {
            return;
        }
        self.ctx.counters.unmeasurable += 1;
        self.write_weak_slot(ix, &slots, slots.verdict(), reason);
    }

    /// Sets the verdict of `ix` to Unknown, because no member could measure it for a long time.
    fn expire_verdict(&mut self, ix: CheckIx, reason: Cause) {
        let slots = self.slot_view(ix);
        let weak = slots.evidence == Some(self.ctx.local_id()) && slots.is_weak();
        // Overload only delays probes. The weak slot already shows that the verdict is not current.
        let is_overloaded = self.ctx.load.late || self.roster.is_pop_overloaded(self.ctx.now);
        let is_delayed = is_overloaded && reason == Unmeasured::Late.cause();
        if !weak || is_delayed || slots.verdict() == Verdict::Unknown {
            return;
        }
        let reason = if self.roster.ranks.eligible_count() > 1 {
            Unmeasured::Nobody.cause()
        } else {
            reason
        };
        self.write_weak_slot(ix, &slots, Verdict::Unknown, reason);
    }
}

pub(super) const fn to_published(authored: AuthoredSlot) -> Published {
    let value = authored.slot.value;
    Published {
        verdict: value.verdict,
        reason: value.reason,
        since_ms: value.since_ms,
        latency_us: value.latency_us,
        owner: authored.actor.node,
        frozen: false,
    }
}

//! Reconciles one check: decides this node's role and carries out the decision. All starts and
//! stops of probing, slot writes and table updates originate here.

use core::time::Duration;

use watchfire_wire::message::replica::Value;
use watchfire_wire::{Cause, CheckId, Time, Unmeasured, Verdict};

use super::Clearance;
use super::private::PrivateProbes;
use super::timers::Timers;
use crate::io::{Event, Output, Report, ReportKind};
use crate::limits::LATE_HOLD;
use crate::mutations::Mutation;
use crate::ownership::avoided::AvoidedChecks;
use crate::ownership::brake::Brake;
use crate::ownership::checks::{
    Backoff, Basis, CheckIx, Checks, Delay, LastResult, Measured, Request,
};
use crate::ownership::context::Ctx;
use crate::ownership::path::{Paths, family_of};
use crate::ownership::placement::assignments::{Assignments, Release};
use crate::ownership::placement::check_view::CheckView;
use crate::ownership::placement::roster::Roster;
use crate::ownership::placement::rules::{RoleChange, decide_role};
use crate::ownership::placement::shedding::LoadShedder;
use crate::ownership::placement::slot_view::{SlotView, verdict_slot};
use crate::ownership::placement::slot_writes::{
    self, Stamp, WriteDecision, WriteFacts, decide_write,
};
use crate::ownership::second_opinion::{SecondOpinions, VoterPool};
use crate::prefetch::BATCH;
use crate::replica::AuthoredSlot;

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
        probing.paid_until = probing.paid_until.min(now + interval);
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
                self.ctx.counters.given_away += 1;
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
        let pool = VoterPool {
            roster: self.roster,
            checks: self.checks,
            paths: self.paths,
        };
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
}

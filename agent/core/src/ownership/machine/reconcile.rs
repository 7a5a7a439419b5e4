//! Reconciles one check: decides this node's role and carries out the decision. All starts and
//! stops of probing, slot writes and table updates originate here.

use core::time::Duration;

use watchfire_wire::message::replica::{Hold, Value};
use watchfire_wire::{Cause, CheckId, Reason, Time, Unmeasured, Verdict};

use super::timers::Timers;
use crate::io::{Event, Output, Published, Report, ReportKind};
use crate::limits::{LATE, LATE_HOLD};
use crate::mutations::Mutation;
use crate::ownership::brake::{Brake, Clearance, Survey, failing, family_of};
use crate::ownership::checks::{Backoff, Basis, CheckIx, Checks, Measured, Role, Unmeasurable};
use crate::ownership::context::Ctx;
use crate::ownership::placement::assignments::{Assignments, Release};
use crate::ownership::placement::check_view::Case;
use crate::ownership::placement::roster::Roster;
use crate::ownership::placement::rules::{RoleChange, decide};
use crate::ownership::placement::shedding::Lateness;
use crate::ownership::placement::slot_summary::{Standing, reading};
use crate::ownership::placement::slot_writes::{self, Stamp, WriteFacts, Writing, writing};
use crate::ownership::second_opinion::{Opinions, Panel};
use crate::ownership::timeouts::excess;
use crate::prefetch::BATCH;
use crate::replica::AuthoredSlot;

/// Borrows all state that reconciling a check reads or changes.
pub(super) struct Reconciler<'a, 'c> {
    pub(super) ctx: &'a mut Ctx<'c>,
    /// Whether this node has started to take part in probing.
    pub(super) ready: bool,
    pub(super) roster: &'a Roster,
    pub(super) checks: &'a mut Checks,
    pub(super) timers: &'a mut Timers,
    pub(super) assignments: &'a mut Assignments,
    pub(super) opinions: &'a mut Opinions,
    pub(super) brake: &'a mut Brake,
    pub(super) lateness: &'a mut Lateness,
}

impl Reconciler<'_, '_> {
    /// Handles the deadlines of the check at `ix`, updates its role, and publishes its verdict.
    pub(super) fn reconcile(&mut self, ix: CheckIx) {
        if self.checks.is_configured(ix) {
            self.see_to_overdue(ix);
            self.act_and_publish(ix);
        }
    }

    /// Reconciles the checks in `all` in order, prefetching their state in batches.
    pub(super) fn reconcile_all(&mut self, all: &[CheckIx]) {
        for batch in all.chunks(BATCH) {
            self.checks.prefetch(batch);
            self.timers.prefetch(batch);
            self.roster.ranks().prefetch(batch);
            self.ctx
                .store
                .prefetch_slots(batch.iter().map(|&ix| self.checks[ix].id));
            for &ix in batch {
                self.reconcile(ix);
            }
        }
    }

    /// Republishes the verdicts of the checks in `all` whose frozen flag has changed.
    pub(super) fn flag_anew(&mut self, all: &[CheckIx]) {
        for batch in all.chunks(BATCH) {
            self.checks.prefetch(batch);
            for &ix in batch {
                if self.checks.is_configured(ix) {
                    self.tell_table(ix, self.checks[ix].published);
                }
            }
        }
    }

    /// Records the probe result in `report`, unless it is stale, and reconciles its check.
    pub(super) fn report(&mut self, report: &Report) {
        let Some(ix) = self.checks.ix(report.check) else {
            return;
        };
        let now = self.ctx.now;
        let check = &mut self.checks[ix];
        let (current, good) = (check.generation == report.generation, !check.is_down());
        let (interval, timeout) = (check.meta.interval, check.meta.timeout);
        let family = family_of(check.meta.network);
        let Some(probing) = check.probing_mut().filter(|_| current) else {
            self.ctx.counters.stale_reports += 1;
            return;
        };
        probing.outcome_graced = false;
        // A backup's start pays for its first probe, however long that takes, and for one more.
        probing.paid_until = probing.paid_until.min(now + interval);
        match report.kind {
            ReportKind::Measured {
                verdict,
                reason,
                contrary,
                latency_us,
            } => {
                let took = Duration::from_micros(latency_us.into());
                if probing.path.see(now, good, reason, took) {
                    self.brake.failed(now, &self.ctx.config.brake);
                }
                if reason.reason().is_some_and(Reason::is_answer) {
                    self.brake.controls[family].record_response(now - took);
                }
                probing.take_outcome(Measured {
                    verdict,
                    reason,
                    contrary,
                    latency_us,
                });
                if verdict != Verdict::Down {
                    probing.confirmed = None;
                    check.change_rare(|rare| rare.backoff = Backoff::default());
                    self.opinions.drop_check(ix);
                }
                check.measured_before = true;
            }
            ReportKind::Unmeasured { reason, in_a_row } => {
                if probing.outcome_due != Time::NEVER {
                    probing.outcome_due = now + interval + timeout + self.ctx.config.outcome_slack;
                }
                self.take_unmeasured(ix, reason, in_a_row);
            }
            ReportKind::Opinion { .. } | ReportKind::Summary { .. } => {}
        }
        self.reconcile(ix);
    }

    /// Restarts the probing of `ix`, which discards its previous results but keeps its phase.
    pub(super) fn begin_anew(&mut self, ix: CheckIx) {
        if !self.checks[ix].is_probed() {
            return;
        }
        let winner = reading(&self.checks[ix], self.ctx.store, self.roster);
        self.opinions.drop_check(ix);
        let check = &mut self.checks[ix];
        self.assignments.begin_anew(self.ctx, check, winner);
        self.set_timer(ix, Time::NEVER);
    }

    /// Stops probing `ix` and releases it. Does nothing if this node does not probe the check.
    pub(super) fn stop(&mut self, ix: CheckIx, release: Release) {
        if self.checks[ix].is_probed() {
            self.opinions.drop_check(ix);
            self.checks
                .change_role(ix, |check| self.assignments.stop(self.ctx, check, release));
        }
    }

    /// Gives up `ix` because `dissented` peers reached its origin, so the failure is local.
    pub(super) fn overruled(&mut self, ix: CheckIx, dissented: u8) {
        let standing = self.standing(ix);
        self.give_up(ix, &standing, Unmeasured::Blind.cause(), dissented);
    }

    /// Gives up one check that another member could probe, if this node is persistently overloaded.
    pub(super) fn give_away(&mut self) {
        let (now, load) = (self.ctx.now, self.ctx.load);
        if !self.lateness.note(now, load, self.ctx.config) {
            return;
        }
        let many = self.checks.numbers().end;
        for _ in 0..many {
            let ix = self.lateness.next(many);
            if !self.checks[ix].is_probed() {
                continue;
            }
            let standing = self.standing(ix);
            if self.case(ix, &standing).has_alternative() {
                self.ctx.counters.given_away += 1;
                self.give_up(ix, &standing, Unmeasured::Late.cause(), 0);
                return;
            }
        }
    }

    fn standing(&self, ix: CheckIx) -> Standing {
        Standing::of(&self.checks[ix], self.ctx, self.roster)
    }

    fn case<'b>(&'b self, ix: CheckIx, standing: &'b Standing) -> Case<'b> {
        Case::new(self.ctx, self.roster, self.checks, ix, standing)
    }

    fn act_and_publish(&mut self, ix: CheckIx) {
        // A node that is not ready decides nothing. It reconciles all checks when it becomes ready.
        let reading = if self.ready || self.checks[ix].is_probed() {
            self.act(ix)
        } else {
            reading(&self.checks[ix], self.ctx.store, self.roster)
        };
        self.publish(ix, reading);
    }

    /// Applies the placement rules to `ix`, and returns the slot that then provides its verdict.
    fn act(&mut self, ix: CheckIx) -> Option<AuthoredSlot> {
        // After a stop, the rules run once more, because the node may have to start again later.
        for _ in 0..2 {
            let standing = self.standing(ix);
            let facts = self.case(ix, &standing).facts(self.ready, self.assignments);
            let check = &mut self.checks[ix];
            match decide(&facts, &check.role, self.ctx.config) {
                RoleChange::Rest { standby, until } => {
                    check.role = Role::Standby(standby);
                    self.timers.set(self.ctx.now, ix, until);
                    return standing.winner;
                }
                RoleChange::Start { .. } if check.meta.unresolved => {
                    self.ctx.out.push_back(Output::Resolve { check: check.id });
                    return standing.winner;
                }
                RoleChange::Start { basis, overlap } => {
                    self.start(ix, &standing, basis, overlap);
                    break;
                }
                RoleChange::GoOn { basis, pays, until } => {
                    self.assignments.go_on(self.ctx.now, check, basis, pays);
                    self.write(ix, &standing);
                    self.set_timer(ix, until);
                    break;
                }
                RoleChange::Stop => {
                    let other = standing.evidence.filter(|&owner| owner != self.ctx.me());
                    self.stop(ix, other.map_or(Release::ToNext, Release::To));
                }
            }
        }
        reading(&self.checks[ix], self.ctx.store, self.roster)
    }

    fn start(&mut self, ix: CheckIx, standing: &Standing, basis: Basis, overlap: bool) {
        let case = self.case(ix, standing);
        let (beginning, deserted) = (case.beginning(basis, overlap), case.was_deserted());
        let counters = &mut self.ctx.counters;
        counters.starts += 1;
        match basis {
            Basis::Shadow => counters.shadows += 1,
            Basis::Backup => counters.backups += 1,
            Basis::Owner if overlap => counters.overlaps += 1,
            Basis::Owner => counters.takeovers += u64::from(deserted),
        }
        self.checks.change_role(ix, |check| {
            (self.assignments).start(self.ctx, check, standing.winner, basis, beginning);
        });
        self.set_timer(ix, Time::NEVER);
    }

    /// Schedules the probed check `ix` to be reconciled at `until`, or at its own earlier deadline.
    fn set_timer(&mut self, ix: CheckIx, until: Time) {
        let now = self.ctx.now;
        if let Some(probing) = self.checks[ix].probing() {
            let at = probing.wake_at(now, until, self.ctx.config);
            self.timers.set(now, ix, at);
        }
    }

    /// Writes a slot for `ix` if its last result needs to be replicated. If that result was already
    /// used for a write, requests the next result instead.
    fn write(&mut self, ix: CheckIx, standing: &Standing) {
        let me = self.ctx.store.local_actor();
        let check = &mut self.checks[ix];
        let (id, carried) = (check.id, check.rare().carried);
        let Some(probing) = check.probing_mut() else {
            return;
        };
        let held_since = probing.held_since.take();
        probing.waits_until = None;
        let Some(measured) = probing.measured else {
            return;
        };
        let store = &self.ctx.store;
        let own = store.find_slot(me, id);
        let known = WriteFacts {
            stood: standing.verdict(),
            // This node must also outrank the slot of a dead member. That slot is ignored now, but
            // would apply again if this node died.
            own_wins: store
                .winning_slot(id)
                .is_some_and(|authored| authored.actor == me),
            own: own.map(|slot| AuthoredSlot { actor: me, slot }),
            fresh: probing.fresh || self.ctx.config.mutations.on(Mutation::WriteOnPull),
        };
        let votes = match writing(&measured, &known) {
            Writing::Nothing => return,
            Writing::Muddled => return self.begin_anew(ix),
            Writing::Later => return Assignments::attend(self.ctx, check),
            Writing::Verdict => (0, 0),
            Writing::Down => match self.confirmed(ix, held_since) {
                Some(votes) => votes,
                None => return,
            },
        };
        let value = slot_writes::measured(&measured, votes, standing, carried, self.stamp());
        self.put(ix, value);
        if let Some(probing) = self.checks[ix].probing_mut() {
            probing.fresh = false;
            // A later Down needs its own second opinion.
            probing.confirmed = None;
        }
        self.note_transition(id, known.stood, measured.verdict);
    }

    /// Returns the agreeing and dissenting votes if the Down of `ix` may be written. That requires
    /// that neither overload nor the brake holds it, and a second opinion, which this call starts.
    fn confirmed(&mut self, ix: CheckIx, held_since: Option<Time>) -> Option<(u8, u8)> {
        if self.holds_back(ix, held_since) || self.is_braked(ix) {
            return None;
        }
        let confirmed = self.checks[ix].probing()?.confirmed;
        if confirmed.is_some() {
            return confirmed;
        }
        let panel = Panel {
            roster: self.roster,
            checks: self.checks,
        };
        let path = |ctx: &Ctx<'_>| self.brake.path_signs(ctx, panel.checks, ix);
        self.opinions
            .ask(self.ctx, panel, ix, path)
            .then_some((0, 0))
    }

    /// Returns whether the Down of `ix` must wait because this node's own delay may have caused the
    /// failure. The wait ends after [`LATE_HOLD`], because lasting overload may be POP-wide while
    /// the origin is really down. It does not apply if the origin responded or refused, or a peer
    /// agreed.
    fn holds_back(&mut self, ix: CheckIx, since: Option<Time>) -> bool {
        let is_definite = self.checks[ix].has_definite_failure();
        let Some(probing) = self.checks[ix].probing_mut() else {
            return false;
        };
        let is_certain = is_definite || probing.confirmed.is_some_and(|(agreed, _)| agreed > 0);
        if !self.ctx.load.late || is_certain {
            return false;
        }
        let late_since = since.unwrap_or(self.ctx.load.late_since);
        probing.held_since = Some(late_since);
        let holds = self.ctx.now.since(late_since) < LATE_HOLD;
        self.ctx.counters.downs_held += u64::from(holds && since.is_none());
        holds
    }

    fn is_braked(&mut self, ix: CheckIx) -> bool {
        let survey = Survey::new(self.ctx, self.roster, self.checks);
        let waits_until = match self.brake.gate(&survey, &self.checks[ix]) {
            Clearance::Open => match self.refresh_failure(ix) {
                None => return false,
                deadline => deadline,
            },
            Clearance::OpensAt(until) => Some(until),
            Clearance::Lacks(missing) => Some(self.defer_down(ix, missing)),
            Clearance::Shut { first: false } => None,
            Clearance::Shut { first: true } => {
                let failing = failing(self.checks, self.brake.is_held());
                self.ctx.counters.brakes += 1;
                self.ctx.out.push_back(Output::Hurry(false));
                self.ctx.tell(Event::Braked {
                    held: failing.checks,
                    networks: failing.networks,
                });
                None
            }
        };
        if let Some(probing) = self.checks[ix].probing_mut() {
            probing.waits_until = waits_until;
        }
        true
    }

    fn put(&mut self, ix: CheckIx, value: Value) {
        let id = self.checks[ix].id;
        let priority = self.roster.ranks().score(self.ctx.me(), id);
        self.ctx.store.write_slot(id, priority, value);
        self.ctx.counters.writes += 1;
    }

    /// Writes a weak slot, which shows that this node probes `ix` but cannot measure it.
    fn put_weak(&mut self, ix: CheckIx, standing: &Standing, verdict: Verdict, reason: Cause) {
        self.put(
            ix,
            slot_writes::weak(verdict, reason, standing, self.stamp()),
        );
        self.ctx.counters.weak_slots += 1;
        let check = &mut self.checks[ix];
        // The next measured result must be written, whatever its verdict.
        if let Some(probing) = check.probing_mut() {
            probing.measured = None;
        }
        Assignments::attend(self.ctx, check);
        let id = check.id;
        self.note_transition(id, standing.verdict(), verdict);
    }

    const fn stamp(&self) -> Stamp {
        Stamp {
            me: self.ctx.me(),
            wall_ms: self.ctx.wall_ms,
        }
    }

    fn note_transition(&mut self, check: CheckId, from: Verdict, to: Verdict) {
        if from != to {
            self.ctx.tell(Event::Transition(check, from, to));
        }
    }

    /// Publishes the verdict of the slot `reading` to the table, if that changes the entry.
    fn publish(&mut self, ix: CheckIx, reading: Option<AuthoredSlot>) {
        let (now, config) = (self.ctx.now, self.ctx.config);
        let members = self.roster.members();
        let is_held = reading.is_some_and(|authored| {
            authored.slot.hold == Hold::Live && members.is_current(authored.actor)
        });
        let check = &mut self.checks[ix];
        // The next owner writes its first slot only after a probe of its own.
        let grace = config.unknown_after + excess(check.meta.timeout);
        let deserted = check.deserted_until(now, is_held, grace);
        if let Some(until) = deserted.filter(|&until| until > now) {
            self.timers.set(now, ix, until);
        }
        // The verdict expires once no member has probed the check for the grace period.
        let reading = reading.filter(|_| deserted.is_none_or(|until| until > now));
        let what = reading.map(|authored| {
            let value = authored.slot.value;
            Published {
                verdict: value.verdict,
                reason: value.reason,
                since_ms: value.since_ms,
                latency_us: value.latency_us,
                owner: authored.actor.node,
                frozen: false,
            }
        });
        self.tell_table(ix, what);
    }

    /// Sets the frozen flag of `what` from its owner's state, and publishes it if it has changed.
    fn tell_table(&mut self, ix: CheckIx, mut what: Option<Published>) {
        let check = &self.checks[ix];
        let (id, family) = (check.id, family_of(check.meta.network));
        if let Some(what) = &mut what {
            let owner = self.roster.members().get(what.owner);
            what.frozen = owner.is_some_and(|owner| owner.is_frozen(family));
        }
        if self.checks.publish(ix, what) {
            self.ctx.out.push_back(Output::Publish { check: id, what });
        }
    }

    /// Handles the deadlines of `ix`: an overdue result, a long unmeasured streak, or a backoff.
    fn see_to_overdue(&mut self, ix: CheckIx) {
        let (now, config) = (self.ctx.now, self.ctx.config);
        let delayed_at = self.checks.load.delayed_at;
        let check = &mut self.checks[ix];
        let period = check.meta.interval + check.meta.timeout + config.outcome_slack;
        let Some(probing) = check.probing_mut() else {
            if self.ctx.load.late {
                check.change_rare(|rare| rare.backoff.late_again(now, config.retry_late));
            }
            return;
        };
        if let Some(delayed_at) = delayed_at {
            // Overload delays results but loses none. A result is overdue only after one whole
            // period without overload.
            probing.outcome_due = probing.outcome_due.max(delayed_at + period);
        }
        if now.since(probing.outcome_due) >= LATE && !probing.outcome_graced {
            // This node was stalled at the deadline, so the result may be waiting unread.
            probing.outcome_due = now + config.outcome_slack;
            probing.outcome_graced = true;
        } else if probing.outcome_due <= now {
            probing.outcome_due = now + period;
            // Only some probes of an unmeasured streak are reported. The rest have the same reason.
            let (reason, in_a_row) = probing
                .unmeasured
                .map_or((Unmeasured::Late.cause(), 0), |it| (it.reason, it.in_a_row));
            self.ctx.counters.outcomes_overdue += 1;
            self.take_unmeasured(ix, reason, in_a_row + 1);
        }
        if let Some(probing) = self.checks[ix].probing_mut()
            && let Some(unmeasured) = &mut probing.unmeasured
            && !unmeasured.said
            && now.since(unmeasured.since) >= config.unknown_after
        {
            unmeasured.said = true;
            let reason = unmeasured.reason;
            self.forget_verdict(ix, reason);
        }
    }

    /// Handles a probe that was not measured. If another member could probe the check, this node
    /// gives it up: at once if it has never measured it, and otherwise after `unmeasured_limit`
    /// probes. If it keeps the check and no other member measures it, it writes a weak slot.
    fn take_unmeasured(&mut self, ix: CheckIx, reason: Cause, in_a_row: u32) {
        let (now, config) = (self.ctx.now, self.ctx.config);
        let check = &mut self.checks[ix];
        // A probe that was lost to this node's load is no evidence about its route to the origin.
        let is_excused = reason == Unmeasured::InFlightFull.cause()
            || self.ctx.load.late && reason == Unmeasured::Late.cause();
        let is_new_here = !check.measured_before && !is_excused;
        let Some(probing) = check.probing_mut() else {
            return;
        };
        let before = probing.unmeasured;
        probing.unmeasured = Some(Unmeasurable {
            since: before.map_or(now, |before| before.since),
            in_a_row,
            reason,
            said: before.is_some_and(|before| before.said),
        });
        let me = self.ctx.me();
        let standing = self.standing(ix);
        let elsewhere = standing.measured_by_other(me);
        if (is_new_here || in_a_row >= config.unmeasured_limit)
            && (elsewhere || self.case(ix, &standing).has_alternative())
            && (self.lateness).may_give_up(now, self.ctx.load.late, config)
        {
            self.ctx.counters.unmeasurable += 1;
            self.give_up(ix, &standing, reason, 0);
            return;
        }
        let mine = standing.evidence == Some(me);
        let says_so = mine && (standing.is_weak() || in_a_row < config.unmeasured_limit);
        if elsewhere || says_so {
            return;
        }
        self.ctx.counters.unmeasurable += 1;
        self.put_weak(ix, &standing, standing.verdict(), reason);
    }

    /// Sets the verdict of `ix` to Unknown, because no member could measure it for a long time.
    fn forget_verdict(&mut self, ix: CheckIx, reason: Cause) {
        let standing = self.standing(ix);
        let weak = standing.evidence == Some(self.ctx.me()) && standing.is_weak();
        if !weak || standing.verdict() == Verdict::Unknown {
            return;
        }
        let reason = if self.roster.ranks().eligible() > 1 {
            Unmeasured::Nobody.cause()
        } else {
            reason
        };
        self.put_weak(ix, &standing, Verdict::Unknown, reason);
    }

    /// Stops probing `ix` and declines it for a backoff that grows with each repetition.
    fn give_up(&mut self, ix: CheckIx, standing: &Standing, reason: Cause, dissented: u8) {
        self.stop(ix, Release::Declined);
        let (now, config) = (self.ctx.now, self.ctx.config);
        // After a brief overload, checks should move back early, while the POP is still busy, and
        // not disturb the steady state later.
        let brief =
            reason == Unmeasured::Late.cause() && !self.lateness.lasts(now, self.ctx.load, config);
        let retry = if brief {
            config.retry_late
        } else {
            config.retry
        };
        // Members retry in rank order. Otherwise all would retry at once, each as first candidate.
        let before = u32::try_from(self.case(ix, standing).place_among_all()).unwrap_or(u32::MAX);
        let check = &mut self.checks[ix];
        let turn = check
            .meta
            .interval
            .saturating_mul(before)
            .min(config.retry_max);
        check.change_rare(|rare| (rare.backoff).begin(now + turn, retry, config.retry_max, brief));
        let id = check.id;
        let priority = self.roster.ranks().score(self.ctx.me(), id);
        let value = slot_writes::given_up(reason, dissented, standing, self.stamp());
        if self.ctx.store.decline_check(id, priority, value).is_some() {
            self.ctx.counters.releases += 1;
        }
        self.act_and_publish(ix);
    }
}

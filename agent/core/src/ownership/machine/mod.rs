//! The ownership state machine, which handles each event by reconciling the checks it affects.

mod backlog;
mod expedite;
mod reconcile;
mod timers;

use std::collections::BTreeMap;

use watchfire_wire::message::replica::{FailureShare, Hold, Opinion, Question};
use watchfire_wire::{Actor, CheckId, NodeId, Time, Verdict, Vote};

use self::backlog::Backlog;
use self::reconcile::Reconciler;
use self::timers::Timers;
use super::brake::{
    Brake, Freed, Ruling, Survey, failing, fails, family_of, reaches_origins, would_be_down,
};
use super::checks::{Backoff, CheckIx, Checks, ProbeLoad, Stretch};
use super::config::OwnershipConfig;
use super::context::Ctx;
use super::placement::assignments::{Assignments, Release};
use super::placement::members::Candidacy;
use super::placement::proximity;
use super::placement::ranks::Ranks;
use super::placement::roster::Roster;
use super::placement::shedding::Lateness;
use super::placement::slot_summary::reading;
use super::second_opinion::responder::{Answering, AskedBy, Intake};
use super::second_opinion::rounds::RoundResult;
use super::second_opinion::self_doubt::{Confirmation, RECHECKS};
use super::second_opinion::{Opinions, Panel};
use super::timeouts::excess;
use crate::holdings::Holdings;
use crate::io::{BrakeReleaseReason, CheckMeta, Event, Output, Proximity, Report, ReportKind};
use crate::limits;
use crate::mutations::Mutation;
use crate::replica::{AuthoredSlot, Store};

/// The state machine that decides which checks this node probes and which verdicts it writes.
#[derive(Clone, Debug)]
pub struct Ownership {
    /// Whether this node has started to take part in probing.
    ready: bool,
    roster: Roster,
    checks: Checks,
    timers: Timers,
    /// The checks that are waiting to be reconciled.
    backlog: Backlog,
    /// The checks whose frozen flag must be published, because their owner's brake has changed.
    to_flag: Backlog,
    assignments: Assignments,
    opinions: Opinions,
    answering: Answering,
    brake: Brake,
    lateness: Lateness,
}

impl Ownership {
    /// Creates the state for the agent instance `me`, without any checks or members.
    #[must_use]
    pub fn new(me: Actor) -> Self {
        Self {
            ready: false,
            roster: Roster::new(me.node),
            checks: Checks::default(),
            timers: Timers::default(),
            backlog: Backlog::default(),
            to_flag: Backlog::default(),
            assignments: Assignments::new(),
            // The shift leaves half of the number range for counting upwards.
            opinions: Opinions::numbered_from(me.boot >> 1),
            answering: Answering::default(),
            brake: Brake::default(),
            lateness: Lateness::default(),
        }
    }

    /// Returns the table of configured checks.
    #[must_use]
    pub const fn checks(&self) -> &Checks {
        &self.checks
    }

    /// Returns the number of checks that this node probes.
    #[must_use]
    pub const fn probing(&self) -> usize {
        self.assignments.probing()
    }

    /// Returns the IDs of all known members, including this node.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.roster.members().ids()
    }

    /// Returns whether another member could take over this node's checks.
    #[must_use]
    pub fn has_successor(&self) -> bool {
        self.roster.members().has_successor(self.roster.me())
    }

    /// Returns the ranking of the members for each check.
    #[must_use]
    pub const fn ranks(&self) -> &Ranks {
        self.roster.ranks()
    }

    /// Returns how close this node is to probing `check`, or `None` if it is not configured.
    #[must_use]
    pub fn proximity(
        &self,
        now: Time,
        check: CheckId,
        store: &Store,
        config: &OwnershipConfig,
    ) -> Option<Proximity> {
        let check = &self.checks[self.checks.ix(check)?];
        Some(proximity::of(now, check, &self.roster, store, config))
    }

    /// Returns the record of which checks each member has configured.
    #[must_use]
    pub const fn holdings(&self) -> &Holdings {
        self.roster.holdings()
    }

    /// Returns the holdings for handling their protocol messages. After a change, call
    /// [`apply_holdings_changes`](Self::apply_holdings_changes).
    pub const fn holdings_mut(&mut self) -> &mut Holdings {
        self.roster.holdings_mut()
    }

    /// Returns whether this node has concluded that its own path to the origins is broken.
    #[must_use]
    pub const fn is_blind(&self) -> bool {
        self.opinions.is_blind()
    }

    /// Returns whether this node should advertise that it can probe. A blind node should not. A
    /// node with unhealthy probe threads should only if that problem is POP-wide.
    #[must_use]
    pub fn is_fit(&self, now: Time, prober_healthy: bool) -> bool {
        (prober_healthy || self.roster.members().is_trouble_common(now)) && !self.is_blind()
    }

    /// Records the stretch of the probe intervals, and when overload last delayed a probe.
    pub fn set_probe_load(&mut self, stretch: Stretch, delayed_at: Option<Time>) {
        self.checks.load = ProbeLoad {
            stretch,
            delayed_at,
        };
    }

    /// Returns the brake, which holds back new Down verdicts during a mass failure.
    #[must_use]
    pub const fn brake(&self) -> &Brake {
        &self.brake
    }

    /// Returns the number of failing checks that the brake keeps from turning Down.
    #[must_use]
    pub fn held(&self) -> usize {
        failing(&self.checks, self.brake.is_held()).checks
    }

    /// Returns whether at least a few probes have run after `since`, and most got a response.
    #[must_use]
    pub fn reaches_origins(&self, now: Time, since: Time) -> bool {
        reaches_origins(&self.checks, now, since)
    }

    /// Returns the time at which [`tick`](Self::tick) must be called next.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        self.timers
            .next()
            .min(self.opinions.next_timeout())
            .min(self.answering.next_timeout())
            .min(self.brake.next_timeout())
            .min(self.roster.next_timeout())
            .min(self.lateness.next_timeout())
    }

    /// Returns a time in the past if the backlog has work, and `Time::NEVER` otherwise.
    #[must_use]
    pub fn backlog_due(&self) -> Time {
        self.backlog.due().min(self.to_flag.due())
    }

    /// Reconciles up to [`limits::CHECKS_PER_TURN`] checks from the backlog, and updates the frozen
    /// flags of up to the same number.
    pub fn work_off(&mut self, ctx: &mut Ctx<'_>) {
        let next = self.backlog.take(limits::CHECKS_PER_TURN);
        self.reconciler(ctx).reconcile_all(&next);
        let next = self.to_flag.take(limits::CHECKS_PER_TURN);
        self.reconciler(ctx).flag_anew(&next);
    }

    /// Lets this node start probing, after it has joined the POP or the wait to join has timed out.
    pub fn set_ready(&mut self, ctx: &mut Ctx<'_>) {
        if self.ready {
            return;
        }
        // Apply pending joins first, or this node would consider itself alone and start all checks.
        self.roster.hurry(ctx.now);
        self.take_members(ctx);
        self.ready = true;
        self.reconcile(ctx, self.checks.numbers());
    }

    /// Stops all probing and releases every check. This is the last step before the node leaves.
    pub fn release_all(&mut self, ctx: &mut Ctx<'_>) {
        self.ready = false;
        for ix in self.checks.numbers() {
            self.reconciler(ctx).stop(ix, Release::ToNext);
        }
    }

    /// Handles all timers that have expired by `ctx.now`.
    pub fn tick(&mut self, ctx: &mut Ctx<'_>) {
        self.roster.note_strain(ctx);
        self.take_members(ctx);
        self.roster.holdings_mut().tick(ctx.now);
        self.settle_holdings(ctx);
        self.reconciler(ctx).give_away();
        let due: Vec<CheckIx> = core::iter::from_fn(|| self.timers.pop(ctx.now)).collect();
        self.reconcile(ctx, due);
        let over = self.opinions.tick(ctx, panel(&self.roster, &self.checks));
        self.rounds_over(ctx, over);
        self.answering.tick(ctx.now);
        self.recheck_if_blind(ctx);
        self.review_brake(ctx);
    }

    /// Removes the checks in `remove`, then adds or updates those in `add`. To change whether this
    /// node is able to probe a check, list the check in both.
    pub fn change(&mut self, ctx: &mut Ctx<'_>, add: &[(CheckId, CheckMeta)], remove: &[CheckId]) {
        let written = ctx.store.log_seq_and_digest(ctx.store.local_actor());
        self.remove(ctx, remove);
        self.add(ctx, add, written.map_or(0, |(seq, _)| seq));
    }

    /// Adds or updates `checks`. Own slots with a sequence number above `written` were declined by
    /// the same update, so they are not treated as outdated.
    fn add(&mut self, ctx: &mut Ctx<'_>, checks: &[(CheckId, CheckMeta)], written: u64) {
        let mut added = Vec::with_capacity(checks.len());
        let mut resolved = Vec::new();
        for &(id, meta) in checks {
            if let Some(ix) = self.checks.ix(id) {
                if self.checks[ix].meta.unresolved && !meta.unresolved {
                    resolved.push(ix);
                }
                self.checks.set_meta(ix, meta);
                continue;
            }
            if self.checks.len() >= limits::CHECKS {
                ctx.counters.checks_refused += 1;
                continue;
            }
            let me = ctx.store.local_actor();
            let is_left = |authored: &AuthoredSlot| {
                authored.slot.hold == Hold::Declined
                    && (authored.actor != me || authored.slot.seq <= written)
            };
            let left = ctx.store.winning_slot(id).filter(is_left);
            let outdated = left.map(|authored| (authored.actor, authored.slot.term));
            let ix = self.checks.insert(ctx.now, id, meta, outdated);
            ctx.store.set_check_configured(id, true);
            self.roster.add_check(ix, id);
            added.push(ix);
        }
        let able = added.iter().map(|&ix| &self.checks[ix]);
        let able = able.filter(|check| check.meta.able);
        let able: Vec<CheckId> = able.map(|check| check.id).collect();
        self.roster
            .holdings_mut()
            .update_own_checks(ctx.now, &able, &[]);
        self.reconcile(ctx, added.into_iter().chain(resolved));
    }

    /// Removes and releases `checks`, so that the next candidate that has them takes over.
    fn remove(&mut self, ctx: &mut Ctx<'_>, checks: &[CheckId]) {
        self.roster
            .holdings_mut()
            .update_own_checks(ctx.now, &[], checks);
        for &id in checks {
            let Some(ix) = self.checks.ix(id) else {
                continue;
            };
            if self.checks[ix].is_probed() {
                self.reconciler(ctx).stop(ix, Release::Declined);
            } else if ctx.store.release_check(id, 0, true, None).is_some() {
                ctx.counters.releases += 1;
            }
            ctx.store.set_check_configured(id, false);
            self.checks.remove(ix);
            self.opinions.drop_check(ix);
            self.timers.clear(ix);
            self.roster.remove_check(ix);
        }
    }

    /// Reconciles `checks` after their replicated slots have changed.
    pub fn changed(&mut self, ctx: &mut Ctx<'_>, checks: &[CheckId]) {
        self.reconcile(ctx, self.checks.numbers_of(checks));
    }

    /// Handles a result from a probe thread.
    pub fn report(&mut self, ctx: &mut Ctx<'_>, report: &Report) {
        if let ReportKind::Opinion { ask, answer } = report.kind {
            self.probed_once(ctx, ask, answer);
        } else {
            self.reconciler(ctx).report(report);
        }
    }

    /// Records the new state of the member `node`, or its removal if `view` is `None`. A change to
    /// this node applies at once. Changes to other members are batched until
    /// [`apply_member_changes`](Self::apply_member_changes) is called at the next timeout.
    pub fn set_member(&mut self, ctx: &mut Ctx<'_>, node: NodeId, view: Option<Candidacy>) {
        // Each batch costs a pass over all checks, and a node that is not ready decides nothing.
        let gather = if self.ready {
            ctx.config.gather
        } else {
            ctx.config.gather_joining
        };
        self.roster.note(ctx.now, node, view, gather);
        if node == self.roster.me() {
            self.roster.hurry(ctx.now);
            self.take_members(ctx);
        }
    }

    /// Applies the batched membership changes if they are due, and reconciles the affected checks.
    pub fn take_members(&mut self, ctx: &mut Ctx<'_>) {
        let Some(affected) = self.roster.take_changes(ctx, &self.checks) else {
            return;
        };
        self.reconcile(ctx, affected.checks);
        self.to_flag.extend(ctx.now, affected.flagged.into_iter());
        self.settle_holdings(ctx);
        for node in affected.gone {
            self.brake.forget(node);
            let panel = panel(&self.roster, &self.checks);
            let over = self.opinions.drop_peer(ctx, panel, node);
            self.rounds_over(ctx, over);
        }
    }

    /// Reconciles the checks that are affected by new knowledge of which members have them.
    pub fn settle_holdings(&mut self, ctx: &mut Ctx<'_>) {
        let moved = self.roster.take_moved(&self.checks);
        self.reconcile(ctx, moved);
    }

    /// Handles a request from the live member `from` for a vote in a second opinion.
    pub fn asked(&mut self, ctx: &mut Ctx<'_>, from: Actor, question: Question) {
        let members = self.roster.members();
        if self.answering.is_crowded() {
            self.answering
                .forget_non_members(|node| members.get(node).is_some());
        }
        let me = members.get(self.roster.me());
        let healthy = me.is_some_and(|me| me.healthy);
        let check = question.check;
        let able = self.ready && healthy && self.checks.is_able(check);
        let linger = ctx.config.opinion_bound;
        match self.answering.asked(ctx.now, from, question, able, linger) {
            Intake::Probe(ask) => ctx.out.push_back(Output::Ask { check, ask }),
            Intake::Refused => ctx.counters.opinions_refused += 1,
            Intake::Known => {}
        }
    }

    /// Handles the result of the one-off probe `ask`, which served a peer's request or a self-test.
    fn probed_once(&mut self, ctx: &mut Ctx<'_>, ask: u64, answer: Vote) {
        // If all probes fail on this node, a failure is no evidence about the origin.
        let of_other = self.answering.check_of(ask);
        let ix = of_other.and_then(|check| self.checks.ix(check));
        let fails = ix.filter(|_| answer == Vote::Fail);
        // A node that has just become blind has no probed checks left that could show this.
        let sees_nothing =
            |ix| self.is_blind() || self.brake.path_signs(ctx, &self.checks, ix).sees_nothing;
        let answer = if fails.is_some_and(sees_nothing) {
            Vote::Silent
        } else {
            answer
        };
        match self.answering.probed(ask, answer) {
            Some(AskedBy::Peer) => ctx.counters.opinions += 1,
            Some(AskedBy::Me) if self.opinions.saw(answer) => self.see_again(ctx),
            Some(AskedBy::Me) | None => {}
        }
    }

    /// Handles a vote that the peer `from` returned for one of this node's requests.
    pub fn opinion(&mut self, ctx: &mut Ctx<'_>, from: NodeId, opinion: Opinion) {
        let panel = panel(&self.roster, &self.checks);
        let over = self.opinions.answer(ctx, panel, from, opinion);
        self.rounds_over(ctx, over);
    }

    /// Returns whether vote requests or replies are waiting to be sent.
    #[must_use]
    pub fn has_questions(&self) -> bool {
        self.opinions.has_questions() || self.answering.has_answers()
    }

    /// Removes and returns the queued vote requests, grouped by peer.
    pub fn take_questions(&mut self) -> BTreeMap<NodeId, Vec<Question>> {
        self.opinions.take_questions()
    }

    /// Removes and returns the queued votes, grouped by requester.
    pub fn take_answers(&mut self) -> BTreeMap<Actor, Vec<Opinion>> {
        self.answering.take_answers()
    }

    /// Records the IPv4 and IPv6 failure counts that the member `from` has sent.
    pub fn hear_failures(
        &mut self,
        ctx: &mut Ctx<'_>,
        from: NodeId,
        failure_share: [FailureShare; 2],
    ) {
        self.brake.hear(ctx.now, from, failure_share);
    }

    /// Removes and returns this node's failure counts, if they are due to be sent to peers.
    pub const fn take_failures(&mut self) -> Option<[FailureShare; 2]> {
        self.brake.take_telling()
    }

    /// Confirms, holds or discards the Down of each finished second-opinion round.
    fn rounds_over(&mut self, ctx: &mut Ctx<'_>, over: impl IntoIterator<Item = RoundResult>) {
        for heard in over {
            let ix = heard.ix;
            let path = self.brake.path_signs(ctx, &self.checks, ix);
            let panel = panel(&self.roster, &self.checks);
            match self.opinions.weigh(ctx, panel, heard, path) {
                Confirmation::Held => {}
                Confirmation::Confirmed(votes) => {
                    if let Some(probing) = self.checks[ix].probing_mut() {
                        probing.confirmed = Some(votes);
                    }
                    self.reconciler(ctx).reconcile(ix);
                }
                Confirmation::Overruled(dissented) => {
                    self.reconciler(ctx).overruled(ix, dissented);
                    let (id, probing) = (self.checks[ix].id, self.probing());
                    self.opinions.was_wrong(ctx, id, probing);
                }
            }
        }
    }

    /// Starts a self-test if this node is blind and the test is due.
    fn recheck_if_blind(&mut self, ctx: &mut Ctx<'_>) {
        let Some(wrong) = self.opinions.recheck_due(ctx) else {
            return;
        };
        let is_up = |&id: &CheckId| {
            let check = self.checks.ix(id).map(|ix| &self.checks[ix]);
            let authored = check.and_then(|check| reading(check, ctx.store, &self.roster));
            authored.is_some_and(|authored| authored.slot.value.verdict == Verdict::Up)
        };
        let up: Vec<CheckId> = wrong.into_iter().filter(is_up).take(RECHECKS).collect();
        if up.is_empty() {
            // None of the disputed checks is Up any more, so there is nothing left to test.
            return self.see_again(ctx);
        }
        let known = up.iter().filter_map(|&id| self.checks.ix(id));
        let timeout = known.map(|ix| self.checks[ix].meta.timeout).max();
        let expires = ctx.now + ctx.config.self_test_period() + excess(timeout.unwrap_or_default());
        self.opinions.rechecks(up.len(), expires);
        for check in up {
            let ask = self.answering.ask_self(check, expires);
            ctx.out.push_back(Output::Ask { check, ask });
        }
    }

    fn see_again(&mut self, ctx: &mut Ctx<'_>) {
        self.opinions.end_doubt(ctx);
        // Checks that were given up because of the blindness may be taken back.
        let is_given_up = |&ix: &CheckIx| self.checks[ix].rare().backoff.until.is_some();
        let given_up: Vec<CheckIx> = self.checks.numbers().filter(is_given_up).collect();
        for &ix in &given_up {
            self.checks[ix].change_rare(|rare| rare.backoff = Backoff::default());
        }
        self.reconcile(ctx, given_up);
    }

    /// Queues this node's failure counts and re-evaluates an engaged brake, if either is due.
    fn review_brake(&mut self, ctx: &mut Ctx<'_>) {
        if self.brake.next_timeout() > ctx.now {
            return;
        }
        self.brake
            .tell(&Survey::new(ctx, &self.roster, &self.checks));
        if !self.brake.reviews(ctx.now, &ctx.config.brake)
            || ctx.config.mutations.on(Mutation::BrakeNeverLetsGo)
        {
            return;
        }
        for family in 0..2 {
            let survey = Survey::new(ctx, &self.roster, &self.checks);
            match self.brake.review(&survey, family) {
                Ruling::Free(freed) => self.let_go(ctx, family, freed),
                Ruling::Blind => return self.turn_blind(ctx),
                Ruling::Hold => {}
            }
        }
    }

    /// Releases the brake and counts all failing checks as overruled, so that peers take them over.
    fn turn_blind(&mut self, ctx: &mut Ctx<'_>) {
        for family in 0..2 {
            self.brake.let_go(family);
        }
        tell_released(ctx, BrakeReleaseReason::Blind);
        for check in self.checks.own().filter(|check| fails(check)) {
            self.opinions
                .was_wrong(ctx, check.id, self.assignments.probing());
        }
    }

    /// Releases the brake for `family`. If the failures are real, each check that was probed again
    /// during the hold proceeds to its second opinion. All other failing checks restart at their
    /// regular phase and must fail again, which avoids a burst of Downs or of probes.
    fn let_go(&mut self, ctx: &mut Ctx<'_>, family: usize, freed: Freed) {
        let Some(hold) = self.brake.hold_on(family) else {
            return;
        };
        let (why, is_real) = match freed {
            Freed::Passing => (BrakeReleaseReason::Passing, false),
            Freed::References => (BrakeReleaseReason::References, !hold.was_dark),
            Freed::Bound => (BrakeReleaseReason::Bound, true),
        };
        if self.brake.let_go(family) {
            tell_released(ctx, why);
        }
        if freed == Freed::Passing {
            let timeout = self.checks.own().map(|check| check.meta.timeout).max();
            let window = ctx.config.blind_window + excess(timeout.unwrap_or_default());
            self.brake.begins_anew(family, ctx.now + window);
        }
        let held_for = ctx.now.since(hold.since);
        let mut going_on = Vec::new();
        for ix in self.checks.numbers() {
            let check = &self.checks[ix];
            if family_of(check.meta.network) != family || !would_be_down(check) {
                continue;
            }
            let goes_on = is_real && self.checks.interval(check) <= held_for;
            if !goes_on {
                self.reconciler(ctx).begin_anew(ix);
            }
            if let Some(probing) = self.checks[ix].probing_mut() {
                probing.path.believed = is_real;
            }
            if goes_on {
                going_on.push(ix);
            }
        }
        self.reconcile(ctx, going_on);
    }

    /// Reconciles one turn's worth of `checks` now, and appends the rest to the backlog.
    fn reconcile(&mut self, ctx: &mut Ctx<'_>, checks: impl IntoIterator<Item = CheckIx>) {
        let mut checks = checks.into_iter();
        let first: Vec<CheckIx> = checks.by_ref().take(limits::CHECKS_PER_TURN).collect();
        self.reconciler(ctx).reconcile_all(&first);
        self.backlog.extend(ctx.now, checks);
    }

    const fn reconciler<'a, 'c>(&'a mut self, ctx: &'a mut Ctx<'c>) -> Reconciler<'a, 'c> {
        Reconciler {
            ctx,
            ready: self.ready,
            roster: &self.roster,
            checks: &mut self.checks,
            timers: &mut self.timers,
            assignments: &mut self.assignments,
            opinions: &mut self.opinions,
            brake: &mut self.brake,
            lateness: &mut self.lateness,
        }
    }
}

const fn panel<'a>(roster: &'a Roster, checks: &'a Checks) -> Panel<'a> {
    Panel { roster, checks }
}

fn tell_released(ctx: &mut Ctx<'_>, why: BrakeReleaseReason) {
    ctx.out.push_back(Output::Hurry(true));
    ctx.tell(Event::Released(why));
}

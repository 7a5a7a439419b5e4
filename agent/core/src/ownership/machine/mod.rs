//! The ownership state machine, which handles each event by reconciling the checks it affects.

mod announced;
mod backlog;
mod reconcile;
mod timers;

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::replica::{FailureShare, Hold, Opinion, ProbeRequest};
use watchfire_wire::{Actor, CheckId, NodeId, ProbePurpose, Time, Verdict, Vote};

use self::announced::AnnouncedChecks;
use self::backlog::Backlog;
pub use self::reconcile::Clearance;
use self::reconcile::{PrivateProbes, Reconciler};
use self::timers::Timers;
use super::avoided::AvoidedChecks;
use super::brake::Brake;
use super::checks::{Backoff, Check, CheckIx, Checks, Presence, ProbeLoad, Streak, Stretch};
use super::config::OwnershipConfig;
use super::context::Ctx;
use super::failure::Failures;
use super::path::{Obstacle, PathState, Paths, Summaries, family_of};
use super::placement::assignments::{Assignments, Release};
use super::placement::members::Candidacy;
use super::placement::proximity::compute_proximity;
use super::placement::ranks::Ranks;
use super::placement::roster::{AWAITED_PROBE_MAX, Roster};
use super::placement::shedding::LoadShedder;
use super::placement::slot_view::declining_members;
use super::second_opinion::responder::{Responder, VoteAdmission};
use super::second_opinion::rounds::RoundResult;
use super::second_opinion::tally::Confirmation;
use super::second_opinion::{SecondOpinions, VoterPool};
use crate::holdings::Holdings;
use crate::io::{BrakeReleaseReason, CheckMeta, Event, Output, Proximity, Report, ReportKind};
use crate::limits;
use crate::limits::PATH_LOCAL_WAIT;
use crate::mutations::Mutation;
use crate::replica::{AuthoredSlot, Store};

/// The state machine that decides which checks this node probes and which verdicts it writes.
#[derive(Clone, Debug)]
pub struct Ownership {
    /// Whether this node has started to take part in probing.
    ready: bool,
    roster: Roster,
    checks: Checks,
    announced: AnnouncedChecks,
    pub(crate) avoided: AvoidedChecks,
    timers: Timers,
    /// The checks whose ownership and verdict are waiting to be re-evaluated (reconciled).
    backlog: Backlog,
    /// The checks whose frozen flag must be published, because their owner's brake has changed.
    flag_backlog: Backlog,
    assignments: Assignments,
    private: PrivateProbes,
    opinions: SecondOpinions,
    responder: Responder,
    brake: Brake,
    shedder: LoadShedder,
    paths: Paths,
    summaries: Summaries,
    is_blind: bool,
    draining_since: Option<Time>,
    /// The time at which the limits on second opinions were last adapted to the probe rate.
    limits_scaled_at: Option<Time>,
}

impl Ownership {
    /// Creates the state for the agent instance `me`, without any checks or members.
    #[must_use]
    pub fn new(me: Actor) -> Self {
        Self {
            ready: false,
            roster: Roster::new(me.node),
            checks: Checks::default(),
            announced: AnnouncedChecks::new(),
            avoided: AvoidedChecks::default(),
            timers: Timers::default(),
            backlog: Backlog::default(),
            flag_backlog: Backlog::default(),
            assignments: Assignments::new(),
            private: PrivateProbes::default(),
            // The shift leaves half of the number range for counting upwards.
            opinions: SecondOpinions::with_first_request_id(me.boot >> 1),
            responder: Responder::default(),
            brake: Brake::default(),
            shedder: LoadShedder::default(),
            paths: Paths::default(),
            summaries: Summaries::default(),
            is_blind: false,
            draining_since: None,
            limits_scaled_at: None,
        }
    }

    /// Returns the table of configured checks.
    #[must_use]
    pub const fn checks(&self) -> &Checks {
        &self.checks
    }

    /// Returns the number of checks that this node probes.
    #[must_use]
    pub(crate) const fn probed_count(&self) -> usize {
        self.assignments.probed_count()
    }

    /// Returns the IDs of all known members, including this node.
    pub(crate) fn member_ids(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.roster.members.ids()
    }

    /// Returns whether another member could take over this node's checks.
    #[must_use]
    pub(crate) fn has_successor(&self) -> bool {
        self.roster.members.has_successor(self.roster.me)
    }

    /// Returns the ranking of the members for each check.
    #[must_use]
    pub const fn ranks(&self) -> &Ranks {
        &self.roster.ranks
    }

    /// Returns how likely this node is to have to probe `check`, or `None` if it is not configured.
    #[must_use]
    pub(crate) fn proximity(
        &self,
        now: Time,
        check: CheckId,
        store: &Store,
        config: &OwnershipConfig,
    ) -> Option<Proximity> {
        let check = self.find_check(check)?;
        Some(compute_proximity(now, check, &self.roster, store, config))
    }

    /// Returns the record of which checks each member has configured.
    #[must_use]
    pub(crate) const fn holdings(&self) -> &Holdings {
        &self.roster.holdings
    }

    /// Returns the tracker of each member's configured checks, for passing messages to it. After a
    /// change, call [`apply_holdings_changes`](Self::apply_holdings_changes).
    pub(crate) const fn holdings_mut(&mut self) -> &mut Holdings {
        &mut self.roster.holdings
    }

    /// Returns whether this node has concluded that its own path to the origins is broken.
    #[must_use]
    pub(crate) const fn is_blind(&self) -> bool {
        self.is_blind
    }

    /// Returns whether this node should advertise that it can probe. The result is `false` if the
    /// node is blind, or if its probe threads are unhealthy and that problem is not POP-wide.
    #[must_use]
    pub(crate) fn is_fit_to_probe(&self, now: Time, prober_healthy: bool) -> bool {
        (prober_healthy || self.roster.members.is_pop_wide_problem(now)) && !self.is_blind()
    }

    /// Records by how much overload lengthens probe intervals, and when it last delayed a probe.
    pub(crate) fn set_probe_load(&mut self, stretch: Stretch, delayed_at: Option<Time>) {
        self.checks.load = ProbeLoad {
            stretch,
            delayed_at,
        };
    }

    /// Returns the brake, which holds back new Down verdicts during a mass failure.
    #[must_use]
    pub(crate) const fn brake(&self) -> &Brake {
        &self.brake
    }

    /// Returns the number of failing checks that the brake keeps from turning Down.
    #[must_use]
    pub(crate) fn held_check_count(&self) -> usize {
        self.failing_checks(|family| self.brake.engaged_families()[family])
            .count()
    }

    /// Returns the time at which `tick` must be called next.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        self.timers
            .next_deadline()
            .min(self.opinions.rounds.next_timeout())
            .min(self.responder.next_timeout())
            .min(self.opinions.prompt.served.next())
            .min(self.paths.next_timeout())
            .min(self.summaries.next_timeout())
            .min(self.roster.next_timeout())
            .min(self.shedder.next_timeout())
    }

    /// Returns a time in the past if the backlog has work, and `Time::NEVER` otherwise.
    #[must_use]
    pub fn backlog_deadline(&self) -> Time {
        self.backlog.deadline().min(self.flag_backlog.deadline())
    }

    /// Re-evaluates up to `limits::CHECKS_PER_TURN` queued checks, and publishes up to the same
    /// number of queued changes to the table's frozen flag.
    pub fn process_backlog(&mut self, ctx: &mut Ctx<'_>) {
        let next = self.backlog.take_oldest(limits::CHECKS_PER_TURN);
        self.reconciler(ctx).reconcile_all(&next);
        let next = self.flag_backlog.take_oldest(limits::CHECKS_PER_TURN);
        self.reconciler(ctx).update_frozen_flags(&next);
    }

    /// Lets this node start probing, after it has joined the POP or the wait to join has timed out.
    pub fn set_ready(&mut self, ctx: &mut Ctx<'_>) {
        if self.ready {
            return;
        }
        // Apply pending joins first, or this node would consider itself alone and start all checks.
        self.roster.members.make_changes_due(ctx.now);
        self.apply_member_changes(ctx);
        self.ready = true;
        self.reconcile_or_defer(ctx, self.checks.indices());
    }

    /// Stops all probing and releases every check. This is the last step before the node leaves.
    pub(crate) fn release_all(&mut self, ctx: &mut Ctx<'_>) {
        self.ready = false;
        for ix in self.checks.indices() {
            self.reconciler(ctx).stop_probing(ix, Release::ToNext);
            self.reconciler(ctx).stop_private_probes(ix);
        }
    }

    /// Handles all timers that have expired by `ctx.now`.
    pub(crate) fn tick(&mut self, ctx: &mut Ctx<'_>) {
        self.roster.record_overload(ctx);
        self.apply_member_changes(ctx);
        for actor in self.roster.members.take_silence_changes(ctx.now) {
            let checks = Vec::from_iter(ctx.store.slots_by_actor(actor).map(|slot| slot.check));
            self.backlog
                .extend(ctx.now, self.checks.indices_of(&checks).into_iter());
        }
        self.roster.holdings.tick(ctx.now);
        self.apply_holdings_changes(ctx);
        self.reconciler(ctx).shed_check_if_late();
        let due: Vec<CheckIx> = core::iter::from_fn(|| self.timers.pop_expired(ctx.now)).collect();
        self.reconcile_or_defer(ctx, due);
        let pool = voter_pool(&self.roster, &self.checks, &self.paths);
        let finished = self.opinions.tick(ctx, pool);
        self.finish_rounds(ctx, finished);
        self.expire_prompt_votes(ctx);
        self.responder.tick(ctx.now);
        if self.paths.next_timeout().min(self.summaries.next_timeout()) <= ctx.now {
            self.advance_paths(ctx);
        }
    }

    /// Withdraws the verdicts that this node's `stall` has left without a probe for too long.
    pub(crate) fn on_stall(&mut self, ctx: &mut Ctx<'_>, stall: core::time::Duration) {
        let probed: Vec<CheckIx> = self.checks.probed_checks().map(|check| check.ix).collect();
        for ix in probed {
            self.reconciler(ctx).distrust_after_stall(ix, stall);
        }
    }

    /// Removes the checks in `remove`, then adds or updates those in `add`. To change whether this
    /// node is able to probe a check, list the check in both.
    pub fn update_checks(
        &mut self,
        ctx: &mut Ctx<'_>,
        add: &[(CheckId, CheckMeta)],
        remove: &[CheckId],
    ) {
        let written = ctx.store.claim_for_actor(ctx.store.local_actor()).seq;
        self.remove_checks(ctx, remove);
        self.add_checks(ctx, add, written);
    }

    /// Adds or updates `checks`. `written` is the sequence number of this node's log before the
    /// configuration change. Records that the change itself wrote are not treated as outdated.
    fn add_checks(&mut self, ctx: &mut Ctx<'_>, checks: &[(CheckId, CheckMeta)], written: u64) {
        let mut added = Vec::with_capacity(checks.len());
        let mut resolved = Vec::new();
        for &(id, meta) in checks {
            if let Some(ix) = self.checks.index_of(id) {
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
            self.checks[ix].presence = self.announced.classify(ctx.now, id);
            ctx.store.set_check_configured(id, true);
            self.roster.ranks.insert(ix, id);
            added.push(ix);
        }
        let able = added.iter().map(|&ix| &self.checks[ix]);
        let able = able.filter(|check| check.meta.able && !check.is_announced());
        let able: Vec<CheckId> = able.map(|check| check.id).collect();
        self.roster.holdings.update_own_checks(ctx.now, &able, &[]);
        self.reconcile_or_defer(ctx, added.into_iter().chain(resolved));
    }

    /// Removes and releases `checks`, so that the next-ranked member that has them takes over.
    fn remove_checks(&mut self, ctx: &mut Ctx<'_>, checks: &[CheckId]) {
        self.roster.holdings.update_own_checks(ctx.now, &[], checks);
        for &id in checks {
            let Some(ix) = self.checks.index_of(id) else {
                continue;
            };
            if self.checks[ix].is_probed() {
                self.reconciler(ctx).stop_probing(ix, Release::Declined);
            } else if ctx.store.release_check(id, 0, true, None).is_some() {
                ctx.counters.releases += 1;
            }
            self.reconciler(ctx).stop_private_probes(ix);
            ctx.store.set_check_configured(id, false);
            self.checks.remove(ix);
            self.avoided.set(id, false);
            self.shedder.forget(id);
            self.opinions.rounds.cancel_round(ix);
            self.timers.cancel(ix);
            self.roster.ranks.remove(ix);
        }
    }

    /// Re-evaluates the owner and verdict of `checks` after their replicated records have changed.
    pub fn on_slots_changed(&mut self, ctx: &mut Ctx<'_>, checks: &[CheckId]) {
        self.shedder.record_peer_declines(ctx, checks);
        self.reconcile_or_defer(ctx, self.checks.indices_of(checks));
    }

    /// Handles a result from a probe thread.
    pub(crate) fn on_probe_report(&mut self, ctx: &mut Ctx<'_>, report: &Report) {
        if let ReportKind::Opinion { tag, answer } = report.kind {
            if let ProbePurpose::PathTest { .. } = tag.purpose {
                self.paths.on_probe_result(ctx.now, tag.id, answer);
                self.advance_paths(ctx);
            } else {
                self.cast_vote(ctx, tag.id, answer);
            }
        } else {
            self.scale_opinion_limits(ctx.now);
            self.reconciler(ctx).on_probe_report(report);
        }
    }

    /// Adapts the rate limits on second opinions to this node's probe rate, at most once a second.
    fn scale_opinion_limits(&mut self, now: Time) {
        if (self.limits_scaled_at).is_none_or(|at| now.saturating_duration_since(at).as_secs() > 0)
        {
            self.limits_scaled_at = Some(now);
            let per_s = (self.checks.probe_rate()).saturating_mul(limits::OPINIONS_PER_PROBE);
            self.responder.raise_rate_limit(per_s);
            self.opinions.rounds.raise_rate_limit(per_s);
        }
    }

    /// Records the new state of the member `node`, or its removal if `view` is `None`. A change to
    /// this node applies at once. Changes to other members are batched until
    /// [`apply_member_changes`](Self::apply_member_changes) is called at the next timeout.
    pub fn set_member(&mut self, ctx: &mut Ctx<'_>, node: NodeId, view: Option<Candidacy>) {
        // Each batch costs a scan of all checks, and a node that is not ready decides nothing.
        let gather = if self.ready {
            ctx.config.gather
        } else {
            ctx.config.gather_joining
        };
        self.roster
            .members
            .queue_change(ctx.now, node, view, gather);
        if node == self.roster.me {
            self.draining_since = match view {
                Some(view) if view.draining => self.draining_since.or(Some(ctx.now)),
                _ => None,
            };
            self.roster.members.make_changes_due(ctx.now);
            self.apply_member_changes(ctx);
        }
    }

    /// Applies the batched membership changes if they are due, and reconciles the affected checks.
    pub fn apply_member_changes(&mut self, ctx: &mut Ctx<'_>) {
        let Some(affected) = self.roster.apply_changes(ctx, &self.checks) else {
            return;
        };
        self.reconcile_or_defer(ctx, affected.checks);
        self.flag_backlog
            .extend(ctx.now, affected.flagged.into_iter());
        self.apply_holdings_changes(ctx);
        for node in affected.gone {
            let pool = voter_pool(&self.roster, &self.checks, &self.paths);
            let finished = self.opinions.on_peer_departed(ctx, pool, node);
            self.finish_rounds(ctx, finished);
        }
    }

    /// Re-evaluates the checks for which this node has learned more about which members have them.
    pub(crate) fn apply_holdings_changes(&mut self, ctx: &mut Ctx<'_>) {
        let moved = self.roster.take_checks_to_rerank(&self.checks);
        self.reconcile_or_defer(ctx, moved);
    }

    /// Handles a request from the live member `from` for a vote in a second opinion.
    pub(crate) fn on_vote_request(
        &mut self,
        ctx: &mut Ctx<'_>,
        from: Actor,
        question: ProbeRequest,
    ) {
        self.scale_opinion_limits(ctx.now);
        let members = &self.roster.members;
        if self.responder.has_too_many_requesters() {
            self.responder
                .forget_non_members(|node| members.get(node).is_some());
        }
        let me = members.get(self.roster.me);
        let healthy = me.is_some_and(|me| me.healthy);
        let check = question.check;
        let able = healthy
            && self.checks.can_probe(check)
            && (!question.is_prompt() || self.can_vote_promptly(ctx.now, check));
        let linger = ctx.config.opinion_bound;
        let responder = &mut self.responder;
        match responder.on_vote_request(ctx.now, from, question, able, linger) {
            VoteAdmission::Probe(request_id) => {
                if question.is_prompt() {
                    self.opinions
                        .prompt
                        .served
                        .insert(request_id, ctx.now + question.wait());
                }
                let tag = ProbePurpose::Vote.tag(request_id);
                ctx.out.push_back(Output::ProbeOnce { check, tag });
            }
            VoteAdmission::Refused => ctx.counters.opinions_refused += 1,
            VoteAdmission::Known => {}
        }
    }

    /// Replies with the result of the probe `request_id`, which served a peer's request for a vote.
    fn cast_vote(&mut self, ctx: &mut Ctx<'_>, request_id: u64, answer: Vote) {
        // A failure is no evidence if nothing responds here although peers reach origins. A joining
        // node knows nothing about its path yet.
        let check = self
            .responder
            .pending_check(request_id)
            .and_then(|id| self.find_check(id));
        let is_contradicted = self
            .opinions
            .tally
            .is_contradicted(ctx.now, limits::UNCONFIRMED_WAIT);
        let lacks_path = check
            .map(|check| family_of(check.meta.network))
            .is_some_and(|family| {
                self.paths.states[family].is_dead()
                    || is_contradicted && self.paths.may_be_silent(family)
            });
        let abstains = answer == Vote::Fail && (lacks_path || !self.ready);
        let answer = if abstains { Vote::Abstain } else { answer };
        ctx.counters.opinions += u64::from(self.responder.on_probe_result(request_id, answer));
    }

    /// Handles a vote that the peer `from` returned for one of this node's requests.
    pub(crate) fn on_vote_received(&mut self, ctx: &mut Ctx<'_>, from: NodeId, opinion: Opinion) {
        if self.opinions.prompt.accept(from, opinion) {
            return;
        }
        self.reconciler(ctx).on_review_vote(opinion);
        if opinion.answer == Vote::Pass {
            self.paths.on_pass_vote(ctx.now, opinion.check);
        }
        let pool = voter_pool(&self.roster, &self.checks, &self.paths);
        let finished = self.opinions.on_vote_received(ctx, pool, from, opinion);
        self.finish_rounds(ctx, finished);
    }

    /// Returns whether vote requests or replies are waiting to be sent.
    #[must_use]
    pub(crate) fn has_vote_messages(&self) -> bool {
        self.opinions.rounds.has_requests() || self.responder.has_replies()
    }

    /// Removes and returns the queued vote requests, grouped by peer.
    pub(crate) fn take_vote_requests(&mut self) -> BTreeMap<NodeId, Vec<ProbeRequest>> {
        self.opinions.rounds.take_requests()
    }

    /// Removes and returns the queued votes, grouped by requester.
    pub(crate) fn take_vote_replies(&mut self) -> BTreeMap<Actor, Vec<Opinion>> {
        self.responder.take_replies()
    }

    /// Confirms, postpones or discards the pending Down verdict of each finished second opinion.
    fn finish_rounds(&mut self, ctx: &mut Ctx<'_>, rounds: impl IntoIterator<Item = RoundResult>) {
        for round in rounds {
            let ix = round.ix;
            let measured = self.checks[ix].measured();
            if measured.is_some_and(|last| last.verdict != Verdict::Down) {
                self.opinions.rounds.early.insert(ix, round);
                continue;
            }
            let pool = voter_pool(&self.roster, &self.checks, &self.paths);
            match self.opinions.conclude_round(ctx, pool, round) {
                Confirmation::Held => self.reconciler(ctx).announce_held_failure(ix),
                Confirmation::Confirmed(votes) => {
                    if let Some(probing) = self.checks[ix].probing_mut() {
                        probing.confirmed = Some(votes);
                    }
                    self.reconciler(ctx).reconcile(ix);
                }
                Confirmation::Overruled(dissented) => {
                    self.reconciler(ctx).on_overruled(ix, dissented)
                }
            }
        }
    }

    /// Re-evaluates the first `CHECKS_PER_TURN` of `checks` now, and queues the rest in the
    /// backlog.
    fn reconcile_or_defer(&mut self, ctx: &mut Ctx<'_>, checks: impl IntoIterator<Item = CheckIx>) {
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
            private: &mut self.private,
            opinions: &mut self.opinions,
            brake: &mut self.brake,
            paths: &mut self.paths,
            shedder: &mut self.shedder,
            avoided: &mut self.avoided,
        }
    }

    pub(crate) fn set_announced(&mut self, ctx: &mut Ctx<'_>, id: CheckId, is_announced: bool) {
        let (has_changed, presence) = match is_announced {
            true => (self.announced.ids.insert(id), Presence::Announced),
            false => (self.announced.ids.remove(&id), Presence::Listed),
        };
        if has_changed && let Some(ix) = self.checks.index_of(id) {
            self.checks[ix].presence = presence;
            self.set_listed(ctx.now, id, !is_announced && self.checks[ix].meta.able);
            self.backlog.extend(ctx.now, std::iter::once(ix));
        }
    }

    pub(crate) fn prioritize(&mut self, checks: impl IntoIterator<Item = CheckId>) {
        self.announced.prioritized = checks.into_iter().collect();
    }

    /// Adds `id` to the advertised set, or removes it.
    pub(crate) fn set_listed(&mut self, now: Time, id: CheckId, is_listed: bool) {
        match is_listed {
            true => self.roster.holdings.update_own_checks(now, &[id], &[]),
            false => self.roster.holdings.update_own_checks(now, &[], &[id]),
        }
    }

    pub(crate) fn is_announced(&self, id: CheckId) -> bool {
        self.announced.ids.contains(&id)
    }

    pub(crate) fn count_announced(&self) -> (usize, usize) {
        if self.announced.ids.is_empty() {
            return (0, 0);
        }
        let counts = |check: &&Check| check.is_announced() && check.configured && check.meta.able;
        (
            self.checks.iter().filter(counts).count(),
            self.checks.probed_checks().filter(counts).count(),
        )
    }

    /// See [`Node::schedule_early_vote`](crate::node::Node::schedule_early_vote).
    pub(crate) fn schedule_early_vote(&mut self, ctx: &Ctx<'_>, check: CheckId, at: Time) {
        if let Some(ix) = self.checks.index_of(check)
            && let Some(probing) = self.checks[ix].probing_mut()
            && probing
                .last
                .measured()
                .is_some_and(|last| last.contrary > 0)
        {
            probing.next.early_vote_at = Some(at);
            self.timers.advance_deadline(ctx.now, ix, at);
        }
    }

    /// Records the IPv4 and IPv6 failure counts that another member has sent.
    pub(crate) fn on_failure_counts(
        &mut self,
        ctx: &mut Ctx<'_>,
        from: NodeId,
        share: [FailureShare; 2],
    ) {
        (self.summaries).on_counts(ctx.now, (from, share), &mut self.paths, &ctx.config.brake);
    }

    /// Removes and returns this node's failure counts, if they are due to be sent to peers.
    pub(crate) const fn take_failure_counts(&mut self) -> Option<[FailureShare; 2]> {
        self.summaries.outgoing.take()
    }

    pub(crate) const fn path_states(&self) -> [PathState; 2] {
        self.paths.states
    }

    /// See [`Node::clear_local_down`](crate::node::Node::clear_local_down).
    pub(crate) fn clear_local_down(
        &mut self,
        now: Time,
        check: CheckId,
        failures: Failures,
        due_at: Time,
    ) -> Clearance {
        let Some(ix) = self.checks.index_of(check) else {
            return Clearance::Denied;
        };
        let check = &mut self.checks[ix];
        match self
            .paths
            .find_obstacle(now, check, failures, due_at + PATH_LOCAL_WAIT)
        {
            Some(Obstacle::Outage) => Clearance::Denied,
            Some(Obstacle::Loss | Obstacle::Untested) => Clearance::Pending,
            // No vote backs a local Down, so an unknown path is not enough.
            None if self.paths.is_silent(family_of(check.meta.network)) => Clearance::Denied,
            None => Clearance::Granted,
        }
    }

    pub(crate) fn on_local_failure(
        &mut self,
        ctx: &mut Ctx<'_>,
        check: CheckId,
        failures: Failures,
    ) {
        if let Some(ix) = self.checks.index_of(check) {
            self.paths
                .listen(ctx, &self.checks, &self.checks[ix], failures);
        }
    }

    /// Requests a vote on `check` from its highest-ranked member whose brake is released.
    pub(crate) fn request_single_vote(&mut self, ctx: &Ctx<'_>, check: CheckId) {
        let Some(check) = self.checks.index_of(check).map(|ix| &self.checks[ix]) else {
            return;
        };
        let (members, family) = (&self.roster.members, family_of(check.meta.network));
        let is_braked = |node| {
            members
                .get(node)
                .is_some_and(|member| member.is_frozen(family))
        };
        for voter in self.roster.select_voters(check, ctx.store, &is_braked, 1) {
            let wait = ctx.config.opinion_deadline(check.meta.timeout, false);
            self.opinions
                .rounds
                .queue_single_request(voter, |id| ProbeRequest::new(id, check.id, wait));
        }
    }

    /// Runs the path tests, and acts on their results.
    fn advance_paths(&mut self, ctx: &mut Ctx<'_>) {
        let (before, mut votes) = (self.paths.states, Vec::new());
        let has_changed = self.paths.advance(ctx, &self.checks, &mut votes);
        for check in votes {
            self.request_single_vote(ctx, check);
        }
        (self.summaries).advance(ctx.now, has_changed, &self.paths, &ctx.config.brake);
        if self.paths.is_blind() != self.is_blind {
            self.set_blind(ctx, !self.is_blind);
        }
        for (family, before) in before.into_iter().enumerate() {
            let release = self.find_release(ctx, family, before);
            if has_changed || release.is_some() {
                self.resume_failures(ctx, family, release);
            }
        }
    }

    /// Returns why the failures of `family` are no longer held, if that has just happened.
    fn find_release(
        &self,
        ctx: &Ctx<'_>,
        family: usize,
        before: PathState,
    ) -> Option<BrakeReleaseReason> {
        let (config, state, since) = (
            &ctx.config.brake,
            self.paths.states[family],
            self.brake.since[family],
        );
        let limit = if self.paths.is_fully_unreachable(family) {
            config.hold_dark
        } else {
            config.hold
        };
        if ctx.config.mutations.is_enabled(Mutation::BrakeNeverLetsGo) {
            None
        } else if state.is_cut_off() {
            since.map(|_| BrakeReleaseReason::Blind)
        } else if state.is_holding() {
            since
                .filter(|&since| ctx.now.saturating_duration_since(since) >= limit)
                .map(|_| BrakeReleaseReason::Bound)
        } else if !before.is_holding() || !config.enabled {
            None
        } else if self.paths.reaches_only_references(family) {
            Some(BrakeReleaseReason::References)
        } else if self.paths.has_failure_ratio(family, config.release_share) {
            Some(BrakeReleaseReason::Split)
        } else {
            Some(BrakeReleaseReason::Passing)
        }
    }

    /// Releases the brake for `family` if there is a reason, and evaluates its failing checks again.
    /// If the path has recovered, they restart on schedule, which avoids a burst of votes.
    fn resume_failures(
        &mut self,
        ctx: &mut Ctx<'_>,
        family: usize,
        release: Option<BrakeReleaseReason>,
    ) {
        if let Some(reason) = release
            && self.brake.since[family].take().is_some()
            && self.brake.since[1 - family].is_none()
        {
            ctx.emit_event(Event::Released(reason));
        }
        let failing: Vec<CheckIx> = self
            .failing_checks(|of| of == family)
            .map(|check| check.ix)
            .collect();
        for &ix in &failing {
            // After a reunion, the failures may have been this node's own, even if many remain.
            let has_rejoined = |streak: Streak| {
                self.roster
                    .members
                    .has_join_since(streak.started_at, ctx.config)
            };
            let is_outdated = match release {
                Some(BrakeReleaseReason::Split) => {
                    self.checks[ix].streak().is_some_and(has_rejoined)
                }
                other => other == Some(BrakeReleaseReason::Passing),
            };
            if is_outdated {
                self.reconciler(ctx).restart_probing(ix);
            } else if let Some(streak) = self.checks[ix]
                .probing_mut()
                .and_then(|probing| probing.streak.as_mut())
            {
                streak.is_accepted |= release == Some(BrakeReleaseReason::Bound);
            }
        }
        self.reconcile_or_defer(ctx, failing);
    }

    /// Returns the checks that fail without a response and are not Down, in the selected families.
    fn failing_checks(&self, is_selected: impl Fn(usize) -> bool) -> impl Iterator<Item = &Check> {
        let failing = self.checks.silently_failing_checks();
        failing.filter(move |check| is_selected(family_of(check.meta.network)))
    }

    fn set_blind(&mut self, ctx: &mut Ctx<'_>, is_blind: bool) {
        self.is_blind = is_blind;
        ctx.emit_event(Event::Blind(is_blind));
        // Checks that were given up because of the blindness may be taken back.
        let is_given_up =
            |&ix: &CheckIx| !is_blind && self.checks[ix].rare_state().backoff.until.is_some();
        let given_up: Vec<CheckIx> = self.checks.indices().filter(is_given_up).collect();
        for &ix in &given_up {
            self.checks[ix].update_rare_state(|rare| rare.backoff = Backoff::default());
        }
        self.reconcile_or_defer(ctx, given_up);
    }

    /// Sets the live members whose verdicts do not reach this node, and whether to probe their checks.
    pub(crate) fn set_stalled_members(
        &mut self,
        ctx: &mut Ctx<'_>,
        members: BTreeMap<NodeId, bool>,
    ) {
        self.private.stalled = members;
        self.reconcile_or_defer(ctx, self.checks.indices());
    }

    pub(crate) const fn stalled_members(&self) -> &BTreeMap<NodeId, bool> {
        &self.private.stalled
    }

    pub(crate) fn private_probe_count(&self) -> usize {
        self.private.probes.len()
    }

    pub(crate) fn is_probed_privately(&self, check: CheckId) -> bool {
        let probes = &self.private.probes;
        !probes.is_empty()
            && (self.checks.index_of(check)).is_some_and(|ix| probes.contains_key(&ix))
    }

    /// Returns whether updates are expected to be slow, because this node or the POP is overloaded.
    pub(crate) fn is_pop_overloaded(&self, now: Time) -> bool {
        self.roster.is_pop_overloaded(now)
    }
}

/// Early avoidance between members: the prompt votes, and the flag in the owner's slot. The
/// driver decides when an origin is avoided.
impl Ownership {
    /// See [`Node::request_prompt_vote`](crate::node::Node::request_prompt_vote).
    pub(crate) fn request_prompt_vote(
        &mut self,
        store: &Store,
        check: CheckId,
        limit: Duration,
        rank: usize,
    ) -> Option<u64> {
        let voters =
            self.roster
                .select_voters(self.find_check(check)?, store, &|_| false, rank + 1);
        let voter = *voters.get(rank)?;
        let request_id = self.opinions.rounds.queue_single_request(voter, |id| {
            ProbeRequest::new(id, check, limit).into_prompt()
        });
        self.opinions.prompt.record_request(request_id, voter);
        Some(request_id)
    }

    pub(crate) fn poll_prompt_vote(&mut self) -> Option<Opinion> {
        self.opinions.prompt.received.pop()
    }

    /// Replies to the requests for prompt votes whose probes are overdue.
    fn expire_prompt_votes(&mut self, ctx: &mut Ctx<'_>) {
        while let Some(request_id) = self.opinions.prompt.served.pop_due(ctx.now) {
            let is_own_delay = ctx.load.late || self.checks.load.stretch != Stretch::NONE;
            let answer = match is_own_delay {
                true => Vote::Abstain,
                false => Vote::Fail,
            };
            self.cast_vote(ctx, request_id, answer);
        }
    }

    pub(crate) fn healthy_paths(&self, now: Time) -> [bool; 2] {
        [0, 1].map(|family| !self.paths.is_impaired(now, family))
    }

    /// Returns whether a slow probe of `check` from this node would be the origin's fault.
    fn can_vote_promptly(&self, now: Time, check: CheckId) -> bool {
        self.find_check(check).is_some_and(|check| {
            !check.meta.unresolved && !self.paths.is_impaired(now, family_of(check.meta.network))
        })
    }

    /// Records whether the POP should avoid the probed `check`. Returns whether that is a change.
    pub(crate) fn set_avoided(&mut self, check: CheckId, is_avoided: bool) -> bool {
        let probing = self
            .checks
            .index_of(check)
            .and_then(|ix| self.checks[ix].probing_mut());
        probing.is_some_and(|probing| {
            core::mem::replace(&mut probing.is_avoided, is_avoided) != is_avoided
        })
    }

    pub(crate) fn reconcile_check(&mut self, ctx: &mut Ctx<'_>, check: CheckId) {
        self.reconcile_or_defer(ctx, self.checks.index_of(check));
    }
}

/// Tracks the progress of this node's drain.
impl Ownership {
    /// See [`Node::count_checks_to_hand_over`](crate::node::Node::count_checks_to_hand_over).
    pub(crate) fn count_checks_to_hand_over(
        &self,
        now: Time,
        store: &Store,
        config: &OwnershipConfig,
    ) -> Option<usize> {
        let drained = now.saturating_duration_since(self.draining_since?);
        if !self.has_successor() {
            return Some(self.probed_count());
        }
        let roster = &self.roster;
        let awaits_handover = |check: &&Check| {
            let measured = check.measured();
            let is_slow = measured
                .is_some_and(|last| u128::from(last.latency_us) > AWAITED_PROBE_MAX.as_micros());
            // Only a takeover shows that another member has an announced check.
            if check.is_announced() || is_slow {
                return drained < roster.longest_handover(check, config);
            }
            let declined = declining_members(check, store, roster);
            let is_candidate =
                |node| !declined.contains(&node) && roster.may_hold(node, check, now, config);
            roster
                .ranks
                .highest_ranked(check.ix, is_candidate)
                .is_some()
        };
        Some(self.checks.probed_checks().filter(awaits_handover).count())
    }
}

/// Brings a check's next probe forward because of a failure report.
impl Ownership {
    /// Returns whether this node probes `check` at its regular interval and knows of no failure.
    /// For other checks, `fast_interval`, `down_interval` and the brake control the probe rate.
    #[must_use]
    pub(crate) fn is_passing(&self, check: CheckId) -> bool {
        let is_held =
            |check: &Check| self.brake().engaged_families()[family_of(check.meta.network)];
        (self.find_check(check)).is_some_and(|check| check.is_passing() && !is_held(check))
    }

    /// Requests an immediate probe of `check` in response to a proxy's failure report.
    pub(crate) fn expedite_probe(&mut self, ctx: &mut Ctx<'_>, check: CheckId) {
        let Some(ix) = self.checks.index_of(check) else {
            return;
        };
        let wait = self.checks[ix].meta.timeout + ctx.config.outcome_slack;
        if let Some(probing) = self.checks[ix].probing_mut() {
            probing.next.expedited_until = Some(ctx.now + wait);
            ctx.out.push_back(Output::Expedite { check });
        }
    }

    /// Returns whether this node awaits the result of a probe of `check` that a failure report
    /// triggered.
    #[must_use]
    pub(crate) fn is_expedited(&self, now: Time, check: CheckId) -> bool {
        let probing = self.find_check(check).and_then(Check::probing);
        probing.is_some_and(|probing| probing.next.expedited_until >= Some(now))
    }

    pub(crate) const fn unscheduled_probe_counts(&self) -> [u64; 5] {
        self.assignments.unscheduled_probes
    }

    pub(crate) fn find_check(&self, id: CheckId) -> Option<&Check> {
        Some(&self.checks[self.checks.index_of(id)?])
    }
}

const fn voter_pool<'a>(roster: &'a Roster, checks: &'a Checks, paths: &'a Paths) -> VoterPool<'a> {
    VoterPool {
        roster,
        checks,
        paths,
    }
}

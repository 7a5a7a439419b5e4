//! Second opinions: before a check turns Down, peers probe its origin and vote. [`rounds`] collects
//! the votes, [`self_doubt`] evaluates them, and [`responder`] votes for other members.

pub(super) mod responder;
pub(super) mod rounds;
pub(super) mod self_doubt;

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::replica::{Opinion, Question};
use watchfire_wire::{CheckId, NodeId, Time, Vote};

use self::rounds::{OpinionRounds, RoundResult, RoundStart, RoundTerms, Subject};
use self::self_doubt::{Confirmation, Doubt, NetworkSigns};
use super::checks::{CheckIx, Checks, PathSigns};
use super::context::Ctx;
use super::placement::roster::Roster;
use super::placement::slot_summary::declined;
use super::timeouts::excess;
use crate::io::Event;
use crate::swim::limits::ISOLATION_LINGER;

/// The second opinions that this node has requested, and its doubt about its own results.
#[derive(Clone, Debug)]
pub(crate) struct Opinions {
    asking: OpinionRounds,
    doubt: Doubt,
}

/// The members and checks from which the voters and the subject of a round are taken.
#[derive(Clone, Copy)]
pub(crate) struct Panel<'a> {
    pub(crate) roster: &'a Roster,
    pub(crate) checks: &'a Checks,
}

impl Opinions {
    /// Creates the state, with request numbers that count up from `first`.
    pub(crate) fn numbered_from(first: u64) -> Self {
        Self {
            asking: OpinionRounds::numbered_from(first),
            doubt: Doubt::default(),
        }
    }

    pub(crate) const fn is_blind(&self) -> bool {
        self.doubt.is_blind()
    }

    pub(crate) fn next_timeout(&self) -> Time {
        self.asking.next_timeout().min(self.doubt.next_timeout())
    }

    pub(crate) fn has_questions(&self) -> bool {
        self.asking.has_questions()
    }

    pub(crate) fn take_questions(&mut self) -> BTreeMap<NodeId, Vec<Question>> {
        self.asking.take_questions()
    }

    /// Requests a second opinion on the Down of `ix`, unless a round is running. Returns `true` if
    /// there is no peer to vote and this node may decide alone now.
    pub(crate) fn ask(
        &mut self,
        ctx: &mut Ctx<'_>,
        panel: Panel<'_>,
        ix: CheckIx,
        path: impl FnOnce(&Ctx<'_>) -> PathSigns,
    ) -> bool {
        let subject = panel.subject(ix, ctx.now);
        let ask = |terms: RoundTerms<'_>| self.asking.ask(terms, subject);
        match panel.with_terms(ctx, ask) {
            RoundStart::Out { new } => {
                ctx.counters.second_opinions += u64::from(new);
                false
            }
            RoundStart::Nobody => {
                let round = RoundResult::without_peers(ix, ctx.now);
                self.judge(ctx, panel, &round, path(ctx)) != Confirmation::Held
            }
        }
    }

    /// Cancels the round for `ix`, if one is running.
    pub(crate) fn drop_check(&mut self, ix: CheckIx) {
        self.asking.drop_check(ix);
    }

    /// Records a vote from the peer `from`. Returns the round's result if the vote completes it.
    pub(crate) fn answer(
        &mut self,
        ctx: &Ctx<'_>,
        panel: Panel<'_>,
        from: NodeId,
        opinion: Opinion,
    ) -> Option<RoundResult> {
        if opinion.answer == Vote::Pass {
            self.doubt.contradicted(ctx.now);
        }
        panel.with_terms(ctx, |terms| self.asking.answer(terms, from, opinion))
    }

    /// Counts the departed `node` as abstaining, and returns the rounds that this completes.
    pub(crate) fn drop_peer(
        &mut self,
        ctx: &Ctx<'_>,
        panel: Panel<'_>,
        node: NodeId,
    ) -> Vec<RoundResult> {
        panel.with_terms(ctx, |terms| self.asking.drop_peer(terms, node))
    }

    /// Resends unanswered requests, and returns the rounds that have ended.
    pub(crate) fn tick(&mut self, ctx: &Ctx<'_>, panel: Panel<'_>) -> Vec<RoundResult> {
        panel.with_terms(ctx, |terms| self.asking.tick(terms))
    }

    /// Reports a finished `round`, and returns its consequence for the check's Down.
    pub(crate) fn weigh(
        &mut self,
        ctx: &mut Ctx<'_>,
        panel: Panel<'_>,
        mut round: RoundResult,
        path: PathSigns,
    ) -> Confirmation {
        let check = panel.checks[round.ix].id;
        ctx.tell(Event::Opinions(check, core::mem::take(&mut round.said)));
        if round.dissented > 0 {
            ctx.tell(Event::Dissent(check));
        } else if round.agreed == 0 {
            ctx.counters.second_opinions_silent += 1;
        }
        let finding = self.judge(ctx, panel, &round, path);
        match finding {
            Confirmation::Held => ctx.counters.downs_held += 1,
            Confirmation::Overruled(_) => ctx.counters.overruled += 1,
            Confirmation::Confirmed(_) => {}
        }
        finding
    }

    /// Records that peers overruled this node on `check`, and emits an event if that makes it
    /// blind. `probing` is the number of checks that this node probes.
    pub(crate) fn was_wrong(&mut self, ctx: &mut Ctx<'_>, check: CheckId, probing: usize) {
        if self.doubt.overruled(ctx.now, check, probing, ctx.config) {
            ctx.tell(Event::Blind(true));
        }
    }

    /// Returns the checks on which a blind node was overruled, if a self-test is due.
    pub(crate) fn recheck_due(&mut self, ctx: &Ctx<'_>) -> Option<Vec<CheckId>> {
        let wrong = self.doubt.recheck(ctx.now, ctx.config)?;
        Some(wrong.collect())
    }

    /// Records that a self-test probes `checks` checks, and that the results are due by `until`.
    pub(crate) const fn rechecks(&mut self, checks: usize, until: Time) {
        self.doubt.rechecks(checks, until);
    }

    /// Records the result of a self-test probe. Returns `true` if the self-test has passed.
    pub(crate) fn saw(&mut self, answer: Vote) -> bool {
        self.doubt.saw(answer)
    }

    /// Clears the blind state and all records of being overruled, and emits an event.
    pub(crate) fn end_doubt(&mut self, ctx: &mut Ctx<'_>) {
        self.doubt.end();
        ctx.tell(Event::Blind(false));
    }

    /// Decides the Down of `round`, and schedules another round if the Down is held.
    fn judge(
        &mut self,
        ctx: &Ctx<'_>,
        panel: Panel<'_>,
        round: &RoundResult,
        path: PathSigns,
    ) -> Confirmation {
        let subject = panel.subject(round.ix, round.since);
        let members = panel.roster.members();
        // Gossip that arrived just after the request is no evidence about the time since then.
        let isolated_after = (ctx.now.since(round.asked_at) / 2).max(ctx.config.patience);
        let signs = NetworkSigns {
            has_peers: members.living() > 1,
            suspects_most: members.suspects_most(),
            was_isolated: silence_during(ctx, subject.timeout) >= isolated_after,
            sees_nothing: path.sees_nothing || self.is_blind(),
            loses_packets: path.loses_packets && !panel.checks[round.ix].has_definite_failure(),
        };
        let finding = (self.doubt).judge(ctx.now, round, signs, subject.timeout, ctx.config);
        if finding == Confirmation::Held {
            self.asking.ask_later(ctx.now, subject, ctx.config);
        }
        finding
    }
}

/// Returns the time without a message from any member. An earlier silence counts if it ended so
/// recently that it may have failed a probe with this `timeout`.
fn silence_during(ctx: &Ctx<'_>, timeout: Duration) -> Duration {
    match ctx.last_silence {
        Some((ended, lasted)) if ctx.now.since(ended) < ISOLATION_LINGER + excess(timeout) => {
            ctx.silence.max(lasted)
        }
        _ => ctx.silence,
    }
}

impl Panel<'_> {
    fn subject(&self, ix: CheckIx, since: Time) -> Subject {
        let check = &self.checks[ix];
        Subject {
            ix,
            check: check.id,
            timeout: check.meta.timeout,
            since,
        }
    }

    /// Calls `act` with a round context that selects voters among the check's other candidates.
    fn with_terms<T>(&self, ctx: &Ctx<'_>, act: impl FnOnce(RoundTerms<'_>) -> T) -> T {
        let peers = |ix: CheckIx, asked: &dyn Fn(NodeId) -> bool, room: usize| {
            let declined = declined(&self.checks[ix], ctx.store, self.roster);
            self.roster.to_ask(ix, &declined, asked, room)
        };
        act(RoundTerms {
            now: ctx.now,
            config: ctx.config,
            late: ctx.load.late,
            peers: &peers,
        })
    }
}

//! Second opinions: whether others see an origin fail, and whether this node can trust what
//! it sees itself.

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

/// The questions that are out, and this node's doubts.
#[derive(Clone, Debug)]
pub(crate) struct Opinions {
    asking: OpinionRounds,
    doubt: Doubt,
}

/// Who can be asked, and about what.
#[derive(Clone, Copy)]
pub(crate) struct Panel<'a> {
    pub(crate) roster: &'a Roster,
    pub(crate) checks: &'a Checks,
}

impl Opinions {
    /// Questions are numbered from here on.
    pub(crate) fn numbered_from(first: u64) -> Self {
        Self {
            asking: OpinionRounds::numbered_from(first),
            doubt: Doubt::default(),
        }
    }

    /// This node thinks that its own path to the origins is dead.
    pub(crate) const fn is_blind(&self) -> bool {
        self.doubt.is_blind()
    }

    pub(crate) fn next_timeout(&self) -> Time {
        self.asking.next_timeout().min(self.doubt.next_timeout())
    }

    /// Questions wait to be sent.
    pub(crate) fn has_questions(&self) -> bool {
        self.asking.has_questions()
    }

    /// The questions that are to be sent now, by peer.
    pub(crate) fn take_questions(&mut self) -> BTreeMap<NodeId, Vec<Question>> {
        self.asking.take_questions()
    }

    /// Requests second opinions on the Down of `ix`, unless a round is running. Returns `true` if
    /// there is no peer to ask and this node may decide alone now.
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

    /// The question is moot.
    pub(crate) fn drop_check(&mut self, ix: CheckIx) {
        self.asking.drop_check(ix);
    }

    /// A peer answers. What the round came to, if that was the last one.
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

    /// A peer has gone. Which rounds are over by that.
    pub(crate) fn drop_peer(
        &mut self,
        ctx: &Ctx<'_>,
        panel: Panel<'_>,
        node: NodeId,
    ) -> Vec<RoundResult> {
        panel.with_terms(ctx, |terms| self.asking.drop_peer(terms, node))
    }

    /// Time has passed. Which rounds are over.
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

    /// This node, which probes so many checks, was wrong about one. If it is about many it
    /// is blind.
    pub(crate) fn was_wrong(&mut self, ctx: &mut Ctx<'_>, check: CheckId, probing: usize) {
        if self.doubt.overruled(ctx.now, check, probing, ctx.config) {
            ctx.tell(Event::Blind(true));
        }
    }

    /// The checks that a blind node was wrong about, if it is time to look at them again.
    pub(crate) fn recheck_due(&mut self, ctx: &Ctx<'_>) -> Option<Vec<CheckId>> {
        let wrong = self.doubt.recheck(ctx.now, ctx.config)?;
        Some(wrong.collect())
    }

    /// Records that `checks` of them are being probed, and that the results are due by `until`.
    pub(crate) const fn rechecks(&mut self, checks: usize, until: Time) {
        self.doubt.rechecks(checks, until);
    }

    /// One of those probes ended. True if this node sees again.
    pub(crate) fn saw(&mut self, answer: Vote) -> bool {
        self.doubt.saw(answer)
    }

    /// This node trusts itself again.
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
        // Gossip that arrived just after the request shows nothing about the time since.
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

/// Returns for how long no member was heard, counting a silence that ended so recently that it
/// may have failed a probe with this `timeout`.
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

    /// Whom to ask about a check: the others that could probe it.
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

//! Second opinions: whether others see an origin fail, and whether this node can trust what
//! it sees itself.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::replica::{Opinion, Question};
use watchfire_wire::{CheckId, NodeId, Time, Vote};

use super::asking::{OpinionRounds, RoundResult, RoundStart, RoundTerms, Subject};
use super::checks::Checks;
use super::context::Ctx;
use super::doubt::{Confirmation, Doubt, DoubtWindows, PopSignals, judge};
use super::ranks::CheckIx;
use super::roster::Roster;
use super::standing::declined;
use super::windows::excess;
use crate::io::Event;
use crate::swim::limits::DEAF_ECHO;

/// The questions that are out, and this node's doubts.
#[derive(Clone, Debug)]
pub(super) struct Opinions {
    asking: OpinionRounds,
    doubt: Doubt,
}

/// Who can be asked, and about what.
#[derive(Clone, Copy)]
pub(super) struct Panel<'a> {
    pub(super) roster: &'a Roster,
    pub(super) checks: &'a Checks,
}

impl Opinions {
    /// Questions are numbered from here on.
    pub(super) fn numbered_from(first: u64) -> Self {
        Self {
            asking: OpinionRounds::numbered_from(first),
            doubt: Doubt::default(),
        }
    }

    /// This node thinks that its own path to the origins is dead.
    pub(super) const fn is_blind(&self) -> bool {
        self.doubt.is_blind()
    }

    pub(super) fn next_timeout(&self) -> Time {
        self.asking.next_timeout().min(self.doubt.next_timeout())
    }

    /// Questions wait to be sent.
    pub(super) fn has_questions(&self) -> bool {
        self.asking.has_questions()
    }

    /// The questions that are to be sent now, by peer.
    pub(super) fn take_questions(&mut self) -> BTreeMap<NodeId, Vec<Question>> {
        self.asking.take_questions()
    }

    /// Asks whether a check is Down, unless that is being asked. True if there is nobody to
    /// ask, so that this node decides alone; it does not while it doubts itself.
    pub(super) fn ask(&mut self, ctx: &mut Ctx<'_>, panel: Panel<'_>, ix: CheckIx) -> bool {
        let subject = panel.subject(ix, ctx.now);
        let ask = |terms: RoundTerms<'_>| self.asking.ask(terms, subject);
        match panel.with_terms(ctx, ask) {
            RoundStart::Out { new } => {
                ctx.counters.second_opinions += u64::from(new);
                false
            }
            RoundStart::Nobody if self.doubts(ctx, panel.roster, subject, ctx.config.patience) => {
                self.asking.ask_later(ctx.now, subject, ctx.config);
                false
            }
            RoundStart::Nobody => true,
        }
    }

    /// The question is moot.
    pub(super) fn drop_check(&mut self, ix: CheckIx) {
        self.asking.drop_check(ix);
    }

    /// A peer answers. What the round came to, if that was the last one.
    pub(super) fn answer(
        &mut self,
        ctx: &Ctx<'_>,
        panel: Panel<'_>,
        from: NodeId,
        opinion: Opinion,
    ) -> Option<RoundResult> {
        if opinion.answer == Vote::Pass {
            self.doubt.contradicted();
        }
        panel.with_terms(ctx, |terms| self.asking.answer(terms, from, opinion))
    }

    /// A peer has gone. Which rounds are over by that.
    pub(super) fn drop_peer(
        &mut self,
        ctx: &Ctx<'_>,
        panel: Panel<'_>,
        node: NodeId,
    ) -> Vec<RoundResult> {
        panel.with_terms(ctx, |terms| self.asking.drop_peer(terms, node))
    }

    /// Time has passed. Which rounds are over.
    pub(super) fn tick(&mut self, ctx: &Ctx<'_>, panel: Panel<'_>) -> Vec<RoundResult> {
        panel.with_terms(ctx, |terms| self.asking.tick(terms))
    }

    /// A round is over: what does it mean for the check? Where this node sees nothing and
    /// nobody else could say, that is as if nobody had answered.
    pub(super) fn weigh(
        &mut self,
        ctx: &mut Ctx<'_>,
        panel: Panel<'_>,
        mut heard: RoundResult,
        sees_nothing: bool,
    ) -> Confirmation {
        let subject = panel.subject(heard.ix, heard.since);
        let said = core::mem::take(&mut heard.said);
        ctx.tell(Event::Opinions(subject.check, said));
        let has_said = heard.agreed + heard.dissented > 0;
        if !has_said {
            ctx.counters.second_opinions_silent += 1;
        }
        // That a peer cannot say may be the first that is heard after a stall which failed the probes.
        let deaf_after = if has_said {
            Duration::MAX
        } else {
            // A member that was heard just after the question says nothing of the time since.
            (ctx.now.since(heard.asked_at) / 2).max(ctx.config.patience)
        };
        let silence = silence_during(ctx, subject.timeout);
        if has_said || heard.complete && !sees_nothing && silence < deaf_after {
            self.doubt.answered(ctx.now, heard.agreed > 0);
        } else {
            let windows = DoubtWindows::new(subject.timeout, ctx.config);
            self.doubt.unanswered(ctx.now, heard.since, windows);
        }
        if heard.dissented > 0 {
            ctx.tell(Event::Dissent(subject.check));
        }
        let finding = judge(&heard, self.doubts(ctx, panel.roster, subject, deaf_after));
        match finding {
            Confirmation::Held => {
                ctx.counters.downs_held += 1;
                self.asking.ask_later(ctx.now, subject, ctx.config);
            }
            Confirmation::Overruled(_) => ctx.counters.overruled += 1,
            Confirmation::Confirmed(_) => {}
        }
        finding
    }

    /// This node, which probes so many checks, was wrong about one. If it is about many it
    /// is blind.
    pub(super) fn was_wrong(&mut self, ctx: &mut Ctx<'_>, check: CheckId, probing: usize) {
        if self.doubt.overruled(ctx.now, check, probing, ctx.config) {
            ctx.tell(Event::Blind(true));
        }
    }

    /// The checks that a blind node was wrong about, if it is time to look at them again.
    pub(super) fn recheck_due(&mut self, ctx: &Ctx<'_>) -> Option<Vec<CheckId>> {
        let wrong = self.doubt.recheck(ctx.now, ctx.config)?;
        Some(wrong.collect())
    }

    /// Records that `checks` of them are being probed, and that the results are due by `until`.
    pub(super) const fn rechecks(&mut self, checks: usize, until: Time) {
        self.doubt.rechecks(checks, until);
    }

    /// One of those probes ended. True if this node sees again.
    pub(super) fn saw(&mut self, answer: Vote) -> bool {
        self.doubt.saw(answer)
    }

    /// This node trusts itself again.
    pub(super) fn end_doubt(&mut self, ctx: &mut Ctx<'_>) {
        self.doubt.end();
        ctx.tell(Event::Blind(false));
    }

    fn doubts(
        &self,
        ctx: &Ctx<'_>,
        roster: &Roster,
        subject: Subject,
        deaf_after: Duration,
    ) -> bool {
        let pop = PopSignals {
            silence: silence_during(ctx, subject.timeout),
            living: roster.members().living(),
            suspects: roster.members().suspects(),
        };
        let windows = DoubtWindows::new(subject.timeout, ctx.config);
        self.doubt.has_reason(ctx.now, pop, deaf_after, windows)
    }
}

/// Returns for how long no member was heard, counting a silence that ended so recently that it
/// may have failed a probe with this `timeout`.
fn silence_during(ctx: &Ctx<'_>, timeout: Duration) -> Duration {
    match ctx.last_silence {
        Some((ended, lasted)) if ctx.now.since(ended) < DEAF_ECHO + excess(timeout) => {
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

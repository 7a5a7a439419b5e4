//! Reviews lasting Down verdicts. An origin that has recovered but blocks its owner receives no
//! requests, so no failure report can reveal the wrong verdict.

use watchfire_wire::message::replica::Opinion;
use watchfire_wire::{Verdict, Vote};

use super::reconcile::Reconciler;
use crate::limits::{DOWN_REVIEW_INTERVALS, DOWN_REVIEW_MIN};
use crate::ownership::checks::CheckIx;

impl Reconciler<'_, '_> {
    /// Requests one vote on the probed check at `ix` if it has been Down for a whole review period.
    pub(super) fn review_down_if_due(&mut self, ix: CheckIx) {
        let (now, check) = (self.ctx.now, &mut self.checks[ix]);
        let period = DOWN_REVIEW_MIN.max(check.meta.interval * DOWN_REVIEW_INTERVALS);
        let (id, timeout) = (check.id, check.meta.timeout);
        let Some(probing) = check.probing_mut() else {
            return;
        };
        let is_down = (probing.measured).is_some_and(|last| last.verdict == Verdict::Down);
        probing.review = is_down.then(|| probing.review.unwrap_or((now + period, 0)));
        if let Some((at, ask)) = &mut probing.review
            && *at <= now
        {
            *at = now + period;
            // The voter changes, because the origin may block it too.
            let voters = self.roster.select_voters(ix, &[], &|_| false, 3);
            let turn = (now.0 / period.as_micros() as u64) as usize;
            if let Some(&voter) = voters.get(turn % voters.len().max(1)) {
                let wait = self.ctx.config.opinion_deadline(timeout, true);
                *ask = self.opinions.rounds.queue_single_request(voter, id, wait);
            }
        }
    }

    /// Gives up a check if `opinion` is a pass vote in its review.
    pub(super) fn on_review_vote(&mut self, opinion: Opinion) {
        let Some(ix) = self.checks.index_of(opinion.check) else {
            return;
        };
        let review = self.checks[ix].probing().and_then(|probing| probing.review);
        if opinion.answer == Vote::Pass && review.is_some_and(|(_, ask)| ask == opinion.ask) {
            self.on_overruled(ix, 1);
        }
    }
}

//! Reviews lasting Down verdicts. An origin that has recovered but blocks its owner receives no
//! requests, so no failure report can reveal the wrong verdict.

use watchfire_wire::message::replica::Opinion;
use watchfire_wire::{Reason, Verdict, Vote};

use super::reconcile::Reconciler;
use crate::limits::{DOWN_REVIEW_INTERVALS, DOWN_REVIEW_MIN};
use crate::ownership::checks::{CheckIx, Review};

impl Reconciler<'_, '_> {
    /// Requests one vote on the probed check at `ix` if it has been Down for a whole review period, or
    /// if its connections have begun to fail in a way that the earlier votes did not cover.
    pub(super) fn review_down_if_due(&mut self, ix: CheckIx) {
        let (now, check) = (self.ctx.now, &mut self.checks[ix]);
        let period = DOWN_REVIEW_MIN.max(check.meta.interval * DOWN_REVIEW_INTERVALS);
        let (id, timeout) = (check.id, check.meta.timeout);
        let Some(probing) = check.probing_mut() else {
            return;
        };
        let Some(last) = probing
            .measured
            .filter(|last| last.verdict == Verdict::Down)
        else {
            probing.review = None;
            return;
        };
        let review = probing.review.get_or_insert(Review {
            due: now + period,
            ask: 0,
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
            let voters = self.roster.select_voters(ix, &[], &|_| false, 3);
            let turn = (now.0 / period.as_micros() as u64) as usize;
            if let Some(&voter) = voters.get(turn % voters.len().max(1)) {
                let wait = self.ctx.config.opinion_deadline(timeout, true);
                review.ask = self.opinions.rounds.queue_single_request(voter, id, wait);
            }
        }
    }

    /// Gives up a check if `opinion` is a pass vote in its review.
    pub(super) fn on_review_vote(&mut self, opinion: Opinion) {
        let Some(ix) = self.checks.index_of(opinion.check) else {
            return;
        };
        let review = self.checks[ix].probing().and_then(|probing| probing.review);
        if opinion.answer == Vote::Pass && review.is_some_and(|review| review.ask == opinion.ask) {
            self.on_overruled(ix, 1);
        }
    }
}

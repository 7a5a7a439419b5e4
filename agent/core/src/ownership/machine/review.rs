//! Reviews lasting Down verdicts. An origin that has recovered but blocks its owner receives no
//! requests, so no failure report can reveal the wrong verdict.

use watchfire_wire::message::replica::{Opinion, ProbeRequest};
use watchfire_wire::{Reason, Verdict, Vote};

use super::reconcile::Reconciler;
use crate::limits::{DOWN_REVIEW_INTERVALS, DOWN_REVIEW_MIN, PEERS_CALLED};
use crate::ownership::checks::{CheckIx, Review};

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
            Vote::Abstain if review.voter + 1 < PEERS_CALLED => {
                self.request_review_vote(ix, review.voter + 1);
            }
            _ => {}
        }
    }
}

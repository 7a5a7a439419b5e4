//! Runs the vote on a Down beside the last of the `fall` probes, so that it costs no further timeout.

use watchfire_wire::{CheckId, Time};

use super::reconcile::Reconciler;
use super::{Ownership, voter_pool};
use crate::ownership::checks::CheckIx;
use crate::ownership::context::Ctx;
use crate::ownership::path::Obstacle;

impl Ownership {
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
}

impl Reconciler<'_, '_> {
    /// Starts the early vote on the check at `ix` if it is due. The proof of the path comes first, so
    /// that the end of an outage cannot lie between the voters' failures and the proof.
    pub(super) fn start_early_vote_if_due(&mut self, ix: CheckIx) {
        let now = self.ctx.now;
        let check = &mut self.checks[ix];
        let Some(at) = check
            .probing_mut()
            .and_then(|probing| probing.next.early_vote_at.take_if(|at| *at <= now))
        else {
            return;
        };
        if check.is_down() || check.rare_state().backoff.was_overruled {
            return;
        }
        // The verdict of a reference address describes the path, so it never waits for a test of it.
        let needs_path = self.ctx.config.brake.enabled && !check.meta.reference;
        let obstacle = match check.streak() {
            Some(streak) if needs_path => {
                self.paths
                    .find_obstacle(now, check, streak.failures, Time::NEVER)
            }
            _ => None,
        };
        match (obstacle, check.probing_mut()) {
            (None, _) => {
                let pool = voter_pool(self.roster, self.checks, self.paths);
                self.opinions.start_early_round(self.ctx, pool, ix);
            }
            // The end of the test reconciles the check.
            (Some(Obstacle::Untested), Some(probing)) => probing.next.early_vote_at = Some(at),
            _ => {}
        }
    }
}

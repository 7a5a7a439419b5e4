//! Handles the checks whose probes are overdue or measure nothing.

use watchfire_wire::{Cause, Unmeasured, Verdict};

use super::reconcile::Reconciler;
use crate::ownership::checks::{CheckIx, UnmeasuredStreak};

impl Reconciler<'_, '_> {
    /// Handles the deadlines of `ix`: an overdue result, a long unmeasured streak, or a backoff.
    pub(super) fn handle_deadlines(&mut self, ix: CheckIx) {
        let (now, config) = (self.ctx.now, self.ctx.config);
        let delayed_at = self.checks.load.delayed_at;
        let check = &mut self.checks[ix];
        let period = check.meta.interval + check.meta.timeout + config.outcome_slack;
        let Some(probing) = check.probing_mut() else {
            if self.ctx.load.late {
                check.update_rare_state(|rare| rare.backoff.extend_if_late(now, config.retry_late));
            }
            return;
        };
        let request = &mut probing.next.request;
        if request.poll_overdue(now, delayed_at, period, config.outcome_slack) {
            // Only some probes of an unmeasured streak are reported. The rest have the same reason.
            let (reason, in_a_row) = probing
                .next
                .unmeasured
                .map_or((Unmeasured::Late.cause(), 0), |it| (it.reason, it.in_a_row));
            self.ctx.counters.outcomes_overdue += 1;
            self.on_unmeasured_probe(ix, reason, in_a_row + 1);
        }
        if let Some(probing) = self.checks[ix].probing_mut()
            && let Some(unmeasured) = &mut probing.next.unmeasured
            && !unmeasured.is_expired
            && now.saturating_duration_since(unmeasured.since) >= config.unknown_after
        {
            unmeasured.is_expired = true;
            let reason = unmeasured.reason;
            self.expire_verdict(ix, reason);
        }
    }

    /// Handles a probe that was not measured. If another member could probe the check, this node
    /// gives it up after `unmeasured_limit` such probes, or at once if it has never measured the
    /// check. Otherwise, it records in its replication log that it cannot measure the check.
    pub(super) fn on_unmeasured_probe(&mut self, ix: CheckIx, reason: Cause, in_a_row: u32) {
        let (now, config) = (self.ctx.now, self.ctx.config);
        let check = &mut self.checks[ix];
        // A probe that was lost to this node's load is no evidence about its route to the origin.
        let is_excused = reason == Unmeasured::InFlightFull.cause()
            || self.ctx.load.late && reason == Unmeasured::Late.cause();
        let is_new_here = !check.measured_before && !is_excused;
        let Some(probing) = check.probing_mut() else {
            return;
        };
        let before = probing.next.unmeasured;
        probing.next.unmeasured = Some(UnmeasuredStreak {
            since: before.map_or(now, |before| before.since),
            in_a_row,
            reason,
            is_expired: before.is_some_and(|before| before.is_expired),
        });
        let me = self.ctx.local_id();
        let slots = self.slot_view(ix);
        let elsewhere = slots.is_measured_by_other(me);
        if (is_new_here || in_a_row >= config.unmeasured_limit)
            && (elsewhere || self.check_view(ix, &slots).has_other_candidate())
            && self.shedder.try_give_up(self.ctx, &self.roster.members)
        {
            self.ctx.counters.unmeasurable += 1;
            self.give_up_check(ix, &slots, reason, 0);
            return;
        }
        let mine = slots.evidence == Some(me);
        let is_slot_current = mine && (slots.is_weak() || in_a_row < config.unmeasured_limit);
        if elsewhere || is_slot_current {
            return;
        }
        self.ctx.counters.unmeasurable += 1;
        self.write_weak_slot(ix, &slots, slots.verdict(), reason);
    }

    /// Sets the verdict of `ix` to Unknown, because no member could measure it for a long time.
    fn expire_verdict(&mut self, ix: CheckIx, reason: Cause) {
        let slots = self.slot_view(ix);
        let weak = slots.evidence == Some(self.ctx.local_id()) && slots.is_weak();
        // Overload only delays probes. The weak slot already shows that the verdict is not current.
        let is_overloaded = self.ctx.load.late || self.roster.is_pop_overloaded(self.ctx.now);
        let is_delayed = is_overloaded && reason == Unmeasured::Late.cause();
        if !weak || is_delayed || slots.verdict() == Verdict::Unknown {
            return;
        }
        let reason = if self.roster.ranks.eligible_count() > 1 {
            Unmeasured::Nobody.cause()
        } else {
            reason
        };
        self.write_weak_slot(ix, &slots, Verdict::Unknown, reason);
    }
}

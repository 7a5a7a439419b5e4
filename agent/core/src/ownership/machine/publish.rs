//! Decides which verdict of a check the table shows, and whether that verdict is current.
//!
//! A verdict is current while its check has an owner that holds back no failure. An owner announces
//! a held failure with a [mark](watchfire_wire::message::replica::Slot::is_marked_not_current) on its slot.

use watchfire_wire::message::replica::Hold;
use watchfire_wire::{Unmeasured, Verdict};

use super::reconcile::Reconciler;
use crate::io::{Output, Published};
use crate::limits::OWNERLESS_GRACE;
use crate::ownership::checks::CheckIx;
use crate::ownership::path::{PathState, family_of};
use crate::ownership::placement::slot_view::{is_lone_down, is_weak};
use crate::ownership::timeouts::{timeout_excess, timeout_period};
use crate::prefetch::BATCH;
use crate::replica::AuthoredSlot;

/// The number of periods in which a new prober normally reaches `rise` or `fall`.
const PERIODS_TO_DECIDE: u32 = 3;

impl Reconciler<'_, '_> {
    /// Republishes the verdicts of the checks in `all` whose frozen flag has changed.
    pub(super) fn update_frozen_flags(&mut self, all: &[CheckIx]) {
        for batch in all.chunks(BATCH) {
            self.checks.prefetch(batch);
            for &ix in batch {
                if self.checks.is_configured(ix) {
                    self.publish_if_changed(ix, self.checks[ix].published);
                }
            }
        }
    }

    /// Publishes the verdict in the record `effective` to the table, if the check's entry changes.
    pub(super) fn publish_slot(&mut self, ix: CheckIx, effective: Option<AuthoredSlot>) {
        let effective = self.keep_incumbent(ix, effective);
        let (now, config) = (self.ctx.now, self.ctx.config);
        let members = &self.roster.members;
        let is_held = effective.is_some_and(|authored| {
            authored.slot.hold == Hold::Live && members.is_live_instance(authored.actor)
        });
        let check = &mut self.checks[ix];
        // The next owner writes its first slot only after a probe of its own.
        let grace = config.unknown_after + timeout_excess(check.meta.timeout);
        let expires_at = check.update_expiry(now, is_held, grace);
        if let Some(until) = expires_at.filter(|&until| until > now) {
            self.timers.set_deadline(now, ix, until);
        }
        // The verdict expires once no member has probed the check for the grace period.
        let effective = effective.filter(|_| expires_at.is_none_or(|until| until > now));
        let what = effective.map(to_published);
        let what = self.keep_verdict_until_result(ix, what);
        let is_current = self.evaluate_currency(ix, effective);
        if !is_current {
            self.set_current(ix, false);
        }
        self.publish_if_changed(ix, what);
        self.set_current(ix, is_current);
        let is_flagged =
            effective.is_some_and(|shown| shown.slot.is_avoided() && self.is_measuring(shown));
        self.avoided.set(self.checks[ix].id, is_flagged);
    }

    /// Returns the entry that the table shows in place of `new`.
    ///
    /// A member can start a check before the verdict of another one reaches it. Its slot is Unknown
    /// until it has a result, which is no evidence about the origin. The verdict stays, and expires like
    /// any other that no member can measure, so that all tables agree again.
    fn keep_verdict_until_result(
        &mut self,
        ix: CheckIx,
        new: Option<Published>,
    ) -> Option<Published> {
        let now = self.ctx.now;
        let check = &mut self.checks[ix];
        let has_verdict = check
            .published
            .is_some_and(|shown| shown.verdict != Verdict::Unknown);
        let without_result = new.filter(|next| {
            has_verdict
                && next.verdict == Verdict::Unknown
                && next.reason != Unmeasured::Nobody.cause()
                && self.roster.ranks.eligible_count() > 1
        });
        let kept_until = without_result.and_then(|next| {
            let is_delayed = self.ctx.load.late
                || self.roster.is_pop_overloaded(now)
                || next.reason == Unmeasured::Late.cause();
            match check.rare_state().kept_until {
                Some(until) if now < until => Some(until),
                Some(_) if !is_delayed => None,
                _ => {
                    let period = timeout_period(check.meta.interval, check.meta.timeout);
                    Some(now + period * PERIODS_TO_DECIDE + self.ctx.config.unknown_after)
                }
            }
        });
        if check.rare_state().kept_until != kept_until {
            check.update_rare_state(|rare| rare.kept_until = kept_until);
        }
        let Some(until) = kept_until else {
            return new;
        };
        self.timers.advance_deadline(now, ix, until);
        check.published
    }

    /// Publishes the verdict `what` for the check at `ix`, if it has changed. Flags it as frozen if
    /// its owner is unable to probe or has engaged the brake.
    pub(super) fn publish_if_changed(&mut self, ix: CheckIx, mut what: Option<Published>) {
        let check = &self.checks[ix];
        let (id, family) = (check.id, family_of(check.meta.network));
        if let Some(what) = &mut what {
            let owner = self.roster.members.get(what.owner);
            what.frozen = owner.is_some_and(|owner| owner.is_frozen(family));
        }
        if self.checks.set_published(ix, what) {
            self.ctx.out.push_back(Output::Publish { check: id, what });
        }
    }

    /// Returns the slot that the table shows in place of `winner`.
    ///
    /// After a partition, two members probe a check, and either slot may win. If they disagree, the
    /// table keeps its current verdict until the winner's author measures again, or the other stops.
    /// A mark, or a Down without a second opinion, does not count as such a measurement.
    fn keep_incumbent(
        &mut self,
        ix: CheckIx,
        winner: Option<AuthoredSlot>,
    ) -> Option<AuthoredSlot> {
        let check = &self.checks[ix];
        let winner = winner?;
        let (author, value) = (winner.actor.node, winner.slot.value);
        let is_doubtful = winner.slot.is_marked_not_current()
            || value.verdict == Verdict::Down && value.agreed == 0;
        let (members, store) = (&self.roster.members, &self.ctx.store);
        let other = if author == self.ctx.local_id() {
            None
        } else if is_doubtful {
            store.effective_slot(check.id, |actor| {
                actor.node != author && members.is_live_instance(actor)
            })
        } else {
            check
                .published
                .filter(|_| check.is_current)
                .and_then(|shown| {
                    let actor = members
                        .get(shown.owner)
                        .filter(|member| !member.suspect)?
                        .actor;
                    Some(AuthoredSlot {
                        actor,
                        slot: store.find_slot(actor, check.id)?,
                    })
                })
        };
        let incumbent = other.filter(|&other| {
            let verdict = other.slot.value.verdict;
            let disagrees = verdict != value.verdict || winner.slot.is_marked_not_current();
            let applies_here = other.actor.node == self.roster.me || !is_lone_down(check, other);
            other.actor.node != author
                && applies_here
                && verdict != Verdict::Unknown
                && disagrees
                && self.is_measuring(other)
        });
        let first = (check.rare_state().disputed).filter(|(node, _)| *node == author);
        let is_new = first.is_some_and(|(_, seq)| seq != winner.slot.seq);
        let incumbent = incumbent.filter(|_| !is_new || is_doubtful || !self.is_measuring(winner));
        let disputed = incumbent.map(|_| first.unwrap_or((author, winner.slot.seq)));
        if check.rare_state().disputed != disputed {
            self.checks[ix].update_rare_state(|rare| rare.disputed = disputed);
        }
        Some(incumbent.unwrap_or(winner))
    }

    /// Returns whether the author of `authored` is alive and measures the check.
    pub(super) fn is_measuring(&self, authored: AuthoredSlot) -> bool {
        authored.slot.hold == Hold::Live
            && !is_weak(authored)
            && self.roster.members.is_live_instance(authored.actor)
    }

    /// Returns whether the verdict of the check at `ix` is current, given the slot that it `shows`.
    fn evaluate_currency(&mut self, ix: CheckIx, shows: Option<AuthoredSlot>) -> bool {
        let now = self.ctx.now;
        // An overloaded POP starts no shadow, and declares a member dead only much later.
        let up = shows.filter(|shown| shown.slot.value.verdict == Verdict::Up);
        let silent_since = up.and_then(|shown| self.roster.members.silent_since(shown.actor.node));
        let is_kept = self.checks[ix].rare_state().kept_until.is_some();
        let owned = shows.filter(|&shown| self.is_measuring(shown) && !is_kept);
        let owned =
            owned.filter(|&shown| silent_since.is_none() || shown.slot.is_marked_not_current());
        let check = &mut self.checks[ix];
        let has_verdict = shows.is_some() || check.rare_state().carried.is_some();
        let is_expiring = owned.is_none() && has_verdict && check.is_current;
        let ownerless_at = is_expiring.then(|| {
            check
                .rare_state()
                .ownerless_at
                .or(silent_since)
                .unwrap_or(now)
        });
        if check.rare_state().ownerless_at != ownerless_at {
            check.update_rare_state(|rare| rare.ownerless_at = ownerless_at);
        }
        if let Some(since) = ownerless_at {
            // Coverage limits the start of the next probe, whose result can take a timeout.
            let timeout = check.meta.timeout;
            let until =
                since + timeout_period(check.meta.interval, timeout) + timeout + OWNERLESS_GRACE;
            if until > now {
                self.timers.advance_deadline(now, ix, until);
            }
            return until > now;
        }
        match owned {
            Some(owned) if owned.slot.is_marked_not_current() => false,
            Some(owned) if owned.slot.value.verdict != Verdict::Unknown => true,
            _ => check.is_current,
        }
    }

    pub(super) fn set_current(&mut self, ix: CheckIx, is_current: bool) {
        let check = &mut self.checks[ix];
        if core::mem::replace(&mut check.is_current, is_current) != is_current {
            let check = check.id;
            self.ctx
                .out
                .push_back(Output::Current { check, is_current });
        }
    }

    /// Announces that the brake or missing votes hold back the failure of the check at `ix`. Under
    /// packet loss, the hold is deliberate and the verdict stays current.
    pub(super) fn announce_held_failure(&mut self, ix: CheckIx) {
        let check = &self.checks[ix];
        let path = self.paths.states[family_of(check.meta.network)];
        if !matches!(path, PathState::Lossy { .. }) || check.has_definite_failure() {
            self.mark_unconfirmed(ix);
        }
    }

    /// Withdraws the verdict of the probed check at `ix` until its next probe, if this node has
    /// stalled for longer than Coverage allows.
    pub(super) fn distrust_after_stall(&mut self, ix: CheckIx, stall: core::time::Duration) {
        let meta = &self.checks[ix].meta;
        if stall > timeout_period(meta.interval, meta.timeout) + OWNERLESS_GRACE {
            self.mark_unconfirmed(ix);
            self.restart_probing(ix);
        }
    }

    /// Repeats the verdict of the check at `ix` with the mark, unless another member measures it.
    fn mark_unconfirmed(&mut self, ix: CheckIx) {
        let (slots, me) = (self.slot_view(ix), self.ctx.local_id());
        let is_marked = |it: &AuthoredSlot| it.actor.node == me && it.slot.is_marked_not_current();
        if let Some(winner) = slots.winner.filter(|it| !is_marked(it))
            && !slots.is_measured_by_other(me)
        {
            self.write_slot(ix, winner.slot.value.with_not_current_mark(true));
        }
    }
}

pub(super) const fn to_published(authored: AuthoredSlot) -> Published {
    let value = authored.slot.value;
    Published {
        verdict: value.verdict,
        reason: value.reason,
        since_ms: value.since_ms,
        latency_us: value.latency_us,
        owner: authored.actor.node,
        frozen: false,
    }
}

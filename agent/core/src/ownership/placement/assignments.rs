//! Starts and stops the probing of checks. No other module sends those commands to the threads.

use core::time::Duration;

use watchfire_wire::{CheckId, FirstProbe, NodeId, Time, Verdict};

use super::backup_budget::{BACKUP_START, Budgets, SHADOW_START};
use crate::io::{Inherit, Output, Report, ReportKind};
use crate::ownership::checks::{Basis, Check, LastResult, Probing, Request, Role, Standby};
use crate::ownership::context::Ctx;
use crate::ownership::placement::slot_view::SlotView;

/// Average time between the POP's slots that repeat the verdicts of a crashed member. These slots
/// then fill about half of each batch.
const TAKEOVER_SLOT_GAP: Duration = Duration::from_millis(4);

/// Maximum time over which those slots are spread. Until then, failure reports go to the crashed member.
const TAKEOVER_WINDOW: Duration = Duration::from_secs(2);

/// Starts and stops the probing of checks, and tracks their number and the rate limits for backup
/// and shadow probes.
#[derive(Clone, Debug)]
pub(crate) struct Assignments {
    probing: usize,
    pub(super) budgets: Budgets,
    /// The earliest time for the first probe of the next check that is taken over.
    catch_up_at: Time,
    /// See [`Node::unscheduled_probe_counts`](crate::node::Node::unscheduled_probe_counts).
    pub(crate) unscheduled_probes: [u64; 5],
}

/// The timing of the first probe after this node starts to probe a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartTiming {
    /// The first probe runs at the check's regularly scheduled time.
    AtPhase,
    /// The first probe runs shortly before the scheduled time, so the previous owner can skip its
    /// own.
    BeforePhase,
    /// The probe runs soon, because the check may have missed its last probe.
    CatchUp,
    /// The probe runs within this window, because the check has no verdict yet.
    Within(Duration),
}

/// The way in which this node passes a check on when it stops probing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    /// The highest-ranked member that can probe the check should take it over.
    ToNext,
    /// The given member is already probing the check.
    To(NodeId),
    /// This node declines the check and will not take it back for now.
    Declined,
}

impl Assignments {
    pub(crate) const fn new() -> Self {
        Self {
            probing: 0,
            budgets: Budgets::new(),
            catch_up_at: Time::ZERO,
            unscheduled_probes: [0; 5],
        }
    }

    pub(crate) const fn probed_count(&self) -> usize {
        self.probing
    }

    /// Starts probing `check`, continuing from the verdict in its `slots`.
    pub(crate) fn start_probing(
        &mut self,
        ctx: &mut Ctx<'_>,
        check: &mut Check,
        slots: &SlotView,
        basis: Basis,
        timing: StartTiming,
    ) {
        let now = ctx.now;
        let meta = *check.meta;
        let first = self.schedule_first_probe(ctx, check, timing);
        self.probing += 1;
        self.budgets
            .update_refill_rates(now, meta.interval, None, Some(basis));
        let (cost, paid_for) = match basis {
            Basis::Owner => (0, Duration::ZERO),
            // Stopping before the first outcome would cancel the probe, and no slot would follow.
            Basis::Backup if meta.timeout > meta.interval => {
                (BACKUP_START, meta.timeout + meta.interval)
            }
            Basis::Backup => (BACKUP_START, meta.interval),
            Basis::Shadow => (SHADOW_START, meta.interval / 2),
        };
        self.budgets.charge_probes(now, basis, cost);
        let latest = match first {
            FirstProbe::At(first) => first,
            FirstProbe::Phase { .. } | FirstProbe::AfterPhase(_) => now + meta.interval,
        };
        let outcome_due = latest + meta.timeout + ctx.config.outcome_slack;
        check.role = Role::Probing(Box::new(Probing::new(basis, now + paid_for, outcome_due)));
        check.update_rare_state(|rare| rare.backoff.end(now));
        check.generation = check.generation.wrapping_add(1);
        ctx.out.push_back(Output::Start {
            check: check.id,
            generation: check.generation,
            inherit: inherited_state(slots, timing),
            first,
        });
    }

    /// Spreads the slots of a takeover, so that they leave room in the batches for changed verdicts.
    /// The next member in rank allows a probe its whole timeout, so it does not notice the delay.
    pub(crate) fn pace_takeover(&self, ctx: &Ctx<'_>, check: &mut Check) {
        // The crashed member probably had as many checks as this one.
        let needed = TAKEOVER_SLOT_GAP.saturating_mul(self.probing as u32);
        let allowed = (check.meta.timeout / 8 * 7).min(check.meta.interval / 4);
        let window = needed.min(allowed).min(TAKEOVER_WINDOW);
        // Each member writes at four times of its own, so that several slots share a delta.
        let part = (check.id.prefix() & (3 << 62)) | (ctx.local_id().0 >> 2);
        if let Some(probing) = check.probing_mut() {
            probing.repeat_at = ctx.now + offset_in_window(window, part);
        }
    }

    /// Continues probing `check` in the role `basis`. If `pays` is set, charges the next probe to
    /// the rate limit for that role.
    pub(crate) fn keep_probing(&mut self, now: Time, check: &mut Check, basis: Basis, pays: bool) {
        let interval = check.meta.interval;
        let Some(probing) = check.probing_mut() else {
            return;
        };
        let before = core::mem::replace(&mut probing.basis, basis);
        if pays {
            probing.charged_until = now + interval;
            self.budgets.charge_probes(now, basis, 1);
        }
        self.budgets
            .update_refill_rates(now, interval, Some(before), Some(basis));
    }

    /// Restarts probing `check` on its existing schedule, and discards its earlier results.
    pub(crate) fn restart_probing(
        &mut self,
        ctx: &mut Ctx<'_>,
        check: &mut Check,
        slots: &SlotView,
    ) {
        let Some(&Probing { basis, .. }) = check.probing() else {
            return;
        };
        self.send_stop(ctx, check, basis);
        ctx.counters.starts += 1;
        self.start_probing(ctx, check, slots, basis, StartTiming::AtPhase);
    }

    /// Stops probing `check`, and marks this node's verdict record as released for the next owner.
    pub(crate) fn stop_probing(&mut self, ctx: &mut Ctx<'_>, check: &mut Check, release: Release) {
        let Some(&probing) = check.probing() else {
            return;
        };
        check.role = Role::Standby(Standby::Idle);
        self.send_stop(ctx, check, probing.basis);
        ctx.counters.stops += 1;
        let contrary = probing
            .last
            .measured()
            .map_or(0, |measured| measured.contrary);
        let successor = match release {
            Release::To(successor) => Some(successor),
            Release::ToNext | Release::Declined => None,
        };
        let declined = release == Release::Declined;
        let released = ctx
            .store
            .release_check(check.id, contrary, declined, successor);
        if released.is_some() {
            ctx.counters.releases += 1;
        }
    }

    /// Counts the probe of `check` that has just ended, unless it was a regular probe of the owner.
    pub(crate) fn count_probe(&mut self, ctx: &mut Ctx<'_>, check: CheckId, probing: &Probing) {
        if probing.started_as != Basis::Owner || probing.basis != Basis::Owner {
            // The probe threads would not report the next result if it were unchanged.
            ctx.out.push_back(Output::ReportNextOutcome { check });
        }
        let cause = match (probing.started_as, probing.basis) {
            (Basis::Shadow, _) => 3,
            (Basis::Backup, _) | (_, Basis::Backup | Basis::Shadow) => 2,
            _ if probing.last == LastResult::None => {
                usize::from(ctx.store.winning_slot(check).is_some())
            }
            _ if probing.next.expedited_until >= Some(ctx.now) => 4,
            _ => return,
        };
        self.unscheduled_probes[cause] += 1;
    }

    /// Counts a probe that ended after this node had handed over or removed its check.
    pub(crate) fn count_stale_probe(&mut self, report: &Report) {
        self.unscheduled_probes[1] += u64::from(matches!(report.kind, ReportKind::Measured { .. }));
    }

    /// Requests the probe thread to report the next result of `check`, even if it is unchanged.
    pub(crate) fn request_next_result(ctx: &mut Ctx<'_>, check: &mut Check) {
        let wait = check.meta.interval + check.meta.timeout;
        let (id, due) = (check.id, ctx.now + wait + ctx.config.outcome_slack);
        if let Some(probing) = check.probing_mut()
            && probing.next.request == Request::None
        {
            probing.next.request = Request::Due(due);
            ctx.out.push_back(Output::ReportNextOutcome { check: id });
        }
    }

    fn send_stop(&mut self, ctx: &mut Ctx<'_>, check: &Check, basis: Basis) {
        self.probing -= 1;
        self.budgets
            .update_refill_rates(ctx.now, check.meta.interval, Some(basis), None);
        ctx.out.push_back(Output::Stop { check: check.id });
    }

    pub(crate) fn schedule_first_probe(
        &mut self,
        ctx: &Ctx<'_>,
        check: &Check,
        timing: StartTiming,
    ) -> FirstProbe {
        let interval = check.meta.interval;
        match timing {
            StartTiming::AtPhase => FirstProbe::PHASE,
            StartTiming::BeforePhase => FirstProbe::Phase {
                ahead: (interval / 10).min(ctx.config.handover_lead),
            },
            StartTiming::Within(window) if window < interval => {
                FirstProbe::At(ctx.now + offset_in_window(window, check.id.prefix()))
            }
            StartTiming::Within(_) => FirstProbe::PHASE,
            StartTiming::CatchUp => {
                FirstProbe::At(self.schedule_catch_up(ctx, interval, check.id.prefix()))
            }
        }
    }

    /// Returns the time for the first probe of a check that may have missed a probe. The probe runs
    /// soon, but a series of them is limited to slightly more than this node's regular probe rate.
    fn schedule_catch_up(&mut self, ctx: &Ctx<'_>, interval: Duration, part: u64) -> Time {
        let (now, config) = (ctx.now, ctx.config);
        let soon = now + offset_in_window(config.spread, part);
        let at = soon.max(self.catch_up_at);
        let last = now + config.catch_up_window().min(interval);
        let per_second = 10 + self.budgets.owned_probe_rate() / 1_000_000;
        self.catch_up_at = at.min(last) + Duration::from_micros(1_000_000 / per_second);
        if at > last {
            return now + offset_in_window(last.saturating_duration_since(now), part);
        }
        at
    }
}

/// Returns the state from which a check's new owner continues: the verdict in `slots`, and the
/// number of consecutive results that contradicted it. A catch-up probe replaces the last of those,
/// because two results from one interval would change the verdict too early.
fn inherited_state(slots: &SlotView, timing: StartTiming) -> Option<Inherit> {
    if slots.lone_down.is_some() {
        // The author has counted `fall` failures, so one probe decides.
        return Some(Inherit {
            verdict: Verdict::Up,
            contrary: u8::MAX,
        });
    }
    let authored = slots.winner?;
    let value = authored.slot.value;
    // A Down that is not current needs `fall` failures again.
    let is_expired = value.verdict == Verdict::Down && authored.slot.is_marked_not_current();
    (value.verdict != Verdict::Unknown && !is_expired).then_some(Inherit {
        verdict: value.verdict,
        contrary: (authored.slot.handed_over_contrary())
            .saturating_sub(u8::from(timing == StartTiming::CatchUp)),
    })
}

/// Returns the fraction `part` / 2^64 of `window`, which gives each check its own offset.
fn offset_in_window(window: Duration, part: u64) -> Duration {
    let offset_us = (u128::from(part) * window.as_micros()) >> 64;
    Duration::from_micros(u64::try_from(offset_us).unwrap_or(0))
}

//! Probes checks for this server alone, while their owner's verdicts cannot reach it.
//!
//! Suppose that a firewall drops this node's TCP transfers after a restart. The owner of a check is alive
//! and probes it, so this node must neither suspect it nor take the check. It marks the verdict as not
//! current, and probes the check *privately*: the results go only into its own table.

use std::collections::BTreeMap;

use watchfire_wire::message::replica::Hold;
use watchfire_wire::{Cause, CheckId, NodeId, Reason, Time, Verdict};

use super::Ownership;
use super::reconcile::Reconciler;
use crate::io::{Inherit, Output, Published, Report, ReportKind};
use crate::ownership::checks::CheckIx;
use crate::ownership::context::Ctx;
use crate::ownership::path::family_of;
use crate::ownership::placement::assignments::FirstProbe;
use crate::ownership::placement::slot_view::SlotView;

/// The members whose verdicts do not arrive, and the checks that this node therefore probes privately.
#[derive(Clone, Debug, Default)]
pub(super) struct PrivateProbes {
    /// For each such member, whether this node probes its checks privately.
    stalled: BTreeMap<NodeId, bool>,
    probes: BTreeMap<CheckIx, PrivateProbe>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PrivateProbe {
    /// The last verdict that this node's probes have established. Its owner is set when it is published.
    verdict: Option<Published>,
    /// Whether the last probe has left that verdict valid.
    is_current: bool,
}

impl Ownership {
    /// Sets the live members whose verdicts do not reach this node, and whether to probe their checks.
    pub(crate) fn set_stalled_members(
        &mut self,
        ctx: &mut Ctx<'_>,
        members: BTreeMap<NodeId, bool>,
    ) {
        self.private.stalled = members;
        self.reconcile_or_defer(ctx, self.checks.indices());
    }

    pub(crate) const fn stalled_members(&self) -> &BTreeMap<NodeId, bool> {
        &self.private.stalled
    }

    pub(crate) fn private_probe_count(&self) -> usize {
        self.private.probes.len()
    }

    pub(crate) fn is_probed_privately(&self, check: CheckId) -> bool {
        let probes = &self.private.probes;
        !probes.is_empty()
            && (self.checks.index_of(check)).is_some_and(|ix| probes.contains_key(&ix))
    }

    /// Returns whether updates are expected to be slow, because this node or the POP is overloaded.
    pub(crate) fn is_pop_overloaded(&self, now: Time) -> bool {
        self.roster.is_pop_overloaded(now)
    }
}

impl Reconciler<'_, '_> {
    /// Returns whether the verdicts of any member fail to arrive, or did so at the last reconciliation.
    pub(super) fn has_stalls(&self) -> bool {
        !self.private.stalled.is_empty() || !self.private.probes.is_empty()
    }

    /// Returns the member that probably probes the check at `ix`, if its verdicts do not arrive.
    fn find_stalled_owner(&self, ix: CheckIx, slots: &SlotView) -> Option<NodeId> {
        let stalled = &self.private.stalled;
        if stalled.is_empty() || self.checks[ix].is_probed() {
            return None;
        }
        let live = slots.winner.filter(|winner| {
            winner.slot.hold == Hold::Live && self.roster.members.is_live_instance(winner.actor)
        });
        match live.map(|winner| winner.actor.node) {
            Some(author) if stalled.contains_key(&author) => Some(author),
            Some(_) if !slots.is_weak() => None,
            // The ranks do not show who has an announced check, and each holder starts it anyway.
            _ if self.checks[ix].is_announced() => None,
            _ => {
                (self.check_view(ix, slots).first_candidate()).filter(|it| stalled.contains_key(it))
            }
        }
    }

    /// Returns whether private probes take the place of a backup for the check at `ix`.
    pub(super) fn replaces_backup(&self, ix: CheckIx, slots: &SlotView) -> bool {
        (self.find_stalled_owner(ix, slots)).is_some_and(|owner| self.private.stalled[&owner])
    }

    /// Starts or stops the private probes of the check at `ix`, and publishes their verdict. Returns
    /// `false`, and publishes nothing, if the shared verdict applies as usual.
    pub(super) fn publish_if_stalled(&mut self, ix: CheckIx) -> bool {
        let slots = self.slot_view(ix);
        let Some(owner) = self.find_stalled_owner(ix, &slots) else {
            self.stop_private_probes(ix);
            return false;
        };
        let me = self.roster.members.get(self.roster.me);
        let is_able = self.ready && self.checks[ix].meta.able && me.is_some_and(|me| me.healthy);
        if is_able && self.private.stalled[&owner] {
            self.start_private_probes(ix);
        } else {
            self.stop_private_probes(ix);
        }
        let probe = self.private.probes.get(&ix).copied().unwrap_or_default();
        if !probe.is_current {
            self.set_current(ix, false);
        }
        // The entry keeps its owner, because that member delivers the events of the check.
        if let Some(verdict) = probe.verdict {
            self.publish_if_changed(ix, Some(Published { owner, ..verdict }));
        } else if let Some(shared) = slots.winner.map(super::publish::to_published)
            && shared.verdict != Verdict::Unknown
        {
            self.publish_if_changed(ix, Some(shared));
        }
        self.set_current(ix, probe.is_current);
        self.avoided.set(self.checks[ix].id, false);
        true
    }

    fn start_private_probes(&mut self, ix: CheckIx) {
        if self.private.probes.contains_key(&ix) {
            return;
        }
        let window = (self.checks).spread_window(self.checks[ix].meta.interval, self.ctx.config);
        let (now, check) = (self.ctx.now, &mut self.checks[ix]);
        if check.meta.unresolved {
            return self.ctx.out.push_back(Output::Resolve { check: check.id });
        }
        if self.ctx.load.late {
            let retry_at = now + self.ctx.config.budget_retry;
            return self.timers.advance_deadline(now, ix, retry_at);
        }
        self.private.probes.insert(ix, PrivateProbe::default());
        check.generation = check.generation.wrapping_add(1);
        let shown = check.published.map(|shown| shown.verdict);
        let first =
            (self.assignments).schedule_first_probe(self.ctx, check, FirstProbe::Within(window));
        self.ctx.out.push_back(Output::Start {
            check: check.id,
            generation: check.generation,
            inherit: (shown.filter(|&verdict| verdict != Verdict::Unknown)).map(|verdict| {
                Inherit {
                    verdict,
                    contrary: 0,
                }
            }),
            first,
        });
    }

    pub(super) fn stop_private_probes(&mut self, ix: CheckIx) {
        if self.private.probes.remove(&ix).is_some() {
            let check = self.checks[ix].id;
            self.ctx.out.push_back(Output::Stop { check });
        }
    }

    /// Records `report` if it belongs to a private probe of the check at `ix`, and returns whether it does.
    pub(super) fn accept_private_result(&mut self, ix: CheckIx, report: &Report) -> bool {
        let check = &self.checks[ix];
        let probe = self.private.probes.get(&ix).copied();
        let Some(mut probe) = probe.filter(|_| check.generation == report.generation) else {
            return false;
        };
        match report.kind {
            ReportKind::Measured {
                verdict, reason, ..
            } if verdict == Verdict::Unknown
                || verdict == Verdict::Down && self.may_be_own_fault(ix, reason) =>
            {
                probe.is_current = false;
            }
            // A result that contradicts the verdict neither confirms nor withdraws it.
            ReportKind::Measured { contrary: 1.., .. } => {}
            ReportKind::Measured {
                verdict,
                reason,
                latency_us,
                ..
            } => {
                let unchanged = check.published.filter(|shown| shown.verdict == verdict);
                probe.is_current = true;
                probe.verdict = Some(Published {
                    verdict,
                    reason,
                    since_ms: unchanged.map_or(self.ctx.wall_ms, |shown| shown.since_ms),
                    latency_us,
                    owner: self.roster.me,
                    frozen: false,
                });
            }
            _ => probe.is_current = false,
        }
        if !probe.is_current {
            // The probe threads would not report the next result if it were unchanged.
            self.ctx
                .out
                .push_back(Output::ReportNextOutcome { check: check.id });
        }
        self.private.probes.insert(ix, probe);
        true
    }

    /// Returns whether this node may have caused the failure `reason` of the check at `ix`. No vote
    /// verifies a private Down, so the proxy decides in that case.
    fn may_be_own_fault(&self, ix: CheckIx, reason: Cause) -> bool {
        let family = family_of(self.checks[ix].meta.network);
        let has_bad_path =
            self.paths.states[family].is_dead() || self.brake.engaged_families()[family];
        match reason.reason() {
            Some(reason) if reason.is_answer() => reason.depends_on_verifier(),
            Some(Reason::ConnectRefused) => has_bad_path,
            _ => has_bad_path || self.ctx.load.late,
        }
    }
}

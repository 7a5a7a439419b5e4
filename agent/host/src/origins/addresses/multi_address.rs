//! Handles checks that are probed at several addresses of a host name.
//!
//! The core sees one check, with one owner and one verdict. The probe threads see a separate check
//! per address. This module translates between the two, and combines the results of the addresses
//! with [`combine_verdicts`].
//!
//! A new address starts with the check's current verdict, and inherits the outcome count of an
//! address that it replaces. The configured number of consecutive outcomes therefore changes the
//! verdict even if the addresses change constantly.

#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use watchfire_core::io::Published;
use watchfire_probe_core::check::Addresses;
use watchfire_probe_core::engine::{Inherited, Report, ReportKind};
use watchfire_probe_core::{CheckSpec, Outcome, Phases, Tenant};
use watchfire_wire::{
    Cause, CheckId, FirstProbe, NodeId, ProbeTag, Reason, Time, Unmeasured, Verdict, Vote,
};

use crate::origins::combine::{Combine, Decided, combine_verdicts};
use crate::output::ProbeCommand;

/// The maximum number of one-off probe requests that wait for results. At the limit, the oldest
/// request is dropped and gets no reply, which the requester tolerates.
const PENDING_REQUESTS_MAX: usize = 256;

/// The number of consecutive unmeasured probes after which an address no longer affects the check's
/// verdict.
const NEUTRAL_AFTER: u32 = 3;

/// The multi-address checks that this agent probes.
#[derive(Debug, Default)]
pub(crate) struct MultiAddressChecks {
    checks: HashMap<CheckId, MultiAddressCheck>,
    /// Maps each per-address check that the probe threads run to the configured check from which it
    /// was derived.
    parents: HashMap<CheckId, CheckId>,
    pending: VecDeque<PendingRequest>,
}

#[derive(Debug)]
struct MultiAddressCheck {
    combine: Combine,
    generation: u32,
    parts: Vec<AddressState>,
}

#[derive(Debug)]
struct AddressState {
    id: CheckId,
    /// The last reported verdict of the address. Initially, this is the verdict of the parent
    /// check.
    held: Option<Published>,
    contrary: u8,
    /// The current streak of equal outcomes, as `(length, passed)`. It is counted only while the
    /// address has no verdict.
    undecided: (u8, bool),
    unmeasured: Option<(Unmeasured, u32)>,
    not_after_s: Option<u64>,
}

#[derive(Debug)]
struct PendingRequest {
    check: CheckId,
    tag: ProbeTag,
    combine: Combine,
    parts: Vec<(CheckId, Option<(Outcome, Phases)>)>,
}

impl MultiAddressChecks {
    /// Appends `command` to `out`, split into one command per address if its check has several
    /// addresses. Returns a report if the command itself changes the check's verdict.
    pub(crate) fn handle_command(
        &mut self,
        command: ProbeCommand,
        mut out: impl FnMut(ProbeCommand),
    ) -> Option<Report> {
        match command {
            ProbeCommand::Start {
                check,
                spec,
                tenant,
                generation,
                inherited,
                first,
            } if spec.addresses.several().is_some() => {
                let before = self.checks.remove(&check);
                let parts = before.map_or_else(Vec::new, |before| before.parts);
                let state = MultiAddressCheck {
                    combine: combine_rule(&spec),
                    generation,
                    parts,
                };
                self.checks.insert(check, state);
                let known =
                    inherited.map(|it| new_published(it.verdict, Reason::Passed.cause(), 0, 0));
                self.sync_addresses(check, &spec, tenant, known, Some(first), &mut out);
            }
            ProbeCommand::Retarget {
                check,
                spec,
                tenant,
            } if spec.addresses.several().is_some() => {
                let combined = |all: &Self| Some(all.checks.get(&check)?.combined_verdict()?.1);
                let before = combined(self);
                let known = before.filter(|published| published.verdict != Verdict::Unknown);
                self.sync_addresses(check, &spec, tenant, known, None, &mut out);
                // A removed address may have been the one that determined the verdict.
                if before.map(|it| it.verdict) != combined(self).map(|it| it.verdict) {
                    return self.combined_report(check, None);
                }
            }
            ProbeCommand::Stop(check) if self.checks.contains_key(&check) => {
                let state = self.checks.remove(&check)?;
                for part in state.parts {
                    self.parents.remove(&part.id);
                    out(ProbeCommand::Stop(part.id));
                }
            }
            ProbeCommand::ReportNextOutcome(check) if let Some(state) = self.checks.get(&check) => {
                let ids = state.parts.iter().map(|part| part.id);
                ids.map(ProbeCommand::ReportNextOutcome).for_each(out);
            }
            ProbeCommand::Expedite(check) if let Some(state) = self.checks.get(&check) => {
                let ids = state.parts.iter().map(|part| part.id);
                ids.map(ProbeCommand::Expedite).for_each(out);
            }
            ProbeCommand::ProbeOnce {
                check,
                spec,
                tenant,
                tag,
            } if spec.addresses.several().is_some() => {
                self.start_one_off_probes(check, &spec, tenant, tag, &mut out);
            }
            other => out(other),
        }
        None
    }

    /// Requests a one-off probe of each address of `check`, and records the request `tag` as
    /// pending.
    fn start_one_off_probes(
        &mut self,
        check: CheckId,
        spec: &CheckSpec,
        tenant: Tenant,
        tag: ProbeTag,
        out: &mut impl FnMut(ProbeCommand),
    ) {
        if self.pending.len() >= PENDING_REQUESTS_MAX {
            self.pending.pop_front();
        }
        let mut parts = Vec::new();
        for spec in spec.parts() {
            let check = spec.id();
            parts.push((check, None));
            let spec = Arc::new(spec);
            out(ProbeCommand::ProbeOnce {
                check,
                spec,
                tenant,
                tag,
            });
        }
        let combine = combine_rule(spec);
        self.pending.push_back(PendingRequest {
            check,
            tag,
            combine,
            parts,
        });
    }

    /// Starts probing `check` at the new addresses in `spec`, and stops probing it at addresses
    /// that `spec` no longer has. The new addresses inherit the verdict `known`. If the check as a whole
    /// starts, `restart` has its first probe, and the running addresses restart with the new generation.
    fn sync_addresses(
        &mut self,
        check: CheckId,
        spec: &CheckSpec,
        tenant: Tenant,
        known: Option<Published>,
        restart: Option<FirstProbe>,
        out: &mut impl FnMut(ProbeCommand),
    ) {
        let Some(state) = self.checks.get_mut(&check) else {
            return;
        };
        let wanted: Vec<_> = spec.parts().map(|spec| (spec.id(), spec)).collect();
        let (parts, removed): (Vec<_>, Vec<_>) = core::mem::take(&mut state.parts)
            .into_iter()
            .partition(|part| wanted.iter().any(|(id, _)| *id == part.id));
        state.parts = parts;
        for part in &removed {
            self.parents.remove(&part.id);
            out(ProbeCommand::Stop(part.id));
        }
        let mut removed = removed.into_iter().peekable();
        for (id, spec) in wanted {
            let is_running = state.parts.iter().any(|part| part.id == id);
            if is_running && restart.is_none() {
                continue;
            }
            let added = AddressState::for_new_address(removed.next_if(|_| !is_running), id, known);
            let inherited = added.inherited_state();
            if !is_running {
                self.parents.insert(id, check);
                state.parts.push(added);
            }
            out(ProbeCommand::Start {
                check: id,
                spec: Arc::new(spec),
                tenant,
                generation: state.generation,
                inherited,
                first: restart.unwrap_or(FirstProbe::PHASE),
            });
        }
    }

    /// Returns the configured check from which the per-address check `probed` was derived, or
    /// `probed` itself if it is not a per-address check.
    pub(crate) fn parent_check(&self, probed: CheckId) -> CheckId {
        self.parents.get(&probed).copied().unwrap_or(probed)
    }

    /// Handles a report from the probe threads, and returns the report for the core, if any. A
    /// report about one address becomes a report about its parent check; other reports pass
    /// through.
    pub(crate) fn handle_report(&mut self, now: Time, report: Report) -> Option<Report> {
        if let ReportKind::Opinion {
            tag,
            outcome,
            phases,
            ..
        } = report.kind
        {
            return self.handle_one_off_result(report, tag, (outcome, phases));
        }
        let Some(&check) = self.parents.get(&report.check) else {
            return Some(report);
        };
        let state = self.checks.get_mut(&check)?;
        let is_current = report.generation == state.generation;
        let parts = &mut state.parts;
        let part = parts.iter_mut().find(|part| part.id == report.check)?;
        match report.kind {
            ReportKind::Certificate { not_after_s } => {
                part.not_after_s = Some(not_after_s);
                let first = parts.iter().filter_map(|part| part.not_after_s).min();
                return Some(Report {
                    check,
                    kind: ReportKind::Certificate {
                        not_after_s: first?,
                    },
                    ..report
                });
            }
            _ if !is_current => return None,
            ReportKind::Measured {
                verdict,
                reason,
                contrary,
                latency_us,
            } => {
                let reason = match reason {
                    Reason::Passed if report.degraded => Reason::Degraded,
                    reason => reason,
                };
                let same = part.held.filter(|held| held.verdict == verdict);
                let since_ms = same.map_or_else(|| now.as_millis(), |held| held.since_ms);
                part.held = Some(new_published(verdict, reason.cause(), since_ms, latency_us));
                part.contrary = contrary;
                let passing = matches!(reason, Reason::Passed | Reason::Degraded);
                let (outcomes, were) = part.undecided;
                part.undecided = match outcomes {
                    _ if verdict != Verdict::Unknown => (0, passing),
                    _ if were == passing => (outcomes.saturating_add(1), passing),
                    _ => (1, passing),
                };
                part.unmeasured = None;
            }
            ReportKind::Unmeasured { reason, in_a_row } => {
                part.unmeasured = Some((reason, in_a_row));
            }
            ReportKind::Opinion { .. } | ReportKind::Signal(_) => return None,
        }
        self.combined_report(check, Some(report))
    }

    /// Builds the report that combines the states of all addresses of `check`. `latest` is the
    /// per-address report that triggered this update, if any.
    fn combined_report(&self, check: CheckId, latest: Option<Report>) -> Option<Report> {
        let state = self.checks.get(&check)?;
        let combined = state.combined_verdict();
        let report = |degraded, kind| {
            Some(Report {
                check,
                generation: state.generation,
                kind,
                degraded,
            })
        };
        let Some((index, published)) = combined else {
            // The check has no verdict yet, but the core must learn that it is being probed.
            let ReportKind::Measured {
                reason, latency_us, ..
            } = latest?.kind
            else {
                return None;
            };
            let kind = ReportKind::Measured {
                verdict: Verdict::Unknown,
                reason,
                contrary: 0,
                latency_us,
            };
            return report(false, kind);
        };
        if published.verdict == Verdict::Unknown {
            let (reason, in_a_row) = state.parts[index].unmeasured?;
            return report(false, ReportKind::Unmeasured { reason, in_a_row });
        }
        let agree = state.parts.iter().filter(|part| {
            let held = part.held.map(|held| held.verdict);
            held == Some(published.verdict)
        });
        let mut reason = published.reason.reason().unwrap_or(Reason::Passed);
        if published.verdict == Verdict::Down
            && reason == Reason::Passed
            && let Some(ReportKind::Measured { reason: last, .. }) = latest.map(|it| it.kind)
        {
            // An inherited Down has no reason. Report the latest one, as a single-address check
            // would.
            reason = last;
        }
        let degraded = reason == Reason::Degraded;
        let kind = ReportKind::Measured {
            verdict: published.verdict,
            reason: if degraded { Reason::Passed } else { reason },
            contrary: agree.map(|part| part.contrary).max().unwrap_or(0),
            latency_us: published.latency_us,
        };
        report(degraded, kind)
    }

    /// Records one address's result for the one-off probe request `tag`. Returns the combined
    /// report once all addresses have a result.
    fn handle_one_off_result(
        &mut self,
        report: Report,
        tag: ProbeTag,
        found: (Outcome, Phases),
    ) -> Option<Report> {
        let is_match = |request: &PendingRequest| {
            request.tag == tag && request.parts.iter().any(|(id, _)| *id == report.check)
        };
        let Some(index) = self.pending.iter().position(is_match) else {
            return Some(report);
        };
        let request = &mut self.pending[index];
        for (id, result) in &mut request.parts {
            if *id == report.check {
                *result = Some(found);
            }
        }
        let results = request.parts.iter().map(|(_, result)| *result);
        let results = results.collect::<Option<Vec<_>>>()?;
        let request = self.pending.remove(index)?;
        let held = results.iter().map(|&(outcome, phases)| {
            let verdict = match outcome {
                Outcome::Pass => Verdict::Up,
                Outcome::Fail(_) => Verdict::Down,
                Outcome::NotMeasured(_) => Verdict::Unknown,
            };
            // The duration is the sort key, so the slowest of the required passes is reported.
            let sort_key = phases.total_us.into();
            Some(new_published(verdict, outcome.cause(), sort_key, 0))
        });
        let (index, _) = combine_verdicts(request.combine, &Vec::from_iter(held))?;
        let (outcome, phases) = results[index];
        let saw_all = (results.iter()).all(|it| !matches!(it.0, Outcome::NotMeasured(_)));
        let answer = match outcome {
            // An unmeasured address may be the one that failed for the owner, so do not vote Pass.
            Outcome::Pass if request.combine == Combine::All && !saw_all => Vote::Abstain,
            Outcome::Pass => Vote::Pass,
            Outcome::Fail(_) => Vote::Fail,
            Outcome::NotMeasured(_) => Vote::Abstain,
        };
        Some(Report {
            check: request.check,
            kind: ReportKind::Opinion {
                tag,
                answer,
                outcome,
                phases,
            },
            ..report
        })
    }
}

impl AddressState {
    /// Creates the state of the new address `id`, which starts with the check's verdict `known` and
    /// inherits the outcome counts of the `removed` address.
    fn for_new_address(removed: Option<Self>, id: CheckId, known: Option<Published>) -> Self {
        let verdict = |held: Option<Published>| held.map_or(Verdict::Unknown, |it| it.verdict);
        // Inherit nothing from an address whose verdict differed from the check's.
        let removed = removed.filter(|removed| verdict(removed.held) == verdict(known));
        Self {
            id,
            held: known,
            contrary: removed.as_ref().map_or(0, |removed| removed.contrary),
            undecided: removed.map_or((0, false), |removed| removed.undecided),
            unmeasured: None,
            not_after_s: None,
        }
    }

    /// Returns the health state with which the probe thread starts probing this address.
    fn inherited_state(&self) -> Option<Inherited> {
        let (outcomes, passing) = self.undecided;
        match self.held {
            Some(held) if held.verdict != Verdict::Unknown => Some(Inherited {
                verdict: held.verdict,
                contrary: self.contrary,
                passing: false,
            }),
            held if held.is_some() || outcomes > 0 => Some(Inherited {
                verdict: Verdict::Unknown,
                contrary: outcomes,
                passing,
            }),
            _ => None,
        }
    }
}

impl MultiAddressCheck {
    /// Combines the verdicts of all addresses. Returns the index and verdict of the deciding
    /// address, or `None` while the result waits for an address.
    fn combined_verdict(&self) -> Decided {
        let held = self.parts.iter().map(|part| match part.unmeasured {
            Some((reason, in_a_row)) if in_a_row >= NEUTRAL_AFTER || part.held.is_none() => {
                Some(new_published(Verdict::Unknown, reason.cause(), 0, 0))
            }
            _ => part.held,
        });
        combine_verdicts(self.combine, &Vec::from_iter(held))
    }
}

fn combine_rule(spec: &CheckSpec) -> Combine {
    match spec.addresses {
        Addresses::Any(_) => Combine::Any,
        _ => Combine::All,
    }
}

fn new_published(verdict: Verdict, reason: Cause, since_ms: u64, latency_us: u32) -> Published {
    Published {
        verdict,
        reason,
        since_ms,
        latency_us,
        owner: NodeId(0),
        frozen: false,
    }
}

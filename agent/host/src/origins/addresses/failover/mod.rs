//! Tries the other addresses of a name before a check is reported Down.
//!
//! With `addresses = "first"` or `"any"`, only the *active* addresses are probed regularly; the
//! rest are *alternates*. If the active addresses fail, a sweep probes the alternates once. The
//! check moves to an address that passes, and Down is withheld from the core until none has.
//! While the check is Down, its regular probes rotate through all addresses, so recovery is
//! detected at no extra cost to the origin.

mod sweep;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use watchfire_probe_core::check::Addresses;
use watchfire_probe_core::engine::{Inherited, Report, ReportKind};
use watchfire_probe_core::{CheckSpec, Outcome, Tenant};
use watchfire_wire::{CheckId, FirstProbe, ProbePurpose, ProbeTag, Reason, Time, Verdict, Vote};

use self::sweep::{Purpose, SweepResult, Sweeps, is_transient, spec_at_addresses};
use super::PROBED_ADDRESSES;
use crate::output::ProbeCommand;

/// The limit on concurrent sweeps, each of which probes one check's alternate addresses once. At
/// the limit, a check's failover, and thus its Down verdict, waits for the check's next probe.
const SWEEPS: usize = 512;

/// The state of address failover for all checks with a host name.
#[derive(Debug, Default)]
pub(crate) struct Failovers {
    alternates: HashMap<CheckId, Arc<[SocketAddr]>>,
    /// The failover state of each check that this agent probes, if the check has a host name and
    /// needs only one working address.
    running: HashMap<CheckId, Failover>,
    sweeps: Sweeps,
    /// The commands that are queued for the probe threads.
    pub(crate) out: VecDeque<ProbeCommand>,
}

#[derive(Debug)]
struct Failover {
    /// The check's definition with its preferred addresses.
    preferred: Arc<CheckSpec>,
    /// The check's definition with the addresses that replace the preferred ones, after a failover.
    substitute: Option<Arc<CheckSpec>>,
    tenant: Tenant,
    generation: u32,
    /// The check's verdict as last reported to the POP core.
    verdict: Verdict,
    /// The probe thread's Down report, which is withheld from the POP core until the alternate
    /// addresses have been probed.
    withheld: Option<Report>,
    sweep: Option<u64>,
    /// The number of consecutive attempts to probe the alternate addresses that a local problem
    /// left inconclusive.
    inconclusive: u32,
    /// The addresses that this server cannot reach, which are skipped when probes rotate through
    /// the addresses.
    unreachable: Vec<SocketAddr>,
    next_rotation: Time,
}

impl Failovers {
    /// Sets the addresses to try if the preferred addresses of `check` fail. An empty list removes
    /// them.
    pub(crate) fn set_alternates(&mut self, check: CheckId, alternates: Arc<[SocketAddr]>) {
        if alternates.is_empty() {
            self.alternates.remove(&check);
        } else {
            self.alternates.insert(check, alternates);
        }
    }

    /// Returns the definition of `check` with the addresses that it has failed over to, or `None`
    /// if it uses its preferred addresses.
    pub(crate) fn substitute_spec(&self, check: CheckId) -> Option<&Arc<CheckSpec>> {
        self.running.get(&check)?.substitute.as_ref()
    }

    /// Updates the failover state for a probe `command` from the core, and queues the resulting
    /// commands for the probe threads.
    pub(crate) fn handle_command(&mut self, now: Time, mut command: ProbeCommand) {
        match &mut command {
            ProbeCommand::Start {
                check,
                spec,
                tenant,
                generation,
                inherited,
                ..
            } if spec.name.is_some() && !matches!(spec.addresses, Addresses::All(_)) => {
                let failover = Failover {
                    preferred: Arc::clone(spec),
                    substitute: None,
                    tenant: *tenant,
                    generation: *generation,
                    verdict: inherited.map_or(Verdict::Unknown, |it| it.verdict),
                    withheld: None,
                    sweep: None,
                    inconclusive: 0,
                    unreachable: Vec::new(),
                    next_rotation: now,
                };
                self.stop_check(*check);
                self.running.insert(*check, failover);
            }
            ProbeCommand::Stop(check) => self.stop_check(*check),
            ProbeCommand::Retarget { check, spec, .. } if self.running.contains_key(check) => {
                return self.apply_new_addresses(*check, spec);
            }
            ProbeCommand::ProbeOnce {
                check, spec, tag, ..
            } if tag.purpose.is_single_address() => {
                let active = self.substitute_spec(*check).unwrap_or(spec);
                *spec = match target_addresses(active) {
                    [first, _, ..] => spec_at_addresses(active, &[*first]),
                    _ => Arc::clone(active),
                };
            }
            ProbeCommand::ProbeOnce {
                check,
                spec,
                tenant,
                tag,
            } if self.alternates.contains_key(check) => {
                let all = list_candidates(spec, self.alternates.get(check));
                let purpose = Purpose::Opinion(*tag);
                let subject = (*check, &*spec, *tenant);
                self.sweeps.start(now, subject, all, purpose, &mut self.out);
                return;
            }
            _ => {}
        }
        self.out.push_back(command);
    }

    fn stop_check(&mut self, check: CheckId) {
        if let Some(sweep) = self.running.remove(&check).and_then(|it| it.sweep) {
            self.sweeps.remove_sweep(sweep);
        }
    }

    /// Makes the addresses in `spec` the preferred ones of `check`. If the check has failed over,
    /// it stays at its failover addresses as long as the host name still resolves to them.
    fn apply_new_addresses(&mut self, check: CheckId, spec: &Arc<CheckSpec>) {
        let all = list_candidates(spec, self.alternates.get(&check));
        let has_alternates = self.alternates.contains_key(&check);
        let Some(it) = self.running.get_mut(&check) else {
            return;
        };
        let before = Arc::clone(it.active_spec());
        let is_valid =
            |spec: &Arc<CheckSpec>| target_addresses(spec).iter().all(|it| all.contains(it));
        it.substitute
            .take_if(|spec| !has_alternates || !is_valid(spec));
        it.preferred = Arc::clone(spec);
        it.unreachable.clear();
        if it.active_spec().has_moved(&before) {
            self.out.push_back(it.retarget_command(check));
        }
        if it.verdict == Verdict::Down && has_alternates {
            self.out.push_back(ProbeCommand::ReportNextOutcome(check));
        }
    }

    /// Handles a report from the probe threads, and returns the report to pass to the core, if any.
    pub(crate) fn handle_report(&mut self, now: Time, report: Report) -> Option<Report> {
        if let ReportKind::Opinion {
            tag,
            outcome,
            phases,
            ..
        } = report.kind
            && tag.purpose == ProbePurpose::Failover
        {
            let result =
                self.sweeps
                    .record_outcome(now, tag.id, (outcome, phases), &mut self.out)?;
            return self.finish_sweep(now, &result);
        }
        let it = self.running.get_mut(&report.check);
        let Some(it) = it.filter(|it| it.generation == report.generation) else {
            return Some(report);
        };
        match report.kind {
            ReportKind::Measured { .. } => self.handle_measurement(now, report),
            ReportKind::Unmeasured { reason, .. } if !is_transient(reason) => {
                let Some(substitute) = &it.substitute else {
                    return Some(report);
                };
                it.unreachable.extend(target_addresses(substitute));
                it.next_rotation = now;
                self.rotate_addresses(now, report.check);
                None
            }
            _ => Some(report),
        }
    }

    fn handle_measurement(&mut self, now: Time, report: Report) -> Option<Report> {
        let ReportKind::Measured {
            verdict,
            reason,
            contrary,
            latency_us,
        } = report.kind
        else {
            return Some(report);
        };
        let check = report.check;
        let has_alternates = self.alternates.contains_key(&check);
        let it = self.running.get_mut(&check)?;
        let is_new_down = verdict == Verdict::Down && it.verdict != Verdict::Down;
        if is_new_down && has_alternates && contrary == 0 {
            it.withheld = Some(report);
            // The core expects a timely outcome, so report the failed probe with the previous
            // verdict.
            let kind = ReportKind::Measured {
                verdict: it.verdict,
                reason,
                contrary: u8::from(it.verdict == Verdict::Up),
                latency_us,
            };
            let interim = (it.inconclusive == 0).then_some(Report { kind, ..report });
            self.start_sweep(now, check);
            return interim;
        }
        let was_withheld = it.withheld.take().is_some();
        it.inconclusive = 0;
        let has_failed = !matches!(reason, Reason::Passed | Reason::Degraded);
        if let Some(sweep) = it.sweep.take_if(|_| was_withheld || !has_failed) {
            self.sweeps.remove_sweep(sweep);
        }
        if is_new_down && contrary > 0 && was_withheld {
            // An active address has passed, so discard the withheld Down verdict.
            it.restart_probing(now, check, &mut self.out);
            return None;
        }
        it.verdict = verdict;
        let is_single = it.preferred.addresses.several().is_none();
        if has_alternates && verdict == Verdict::Down && contrary == 0 {
            self.rotate_addresses(now, check);
        } else if has_alternates && verdict != Verdict::Down && has_failed && is_single {
            self.start_sweep(now, check);
        }
        Some(report)
    }

    fn start_sweep(&mut self, now: Time, check: CheckId) {
        let Some(it) = self.running.get_mut(&check).filter(|it| it.sweep.is_none()) else {
            return;
        };
        let active = target_addresses(it.active_spec());
        let mut others = list_candidates(&it.preferred, self.alternates.get(&check));
        others.retain(|address| !active.contains(address));
        if others.is_empty() {
            // A substitute can cover all addresses. Sweep them again, so that a verdict still
            // results.
            others.extend(active);
        }
        if self.sweeps.len() >= SWEEPS {
            return self.out.push_back(ProbeCommand::ReportNextOutcome(check));
        }
        let subject = (check, &it.preferred, it.tenant);
        let sweep = (self.sweeps).start(now, subject, others, Purpose::Failover, &mut self.out);
        it.sweep = Some(sweep);
    }

    fn finish_sweep(&mut self, now: Time, result: &SweepResult) -> Option<Report> {
        let check = result.check;
        if let Purpose::Opinion(tag) = result.purpose {
            return Some(opinion_report(check, tag, result.outcome, result.phases));
        }
        let it = self.running.get_mut(&check)?;
        let all = list_candidates(&it.preferred, self.alternates.get(&check));
        it.sweep = None;
        let withheld = it.withheld.take();
        match result.outcome {
            Outcome::Pass if all.contains(&result.address) => {
                let mut active = target_addresses(&it.preferred).to_vec();
                active.retain(|address| *address != result.address);
                active.insert(0, result.address);
                active.truncate(PROBED_ADDRESSES);
                it.set_active_addresses(&active);
                it.restart_probing(now, check, &mut self.out);
                None
            }
            // The host name no longer resolves to this address. The next outcome starts another
            // sweep.
            Outcome::Pass => {
                self.out.push_back(ProbeCommand::ReportNextOutcome(check));
                None
            }
            Outcome::NotMeasured(reason) if is_transient(reason) => {
                let withheld = withheld?;
                self.out.push_back(ProbeCommand::ReportNextOutcome(check));
                it.inconclusive += 1;
                let in_a_row = it.inconclusive;
                let kind = ReportKind::Unmeasured { reason, in_a_row };
                Some(Report { kind, ..withheld })
            }
            Outcome::Fail(_) | Outcome::NotMeasured(_) => {
                let down = withheld?;
                (it.verdict, it.inconclusive) = (Verdict::Down, 0);
                self.out.push_back(ProbeCommand::ReportNextOutcome(check));
                Some(down)
            }
        }
    }

    /// Moves the regular probes of the failing `check` to the next addresses of its host name, if
    /// that is due. Also asks the probe threads to report the next outcome.
    fn rotate_addresses(&mut self, now: Time, check: CheckId) {
        let Some(it) = self.running.get_mut(&check) else {
            return;
        };
        if now >= it.next_rotation {
            let mut all = list_candidates(&it.preferred, self.alternates.get(&check));
            let preferred = target_addresses(&it.preferred).to_vec();
            let last = target_addresses(it.active_spec()).last();
            let done = all.iter().position(|address| Some(address) == last);
            all.drain(..done.map_or(0, |index| index + 1));
            all.retain(|address| !it.unreachable.contains(address));
            all.truncate(PROBED_ADDRESSES);
            it.set_active_addresses(if all.is_empty() { &preferred } else { &all });
            if it.preferred.addresses.several().is_some() {
                // Each address reports separately, and all need time for one probe.
                let interval = it.preferred.down_interval.unwrap_or(it.preferred.interval);
                it.next_rotation = now + interval.max(it.preferred.interval) + it.preferred.timeout;
            }
            self.out.push_back(it.retarget_command(check));
        }
        self.out.push_back(ProbeCommand::ReportNextOutcome(check));
    }

    pub(crate) fn next_timeout(&self) -> Time {
        self.sweeps.next_timeout()
    }

    /// Ends the address sweeps (one-off probes of a check's addresses) that have timed out, and
    /// returns the resulting reports for the POP core.
    pub(crate) fn expire_sweeps(&mut self, now: Time) -> Vec<Report> {
        let mut reports = Vec::new();
        while let Some(result) = self.sweeps.take_expired(now) {
            reports.extend(self.finish_sweep(now, &result));
        }
        reports
    }
}

impl Failover {
    fn active_spec(&self) -> &Arc<CheckSpec> {
        self.substitute.as_ref().unwrap_or(&self.preferred)
    }

    /// Makes `addresses` the ones that are probed regularly. A single-address check uses only the
    /// first.
    fn set_active_addresses(&mut self, addresses: &[SocketAddr]) {
        let spec = spec_at_addresses(&self.preferred, addresses);
        self.substitute = spec.has_moved(&self.preferred).then_some(spec);
    }

    fn retarget_command(&self, check: CheckId) -> ProbeCommand {
        ProbeCommand::Retarget {
            check,
            spec: Arc::clone(self.active_spec()),
            tenant: self.tenant,
        }
    }

    /// Restarts probing at the active addresses, without the failures counted so far.
    fn restart_probing(&mut self, now: Time, check: CheckId, out: &mut VecDeque<ProbeCommand>) {
        self.inconclusive = 0;
        out.push_back(ProbeCommand::Stop(check));
        out.push_back(ProbeCommand::Start {
            check,
            spec: Arc::clone(self.active_spec()),
            tenant: self.tenant,
            generation: self.generation,
            inherited: (self.verdict != Verdict::Unknown).then_some(Inherited {
                verdict: self.verdict,
                contrary: 0,
                passing: false,
            }),
            first: FirstProbe::At(now),
        });
    }
}

/// Builds the report that answers the core's one-off probe request `tag` with `outcome`.
pub(crate) const fn opinion_report(
    check: CheckId,
    tag: ProbeTag,
    outcome: Outcome,
    phases: watchfire_probe_core::Phases,
) -> Report {
    let answer = match outcome {
        Outcome::Pass => Vote::Pass,
        Outcome::Fail(_) => Vote::Fail,
        Outcome::NotMeasured(_) => Vote::Abstain,
    };
    Report {
        check,
        generation: 0,
        kind: ReportKind::Opinion {
            tag,
            answer,
            outcome,
            phases,
        },
        degraded: false,
    }
}

/// Returns the addresses of `spec`, followed by its `alternates`.
fn list_candidates(spec: &CheckSpec, alternates: Option<&Arc<[SocketAddr]>>) -> Vec<SocketAddr> {
    [target_addresses(spec), alternates.map_or(&[][..], |it| it)].concat()
}

fn target_addresses(spec: &CheckSpec) -> &[SocketAddr] {
    let several = spec.addresses.several();
    several.map_or(std::slice::from_ref(&spec.target), |all| all)
}

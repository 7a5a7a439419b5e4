//! Runs sweeps. A sweep probes several addresses of a check once each, until one passes or all have
//! failed.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::{CheckSpec, Outcome, Phases, Tenant};
use watchfire_wire::timing::Deadlines;
use watchfire_wire::{CheckId, ProbePurpose, ProbeTag, Time, Unmeasured};

use crate::output::ProbeCommand;

/// The number of low bits of a sweep's request ID that hold the index of the address.
const INDEX_BITS: u32 = 10;

/// The maximum number of addresses that one sweep probes concurrently.
const CONCURRENCY: usize = 32;

/// The margin in the timeout of an address sweep. The sweep ends as inconclusive if no probe result
/// arrives for twice the check's timeout plus this margin.
const GRACE: Duration = Duration::from_secs(1);

/// The reason for a sweep, which probes several addresses of a check once each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Find a working address for a failing check.
    Failover,
    /// Answer the POP core's request for a one-off probe. Contains its tag.
    Opinion(ProbeTag),
}

/// The result of probing several addresses of a check once each.
#[derive(Debug)]
pub(super) struct SweepResult {
    pub(super) check: CheckId,
    pub(super) purpose: Purpose,
    /// The outcome that represents all probed addresses. The order of precedence is a pass, a
    /// transient local problem (the address might have passed), a failure, and an unreachable
    /// address.
    pub(super) outcome: Outcome,
    pub(super) phases: Phases,
    /// The address that produced `outcome`.
    pub(super) address: SocketAddr,
}

#[derive(Debug)]
pub(super) struct Sweep {
    spec: Arc<CheckSpec>,
    tenant: Tenant,
    addresses: Vec<SocketAddr>,
    started: usize,
    finished: usize,
    deadline: Time,
    result: SweepResult,
}

/// The sweeps (one-off probes of a check's addresses) in progress, and their deadlines.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    running: BTreeMap<u64, Sweep>,
    deadlines: Deadlines<u64>,
    next_id: u64,
}

/// Returns whether a probe that was not measured for `reason` may succeed if it is retried shortly.
/// The other reasons mean that no client on this server can reach the address.
pub(super) const fn is_transient(reason: Unmeasured) -> bool {
    !matches!(
        reason,
        Unmeasured::NetUnreachable
            | Unmeasured::NotPermitted
            | Unmeasured::Unsupported
            | Unmeasured::NoWay
            | Unmeasured::NoPing
    )
}

/// Returns a copy of the check `spec` that targets `addresses`.
pub(super) fn spec_at_addresses(spec: &CheckSpec, addresses: &[SocketAddr]) -> Arc<CheckSpec> {
    let moved = spec.with_addresses(addresses).build();
    Arc::new(moved.expect("each address was validated when the name was resolved"))
}

impl Sweeps {
    pub(super) fn len(&self) -> usize {
        self.running.len()
    }

    /// Starts probing each of `addresses` once, and returns the ID of this sweep. `addresses` must
    /// not be empty.
    pub(super) fn start(
        &mut self,
        now: Time,
        (check, spec, tenant): (CheckId, &Arc<CheckSpec>, Tenant),
        addresses: Vec<SocketAddr>,
        purpose: Purpose,
        out: &mut VecDeque<ProbeCommand>,
    ) -> u64 {
        self.next_id += 1;
        let sweep = Sweep {
            spec: Arc::clone(spec),
            tenant,
            started: 0,
            finished: 0,
            deadline: now,
            result: SweepResult {
                check,
                purpose,
                outcome: Outcome::NotMeasured(Unmeasured::NetUnreachable),
                phases: Phases::default(),
                address: addresses[0],
            },
            addresses,
        };
        self.start_next_probes(now, self.next_id, sweep, out);
        self.next_id
    }

    fn start_next_probes(
        &mut self,
        now: Time,
        id: u64,
        mut sweep: Sweep,
        out: &mut VecDeque<ProbeCommand>,
    ) {
        let end = sweep.addresses.len().min(sweep.finished + CONCURRENCY);
        for index in sweep.started..end {
            let whole = spec_at_addresses(&sweep.spec, &sweep.addresses[index..=index]);
            let part = whole.parts().next().map(Arc::new);
            let check = part.as_ref().map_or(sweep.result.check, |part| part.id());
            out.push_back(ProbeCommand::ProbeOnce {
                check,
                spec: part.unwrap_or(whole),
                tenant: sweep.tenant,
                tag: ProbePurpose::Failover.tag(id << INDEX_BITS | index as u64),
            });
        }
        sweep.started = end;
        sweep.deadline = now + sweep.spec.timeout * 2 + GRACE;
        self.deadlines.insert(id, sweep.deadline);
        self.running.insert(id, sweep);
    }

    /// Records the outcome of the probe with the ID `number`. Returns the sweep's result if
    /// that outcome ends the sweep.
    pub(super) fn record_outcome(
        &mut self,
        now: Time,
        number: u64,
        (outcome, phases): (Outcome, Phases),
        out: &mut VecDeque<ProbeCommand>,
    ) -> Option<SweepResult> {
        let (id, index) = (number >> INDEX_BITS, number % (1 << INDEX_BITS));
        let mut sweep = self.remove_sweep(id)?;
        let weight = |outcome| match outcome {
            Outcome::Pass => 3,
            Outcome::NotMeasured(reason) if is_transient(reason) => 2,
            Outcome::Fail(_) => 1,
            Outcome::NotMeasured(_) => 0,
        };
        if sweep.finished == 0 || weight(outcome) > weight(sweep.result.outcome) {
            (sweep.result.outcome, sweep.result.phases) = (outcome, phases);
            sweep.result.address = sweep.addresses[index as usize];
        }
        sweep.finished += 1;
        if outcome == Outcome::Pass || sweep.finished == sweep.addresses.len() {
            return Some(sweep.result);
        }
        self.start_next_probes(now, id, sweep, out);
        None
    }

    pub(super) fn next_timeout(&self) -> Time {
        self.deadlines.next()
    }

    /// Removes one sweep whose deadline has passed, and returns its result as not measured.
    pub(super) fn take_expired(&mut self, now: Time) -> Option<SweepResult> {
        let id = self.deadlines.first_due(now)?;
        Some(SweepResult {
            outcome: Outcome::NotMeasured(Unmeasured::Late),
            ..self.remove_sweep(id)?.result
        })
    }

    /// Ends the sweep `id`. The outcomes of its running probes will be ignored.
    pub(super) fn remove_sweep(&mut self, id: u64) -> Option<Sweep> {
        let sweep = self.running.remove(&id)?;
        self.deadlines.reschedule(id, sweep.deadline, Time::NEVER);
        Some(sweep)
    }
}

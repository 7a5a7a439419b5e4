//! Owns what this server knows about the checks beyond the verdicts that the POP shares. None of it is
//! replicated. `docs/design/mechanisms.md` lists all mechanisms in the order in which they apply.
//!
//! | module | job |
//! | --- | --- |
//! | [`local_check`] | decides whether an origin is Down or degraded for this server alone |
//! | [`suspect`] | decides whether an origin that is still Up is avoided |
//! | [`admission`] | limits the extra probes and votes that they need |
//! | [`entry`] | turns their [`Findings`] and the shared verdict into a table entry |

pub(crate) mod admission;
pub(crate) mod entry;
pub(crate) mod local_check;
mod path_budget;
pub(crate) mod suspect;
pub(crate) mod trigger_quota;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use watchfire_core::io::Published;
use watchfire_wire::timing::Deadlines;
use watchfire_wire::{CheckId, Finding, ProbePurpose, ProbeTag, Time, Unmeasured};

use self::admission::{Admission, Purpose};
use self::local_check::LocalCheck;
use self::suspect::{Scope, Suspect};
use crate::limits::LOCAL_CHECKS_FAILING;
use crate::output::AvoidanceRecord;

/// The interval at which backoffs end, and at which the state of the path applies to avoided origins.
const REVIEW_INTERVAL: Duration = Duration::from_millis(500);

/// The activity of this server's own view since the agent started.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalCounters {
    /// The probes of origins that the local proxy reported or that are Down only here.
    pub check_probes: u64,
    /// The probes that tested this server's path.
    pub sample_probes: u64,
    /// The reports and probes of local checks that a limit dropped or delayed.
    pub limited: u64,
    /// The early avoidances that this agent has started, for the POP or for its own server.
    pub avoidances: u64,
}

/// The facts about a check that change the table entries of its origins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// The verdict of a check that is Down or degraded on this server alone.
    pub(crate) verdict: Option<Published>,
    /// That verdict is from the agent's previous run, and no probe has confirmed it yet.
    pub(crate) is_adopted: bool,
    /// The check has lost its owner, or its owner holds back a failure.
    pub(crate) is_unverified: bool,
    /// A limit or this agent's delay keeps a local check, which may be failing, from its result.
    pub(crate) is_throttled: bool,
    /// The cause for which the probes of a local check cannot verify the origin's state.
    pub(crate) unmeasured: Option<Unmeasured>,
    /// The owner or this server's own suspect has flagged the check, and this server's path works.
    pub(crate) is_avoided: bool,
    /// The check is Down because this server has no route to its announced address.
    pub(crate) is_unroutable: bool,
}

/// The state of one troubled check. All other checks have no record.
#[derive(Debug, Default)]
struct Record {
    local_check: Option<Box<LocalCheck>>,
    suspect: Option<Box<Suspect>>,
    findings: Findings,
}

/// The last relevant event of a check that this agent probes on its schedule. A local check starts once the
/// check has both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnedCheck {
    /// The local proxy has reported a failure at this time.
    Reported(Time, Finding),
    /// The last scheduled probe was not measured.
    Unmeasured,
}

/// The numbers of records that have each part.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    local_checks: usize,
    /// The local checks that are failing, degraded or Down.
    failing: usize,
    suspects: usize,
    /// The checks that are unverified, throttled or unmeasured.
    not_current: usize,
}

/// An entry in the view's queue of deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// The result of the probe with this request ID counts as lost.
    Probe(u64),
    LocalCheck(CheckId),
    Suspect(CheckId),
    Review,
}

/// An extra probe whose result is outstanding.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingProbe {
    pub(crate) check: CheckId,
    pub(crate) purpose: Purpose,
    pub(crate) deadline: Time,
}

/// This server's own view of the checks.
#[derive(Debug, Default)]
pub(crate) struct LocalView {
    records: BTreeMap<CheckId, Record>,
    counts: Counts,
    timers: Deadlines<Timer>,
    review_at: Option<Time>,
    probes: BTreeMap<u64, PendingProbe>,
    /// The origins for which the proxy may have loaded another check.
    pub(crate) unconfirmed: BTreeSet<Arc<str>>,
    /// The origins for which the operator has replaced the path or the kind of a guessed check.
    pub(crate) adjusted: BTreeSet<Arc<str>>,
    /// The connect timeout that the proxy has for each pool, if it is known.
    pub(crate) connect_timeouts: BTreeMap<String, Duration>,
    /// The checks that this agent probes on their schedule, and that may need a local check too.
    pub(crate) owned: BTreeMap<CheckId, OwnedCheck>,
    /// Whether the last probe of the path had no route, for IPv4 and for IPv6.
    pub(crate) lacks_route: [bool; 2],
    pub(crate) admission: Admission,
    /// The last avoidances in this server's table, oldest first, for `watchfire why`.
    pub(crate) history: VecDeque<AvoidanceRecord>,
    pub(crate) counters: LocalCounters,
    /// Whether the operator has forbidden this server to act on its own probes alone.
    pub(crate) is_disabled: bool,
    /// Whether proxies can report failed requests to this agent.
    pub(crate) has_reports: bool,
    /// Whether the agent or its path had a fault at the last review, for IPv4 and for IPv6.
    pub(crate) was_impaired: [bool; 2],
}

impl LocalView {
    pub(crate) const fn suspect_count(&self) -> usize {
        self.counts.suspects
    }

    /// Returns whether the view has a reason why some entry is not current.
    pub(crate) fn has_outdated_entries(&self) -> bool {
        self.counts.not_current > 0 || !self.unconfirmed.is_empty()
    }

    pub(crate) fn findings(&self, check: CheckId) -> Findings {
        let record = self.records.get(&check);
        record.map(|record| record.findings).unwrap_or_default()
    }

    /// Returns every check that has a record, with its findings.
    pub(crate) fn list_findings(&self) -> impl Iterator<Item = (CheckId, Findings)> + '_ {
        let records = self.records.iter();
        records.map(|(check, record)| (*check, record.findings))
    }

    /// Stores `findings`. Only the publisher calls this, because the table must follow.
    pub(crate) fn set_findings(&mut self, check: CheckId, findings: Findings) {
        let before = self.update(check, |record| {
            std::mem::replace(&mut record.findings, findings)
        });
        let [was_doubtful, is_doubtful] = [before, findings]
            .map(|state| state.is_unverified || state.is_throttled || state.unmeasured.is_some());
        adjust_count(&mut self.counts.not_current, was_doubtful, is_doubtful);
    }

    /// Forgets which of `checks` are unverified, because they leave the POP core. Their entries stay as
    /// they are until the next verdict.
    pub(crate) fn forget_verification(&mut self, checks: &[CheckId]) {
        for &check in checks {
            let mut findings = self.findings(check);
            if std::mem::take(&mut findings.is_unverified) {
                self.set_findings(check, findings);
            }
        }
    }

    pub(crate) fn local_check(&self, check: CheckId) -> Option<LocalCheck> {
        self.records.get(&check)?.local_check.as_deref().copied()
    }

    /// Returns whether there are fewer than `capacity` local checks, and counts the rejection otherwise.
    pub(crate) fn admit_local_check(&mut self, capacity: usize) -> bool {
        let has_room = self.counts.local_checks < capacity;
        self.counters.limited += u64::from(!has_room);
        has_room
    }

    /// Stores or removes the local check of `check`, and returns its previous state.
    pub(crate) fn replace_local_check(
        &mut self,
        check: CheckId,
        after: Option<LocalCheck>,
    ) -> Option<LocalCheck> {
        let before = self.update(check, |record| {
            std::mem::replace(&mut record.local_check, after.map(Box::new)).map(|old| *old)
        });
        let states = [&before, &after].map(Option::as_ref);
        let [old, new] = states.map(|state| state.map_or(Time::NEVER, LocalCheck::wakes_at));
        self.timers.reschedule(Timer::LocalCheck(check), old, new);
        let [was_failing, fails] = states.map(|state| state.is_some_and(LocalCheck::is_failing));
        adjust_count(&mut self.counts.failing, was_failing, fails);
        let [existed, exists] = states.map(|state| state.is_some());
        adjust_count(&mut self.counts.local_checks, existed, exists);
        before
    }

    /// Returns whether `local` may count a failure, and counts the rejection otherwise.
    pub(crate) fn admit_failure(&mut self, local: &LocalCheck) -> bool {
        let has_room = local.is_failing() || self.counts.failing < LOCAL_CHECKS_FAILING;
        self.counters.limited += u64::from(!has_room);
        has_room
    }

    pub(crate) fn suspect(&self, check: CheckId) -> Option<&Suspect> {
        self.records.get(&check)?.suspect.as_deref()
    }

    /// Returns the servers for which this agent's own suspect avoids `check`.
    pub(crate) fn scope(&self, check: CheckId) -> Option<Scope> {
        self.suspect(check)?.scope()
    }

    pub(crate) fn list_suspects(&self) -> Vec<CheckId> {
        let checks = self.records.iter();
        let suspects = checks.filter(|(_, record)| record.suspect.is_some());
        suspects.map(|(check, _)| *check).collect()
    }

    /// Stores or removes the suspect of `check`. Neither the old nor the new one may have a deadline.
    pub(crate) fn set_suspect(&mut self, check: CheckId, suspect: Option<Suspect>) {
        let exists = suspect.is_some();
        let before = self.update(check, |record| {
            std::mem::replace(&mut record.suspect, suspect.map(Box::new))
        });
        adjust_count(&mut self.counts.suspects, before.is_some(), exists);
    }

    /// Applies `change` to the suspect of `check`, if there is one, and updates its timer.
    pub(crate) fn update_suspect<T>(
        &mut self,
        check: CheckId,
        change: impl FnOnce(&mut Suspect) -> T,
    ) -> Option<T> {
        let suspect = self.records.get_mut(&check)?.suspect.as_deref_mut()?;
        let deadline = suspect.deadline;
        let was_avoided = suspect.scope().is_some();
        let result = change(suspect);
        if !was_avoided && suspect.scope().is_some() {
            self.counters.avoidances += 1;
        }
        self.timers
            .reschedule(Timer::Suspect(check), deadline, suspect.deadline);
        Some(result)
    }

    /// Registers `probe`, and returns its tag.
    pub(crate) fn register_probe(
        &mut self,
        probe: PendingProbe,
        is_single_address: bool,
    ) -> ProbeTag {
        self.counters.check_probes += 1;
        let id = self.counters.check_probes;
        self.probes.insert(id, probe);
        self.timers.insert(Timer::Probe(id), probe.deadline);
        ProbePurpose::Local { is_single_address }.tag(id)
    }

    pub(crate) fn take_probe(&mut self, request_id: u64) -> Option<PendingProbe> {
        let probe = self.probes.remove(&request_id)?;
        self.timers
            .reschedule(Timer::Probe(request_id), probe.deadline, Time::NEVER);
        Some(probe)
    }

    pub(crate) fn next_timeout(&self) -> Time {
        self.timers.next()
    }

    /// Returns the timers that have expired. Each stays queued until its state changes.
    pub(crate) fn list_expired(&self, now: Time) -> Vec<Timer> {
        self.timers.list_due(now).collect()
    }

    pub(crate) fn schedule_review(&mut self, now: Time) {
        let at = *self.review_at.get_or_insert(now + REVIEW_INTERVAL);
        self.timers.insert(Timer::Review, at);
    }

    /// Returns whether a review is due, and clears its timer if so. A review may be early, so that
    /// it seldom needs a wake-up of its own.
    pub(crate) fn take_review(&mut self, now: Time) -> bool {
        let horizon = now + REVIEW_INTERVAL / 2;
        let Some(at) = self.review_at.take_if(|at| *at <= horizon) else {
            return false;
        };
        self.timers.reschedule(Timer::Review, at, Time::NEVER);
        true
    }

    /// Applies `change` to the record of `check`, which exists only while it has some content.
    fn update<T>(&mut self, check: CheckId, change: impl FnOnce(&mut Record) -> T) -> T {
        let record = self.records.entry(check).or_default();
        let result = change(record);
        if record.local_check.is_none()
            && record.suspect.is_none()
            && record.findings == Findings::default()
        {
            self.records.remove(&check);
        }
        result
    }
}

fn adjust_count(count: &mut usize, was_counted: bool, is_counted: bool) {
    *count = *count + usize::from(is_counted) - usize::from(was_counted);
}

#[cfg(test)]
mod tests;

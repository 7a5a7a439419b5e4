//! Reports local verdicts, avoidances and the brake to the recorder, and collects the evidence for
//! a failure.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use watchfire_api::SpanKind;
use watchfire_host::{AvoidanceCause, AvoidanceRecord, LocalChange, OriginChecks};
use watchfire_wire::{CheckId, Time};

use super::driver::GossipDriver;
use super::members::member_name;
use super::reports;
use crate::clock;
use crate::history::{Notes, RecorderMessage, SpanChange};
use crate::limits::{DETAILS_PER_SCAN, HISTORY_HEARTBEAT, SPAN_DETAIL_CHARS};

/// The maximum age of a series of failure reports that counts as the start of a failure. An older
/// series is the origin's background.
const REPORT_LEAD_MS: u64 = 60_000;

/// The local evidence about the current failure of a check.
#[derive(Default)]
pub(super) struct Evidence {
    /// The status code or the TLS error of the last failed probe.
    pub(super) detail: Option<String>,
    pub(super) first_failure_ms: Option<u64>,
}

/// Collects the evidence from this server's failure reports, and from its probes if it owns `check`.
pub(super) fn collect_evidence(driver: &GossipDriver, check: CheckId, wall_ms: u64) -> Evidence {
    let node = driver.host.node();
    let (mut detail, mut first_failure_ms) = (None, None::<u64>);
    let mut passed_ms = wall_ms.saturating_sub(REPORT_LEAD_MS);
    let zero_ms = wall_ms.saturating_sub(clock::now().as_millis());
    let spec = node
        .is_probing(check)
        .then(|| driver.host.catalogue().unpack_spec(check));
    // If a check has several addresses, each address is probed under its own check ID.
    let parts = spec
        .iter()
        .flatten()
        .flat_map(|spec| spec.parts().map(|it| it.id()).chain([check]));
    for traced in parts.filter_map(|id| driver.prober.statistics().trace(id)) {
        for probe in traced.probes.iter().rev() {
            let ended_ms = zero_ms + probe.at.as_millis();
            let began_ms = ended_ms.saturating_sub(u64::from(probe.phases.total_us) / 1_000);
            match probe.cause.outcome_key() {
                "pass" => {
                    passed_ms = passed_ms.max(began_ms);
                    break;
                }
                "fail" => {}
                _ => continue,
            }
            if first_failure_ms.is_none() {
                let answer = traced.answers.last().filter(|it| it.cause == probe.cause);
                let tls = answer.and_then(|it| it.tls.as_deref());
                let error = tls.map(|it| it.chars().take(SPAN_DETAIL_CHARS).collect());
                detail = probe
                    .phases
                    .status
                    .map(|it| format!("status {it}"))
                    .or(error);
            }
            first_failure_ms = Some(first_failure_ms.map_or(began_ms, |it| it.min(began_ms)));
        }
    }
    let reported_ms = reports::describe_local_reports(node, check).map(|it| it.first_ms);
    let reported_ms = reported_ms.filter(|first_ms| *first_ms >= passed_ms);
    Evidence {
        detail,
        first_failure_ms: first_failure_ms.into_iter().chain(reported_ms).min(),
    }
}

/// The start of a span in Unix milliseconds, and the origins that it affects.
type OpenSpan = (u64, Vec<Arc<str>>);

/// The spans that this thread has started and must end.
#[derive(Default)]
pub(super) struct SpanTracker {
    /// The span of each avoided or locally Down check.
    open: HashMap<(SpanKind, CheckId), OpenSpan>,
    /// The number of checks that keep each origin's span open.
    holders: HashMap<(SpanKind, Arc<str>), usize>,
    /// The checks whose Down the brake of their owner may be withholding.
    held: BTreeSet<CheckId>,
    is_braked: bool,
    next_removal_scan: Option<Time>,
    /// The position among the Down origins at which the next comparison of their details starts.
    next_detail: usize,
}

fn submit(driver: &mut GossipDriver, change: SpanChange) {
    driver.record(RecorderMessage::Span(change));
}

impl SpanTracker {
    pub(super) fn on_local_change(&mut self, driver: &mut GossipDriver, change: LocalChange) {
        match change {
            LocalChange::Down(check, cause) => {
                let (catalogue, publisher) = (driver.host.catalogue(), driver.host.publisher());
                // The other checks of an origin can keep it Up.
                let is_down = |name: &&Arc<str>| match catalogue.checks_of(name) {
                    Some(OriginChecks::One(_)) => true,
                    _ => publisher.local_entries().any(|(origin, local, _)| {
                        origin == *name && local.verdict == watchfire_table::TableVerdict::Down
                    }),
                };
                let origins = catalogue.origins_using_check(check).filter(is_down);
                let origins = origins.cloned().collect();
                let notes = Notes {
                    kind: SpanKind::LocalDown,
                    reason: cause.key().to_owned(),
                    detail: None,
                    decided_by: driver.name.clone(),
                    is_local: true,
                };
                self.begin(driver, check, origins, notes, clock::wall_ms());
            }
            LocalChange::Ended(check) => {
                self.end(driver, SpanKind::LocalDown, check, clock::wall_ms())
            }
            LocalChange::Avoided(record) => self.begin_avoidance(driver, &record),
            _ => {}
        }
    }

    fn begin_avoidance(&mut self, driver: &mut GossipDriver, record: &AvoidanceRecord) {
        self.end_avoidance(driver, record.check, record.began_ms);
        let (host, node) = (&driver.host, driver.host.node());
        let origins = host.catalogue().origins_using_check(record.check);
        let origins = origins.filter(|name| host.publisher().is_avoided(name));
        let origins = origins.cloned().collect();
        let owner = node
            .published_verdict(record.check)
            .filter(|_| !record.is_local);
        let reason = match record.cause {
            AvoidanceCause::Overdue => "overdue",
            AvoidanceCause::NoResponse => "no_response",
            AvoidanceCause::WrongAnswer => "wrong_answer",
            _ => "owner",
        };
        let notes = Notes {
            kind: SpanKind::Avoided,
            reason: reason.to_owned(),
            detail: None,
            decided_by: owner.map_or_else(|| driver.name.clone(), |it| member_name(node, it.owner)),
            is_local: record.is_local,
        };
        self.begin(driver, record.check, origins, notes, record.began_ms);
    }

    /// Ends the avoidance of `check` at the time that the host has noted, or else at `latest_ms`.
    fn end_avoidance(&mut self, driver: &mut GossipDriver, check: CheckId, latest_ms: u64) {
        let Some(&(began_ms, _)) = self.open.get(&(SpanKind::Avoided, check)) else {
            return;
        };
        let is_match = |it: &&AvoidanceRecord| it.check == check && it.began_ms == began_ms;
        let record = driver.host.recent_avoidances().find(is_match);
        let ended_ms = record.and_then(|it| it.ended_ms).unwrap_or(latest_ms);
        self.end(driver, SpanKind::Avoided, check, ended_ms);
    }

    fn begin(
        &mut self,
        driver: &mut GossipDriver,
        check: CheckId,
        origins: Vec<Arc<str>>,
        mut notes: Notes,
        at_ms: u64,
    ) {
        let kind = notes.kind;
        if self.open.contains_key(&(kind, check)) {
            return;
        }
        for origin in &origins {
            *self.holders.entry((kind, Arc::clone(origin))).or_default() += 1;
        }
        self.open.insert((kind, check), (at_ms, origins.clone()));
        let evidence = collect_evidence(driver, check, at_ms);
        notes.detail = evidence.detail;
        let change = SpanChange::Began {
            origins,
            notes,
            at_ms,
            first_failure_ms: evidence.first_failure_ms,
        };
        submit(driver, change);
    }

    fn end(&mut self, driver: &mut GossipDriver, kind: SpanKind, check: CheckId, at_ms: u64) {
        let Some((_, mut origins)) = self.open.remove(&(kind, check)) else {
            return;
        };
        origins.retain(|origin| {
            let key = (kind, Arc::clone(origin));
            let others = self.holders.remove(&key).unwrap_or(1) - 1;
            if others > 0 {
                self.holders.insert(key, others);
            }
            others == 0
        });
        submit(driver, SpanChange::Ended(kind, origins, at_ms));
    }

    /// Notes that the owner of `check` has published that its brake withholds a Down.
    pub(super) fn on_held(&mut self, driver: &mut GossipDriver, check: CheckId) {
        self.held.insert(check);
        self.update_brake(driver);
    }

    /// Starts or ends the span in which the brake of this or another member is engaged.
    pub(super) fn update_brake(&mut self, driver: &mut GossipDriver) {
        let node = driver.host.node();
        let find_holder = |check: &CheckId| node.published_verdict(*check).filter(|it| it.frozen);
        while self
            .held
            .first()
            .is_some_and(|it| find_holder(it).is_none())
        {
            self.held.pop_first();
        }
        let own = node.brake_status(clock::now()).map(|_| node.actor().node);
        let member = own.or_else(|| Some(find_holder(self.held.first()?)?.owner));
        if std::mem::replace(&mut self.is_braked, member.is_some()) == member.is_some() {
            return;
        }
        let (origins, at_ms) = (vec![Arc::from("")], clock::wall_ms());
        let change = match member {
            Some(member) => SpanChange::Began {
                origins,
                notes: Notes {
                    kind: SpanKind::Braked,
                    decided_by: member_name(node, member),
                    ..Notes::default()
                },
                at_ms,
                first_failure_ms: None,
            },
            None => SpanChange::Ended(SpanKind::Braked, origins, at_ms),
        };
        submit(driver, change);
    }

    /// Makes the next [`poll`](Self::poll) look for origins that were removed while they were Down.
    pub(super) const fn on_origins_changed(&mut self) {
        self.next_removal_scan = Some(Time::ZERO);
    }

    /// Reports the latest status codes of some of the `down` origins, as far as this agent probes them.
    fn refresh_details(&mut self, driver: &mut GossipDriver, down: &[Arc<str>]) {
        if self.next_detail >= down.len() {
            self.next_detail = 0;
        }
        let selected = down[self.next_detail..].iter().take(DETAILS_PER_SCAN);
        self.next_detail += DETAILS_PER_SCAN;
        let find_detail = |origin: &Arc<str>| match driver.host.catalogue().checks_of(origin)?.ids()
        {
            &[check] if driver.host.node().is_probing(check) => Some((
                Arc::clone(origin),
                collect_evidence(driver, check, clock::wall_ms()).detail?,
            )),
            _ => None,
        };
        let details = Vec::from_iter(selected.filter_map(find_detail));
        if !details.is_empty() {
            submit(driver, SpanChange::Details(details));
        }
    }

    /// Ends the spans whose end the host does not announce.
    pub(super) fn poll(&mut self, now: Time, driver: &mut GossipDriver) {
        self.update_brake(driver);
        if !self.open.is_empty() {
            let host = &driver.host;
            let avoided = host.avoided_checks().map(|it| (SpanKind::Avoided, it.0));
            let down = host.local_downs().map(|it| (SpanKind::LocalDown, it.0));
            let current = BTreeSet::from_iter(avoided.chain(down));
            let ended =
                Vec::from_iter(self.open.keys().filter(|it| !current.contains(it)).copied());
            for (kind, check) in ended {
                match kind {
                    SpanKind::Avoided => self.end_avoidance(driver, check, clock::wall_ms()),
                    _ => self.end(driver, kind, check, clock::wall_ms()),
                }
            }
        }
        // The entry of an address disappears with a DNS response, so the scan is also periodic.
        let due = *self
            .next_removal_scan
            .get_or_insert(now + HISTORY_HEARTBEAT);
        if now >= due
            && let Some(mut origins) = driver.recorder.recorder().try_list_down_origins()
        {
            self.next_removal_scan = None;
            self.refresh_details(driver, &origins);
            origins.retain(|name| driver.host.catalogue().checks_of(name).is_none());
            if !origins.is_empty() {
                submit(driver, SpanChange::Removed(origins, clock::wall_ms()));
            }
        }
    }
}

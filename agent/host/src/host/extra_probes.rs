//! Starts the probes and votes that this server's own view requests, and routes their results.

use std::sync::Arc;
use std::time::Duration;

use watchfire_core::io::{Input, Report, ReportKind};
use watchfire_probe_core::Outcome;
use watchfire_probe_core::check::CheckDraft;
use watchfire_table::Storage;
use watchfire_table::limits::CONNECTION_TEST_TIMEOUT;
use watchfire_wire::{CheckId, ProbeTag, Time, Vote};

use super::Host;
use crate::output::{LocalChange, Output, ProbeCommand};
use crate::view::PendingProbe;
use crate::view::admission::{Purpose, Request};
use crate::view::local_check::unmeasured::is_missing_route;
use crate::view::suspect::{Event, Source};

/// The time beyond a probe's timeouts after which its result counts as lost.
const RESULT_SLACK: Duration = Duration::from_secs(2);

impl<H: Storage> Host<H> {
    /// Opens one half-open connection to the origin `name`, and returns the ID with which
    /// [`LocalChange::ConnectionTested`] reports the result. Returns `None` if this agent may not probe
    /// the origin, or if a limit applies.
    pub fn test_connection(&mut self, now: Time, name: &str) -> Option<u64> {
        let check = *self.catalogue().checks_of(name)?.ids().first()?;
        let original = self.catalogue().unpack_spec(check)?;
        if !original.has_address() || !self.node.check_meta(check)?.able {
            return None;
        }
        let mut draft = CheckDraft::tcp(original.target);
        draft.egress.clone_from(&original.egress);
        draft.timeout = CONNECTION_TEST_TIMEOUT;
        let spec = Arc::new(draft.build().ok()?);
        if !self.admit(now, check, Purpose::ConnectionTest) {
            return None;
        }
        let probe = PendingProbe {
            check,
            purpose: Purpose::ConnectionTest,
            deadline: now + 2 * CONNECTION_TEST_TIMEOUT,
        };
        let tag = self.publisher.view.register_probe(probe, true);
        self.out.push_back(Output::Probe(ProbeCommand::ProbeOnce {
            check,
            spec,
            tenant: self.tenant_of(check),
            tag,
        }));
        Some(tag.id)
    }

    /// Returns whether the quotas allow an extra probe or vote of `check` for `purpose`.
    pub(super) fn admit(&mut self, now: Time, check: CheckId, purpose: Purpose) -> bool {
        let request = Request {
            tenant: self.tenant_of(check),
            members: self.node.live_member_count(),
            destination_limits: self.probes.destination_limits(),
        };
        let view = &mut self.publisher.view;
        let is_admitted = view.admission.admit(now, purpose, request);
        match (purpose, is_admitted) {
            (Purpose::ErrorResponse | Purpose::LocalCheck, false) => view.counters.limited += 1,
            (Purpose::PathTest(_), true) => view.counters.sample_probes += 1,
            _ => {}
        }
        is_admitted
    }

    /// Returns whether the probe `tag` of the path is admitted. If it is not, the core receives an abstention.
    pub(super) fn admit_path_probe(&mut self, now: Time, check: CheckId, tag: ProbeTag) -> bool {
        let record = self.catalogue().check_record(check);
        let target = record.map(|record| record.spec().target().ip());
        let is_admitted = target.is_none_or(|ip| self.admit(now, check, Purpose::PathTest(ip)));
        if !is_admitted {
            let answer = Vote::Abstain;
            let abstention = Report {
                check,
                generation: 0,
                kind: ReportKind::Opinion { tag, answer },
            };
            self.node.handle(now, Input::Report(abstention));
        }
        is_admitted
    }

    /// Starts an admitted probe of `check`.
    pub(super) fn start_extra_probe(
        &mut self,
        now: Time,
        check: CheckId,
        purpose: Purpose,
        is_single_address: bool,
    ) {
        // A probe may wait for a concurrency slot, and may try further addresses.
        let timeout = self.node.check_meta(check).map(|meta| meta.timeout);
        let probe = PendingProbe {
            check,
            purpose,
            deadline: now + 4 * timeout.unwrap_or_default() + RESULT_SLACK,
        };
        let tag = self.publisher.view.register_probe(probe, is_single_address);
        self.demands.request_name(now, check);
        if let Some(command) = self.one_off_probe_command(check, tag) {
            self.probes.handle_command(now, command, &mut self.out);
        }
    }

    /// Handles the `outcome` of the probe `request_id`. Returns `false` if that probe is not outstanding.
    pub(super) fn finish_extra_probe(
        &mut self,
        now: Time,
        request_id: u64,
        mut outcome: Outcome,
    ) -> bool {
        let Some(PendingProbe { check, purpose, .. }) = self.publisher.view.take_probe(request_id)
        else {
            return false;
        };
        if purpose == Purpose::ConnectionTest {
            let change = LocalChange::ConnectionTested(request_id, outcome == Outcome::Pass);
            self.out.push_back(Output::Local(change));
            return true;
        }
        match outcome {
            // Other members accept the certificate, so the agent's trust store or clock is at fault.
            Outcome::Fail(reason) if reason.depends_on_verifier() => outcome = Outcome::Pass,
            Outcome::Fail(_) => self.node.explain_reports(now, check),
            Outcome::NotMeasured(cause) if is_missing_route(cause) => {
                self.observe_missing_route(now, check);
            }
            _ => {}
        }
        if purpose == Purpose::LocalCheck {
            // On any server but the owner, the probes of a local check are the regular ones.
            if !self.node.is_probing(check) {
                self.notify_suspect(now, check, Event::of_outcome(Source::Regular, outcome));
            }
            self.finish_local_probe(now, check, outcome);
        } else {
            self.advance_suspect(now, check, Event::of_outcome(Source::Extra, outcome));
        }
        true
    }
}

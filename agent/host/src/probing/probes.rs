//! Translates commands and reports between the POP core and the probe threads.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use watchfire_core::ownership::Stretch;
use watchfire_probe_core::demand::{Limits, ThrottledDestinations};
use watchfire_probe_core::engine::Report;
use watchfire_probe_core::{CheckSpec, Tenant};
use watchfire_wire::{CheckId, Time};

use super::overload::OverloadMeter;
use crate::origins::addresses::{Failovers, MultiAddressChecks};
use crate::origins::destination_load::rate_limited_interval;
use crate::output::{Output, ProbeCommand};

/// The adapter between the POP core and the probe threads. It presents a check with several
/// addresses to the core as one check, handles address failover, and computes each check's probe
/// interval.
#[derive(Debug, Default)]
pub struct Probes {
    pub(crate) failovers: Failovers,
    multi_address: MultiAddressChecks,
    /// The expiry time from the last full TLS handshake of each probed check, in seconds since 1970.
    pub(crate) certificates: HashMap<CheckId, u64>,
    throttled_destinations: Arc<ThrottledDestinations>,
    pub(crate) overload: OverloadMeter,
}

impl Probes {
    /// Returns the configured check that `report` is about. For a report about one address of a
    /// multi-address check, this is the parent check.
    #[must_use]
    pub fn check_of_report(&self, report: &Report) -> CheckId {
        self.multi_address.parent_check(report.check)
    }

    /// Returns when the certificate from the last full TLS handshake of `check` expires, in seconds
    /// since 1970. Returns `None` if this agent does not probe the check or has seen no
    /// certificate.
    #[must_use]
    pub fn certificate_expiry(&self, check: CheckId) -> Option<u64> {
        self.certificates.get(&check).copied()
    }

    /// Returns the `limit` earliest certificate expiry times (in seconds since 1970) among the
    /// checks that this agent probes, each with its check. Also returns the total number of known
    /// certificates.
    #[must_use]
    pub fn earliest_certificate_expiries(&self, limit: usize) -> (Vec<(u64, CheckId)>, usize) {
        let expiries = self.certificates.iter();
        let mut expiries = Vec::from_iter(expiries.map(|(check, end_s)| (*end_s, *check)));
        if expiries.len() > limit {
            expiries.select_nth_unstable(limit);
            expiries.truncate(limit);
        }
        expiries.sort_unstable();
        (expiries, self.certificates.len())
    }

    /// Returns the definition of `check` with the addresses that are actually probed, if the check
    /// has failed over to alternate addresses.
    #[must_use]
    pub fn substitute_spec(&self, check: CheckId) -> Option<&Arc<CheckSpec>> {
        self.failovers.substitute_spec(check)
    }

    /// Returns the factor by which overload currently stretches all probe intervals.
    #[must_use]
    pub const fn stretch(&self) -> Stretch {
        self.overload.stretch
    }

    pub(crate) fn destination_limits(&self) -> &Limits {
        self.throttled_destinations.limits()
    }

    /// Handles a report from the probe threads, and returns the report to pass to the core, if any.
    /// Appends any resulting probe commands to `out`.
    pub(crate) fn handle_report(
        &mut self,
        now: Time,
        report: Report,
        out: &mut VecDeque<Output>,
    ) -> Option<Report> {
        let report = self.multi_address.handle_report(now, report)?;
        let report = self.failovers.handle_report(now, report);
        self.flush_commands(now, out).or(report)
    }

    /// Ends the address failover attempts that have timed out, and returns the resulting reports
    /// for the POP core.
    pub(crate) fn expire_sweeps(&mut self, now: Time, out: &mut VecDeque<Output>) -> Vec<Report> {
        let mut reports = self.failovers.expire_sweeps(now);
        reports.extend(self.flush_commands(now, out));
        reports
    }

    /// Moves the queued probe commands to `out`, as one command per address. Returns a report for
    /// the core if a change of addresses has changed a verdict.
    fn flush_commands(&mut self, now: Time, out: &mut VecDeque<Output>) -> Option<Report> {
        let mut last = None;
        while let Some(command) = self.failovers.out.pop_front() {
            let push = |command| out.push_back(Output::Probe(command));
            if let Some(report) = self.multi_address.handle_command(command, push) {
                last = self.failovers.handle_report(now, report).or(last);
            }
        }
        last
    }

    /// Translates the core's `command` into commands for the probe threads, and appends them to
    /// `out`. Returns a report for the core if the command itself changes the verdict of a
    /// multi-address check.
    pub(crate) fn handle_command(
        &mut self,
        now: Time,
        command: ProbeCommand,
        out: &mut VecDeque<Output>,
    ) -> Option<Report> {
        if let ProbeCommand::Stop(check) = command {
            self.certificates.remove(&check);
        }
        self.failovers.handle_command(now, command);
        self.flush_commands(now, out)
    }

    /// Replaces the minimum probe intervals that enforce the rate limits per destination. Returns
    /// whether they changed.
    pub(crate) fn set_destination_limits(
        &mut self,
        throttled_destinations: Arc<ThrottledDestinations>,
    ) -> bool {
        let before = std::mem::replace(&mut self.throttled_destinations, throttled_destinations);
        before != self.throttled_destinations
            && !(before.is_empty() && self.throttled_destinations.is_empty())
    }

    /// Returns the probe interval of `spec` under the rate limits per destination. Calls `tenant`
    /// only if some destination is over its limit.
    pub(crate) fn probe_interval(
        &self,
        spec: &CheckSpec,
        tenant: impl FnOnce() -> Tenant,
    ) -> Duration {
        if self.throttled_destinations.is_empty() {
            return spec.interval;
        }
        rate_limited_interval(spec, tenant(), &self.throttled_destinations)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_certificates_come_first() {
        let id = |end_s: u64| CheckId([end_s as u8; 16]);
        let mut probes = Probes::default();
        probes
            .certificates
            .extend([30, 10, 40, 20].map(|end_s| (id(end_s), end_s)));
        for (limit, ends_s) in [(0, &[][..]), (2, &[10, 20]), (9, &[10, 20, 30, 40])] {
            let expected = Vec::from_iter(ends_s.iter().map(|&end_s| (end_s, id(end_s))));
            assert_eq!(probes.earliest_certificate_expiries(limit), (expected, 4));
        }
    }
}

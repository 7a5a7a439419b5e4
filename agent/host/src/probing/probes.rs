//! The probe threads, as the host has them: what they are told and what they report, with a
//! check of several addresses as one, and how often each check is probed.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use watchfire_core::ownership::Stretch;
use watchfire_probe_core::crowd::Crowds;
use watchfire_probe_core::engine::Report;
use watchfire_probe_core::{CheckSpec, Tenant};
use watchfire_wire::{CheckId, Time};

use super::certificates::Certificates;
use super::failover::Failovers;
use super::overload::OverloadMeter;
use super::spread::Spreads;
use super::trigger_quota::TriggerQuotas;
use crate::effect::{Effect, ProbeEffect};
use crate::origins::destination_load::rate_limited_interval;

/// See the module.
#[derive(Debug, Default)]
pub struct Probes {
    failovers: Failovers,
    spreads: Spreads,
    certificates: Certificates,
    crowds: Arc<Crowds>,
    pub(crate) overload: OverloadMeter,
    pub(crate) trigger_quotas: TriggerQuotas,
}

impl Probes {
    /// The check that a report of the probe threads is about.
    #[must_use]
    pub fn reported(&self, report: &Report) -> CheckId {
        self.spreads.whole_of(report.check)
    }

    /// When the certificate ends that the last full TLS handshake of this check
    /// showed, seconds since 1970; nothing if it is not probed here.
    #[must_use]
    pub fn certificate_of(&self, check: CheckId) -> Option<u64> {
        self.certificates.of(check)
    }

    /// The checks that are probed here whose certificates end first, at most so
    /// many, with the second since 1970; and how many there are in all.
    #[must_use]
    pub fn certificates(&self, most: usize) -> (Vec<(u64, CheckId)>, usize) {
        (self.certificates.soonest(most), self.certificates.count())
    }

    /// Returns the check at the addresses that this agent probes, if it has failed over.
    #[must_use]
    pub fn substitute(&self, check: CheckId) -> Option<&Arc<CheckSpec>> {
        self.failovers.substitute(check)
    }

    /// Returns the factor by which overload currently stretches all intervals.
    #[must_use]
    pub const fn stretch(&self) -> Stretch {
        self.overload.stretch()
    }

    /// Sets the addresses to try if those of `check` fail.
    pub(crate) fn set_alternates(&mut self, check: CheckId, alternates: Arc<[SocketAddr]>) {
        self.failovers.set_alternates(check, alternates);
    }

    /// Handles a report of the probe threads, and returns the report for the core.
    pub(crate) fn hear(
        &mut self,
        now: Time,
        report: Report,
        out: &mut VecDeque<Effect>,
    ) -> Option<Report> {
        let report = self.spreads.hear(now, report)?;
        let report = self.failovers.report(now, report);
        self.flush(now, out).or(report)
    }

    pub(crate) fn next_timeout(&self) -> Time {
        self.failovers.next_timeout()
    }

    /// Handles expired deadlines, and returns the reports for the core.
    pub(crate) fn expire(&mut self, now: Time, out: &mut VecDeque<Effect>) -> Vec<Report> {
        let mut reports = self.failovers.expire(now);
        reports.extend(self.flush(now, out));
        reports
    }

    /// Passes the queued commands on, one per address. Returns a report if a change of addresses
    /// has changed a verdict.
    fn flush(&mut self, now: Time, out: &mut VecDeque<Effect>) -> Option<Report> {
        let mut last = None;
        while let Some(command) = self.failovers.out.pop_front() {
            let push = |command| out.push_back(Effect::Probe(command));
            if let Some(report) = self.spreads.tell(command, push) {
                last = self.failovers.report(now, report).or(last);
            }
        }
        last
    }

    /// The certificate of a check that is probed here ends then, seconds since 1970.
    pub(crate) fn certificate_shown(&mut self, check: CheckId, not_after_s: u64) {
        self.certificates.shown(check, not_after_s);
    }

    /// Tells the probe threads, by `out`. What that changes by itself of a check of several
    /// addresses is given back.
    pub(crate) fn tell(
        &mut self,
        now: Time,
        what: ProbeEffect,
        out: &mut VecDeque<Effect>,
    ) -> Option<Report> {
        if let ProbeEffect::Stop(check) = what {
            self.certificates.forget(check);
        }
        self.failovers.command(now, what);
        self.flush(now, out)
    }

    /// Where the POP's checks ask for more than may be sent, each has a longer interval
    /// from now on. Says whether that is news.
    pub(crate) fn share_out(&mut self, crowds: Arc<Crowds>) -> bool {
        let before = std::mem::replace(&mut self.crowds, crowds);
        before != self.crowds
    }

    /// From one probe of a tenant's check to the next.
    pub(crate) fn interval(&self, spec: &CheckSpec, tenant: impl FnOnce() -> Tenant) -> Duration {
        if self.crowds.is_empty() {
            return spec.interval;
        }
        rate_limited_interval(spec, tenant(), &self.crowds)
    }
}

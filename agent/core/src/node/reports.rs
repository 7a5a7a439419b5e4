//! Connects [failure reports](crate::reports) to membership, ownership and the transport.

use core::net::SocketAddr;

use rkyv::rancor::Failure;
use watchfire_wire::message::traffic::{CheckReport, KnownBackground, Traffic, TrafficPacket};
use watchfire_wire::{Actor, CheckId, Finding, NodeId, Reason, Severity, Time, Verdict};

use super::Node;
use crate::io::{Report, ReportKind};
use crate::reports::FailureReports;
use crate::reports::background::Assessment;
use crate::swim::Member;

/// Returns the severity with which a report competes for an early probe, or `None` if it causes none.
const fn find_urgency(severity: Severity, assessment: Assessment) -> Option<Severity> {
    match (severity, assessment) {
        (Severity::Uncounted, _) | (_, Assessment::Unusual) => Some(severity),
        (_, Assessment::Surge) => Some(Severity::Isolated),
        _ => None,
    }
}

impl Node {
    /// Returns the failure reports that this node has forwarded or acted on.
    #[must_use]
    pub const fn reports(&self) -> &FailureReports {
        &self.reports
    }

    /// Removes and returns a check that this node probes, and that the last datagram of another
    /// member has reported beyond its background.
    pub fn poll_member_report(&mut self) -> Option<CheckId> {
        self.reports.received.pop()
    }

    /// Returns whether the proxies keep reporting `finding` about `check` while its probes pass.
    #[must_use]
    pub fn is_background(&self, now: Time, check: CheckId, finding: Finding) -> bool {
        self.reports.backgrounds.is_known(now, check, finding)
    }

    /// Records that a probe of `check` has failed, so that its current reports are not learned as a background.
    pub fn explain_reports(&mut self, now: Time, check: CheckId) {
        self.reports.backgrounds.explain(now, check);
    }

    /// Records that `check` has become avoided, so that its recent reports count as part of that fault.
    pub fn confirm_reports(&mut self, now: Time, check: CheckId) {
        self.reports.backgrounds.confirm(now, check);
    }

    /// Handles the local proxy's `finding` about an origin of `check`, and returns whether it exceeds the
    /// check's background or the recent reports of that background. Call [`handle`](Self::handle) next.
    pub fn report_finding(&mut self, now: Time, check: CheckId, finding: Finding) -> bool {
        let me = self.own.actor.node;
        let winner = self.published_verdict(check);
        if winner.is_some_and(|shown| shown.verdict == Verdict::Down || shown.frozen) {
            self.reports.counters.failing += 1;
            return false;
        }
        let mut report = CheckReport::new(check, finding);
        let assessment = self.assess_report(now, report);
        report.is_background =
            assessment != Assessment::Unusual && finding.severity != Severity::Uncounted;
        let prober = match winner {
            _ if self.is_probing(check) => Some(me),
            Some(winner) => self.find_living_member(winner.owner).map(|_| winner.owner),
            None => None,
        };
        let capacity = TrafficPacket::capacity::<CheckReport>(self.config.datagram_bytes);
        match (prober, find_urgency(finding.severity, assessment)) {
            (None, _) => self.reports.counters.no_prober += 1,
            (Some(prober), Some(urgency))
                if !self
                    .reports
                    .try_accept_local_report(now, check, urgency, prober) => {}
            (Some(prober), Some(urgency)) if prober == me => {
                self.trigger_probe(now, check, urgency, me)
            }
            (Some(prober), Some(_)) => self.reports.enqueue_for_prober(prober, report, capacity),
            (Some(prober), None) if prober == me => {
                self.probe_after_pause(now, check, assessment, me)
            }
            // If each server has few requests, only the prober can see that the errors surge.
            (Some(prober), None) => {
                let is_severe = assessment.shows_fault() && finding.severity > Severity::Isolated;
                let is_sample = assessment.shows_fault() || assessment.ends_pause();
                if is_severe || is_sample && self.reports.sample_rate.try_acquire(now) {
                    self.reports.enqueue_for_prober(prober, report, capacity);
                }
            }
        }
        assessment.shows_fault()
    }

    fn assess_report(&mut self, now: Time, report: CheckReport) -> Assessment {
        let assessment = self.reports.assess(now, report);
        if self.avoided_checks().contains(&report.check) {
            self.explain_reports(now, report.check);
            self.confirm_reports(now, report.check);
        }
        assessment
    }

    /// Returns the member `node`, if it is alive or suspect.
    fn find_living_member(&self, node: NodeId) -> Option<&Member> {
        self.swim
            .member(node)
            .filter(|member| member.state.is_living())
    }

    /// Handles a datagram of the type [`PacketType::Traffic`].
    pub(super) fn handle_traffic_datagram(
        &mut self,
        now: Time,
        from: SocketAddr,
        bytes: &mut [u8],
    ) {
        let opened = self
            .transport
            .open_datagram::<TrafficPacket>(now, from, bytes, &mut self.out);
        let Some(Ok(packet)) = opened.map(rkyv::deserialize::<TrafficPacket, Failure>) else {
            return;
        };
        if !self.accept_member_packet(packet.from, from) {
            return;
        }
        match packet.body {
            Traffic::Reports(reports) => {
                self.handle_member_reports(now, (packet.from.node, from), reports)
            }
            Traffic::Backgrounds(statements) => {
                for statement in statements {
                    self.reports.backgrounds.receive(now, statement);
                }
            }
            Traffic::ProbeRates(partial, total) => {
                self.handle_probe_rates(now, packet.from.node, partial, total)
            }
        }
    }

    /// Acts on the `reports` of the member `sender`, and replies with the backgrounds that it does not know.
    fn handle_member_reports(
        &mut self,
        now: Time,
        (sender, from): (NodeId, SocketAddr),
        reports: Vec<CheckReport>,
    ) {
        // The driver polls after each input, so one datagram bounds the list.
        self.reports.received.clear();
        let mut unknown = Vec::new();
        for report in reports {
            self.reports.counters.from_members += 1;
            if !self.is_probing(report.check) {
                // Forwarding the report again could make it circulate during a handover.
                self.reports.counters.no_prober += 1;
                continue;
            }
            let assessment = self.assess_report(now, report);
            if assessment.shows_fault() {
                self.reports.received.push(report.check);
            }
            if let Some(urgency) = find_urgency(report.finding.severity, assessment) {
                self.trigger_probe(now, report.check, urgency, sender);
                continue;
            }
            self.probe_after_pause(now, report.check, assessment, sender);
            if !report.is_background {
                unknown.push(report);
            }
        }
        if let Some(first) = unknown.first()
            && self.reports.send_rate.try_acquire(now)
        {
            // The other backgrounds fill the datagram, so that the member need not report each of them.
            let reported = unknown
                .iter()
                .map(|report| KnownBackground::new(report.check, report.finding, 1));
            let others = self
                .reports
                .backgrounds
                .list_established(now, first.check, |check| self.is_probing(check));
            let capacity = TrafficPacket::capacity::<KnownBackground>(self.config.datagram_bytes);
            let statements = reported.chain(others).take(capacity).collect();
            self.send_traffic(now, from, Traffic::Backgrounds(statements));
        }
    }

    /// Sends `body` with the lowest priority, and returns whether the send budget has allowed that.
    pub(super) fn send_traffic(&mut self, now: Time, to: SocketAddr, body: Traffic) -> bool {
        let packet = TrafficPacket::new(self.own.actor, body);
        self.transport.send_traffic(now, to, &packet, &mut self.out)
    }

    /// Returns whether `sender` is a live member at the address `from`. If not, counts its packet as
    /// dropped.
    pub(super) fn accept_member_packet(&mut self, sender: Actor, from: SocketAddr) -> bool {
        if (self.evictions).is_sender_blocked(sender.node, from, &self.swim) {
            self.counters.evicted += 1;
            return false;
        }
        let is_member = self
            .find_live_peer(sender)
            .is_some_and(|it| it.addr == from);
        self.counters.non_member_messages += u64::from(!is_member);
        is_member
    }

    /// Probes `check` for a report of its background that ends a pause. An origin with few requests can
    /// show a fault in no other way.
    fn probe_after_pause(
        &mut self,
        now: Time,
        check: CheckId,
        assessment: Assessment,
        reporter: NodeId,
    ) {
        if assessment.ends_pause()
            && let Some(interval) = self.check_meta(check).map(|meta| meta.interval)
            && self.reports.backgrounds.try_end_pause(now, check, interval)
            && self.reports.pause_rate.try_acquire(now)
        {
            self.trigger_probe(now, check, Severity::Isolated, reporter);
        }
    }

    /// Brings the next probe of `check`, which this node probes, forward if no limit applies.
    fn trigger_probe(&mut self, now: Time, check: CheckId, severity: Severity, reporter: NodeId) {
        if !self.ownership.is_passing(check) {
            self.reports.counters.failing += 1;
        } else if self
            .reports
            .try_accept_probe_trigger(now, check, severity, reporter)
        {
            self.with_ownership(now, |ownership, ctx| ownership.expedite_probe(ctx, check));
        }
    }

    /// Updates the failure report history with the probe result in `report`. Call it before the
    /// ownership state machine handles `report`.
    pub(super) fn record_probe_result(&mut self, now: Time, report: &Report) {
        let ReportKind::Measured { reason, .. } = report.kind else {
            return;
        };
        let passes = [Reason::Passed, Reason::Degraded, Reason::Silent].map(Reason::cause);
        let (check, failed) = (report.check, !passes.contains(&reason));
        if failed {
            self.explain_reports(now, check);
        }
        if self.ownership.is_expedited(now, check) {
            self.reports.record_triggered_probe_result(check, failed);
        } else if !failed {
            self.reports.record_passed_probe(check);
        }
    }

    /// Resets the backoff for proxies' failure reports about each check in `changed` that is Down.
    pub(super) fn reset_report_backoff(&mut self, changed: &[CheckId]) {
        if self.reports.next_timeout() == Time::NEVER {
            return;
        }
        for &check in changed {
            if self
                .published_verdict(check)
                .is_some_and(|it| it.verdict == Verdict::Down)
            {
                self.reports.reset_backoff(check);
            }
        }
    }

    /// Sends the queued failure reports. Call it after all other pending messages have been sent.
    pub(super) fn send_reports(&mut self, now: Time) {
        self.reports.remove_expired_series(now);
        while let Some((prober, reports)) = self.reports.take_datagram(now) {
            let count = reports.len() as u64;
            let Some(member) = self.find_living_member(prober) else {
                self.reports.counters.no_prober += count;
                continue;
            };
            let to = member.addr;
            if self.send_traffic(now, to, Traffic::Reports(reports)) {
                self.reports.counters.forwarded += count;
            } else {
                self.reports.counters.limited += count;
            }
        }
    }
}

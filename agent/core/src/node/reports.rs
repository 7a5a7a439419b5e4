//! Connects [failure reports](crate::reports) to membership, ownership and the transport.

use core::net::SocketAddr;

use rkyv::rancor::Failure;
use watchfire_wire::message::reports::{ArchivedReportPacket, PROTOCOL_REPORTS, ReportPacket};
use watchfire_wire::{Actor, CheckId, NodeId, Reason, Time, Verdict};

use super::Node;
use crate::io::{Report, ReportKind};
use crate::reports::FailureReports;
use crate::swim::Member;

impl Node {
    /// Returns the failure reports that this node has forwarded or acted on.
    #[must_use]
    pub const fn reports(&self) -> &FailureReports {
        &self.reports
    }

    /// Removes and returns a check that this node probes, and that the last datagram of another
    /// member's proxy has reported.
    pub fn poll_member_report(&mut self) -> Option<CheckId> {
        self.reports.received.pop()
    }

    /// Handles the local proxy's report that a request to an origin of `check` has failed.
    pub(super) fn handle_local_report(&mut self, now: Time, check: CheckId) {
        let me = self.own.actor.node;
        let winner = self.published_verdict(check);
        if winner.is_some_and(|it| it.verdict == Verdict::Down || it.frozen) {
            self.reports.counters.failing += 1;
            return;
        }
        let prober = match winner {
            _ if self.is_probing(check) => Some(me),
            Some(winner) => self
                .find_member_supporting_reports(winner.owner)
                .map(|_| winner.owner),
            None => None,
        };
        let Some(prober) = prober else {
            self.reports.counters.no_prober += 1;
            return;
        };
        if !self.reports.try_accept_local_report(now, check, prober) {
            return;
        }
        if prober == me {
            self.trigger_probe(now, check, me);
        } else {
            let capacity = ReportPacket::capacity(self.config.datagram_bytes);
            self.reports.enqueue_for_prober(prober, check, capacity);
        }
    }

    /// Returns the member `node`, if it is alive or suspect and its version supports failure
    /// reports.
    fn find_member_supporting_reports(&self, node: NodeId) -> Option<&Member> {
        let member = self.swim.member(node).filter(|it| it.state.is_living())?;
        (member.profile.protocol_max >= PROTOCOL_REPORTS).then_some(member)
    }

    /// Handles a datagram whose header has the version [`PROTOCOL_REPORTS`].
    pub(super) fn handle_report_datagram(&mut self, now: Time, from: SocketAddr, bytes: &mut [u8]) {
        let access: fn(&[u8]) -> Result<&ArchivedReportPacket, _> = ReportPacket::access;
        let kind = (PROTOCOL_REPORTS, access);
        let opened = (self.transport).open_datagram_as(now, (from, bytes), kind, &mut self.out);
        let Some(packet) = opened else { return };
        let sender = Actor::from(&packet.from);
        if !self.accept_member_packet(sender, from) {
            return;
        }
        // The driver polls after each input, so one datagram bounds the list.
        self.reports.received.clear();
        for check in packet.checks.iter() {
            if let Ok(check) = rkyv::deserialize::<CheckId, Failure>(check) {
                self.reports.counters.from_members += 1;
                if self.is_probing(check) {
                    self.reports.received.push(check);
                }
                self.trigger_probe(now, check, sender.node);
            }
        }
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

    /// Brings the next probe of `check` forward, if this node probes it and no limit applies.
    fn trigger_probe(&mut self, now: Time, check: CheckId, reporter: NodeId) {
        if !self.is_probing(check) {
            // Forwarding the report again could make it circulate during a handover.
            self.reports.counters.no_prober += 1;
        } else if !self.ownership.is_passing(check) {
            self.reports.counters.failing += 1;
        } else if self.reports.try_accept_probe_trigger(now, check, reporter) {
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
        while let Some((prober, checks)) = self.reports.take_datagram(now) {
            let count = checks.len() as u64;
            let Some(to) = self
                .find_member_supporting_reports(prober)
                .map(|it| it.addr)
            else {
                self.reports.counters.no_prober += count;
                continue;
            };
            let packet = ReportPacket::new(self.own.actor, checks);
            if self.transport.send_report(now, to, &packet, &mut self.out) {
                self.reports.counters.forwarded += count;
            } else {
                self.reports.counters.limited += count;
            }
        }
    }
}

//! The state of one concurrency slot: its connection and the probe that runs on it.

use watchfire_wire::Time;

use super::boundary::NONE;
use super::credit::DelayCredit;
use super::entry::RunningCheck;
use crate::kind::AnyExchange;
use crate::limits::HTTP2_CONNECTION_AGE_MAX;
use crate::outcome::Phases;
use crate::socket_mode::SocketMode;
use crate::stream::tls::{Session, StreamState};

/// The lifecycle state of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The slot is unused.
    Free,
    /// The connection is being established.
    Opening,
    /// The probe is sending or receiving.
    Exchanging,
    /// The probe has passed, and the end of its TLS handshake is on the way to the origin.
    Lingering,
    /// The pending operation was cancelled, and the slot is waiting for its completion.
    Ending,
    /// The connection is being closed.
    Closing,
    /// The connection is idle and kept alive for the next probe.
    Parked,
}

/// The connection and the probe state of one concurrency slot.
#[derive(Debug)]
pub(super) struct Flight {
    /// The index of the check that uses this slot.
    pub(super) check: u32,
    pub(super) stage: Stage,
    pub(super) socket_mode: SocketMode,
    /// Whether the exchange's outgoing bytes are being sent.
    pub(super) sending: bool,
    /// Whether the PROXY header has yet to be sent on a plaintext connection.
    pub(super) header_pending: bool,
    /// The PROXY header, followed by the first request if both are sent together.
    pub(super) header: Vec<u8>,
    /// Whether an earlier probe has used this connection.
    pub(super) reused: bool,
    /// Whether the datagram has been retransmitted.
    pub(super) retransmitted: bool,
    /// The number of datagrams that the probe has received.
    pub(super) datagrams: u8,
    /// The start of the probe that opened the connection.
    pub(super) opened: Time,
    pub(super) started: Time,
    /// The time from the probe's start until it connected, in microseconds, or `NONE`.
    pub(super) connect_us: u32,
    pub(super) tls_us: u32,
    pub(super) first_byte_us: u32,
    pub(super) credit: DelayCredit,
    /// The protocol state machine, or `None` if the slot is free or its probe is half-open.
    pub(super) exchange: Option<AnyExchange>,
    pub(super) tls: Option<Box<Session>>,
    /// The first bytes of the response, captured only if the probe can change the verdict.
    pub(super) response_head: Vec<u8>,
}

impl Flight {
    pub(super) const fn vacant() -> Self {
        Self {
            check: NONE,
            stage: Stage::Free,
            socket_mode: SocketMode::Full,
            sending: false,
            header_pending: false,
            header: Vec::new(),
            reused: false,
            retransmitted: false,
            datagrams: 0,
            opened: Time::ZERO,
            started: Time::ZERO,
            connect_us: NONE,
            tls_us: NONE,
            first_byte_us: NONE,
            credit: DelayCredit::NONE,
            exchange: None,
            tls: None,
            response_head: Vec::new(),
        }
    }

    /// Resets the per-probe state for a probe that starts at `now`.
    pub(super) fn begin_probe(&mut self, now: Time, exchange: Option<AnyExchange>) {
        self.started = now;
        self.connect_us = NONE;
        self.tls_us = NONE;
        self.first_byte_us = NONE;
        self.credit = self.credit.for_next_probe();
        self.exchange = exchange;
        self.sending = false;
        self.header_pending = false;
        self.header.clear();
        self.retransmitted = false;
        self.datagrams = 0;
        self.response_head.clear();
    }

    /// Returns the bytes that the driver must send next on this slot.
    pub(super) fn outgoing_bytes<'a>(&'a self, entry: &'a RunningCheck) -> &'a [u8] {
        match (&self.tls, &self.exchange) {
            (Some(session), _) => session.outgoing_bytes(),
            (None, Some(_)) if self.header_pending => &self.header,
            (None, Some(exchange)) => exchange.outgoing_bytes(&entry.prepared),
            (None, None) => &[],
        }
    }

    /// Returns `true` if the slot has a probe whose outcome is not known yet.
    pub(super) const fn is_in_progress(&self) -> bool {
        matches!(self.stage, Stage::Opening | Stage::Exchanging)
    }

    /// Returns the time since the probe started, in microseconds.
    pub(super) fn elapsed_us(&self, now: Time) -> u32 {
        u32::try_from(now.0.saturating_sub(self.started.0)).unwrap_or(NONE - 1)
    }

    /// Returns the timings of a probe that ends at `now`.
    pub(super) fn phases_at(&self, now: Time) -> Phases {
        let known = |us: u32| (us != NONE).then_some(us);
        Phases {
            connect_us: known(self.connect_us),
            tls_us: known(self.tls_us),
            first_byte_us: known(self.first_byte_us),
            total_us: self.elapsed_us(now),
            status: self.exchange.as_ref().and_then(AnyExchange::status),
            degraded: false,
            silent: false,
        }
    }
}

/// The life of a keep-alive connection between two probes.
impl Flight {
    /// Returns whether the connection is an HTTP/2 connection that `entry` may use again.
    pub(super) fn may_reuse_http2(&self, entry: &RunningCheck, now: Time) -> bool {
        // Checks that start together must not replace their connections together.
        let jitter = HTTP2_CONNECTION_AGE_MAX * u32::from(entry.id.0[15]) / (4 << 8);
        entry.spec.reuses_http2
            && now.saturating_duration_since(self.opened) < HTTP2_CONNECTION_AGE_MAX - jitter
    }

    /// Consumes `bytes` that arrived on the idle connection. Returns `true` if they held only
    /// control messages, such as TLS tickets or pings, so that the connection remains usable.
    pub(super) fn receive_while_idle(&mut self, bytes: &[u8]) -> bool {
        self.finish_idle_reply();
        let Some(exchange) = &mut self.exchange else {
            return false;
        };
        let Some(session) = &mut self.tls else {
            return exchange.receive_while_idle(bytes);
        };
        let mut is_usable = true;
        // A reply to a TLS control message is sent with the next request.
        let state = session.receive(bytes, |plain| {
            is_usable = exchange.receive_while_idle(plain);
            is_usable
        });
        state == Ok(StreamState::Open) && is_usable
    }

    /// Makes the replies that the idle connection owes its outgoing bytes. Returns `false` if there
    /// are none.
    pub(super) fn prepare_idle_reply(&mut self, prepared: &[u8]) -> bool {
        let Some(exchange) = &mut self.exchange else {
            return false;
        };
        self.sending = exchange.prepare_idle_reply(prepared);
        if let Some(session) = self.tls.as_mut().filter(|_| self.sending) {
            // After a failure, the next request fails as well and is not measured.
            self.sending = (session.write_request(exchange.outgoing_bytes(prepared))).is_ok();
            exchange.on_sent();
        }
        self.sending
    }

    /// Discards the last reply of the idle connection, which the driver has sent.
    pub(super) fn finish_idle_reply(&mut self) {
        match (
            core::mem::take(&mut self.sending),
            &mut self.tls,
            &mut self.exchange,
        ) {
            (true, Some(session), _) => session.on_sent(),
            (true, None, Some(exchange)) => exchange.on_sent(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use watchfire_wire::CheckId;

    use super::*;
    use crate::CheckDraft;
    use crate::health::Health;
    use crate::kind::{Kind, grpc};
    use crate::rate::Caps;

    #[test]
    fn a_plaintext_connection_is_replaced_after_at_most_ten_minutes() {
        let target = ([192, 0, 2, 1], 80).into();
        let draft = CheckDraft {
            kind: Kind::Grpc(grpc::Spec::whole_server(&target)),
            ..CheckDraft::tcp(target)
        };
        let spec = Arc::new(
            CheckDraft {
                reuses_http2: true,
                ..draft
            }
            .build()
            .unwrap(),
        );
        let replaced_s = [0, 255].map(|byte| {
            let (id, health) = (CheckId([byte; 16]), Health::new(spec.rule));
            let entry = RunningCheck::new(id, &spec, 0, health, Caps::default(), "");
            (0..999)
                .find(|s| !Flight::vacant().may_reuse_http2(&entry, Time::from_millis(s * 1_000)))
        });
        assert_eq!(replaced_s, [Some(600), Some(451)]);
    }
}

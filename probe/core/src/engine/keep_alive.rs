//! The life of a keep-alive connection between two probes.

use watchfire_wire::Time;

use super::entry::RunningCheck;
use super::flight::Flight;
use crate::limits::HTTP2_CONNECTION_AGE_MAX;
use crate::stream::tls::StreamState;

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
            reuses_http2: true,
            kind: Kind::Grpc(grpc::Spec::whole_server(&target)),
            ..CheckDraft::tcp(target)
        };
        let spec = Arc::new(draft.build().unwrap());
        let replaced_s = [0, 255].map(|byte| {
            let (id, health) = (CheckId([byte; 16]), Health::new(spec.rule));
            let entry = RunningCheck::new(id, &spec, 0, health, Caps::default(), "");
            (0..999)
                .find(|s| !Flight::vacant().may_reuse_http2(&entry, Time::from_millis(s * 1_000)))
        });
        assert_eq!(replaced_s, [Some(600), Some(451)]);
    }
}

//! The TLS state of one engine. Every check that resumes sessions stores its own last session.

use std::sync::Arc;

use watchfire_wire::{Time, Unmeasured};

use super::entry::{CheckFlags, RunningCheck};
use crate::outcome::Outcome;
use crate::stream::tls::{Session, TlsClient, TlsContext, TlsMemory};

/// The TLS client of one engine, if TLS is configured.
#[derive(Debug)]
pub(super) struct Sessions {
    client: Option<TlsClient>,
}

impl Sessions {
    pub(super) fn new(context: Option<Arc<TlsContext>>) -> Self {
        Self {
            client: context.map(TlsClient::new),
        }
    }

    /// Starts a TLS handshake for the check `entry`. If `is_recorded` is set, the session also
    /// captures a certificate chain that fails verification.
    pub(super) fn start_handshake(
        &mut self,
        entry: &mut RunningCheck,
        is_recorded: bool,
        now: Time,
    ) -> Result<Box<Session>, Outcome> {
        let (Some(client), Some(tls)) = (&mut self.client, &entry.spec.tls) else {
            return Err(Outcome::NotMeasured(Unmeasured::Unsupported));
        };
        let memory = entry.tls.get_or_insert_with(|| {
            let stores_sessions =
                !entry.flags.contains(CheckFlags::SECOND_OPINION) && tls.resumes_sessions();
            Box::new(TlsMemory::new(stores_sessions, entry.id))
        });
        if is_recorded {
            memory.capture_rejected_chain();
        }
        client.connect(tls, entry.spec.kind.required_alpn(), memory, now)
    }

    /// Returns whether the check `entry` may keep its connection open. The connection must be
    /// closed when the check's periodic full TLS handshake is due.
    #[inline]
    pub(super) fn may_keep_alive(&self, entry: &RunningCheck, now: Time) -> bool {
        match (&entry.tls, &self.client) {
            (Some(memory), Some(client)) => !memory.needs_full_handshake(now, client.wall_s()),
            _ => true,
        }
    }

    /// Discards the TLS state of `entry`.
    pub(super) fn discard_tls_state(&mut self, entry: &mut RunningCheck) {
        entry.tls = None;
    }

    /// Uses `context` for all later TLS handshakes, and discards the cached results of certificate
    /// verification.
    pub(super) fn set_context(&mut self, context: Arc<TlsContext>) {
        self.client = Some(TlsClient::new(context));
    }
}

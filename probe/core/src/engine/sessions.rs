//! TLS for the checks that want it: whom they trust, and how many of them keep a session for
//! their next probe.

use std::sync::Arc;

use watchfire_wire::{Time, Unmeasured};

use super::entry::{CheckFlags, RunningCheck};
use crate::limits::TLS_SESSIONS;
use crate::outcome::Outcome;
use crate::stream::tls::{Session, TlsContext, TlsMemory};

/// The TLS of one engine.
#[derive(Debug)]
pub(super) struct Sessions {
    context: Option<Arc<TlsContext>>,
    /// Checks that keep a session.
    kept: u32,
}

impl Sessions {
    pub(super) const fn new(context: Option<Arc<TlsContext>>) -> Self {
        Self { context, kept: 0 }
    }

    /// A handshake begins on a connection of a check. Somebody may be curious of what is
    /// shown in it.
    pub(super) fn begin(
        &mut self,
        entry: &mut RunningCheck,
        is_watched: bool,
        now: Time,
    ) -> Result<Box<Session>, Outcome> {
        let (Some(context), Some(tls)) = (&self.context, &entry.spec.tls) else {
            return Err(Outcome::NotMeasured(Unmeasured::Unsupported));
        };
        let memory = entry.tls.get_or_insert_with(|| {
            let once = entry.flags.has(CheckFlags::ONCE);
            let remembers = !once && tls.resumes() && self.kept < TLS_SESSIONS;
            self.kept += u32::from(remembers);
            Box::new(TlsMemory::new(remembers))
        });
        if is_watched {
            memory.be_curious();
        }
        context.connect(tls, entry.spec.kind.alpn(), memory, now)
    }

    /// Whether a check's connection may be kept: a kept one shows no certificate.
    #[inline]
    pub(super) fn may_keep(&self, entry: &RunningCheck, now: Time) -> bool {
        match (&entry.tls, &self.context) {
            (Some(memory), Some(context)) => !memory.wants_full(now, context.wall_s()),
            _ => true,
        }
    }

    /// Forgets what a check keeps.
    pub(super) fn forget(&mut self, entry: &mut RunningCheck) {
        if entry.tls.take().is_some_and(|tls| tls.remembers()) {
            self.kept -= 1;
        }
    }

    /// Sessions that begin from now on trust by this context.
    pub(super) fn trust(&mut self, context: Arc<TlsContext>) {
        self.context = Some(context);
    }
}

//! Decides when a request tries a server that is Down because it refuses or closes connections.
//!
//! In a rolling restart, such a server listens again before its verdict changes, while the next one
//! stops. It counts as no try of a request, because a proxy that expects another try discards the
//! response of the last working server.

use watchfire_wire::Reason;

use crate::{Flags, ServerMatch, TableVerdict};

/// Returns whether the server that has matched `found` is a last resort of its pool.
///
/// A pool without panic mode has none, because it may select a role, and a restarted server can have another.
#[must_use]
pub fn is_last_resort(found: &ServerMatch, has_panic_mode: bool) -> bool {
    // A port forwarder accepts a connection, and then closes it while its server is not listening.
    const REASONS: [Reason; 5] = [
        Reason::ConnectRefused,
        Reason::ConnectReset,
        Reason::SendReset,
        Reason::ReceiveReset,
        Reason::ClosedEarly,
    ];
    let refuses = found.lookup.entry().is_some_and(|entry| {
        entry.verdict == TableVerdict::Down
            && REASONS.iter().any(|reason| entry.reason == reason.cause())
            && !entry.flags.contains(Flags::FORCED)
    });
    has_panic_mode
        && refuses
        && found.lookup.freshness().fresh
        && found.address != crate::AddressMatch::Other
}

/// Returns whether a request should try a last resort. Of the pool's usable servers, `failed` ones have
/// failed without a response or were taken out by the proxy, and `remaining` ones have not.
///
/// A server that is merely full remains. Its overflow must not reach a server that has closed a separate
/// check port in order to be drained.
#[must_use]
pub const fn needs_last_resort(failed: usize, remaining: usize) -> bool {
    failed > 0 && remaining == 0
}

//! Anti-entropy for overrides, which uses digests to find the overrides that a peer lacks.

use core::time::Duration;

use watchfire_wire::Time;

/// The time for which the state digests must differ before overrides are compared. A shorter
/// difference usually comes from verdict updates that are still propagating.
const MISMATCH_GRACE_PERIOD: Duration = Duration::from_millis(200);

/// The normal interval between two comparisons of overrides.
const COMPARE_INTERVAL: Duration = Duration::from_millis(500);

/// The interval between comparisons while they yield new overrides, and for the first few attempts.
/// A comparison takes three datagrams, any of which can be lost.
const FAST_COMPARE_INTERVAL: Duration = Duration::from_millis(100);

/// The number of initial comparisons that use the short interval.
const FAST_COMPARISONS: u8 = 5;

/// Rate-limits the comparisons of overrides that this node starts, and its replies to peers'
/// comparisons.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repair {
    /// The time since which every digest received from a peer has differed from this node's.
    differs_since: Option<Time>,
    /// The number of comparisons since `differs_since`, up to [`FAST_COMPARISONS`].
    pub(super) compared: u8,
    next_compare: Time,
    next_answer: Time,
    /// The factor by which a lasting overload lengthens the intervals.
    pub(super) slowdown: u32,
}

impl Repair {
    pub(super) const fn new(now: Time) -> Self {
        Self {
            differs_since: None,
            compared: 0,
            next_compare: now,
            next_answer: now,
            slowdown: 1,
        }
    }

    /// Records whether a peer's state digest is `equal` to this node's. Returns `true` if this node
    /// should compare overrides with that peer.
    pub(super) fn on_peer_digest(&mut self, now: Time, equal: bool) -> bool {
        if equal {
            self.differs_since = None;
            self.compared = 0;
            return false;
        }
        let since = *self.differs_since.get_or_insert(now);
        if now.saturating_duration_since(since) < MISMATCH_GRACE_PERIOD || now < self.next_compare {
            return false;
        }
        let soon = self.compared < FAST_COMPARISONS;
        self.compared += u8::from(soon);
        let interval = if soon {
            FAST_COMPARE_INTERVAL
        } else {
            COMPARE_INTERVAL
        };
        self.next_compare = now + interval * self.slowdown;
        true
    }

    /// Brings the next comparison forward, because this node has received a new override.
    pub(super) fn expedite_next_comparison(&mut self, now: Time) {
        self.next_compare = self.next_compare.min(now + FAST_COMPARE_INTERVAL);
    }

    /// Returns whether the rate limit allows a reply to a peer's comparison. If it does, counts the
    /// reply against the limit.
    pub(super) fn try_acquire_reply_permit(&mut self, now: Time) -> bool {
        let may = now >= self.next_answer;
        if may {
            self.next_answer = now + FAST_COMPARE_INTERVAL / 10;
        }
        may
    }
}

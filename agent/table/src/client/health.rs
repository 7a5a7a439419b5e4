//! Decides whether a cache should contact a pool, or rather serve a stale object or fail at once.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::Outcomes;
use crate::limits::{SUCCESS_MEMORY_NS, TRIAL_GAP_NS, TRIAL_GAP_WITH_STALE_NS};

/// The state of a whole [`Pool`](super::Pool).
///
/// The numeric values are part of the C API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Health {
    /// A usable server is neither avoided nor Down, or a try has just succeeded.
    Healthy,
    /// Every usable server is avoided or Down. A cache should serve stale objects.
    Suspect,
    /// Every usable server is Down and keeps failing its tries, or none is left. Other requests should fail at once.
    Down,
}

impl Health {
    pub(super) const ALL: [Self; 3] = [Self::Healthy, Self::Suspect, Self::Down];
}

/// The recent tries of a pool whose verdicts are bad, in all workers.
pub(super) struct Trials<'a> {
    succeeded_ns: &'a AtomicU64,
    began_ns: &'a AtomicU64,
}

impl<'a> Trials<'a> {
    pub(super) const fn new(slot: &'a Outcomes) -> Self {
        let [succeeded_ns, began_ns] = slot.as_words();
        Self {
            succeeded_ns,
            began_ns,
        }
    }

    pub(super) fn record_success(&self, now_ns: u64) {
        // The coarse clock spares most writes.
        if self.succeeded_ns.load(Relaxed) != now_ns {
            self.succeeded_ns.store(now_ns, Relaxed);
        }
    }

    pub(super) fn has_recent_success(&self, now_ns: u64) -> bool {
        now_ns < self.succeeded_ns.load(Relaxed) + SUCCESS_MEMORY_NS
    }

    /// Returns whether the caller's request becomes the next trial. One that `has_stale` object has more to lose.
    pub(super) fn try_begin(&self, has_stale: bool, now_ns: u64) -> bool {
        let gap_ns = match has_stale {
            true => TRIAL_GAP_WITH_STALE_NS,
            false => TRIAL_GAP_NS,
        };
        let claim = |began_ns: u64| (now_ns >= began_ns + gap_ns).then_some(now_ns);
        self.began_ns.try_update(Relaxed, Relaxed, claim).is_ok()
    }
}

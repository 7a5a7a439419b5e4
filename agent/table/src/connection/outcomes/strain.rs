//! Notices that unusually many tries of a server are late or fail. `docs/design/strain.md` explains the rule.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use super::{AtomicF32, SHARE_MIN, elapsed_ms, failure_bits, success_bits};
use crate::TryState;

/// A try is late if it exceeds the usual mean by this time, or by this part of its timeout if that is less.
const MARGIN_MS: f32 = 500.0;
const MARGIN_PER_TIMEOUT: f32 = 0.2;

/// The number of tries that the usual mean needs before any try is late.
const TRIES_FOR_MEAN: u32 = 10;

/// The number of tries after which a sample hardly changes the usual values.
const TRIES_FOR_SAMPLING: u32 = 4_096;

/// The evidence from which a server is strained. Half of it is a mild strain.
const STRAINED_BITS: f32 = 18.0;

/// The time after the last bad try at which a strain ends.
const STRAIN_MS: u32 = 2_000;

/// The time that the usual values cover, and the highest weight that this gives a single try.
const MEMORY_MS: f32 = 120_000.0;
const WEIGHT_MAX: f32 = 0.05;

/// The factor by which the usual values adapt more slowly while there is some evidence of a strain.
const SLOWDOWN: f32 = 4.0;

/// One try that has ended, or whose response header has arrived.
#[derive(Clone, Copy, Debug)]
pub struct TimedTry {
    /// The time since the try began.
    pub duration_ms: u32,
    /// The proxy's timeout for the try, or 0 if it is unknown.
    pub timeout_ms: u32,
    /// Whether the try has failed, or `None` if it has no outcome, as when the client leaves.
    pub has_failed: Option<bool>,
}

impl TimedTry {
    #[inline]
    fn margin_ms(self) -> f32 {
        match self.timeout_ms {
            0 => MARGIN_MS,
            timeout_ms => MARGIN_MS.min(timeout_ms as f32 * MARGIN_PER_TIMEOUT),
        }
    }
}

/// The usual duration of a server's tries, and the cumulative sum of the evidence against it.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Strain {
    tries: AtomicU32,
    last_try_ms: AtomicU32,
    last_bad_try_ms: AtomicU32,
    mean_ms: AtomicF32,
    usual_share: AtomicF32,
    evidence: AtomicF32,
}

impl Strain {
    /// Records a try that has `ended`. The clock may wrap.
    #[inline]
    pub fn record(&self, ended: TimedTry, now_ms: u32) {
        self.record_many(ended, 1, now_ms);
    }

    /// Returns whether a successful try adds almost nothing, because it is on time, there is no evidence of a strain,
    /// and another try has ended at the same time.
    #[inline]
    pub(super) fn is_routine(&self, ended: TimedTry, now_ms: u32) -> bool {
        self.last_try_ms.load(Relaxed) == now_ms
            && self.tries.load(Relaxed) >= TRIES_FOR_SAMPLING
            && self.evidence.load() == 0.0
            && ended.duration_ms as f32 - self.mean_ms.load() <= ended.margin_ms()
    }

    /// Records a try that represents `count` of them, all but one of which are [routine](Self::is_routine).
    // A race only loses one try, so this uses no atomic update, which would cost more than all the rest.
    #[inline]
    pub(super) fn record_many(&self, ended: TimedTry, count: u32, now_ms: u32) {
        let (tries, mean_ms) = (self.tries.load(Relaxed), self.mean_ms.load());
        let excess_ms = ended.duration_ms as f32 - mean_ms;
        let is_late = tries >= TRIES_FOR_MEAN && excess_ms > ended.margin_ms();
        if ended.has_failed.is_none() && !is_late {
            return;
        }
        let has_failed = ended.has_failed == Some(true);
        let is_bad = has_failed || is_late;
        let share = self.usual_share.load();
        let bits = if is_bad {
            self.last_bad_try_ms.store(now_ms, Relaxed);
            failure_bits(share.clamp(SHARE_MIN, 0.5))
        } else {
            success_bits()
        };
        let evidence = (self.evidence.load() + bits).clamp(0.0, 1.5 * STRAINED_BITS);
        self.evidence.store(evidence);

        let tries = tries.saturating_add(count);
        let gap_ms = elapsed_ms(self.last_try_ms.load(Relaxed), now_ms) as f32;
        let mut weight = (gap_ms * (1.0 / MEMORY_MS))
            .min(WEIGHT_MAX)
            .max(count as f32 / tries as f32);
        if evidence > STRAINED_BITS / 4.0 {
            weight *= 1.0 / SLOWDOWN;
        }
        self.tries.store(tries, Relaxed);
        self.last_try_ms.store(now_ms, Relaxed);
        // Without the lower limit, the share would decay to subnormal numbers, which are slow.
        let share = share + (f32::from(is_bad) - share) * weight;
        self.usual_share.store(share.max(SHARE_MIN / 1e3));
        if !has_failed {
            self.mean_ms
                .store((mean_ms + excess_ms * weight).max(f32::EPSILON));
        }
    }

    /// Returns the result of the recent tries.
    #[inline]
    #[must_use]
    pub fn state(&self, now_ms: u32) -> TryState {
        let evidence = self.evidence.load();
        if evidence < STRAINED_BITS / 2.0
            || elapsed_ms(self.last_bad_try_ms.load(Relaxed), now_ms) >= STRAIN_MS
        {
            TryState::Normal
        } else if evidence < STRAINED_BITS {
            TryState::MildlyStrained
        } else {
            TryState::Strained
        }
    }

    pub(super) fn clear(&self) {
        self.tries.store(0, Relaxed);
        for value in [&self.mean_ms, &self.usual_share, &self.evidence] {
            value.store(0.0);
        }
    }
}

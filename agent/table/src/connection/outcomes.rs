//! Distinguishes an isolated error from a failing server. `docs/design/failure-reports.md` explains the rule.
//!
//! Every field is a relaxed atomic, and any combination of their values is valid. Workers that race, or
//! that are killed during an update, can therefore only make an estimate less precise.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use watchfire_wire::{Finding, Severity};

pub use self::strain::{Strain, TimedTry};
use crate::TryState;

mod strain;
#[cfg(test)]
mod tests;

/// The number of runs of errors over which the usual share is averaged.
const MEMORY_RUNS: f32 = 16.0;

/// The lowest usual share. It limits the time in which a long history without errors is forgotten.
const SHARE_MIN: f32 = 0.001;

/// The number of successes that is assumed before the first try.
const PRIOR_SUCCESSES: f32 = 10.0;

/// The share of its remaining tries that a failing server is assumed to fail.
const FAILING_SHARE: f32 = 0.4;

/// The times without a success from which a failing server has the two highest severities.
const SUSTAINED_MS: u32 = 1_000;
const OUTAGE_MS: u32 = 4_000;

/// The time after its last failure at which a failing server is due for a retest.
const RETEST_AFTER_MS: u32 = 5_000;

/// The time by which the start of a retest is backdated. A proxy that times the try with its own clock can report that
/// it began before its pick, and its success must count nevertheless.
const RETEST_BACKDATE_MS: u32 = 100;

/// The largest difference between the clock readings of two workers that race.
const SKEW_MS: u32 = 1_000;

/// The time after a report in which only a more severe finding of that kind is reported.
const REPORT_GAP_MS: u64 = 1_000;

/// The same time for frequent isolated errors, which would otherwise fill the agent's queue.
const BACKGROUND_REPORT_GAP_MS: u64 = 10_000;

/// The same time after a report that could not be sent.
const RETRY_GAP_MS: u64 = 100;

/// The number of successes since the last failure from which those of a busy server are sampled. The evidence for a
/// fault has decayed long before, so the runs of errors in a background are always separated by exact counts.
const EXACT_SUCCESSES: u64 = 256;

/// The number of successes that one sample represents.
const SAMPLE_WEIGHT: u32 = 128;

/// The number of low bits of [`Detector::muted`] that hold a severity.
const SEVERITY_BITS: u32 = 8;

/// The tries of one server that have ended, in an unknown order. A try without an outcome, such as one
/// that the client aborted, is not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tries {
    /// The tries that got a response which is not an error.
    pub successes: u32,
    /// The tries that got an error response, or that failed after they had connected.
    pub errors: u32,
    /// The tries that failed to connect.
    pub connect_failures: u32,
}

impl Tries {
    /// Creates a batch with these counts.
    #[must_use]
    pub const fn new(successes: u32, errors: u32, connect_failures: u32) -> Self {
        Self {
            successes,
            errors,
            connect_failures,
        }
    }
}

/// The recent outcomes of the tries of one server, which decide whether a failure is reported, and with
/// which severity.
///
/// Threads can share a value, and so can processes if it is in shared memory. Zeroed memory is a valid
/// initial value. No method takes a lock or allocates.
///
/// ```
/// use watchfire_table::{Outcomes, Severity, Tries, monotonic_ns};
///
/// let outcomes = Outcomes::default();
/// outcomes.record_successes(500);
/// let fail = |errors| outcomes.record(Tries::new(0, errors, 0), monotonic_ns());
/// assert_eq!(fail(1).map(|finding| finding.severity), Some(Severity::Isolated));
/// assert!(fail(3).is_some_and(|finding| finding.severity >= Severity::Failing));
/// ```
#[derive(Debug, Default)]
#[repr(C)]
pub struct Outcomes {
    successes: AtomicU64,
    strain: Strain,
    /// The time of a failing server's last failure or retest, or 0 if a later try has succeeded.
    failing_at_ms: AtomicU32,
    /// The detectors of error responses and of failed connections.
    detectors: [Detector; 2],
}

impl Outcomes {
    /// Records `count` successful tries, with one atomic addition.
    #[inline]
    pub fn record_successes(&self, count: u32) {
        self.successes.fetch_add(count.into(), Relaxed);
    }

    /// Records `tries`, and returns the finding that the caller must [report](crate::Reporter::report_finding).
    /// After a finding, only more severe ones of its kind are returned for at least a second.
    #[must_use]
    pub fn record(&self, tries: Tries, now_ns: u64) -> Option<Finding> {
        let earlier = self.successes.fetch_add(tries.successes.into(), Relaxed);
        let now_ms = now_ns / 1_000_000;
        let assess = |failures: u32, to_finding: fn(Severity) -> Finding| {
            if failures == 0 {
                return None;
            }
            let detector = self.detector_of(to_finding(Severity::Isolated));
            let severity = detector.assess(failures, tries.successes, earlier, now_ms as u32);
            if severity >= Severity::Failing || self.failing_at_ms.load(Relaxed) != 0 {
                self.failing_at_ms.store((now_ms as u32).max(1), Relaxed);
            }
            (!is_muted(detector.muted.load(Relaxed), severity, now_ms))
                .then(|| to_finding(severity))
        };
        let findings = assess(tries.errors, Finding::of_responses).into_iter();
        let findings = findings.chain(assess(tries.connect_failures, Finding::of_connections));
        let finding = findings.max_by_key(|finding| finding.severity)?;
        self.detector_of(finding)
            .try_mute(finding.severity, now_ms)
            .then_some(finding)
    }

    /// Records the duration of a try whose outcome has already been recorded, and returns the new state.
    #[doc(hidden)]
    #[inline]
    pub fn record_duration(&self, ended: TimedTry, now_ns: u64) -> TryState {
        self.record_durations(ended, 1, now_ns)
    }

    /// Records a successful try and its duration, and returns the new state.
    ///
    /// Threads that wrote to the same cache line for every request would be slower than one thread. While the server
    /// is busy and nothing is wrong with it, `draw_random` therefore selects one success to represent many.
    #[inline]
    pub(crate) fn record_timed_success(
        &self,
        ended: TimedTry,
        now_ns: u64,
        draw_random: impl FnOnce() -> u64,
    ) -> TryState {
        let since_failure = || {
            let [errors, connections] = self
                .detectors
                .each_ref()
                .map(|it| it.seen_successes.load(Relaxed));
            (self.successes.load(Relaxed)).saturating_sub(errors.max(connections))
        };
        let is_sampled = self.strain.is_routine(ended, (now_ns / 1_000_000) as u32)
            && self.failing_at_ms.load(Relaxed) == 0
            && since_failure() >= EXACT_SUCCESSES;
        if is_sampled && !draw_random().is_multiple_of(SAMPLE_WEIGHT.into()) {
            return TryState::Normal;
        }
        let count = if is_sampled { SAMPLE_WEIGHT } else { 1 };
        self.record_successes(count);
        self.record_durations(ended, count, now_ns)
    }

    #[inline]
    fn record_durations(&self, ended: TimedTry, count: u32, now_ns: u64) -> TryState {
        let now_ms = (now_ns / 1_000_000) as u32;
        self.strain.record_many(ended, count, now_ms);
        // A try that began before the last failure is no evidence of a recovery.
        let failing_at_ms = self.failing_at_ms.load(Relaxed);
        if failing_at_ms != 0
            && ended.has_failed == Some(false)
            && elapsed_ms(failing_at_ms, now_ms) >= ended.duration_ms
        {
            self.failing_at_ms.store(0, Relaxed);
        }
        self.try_state(now_ns)
    }

    /// Returns the result of the recent tries.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn try_state(&self, now_ns: u64) -> TryState {
        let now_ms = (now_ns / 1_000_000) as u32;
        match self.failing_at_ms.load(Relaxed) {
            0 => self.strain.state(now_ms),
            at_ms if elapsed_ms(at_ms, now_ms) < RETEST_AFTER_MS => TryState::Failing,
            _ => TryState::DueForRetest,
        }
    }

    /// Makes a server that is due for a retest count as failing again, until a new try succeeds.
    #[doc(hidden)]
    pub fn begin_retest(&self, now_ns: u64) {
        if self.try_state(now_ns) == TryState::DueForRetest {
            let began_ms = ((now_ns / 1_000_000) as u32).wrapping_sub(RETEST_BACKDATE_MS);
            self.failing_at_ms.store(began_ms.max(1), Relaxed);
        }
    }

    /// Allows an early repetition of `finding`, whose report could not be sent.
    pub fn record_unsent(&self, finding: Finding, now_ns: u64) {
        let muted = pack_muted(now_ns / 1_000_000 + RETRY_GAP_MS, finding.severity);
        self.detector_of(finding).muted.store(muted, Relaxed);
    }

    /// Forgets all tries, so that the value can describe another server.
    pub fn clear(&self) {
        self.successes.store(0, Relaxed);
        self.strain.clear();
        self.failing_at_ms.store(0, Relaxed);
        for detector in &self.detectors {
            let Detector {
                seen_successes,
                muted,
                run_began_ms,
                run_length,
                evidence,
                usual,
            } = detector;
            for word in [seen_successes, muted] {
                word.store(0, Relaxed);
            }
            for word in [
                run_began_ms,
                run_length,
                &evidence.0,
                &usual.runs.0,
                &usual.successes.0,
                &usual.seconds.0,
            ] {
                word.store(0, Relaxed);
            }
        }
    }

    /// Returns two words that [`clear`](Self::clear) resets, for a slot that describes no server.
    pub(crate) const fn as_words(&self) -> [&AtomicU64; 2] {
        [&self.successes, &self.detectors[0].seen_successes]
    }

    fn detector_of(&self, finding: Finding) -> &Detector {
        &self.detectors[usize::from(finding.is_connect_failure)]
    }
}

/// The state for one kind of failure.
#[derive(Debug, Default)]
#[repr(C)]
struct Detector {
    /// The value of [`Outcomes::successes`] at the last failure.
    seen_successes: AtomicU64,
    /// The time until which findings are not reported, and the highest such severity.
    muted: AtomicU64,
    /// The time of the first failure since the last success, and the number of those failures.
    run_began_ms: AtomicU32,
    run_length: AtomicU32,
    /// The cumulative sum (CUSUM) of the evidence for [`FAILING_SHARE`], in bits.
    evidence: AtomicF32,
    usual: Usual,
}

impl Detector {
    /// Records `failures` among `successes`, which follow the server's `earlier` successes.
    fn assess(&self, failures: u32, successes: u32, earlier: u64, now_ms: u32) -> Severity {
        let seen = self
            .seen_successes
            .fetch_max(earlier.saturating_add(successes.into()), Relaxed);
        let preceding = earlier.saturating_sub(seen) as f32;
        let remaining = |evidence: f32| (evidence + preceding * success_bits()).max(0.0);
        let evidence_at = |share: f32, before: f32| {
            remaining(before)
                + failures as f32 * failure_bits(share)
                + successes as f32 * success_bits()
        };

        if earlier > seen || successes > 0 || self.run_began_ms.load(Relaxed) == 0 {
            self.run_length.store(0, Relaxed);
            let began_ms = self.run_began_ms.swap(now_ms.max(1), Relaxed);
            let mixed_runs =
                failures as f32 * successes as f32 / (failures as f32 + successes as f32);
            let sample = Sample {
                runs: mixed_runs.max(1.0),
                successes: preceding + successes as f32,
                seconds: if began_ms == 0 {
                    0.0
                } else {
                    elapsed_ms(began_ms, now_ms) as f32 / 1e3
                },
            };
            let usual = self.usual.load();
            let before = self.evidence.load();
            let is_unusual = remaining(before) > usual.threshold_bits() / 2.0
                || evidence_at(usual.share(), before) >= usual.threshold_bits();
            if !is_unusual {
                self.usual.add(sample);
            } else if now_ms / 1_000 != began_ms / 1_000 {
                // A fault must last for minutes before it becomes the usual share.
                self.usual.add(sample.scale(1.0 / sample.runs));
            }
        }

        let usual = self.usual.load();
        let threshold = usual.threshold_bits();
        let evidence = self
            .evidence
            .update(|before| evidence_at(usual.share(), before).min(1.5 * threshold));
        let in_a_row = if successes == 0 { failures } else { 0 };
        let run_length = self
            .run_length
            .fetch_add(in_a_row, Relaxed)
            .saturating_add(in_a_row);
        let is_long_run = run_length as f32 * -log2(usual.share()) >= threshold;
        match elapsed_ms(self.run_began_ms.load(Relaxed), now_ms) {
            OUTAGE_MS.. if is_long_run => Severity::Outage,
            SUSTAINED_MS.. if is_long_run => Severity::Sustained,
            _ if is_long_run || evidence >= threshold => Severity::Failing,
            _ => Severity::Isolated,
        }
    }

    /// Starts the gap after a report with `severity`. Returns `false` if another worker has done so.
    fn try_mute(&self, severity: Severity, now_ms: u64) -> bool {
        let usual = self.usual.load();
        let is_frequent = usual.runs >= MEMORY_RUNS / 2.0 && usual.seconds < 2.0 * usual.runs;
        let gap_ms = match severity {
            Severity::Isolated if is_frequent => BACKGROUND_REPORT_GAP_MS,
            _ => REPORT_GAP_MS,
        };
        let claim = |muted| {
            (!is_muted(muted, severity, now_ms)).then_some(pack_muted(now_ms + gap_ms, severity))
        };
        self.muted.try_update(Relaxed, Relaxed, claim).is_ok()
    }
}

/// Returns the evidence that one failure gives against the usual `share` of failures.
fn failure_bits(share: f32) -> f32 {
    log2((share + FAILING_SHARE * (1.0 - share)) / share)
}

#[inline]
fn success_bits() -> f32 {
    log2(1.0 - FAILING_SHARE)
}

/// Returns the time between two readings of a clock that wraps after 49 days.
#[inline]
const fn elapsed_ms(earlier_ms: u32, now_ms: u32) -> u32 {
    let with_skew = now_ms.wrapping_sub(earlier_ms).wrapping_add(SKEW_MS);
    with_skew.saturating_sub(SKEW_MS)
}

const fn pack_muted(until_ms: u64, severity: Severity) -> u64 {
    until_ms << SEVERITY_BITS | severity as u64
}

const fn is_muted(muted: u64, severity: Severity, now_ms: u64) -> bool {
    now_ms < muted >> SEVERITY_BITS && severity as u8 <= muted as u8
}

/// Some runs of errors, with the successes and the time between them.
///
/// With independent errors, the runs per success equal the share of errors. An outage is a single run, so
/// it hardly changes that estimate.
#[derive(Clone, Copy)]
struct Sample {
    runs: f32,
    successes: f32,
    seconds: f32,
}

impl Sample {
    fn scale(self, factor: f32) -> Self {
        Self {
            runs: self.runs * factor,
            successes: self.successes * factor,
            seconds: self.seconds * factor,
        }
    }

    fn share(self) -> f32 {
        (self.runs.max(1.0) / (self.successes + PRIOR_SUCCESSES)).clamp(SHARE_MIN, 0.5)
    }

    /// Returns the evidence that chance produces less than once a day. One error never reaches it.
    fn threshold_bits(self) -> f32 {
        let per_second = if self.seconds > 0.0 {
            self.successes / self.seconds
        } else {
            1.0
        };
        log2(86_400.0 * per_second.clamp(0.1, 100_000.0))
    }
}

/// The exponentially weighted sum of the samples.
#[derive(Debug, Default)]
#[repr(C)]
struct Usual {
    runs: AtomicF32,
    successes: AtomicF32,
    seconds: AtomicF32,
}

impl Usual {
    fn load(&self) -> Sample {
        Sample {
            runs: self.runs.load(),
            successes: self.successes.load(),
            seconds: self.seconds.load(),
        }
    }

    fn add(&self, sample: Sample) {
        let kept = MEMORY_RUNS / (MEMORY_RUNS + sample.runs);
        let counted = (2.0 * sample.runs / SHARE_MIN / sample.successes).min(1.0);
        self.runs.update(|sum| sum * kept + sample.runs);
        self.successes
            .update(|sum| sum * kept + sample.successes * counted);
        self.seconds
            .update(|sum| sum * kept + sample.seconds * counted);
    }
}

#[derive(Debug, Default)]
#[repr(transparent)]
struct AtomicF32(AtomicU32);

impl AtomicF32 {
    #[inline]
    fn load(&self) -> f32 {
        f32::from_bits(self.0.load(Relaxed))
    }

    #[inline]
    fn store(&self, value: f32) {
        self.0.store(value.to_bits(), Relaxed);
    }

    /// Applies `change`, and returns the new value.
    fn update(&self, change: impl Fn(f32) -> f32) -> f32 {
        let apply = |bits| Some(change(f32::from_bits(bits)).to_bits());
        let (Ok(before) | Err(before)) = self.0.try_update(Relaxed, Relaxed, apply);
        change(f32::from_bits(before))
    }
}

/// Returns the binary logarithm of a positive `value` to within 0.01. `f32::log2` would require every
/// program with the static library to link libm.
#[inline]
fn log2(value: f32) -> f32 {
    let bits = value.to_bits();
    let fraction = (bits & 0x7f_ffff) as f32 / 0x80_0000 as f32;
    (bits >> 23) as f32 - 127.0 + fraction + 0.346 * fraction * (1.0 - fraction)
}

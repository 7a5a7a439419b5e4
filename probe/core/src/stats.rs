//! Counters and histograms of one probe thread, and their sum over threads.

use hdrhistogram::Histogram;
use watchfire_wire::{Reason, Unmeasured};

use crate::kind::KIND_KEYS;
use crate::outcome::{Outcome, Phases};

/// The upper bound of the histograms, in microseconds. Larger values are clamped to it.
const LONGEST_US: u64 = 60_000_000;

/// The number of significant digits of the histograms, which gives a precision of 1 %.
const DIGITS: u8 = 2;

/// The counters, gauges and histograms of one or more probe threads.
#[derive(Clone, Debug)]
pub struct Stats {
    /// The number of probes that were started.
    pub started: u64,
    /// The number of measured probes, indexed by the code of their [`Reason`]. Index 0 counts
    /// passes.
    pub by_reason: [u64; Reason::ALL.len()],
    /// The number of probes that were not measured, indexed by their [`Unmeasured`] code minus 128.
    pub by_unmeasured: [u64; Unmeasured::ALL.len()],
    /// The number of due times that passed without a probe.
    pub skipped: u64,
    /// The number of verdict changes.
    pub transitions: u64,
    /// The number of keep-alive connections that became unusable between two probes and were
    /// replaced without counting a failure.
    pub reopened: u64,
    /// The delay from each probe's due time to its start, in microseconds.
    pub lateness_us: Histogram<u64>,
    /// The latency histograms of each check kind, in the order of [`KIND_KEYS`].
    pub kinds: [KindStats; KIND_KEYS.len()],
    /// The current number of checks.
    pub checks: u64,
    /// The current number of slots that hold a running probe or a closing or idle connection.
    pub slots: u64,
    /// The current number of idle keep-alive connections.
    pub parked: u64,
    /// The current number of due checks that are waiting for a slot.
    pub waiting: u64,
}

/// The latency histograms of one check kind. Each time is measured from the start of the probe.
#[derive(Clone, Debug)]
pub struct KindStats {
    /// The time until the connection was established, in microseconds.
    pub connect_us: Histogram<u64>,
    /// The time until the TLS handshake completed, in microseconds.
    pub tls_us: Histogram<u64>,
    /// The time until the first byte of the response, in microseconds.
    pub first_byte_us: Histogram<u64>,
    /// The time until the outcome of a measured probe was known, in microseconds.
    pub total_us: Histogram<u64>,
}

impl Stats {
    /// Creates statistics with zero counters and empty histograms.
    #[must_use]
    pub fn new() -> Self {
        Self {
            started: 0,
            by_reason: [0; Reason::ALL.len()],
            by_unmeasured: [0; Unmeasured::ALL.len()],
            skipped: 0,
            transitions: 0,
            reopened: 0,
            lateness_us: new_histogram(),
            kinds: std::array::from_fn(|_| KindStats {
                connect_us: new_histogram(),
                tls_us: new_histogram(),
                first_byte_us: new_histogram(),
                total_us: new_histogram(),
            }),
            checks: 0,
            slots: 0,
            parked: 0,
            waiting: 0,
        }
    }

    /// Returns the number of probes that passed or failed.
    #[must_use]
    pub fn measured(&self) -> u64 {
        self.by_reason.iter().sum()
    }

    /// Returns the number of probes that passed.
    #[must_use]
    pub const fn passed(&self) -> u64 {
        self.by_reason[0]
    }

    /// Returns the number of probes that failed.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.by_reason[1..].iter().sum()
    }

    /// Returns the number of probes that were not measured.
    #[must_use]
    pub fn not_measured(&self) -> u64 {
        self.by_unmeasured.iter().sum()
    }

    /// Returns the number of measured probes that ended with `reason`.
    #[must_use]
    pub const fn reason(&self, reason: Reason) -> u64 {
        self.by_reason[reason.code() as usize]
    }

    /// Returns the number of probes that were not measured for the reason `unmeasured`.
    #[must_use]
    pub const fn unmeasured(&self, unmeasured: Unmeasured) -> u64 {
        self.by_unmeasured[(unmeasured.code() - FIRST_UNMEASURED) as usize]
    }

    /// Adds the counters, gauges and histograms of `other` to these.
    pub fn add(&mut self, other: &Self) {
        self.started += other.started;
        for (sum, part) in self.by_reason.iter_mut().zip(&other.by_reason) {
            *sum += part;
        }
        for (sum, part) in self.by_unmeasured.iter_mut().zip(&other.by_unmeasured) {
            *sum += part;
        }
        self.skipped += other.skipped;
        self.transitions += other.transitions;
        self.reopened += other.reopened;
        merge_histogram(&mut self.lateness_us, &other.lateness_us);
        for (sum, part) in self.kinds.iter_mut().zip(&other.kinds) {
            merge_histogram(&mut sum.connect_us, &part.connect_us);
            merge_histogram(&mut sum.tls_us, &part.tls_us);
            merge_histogram(&mut sum.first_byte_us, &part.first_byte_us);
            merge_histogram(&mut sum.total_us, &part.total_us);
        }
        self.checks += other.checks;
        self.slots += other.slots;
        self.parked += other.parked;
        self.waiting += other.waiting;
    }

    /// Adds the counters and histograms to `total` and then resets them. The gauges replace those
    /// of `total`.
    pub fn move_into(&mut self, total: &mut Self) {
        (total.checks, total.slots, total.parked, total.waiting) = (0, 0, 0, 0);
        total.add(self);
        self.started = 0;
        self.by_reason = [0; Reason::ALL.len()];
        self.by_unmeasured = [0; Unmeasured::ALL.len()];
        self.skipped = 0;
        self.transitions = 0;
        self.reopened = 0;
        clear_histogram(&mut self.lateness_us);
        for kind in &mut self.kinds {
            clear_histogram(&mut kind.connect_us);
            clear_histogram(&mut kind.tls_us);
            clear_histogram(&mut kind.first_byte_us);
            clear_histogram(&mut kind.total_us);
        }
    }

    /// Increments the counter for `outcome`.
    pub(crate) fn count_outcome(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::NotMeasured(unmeasured) => {
                self.by_unmeasured[usize::from(unmeasured.code() - FIRST_UNMEASURED)] += 1;
            }
            Outcome::Pass | Outcome::Fail(_) => {
                self.by_reason[usize::from(outcome.cause().code())] += 1;
            }
        }
    }

    /// Records the timings of a measured probe in the histograms of the kind with index `kind`.
    pub(crate) fn record_timings(&mut self, kind: usize, phases: &Phases) {
        let kind = &mut self.kinds[kind];
        if let Some(us) = phases.connect_us {
            kind.connect_us.saturating_record(u64::from(us).max(1));
        }
        if let Some(us) = phases.tls_us {
            kind.tls_us.saturating_record(u64::from(us).max(1));
        }
        if let Some(us) = phases.first_byte_us {
            kind.first_byte_us.saturating_record(u64::from(us).max(1));
        }
        kind.total_us
            .saturating_record(u64::from(phases.total_us).max(1));
    }
}

impl Default for Stats {
    fn default() -> Self {
        Self::new()
    }
}

const FIRST_UNMEASURED: u8 = Unmeasured::ALL[0].code();

fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LONGEST_US, DIGITS)
        .expect("the constant histogram bounds are valid")
}

/// Resets `histogram` unless it is empty. Most histograms belong to kinds that the thread does not
/// probe, and resetting them every second would waste CPU time.
fn clear_histogram(histogram: &mut Histogram<u64>) {
    if !histogram.is_empty() {
        histogram.reset();
    }
}

fn merge_histogram(sum: &mut Histogram<u64>, part: &Histogram<u64>) {
    if part.is_empty() {
        return;
    }
    sum.add(part)
        .expect("all histograms here have equal bounds");
}

// The codes must be valid indexes into `by_reason` and `by_unmeasured`.
const _: () = {
    let mut index = 0;
    while index < Reason::ALL.len() {
        assert!(Reason::ALL[index].code() as usize == index);
        index += 1;
    }
    index = 0;
    while index < Unmeasured::ALL.len() {
        assert!(Unmeasured::ALL[index].code() as usize == index + FIRST_UNMEASURED as usize);
        index += 1;
    }
};

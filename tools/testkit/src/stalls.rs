//! Measures the time during which the machine does not run a runnable thread.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// The time for which a sampling thread sleeps.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// The shortest delay of a wake-up that counts as a stall.
const STALL_MIN: Duration = Duration::from_millis(20);

/// A time interval, as its start and end.
type Span = (Instant, Instant);

/// Records stalls until it is dropped, so that a test can exclude them from a measured duration.
///
/// A *stall* is a period in which a sleeping thread wakes up late on any CPU, because the
/// hypervisor or other processes occupy that CPU. An idle machine has no stalls, so its measured
/// durations are unchanged.
#[derive(Debug)]
pub struct StallMeter {
    cpus: Vec<Arc<Mutex<CpuLog>>>,
}

#[derive(Debug)]
struct CpuLog {
    next_wake_up: Instant,
    stalls: Vec<Span>,
}

impl CpuLog {
    /// Returns the stall that is in progress at `now`.
    fn current_stall(&self, now: Instant) -> Option<Span> {
        (now >= self.next_wake_up + STALL_MIN).then_some((self.next_wake_up, now))
    }
}

impl StallMeter {
    /// Starts one sampling thread on each CPU that the calling thread may use.
    #[must_use]
    pub fn start() -> Self {
        let allowed = sched_getaffinity(Pid::from_raw(0)).expect("a thread has a CPU affinity");
        let start_thread = |cpu| {
            let log = Arc::new(Mutex::new(CpuLog {
                next_wake_up: Instant::now() + SAMPLE_INTERVAL,
                stalls: Vec::new(),
            }));
            let weak = Arc::downgrade(&log);
            thread::spawn(move || sample(cpu, &weak));
            log
        };
        let cpus = (0..CpuSet::count()).filter(|&cpu| allowed.is_set(cpu) == Ok(true));
        Self {
            cpus: cpus.map(start_thread).collect(),
        }
    }

    /// Returns how long at least one CPU was stalled between `start` and `end`.
    #[must_use]
    pub fn stalled_between(&self, start: Instant, end: Instant) -> Duration {
        let mut stalls = Vec::new();
        for log in &self.cpus {
            let log = log.lock().unwrap_or_else(PoisonError::into_inner);
            stalls.extend(&log.stalls);
            stalls.extend(log.current_stall(Instant::now()));
        }
        covered_time(stalls, (start, end))
    }

    /// Returns how long at least one CPU has been stalled since `start`.
    #[must_use]
    pub fn stalled_since(&self, start: Instant) -> Duration {
        self.stalled_between(start, Instant::now())
    }

    /// Returns the time since `start`, excluding stalls.
    #[must_use]
    pub fn running_time_since(&self, start: Instant) -> Duration {
        let now = Instant::now();
        (now - start).saturating_sub(self.stalled_between(start, now))
    }
}

/// Records the stalls of `cpu` in `log` until the meter is dropped.
fn sample(cpu: usize, log: &Weak<Mutex<CpuLog>>) {
    let mut cpus = CpuSet::new();
    // An unpinned thread misses some stalls, which only makes a bound stricter.
    let _ = (cpus.set(cpu)).and_then(|()| sched_setaffinity(Pid::from_raw(0), &cpus));
    loop {
        thread::sleep(SAMPLE_INTERVAL);
        let Some(log) = log.upgrade() else { return };
        let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let stall = log.current_stall(now);
        log.stalls.extend(stall);
        log.next_wake_up = now + SAMPLE_INTERVAL;
    }
}

/// Returns the length of the part of `window` that at least one of `spans` covers.
fn covered_time(mut spans: Vec<Span>, window: Span) -> Duration {
    spans.sort_unstable();
    let (mut counted_until, mut total) = (window.0, Duration::ZERO);
    for (start, end) in spans {
        let end = end.min(window.1);
        total += end.saturating_duration_since(start.max(counted_until));
        counted_until = counted_until.max(end);
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_stalls_count_once_and_only_inside_the_window() {
        let zero = Instant::now();
        let span = |(start, end)| {
            let at = |ms| zero + Duration::from_millis(ms);
            (at(start), at(end))
        };
        let stalls = [
            (150, 180),
            (0, 50),
            (90, 110),
            (140, 170),
            (190, 400),
            (500, 600),
        ];
        let covered = covered_time(stalls.map(span).into(), span((100, 200)));
        assert_eq!(covered, Duration::from_millis(10 + 40 + 10));
    }
}

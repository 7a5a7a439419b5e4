//! Detects stalls of the whole machine.
//!
//! One real-time thread per CPU sleeps briefly in a loop. Only the hypervisor or a thread with a
//! higher priority can delay such a thread, so a late wakeup indicates a stall. Measurements that
//! overlap a stall do not describe the agents, and are discarded.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::{Pid, gettid};

use crate::analysis::span::TimeSpan;
use crate::clock::{self, Micros};
use crate::shell;

/// How long each canary thread sleeps at a time. A canary detects that the machine has stalled by
/// waking up late.
const SLEEP_INTERVAL: Duration = Duration::from_millis(20);

/// A wakeup that is later than this many microseconds counts as a stall.
const STALL_THRESHOLD: Micros = 200_000;

/// The `SCHED_FIFO` priority of the threads that detect machine stalls.
const PRIORITY: &str = "50";

/// The interval at which the hypervisor's steal time is read, in microseconds.
const STEAL_POLL_INTERVAL: Micros = 1_000_000;

/// The fraction of all CPU time that the hypervisor may steal before the period counts as a stall.
const STEAL_SHARE: f64 = 0.2;

/// The threads that detect machine stalls during a run. They stop when this value is dropped.
pub(crate) struct Canary {
    stalls: Arc<Mutex<Vec<TimeSpan>>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Canary {
    /// Starts one thread per CPU that detects machine stalls by measuring how late it wakes up.
    pub(crate) fn start() -> Self {
        let stalls = Arc::new(Mutex::new(Vec::new()));
        let stop = Arc::new(AtomicBool::new(false));
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let threads = (0..processors)
            .map(|processor| {
                let (stalls, stop) = (stalls.clone(), stop.clone());
                thread::spawn(move || detect_stalls(processor, processors, &stalls, &stop))
            })
            .collect();
        Self {
            stalls,
            stop,
            threads,
        }
    }

    /// Returns the stalls that have been detected so far, sorted and merged.
    pub(crate) fn stalls(&self) -> Vec<TimeSpan> {
        let stalls = self.stalls.lock().expect("the canary does not panic");
        TimeSpan::merge_overlapping(&stalls)
    }

    /// Returns whether a stall overlaps `span`.
    pub(crate) fn stalled_during(&self, span: TimeSpan) -> bool {
        self.stalls().iter().any(|stall| stall.overlaps(span))
    }
}

impl Drop for Canary {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // The thread returns no result.
            let _ = thread.join();
        }
    }
}

/// Gives the calling thread the `SCHED_FIFO` priority `priority`, if the system permits it.
pub(crate) fn set_realtime_priority(priority: &str) {
    let thread = gettid().to_string();
    // Without permission, the thread keeps its normal priority. The canary then reports more stalls
    // than really occurred.
    let _ = shell::run(&["chrt", "-f", "-p", priority, &thread]);
}

fn detect_stalls(
    processor: usize,
    processors: usize,
    stalls: &Mutex<Vec<TimeSpan>>,
    stop: &AtomicBool,
) {
    let mut set = CpuSet::new();
    if set.set(processor).is_ok() {
        // If pinning fails, the thread still detects stalls on whichever CPU it runs.
        let _ = sched_setaffinity(Pid::from_raw(0), &set);
    }
    set_realtime_priority(PRIORITY);
    let mut steal = (clock::now(), read_steal_ticks());
    while !stop.load(Ordering::Relaxed) {
        let due = clock::now() + clock::to_micros(SLEEP_INTERVAL);
        thread::sleep(SLEEP_INTERVAL);
        let now = clock::now();
        let stall = |from, to| {
            let mut stalls = stalls.lock().expect("the canary does not panic");
            stalls.push(TimeSpan { from, to });
        };
        if now > due + STALL_THRESHOLD {
            stall(due, now);
        }
        if processor == 0 && now >= steal.0 + STEAL_POLL_INTERVAL {
            let ticks = read_steal_ticks();
            // A tick is 10 ms of one processor.
            let stolen = ticks.saturating_sub(steal.1) as f64 * 10_000.0;
            if stolen > STEAL_SHARE * (now - steal.0) as f64 * processors as f64 {
                stall(steal.0, now);
            }
            steal = (now, ticks);
        }
    }
}

/// Returns the steal time of all CPUs since boot, in clock ticks.
fn read_steal_ticks() -> u64 {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    parse_steal_ticks(&text).unwrap_or(0)
}

fn parse_steal_ticks(stat: &str) -> Option<u64> {
    let line = stat.lines().next()?.strip_prefix("cpu ")?;
    line.split_whitespace().nth(7)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_time_is_the_eighth_field_of_proc_stat() {
        assert_eq!(
            parse_steal_ticks("cpu  1 2 3 4 5 6 7 30 9 10\ncpu0 1\n"),
            Some(30)
        );
        assert_eq!(parse_steal_ticks("intr 5"), None);
    }
}

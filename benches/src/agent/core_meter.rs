//! Measures the whole busy time of a core, including interrupts and kernel threads.
//!
//! The kernel's counters cannot do that. A process is not charged for the packets that arrive while
//! it sleeps, and `/proc/stat` can count them as idle time without `CONFIG_IRQ_TIME_ACCOUNTING`.
//! A thread with the policy `SCHED_IDLE` therefore reads the clock in a loop, and adds up the gaps.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::unistd::gettid;

use super::Result;
use super::testbed::run_to_end;
use crate::probe::pairs::median;
use crate::probe::room;

/// The longest time between two readings of the clock in which nothing else can have run. A reading
/// takes about 30 ns, and an interrupt takes more than 500 ns.
const UNINTERRUPTED_MAX: Duration = Duration::from_nanos(300);
const CALIBRATION_SAMPLES: usize = 9;
const CALIBRATION_INTERVAL: Duration = Duration::from_millis(40);
/// The share of the time above which the interruptions of an unused core are not just timer ticks.
const BACKGROUND_MAX: f64 = 0.02;

/// A thread that uses all idle time of one core, until this value is dropped.
pub(super) struct CoreMeter {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    started: Instant,
    /// The share of the time that the core is busy without a prober. The timer tick causes most of
    /// it, because the meter's thread keeps the tick running.
    background: f64,
}

#[derive(Default)]
struct Shared {
    idle_ns: AtomicU64,
    stop: AtomicBool,
}

impl CoreMeter {
    /// Starts to measure `core`, on which no prober may be running yet.
    pub(super) fn start(core: usize) -> Result<Self> {
        let shared = Arc::<Shared>::default();
        let (sender, receiver) = mpsc::channel();
        let thread = thread::Builder::new()
            .name("core-meter".to_owned())
            .spawn({
                let shared = Arc::clone(&shared);
                move || {
                    let _ = sender.send(room::pin(core).map(|()| gettid()));
                    count_idle_time(&shared);
                }
            })?;
        let mut meter = Self {
            shared,
            thread: Some(thread),
            started: Instant::now(),
            background: 0.0,
        };
        let thread_id = receiver.recv()??.to_string();
        run_to_end(Command::new("chrt").args(["--idle", "--pid", "0", &thread_id]))?;
        let samples = (0..CALIBRATION_SAMPLES).map(|_| {
            let (before, started) = (meter.busy_seconds(), Instant::now());
            thread::sleep(CALIBRATION_INTERVAL);
            (meter.busy_seconds() - before) / started.elapsed().as_secs_f64()
        });
        let background = median(samples.collect()).unwrap_or_default();
        // Other processes will not use the core evenly, so their share cannot be subtracted.
        meter.background = background.min(BACKGROUND_MAX);
        Ok(meter)
    }

    /// Returns a counter of the time that the core has been busy, without its background.
    pub(super) fn busy_seconds(&self) -> f64 {
        let idle = Duration::from_nanos(self.shared.idle_ns.load(Ordering::Relaxed));
        self.started.elapsed().as_secs_f64() * (1.0 - self.background) - idle.as_secs_f64()
    }
}

impl Drop for CoreMeter {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn count_idle_time(shared: &Shared) {
    let (mut previous, mut idle_ns) = (Instant::now(), 0);
    while !shared.stop.load(Ordering::Relaxed) {
        let now = Instant::now();
        let gap = now - previous;
        previous = now;
        if gap <= UNINTERRUPTED_MAX {
            idle_ns += u64::from(gap.subsec_nanos());
            shared.idle_ns.store(idle_ns, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use nix::sched::sched_getcpu;
    use nix::time::ClockId;
    use watchfire_testkit::wait_until;

    use super::*;

    #[test]
    fn work_counts_as_busy_time_and_the_rest_as_idle_time() {
        let core = sched_getcpu().unwrap();
        room::pin(core).unwrap();
        let meter = CoreMeter::start(core).unwrap();
        let cpu_s =
            || Duration::from(ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap()).as_secs_f64();
        let (before, started) = (meter.busy_seconds(), Instant::now());
        let end_s = cpu_s() + 0.05;
        while cpu_s() < end_s {}
        let busy_s = meter.busy_seconds() - before;
        assert!(
            busy_s > 0.049 - BACKGROUND_MAX * started.elapsed().as_secs_f64(),
            "{busy_s}"
        );
        let idle_ns = || meter.shared.idle_ns.load(Ordering::Relaxed);
        let before_ns = idle_ns();
        wait_until("idle time", Duration::from_secs(60), || {
            idle_ns() > before_ns
        });
    }
}

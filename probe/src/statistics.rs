//! The statistics and health of the probe threads. Any thread can read them, and the only cost to a
//! probe thread is one lock per second.

use core::time::Duration;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use watchfire_probe_core::Stats;
use watchfire_probe_core::trace::CheckHistory;
use watchfire_wire::CheckId;

use crate::clock;
use crate::driver::features::Fallback;
use crate::faults::HostFault;
use crate::limits::STUCK_AFTER;
use crate::mailbox::{Mailbox, ThreadHealth};

/// A handle for reading the cumulative statistics and the health of all probe threads.
#[derive(Clone, Debug)]
pub struct Statistics {
    pub(crate) mailboxes: Vec<Arc<Mailbox>>,
    pub(crate) backend_fallback: Option<String>,
    pub(crate) feature_fallbacks: Vec<Fallback>,
}

impl Statistics {
    /// Returns the reason why the threads use epoll, if the options allowed io_uring.
    #[must_use]
    pub fn backend_fallback(&self) -> Option<&str> {
        self.backend_fallback.as_deref()
    }

    /// Returns the kernel features that the threads cannot use.
    #[must_use]
    pub fn feature_fallbacks(&self) -> &[Fallback] {
        &self.feature_fallbacks
    }

    /// Returns the faults of this host that prevent measurements, at most two seconds late.
    #[must_use]
    pub fn host_faults(&self) -> Vec<HostFault> {
        let each = self.mailboxes.iter();
        let mut faults = Vec::from_iter(each.flat_map(|it| it.lock_stats().faults.clone()));
        faults.sort_unstable();
        faults.dedup_by(|a, b| (a.key(), a.subject()) == (b.key(), b.subject()));
        faults
    }

    /// Returns the sum of all threads' statistics, which is at most two seconds old.
    #[must_use]
    pub fn sum(&self) -> Stats {
        let mut sum = Stats::new();
        for mailbox in &self.mailboxes {
            sum.add(&mailbox.lock_stats().stats);
        }
        sum
    }

    /// Returns the number of probes that passed or failed, without the cost of a [`sum`](Self::sum).
    #[must_use]
    pub fn measured_probes(&self) -> u64 {
        let each = self.mailboxes.iter();
        each.map(|it| it.lock_stats().stats.measured()).sum()
    }

    /// Returns the recent probes of `check`, or `None` if no thread has probed it. Reading the
    /// trace never blocks a probe thread.
    #[must_use]
    pub fn trace(&self, check: CheckId) -> Option<CheckHistory> {
        let mut each = self.mailboxes.iter();
        each.find_map(|mailbox| mailbox.lock_trace().get(check))
    }

    /// Returns the memory that the probe traces use, in bytes, and the number of probes that were
    /// dropped from them because a reader held the lock too long.
    #[must_use]
    pub fn trace_size(&self) -> (usize, u64) {
        let each = self.mailboxes.iter();
        each.fold((0, 0), |(bytes, lost), it| {
            let bytes = bytes + it.lock_trace().memory_usage();
            (bytes, lost + it.untraced.load(Ordering::Relaxed))
        })
    }

    /// Returns the number of probes that were in flight when their check was stopped. Such a probe
    /// has no outcome, although it may have reached its origin.
    #[must_use]
    pub fn cancelled_probes(&self) -> u64 {
        let each = self.mailboxes.iter();
        each.map(|it| it.lock_stats().cancelled_probes).sum()
    }

    /// Returns the total CPU time of the probe threads, in microseconds.
    #[must_use]
    pub fn cpu_us(&self) -> u64 {
        let each = self.mailboxes.iter();
        each.map(|mailbox| mailbox.lock_stats().cpu_us).sum()
    }

    /// Returns the fault that prevents a probe thread from probing, or `None` if all are healthy.
    #[must_use]
    pub fn fault(&self) -> Option<ThreadFault> {
        let now = clock::now();
        let mut thread_health = self.thread_health();
        thread_health.find_map(|health| {
            if health.ended.load(Ordering::Relaxed) {
                Some(ThreadFault::Ended)
            } else if now.saturating_duration_since(health.last_heartbeat()) >= STUCK_AFTER {
                Some(ThreadFault::Stuck)
            } else if health.is_failing.load(Ordering::Relaxed) {
                Some(ThreadFault::Failing)
            } else {
                None
            }
        })
    }

    /// Returns whether a probe thread has exited, because its driver failed or it panicked. The
    /// checks of that thread are no longer probed.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        let mut thread_health = self.thread_health();
        thread_health.any(|health| health.ended.load(Ordering::Relaxed))
    }

    /// Returns the longest time since any probe thread began a loop iteration, or [`Duration::MAX`]
    /// if a thread has exited.
    #[must_use]
    pub fn max_heartbeat_age(&self) -> Duration {
        let now = clock::now();
        let ages = self.thread_health().map(|health| {
            if health.ended.load(Ordering::Relaxed) {
                Duration::MAX
            } else {
                now.saturating_duration_since(health.last_heartbeat())
            }
        });
        ages.max().unwrap_or_default()
    }

    /// Returns the longest delay of any thread's loop iteration since the previous call, and resets
    /// it.
    #[must_use = "this call resets the value"]
    pub fn take_lateness(&self) -> Duration {
        let late = self
            .thread_health()
            .map(|health| health.late_us.swap(0, Ordering::Relaxed));
        Duration::from_micros(late.max().unwrap_or(0))
    }

    /// Returns the total time by which overload has delayed the schedule, averaged over the
    /// threads. See [`Engine::schedule_delay`](watchfire_probe_core::Engine::schedule_delay).
    #[must_use]
    pub fn schedule_delay(&self) -> Duration {
        let delays =
            (self.thread_health()).map(|health| health.schedule_delay_us.load(Ordering::Relaxed));
        Duration::from_micros(delays.sum::<u64>() / self.mailboxes.len().max(1) as u64)
    }

    fn thread_health(&self) -> impl Iterator<Item = &ThreadHealth> {
        self.mailboxes.iter().map(|mailbox| &*mailbox.health)
    }
}

/// A fault that prevents the probe threads from probing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThreadFault {
    /// A probe thread has exited.
    Ended,
    /// A probe thread has not completed a loop iteration for several seconds.
    Stuck,
    /// Most probes of a thread fail because this host is out of a resource.
    Failing,
}

impl ThreadFault {
    /// Every variant of this enum.
    pub const ALL: [Self; 3] = [Self::Ended, Self::Stuck, Self::Failing];

    /// Returns the stable name of this fault, for metrics and JSON.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Ended => "ended",
            Self::Stuck => "stuck",
            Self::Failing => "failing",
        }
    }
}

impl fmt::Display for ThreadFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ended => "a probe thread has exited",
            Self::Stuck => "a probe thread is not making progress; the host may be overloaded",
            Self::Failing => {
                "most probes fail because this host is out of file descriptors, ports, \
                 buffers or memory"
            }
        })
    }
}

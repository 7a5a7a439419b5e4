//! The state that a probe thread shares with its `Prober`: two bounded queues, a wake-up eventfd,
//! and the statistics that the thread publishes once per second.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

use crossbeam::queue::ArrayQueue;
use crossbeam::utils::CachePadded;
use watchfire_probe_core::engine::{Report, Start};
use watchfire_probe_core::limits::TRACED_CHECKS;
use watchfire_probe_core::rate::Caps;
use watchfire_probe_core::stream::tls::TlsContext;
use watchfire_probe_core::tape::Recorder;
use watchfire_probe_core::trace::ProbeHistory;
use watchfire_probe_core::{CheckSpec, Stats};
use watchfire_wire::{CheckId, ProbeTag, Time};

use crate::faults::HostFault;
use crate::limits::{COMMAND_QUEUE_CAPACITY, REPORT_QUEUE_CAPACITY};
use crate::wake::WakeFd;

/// A command from the `Prober` handle to a probe thread.
#[derive(Debug)]
pub(crate) enum ThreadCommand {
    /// Starts probing a check.
    Start {
        id: CheckId,
        spec: Arc<CheckSpec>,
        start: Start,
        caps: Caps,
    },
    /// Moves a running check to another address of its host name.
    Retarget {
        id: CheckId,
        spec: Arc<CheckSpec>,
        caps: Caps,
    },
    /// Stops probing a check.
    Stop(CheckId),
    /// Replaces the TLS context, and with it the trusted CA certificates, for new connections.
    Trust(Arc<TlsContext>),
    /// Starts recording the bytes that probes send and receive.
    Record(Arc<Recorder>),
    /// Requests a report of the check's next outcome, even if its verdict does not change.
    ReportNextOutcome(CheckId),
    /// Starts the check's next probe immediately.
    Expedite(CheckId),
    /// Runs one unscheduled probe and reports its outcome, for example as a second opinion.
    ProbeOnce {
        id: CheckId,
        spec: Arc<CheckSpec>,
        tag: ProbeTag,
        caps: Caps,
    },
}

/// The queues and state that one probe thread shares with other threads.
#[derive(Debug)]
pub(crate) struct Mailbox {
    /// The commands for the probe thread. If the queue is full, the `Prober` buffers further
    /// commands.
    pub(crate) commands: ArrayQueue<ThreadCommand>,
    /// Whether a check uses its `fast_interval` while its verdict is Unknown or its last outcome
    /// contradicts the verdict.
    pub(crate) use_fast_interval: AtomicBool,
    /// The reports from the probe thread. If the queue is full, the thread buffers further reports
    /// and merges those of the same check.
    pub(crate) reports: ArrayQueue<Report>,
    pub(crate) wake: WakeFd,
    /// The number of seconds by which this host's wall clock is ahead of the true time.
    pub(crate) clock_ahead_s: AtomicI64,
    /// Whether the probe thread has been asked to shut down.
    pub(crate) quit: AtomicBool,
    /// The number of the latest request to publish statistics immediately. The thread copies this
    /// number to [`ThreadStats::ticket`] when it has published them.
    pub(crate) publish: AtomicU64,
    pub(crate) health: CachePadded<ThreadHealth>,
    published: Mutex<ThreadStats>,
    /// The history of recent probes. The probe thread writes to it only if the lock is free.
    trace: Mutex<ProbeHistory>,
    /// The number of probes that were dropped from the trace because a reader held its lock too
    /// long.
    pub(crate) untraced: AtomicU64,
}

/// The liveness and load indicators that a probe thread publishes.
#[derive(Debug, Default)]
pub(crate) struct ThreadHealth {
    /// The monotonic time at which the thread's last loop iteration began, in microseconds.
    pub(crate) heartbeat_us: AtomicU64,
    /// The longest delay of a loop iteration since a reader last reset this value, in microseconds.
    pub(crate) late_us: AtomicU64,
    /// The total time by which overload has delayed the schedule, in microseconds. See
    /// [`Engine::schedule_delay`](watchfire_probe_core::Engine::schedule_delay).
    pub(crate) schedule_delay_us: AtomicU64,
    /// Whether the thread is unhealthy because most of its probes ended in local errors. The flag
    /// is cleared when the thread recovers or its retry delay expires.
    pub(crate) is_failing: AtomicBool,
    /// Whether the thread has exited, either normally or because of an error.
    pub(crate) ended: AtomicBool,
    /// The kernel's ID of the thread.
    pub(crate) thread_id: AtomicI32,
}

impl ThreadHealth {
    /// Returns the time at which the thread's last loop iteration began.
    pub(crate) fn last_heartbeat(&self) -> Time {
        Time(self.heartbeat_us.load(Ordering::Relaxed))
    }
}

/// The cumulative statistics of a probe thread, as it last published them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ThreadStats {
    pub(crate) stats: Stats,
    /// The time of the last poll for I/O events that the statistics include.
    pub(crate) at: Time,
    pub(crate) cancelled_probes: u64,
    pub(crate) faults: Vec<HostFault>,
    /// The CPU time that the thread has used, in microseconds.
    pub(crate) cpu_us: u64,
    /// The number of the last publication request that the thread has served.
    pub(crate) ticket: u64,
}

impl Mailbox {
    /// Creates the mailbox for one probe thread. The trace capacity is divided among `threads`
    /// threads.
    pub(crate) fn new(threads: usize) -> std::io::Result<Self> {
        let share = TRACED_CHECKS / u32::try_from(threads.max(1)).unwrap_or(u32::MAX);
        Ok(Self {
            commands: ArrayQueue::new(COMMAND_QUEUE_CAPACITY),
            reports: ArrayQueue::new(REPORT_QUEUE_CAPACITY),
            wake: WakeFd::new()?,
            use_fast_interval: AtomicBool::new(true),
            clock_ahead_s: AtomicI64::new(0),
            quit: AtomicBool::new(false),
            publish: AtomicU64::new(0),
            health: CachePadded::default(),
            published: Mutex::default(),
            trace: Mutex::new(ProbeHistory::new(share)),
            untraced: AtomicU64::new(0),
        })
    }

    /// Signals the probe thread to shut down, and wakes it.
    pub(crate) fn request_shutdown(&self) {
        self.quit.store(true, Ordering::Release);
        self.wake.signal();
    }

    /// Locks the statistics that the thread has published. A poisoned lock is ignored, because a
    /// partial update of the counters breaks no invariant.
    pub(crate) fn lock_stats(&self) -> MutexGuard<'_, ThreadStats> {
        self.published
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the history of recent probes. A poisoned lock is ignored, because a partial update of
    /// the history breaks no invariant.
    pub(crate) fn lock_trace(&self) -> MutexGuard<'_, ProbeHistory> {
        self.trace.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the history of recent probes without blocking. Returns `None` if a reader holds the
    /// lock.
    pub(crate) fn try_lock_trace(&self) -> Option<MutexGuard<'_, ProbeHistory>> {
        match self.trace.try_lock() {
            Ok(trace) => Some(trace),
            Err(TryLockError::Poisoned(trace)) => Some(trace.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }
}

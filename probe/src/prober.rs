//! The handle to the probe threads, which accepts checks and returns reports.
//!
//! Sending commands and polling reports never block. If a command queue is full, the commands stay
//! in the handle, merged by check, until the next flush. If a report queue is full, the reports
//! stay in their thread, merged by check, until the queue has been polled.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use watchfire_probe_core::demand::ThrottledDestinations;
use watchfire_probe_core::engine::{Pacing, Report, Start};
use watchfire_probe_core::stream::tls::TlsContext;
use watchfire_probe_core::tape::Recorder;
use watchfire_probe_core::{CheckSpec, Outcome, Phases, Tenant};
use watchfire_wire::{CheckId, ProbeTag, Unmeasured};

use crate::error::StartError;
use crate::limits::{COMMAND_QUEUE_CAPACITY, PROBE_REQUESTS_WAITING};
use crate::mailbox::{Mailbox, ThreadCommand};
use crate::options::{Backend, Options};
use crate::rate_limiters::RateLimiters;
use crate::start;
use crate::statistics::Statistics;
use crate::tls_roots::TrustedRoots;
use crate::worker::Waker;

/// A handle that owns the probe threads, sends checks to them and receives their reports.
///
/// Dropping the handle stops the threads. Probes in flight are reset and produce no result.
pub struct Prober {
    threads: Vec<ThreadHandle>,
    statistics: Statistics,
    rate_limiters: RateLimiters,
    backend: Backend,
    /// The number of concurrency slots that each thread really has.
    pub(crate) slots: u32,
    /// The replies to one-off probe requests that were rejected because too many were waiting.
    refused: VecDeque<Report>,
    waker: Waker,
    /// The index of the thread whose reports are polled first.
    next_poll_index: usize,
}

impl std::fmt::Debug for Prober {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prober")
            .field("lanes", &self.threads)
            .field("backend", &self.backend)
            .finish_non_exhaustive()
    }
}

/// The handle of one probe thread, with the commands that have not been sent to it yet.
#[derive(Debug)]
struct ThreadHandle {
    mailbox: Arc<Mailbox>,
    thread: Option<JoinHandle<()>>,
    pending: HashMap<CheckId, PendingCommands>,
    /// The keys of `pending`, in insertion order.
    order: VecDeque<CheckId>,
    probe_requests: VecDeque<ThreadCommand>,
    /// A new TLS context that has not been sent to the thread yet.
    trust: Option<Arc<TlsContext>>,
}

/// The unsent commands for one check. A later command replaces an earlier one of the same kind.
#[derive(Debug, Default)]
struct PendingCommands {
    /// Whether to stop the check. The stop command is sent before any start command.
    stop: bool,
    start: Option<ThreadCommand>,
    retarget: Option<ThreadCommand>,
    reports_next_outcome: bool,
    expedite: bool,
}

impl Prober {
    /// Starts the probe threads. `waker` is called whenever there is a report to
    /// [`poll_report`](Self::poll_report), usually on a probe thread, and must not block.
    ///
    /// # Errors
    ///
    /// Fails if the options are invalid or the host cannot support them. No thread is left running.
    pub fn start(options: Options, waker: Waker) -> Result<Self, StartError> {
        let roots = TrustedRoots::read(&options)?;
        Self::start_with_roots(options, waker, Pacing::Scheduled, &roots)
    }

    /// Checks that the backend that `options` requires is available on this host, without starting
    /// the probe threads.
    ///
    /// # Errors
    ///
    /// Returns the reason why the backend is unavailable.
    pub fn try_backend(options: &Options) -> Result<(), StartError> {
        start::select_backend(options).map(drop)
    }

    pub(crate) fn start_with_roots(
        options: Options,
        waker: Waker,
        pacing: Pacing,
        roots: &TrustedRoots,
    ) -> Result<Self, StartError> {
        options.validate()?;
        let rate_limiters = RateLimiters::new(&options);
        let started = start::start_threads(&options, &waker, pacing, roots)?;
        let threads = started.threads;
        let statistics = Statistics {
            mailboxes: threads.iter().map(|(it, _)| Arc::clone(it)).collect(),
            backend_fallback: started.fallback,
            feature_fallbacks: started.feature_fallbacks,
        };
        let threads = threads
            .into_iter()
            .map(|(mailbox, thread)| ThreadHandle {
                mailbox,
                thread: Some(thread),
                pending: HashMap::new(),
                order: VecDeque::new(),
                probe_requests: VecDeque::new(),
                trust: None,
            })
            .collect();
        Ok(Self {
            threads,
            statistics,
            rate_limiters,
            backend: started.backend,
            slots: started.slots,
            refused: VecDeque::new(),
            waker,
            next_poll_index: 0,
        })
    }

    /// Starts probing the check `spec` for `tenant`, which shares concurrency slots and rate limits
    /// with the other tenants. Takes effect with the next [`flush`](Self::flush).
    ///
    /// A check that is already running continues unchanged and ignores the inherited state in
    /// `start`.
    pub fn start_check(&mut self, tenant: Tenant, spec: Arc<CheckSpec>, start: Start) {
        let id = spec.id();
        let caps = self.rate_limiters.caps_for(spec.target.ip(), tenant);
        self.thread_for_check(id).pending_commands(id).start = Some(ThreadCommand::Start {
            id,
            spec,
            start,
            caps,
        });
    }

    /// Moves a running check of `tenant` to the address in `spec`, which is another address of the
    /// same host name. See [`Engine::retarget`]. Takes effect with the next flush.
    ///
    /// [`Engine::retarget`]: watchfire_probe_core::Engine::retarget
    pub fn retarget(&mut self, tenant: Tenant, spec: Arc<CheckSpec>) {
        let id = spec.id();
        let caps = self.rate_limiters.caps_for(spec.target.ip(), tenant);
        self.thread_for_check(id).pending_commands(id).retarget =
            Some(ThreadCommand::Retarget { id, spec, caps });
    }

    /// Stops probing the check `id`. Takes effect with the next flush. A report that is already
    /// queued is still delivered.
    pub fn stop_check(&mut self, id: CheckId) {
        *self.thread_for_check(id).pending_commands(id) = PendingCommands {
            stop: true,
            ..PendingCommands::default()
        };
    }

    /// Requests a report of the next measured outcome of the check `id`, even if its verdict does
    /// not change. Takes effect with the next flush.
    pub fn report_next_outcome(&mut self, id: CheckId) {
        self.thread_for_check(id)
            .pending_commands(id)
            .reports_next_outcome = true;
    }

    /// Brings the next probe of a check forward: see [`Engine::expedite`]. Takes effect with the
    /// next flush.
    ///
    /// [`Engine::expedite`]: watchfire_probe_core::Engine::expedite
    pub fn expedite(&mut self, id: CheckId) {
        self.thread_for_check(id).pending_commands(id).expedite = true;
    }

    /// Applies the minimum probe intervals in `throttled_destinations`, which slow down the checks
    /// of destinations where the POP's total demand exceeds a rate limit. Running checks are also
    /// affected.
    pub fn set_destination_demand(&mut self, throttled_destinations: Arc<ThrottledDestinations>) {
        self.rate_limiters.set_min_intervals(throttled_destinations);
    }

    /// Sets whether a check uses its `fast_interval` while its verdict is Unknown or its last
    /// outcome contradicts the verdict. The default is `true`. Each thread applies the setting in
    /// its next loop iteration.
    pub(crate) fn set_fast_interval_enabled(&mut self, use_fast_interval: bool) {
        for handle in &self.threads {
            handle
                .mailbox
                .use_fast_interval
                .store(use_fast_interval, Ordering::Relaxed);
        }
    }

    /// Sets the number of seconds by which this host's wall clock is ahead of the true time.
    /// `ahead_s` is negative if the clock is behind. Certificates are validated against the
    /// corrected time. Each thread applies the offset within two seconds.
    pub fn set_clock_offset(&self, ahead_s: i64) {
        for handle in &self.threads {
            handle
                .mailbox
                .clock_ahead_s
                .store(ahead_s, Ordering::Relaxed);
        }
    }

    /// Probes `spec` once, immediately and independently of any schedule. The result is a
    /// [`ReportKind::Opinion`](crate::ReportKind::Opinion) that carries `tag`. Takes effect with the
    /// next [`flush`](Self::flush).
    pub fn probe_once(&mut self, tenant: Tenant, spec: Arc<CheckSpec>, tag: ProbeTag) {
        let id = spec.id();
        let caps = self.rate_limiters.caps_for(spec.target.ip(), tenant);
        let handle = self.thread_for_check(id);
        if handle.probe_requests.len() < PROBE_REQUESTS_WAITING {
            handle.probe_requests.push_back(ThreadCommand::ProbeOnce {
                id,
                spec,
                tag,
                caps,
            });
            return;
        }
        if self.refused.len() >= PROBE_REQUESTS_WAITING {
            // Drop the request, because a missing reply is equivalent to a reply without a vote.
            return;
        }
        let full = Outcome::NotMeasured(Unmeasured::InFlightFull);
        let report = Report::second_opinion(id, tag, full, Phases::default());
        self.refused.push_back(report);
        (self.waker)();
    }

    /// Records all data that probes send and receive in `recorder`. Call this only on a prober that
    /// was just started for a single probe.
    pub(crate) fn start_recording(&self, recorder: &Arc<Recorder>) {
        for handle in &self.threads {
            handle.send_command(ThreadCommand::Record(Arc::clone(recorder)));
        }
    }

    /// Makes new TLS sessions use the CA certificates in `trust`. Takes effect with the next flush.
    /// Existing keep-alive connections are not affected.
    pub fn set_trusted_roots(&mut self, trust: &TrustedRoots) {
        for handle in &mut self.threads {
            handle.trust = Some(Arc::clone(&trust.context));
        }
    }

    /// Sends the pending commands to the probe threads and wakes them. Returns `false` if a queue
    /// was full and commands remain. The caller must then flush again when it is woken, or after a
    /// few milliseconds at the latest.
    pub fn flush(&mut self) -> bool {
        let mut all = true;
        for handle in &mut self.threads {
            all &= handle.flush();
        }
        all
    }

    /// Returns the next report from any probe thread, or `None` if none is waiting.
    pub fn poll_report(&mut self) -> Option<Report> {
        if let Some(report) = self.refused.pop_front() {
            return Some(report);
        }
        for step in 0..self.threads.len() {
            let index = (self.next_poll_index + step) % self.threads.len();
            if let Some(report) = self.threads[index].mailbox.reports.pop() {
                self.next_poll_index = index;
                return Some(report);
            }
        }
        self.next_poll_index = (self.next_poll_index + 1) % self.threads.len();
        None
    }

    /// Returns `true` if commands or reports are queuing up between this handle and a thread.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.threads.iter().any(|handle| {
            let reports = &handle.mailbox.reports;
            handle.order.len() > COMMAND_QUEUE_CAPACITY || 2 * reports.len() > reports.capacity()
        })
    }

    /// Returns the statistics and health of the probe threads, which any thread can read.
    #[must_use]
    pub const fn statistics(&self) -> &Statistics {
        &self.statistics
    }

    /// Returns the I/O driver in use, which is never [`Backend::Auto`].
    #[must_use]
    pub const fn backend(&self) -> Backend {
        self.backend
    }

    /// Returns a log message that explains why io_uring is not used, if the options allowed it and
    /// it was unavailable.
    #[must_use]
    pub fn fallback(&self) -> Option<&str> {
        self.statistics.backend_fallback()
    }

    /// Returns the thread that runs the check `id`. A check always maps to the same thread.
    fn thread_for_check(&mut self, id: CheckId) -> &mut ThreadHandle {
        let count = self.threads.len() as u128;
        // The upper bits of the ID select the thread, and the lower bits select the check's phase.
        let index = (u128::from(id.prefix()) * count) >> 64;
        &mut self.threads[index as usize]
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        for handle in &self.threads {
            handle.mailbox.request_shutdown();
        }
        for handle in &mut self.threads {
            if let Some(thread) = handle.thread.take() {
                // If the thread panicked, the panic hook has already printed the message.
                let _ = thread.join();
            }
        }
    }
}

impl ThreadHandle {
    fn pending_commands(&mut self, id: CheckId) -> &mut PendingCommands {
        self.pending.entry(id).or_insert_with(|| {
            self.order.push_back(id);
            PendingCommands::default()
        })
    }

    fn has_unsent_commands(&self) -> bool {
        !self.order.is_empty() || !self.probe_requests.is_empty() || self.trust.is_some()
    }

    fn flush(&mut self) -> bool {
        let mut any = false;
        // All commands for one check are sent together, so there must be room for all of them.
        while self.has_unsent_commands()
            && self.mailbox.commands.capacity() - self.mailbox.commands.len() >= COMMANDS_PER_CHECK
        {
            any = true;
            let trust = self.trust.take().map(ThreadCommand::Trust);
            if let Some(command) = trust.or_else(|| self.probe_requests.pop_front()) {
                self.send_command(command);
            } else if let Some(id) = self.order.pop_front()
                && let Some(pending) = self.pending.remove(&id)
            {
                let commands: [_; COMMANDS_PER_CHECK] = [
                    pending.stop.then_some(ThreadCommand::Stop(id)),
                    pending.start,
                    pending.retarget,
                    (pending.reports_next_outcome).then_some(ThreadCommand::ReportNextOutcome(id)),
                    pending.expedite.then_some(ThreadCommand::Expedite(id)),
                ];
                for command in commands.into_iter().flatten() {
                    self.send_command(command);
                }
            }
        }
        if any {
            self.mailbox.wake.signal();
        }
        !self.has_unsent_commands()
    }

    fn send_command(&self, command: ThreadCommand) {
        let sent = self.mailbox.commands.push(command);
        // This handle is the queue's only producer, and it has checked that there is room.
        debug_assert!(sent.is_ok(), "the command queue has room");
    }
}

/// The maximum number of commands that can be pending for one check.
const COMMANDS_PER_CHECK: usize = 5;

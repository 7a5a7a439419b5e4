//! The event loop of a probe thread, which runs a driver and an engine until it is shut down.

use core::mem::ManuallyDrop;
use core::time::Duration;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use watchfire_probe_core::engine::{Engine, EngineConfig, Report, ReportKind, SocketAction};
use watchfire_probe_core::limits::TRACE_WAITING;
use watchfire_probe_core::stream::tls::TlsContext;
use watchfire_probe_core::thread_health::ThreadHealthTracker;
use watchfire_probe_core::trace::EndedProbe;
use watchfire_wire::{Time, Unmeasured};

use crate::clock;
use crate::conntrack::ConntrackMonitor;
use crate::driver::Driver;
use crate::faults::{FaultMonitor, HostFault};
use crate::limits::{
    COMMANDS_PER_ITERATION, PUBLISH_EVERY, REPORT_RETRY, SHUTDOWN_TIMEOUT, WAIT_MAX,
};
use crate::mailbox::{Mailbox, ThreadCommand};
use crate::options::Options;

/// A callback that a probe thread calls after it has queued reports in its mailbox.
pub(crate) type Waker = Arc<dyn Fn() + Send + Sync>;

/// The state of one probe thread's event loop.
pub(crate) struct Worker<'a, D> {
    driver: D,
    /// The probe engine. It is freed only after an orderly shutdown, because an unwinding panic
    /// must not free request buffers that the kernel may still read.
    engine: ManuallyDrop<Engine>,
    mailbox: &'a Mailbox,
    waker: Waker,
    actions: Vec<SocketAction>,
    /// The reports that did not fit into the mailbox, and the reports that the worker created
    /// itself. They are sent before any new report from the engine.
    held: VecDeque<Report>,
    /// The sequence number of the last statistics request that this thread has served.
    served: u64,
    /// The time at which the statistics are next published.
    publish_at: Time,
    health_tracker: ThreadHealthTracker,
    /// Finished probes that have not been written to the trace yet.
    finished_probes: Vec<EndedProbe>,
    /// The TLS context, which needs regular updates of the wall-clock time to validate
    /// certificates.
    tls: Option<Arc<TlsContext>>,
    faults: Arc<FaultMonitor>,
    conntrack: ConntrackMonitor,
    /// Whether the conntrack table has been full since the statistics were last published.
    was_conntrack_full: bool,
}

impl<'a, D: Driver> Worker<'a, D> {
    pub(crate) fn new(
        driver: D,
        config: EngineConfig,
        options: &Options,
        mailbox: &'a Mailbox,
        waker: Waker,
    ) -> Self {
        let now = clock::now();
        let tls = config.tls.clone();
        let mut engine = Engine::new(config, now);
        engine.enable_history();
        let faults = Arc::new(FaultMonitor::new(options, now));
        engine.set_fault_detector(faults.clone());
        Self {
            driver,
            engine: ManuallyDrop::new(engine),
            mailbox,
            waker,
            actions: Vec::new(),
            held: VecDeque::new(),
            served: 0,
            publish_at: now + PUBLISH_EVERY,
            health_tracker: ThreadHealthTracker::new(now),
            finished_probes: Vec::new(),
            tls,
            faults,
            conntrack: ConntrackMonitor::default(),
            was_conntrack_full: false,
        }
    }

    /// Runs the event loop until the thread is asked to shut down.
    ///
    /// # Errors
    ///
    /// Fails if the driver is permanently broken.
    pub(crate) fn run(mut self) -> io::Result<()> {
        let ended = self.run_event_loop();
        // If the driver failed or the shutdown timed out, the kernel may still read the engine's
        // request buffers. The engine is then leaked for the rest of the process. A panic skips
        // this code, so it leaks the engine too.
        if ended.is_ok() && self.engine.slots_in_use() == 0 {
            drop(ManuallyDrop::into_inner(self.engine));
        }
        ended
    }

    fn run_event_loop(&mut self) -> io::Result<()> {
        let mut polled_at = clock::now();
        while !self.mailbox.quit.load(Ordering::Acquire) {
            self.process_commands(polled_at);
            polled_at = self.run_iteration(polled_at)?;
        }
        self.shut_down(polled_at)
    }

    /// Runs one iteration of the event loop. `polled_at` is the time of the previous poll for I/O
    /// events, and the return value is the time of this iteration's poll.
    fn run_iteration(&mut self, polled_at: Time) -> io::Result<Time> {
        if let Some(until) = self.conntrack.poll(polled_at) {
            self.engine.set_local_loss(until);
            self.was_conntrack_full = true;
        }
        self.engine.advance_from(polled_at, clock::now());
        let delay_us = u64::try_from(self.engine.schedule_delay().as_micros()).unwrap_or(u64::MAX);
        let health = &self.mailbox.health;
        health.schedule_delay_us.store(delay_us, Ordering::Relaxed);
        self.engine.take_actions(&mut self.actions);
        self.driver.perform_actions(&self.engine, &self.actions);
        let all_reported = self.send_reports();
        self.publish_stats_if_due(polled_at);
        let ready = clock::now();
        let timeout = self.wait_timeout(ready, all_reported);
        self.driver.wait_for_events(timeout)?;
        let now = clock::now();
        // The delay is the time spent working since the last poll, plus any oversleep.
        let overslept = now.saturating_duration_since(ready).saturating_sub(timeout);
        let late = ready.saturating_duration_since(polled_at) + overslept;
        let late_us = u64::try_from(late.as_micros()).unwrap_or(u64::MAX);
        health.late_us.fetch_max(late_us, Ordering::Relaxed);
        self.engine.begin_turn(late_us);
        self.driver.dispatch_events(&mut self.engine, now)?;
        health.heartbeat_us.store(now.0, Ordering::Relaxed);
        Ok(now)
    }

    /// Returns how long the thread may wait for I/O before it has other work to do.
    fn wait_timeout(&self, now: Time, all_reported: bool) -> Duration {
        if !self.mailbox.commands.is_empty() {
            return Duration::ZERO;
        }
        let limit = if all_reported { WAIT_MAX } else { REPORT_RETRY };
        let next = self.engine.next_timeout();
        next.map_or(limit, |next| next.saturating_duration_since(now).min(limit))
    }

    fn process_commands(&mut self, now: Time) {
        let use_fast_interval = self.mailbox.use_fast_interval.load(Ordering::Relaxed);
        self.engine.set_fast_interval_enabled(use_fast_interval);
        for _ in 0..COMMANDS_PER_ITERATION {
            let Some(command) = self.mailbox.commands.pop() else {
                return;
            };
            match command {
                ThreadCommand::Start {
                    id,
                    spec,
                    start,
                    caps,
                } => {
                    let taken = self.engine.start(id, &spec, start, caps, now);
                    if taken.is_err() {
                        // The check's owner then releases it as a check that cannot be measured.
                        self.held.push_back(Report {
                            check: id,
                            generation: start.generation,
                            degraded: false,
                            kind: ReportKind::Unmeasured {
                                reason: Unmeasured::InFlightFull,
                                in_a_row: u32::MAX,
                            },
                        });
                    }
                }
                ThreadCommand::Trust(tls) => {
                    self.tls = Some(Arc::clone(&tls));
                    self.engine.set_tls_context(tls);
                }
                ThreadCommand::Record(recorder) => self.engine.set_recorder(recorder),
                ThreadCommand::Retarget { id, spec, caps } => self.engine.retarget(id, &spec, caps),
                ThreadCommand::Stop(id) => {
                    // The stop would discard the report of a probe that has just ended.
                    self.send_reports();
                    self.engine.stop(id);
                }
                ThreadCommand::ReportNextOutcome(id) => self.engine.report_next_outcome(id),
                ThreadCommand::Expedite(id) => self.engine.expedite(id, now),
                ThreadCommand::ProbeOnce {
                    id,
                    spec,
                    tag,
                    caps,
                } => self.engine.probe_once(id, &spec, tag, caps, now),
            }
        }
    }

    /// Moves reports into the mailbox until it is full. Returns `true` if no report is left over.
    fn send_reports(&mut self) -> bool {
        // The receiver of a report may look its probe up at once.
        self.record_finished_probes();
        let mut any = false;
        let all = loop {
            let next = self.held.pop_front();
            let Some(next) = next.or_else(|| self.engine.poll_report()) else {
                break true;
            };
            if let Err(rejected) = self.mailbox.reports.push(next) {
                self.held.push_front(rejected);
                break false;
            }
            any = true;
        };
        if any || !all {
            (self.waker)();
        }
        all
    }

    /// Writes the finished probes to the trace. If a reader holds the lock, buffers them instead of
    /// blocking.
    fn record_finished_probes(&mut self) {
        self.engine.take_finished_probes(&mut self.finished_probes);
        if self.finished_probes.is_empty() {
            return;
        }
        if let Some(mut trace) = self.mailbox.try_lock_trace() {
            trace.record_all(&mut self.finished_probes);
        } else if self.finished_probes.len() > TRACE_WAITING {
            let over = (self.finished_probes.len() - TRACE_WAITING) as u64;
            self.mailbox.untraced.fetch_add(over, Ordering::Relaxed);
            self.finished_probes.truncate(TRACE_WAITING);
        }
    }

    fn publish_stats_if_due(&mut self, now: Time) {
        let ticket = self.mailbox.publish.load(Ordering::Acquire);
        if now >= self.publish_at || ticket != self.served {
            self.publish_at = now + PUBLISH_EVERY;
            self.publish_stats(ticket, now);
            if let Some(tls) = &self.tls {
                let ahead_s = self.mailbox.clock_ahead_s.load(Ordering::Relaxed);
                let wall_s = clock::wall_clock_us() / 1_000_000;
                tls.set_wall_s(wall_s.saturating_add_signed(ahead_s.saturating_neg()));
            }
        }
    }

    fn publish_stats(&mut self, ticket: u64, now: Time) {
        self.served = ticket;
        let (local_failures, outcomes) = self.engine.take_local_error_counts();
        let mut faults = self.faults.poll_active_faults(now);
        if core::mem::take(&mut self.was_conntrack_full) {
            faults.push(HostFault::ConntrackTableFull);
        }
        let stats = self.engine.stats();
        let is_failing = self.health_tracker.observe(now, local_failures, outcomes);
        self.mailbox
            .health
            .is_failing
            .store(is_failing, Ordering::Relaxed);
        let mut published = self.mailbox.lock_stats();
        stats.move_into(&mut published.stats);
        published.cancelled_probes = self.engine.cancelled_probes();
        published.cpu_us = clock::thread_cpu_us();
        published.at = now;
        published.faults = faults;
        published.ticket = ticket;
    }

    /// Resets all connections, waits up to [`SHUTDOWN_TIMEOUT`] for them to close, and publishes the
    /// final statistics.
    fn shut_down(&mut self, mut polled_at: Time) -> io::Result<()> {
        let until = polled_at + SHUTDOWN_TIMEOUT;
        self.engine.stop_all();
        while self.engine.slots_in_use() > 0 && polled_at < until {
            polled_at = self.run_iteration(polled_at)?;
        }
        let ticket = self.mailbox.publish.load(Ordering::Acquire);
        self.publish_stats(ticket, polled_at);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use watchfire_probe_core::engine::Pacing;
    use watchfire_probe_core::schedule::Schedule;

    use super::*;

    /// A driver that panics, fails or requests a shutdown in its first wait.
    struct ExitingDriver<'a>(&'a Mailbox, ExitMode);

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum ExitMode {
        Panics,
        Fails,
        ShutsDown,
    }

    impl Driver for ExitingDriver<'_> {
        fn perform_actions(&mut self, _: &Engine, _: &[SocketAction]) {}

        fn wait_for_events(&mut self, _: Duration) -> io::Result<()> {
            match self.1 {
                ExitMode::Panics => panic!("deliberate panic in the test driver"),
                ExitMode::Fails => Err(io::ErrorKind::BrokenPipe.into()),
                ExitMode::ShutsDown => {
                    self.0.quit.store(true, Ordering::Release);
                    Ok(())
                }
            }
        }

        fn dispatch_events(&mut self, _: &mut Engine, _: Time) -> io::Result<bool> {
            Ok(false)
        }
    }

    #[test]
    fn the_engine_is_freed_only_after_an_orderly_shutdown() {
        for exit_mode in [ExitMode::Panics, ExitMode::Fails, ExitMode::ShutsDown] {
            let tls = Arc::new(TlsContext::new([].into(), 1_700_000_000));
            let mailbox = Mailbox::new(1).unwrap();
            let config = EngineConfig {
                slots: 4,
                pacing: Pacing::Scheduled,
                user_agent: "test".to_owned(),
                schedule: Schedule::new(clock::now(), clock::wall_clock_us()),
                tls: Some(Arc::clone(&tls)),
                seed: [0; 32],
            };
            let driver = ExitingDriver(&mailbox, exit_mode);
            let worker = Worker::new(
                driver,
                config,
                &Options::default(),
                &mailbox,
                Arc::new(|| {}),
            );
            // The worker's reference to `tls` is always dropped, so the reference count shows
            // whether the engine was freed.
            let ended = catch_unwind(AssertUnwindSafe(|| worker.run().is_ok()));
            assert_eq!(
                ended.ok(),
                match exit_mode {
                    ExitMode::Panics => None,
                    ExitMode::Fails => Some(false),
                    ExitMode::ShutsDown => Some(true),
                }
            );
            let freed = Arc::strong_count(&tls) == 1;
            assert_eq!(freed, exit_mode == ExitMode::ShutsDown, "{exit_mode:?}");
        }
    }
}

//! Runs the gossip loop. Each iteration waits for an event, passes the inputs to the core and
//! executes its outputs.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::time::Duration;

use mio::{Events, Interest, Poll, Registry, Token};
use watchfire_core::io::{BulkEvent, ConnId, Input};
use watchfire_core::limits::LATE;
use watchfire_host::limits::{
    DATAGRAMS_PER_TURN, ITEMS_PER_TIME_CHECK, REPORTS_PER_TURN, TABLE_HEARTBEAT,
    TABLE_HEARTBEAT_LATEST, TICK_WHILE_UNREAD, TIME_PER_TURN,
};
use watchfire_wire::Time;
use watchfire_wire::frame::FrameBuf;
use watchfire_wire::limits::DATAGRAM_READ_BYTES;

use super::bulk::StreamEvent;
use super::command::CommandReceiver;
use super::conditions::count_rejections;
use super::datagrams::Received;
use super::driver::{ExitReason, GossipDriver, LoopResult};
use super::executor::Executor;
use super::history_requests;
use crate::clock;
use crate::limits::BULK_FRAME_BYTES;
use crate::member_exchange::Hello;

pub(super) const WAKER: Token = Token(0);
const UDP: Token = Token(1);
const LISTENER: Token = Token(2);

/// The maximum number of events per poll. Further events are returned by the next poll.
const EVENTS: usize = 256;

/// The delay before retrying commands that did not fit into a probe thread's queue.
const FLUSH_RETRY_DELAY: Duration = Duration::from_millis(1);

/// Runs the gossip loop until the agent has left the POP, a name conflict is found or an error
/// occurs.
pub(super) fn run_event_loop(
    mut poll: Poll,
    mut driver: GossipDriver,
    commands: CommandReceiver,
) -> Result<Infallible, ExitReason> {
    let fail = |what: &str, error: io::Error| ExitReason::Failed(format!("{what}: {error}"));
    let registry = poll
        .registry()
        .try_clone()
        .map_err(|error| fail("failed to start the gossip thread", error))?;
    registry
        .register(&mut driver.udp.socket, UDP, Interest::READABLE)
        .and_then(|()| registry.register(&mut driver.listener, LISTENER, Interest::READABLE))
        .map_err(|error| fail("failed to register the gossip sockets with epoll", error))?;
    let mut events = Events::with_capacity(EVENTS);
    let mut state = LoopState {
        commands,
        buffer: FrameBuf::zeroed(DATAGRAM_READ_BYTES.max(BULK_FRAME_BYTES)),
        arrivals: VecDeque::new(),
        executor: Executor::default(),
        registry,
        driver,
        udp_unread: true,
        reports_unread: true,
        commands_unread: true,
        unflushed: false,
        last_heartbeat: Time::ZERO,
        ticked: Time::ZERO,
    };
    loop {
        let now = clock::now();
        let sleep = state.poll_timeout(now);
        let due = now + sleep;
        match poll.poll(&mut events, Some(sleep)) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(fail("the gossip thread failed to poll for events", error)),
        }
        for event in &events {
            match event.token() {
                WAKER => (state.reports_unread, state.commands_unread) = (true, true),
                UDP => state.udp_unread = true,
                LISTENER => state.driver.accept_bulk_streams(&state.registry),
                token => state.driver.streams.mark_ready(token),
            }
        }
        // `late` is the wake-up delay, caused by CPU starvation or a long previous iteration.
        let began = clock::now();
        let late = began
            .saturating_duration_since(due)
            .max(began.saturating_duration_since(now).saturating_sub(sleep));
        if late >= LATE {
            state.driver.host.handle(began, Input::Late(late));
        }
        state.run_iteration()?;
        let took = clock::now().saturating_duration_since(began);
        state.driver.observer.record_iteration_time(took);
        if took >= LATE {
            state.driver.host.handle(clock::now(), Input::Late(took));
        }
    }
}

/// The state that the gossip loop carries from one iteration to the next.
struct LoopState {
    commands: CommandReceiver,
    buffer: FrameBuf,
    /// The events that were read from bulk streams but have not been passed to the core yet.
    arrivals: VecDeque<StreamEvent>,
    executor: Executor,
    registry: Registry,
    driver: GossipDriver,
    /// Whether the UDP socket may have unread datagrams. Readiness is edge-triggered, so this flag
    /// stays set until the socket is drained. `reports_unread` and `commands_unread` work the same
    /// way.
    udp_unread: bool,
    reports_unread: bool,
    commands_unread: bool,
    /// Whether commands are pending because a probe thread's queue was full.
    unflushed: bool,
    last_heartbeat: Time,
    /// The time at which the timers of the sans-IO `Host` last ran.
    ticked: Time,
}

impl LoopState {
    fn poll_timeout(&self, now: Time) -> Duration {
        let unread = self.udp_unread
            || self.reports_unread
            || self.commands_unread
            || self.driver.streams.has_pending_accepts;
        if unread {
            return Duration::ZERO;
        }
        let sleep = self
            .driver
            .host
            .next_timeout()
            .min(self.last_heartbeat + TABLE_HEARTBEAT_LATEST)
            .min(self.next_bulk_work_at())
            .saturating_duration_since(now);
        if self.unflushed {
            return sleep.min(FLUSH_RETRY_DELAY);
        }
        sleep
    }

    /// Returns the earliest time at which the bulk streams have work and the CPU budget allows it.
    fn next_bulk_work_at(&self) -> Time {
        let due = if self.arrivals.is_empty() && !self.driver.streams.has_unserviced_streams() {
            self.driver.streams.next_deadline()
        } else {
            Time::ZERO
        };
        due.max(self.driver.cpu.next_bulk_time())
    }

    /// Runs one iteration of the gossip loop.
    ///
    /// Datagrams and timers come first, because failure detection depends on them. Probe reports,
    /// bulk transfers and commands follow. A source that signalled no readiness is skipped, because
    /// polling it with cold CPU caches is expensive.
    fn run_iteration(&mut self) -> LoopResult {
        self.read_datagrams()?;
        self.fire_due_timers()?;
        self.read_probe_reports()?;
        self.read_streams()?;
        self.read_commands()?;
        let now = clock::now();
        let driver = &mut self.driver;
        if driver.recorder.flush_deadline() <= now {
            driver.recorder.flush();
        }
        if now.saturating_duration_since(self.last_heartbeat) >= TABLE_HEARTBEAT {
            self.last_heartbeat = now;
            driver.host.write_heartbeat(clock::now_ns());
            driver.cpu.charge_cpu_time(now, clock::thread_cpu_time());
            if driver.streams.needs_accept_retry {
                driver.accept_bulk_streams(&self.registry);
            }
            self.executor.periodic.run_due_tasks(now, driver)?;
            self.executor.spans.poll(now, driver);
            self.handle_outputs()?;
        }
        self.driver.send_name_demand(now);
        self.unflushed = !self.driver.prober.flush();
        Ok(())
    }

    fn handle_outputs(&mut self) -> LoopResult {
        self.executor
            .handle_outputs(&mut self.driver, &self.registry)
    }

    fn fire_due_timers(&mut self) -> LoopResult {
        let now = clock::now();
        if self.udp_unread && now.saturating_duration_since(self.ticked) < TICK_WHILE_UNREAD {
            return Ok(());
        }
        if self.driver.host.next_timeout() <= now {
            self.ticked = now;
            self.driver.host.handle(now, Input::Tick);
            self.handle_outputs()?;
        }
        Ok(())
    }

    fn read_datagrams(&mut self) -> LoopResult {
        if !self.udp_unread {
            return Ok(());
        }
        let began = clock::now();
        for count in 0..DATAGRAMS_PER_TURN {
            if is_turn_over(began, count) {
                return Ok(());
            }
            let buffer = &mut self.buffer.as_mut_slice()[..DATAGRAM_READ_BYTES];
            match self.driver.udp.receive(buffer) {
                Ok(Some(Received { bytes, from, age })) => {
                    let bytes = &mut buffer[..bytes];
                    let (host, rejected) =
                        (&mut self.driver.host, &mut self.driver.rejected_senders);
                    let before = count_rejections(host.node());
                    host.handle(clock::now(), Input::Datagram { from, bytes, age });
                    rejected.record_if_rejected(from, before, host.node());
                    self.handle_outputs()?;
                }
                Ok(None) => {
                    self.udp_unread = false;
                    return Ok(());
                }
                // This is an ICMP error for an earlier datagram. The core detects unreachable peers
                // by itself.
                Err(_) => {}
            }
        }
        Ok(())
    }

    fn read_streams(&mut self) -> LoopResult {
        if self.driver.streams.has_pending_accepts {
            self.driver.accept_bulk_streams(&self.registry);
        }
        if self.arrivals.is_empty() && self.driver.streams.is_empty() {
            return Ok(());
        }
        let began = clock::now();
        if began < self.next_bulk_work_at() {
            return Ok(());
        }
        self.driver.cpu.record_bulk_service(began);
        // New data stays in the kernel until the backlog is processed, which applies backpressure.
        if self.arrivals.is_empty() {
            let (streams, mut read) = (&mut self.driver.streams, Vec::new());
            streams.service_ready_streams(&self.registry, &mut read);
            streams.handle_timeouts(began, &self.registry, &mut read);
            self.arrivals = read.into();
        }
        while let Some(arrival) = self.arrivals.pop_front() {
            let now = clock::now();
            match arrival {
                StreamEvent::Frame(conn, mut frame)
                    if conn.0 & ConnId::ACCEPTED != 0 && Hello::is_announced_by(&frame) =>
                {
                    history_requests::hand_over(&mut self.driver, conn, &mut frame, &self.registry);
                }
                // The stream may already be closed, because a late read can return a response
                // together with the end of the stream.
                StreamEvent::Frame(conn, frame) => {
                    let bytes = &mut self.buffer.as_mut_slice()[..frame.len()];
                    bytes.copy_from_slice(&frame);
                    let event = BulkEvent::Frame(bytes);
                    self.driver.host.handle(now, Input::Bulk { conn, event });
                    self.handle_outputs()?;
                    if !self.driver.host.node().is_serving_stream(conn) {
                        self.driver.streams.close_unanswered(conn, &self.registry);
                    }
                }
                StreamEvent::Closed(conn) => {
                    let event = BulkEvent::Closed;
                    self.driver.host.handle(now, Input::Bulk { conn, event });
                }
            }
            self.handle_outputs()?;
            if clock::now().saturating_duration_since(began) >= TIME_PER_TURN {
                break;
            }
        }
        Ok(())
    }

    fn read_probe_reports(&mut self) -> LoopResult {
        if !self.reports_unread {
            return Ok(());
        }
        let began = clock::now();
        for count in 0..REPORTS_PER_TURN {
            if is_turn_over(began, count) {
                break;
            }
            let Some(report) = self.driver.prober.poll_report() else {
                self.reports_unread = false;
                return Ok(());
            };
            let host = &mut self.driver.host;
            self.executor.periodic.record_skipped_probe(&report, host);
            host.handle_probe_report(clock::now(), report);
            self.handle_outputs()?;
        }
        Ok(())
    }

    fn read_commands(&mut self) -> LoopResult {
        if !self.commands_unread {
            return Ok(());
        }
        let began = clock::now();
        while let Ok(command) = self.commands.queue.try_recv() {
            self.executor.handle_command(command, &mut self.driver);
            self.handle_outputs()?;
            if clock::now().saturating_duration_since(began) >= TIME_PER_TURN {
                return Ok(());
            }
        }
        self.commands_unread = false;
        Ok(())
    }
}

/// Returns whether the rest of the work that started at `began` must wait for the next iteration.
/// The clock is only read when `items_done` is a multiple of [`ITEMS_PER_TIME_CHECK`].
fn is_turn_over(began: Time, items_done: usize) -> bool {
    items_done > 0
        && items_done.is_multiple_of(ITEMS_PER_TIME_CHECK)
        && clock::now().saturating_duration_since(began) >= TIME_PER_TURN
}

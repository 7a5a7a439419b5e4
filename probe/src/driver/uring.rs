//! The io_uring driver, which uses one ring per thread and short chains of linked operations.
//!
//! One chain opens a connection (socket, options and connect, plus the disconnect of a half-open
//! probe). A second chain sends and receives, and a third closes the connection. Successful
//! operations inside a chain post no completion, so each chain ends in one completion. A slot
//! becomes free only after its close or disconnect has completed. The engine's timer wheel owns all
//! deadlines, and the driver waits in the ring no longer than until the next one.
//!
//! A successful connect is reported only after a zero-length send has confirmed it (see
//! [`EntryBuilder::confirm_connect`]).
//!
//! A connection that had no errors is disconnected instead of closed, and its socket returns to the
//! [pool](super::pool).

use core::time::Duration;
use std::io;
use std::os::fd::{AsRawFd, RawFd};

use io_uring::squeue::{Entry, Flags};
use io_uring::{CompletionQueue, IoUring};
use watchfire_probe_core::engine::{Completion, During, Engine, Slot, SocketAction, SocketMode};
use watchfire_probe_core::limits::EVENTS_PER_CLOCK;
use watchfire_wire::Time;

use super::batching::Batching;
use super::features::Feature;
use super::plan_cache::PlanCache;
use super::pool::SocketPool;
use super::recv_header::RecvMsgHeader;
use super::socket::{SocketPlans, is_icmp_advice};
use super::uring_entries::{self, EntryBuilder};
use super::uring_queue::Submissions;
use super::uring_slots::{Descriptor, GENERATION_MASK, RingOp, SlotMemory, decode_user_data};
use super::{Driver, RECEIVE_BYTES, route};
use crate::clock;
use crate::limits::BATCH_WAIT;
use crate::wake::WakeFd;

/// The number of submission queue entries that are reserved for cancels and closes, so that an open
/// connection can always be closed.
pub(super) const RESERVED_FOR_CLOSE: usize = 64;

/// The maximum number of entries that closing a slot needs: a cancel, a socket option and a close.
const CLOSE_ENTRIES: usize = 3;

/// A [`Driver`] that uses an io_uring instance created by the same thread.
pub(crate) struct UringDriver<'a> {
    pub(super) queue: Submissions<'a>,
    completions: CompletionQueue<'a>,
    pub(super) memory: SlotMemory,
    pub(super) plans: &'a SocketPlans,
    pub(super) plan_cache: PlanCache,
    wake: &'a WakeFd,
    batching: Batching,
    pub(super) pool: SocketPool<Descriptor>,
    /// The unused entries of the ring's file table.
    pub(super) free_indices: Vec<u32>,
    /// Events that were known without a completion. The next call of `dispatch_events` reports
    /// them.
    pub(super) pending: Vec<(Slot, Completion<'static>)>,
    /// Cancel and close actions to retry in the next loop iteration, for example because the
    /// submission queue was full.
    backlog: Vec<SocketAction>,
    /// The round-robin counter that selects the source address.
    pub(super) source_counter: usize,
    pub(super) in_flight: u32,
    /// Whether the read of the wake-up eventfd could not be queued. The next call of
    /// `dispatch_events` retries.
    needs_wake_read: bool,
}

impl<'a> UringDriver<'a> {
    /// Creates a driver on `ring` for up to `slots` concurrent connections.
    pub(crate) fn new(
        ring: &'a mut IoUring,
        slots: u32,
        plans: &'a SocketPlans,
        wake: &'a WakeFd,
    ) -> Self {
        let (submitter, queue, completions) = ring.split();
        let mut driver = Self {
            queue: Submissions::new(submitter, queue, &plans.features),
            completions,
            memory: SlotMemory::new(slots, RECEIVE_BYTES),
            plans,
            plan_cache: PlanCache::default(),
            wake,
            batching: Batching::new(slots),
            pool: SocketPool::new(slots),
            free_indices: (0..slots).rev().collect(),
            pending: Vec::new(),
            backlog: Vec::new(),
            source_counter: 0,
            in_flight: 0,
            needs_wake_read: false,
        };
        driver.queue_wake_read();
        driver
    }

    /// Queues a read of the wake-up eventfd, which completes when another thread signals it.
    fn queue_wake_read(&mut self) {
        let fd: RawFd = self.wake.as_fd().as_raw_fd();
        let entry = uring_entries::read_eventfd(fd, &mut self.memory.wake);
        self.needs_wake_read = !self.queue.reserve(1, 0);
        if !self.needs_wake_read {
            self.push_entry(entry);
        }
    }

    pub(super) fn push_entry(&mut self, entry: Entry) {
        // SAFETY: Everything that `entry` points to outlives the operation. Each pointer refers to
        // `self.memory`, to a socket plan, or to a request that the engine keeps until the exchange
        // has completed. This also holds if the thread panics: `drop` then leaks `self.memory`, and
        // `Worker` frees the engine only after an orderly shutdown.
        unsafe { self.queue.push(&entry) };
    }

    /// Returns a builder of submission entries for the current generation and descriptor of `slot`.
    pub(super) fn entry_builder(&self, slot: Slot) -> EntryBuilder {
        let state = &self.memory.slots[slot as usize];
        EntryBuilder::new(slot, state.generation, state.descriptor.as_ref())
    }

    /// Reports a failure on `slot` to `engine`, after determining whether local routing caused it.
    fn report_failure(
        &self,
        engine: &mut Engine,
        now: Time,
        slot: Slot,
        (during, errno): (During, i32),
    ) {
        let state = &self.memory.slots[slot as usize];
        let plan = state.socket_plan(self.plans);
        let source = plan.sources.get(state.source);
        let (during, errno) =
            route::classify_failure(during, errno, &state.addr, state.v6, plan, source);
        engine.on_event(now, slot, Completion::Failed { during, errno });
    }

    fn perform_action(&mut self, engine: &Engine, action: SocketAction) {
        match action {
            SocketAction::Open(slot) => self.open_connection(engine, slot),
            SocketAction::Exchange(slot) => self.start_exchange(engine, slot),
            SocketAction::Receive(slot) => self.start_receive(slot),
            SocketAction::Watch(slot) => self.watch_idle_connection(slot),
            SocketAction::Cancel(slot) => self.cancel_operation(slot),
            SocketAction::Close { slot, reset } => self.close_connection(slot, reset),
        }
    }

    fn start_exchange(&mut self, engine: &Engine, slot: Slot) {
        if !self.queue.reserve(2, RESERVED_FOR_CLOSE) {
            self.queue_failure(slot, During::Send, libc::EBUSY);
            return;
        }
        let bytes = engine.outgoing(slot);
        let builder = self.entry_builder(slot);
        let state = &mut self.memory.slots[slot as usize];
        // If a receive is already in progress, it will return the response.
        let is_receiving = (state.watching || state.socket_mode.is_datagram()) && state.busy;
        state.watching = is_receiving;
        state.has_concurrent_send |= is_receiving;
        let link = if is_receiving {
            Flags::empty()
        } else {
            Flags::IO_LINK
        };
        self.push_entry(builder.send(bytes, link | Flags::SKIP_SUCCESS));
        if !is_receiving {
            self.push_receive(slot);
        }
    }

    fn watch_idle_connection(&mut self, slot: Slot) {
        self.start_receive(slot);
        self.memory.slots[slot as usize].watching = true;
    }

    fn start_receive(&mut self, slot: Slot) {
        if !self.queue.reserve(1, RESERVED_FOR_CLOSE) {
            self.queue_failure(slot, During::Receive, libc::EBUSY);
            return;
        }
        self.push_receive(slot);
    }

    fn push_receive(&mut self, slot: Slot) {
        self.memory.slots[slot as usize].busy = true;
        let from = slot as usize * RECEIVE_BYTES;
        let builder = self.entry_builder(slot);
        let buffer = &mut self.memory.buffers[from..from + RECEIVE_BYTES];
        let state = &mut self.memory.slots[slot as usize];
        let entry = if state.socket_mode == SocketMode::Echo {
            let recv_header = state.recv_header.get_or_insert_with(RecvMsgHeader::new);
            builder.receive_from(recv_header.prepare_receive(buffer))
        } else {
            builder.receive(buffer)
        };
        self.push_entry(entry);
    }

    fn cancel_operation(&mut self, slot: Slot) {
        let state = &self.memory.slots[slot as usize];
        if !state.busy {
            // The operation completed before this cancel was processed.
            return;
        }
        if !self.queue.reserve(1, 0) {
            self.backlog.push(SocketAction::Cancel(slot));
            return;
        }
        self.push_entry(self.entry_builder(slot).cancel());
    }

    fn close_connection(&mut self, slot: Slot, reset: bool) {
        let state = &self.memory.slots[slot as usize];
        if !state.open {
            self.pending.push((slot, Completion::Closed));
            return;
        }
        let has_concurrent_send = state.has_concurrent_send;
        let is_clean = !state.failed && !has_concurrent_send;
        let keep = reset && is_clean && state.can_reuse && self.pool.has_room();
        if !self.queue.reserve(CLOSE_ENTRIES, 0) {
            self.backlog.push(SocketAction::Close { slot, reset });
            return;
        }
        let builder = self.entry_builder(slot);
        if keep {
            return self.push_entry(builder.disconnect(&self.memory.af_unspec));
        }
        let quiet_hardlink = Flags::IO_HARDLINK | Flags::SKIP_SUCCESS;
        if has_concurrent_send {
            // Cancel the send, so that the kernel cannot read the request after its check is freed.
            self.push_entry(builder.cancel_send(quiet_hardlink));
        }
        if reset {
            // The socket is closed even if the option cannot be set.
            match &self.memory.slots[slot as usize].descriptor {
                Some(Descriptor::Regular(socket)) => drop(self.memory.reset.set(socket)),
                _ => self.push_entry(builder.set_option(
                    &self.memory.reset,
                    RingOp::Reset,
                    quiet_hardlink,
                )),
            }
        }
        self.push_entry(builder.close());
    }

    /// Queues a failure for an operation on `slot` that could not be submitted, because the
    /// submission queue is full or the socket setup failed.
    pub(super) fn queue_failure(&mut self, slot: Slot, during: During, errno: i32) {
        let failure = Completion::Failed { during, errno };
        self.pending.push((slot, failure));
    }

    /// Reports the queued events that needed no completion from the kernel to `engine`.
    fn report_pending_events(&mut self, engine: &mut Engine, now: Time) {
        for (slot, event) in core::mem::take(&mut self.pending) {
            match event {
                Completion::Closed => self.release_slot(engine, slot, now),
                failure => engine.on_event(now, slot, failure),
            }
        }
    }

    fn release_slot(&mut self, engine: &mut Engine, slot: Slot, now: Time) {
        let state = &mut self.memory.slots[slot as usize];
        state.open = false;
        // Dropping a regular descriptor closes it.
        if let Some(Descriptor::Direct(index)) = state.descriptor.take() {
            self.free_indices.push(index);
        }
        state.lease = None;
        state.generation = state.generation.wrapping_add(1) & GENERATION_MASK;
        self.in_flight -= 1;
        engine.on_event(now, slot, Completion::Closed);
    }

    /// Decodes one completion and reports its result to `engine`. Returns `true` if the completion
    /// was the read of the wake-up eventfd.
    fn handle_cqe(&mut self, engine: &mut Engine, now: Time, user_data: u64, result: i32) -> bool {
        let (op, generation, slot) = decode_user_data(user_data);
        if op == RingOp::Wake {
            return true;
        }
        let Some(state) = self.memory.slots.get_mut(slot as usize) else {
            return false;
        };
        // The completion of a late cancel can belong to an earlier connection in this slot.
        if state.generation != generation {
            return false;
        }
        if op == RingOp::Cancel {
            // A cancel that found no operation was either too late or too early. The kernel starts
            // the operations of a chain one at a time, and the next one may not have started yet.
            if state.busy {
                self.backlog.push(SocketAction::Cancel(slot));
            }
            return false;
        }
        let errno = -result;
        if op == RingOp::Send && state.has_concurrent_send && is_icmp_advice(errno) {
            // Only the retransmission of a datagram is lost, so the receive continues.
            return false;
        }
        if op != RingOp::Reset {
            state.busy = false;
        }
        match op {
            RingOp::Socket => {
                state.open = false;
                let half_open = state.socket_mode.is_half_open();
                let during = During::Open;
                engine.on_event(now, slot, Completion::Failed { during, errno });
                if half_open {
                    self.release_slot(engine, slot, now);
                }
            }
            RingOp::Option => {
                let half_open = state.socket_mode.is_half_open();
                state.failed = true;
                let during = During::Open;
                engine.on_event(now, slot, Completion::Failed { during, errno });
                if half_open {
                    // The failure has cancelled the rest of the chain, including its close.
                    self.close_connection(slot, false);
                }
            }
            RingOp::Connect if result < 0 => {
                state.failed = true;
                self.report_failure(engine, now, slot, (During::Connect, errno));
            }
            // Only datagram sockets reach this arm. On a stream, a successful connect posts no
            // completion, and its confirmation is reported instead.
            RingOp::Connect => engine.on_event(now, slot, Completion::Connected),
            // The completion of the connect has already reported the failure.
            RingOp::ConfirmConnect if state.failed => {}
            RingOp::ConfirmConnect if result < 0 => {
                state.failed = true;
                // An ICMP error rejected the connection, but its error number is lost.
                self.report_failure(engine, now, slot, (During::Connect, libc::EHOSTUNREACH));
            }
            RingOp::ConfirmConnect => {
                state.report_addresses(engine, slot);
                engine.on_event(now, slot, Completion::Connected);
            }
            RingOp::Send => self.on_send_failed(engine, now, slot, result),
            RingOp::Receive => self.on_receive_completed(engine, now, slot, result),
            RingOp::Close => {
                if state.socket_mode.is_half_open() && !state.failed {
                    engine.on_event(now, slot, Completion::Connected);
                }
                self.release_slot(engine, slot, now);
            }
            RingOp::Disconnect => self.on_disconnect_completed(engine, now, slot, result),
            RingOp::Cancel | RingOp::Wake | RingOp::Reset => {}
        }
        false
    }

    /// Handles a send that failed or was cut short, which means that the origin will read no more.
    fn on_send_failed(&mut self, engine: &mut Engine, now: Time, slot: Slot, result: i32) {
        let errno = if result < 0 { -result } else { libc::EPIPE };
        let state = &mut self.memory.slots[slot as usize];
        state.failed = true;
        if state.watching {
            // The concurrent receive posts its own completion, which must arrive before the failure
            // is reported.
            state.busy = true;
            state.send_errno = errno;
            self.cancel_operation(slot);
        } else {
            self.report_failure(engine, now, slot, (During::Send, errno));
        }
    }

    fn on_receive_completed(&mut self, engine: &mut Engine, now: Time, slot: Slot, result: i32) {
        let state = &mut self.memory.slots[slot as usize];
        if state.send_errno != 0 {
            let errno = core::mem::take(&mut state.send_errno);
            state.watching = false;
            self.report_failure(engine, now, slot, (During::Send, errno));
        } else if result > 0 || result == 0 && state.socket_mode.is_datagram() {
            state.watching = false;
            let from = slot as usize * RECEIVE_BYTES;
            let is_from_other_host = state.socket_mode == SocketMode::Echo
                && !(state.recv_header.as_ref())
                    .is_some_and(|recv_header| recv_header.is_from_address(&state.addr, state.v6));
            let length = if is_from_other_host {
                0
            } else {
                result as usize
            };
            let until = from + length.min(RECEIVE_BYTES);
            let received = Completion::Received(&self.memory.buffers[from..until]);
            engine.on_event(now, slot, received);
        } else if result == 0 {
            state.watching = false;
            engine.on_event(now, slot, Completion::Eof);
        } else if is_icmp_advice(-result) && self.queue.reserve(2, RESERVED_FOR_CLOSE) {
            self.push_entry(self.entry_builder(slot).discard_error());
            self.push_receive(slot);
        } else {
            state.failed = true;
            self.report_failure(engine, now, slot, (During::Receive, -result));
        }
    }

    fn on_disconnect_completed(&mut self, engine: &mut Engine, now: Time, slot: Slot, result: i32) {
        let state = &mut self.memory.slots[slot as usize];
        let failed = core::mem::replace(&mut state.failed, true);
        // A socket that has had an error is not reused.
        let keep = result >= 0 && !failed && self.pool.has_room();
        if keep && let Some(descriptor) = state.descriptor.take() {
            let class = (state.socket_plan(self.plans).id, state.source);
            self.pool.insert(class, descriptor);
        }
        if state.socket_mode.is_half_open() && !failed {
            // Report success immediately, because the probe's deadline could pass before the socket
            // is closed.
            engine.on_event(now, slot, Completion::Connected);
        }
        if keep {
            self.release_slot(engine, slot, now);
        } else {
            self.close_connection(slot, true);
        }
    }
}

impl Driver for UringDriver<'_> {
    fn perform_actions(&mut self, engine: &Engine, actions: &[SocketAction]) {
        for action in core::mem::take(&mut self.backlog) {
            self.perform_action(engine, action);
        }
        for &action in actions {
            self.perform_action(engine, action);
        }
        (self.batching).on_actions(actions, engine.slots_in_use() as usize);
    }

    fn wait_for_events(&mut self, mut timeout: Duration) -> io::Result<()> {
        let pause = self.batching.pause_before_poll(clock::now, timeout);
        if let Some(pause) = pause {
            // Sleep outside the ring, because the kernel wakes a thread that waits in the ring for
            // every linked entry.
            self.queue.submit_and_wait(0, Duration::ZERO, None)?;
            std::thread::sleep(pause);
            timeout -= pause;
        }
        self.completions.sync();
        let is_idle = self.pending.is_empty() && self.backlog.is_empty();
        if !is_idle || !self.completions.is_empty() || timeout.is_zero() {
            return self.queue.submit_and_wait(0, Duration::ZERO, None);
        }
        let batch_size = self.batching.batch_size(timeout);
        let Some(want) = batch_size.filter(|_| pause.is_none()) else {
            return self.queue.submit_and_wait(1, timeout, None);
        };
        if self.plans.features.is_available(Feature::BatchWait) {
            return self.queue.submit_and_wait(want, timeout, Some(BATCH_WAIT));
        }
        self.queue.submit_and_wait(want, BATCH_WAIT, None)?;
        self.completions.sync();
        if self.completions.is_empty() {
            self.queue.submit_and_wait(1, timeout - BATCH_WAIT, None)?;
        }
        Ok(())
    }

    fn dispatch_events(&mut self, engine: &mut Engine, began: Time) -> io::Result<bool> {
        let mut woken = false;
        let mut reaped = 0;
        let mut has_entered = false;
        self.report_pending_events(engine, began);
        loop {
            let reaped_before = reaped;
            self.completions.sync();
            // A time from before the completions were posted would shorten their phases.
            let mut now = clock::now();
            while let Some(entry) = self.completions.next() {
                woken |= self.handle_cqe(engine, now, entry.user_data(), entry.result());
                reaped += 1;
                if reaped % EVENTS_PER_CLOCK == 0 {
                    now = clock::now();
                }
            }
            self.completions.sync();
            // The kernel posts only a few completions at a time, and every event that has occurred
            // must reach the engine before a deadline expires. The kernel's flag for pending work
            // can be stale, because it is not updated atomically with the work list. The loop
            // therefore ends after a pass that finds no completion.
            let more = self.queue.has_pending_completions();
            if !more || (has_entered && reaped == reaped_before) {
                break;
            }
            has_entered = true;
            // Request one completion with a zero timeout. The kernel then runs its pending work
            // until it has a completion or no work is left. With a request for none, it would stop
            // after a few operations, which might all have posted no completion.
            self.queue.submit_and_wait(1, Duration::ZERO, None)?;
        }
        self.batching.on_events_dispatched(reaped, began);
        if woken || self.needs_wake_read {
            self.queue_wake_read();
        }
        Ok(woken)
    }
}

impl Drop for UringDriver<'_> {
    fn drop(&mut self) {
        // The kernel may still write to the buffers of operations in flight, and to the buffer of
        // the eventfd read. After an orderly shutdown only that read remains, so it is cancelled
        // and awaited here. In every other case the memory is leaked, which prevents corruption.
        // During a panic, the `in_flight` count is not trusted.
        let is_quiescent = !std::thread::panicking()
            && self.in_flight == 0
            && self.queue.cancel_all(CANCEL_TIMEOUT);
        if !is_quiescent {
            let blank = SlotMemory::new(0, 0);
            core::mem::forget(core::mem::replace(&mut self.memory, blank));
        }
    }
}

/// The maximum time that dropping the driver waits for its last operation to be cancelled.
const CANCEL_TIMEOUT: Duration = Duration::from_millis(500);

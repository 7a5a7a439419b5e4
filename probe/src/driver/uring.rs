//! The io_uring driver: one ring per thread, and short links.
//!
//! A connection is opened by one link (socket, options, connect; half-open
//! also the disconnect), used by another (send, receive), and closed by a
//! third. What succeeds within a link says nothing, so each link ends in one
//! completion; a slot is free only after the completion of its close or
//! disconnect. The wheel above owns all deadlines: the ring waits, at most,
//! for the next one.
//!
//! A connect's success is not believed before a look at the socket confirms
//! it (`push_look`).
//!
//! A connection that went well is disconnected instead of closed, and its socket returns to the
//! [pool](super::pool).

use core::time::Duration;
use std::io;
use std::os::fd::{AsRawFd, RawFd};

use io_uring::squeue::{Entry, Flags};
use io_uring::{CompletionQueue, IoUring};
use watchfire_probe_core::engine::{Completion, During, Engine, Slot, SocketAction, SocketMode};
use watchfire_wire::Time;

use super::batching::Batching;
use super::envelope::Envelope;
use super::features::Feature;
use super::pool::SocketPool;
use super::socket::{SocketPlans, is_icmp_advice};
use super::uring_entries::{self, SlotGeneration};
use super::uring_queue::Submissions;
use super::uring_slots::{Descriptor, GENERATION_MASK, Immediate, RingOp, SlotMemory, untag};
use super::ways::Ways;
use super::{Driver, RECEIVE_BYTES, route};
use crate::clock;
use crate::limits::GATHER_FOR;
use crate::wake::Wake;

/// Submission entries that only cancels and closes may take: what is open can
/// always be ended.
pub(super) const ROOM_TO_END: usize = 64;

/// Entries of the longest way to end a slot: a cancel, an option and a close.
const END_ENTRIES: usize = 3;

/// Events told to the engine with one reading of the clock.
const EVENTS_PER_CLOCK: usize = watchfire_probe_core::limits::EVENTS_PER_CLOCK;

/// The driver, on a ring that its thread made.
pub(crate) struct UringDriver<'a> {
    pub(super) queue: Submissions<'a>,
    completions: CompletionQueue<'a>,
    pub(super) memory: SlotMemory,
    pub(super) plans: &'a SocketPlans,
    pub(super) ways: Ways,
    wake: &'a Wake,
    batching: Batching,
    pub(super) pool: SocketPool<Descriptor>,
    /// The unused entries of the ring's file table.
    pub(super) free_indices: Vec<u32>,
    /// What is known without asking the kernel: told with the next reaping.
    pending: Vec<(Slot, Immediate)>,
    /// Ends that found no room in the queue.
    backlog: Vec<SocketAction>,
    /// Turns through the source addresses.
    pub(super) turn: usize,
    pub(super) in_flight: u32,
    /// There was no room to listen for the wake-up; the next reaping tries.
    unheard: bool,
}

impl<'a> UringDriver<'a> {
    /// A driver for `slots` connections on `ring`.
    pub(crate) fn new(
        ring: &'a mut IoUring,
        slots: u32,
        plans: &'a SocketPlans,
        wake: &'a Wake,
    ) -> Self {
        let (submitter, queue, completions) = ring.split();
        let mut driver = Self {
            queue: Submissions::new(submitter, queue),
            completions,
            memory: SlotMemory::new(slots, RECEIVE_BYTES),
            plans,
            ways: Ways::default(),
            wake,
            batching: Batching::new(slots),
            pool: SocketPool::new(slots),
            free_indices: (0..slots).rev().collect(),
            pending: Vec::new(),
            backlog: Vec::new(),
            turn: 0,
            in_flight: 0,
            unheard: false,
        };
        driver.listen_for_wake();
        driver
    }

    /// Asks to be told when another thread wants attention.
    fn listen_for_wake(&mut self) {
        let fd: RawFd = self.wake.as_fd().as_raw_fd();
        let entry = uring_entries::wake(fd, &mut self.memory.wake);
        self.unheard = !self.queue.reserve(1, 0);
        if !self.unheard {
            self.push(entry);
        }
    }

    pub(super) fn push(&mut self, entry: Entry) {
        // Every pointer in an entry leads into `self.memory`, into the plans, or to
        // a request that the engine keeps until the exchange's event, also where this
        // thread panics (see `drop`, and for the engine `Worker`, which frees it only
        // after an orderly end).
        // SAFETY: so all that it points to outlives the operation.
        unsafe { self.queue.push(&entry) };
    }

    /// A slot as it lives now.
    pub(super) fn tag(&self, slot: Slot) -> SlotGeneration {
        let state = &self.memory.slots[slot as usize];
        SlotGeneration::new(slot, state.generation, state.descriptor.as_ref())
    }

    /// Tells of a failure, once it is known whether the network or this host's
    /// own routing is its cause.
    fn tell_failed(
        &self,
        engine: &mut Engine,
        now: Time,
        slot: Slot,
        (during, errno): (During, i32),
    ) {
        let state = &self.memory.slots[slot as usize];
        let plan = state.plan(self.plans);
        let source = plan.sources.get(state.source);
        let (during, errno) = route::judge(during, errno, &state.addr, state.v6, plan, source);
        engine.on_event(now, slot, Completion::Failed { during, errno });
    }

    fn exchange(&mut self, engine: &Engine, slot: Slot) {
        if !self.queue.reserve(2, ROOM_TO_END) {
            self.refuse(slot, During::Send, libc::EBUSY, false);
            return;
        }
        let bytes = engine.outgoing(slot);
        let tag = self.tag(slot);
        let state = &mut self.memory.slots[slot as usize];
        // A receive that is in progress already takes the answer.
        let watched = (state.watching || state.socket_mode.is_datagram()) && state.busy;
        state.watching = watched;
        state.sends_apart |= watched;
        let link = if watched {
            Flags::empty()
        } else {
            Flags::IO_LINK
        };
        self.push(tag.send(bytes, link | Flags::SKIP_SUCCESS));
        if !watched {
            self.push_receive(slot);
        }
    }

    fn watch(&mut self, slot: Slot) {
        self.receive(slot);
        self.memory.slots[slot as usize].watching = true;
    }

    fn receive(&mut self, slot: Slot) {
        if !self.queue.reserve(1, ROOM_TO_END) {
            self.refuse(slot, During::Receive, libc::EBUSY, false);
            return;
        }
        self.push_receive(slot);
    }

    fn push_receive(&mut self, slot: Slot) {
        self.memory.slots[slot as usize].busy = true;
        let from = slot as usize * RECEIVE_BYTES;
        let tag = self.tag(slot);
        let buffer = &mut self.memory.buffers[from..from + RECEIVE_BYTES];
        let state = &mut self.memory.slots[slot as usize];
        let entry = if state.socket_mode == SocketMode::Echo {
            let envelope = state.envelope.get_or_insert_with(Envelope::new);
            tag.receive_from(envelope.address(buffer))
        } else {
            tag.receive(buffer)
        };
        self.push(entry);
    }

    fn cancel(&mut self, slot: Slot) {
        let state = &self.memory.slots[slot as usize];
        if !state.busy {
            // It ended by itself while this waited for its turn.
            return;
        }
        if !self.queue.reserve(1, 0) {
            self.backlog.push(SocketAction::Cancel(slot));
            return;
        }
        self.push(self.tag(slot).cancel());
    }

    fn close(&mut self, slot: Slot, reset: bool) {
        let state = &self.memory.slots[slot as usize];
        if !state.open {
            self.pending.push((slot, Immediate::Closed));
            return;
        }
        let sends_apart = state.sends_apart;
        let well = !state.failed && !sends_apart;
        let keep = reset && well && state.can_be_kept && self.pool.has_room();
        if !self.queue.reserve(END_ENTRIES, 0) {
            self.backlog.push(SocketAction::Close { slot, reset });
            return;
        }
        let tag = self.tag(slot);
        if keep {
            return self.push(tag.disconnect(&self.memory.nowhere));
        }
        let quiet_hardlink = Flags::IO_HARDLINK | Flags::SKIP_SUCCESS;
        if sends_apart {
            // The kernel must not read a request that is gone with its check.
            self.push(tag.cancel_send(quiet_hardlink));
        }
        if reset {
            // A socket that takes no option is closed all the same.
            match &self.memory.slots[slot as usize].descriptor {
                Some(Descriptor::Regular(socket)) => drop(self.memory.reset.set(socket)),
                _ => self.push(tag.option(&self.memory.reset, RingOp::Reset, quiet_hardlink)),
            }
        }
        self.push(tag.close());
    }

    /// An operation found no room, or cannot be done at all.
    pub(super) fn refuse(&mut self, slot: Slot, during: During, errno: i32, half_open: bool) {
        self.pending.push((slot, Immediate::Failed(during, errno)));
        if during == During::Open {
            let state = &mut self.memory.slots[slot as usize];
            state.open = false;
            state.busy = false;
            self.in_flight += 1;
            if half_open {
                self.pending.push((slot, Immediate::Closed));
            }
        }
    }

    /// Tells what was known without the kernel.
    fn tell_pending(&mut self, engine: &mut Engine, now: Time) {
        for (slot, known) in core::mem::take(&mut self.pending) {
            match known {
                Immediate::Failed(during, errno) => {
                    engine.on_event(now, slot, Completion::Failed { during, errno });
                }
                Immediate::Closed => self.tell_closed(engine, slot, now),
            }
        }
    }

    fn tell_closed(&mut self, engine: &mut Engine, slot: Slot, now: Time) {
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

    /// Tells what one completion means. Returns whether it was a wake-up.
    fn complete(&mut self, engine: &mut Engine, now: Time, user_data: u64, result: i32) -> bool {
        let (op, generation, slot) = untag(user_data);
        if op == RingOp::Wake {
            return true;
        }
        let Some(state) = self.memory.slots.get_mut(slot as usize) else {
            return false;
        };
        // A cancel that came too late may speak of a slot's former life.
        if state.generation != generation {
            return false;
        }
        if op == RingOp::Cancel {
            // One that found nothing came too late, or too early: the links of
            // a chain are begun one by one, and the next one was not yet.
            if state.busy {
                self.backlog.push(SocketAction::Cancel(slot));
            }
            return false;
        }
        let errno = -result;
        if op == RingOp::Send && state.sends_apart && is_icmp_advice(errno) {
            // Only the repetition of a datagram is lost; the receive continues.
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
                    self.tell_closed(engine, slot, now);
                }
            }
            RingOp::Option => {
                let half_open = state.socket_mode.is_half_open();
                state.failed = true;
                let during = During::Open;
                engine.on_event(now, slot, Completion::Failed { during, errno });
                if half_open {
                    // The link is broken, its end with it.
                    self.close(slot, false);
                }
            }
            RingOp::Connect if result < 0 => {
                state.failed = true;
                self.tell_failed(engine, now, slot, (During::Connect, errno));
            }
            // Silent when it succeeds, where there is a look behind it that tells.
            RingOp::Connect => engine.on_event(now, slot, Completion::Connected),
            // The connect itself told why.
            RingOp::Look if state.failed => {}
            RingOp::Look if result < 0 => {
                state.failed = true;
                // An ICMP message, of which the number is lost.
                self.tell_failed(engine, now, slot, (During::Connect, libc::EHOSTUNREACH));
            }
            RingOp::Look => {
                state.report_addresses(engine, slot);
                engine.on_event(now, slot, Completion::Connected);
            }
            RingOp::Send => self.sent_in_part(engine, now, slot, result),
            RingOp::Receive => self.received(engine, now, slot, result),
            RingOp::Close => {
                if state.socket_mode.is_half_open() && !state.failed {
                    engine.on_event(now, slot, Completion::Connected);
                }
                self.tell_closed(engine, slot, now);
            }
            RingOp::Disconnect => self.disconnected(engine, now, slot, result),
            RingOp::Cancel | RingOp::Wake | RingOp::Reset => {}
        }
        false
    }

    /// The origin stopped reading for good.
    fn sent_in_part(&mut self, engine: &mut Engine, now: Time, slot: Slot, result: i32) {
        let errno = if result < 0 { -result } else { libc::EPIPE };
        let state = &mut self.memory.slots[slot as usize];
        state.failed = true;
        if state.watching {
            // The receive is told apart from it and must end first.
            state.busy = true;
            state.send_errno = errno;
            self.cancel(slot);
        } else {
            self.tell_failed(engine, now, slot, (During::Send, errno));
        }
    }

    fn received(&mut self, engine: &mut Engine, now: Time, slot: Slot, result: i32) {
        let state = &mut self.memory.slots[slot as usize];
        if state.send_errno != 0 {
            let errno = core::mem::take(&mut state.send_errno);
            state.watching = false;
            self.tell_failed(engine, now, slot, (During::Send, errno));
        } else if result > 0 || result == 0 && state.socket_mode.is_datagram() {
            state.watching = false;
            let from = slot as usize * RECEIVE_BYTES;
            let is_strange = state.socket_mode == SocketMode::Echo
                && !(state.envelope.as_ref())
                    .is_some_and(|envelope| envelope.is_from(&state.addr, state.v6));
            let length = if is_strange { 0 } else { result as usize };
            let until = from + length.min(RECEIVE_BYTES);
            let received = Completion::Received(&self.memory.buffers[from..until]);
            engine.on_event(now, slot, received);
        } else if result == 0 {
            state.watching = false;
            engine.on_event(now, slot, Completion::Eof);
        } else if is_icmp_advice(-result) && self.queue.reserve(2, ROOM_TO_END) {
            self.push(self.tag(slot).discard_error());
            self.push_receive(slot);
        } else {
            state.failed = true;
            self.tell_failed(engine, now, slot, (During::Receive, -result));
        }
    }

    fn disconnected(&mut self, engine: &mut Engine, now: Time, slot: Slot, result: i32) {
        let state = &mut self.memory.slots[slot as usize];
        let failed = core::mem::replace(&mut state.failed, true);
        // A socket that saw trouble is not trusted with another probe.
        let keep = result >= 0 && !failed && self.pool.has_room();
        if keep && let Some(descriptor) = state.descriptor.take() {
            let class = (state.plan(self.plans).id, state.source);
            self.pool.put(class, descriptor);
        }
        if state.socket_mode.is_half_open() && !failed {
            // Told now and not when it is closed: its deadline may pass
            // before that.
            engine.on_event(now, slot, Completion::Connected);
        }
        if keep {
            self.tell_closed(engine, slot, now);
        } else {
            self.close(slot, true);
        }
    }
}

impl Driver for UringDriver<'_> {
    fn carry_out(&mut self, engine: &Engine, actions: &[SocketAction]) {
        for action in core::mem::take(&mut self.backlog) {
            self.act(engine, action);
        }
        for &action in actions {
            self.act(engine, action);
        }
        (self.batching).on_actions(actions, engine.slots_in_use() as usize);
    }

    fn wait(&mut self, mut timeout: Duration) -> io::Result<()> {
        let pause = self.batching.pause(clock::now, timeout);
        if let Some(pause) = pause {
            // A wait in the ring would not do: the kernel wakes the thread for every linked entry.
            self.queue.enter(0, Duration::ZERO, None)?;
            std::thread::sleep(pause);
            timeout -= pause;
        }
        self.completions.sync();
        let is_idle = self.pending.is_empty() && self.backlog.is_empty();
        if !is_idle || !self.completions.is_empty() || timeout.is_zero() {
            return self.queue.enter(0, Duration::ZERO, None);
        }
        let batch_size = self.batching.batch_size(timeout);
        let Some(want) = batch_size.filter(|_| pause.is_none()) else {
            return self.queue.enter(1, timeout, None);
        };
        if self.plans.features().has(Feature::BatchWait) {
            return self.queue.enter(want, timeout, Some(GATHER_FOR));
        }
        self.queue.enter(want, GATHER_FOR, None)?;
        self.completions.sync();
        if self.completions.is_empty() {
            self.queue.enter(1, timeout - GATHER_FOR, None)?;
        }
        Ok(())
    }

    fn reap(&mut self, engine: &mut Engine, now: Time) -> io::Result<bool> {
        let began = now;
        let mut now = now;
        let mut woken = false;
        let mut told = 0;
        let mut asked = false;
        self.tell_pending(engine, now);
        loop {
            let told_before = told;
            self.completions.sync();
            while let Some(entry) = self.completions.next() {
                woken |= self.complete(engine, now, entry.user_data(), entry.result());
                told += 1;
                if told % EVENTS_PER_CLOCK == 0 {
                    now = clock::now();
                }
            }
            self.completions.sync();
            // The kernel hands over a few at a time; whatever had happened is
            // to be told before any deadline passes. Its word that there is
            // more may be stale, for it is written beside the list and not
            // with it: a pass that found nothing is the last one.
            let more = self.queue.more_may_come();
            if !more || (asked && told == told_before) {
                break;
            }
            asked = true;
            // One completion, at once: the kernel then works until it has one
            // or has nothing left to do. Asked for none it would stop after a
            // few steps, which may all have been silent.
            self.queue.enter(1, Duration::ZERO, None)?;
        }
        self.batching.on_reaped(told, began);
        if woken || self.unheard {
            self.listen_for_wake();
        }
        Ok(woken)
    }
}

impl UringDriver<'_> {
    fn act(&mut self, engine: &Engine, action: SocketAction) {
        match action {
            SocketAction::Open(slot) => self.open(engine, slot),
            SocketAction::Exchange(slot) => self.exchange(engine, slot),
            SocketAction::Receive(slot) => self.receive(slot),
            SocketAction::Watch(slot) => self.watch(slot),
            SocketAction::Cancel(slot) => self.cancel(slot),
            SocketAction::Close { slot, reset } => self.close(slot, reset),
        }
    }
}

impl Drop for UringDriver<'_> {
    fn drop(&mut self) {
        // The kernel may still write into the buffers of what is in flight,
        // and into the wake-up's word. An orderly end leaves only the latter;
        // it is cancelled here and its end waited for. After anything else
        // the memory is left to the kernel: a leak, but no corruption. While a
        // panic unwinds nothing that was counted is believed.
        let quiet =
            !std::thread::panicking() && self.in_flight == 0 && self.queue.cancel_all(LAST_WAIT);
        if !quiet {
            let blank = SlotMemory::new(0, 0);
            core::mem::forget(core::mem::replace(&mut self.memory, blank));
        }
    }
}

/// How long the end of the last operation is waited for.
const LAST_WAIT: Duration = Duration::from_millis(500);

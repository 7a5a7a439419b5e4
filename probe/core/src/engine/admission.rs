//! Decides which of the due checks start a probe in one turn (iteration) of the driver's loop.
//!
//! One turn starts a bounded batch. The other due checks stay in the timetable's backlog, where
//! they hold no socket and their timeouts do not run. If they were queued in the kernel instead,
//! their waiting time would count as latency, and a half-open probe would linger until the kernel
//! completes the handshake, which makes each probe more expensive just when the thread is busy.

use core::hint::black_box;

use watchfire_wire::{Time, Unmeasured};

use super::boundary::NONE;
use super::dispatcher::Dispatcher;
use super::entry::CheckFlags;
use super::timetable::Due;
use crate::limits::{BACKLOG_MAX, STARTS_PER_TURN, TLS_START_WEIGHT};

impl Dispatcher {
    /// Starts the probes that have waited for a concurrency slot, and then a batch of the other due
    /// probes.
    pub(super) fn start_due_probes(&mut self, now: Time) {
        let mut fired = core::mem::take(&mut self.fired);
        self.slot_waits.fire_expired(now, |index| fired.push(index));
        for index in fired.drain(..) {
            if self.is_holding_backlog(index) {
                self.slot_waits.arm(index, now + BACKLOG_MAX);
            } else {
                self.abandon_slot_wait(index, now);
            }
        }
        self.fired = fired;
        while let Some(index) = self.slots.shares.pop_next_waiter(self.slots.free_count()) {
            self.entries[index].flags.clear(CheckFlags::WAITING);
            self.slot_waits.disarm(index);
            self.launch_probe(index, now);
        }
        self.timetable.advance_clock(now);
        self.start_backlog_batch(now);
        self.start_round_robin(now);
    }

    /// Returns the time at which [`start_due_probes`](Self::start_due_probes) must next be called,
    /// assuming that no concurrency slot is freed before then.
    pub(super) fn next_start_time(&self) -> Option<Time> {
        let due = self.timetable.next_wakeup(!self.lacks_slots());
        due.into_iter().chain(self.slot_waits.next_deadline()).min()
    }

    fn lacks_slots(&self) -> bool {
        self.slots.shares.is_exhausted(self.slots.free_count())
    }

    /// Returns whether other due checks are queued behind the check at `index` while it waits for a
    /// concurrency slot. Such a wait pauses the whole schedule, so the check's probe is delayed
    /// instead of skipped.
    fn is_holding_backlog(&self, index: u32) -> bool {
        let flags = self.entries[index].flags;
        self.lacks_slots()
            && self.timetable.iter_backlog().next().is_some()
            && !flags.contains_any(CheckFlags::SLOW | CheckFlags::SECOND_OPINION)
    }

    /// Loads the state of the next batch of due checks into the CPU cache, so that their cache
    /// misses overlap. With many checks, each probe start would otherwise wait for several misses
    /// in sequence.
    fn prefetch_batch(&self) {
        let batch = self.timetable.iter_backlog().take(STARTS_PER_TURN as usize);
        let entries = batch.map(|index| &self.entries[index]);
        for entry in entries.clone() {
            black_box((
                entry.due,
                entry.flags,
                entry.id,
                entry.caps.tenant,
                entry.kind,
            ));
        }
        for entry in entries.clone() {
            let spec = &entry.spec;
            black_box((spec.interval, spec.timeout, spec.target, spec.socket_mode()));
            black_box((entry.caps.min_interval(), entry.prepared.first().copied()));
            black_box(self.slots.shares.tenant_of(entry.destination));
        }
        for entry in entries {
            entry.caps.prefetch();
        }
    }

    fn start_backlog_batch(&mut self, now: Time) {
        self.prefetch_batch();
        let mut started = 0;
        while started < STARTS_PER_TURN
            && !self.lacks_slots()
            && let Some(fired) = self.timetable.pop_backlog()
        {
            let (index, entry) = (fired.index, &mut self.entries[fired.index]);
            match self.timetable.evaluate_due_check(fired, entry, now) {
                Due::Stale => {}
                Due::Missed(skipped) => {
                    self.stats.skipped += skipped;
                    self.conclude_unstarted(index, Unmeasured::Late, now);
                }
                Due::Until(until) => {
                    let (slow, left) = (
                        entry.flags.contains(CheckFlags::SLOW),
                        self.slots.free_count(),
                    );
                    let is_parked = entry.parked != NONE;
                    if is_parked
                        || self
                            .slots
                            .shares
                            .can_start_now(entry.destination, slow, left)
                    {
                        let needs_handshake = entry.spec.tls.is_some() && !is_parked;
                        started += if needs_handshake { TLS_START_WEIGHT } else { 1 };
                        self.launch_probe(index, now);
                    } else {
                        self.wait_for_slot(index, until);
                    }
                }
            }
        }
    }

    /// Starts the next probe of the check at `index` now, if it would not compete with scheduled
    /// probes. See [`Engine::expedite`](super::Engine::expedite).
    pub(super) fn expedite_probe(&mut self, index: u32, now: Time) {
        let entry = &mut self.entries[index];
        if !self.timetable.is_awaiting_due_time(index) {
            return entry.flags.set(CheckFlags::REPORT_NEXT);
        }
        let (slow, left) = (
            entry.flags.contains(CheckFlags::SLOW),
            self.slots.free_count(),
        );
        let has_slot = entry.parked != NONE
            || self.slots.shares.waiting_count() == 0
                && self
                    .slots
                    .shares
                    .can_start_now(entry.destination, slow, left);
        if has_slot
            && !self.timetable.is_schedule_stretched(now)
            && entry.caps.has_spare_allowance(now)
        {
            (entry.flags).set(CheckFlags::REPORT_NEXT | CheckFlags::EXPEDITED);
            self.timetable.make_due_now(index, entry, now);
            self.launch_probe(index, now);
        }
    }

    /// Starts probes from the round-robin queue of checks until no concurrency slot is free. Only
    /// benchmarks use this queue. A check that rejoins the queue waits for the next loop iteration.
    fn start_round_robin(&mut self, now: Time) {
        for _ in 0..self.timetable.round_robin_len() {
            let Some(index) = self.timetable.peek_round_robin() else {
                break;
            };
            let entry = &mut self.entries[index];
            let stopped = entry.flags.contains(CheckFlags::STOPPED);
            if !stopped && entry.parked == NONE && self.slots.free_count() == 0 {
                break;
            }
            self.timetable.pop_round_robin();
            entry.flags.clear(CheckFlags::WAITING);
            if stopped {
                self.release_if_idle(index);
            } else {
                self.launch_probe(index, now);
            }
        }
    }

    /// Queues the due check at `index` to wait for a concurrency slot, with the deadline `until`.
    pub(super) fn wait_for_slot(&mut self, index: u32, until: Time) {
        let entry = &mut self.entries[index];
        entry.flags.set(CheckFlags::WAITING);
        let slow = entry.flags.contains(CheckFlags::SLOW);
        self.slots
            .shares
            .enqueue_waiter(entry.destination, slow, index);
        self.slot_waits.arm(index, until);
    }

    /// Ends the wait of a check that got no concurrency slot in time, and reports its probe as not
    /// measured.
    fn abandon_slot_wait(&mut self, index: u32, now: Time) {
        let entry = &mut self.entries[index];
        entry.flags.clear(CheckFlags::WAITING);
        let slow = entry.flags.contains(CheckFlags::SLOW);
        self.slots
            .shares
            .remove_waiter(entry.destination, slow, index);
        if !entry.flags.contains(CheckFlags::SECOND_OPINION) {
            self.stats.skipped += self.timetable.reschedule(index, entry, now);
            self.timetable.jitter_due_time(index, entry);
        }
        self.conclude_unstarted(index, Unmeasured::InFlightFull, now);
    }
}

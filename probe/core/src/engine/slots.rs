//! The concurrency slots of an engine, the deadlines of their probes, and the pending socket
//! actions.

use core::ops::{Index, IndexMut};

use watchfire_wire::Time;

use super::boundary::{NONE, Pacing, Slot, SocketAction};
use super::entry::{CheckFlags, RunningCheck};
use super::fair_share::SlotShares;
use super::flight::{Flight, Stage};
use super::turn::Turn;
use crate::limits::{PARKED_PERCENT, SLOTS};
use crate::wheel::Wheel;

/// The pool of one engine's concurrency slots, each of which holds at most one connection.
#[derive(Debug)]
pub(super) struct Slots {
    flights: Vec<Flight>,
    free: Vec<Slot>,
    max: u32,
    /// The number of slots that hold a connection, including those that are closing.
    pub(super) in_use: u32,
    /// The number of idle keep-alive connections.
    pub(super) parked: u32,
    parked_max: u32,
    /// The deadline of the probe on each slot.
    pub(super) deadlines: Wheel,
    /// The actions that the driver has yet to perform.
    pub(super) actions: Vec<SocketAction>,
    turn: Turn,
    /// The slot usage of each tenant, and the due checks that wait for a slot.
    pub(super) shares: SlotShares,
}

impl Index<Slot> for Slots {
    type Output = Flight;

    #[inline]
    fn index(&self, slot: Slot) -> &Flight {
        &self.flights[slot as usize]
    }
}

impl IndexMut<Slot> for Slots {
    #[inline]
    fn index_mut(&mut self, slot: Slot) -> &mut Flight {
        &mut self.flights[slot as usize]
    }
}

impl Slots {
    /// Creates a pool of up to `max` slots, all of which are free.
    pub(super) fn new(max: u32, pacing: Pacing, now: Time) -> Self {
        let max = max.clamp(1, SLOTS);
        Self {
            flights: Vec::new(),
            free: Vec::new(),
            max,
            in_use: 0,
            parked: 0,
            parked_max: match pacing {
                Pacing::Scheduled => max * PARKED_PERCENT / 100,
                // Each connection is reused in the next turn. Reserve one slot for checks that have
                // no keep-alive connection.
                Pacing::Closed => max - 1,
            },
            deadlines: Wheel::new(now),
            actions: Vec::new(),
            turn: Turn::default(),
            shares: SlotShares::default(),
        }
    }

    /// Returns the number of free slots.
    #[inline]
    pub(super) const fn free_count(&self) -> u32 {
        self.max - self.in_use
    }

    /// Returns `true` if the fair share of the check `entry` allows it to take a slot immediately.
    #[inline]
    pub(super) fn can_start_now(&self, entry: &RunningCheck) -> bool {
        let (slow, free) = (entry.flags.contains(CheckFlags::SLOW), self.free_count());
        self.shares.can_start_now(entry.destination, slow, free)
    }

    /// Allocates a slot for the check at `index`. The caller must ensure that one is free.
    #[inline]
    pub(super) fn allocate_slot(
        &mut self,
        index: u32,
        entry: &mut RunningCheck,
        now: Time,
    ) -> Slot {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.flights.push(Flight::vacant());
            (self.flights.len() - 1) as Slot
        });
        entry.slots += 1;
        self.in_use += 1;
        self.shares.acquire_slot(entry.destination);
        let flight = &mut self.flights[slot as usize];
        flight.check = index;
        flight.stage = Stage::Opening;
        flight.socket_mode = entry.spec.socket_mode();
        flight.reused = false;
        (flight.opened, flight.started) = (now, now);
        slot
    }

    /// Frees `slot` after its connection has been closed.
    #[inline]
    pub(super) fn free_slot(&mut self, slot: Slot, entry: &mut RunningCheck) {
        let flight = &mut self.flights[slot as usize];
        flight.stage = Stage::Free;
        flight.tls = None;
        flight.exchange = None;
        flight.response_head = Vec::new();
        flight.header = Vec::new();
        self.in_use -= 1;
        self.free.push(slot);
        entry.slots -= 1;
        self.shares.release_slot(entry.destination);
    }

    /// Returns `true` if the keep-alive limits allow the check `entry` to keep a connection open.
    pub(super) fn may_park_connection(&self, entry: &RunningCheck) -> bool {
        let room = self.parked_max.saturating_sub(self.parked);
        self.shares.may_park_connection(entry.destination, room)
    }

    /// Keeps the connection on `slot` open for the next probe of `entry`, and watches it for
    /// events.
    pub(super) fn park_connection(&mut self, slot: Slot, entry: &mut RunningCheck) {
        self.flights[slot as usize].stage = Stage::Parked;
        entry.parked = slot;
        self.parked += 1;
        self.shares.update_parked_count(entry.destination, true);
        self.watch_connection(slot, entry);
    }

    /// Watches the idle connection on `slot` for events, and sends the replies that it owes.
    pub(super) fn watch_connection(&mut self, slot: Slot, entry: &RunningCheck) {
        self.actions.push(SocketAction::Watch(slot));
        if self[slot].prepare_idle_reply(&entry.prepared) {
            self.actions.push(SocketAction::Exchange(slot));
        }
    }

    /// Prepares the idle connection on `slot` for a request. A reply that the driver has not seen
    /// yet is sent with that request.
    pub(super) fn wake_connection(&mut self, slot: Slot) {
        if !self[slot].sending {
            return;
        }
        let send = SocketAction::Exchange(slot);
        match self.actions.iter().rposition(|it| *it == send) {
            Some(index) => _ = self.actions.remove(index),
            None => self[slot].finish_idle_reply(),
        }
    }

    /// Removes and returns the idle connection of `entry`, if any. The caller must reuse or close
    /// it.
    #[inline]
    pub(super) fn unpark_connection(&mut self, entry: &mut RunningCheck) -> Option<Slot> {
        let parked = core::mem::replace(&mut entry.parked, NONE);
        if parked == NONE {
            return None;
        }
        self.parked -= 1;
        self.shares.update_parked_count(entry.destination, false);
        Some(parked)
    }

    /// Queues the close of `slot`. `reset` requests a TCP reset and is ignored for datagram
    /// sockets.
    #[inline]
    pub(super) fn close_connection(&mut self, slot: Slot, reset: bool) {
        let flight = &mut self.flights[slot as usize];
        flight.stage = Stage::Closing;
        let reset = reset && !flight.socket_mode.is_datagram();
        self.actions.push(SocketAction::Close { slot, reset });
    }

    /// Cancels the pending operation and the deadline of `slot`.
    pub(super) fn cancel_operation(&mut self, slot: Slot) {
        self.flights[slot as usize].stage = Stage::Ending;
        self.deadlines.disarm(slot);
        self.actions.push(SocketAction::Cancel(slot));
    }

    /// Cancels every probe in progress.
    pub(super) fn cancel_all(&mut self) {
        for slot in 0..self.flights.len() as Slot {
            if self[slot].is_in_progress() {
                self.cancel_operation(slot);
            }
        }
    }

    /// Begins an iteration of the driver's loop that was delayed by `late_us`, and extends the
    /// timeouts of the affected probes by that delay.
    pub(super) fn begin_turn(&mut self, late_us: u64) {
        self.turn.begin_turn(late_us, &mut self.flights);
    }

    /// Extends the timeout of the probe on `slot` by the delay of the current loop iteration, and
    /// returns the probe's state. Call this when the probe has an I/O event.
    #[inline]
    pub(super) fn credit_delay_and_get(&mut self, slot: Slot) -> &mut Flight {
        let flight = &mut self.flights[slot as usize];
        self.turn.credit_delay(flight);
        flight
    }

    /// Replaces the contents of `into` with the queued actions, in order.
    pub(super) fn take_actions(&mut self, into: &mut Vec<SocketAction>) {
        into.clear();
        core::mem::swap(&mut self.actions, into);
        self.turn.record_submitted(into);
    }
}

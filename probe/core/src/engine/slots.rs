//! The slots: connections that are open, opened or kept, the deadlines of their probes, and
//! what the driver is to do with them.

use core::ops::{Index, IndexMut};

use watchfire_wire::Time;

use super::boundary::{NONE, Pacing, Slot, SocketAction};
use super::entry::RunningCheck;
use super::flight::{Flight, Stage};
use super::places::Places;
use super::turn::Turn;
use crate::limits::{PARKED_PERCENT, SLOTS};
use crate::wheel::Wheel;

/// All slots of one engine.
#[derive(Debug)]
pub(super) struct Slots {
    flights: Vec<Flight>,
    free: Vec<Slot>,
    max: u32,
    in_use: u32,
    parked: u32,
    parked_max: u32,
    deadlines: Wheel,
    actions: Vec<SocketAction>,
    turn: Turn,
    /// Who holds slots, and which due checks wait for one.
    pub(super) places: Places,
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
    /// So many slots, none of them in use.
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
                // No connection idles: each is taken up again in the next turn. One
                // slot is left for a check that has none to take up.
                Pacing::Closed => max - 1,
            },
            deadlines: Wheel::new(now),
            actions: Vec::new(),
            turn: Turn::default(),
            places: Places::default(),
        }
    }

    /// Slots that hold a connection or are about to close one.
    pub(super) const fn in_use(&self) -> u32 {
        self.in_use
    }

    /// Slots that hold none.
    #[inline]
    pub(super) const fn left(&self) -> u32 {
        self.max - self.in_use
    }

    /// Connections that are kept for a next probe.
    pub(super) const fn parked(&self) -> u32 {
        self.parked
    }

    /// Takes a free slot for a check. The caller saw that there is one.
    #[inline]
    pub(super) fn occupy(&mut self, index: u32, entry: &mut RunningCheck, now: Time) -> Slot {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.flights.push(Flight::free());
            (self.flights.len() - 1) as Slot
        });
        entry.slots += 1;
        self.in_use += 1;
        self.places.take(entry.destination);
        let flight = &mut self.flights[slot as usize];
        flight.check = index;
        flight.stage = Stage::Opening;
        flight.socket_mode = entry.spec.socket_mode();
        flight.reused = false;
        flight.started = now;
        slot
    }

    /// A slot's connection is gone.
    #[inline]
    pub(super) fn vacate(&mut self, slot: Slot, entry: &mut RunningCheck) {
        let flight = &mut self.flights[slot as usize];
        flight.stage = Stage::Free;
        flight.tls = None;
        flight.exchange = None;
        flight.heard = Vec::new();
        flight.header = Vec::new();
        self.in_use -= 1;
        self.free.push(slot);
        entry.slots -= 1;
        self.places.give(entry.destination);
    }

    /// Whether one more connection of a check may be kept.
    pub(super) fn may_park(&self, entry: &RunningCheck) -> bool {
        let room = self.parked_max.saturating_sub(self.parked);
        self.places.may_park(entry.destination, room)
    }

    /// A connection stays for its check's next probe.
    pub(super) fn park(&mut self, slot: Slot, entry: &mut RunningCheck) {
        self.flights[slot as usize].stage = Stage::Parked;
        entry.parked = slot;
        self.parked += 1;
        self.places.parked(entry.destination, true);
        self.actions.push(SocketAction::Watch(slot));
    }

    /// A check's kept connection, if it has one, is kept no longer: it is taken up, or goes.
    #[inline]
    pub(super) fn unpark(&mut self, entry: &mut RunningCheck) -> Option<Slot> {
        let parked = core::mem::replace(&mut entry.parked, NONE);
        if parked == NONE {
            return None;
        }
        self.parked -= 1;
        self.places.parked(entry.destination, false);
        Some(parked)
    }

    /// The driver is to do this.
    #[inline]
    pub(super) fn act(&mut self, action: SocketAction) {
        self.actions.push(action);
    }

    /// Closes a connection.
    #[inline]
    pub(super) fn close(&mut self, slot: Slot, reset: bool) {
        let flight = &mut self.flights[slot as usize];
        flight.stage = Stage::Closing;
        let reset = reset && !flight.socket_mode.is_datagram();
        self.actions.push(SocketAction::Close { slot, reset });
    }

    /// Ends what is in progress on a slot: nobody waits for it any more.
    pub(super) fn cancel(&mut self, slot: Slot) {
        self.flights[slot as usize].stage = Stage::Ending;
        self.deadlines.disarm(slot);
        self.actions.push(SocketAction::Cancel(slot));
    }

    /// Ends every probe.
    pub(super) fn cancel_all(&mut self) {
        for slot in 0..self.flights.len() as Slot {
            if self[slot].in_progress() {
                self.cancel(slot);
            }
        }
    }

    /// A slot's probe has time until then.
    #[inline]
    pub(super) fn arm(&mut self, slot: Slot, until: Time) {
        self.deadlines.arm(slot, until);
    }

    /// A slot's probe has ended.
    #[inline]
    pub(super) fn disarm(&mut self, slot: Slot) {
        self.deadlines.disarm(slot);
    }

    /// Calls `fire` with each slot whose time is up.
    pub(super) fn expire(&mut self, now: Time, fire: impl FnMut(Slot)) {
        self.deadlines.expire(now, fire);
    }

    /// When a slot's time may be up next.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.deadlines.next()
    }

    /// Begins a turn of the driver, which was not looking for so long.
    pub(super) fn begin_turn(&mut self, late_us: u64) {
        self.turn.begin(late_us, &mut self.flights);
    }

    /// Something happened to a slot, which we may be late to see.
    #[inline]
    pub(super) fn look_at(&mut self, slot: Slot) -> &mut Flight {
        let flight = &mut self.flights[slot as usize];
        self.turn.credit(flight);
        flight
    }

    /// What the driver is to do, in order.
    pub(super) fn take_actions(&mut self, into: &mut Vec<SocketAction>) {
        into.clear();
        core::mem::swap(&mut self.actions, into);
        self.turn.hand_over(into);
    }
}

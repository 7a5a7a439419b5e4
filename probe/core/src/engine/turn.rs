//! How late a turn of the driver is: what we spend looking elsewhere is no origin's fault.

use super::boundary::{Slot, SocketAction};
use super::flight::Flight;
use crate::limits::{PUNCTUAL_US, STALL_US};

/// The driver's turn, and whom its lateness concerns.
#[derive(Debug, Default)]
pub(super) struct Turn {
    number: u32,
    /// How late its look at the events was.
    late_us: u32,
    /// Slots whose operation was handed to the driver in the last turn.
    submitted: Vec<Slot>,
}

impl Turn {
    /// A turn begins after we were not looking for so long. What the last one handed over
    /// may have waited for that long before it began.
    pub(super) fn begin(&mut self, late_us: u64, flights: &mut [Flight]) {
        let late = u32::try_from(late_us).unwrap_or(u32::MAX);
        self.late_us = if late_us > PUNCTUAL_US { late } else { 0 };
        self.number = self.number.wrapping_add(1);
        // However short: a long response takes many turns.
        for slot in self.submitted.drain(..) {
            flights[slot as usize].credit.needed(self.number, late);
        }
        if late_us >= STALL_US {
            for flight in flights {
                flight.credit.stalled(self.number, late);
            }
        }
    }

    /// Something happened to a flight that we may be late to see.
    #[inline]
    pub(super) const fn credit(&self, flight: &mut Flight) {
        flight.credit.needed(self.number, self.late_us);
    }

    /// The driver is handed these.
    pub(super) fn hand_over(&mut self, actions: &[SocketAction]) {
        for action in actions {
            if let SocketAction::Open(slot)
            | SocketAction::Exchange(slot)
            | SocketAction::Receive(slot) = *action
            {
                self.submitted.push(slot);
            }
        }
    }
}

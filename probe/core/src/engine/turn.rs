//! Extends the timeouts of the probes that a delayed iteration (turn) of the driver's loop affects,
//! so that a local delay does not fail their origins.

use super::boundary::{Slot, SocketAction};
use super::flight::Flight;
use crate::limits::{PUNCTUAL_US, STALL_US};

/// The current iteration of the driver's loop, with its delay and the slots that the delay affects.
#[derive(Debug, Default)]
pub(super) struct Turn {
    number: u32,
    /// The time by which this loop iteration's poll was late, in microseconds, or 0 if it was on
    /// time.
    late_us: u32,
    /// The slots whose operation was passed to the driver in the previous loop iteration.
    submitted: Vec<Slot>,
}

impl Turn {
    /// Begins a loop iteration that was delayed by `late_us`, and extends probe timeouts by that
    /// delay. The extension applies to the operations of the previous iteration, which may have
    /// started that much later. If the delay reaches `STALL_US`, it applies to all probes.
    pub(super) fn begin_turn(&mut self, late_us: u64, flights: &mut [Flight]) {
        let late = u32::try_from(late_us).unwrap_or(u32::MAX);
        self.late_us = if late_us > PUNCTUAL_US { late } else { 0 };
        self.number = self.number.wrapping_add(1);
        // Count even short delays, because they add up over the many turns of a long response.
        for slot in self.submitted.drain(..) {
            flights[slot as usize]
                .credit
                .add_turn_delay(self.number, late);
        }
        if late_us >= STALL_US {
            for flight in flights {
                flight.credit.add_stall(self.number, late);
            }
        }
    }

    /// Extends the timeout of `flight` by this loop iteration's delay, because the probe has an I/O
    /// event that the thread may have noticed late.
    #[inline]
    pub(super) const fn credit_delay(&self, flight: &mut Flight) {
        flight.credit.add_turn_delay(self.number, self.late_us);
    }

    /// Remembers the slots of `actions`, so that a delay of the next loop iteration extends the
    /// timeouts of their probes.
    pub(super) fn record_submitted(&mut self, actions: &[SocketAction]) {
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

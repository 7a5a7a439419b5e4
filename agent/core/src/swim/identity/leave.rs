//! Graceful departure. A leaving member announces its departure several times and then stops
//! sending, so the other members do not need to suspect it.

use watchfire_wire::Time;
use watchfire_wire::message::swim::{MemberState, Rumor, Swim as Body};

use crate::budget::Class;
use crate::swim::limits::{LEAVE_BROADCASTS, LEAVE_FANOUT, LEAVE_INTERVAL};
use crate::swim::outbox::Outbox;
use crate::swim::output::Output;

/// Whether this node is participating in the POP, leaving it or stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The node participates normally.
    Active,
    /// The node is announcing its departure, and the next broadcast is due at `next`.
    Leaving {
        remaining_broadcasts: u32,
        next: Time,
    },
    /// The node has left or has withdrawn after a name conflict. It ignores all packets and timers.
    Stopped,
}

impl Presence {
    /// Returns the state of a node that starts announcing its departure at `now`.
    pub(crate) const fn new_leaving(now: Time) -> Self {
        Self::Leaving {
            remaining_broadcasts: LEAVE_BROADCASTS,
            next: now,
        }
    }

    /// Returns the time of the next leave announcement.
    pub(crate) const fn next_deadline(self) -> Time {
        match self {
            Self::Leaving { next, .. } => next,
            Self::Active | Self::Stopped => Time::NEVER,
        }
    }

    /// Broadcasts the leave announcement again, or completes the departure if no broadcasts or no
    /// living members remain.
    pub(crate) fn advance_leave(&mut self, outbox: &mut Outbox<'_>) {
        let now = outbox.ctx.now;
        let Self::Leaving {
            remaining_broadcasts,
            next,
        } = self
        else {
            return;
        };
        if *remaining_broadcasts == 0 || outbox.members.living_count() == 0 {
            *self = Self::Stopped;
            outbox.ctx.out.push(Output::Departed);
            return;
        }
        *remaining_broadcasts -= 1;
        *next = now + LEAVE_INTERVAL;
        let leave_rumor = Rumor {
            about: outbox.local.actor,
            incarnation: outbox.local.incarnation,
            state: MemberState::Left,
        };
        let rng = &mut outbox.ctx.shared.rng;
        for node in outbox.members.pick_random_living(LEAVE_FANOUT, &[], rng) {
            if let Some(member) = outbox.members.get(node) {
                let (to, rumors) = (member.addr, vec![leave_rumor.clone()]);
                outbox.ctx.send(Class::Vital, to, Body::Gossip, rumors);
            }
        }
        outbox.dissemination.queue_piggyback(leave_rumor);
    }
}

//! The time, the store and the output queue that the node lends to ownership for each event.

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::{NodeId, Time};

use super::config::{OwnershipConfig, OwnershipCounters};
use crate::io::{Event, Output};
use crate::replica::Store;

/// The time, settings and node state that the ownership state machine needs to handle one event.
#[derive(Debug)]
pub struct Ctx<'a> {
    /// The current monotonic time.
    pub now: Time,
    /// The current wall-clock time, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The time for which no message has arrived from any member. See
    /// `Membership::silence_duration`.
    pub silence: Duration,
    /// The end time and the duration of the last period without a message from any member.
    pub last_silence: Option<(Time, Duration)>,
    /// The overload state of this node.
    pub load: Load,
    /// The ownership settings.
    pub config: &'a OwnershipConfig,
    /// This node's copy of all members' replicated verdict records (slots).
    pub store: &'a mut Store,
    /// The queue to which ownership appends its outputs.
    pub out: &'a mut VecDeque<Output>,
    /// The counters that ownership updates.
    pub counters: &'a mut OwnershipCounters,
}

/// The overload state of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Whether this node is *late*: its event loop, datagram reads or probes are behind schedule. A
    /// late node starts no action on the basis of failed probes or missing messages.
    pub late: bool,
    /// The time at which this node fell behind schedule, or the current time if it is not late.
    pub behind_since: Time,
    /// The time at which this node noticed the delay, or the current time if it is not late.
    pub late_since: Time,
}

impl Ctx<'_> {
    pub(super) const fn local_id(&self) -> NodeId {
        self.store.local_actor().node
    }

    pub(super) fn emit_event(&mut self, event: Event) {
        self.out.push_back(Output::Event(event));
    }
}

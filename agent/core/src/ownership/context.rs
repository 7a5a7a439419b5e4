//! What the shell lends to ownership for each change: the time, the map, and where
//! effects go.

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::{NodeId, Time};

use super::config::{OwnershipConfig, OwnershipCounters};
use crate::io::{Event, Output};
use crate::replica::Store;

/// What every change works with.
#[derive(Debug)]
pub struct Ctx<'a> {
    /// The time.
    pub now: Time,
    /// The same on the wall clock, milliseconds since 1970.
    pub wall_ms: u64,
    /// For how long no member was heard, see
    /// [`Membership::silence_duration`](crate::swim::Membership::silence_duration).
    pub silence: Duration,
    /// When the last such silence ended, and how long it lasted.
    pub last_silence: Option<(Time, Duration)>,
    /// How this node fares.
    pub load: Load,
    /// The knobs.
    pub config: &'a OwnershipConfig,
    /// The replicated map.
    pub store: &'a mut Store,
    /// Where effects go.
    pub out: &'a mut VecDeque<Output>,
    /// What is counted.
    pub counters: &'a mut OwnershipCounters,
}

/// How loaded this node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Its turns, the datagrams that it reads or its probes are late: it begins
    /// nothing on the strength of what it sees or does not hear.
    pub late: bool,
    /// Since when it has not kept up, or now.
    pub behind_since: Time,
    /// Since when it knows that, or now.
    pub late_since: Time,
}

impl Ctx<'_> {
    pub(super) const fn me(&self) -> NodeId {
        self.store.local_actor().node
    }

    pub(super) fn tell(&mut self, event: Event) {
        self.out.push_back(Output::Event(event));
    }
}

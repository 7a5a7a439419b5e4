//! Notices the members whose datagrams leave from another address than they advertise.
//!
//! Such a member answers pings, but all its other messages are ignored as possible replays. Only the ack
//! of the current ping counts, because that cannot be a replay.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use watchfire_wire::limits::MEMBERS;
use watchfire_wire::{Actor, NodeId, Time};

/// For each member whose last ack came from a wrong address: its instance, that address, and the time
/// of the first such ack.
#[derive(Clone, Debug, Default)]
pub(crate) struct WrongSources(BTreeMap<NodeId, (Actor, SocketAddr, Time)>);

impl WrongSources {
    pub(crate) fn on_wrong_address(&mut self, now: Time, sender: Actor, from: SocketAddr) {
        let earlier = self
            .0
            .get(&sender.node)
            .filter(|(actor, ..)| *actor == sender);
        let since = earlier.map_or(now, |&(.., since)| since);
        self.0.insert(sender.node, (sender, from, since));
        if self.0.len() > MEMBERS {
            // Some entries belong to former members, and a live one returns with its next ack.
            self.0.pop_first();
        }
    }

    pub(crate) fn on_advertised_address(&mut self, sender: NodeId) {
        self.0.remove(&sender);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Actor, SocketAddr, Time)> + '_ {
        self.0.values().copied()
    }
}

//! Deprecated aliases for released names of the membership protocol.

use core::net::SocketAddr;
use core::time::Duration;

use watchfire_wire::message::swim::{ArchivedRumor, ArchivedSwim, Rumor};
use watchfire_wire::{Actor, NodeId, Time};

use super::{Membership, Output};
use crate::budget::Allowance;

impl Membership {
    #[deprecated(note = "renamed to `handle_message`")]
    #[doc(hidden)]
    pub fn handle(
        &mut self,
        now: Time,
        from: SocketAddr,
        sender: Actor,
        body: &ArchivedSwim,
        rumors: &[ArchivedRumor],
        out: &mut Vec<Output>,
    ) {
        self.handle_message(now, from, sender, body, rumors, out);
    }

    #[deprecated(note = "renamed to `handle_rumors`")]
    #[doc(hidden)]
    pub fn hear(
        &mut self,
        now: Time,
        from: SocketAddr,
        sender: Actor,
        rumors: &[ArchivedRumor],
        out: &mut Vec<Output>,
    ) {
        self.handle_rumors(now, from, sender, rumors, out);
    }

    #[deprecated(note = "renamed to `living_count`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn living(&self) -> usize {
        self.living_count()
    }

    #[deprecated(note = "renamed to `view_digest`")]
    #[doc(hidden)]
    #[must_use]
    pub fn view(&self) -> u64 {
        self.view_digest()
    }

    #[deprecated(note = "renamed to `local_health_score`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn health(&self) -> u32 {
        self.local_health_score()
    }

    #[deprecated(note = "renamed to `negotiated_protocol`")]
    #[doc(hidden)]
    #[must_use]
    pub fn protocol(&self) -> u8 {
        self.negotiated_protocol()
    }

    #[deprecated(note = "renamed to `silence_duration`")]
    #[doc(hidden)]
    #[must_use]
    pub fn silence(&self, now: Time) -> Duration {
        self.silence_duration(now)
    }

    #[deprecated(note = "renamed to `had_peer_contact_within`")]
    #[doc(hidden)]
    #[must_use]
    pub fn was_answered_within(&self, now: Time, time: Duration) -> bool {
        self.had_peer_contact_within(now, time)
    }

    #[deprecated(note = "renamed to `take_piggyback_rumors`")]
    #[doc(hidden)]
    #[must_use]
    pub fn ride(&mut self, budget_bytes: usize) -> Vec<Rumor> {
        self.take_piggyback_rumors(budget_bytes)
    }

    #[deprecated(note = "renamed to `set_send_allowance`")]
    #[doc(hidden)]
    pub const fn set_spare(&mut self, spare: Allowance) {
        self.set_send_allowance(spare);
    }

    #[deprecated(note = "renamed to `set_overload_level`")]
    #[doc(hidden)]
    pub const fn set_late(&mut self, late: u32) {
        self.set_overload_level(late);
    }

    #[deprecated(note = "renamed to `ban_node`")]
    #[doc(hidden)]
    pub fn bar(&mut self, node: NodeId, out: &mut Vec<Output>) {
        self.ban_node(node, out);
    }

    #[deprecated(note = "renamed to `unban_node`")]
    #[doc(hidden)]
    pub fn unbar(&mut self, node: NodeId) {
        self.unban_node(node);
    }

    #[deprecated(note = "renamed to `set_wall_clock`")]
    #[doc(hidden)]
    pub const fn set_wall(&mut self, at_zero_ms: u64, synchronised: bool) {
        self.set_wall_clock(at_zero_ms, synchronised);
    }

    #[deprecated(note = "renamed to `set_replica_digest`")]
    #[doc(hidden)]
    pub const fn set_digest(&mut self, digest: u64) {
        self.set_replica_digest(digest);
    }

    #[deprecated(note = "renamed to `adopt_epoch`")]
    #[doc(hidden)]
    pub fn take_epoch(&mut self, now: Time, epoch: u64, out: &mut Vec<Output>) {
        self.adopt_epoch(now, epoch, out);
    }
}

//! Deprecated aliases for released methods of the crate's single-file modules.

use core::net::SocketAddr;

use watchfire_wire::Time;
use watchfire_wire::keys::KeyId;
use watchfire_wire::message::ArchivedPacket;

use crate::budget::{Allowance, Budget, Class};
use crate::gate::{FrameRefused, Gate, GateCounters, Sealing};
use crate::rng::Rng;

impl Class {
    #[deprecated(note = "renamed to `withheld_counter_name`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn counter(self) -> &'static str {
        self.withheld_counter_name()
    }
}

impl Allowance {
    #[deprecated(note = "renamed to `allows`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn has(self, class: Class) -> bool {
        self.allows(class)
    }

    #[deprecated(note = "renamed to `try_spend`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn take(&mut self, class: Class) -> bool {
        self.try_spend(class)
    }

    #[deprecated(note = "renamed to `force_spend`")]
    #[doc(hidden)]
    pub const fn spend(&mut self) {
        self.force_spend();
    }

    #[deprecated(note = "renamed to `available_datagrams`")]
    #[doc(hidden)]
    #[must_use]
    pub fn count(self, class: Class) -> usize {
        self.available_datagrams(class)
    }

    #[deprecated(note = "renamed to `fill_tenths`")]
    #[doc(hidden)]
    #[must_use]
    pub fn tenths(self) -> u32 {
        self.fill_tenths()
    }
}

impl Budget {
    #[deprecated(note = "renamed to `allowance`")]
    #[doc(hidden)]
    pub fn spare(&mut self, now: Time) -> Allowance {
        self.allowance(now)
    }

    #[deprecated(note = "renamed to `charge_datagram`")]
    #[doc(hidden)]
    pub fn spend(&mut self, now: Time, bytes: usize) {
        self.charge_datagram(now, bytes);
    }

    #[deprecated(note = "renamed to `try_grant_ack`")]
    #[doc(hidden)]
    pub fn may_ack(&mut self, now: Time, to: SocketAddr) -> bool {
        self.try_grant_ack(now, to)
    }

    #[deprecated(note = "renamed to `try_grant_bulk_frame`")]
    #[doc(hidden)]
    pub fn grant_bulk(&mut self, now: Time) -> bool {
        self.try_grant_bulk_frame(now)
    }

    #[deprecated(note = "renamed to `charge_bulk_frame`")]
    #[doc(hidden)]
    pub fn spend_bulk(&mut self, now: Time, bytes: usize) {
        self.charge_bulk_frame(now, bytes);
    }

    #[deprecated(note = "renamed to `next_bulk_send_time`")]
    #[doc(hidden)]
    #[must_use]
    pub fn bulk_at(&self) -> Time {
        self.next_bulk_send_time()
    }

    #[deprecated(note = "renamed to `record_withheld`")]
    #[doc(hidden)]
    pub const fn withhold(&mut self, class: Class) {
        self.record_withheld(class);
    }

    #[deprecated(note = "renamed to `withheld_counts`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn withheld(&self) -> &[u64; Class::ALL.len()] {
        self.withheld_counts()
    }

    #[deprecated(note = "renamed to `bulk_deferred_count`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn bulk_deferred(&self) -> u64 {
        self.bulk_deferred_count()
    }
}

impl Sealing {
    #[deprecated(note = "renamed to `key_ids`")]
    #[doc(hidden)]
    #[must_use]
    pub fn ids(&self) -> Vec<u32> {
        self.key_ids()
    }
}

impl GateCounters {
    #[deprecated(note = "renamed to `refused_total`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn refused(&self) -> u64 {
        self.refused_total()
    }
}

impl Gate {
    #[deprecated(note = "renamed to `open_datagram`")]
    #[doc(hidden)]
    pub fn open_from<'a>(
        &mut self,
        from: SocketAddr,
        bytes: &'a mut [u8],
    ) -> Result<&'a ArchivedPacket, FrameRefused> {
        self.open_datagram(from, bytes)
    }

    #[deprecated(note = "renamed to `confirm_sender_addr`")]
    #[doc(hidden)]
    pub fn at_home(&mut self, from: SocketAddr) {
        self.confirm_sender_addr(from);
    }

    #[deprecated(note = "renamed to `mark_key_reported`")]
    #[doc(hidden)]
    pub fn name_key(&mut self, id: KeyId) {
        self.mark_key_reported(id);
    }
}

impl Rng {
    #[deprecated(note = "renamed to `next_u64`")]
    #[doc(hidden)]
    #[must_use]
    pub fn u64(&mut self) -> u64 {
        self.next_u64()
    }

    #[deprecated(note = "renamed to `next_u32`")]
    #[doc(hidden)]
    #[must_use]
    pub fn u32(&mut self) -> u32 {
        self.next_u32()
    }

    #[deprecated(note = "renamed to `random_bytes`")]
    #[doc(hidden)]
    #[must_use]
    pub fn bytes<const N: usize>(&mut self) -> [u8; N] {
        self.random_bytes()
    }

    #[deprecated(note = "renamed to `random_below`")]
    #[doc(hidden)]
    #[must_use]
    pub fn below(&mut self, n: usize) -> usize {
        self.random_below(n)
    }
}

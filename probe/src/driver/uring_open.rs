//! Opens the connections of the io_uring driver.
//!
//! A socket comes from the pool if possible. Otherwise the ring creates it as a direct descriptor,
//! in one link with its options and its connect. If the kernel cannot do one of those steps in the
//! ring, system calls set up a regular descriptor instead, and the ring does the rest.

use std::io;

use io_uring::squeue::Flags;
use watchfire_probe_core::engine::{During, Endpoint, Engine, Slot, SocketMode};

use super::errno;
use super::features::Feature;
use super::socket::{SocketPlan, can_be_used_again, is_v6};
use super::uring::{ROOM_TO_END, UringDriver};
use super::uring_slots::{Descriptor, RingOp};

/// Maximum number of entries that open a connection, apart from its options: the close of an
/// evicted socket, a socket, a bind, a connect, its confirmation, and a disconnect or close.
const OPEN_ENTRIES: usize = 6;

impl UringDriver<'_> {
    pub(super) fn open(&mut self, engine: &Engine, slot: Slot) {
        if let Err(error) = self.try_open(engine, slot) {
            let is_half_open = engine.target(slot).socket_mode.is_half_open();
            self.refuse(slot, During::Open, errno(&error), is_half_open);
        }
    }

    fn try_open(&mut self, engine: &Engine, slot: Slot) -> io::Result<()> {
        let target = engine.target(slot);
        let v6 = is_v6(&target.addr);
        let egress = engine.egress(slot);
        let plans = self.plans;
        let ports = plans.ports_to(&target.addr, egress);
        let way = (egress.is_some() || ports.is_some())
            .then(|| (self.ways).plan(plans, egress, (target.socket_mode, v6, ports)));
        let plan = way.as_deref().unwrap_or(plans.of(target.socket_mode, v6));
        let entries = plan.options.len() + OPEN_ENTRIES;
        if !self.queue.reserve(entries, ROOM_TO_END) {
            return Err(io::Error::from_raw_os_error(libc::EBUSY));
        }
        let source = plan.next_source(&mut self.turn);
        let can_be_direct = self.can_be_direct(plan, target.socket_mode);
        // `getsockname` needs a regular descriptor, which the pool of a direct plan cannot supply.
        let needs_addresses = engine.needs_addresses(slot);
        let can_be_kept = plan.is_reusable
            && can_be_used_again(&target.addr)
            && !(can_be_direct && needs_addresses);
        let reused = can_be_kept.then(|| self.pool.take((plan.id, source)));
        let state = &mut self.memory.slots[slot as usize];
        state.begin(&target, &way, source, can_be_kept);
        state.peer = needs_addresses.then_some(target.addr);
        state.descriptor = reused.flatten();
        if state.descriptor.is_none() {
            self.make_room(slot, engine.slots_in_use() as usize);
            if can_be_direct && !needs_addresses {
                self.create_direct(slot, &target, plan, source);
            } else {
                let (socket, lease) = plans.open(plan, &target, source, false)?;
                let state = &mut self.memory.slots[slot as usize];
                state.descriptor = Some(Descriptor::Regular(socket));
                state.lease = lease;
            }
        }
        self.push_connect(slot, target.socket_mode, v6, can_be_kept);
        self.in_flight += 1;
        Ok(())
    }

    /// Returns whether the ring can perform every step of `plan`.
    fn can_be_direct(&self, plan: &SocketPlan, socket_mode: SocketMode) -> bool {
        let features = self.plans.features();
        features.has(Feature::DirectDescriptors)
            && features.has(Feature::RingSocketOptions)
            && (plan.sources.is_empty() || features.has(Feature::RingBind))
            && (socket_mode != SocketMode::Echo || features.has(Feature::RingPingOptions))
            && plan.emulated_ports.is_none()
    }

    /// Closes an idle socket if the new socket of `slot` would exceed a limit.
    fn make_room(&mut self, slot: Slot, slots_in_use: usize) {
        if let Some(Descriptor::Direct(index)) = self.pool.evict(slots_in_use) {
            self.push(self.tag(slot).close_evicted(index));
            self.free_indices.push(index);
        }
    }

    /// Queues the creation of a socket for `slot`, linked to the entry that follows.
    fn create_direct(&mut self, slot: Slot, target: &Endpoint, plan: &SocketPlan, source: usize) {
        // The file table has an entry for each slot, and `make_room` has left one free.
        let index = self.free_indices.pop().unwrap_or(u32::MAX);
        self.memory.slots[slot as usize].descriptor = Some(Descriptor::Direct(index));
        let tag = self.tag(slot);
        let v6 = is_v6(&target.addr);
        let quiet_link = Flags::IO_LINK | Flags::SKIP_SUCCESS;
        self.push(tag.socket(target.socket_mode, v6, quiet_link));
        for option in &plan.options {
            self.push(tag.option(option, RingOp::Option, quiet_link));
        }
        if let Some(source) = plan.sources.get(source) {
            self.push(tag.bind(source, v6, quiet_link));
        }
    }

    fn push_connect(&mut self, slot: Slot, socket_mode: SocketMode, v6: bool, can_be_kept: bool) {
        let tag = self.tag(slot);
        let addr = &self.memory.slots[slot as usize].addr;
        if socket_mode.is_half_open() {
            // The end comes whether the connect succeeds or not, and its
            // completion alone tells of success.
            let quiet_hardlink = Flags::IO_HARDLINK | Flags::SKIP_SUCCESS;
            let connect = tag.connect(addr, v6, quiet_hardlink);
            self.push(connect);
            self.push(tag.look(quiet_hardlink));
            self.push(if can_be_kept {
                tag.disconnect(&self.memory.nowhere)
            } else {
                tag.close()
            });
        } else if socket_mode.is_datagram() {
            // Nobody was asked, and a look would be an empty datagram.
            let connect = tag.connect(addr, v6, Flags::empty());
            self.push(connect);
        } else {
            let connect = tag.connect(addr, v6, Flags::IO_LINK | Flags::SKIP_SUCCESS);
            self.push(connect);
            self.push(tag.look(Flags::empty()));
        }
    }
}

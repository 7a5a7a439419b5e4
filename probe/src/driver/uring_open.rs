//! Opens the connections of the io_uring driver.
//!
//! A socket comes from the pool if possible. Otherwise the ring creates it as a direct descriptor,
//! in one chain with its options and its connect. If the kernel cannot do one of those steps in the
//! ring, system calls set up a regular descriptor instead, and the ring does the rest.

use std::io;

use io_uring::squeue::Flags;
use watchfire_probe_core::engine::{Completion, During, Endpoint, Engine, Slot, SocketMode};

use super::errno_of;
use super::features::Feature;
use super::socket::{SocketPlan, allows_socket_reuse};
use super::uring::{RESERVED_FOR_CLOSE, UringDriver};
use super::uring_slots::{Descriptor, RingOp};

/// Maximum number of entries that open a connection, apart from its options: the close of an
/// evicted socket, a socket, a bind, a connect, its confirmation, and a disconnect or close.
const OPEN_ENTRIES: usize = 6;

impl UringDriver<'_> {
    pub(super) fn open_connection(&mut self, engine: &Engine, slot: Slot) {
        if let Err(error) = self.try_open_connection(engine, slot) {
            self.queue_failure(slot, During::Open, errno_of(&error));
            let state = &mut self.memory.slots[slot as usize];
            state.open = false;
            state.busy = false;
            self.in_flight += 1;
            if engine.target(slot).socket_mode.is_half_open() {
                self.pending.push((slot, Completion::Closed));
            }
        }
    }

    fn try_open_connection(&mut self, engine: &Engine, slot: Slot) -> io::Result<()> {
        let target = engine.target(slot);
        let v6 = target.addr.is_ipv6();
        let egress = engine.egress(slot);
        let plans = self.plans;
        let ports = plans.ports_avoiding_self_connect(&target.addr, egress);
        let custom_plan = (egress.is_some() || ports.is_some()).then(|| {
            (self.plan_cache).get_or_build(plans, egress, (target.socket_mode, v6, ports))
        });
        let plan = custom_plan
            .as_deref()
            .unwrap_or(plans.default_plan(target.socket_mode, v6));
        let entries = plan.options.len() + OPEN_ENTRIES;
        if !self.queue.reserve(entries, RESERVED_FOR_CLOSE) {
            return Err(io::Error::from_raw_os_error(libc::EBUSY));
        }
        let source = plan.next_source_index(&mut self.source_counter);
        let can_be_direct = self.can_use_direct_descriptor(plan, target.socket_mode);
        // `getsockname` needs a regular descriptor, which the pool of a direct plan cannot supply.
        let needs_addresses = engine.needs_addresses(slot);
        let can_reuse = plan.is_reusable
            && allows_socket_reuse(&target.addr)
            && !(can_be_direct && needs_addresses);
        let reused = can_reuse.then(|| self.pool.take((plan.id, source)));
        let state = &mut self.memory.slots[slot as usize];
        state.begin_connection(&target, &custom_plan, source, can_reuse);
        state.peer = needs_addresses.then_some(target.addr);
        state.descriptor = reused.flatten();
        if state.descriptor.is_none() {
            self.evict_pooled_socket(slot, engine.slots_in_use() as usize);
            if can_be_direct && !needs_addresses {
                self.create_direct_socket(slot, &target, plan, source);
            } else {
                let (socket, lease) = plans.open_socket(plan, &target, source, false)?;
                let state = &mut self.memory.slots[slot as usize];
                state.descriptor = Some(Descriptor::Regular(socket));
                state.lease = lease;
            }
        }
        self.push_connect(slot, target.socket_mode, v6, can_reuse);
        self.in_flight += 1;
        Ok(())
    }

    /// Returns whether `io_uring` can perform all of the socket setup in `plan`, so that the socket
    /// needs no regular file descriptor.
    fn can_use_direct_descriptor(&self, plan: &SocketPlan, socket_mode: SocketMode) -> bool {
        let features = &self.plans.features;
        features.is_available(Feature::DirectDescriptors)
            && features.is_available(Feature::RingSocketOptions)
            && (plan.sources.is_empty() || features.is_available(Feature::RingBind))
            && (socket_mode != SocketMode::Echo || features.is_available(Feature::RingPingOptions))
            && plan.emulated_ports.is_none()
    }

    /// Closes a pooled socket if creating a new socket for `slot` would exceed a limit.
    fn evict_pooled_socket(&mut self, slot: Slot, slots_in_use: usize) {
        if let Some(Descriptor::Direct(index)) = self.pool.evict_if_full(slots_in_use) {
            self.push_entry(self.entry_builder(slot).close_evicted(index));
            self.free_indices.push(index);
        }
    }

    /// Queues the creation of a socket for `slot`, linked to the entry that follows.
    fn create_direct_socket(
        &mut self,
        slot: Slot,
        target: &Endpoint,
        plan: &SocketPlan,
        source: usize,
    ) {
        // The file table has an entry for each slot, and `evict_pooled_socket` has left one free.
        let index = self.free_indices.pop().unwrap_or(u32::MAX);
        self.memory.slots[slot as usize].descriptor = Some(Descriptor::Direct(index));
        let builder = self.entry_builder(slot);
        let v6 = target.addr.is_ipv6();
        let quiet_link = Flags::IO_LINK | Flags::SKIP_SUCCESS;
        self.push_entry(builder.create_socket(target.socket_mode, v6, quiet_link));
        for option in &plan.options {
            self.push_entry(builder.set_option(option, RingOp::Option, quiet_link));
        }
        if let Some(source) = plan.sources.get(source) {
            self.push_entry(builder.bind(source, v6, quiet_link));
        }
    }

    fn push_connect(&mut self, slot: Slot, socket_mode: SocketMode, v6: bool, can_reuse: bool) {
        let builder = self.entry_builder(slot);
        let addr = &self.memory.slots[slot as usize].addr;
        if socket_mode.is_half_open() {
            // The final close or disconnect runs whether or not the connect succeeds. On success,
            // it is the only operation that posts a completion.
            let quiet_hardlink = Flags::IO_HARDLINK | Flags::SKIP_SUCCESS;
            let connect = builder.connect(addr, v6, quiet_hardlink);
            self.push_entry(connect);
            self.push_entry(builder.confirm_connect(quiet_hardlink));
            self.push_entry(if can_reuse {
                builder.disconnect(&self.memory.af_unspec)
            } else {
                builder.close()
            });
        } else if socket_mode.is_datagram() {
            // A datagram connect sends nothing, so there is nothing to confirm. The zero-length
            // send would also transmit an empty datagram.
            let connect = builder.connect(addr, v6, Flags::empty());
            self.push_entry(connect);
        } else {
            let connect = builder.connect(addr, v6, Flags::IO_LINK | Flags::SKIP_SUCCESS);
            self.push_entry(connect);
            self.push_entry(builder.confirm_connect(Flags::empty()));
        }
    }
}

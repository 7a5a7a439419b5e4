//! Builds the submission queue entries of the io_uring driver. Each operation has one function,
//! which also sets the `user_data` that identifies its completion.

use core::ffi::c_void;
use std::os::fd::AsRawFd;

use io_uring::squeue::{Entry, Flags};
use io_uring::{opcode, types};
use watchfire_probe_core::engine::{Slot, SocketMode};

use super::socket::{Sockaddr, SocketOption, socket_type_and_protocol};
use super::uring_slots::{Descriptor, RingOp, encode_user_data};

/// `IORING_RECVSEND_POLL_FIRST`, which makes the kernel wait for readiness before it tries to
/// receive. A response cannot arrive before its request, so an immediate attempt would be wasted.
const POLL_FIRST: u16 = 1;

/// Builds submission queue entries for one slot, using the slot's current generation and
/// descriptor.
#[derive(Clone, Copy)]
pub(super) struct EntryBuilder {
    slot: Slot,
    generation: u32,
    /// The number of the slot's descriptor, or -1 if it has none.
    number: i32,
    is_direct: bool,
}

impl EntryBuilder {
    pub(super) fn new(slot: Slot, generation: u32, descriptor: Option<&Descriptor>) -> Self {
        let (number, is_direct) = match descriptor {
            Some(Descriptor::Direct(index)) => (*index as i32, true),
            Some(Descriptor::Regular(socket)) => (socket.as_raw_fd(), false),
            None => (-1, false),
        };
        Self {
            slot,
            generation,
            number,
            is_direct,
        }
    }

    /// Returns the descriptor for an entry that also carries [`fd_flags`](Self::fd_flags).
    const fn fd(self) -> types::Fd {
        types::Fd(self.number)
    }

    const fn fd_flags(self) -> Flags {
        if self.is_direct {
            Flags::FIXED_FILE
        } else {
            Flags::empty()
        }
    }

    const fn user_data_for(self, op: RingOp) -> u64 {
        encode_user_data(op, self.generation, self.slot)
    }

    /// Completes an `entry` that operates on the descriptor, and labels its completion as `op`.
    fn finish_entry(self, entry: Entry, op: RingOp, flags: Flags) -> Entry {
        let entry = entry.flags(self.fd_flags() | flags);
        entry.user_data(self.user_data_for(op))
    }

    pub(super) fn create_socket(self, socket_mode: SocketMode, v6: bool, flags: Flags) -> Entry {
        let (kind, protocol) = socket_type_and_protocol(socket_mode, v6);
        let family = if v6 { libc::AF_INET6 } else { libc::AF_INET };
        let destination = types::DestinationSlot::try_from_slot_target(self.number as u32).ok();
        opcode::Socket::new(family, kind, protocol)
            .file_index(destination)
            .build()
            .flags(flags)
            .user_data(self.user_data_for(RingOp::Socket))
    }

    /// Builds an entry that sets `option`. `op` labels the completion as part of opening or of
    /// closing the connection.
    pub(super) fn set_option(self, option: &SocketOption, op: RingOp, flags: Flags) -> Entry {
        let (level, name) = (option.level as u32, option.name as u32);
        let (value, length) = option.raw_value();
        let call = opcode::SetSockOpt::new(self.fd(), level, name, value, length);
        self.finish_entry(call.build(), op, flags)
    }

    pub(super) fn bind(self, source: &Sockaddr, v6: bool, flags: Flags) -> Entry {
        let (addr, length) = source.as_raw(v6);
        let call = opcode::Bind::new(self.fd(), addr, length);
        self.finish_entry(call.build(), RingOp::Option, flags)
    }

    pub(super) fn connect(self, addr: &Sockaddr, v6: bool, flags: Flags) -> Entry {
        let (addr, length) = addr.as_raw(v6);
        let call = opcode::Connect::new(self.fd(), addr, length);
        self.finish_entry(call.build(), RingOp::Connect, flags)
    }

    /// Builds a zero-length send that verifies that the connection is established.
    ///
    /// If an ICMP error arrives while the connect operation holds the socket lock, the kernel
    /// completes the connect without an error although it was rejected. A zero-length send succeeds
    /// only on an established connection.
    pub(super) fn confirm_connect(self, flags: Flags) -> Entry {
        let call = opcode::Send::new(self.fd(), core::ptr::null(), 0)
            .flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL);
        self.finish_entry(call.build(), RingOp::ConfirmConnect, flags)
    }

    pub(super) fn send(self, bytes: &[u8], flags: Flags) -> Entry {
        let call = opcode::Send::new(self.fd(), bytes.as_ptr(), bytes.len() as u32)
            .flags(libc::MSG_WAITALL | libc::MSG_NOSIGNAL);
        self.finish_entry(call.build(), RingOp::Send, flags)
    }

    pub(super) fn receive(self, buffer: &mut [u8]) -> Entry {
        let call = opcode::Recv::new(self.fd(), buffer.as_mut_ptr(), buffer.len() as u32)
            .ioprio(POLL_FIRST);
        self.finish_entry(call.build(), RingOp::Receive, Flags::empty())
    }

    /// Builds an entry that receives a datagram and its sender's address through `header`.
    pub(super) fn receive_from(self, header: *mut libc::msghdr) -> Entry {
        let call = opcode::RecvMsg::new(self.fd(), header).ioprio(POLL_FIRST);
        self.finish_entry(call.build(), RingOp::Receive, Flags::empty())
    }

    /// Builds an entry that discards the oldest message in the socket's error queue. A socket with
    /// a message in that queue always polls as ready, so a receive on it would spin.
    pub(super) fn discard_error(self) -> Entry {
        let call = opcode::Recv::new(self.fd(), core::ptr::null_mut(), 0)
            .flags(libc::MSG_ERRQUEUE | libc::MSG_DONTWAIT);
        self.finish_entry(
            call.build(),
            RingOp::Reset,
            Flags::IO_HARDLINK | Flags::SKIP_SUCCESS,
        )
    }

    /// Builds an entry that cancels the operation in progress on the descriptor. The entry does not
    /// use `IORING_ASYNC_CANCEL_ALL`, which reports success even if it finds nothing. A slot runs
    /// one operation at a time, so that flag is not needed.
    pub(super) fn cancel(self) -> Entry {
        let target = if self.is_direct {
            types::CancelBuilder::fd(types::Fixed(self.number as u32))
        } else {
            types::CancelBuilder::fd(types::Fd(self.number))
        };
        opcode::AsyncCancel2::new(target)
            .build()
            .flags(Flags::SKIP_SUCCESS)
            .user_data(self.user_data_for(RingOp::Cancel))
    }

    /// Builds an entry that cancels a send that runs concurrently with a receive.
    pub(super) fn cancel_send(self, flags: Flags) -> Entry {
        opcode::AsyncCancel::new(self.user_data_for(RingOp::Send))
            .build()
            .flags(flags)
            .user_data(self.user_data_for(RingOp::Reset))
    }

    /// Builds an entry that closes a direct descriptor. For a regular descriptor, the entry is a
    /// no-op, and the driver closes the socket when the entry completes.
    pub(super) fn close(self) -> Entry {
        let entry = if self.is_direct {
            opcode::Close::new(types::Fixed(self.number as u32)).build()
        } else {
            opcode::Nop::new().build()
        };
        entry.user_data(self.user_data_for(RingOp::Close))
    }

    /// Builds an entry that closes the pooled socket at `index` of the file table. The kernel
    /// closes it before it reads the next entry.
    pub(super) fn close_evicted(self, index: u32) -> Entry {
        opcode::Close::new(types::Fixed(index))
            .build()
            .flags(Flags::SKIP_SUCCESS)
            .user_data(self.user_data_for(RingOp::Reset))
    }

    /// Builds an entry that connects to the `AF_UNSPEC` address `af_unspec`. This resets the
    /// connection and leaves the socket ready for reuse.
    pub(super) fn disconnect(self, af_unspec: &Sockaddr) -> Entry {
        let (af_unspec, length) = af_unspec.as_raw(false);
        let call = opcode::Connect::new(self.fd(), af_unspec, length);
        self.finish_entry(call.build(), RingOp::Disconnect, Flags::empty())
    }
}

/// Builds an entry that reads the wake-up eventfd `fd` into `counter`.
pub(super) fn read_eventfd(fd: std::os::fd::RawFd, counter: &mut u64) -> Entry {
    let counter: *mut c_void = core::ptr::from_mut(counter).cast();
    opcode::Read::new(types::Fd(fd), counter.cast(), 8)
        .build()
        .user_data(encode_user_data(RingOp::Wake, 0, 0))
}

//! Entries of the ring as this driver writes them: one function for each operation,
//! and what each of its completions is called.

use core::ffi::c_void;
use std::os::fd::AsRawFd;

use io_uring::squeue::{Entry, Flags};
use io_uring::{opcode, types};
use watchfire_probe_core::engine::{Slot, SocketMode};

use super::socket::{Sockaddr, SocketOption, kind_of};
use super::uring_slots::{Descriptor, RingOp, tag};

/// `IORING_RECVSEND_POLL_FIRST`: nothing can have come before it was asked
/// for, so do not look before it has.
const POLL_FIRST: u16 = 1;

/// A slot in one of its lives.
#[derive(Clone, Copy)]
pub(super) struct SlotGeneration {
    slot: Slot,
    generation: u32,
    /// The number of the slot's descriptor, or -1 if it has none.
    number: i32,
    is_direct: bool,
}

impl SlotGeneration {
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

    const fn tag(self, op: RingOp) -> u64 {
        tag(op, self.generation, self.slot)
    }

    pub(super) fn socket(self, socket_mode: SocketMode, v6: bool, flags: Flags) -> Entry {
        let (kind, protocol) = kind_of(socket_mode, v6);
        let family = if v6 { libc::AF_INET6 } else { libc::AF_INET };
        let place = types::DestinationSlot::try_from_slot_target(self.number as u32).ok();
        opcode::Socket::new(family, kind, protocol)
            .file_index(place)
            .build()
            .flags(flags)
            .user_data(self.tag(RingOp::Socket))
    }

    /// `op` is for what its completion means: part of an open, or of an end.
    pub(super) fn option(self, option: &SocketOption, op: RingOp, flags: Flags) -> Entry {
        let (level, name) = (option.level as u32, option.name as u32);
        let (value, length) = option.value();
        opcode::SetSockOpt::new(self.fd(), level, name, value, length)
            .build()
            .flags(self.fd_flags())
            .flags(flags)
            .user_data(self.tag(op))
    }

    pub(super) fn bind(self, source: &Sockaddr, v6: bool, flags: Flags) -> Entry {
        let (addr, length) = source.raw(v6);
        opcode::Bind::new(self.fd(), addr, length)
            .build()
            .flags(self.fd_flags())
            .flags(flags)
            .user_data(self.tag(RingOp::Option))
    }

    pub(super) fn connect(self, addr: &Sockaddr, v6: bool, flags: Flags) -> Entry {
        let (addr, length) = addr.raw(v6);
        opcode::Connect::new(self.fd(), addr, length)
            .build()
            .flags(self.fd_flags())
            .flags(flags)
            .user_data(self.tag(RingOp::Connect))
    }

    /// Asks whether the connection really stands. The kernel completes a
    /// connect without an error although it was refused, if an ICMP message
    /// came while the connect itself still held the socket. Sending nothing
    /// succeeds on a connection that stands, and on no other.
    pub(super) fn look(self, flags: Flags) -> Entry {
        opcode::Send::new(self.fd(), core::ptr::null(), 0)
            .flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
            .build()
            .flags(self.fd_flags())
            .flags(flags)
            .user_data(self.tag(RingOp::Look))
    }

    pub(super) fn send(self, bytes: &[u8], flags: Flags) -> Entry {
        opcode::Send::new(self.fd(), bytes.as_ptr(), bytes.len() as u32)
            .flags(libc::MSG_WAITALL | libc::MSG_NOSIGNAL)
            .build()
            .flags(self.fd_flags())
            .flags(flags)
            .user_data(self.tag(RingOp::Send))
    }

    pub(super) fn receive(self, buffer: &mut [u8]) -> Entry {
        opcode::Recv::new(self.fd(), buffer.as_mut_ptr(), buffer.len() as u32)
            .ioprio(POLL_FIRST)
            .build()
            .flags(self.fd_flags())
            .user_data(self.tag(RingOp::Receive))
    }

    /// Receives a datagram together with its sender.
    pub(super) fn receive_from(self, envelope: *mut libc::msghdr) -> Entry {
        opcode::RecvMsg::new(self.fd(), envelope)
            .ioprio(POLL_FIRST)
            .build()
            .flags(self.fd_flags())
            .user_data(self.tag(RingOp::Receive))
    }

    /// Discards the oldest message in the socket's error queue. A socket with a message in
    /// that queue always polls as ready, so a receive on it would spin.
    pub(super) fn discard_error(self) -> Entry {
        opcode::Recv::new(self.fd(), core::ptr::null_mut(), 0)
            .flags(libc::MSG_ERRQUEUE | libc::MSG_DONTWAIT)
            .build()
            .flags(self.fd_flags())
            .flags(Flags::IO_HARDLINK | Flags::SKIP_SUCCESS)
            .user_data(self.tag(RingOp::Reset))
    }

    /// Cancels what is in progress on the descriptor. Not all of its operations, which
    /// are one at a time anyway: that would call it a success to find none.
    pub(super) fn cancel(self) -> Entry {
        let target = if self.is_direct {
            types::CancelBuilder::fd(types::Fixed(self.number as u32))
        } else {
            types::CancelBuilder::fd(types::Fd(self.number))
        };
        opcode::AsyncCancel2::new(target)
            .build()
            .flags(Flags::SKIP_SUCCESS)
            .user_data(self.tag(RingOp::Cancel))
    }

    /// Cancels a send beside a receive.
    pub(super) fn cancel_send(self, flags: Flags) -> Entry {
        opcode::AsyncCancel::new(self.tag(RingOp::Send))
            .build()
            .flags(flags)
            .user_data(self.tag(RingOp::Reset))
    }

    /// Closes a direct descriptor. The driver closes a regular descriptor when this completes.
    pub(super) fn close(self) -> Entry {
        let entry = if self.is_direct {
            opcode::Close::new(types::Fixed(self.number as u32)).build()
        } else {
            opcode::Nop::new().build()
        };
        entry.user_data(self.tag(RingOp::Close))
    }

    /// Closes the idle socket at `index`. The kernel does so before it reads the next entry.
    pub(super) fn close_evicted(self, index: u32) -> Entry {
        opcode::Close::new(types::Fixed(index))
            .build()
            .flags(Flags::SKIP_SUCCESS)
            .user_data(self.tag(RingOp::Reset))
    }

    /// Connects to nowhere: a reset, after which the socket is as new.
    pub(super) fn disconnect(self, nowhere: &Sockaddr) -> Entry {
        let (nowhere, length) = nowhere.raw(false);
        opcode::Connect::new(self.fd(), nowhere, length)
            .build()
            .flags(self.fd_flags())
            .user_data(self.tag(RingOp::Disconnect))
    }
}

/// Reads the doorbell of other threads.
pub(super) fn wake(fd: std::os::fd::RawFd, word: &mut u64) -> Entry {
    let word: *mut c_void = core::ptr::from_mut(word).cast();
    opcode::Read::new(types::Fd(fd), word.cast(), 8)
        .build()
        .user_data(tag(RingOp::Wake, 0, 0))
}

//! Captures the source address of a received datagram. Even a connected ping socket receives every
//! echo reply that carries its identifier, from any sender.

use core::ptr;

use super::socket::Sockaddr;

/// The arguments of a `recvmsg` call, including the storage for the sender's address. The structure
/// points into itself, so it must stay in its box.
pub(super) struct RecvMsgHeader {
    message: libc::msghdr,
    part: libc::iovec,
    from: Sockaddr,
}

impl RecvMsgHeader {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self {
            // SAFETY: `msghdr` contains only raw pointers and integers, for which zero is valid.
            message: unsafe { core::mem::zeroed() },
            part: libc::iovec {
                iov_base: ptr::null_mut(),
                iov_len: 0,
            },
            from: Sockaddr::af_unspec(),
        })
    }

    /// Prepares the header to receive one datagram into `buffer`, and returns a pointer for
    /// `recvmsg`.
    pub(super) fn prepare_receive(self: &mut Box<Self>, buffer: &mut [u8]) -> *mut libc::msghdr {
        self.from = Sockaddr::new(([0; 16], 0).into());
        self.part.iov_base = buffer.as_mut_ptr().cast();
        self.part.iov_len = buffer.len();
        self.message.msg_name = ptr::from_mut(&mut self.from).cast();
        self.message.msg_namelen = size_of::<Sockaddr>() as libc::socklen_t;
        self.message.msg_iov = &raw mut self.part;
        self.message.msg_iovlen = 1;
        &raw mut self.message
    }

    /// Returns whether the datagram came from the IP address of `addr`. `v6` selects the address
    /// family.
    pub(super) fn is_from_address(&self, addr: &Sockaddr, v6: bool) -> bool {
        self.from.has_same_ip(addr, v6)
    }
}

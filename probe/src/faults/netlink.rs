//! A minimal rtnetlink client. Its requests need no privileges.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};

/// The size of `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;

/// The size of the largest datagram that the kernel uses for a dump.
const DATAGRAM_BYTES: usize = 32 << 10;

/// A request that is being built.
pub(super) struct Request(Vec<u8>);

impl Request {
    /// Starts a request of the type `kind`. `head` is the fixed structure of that type.
    pub(super) fn new(kind: u16, head: &[u8]) -> Self {
        let mut bytes = vec![0; HEADER_BYTES];
        bytes[4..6].copy_from_slice(&kind.to_ne_bytes());
        bytes.extend(head);
        Self(bytes)
    }

    /// Appends the attribute `kind`.
    pub(super) fn with(mut self, kind: u16, value: &[u8]) -> Self {
        self.0.extend((4 + value.len() as u16).to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    /// Requests one object, and returns the payload of the reply.
    pub(super) fn get(self) -> io::Result<Vec<u8>> {
        self.receive_first(0)
    }

    /// Requests a list, and returns the payload of its first object.
    pub(super) fn dump_first(self) -> io::Result<Vec<u8>> {
        self.receive_first(libc::NLM_F_DUMP)
    }

    /// Requests a list, and calls `visit` with the payload of each object.
    pub(super) fn dump(self, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
        self.exchange(libc::NLM_F_DUMP, |payload| {
            visit(payload);
            true
        })
    }

    fn receive_first(self, flags: i32) -> io::Result<Vec<u8>> {
        let mut first = None;
        self.exchange(flags, |payload| {
            first = Some(payload.to_vec());
            false
        })?;
        first.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Sends the request, and calls `visit` with each reply until it returns `false`.
    fn exchange(mut self, flags: i32, mut visit: impl FnMut(&[u8]) -> bool) -> io::Result<()> {
        let length = self.0.len() as u32;
        self.0[..4].copy_from_slice(&length.to_ne_bytes());
        self.0[6..8].copy_from_slice(&((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes());
        // The kernel queues each reply during the preceding call, so there is no need to wait.
        let socket = socket(
            AddressFamily::Netlink,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK,
            SockProtocol::NetlinkRoute,
        )?;
        send(socket.as_raw_fd(), &self.0, MsgFlags::empty())?;
        let mut buffer = vec![0; DATAGRAM_BYTES];
        loop {
            let received = recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
            let mut rest = &buffer[..received];
            while let Some(length) = read_u32(rest, 0) {
                let payload = rest
                    .get(HEADER_BYTES..length as usize)
                    .ok_or_else(malformed)?;
                let kind = i32::from(u16::from_ne_bytes([rest[4], rest[5]]));
                if matches!(kind, libc::NLMSG_ERROR | libc::NLMSG_DONE) {
                    return match read(payload, 0).map_or(0, i32::from_ne_bytes) {
                        0 => Ok(()),
                        error => Err(io::Error::from_raw_os_error(error.saturating_neg())),
                    };
                }
                if !visit(payload) {
                    return Ok(());
                }
                let next = (length as usize).next_multiple_of(4);
                rest = rest.get(next..).unwrap_or_default();
            }
        }
    }
}

pub(super) fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "unexpected netlink reply")
}

/// Returns the value of the attribute `kind`. The attributes in `bytes` begin at `offset`.
pub(super) fn find_attribute(bytes: &[u8], offset: usize, kind: u16) -> Option<&[u8]> {
    let mut rest = bytes.get(offset..)?;
    loop {
        let length = usize::from(u16::from_ne_bytes(read(rest, 0)?));
        let value = rest.get(4..length)?;
        if u16::from_ne_bytes(read(rest, 2)?) & libc::NLA_TYPE_MASK as u16 == kind {
            return Some(value);
        }
        rest = rest.get(length.next_multiple_of(4)..)?;
    }
}

/// Returns the `N` bytes at `offset`.
pub(super) fn read<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

pub(super) fn read_u32(bytes: &[u8], offset: usize) -> Option<u32> {
    read(bytes, offset).map(u32::from_ne_bytes)
}

/// Returns the address family and the bytes of `address`.
pub(super) fn encode_address(address: IpAddr) -> (u8, Vec<u8>) {
    match address {
        IpAddr::V4(it) => (libc::AF_INET as u8, it.octets().to_vec()),
        IpAddr::V6(it) => (libc::AF_INET6 as u8, it.octets().to_vec()),
    }
}

pub(super) fn decode_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

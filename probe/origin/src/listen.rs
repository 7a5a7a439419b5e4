//! The farm's listening sockets: either one socket per origin, or one wildcard socket per thread.
//! This module also implements the `refuse` and `blackhole` faults for new connections.
//!
//! A wildcard socket accepts connections on all of 127.0.0.0/8. It is bound to `lo` with
//! `SO_BINDTODEVICE`, which excludes packets from every other interface, regardless of their
//! destination address.
//!
//! A classic BPF filter on the listening socket drops SYNs, so the host's firewall rules stay
//! unchanged. The kernel refuses a SYN only if no listening socket matches it. A wildcard socket
//! always matches, so `refuse` requires one socket per origin.

use core::ops::Range;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use mio::net::TcpListener;
use socket2::{Domain, Protocol, SockAddr, SockFilter, SockRef, Socket, Type};

use crate::fault::OriginFault;
use crate::limits::{BACKLOG, DROPPED_RANGES_MAX};

/// A listening socket of one thread.
#[derive(Debug)]
pub(crate) struct Listener {
    /// The index of the origin that this socket serves, or `None` for a wildcard socket.
    pub(crate) origin: Option<u32>,
    /// The bound address. For a wildcard socket, the IP address is unspecified.
    pub(crate) address: SocketAddr,
    /// The listening socket, or `None` while the origin refuses connections.
    pub(crate) socket: Option<TcpListener>,
    /// Whether a filter that drops SYNs is attached to the socket.
    pub(crate) drops: bool,
}

/// Whether applying a fault to a listener opened a new socket.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Changed {
    /// No socket was opened.
    No,
    /// A new socket was opened, and the caller must register it with the poller.
    Opened,
}

impl Listener {
    /// Opens the listening socket of one origin; port 0 lets the kernel choose.
    pub(crate) fn of_origin(origin: u32, address: SocketAddr) -> io::Result<Self> {
        let (socket, address) = open(address, Sharing::None)?;
        Ok(Self {
            origin: Some(origin),
            address,
            socket: Some(socket),
            drops: false,
        })
    }

    /// Opens a wildcard socket for all origins. `SO_REUSEPORT` lets each thread open one on the
    /// same port.
    pub(crate) fn wildcard(port: u16) -> io::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        let (socket, address) = open(address, Sharing::Loopback)?;
        Ok(Self {
            origin: None,
            address,
            socket: Some(socket),
            drops: false,
        })
    }

    /// Opens one of the sockets with which several threads serve the only origin of a farm.
    pub(crate) fn of_thread(address: SocketAddr) -> io::Result<Self> {
        let (socket, address) = open(address, Sharing::Address)?;
        Ok(Self {
            origin: Some(0),
            address,
            socket: Some(socket),
            drops: false,
        })
    }

    /// Applies `fault` to a single origin's listener by closing, reopening or filtering its socket.
    pub(crate) fn apply_fault(&mut self, fault: Option<OriginFault>) -> io::Result<Changed> {
        if fault == Some(OriginFault::Refuse) {
            self.socket = None;
            self.drops = false;
            return Ok(Changed::No);
        }
        let changed = if self.socket.is_none() {
            self.socket = Some(open(self.address, Sharing::None)?.0);
            Changed::Opened
        } else {
            Changed::No
        };
        self.set_drops(fault == Some(OriginFault::Blackhole), &[DROP_ALL])?;
        Ok(changed)
    }

    /// Replaces a wildcard socket's filter, so that it drops only SYNs to the IPv4 addresses in
    /// `ranges`.
    pub(crate) fn drop_ranges(&mut self, ranges: &[Range<u32>]) -> io::Result<()> {
        self.drops &= ranges.is_empty(); // A filter in place must be replaced.
        self.set_drops(!ranges.is_empty(), &drop_program(ranges))
    }

    fn set_drops(&mut self, drops: bool, program: &[SockFilter]) -> io::Result<()> {
        if let Some(socket) = &self.socket
            && drops != self.drops
        {
            let socket = SockRef::from(socket);
            if drops {
                socket.attach_filter(program)?;
            } else {
                socket.detach_filter()?;
            }
            self.drops = drops;
        }
        Ok(())
    }
}

/// Attaches a filter that drops all incoming packets of `socket`, to simulate packet loss.
pub(crate) fn drop_packets(socket: &SockRef<'_>) -> io::Result<()> {
    socket.attach_filter(&[DROP_ALL])
}

/// The way in which the threads of a farm share a port.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sharing {
    /// One thread has the only socket for the address.
    None,
    /// Each thread has a socket for the address.
    Address,
    /// Each thread has a socket for all addresses of the loopback device.
    Loopback,
}

fn open(address: SocketAddr, sharing: Sharing) -> io::Result<(TcpListener, SocketAddr)> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.set_reuse_port(sharing != Sharing::None)?;
    if sharing == Sharing::Loopback {
        socket.bind_device(Some(b"lo"))?;
    }
    socket.bind(&SockAddr::from(address))?;
    socket.listen(BACKLOG)?;
    let bound = socket
        .local_addr()?
        .as_socket()
        .expect("a TCP socket has an IP address");
    Ok((TcpListener::from_std(socket.into()), bound))
}

// Classic BPF opcodes from <linux/filter.h>.
const LOAD_WORD: u16 = 0x20;
const JUMP_IF_AT_LEAST: u16 = 0x35;
const JUMP_IF_ABOVE: u16 = 0x25;
const RETURN: u16 = 0x06;
/// Offset of the IPv4 destination, counted from the network header.
const DESTINATION: u32 = 0xfff0_0000 + 16;

const DROP_ALL: SockFilter = SockFilter::new(RETURN, 0, 0, 0);
const KEEP: SockFilter = SockFilter::new(RETURN, 0, 0, u32::MAX);

/// Returns a classic BPF program that drops packets whose IPv4 destination is in one of `ranges`.
fn drop_program(ranges: &[Range<u32>]) -> Vec<SockFilter> {
    debug_assert!(ranges.len() <= DROPPED_RANGES_MAX);
    let mut program = vec![SockFilter::new(LOAD_WORD, 0, 0, DESTINATION)];
    for range in ranges {
        program.extend([
            SockFilter::new(JUMP_IF_AT_LEAST, 0, 2, range.start),
            SockFilter::new(JUMP_IF_ABOVE, 1, 0, range.end - 1),
            DROP_ALL,
        ]);
    }
    program.push(KEEP);
    program
}

//! What every probe's socket is given before it connects, worked out once.

use core::ffi::c_int;
use core::net::{IpAddr, SocketAddr};
use core::sync::atomic::{AtomicU64, Ordering};
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use nix::sys::socket::SockaddrStorage;
use socket2::{Domain, Protocol, Socket, Type};
use watchfire_probe_core::Egress;
use watchfire_probe_core::engine::{Endpoint, SocketMode};
use watchfire_probe_core::limits::INTERFACE_BYTES;

use super::features::{Feature, Features};
use super::ports::{PortAllocator, PortLease, Ports, overlap};
use crate::host;
use crate::options::Options;

/// One socket option with its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SocketOption {
    pub(crate) level: c_int,
    pub(crate) name: c_int,
    value: [u32; 4],
    length: u32,
}

impl SocketOption {
    const fn word(level: c_int, name: c_int, value: u32) -> Self {
        Self {
            level,
            name,
            value: [value, 0, 0, 0],
            length: 4,
        }
    }

    /// Leave by this interface, whose name is short enough: it was validated.
    fn by_interface(name: &str) -> Self {
        let mut bytes = [0; 16];
        let length = name.len().min(INTERFACE_BYTES);
        bytes[..length].copy_from_slice(&name.as_bytes()[..length]);
        let mut value = [0; 4];
        for (word, four) in value.iter_mut().zip(bytes.chunks_exact(4)) {
            *word = u32::from_ne_bytes([four[0], four[1], four[2], four[3]]);
        }
        Self {
            level: libc::SOL_SOCKET,
            name: libc::SO_BINDTODEVICE,
            value,
            length: 16,
        }
    }

    /// Close with a reset.
    pub(crate) const fn reset_on_close() -> Self {
        // A `struct linger`: on, for no time.
        Self {
            level: libc::SOL_SOCKET,
            name: libc::SO_LINGER,
            value: [1, 0, 0, 0],
            length: 8,
        }
    }

    /// Delays the last ACK of the handshake on a connecting socket.
    pub(crate) const fn defer_ack() -> Self {
        Self::word(libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT, 1)
    }

    /// Reports every ICMP error to a datagram socket.
    pub(crate) const fn receive_errors(v6: bool) -> Self {
        if v6 {
            Self::word(libc::IPPROTO_IPV6, libc::IPV6_RECVERR, 1)
        } else {
            Self::word(libc::IPPROTO_IP, libc::IP_RECVERR, 1)
        }
    }

    /// Restricts the local ports that the kernel selects.
    pub(crate) const fn port_range((low, high): Ports) -> Self {
        let range = low as u32 | (high as u32) << 16;
        Self::word(libc::IPPROTO_IP, IP_LOCAL_PORT_RANGE, range)
    }

    /// Sets this option on `socket` with a system call.
    pub(crate) fn set(&self, socket: &Socket) -> io::Result<()> {
        let (value, length) = self.value();
        // SAFETY: the value holds `length` bytes and lives through the call.
        check(unsafe { libc::setsockopt(socket.as_raw_fd(), self.level, self.name, value, length) })
    }

    /// Whether it has a say in which route is taken.
    pub(crate) const fn steers_route(&self) -> bool {
        matches!(
            (self.level, self.name),
            (
                libc::SOL_SOCKET,
                libc::SO_MARK | libc::SO_BINDTODEVICE | libc::SO_BINDTOIFINDEX
            ) | (libc::IPPROTO_IP, libc::IP_TOS)
                | (libc::IPPROTO_IPV6, libc::IPV6_TCLASS)
        )
    }

    /// The value's bytes.
    pub(crate) fn value(&self) -> (*const libc::c_void, u32) {
        (self.value.as_ptr().cast(), self.length)
    }
}

/// The type and the protocol of a manner's sockets.
pub(crate) const fn kind_of(socket_mode: SocketMode, v6: bool) -> (c_int, c_int) {
    match socket_mode {
        SocketMode::HalfOpen | SocketMode::Full | SocketMode::OriginFirst => (libc::SOCK_STREAM, 0),
        SocketMode::Udp => (libc::SOCK_DGRAM, 0),
        SocketMode::Echo if v6 => (libc::SOCK_DGRAM, libc::IPPROTO_ICMPV6),
        SocketMode::Echo => (libc::SOCK_DGRAM, libc::IPPROTO_ICMP),
    }
}

/// Creates a socket without options.
pub(crate) fn create(socket_mode: SocketMode, v6: bool, nonblocking: bool) -> io::Result<Socket> {
    let family = if v6 { Domain::IPV6 } else { Domain::IPV4 };
    let (kind, protocol) = kind_of(socket_mode, v6);
    let kind = Type::from(kind);
    let kind = if nonblocking {
        kind.nonblocking()
    } else {
        kind
    };
    Socket::new(family, kind, Some(Protocol::from(protocol)))
}

pub(crate) fn bind(socket: &Socket, addr: &Sockaddr, v6: bool) -> io::Result<()> {
    let (addr, length) = addr.raw(v6);
    // SAFETY: the address holds `length` bytes and lives through the call.
    check(unsafe { libc::bind(socket.as_raw_fd(), addr, length) })
}

pub(crate) fn connect(socket: &Socket, addr: &Sockaddr, v6: bool) -> io::Result<()> {
    let (addr, length) = addr.raw(v6);
    // SAFETY: the address holds `length` bytes and lives through the call.
    check(unsafe { libc::connect(socket.as_raw_fd(), addr, length) })
}

/// Resets the connection of `socket`, which keeps its options and can connect again.
pub(crate) fn disconnect(socket: &Socket) -> io::Result<()> {
    connect(socket, &Sockaddr::nowhere(), false)
}

fn check(result: c_int) -> io::Result<()> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// The options of sockets of one family and kind, in order, and the addresses
/// that they are bound to by turns.
#[derive(Debug, Default)]
pub(crate) struct SocketPlan {
    pub(crate) options: Vec<SocketOption>,
    pub(crate) sources: Vec<Sockaddr>,
    /// Distinguishes this plan from every other plan of the process.
    pub(crate) id: u64,
    /// Whether a disconnected socket of this plan can serve another probe.
    pub(crate) is_reusable: bool,
    /// The range of local ports, if the driver must select the port because the kernel cannot.
    pub(crate) emulated_ports: Option<Ports>,
}

impl SocketPlan {
    /// Advances `turn` and returns the index of the next source address. If the plan has no source
    /// addresses, the index is out of bounds.
    pub(crate) const fn next_source(&self, turn: &mut usize) -> usize {
        if self.sources.is_empty() {
            return usize::MAX;
        }
        *turn = turn.wrapping_add(1);
        *turn % self.sources.len()
    }
}

/// The plans of a prober, by manner and family.
#[derive(Debug)]
pub(crate) struct SocketPlans {
    options: Options,
    plans: [[SocketPlan; 2]; SocketMode::ALL.len()],
    /// Local ports that probes may use.
    ports: Ports,
    /// The host's ephemeral port range.
    host_ports: Ports,
    /// Addresses that this host had at the start.
    own: Vec<IpAddr>,
    features: Features,
    allocator: Arc<PortAllocator>,
}

impl SocketPlans {
    pub(crate) fn new(options: &Options, features: Features) -> Self {
        let host_ports = host::local_ports();
        let mut plans = Self {
            options: options.clone(),
            plans: Default::default(),
            ports: options.port_range.unwrap_or(host_ports),
            host_ports,
            own: own_addresses(),
            features,
            allocator: PortAllocator::new(),
        };
        plans.plans = SocketMode::ALL.map(|socket_mode| {
            [false, true].map(|v6| plans.plan_of(options, None, socket_mode, v6))
        });
        plans
    }

    pub(crate) const fn of(&self, socket_mode: SocketMode, v6: bool) -> &SocketPlan {
        &self.plans[socket_mode as usize][v6 as usize]
    }

    pub(crate) const fn features(&self) -> &Features {
        &self.features
    }

    /// Returns whether a probe's socket can have `port` as its local port.
    pub(crate) fn is_local_port(&self, port: u16) -> bool {
        (self.ports.0..=self.ports.1).contains(&port)
    }

    /// Sets up a socket of `plan` with system calls, so that it is ready to connect to `target`.
    /// `source` is an index into the plan's source addresses.
    pub(super) fn open(
        &self,
        plan: &SocketPlan,
        target: &Endpoint,
        source: usize,
        nonblocking: bool,
    ) -> io::Result<(Socket, Option<PortLease>)> {
        let v6 = is_v6(&target.addr);
        let socket = create(target.socket_mode, v6, nonblocking)?;
        for option in &plan.options {
            option.set(&socket)?;
        }
        let local = plan.sources.get(source);
        let Some(ports) = plan.emulated_ports else {
            local.map_or(Ok(()), |local| bind(&socket, local, v6))?;
            return Ok((socket, None));
        };
        // A UDP socket must not share its port, because it could take another socket's datagrams.
        if !target.socket_mode.is_datagram() {
            socket.set_reuse_address(true)?;
        }
        let local = local.copied().unwrap_or(Sockaddr::unspecified(v6));
        let bind_port = |port| bind(&socket, &local.with_port(port), v6);
        let lease = (self.allocator).lease(ports, (source, target.addr), bind_port)?;
        Ok((socket, Some(lease)))
    }

    /// Checks that this process may bind the lowest port of a range that the drivers emulate.
    pub(crate) fn try_port_range(&self) -> io::Result<()> {
        let Some((low, _)) = self.of(SocketMode::Full, false).emulated_ports else {
            return Ok(());
        };
        let socket = create(SocketMode::Full, false, false)?;
        match bind(&socket, &Sockaddr::unspecified(false).with_port(low), false) {
            Err(error) if error.raw_os_error() == Some(libc::EADDRINUSE) => Ok(()),
            result => result,
        }
    }

    /// The local ports for a socket to `target`, if the usual ones do not suit: where nobody
    /// listens at an address of this host, one of the target's own port would connect to
    /// itself, and pass.
    pub(crate) fn ports_to(&self, target: &SocketAddr, egress: Option<&Egress>) -> Option<Ports> {
        let (ip, port) = (target.ip(), target.port());
        let is_own = || {
            self.own.contains(&ip)
                || self.options.source_addrs.contains(&ip)
                || egress.is_some_and(|egress| egress.source == Some(ip))
        };
        (self.is_local_port(port) && is_own()).then(|| half_beside(self.ports, port))
    }

    /// A plan for checks that say something of their way themselves, or whose sockets
    /// are to come from these ports.
    pub(crate) fn make(
        &self,
        egress: &Egress,
        ports: Option<Ports>,
        socket_mode: SocketMode,
        v6: bool,
    ) -> SocketPlan {
        let mut options = self.options.clone();
        options.port_range = ports.or(options.port_range);
        if let Some(source) = egress.source {
            options.source_addrs = vec![source];
        }
        options.mark = egress.mark.or(options.mark);
        options.dscp = egress.dscp.or(options.dscp);
        self.plan_of(&options, egress.interface.as_deref(), socket_mode, v6)
    }

    fn plan_of(
        &self,
        options: &Options,
        interface: Option<&str>,
        socket_mode: SocketMode,
        v6: bool,
    ) -> SocketPlan {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let sources: Vec<_> = (options.source_addrs.iter())
            .filter(|addr| addr.is_ipv6() == v6)
            .map(|&addr| Sockaddr::new(SocketAddr::new(addr, 0)))
            .collect();
        let mut list = options_of(options, interface, socket_mode, v6);
        let mut emulated_ports = None;
        if let Some((low, high)) = options.port_range
            && socket_mode != SocketMode::Echo
        {
            if self.features.has(Feature::PortRange) && overlap((low, high), self.host_ports) {
                list.push(SocketOption::port_range((low, high)));
            } else {
                // Like the kernel, skip privileged ports, unless the range has no others.
                let floor = self.host_ports.0.min(UNPRIVILEGED_PORT);
                emulated_ports = Some((if high >= floor { low.max(floor) } else { low }, high));
            }
        }
        // A reused socket would receive the late datagrams of an earlier probe. It would also stay
        // bound to its selected port, to an interface that was replaced, or to an IPv6 address that
        // was removed. Only IPv4 validates the source address at each connect.
        let is_reusable = self.features.has(Feature::SocketReuse)
            && !socket_mode.is_datagram()
            && emulated_ports.is_none()
            && interface.is_none()
            && (sources.is_empty() || !v6);
        SocketPlan {
            options: list,
            sources,
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            is_reusable,
            emulated_ports,
        }
    }
}

/// The half of a range that lacks one of its ports; a range of that port alone stays. There
/// are two halves, and so few plans, whatever ports checks go to.
const fn half_beside((low, high): Ports, port: u16) -> Ports {
    let middle = low + (high - low) / 2;
    if high == low {
        (low, high)
    } else if port > middle {
        (low, middle)
    } else {
        (middle + 1, high)
    }
}

/// The addresses of this host's interfaces; none if they cannot be had.
fn own_addresses() -> Vec<IpAddr> {
    let interfaces = host::interface_addresses().into_iter().flatten();
    let addresses = interfaces.filter_map(|interface| interface.address);
    let ip = |address: SockaddrStorage| match address.as_sockaddr_in() {
        Some(v4) => Some(IpAddr::from(v4.ip())),
        None => address.as_sockaddr_in6().map(|v6| IpAddr::from(v6.ip())),
    };
    addresses.filter_map(ip).collect()
}

/// `IP_LOCAL_PORT_RANGE`, which the C library's headers do not name yet.
const IP_LOCAL_PORT_RANGE: c_int = 51;

/// The lowest port that a process can bind without `CAP_NET_BIND_SERVICE` by default.
const UNPRIVILEGED_PORT: u16 = 1_024;

/// SYNs that the kernel sends at most, where backstops are wanted.
const BACKSTOP_SYNS: u32 = 3;

/// For how long the kernel keeps trying, where backstops are wanted.
const BACKSTOP_MS: u32 = 30_000;

fn options_of(
    options: &Options,
    interface: Option<&str>,
    socket_mode: SocketMode,
    v6: bool,
) -> Vec<SocketOption> {
    let mut list = Vec::new();
    if socket_mode.is_datagram() {
        // Told of every ICMP message, and of what this host's own queues drop: without it
        // the kernel tells a datagram's sender of closed ports alone.
        list.push(SocketOption::receive_errors(v6));
    } else if socket_mode != SocketMode::OriginFirst {
        // On the side that connects it lets the handshake's last segment wait: half
        // open, the reset comes before it, and otherwise the request carries it. An
        // origin that is to speak first must not wait for it.
        list.push(SocketOption::defer_ack());
    }
    if socket_mode.is_half_open() {
        list.push(SocketOption::reset_on_close());
    }
    if let Some(name) = interface {
        list.push(SocketOption::by_interface(name));
    }
    if let Some(mark) = options.mark {
        list.push(SocketOption::word(libc::SOL_SOCKET, libc::SO_MARK, mark));
    }
    if let Some(dscp) = options.dscp {
        let tos = u32::from(dscp) << 2;
        list.push(if v6 {
            SocketOption::word(libc::IPPROTO_IPV6, libc::IPV6_TCLASS, tos)
        } else {
            SocketOption::word(libc::IPPROTO_IP, libc::IP_TOS, tos)
        });
    }
    if options.source_addrs.iter().any(|addr| addr.is_ipv6() == v6) {
        // The port is chosen at the connect, when the whole pair is known.
        list.push(SocketOption::word(
            libc::IPPROTO_IP,
            libc::IP_BIND_ADDRESS_NO_PORT,
            1,
        ));
    }
    if options.backstops && !socket_mode.is_datagram() {
        list.push(SocketOption::word(
            libc::IPPROTO_TCP,
            libc::TCP_SYNCNT,
            BACKSTOP_SYNS,
        ));
        list.push(SocketOption::word(
            libc::IPPROTO_TCP,
            libc::TCP_USER_TIMEOUT,
            BACKSTOP_MS,
        ));
    }
    list
}

/// A socket address as the kernel reads it.
#[derive(Clone, Copy)]
pub(crate) union Sockaddr {
    v4: libc::sockaddr_in,
    v6: libc::sockaddr_in6,
}

impl Sockaddr {
    pub(crate) fn new(addr: SocketAddr) -> Self {
        match addr {
            SocketAddr::V4(v4) => Self {
                v4: libc::sockaddr_in {
                    sin_family: libc::AF_INET as libc::sa_family_t,
                    sin_port: v4.port().to_be(),
                    sin_addr: libc::in_addr {
                        s_addr: u32::from_ne_bytes(v4.ip().octets()),
                    },
                    sin_zero: [0; 8],
                },
            },
            SocketAddr::V6(v6) => Self {
                v6: libc::sockaddr_in6 {
                    sin6_family: libc::AF_INET6 as libc::sa_family_t,
                    sin6_port: v6.port().to_be(),
                    sin6_flowinfo: v6.flowinfo(),
                    sin6_addr: libc::in6_addr {
                        s6_addr: v6.ip().octets(),
                    },
                    sin6_scope_id: v6.scope_id(),
                },
            },
        }
    }

    /// Returns the wildcard address of a family, with port 0.
    pub(crate) fn unspecified(v6: bool) -> Self {
        if v6 {
            Self::new(([0_u16; 8], 0).into())
        } else {
            Self::new(([0, 0, 0, 0], 0).into())
        }
    }

    const fn with_port(mut self, port: u16) -> Self {
        // The port is at the same offset in both families.
        self.v4.sin_port = port.to_be();
        self
    }

    /// What a socket is connected to in order to disconnect it.
    pub(crate) fn nowhere() -> Self {
        let mut nowhere = Self::new(([0, 0, 0, 0], 0).into());
        nowhere.v4.sin_family = libc::AF_UNSPEC as libc::sa_family_t;
        nowhere
    }

    /// Whether this is the host of `other`, for a family that the caller knows.
    pub(crate) fn is_host(&self, other: &Self, v6: bool) -> bool {
        // SAFETY: every field of both forms is plain numbers, and both were written whole.
        unsafe {
            if v6 {
                self.v6.sin6_addr.s6_addr == other.v6.sin6_addr.s6_addr
            } else {
                self.v4.sin_addr.s_addr == other.v4.sin_addr.s_addr
            }
        }
    }

    /// The address and its length, for a family that the caller knows.
    pub(crate) fn raw(&self, v6: bool) -> (*const libc::sockaddr, libc::socklen_t) {
        let length = if v6 {
            size_of::<libc::sockaddr_in6>()
        } else {
            size_of::<libc::sockaddr_in>()
        };
        (std::ptr::from_ref(self).cast(), length as libc::socklen_t)
    }
}

impl core::fmt::Debug for Sockaddr {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("Sockaddr")
    }
}

/// Returns whether `errno` on a datagram socket stands for an ICMP redirect or source quench.
/// Both are advice: the datagram was forwarded, and its answer may still come (RFC 1122,
/// section 3.2.2.2; RFC 6633). The kernel reports them to IPv4 ping sockets only.
pub(crate) const fn is_icmp_advice(errno: i32) -> bool {
    errno == libc::EREMOTEIO
}

/// Returns the local address of a connected socket.
pub(crate) fn local_addr(socket: &Socket) -> Option<SocketAddr> {
    socket.local_addr().ok()?.as_socket()
}

/// Whether a target is of IPv6.
pub(crate) const fn is_v6(addr: &SocketAddr) -> bool {
    matches!(addr.ip(), IpAddr::V6(_))
}

/// Whether a socket that was connected to this address is as new once it is
/// disconnected. A link-local one stays bound to its interface, and an IPv4
/// address in IPv6's form leaves the socket speaking IPv4.
pub(crate) const fn can_be_used_again(addr: &SocketAddr) -> bool {
    match addr {
        SocketAddr::V4(_) => true,
        SocketAddr::V6(addr) => {
            addr.scope_id() == 0
                && !addr.ip().is_unicast_link_local()
                && addr.ip().to_ipv4_mapped().is_none()
        }
    }
}

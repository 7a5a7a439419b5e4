//! Creates and configures probe sockets. The options and source addresses for each kind of socket
//! are computed once, as a [`SocketPlan`].

use core::ffi::c_int;
use core::net::{IpAddr, SocketAddr};
use core::sync::atomic::{AtomicU64, Ordering};
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use socket2::{Domain, Protocol, Socket, Type};
use watchfire_probe_core::Egress;
use watchfire_probe_core::engine::{Endpoint, SocketMode};
use watchfire_probe_core::limits::INTERFACE_BYTES;

use super::features::{Feature, Features};
use super::ports::{PortAllocator, PortLease, Ports, ranges_overlap};
use crate::host;
use crate::options::Options;

/// A socket option and its value, in the form that `setsockopt` takes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SocketOption {
    pub(crate) level: c_int,
    pub(crate) name: c_int,
    value: [u32; 4],
    length: u32,
}

impl SocketOption {
    const fn from_u32(level: c_int, name: c_int, value: u32) -> Self {
        Self {
            level,
            name,
            value: [value, 0, 0, 0],
            length: 4,
        }
    }

    /// Returns the option that binds a socket to the interface `name`. Check validation guarantees
    /// that the name fits.
    fn bind_to_device(name: &str) -> Self {
        let mut bytes = [0; 16];
        let length = name.len().min(INTERFACE_BYTES);
        bytes[..length].copy_from_slice(&name.as_bytes()[..length]);
        let mut value = [0; 4];
        for (word, four) in value.iter_mut().zip(bytes.as_chunks().0) {
            *word = u32::from_ne_bytes(*four);
        }
        Self {
            level: libc::SOL_SOCKET,
            name: libc::SO_BINDTODEVICE,
            value,
            length: 16,
        }
    }

    /// Returns the option that makes `close` send a TCP reset.
    pub(crate) const fn reset_on_close() -> Self {
        // The value is a `struct linger` with `l_onoff = 1` and `l_linger = 0`.
        Self {
            level: libc::SOL_SOCKET,
            name: libc::SO_LINGER,
            value: [1, 0, 0, 0],
            length: 8,
        }
    }

    /// Returns the option that delays the final ACK of the handshake on a connecting socket.
    pub(crate) const fn defer_ack() -> Self {
        Self::from_u32(libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT, 1)
    }

    /// Returns the option that makes the kernel report every ICMP error to a datagram socket.
    pub(crate) const fn report_icmp_errors(v6: bool) -> Self {
        if v6 {
            Self::from_u32(libc::IPPROTO_IPV6, libc::IPV6_RECVERR, 1)
        } else {
            Self::from_u32(libc::IPPROTO_IP, libc::IP_RECVERR, 1)
        }
    }

    /// Returns the option that restricts the local ports that the kernel selects.
    pub(crate) const fn port_range((low, high): Ports) -> Self {
        let range = low as u32 | (high as u32) << 16;
        Self::from_u32(libc::IPPROTO_IP, IP_LOCAL_PORT_RANGE, range)
    }

    /// Sets this option on `socket` with a system call.
    pub(crate) fn set(&self, socket: &Socket) -> io::Result<()> {
        let (value, length) = self.raw_value();
        // SAFETY: `value` points to `length` bytes in `self`, which outlives the call.
        check_syscall(unsafe {
            libc::setsockopt(socket.as_raw_fd(), self.level, self.name, value, length)
        })
    }

    /// Returns whether this option influences the kernel's route lookup.
    pub(crate) const fn affects_routing(&self) -> bool {
        matches!(
            (self.level, self.name),
            (
                libc::SOL_SOCKET,
                libc::SO_MARK | libc::SO_BINDTODEVICE | libc::SO_BINDTOIFINDEX
            ) | (libc::IPPROTO_IP, libc::IP_TOS)
                | (libc::IPPROTO_IPV6, libc::IPV6_TCLASS)
        )
    }

    /// Returns a pointer to the option's value, and the value's length in bytes.
    pub(crate) fn raw_value(&self) -> (*const libc::c_void, u32) {
        (self.value.as_ptr().cast(), self.length)
    }
}

/// Returns the `type` and `protocol` arguments of `socket(2)` for `socket_mode`.
pub(crate) const fn socket_type_and_protocol(socket_mode: SocketMode, v6: bool) -> (c_int, c_int) {
    match socket_mode {
        SocketMode::HalfOpen | SocketMode::Full | SocketMode::OriginFirst => (libc::SOCK_STREAM, 0),
        SocketMode::Udp => (libc::SOCK_DGRAM, 0),
        SocketMode::Echo if v6 => (libc::SOCK_DGRAM, libc::IPPROTO_ICMPV6),
        SocketMode::Echo => (libc::SOCK_DGRAM, libc::IPPROTO_ICMP),
    }
}

/// Creates a socket without options.
pub(crate) fn create_socket(
    socket_mode: SocketMode,
    v6: bool,
    nonblocking: bool,
) -> io::Result<Socket> {
    let family = if v6 { Domain::IPV6 } else { Domain::IPV4 };
    let (kind, protocol) = socket_type_and_protocol(socket_mode, v6);
    let kind = Type::from(kind);
    let kind = if nonblocking {
        kind.nonblocking()
    } else {
        kind
    };
    Socket::new(family, kind, Some(Protocol::from(protocol)))
}

pub(crate) fn bind(socket: &Socket, addr: &Sockaddr, v6: bool) -> io::Result<()> {
    let (addr, length) = addr.as_raw(v6);
    // SAFETY: `addr` points to at least `length` bytes that outlive the call.
    check_syscall(unsafe { libc::bind(socket.as_raw_fd(), addr, length) })
}

pub(crate) fn connect(socket: &Socket, addr: &Sockaddr, v6: bool) -> io::Result<()> {
    let (addr, length) = addr.as_raw(v6);
    // SAFETY: `addr` points to at least `length` bytes that outlive the call.
    check_syscall(unsafe { libc::connect(socket.as_raw_fd(), addr, length) })
}

/// Resets the connection of `socket`, which keeps its options and can connect again.
pub(crate) fn disconnect(socket: &Socket) -> io::Result<()> {
    connect(socket, &Sockaddr::af_unspec(), false)
}

fn check_syscall(result: c_int) -> io::Result<()> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// The setup for sockets of one mode and address family: the options to set, in order, and the
/// source addresses to bind to, in rotation.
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
    /// Advances the round-robin counter `source_counter` and returns the index of the next source
    /// address. If the plan has no source addresses, the index is out of bounds.
    pub(crate) const fn next_source_index(&self, source_counter: &mut usize) -> usize {
        if self.sources.is_empty() {
            return usize::MAX;
        }
        *source_counter = source_counter.wrapping_add(1);
        *source_counter % self.sources.len()
    }
}

/// The default socket configurations (`SocketPlan`s) of a prober, one for each socket mode and
/// address family.
#[derive(Debug)]
pub(crate) struct SocketPlans {
    pub(crate) options: Options,
    plans: [[SocketPlan; 2]; SocketMode::ALL.len()],
    /// The range of local ports that probes may use.
    ports: Ports,
    /// The host's ephemeral port range.
    host_ports: Ports,
    /// The IP addresses that this host had when the prober started.
    local_ips: Vec<IpAddr>,
    pub(crate) features: Features,
    allocator: Arc<PortAllocator>,
}

impl SocketPlans {
    pub(crate) fn new(options: &Options, features: Features) -> Self {
        let host_ports = host::ephemeral_port_range();
        let mut plans = Self {
            options: options.clone(),
            plans: Default::default(),
            ports: options.port_range.unwrap_or(host_ports),
            host_ports,
            local_ips: host::interface_addresses().unwrap_or_default(),
            features,
            allocator: PortAllocator::new(),
        };
        plans.plans = SocketMode::ALL.map(|socket_mode| {
            [false, true].map(|v6| plans.build_plan(options, None, socket_mode, v6))
        });
        plans
    }

    pub(crate) const fn default_plan(&self, socket_mode: SocketMode, v6: bool) -> &SocketPlan {
        &self.plans[socket_mode as usize][v6 as usize]
    }

    /// Returns whether a probe's socket can have `port` as its local port.
    pub(crate) fn is_local_port(&self, port: u16) -> bool {
        (self.ports.0..=self.ports.1).contains(&port)
    }

    /// Sets up a socket of `plan` with system calls, so that it is ready to connect to `target`.
    /// `source` is an index into the plan's source addresses.
    pub(super) fn open_socket(
        &self,
        plan: &SocketPlan,
        target: &Endpoint,
        source: usize,
        nonblocking: bool,
    ) -> io::Result<(Socket, Option<PortLease>)> {
        let v6 = target.addr.is_ipv6();
        let socket = create_socket(target.socket_mode, v6, nonblocking)?;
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
        let lease = (self.allocator).lease_port(ports, (source, target.addr), bind_port)?;
        Ok((socket, Some(lease)))
    }

    /// Checks that this process may bind the lowest port of the range, if the drivers select local
    /// ports themselves.
    pub(crate) fn try_port_range(&self) -> io::Result<()> {
        let Some((low, _)) = self.default_plan(SocketMode::Full, false).emulated_ports else {
            return Ok(());
        };
        let socket = create_socket(SocketMode::Full, false, false)?;
        match bind(&socket, &Sockaddr::unspecified(false).with_port(low), false) {
            Err(error) if error.raw_os_error() == Some(libc::EADDRINUSE) => Ok(()),
            result => result,
        }
    }

    /// Returns a narrower local port range for a socket to `target`, or `None` if the default range
    /// is safe.
    ///
    /// If `target` is an address of this host and nothing listens on it, a socket whose local port
    /// equals the target's port would connect to itself, and the probe would pass.
    pub(crate) fn ports_avoiding_self_connect(
        &self,
        target: &SocketAddr,
        egress: Option<&Egress>,
    ) -> Option<Ports> {
        let (ip, port) = (target.ip(), target.port());
        let is_own = || {
            self.local_ips.contains(&ip)
                || self.options.source_addrs.contains(&ip)
                || egress.is_some_and(|egress| egress.source == Some(ip))
        };
        (self.is_local_port(port) && is_own()).then(|| half_range_without(self.ports, port))
    }

    /// Builds a plan in which `egress` and the local port range `ports` override the prober's
    /// options.
    pub(crate) fn build_egress_plan(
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
        self.build_plan(&options, egress.interface.as_deref(), socket_mode, v6)
    }

    fn build_plan(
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
        let mut list = build_socket_options(options, interface, socket_mode, v6);
        let mut emulated_ports = None;
        if let Some((low, high)) = options.port_range
            && socket_mode != SocketMode::Echo
        {
            if self.features.is_available(Feature::PortRange)
                && ranges_overlap((low, high), self.host_ports)
            {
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
        let is_reusable = self.features.is_available(Feature::SocketReuse)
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

/// Returns the half of the range that does not contain `port`. A range of one port is returned
/// unchanged.
///
/// There are only two possible halves, so the number of plans stays small no matter which ports the
/// checks use.
const fn half_range_without((low, high): Ports, port: u16) -> Ports {
    let middle = low + (high - low) / 2;
    if high == low {
        (low, high)
    } else if port > middle {
        (low, middle)
    } else {
        (middle + 1, high)
    }
}

/// The number of the `IP_LOCAL_PORT_RANGE` socket option, which the C library does not define yet.
const IP_LOCAL_PORT_RANGE: c_int = 51;

/// The lowest port that a process can bind without `CAP_NET_BIND_SERVICE` by default.
const UNPRIVILEGED_PORT: u16 = 1_024;

fn build_socket_options(
    options: &Options,
    interface: Option<&str>,
    socket_mode: SocketMode,
    v6: bool,
) -> Vec<SocketOption> {
    let mut list = Vec::new();
    if socket_mode.is_datagram() {
        // This option reports every ICMP error, and packets that local queues drop. Without it, the
        // kernel reports only closed ports to a datagram socket.
        list.push(SocketOption::report_icmp_errors(v6));
    } else if socket_mode != SocketMode::OriginFirst {
        // The final ACK of the handshake is delayed. A half-open probe sends its reset first, and
        // other probes send the ACK together with the request. If the origin sends the first bytes,
        // the ACK must not be delayed, because the origin waits for it.
        list.push(SocketOption::defer_ack());
    }
    if socket_mode.is_half_open() {
        list.push(SocketOption::reset_on_close());
    }
    if let Some(name) = interface {
        list.push(SocketOption::bind_to_device(name));
    }
    if let Some(mark) = options.mark {
        list.push(SocketOption::from_u32(
            libc::SOL_SOCKET,
            libc::SO_MARK,
            mark,
        ));
    }
    if let Some(dscp) = options.dscp {
        let tos = u32::from(dscp) << 2;
        list.push(if v6 {
            SocketOption::from_u32(libc::IPPROTO_IPV6, libc::IPV6_TCLASS, tos)
        } else {
            SocketOption::from_u32(libc::IPPROTO_IP, libc::IP_TOS, tos)
        });
    }
    if options.source_addrs.iter().any(|addr| addr.is_ipv6() == v6) {
        // The kernel then selects the port in `connect`, when it knows both addresses.
        list.push(SocketOption::from_u32(
            libc::IPPROTO_IP,
            libc::IP_BIND_ADDRESS_NO_PORT,
            1,
        ));
    }
    list
}

/// An IPv4 or IPv6 socket address in the kernel's C representation.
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

    /// Returns an `AF_UNSPEC` address. Connecting a socket to this address disconnects it.
    pub(crate) fn af_unspec() -> Self {
        let mut af_unspec = Self::new(([0, 0, 0, 0], 0).into());
        af_unspec.v4.sin_family = libc::AF_UNSPEC as libc::sa_family_t;
        af_unspec
    }

    /// Returns whether `self` and `other` have the same IP address. `v6` must match the family of
    /// both.
    pub(crate) fn has_same_ip(&self, other: &Self, v6: bool) -> bool {
        // SAFETY: Both variants contain only integers. The variant that `v6` selects is fully
        // initialized in both values, because callers pass the family that they were built with.
        unsafe {
            if v6 {
                self.v6.sin6_addr.s6_addr == other.v6.sin6_addr.s6_addr
            } else {
                self.v4.sin_addr.s_addr == other.v4.sin_addr.s_addr
            }
        }
    }

    /// Returns the pointer and length to pass to a system call. `v6` must match the address family.
    pub(crate) fn as_raw(&self, v6: bool) -> (*const libc::sockaddr, libc::socklen_t) {
        let length = if v6 {
            size_of::<libc::sockaddr_in6>()
        } else {
            size_of::<libc::sockaddr_in>()
        };
        (std::ptr::from_ref(self).cast(), length as libc::socklen_t)
    }
}

impl Default for Sockaddr {
    fn default() -> Self {
        Self::unspecified(false)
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

/// Returns whether a socket that was connected to `addr` can be reused after a disconnect. A
/// link-local address leaves the socket bound to its interface, and an IPv4-mapped address leaves
/// it in IPv4 mode.
pub(crate) const fn allows_socket_reuse(addr: &SocketAddr) -> bool {
    match addr {
        SocketAddr::V4(_) => true,
        SocketAddr::V6(addr) => {
            addr.scope_id() == 0
                && !addr.ip().is_unicast_link_local()
                && addr.ip().to_ipv4_mapped().is_none()
        }
    }
}

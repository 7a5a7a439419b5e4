//! Queries to this host that a sandbox can block. Each failure is logged once per process,
//! with its consequence and its remedy.

use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;

/// Logs a warning only the first time that the process reaches this call.
macro_rules! warn_once {
    ($($message:tt)+) => {{
        static LOGGED: std::sync::Once = std::sync::Once::new();
        LOGGED.call_once(|| tracing::warn!($($message)+));
    }};
}
pub(crate) use warn_once;

/// Returns the IP addresses of this host's interfaces, or `None` if they cannot be listed.
pub(crate) fn interface_addresses() -> Option<Vec<IpAddr>> {
    let log = |error: &nix::Error| {
        warn_once!(
            "failed to list network interfaces: {error}; if an interface loses its link, \
             the origins behind it may be reported Down. Allow netlink sockets (systemd: add \
             AF_NETLINK to RestrictAddressFamilies=)"
        );
    };
    let ip = |address: SockaddrStorage| match address.as_sockaddr_in() {
        Some(v4) => Some(IpAddr::from(v4.ip())),
        None => address.as_sockaddr_in6().map(|v6| IpAddr::from(v6.ip())),
    };
    let interfaces = getifaddrs().inspect_err(log).ok()?;
    Some(interfaces.filter_map(|it| ip(it.address?)).collect())
}

/// Returns the range from which the kernel chooses local ports, both ends included.
#[must_use]
pub fn ephemeral_port_range() -> (u16, u16) {
    const PATH: &str = "/proc/sys/net/ipv4/ip_local_port_range";
    const KERNEL_DEFAULT: (u16, u16) = (32_768, 60_999);
    let log = |error: &std::io::Error| {
        warn_once!(
            "failed to read {PATH}: {error}; assuming the kernel's default range. Make \
             /proc/sys readable (systemd: remove ProcSubset=pid)"
        );
    };
    let text = std::fs::read_to_string(PATH).inspect_err(log);
    let ports = text.ok().and_then(|text| {
        let (low, high) = text.trim().split_once(char::is_whitespace)?;
        Some((low.parse().ok()?, high.trim().parse().ok()?))
    });
    ports.unwrap_or(KERNEL_DEFAULT)
}

/// Returns the port ranges that the kernel never selects as local ports.
pub(crate) fn reserved_ports() -> Vec<(u16, u16)> {
    // If `/proc/sys` is unreadable, `ephemeral_port_range` has logged it.
    let text = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_reserved_ports");
    let parse = |range: &str| {
        let (low, high) = range.split_once('-').unwrap_or((range, range));
        Some((low.parse().ok()?, high.parse().ok()?))
    };
    let text = text.unwrap_or_default();
    text.trim().split(',').filter_map(parse).collect()
}

/// Sums the `columns` of a file in `/proc/net/stat`, which has one hexadecimal row per CPU.
pub(crate) fn sum_statistics(statistics: &str, columns: &[&str]) -> Option<u64> {
    let mut lines = statistics.lines();
    let names = lines.next()?;
    lines
        .flat_map(|row| names.split_whitespace().zip(row.split_whitespace()))
        .filter(|(name, _)| columns.contains(name))
        .map(|(_, value)| u64::from_str_radix(value, 16).ok())
        .sum()
}

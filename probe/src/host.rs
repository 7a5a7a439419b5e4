//! Queries to this host that a sandbox can block. Each failure is logged once per process,
//! with its consequence and its remedy.

use std::sync::Once;

use nix::ifaddrs::{InterfaceAddressIterator, getifaddrs};

/// Returns the addresses of this host's interfaces, or `None` if they cannot be listed.
pub(crate) fn interface_addresses() -> Option<InterfaceAddressIterator> {
    static LOGGED: Once = Once::new();
    let log = |error: &nix::Error| {
        LOGGED.call_once(|| {
            tracing::warn!(
                "failed to list network interfaces: {error}; if an interface loses its link, \
                 the origins behind it may be reported Down. Allow netlink sockets (systemd: add \
                 AF_NETLINK to RestrictAddressFamilies=)"
            );
        });
    };
    getifaddrs().inspect_err(log).ok()
}

/// Returns the range from which the kernel chooses local ports, both ends included.
#[must_use]
pub fn ephemeral_port_range() -> (u16, u16) {
    const PATH: &str = "/proc/sys/net/ipv4/ip_local_port_range";
    const KERNEL_DEFAULT: (u16, u16) = (32_768, 60_999);
    static LOGGED: Once = Once::new();
    let log = |error: &std::io::Error| {
        LOGGED.call_once(|| {
            tracing::warn!(
                "failed to read {PATH}: {error}; assuming the kernel's default range. Make \
                 /proc/sys readable (systemd: remove ProcSubset=pid)"
            );
        });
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

//! The findings that depend on the mounts and the interfaces that a process sees.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use nix::ifaddrs::getifaddrs;
use nix::sys::statvfs::statvfs;
use watchfire_config::AgentConfig;

use super::finding::Finding;

/// The combined size of the IPv6 and UDP headers of a gossip datagram, in bytes.
const HEADERS_BYTES: u32 = 48;

/// The minimum recommended free space on the table's file system, in bytes. With less, the agent
/// may be unable to grow the table.
const TABLE_MIN_FREE_BYTES: u64 = 32 << 20;

pub fn check_table_free_space(path: &Path) -> Finding {
    // Configuration validation already rejects a path that is not on a tmpfs.
    let ancestor = path.ancestors().skip(1).find(|it| it.exists());
    let Ok(found) = statvfs(ancestor.unwrap_or(Path::new("."))) else {
        return Finding::problem(
            "table",
            format!("failed to access the file system of {}", path.display()),
            "create the table's directory on a tmpfs, such as /run/watchfire",
        );
    };
    let free = found
        .blocks_available()
        .saturating_mul(found.fragment_size());
    let found = format!(
        "{}: the file system has {} MiB free",
        path.display(),
        free >> 20
    );
    if free >= TABLE_MIN_FREE_BYTES {
        return Finding::ok("table", found);
    }
    Finding::advice(
        "table",
        found,
        "free some space on that file system; when the table grows, the agent writes a new table \
         file before it deletes the old one",
    )
}

/// Checks that the MTU of the gossip interface fits datagrams of the configured size without
/// fragmentation.
pub fn check_gossip_mtu(agent: &AgentConfig) -> Finding {
    let needed = u32::try_from(agent.gossip.datagram_bytes).unwrap_or(u32::MAX) + HEADERS_BYTES;
    let Some((interface, mtu)) = find_interface_and_mtu(agent.gossip.advertise) else {
        return Finding::advice(
            "mtu",
            format!(
                "the MTU is unknown, because no local interface has the address {}",
                agent.gossip.advertise.ip()
            ),
            format!(
                "if gossip.advertise is a NAT address, make sure that the path between the \
                 members has an MTU of at least {needed}"
            ),
        );
    };
    if mtu >= needed {
        return Finding::ok(
            "mtu",
            format!("{interface} has an MTU of {mtu}, and gossip needs {needed}"),
        );
    }
    Finding::problem(
        "mtu",
        format!("{interface} has an MTU of {mtu}, but gossip needs {needed}"),
        format!(
            "set datagram_bytes = {} in the [gossip] section on all members",
            mtu.saturating_sub(HEADERS_BYTES)
        ),
    )
}

/// Returns the name and MTU of the local interface that has the IP address of `addr`.
fn find_interface_and_mtu(addr: SocketAddr) -> Option<(String, u32)> {
    let has = |it: &nix::ifaddrs::InterfaceAddress| {
        let storage = it.address.as_ref()?;
        let v4 = storage.as_sockaddr_in().map(|it| it.ip().into());
        let ip = v4.or_else(|| storage.as_sockaddr_in6().map(|it| it.ip().into()));
        (ip == Some(addr.ip())).then(|| it.interface_name.clone())
    };
    // The loopback interface handles all of 127.0.0.0/8, even addresses that it does not list.
    let local = addr.ip().is_loopback().then(|| "lo".to_owned());
    let name = getifaddrs().ok()?.find_map(|it| has(&it)).or(local)?;
    let mtu = read_trimmed(&format!("/sys/class/net/{name}/mtu"))
        .parse()
        .ok()?;
    Some((name, mtu))
}

pub(super) fn read_trimmed(path: &str) -> String {
    fs::read_to_string(path)
        .unwrap_or_default()
        .trim()
        .to_owned()
}

/// Returns the kernel's release, and its major and minor version.
pub fn read_kernel_version() -> (String, (u32, u32)) {
    let release = nix::sys::utsname::uname()
        .map(|it| it.release().to_string_lossy().into_owned())
        .unwrap_or_default();
    let version = parse_kernel_version(&release);
    (release, version)
}

/// Parses the major and minor version from a kernel release such as `6.1.0-13-amd64`.
pub fn parse_kernel_version(release: &str) -> (u32, u32) {
    let mut parts = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    let mut next = || parts.next().and_then(Result::ok).unwrap_or(0);
    (next(), next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loopback_has_an_mtu_for_all_its_addresses() {
        let (name, mtu) = find_interface_and_mtu("127.9.9.9:1".parse().unwrap()).unwrap();
        assert!(name == "lo" && mtu >= 1_280, "{name} {mtu}");
        assert_eq!(find_interface_and_mtu("192.0.2.1:1".parse().unwrap()), None);
    }
}

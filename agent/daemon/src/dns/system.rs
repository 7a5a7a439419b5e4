//! Reads resolv.conf and the hosts file, and detects changes to them.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::path::Path;

use watchfire_config::limits::NAMESERVERS;
use watchfire_config::{FileStamp, ResolverConfig};
use watchfire_host::dns::{Hosts, ResolvConf};

const DNS_PORT: u16 = 53;

/// Returns the metadata stamps of resolv.conf and the hosts file, which are compared to detect
/// changes.
pub(super) fn current_stamps(config: &ResolverConfig) -> [FileStamp; 2] {
    [&config.resolv_conf, &config.hosts_file].map(|path| FileStamp::read_from_path(path))
}

/// Reads resolv.conf and the hosts file, and returns them with the name servers to query, in order.
/// Like glibc, applies the environment variables `LOCALDOMAIN` and `RES_OPTIONS` on top of resolv.conf.
pub(super) fn read_files(config: &ResolverConfig) -> (ResolvConf, Hosts, Vec<SocketAddr>) {
    let mut text = read_text(&config.resolv_conf);
    for (variable, keyword) in [("LOCALDOMAIN", "search"), ("RES_OPTIONS", "options")] {
        if let Ok(value) = std::env::var(variable) {
            text = format!("{text}\n{keyword} {value}");
        }
    }
    let system = nix::sys::utsname::uname().ok();
    let host_name = system.as_ref().and_then(|it| it.nodename().to_str());
    let conf = ResolvConf::parse(&text, host_name.unwrap_or_default());
    let mut servers = config.nameservers.clone();
    if servers.is_empty() {
        let listed = conf.nameservers.iter().take(NAMESERVERS);
        servers.extend(listed.map(|(ip, zone)| server_address(*ip, zone.as_deref())));
    }
    (conf, Hosts::parse(&read_text(&config.hosts_file)), servers)
}

/// Returns the text of a file. Like glibc, it treats an unreadable file as empty.
fn read_text(path: &Path) -> String {
    match std::fs::read(path) {
        Ok(bytes) => watchfire_config::decode_text(&bytes).0.into_owned(),
        Err(error) => {
            if error.kind() != ErrorKind::NotFound {
                let file = path.display();
                tracing::warn!("failed to read {file}: {error}; resolving names without it");
            }
            String::new()
        }
    }
}

fn server_address(ip: IpAddr, zone: Option<&str>) -> SocketAddr {
    let index = |zone: &str| {
        nix::net::if_::if_nametoindex(zone)
            .ok()
            .or(zone.parse().ok())
    };
    match ip {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, DNS_PORT).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, DNS_PORT).into(),
        IpAddr::V4(_) => (ip, DNS_PORT).into(),
        IpAddr::V6(ip) => {
            SocketAddrV6::new(ip, DNS_PORT, 0, zone.and_then(index).unwrap_or(0)).into()
        }
    }
}

//! Chooses the gossip address of an agent whose configuration is generated, as in `watchfire demo`
//! and `watchfire run URL`.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

/// The number of ephemeral ports that are tried.
const PORT_ATTEMPTS: usize = 32;

/// Returns an address on `ip` whose port is free for UDP and TCP. The port is none of
/// `origin_ports`, because an agent refuses to probe its gossip port on any address.
///
/// The port is not reserved, so the agent may still fail to bind it, and then reports the error.
pub(crate) fn find_free_address(ip: Ipv4Addr, origin_ports: &[u16]) -> io::Result<SocketAddr> {
    // The rejected ports stay bound, so that the kernel does not offer them again.
    let mut rejected = Vec::new();
    while rejected.len() < PORT_ATTEMPTS {
        let listener = TcpListener::bind((ip, 0))?;
        let address = listener.local_addr()?;
        if !origin_ports.contains(&address.port()) && UdpSocket::bind(address).is_ok() {
            return Ok(address);
        }
        rejected.push(listener);
    }
    Err(io::ErrorKind::AddrInUse.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_of_origins_and_ports_in_use_for_udp_are_skipped() {
        watchfire_testkit::in_sandbox(|| {
            std::fs::write("/proc/sys/net/ipv4/ip_local_port_range", "40000 40003").unwrap();
            let ip = Ipv4Addr::new(127, 77, 0, 1);
            let _in_use = UdpSocket::bind((ip, 40_002)).unwrap();
            let address = find_free_address(ip, &[40_001, 40_003]).unwrap();
            assert_eq!(address, SocketAddr::from((ip, 40_000)));
            let error = find_free_address(ip, &[40_000, 40_001, 40_003]).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        });
    }
}

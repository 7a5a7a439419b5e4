//! Determines whether a socket error was caused by this host's routing or by the network.
//!
//! `EHOSTUNREACH` and similar errors have two possible causes: a local route that rejects the
//! destination, or an ICMP message from a router, a firewall or the origin. In the first case the
//! probe is not measured, and in the second case the origin has failed, but the error number is
//! identical. A UDP `connect` performs the same route lookup (source address, mark, interface and
//! type of service) without sending a packet. If that call also fails, the cause is local.
//!
//! The test runs only after a failure, once per failed probe. The socket error queue (`IP_RECVERR`)
//! is not used for this purpose, because one stray ICMP message would then abort an established
//! connection.

use std::io;

use watchfire_probe_core::engine::{During, SocketMode};

use super::socket::{self, Sockaddr, SocketPlan};

/// Returns the failed step (`During`) and the error number to report for a failed operation on a
/// socket to `addr`. The step is [`During::Route`] if local routing caused the failure. Otherwise,
/// `during` and `errno` are returned unchanged.
pub(crate) fn classify_failure(
    during: During,
    errno: i32,
    addr: &Sockaddr,
    v6: bool,
    plan: &SocketPlan,
    source: Option<&Sockaddr>,
) -> (During, i32) {
    // An error that occurs before the socket connects is unrelated to routing.
    if during == During::Open || !may_be_routing_error(errno) {
        return (during, errno);
    }
    // No IPv4 ICMP message maps to EACCES. The cause is a `prohibit` route, or a security module
    // that filters only TCP and would therefore allow the UDP test.
    if errno == libc::EACCES && !v6 {
        return (During::Route, errno);
    }
    match local_route_error(addr, v6, plan, source) {
        Some(route_errno) => (During::Route, route_errno),
        None => (during, errno),
    }
}

/// Returns whether `errno` can come from local routing as well as from another cause.
const fn may_be_routing_error(errno: i32) -> bool {
    matches!(
        errno,
        libc::ENETUNREACH
            | libc::EHOSTUNREACH
            | libc::EHOSTDOWN
            | libc::ENONET
            | libc::EACCES
            | libc::EPERM
            | libc::EINVAL
            | libc::ENOPROTOOPT
            | libc::EOPNOTSUPP
            | libc::EPROTO
            | libc::EMSGSIZE
            | libc::EADDRNOTAVAIL
    )
}

/// Tests the local route to `addr` with a UDP `connect`. Returns the error number if this host
/// cannot send to `addr`, and `None` if it can.
fn local_route_error(
    addr: &Sockaddr,
    v6: bool,
    plan: &SocketPlan,
    source: Option<&Sockaddr>,
) -> Option<i32> {
    let connect_udp = || -> io::Result<()> {
        let udp = socket::create_socket(SocketMode::Udp, v6, false)?;
        for option in plan
            .options
            .iter()
            .filter(|option| option.affects_routing())
        {
            option.set(&udp)?;
        }
        if let Some(source) = source {
            socket::bind(&udp, source, v6)?;
        }
        socket::connect(&udp, addr, v6)
    };
    match connect_udp().err()?.raw_os_error() {
        // EINVAL indicates a blackhole route. EADDRNOTAVAIL indicates that there is no source
        // address, for example because IPv6 is disabled. It cannot indicate that the TCP ports are
        // exhausted, because UDP has a separate port space.
        Some(libc::EINVAL | libc::EADDRNOTAVAIL) | None => Some(libc::ENETUNREACH),
        errno => errno,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_on_a_valid_route_are_unchanged_except_eacces() {
        let here = Sockaddr::new(([127, 0, 0, 1], 9).into());
        let plan = SocketPlan::default();
        let classified =
            |errno| classify_failure(During::Connect, errno, &here, false, &plan, None);
        assert_eq!(
            classified(libc::EHOSTUNREACH),
            (During::Connect, libc::EHOSTUNREACH)
        );
        assert_eq!(
            classified(libc::ECONNREFUSED),
            (During::Connect, libc::ECONNREFUSED)
        );
        assert_eq!(classified(libc::EACCES), (During::Route, libc::EACCES));
    }

    #[test]
    fn a_missing_local_route_is_a_routing_error() {
        // Routing fails if the source address does not belong to this host.
        let here = Sockaddr::new(([127, 0, 0, 1], 9).into());
        let source = Sockaddr::new(([192, 0, 2, 77], 0).into());
        let plan = SocketPlan::default();
        let classified = classify_failure(
            During::Connect,
            libc::EHOSTUNREACH,
            &here,
            false,
            &plan,
            Some(&source),
        );
        assert_eq!(classified, (During::Route, libc::ENETUNREACH));
    }
}

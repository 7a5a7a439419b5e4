//! Whether an error is this host's own routing or a message from the network.
//!
//! `EHOSTUNREACH` and its like come from a route of this host that leads
//! nowhere, and from an ICMP message of a router, a firewall or the origin.
//! The first measured nothing, the second is the origin's failure, and the
//! number is the same. A UDP connect takes the same way through this host's
//! routing (source, mark, device, type of service) and sends nothing: if that
//! fails too, the fault is ours.
//!
//! It is asked on the failing path only, once per failed probe. No error queue
//! (`IP_RECVERR`) is used: it would make one stray ICMP message end a
//! connection that stands.

use std::io;

use watchfire_probe_core::engine::{During, SocketMode};

use super::socket::{self, Sockaddr, SocketPlan};

/// Who a failure speaks of: `during` and `errno` as they are to be told.
pub(crate) fn judge(
    during: During,
    errno: i32,
    addr: &Sockaddr,
    v6: bool,
    plan: &SocketPlan,
    source: Option<&Sockaddr>,
) -> (During, i32) {
    // What a socket refuses before it connects speaks of no route.
    if during == During::Open || !is_ambiguous(errno) {
        return (during, errno);
    }
    // No ICMP message of IPv4 becomes EACCES: a prohibiting route, or a
    // security module that knows TCP alone.
    if errno == libc::EACCES && !v6 {
        return (During::Route, errno);
    }
    match refusal(addr, v6, plan, source) {
        Some(refusal) => (During::Route, refusal),
        None => (during, errno),
    }
}

/// The numbers that this host's routing can cause, and something else too.
const fn is_ambiguous(errno: i32) -> bool {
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

/// The error with which this host refuses to send to `addr` at all; nothing if
/// it would.
fn refusal(addr: &Sockaddr, v6: bool, plan: &SocketPlan, source: Option<&Sockaddr>) -> Option<i32> {
    let asked = || -> io::Result<()> {
        let udp = socket::create(SocketMode::Udp, v6, false)?;
        for option in plan.options.iter().filter(|option| option.steers_route()) {
            option.set(&udp)?;
        }
        if let Some(source) = source {
            socket::bind(&udp, source, v6)?;
        }
        socket::connect(&udp, addr, v6)
    };
    match asked().err()?.raw_os_error() {
        // A route that is a black hole; no address to come from, as where IPv6 is
        // switched off: that is no want of ports, for UDP has its own.
        Some(libc::EINVAL | libc::EADDRNOTAVAIL) | None => Some(libc::ENETUNREACH),
        errno => errno,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_loopback_reaches_is_not_refused_and_other_numbers_are_not_asked_about() {
        let here = Sockaddr::new(([127, 0, 0, 1], 9).into());
        let plan = SocketPlan::default();
        let judged = |errno| judge(During::Connect, errno, &here, false, &plan, None);
        assert_eq!(
            judged(libc::EHOSTUNREACH),
            (During::Connect, libc::EHOSTUNREACH)
        );
        assert_eq!(
            judged(libc::ECONNREFUSED),
            (During::Connect, libc::ECONNREFUSED)
        );
        assert_eq!(judged(libc::EACCES), (During::Route, libc::EACCES));
    }

    #[test]
    fn what_no_route_reaches_is_refused() {
        // A source that this host does not have is a way that it does not have.
        let here = Sockaddr::new(([127, 0, 0, 1], 9).into());
        let source = Sockaddr::new(([192, 0, 2, 77], 0).into());
        let plan = SocketPlan::default();
        let judged = judge(
            During::Connect,
            libc::EHOSTUNREACH,
            &here,
            false,
            &plan,
            Some(&source),
        );
        assert_eq!(judged, (During::Route, libc::ENETUNREACH));
    }
}

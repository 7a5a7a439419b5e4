//! Classifies the errno of a failed system call as a failure of the origin or as a local error.
//!
//! An unknown errno counts as a local error, so it never marks an origin Down.

use watchfire_wire::{Reason, Unmeasured};

/// The step that a probe had reached when an error occurred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Syscall {
    /// Creating, configuring or binding the socket, or looking up the local route. No packet has
    /// left the host yet.
    Open,
    /// Establishing the connection.
    Connect,
    /// Performing the TLS handshake.
    Tls,
    /// Sending the request.
    Send,
    /// Waiting for the first byte of the response.
    FirstByte,
    /// Reading the rest of the response.
    Rest,
}

impl Syscall {
    /// Returns the failure reason for a timeout during this step.
    #[must_use]
    pub(crate) const fn timeout(self) -> Reason {
        match self {
            Self::Open | Self::Connect => Reason::ConnectTimeout,
            Self::Tls => Reason::TlsTimeout,
            // If the request cannot be sent in time, the origin is not reading it.
            Self::Send | Self::FirstByte => Reason::FirstByteTimeout,
            Self::Rest => Reason::ResponseTimeout,
        }
    }

    /// Returns the failure reason for a connection reset during this step.
    #[must_use]
    pub(crate) const fn reset(self) -> Reason {
        match self {
            Self::Open | Self::Connect => Reason::ConnectReset,
            Self::Tls => Reason::TlsHandshake,
            Self::Send => Reason::SendReset,
            Self::FirstByte | Self::Rest => Reason::ReceiveReset,
        }
    }
}

/// The party that is responsible for an error, with the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blame {
    /// The origin or the network path to it caused the error, so the probe fails.
    Origin(Reason),
    /// This host caused the error, so the probe is not measured.
    Ours(Unmeasured),
}

/// Classifies a positive error number (`errno`) that ended a probe at `step`.
#[must_use]
pub(crate) const fn classify(step: Syscall, errno: i32) -> Blame {
    match errno {
        libc::EMFILE | libc::ENFILE => Blame::Ours(Unmeasured::OutOfFiles),
        // EADDRINUSE: the chosen source address and port are taken.
        libc::EADDRNOTAVAIL | libc::EADDRINUSE => Blame::Ours(Unmeasured::OutOfPorts),
        // `connect` returns EAGAIN if the routing tables are full.
        libc::ENOBUFS | libc::EAGAIN => Blame::Ours(Unmeasured::OutOfBuffers),
        // io_uring returns EBUSY if the ring has no room for another operation.
        libc::EBUSY => Blame::Ours(Unmeasured::RingFull),
        libc::ENOMEM => Blame::Ours(Unmeasured::OutOfMemory),
        // A local firewall rule rejected the outgoing packet.
        libc::EPERM => Blame::Ours(Unmeasured::NotPermitted),
        libc::ENETDOWN | libc::ENODEV => Blame::Ours(Unmeasured::NetDown),
        libc::EAFNOSUPPORT | libc::EPROTONOSUPPORT | libc::ESOCKTNOSUPPORT | libc::ENOSYS => {
            Blame::Ours(Unmeasured::Unsupported)
        }
        // No packet leaves this host before the connect, so every error is local.
        _ if matches!(step, Syscall::Open) => match errno {
            libc::EACCES => Blame::Ours(Unmeasured::NotPermitted),
            libc::ENETUNREACH | libc::EHOSTUNREACH => Blame::Ours(Unmeasured::NetUnreachable),
            libc::EOPNOTSUPP | libc::ENOPROTOOPT => Blame::Ours(Unmeasured::Unsupported),
            _ => Blame::Ours(Unmeasured::Internal),
        },
        libc::ECONNREFUSED => Blame::Origin(Reason::ConnectRefused),
        libc::ECONNRESET | libc::EPIPE | libc::ECONNABORTED => Blame::Origin(step.reset()),
        // The kernel maps ICMP errors from the path to the origin to these numbers. If local
        // routing returns the same numbers, the driver reports `During::Route`, which the arm for
        // `Open` handles.
        libc::EHOSTUNREACH
        | libc::EHOSTDOWN
        | libc::ENETUNREACH
        | libc::ENONET
        | libc::EACCES
        | libc::ENOPROTOOPT
        | libc::EOPNOTSUPP
        | libc::EPROTO
        | libc::EMSGSIZE => Blame::Origin(Reason::HostUnreachable),
        // The kernel gave up retransmitting before the probe's timeout expired.
        libc::ETIMEDOUT => Blame::Origin(step.timeout()),
        _ => Blame::Ours(Unmeasured::Internal),
    }
}

/// Classifies an `errno` that ended a datagram probe at `step`. The socket receives every ICMP
/// error (`IP_RECVERR`), and has no connection that could be refused or reset.
#[must_use]
pub(crate) const fn classify_datagram(step: Syscall, errno: i32) -> Blame {
    match errno {
        // No ephemeral port was available.
        libc::EAGAIN if matches!(step, Syscall::Open) => Blame::Ours(Unmeasured::OutOfPorts),
        libc::EMSGSIZE => Blame::Ours(Unmeasured::TooLong),
        libc::ECONNREFUSED if !matches!(step, Syscall::Open) => {
            Blame::Origin(Reason::PortUnreachable)
        }
        libc::ECONNRESET | libc::EPIPE | libc::ECONNABORTED | libc::ETIMEDOUT => {
            Blame::Ours(Unmeasured::Internal)
        }
        _ => classify(step, errno),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEPS: [Syscall; 6] = [
        Syscall::Open,
        Syscall::Connect,
        Syscall::Tls,
        Syscall::Send,
        Syscall::FirstByte,
        Syscall::Rest,
    ];

    /// The error numbers that the origin or the network can cause once a packet has left the host.
    const ORIGINS: [i32; 14] = [
        libc::ECONNREFUSED,
        libc::ECONNRESET,
        libc::ECONNABORTED,
        libc::EPIPE,
        libc::ETIMEDOUT,
        libc::EHOSTUNREACH,
        libc::EHOSTDOWN,
        libc::ENETUNREACH,
        libc::ENONET,
        libc::EACCES,
        libc::ENOPROTOOPT,
        libc::EOPNOTSUPP,
        libc::EPROTO,
        libc::EMSGSIZE,
    ];

    #[test]
    fn only_these_numbers_speak_of_the_origin_and_all_others_are_ours() {
        for step in STEPS {
            for errno in -4_096..4_096 {
                let origin = matches!(classify(step, errno), Blame::Origin(_));
                let wanted = step != Syscall::Open && ORIGINS.contains(&errno);
                assert_eq!(origin, wanted, "{step:?} errno {errno}");
            }
        }
    }

    #[test]
    fn each_trouble_of_ours_has_its_own_name_at_every_step() {
        for step in STEPS {
            for (errno, unmeasured) in [
                (libc::EMFILE, Unmeasured::OutOfFiles),
                (libc::ENFILE, Unmeasured::OutOfFiles),
                (libc::EADDRNOTAVAIL, Unmeasured::OutOfPorts),
                (libc::ENOBUFS, Unmeasured::OutOfBuffers),
                (libc::ENOMEM, Unmeasured::OutOfMemory),
                (libc::EBUSY, Unmeasured::RingFull),
                (libc::EPERM, Unmeasured::NotPermitted),
                (libc::ENETDOWN, Unmeasured::NetDown),
                (libc::EBADF, Unmeasured::Internal),
            ] {
                assert_eq!(classify(step, errno), Blame::Ours(unmeasured));
            }
        }
        for (errno, unmeasured) in [
            (libc::ENETUNREACH, Unmeasured::NetUnreachable),
            (libc::EHOSTUNREACH, Unmeasured::NetUnreachable),
            (libc::EACCES, Unmeasured::NotPermitted),
            (libc::EINVAL, Unmeasured::Internal),
        ] {
            assert_eq!(classify(Syscall::Open, errno), Blame::Ours(unmeasured));
        }
    }

    #[test]
    fn of_datagrams_only_icmp_speaks_of_the_origin() {
        let icmp = |errno| {
            let connection = [
                libc::ECONNRESET,
                libc::ECONNABORTED,
                libc::EPIPE,
                libc::ETIMEDOUT,
                // The datagram exceeds the path MTU.
                libc::EMSGSIZE,
            ];
            ORIGINS.contains(&errno) && !connection.contains(&errno)
        };
        for step in STEPS {
            for errno in -4_096..4_096 {
                let origin = matches!(classify_datagram(step, errno), Blame::Origin(_));
                let wanted = step != Syscall::Open && icmp(errno);
                assert_eq!(origin, wanted, "{step:?} errno {errno}");
            }
        }
        let refused = classify_datagram(Syscall::FirstByte, libc::ECONNREFUSED);
        assert_eq!(refused, Blame::Origin(Reason::PortUnreachable));
    }

    #[test]
    fn the_step_names_the_reason() {
        let reset = |step| classify(step, libc::ECONNRESET);
        assert_eq!(reset(Syscall::Connect), Blame::Origin(Reason::ConnectReset));
        assert_eq!(reset(Syscall::Tls), Blame::Origin(Reason::TlsHandshake));
        assert_eq!(reset(Syscall::Send), Blame::Origin(Reason::SendReset));
        assert_eq!(
            reset(Syscall::FirstByte),
            Blame::Origin(Reason::ReceiveReset)
        );
        assert_eq!(reset(Syscall::Rest), Blame::Origin(Reason::ReceiveReset));
        assert_eq!(Syscall::Rest.timeout(), Reason::ResponseTimeout);
        assert_eq!(Syscall::Tls.timeout(), Reason::TlsTimeout);
    }
}

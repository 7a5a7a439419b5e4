//! Whose fault an error number is: the one table that decides whether a failed
//! system call says something about the origin or only about ourselves.
//!
//! In doubt the answer is "ours": an error that this table does not know never
//! makes an origin Down.

use watchfire_wire::{Reason, Unmeasured};

/// What a probe was doing when the error came.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Syscall {
    /// Creating, configuring or binding the socket, or finding no route of our
    /// own: nothing has left the host.
    Open,
    /// Connecting.
    Connect,
    /// Shaking hands for TLS.
    Tls,
    /// Sending the request.
    Send,
    /// Waiting for the first byte of the response.
    FirstByte,
    /// Reading the rest of the response.
    Rest,
}

impl Syscall {
    /// What it means that time ran out here.
    #[must_use]
    pub(crate) const fn timeout(self) -> Reason {
        match self {
            Self::Open | Self::Connect => Reason::ConnectTimeout,
            Self::Tls => Reason::TlsTimeout,
            // A request that cannot even be sent is not being read.
            Self::Send | Self::FirstByte => Reason::FirstByteTimeout,
            Self::Rest => Reason::ResponseTimeout,
        }
    }

    /// What it means that the origin reset the connection here.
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

/// Whose fault it is, and which.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blame {
    /// The origin's own behaviour.
    Origin(Reason),
    /// Our own trouble; it measured nothing.
    Ours(Unmeasured),
}

/// Classifies a positive error number (`errno`) that ended a probe at `step`.
#[must_use]
pub(crate) const fn classify(step: Syscall, errno: i32) -> Blame {
    match errno {
        libc::EMFILE | libc::ENFILE => Blame::Ours(Unmeasured::OutOfFiles),
        // EADDRINUSE: the chosen source address and port are taken.
        libc::EADDRNOTAVAIL | libc::EADDRINUSE => Blame::Ours(Unmeasured::OutOfPorts),
        // EAGAIN from a connect: no room in the routing tables.
        libc::ENOBUFS | libc::EAGAIN => Blame::Ours(Unmeasured::OutOfBuffers),
        // A ring without room for one more operation says so.
        libc::EBUSY => Blame::Ours(Unmeasured::RingFull),
        libc::ENOMEM => Blame::Ours(Unmeasured::OutOfMemory),
        // A filter on this host's own way out.
        libc::EPERM => Blame::Ours(Unmeasured::NotPermitted),
        libc::ENETDOWN | libc::ENODEV => Blame::Ours(Unmeasured::NetDown),
        libc::EAFNOSUPPORT | libc::EPROTONOSUPPORT | libc::ESOCKTNOSUPPORT | libc::ENOSYS => {
            Blame::Ours(Unmeasured::Unsupported)
        }
        // Before the connect nothing has left this host, whatever the number.
        _ if matches!(step, Syscall::Open) => match errno {
            libc::EACCES => Blame::Ours(Unmeasured::NotPermitted),
            libc::ENETUNREACH | libc::EHOSTUNREACH => Blame::Ours(Unmeasured::NetUnreachable),
            libc::EOPNOTSUPP | libc::ENOPROTOOPT => Blame::Ours(Unmeasured::Unsupported),
            _ => Blame::Ours(Unmeasured::Internal),
        },
        libc::ECONNREFUSED => Blame::Origin(Reason::ConnectRefused),
        libc::ECONNRESET | libc::EPIPE | libc::ECONNABORTED => Blame::Origin(step.reset()),
        // What ICMP says of the way to the origin, each message by the number
        // that the kernel has for it. The same numbers from this host's own
        // routing never come here: a driver tells them apart (`During::Route`).
        libc::EHOSTUNREACH
        | libc::EHOSTDOWN
        | libc::ENETUNREACH
        | libc::ENONET
        | libc::EACCES
        | libc::ENOPROTOOPT
        | libc::EOPNOTSUPP
        | libc::EPROTO
        | libc::EMSGSIZE => Blame::Origin(Reason::HostUnreachable),
        // The kernel's own retries ran out before our deadline did.
        libc::ETIMEDOUT => Blame::Origin(step.timeout()),
        _ => Blame::Ours(Unmeasured::Internal),
    }
}

/// The same where the probe goes by datagrams, on a socket that is told of every ICMP
/// message (`IP_RECVERR`). It is no connection that could be refused or reset.
#[must_use]
pub(crate) const fn classify_datagram(step: Syscall, errno: i32) -> Blame {
    match errno {
        // No port was free when one had to be chosen.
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

    /// The error numbers of which an origin, or the network before it, can be
    /// the cause once something has left the host.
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
                // The way is too narrow for what this host sends.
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

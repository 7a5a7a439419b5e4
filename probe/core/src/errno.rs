//! Classifies the errno of a failed system call as a failure of the origin or as a local error.
//!
//! An unknown errno counts as a local error, so it never marks an origin Down.

use watchfire_wire::{Reason, Unmeasured};

use crate::outcome::Outcome;

/// The step that a probe had reached when an error occurred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ProbeStep {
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
    RestOfResponse,
}

impl ProbeStep {
    /// Returns the failure reason for a timeout during this step.
    #[must_use]
    pub(crate) const fn timeout_reason(self) -> Reason {
        match self {
            Self::Open | Self::Connect => Reason::ConnectTimeout,
            Self::Tls => Reason::TlsTimeout,
            // If the request cannot be sent in time, the origin is not reading it.
            Self::Send | Self::FirstByte => Reason::FirstByteTimeout,
            Self::RestOfResponse => Reason::ResponseTimeout,
        }
    }

    /// Returns the failure reason for a connection reset during this step.
    #[must_use]
    pub(crate) const fn reset_reason(self) -> Reason {
        match self {
            Self::Open | Self::Connect => Reason::ConnectReset,
            Self::Tls => Reason::TlsHandshake,
            Self::Send => Reason::SendReset,
            Self::FirstByte | Self::RestOfResponse => Reason::ReceiveReset,
        }
    }
}

/// Classifies a positive error number (`errno`) that ended a probe at `step`.
#[must_use]
pub(crate) const fn classify_errno(step: ProbeStep, errno: i32) -> Outcome {
    match errno {
        libc::EMFILE | libc::ENFILE => Outcome::NotMeasured(Unmeasured::OutOfFiles),
        // EADDRINUSE: the chosen source address and port are taken.
        libc::EADDRNOTAVAIL | libc::EADDRINUSE => Outcome::NotMeasured(Unmeasured::OutOfPorts),
        // `connect` returns EAGAIN if the routing tables are full.
        libc::ENOBUFS | libc::EAGAIN => Outcome::NotMeasured(Unmeasured::OutOfBuffers),
        // io_uring returns EBUSY if the ring has no room for another operation.
        libc::EBUSY => Outcome::NotMeasured(Unmeasured::RingFull),
        libc::ENOMEM => Outcome::NotMeasured(Unmeasured::OutOfMemory),
        // A local firewall rule rejected the outgoing packet.
        libc::EPERM => Outcome::NotMeasured(Unmeasured::NotPermitted),
        libc::ENETDOWN | libc::ENODEV => Outcome::NotMeasured(Unmeasured::NetDown),
        libc::EAFNOSUPPORT | libc::EPROTONOSUPPORT | libc::ESOCKTNOSUPPORT | libc::ENOSYS => {
            Outcome::NotMeasured(Unmeasured::Unsupported)
        }
        // No packet leaves this host before the connect, so every error is local.
        _ if matches!(step, ProbeStep::Open) => match errno {
            libc::EACCES => Outcome::NotMeasured(Unmeasured::NotPermitted),
            libc::ENETUNREACH | libc::EHOSTUNREACH => {
                Outcome::NotMeasured(Unmeasured::NetUnreachable)
            }
            libc::EOPNOTSUPP | libc::ENOPROTOOPT => Outcome::NotMeasured(Unmeasured::Unsupported),
            _ => Outcome::NotMeasured(Unmeasured::Internal),
        },
        libc::ECONNREFUSED => Outcome::Fail(Reason::ConnectRefused),
        libc::ECONNRESET | libc::EPIPE | libc::ECONNABORTED => Outcome::Fail(step.reset_reason()),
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
        | libc::EMSGSIZE => Outcome::Fail(Reason::HostUnreachable),
        // The kernel gave up retransmitting before the probe's timeout expired.
        libc::ETIMEDOUT => Outcome::Fail(step.timeout_reason()),
        _ => Outcome::NotMeasured(Unmeasured::Internal),
    }
}

/// Classifies an `errno` that ended a datagram probe at `step`. The socket receives every ICMP
/// error (`IP_RECVERR`), and has no connection that could be refused or reset.
#[must_use]
pub(crate) const fn classify_datagram_errno(step: ProbeStep, errno: i32) -> Outcome {
    match errno {
        // No ephemeral port was available.
        libc::EAGAIN if matches!(step, ProbeStep::Open) => {
            Outcome::NotMeasured(Unmeasured::OutOfPorts)
        }
        libc::EMSGSIZE => Outcome::NotMeasured(Unmeasured::TooLong),
        libc::ECONNREFUSED if !matches!(step, ProbeStep::Open) => {
            Outcome::Fail(Reason::PortUnreachable)
        }
        libc::ECONNRESET | libc::EPIPE | libc::ECONNABORTED | libc::ETIMEDOUT => {
            Outcome::NotMeasured(Unmeasured::Internal)
        }
        _ => classify_errno(step, errno),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEPS: [ProbeStep; 6] = [
        ProbeStep::Open,
        ProbeStep::Connect,
        ProbeStep::Tls,
        ProbeStep::Send,
        ProbeStep::FirstByte,
        ProbeStep::RestOfResponse,
    ];

    /// The error numbers that the origin or the network can cause once a packet has left the host.
    const ORIGIN_ERRNOS: [i32; 14] = [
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
    fn only_known_errnos_are_blamed_on_the_origin() {
        for step in STEPS {
            for errno in -4_096..4_096 {
                let origin = matches!(classify_errno(step, errno), Outcome::Fail(_));
                let wanted = step != ProbeStep::Open && ORIGIN_ERRNOS.contains(&errno);
                assert_eq!(origin, wanted, "{step:?} errno {errno}");
            }
        }
    }

    #[test]
    fn each_local_error_has_its_reason_at_every_step() {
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
                assert_eq!(
                    classify_errno(step, errno),
                    Outcome::NotMeasured(unmeasured)
                );
            }
        }
        for (errno, unmeasured) in [
            (libc::ENETUNREACH, Unmeasured::NetUnreachable),
            (libc::EHOSTUNREACH, Unmeasured::NetUnreachable),
            (libc::EACCES, Unmeasured::NotPermitted),
            (libc::EINVAL, Unmeasured::Internal),
        ] {
            assert_eq!(
                classify_errno(ProbeStep::Open, errno),
                Outcome::NotMeasured(unmeasured)
            );
        }
    }

    #[test]
    fn only_icmp_errors_fail_a_datagram_probe() {
        let icmp = |errno| {
            let connection = [
                libc::ECONNRESET,
                libc::ECONNABORTED,
                libc::EPIPE,
                libc::ETIMEDOUT,
                // The datagram exceeds the path MTU.
                libc::EMSGSIZE,
            ];
            ORIGIN_ERRNOS.contains(&errno) && !connection.contains(&errno)
        };
        for step in STEPS {
            for errno in -4_096..4_096 {
                let origin = matches!(classify_datagram_errno(step, errno), Outcome::Fail(_));
                let wanted = step != ProbeStep::Open && icmp(errno);
                assert_eq!(origin, wanted, "{step:?} errno {errno}");
            }
        }
        let refused = classify_datagram_errno(ProbeStep::FirstByte, libc::ECONNREFUSED);
        assert_eq!(refused, Outcome::Fail(Reason::PortUnreachable));
    }

    #[test]
    fn the_step_determines_the_reason() {
        let reset = |step| classify_errno(step, libc::ECONNRESET);
        assert_eq!(
            reset(ProbeStep::Connect),
            Outcome::Fail(Reason::ConnectReset)
        );
        assert_eq!(reset(ProbeStep::Tls), Outcome::Fail(Reason::TlsHandshake));
        assert_eq!(reset(ProbeStep::Send), Outcome::Fail(Reason::SendReset));
        assert_eq!(
            reset(ProbeStep::FirstByte),
            Outcome::Fail(Reason::ReceiveReset)
        );
        assert_eq!(
            reset(ProbeStep::RestOfResponse),
            Outcome::Fail(Reason::ReceiveReset)
        );
        assert_eq!(
            ProbeStep::RestOfResponse.timeout_reason(),
            Reason::ResponseTimeout
        );
        assert_eq!(ProbeStep::Tls.timeout_reason(), Reason::TlsTimeout);
    }
}

//! The socket type and connection behaviour that a probe needs from the I/O driver.

use crate::kind::Transport;

/// The socket type and connection behaviour of a probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum SocketMode {
    /// A TCP connection that is reset as soon as the connect succeeds or fails.
    HalfOpen,
    /// A TCP connection on which the probe sends first.
    #[default]
    Full,
    /// A TCP connection on which the origin sends first, so the handshake must complete without
    /// delay.
    OriginFirst,
    /// A UDP socket. Connecting it sends no packet and does not test the origin.
    Udp,
    /// An ICMP echo socket. Connecting it sends no packet and does not test the origin.
    Echo,
}

impl SocketMode {
    /// All modes, indexed by discriminant.
    pub const ALL: [Self; 5] = [
        Self::HalfOpen,
        Self::Full,
        Self::OriginFirst,
        Self::Udp,
        Self::Echo,
    ];

    /// Returns the mode for `transport`. With a PROXY header, the probe always sends first.
    pub(crate) const fn for_transport(transport: Transport, has_proxy_header: bool) -> Self {
        match transport {
            Transport::HalfOpen => Self::HalfOpen,
            Transport::Stream { origin_first, .. } if origin_first && !has_proxy_header => {
                Self::OriginFirst
            }
            Transport::Stream { .. } => Self::Full,
            Transport::Udp => Self::Udp,
            Transport::Echo => Self::Echo,
        }
    }

    /// Returns `true` if the driver closes the connection by itself once the connect has ended.
    #[must_use]
    pub const fn is_half_open(self) -> bool {
        matches!(self, Self::HalfOpen)
    }

    /// Returns `true` for UDP and ICMP echo sockets.
    #[must_use]
    pub const fn is_datagram(self) -> bool {
        matches!(self, Self::Udp | Self::Echo)
    }
}

//! How a socket meets an origin, whoever makes it.

use crate::kind::Transport;

/// How a socket meets an origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum SocketMode {
    /// The connection is reset as soon as it stands, or as soon as it failed.
    HalfOpen,
    /// We speak first on it.
    #[default]
    Full,
    /// The first bytes are the origin's: it must know at once that the connection
    /// stands.
    OriginFirst,
    /// By datagrams of UDP. Connecting sends nothing, and says nothing of the origin.
    Udp,
    /// By ICMP's echoes, likewise.
    Echo,
}

impl SocketMode {
    /// Every manner, each at its own number.
    pub const ALL: [Self; 5] = [
        Self::HalfOpen,
        Self::Full,
        Self::OriginFirst,
        Self::Udp,
        Self::Echo,
    ];

    /// That of a kind's connection, on which a header may stand before all else.
    pub(crate) const fn of(transport: Transport, is_headed: bool) -> Self {
        match transport {
            Transport::HalfOpen => Self::HalfOpen,
            Transport::Stream { origin_first, .. } if origin_first && !is_headed => {
                Self::OriginFirst
            }
            Transport::Stream { .. } => Self::Full,
            Transport::Udp => Self::Udp,
            Transport::Echo => Self::Echo,
        }
    }

    /// Whether the connection goes by itself, once it stands or failed.
    #[must_use]
    pub const fn is_half_open(self) -> bool {
        matches!(self, Self::HalfOpen)
    }

    /// Whether it carries datagrams, and no stream.
    #[must_use]
    pub const fn is_datagram(self) -> bool {
        matches!(self, Self::Udp | Self::Echo)
    }
}

//! The parts of the engine that are specific to datagram probes.
//!
//! Datagrams can be lost or spoofed. The engine therefore retransmits a request once, after half of
//! the timeout, and gives each probe an unpredictable nonce. Datagrams that are not a valid
//! response are ignored until the timeout.

use core::time::Duration;

use watchfire_wire::Unmeasured;

use super::boundary::During;
use super::nonces::Nonces;
use crate::check::CheckSpec;
use crate::errno::{Blame, Syscall, classify, classify_datagram};
use crate::kind::Fresh;
use crate::socket_mode::SocketMode;

impl SocketMode {
    /// Returns the time until a probe's first timer fires: the retransmission delay for a datagram,
    /// and the whole `timeout` for a stream.
    pub(super) fn patience(self, timeout: Duration) -> Duration {
        if self.is_datagram() {
            timeout / 2
        } else {
            timeout
        }
    }

    /// Classifies an `errno` that ended a probe at `step` as an origin failure or a local error.
    pub(super) const fn blame(self, during: During, step: Syscall, errno: i32) -> Blame {
        match (self, during) {
            (Self::Echo, During::Open) if errno == libc::EACCES => Blame::Ours(Unmeasured::NoPing),
            // Connecting a datagram socket sends no packet.
            (Self::Udp | Self::Echo, During::Connect) => classify_datagram(Syscall::Open, errno),
            (Self::Udp | Self::Echo, _) => classify_datagram(step, errno),
            (Self::HalfOpen | Self::Full | Self::OriginFirst, _) => classify(step, errno),
        }
    }
}

impl Fresh {
    /// Creates the parameters for a new probe of `spec`. Only datagram probes get a nonce.
    pub(super) fn of(socket_mode: SocketMode, spec: &CheckSpec, nonces: &mut Nonces) -> Self {
        Self {
            nonce: if socket_mode.is_datagram() {
                nonces.next()
            } else {
                0
            },
            v6: spec.target.is_ipv6(),
        }
    }
}

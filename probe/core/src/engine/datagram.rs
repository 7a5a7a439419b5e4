//! What datagrams have of their own: no connection tells that the origin is there, and
//! what is lost is lost.
//!
//! So each is sent a second time if nothing answers it by half of the timeout, an answer
//! brings back what nobody could guess, and what is no answer is passed over until time is
//! up.

use core::time::Duration;

use watchfire_wire::Unmeasured;

use super::boundary::During;
use super::nonces::Nonces;
use crate::check::CheckSpec;
use crate::errno::{Blame, Syscall, classify, classify_datagram};
use crate::kind::Fresh;
use crate::socket_mode::SocketMode;

impl SocketMode {
    /// For how long something is waited for before something is done about it.
    pub(super) fn patience(self, timeout: Duration) -> Duration {
        if self.is_datagram() {
            timeout / 2
        } else {
            timeout
        }
    }

    /// Whose fault an error number is that ended a probe at `step`.
    pub(super) const fn blame(self, during: During, step: Syscall, errno: i32) -> Blame {
        match (self, during) {
            (Self::Echo, During::Open) if errno == libc::EACCES => Blame::Ours(Unmeasured::NoPing),
            // Nothing has left this host.
            (Self::Udp | Self::Echo, During::Connect) => classify_datagram(Syscall::Open, errno),
            (Self::Udp | Self::Echo, _) => classify_datagram(step, errno),
            (Self::HalfOpen | Self::Full | Self::OriginFirst, _) => classify(step, errno),
        }
    }
}

impl Fresh {
    /// Of a probe that begins.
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

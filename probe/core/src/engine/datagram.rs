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
use crate::errno::{ProbeStep, classify_datagram_errno, classify_errno};
use crate::kind::ProbeParams;
use crate::outcome::Outcome;
use crate::socket_mode::SocketMode;

impl SocketMode {
    /// Returns the time until a probe's first timer fires: the retransmission delay for a datagram,
    /// and the whole `timeout` for a stream.
    pub(super) fn first_timer_delay(self, timeout: Duration) -> Duration {
        if self.is_datagram() {
            timeout / 2
        } else {
            timeout
        }
    }

    /// Classifies an `errno` that ended a probe at `step` as an origin failure or a local error.
    pub(super) const fn classify_error(
        self,
        during: During,
        step: ProbeStep,
        errno: i32,
    ) -> Outcome {
        match (self, during) {
            (Self::Echo, During::Open) if errno == libc::EACCES => {
                Outcome::NotMeasured(Unmeasured::NoPing)
            }
            // Connecting a datagram socket sends no packet.
            (Self::Udp | Self::Echo, During::Connect) => {
                classify_datagram_errno(ProbeStep::Open, errno)
            }
            (Self::Udp | Self::Echo, _) => classify_datagram_errno(step, errno),
            (Self::HalfOpen | Self::Full | Self::OriginFirst, _) => classify_errno(step, errno),
        }
    }
}

impl ProbeParams {
    /// Creates the parameters for a new probe of `spec`. Only datagram probes get a nonce.
    pub(super) fn new(socket_mode: SocketMode, spec: &CheckSpec, nonces: &mut Nonces) -> Self {
        Self {
            nonce: if socket_mode.is_datagram() {
                nonces.next_nonce()
            } else {
                0
            },
            v6: spec.target.is_ipv6(),
            reuses_http2: spec.reuses_http2,
        }
    }
}

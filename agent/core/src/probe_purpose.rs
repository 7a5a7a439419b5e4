//! The purposes of one-off probes, and their encoding in a request ID.
//!
//! [`Output::ProbeOnce`](crate::io::Output::ProbeOnce) and the probe threads' commands are released types, which
//! cannot get a further field. The high bits of their request ID therefore carry the purpose, which
//! returns unchanged with the result. No other module knows these bits.

const QUERY: u64 = 1 << 63;
const FAILOVER: u64 = 1 << 62;
const LOCAL: u64 = 1 << 61;
/// Marks a test of the path, or together with [`LOCAL`], a local probe of one address.
const SINGLE_ADDRESS: u64 = 1 << 60;
const REPEAT: u64 = 1 << 48;

/// The reason for a probe outside a check's schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbePurpose {
    /// Another member has requested a vote.
    Vote,
    /// The probe tests this member's path, so any response passes it.
    PathTest {
        /// Whether the probe only looks for packet loss, so that a prompt handshake passes it.
        is_repeat: bool,
    },
    /// This server wants its own view of the origin, for a local check or for early avoidance.
    Local {
        /// Whether only one of the check's addresses is probed.
        is_single_address: bool,
    },
    /// The check's address has failed, and the probe tries another address of its host name.
    Failover,
    /// An operator has requested a probe from every member.
    Query,
}

impl ProbePurpose {
    /// Returns the purpose in the request ID `request_id`.
    #[must_use]
    pub const fn of(request_id: u64) -> Self {
        if request_id & QUERY != 0 {
            Self::Query
        } else if request_id & FAILOVER != 0 {
            Self::Failover
        } else if request_id & LOCAL != 0 {
            Self::Local {
                is_single_address: request_id & SINGLE_ADDRESS != 0,
            }
        } else if request_id & SINGLE_ADDRESS != 0 {
            Self::PathTest {
                is_repeat: request_id & REPEAT != 0,
            }
        } else {
            Self::Vote
        }
    }

    /// Returns the request ID with this purpose and the caller's own `number`, which must be below
    /// 2^48 for a test of the path, and below 2^60 otherwise.
    #[must_use]
    pub const fn request_id(self, number: u64) -> u64 {
        number
            | match self {
                Self::Vote => 0,
                Self::PathTest { is_repeat: false } => SINGLE_ADDRESS,
                Self::PathTest { is_repeat: true } => SINGLE_ADDRESS | REPEAT,
                Self::Local {
                    is_single_address: false,
                } => LOCAL,
                Self::Local {
                    is_single_address: true,
                } => LOCAL | SINGLE_ADDRESS,
                Self::Failover => FAILOVER,
                Self::Query => QUERY,
            }
    }

    /// Returns the number that was passed to [`request_id`](Self::request_id) to build `request_id`.
    #[must_use]
    pub const fn number_of(request_id: u64) -> u64 {
        request_id & !Self::of(request_id).request_id(0)
    }

    /// Returns whether the probe goes to only one of its check's addresses.
    #[must_use]
    pub const fn is_single_address(self) -> bool {
        matches!(
            self,
            Self::PathTest { .. }
                | Self::Local {
                    is_single_address: true
                }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_purpose_keeps_its_released_bits_and_its_number() {
        for (purpose, bits) in [
            (ProbePurpose::Vote, 0),
            (ProbePurpose::PathTest { is_repeat: false }, 0x1000 << 48),
            (ProbePurpose::PathTest { is_repeat: true }, 0x1001 << 48),
            (
                ProbePurpose::Local {
                    is_single_address: false,
                },
                0x2000 << 48,
            ),
            (
                ProbePurpose::Local {
                    is_single_address: true,
                },
                0x3000 << 48,
            ),
            (ProbePurpose::Failover, 0x4000 << 48),
            (ProbePurpose::Query, 0x8000 << 48),
        ] {
            for number in [0, 7, (1 << 48) - 1] {
                let request_id = purpose.request_id(number);
                assert_eq!(request_id, bits | number);
                assert_eq!(ProbePurpose::of(request_id), purpose);
                assert_eq!(ProbePurpose::number_of(request_id), number);
            }
        }
    }
}

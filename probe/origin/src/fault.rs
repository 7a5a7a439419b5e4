//! The faults that can be injected into an origin, and their command-line syntax.

use core::fmt;
use core::str::FromStr;

use thiserror::Error;

use crate::limits::{ANSWER_BYTES_MAX, DELAY_MS_MAX};

/// The point in an HTTP exchange at which a fault closes or resets the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ExchangeStage {
    /// Immediately after `accept`, before any byte is read.
    Accept,
    /// After the whole request has been read, before any response byte is sent.
    Request,
    /// In the middle of the response's head.
    Head,
    /// In the middle of the response's body.
    Body,
}

/// A fault that can be injected into a test origin.
///
/// TCP origins read no request, so only these faults affect them: [`OriginFault::Refuse`],
/// [`OriginFault::Blackhole`], and a reset or close at [`ExchangeStage::Accept`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OriginFault {
    /// The origin stops listening, so the kernel answers each SYN with a reset.
    Refuse,
    /// The origin drops incoming packets, like an unreachable host.
    Blackhole,
    /// The origin reads the request and never responds.
    Hang,
    /// The origin resets the connection at the given stage.
    Reset(ExchangeStage),
    /// The origin closes the connection gracefully but prematurely, at the given stage.
    Close(ExchangeStage),
    /// The origin reads the request, shuts down its sending side without a response, and continues
    /// to read.
    HalfClose,
    /// The origin delays its response by the given number of milliseconds.
    SlowFirstByte(u32),
    /// The origin sends its response one byte at a time, at the given interval in milliseconds.
    Drip(u32),
    /// The origin sends a complete response with the given HTTP status.
    Status(u16),
    /// The origin sends a response head of the given size in bytes, followed by a small body.
    BigHead(u32),
    /// The origin sends a response body of the given size in bytes.
    BigBody(u32),
    /// The origin responds with bytes that are not HTTP.
    Junk,
    /// The origin sends `103 Early Hints` before its final response.
    Informational,
    /// The origin sends a valid response with chunked transfer coding.
    Chunked,
    /// The origin sends a response with invalid chunked transfer coding.
    BadChunked,
    /// The origin closes a keep-alive connection after the given number of responses, without
    /// announcing the close.
    CloseAfter(u32),
}

/// An error in the name or the numeric parameter of a fault.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FaultError {
    /// No fault has this name.
    #[error("no fault is called {0:?}; the faults are: {names}", names = OriginFault::SYNTAX)]
    Unknown(String),
    /// The parameter is missing or is not a number. The fields are the fault's name and an example
    /// value.
    #[error("{0:?} wants a number behind it, as in {0}={1}")]
    Number(&'static str, u32),
    /// The fault's numeric parameter is out of range.
    #[error("{name}={value}: give a number from {least} to {most}")]
    Range {
        /// The name of the fault.
        name: &'static str,
        /// The rejected value.
        value: u32,
        /// The smallest valid value.
        least: u32,
        /// The largest valid value.
        most: u32,
    },
}

impl OriginFault {
    /// The command-line syntax of all faults, as a comma-separated list.
    pub(crate) const SYNTAX: &'static str = "refuse, blackhole, hang, reset-accept, reset-request, \
        reset-head, reset-body, close-accept, close-request, close-head, close-body, half-close, \
        slow=MS, drip=MS, status=CODE, big-head=BYTES, big-body=BYTES, junk, 1xx, chunked, \
        bad-chunked, close-after=REQUESTS";

    /// One example of every kind of fault, for tests that cover all kinds.
    pub const EXAMPLES: &'static [Self] = &[
        Self::Refuse,
        Self::Blackhole,
        Self::Hang,
        Self::Reset(ExchangeStage::Accept),
        Self::Reset(ExchangeStage::Request),
        Self::Reset(ExchangeStage::Head),
        Self::Reset(ExchangeStage::Body),
        Self::Close(ExchangeStage::Accept),
        Self::Close(ExchangeStage::Request),
        Self::Close(ExchangeStage::Head),
        Self::Close(ExchangeStage::Body),
        Self::HalfClose,
        Self::SlowFirstByte(300),
        Self::Drip(100),
        Self::Status(503),
        Self::BigHead(65_536),
        Self::BigBody(1 << 20),
        Self::Junk,
        Self::Informational,
        Self::Chunked,
        Self::BadChunked,
        Self::CloseAfter(2),
    ];

    /// Validates the fault's numeric parameter, if it has one.
    ///
    /// # Errors
    ///
    /// Returns [`FaultError::Range`] if the parameter is out of range.
    pub fn check(self) -> Result<Self, FaultError> {
        let (value, least, most) = match self {
            Self::SlowFirstByte(ms) | Self::Drip(ms) => (ms, 1, DELAY_MS_MAX),
            Self::Status(code) => (u32::from(code), 200, 999),
            Self::BigHead(bytes) | Self::BigBody(bytes) => (bytes, 64, ANSWER_BYTES_MAX),
            Self::CloseAfter(requests) => (requests, 1, u32::MAX),
            _ => return Ok(self),
        };
        if (least..=most).contains(&value) {
            Ok(self)
        } else {
            Err(FaultError::Range {
                name: self.name(),
                value,
                least,
                most,
            })
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Refuse => "refuse",
            Self::Blackhole => "blackhole",
            Self::Hang => "hang",
            Self::Reset(ExchangeStage::Accept) => "reset-accept",
            Self::Reset(ExchangeStage::Request) => "reset-request",
            Self::Reset(ExchangeStage::Head) => "reset-head",
            Self::Reset(ExchangeStage::Body) => "reset-body",
            Self::Close(ExchangeStage::Accept) => "close-accept",
            Self::Close(ExchangeStage::Request) => "close-request",
            Self::Close(ExchangeStage::Head) => "close-head",
            Self::Close(ExchangeStage::Body) => "close-body",
            Self::HalfClose => "half-close",
            Self::SlowFirstByte(_) => "slow",
            Self::Drip(_) => "drip",
            Self::Status(_) => "status",
            Self::BigHead(_) => "big-head",
            Self::BigBody(_) => "big-body",
            Self::Junk => "junk",
            Self::Informational => "1xx",
            Self::Chunked => "chunked",
            Self::BadChunked => "bad-chunked",
            Self::CloseAfter(_) => "close-after",
        }
    }

    const fn number(self) -> Option<u32> {
        match self {
            Self::SlowFirstByte(n)
            | Self::Drip(n)
            | Self::BigHead(n)
            | Self::BigBody(n)
            | Self::CloseAfter(n) => Some(n),
            Self::Status(code) => Some(code as u32),
            _ => None,
        }
    }

    /// Returns this fault with its numeric parameter replaced by `n`.
    fn with_number(self, n: u32) -> Self {
        match self {
            Self::SlowFirstByte(_) => Self::SlowFirstByte(n),
            Self::Drip(_) => Self::Drip(n),
            Self::BigHead(_) => Self::BigHead(n),
            Self::BigBody(_) => Self::BigBody(n),
            Self::CloseAfter(_) => Self::CloseAfter(n),
            Self::Status(_) => Self::Status(u16::try_from(n).unwrap_or(u16::MAX)),
            other => other,
        }
    }
}

impl fmt::Display for OriginFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        match self.number() {
            Some(n) => write!(f, "={n}"),
            None => Ok(()),
        }
    }
}

impl FromStr for OriginFault {
    type Err = FaultError;

    fn from_str(text: &str) -> Result<Self, FaultError> {
        let (name, number) = match text.split_once('=') {
            Some((name, number)) => (name, Some(number)),
            None => (text, None),
        };
        let example = Self::EXAMPLES
            .iter()
            .find(|example| example.name() == name)
            .ok_or_else(|| FaultError::Unknown(text.to_owned()))?;
        match (example.number(), number) {
            (None, None) => Ok(*example),
            (None, Some(_)) => Err(FaultError::Unknown(text.to_owned())),
            (Some(usual), number) => {
                let n = number
                    .and_then(|digits| digits.parse().ok())
                    .ok_or(FaultError::Number(example.name(), usual))?;
                example.with_number(n).check()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_reads_back_as_it_is_written() {
        for fault in OriginFault::EXAMPLES {
            assert_eq!(fault.to_string().parse(), Ok(*fault));
        }
    }

    #[test]
    fn the_syntax_names_every_fault() {
        for fault in OriginFault::EXAMPLES {
            assert!(
                OriginFault::SYNTAX
                    .split(", ")
                    .any(|word| word.split('=').next() == Some(fault.name())),
                "{fault} is missing"
            );
        }
    }

    #[test]
    fn nonsense_is_refused_with_advice() {
        let number = "drip".parse::<OriginFault>().unwrap_err();
        assert_eq!(number, FaultError::Number("drip", 100));
        assert!("status=70000".parse::<OriginFault>().is_err());
        assert!("slow=0".parse::<OriginFault>().is_err());
        assert!("hang=3".parse::<OriginFault>().is_err());
        let unknown = "explode".parse::<OriginFault>().unwrap_err().to_string();
        assert!(unknown.contains("bad-chunked"), "{unknown}");
    }
}

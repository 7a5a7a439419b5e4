//! Translates a fault into an origin's response: the bytes, their timing, and how the connection
//! ends. This module performs no I/O.

use core::ops::Range;
use std::collections::HashMap;
use std::sync::Arc;

use crate::fault::{ExchangeStage, OriginFault};

/// The action on a connection after the origin has sent its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterResponse {
    /// Wait for the next request.
    Keep,
    /// Close the connection gracefully.
    Close,
    /// Reset the connection.
    Reset,
    /// Shut down the sending side and continue to read.
    HalfClose,
    /// Send nothing more, and wait until the client closes the connection.
    Hang,
}

/// The way in which an origin handles an accepted connection and its requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Behaviour {
    /// The action that ends a connection immediately after `accept`, if any.
    pub(crate) at_accept: Option<AfterResponse>,
    /// The delay between a request and the first byte of its response.
    pub(crate) delay_ms: u32,
    /// The delay between consecutive response bytes. Zero sends all bytes at once.
    pub(crate) every_ms: u32,
    /// The complete response.
    pub(crate) bytes: Vec<u8>,
    /// The length of the response head in `bytes`. A `HEAD` request receives only this part.
    pub(crate) head_len: usize,
    /// The action on the connection after the response has been sent.
    pub(crate) after_response: AfterResponse,
    /// The number of responses after which the connection is closed. Zero means no limit.
    pub(crate) responses_max: u32,
}

impl Behaviour {
    /// Returns the behaviour of an origin with `fault`. Without a fault, the origin responds with
    /// status 200.
    ///
    /// [`OriginFault::Refuse`] and [`OriginFault::Blackhole`] prevent connections, so their
    /// response is never sent.
    pub(crate) fn of(fault: Option<OriginFault>) -> Self {
        let healthy = Self::answering(status_head(200, BODY.len()), BODY);
        let Some(fault) = fault else { return healthy };
        match fault {
            OriginFault::Refuse | OriginFault::Blackhole => healthy,
            OriginFault::Hang => Self {
                after_response: AfterResponse::Hang,
                ..Self::silent()
            },
            OriginFault::Reset(phase) => healthy.truncate_at(phase, AfterResponse::Reset),
            OriginFault::Close(phase) => healthy.truncate_at(phase, AfterResponse::Close),
            OriginFault::HalfClose => Self {
                after_response: AfterResponse::HalfClose,
                ..Self::silent()
            },
            OriginFault::SlowFirstByte(ms) => Self {
                delay_ms: ms,
                ..healthy
            },
            OriginFault::Drip(ms) => Self {
                every_ms: ms,
                ..healthy
            },
            OriginFault::Status(code @ (204 | 304)) => Self::answering(bare_head(code), b""),
            OriginFault::Status(code) => Self::answering(status_head(code, BODY.len()), BODY),
            OriginFault::BigHead(bytes) => Self::answering(padded_head(bytes as usize), BODY),
            OriginFault::BigBody(bytes) => {
                let body = vec![b'x'; bytes as usize];
                Self::answering(status_head(200, body.len()), &body)
            }
            OriginFault::Junk => Self {
                after_response: AfterResponse::Close,
                ..Self::answering(JUNK.to_vec(), b"")
            },
            OriginFault::Informational => {
                let mut head = EARLY_HINTS.to_vec();
                head.extend_from_slice(&status_head(200, BODY.len()));
                Self::answering(head, BODY)
            }
            OriginFault::Chunked => Self::answering(
                CHUNKED_HEAD.to_vec(),
                b"2\r\nok\r\n1;x=y\r\n\n\r\n0\r\n\r\n",
            ),
            OriginFault::BadChunked => Self {
                after_response: AfterResponse::Close,
                ..Self::answering(CHUNKED_HEAD.to_vec(), b"2\r\nok\r\nzz\r\n\r\n0\r\n\r\n")
            },
            OriginFault::CloseAfter(requests) => Self {
                responses_max: requests,
                ..healthy
            },
        }
    }

    fn answering(head: Vec<u8>, body: &[u8]) -> Self {
        let head_len = head.len();
        let mut bytes = head;
        bytes.extend_from_slice(body);
        Self {
            at_accept: None,
            delay_ms: 0,
            every_ms: 0,
            bytes,
            head_len,
            after_response: AfterResponse::Keep,
            responses_max: 0,
        }
    }

    fn silent() -> Self {
        Self::answering(Vec::new(), b"")
    }

    /// Truncates the response at `phase`, and sets `then` as the action that follows it.
    fn truncate_at(mut self, phase: ExchangeStage, then: AfterResponse) -> Self {
        let keep = match phase {
            ExchangeStage::Accept => {
                self.at_accept = Some(then);
                0
            }
            ExchangeStage::Request => 0,
            ExchangeStage::Head => self.head_len / 2,
            ExchangeStage::Body => self.head_len + (self.bytes.len() - self.head_len) / 2,
        };
        self.bytes.truncate(keep);
        self.head_len = self.head_len.min(keep);
        self.after_response = then;
        self
    }
}

/// The fault and the resulting behaviour of each origin in a farm.
#[derive(Clone, Debug)]
pub(crate) struct Behaviours {
    faults: Vec<Option<OriginFault>>,
    index: Vec<u32>,
    distinct: Vec<Arc<Behaviour>>,
}

impl Behaviours {
    pub(crate) fn healthy(origins: u32) -> Self {
        Self {
            faults: vec![None; origins as usize],
            index: vec![0; origins as usize],
            distinct: vec![Arc::new(Behaviour::of(None))],
        }
    }

    /// Returns the behaviour of `origin`.
    pub(crate) fn get(&self, origin: u32) -> &Arc<Behaviour> {
        &self.distinct[self.index[origin as usize] as usize]
    }

    pub(crate) fn fault(&self, origin: u32) -> Option<OriginFault> {
        self.faults[origin as usize]
    }

    /// Returns a copy in which `origins` have `fault`. The copy omits unused behaviours, so
    /// repeated changes do not accumulate memory.
    pub(crate) fn with(&self, origins: Range<u32>, fault: Option<OriginFault>) -> Self {
        let mut faults = self.faults.clone();
        faults[origins.start as usize..origins.end as usize].fill(fault);
        let mut next = Self {
            faults: Vec::new(),
            index: vec![0; faults.len()],
            distinct: Vec::new(),
        };
        next.distinct.push(Arc::clone(&self.distinct[0]));
        let mut seen: HashMap<Option<OriginFault>, u32> = HashMap::from([(None, 0)]);
        for (origin, fault) in faults.iter().enumerate() {
            next.index[origin] = *seen.entry(*fault).or_insert_with(|| {
                let known = self.fault(origin as u32) == *fault;
                next.distinct.push(if known {
                    Arc::clone(self.get(origin as u32))
                } else {
                    Arc::new(Behaviour::of(*fault))
                });
                next.distinct.len() as u32 - 1
            });
        }
        next.faults = faults;
        next
    }

    /// Returns the ranges of consecutive origins that have `fault`.
    pub(crate) fn runs_of(&self, fault: OriginFault) -> Vec<Range<u32>> {
        let mut runs: Vec<Range<u32>> = Vec::new();
        for (origin, has) in (0..).zip(&self.faults) {
            if *has != Some(fault) {
                continue;
            }
            match runs.last_mut() {
                Some(run) if run.end == origin => run.end += 1,
                _ => runs.push(origin..origin + 1),
            }
        }
        runs
    }
}

const BODY: &[u8] = b"ok\n";
const JUNK: &[u8] = b"220 ftp.example.net ready\r\n\x00\xff\xfe\r\n";
const EARLY_HINTS: &[u8] = b"HTTP/1.1 103 Early Hints\r\nLink: </style.css>; rel=preload\r\n\r\n";
const CHUNKED_HEAD: &[u8] =
    b"HTTP/1.1 200 OK\r\nServer: farm\r\nTransfer-Encoding: chunked\r\n\r\n";

fn status_head(code: u16, body_len: usize) -> Vec<u8> {
    let words = if code == 200 { "OK" } else { "As Told" };
    format!("HTTP/1.1 {code} {words}\r\nServer: farm\r\nContent-Type: text/plain\r\nContent-Length: {body_len}\r\n\r\n")
        .into_bytes()
}

/// Returns the response head for a status `code` that does not permit a body.
fn bare_head(code: u16) -> Vec<u8> {
    format!("HTTP/1.1 {code} As Told\r\nServer: farm\r\n\r\n").into_bytes()
}

/// Returns a response head that is padded to `len` bytes with header lines of ordinary length. The
/// result is slightly longer if `len` is too small for a valid head and one padding line.
fn padded_head(len: usize) -> Vec<u8> {
    let plain = status_head(200, BODY.len());
    let mut head = plain[..plain.len() - 2].to_vec();
    while head.len() + 2 < len {
        let room = len - head.len() - 2;
        // The last line takes all remaining bytes, so that no remainder is too short for a header
        // line.
        let line = if room >= 200 { 100 } else { room };
        let filler = line.saturating_sub("X-Pad: \r\n".len());
        head.extend_from_slice(b"X-Pad: ");
        head.resize(head.len() + filler, b'p');
        head.extend_from_slice(b"\r\n");
    }
    head.extend_from_slice(b"\r\n");
    head
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_ends_inside_its_phase() {
        let whole = Behaviour::of(None);
        let head = Behaviour::of(Some(OriginFault::Reset(ExchangeStage::Head)));
        assert!(!head.bytes.is_empty() && head.bytes.len() < whole.head_len);
        let body = Behaviour::of(Some(OriginFault::Close(ExchangeStage::Body)));
        assert!(body.bytes.len() > whole.head_len && body.bytes.len() < whole.bytes.len());
        assert_eq!(
            (head.after_response, body.after_response),
            (AfterResponse::Reset, AfterResponse::Close)
        );
    }

    #[test]
    fn a_padded_head_has_the_length_asked_for() {
        for len in [200, 201, 299, 300, 4_096, 65_536] {
            assert_eq!(padded_head(len).len(), len);
        }
    }

    #[test]
    fn faults_come_go_and_leave_nothing_behind() {
        let mut table = Behaviours::healthy(10);
        for turn in 0..1_000 {
            table = table.with(turn % 10..10, Some(OriginFault::SlowFirstByte(turn + 1)));
        }
        assert!(table.distinct.len() <= 11);
        table = table
            .with(2..5, Some(OriginFault::Blackhole))
            .with(7..8, Some(OriginFault::Blackhole));
        assert_eq!(table.runs_of(OriginFault::Blackhole), vec![2..5, 7..8]);
        assert_eq!(table.with(0..10, None).distinct.len(), 1);
    }
}

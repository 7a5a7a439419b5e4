//! What a kind of check is made of: what its keys are, what bytes name it, what it wants
//! of the network, and what it says to what comes.

use core::fmt;
use core::net::SocketAddr;

use watchfire_wire::{Reason, Unmeasured};

use crate::check::encoding::Canonical;
use crate::keys::{KeyError, Keys};
use crate::stream::TlsSpec;

/// What a kind of check is made of.
pub(crate) trait CheckKind: Sized {
    /// Its name in a configuration, in metrics and in JSON, without TLS and, where it
    /// has a stream, with it.
    const NAMES: &'static [&'static str];
    /// The byte that tells it apart in canonical bytes; never used again.
    const TAG: u8;
    /// The keys that it takes from a configuration, in groups.
    const KEYS: &'static [&'static [&'static str]];
    /// Whether its stream carries bytes of its own, be it in TLS or not.
    const CARRIES_BYTES: bool = true;
    /// The port where none is written, if that is not HTTP's. 0: it knows no ports.
    const PORT: Option<u16> = None;
    /// The protocol that it speaks, where TLS is to agree to it: what is offered (ALPN)
    /// unless the check says otherwise.
    const ALPN: Option<&'static str> = None;
    /// Whether what it says and hears begins with a head of HTTP's, once it is
    /// [legible](Self::legible).
    const HAS_HEADS: bool = false;
    /// What it remembers of one probe.
    type Exchange: Exchange<Spec = Self>;

    /// Takes its keys; `target` is the origin's address.
    fn read(keys: &mut dyn Keys, target: &SocketAddr) -> Result<Self, KeyError>;

    /// Whether it can be probed and means what it says.
    fn validate(&self) -> Result<(), KeyError> {
        Ok(())
    }

    /// Its canonical bytes after the tag, those of the stream's TLS included.
    fn canonical(&self, tls: Option<&TlsSpec>, out: &mut Canonical);

    /// What it wants of the network, its stream in TLS or not.
    fn transport(&self, tls: bool) -> Transport;

    /// What it has to say in one probe, its stream in TLS or not, built once.
    fn prepare(&self, _user_agent: &str, _tls: bool) -> Box<[u8]> {
        Box::default()
    }

    /// A probe begins.
    fn begin(&self, fresh: Fresh) -> Self::Exchange;

    /// For people, with the target as it is shown.
    fn describe(&self, tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result;

    /// The head of what it sends, as people may see it; nothing where secrets could
    /// stand anywhere in it.
    fn sent(&self, _prepared: &[u8]) -> Option<String> {
        None
    }

    /// The beginning of what was sent or came on a connection as lines for people;
    /// nothing where it is that already. Secrets are still in it.
    fn legible(_bytes: &[u8]) -> Option<Vec<u8>> {
        None
    }

    /// The name that a certificate must bear, unless it is configured; the
    /// target's address if there is none.
    fn server_name(&self) -> Option<&str> {
        None
    }

    /// How much of a body one probe reads at most, bytes of its content.
    fn body_bytes(&self) -> u64 {
        0
    }
}

/// One probe of a kind: bytes in, bytes out, a verdict.
pub(crate) trait Exchange {
    /// What it is a probe of.
    type Spec;

    /// The stream stands, anew or still.
    fn connected(&mut self, spec: &Self::Spec) -> Next;

    /// Bytes that came, all of which it takes.
    fn receive(&mut self, spec: &Self::Spec, bytes: &[u8]) -> Next;

    /// The origin ended its side, which datagrams have none of.
    fn ended(&mut self, _spec: &Self::Spec) -> Next {
        Next::Fail(Reason::ClosedEarly)
    }

    /// No more is waited for: time is up, or more came than any answer needs. Asked
    /// where answers are datagrams.
    fn waited(&mut self, _spec: &Self::Spec) -> Next {
        Next::Fail(Reason::NoAnswer)
    }

    /// What was to be sent has left.
    fn flushed(&mut self) {}

    /// What is to be sent now: part of the prepared bytes, or bytes of its own, which
    /// stay where they are until they have left (so they are in memory of their own,
    /// and only one that keeps no connection has any). What it says first is always the
    /// beginning of those prepared.
    fn outgoing<'a>(&'a self, prepared: &'a [u8]) -> &'a [u8];

    /// Whether anything of the answer is among the bytes that came.
    fn has_answered(&self) -> bool {
        true
    }

    /// Time is up, or the connection was reset: the result to go by in place of the plain
    /// timeout or reset, if there is one.
    fn broke_off(&self, _spec: &Self::Spec) -> Option<Next> {
        None
    }

    /// A status of the answer, for people.
    fn status(&self) -> Option<u16> {
        None
    }

    /// Whether an origin that passed is degraded all the same; its first byte
    /// came after so many microseconds.
    fn is_degraded(&self, _spec: &Self::Spec, _first_byte_us: u32) -> bool {
        false
    }

    /// Whether the origin asked to be Down at once.
    fn is_down_at_once(&self) -> bool {
        false
    }
}

/// What makes one probe unlike any other.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Fresh {
    /// What nobody can guess: an answer brings it back. Only where answers are
    /// datagrams.
    pub(crate) nonce: u128,
    /// The origin's address is of IPv6.
    pub(crate) v6: bool,
}

/// What an exchange says to what came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// More is to come.
    More,
    /// Something is to be sent.
    Send,
    /// It passed.
    Pass {
        /// The connection may carry another probe.
        keep: bool,
    },
    /// The origin was about to end a kept connection, which is its right: the
    /// probe begins again on a new one. On a new one it is this fail.
    Stale(Reason),
    /// It failed.
    Fail(Reason),
    /// It says nothing of the origin.
    Unmeasured(Unmeasured),
}

/// What a kind wants of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    /// A connection, reset as soon as it stands: SYN, SYN-ACK, RST.
    HalfOpen,
    /// A connection that carries bytes.
    Stream {
        /// It is kept for the next probe where both sides like.
        keep: bool,
        /// The first bytes are the origin's.
        origin_first: bool,
        /// It is closed with FIN after a probe that passed, not reset.
        fin: bool,
    },
    /// Datagrams of UDP: one that is sent, a second time if nothing answers it by half
    /// of the timeout, and whatever comes back.
    Udp,
    /// The same with ICMP's echoes.
    Echo,
}

//! Exchanges one request and one response with another member, over TCP on the gossip port.
//!
//! Frames have a length prefix and are sealed with the gossip key, like those of a bulk transfer.
//! Each body is a [`Step`], a token and a payload:
//!
//! | step | sender | token | payload |
//! | --- | --- | --- | --- |
//! | `Hello` | client | the client's | the IDs of the client and of the server |
//! | `Challenge` | server | the client's | the server's token |
//! | `Request` | client | the server's | the query |
//! | `Response` | server | the client's | the history |
//!
//! Both tokens are random for each connection. A recorded request or response is therefore invalid
//! on any other connection, whatever the clocks say.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use watchfire_core::gate::Sealing;
use watchfire_wire::NodeId;
use watchfire_wire::frame::{self, FrameBuf, Seal, Unsealed};
use watchfire_wire::message::PacketType;

use crate::limits::{MEMBER_REQUEST_BYTES, MEMBER_RESPONSE_BYTES};

type Token = [u8; 16];

#[derive(Clone, Copy)]
enum Step {
    Hello = 1,
    Challenge,
    Request,
    Response,
}

/// The authenticated first frame of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hello {
    token: Token,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
}

impl Hello {
    /// Returns whether the unauthenticated header of `frame` names [`PacketType::History`].
    pub(crate) fn is_announced_by(frame: &[u8]) -> bool {
        PacketType::of_frame(frame) == Some(PacketType::History)
    }

    /// Authenticates and decodes `frame`.
    pub(crate) fn open(keys: &Sealing, frame: &mut [u8]) -> Option<Self> {
        let (token, payload) = open(keys, frame, Step::Hello)?;
        let (from, to) = payload.split_first_chunk()?;
        Some(Self {
            token,
            from: NodeId(u64::from_le_bytes(*from)),
            to: NodeId(u64::from_le_bytes(*to.first_chunk()?)),
        })
    }
}

/// One end of a connection.
pub(crate) struct Exchange<'a, S> {
    stream: S,
    keys: &'a Sealing,
    own_token: Token,
    peer_token: Token,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> Exchange<'a, S> {
    fn new(stream: S, keys: &'a Sealing, peer_token: Token) -> io::Result<Self> {
        Ok(Self {
            stream,
            keys,
            own_token: generate_random()?,
            peer_token,
        })
    }

    /// Performs the handshake as the client `from`, with the member `to`.
    pub(crate) async fn initiate(
        stream: S,
        keys: &'a Sealing,
        (from, to): (NodeId, NodeId),
    ) -> io::Result<Self> {
        let mut this = Self::new(stream, keys, Token::default())?;
        let ids = [from.0.to_le_bytes(), to.0.to_le_bytes()].concat();
        this.send(Step::Hello, this.own_token, &ids).await?;
        let challenge = this.receive(Step::Challenge, MEMBER_REQUEST_BYTES).await?;
        this.peer_token = *challenge.first_chunk().ok_or_else(invalid_frame)?;
        Ok(this)
    }

    /// Sends `request` and returns the response.
    pub(crate) async fn request(mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        self.send(Step::Request, self.peer_token, request).await?;
        self.receive(Step::Response, MEMBER_RESPONSE_BYTES).await
    }

    /// Answers `hello` as the server, and returns the client's request.
    pub(crate) async fn accept(
        stream: S,
        keys: &'a Sealing,
        hello: Hello,
    ) -> io::Result<(Self, Vec<u8>)> {
        let mut this = Self::new(stream, keys, hello.token)?;
        let challenge = this.own_token;
        this.send(Step::Challenge, hello.token, &challenge).await?;
        let request = this.receive(Step::Request, MEMBER_REQUEST_BYTES).await?;
        Ok((this, request))
    }

    pub(crate) async fn respond(mut self, response: &[u8]) -> io::Result<()> {
        self.send(Step::Response, self.peer_token, response).await
    }

    async fn send(&mut self, step: Step, token: Token, payload: &[u8]) -> io::Result<()> {
        let seal = match self.keys {
            Sealing::Sealed(ring) => Seal::Keyed(ring.primary().0, ring.primary().1),
            Sealing::Insecure => Seal::Checksum,
        };
        let (body, mut buffer) = ([&[step as u8][..], &token, payload], FrameBuf::new());
        let nonce = generate_random()?;
        let frame = Unsealed::new(&body.concat(), &mut buffer).seal(
            PacketType::History.code(),
            seal,
            &nonce,
        );
        let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
        let bytes = [&length.to_le_bytes()[..], frame].concat();
        self.stream.write_all(&bytes).await
    }

    /// Returns the payload of the next frame, which must be `step` and have this end's token.
    async fn receive(&mut self, step: Step, max_bytes: usize) -> io::Result<Vec<u8>> {
        let length = self.stream.read_u32_le().await?;
        if length as usize > max_bytes {
            return Err(io::Error::other(format!(
                "the frame exceeds the limit of {max_bytes} bytes"
            )));
        }
        // The buffer grows with the bytes received, never with the declared length.
        let mut frame = Vec::new();
        let mut limited = (&mut self.stream).take(length.into());
        if limited.read_to_end(&mut frame).await? < length as usize {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        match open(self.keys, &mut frame, step) {
            Some((token, payload)) if token == self.own_token => Ok(payload.to_vec()),
            _ => Err(invalid_frame()),
        }
    }
}

/// Authenticates `frame`, and returns its token and payload if it is `step`.
fn open<'a>(keys: &Sealing, frame: &'a mut [u8], step: Step) -> Option<(Token, &'a [u8])> {
    let header = frame::parse_header(frame).ok()?;
    let seal = match (keys, header.key) {
        _ if header.protocol != PacketType::History.code() => return None,
        (Sealing::Sealed(ring), Some(id)) => Seal::Keyed(id, ring.get(id)?),
        (Sealing::Insecure, None) => Seal::Checksum,
        _ => return None,
    };
    let (&code, rest) = frame::decrypt(frame, seal).ok()?.split_first()?;
    let (token, payload) = rest.split_first_chunk()?;
    (code == step as u8).then_some((*token, payload))
}

fn invalid_frame() -> io::Error {
    io::Error::other("a frame failed authentication")
}

fn generate_random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};
    use watchfire_wire::keys::KeyRing;

    use super::*;

    const IDS: (NodeId, NodeId) = (NodeId(1), NodeId(2));

    fn keys(byte: &str) -> Sealing {
        Sealing::Sealed(KeyRing::parse(&format!("1 {}", byte.repeat(32))).unwrap())
    }

    async fn read_frame(stream: &mut DuplexStream) -> Vec<u8> {
        let mut frame = vec![0; stream.read_u32_le().await.unwrap() as usize];
        stream.read_exact(&mut frame).await.unwrap();
        frame
    }

    /// Returns the hello and the sealed request of a client that received the challenge `[9; 16]`.
    async fn record_client(keys: &Sealing) -> (Vec<u8>, Vec<u8>) {
        let (near, mut far) = duplex(4_096);
        let client = async {
            let exchange = Exchange::initiate(near, keys, IDS).await.unwrap();
            exchange.request(b"the query").await.unwrap_err()
        };
        let server = async {
            let frame = read_frame(&mut far).await;
            let token = Hello::open(keys, &mut frame.clone()).unwrap().token;
            let mut server = Exchange::new(far, keys, token).unwrap();
            server.send(Step::Challenge, token, &[9; 16]).await.unwrap();
            let request = read_frame(&mut server.stream).await;
            // This response belongs to another connection.
            server.send(Step::Response, [7; 16], b"").await.unwrap();
            (frame, request)
        };
        let (error, frames) = tokio::join!(client, server);
        assert_eq!(error.to_string(), invalid_frame().to_string());
        frames
    }

    #[tokio::test]
    async fn a_request_gets_its_response() {
        for keys in [keys("0a"), Sealing::Insecure] {
            let (near, mut far) = duplex(4_096);
            let client = async {
                let exchange = Exchange::initiate(near, &keys, IDS).await.unwrap();
                exchange.request(b"ping").await.unwrap()
            };
            let server = async {
                let hello = Hello::open(&keys, &mut read_frame(&mut far).await).unwrap();
                assert_eq!((hello.from, hello.to), IDS);
                let (exchange, request) = Exchange::accept(far, &keys, hello).await.unwrap();
                assert_eq!(request, b"ping");
                exchange.respond(b"pong").await.unwrap();
            };
            assert_eq!(tokio::join!(client, server).0, b"pong");
        }
    }

    #[tokio::test]
    async fn a_hello_needs_the_key_and_a_request_is_encrypted() {
        let (hello, mut request) = record_client(&keys("0a")).await;
        for other in [keys("0b"), Sealing::Insecure] {
            assert!(Hello::open(&other, &mut hello.clone()).is_none());
        }
        assert!(!request.windows(9).any(|it| it == b"the query"));
        assert!(Hello::open(&keys("0a"), &mut request).is_none());
        let (mut unsealed, _) = record_client(&Sealing::Insecure).await;
        assert!(Hello::open(&keys("0a"), &mut unsealed).is_none());
    }

    #[tokio::test]
    async fn a_replayed_or_oversized_request_is_rejected() {
        let keys = keys("0a");
        let (mut hello, request) = record_client(&keys).await;
        let hello = Hello::open(&keys, &mut hello).unwrap();
        for (length, expected) in [(request.len() as u32, "authentication"), (!0, "limit")] {
            let (mut near, far) = duplex(4_096);
            near.write_u32_le(length).await.unwrap();
            near.write_all(&request).await.unwrap();
            let error = Exchange::accept(far, &keys, hello).await.err().unwrap();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}

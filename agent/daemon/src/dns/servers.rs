//! Sends one query to the name servers: in their order, with EDNS if they support it, and over
//! TCP if the response is truncated.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout, timeout_at};
use watchfire_host::dns::message::{CNAME_HOPS, DnsResponse, decode_response, encode_query};
use watchfire_host::dns::{DnsAnswer, DnsQuestion, RecordKind};

use super::lock::lock_ignoring_poison;

/// The size of the receive buffer for a UDP response, in bytes. It allows for name servers that
/// exceed the payload size that the query advertises.
const DATAGRAM_BYTES: usize = 4_096;

/// The number of transmissions of a UDP query, which are spread evenly over the timeout.
const TRANSMISSIONS: u32 = 3;

/// The number of consecutive unanswered queries after which a name server counts as unresponsive
/// and is tried last.
const UNRESPONSIVE_AFTER: u32 = 8;

/// The time for which an unresponsive name server stays last in the query order.
const UNRESPONSIVE_FOR: Duration = Duration::from_secs(10);

/// The time for which queries to a name server omit EDNS after it rejected or ignored an EDNS
/// query.
const WITHOUT_EDNS_FOR: Duration = Duration::from_secs(60);

/// The DNS servers to query, each with its observed responsiveness and EDNS support.
#[derive(Debug)]
pub(super) struct NameServers {
    servers: Vec<NameServer>,
    timeout: Duration,
    use_tcp: bool,
}

#[derive(Debug)]
struct NameServer {
    address: SocketAddr,
    state: Mutex<ServerState>,
}

#[derive(Clone, Copy, Debug, Default)]
struct ServerState {
    /// Whether the server has answered an EDNS query. If so, a query that times out is not retried
    /// without EDNS.
    accepts_edns: bool,
    without_edns_until: Option<Instant>,
    last_response: Option<Instant>,
    /// The number of consecutive queries that failed while the server sent no response to any other
    /// query either.
    timeouts: u32,
    /// The time until which the server is tried last because it was unresponsive.
    deprioritized_until: Option<Instant>,
}

impl NameServer {
    fn state(&self) -> MutexGuard<'_, ServerState> {
        lock_ignoring_poison(&self.state)
    }
}

impl ServerState {
    /// Records whether the server responded to the query that began at `started`.
    fn record_query_outcome(
        &mut self,
        started: Instant,
        question: &DnsQuestion,
        has_responded: bool,
    ) {
        let now = Instant::now();
        if has_responded {
            (self.last_response, self.timeouts, self.deprioritized_until) = (Some(now), 0, None);
        } else if question.kind != RecordKind::Aaaa && self.last_response < Some(started) {
            // Dropped AAAA queries are common, and do not show that the server is down.
            self.timeouts = self.timeouts.saturating_add(1);
            if self.timeouts >= UNRESPONSIVE_AFTER {
                self.deprioritized_until = Some(now + UNRESPONSIVE_FOR);
            }
        }
    }
}

impl NameServers {
    pub(super) fn new(addresses: &[SocketAddr], timeout: Duration, use_tcp: bool) -> Self {
        let server = |&address| NameServer {
            address,
            state: Mutex::default(),
        };
        Self {
            servers: addresses.iter().map(server).collect(),
            timeout,
            use_tcp,
        }
    }

    /// Resolves `question`. If a response ends in an unresolved CNAME, queries the CNAME's target.
    pub(super) async fn query(&self, mut question: DnsQuestion) -> DnsAnswer {
        let mut alias_ttl = Duration::MAX;
        for _ in 0..CNAME_HOPS {
            match self.query_in_order(&question).await {
                DnsResponse::Alias(target, ttl) => {
                    (question.name, alias_ttl) = (target, alias_ttl.min(ttl))
                }
                DnsResponse::Complete(DnsAnswer::Records(records, ttl), _) => {
                    return DnsAnswer::Records(records, ttl.min(alias_ttl));
                }
                DnsResponse::Complete(answer, _) => return answer,
                _ => {
                    return DnsAnswer::Error("the DNS response was truncated even over TCP".into());
                }
            }
        }
        DnsAnswer::Error("CNAME chain too long".into())
    }

    /// Queries the name servers one after another, and returns the first response that is not an
    /// error. A negative answer, such as NXDOMAIN, also ends the search.
    async fn query_in_order(&self, question: &DnsQuestion) -> DnsResponse {
        let now = Instant::now();
        let mut order: Vec<_> = self.servers.iter().collect();
        order.sort_by_key(|server| server.state().deprioritized_until > Some(now));
        let mut failure = DnsAnswer::NoResponse("no name server is configured".into());
        for server in order {
            let started = Instant::now();
            let result = self.query_server(server, question).await;
            server
                .state()
                .record_query_outcome(started, question, result.is_ok());
            let describe = |cause: &dyn std::fmt::Display| -> Arc<str> {
                format!("name server {}: {cause}", server.address).into()
            };
            match result {
                Ok(DnsResponse::Complete(DnsAnswer::Error(cause), _)) => {
                    failure = DnsAnswer::Error(describe(&cause))
                }
                Ok(response) => return response,
                Err(_) if matches!(failure, DnsAnswer::Error(_)) => {}
                Err(error) => failure = DnsAnswer::NoResponse(describe(&error)),
            }
        }
        DnsResponse::Complete(failure, false)
    }

    async fn query_server(
        &self,
        server: &NameServer,
        question: &DnsQuestion,
    ) -> io::Result<DnsResponse> {
        if server.state().without_edns_until > Some(Instant::now()) {
            return self.send_query(server.address, question, false).await;
        }
        let is_error =
            |it: &DnsResponse| matches!(it, DnsResponse::Complete(DnsAnswer::Error(_), _));
        let result = self.send_query(server.address, question, true).await;
        let may_lack_edns = match &result {
            // A server that supports EDNS includes an OPT record in its errors (RFC 6891).
            Ok(DnsResponse::Complete(DnsAnswer::Error(_), has_opt)) => !has_opt,
            Ok(_) => {
                server.state().accepts_edns = true;
                false
            }
            Err(error) => error.kind() == ErrorKind::TimedOut && !server.state().accepts_edns,
        };
        if !may_lack_edns {
            return result;
        }
        match self.send_query(server.address, question, false).await {
            Ok(plain) if !is_error(&plain) => {
                let mut state = server.state();
                state.accepts_edns = false;
                state.without_edns_until = Some(Instant::now() + WITHOUT_EDNS_FOR);
                Ok(plain)
            }
            _ => result,
        }
    }

    async fn send_query(
        &self,
        server: SocketAddr,
        question: &DnsQuestion,
        with_edns: bool,
    ) -> io::Result<DnsResponse> {
        let id = getrandom::u32().map_err(io::Error::other)? as u16;
        let query = encode_query(id, question, with_edns).ok_or(ErrorKind::InvalidInput)?;
        let decode = |bytes: &[u8]| decode_response(id, question, bytes);
        if !self.use_tcp {
            let response = exchange_udp(server, &query, self.timeout, decode).await?;
            if response != DnsResponse::Truncated {
                return Ok(response);
            }
        }
        let bytes = timeout(self.timeout, exchange_tcp(server, &query)).await??;
        decode(&bytes).ok_or_else(|| io::Error::other("the response does not match the query"))
    }
}

/// Sends `query` from a new socket, whose random port makes responses hard to forge.
async fn exchange_udp(
    server: SocketAddr,
    query: &[u8],
    limit: Duration,
    decode: impl Fn(&[u8]) -> Option<DnsResponse>,
) -> io::Result<DnsResponse> {
    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    let mut buffer = vec![0; DATAGRAM_BYTES];
    for _ in 0..TRANSMISSIONS {
        socket.send(query).await?;
        let deadline = Instant::now() + limit / TRANSMISSIONS;
        while let Ok(received) = timeout_at(deadline, socket.recv(&mut buffer)).await {
            match decode(&buffer[..received?]) {
                Some(response) => return Ok(response),
                None if Instant::now() >= deadline => break,
                None => {}
            }
        }
    }
    Err(ErrorKind::TimedOut.into())
}

/// Sends `query` over a new connection. The length prefix limits the response to 65,535 bytes.
async fn exchange_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&length.to_be_bytes(), query].concat())
        .await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    Ok(response)
}

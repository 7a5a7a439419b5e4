//! Requests the histories of other members.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use watchfire_api::{HistoryQuery, ServerHistory, UnansweredMember};
use watchfire_config::AgentConfig;
use watchfire_core::gate::Sealing;
use watchfire_core::swim::State;
use watchfire_wire::NodeId;

use super::{Request, Share};
use crate::clock;
use crate::gossip::command::{Command, CommandSender};
use crate::gossip::history_requests::{Directory, Peer};
use crate::gossip_source::{SourceAddress, prepare_connection};
use crate::limits::{
    MEMBER_HANDSHAKE_TIMEOUT, MEMBER_REQUEST_TIMEOUT, MEMBER_REQUESTS_SENT, MEMBER_RETRIES,
    MEMBER_RETRY_DELAY,
};
use crate::member_exchange::Exchange;
use crate::threads::lock;

/// The responses of the requested members, each sorted by name.
#[derive(Default)]
pub(crate) struct MemberHistories {
    pub(crate) answered: Vec<ServerHistory>,
    pub(crate) unanswered: Vec<UnansweredMember>,
}

enum Failure {
    NotRunning,
    Timeout,
    Io(io::Error),
}

fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

impl Failure {
    fn describe(&self, name: String) -> UnansweredMember {
        let (reason, detail) = match self {
            Self::NotRunning => ("not_running", "the agent is not running".into()),
            Self::Timeout => ("timeout", "the request timed out".into()),
            Self::Io(error) if is_closed(error) => (
                "failed",
                "the agent closed the connection; it may be busy, so retry".into(),
            ),
            Self::Io(error) => ("failed", format!("the request failed: {error}")),
        };
        UnansweredMember {
            name,
            reason: reason.to_owned(),
            detail,
        }
    }
}

/// Sends requests to other members, at most [`MEMBER_REQUESTS_SENT`] at a time.
pub(crate) struct MemberClient {
    node: NodeId,
    gossip: CommandSender,
    source: Mutex<SourceAddress>,
    slots: Semaphore,
}

impl MemberClient {
    pub(crate) fn new(config: &AgentConfig, gossip: CommandSender) -> Self {
        Self {
            node: NodeId::from_name(&config.name),
            gossip,
            source: Mutex::new(SourceAddress::of(&config.gossip)),
            slots: Semaphore::new(MEMBER_REQUESTS_SENT),
        }
    }

    /// Requests the part `share` of the history that `query` selects, from the other member named
    /// `member`, or from all other members. Returns within [`MEMBER_REQUEST_TIMEOUT`].
    ///
    /// A name that belongs to no other member is in neither list of the result.
    pub(crate) async fn fetch_member_history(
        self: &Arc<Self>,
        member: Option<&str>,
        query: &HistoryQuery,
        share: Share,
    ) -> MemberHistories {
        let mut histories = MemberHistories::default();
        let directory = self.gossip.send_and_await_reply(Command::Directory).await;
        let Some(Directory { keys, mut peers }) = directory else {
            return histories;
        };
        peers.retain(|peer| member.is_none_or(|name| name == peer.name));
        // Suspects come last, so that their timeouts delay no other request.
        peers.sort_by_key(|peer| peer.state != State::Alive);
        let query = query.clone();
        let request = serde_json::to_vec(&Request { query, share });
        let shared = Arc::new((keys, request.expect("a request is serializable")));
        let mut tasks = JoinSet::new();
        for peer in peers {
            let (this, shared) = (Arc::clone(self), Arc::clone(&shared));
            tasks.spawn(async move {
                let fetch = this.fetch(&peer, &shared.0, &shared.1);
                let result = timeout(MEMBER_REQUEST_TIMEOUT, fetch).await;
                (peer.name, result.unwrap_or(Err(Failure::Timeout)))
            });
        }
        let mut results = tasks.join_all().await;
        results.sort_by(|a, b| a.0.cmp(&b.0));
        for (name, result) in results {
            match result {
                Ok(mut history) => {
                    history.node = name;
                    histories.answered.push(history);
                }
                Err(failure) => histories.unanswered.push(failure.describe(name)),
            }
        }
        histories
    }

    async fn fetch(
        &self,
        peer: &Peer,
        keys: &Sealing,
        request: &[u8],
    ) -> Result<ServerHistory, Failure> {
        if !peer.state.is_living() {
            return Err(Failure::NotRunning);
        }
        let _slot = self.slots.acquire().await;
        let exchange = timeout(MEMBER_HANDSHAKE_TIMEOUT, self.initiate(peer, keys)).await;
        let exchange = exchange
            .map_err(|_| Failure::Timeout)?
            .map_err(Failure::Io)?;
        let response = exchange.request(request).await.map_err(Failure::Io)?;
        let parse = move || Ok(serde_json::from_slice(&response)?);
        let parsed = tokio::task::spawn_blocking(parse).await;
        parsed
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(Failure::Io)
    }

    /// Connects to `peer` and performs the handshake. Retries if the member closes the connection,
    /// which it does while replication uses all streams that this address may open.
    async fn initiate<'a>(
        &self,
        peer: &Peer,
        keys: &'a Sealing,
    ) -> io::Result<Exchange<'a, TcpStream>> {
        let (ids, mut retries) = ((self.node, NodeId::from_name(&peer.name)), 0);
        loop {
            match Exchange::initiate(self.connect(peer.addr).await?, keys, ids).await {
                Err(error) if is_closed(&error) && retries < MEMBER_RETRIES => retries += 1,
                result => return result,
            }
            tokio::time::sleep(MEMBER_RETRY_DELAY).await;
        }
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let from = lock(&self.source).select(clock::now(), to);
        let socket = TcpSocket::from_std_stream(prepare_connection(from, to)?.into());
        socket.set_nodelay(true)?;
        socket.connect(to).await
    }
}

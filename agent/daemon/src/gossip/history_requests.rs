//! Passes the connections on which members request this agent's history to the control thread.

use std::net::SocketAddr;

use mio::Registry;
use watchfire_core::gate::Sealing;
use watchfire_core::io::ConnId;
use watchfire_core::node::Node;
use watchfire_core::swim::State;

use super::driver::GossipDriver;
pub(crate) use super::driver::Inbound;
use crate::member_exchange::Hello;

/// The other members, and the keys for requests to them.
pub(crate) struct Directory {
    pub(crate) keys: Sealing,
    pub(crate) peers: Vec<Peer>,
}

pub(crate) struct Peer {
    pub(crate) name: String,
    pub(crate) addr: SocketAddr,
    pub(crate) state: State,
}

/// Hands over the stream `conn` if `frame` is an authentic hello from a member to this agent, and
/// the control thread has room. Otherwise closes the stream.
pub(super) fn hand_over(
    driver: &mut GossipDriver,
    conn: ConnId,
    frame: &mut [u8],
    registry: &Registry,
) {
    let node = driver.host.node();
    let hello = Hello::open(node.keys(), frame).filter(|hello| {
        hello.to == node.actor().node
            && node.member(hello.from).is_some()
            && !node.evictions().blocked_members().contains_key(&hello.from)
    });
    if let Some(hello) = hello
        && let Ok(slot) = driver.history_requests.try_reserve()
        && let Some(socket) = driver.streams.detach(conn, registry)
    {
        slot.send(Inbound {
            socket: socket.into(),
            hello,
            keys: node.keys().clone(),
        });
    } else {
        driver.streams.close_unanswered(conn, registry);
    }
}

/// Returns the other members that are not evicted, and the keys for requests to them.
pub(super) fn build_directory(node: &Node) -> Directory {
    let (own, evicted) = (node.actor().node, node.evictions().blocked_members());
    let members = node
        .members()
        .filter(|it| it.id() != own && !evicted.contains_key(&it.id()));
    let peers = members.map(|member| Peer {
        name: member.profile.name.clone(),
        addr: member.addr,
        state: member.state,
    });
    Directory {
        keys: node.keys().clone(),
        peers: peers.collect(),
    }
}

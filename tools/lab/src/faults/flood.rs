//! Datagrams that agents must not act on: random bytes, frames of a key that the
//! POP does not have, and replays.

use core::mem;
use core::ops::Range;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sched::{CloneFlags, setns};
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use socket2::{Domain, Protocol, Socket, Type};
use watchfire_wire::frame::{self, FrameBuf, HEADER_BYTES, Seal, Unsealed};
use watchfire_wire::keys::{Key, KeyId, KeyRing};
use watchfire_wire::message::{ArchivedBody, PROTOCOL, access};

use crate::act::Flood;
use crate::clock::{self, SECOND};
use crate::net::{self, GOSSIP_PORT};
use crate::packets::Count;

/// Different datagrams that are sent in turn.
const MESSAGES_MAX: usize = 500;

/// Longest datagram of a flood, bytes.
const LONGEST: usize = 1_400;

/// Length of the headers before a datagram in an IP packet without options.
const IP_UDP_BYTES: usize = 28;

/// Where an IP packet says whom it goes to, and its UDP checksum.
const IP_TO: Range<usize> = 16..20;
const UDP_CHECKSUM: Range<usize> = 26..28;

/// Length of a frame's nonce, bytes.
const NONCE_BYTES: usize = 24;

/// How often a batch is sent.
const BATCH: Duration = Duration::from_millis(10);

/// A flood: what is sent, from where, to whom, how much.
pub(crate) struct Plan<'a> {
    /// The namespace that it comes from.
    pub(crate) namespace: &'a str,
    /// The address that it comes from; without one datagrams are whole IP packets, each
    /// with its own.
    pub(crate) from: Option<Ipv4Addr>,
    /// The agents it goes to.
    pub(crate) agents: Vec<usize>,
    /// Datagrams a second, over all agents.
    pub(crate) per_s: u64,
    /// For how long.
    pub(crate) length: Duration,
}

/// Datagrams of a kind. `seen` are whole IP packets that members sent.
pub(crate) fn datagrams(kind: Flood, seen: &[Vec<u8>], seed: u64) -> Vec<Vec<u8>> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut random = |least: usize| {
        let mut bytes = vec![0; rng.random_range(least..LONGEST)];
        rng.fill_bytes(&mut bytes);
        bytes
    };
    match kind {
        Flood::Junk => (0..MESSAGES_MAX).map(|_| random(0)).collect(),
        Flood::Key => {
            let key = Key::from_bytes(&[0x5a; 32]);
            let id = KeyId::new(1).expect("1 is a key's id");
            let sealed = |_| {
                let body = random(HEADER_BYTES + NONCE_BYTES).split_off(HEADER_BYTES);
                let mut nonce = [0; NONCE_BYTES];
                nonce.copy_from_slice(&random(NONCE_BYTES)[..NONCE_BYTES]);
                let mut buffer = FrameBuf::new();
                let body = Unsealed::new(&body, &mut buffer);
                body.seal(PROTOCOL, Seal::Keyed(id, &key), &nonce).to_vec()
            };
            (0..MESSAGES_MAX).map(sealed).collect()
        }
        Flood::Replay | Flood::Each => seen
            .iter()
            .filter_map(|packet| packet.get(IP_UDP_BYTES..))
            .map(<[u8]>::to_vec)
            .collect(),
    }
}

/// One of each kind of message among whole IP packets, the last that was seen: those
/// that the POP's key opens.
pub(crate) fn one_of_each(seen: &[Vec<u8>], keys: &KeyRing) -> Vec<Vec<u8>> {
    let (id, key) = keys.primary();
    let mut kinds = HashMap::new();
    for packet in seen {
        let Some(datagram) = packet.get(IP_UDP_BYTES..) else {
            continue;
        };
        let mut frame = FrameBuf::copied(datagram);
        let Ok(body) = frame::open(frame.as_mut_slice(), Seal::Keyed(id, key)) else {
            continue;
        };
        if let Ok(message) = access(body) {
            kinds.insert(kind(&message.body), packet.clone());
        }
    }
    kinds.into_values().collect()
}

/// Tells the kinds of messages apart.
fn kind(body: &ArchivedBody) -> String {
    match body {
        ArchivedBody::Swim(body) => format!("swim {:?}", mem::discriminant(body)),
        ArchivedBody::Replica(body) => format!("replica {:?}", mem::discriminant(body.get())),
        ArchivedBody::Overrides(body) => format!("overrides {:?}", mem::discriminant(body.get())),
    }
}

/// The way that a flood takes.
enum Way {
    /// Datagrams from an address of the flood's own.
    Own(UdpSocket),
    /// Whole packets, which say themselves where they come from.
    Raw(Socket),
}

impl Way {
    fn new(from: Option<Ipv4Addr>) -> io::Result<Self> {
        match from {
            Some(from) => UdpSocket::bind((from, 0)).map(Self::Own),
            // With this number the kernel takes the IP header as it is.
            None => Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(255))).map(Self::Raw),
        }
    }

    /// Sends a datagram; gives its length with headers.
    fn send(&self, bytes: &[u8], to: Ipv4Addr) -> io::Result<usize> {
        let addr = SocketAddr::from((to, GOSSIP_PORT));
        match self {
            Self::Own(socket) => Ok(socket.send_to(bytes, addr)? + IP_UDP_BYTES),
            Self::Raw(socket) => {
                let mut packet = bytes.to_vec();
                packet[IP_TO].copy_from_slice(&to.octets());
                // Over IPv4 a UDP checksum may be left out, and this one was of the
                // address before.
                packet[UDP_CHECKSUM].fill(0);
                socket.send_to(&packet, &addr.into())
            }
        }
    }
}

/// Sends a flood. Returns how many datagrams went out.
pub(crate) fn send(plan: Plan<'_>, datagrams: Vec<Vec<u8>>) -> Result<thread::JoinHandle<Count>> {
    let namespace = File::open(Path::new("/run/netns").join(plan.namespace))?;
    let (from, agents) = (plan.from, plan.agents);
    let (per_s, length) = (plan.per_s, plan.length);
    let (tell, told) = std::sync::mpsc::channel();
    let thread = thread::spawn(move || {
        // The thread alone moves into the namespace, and ends there.
        let socket = setns(namespace, CloneFlags::CLONE_NEWNET)
            .map_err(std::io::Error::from)
            .and_then(|()| Way::new(from));
        let socket = match socket {
            Ok(socket) => socket,
            Err(error) => {
                // Whoever asked waits for this answer.
                let _ = tell.send(Err(error));
                return Count::default();
            }
        };
        let _ = tell.send(Ok(()));
        let begun = clock::now();
        let mut sent = Count::default();
        while clock::now() < begun + clock::us(length) && !agents.is_empty() {
            let due = (clock::now() - begun) * per_s / SECOND;
            while sent.packets < due {
                let turn = sent.packets as usize;
                let to = net::agent_address(agents[turn % agents.len()]);
                // Each datagram to each agent.
                let datagram = &datagrams[turn / agents.len() % datagrams.len().max(1)];
                // What the kernel does not take is not sent.
                let bytes = socket.send(datagram, to).unwrap_or(0);
                sent.bytes += bytes as u64;
                sent.packets += 1;
            }
            thread::sleep(BATCH);
        }
        sent
    });
    told.recv()
        .context("the flood ended at once")?
        .context("cannot send from the spare address")?;
    Ok(thread)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_is_what_was_seen_without_its_headers() {
        let mut packet = vec![0; IP_UDP_BYTES];
        packet.extend([1, 2, 3]);
        let made = datagrams(Flood::Replay, &[packet, vec![0; 5]], 1);
        assert_eq!(made, [vec![1, 2, 3]]);
    }

    #[test]
    fn frames_of_a_wrong_key_look_right() {
        let made = datagrams(Flood::Key, &[], 1);
        assert!(made.iter().all(|bytes| frame::peek(bytes).is_ok()));
    }
}

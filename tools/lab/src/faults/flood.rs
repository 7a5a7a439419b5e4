//! Generates and sends datagrams that agents must ignore: random bytes, frames that are encrypted
//! with an unknown key, and replays.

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
use watchfire_wire::message::{ArchivedBody, Message, Packet, PacketType};

use crate::action::Flood;
use crate::clock::{self, SECOND};
use crate::net::{self, GOSSIP_PORT};
use crate::packets::Count;

/// The number of distinct datagrams that are generated for a flood and sent in rotation.
const MESSAGES_MAX: usize = 500;

/// The exclusive upper bound on the length of a generated payload, in bytes.
const PAYLOAD_BYTES_MAX: usize = 1_400;

/// The combined length of an IPv4 header without options and a UDP header, in bytes.
const IP_UDP_BYTES: usize = 28;

/// The byte ranges of the destination address and of the UDP checksum in an IPv4 packet.
const IP_DESTINATION: Range<usize> = 16..20;
const UDP_CHECKSUM: Range<usize> = 26..28;

/// The length of a gossip frame's nonce, in bytes.
const NONCE_BYTES: usize = 24;

/// The pause between two batches of datagrams.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);

/// The source, targets, rate and duration of a UDP flood against the agents' gossip port.
pub(crate) struct Plan<'a> {
    /// The network namespace from which the flood is sent.
    pub(crate) namespace: &'a str,
    /// The source address. If it is `None`, the flood consists of complete IP packets, which carry
    /// their own source addresses.
    pub(crate) from: Option<Ipv4Addr>,
    /// The indices of the target agents.
    pub(crate) agents: Vec<usize>,
    /// The number of datagrams per second, summed over all target agents.
    pub(crate) per_s: u64,
    /// The duration of the flood.
    pub(crate) length: Duration,
}

/// Returns the UDP payloads for a flood of the given `kind`. `seen` holds the captured IP packets
/// that a replay uses.
pub(crate) fn generate_datagrams(kind: Flood, seen: &[Vec<u8>], seed: u64) -> Vec<Vec<u8>> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut random = |least: usize| {
        let mut bytes = vec![0; rng.random_range(least..PAYLOAD_BYTES_MAX)];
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
                body.seal(PacketType::Base.code(), Seal::Keyed(id, &key), &nonce)
                    .to_vec()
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

/// Returns the last packet of each message type among the captured IP packets in `seen`. Skips
/// packets that the primary key in `keys` cannot decrypt.
pub(crate) fn select_one_per_message_type(seen: &[Vec<u8>], keys: &KeyRing) -> Vec<Vec<u8>> {
    let (id, key) = keys.primary();
    let mut kinds = HashMap::new();
    for packet in seen {
        let Some(datagram) = packet.get(IP_UDP_BYTES..) else {
            continue;
        };
        let mut frame = FrameBuf::from_slice(datagram);
        let Ok(body) = frame::decrypt(frame.as_mut_slice(), Seal::Keyed(id, key)) else {
            continue;
        };
        if let Ok(message) = Packet::decode(body) {
            kinds.insert(message_type_name(&message.body), packet.clone());
        }
    }
    kinds.into_values().collect()
}

/// Returns a string that uniquely identifies the message type of `body`.
fn message_type_name(body: &ArchivedBody) -> String {
    match body {
        ArchivedBody::Swim(body) => format!("swim {:?}", mem::discriminant(body)),
        ArchivedBody::Replica(body) => format!("replica {:?}", mem::discriminant(body.get())),
        ArchivedBody::Overrides(body) => format!("overrides {:?}", mem::discriminant(body.get())),
    }
}

/// The socket through which a flood is sent.
enum FloodSocket {
    /// A UDP socket that is bound to the flood's source address.
    Own(UdpSocket),
    /// A raw socket for complete IP packets, which carry their own source addresses.
    Raw(Socket),
}

impl FloodSocket {
    fn new(from: Option<Ipv4Addr>) -> io::Result<Self> {
        match from {
            Some(from) => UdpSocket::bind((from, 0)).map(Self::Own),
            // Protocol 255 (`IPPROTO_RAW`) makes the kernel use the packet's own IP header.
            None => Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(255))).map(Self::Raw),
        }
    }

    /// Sends `bytes` to the gossip port of `to`. Returns the length of the packet, including
    /// headers.
    fn send(&self, bytes: &[u8], to: Ipv4Addr) -> io::Result<usize> {
        let addr = SocketAddr::from((to, GOSSIP_PORT));
        match self {
            Self::Own(socket) => Ok(socket.send_to(bytes, addr)? + IP_UDP_BYTES),
            Self::Raw(socket) => {
                let mut packet = bytes.to_vec();
                packet[IP_DESTINATION].copy_from_slice(&to.octets());
                // The captured checksum covers the old destination address. It is zeroed, because
                // the UDP checksum is optional over IPv4.
                packet[UDP_CHECKSUM].fill(0);
                socket.send_to(&packet, &addr.into())
            }
        }
    }
}

/// Starts a thread that sends `datagrams` in rotation according to `plan`. The thread returns the
/// number of packets and bytes that it sent.
pub(crate) fn spawn_sender(
    plan: Plan<'_>,
    datagrams: Vec<Vec<u8>>,
) -> Result<thread::JoinHandle<Count>> {
    let namespace = File::open(Path::new("/run/netns").join(plan.namespace))?;
    let (from, agents) = (plan.from, plan.agents);
    let (per_s, length) = (plan.per_s, plan.length);
    let (ready_sender, ready) = std::sync::mpsc::channel();
    let thread = thread::spawn(move || {
        // Only this thread enters the namespace, and it stays there until it exits.
        let socket = setns(namespace, CloneFlags::CLONE_NEWNET)
            .map_err(std::io::Error::from)
            .and_then(|()| FloodSocket::new(from));
        let socket = match socket {
            Ok(socket) => socket,
            Err(error) => {
                // The send cannot fail, because the caller is waiting for this result.
                let _ = ready_sender.send(Err(error));
                return Count::default();
            }
        };
        let _ = ready_sender.send(Ok(()));
        let begun = clock::now();
        let mut sent = Count::default();
        while clock::now() < begun + clock::to_micros(length) && !agents.is_empty() {
            let due = (clock::now() - begun) * per_s / SECOND;
            while sent.packets < due {
                let turn = sent.packets as usize;
                let to = net::agent_address(agents[turn % agents.len()]);
                // Each datagram goes to every agent before the next datagram is used.
                let datagram = &datagrams[turn / agents.len() % datagrams.len().max(1)];
                // A datagram that the kernel rejects counts as a packet of zero bytes.
                let bytes = socket.send(datagram, to).unwrap_or(0);
                sent.bytes += bytes as u64;
                sent.packets += 1;
            }
            thread::sleep(BATCH_INTERVAL);
        }
        sent
    });
    ready
        .recv()
        .context("the flood ended at once")?
        .context("cannot send from the spare address")?;
    Ok(thread)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_strips_the_ip_and_udp_headers() {
        let mut packet = vec![0; IP_UDP_BYTES];
        packet.extend([1, 2, 3]);
        let made = generate_datagrams(Flood::Replay, &[packet, vec![0; 5]], 1);
        assert_eq!(made, [vec![1, 2, 3]]);
    }

    #[test]
    fn frames_with_a_wrong_key_are_well_formed() {
        let made = generate_datagrams(Flood::Key, &[], 1);
        assert!(made.iter().all(|bytes| frame::parse_header(bytes).is_ok()));
    }
}

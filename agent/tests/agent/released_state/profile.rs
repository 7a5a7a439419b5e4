//! A member of release 0.7.0 chooses its packet types by the protocols in each peer's profile.

use std::fs;
use std::net::UdpSocket;

use watchfire_wire::frame::{self, FrameBuf, NONCE_BYTES, Seal};
use watchfire_wire::limits::DATAGRAM_BYTES;
use watchfire_wire::message::swim::{ArchivedNews, ArchivedSwim, Swim};
use watchfire_wire::message::{ArchivedBody, Body, Packet, PacketType, access, encode};
use watchfire_wire::{Actor, NodeId};

use super::{TIMEOUT, restore_state, start_agent};

/// Acts as the seed of a joining agent, and returns the range of protocols in its profile.
fn receive_protocols(seed: &UdpSocket) -> (u8, u8) {
    let mut datagram = [0; DATAGRAM_BYTES];
    for counter in 1..=u8::MAX {
        let (length, agent) = seed.recv_from(&mut datagram).unwrap();
        let mut received = FrameBuf::copied(&datagram[..length]);
        let body = frame::open(received.as_mut_slice(), Seal::Checksum).unwrap();
        let packet = access(body).unwrap();
        if let Some(ArchivedNews::Alive(profile)) = packet.rumors.first().map(|rumor| &rumor.news) {
            return (profile.protocol_min, profile.protocol_max);
        }
        if let ArchivedBody::Swim(ArchivedSwim::JoinAsk { nonce }) = &packet.body {
            let reply = Packet {
                from: Actor {
                    node: NodeId::of_name("seed"),
                    epoch: 1,
                    boot: 1,
                },
                body: Body::Swim(Swim::JoinToken {
                    nonce: nonce.to_native(),
                    token: 1,
                }),
                rumors: Vec::new(),
            };
            let mut buffer = FrameBuf::new();
            let body = encode(&reply, DATAGRAM_BYTES, &mut buffer).unwrap();
            let frame = body.seal(
                PacketType::Base.code(),
                Seal::Checksum,
                &[counter; NONCE_BYTES],
            );
            seed.send_to(frame, agent).unwrap();
        }
    }
    panic!("the agent has sent no profile");
}

#[test]
fn the_profile_advertises_every_protocol_of_0_7_0() {
    watchfire_testkit::in_sandbox(|| {
        restore_state("0.7.0");
        fs::write("origins.toml", "").unwrap();
        fs::write("loaded.cfg", "").unwrap();
        let seed = UdpSocket::bind("127.0.0.1:7948").unwrap();
        seed.set_read_timeout(Some(TIMEOUT)).unwrap();
        let _agent = start_agent();
        let (oldest, newest) = receive_protocols(&seed);
        assert!(oldest <= 2 && newest >= 7, "{oldest} to {newest}");
    });
}

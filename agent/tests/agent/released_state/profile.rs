//! A member of release 0.7.0 chooses its packet types by the protocols in each peer's profile.

use std::fs;
use std::net::UdpSocket;
use std::sync::mpsc::{Receiver, channel};

use watchfire_wire::frame::{self, FrameBuf, NONCE_BYTES, Seal};
use watchfire_wire::limits::DATAGRAM_BYTES;
use watchfire_wire::message::swim::{
    ArchivedMemberState, ArchivedSwim, MemberState, Profile, Rumor, Swim,
};
use watchfire_wire::message::{ArchivedBody, Body, Message, Packet, PacketType};
use watchfire_wire::{Actor, NodeId};

use super::{TIMEOUT, query, restore_state, start_agent, wait_until};
use crate::support::program::Running;
use crate::support::watchfire;

const SEED: &str = "127.0.0.1:7948";

/// Returns the reply with which a member admits an agent and stays alive in its view.
fn answer(request: &ArchivedSwim) -> Option<Swim> {
    match request {
        ArchivedSwim::JoinRequest { nonce } => Some(Swim::JoinToken {
            nonce: nonce.to_native(),
            token: 1,
        }),
        ArchivedSwim::Join { nonce, .. } => Some(Swim::Welcome {
            nonce: nonce.to_native(),
            epoch_floor: 0,
        }),
        ArchivedSwim::Ping {
            seq, digest, view, ..
        } => Some(Swim::Ack {
            synchronised: false,
            seq: seq.to_native(),
            digest: digest.to_native(),
            view: view.to_native(),
            wall_ms: 0,
        }),
        _ => None,
    }
}

/// Starts an agent that joins the member `edge-2`, which advertises `protocol_max`. The receiver yields
/// the range of protocols in each profile that the agent sends.
fn join_member(protocol_max: u8) -> (Running, Receiver<(u8, u8)>) {
    restore_state("0.7.0");
    fs::write("origins.toml", "").unwrap();
    fs::write("loaded.cfg", "").unwrap();
    let socket = UdpSocket::bind(SEED).unwrap();
    let alive = Rumor {
        about: Actor {
            node: NodeId::from_name("edge-2"),
            epoch: 1,
            boot: 1,
        },
        incarnation: 0,
        state: MemberState::Alive(Profile {
            name: "edge-2".into(),
            addr: SEED.parse().unwrap(),
            capacity: 100,
            draining: false,
            prober_healthy: true,
            braked: [false; 2],
            checks: 0,
            keys: Vec::new(),
            protocol_min: 2,
            protocol_max,
        }),
    };
    let (sender, ranges) = channel();
    std::thread::spawn(move || {
        let mut datagram = [0; DATAGRAM_BYTES];
        for counter in 1..=u32::MAX {
            let (length, agent) = socket.recv_from(&mut datagram).unwrap();
            if PacketType::of_frame(&datagram[..length]) != Some(PacketType::Base) {
                continue;
            }
            let mut received = FrameBuf::from_slice(&datagram[..length]);
            let body = frame::decrypt(received.as_mut_slice(), Seal::Checksum).unwrap();
            let packet = Packet::decode(body).unwrap();
            if let Some(ArchivedMemberState::Alive(profile)) =
                packet.rumors.first().map(|rumor| &rumor.state)
            {
                let _ = sender.send((profile.protocol_min, profile.protocol_max));
            }
            if let ArchivedBody::Swim(request) = &packet.body
                && let Some(reply) = answer(request)
            {
                let reply = Packet {
                    from: alive.about,
                    body: Body::Swim(reply),
                    rumors: vec![alive.clone()],
                };
                let mut nonce = [0; NONCE_BYTES];
                nonce[..4].copy_from_slice(&counter.to_le_bytes());
                let mut buffer = FrameBuf::new();
                let body = reply.encode(DATAGRAM_BYTES, &mut buffer).unwrap();
                let frame = body.seal(PacketType::Base.code(), Seal::Checksum, &nonce);
                socket.send_to(frame, agent).unwrap();
            }
        }
    });
    (start_agent(), ranges)
}

/// Returns the output of `status` and of `doctor` on an agent whose peer advertises `protocol_max`.
fn diagnose_member(protocol_max: u8) -> [String; 2] {
    let _agent = join_member(protocol_max);
    wait_until("the member", || {
        let member = &query("status")["members"][1];
        member["state"] == "alive" && member["protocol"] == protocol_max
    });
    ["status", "doctor"].map(|subcommand| {
        String::from_utf8(watchfire(&[subcommand, "--config", "agent.toml"]).stdout).unwrap()
    })
}

#[test]
fn the_profile_advertises_every_protocol_of_0_7_0() {
    watchfire_testkit::in_sandbox(|| {
        let (_agent, ranges) = join_member(7);
        let (oldest, newest) = ranges.recv_timeout(TIMEOUT).unwrap();
        assert!(oldest <= 2 && newest >= 7, "{oldest} to {newest}");
    });
}

#[test]
fn status_and_doctor_name_a_member_that_advertises_protocol_6() {
    watchfire_testkit::in_sandbox(|| {
        for output in diagnose_member(6) {
            assert!(
                output.contains("edge-2 runs an unsupported release"),
                "{output}"
            );
            assert!(
                output.contains("upgrade that server to 0.7.0 first"),
                "{output}"
            );
        }
    });
}

#[test]
fn a_member_that_advertises_protocol_7_is_supported() {
    watchfire_testkit::in_sandbox(|| {
        for output in diagnose_member(7) {
            assert!(output.contains("edge-1"), "{output}");
            assert!(!output.contains("unsupported release"), "{output}");
        }
    });
}

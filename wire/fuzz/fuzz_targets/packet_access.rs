//! Checks that decoding an arbitrary frame body never panics, and that the sender and rumors of any
//! accepted packet can be read.
#![no_main]

use core::net::SocketAddr;

use libfuzzer_sys::fuzz_target;
use watchfire_wire::Actor;
use watchfire_wire::frame::FrameBuf;
use watchfire_wire::message::swim::ArchivedMemberState;
use watchfire_wire::message::{Message, Packet};

fuzz_target!(|body: &[u8]| {
    let aligned = FrameBuf::from_slice(body);
    let Ok(packet) = Packet::decode(aligned.as_slice()) else {
        return;
    };
    let mut seen = Actor::from(&packet.from).epoch;
    for rumor in packet.rumors.iter() {
        seen ^= Actor::from(&rumor.about).boot;
        if let ArchivedMemberState::Alive(profile) = &rumor.state {
            seen ^= profile.name.len() as u64 + u64::from(SocketAddr::from(&profile.addr).port());
        }
    }
    std::hint::black_box(seen);
});

use watchfire_wire::limits::DATAGRAM_BYTES;
use watchfire_wire::message::replica::{
    Claim, Cover, Delta, Floor, Head, Opinion, ProbeRequest, Replica,
};
use watchfire_wire::message::{Body, Packet};
use watchfire_wire::{Actor, CheckId, NodeId, Vote};

use super::*;
use crate::fixtures::up_slot;
use crate::gate::{Gate, Sealing};
use crate::rng::Rng;

#[test]
fn the_largest_messages_fit_in_their_datagrams() {
    let mut gate = Gate::new(Sealing::Insecure, Rng::from_seed([0; 32]));
    let from = Actor {
        node: NodeId(1),
        epoch: 2,
        boot: 3,
    };
    let floor = Floor {
        node: from.node,
        epoch: 1,
    };
    let check = CheckId([7; 16]);
    let slot = up_slot(check, 1, from.node);
    for bytes in [508, 600, DATAGRAM_BYTES, 8_900] {
        let claim = Claim {
            actor: from,
            seq: 1,
            digest: 2,
        };
        let question = ProbeRequest::new(1, check, Duration::from_millis(1));
        let opinion = Opinion {
            request_id: 1,
            check,
            answer: Vote::Pass,
        };
        let delta = Delta {
            actor: from,
            lo: 0,
            hi: 9,
            trim: 0,
            snapshot: true,
            slots: vec![slot; slots_per_part(bytes)],
        };
        let bodies = [
            Replica::Pull {
                pull: 1,
                claims: vec![claim; claims_per_pull(bytes)],
                cover: Some(Cover {
                    first: from,
                    last: from,
                }),
                floors: vec![floor; FLOORS_PER_PULL],
            },
            Replica::Part {
                pull: 1,
                answer: 1,
                index: 0,
                count: 1,
                deltas: vec![delta],
                floors: Vec::new(),
            },
            Replica::Notify {
                heads: vec![
                    Head {
                        actor: from,
                        seq: 1
                    };
                    heads_per_notify(bytes)
                ],
                hops: 1,
            },
            Replica::SecondOpinionRequest {
                questions: vec![question; questions_per_datagram(bytes)],
            },
            Replica::Opinion {
                opinions: vec![opinion; questions_per_datagram(bytes)],
            },
            Replica::SetPart {
                set: 1,
                from: 0,
                last: u64::MAX,
                differ: u64::MAX,
                prefixes: vec![7; prefixes_per_part(bytes)],
            },
        ];
        for body in bodies {
            let packet = Packet {
                from,
                body: Body::Replica(body),
                rumors: Vec::new(),
            };
            let sealed = gate.seal(&packet, bytes).map(|frame| frame.len());
            assert!(sealed.is_ok(), "{sealed:?}");
        }
    }
}

//! Pushes new overrides to other members, in datagrams of bounded size.

use core::net::SocketAddr;
use core::time::Duration;
use std::sync::Arc;

use watchfire_wire::limits::BUFFER_ALIGN;
use watchfire_wire::message::overrides::{
    ArchivedOverride, ArchivedOverridesBody, Override as WireOverride, OverridesBody as Body,
};
use watchfire_wire::message::{self};
use watchfire_wire::timing::Backoff;
use watchfire_wire::{NodeId, Time};

use crate::budget::Class;
use crate::limits::{HOPS, OVERRIDES_GOSSIPED};
use crate::override_record::Override;
use crate::replica::{Peer, broadcast_tree_children};
use crate::rng::Rng;

/// An override message to send in a datagram, if the send budget allows it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OutgoingMessage {
    /// The traffic class, which sets the datagram's priority when the send budget is low.
    pub class: Class,
    /// The destination address.
    pub to: SocketAddr,
    /// The override message to send.
    pub body: Body,
}

/// The number of times that an override is pushed: once along the broadcast tree, and twice more to
/// a random peer to compensate for packet loss.
const ROUNDS: u8 = 3;

/// The delays between the pushes of an override.
const REPEAT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(60), Duration::MAX);

/// The maximum number of datagrams for which a push is repeated and has a high priority. A larger
/// override, such as one from a glob, is pushed only once, and digest comparison repairs any loss.
const SMALL_PUSH_DATAGRAMS: usize = 2;

/// An override that has pushes remaining.
#[derive(Clone, Debug)]
struct PendingPush {
    record: Arc<Override>,
    names: Vec<Arc<str>>,
    hops: u8,
    round: u8,
    due: Time,
}

/// The queue of overrides that this node is pushing to other members.
#[derive(Clone, Debug, Default)]
pub(super) struct OverridePushes {
    pending: Vec<PendingPush>,
}

impl OverridePushes {
    /// Queues `record` to be pushed for `names`. `hops` is the number of hops that it has already
    /// travelled. Has no effect at the hop limit or if the queue is full.
    pub(super) fn queue_push(
        &mut self,
        now: Time,
        record: &Arc<Override>,
        names: Vec<Arc<str>>,
        hops: u8,
    ) {
        if hops < HOPS && self.pending.len() < OVERRIDES_GOSSIPED && !names.is_empty() {
            self.pending.push(PendingPush {
                record: Arc::clone(record),
                names,
                hops,
                round: 0,
                due: now,
            });
        }
    }

    pub(super) fn next_timeout(&self) -> Time {
        let due = self.pending.iter().map(|push| push.due);
        due.min().unwrap_or(Time::NEVER)
    }

    /// Appends the messages of all pushes that are due to `out`.
    pub(super) fn send_due_pushes(
        &mut self,
        now: Time,
        me: NodeId,
        peers: &[Peer],
        datagram_bytes: usize,
        rng: &mut Rng,
        out: &mut Vec<OutgoingMessage>,
    ) {
        if peers.is_empty() {
            // A member that joins later gets the overrides through digest comparison.
            self.pending.clear();
        }
        for push in &mut self.pending {
            if push.due > now {
                continue;
            }
            let all = [(&push.record, push.names.as_slice())];
            let bodies = pack_into_messages(all.into_iter(), push.hops + 1, datagram_bytes);
            let few = bodies.len() <= SMALL_PUSH_DATAGRAMS;
            let mut send = |peer: usize, class: Class| {
                let to = peers[peer].addr;
                let sends = bodies.iter().cloned();
                out.extend(sends.map(|body| OutgoingMessage { class, to, body }));
            };
            if push.round == 0 {
                let class = if few { Class::Opinion } else { Class::Update };
                for child in broadcast_tree_children(me, push.record.id.by.node, peers) {
                    send(child, class);
                }
            }
            let class = if few { Class::Update } else { Class::Echo };
            send(rng.random_below(peers.len()), class);
            push.due = now + REPEAT_BACKOFF.delay(push.round.into());
            push.round += if few { 1 } else { ROUNDS };
        }
        self.pending.retain(|push| push.round < ROUNDS);
    }
}

/// Packs each override in `all`, with its target names, into messages that fit in `datagram_bytes`.
pub(super) fn pack_into_messages<'a>(
    all: impl Iterator<Item = (&'a Arc<Override>, &'a [Arc<str>])>,
    hops: u8,
    datagram_bytes: usize,
) -> Vec<Body> {
    let fixed = message::PACKET_BYTES + size_of::<ArchivedOverridesBody>() + 2 * BUFFER_ALIGN;
    let room = datagram_bytes.saturating_sub(fixed);
    let mut bodies = Vec::new();
    let mut records: Vec<WireOverride> = Vec::new();
    let mut used = 0;
    for (record, names) in all {
        let head = encoded_header_bytes(record);
        let mut wire_record = record.to_wire(Vec::new());
        for name in names {
            let first = wire_record.names.is_empty();
            let more = encoded_name_bytes(name) + if first { head } else { 0 };
            if used + more > room && (!first || !records.is_empty()) {
                let rest = record.to_wire(Vec::new());
                let full = core::mem::replace(&mut wire_record, rest);
                records.extend((!first).then_some(full));
                let records = core::mem::take(&mut records);
                bodies.push(Body::Records { hops, records });
                used = head;
            } else if first {
                used += head;
            }
            used += encoded_name_bytes(name);
            wire_record.names.push(name.to_string());
        }
        if !wire_record.names.is_empty() {
            records.push(wire_record);
        }
    }
    if !records.is_empty() {
        bodies.push(Body::Records { hops, records });
    }
    bodies
}

fn encoded_header_bytes(record: &Override) -> usize {
    // The strings precede the struct, and both it and the list of names may need padding.
    size_of::<ArchivedOverride>() + record.author.len() + record.reason.len() + 2 * BUFFER_ALIGN
}

/// Returns the encoded size of `name`. The archive stores a string of up to 8 bytes inline, and a
/// longer one out of line.
const fn encoded_name_bytes(name: &str) -> usize {
    let outside = if name.len() > 8 { name.len() } else { 0 };
    size_of::<rkyv::string::ArchivedString>() + outside
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use watchfire_wire::message::overrides::Op;
    use watchfire_wire::message::{Body as AnyBody, Packet};
    use watchfire_wire::{Actor, NodeId};

    use super::*;
    use crate::gate::{Gate, Sealing};
    use crate::override_record::OverrideId;
    use crate::rng::Rng;

    fn test_record(counter: u64, text_bytes: usize) -> Arc<Override> {
        let by = Actor {
            node: NodeId(1),
            epoch: 2,
            boot: 3,
        };
        Arc::new(Override {
            id: OverrideId { counter, by },
            op: Op::Down,
            at_ms: 1,
            until_ms: Some(2),
            author: "w".repeat(text_bytes / 2).into(),
            reason: "y".repeat(text_bytes).into(),
        })
    }

    proptest! {
        #[test]
        fn packed_messages_fit_and_contain_each_name_once(
            text_bytes in prop::collection::vec(0_usize..=200, 1..6),
            lengths in prop::collection::vec(1_usize..=255, 1..120),
            datagram_bytes in prop::sample::select(vec![1_000, 1_400, 8_900]),
        ) {
            let all: Vec<_> = text_bytes
                .iter()
                .zip(1..)
                .map(|(&text_bytes, counter)| {
                    let names = lengths.iter().skip(counter).enumerate();
                    let names: Vec<Arc<str>> =
                        names.map(|(n, &length)| format!("{n:0length$}").into()).collect();
                    (test_record(counter as u64, text_bytes), names)
                })
                .collect();
            let bodies = pack_into_messages(all.iter().map(|(d, names)| (d, names.as_slice())), 1, datagram_bytes);
            let mut seen = Vec::new();
            for body in bodies {
                let Body::Records { records, .. } = &body else {
                    panic!("decisions are packed");
                };
                for wire_record in records {
                    prop_assert!(!wire_record.names.is_empty());
                    seen.extend(wire_record.names.iter().map(|name| (wire_record.counter, name.clone())));
                }
                let from = Actor { node: NodeId(1), epoch: 2, boot: 3 };
                let packet = Packet { from, body: AnyBody::Overrides(body), rumors: Vec::new() };
                let mut gate = Gate::new(Sealing::Insecure, Rng::from_seed([0; 32]));
                prop_assert!(gate.seal(&packet, datagram_bytes).is_ok());
            }
            let expected: Vec<_> = all
                .iter()
                .flat_map(|(d, names)| names.iter().map(|name| (d.id.counter, name.to_string())))
                .collect();
            prop_assert_eq!(seen, expected);
        }
    }
}

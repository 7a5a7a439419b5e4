//! Replies to pings with acks.

use core::cmp::Ordering;
use core::net::SocketAddr;

use watchfire_wire::Actor;
use watchfire_wire::message::swim::{MemberState, Swim as Body};

use crate::budget::Class;
use crate::swim::members::member::State;
use crate::swim::members::merge::compare_instances;
use crate::swim::outbox::Outbox;

/// Sends an ack if `sender` is a living member or another process with this node's name. A dead
/// member or a newer instance gets an ack only at the member's known address, and the ack notifies
/// a dead member of its death.
pub(crate) fn answer_ping(outbox: &mut Outbox<'_>, from: SocketAddr, sender: Actor, seq: u32) {
    let (wall_ms, synchronised) = outbox.local.wall_clock_ms(outbox.ctx.now);
    let body = Body::Ack {
        synchronised,
        seq,
        digest: outbox.local.digest,
        view: outbox.members.view_digests().digest(),
        wall_ms,
    };
    if sender.node == outbox.local.node() {
        return outbox.send_without_rumors(Class::Ack, from, body);
    }
    let Some(member) = outbox.members.get(sender.node) else {
        outbox.ctx.shared.counters.non_member_messages += 1;
        return;
    };
    let is_known_addr = member.addr == from;
    let is_answered = match (compare_instances(sender, member.actor), member.state) {
        (Ordering::Equal, State::Alive | State::Suspect) => true,
        // The sender is listed as dead, or is a newer instance that has not been announced yet.
        (Ordering::Equal, State::Dead) | (Ordering::Greater, _) => is_known_addr,
        (Ordering::Equal, State::Left) | (Ordering::Less, _) => {
            outbox.ctx.shared.counters.non_member_messages += 1;
            return notify_superseded_instance(outbox, from, sender);
        }
    };
    if !is_answered {
        outbox.ctx.shared.counters.non_member_messages += 1;
        return;
    }
    outbox.ctx.shared.counters.acks += 1;
    if !is_known_addr {
        // The ack is no larger than the ping, so a spoofed source address gains no amplification.
        return outbox.send_without_rumors(Class::Ack, from, body);
    }
    let mut first = Vec::new();
    if member.actor == sender && member.state == State::Dead {
        let by = outbox.local.node();
        first.push(member.build_rumor(MemberState::Dead { by }));
        first.push(outbox.local.alive_rumor());
    }
    outbox.send_with_rumors(Class::Ack, from, body, first);
}

/// Sends a node's record to `sender`, which is an older instance or is listed as having left. If
/// the sender is still running, it must raise its epoch to be accepted. Sends nothing unless `from`
/// is the known address of the sender or of the recorded instance.
fn notify_superseded_instance(outbox: &mut Outbox<'_>, from: SocketAddr, sender: Actor) {
    let Some(member) = outbox.members.get(sender.node) else {
        return;
    };
    let was_displaced = outbox.members.previous_instance(sender.node) == Some((sender, from));
    if was_displaced || member.addr == from {
        let rumor = member.to_rumor(outbox.local.node());
        outbox.send_rumor(Class::Retry, from, rumor);
    }
}

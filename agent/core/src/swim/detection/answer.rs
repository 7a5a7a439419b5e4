//! Answers pings.

use core::cmp::Ordering;
use core::net::SocketAddr;

use watchfire_wire::Actor;
use watchfire_wire::message::swim::{News, Rumor, Swim as Body};

use crate::budget::Class;
use crate::swim::members::member::State;
use crate::swim::members::merge::order;
use crate::swim::outbox::Outbox;

/// Answers a ping, if its sender is one to be answered: a living member, a
/// dead one at its own address (it hears that it is dead), or somebody who
/// asks after this very name.
pub(crate) fn answer(outbox: &mut Outbox<'_>, from: SocketAddr, sender: Actor, seq: u32) {
    let (wall_ms, synchronised) = outbox.own.wall_ms(outbox.ctx.now);
    let body = Body::Ack {
        synchronised,
        seq,
        digest: outbox.own.digest,
        view: outbox.members.view().digest(),
        wall_ms,
    };
    if sender.node == outbox.own.node() {
        return outbox.send_bare(Class::Ack, from, body);
    }
    let Some(member) = outbox.members.get(sender.node) else {
        outbox.ctx.shared.counters.non_member_messages += 1;
        return;
    };
    let at_home = member.addr == from;
    let is_answered = match (order(sender, member.actor), member.state) {
        (Ordering::Equal, State::Alive | State::Suspect) => true,
        (Ordering::Equal, State::Left) => false,
        // One that is held for dead, or a later life, of which the news has not come yet.
        (Ordering::Equal, State::Dead) | (Ordering::Greater, _) => at_home,
        (Ordering::Less, _) => {
            outbox.ctx.shared.counters.non_member_messages += 1;
            return tell_former_actor(outbox, from, sender);
        }
    };
    if !is_answered {
        outbox.ctx.shared.counters.non_member_messages += 1;
        return;
    }
    outbox.ctx.shared.counters.acks += 1;
    if !at_home {
        // No larger than the ping: whoever forges a source gains nothing.
        return outbox.send_bare(Class::Ack, from, body);
    }
    let mut first = Vec::new();
    if member.actor == sender && member.state == State::Dead {
        let by = outbox.own.node();
        first.push(Rumor {
            about: sender,
            incarnation: member.incarnation,
            news: News::Dead { by },
        });
        first.push(outbox.own.introduction());
    }
    outbox.send(Class::Ack, from, body, first);
}

/// A later life of the sender's node is known. If the sender is where its own
/// life or that one was, it hears so: it is over, or it is a process that
/// has forgotten the later one and must rise above it to be heard.
fn tell_former_actor(outbox: &mut Outbox<'_>, from: SocketAddr, sender: Actor) {
    let Some(member) = outbox.members.get(sender.node) else {
        return;
    };
    let was_displaced = outbox.members.prior(sender.node) == Some((sender, from));
    if was_displaced || member.addr == from {
        let rumor = member.rumor(outbox.own.node());
        outbox.send_rumor(Class::Retry, from, rumor);
    }
}

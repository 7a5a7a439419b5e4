//! Repair: nodes whose views of who lives differ show each other the parts that
//! do.
//!
//! Rumors are told a bounded number of times, so one may miss a node. Every
//! ping and ack carries a digest of its sender's view; unequal ones lead here.

use core::net::SocketAddr;

use watchfire_wire::message::swim::{Rumor, Swim as Body};

use super::dissemination::pack::pack;
use super::limits::{ROSTER_DATAGRAMS, ROSTER_DATAGRAMS_BUSY, VIEW_GAP, VIEW_GAP_BUSY};
use super::members::ViewDigest;
use super::outbox::Outbox;
use super::output::Output;
use crate::budget::Class;

/// A living member sent the digest of its view: if it differs it gets this node's.
pub(crate) fn compare(outbox: &mut Outbox<'_>, addr: SocketAddr, digest: u64) {
    let (now, spare) = (outbox.ctx.now, outbox.ctx.shared.spare);
    let may = outbox.news.view_pause.is_over(now) && spare.has(Class::View);
    if !may || digest == outbox.members.view().digest() {
        return;
    }
    // What is needed to learn who is there never waits for the rest, but it
    // leaves the rest its share.
    let is_busy = !spare.has(Class::Repair);
    let gap = if is_busy { VIEW_GAP_BUSY } else { VIEW_GAP };
    outbox.news.view_pause.begin(now, gap);
    send(outbox, addr, false);
}

/// A living member sent its view: it gets the parts that differ, and sees
/// this node's own unless that was what it answered.
pub(crate) fn answer(
    outbox: &mut Outbox<'_>,
    addr: SocketAddr,
    theirs: &ViewDigest,
    is_answer: bool,
) {
    let (me, ours) = (outbox.own.node(), outbox.members.view());
    let members = outbox.members.all();
    let differing = members.filter(|member| ours.differs(theirs, member.id()));
    let mut rumors: Vec<Rumor> = differing.map(|member| member.rumor(me)).collect();
    if ours.differs(theirs, me) {
        rumors.push(outbox.own.introduction());
    }
    if rumors.is_empty() {
        return;
    }
    let shared = &mut *outbox.ctx.shared;
    // Not always the same members first, for the answer may be cut.
    shared.rng.shuffle(&mut rumors);
    let most = if shared.spare.has(Class::Repair) {
        ROSTER_DATAGRAMS
    } else {
        ROSTER_DATAGRAMS_BUSY
    };
    for rumors in pack(rumors, shared.room()).into_iter().take(most) {
        if !shared.spare.take(Class::View) {
            return;
        }
        shared.counters.rosters += 1;
        outbox.ctx.out.push(Output::Send {
            class: Class::View,
            to: addr,
            body: Body::Roster,
            rumors,
        });
    }
    if !is_answer {
        send(outbox, addr, true);
    }
}

fn send(outbox: &mut Outbox<'_>, addr: SocketAddr, answer: bool) {
    outbox.ctx.shared.counters.views += 1;
    let parts = outbox.members.view().parts().to_vec();
    outbox.send_bare(Class::View, addr, Body::View { parts, answer });
}

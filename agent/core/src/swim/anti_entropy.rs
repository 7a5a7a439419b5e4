//! Anti-entropy for the member list: nodes whose views differ exchange the differing parts.
//!
//! A rumor is sent a limited number of times, so it can miss a node. Every ping and ack therefore
//! carries a digest of its sender's view, and a mismatch starts an exchange.

use core::net::SocketAddr;

use watchfire_wire::message::swim::{Rumor, Swim as Body};

use super::dissemination::pack::pack_rumors;
use super::limits::{ROSTER_DATAGRAMS, ROSTER_DATAGRAMS_BUSY, VIEW_GAP, VIEW_GAP_BUSY};
use super::members::ViewDigest;
use super::outbox::Outbox;
use crate::budget::Class;

/// Sends this node's view summary to `addr` if the peer's view `digest` differs from the local one,
/// subject to a cooldown and the send budget.
pub(crate) fn send_view_if_different(outbox: &mut Outbox<'_>, addr: SocketAddr, digest: u64) {
    let (now, allowance) = (outbox.ctx.now, outbox.ctx.shared.allowance);
    let may_send = now >= outbox.dissemination.next_view_at && allowance.allows(Class::View);
    let is_equal = digest == outbox.members.view_digests().digest();
    if may_send || is_equal {
        outbox.dissemination.view_checked_at = now;
    }
    if !may_send || is_equal {
        return;
    }
    // View exchanges take priority over replication traffic. They slow down when the budget is low,
    // so that the other traffic still gets a share.
    let is_busy = !allowance.allows(Class::Repair);
    let gap = if is_busy { VIEW_GAP_BUSY } else { VIEW_GAP };
    outbox.dissemination.next_view_at = now + gap * outbox.ctx.shared.slowdown;
    send_view(outbox, addr, false);
}

/// Replies to a peer's view summary with the member records in the parts that differ. Also sends
/// this node's own summary, unless the peer's summary was itself a reply (`proves_reachability`).
pub(crate) fn on_view_received(
    outbox: &mut Outbox<'_>,
    addr: SocketAddr,
    theirs: &ViewDigest,
    proves_reachability: bool,
) {
    let (me, ours) = (outbox.local.node(), outbox.members.view_digests());
    let members = outbox.members.iter();
    let differing = members.filter(|member| ours.differs_in_part_of(theirs, member.id()));
    let mut rumors: Vec<Rumor> = differing.map(|member| member.to_rumor(me)).collect();
    if ours.differs_in_part_of(theirs, me) {
        rumors.push(outbox.local.alive_rumor());
    }
    if rumors.is_empty() {
        return;
    }
    let shared = &mut *outbox.ctx.shared;
    // The reply may be truncated, so vary which members come first.
    shared.rng.shuffle(&mut rumors);
    let max_datagrams = if shared.allowance.allows(Class::Repair) {
        ROSTER_DATAGRAMS
    } else {
        ROSTER_DATAGRAMS_BUSY
    };
    let datagrams = pack_rumors(rumors, shared.rumor_capacity_bytes());
    for rumors in datagrams.into_iter().take(max_datagrams) {
        if !outbox.ctx.shared.allowance.try_spend(Class::View) {
            return;
        }
        outbox.ctx.shared.counters.rosters += 1;
        outbox.ctx.send(Class::View, addr, Body::Roster, rumors);
    }
    if !proves_reachability {
        send_view(outbox, addr, true);
    }
}

fn send_view(outbox: &mut Outbox<'_>, addr: SocketAddr, answer: bool) {
    outbox.ctx.shared.counters.views += 1;
    let parts = outbox.members.view_digests().0.to_vec();
    outbox.send_without_rumors(Class::View, addr, Body::View { parts, answer });
}

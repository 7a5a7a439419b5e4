//! Detects whether another running process has this node's name, and decides which of the two must
//! withdraw.

use core::cmp::Ordering;
use core::net::SocketAddr;

use watchfire_wire::message::swim::Swim as Body;
use watchfire_wire::{Actor, Time};

use crate::budget::Class;
use crate::swim::limits::{INQUIRY_GAP, INQUIRY_TRIES, NAME_CONFLICT_PERIODS};
use crate::swim::members::merge::compare_instances;
use crate::swim::outbox::Outbox;

/// The state for resolving conflicts with other processes that use this node's name.
#[derive(Clone, Debug)]
pub(crate) struct NameConflicts {
    inquiry: Option<ConflictTest>,
    /// The earliest time at which another inquiry may start.
    allowed_at: Time,
}

/// A series of pings that tests whether a process with this node's name runs at another address.
#[derive(Clone, Debug)]
pub(crate) struct ConflictTest {
    pub(crate) holder: Actor,
    addr: SocketAddr,
    seq: u32,
    tries: u32,
    next: Time,
    /// Whether the other process has already answered once and was given time to withdraw.
    has_answered_before: bool,
    /// Whether a third node has reported the instance. An instance that only announced itself has
    /// not displaced this node, which therefore needs no higher epoch.
    pub(crate) is_known_to_pop: bool,
}

impl NameConflicts {
    pub(crate) const fn new(now: Time) -> Self {
        Self {
            inquiry: None,
            allowed_at: now,
        }
    }

    /// Returns the time at which the pending inquiry sends its next ping or gives up.
    pub(crate) fn next_deadline(&self) -> Time {
        let inquiry = self.inquiry.as_ref();
        inquiry.map_or(Time::NEVER, |inquiry| inquiry.next)
    }

    /// Returns `true` while this node is testing whether another process has its name.
    pub(crate) const fn is_inquiry_pending(&self) -> bool {
        self.inquiry.is_some()
    }

    /// Starts pinging `holder`, which is reported to use this node's name at `addr`, unless an
    /// inquiry is pending or one started recently. `is_known_to_pop` specifies whether the report
    /// came from a third node.
    pub(crate) fn start_inquiry(
        &mut self,
        outbox: &mut Outbox<'_>,
        holder: Actor,
        addr: SocketAddr,
        is_known_to_pop: bool,
    ) {
        let now = outbox.ctx.now;
        if let Some(inquiry) = self.inquiry.as_mut().filter(|it| it.holder == holder) {
            inquiry.is_known_to_pop |= is_known_to_pop;
        }
        if self.inquiry.is_some() || now < self.allowed_at {
            return;
        }
        self.allowed_at = now + INQUIRY_GAP;
        self.inquiry = Some(ConflictTest {
            holder,
            addr,
            seq: outbox.ctx.shared.next_ping_seq(),
            tries: 0,
            next: now,
            has_answered_before: false,
            is_known_to_pop,
        });
        self.advance_inquiry(outbox);
    }

    /// Sends the inquiry's next ping if it is due. If all pings went unanswered, ends the inquiry
    /// and returns it.
    pub(crate) fn advance_inquiry(&mut self, outbox: &mut Outbox<'_>) -> Option<ConflictTest> {
        let now = outbox.ctx.now;
        let inquiry = self
            .inquiry
            .as_mut()
            .filter(|inquiry| inquiry.next <= now)?;
        if inquiry.tries >= INQUIRY_TRIES {
            return self.inquiry.take();
        }
        inquiry.tries += 1;
        inquiry.next = now + outbox.ctx.shared.config.period;
        let body = Body::Ping {
            seq: inquiry.seq,
            to: outbox.local.node(),
            digest: 0,
            view: 0,
        };
        // The ping carries no rumors, so that it cannot make the other process raise its epoch.
        outbox.send_without_rumors(Class::Retry, inquiry.addr, body);
        None
    }

    /// Handles an ack from another process with this node's name. Returns that process's address if
    /// this node must withdraw.
    ///
    /// One of the two processes must withdraw, but never both. If this node has the higher epoch
    /// and has not joined yet (`is_newcomer`), it withdraws immediately. If this node has the lower
    /// epoch, it gives the other process time to withdraw, and withdraws itself if that process
    /// still answers.
    pub(crate) fn on_ack_received(
        &mut self,
        outbox: &mut Outbox<'_>,
        sender: Actor,
        seq: u32,
        is_newcomer: bool,
    ) -> Option<SocketAddr> {
        let inquiry = self.inquiry.take_if(|inquiry| inquiry.seq == seq)?;
        let is_lower = compare_instances(outbox.local.actor, sender) == Ordering::Less;
        // A process that keeps restarting is a different instance each time, so it has not stayed.
        let has_stayed = inquiry.has_answered_before && inquiry.holder == sender;
        let must_withdraw = if is_lower { has_stayed } else { is_newcomer };
        if must_withdraw {
            return Some(inquiry.addr);
        }
        // Announce this node, so that the other process starts its own inquiry.
        let alive_rumor = outbox.local.alive_rumor();
        outbox.send_rumor(Class::Retry, inquiry.addr, alive_rumor);
        if is_lower {
            let shared = &mut *outbox.ctx.shared;
            self.inquiry = Some(ConflictTest {
                holder: sender,
                addr: inquiry.addr,
                seq: shared.next_ping_seq(),
                tries: 0,
                next: outbox.ctx.now + shared.config.period * NAME_CONFLICT_PERIODS,
                has_answered_before: true,
                is_known_to_pop: inquiry.is_known_to_pop && inquiry.holder == sender,
            });
        }
        None
    }
}

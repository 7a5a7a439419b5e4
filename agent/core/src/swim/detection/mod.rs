//! Who answers, and whether this node can tell.
//!
//! Each period one member is pinged in a [`round`], directly and by [`relay`]s. Where more
//! than one member seems to be gone all are asked ([`rollcall`]), and where nobody is heard
//! this node asks itself whether it hears ([`hearing`]). It finds and accuses nobody: what
//! a failed round means is for whoever composes membership.

pub(crate) mod answer;
mod health;
pub(crate) mod hearing;
pub(crate) mod relay;
pub(crate) mod rollcall;
pub(crate) mod round;

use core::time::Duration;

use watchfire_wire::{Actor, NodeId, Time};

use self::health::LocalHealth;
use self::hearing::Hearing;
use self::relay::Relays;
use self::rollcall::RollCalls;
use self::round::{Failed, Rounds};
use super::config::SwimConfig;
use super::limits::WINDOW_MAX;
use super::outbox::Outbox;
use crate::rtt::RoundTrip;

/// The failure detector of one node.
#[derive(Clone, Debug)]
pub(crate) struct Detector {
    pub(crate) rounds: Rounds,
    pub(crate) relays: Relays,
    pub(crate) roll_calls: RollCalls,
    pub(crate) hearing: Hearing,
    pub(crate) health: LocalHealth,
    rtt: RoundTrip,
}

/// What an ack answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Acked {
    /// The ping of the round that is under way.
    Round,
    /// Another one that this node sent: of an earlier round, for a relay, or to many.
    Other,
    /// None.
    Nothing,
}

impl Detector {
    /// Its first round begins then.
    pub(crate) fn new(now: Time, first_round: Time) -> Self {
        Self {
            rounds: Rounds::new(first_round),
            relays: Relays::default(),
            roll_calls: RollCalls::new(now),
            hearing: Hearing::new(now),
            health: LocalHealth::default(),
            rtt: RoundTrip::default(),
        }
    }

    /// How long to wait for an ack before asking again.
    pub(crate) fn ack_wait(&self, config: &SwimConfig) -> Duration {
        self.rtt.timeout(config.ping_timeout, config.period)
    }

    /// How long a round has to last for its answer to come. Who is late is seldom so alone, and
    /// waits a period more for each degree of it.
    pub(crate) fn window(&self, config: &SwimConfig, late: u32) -> Duration {
        let window = self
            .health
            .stretch(config.period)
            .max(config.period * (1 + late));
        window.max((self.rtt.expected() * 2).min(WINDOW_MAX))
    }

    /// Repeats the round's ping, or ends the round without an answer.
    pub(crate) fn go_on(&mut self, outbox: &mut Outbox<'_>) -> Option<Failed> {
        let wait = self.ack_wait(&outbox.ctx.shared.config);
        let failed = self.rounds.go_on(outbox, wait)?;
        self.health.worsen(failed.blame);
        Some(failed)
    }

    /// A member answered.
    pub(crate) fn acked(&mut self, outbox: &mut Outbox<'_>, sender: Actor, seq: u32) -> Acked {
        let now = outbox.ctx.now;
        if let Some(took) = self.rounds.acked(now, sender, seq) {
            self.rtt.sample(took);
            self.health.better();
            return Acked::Round;
        }
        if self.relays.acked(outbox, sender, seq)
            || self.roll_calls.asked(seq)
            || self.hearing.asked(seq)
        {
            return Acked::Other;
        }
        let Some(took) = self.rounds.acked_late(now, sender, seq) else {
            return Acked::Nothing;
        };
        outbox.ctx.shared.counters.late_acks += 1;
        self.rtt.sample(took);
        Acked::Other
    }

    /// A relay says that the target answered it.
    pub(crate) fn relayed(
        &mut self,
        outbox: &mut Outbox<'_>,
        relay: Actor,
        target: NodeId,
        seq: u32,
    ) {
        if self.rounds.relayed(relay, target, seq) {
            outbox.ctx.shared.counters.saved_by_relay += 1;
            self.health.better();
        }
    }

    /// This node stood still for a period or longer: no silence of that time proves anything.
    pub(crate) fn forget_silence(&mut self, now: Time, period: Duration) {
        self.health.worsen(1);
        self.rounds.drop_round(now + period);
        self.relays.clear();
        self.roll_calls.drop_call(now, period);
    }
}

//! The failure detector.
//!
//! In each period, one member is pinged in a [`round`], directly and through [`relay`]s. If several
//! members seem to have failed, a [`rollcall`] pings all of them. If no packets arrive at all, this
//! node tests its own connectivity ([`isolation`]). The detector only reports its results; the
//! router decides which members to suspect.

pub(crate) mod ack;
mod health;
pub(crate) mod isolation;
pub(crate) mod relay;
pub(crate) mod rollcall;
pub(crate) mod round;
mod sources;

use core::time::Duration;

use watchfire_wire::{Actor, NodeId, Time};

use self::health::LocalHealth;
use self::isolation::IsolationDetector;
use self::relay::Relays;
use self::rollcall::RollCalls;
use self::round::{FailedRound, Rounds};
use self::sources::WrongSources;
use super::config::SwimConfig;
use super::context::Shared;
use super::limits::WINDOW_MAX;
use super::outbox::Outbox;
use crate::rtt::RttEstimator;

/// The failure detector of one node.
#[derive(Clone, Debug)]
pub(crate) struct Detector {
    pub(crate) rounds: Rounds,
    pub(crate) relays: Relays,
    pub(crate) roll_calls: RollCalls,
    pub(crate) isolation: IsolationDetector,
    pub(crate) health: LocalHealth,
    pub(crate) sources: WrongSources,
    rtt: RttEstimator,
}

/// The kind of ping that a received ack answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckMatch {
    /// The ack answers a ping of the current round.
    Round,
    /// The ack answers a ping of an earlier round, an indirect ping, a roll call or a connectivity
    /// test.
    Other,
    /// The ack matches no ping that this node remembers.
    Nothing,
}

impl Detector {
    /// Creates a detector whose first round starts at `first_round`.
    pub(crate) fn new(now: Time, first_round: Time) -> Self {
        Self {
            rounds: Rounds::new(first_round),
            relays: Relays::default(),
            roll_calls: RollCalls::new(now),
            isolation: IsolationDetector::new(now),
            health: LocalHealth::default(),
            sources: WrongSources::default(),
            rtt: RttEstimator::default(),
        }
    }

    /// Returns the time to wait for an ack before a ping is repeated.
    pub(crate) fn ack_timeout(&self, shared: &Shared) -> Duration {
        (self.rtt).retry_timeout(shared.config.ping_timeout, shared.slowed_period())
    }

    /// Returns the length of a round, based on the local health score and the round-trip time. An
    /// overloaded node allows one more period per `overload_level`, because its peers are usually
    /// overloaded too.
    pub(crate) fn round_duration(&self, config: &SwimConfig, overload_level: u32) -> Duration {
        let window = self
            .health
            .scale_timeout(config.period)
            .max(config.period * (1 + overload_level));
        window.max((self.rtt.rtt_upper_estimate() * 2).min(WINDOW_MAX))
    }

    /// Repeats the current round's ping if that is due. If the round has timed out, updates the
    /// local health score and returns the failure.
    pub(crate) fn advance_round(&mut self, outbox: &mut Outbox<'_>) -> Option<FailedRound> {
        let timeout = self.ack_timeout(outbox.ctx.shared);
        let failed = self.rounds.advance_round(outbox, timeout)?;
        self.health.worsen(failed.health_penalty);
        Some(failed)
    }

    /// Processes an ack from `sender` with the sequence number `seq`, and returns which kind of
    /// ping it answers.
    pub(crate) fn on_ack_received(
        &mut self,
        outbox: &mut Outbox<'_>,
        sender: Actor,
        seq: u32,
    ) -> AckMatch {
        let now = outbox.ctx.now;
        if let Some(rtt) = self.rounds.on_ack_received(now, sender, seq) {
            self.rtt.record_sample(rtt);
            self.health.improve();
            return AckMatch::Round;
        }
        if self.relays.on_ack_received(outbox, sender, seq)
            || self.roll_calls.is_roll_call_ping(seq)
            || self.isolation.is_test_ping(seq)
        {
            return AckMatch::Other;
        }
        let Some(rtt) = self.rounds.on_late_ack_received(now, sender, seq) else {
            return AckMatch::Nothing;
        };
        outbox.ctx.shared.counters.late_acks += 1;
        self.rtt.record_sample(rtt);
        AckMatch::Other
    }

    /// Processes the report from `relay` that `target` answered an indirect ping.
    pub(crate) fn on_relayed_ack_received(
        &mut self,
        outbox: &mut Outbox<'_>,
        relay: Actor,
        target: NodeId,
        seq: u32,
    ) {
        if self.rounds.on_relayed_ack_received(relay, target, seq) {
            outbox.ctx.shared.counters.saved_by_relay += 1;
            self.health.improve();
        }
    }

    /// Discards the current round, indirect pings and roll call after this node stalled for at
    /// least one period, and worsens the local health score. Missing replies from that time are not
    /// evidence of a failure.
    pub(crate) fn reset_after_stall(&mut self, now: Time, period: Duration) {
        self.health.worsen(1);
        self.rounds.cancel_round(now + period);
        self.relays.clear();
        self.roll_calls.cancel_roll_call(now, period);
    }
}

//! Detects that this node is isolated. If no member's packets arrive, the fault is probably local,
//! and this node postpones its suspicions.
//!
//! After a short silence, the node pings the members from which it last received a packet. This
//! test distinguishes isolation from a mass failure, in which the survivors rarely exchange packets
//! because most of their pings go to dead members. An ack proves connectivity, and it also carries
//! the other member's suspicions.

use core::time::Duration;

use smallvec::SmallVec;
use watchfire_wire::{Actor, Time};

use crate::budget::Class;
use crate::swim::config::SwimConfig;
use crate::swim::context::Shared;
use crate::swim::limits::{
    CONNECTIVITY_TEST_HALF_PERIODS, CONNECTIVITY_TEST_TARGETS, ISOLATION_LINGER, ISOLATION_MAX,
    ISOLATION_MAX_IF_ORIGINS_ANSWER, ISOLATION_PERIODS,
};
use crate::swim::outbox::{Outbox, Ping};

/// Tracks when packets last arrived from other members, in order to detect isolation.
#[derive(Clone, Debug)]
pub(crate) struct IsolationDetector {
    /// The arrival time of the last packet from a living member.
    last_received: Time,
    /// The end time and the length of the last isolation.
    last_isolation: Option<(Time, Duration)>,
    /// The end time and the length of the last silence of several periods. Unlike an isolation, it
    /// may have occurred with a single peer.
    last_silence: Option<(Time, Duration)>,
    /// Whether an origin has answered a probe since the last packet from a member.
    reaches_origins: bool,
    /// The senders of the most recent packets, with the latest first.
    recent: SmallVec<Actor, CONNECTIVITY_TEST_TARGETS>,
    next_test: Time,
    seq: u32,
}

impl IsolationDetector {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            last_received: now,
            last_isolation: None,
            last_silence: None,
            reaches_origins: false,
            recent: SmallVec::new(),
            next_test: Time::ZERO,
            seq: 0,
        }
    }

    /// Records a packet from the known address of the living member `sender`. Returns `true` if the
    /// packet ends an isolation, which is a silence of several periods with more than one `living`
    /// peer.
    pub(crate) fn on_packet_received(
        &mut self,
        now: Time,
        sender: Actor,
        living: usize,
        shared: &Shared,
    ) -> bool {
        let silence = now.saturating_duration_since(self.last_received);
        self.last_received = now;
        self.reaches_origins = false;
        if self.recent.first() != Some(&sender) {
            let known = self.recent.iter().position(|&one| one == sender);
            match known {
                Some(at) => drop(self.recent.remove(at)),
                None if self.recent.len() >= CONNECTIVITY_TEST_TARGETS => drop(self.recent.pop()),
                None => {}
            }
            self.recent.insert(0, sender);
        }
        let is_long = silence >= shared.config.period * ISOLATION_PERIODS;
        if !is_long || shared.is_stall_protection_disabled() {
            return false;
        }
        self.last_silence = Some((now, silence));
        if living > 1 {
            self.last_isolation = self.last_silence;
        }
        living > 1
    }

    /// Returns the arrival time of the last packet from a living member.
    pub(crate) const fn last_received(&self) -> Time {
        self.last_received
    }

    /// Returns `true` if no member's packet has arrived for several periods and a local fault is
    /// the likely cause.
    pub(crate) fn is_isolated(&self, now: Time, living: usize, config: &SwimConfig) -> bool {
        let threshold = config.period * ISOLATION_PERIODS;
        now.saturating_duration_since(self.last_received) >= threshold
            && self.silence_duration(now, living) >= threshold
    }

    /// Returns the time since the last packet from a member, or the length of an isolation that has
    /// just ended if that is longer. Returns zero if the silence does not suggest a local fault:
    /// with at most one `living` peer, or after the isolation limit.
    pub(crate) fn silence_duration(&self, now: Time, living: usize) -> Duration {
        if living <= 1 || self.has_isolation_expired(now) {
            return Duration::ZERO;
        }
        let silence = now.saturating_duration_since(self.last_received);
        match self.last_isolation {
            Some((ended, before)) if now.saturating_duration_since(ended) < ISOLATION_LINGER => {
                silence.max(before)
            }
            _ => silence,
        }
    }

    /// Returns the end time and the length of the last silence of several periods. Returns `None`
    /// without a `living` peer, and after the isolation limit.
    pub(crate) fn last_silence(&self, now: Time, living: usize) -> Option<(Time, Duration)> {
        self.last_silence
            .filter(|_| living > 0 && !self.has_isolation_expired(now))
    }

    /// Returns `true` if the silence has lasted so long that the other members are assumed to have
    /// failed. The limit is shorter if origins still answer probes.
    pub(crate) fn has_isolation_expired(&self, now: Time) -> bool {
        let limit = if self.reaches_origins {
            ISOLATION_MAX_IF_ORIGINS_ANSWER
        } else {
            ISOLATION_MAX
        };
        now.saturating_duration_since(self.last_received) >= limit
    }

    /// Returns `true` if an origin has answered a probe since the last packet from a member.
    pub(crate) const fn can_reach_origins(&self) -> bool {
        self.reaches_origins
    }

    /// Records that an origin has answered a probe since the last packet from a member.
    pub(crate) const fn mark_origins_reachable(&mut self) {
        self.reaches_origins = true;
    }

    /// Returns the time of the next connectivity test, assuming that no packet arrives before then.
    pub(crate) fn next_test_deadline(&self, shared: &Shared) -> Time {
        // A late node runs its timers before it reads the packets that would end the silence.
        let delay = shared.slowed_period() * CONNECTIVITY_TEST_HALF_PERIODS / 2;
        (self.last_received + delay).max(self.next_test)
    }

    /// Tests connectivity by pinging the most recent senders. The pings use the vital traffic
    /// class, because nothing else can show whether the silence is a local fault.
    pub(crate) fn send_test_pings(&mut self, outbox: &mut Outbox<'_>) {
        self.next_test = outbox.ctx.now + outbox.ctx.shared.config.period;
        self.seq = outbox.ctx.shared.next_ping_seq();
        for actor in &self.recent {
            let known = outbox.members.get(actor.node);
            let Some(member) = known.filter(|member| member.state.is_living()) else {
                continue;
            };
            let sent = outbox.send_ping(Ping {
                class: Class::Vital,
                to: member.addr,
                target: actor.node,
                seq: self.seq,
                includes_alive_rumor: false,
            });
            if !sent {
                break;
            }
            outbox.ctx.shared.counters.ear_tests += 1;
        }
    }

    /// Returns `true` if `seq` is the sequence number of the latest connectivity test.
    pub(crate) const fn is_test_ping(&self, seq: u32) -> bool {
        seq == self.seq
    }
}

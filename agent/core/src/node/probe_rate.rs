//! Adds up the measured probe rates of all members, for `watchfire status`.
//!
//! A partial sum travels through the members in the order of their IDs, and the next round carries the
//! total. Each member thus sends one datagram per round in a POP of any size. If a datagram is lost, its
//! recipient continues the round with the last sum that it has received.

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::message::traffic::{RateSum, Traffic};
use watchfire_wire::{NodeId, Time};

use super::Node;

/// The time between two rounds.
const ROUND: Duration = Duration::from_secs(5);

/// The time over which a member measures its rate. It contributes after half of that time.
const WINDOW: Duration = Duration::from_secs(60);

/// The shortest time between two readings of the count, and between two datagrams.
const STEP: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub(super) struct ProbeRates {
    /// The readings of this member's count of probes within the window.
    counts: VecDeque<(Time, u64)>,
    /// The sum over the members before this one.
    partial: RateSum,
    total: RateSum,
    received_at: Time,
    sent_at: Time,
}

impl ProbeRates {
    /// Adds this member's rate to `sum`, if it has been measured for long enough.
    fn add_own(&self, mut sum: RateSum) -> RateSum {
        if let Some((first, last)) = self.counts.front().zip(self.counts.back())
            && last.0.saturating_duration_since(first.0) >= WINDOW / 2
        {
            let per_hour = last.1.saturating_sub(first.1) * 3_600_000
                / last.0.saturating_duration_since(first.0).as_millis() as u64;
            sum.per_hour = sum.per_hour.saturating_add(per_hour);
            sum.members = sum.members.saturating_add(1);
        }
        sum
    }
}

impl Node {
    /// Records the `count` of all probes that this agent has sent. Call it about once a second, and call
    /// [`handle`](Self::handle) next.
    pub fn record_probe_count(&mut self, now: Time, count: u64) {
        let rates = &mut self.probe_rates;
        if rates
            .counts
            .back()
            .is_some_and(|last| now.saturating_duration_since(last.0) < STEP)
        {
            return;
        }
        rates
            .counts
            .retain(|reading| now.saturating_duration_since(reading.0) <= WINDOW);
        rates.counts.push_back((now, count));
        if now.saturating_duration_since(rates.received_at) > WINDOW / 2 {
            rates.partial = RateSum::default();
            rates.total = rates.add_own(RateSum::default());
        }
        // Only the first member has no partial sum, and the others wait for its round.
        let period = if rates.partial.members == 0 {
            ROUND
        } else {
            2 * ROUND
        };
        if now.saturating_duration_since(rates.sent_at) >= period {
            self.pass_probe_rates(now);
        }
    }

    /// Returns the probes per hour that all members have sent in the last minute, if most members have
    /// measured theirs. The others, which are new, are assumed to send the average.
    #[must_use]
    pub fn measured_probes_per_hour(&self) -> Option<u64> {
        let total = self.probe_rates.total;
        let members = self.live_member_count() as u64;
        let counted = u64::from(total.members);
        (2 * counted > members)
            .then(|| total.per_hour.saturating_mul(members.max(counted)) / counted)
    }

    pub(super) fn handle_probe_rates(
        &mut self,
        now: Time,
        sender: NodeId,
        partial: RateSum,
        total: RateSum,
    ) {
        let rates = &mut self.probe_rates;
        rates.received_at = now;
        if sender > self.own.actor.node {
            rates.partial = RateSum::default();
            rates.total = partial;
            return;
        }
        rates.partial = partial;
        rates.total = total;
        if now.saturating_duration_since(rates.sent_at) >= STEP {
            self.pass_probe_rates(now);
        }
    }

    fn pass_probe_rates(&mut self, now: Time) {
        let me = self.own.actor.node;
        let rates = &mut self.probe_rates;
        rates.sent_at = now;
        let partial = rates.add_own(rates.partial);
        let total = rates.total;
        let others = self
            .members()
            .filter(|member| member.actor.node != me && member.state.is_living());
        let next = others.min_by_key(|member| member.actor.node.0.wrapping_sub(me.0));
        if let Some(to) = next.map(|member| member.addr)
            && partial.members.max(total.members) > 0
        {
            self.send_traffic(now, to, Traffic::ProbeRates(partial, total));
        }
    }
}

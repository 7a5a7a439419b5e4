//! Adds up the measured probe rates of all members, for `watchfire status`.
//!
//! A partial sum travels through the members in the order of their IDs, and the next round carries the
//! total. Each member thus sends one datagram per round in a POP of any size. If a datagram is lost, its
//! recipient continues the round with the last sum that it has received.

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::Time;
use watchfire_wire::message::traffic::RateSum;

/// The time over which a member measures its rate. It contributes after half of that time.
const WINDOW: Duration = Duration::from_secs(60);

/// The time between two rounds.
const ROUND: Duration = Duration::from_secs(5);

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
    /// Records the `count` of all probes so far. Returns whether the sums are due to be sent.
    pub(super) fn record_count(&mut self, now: Time, count: u64) -> bool {
        if self
            .counts
            .back()
            .is_some_and(|last| now.saturating_duration_since(last.0) < STEP)
        {
            return false;
        }
        self.counts
            .retain(|reading| now.saturating_duration_since(reading.0) <= WINDOW);
        self.counts.push_back((now, count));
        if now.saturating_duration_since(self.received_at) > WINDOW / 2 {
            self.partial = RateSum::default();
            self.total = self.add_own(RateSum::default());
        }
        // Only the first member has no partial sum, and the others wait for its round.
        let period = if self.partial.members == 0 {
            ROUND
        } else {
            2 * ROUND
        };
        now.saturating_duration_since(self.sent_at) >= period
    }

    /// Records the sums from the previous member, which is the last one if the message `ends_round`.
    /// Returns whether the sums are due to be sent.
    pub(super) fn receive(
        &mut self,
        now: Time,
        ends_round: bool,
        partial: RateSum,
        total: RateSum,
    ) -> bool {
        self.received_at = now;
        if ends_round {
            self.partial = RateSum::default();
            self.total = partial;
            return false;
        }
        self.partial = partial;
        self.total = total;
        now.saturating_duration_since(self.sent_at) >= STEP
    }

    /// Returns the partial sum and the total for the next member.
    pub(super) fn start_sending(&mut self, now: Time) -> (RateSum, RateSum) {
        self.sent_at = now;
        (self.add_own(self.partial), self.total)
    }

    /// Returns the probes per hour of all `members`, if the total covers most of them.
    pub(super) fn estimate_total(&self, members: u64) -> Option<u64> {
        let counted = u64::from(self.total.members);
        (2 * counted > members)
            .then(|| self.total.per_hour.saturating_mul(members.max(counted)) / counted)
    }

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

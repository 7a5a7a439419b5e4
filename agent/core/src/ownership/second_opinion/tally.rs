//! Evaluates the votes on a Down, and limits the wait for missing ones.

use core::time::Duration;

use watchfire_wire::Time;

use super::rounds::RoundResult;
use crate::limits::UNCONFIRMED_WAIT;
use crate::ownership::config::timeout_excess;

/// The state that decides how long a Down waits for missing votes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    /// The time at which a peer last voted that an origin passes, even if its round had ended.
    pub(crate) pass_voted_at: Option<Time>,
    /// The time until which Down verdicts wait even if this node has lost all of its peers.
    suspended_until: Time,
}

/// This node's contact with the other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    Normal,
    /// The node suspects most members, or received no gossip during the failure or the vote.
    Isolated,
    /// No other member is alive.
    Alone,
}

/// The kind of a failure, as evidence about this node's own path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The origin answered with an error.
    Response,
    Silence,
    /// No other origin is known to respond either.
    TotalSilence,
}

/// The effect of peers' votes on a pending Down verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirmation {
    /// The Down verdict is confirmed, with these numbers of agreeing and dissenting votes.
    Confirmed((u8, u8)),
    /// The Down verdict is rejected, because this number of peers reached the origin.
    Overruled(u8),
    /// The Down verdict is postponed, because too few peers voted.
    Held,
}

impl Tally {
    /// Returns whether a peer has reached an origin that failed here within `period`.
    pub(crate) fn is_contradicted(&self, now: Time, period: Duration) -> bool {
        self.pass_voted_at
            .is_some_and(|at| now.saturating_duration_since(at) < period)
    }

    /// Decides from the votes of a finished `round` whether a check with this `timeout` is Down.
    ///
    /// The wait for missing votes is counted for each check. If one wait covered all checks, then
    /// after its end a brief stall would suffice to mark any healthy origin Down.
    pub(super) fn decide_down(
        &mut self,
        now: Time,
        round: &RoundResult,
        contact: Contact,
        (timeout, failure): (Duration, Failure),
    ) -> Confirmation {
        if round.dissented > 0 && round.dissented >= round.agreed {
            return Confirmation::Overruled(round.dissented);
        }
        // The wait has room for two rounds, so that one round starts after an outage has ended.
        let wait = UNCONFIRMED_WAIT + 2 * timeout_excess(timeout);
        let is_contradicted = self.is_contradicted(now, wait);
        let (has_response, is_total) = (
            failure == Failure::Response,
            failure == Failure::TotalSilence,
        );
        let expects_votes = match contact {
            Contact::Normal => !round.complete || is_contradicted || is_total,
            Contact::Isolated => !has_response,
            // The fault that delayed this node's verdicts may also have made its peers seem dead.
            Contact::Alone => !has_response && (now < self.suspended_until || is_contradicted),
        };
        // While this node's own route is in doubt, one voter's lost probe must not decide.
        let has_votes = round.agreed
            > u8::from((is_total || is_contradicted && !has_response) && !round.complete);
        if has_votes || !expects_votes || now.saturating_duration_since(round.since) >= wait {
            return Confirmation::Confirmed((round.agreed, round.dissented));
        }
        if contact != Contact::Alone {
            self.suspended_until = now + wait;
        }
        Confirmation::Held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: (Duration, Failure) = (Duration::from_millis(500), Failure::Silence);
    const TOTAL: (Duration, Failure) = (SILENT.0, Failure::TotalSilence);

    /// Returns a round for a Down that was first requested at `since_s`.
    fn round_of(agreed: u8, dissented: u8, complete: bool, since_s: u64) -> RoundResult {
        RoundResult {
            agreed,
            dissented,
            complete,
            ..RoundResult::without_peers(0, Time::from_millis(since_s * 1_000))
        }
    }

    /// Returns the second at which the Down of `round` is no longer held.
    fn end_of_wait_s(
        tally: &mut Tally,
        round: &RoundResult,
        contact: Contact,
        failure: (Duration, Failure),
    ) -> u64 {
        let mut seconds = round.since.as_millis() / 1_000..;
        let is_decided = |second: &u64| {
            tally.decide_down(Time::from_millis(second * 1_000), round, contact, failure)
                != Confirmation::Held
        };
        seconds.find(is_decided).unwrap()
    }

    /// A Down needs more fail votes than pass votes, so a tie changes nothing. Otherwise, blocked
    /// servers mark an origin Down for all.
    #[test]
    fn the_majority_decides_and_a_tie_changes_nothing() {
        for (agreed, dissented, expected) in [
            (2, 0, Confirmation::Confirmed((2, 0))),
            (2, 1, Confirmation::Confirmed((2, 1))),
            (1, 1, Confirmation::Overruled(1)),
            (0, 1, Confirmation::Overruled(1)),
            (0, 0, Confirmation::Confirmed((0, 0))),
        ] {
            let round = round_of(agreed, dissented, true, 0);
            assert_eq!(
                Tally::default().decide_down(Time::ZERO, &round, Contact::Normal, SILENT),
                expected
            );
        }
    }

    /// - Missing votes delay a Down. Otherwise, a network stall marks origins Down.
    /// - If no origin responds, abstentions count as missing votes. Otherwise, a server without a
    ///   route decides alone.
    /// - If no origin responds, one vote of an unfinished round confirms nothing. Otherwise, two
    ///   stalled servers confirm each other.
    #[test]
    fn missing_votes_delay_a_down_by_a_limited_time() {
        let (abstained, unanswered) = (round_of(0, 0, true, 0), round_of(0, 0, false, 0));
        for (round, contact, failure, expected) in [
            (&abstained, Contact::Normal, SILENT, 0),
            (&unanswered, Contact::Normal, SILENT, 12),
            (
                &unanswered,
                Contact::Normal,
                (Duration::from_millis(10_500), Failure::Silence),
                32,
            ),
            (&abstained, Contact::Isolated, SILENT, 12),
            (
                &unanswered,
                Contact::Isolated,
                (SILENT.0, Failure::Response),
                0,
            ),
            (&abstained, Contact::Normal, TOTAL, 12),
            (&round_of(1, 0, false, 0), Contact::Normal, TOTAL, 12),
            (&round_of(1, 0, true, 0), Contact::Normal, TOTAL, 0),
            (&abstained, Contact::Alone, TOTAL, 0),
        ] {
            assert_eq!(
                end_of_wait_s(&mut Tally::default(), round, contact, failure),
                expected,
                "{contact:?}"
            );
        }
    }

    /// - After a recent pass vote, abstentions count as missing votes. Otherwise, an owner without
    ///   a route decides alone.
    /// - After a recent pass vote, one vote of an unfinished round confirms nothing. Otherwise, one
    ///   voter's lost probe confirms a Down.
    #[test]
    fn after_a_pass_vote_on_any_check_abstentions_confirm_nothing() {
        for round in [round_of(0, 0, true, 0), round_of(1, 0, false, 0)] {
            let mut tally = Tally {
                pass_voted_at: Some(Time::from_millis(5_000)),
                ..Tally::default()
            };
            assert_eq!(
                end_of_wait_s(&mut tally, &round, Contact::Normal, SILENT),
                12
            );
        }
    }

    /// - Each check has its own wait for missing votes. Otherwise, one check's expired wait lets
    ///   the next stall mark origins Down.
    /// - The wait for missing votes continues after the last peer is lost. Otherwise, a stall that
    ///   outlasts the peers marks origins Down.
    #[test]
    fn neither_losing_the_last_peer_nor_another_checks_wait_ends_a_wait() {
        let mut tally = Tally::default();
        assert_eq!(
            end_of_wait_s(
                &mut tally,
                &round_of(0, 0, false, 0),
                Contact::Normal,
                SILENT
            ),
            12
        );
        assert_eq!(
            end_of_wait_s(
                &mut tally,
                &round_of(0, 0, true, 12),
                Contact::Alone,
                SILENT
            ),
            23
        );
    }
}

//! Evaluates the votes on a Down, allowing for a fault in this node's own network.
//!
//! A node that peers overrule on many unrelated checks is *blind*. It stops probing and advertises
//! that it is not eligible. It periodically probes a few of those checks as a self-test, and
//! becomes eligible again when most of them pass.

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::{CheckId, Time, Vote};

use super::rounds::RoundResult;
use crate::ownership::config::OwnershipConfig;
use crate::ownership::timeouts::timeout_excess;

/// The evidence on whether this node's own probe results can be trusted.
#[derive(Clone, Debug, Default)]
pub(crate) struct SelfDoubt {
    blind: bool,
    /// The distinct checks that failed on this node but passed on its peers, oldest first.
    overruled: VecDeque<(Time, CheckId)>,
    /// The time at which this node next tests whether it can reach origins again, if it is blind.
    self_test_at: Option<Time>,
    self_tests_passed: usize,
    self_tests_sent: usize,
    /// The time at which a peer last voted that an origin passes, even if its round had ended.
    contradicted_at: Time,
    /// The times of the last [`MASS_AGREEMENTS`] Down verdicts that peers confirmed, oldest first.
    agreements: VecDeque<Time>,
    /// The time until which Down verdicts are delayed even if this node has lost all of its peers.
    doubts_until: Time,
}

/// The signs that a failed probe was caused by this node's own network.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NetworkSigns {
    /// Whether at least one other member is alive or suspect.
    pub(super) has_peers: bool,
    /// Whether this node suspects more than half of the other members.
    pub(crate) suspects_most: bool,
    /// Whether this node received no gossip during the failed probes or for much of the vote.
    pub(super) was_isolated: bool,
    /// Whether nearly all of this node's checks are failing, in several networks.
    pub(crate) is_path_dead: bool,
    /// Whether the probe timed out while other checks have recently failed and recovered.
    pub(crate) loses_packets: bool,
    /// Whether the origin answered the probe with an error.
    pub(super) has_error_response: bool,
}

/// Returns the longest time from the first request for a second opinion until a node decides
/// alone, if its peers are reachable but have no opinion.
pub(crate) fn unconfirmed_wait(timeout: Duration, config: &OwnershipConfig) -> Duration {
    ABSTAINED_WAIT + 2 * timeout_excess(timeout) + 2 * config.round_deadline(timeout)
}

/// The effect of peers' votes on a pending Down verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirmation {
    /// The Down verdict is confirmed, with these numbers of agreeing and dissenting votes.
    Confirmed((u8, u8)),
    /// The Down verdict is rejected, because this number of peers reached the origin.
    Overruled(u8),
    /// The Down verdict is postponed, because too few peers voted and this node's own network may
    /// be at fault.
    Held,
}

/// The maximum length of the list of checks whose failure peers contradicted. The oldest is evicted
/// first.
const MAX_OVERRULED: usize = 256;

/// The time for which a check must keep failing before it is marked Down, if all peers abstain and
/// nearly all checks on this node fail.
const ABSTAINED_WAIT: Duration = Duration::from_secs(6);

/// The time for which a check must keep failing before a node that doubts its own network marks it
/// Down without confirmation. An intermittent network lets a probe pass within this time, but a
/// dead origin does not.
const UNCONFIRMED_WAIT: Duration = Duration::from_secs(12);

/// The number of Down verdicts that peers must confirm within [`MASS_WINDOW`] to indicate a mass
/// failure, in which vote requests may exceed the rate limits.
const MASS_AGREEMENTS: usize = 8;

/// The period in which [`MASS_AGREEMENTS`] are counted.
const MASS_WINDOW: Duration = Duration::from_secs(3);

/// The maximum number of checks that a blind node probes in one test of its own network.
pub(crate) const SELF_TEST_CHECKS: usize = 5;

impl SelfDoubt {
    pub(crate) const fn is_blind(&self) -> bool {
        self.blind
    }

    pub(crate) fn next_timeout(&self) -> Time {
        self.self_test_at.unwrap_or(Time::NEVER)
    }

    /// Records that peers reached the origin of `check` although this node could not. Returns
    /// `true` if this node now counts as blind. `probing` is the number of checks that it probes.
    pub(crate) fn on_overruled(
        &mut self,
        now: Time,
        check: CheckId,
        probing: usize,
        config: &OwnershipConfig,
    ) -> bool {
        self.overruled
            .retain(|&(at, other)| now.since(at) < config.blind_window && other != check);
        if self.overruled.len() >= MAX_OVERRULED {
            self.overruled.pop_front();
        }
        self.overruled.push_back((now, check));
        let many = config
            .blind_checks
            .max((probing / 10).min(MAX_OVERRULED / 2));
        if self.blind || self.overruled.len() < many {
            return false;
        }
        self.blind = true;
        self.self_test_at = Some(now + config.self_test_period());
        true
    }

    /// Records that a peer has reached an origin that failed on this node. The vote may have
    /// arrived after its round ended, so every unconfirmed Down verdict restarts its waiting time.
    pub(super) const fn record_pass_vote(&mut self, now: Time) {
        self.contradicted_at = now;
    }

    pub(crate) const fn last_pass_vote(&self) -> Time {
        self.contradicted_at
    }

    /// Decides from the votes of a finished `round` whether a check with this `timeout` is Down.
    ///
    /// The majority of the votes decides, and a tie leaves the verdict unchanged.
    pub(super) fn decide_down(
        &mut self,
        now: Time,
        round: &RoundResult,
        signs: NetworkSigns,
        timeout: Duration,
        config: &OwnershipConfig,
    ) -> Confirmation {
        if round.agreed > 0 {
            if self.agreements.len() == MASS_AGREEMENTS {
                self.agreements.pop_front();
            }
            self.agreements.push_back(now);
        }
        // Each window has room for two rounds, so that one round starts after an outage has ended.
        let extension = 2 * timeout_excess(timeout);
        let is_recent = |&(at, _): &(Time, _)| now.since(at) < config.blind_window + extension;
        let was_overruled = self.overruled.iter().any(is_recent);
        if round.dissented > 0 && round.dissented >= round.agreed {
            return Confirmation::Overruled(round.dissented);
        }
        let waited = now.since(round.since.max(self.contradicted_at));
        let wait = self.down_delay(now, round, signs);
        if was_overruled && round.agreed == 0 || wait.is_some_and(|it| waited < it + extension) {
            if signs.has_peers {
                self.doubts_until = now + UNCONFIRMED_WAIT + extension;
            }
            return Confirmation::Held;
        }
        Confirmation::Confirmed((round.agreed, round.dissented))
    }

    /// Returns for how long the check of `round` must keep failing before its Down is written, or
    /// `None` if the votes suffice or nothing points to this node's own network.
    ///
    /// The wait is counted for each check. If one wait covered all checks, then after its end a
    /// brief stall would suffice to mark any healthy origin Down.
    fn down_delay(&self, now: Time, round: &RoundResult, signs: NetworkSigns) -> Option<Duration> {
        // The response proves the path, and no vote can arrive.
        if signs.has_error_response
            && (signs.was_isolated || signs.suspects_most || !signs.has_peers)
        {
            return None;
        }
        if !signs.has_peers {
            // The fault that delayed this node's verdicts may also have made its peers seem dead.
            return (now < self.doubts_until).then_some(UNCONFIRMED_WAIT);
        }
        // Even in a mass failure, a round without any answer may mean that this node is cut off.
        let is_answered = round.agreed > 0 || round.complete;
        if round.agreed > 1 || is_answered && self.is_mass_failure(now, round.since) {
            return None;
        }
        // A single vote may come from a peer whose network is stalling too.
        if signs.loses_packets && !signs.is_path_dead {
            return Some(UNCONFIRMED_WAIT);
        }
        if round.agreed > 0 {
            None
        } else if !round.complete || signs.was_isolated || signs.suspects_most {
            Some(UNCONFIRMED_WAIT)
        } else {
            signs.is_path_dead.then_some(ABSTAINED_WAIT)
        }
    }

    /// Returns whether peers have recently confirmed many of this node's Down verdicts, at least
    /// one of them after `asked_at`. Earlier confirmations may predate a failure of this node's
    /// network.
    fn is_mass_failure(&self, now: Time, asked_at: Time) -> bool {
        let is_recent = |&&at: &&Time| now.since(at) < MASS_WINDOW;
        self.agreements.iter().filter(is_recent).count() >= MASS_AGREEMENTS
            && self.agreements.back().is_some_and(|&at| at > asked_at)
    }

    /// Starts a test of this node's own network if one is due, and returns the checks to probe.
    /// They are the checks whose failure peers contradicted.
    pub(super) fn take_due_self_test(
        &mut self,
        now: Time,
        config: &OwnershipConfig,
    ) -> Option<impl Iterator<Item = CheckId> + '_> {
        if self.self_test_at.is_none_or(|at| at > now) {
            return None;
        }
        self.self_test_at = Some(now + config.self_test_period());
        self.self_tests_passed = 0;
        self.self_tests_sent = 0;
        Some(self.overruled.iter().map(|&(_, check)| check))
    }

    /// Records that a self-test probes `checks` checks, and that the results are due by `until`.
    pub(crate) const fn expect_self_test_results(&mut self, checks: usize, until: Time) {
        self.self_test_at = Some(until);
        self.self_tests_sent = checks;
    }

    /// Records the result of a self-test probe. Returns `true` if most of the probes have passed.
    pub(crate) fn record_self_test_result(&mut self, answer: Vote) -> bool {
        self.self_tests_passed += usize::from(answer == Vote::Pass);
        self.blind && 2 * self.self_tests_passed > self.self_tests_sent
    }

    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(500);

    const HEALTHY: NetworkSigns = NetworkSigns {
        has_error_response: false,
        has_peers: true,
        suspects_most: false,
        was_isolated: false,
        is_path_dead: false,
        loses_packets: false,
    };

    /// Returns a round for a Down that was first requested at `since_ms`.
    fn round_of(agreed: u8, dissented: u8, complete: bool, since_ms: u64) -> RoundResult {
        let since = Time::from_millis(since_ms);
        RoundResult {
            ix: 0,
            skip: 0,
            agreed,
            dissented,
            complete,
            asked_at: since,
            since,
            votes: Vec::new(),
        }
    }

    fn decide_down(
        doubt: &mut SelfDoubt,
        at_ms: u64,
        round: &RoundResult,
        signs: NetworkSigns,
    ) -> Confirmation {
        let config = OwnershipConfig::default();
        doubt.decide_down(Time::from_millis(at_ms), round, signs, TIMEOUT, &config)
    }

    /// Returns the whole seconds for which the Down of `round` is held.
    fn secs_held(round: &RoundResult, signs: NetworkSigns) -> usize {
        let is_held = |s: &u64| {
            decide_down(&mut SelfDoubt::default(), s * 1_000, round, signs) == Confirmation::Held
        };
        (0..60).take_while(is_held).count()
    }

    #[test]
    fn a_long_timeout_gets_two_more_rounds_before_a_node_decides_alone() {
        let (config, timeout) = (OwnershipConfig::default(), Duration::from_secs(30));
        let is_held = [1, 2, 3].map(|rounds| {
            let now = Time::ZERO + config.opinion_deadline(timeout, false) * rounds;
            let unanswered = round_of(0, 0, false, 0);
            SelfDoubt::default().decide_down(now, &unanswered, HEALTHY, timeout, &config)
                == Confirmation::Held
        });
        assert_eq!(is_held, [true, true, false]);
    }

    #[test]
    fn the_majority_decides_and_a_tie_changes_nothing() {
        let rows = [
            // The fail votes, the pass votes, and whether this node was recently overruled.
            (2, 0, false, Confirmation::Confirmed((2, 0))),
            (1, 1, false, Confirmation::Overruled(1)),
            (0, 1, false, Confirmation::Overruled(1)),
            (0, 0, false, Confirmation::Confirmed((0, 0))),
            (0, 0, true, Confirmation::Held),
            (1, 1, true, Confirmation::Overruled(1)),
            (2, 1, true, Confirmation::Confirmed((2, 1))),
        ];
        for row @ (agreed, dissented, was_overruled, expected) in rows {
            let mut doubt = SelfDoubt::default();
            if was_overruled {
                doubt.on_overruled(
                    Time::ZERO,
                    CheckId([1; 16]),
                    20,
                    &OwnershipConfig::default(),
                );
            }
            let votes = round_of(agreed, dissented, true, 0);
            assert_eq!(
                decide_down(&mut doubt, 0, &votes, HEALTHY),
                expected,
                "{row:?}"
            );
        }
    }

    #[test]
    fn repeated_overruling_makes_a_node_blind_until_its_test_probes_pass() {
        let config = OwnershipConfig::default();
        let mut doubt = SelfDoubt::default();
        let now = Time::from_millis(1_000);
        let is_held = |doubt: &mut SelfDoubt| {
            decide_down(doubt, 1_000, &round_of(0, 0, true, 0), HEALTHY) == Confirmation::Held
        };
        assert!(!is_held(&mut doubt));
        for n in 1..config.blind_checks {
            let check = CheckId([u8::try_from(n).unwrap(); 16]);
            assert!(!doubt.on_overruled(now, check, 20, &config));
            assert!(!doubt.on_overruled(now, check, 20, &config), "counts once");
        }
        assert!(is_held(&mut doubt));
        assert!(doubt.on_overruled(now, CheckId([9; 16]), 20, &config));
        let later = doubt.next_timeout();
        let checks = doubt
            .take_due_self_test(later, &config)
            .map(Iterator::count);
        assert_eq!(checks, Some(config.blind_checks));
        doubt.expect_self_test_results(3, later + config.self_test_period());
        assert!(!doubt.record_self_test_result(Vote::Pass));
        assert!(!doubt.record_self_test_result(Vote::Fail));
        assert!(doubt.record_self_test_result(Vote::Pass));
        doubt.reset();
        assert!(!doubt.is_blind());
        assert!(!is_held(&mut doubt));
    }

    #[test]
    fn a_late_pass_vote_restarts_the_wait() {
        for is_contradicted in [false, true] {
            let mut doubt = SelfDoubt::default();
            if is_contradicted {
                doubt.record_pass_vote(Time::from_millis(5_000));
            }
            let finding = decide_down(&mut doubt, 12_000, &round_of(0, 0, false, 0), HEALTHY);
            assert_eq!(finding == Confirmation::Held, is_contradicted);
        }
    }

    #[test]
    fn a_mass_failure_excuses_abstentions_but_not_silence() {
        let rows = [
            // The Downs that were confirmed at 7 s, the start and the end of a round of abstentions,
            // and whether its Down is held.
            (MASS_AGREEMENTS, 6_500, 8_000, false),
            (MASS_AGREEMENTS - 1, 6_500, 8_000, true),
            (MASS_AGREEMENTS, 7_100, 8_000, true),
            (MASS_AGREEMENTS, 6_500, 10_000, true),
        ];
        for row @ (confirmed, asked_ms, over_ms, is_held) in rows {
            let mut doubt = SelfDoubt::default();
            for _ in 0..confirmed {
                decide_down(&mut doubt, 7_000, &round_of(2, 0, true, 6_000), HEALTHY);
            }
            let signs = NetworkSigns {
                is_path_dead: true,
                ..HEALTHY
            };
            let held = [true, false].map(|complete| {
                let round = round_of(0, 0, complete, asked_ms);
                decide_down(&mut doubt, over_ms, &round, signs) == Confirmation::Held
            });
            assert_eq!(held, [is_held, true], "{row:?}");
        }
    }

    #[test]
    fn each_sign_of_a_local_fault_delays_an_unconfirmed_down() {
        let with = |set: fn(&mut NetworkSigns)| {
            let mut signs = HEALTHY;
            set(&mut signs);
            signs
        };
        let (abstained, unanswered) = (round_of(0, 0, true, 0), round_of(0, 0, false, 0));
        let cut_off = with(|it| it.suspects_most = true);
        let lossy = with(|it| it.loses_packets = true);
        assert_eq!(secs_held(&abstained, HEALTHY), 0);
        assert_eq!(secs_held(&unanswered, HEALTHY), 12);
        assert_eq!(secs_held(&unanswered, with(|it| it.has_peers = false)), 0);
        assert_eq!(secs_held(&abstained, with(|it| it.was_isolated = true)), 12);
        assert_eq!(secs_held(&abstained, cut_off), 12);
        assert_eq!(secs_held(&abstained, with(|it| it.is_path_dead = true)), 6);
        assert_eq!(secs_held(&abstained, lossy), 12);
        assert_eq!(secs_held(&round_of(1, 0, true, 0), lossy), 12);
        assert_eq!(secs_held(&round_of(2, 0, true, 0), lossy), 0);
    }

    #[test]
    fn losing_the_last_peer_does_not_end_the_wait() {
        let alone = NetworkSigns {
            has_peers: false,
            ..HEALTHY
        };
        let mut doubt = SelfDoubt::default();
        decide_down(&mut doubt, 1_000, &round_of(0, 0, false, 0), HEALTHY);
        let is_held = [2_000, 13_000].map(|at_ms| {
            decide_down(&mut doubt, at_ms, &round_of(0, 0, true, at_ms), alone)
                == Confirmation::Held
        });
        assert_eq!(is_held, [true, false]);
    }

    #[test]
    fn the_wait_of_one_check_does_not_count_for_another() {
        let mut doubt = SelfDoubt::default();
        let first = decide_down(&mut doubt, 13_000, &round_of(0, 0, false, 0), HEALTHY);
        assert_eq!(first, Confirmation::Confirmed((0, 0)));
        let second = decide_down(&mut doubt, 13_000, &round_of(0, 0, false, 12_000), HEALTHY);
        assert_eq!(second, Confirmation::Held);
    }
}

//! Turns probe outcomes into a verdict, by counting consecutive outcomes or by a sliding window.
//!
//! Only passed and failed probes are recorded. A probe that is not measured has no effect.

use watchfire_wire::Verdict;

use crate::check::rule::HealthRule;

/// A change of verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transition {
    /// The verdict before the change.
    pub from: Verdict,
    /// The verdict after the change.
    pub to: Verdict,
}

impl Transition {
    /// Returns `true` if the response that caused this transition is worth storing for diagnosis.
    /// This excludes Unknown to Up, which every healthy check goes through at startup.
    #[must_use]
    pub(crate) const fn is_notable(self) -> bool {
        !matches!((self.from, self.to), (Verdict::Unknown, Verdict::Up))
    }
}

/// The verdict of one check, and the recent outcomes that determine its next change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    rule: HealthRule,
    verdict: Verdict,
    /// The length of the current run of equal outcomes.
    run: u8,
    /// Whether the current run consists of passes.
    passing: bool,
    /// The recent outcomes for the window rule. A set bit is a pass, and bit 0 is the newest.
    bits: u64,
    /// The number of bits of `bits` that hold an outcome.
    seen: u8,
}

impl Health {
    /// Creates the state of a check without outcomes. The verdict is Up if that is the rule's
    /// [initial verdict](HealthRule::initial), and Unknown otherwise.
    ///
    /// An initial Down is shown to proxies but is not adopted here, because it would trigger
    /// requests for second opinions.
    #[must_use]
    pub fn new(rule: HealthRule) -> Self {
        let verdict = match rule.initial() {
            Verdict::Up => Verdict::Up,
            Verdict::Down | Verdict::Unknown => Verdict::Unknown,
        };
        Self {
            rule,
            verdict,
            run: 0,
            passing: false,
            bits: 0,
            seen: 0,
        }
    }

    /// Creates a state that continues from the previous owner's `verdict`. `contrary` is the number
    /// of consecutive outcomes that contradicted it, which is 0 unless the handover was graceful.
    #[must_use]
    pub fn inherited(rule: HealthRule, verdict: Verdict, contrary: u8) -> Self {
        if verdict == Verdict::Unknown {
            return Self::new(rule);
        }
        let up = verdict == Verdict::Up;
        let mut health = Self {
            verdict,
            passing: up,
            ..Self::new(rule)
        };
        let needed = match rule {
            HealthRule::RiseFall { fall, .. } if up => fall,
            HealthRule::RiseFall { rise, .. } => rise,
            HealthRule::Window {
                window, threshold, ..
            } => {
                health.bits = if up { u64::MAX } else { 0 };
                health.seen = window;
                if up {
                    window - threshold + 1
                } else {
                    threshold
                }
            }
        };
        // Stop one outcome short of a transition, so that only a local probe changes the verdict.
        for _ in 0..contrary.min(needed.saturating_sub(1)) {
            health.record(!up);
        }
        health
    }

    /// Creates a state that continues from a previous owner that had no verdict yet, after a run of
    /// `outcomes` passes (if `passing`) or failures. The verdict is Unknown regardless of the
    /// rule's initial verdict.
    #[must_use]
    pub fn undecided(rule: HealthRule, outcomes: u8, passing: bool) -> Self {
        let mut health = Self {
            verdict: Verdict::Unknown,
            ..Self::new(rule)
        };
        for _ in 0..outcomes {
            let before = health.clone();
            if health.record(passing).is_some() {
                // Only a local probe may change the verdict.
                return before;
            }
        }
        health
    }

    /// Returns the current verdict.
    #[must_use]
    pub const fn verdict(&self) -> Verdict {
        self.verdict
    }

    /// Returns the number of consecutive outcomes that contradict the verdict, or 0 while the
    /// verdict is Unknown.
    #[must_use]
    pub const fn contradicting_outcomes(&self) -> u8 {
        match (self.verdict, self.passing) {
            (Verdict::Up, false) | (Verdict::Down, true) => self.run,
            _ => 0,
        }
    }

    /// Returns `true` if the verdict is Unknown or the last outcome contradicts it. The fast
    /// interval applies in this state.
    #[must_use]
    pub(crate) const fn in_doubt(&self) -> bool {
        matches!(self.verdict, Verdict::Unknown) || self.contradicting_outcomes() > 0
    }

    /// Returns `true` if the last outcome is a failure that counts towards `fall`.
    pub(crate) const fn is_falling(&self) -> bool {
        matches!(self.rule, HealthRule::RiseFall { .. })
            && !matches!(self.verdict, Verdict::Down)
            && !self.passing
            && self.run > 0
    }

    /// Returns `true` if the next outcome can change the verdict, other than from Unknown to Up
    /// (see [`Transition::is_notable`]).
    #[must_use]
    pub(crate) fn may_transition(&self) -> bool {
        let turns = |pass| {
            self.clone()
                .record(pass)
                .is_some_and(Transition::is_notable)
        };
        turns(false) || turns(true)
    }

    /// Records a passed or failed probe. Returns the transition if the verdict changes.
    pub fn record(&mut self, pass: bool) -> Option<Transition> {
        if pass == self.passing {
            self.run = self.run.saturating_add(1);
        } else {
            self.passing = pass;
            self.run = 1;
        }
        let to = match self.rule {
            HealthRule::RiseFall { rise, fall } => {
                if pass && self.run >= rise {
                    Verdict::Up
                } else if !pass && self.run >= fall {
                    Verdict::Down
                } else {
                    self.verdict
                }
            }
            HealthRule::Window {
                window, threshold, ..
            } => self.update_window(pass, window, threshold),
        };
        let from = core::mem::replace(&mut self.verdict, to);
        (from != to).then_some(Transition { from, to })
    }

    /// Records a failure that marks the check Down immediately, because the origin's response
    /// requested it. Recovery follows the normal rule. Returns the transition if the verdict
    /// changes.
    pub(crate) fn record_down(&mut self) -> Option<Transition> {
        self.passing = false;
        (self.run, self.seen) = match self.rule {
            HealthRule::RiseFall { fall, .. } => (self.run.saturating_add(1).max(fall), 0),
            HealthRule::Window { window, .. } => (window, window),
        };
        self.bits = 0;
        let from = core::mem::replace(&mut self.verdict, Verdict::Down);
        let to = Verdict::Down;
        (from != to).then_some(Transition { from, to })
    }

    /// Shifts one outcome into the window and returns the resulting verdict. While the window is
    /// filling, the verdict changes as soon as the missing outcomes cannot affect it.
    fn update_window(&mut self, pass: bool, window: u8, threshold: u8) -> Verdict {
        // An initial Down only awaits the first probe, as a new host does in Envoy. Requiring more
        // would keep a healthy origin out of use for several intervals.
        if pass && self.seen == 0 && self.rule.initial() == Verdict::Down {
            (self.bits, self.seen) = (u64::MAX, window);
        }
        let mask = u64::MAX >> (u64::BITS - u32::from(window));
        self.bits = ((self.bits << 1) | u64::from(pass)) & mask;
        self.seen = self.seen.saturating_add(1).min(window);
        let passes = self.bits.count_ones();
        let fails = u32::from(self.seen) - passes;
        if passes >= u32::from(threshold) {
            Verdict::Up
        } else if fails > u32::from(window - threshold) {
            Verdict::Down
        } else {
            self.verdict
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const RULE: HealthRule = HealthRule::RiseFall { rise: 2, fall: 3 };

    fn record_outcomes(health: &mut Health, outcomes: &str) -> Vec<Transition> {
        outcomes
            .chars()
            .filter_map(|outcome| health.record(outcome == '+'))
            .collect()
    }

    #[test]
    fn rise_and_fall_count_in_a_row() {
        let mut health = Health::new(RULE);
        assert!(health.in_doubt());
        assert!(record_outcomes(&mut health, "+-+").is_empty());
        let up = Transition {
            from: Verdict::Unknown,
            to: Verdict::Up,
        };
        assert_eq!(record_outcomes(&mut health, "+"), [up]);
        assert!(!health.in_doubt());
        assert!(record_outcomes(&mut health, "--+--").is_empty());
        assert_eq!(
            (health.verdict(), health.contradicting_outcomes()),
            (Verdict::Up, 2)
        );
        assert_eq!(record_outcomes(&mut health, "-").len(), 1);
        assert_eq!(
            (health.verdict(), health.contradicting_outcomes()),
            (Verdict::Down, 0)
        );
        assert!(record_outcomes(&mut health, "+-+").is_empty());
        assert_eq!(health.contradicting_outcomes(), 1);
        assert_eq!(record_outcomes(&mut health, "+")[0].to, Verdict::Up);
    }

    #[test]
    fn a_graceful_handover_keeps_the_count_and_a_crash_does_not() {
        let mut kept = Health::inherited(RULE, Verdict::Up, 2);
        assert_eq!(record_outcomes(&mut kept, "-")[0].to, Verdict::Down);
        let mut lost = Health::inherited(RULE, Verdict::Up, 0);
        assert!(record_outcomes(&mut lost, "--").is_empty());
    }

    #[test]
    fn an_inherited_unknown_verdict_keeps_its_run_of_outcomes() {
        for (outcomes, passing, more, verdict) in [
            (1, true, "+", Verdict::Up),
            (9, true, "+", Verdict::Up),
            (2, false, "-", Verdict::Down),
            (1, false, "-", Verdict::Unknown),
            (1, true, "-", Verdict::Unknown),
            (0, true, "+", Verdict::Unknown),
        ] {
            let mut health = Health::undecided(RULE, outcomes, passing);
            assert_eq!(health.verdict(), Verdict::Unknown);
            record_outcomes(&mut health, more);
            assert_eq!(health.verdict(), verdict, "{outcomes} {passing}");
        }
    }

    #[test]
    fn an_inherited_unknown_verdict_ignores_the_initial_verdict() {
        let rule = HealthRule::Window {
            window: 5,
            threshold: 3,
            initial: Verdict::Up,
        };
        assert_eq!(Health::new(rule).verdict(), Verdict::Up);
        let mut health = Health::undecided(rule, 0, false);
        assert_eq!(health.verdict(), Verdict::Unknown);
        assert_eq!(record_outcomes(&mut health, "---").len(), 1);
        assert_eq!(health.verdict(), Verdict::Down);
    }

    #[test]
    fn inheriting_alone_never_changes_a_verdict() {
        for contrary in 0..=u8::MAX {
            for rule in [
                RULE,
                HealthRule::RiseFall { rise: 1, fall: 1 },
                HealthRule::Window {
                    window: 5,
                    threshold: 3,
                    initial: Verdict::Unknown,
                },
            ] {
                for verdict in [Verdict::Up, Verdict::Down, Verdict::Unknown] {
                    assert_eq!(
                        Health::inherited(rule, verdict, contrary).verdict(),
                        verdict
                    );
                }
            }
        }
    }

    #[test]
    fn an_immediate_down_recovers_by_the_normal_rule() {
        let window = HealthRule::Window {
            window: 5,
            threshold: 3,
            initial: Verdict::Up,
        };
        for (rule, passes) in [(RULE, "+"), (window, "++")] {
            let mut health = Health::inherited(rule, Verdict::Up, 0);
            assert_eq!(health.record_down().unwrap().to, Verdict::Down);
            assert!(health.record_down().is_none());
            assert!(record_outcomes(&mut health, passes).is_empty(), "{rule}");
            assert_eq!(
                record_outcomes(&mut health, "+")[0].to,
                Verdict::Up,
                "{rule}"
            );
        }
    }

    #[test]
    fn a_window_is_decided_as_soon_as_the_rest_cannot_matter() {
        let rule = HealthRule::Window {
            window: 5,
            threshold: 3,
            initial: Verdict::Up,
        };
        let mut health = Health::new(rule);
        assert_eq!(health.verdict(), Verdict::Up);
        assert!(record_outcomes(&mut health, "--").is_empty());
        assert_eq!(record_outcomes(&mut health, "-")[0].to, Verdict::Down);
        assert!(record_outcomes(&mut health, "++").is_empty());
        assert_eq!(record_outcomes(&mut health, "+")[0].to, Verdict::Up);
    }

    #[test]
    fn an_initial_down_ends_at_once_only_if_the_first_probe_passes() {
        let rule = HealthRule::Window {
            window: 5,
            threshold: 3,
            initial: Verdict::Down,
        };
        for (outcomes, verdict) in [
            ("", Verdict::Unknown),
            ("+", Verdict::Up),
            ("+--", Verdict::Up),
            ("+---", Verdict::Down),
            ("+---++", Verdict::Down),
            ("-++", Verdict::Unknown),
            ("-+++", Verdict::Up),
        ] {
            let mut health = Health::new(rule);
            record_outcomes(&mut health, outcomes);
            assert_eq!(health.verdict(), verdict, "{outcomes}");
        }
        assert!(
            Health::inherited(rule, Verdict::Down, 0)
                .record(true)
                .is_none()
        );
        assert!(Health::undecided(rule, 1, false).record(true).is_none());
    }

    proptest! {
        #[test]
        fn the_window_rule_agrees_with_counting(
            window in 1_u8..=64,
            threshold in 1_u8..=64,
            outcomes in proptest::collection::vec(any::<bool>(), 0..200),
        ) {
            let threshold = threshold.min(window);
            let rule = HealthRule::Window { window, threshold, initial: Verdict::Unknown };
            let mut health = Health::new(rule);
            for (index, &pass) in outcomes.iter().enumerate() {
                health.record(pass);
                if index + 1 >= usize::from(window) {
                    let last = &outcomes[index + 1 - usize::from(window)..=index];
                    let passes = last.iter().filter(|&&pass| pass).count();
                    let wanted =
                        if passes >= usize::from(threshold) { Verdict::Up } else { Verdict::Down };
                    prop_assert_eq!(health.verdict(), wanted);
                }
            }
        }

        #[test]
        fn rise_and_fall_agree_with_counting(
            rise in 1_u8..5,
            fall in 1_u8..5,
            outcomes in proptest::collection::vec(any::<bool>(), 0..100),
        ) {
            let mut health = Health::new(HealthRule::RiseFall { rise, fall });
            let mut wanted = Verdict::Unknown;
            for index in 0..outcomes.len() {
                health.record(outcomes[index]);
                let run = |pass: bool| {
                    outcomes[..=index].iter().rev().take_while(|&&outcome| outcome == pass).count()
                };
                if run(true) >= usize::from(rise) {
                    wanted = Verdict::Up;
                } else if run(false) >= usize::from(fall) {
                    wanted = Verdict::Down;
                }
                prop_assert_eq!(health.verdict(), wanted);
            }
        }
    }
}

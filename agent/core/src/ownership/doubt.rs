//! Self-doubt: when others overrule this node, or it hears nobody, the fault may
//! be its own path to the origins or to the POP.
//!
//! A node that is overruled on many unrelated checks is *blind*. It stops
//! probing, is not eligible, and says so. From time to time it probes a few of
//! those checks for itself; when it sees what the others see, it takes part
//! again.

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::{CheckId, Time, Vote};

use super::asking::RoundResult;
use super::config::OwnershipConfig;
use super::windows::excess;

/// What this node knows of its own sight.
#[derive(Clone, Debug, Default)]
pub(super) struct Doubt {
    blind: bool,
    /// Overruled checks, each once, oldest first; at most [`REMEMBERED`].
    overruled: VecDeque<(Time, CheckId)>,
    /// When to look again.
    recheck_at: Option<Time>,
    seen: usize,
    rechecked: usize,
    /// Since when nobody has answered any question, and the last that was not.
    unanswered: Option<(Time, Time)>,
    /// When somebody saw what this node saw: the last [`MASS_AGREEMENTS`] times, oldest first.
    agreements: VecDeque<Time>,
}

/// How the rest of the POP looks from here.
#[derive(Clone, Copy, Debug)]
pub(super) struct PopSignals {
    /// For how long no member was heard.
    pub(super) silence: Duration,
    /// Living members, this node among them.
    pub(super) living: usize,
    /// Those of them that are suspected.
    pub(super) suspects: usize,
}

/// How long each reason for self-doubt lasts, for the check that is being decided.
#[derive(Clone, Copy, Debug)]
pub(super) struct DoubtWindows {
    /// See [`UNANSWERED_MAX`].
    unanswered: Duration,
    /// See [`UNHEARD_AFTER`].
    unheard: Duration,
    /// See [`FORGOTTEN_AFTER`].
    forgotten: Duration,
    /// See [`blind_window`](OwnershipConfig::blind_window).
    overruled: Duration,
}

impl DoubtWindows {
    /// Returns the windows for a check with this `timeout`. Each has room for two rounds of second
    /// opinions, so that one round starts after a network outage has ended.
    pub(super) fn new(timeout: Duration, config: &OwnershipConfig) -> Self {
        let extension = 2 * excess(timeout);
        Self {
            unanswered: UNANSWERED_MAX + extension,
            unheard: UNHEARD_AFTER + extension,
            forgotten: FORGOTTEN_AFTER + config.round_deadline(timeout) - config.opinion_bound,
            overruled: config.blind_window + extension,
        }
    }
}

/// Returns the longest time from the first request for a second opinion until a node decides
/// alone, if its peers are reachable but have no opinion.
pub(super) fn unconfirmed_wait(timeout: Duration, config: &OwnershipConfig) -> Duration {
    DoubtWindows::new(timeout, config).unanswered + 2 * config.round_deadline(timeout)
}

/// What a second opinion means for a Down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Confirmation {
    /// It stands, with so many agreeing and dissenting.
    Confirmed((u8, u8)),
    /// The others see the origin.
    Overruled(u8),
    /// Nobody answered, and this node has reason to doubt itself.
    Held,
}

/// Overruled checks that are remembered; the oldest gives way.
const REMEMBERED: usize = 256;

/// Where members live that could answer, and none does, this node waits so long
/// before it decides alone: its questions or their answers were lost.
const UNANSWERED_MAX: Duration = Duration::from_secs(6);

/// Members that are heard all this time and never answer do not hear this node. What it
/// decides reaches no table but its own, and that is wrong for as long as it waits.
const UNHEARD_AFTER: Duration = Duration::from_secs(12);

/// Questions that went unanswered so long ago say nothing of today.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// So many Downs that others confirm within [`MASS_WINDOW`] are a mass event, in which questions
/// go unanswered for their number. One origin that is dead says nothing of another.
const MASS_AGREEMENTS: usize = 8;

/// See [`MASS_AGREEMENTS`].
const MASS_WINDOW: Duration = Duration::from_secs(3);

/// Checks probed in one look.
pub(super) const RECHECKS: usize = 5;

/// The majority of those who answered decides, this node's own finding among
/// them unless it doubts itself; a tie leaves the verdict as it is.
pub(super) const fn judge(heard: &RoundResult, doubts: bool) -> Confirmation {
    if heard.agreed == 0 && heard.dissented == 0 && doubts {
        return Confirmation::Held;
    }
    let own = if doubts { 0 } else { 1 };
    if heard.dissented > 0 && heard.dissented >= heard.agreed.saturating_add(own) {
        return Confirmation::Overruled(heard.dissented);
    }
    Confirmation::Confirmed((heard.agreed, heard.dissented))
}

impl Doubt {
    pub(super) const fn is_blind(&self) -> bool {
        self.blind
    }

    pub(super) fn next_timeout(&self) -> Time {
        self.recheck_at.unwrap_or(Time::NEVER)
    }

    /// This node, which probes so many checks, was overruled on one. True if it
    /// is blind from now on.
    pub(super) fn overruled(
        &mut self,
        now: Time,
        check: CheckId,
        probing: usize,
        config: &OwnershipConfig,
    ) -> bool {
        self.overruled
            .retain(|&(at, other)| now.since(at) < config.blind_window && other != check);
        if self.overruled.len() >= REMEMBERED {
            self.overruled.pop_front();
        }
        self.overruled.push_back((now, check));
        let many = config.blind_checks.max((probing / 10).min(REMEMBERED / 2));
        if self.blind || self.overruled.len() < many {
            return false;
        }
        self.blind = true;
        self.recheck_at = Some(now + config.blind_retry);
        true
    }

    /// A round is over, in which others said what they could.
    pub(super) fn answered(&mut self, now: Time, agreed: bool) {
        self.unanswered = None;
        if agreed {
            if self.agreements.len() == MASS_AGREEMENTS {
                self.agreements.pop_front();
            }
            self.agreements.push_back(now);
        }
    }

    /// A round is over, in which nobody said anything of an origin that was first asked about then.
    pub(super) fn unanswered(&mut self, now: Time, asked_at: Time, windows: DoubtWindows) {
        self.unanswered = match self.unanswered {
            _ if self.is_vouched_for(now, asked_at, windows) => None,
            Some((since, last)) if now.since(last) < windows.forgotten => Some((since, now)),
            _ => Some((now, now)),
        };
    }

    /// Others confirm this node's other Downs, and still did after `asked_at`: what they said
    /// before may be from before its network failed. It takes a mass of them, until the question
    /// has waited its time; then one does, or answers about other checks would hold it for ever.
    fn is_vouched_for(&self, now: Time, asked_at: Time, windows: DoubtWindows) -> bool {
        let has_waited = now.since(asked_at) >= windows.unanswered;
        let wanted = if has_waited { 1 } else { MASS_AGREEMENTS };
        let is_recent = |&&at: &&Time| now.since(at) < MASS_WINDOW;
        self.agreements.iter().filter(is_recent).count() >= wanted
            && self.agreements.back().is_some_and(|&at| at > asked_at)
    }

    /// Somebody sees an origin that this node does not. Though that came too late for its round,
    /// it is answered, and has no right to decide alone.
    pub(super) const fn contradicted(&mut self) {
        self.unanswered = None;
    }

    /// This node has reason to doubt what it sees: it was overruled of late,
    /// most of the POP fell silent at once, or it has heard nobody at all for
    /// `deaf_after`, which are more likely to be its own network's doing than
    /// theirs. All of that passes: dissents after
    /// [`blind_window`](OwnershipConfig::blind_window), suspects live or die, a long
    /// silence means that they are gone, and whoever hears and is never answered is
    /// not heard.
    pub(super) fn has_reason(
        &self,
        now: Time,
        pop: PopSignals,
        deaf_after: Duration,
        windows: DoubtWindows,
    ) -> bool {
        let reachable = pop.living.saturating_sub(1) > pop.suspects;
        let unanswered = self.unanswered.map(|(since, _)| now.since(since));
        if reachable && unanswered.is_some_and(|long| long < windows.unanswered) {
            return true;
        }
        let mut overruled = self.overruled.iter();
        if overruled.any(|&(at, _)| now.since(at) < windows.overruled) {
            return true;
        }
        let is_heard = unanswered.is_none_or(|long| long < windows.unheard || pop.silence >= long);
        if !is_heard {
            return false;
        }
        if !pop.silence.is_zero() && pop.silence >= deaf_after {
            return true;
        }
        // In a POP of two the other's silence is no sign of anything.
        let others = pop.living.saturating_sub(1);
        others > 1 && 2 * pop.suspects > others
    }

    /// It is time to look again: the checks on which this node was overruled.
    pub(super) fn recheck(
        &mut self,
        now: Time,
        config: &OwnershipConfig,
    ) -> Option<impl Iterator<Item = CheckId> + '_> {
        if self.recheck_at.is_none_or(|at| at > now) {
            return None;
        }
        self.recheck_at = Some(now + config.blind_retry);
        self.seen = 0;
        self.rechecked = 0;
        Some(self.overruled.iter().map(|&(_, check)| check))
    }

    /// Records that `checks` of them are being probed, and that the results are due by `until`.
    pub(super) const fn rechecks(&mut self, checks: usize, until: Time) {
        self.recheck_at = Some(until);
        self.rechecked = checks;
    }

    /// One of those probes ended. True if this node sees again.
    pub(super) fn saw(&mut self, answer: Vote) -> bool {
        self.seen += usize::from(answer == Vote::Pass);
        self.blind && 2 * self.seen > self.rechecked
    }

    /// Whatever there was to doubt is over.
    pub(super) fn end(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn windows() -> DoubtWindows {
        DoubtWindows::new(Duration::from_millis(500), &OwnershipConfig::default())
    }

    #[test]
    fn a_long_timeout_gets_two_more_rounds_before_a_node_decides_alone() {
        let pop = PopSignals {
            silence: Duration::ZERO,
            living: 5,
            suspects: 0,
        };
        let (config, timeout) = (OwnershipConfig::default(), Duration::from_secs(30));
        let (windows, mut doubt) = (DoubtWindows::new(timeout, &config), Doubt::default());
        let doubts = [1, 2, 3, 4].map(|round| {
            let now = Time::ZERO + config.opinion_deadline(timeout, false) * round;
            doubt.unanswered(now, Time::ZERO, windows);
            doubt.has_reason(now, pop, Duration::MAX, windows)
        });
        assert_eq!(doubts, [true, true, true, false]);
    }

    #[test]
    fn the_majority_decides_and_a_tie_changes_nothing() {
        let rows = [
            // Agreed, dissented, in doubt.
            (2, 0, false, Confirmation::Confirmed((2, 0))),
            (1, 1, false, Confirmation::Confirmed((1, 1))),
            (0, 1, false, Confirmation::Overruled(1)),
            (0, 0, false, Confirmation::Confirmed((0, 0))),
            (0, 0, true, Confirmation::Held),
            (1, 1, true, Confirmation::Overruled(1)),
            (2, 1, true, Confirmation::Confirmed((2, 1))),
        ];
        for (agreed, dissented, doubts, expected) in rows {
            let heard = RoundResult {
                ix: 0,
                agreed,
                dissented,
                complete: true,
                asked_at: Time::ZERO,
                since: Time::ZERO,
                said: Vec::new(),
            };
            assert_eq!(judge(&heard, doubts), expected, "{heard:?} {doubts}");
        }
    }

    #[test]
    fn many_dissents_are_blindness_and_what_it_sees_again_ends_it() {
        let config = OwnershipConfig::default();
        let mut doubt = Doubt::default();
        let now = Time::from_millis(1_000);
        let pop = PopSignals {
            silence: Duration::ZERO,
            living: 5,
            suspects: 0,
        };
        assert!(!doubt.has_reason(now, pop, Duration::MAX, windows()));
        for n in 1..config.blind_checks {
            let check = CheckId([u8::try_from(n).unwrap(); 16]);
            assert!(!doubt.overruled(now, check, 20, &config));
            assert!(!doubt.overruled(now, check, 20, &config), "it counts once");
        }
        assert!(doubt.has_reason(now, pop, Duration::MAX, windows()));
        assert!(doubt.overruled(now, CheckId([9; 16]), 20, &config));
        let later = doubt.next_timeout();
        let checks = doubt.recheck(later, &config).map(Iterator::count);
        assert_eq!(checks, Some(config.blind_checks));
        doubt.rechecks(3, later + config.blind_retry);
        assert!(!doubt.saw(Vote::Pass));
        assert!(!doubt.saw(Vote::Fail));
        assert!(doubt.saw(Vote::Pass));
        doubt.end();
        assert!(!doubt.is_blind());
        assert!(!doubt.has_reason(later, pop, Duration::MAX, windows()));
    }

    #[test]
    fn who_is_contradicted_too_late_does_not_come_to_decide_alone() {
        let pop = PopSignals {
            silence: Duration::ZERO,
            living: 5,
            suspects: 0,
        };
        let later = Time::ZERO + UNANSWERED_MAX;
        for contradicted in [false, true] {
            let mut doubt = Doubt::default();
            doubt.unanswered(Time::ZERO, Time::ZERO, windows());
            if contradicted {
                doubt.contradicted();
            }
            doubt.unanswered(later, later, windows());
            assert_eq!(
                doubt.has_reason(later, pop, Duration::MAX, windows()),
                contradicted
            );
        }
    }

    #[test]
    fn a_missing_answer_is_excused_by_a_mass_event_or_after_a_wait() {
        // Members are heard: only the answers are missing.
        let pop = PopSignals {
            silence: Duration::ZERO,
            living: 5,
            suspects: 0,
        };
        let rows = [
            // Downs confirmed at 7 s; when the question was asked and given up; in doubt.
            (MASS_AGREEMENTS, 6_500, 8_000, false),
            (MASS_AGREEMENTS - 1, 6_500, 8_000, true),
            (MASS_AGREEMENTS, 7_100, 8_000, true),
            (MASS_AGREEMENTS, 6_500, 10_000, true),
            (1, 2_000, 8_000, false),
        ];
        for row @ (confirmed, asked_ms, over_ms, expected) in rows {
            let mut doubt = Doubt::default();
            for _ in 0..confirmed {
                doubt.answered(Time::from_millis(7_000), true);
            }
            let now = Time::from_millis(over_ms);
            doubt.unanswered(now, Time::from_millis(asked_ms), windows());
            let doubts = doubt.has_reason(now, pop, Duration::MAX, windows());
            assert_eq!(doubts, expected, "{row:?}");
        }
    }

    #[test]
    fn silence_of_all_and_suspicion_of_most_are_reasons() {
        let doubt = Doubt::default();
        let of = |silence_ms, living, suspects| {
            let pop = PopSignals {
                silence: Duration::from_millis(silence_ms),
                living,
                suspects,
            };
            doubt.has_reason(Time::ZERO, pop, Duration::from_millis(300), windows())
        };
        assert!(!of(0, 6, 2));
        assert!(of(400, 6, 0));
        assert!(of(0, 6, 3));
        assert!(!of(0, 2, 1), "in a POP of two that says nothing");
    }

    #[test]
    fn whoever_hears_and_is_never_answered_decides_in_the_end() {
        let mut doubt = Doubt::default();
        let mut doubts = |now: u64, silence: u64| {
            let pop = PopSignals {
                silence: Duration::from_secs(silence),
                living: 6,
                suspects: 5,
            };
            let now = Time::from_millis(now * 1_000);
            doubt.unanswered(now, now, windows());
            doubt.has_reason(now, pop, Duration::from_secs(1), windows())
        };
        assert!(doubts(1, 2));
        assert!(doubts(12, 2));
        assert!(!doubts(13, 2));
        assert!(doubts(14, 14), "it hears nobody");
        assert!(doubts(90, 2), "the next time it begins anew");
    }
}

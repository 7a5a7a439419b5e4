//! The probe history of one probe thread: the time, timings and result of up to [`TRACED_PROBES`]
//! recent probes of each check, and the responses that caused recent transitions.
//!
//! Each check has a ring buffer of ten bytes per probe, at the index that the engine gave to the
//! check. Beyond `FULLY_TRACED_CHECKS`, a ring holds `TRACED_PASSES` probes until one of them
//! does not pass. A stopped check is remembered until another check takes its index.

mod packed_probe;
mod redact;

use std::collections::{HashMap, VecDeque};

use watchfire_wire::{Cause, CheckId, Time, Verdict};

use self::packed_probe::{PackedProbe, ProbeFacts};
pub(crate) use self::redact::redact_head;
use crate::limits::{FULLY_TRACED_CHECKS, TRACED_ANSWERS, TRACED_PASSES, TRACED_PROBES};
use crate::outcome::{Outcome, Phases};

/// A finished probe, as the engine reports it for the history.
#[derive(Debug)]
pub struct EndedProbe {
    /// The engine's index of the check. Indexes are small and are reused after a check stops.
    pub check_index: u32,
    /// The id of the check.
    pub check: CheckId,
    /// The time at which the probe ended.
    pub at: Time,
    /// The outcome of the probe.
    pub outcome: Outcome,
    /// The timings of the probe.
    pub phases: Phases,
    /// The response, if the probe changed the check's verdict.
    pub transition: Option<Box<TransitionDetails>>,
}

/// The response of a probe that changed a verdict.
#[derive(Debug, PartialEq, Eq)]
pub struct TransitionDetails {
    /// The new verdict, before any second opinion.
    pub to: Verdict,
    /// The escaped first lines of the response, with secrets redacted. Empty if nothing was
    /// received.
    pub answer: String,
    /// The TLS library's error message, if the probe failed in TLS.
    pub tls: Option<String>,
}

/// The recent probes of each check on one probe thread.
#[derive(Debug, Default)]
pub struct ProbeHistory {
    /// The total capacity of all checks' ring buffers, in probe records.
    cells: usize,
    /// The ring buffer of each check's recent probes, indexed by the check's index in the engine.
    rings: Vec<Ring>,
    index_by_check: HashMap<CheckId, u32>,
    answers: VecDeque<Excerpt>,
    /// The maximum number of checks that have a history.
    max_checks: u32,
}

/// The ring buffer of one check's recent probes.
#[derive(Debug)]
struct Ring {
    check: CheckId,
    cells: Box<[PackedProbe]>,
    /// The time at which the latest probe ended.
    last: Time,
    /// The index in `cells` at which the next probe is recorded.
    next: u8,
    count: u8,
}

/// One probe in the history. Its times are accurate to 1 %.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastProbe {
    /// The time at which the probe ended.
    pub at: Time,
    /// The reason for the probe's outcome.
    pub cause: Cause,
    /// The timings of the probe.
    pub phases: Phases,
}

/// The stored beginning of a response that changed a verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Excerpt {
    check: CheckId,
    /// The time at which the probe ended.
    pub at: Time,
    /// The new verdict, before any second opinion.
    pub to: Verdict,
    /// The reason for the probe's outcome.
    pub cause: Cause,
    /// The escaped first lines of the response, with secrets redacted.
    pub answer: Box<str>,
    /// The TLS library's error message, if the probe failed in TLS.
    pub tls: Option<Box<str>>,
}

/// The history of one check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckHistory {
    /// The recent probes, oldest first.
    pub probes: Vec<PastProbe>,
    /// For each verdict, the latest response that changed the check to that verdict, oldest first.
    /// The response that caused the initial Up is not stored.
    pub answers: Vec<Excerpt>,
}

impl ProbeHistory {
    /// Creates an empty history for up to `max_checks` checks. The probes of checks with a higher
    /// index are not recorded.
    #[must_use]
    pub fn new(max_checks: u32) -> Self {
        Self {
            max_checks,
            ..Self::default()
        }
    }

    /// Records and removes all of `probes`. It first loads their entries into the CPU cache, so
    /// that the cache misses overlap.
    pub fn record_all(&mut self, probes: &mut Vec<EndedProbe>) {
        for probe in probes.iter() {
            if let Some(ring) = self.rings.get(probe.check_index as usize) {
                core::hint::black_box(ring.cells.get(usize::from(ring.next)).copied());
            }
        }
        for probe in probes.drain(..) {
            self.record(probe);
        }
    }

    /// Appends `probed` to the history of its check.
    pub fn record(&mut self, probed: EndedProbe) {
        let EndedProbe {
            check_index,
            check,
            at,
            outcome,
            phases,
            transition,
        } = probed;
        if let Some(transition) = transition {
            self.store_excerpt(check, at, outcome.cause(), *transition);
        }
        if check_index >= self.max_checks {
            return;
        }
        let index = check_index as usize;
        while self.rings.len() <= index {
            if self.rings.len() == self.rings.capacity() {
                self.rings.reserve_exact(self.rings.len() / 8 + 16);
            }
            self.rings.push(Ring::new(CheckId([0; 16]), at));
        }
        let ring = &mut self.rings[index];
        if ring.check != check {
            if self.index_by_check.get(&ring.check) == Some(&check_index) {
                self.index_by_check.remove(&ring.check);
            }
            self.cells -= ring.cells.len();
            *ring = Ring::new(check, at);
            self.index_by_check.insert(check, check_index);
        }
        let facts = ProbeFacts {
            ago_ms: at.0.saturating_sub(ring.last.0) / 1_000,
            cause: outcome.cause(),
            phases,
        };
        let depth = match outcome {
            Outcome::Pass if check_index >= FULLY_TRACED_CHECKS => TRACED_PASSES,
            _ => TRACED_PROBES,
        };
        if ring.cells.len() < depth {
            self.cells += depth - ring.cells.len();
            ring.grow_to(depth);
        }
        ring.push(PackedProbe::pack(&facts));
        ring.last = at;
    }

    fn store_excerpt(&mut self, check: CheckId, at: Time, cause: Cause, turned: TransitionDetails) {
        let same = |it: &Excerpt| it.check == check && it.to == turned.to;
        if let Some(before) = self.answers.iter().position(same) {
            self.answers.remove(before);
        } else if self.answers.len() >= TRACED_ANSWERS {
            self.answers.pop_front();
        }
        self.answers.push_back(Excerpt {
            check,
            at,
            to: turned.to,
            cause,
            answer: turned.answer.into(),
            tls: turned.tls.map(Into::into),
        });
    }

    /// Returns the history of `check`, or `None` if none of its probes is recorded.
    #[must_use]
    pub fn get(&self, check: CheckId) -> Option<CheckHistory> {
        let place = *self.index_by_check.get(&check)? as usize;
        let ring = &self.rings[place];
        let cells = &ring.cells;
        let mut at = ring.last;
        let mut probes: Vec<PastProbe> = (1..=usize::from(ring.count))
            .map(|back| {
                let which = (usize::from(ring.next) + cells.len() - back) % cells.len();
                let ProbeFacts {
                    ago_ms,
                    cause,
                    phases,
                } = cells[which].unpack();
                let past = PastProbe { at, cause, phases };
                at = Time(at.0.saturating_sub(ago_ms.saturating_mul(1_000)));
                past
            })
            .collect();
        probes.reverse();
        let answers = self.answers.iter().filter(|it| it.check == check);
        Some(CheckHistory {
            probes,
            answers: answers.cloned().collect(),
        })
    }

    /// Returns the approximate heap usage of the history, in bytes.
    #[must_use]
    pub fn memory_usage(&self) -> usize {
        let texts = |it: &Excerpt| it.answer.len() + it.tls.as_ref().map_or(0, |tls| tls.len());
        self.cells * size_of::<PackedProbe>()
            + self.rings.capacity() * size_of::<Ring>()
            // `HashMap` has a load factor of 7/8 and one control byte per bucket.
            + self.index_by_check.capacity() * 8 / 7 * (size_of::<(CheckId, u32)>() + 1)
            + self.answers.capacity() * size_of::<Excerpt>()
            + self.answers.iter().map(texts).sum::<usize>()
    }
}

impl Ring {
    fn new(check: CheckId, at: Time) -> Self {
        Self {
            check,
            cells: Box::default(),
            last: at,
            next: 0,
            count: 0,
        }
    }

    fn push(&mut self, probe: PackedProbe) {
        let depth = self.cells.len() as u8;
        self.cells[usize::from(self.next)] = probe;
        self.next = if self.next + 1 == depth {
            0
        } else {
            self.next + 1
        };
        self.count = (self.count + 1).min(depth);
    }

    /// Enlarges the ring to `depth` cells and keeps its probes.
    #[cold]
    fn grow_to(&mut self, depth: usize) {
        let (newer, older) = self.cells[..usize::from(self.count)].split_at(self.next.into());
        let probes = older.iter().chain(newer).copied();
        let mut cells = Vec::with_capacity(depth);
        cells.extend(probes);
        cells.resize(depth, PackedProbe::default());
        self.cells = cells.into();
        self.next = self.count;
    }
}

const _: () = assert!(TRACED_PROBES <= u8::MAX as usize);

#[cfg(test)]
mod tests {
    use watchfire_wire::Reason;

    use super::*;
    use crate::limits::{TRACED_CHECKS, TRACED_TEXT_BYTES};

    fn check_id(n: u32) -> CheckId {
        CheckId::from_canonical_bytes(&n.to_le_bytes())
    }

    fn ended_probe(check_index: u32, check: CheckId, at_ms: u64, outcome: Outcome) -> EndedProbe {
        EndedProbe {
            check_index,
            check,
            at: Time(at_ms * 1_000),
            outcome,
            phases: Phases {
                total_us: at_ms as u32,
                ..Phases::default()
            },
            transition: None,
        }
    }

    #[test]
    fn recent_probes_are_returned_in_order_with_their_times() {
        let mut trace = ProbeHistory::new(100);
        for n in 0..200_u64 {
            let outcome = match n % 2 {
                0 => Outcome::Pass,
                _ => Outcome::Fail(Reason::BadStatus),
            };
            trace.record(ended_probe(7, check_id(7), 5_000 + 1_000 * n, outcome));
            trace.record(ended_probe(
                8,
                check_id(8),
                5_000 + 1_000 * n,
                Outcome::Pass,
            ));
        }
        let CheckHistory { probes, answers } = trace.get(check_id(7)).unwrap();
        assert_eq!((probes.len(), answers.len()), (TRACED_PROBES, 0));
        assert_eq!(probes[63].at, Time(204_000_000));
        for (n, probe) in probes.iter().enumerate() {
            let exact = 141_000 + 1_000 * n as u64;
            assert!(
                probe.at.as_millis().abs_diff(exact) <= 130,
                "{n}: {probe:?}"
            );
            assert_eq!(probe.cause.code(), if n % 2 == 1 { 10 } else { 0 });
        }
        assert!(trace.get(check_id(9)).is_none());
    }

    #[test]
    fn a_short_history_grows_at_the_first_failure_and_keeps_its_order() {
        for passes in [0, 3, TRACED_PASSES, TRACED_PASSES + 5] {
            let mut trace = ProbeHistory::new(TRACED_CHECKS);
            let total = passes + 40;
            for n in 0..total {
                let outcome = if n == passes {
                    Outcome::Fail(Reason::BadStatus)
                } else {
                    Outcome::Pass
                };
                trace.record(ended_probe(
                    FULLY_TRACED_CHECKS,
                    check_id(0),
                    n as u64,
                    outcome,
                ));
            }
            let probes = trace.get(check_id(0)).unwrap().probes;
            let kept: Vec<_> = probes
                .iter()
                .map(|it| it.phases.total_us as usize)
                .collect();
            let expected: Vec<_> = (passes.saturating_sub(TRACED_PASSES)..total).collect();
            assert_eq!(kept, expected);
        }
    }

    #[test]
    fn indexes_are_reused_and_those_beyond_the_limit_are_ignored() {
        let mut trace = ProbeHistory::new(20);
        trace.record(ended_probe(3, check_id(1), 10, Outcome::Pass));
        trace.record(ended_probe(3, check_id(2), 20, Outcome::Pass));
        assert!(trace.get(check_id(1)).is_none());
        assert_eq!(trace.get(check_id(2)).unwrap().probes.len(), 1);
        // The check returns at another index, and its old index is reused.
        trace.record(ended_probe(4, check_id(2), 30, Outcome::Pass));
        trace.record(ended_probe(3, check_id(3), 40, Outcome::Pass));
        assert_eq!(trace.get(check_id(2)).unwrap().probes[0].at, Time(30_000));
        trace.record(ended_probe(20, check_id(4), 40, Outcome::Pass));
        assert!(trace.get(check_id(4)).is_none());
    }

    #[test]
    fn twenty_thousand_checks_stay_within_the_memory_budget() {
        let mut trace = ProbeHistory::new(TRACED_CHECKS);
        for n in 0..20_000 {
            for at in 0..2 {
                let mut it = ended_probe(n, check_id(n), at, Outcome::Fail(Reason::BadStatus));
                it.transition = Some(Box::new(TransitionDetails {
                    to: Verdict::Up,
                    answer: "x".repeat(TRACED_TEXT_BYTES),
                    tls: None,
                }));
                trace.record(it);
            }
        }
        assert_eq!(trace.answers.len(), TRACED_ANSWERS);
        // With at most 8.2 MB for the transition history, the total is 24 MB.
        assert!(
            trace.memory_usage() < 15_700_000,
            "{} bytes",
            trace.memory_usage()
        );
    }

    #[test]
    fn the_latest_response_for_each_verdict_is_stored() {
        let mut trace = ProbeHistory::new(20);
        for (at, to) in [Verdict::Up, Verdict::Down, Verdict::Up, Verdict::Down]
            .into_iter()
            .enumerate()
        {
            let mut it = ended_probe(0, check_id(0), at as u64, Outcome::Pass);
            it.transition = Some(Box::new(TransitionDetails {
                to,
                answer: format!("{at}\n"),
                tls: None,
            }));
            trace.record(it);
        }
        let answers = trace.get(check_id(0)).unwrap().answers;
        let stored: Vec<_> = answers.iter().map(|it| (it.to, &*it.answer)).collect();
        assert_eq!(stored, [(Verdict::Up, "2\n"), (Verdict::Down, "3\n")]);
    }
}

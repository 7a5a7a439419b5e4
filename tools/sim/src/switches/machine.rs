//! Runs the production arbiter. Each of its states gets a number, and each decision is computed once.

use std::hash::{Hash, Hasher};

use rustc_hash::FxHashMap;
use watchfire_table::arbiter::{Arbiter, Candidate, Found, Ruling};
use watchfire_table::link::ConvertedCheck;
use watchfire_table::{Entry, Flags, Freshness, Lookup, TableVerdict};
use watchfire_wire::Reason;

use super::Source;

/// The number of a state of the arbiter.
pub(super) type StateId = u32;

/// What an integration reads about one server, from the table and from its proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Input {
    /// The verdict, or `None` if the table is stale.
    pub(super) verdict: Option<bool>,
    /// Whether the verdict is Down because of a wrong answer, and not of failed connections.
    pub(super) has_wrong_answer: bool,
    pub(super) forced: Option<bool>,
    pub(super) own_result: Option<bool>,
    pub(super) is_up: bool,
    pub(super) is_primary: bool,
    pub(super) is_in_maintenance: bool,
}

/// The exploration spends its time in hash tables, so all fields are hashed as one word.
impl Hash for Input {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let code = |value: Option<bool>| value.map_or(2, u8::from);
        hasher.write_u32(u32::from_le_bytes([
            code(self.verdict) << 2 | code(self.forced),
            code(self.own_result) << 1 | u8::from(self.has_wrong_answer),
            self.is_up.into(),
            self.is_in_maintenance.into(),
        ]));
    }
}

/// What has happened to the arbiter since its last decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Occasion {
    /// This many milliseconds have passed.
    Elapsed(u32),
    /// Its process has restarted, and the agent has returned the agreements.
    Restarted,
    /// Its process has restarted without the agreements.
    Reset,
    /// The proxy has reloaded.
    Reloaded,
    /// The pool has another check.
    Replaced,
}

/// The arguments of one decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Question<const N: usize> {
    pub(super) state: StateId,
    pub(super) occasion: Occasion,
    pub(super) inputs: [Input; N],
    pub(super) is_serving: bool,
    pub(super) source: Source,
}

/// The arbiter of a pool of `N` servers. Its first state has the number 0.
pub(super) struct Machine<const N: usize> {
    states: Vec<Arbiter>,
    ids: FxHashMap<Arbiter, StateId>,
    answers: FxHashMap<Question<N>, (StateId, [Ruling; N])>,
}

impl<const N: usize> Machine<N> {
    pub(super) fn new() -> Self {
        Self {
            states: vec![Arbiter::new(0)],
            ids: FxHashMap::default(),
            answers: FxHashMap::default(),
        }
    }

    pub(super) fn decide(&mut self, question: Question<N>) -> (StateId, [Ruling; N]) {
        if let Some(answer) = self.answers.get(&question) {
            return *answer;
        }
        let mut arbiter = self.states[question.state as usize].clone();
        match question.occasion {
            Occasion::Elapsed(0) => {}
            Occasion::Elapsed(elapsed_ms) => _ = run(&mut arbiter, &question, 0, elapsed_ms.into()),
            Occasion::Restarted => arbiter = arbiter.restarted(),
            Occasion::Reloaded => arbiter.record_reload(),
            Occasion::Reset => arbiter = Arbiter::new(0),
            // Two replacements in a row have the effect of one, and leave the fingerprint as it was.
            Occasion::Replaced => _ = run(&mut arbiter, &question, 1, 0),
        }
        // The arbiter only measures the time between two decisions, so the clock can return to 0.
        let rulings = run(&mut arbiter, &question, 0, 0);
        let id = *self.ids.entry(arbiter).or_insert_with_key(|arbiter| {
            self.states.push(arbiter.clone());
            (self.states.len() - 1) as StateId
        });
        self.answers.insert(question, (id, rulings));
        (id, rulings)
    }
}

fn run<const N: usize>(
    arbiter: &mut Arbiter,
    question: &Question<N>,
    fingerprint: u64,
    now_ms: u64,
) -> [Ruling; N] {
    let mut candidates: [_; N] = std::array::from_fn(|index| {
        describe(index, question.inputs[index], question.source, fingerprint)
    });
    arbiter.decide(b"pool", &mut candidates, question.is_serving, now_ms);
    arbiter.forget_unused();
    candidates.map(|candidate| candidate.ruling)
}

fn describe(index: usize, input: Input, source: Source, fingerprint: u64) -> Candidate {
    let mut found = Found::from_lookup(Lookup::Found {
        freshness: Freshness {
            age_ns: 0,
            fresh: input.verdict.is_some(),
        },
        entry: Entry {
            verdict: match input.forced.or(input.verdict) {
                Some(true) => TableVerdict::Up,
                _ => TableVerdict::Down,
            },
            flags: input.forced.map_or(Flags::NONE, |_| Flags::FORCED),
            reason: if input.has_wrong_answer {
                Reason::BadStatus.cause()
            } else {
                Reason::ConnectRefused.cause()
            },
            since_ms: 0,
            latency_us: 0,
            owner: None,
        },
    });
    let check = ConvertedCheck {
        fingerprint,
        interval_ms: 1_000,
        rise_ms: 5_000,
        fall_ms: 8_000,
        is_adjusted: source == Source::Adjusted,
        ..ConvertedCheck::default()
    };
    if matches!(source, Source::Converted | Source::Adjusted) {
        found.check = Some(check);
    }
    let mut candidate = Candidate::classify(
        &index.to_le_bytes(),
        Some(&found),
        source != Source::Unchecked,
    );
    candidate.own_result = input.own_result;
    candidate.is_up = input.is_up;
    candidate.is_primary = input.is_primary && !input.is_in_maintenance;
    candidate.is_in_maintenance = input.is_in_maintenance;
    candidate
}

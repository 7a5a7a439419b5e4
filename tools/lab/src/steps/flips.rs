//! Origins fail and recover, and all tables must show it.

use anyhow::Result;
use watchfire_table::TableVerdict;

use super::MAKE_UP;
use crate::act::{Flip, OriginFailure};
use crate::analysis::span::Stretch;
use crate::clock::{self, Us};
use crate::lab::{Lab, Wait};
use crate::observe::Truth;
use crate::words::Length;

/// Times of one or more changes, milliseconds.
#[derive(Default)]
struct Spread {
    /// From each origin's deciding probe to the last table.
    decided: Vec<f64>,
    /// From the last answer before any table changed to the last table.
    answered: Vec<f64>,
    /// From the first table to the last.
    tables: Vec<f64>,
    /// From the change itself to the last table.
    whole: Vec<f64>,
    /// Changes that some table never showed.
    missed: u64,
}

impl Spread {
    /// No change counted: then none was missed either, which is no figure.
    fn is_empty(&self) -> bool {
        self.whole.is_empty() && self.missed == 0
    }
}

pub(super) fn flip(lab: &mut Lab, name: &str, flip: &Flip) -> Result<()> {
    let (mut down, mut up) = (Spread::default(), Spread::default());
    // Only origins that come back can fail once more.
    let tries = flip.times * if flip.and_back { MAKE_UP } else { 1 };
    let (mut downs, mut ups) = (0, 0);
    for time in 1..=tries {
        let origins = lab.pick_origins(&flip.origins);
        let failure = Some(flip.how);
        downs += usize::from(change(lab, &origins, failure, flip.within, &mut down)?);
        let stays_bad = !flip.and_back && time == tries;
        ups += usize::from(stays_bad || change(lab, &origins, None, flip.within, &mut up)?);
        if downs.min(ups) == flip.times {
            break;
        }
    }
    let counted = downs.min(ups);
    if counted < flip.times {
        lab.note_stall(name);
    }
    lab.metric(name, "events", counted as f64);
    tell(lab, &format!("{name}.down"), &down);
    tell(lab, &format!("{name}.up"), &up);
    Ok(())
}

pub(super) fn heal(lab: &mut Lab, name: &str, within: Length) -> Result<()> {
    let failing = lab.origins.failing();
    let mut up = Spread::default();
    change(lab, &failing, None, within, &mut up)?;
    tell(lab, name, &up);
    Ok(())
}

/// Changes origins and waits until all tables show it. Says whether the machine
/// ran on meanwhile; what was seen while it stood still is not taken down.
fn change(
    lab: &mut Lab,
    origins: &[usize],
    how: Option<OriginFailure>,
    within: Length,
    spread: &mut Spread,
) -> Result<bool> {
    let to = if how.is_some() {
        TableVerdict::Down
    } else {
        TableVerdict::Up
    };
    let mut truth = Truth {
        configured: true,
        good: how.is_none(),
        settled: false,
    };
    {
        let mut board = lab.observer.board();
        board.set_truth(origins.iter().copied(), truth);
        board.await_change(origins, to);
    }
    lab.sampler.give_way(origins.len() == 1);
    let begun = clock::now();
    let at = match how {
        Some(how) => lab.origins.fail(origins, how)?,
        None => lab.origins.heal(origins)?,
    };
    let shown = lab.wait(within.0, |lab| {
        let shown = lab.observer.board().all_shown();
        Ok(if shown { Wait::Done(()) } else { Wait::On })
    })?;
    lab.sampler.give_way(false);
    lab.let_the_log_catch_up()?;
    let span = Stretch {
        from: begun,
        to: clock::now(),
    };
    let word = if how.is_some() { "bad" } else { "good" };
    match shown {
        Some(()) => {
            let took = clock::seconds(clock::now() - at);
            lab.log(format!(
                "{} origins turned {word}: in all tables within {took:.2} s",
                origins.len()
            ));
        }
        None => {
            let state = lab.state();
            lab.log(format!(
                "{} origins turned {word}: some table misses it. {state}",
                origins.len()
            ));
        }
    }
    if shown.is_some() {
        truth.settled = true;
        lab.observer
            .board()
            .set_truth(origins.iter().copied(), truth);
    }
    let counts = !lab.voids(span);
    if counts {
        take_down(lab, at, how.is_some(), spread);
        if origins.len() == 1 && shown.is_some() {
            log_last(lab, spread);
        }
    } else {
        log_void(lab, at, how.is_some());
    }
    lab.acted = at;
    // Nothing is waited for any more.
    lab.observer.board().await_change(&[], to);
    Ok(counts)
}

/// Says where the time of the last change went.
fn log_last(lab: &mut Lab, spread: &Spread) {
    if let Some((decided, tables)) = spread.decided.last().zip(spread.tables.last()) {
        lab.log(format!(
            "{decided:.0} ms after the deciding probe, {tables:.0} ms after the first table"
        ));
    }
}

/// Says what a change that does not count took. A stall only adds to the time, so that this is a
/// bound from above.
fn log_void(lab: &mut Lab, at: Us, bad: bool) {
    let mut stalled = Spread::default();
    take_down(lab, at, bad, &mut stalled);
    let worst = stalled.decided.iter().copied().fold(0.0, f64::max);
    lab.log(format!(
        "the machine stood still meanwhile: this one does not count ({} missed, the others in all \
         tables at most {worst:.0} ms after the deciding probe)",
        stalled.missed
    ));
}

fn take_down(lab: &Lab, at: Us, bad: bool, spread: &mut Spread) {
    let log = lab.access_log();
    let pop = &lab.scenario.pop;
    let count = if bad { pop.fall } else { pop.rise };
    let ms = |from: Us, to: Us| to.saturating_sub(from) as f64 / 1_000.0;
    let board = lab.observer.board();
    for awaited in &board.awaited {
        let Some(last) = awaited.last else {
            spread.missed += 1;
            continue;
        };
        spread.whole.push(ms(at, last));
        if let Some(decided) = log.deciding(awaited.origin, at, count, bad) {
            spread.decided.push(ms(decided, last));
        }
        let Some(first) = awaited.first else { continue };
        spread.tables.push(ms(first, last));
        // The log's times are whole milliseconds, cut off.
        let before = Stretch {
            from: at.saturating_sub(1_000),
            to: first,
        };
        if let Some(answered) = log.last_answer(awaited.origin, before) {
            spread.answered.push(ms(answered, last));
        }
    }
}

fn tell(lab: &mut Lab, name: &str, spread: &Spread) {
    if spread.is_empty() {
        return;
    }
    lab.metric(name, "missed", spread.missed as f64);
    lab.sample(name, "from_decision_ms", &spread.decided);
    lab.sample(name, "from_answer_ms", &spread.answered);
    lab.sample(name, "between_tables_ms", &spread.tables);
    lab.sample(name, "from_change_ms", &spread.whole);
}

//! The steps that make origins fail and recover, and measure how long the change takes to reach all
//! tables.

use anyhow::Result;
use watchfire_table::TableVerdict;

use super::STALL_EXTENSION_FACTOR;
use crate::action::{Flip, OriginFailure};
use crate::analysis::span::TimeSpan;
use crate::clock::{self, Micros};
use crate::lab::{Lab, Wait};
use crate::observe::OriginState;
use crate::values::Length;

/// The propagation times of one or more verdict changes, in milliseconds.
#[derive(Default)]
struct PropagationTimes {
    /// The times from the probe that changed an origin's verdict until the last table changed.
    decided: Vec<f64>,
    /// For each verdict change, the time until every agent's table showed it. The time starts at
    /// the origin's last response before the first table changed.
    answered: Vec<f64>,
    /// The times from the change of the first table until the change of the last table.
    tables: Vec<f64>,
    /// The times from an origin's failure or recovery until the last table changed.
    whole: Vec<f64>,
    /// The number of changes that at least one table never showed.
    missed: u64,
}

impl PropagationTimes {
    /// Returns whether no verdict change was measured. The `missed` count of 0 then does not
    /// indicate success.
    fn is_empty(&self) -> bool {
        self.whole.is_empty() && self.missed == 0
    }
}

pub(super) fn measure_origin_failures(lab: &mut Lab, name: &str, flip: &Flip) -> Result<()> {
    let (mut down, mut up) = (PropagationTimes::default(), PropagationTimes::default());
    // An attempt can be repeated after a stall only if the origins recover in between.
    let tries = flip.times
        * if flip.and_back {
            STALL_EXTENSION_FACTOR
        } else {
            1
        };
    let (mut downs, mut ups) = (0, 0);
    for time in 1..=tries {
        let origins = lab.pick_origins(&flip.origins);
        let failure = Some(flip.how);
        downs += usize::from(change_origins_and_measure(
            lab,
            &origins,
            failure,
            flip.within,
            &mut down,
        )?);
        let stays_bad = !flip.and_back && time == tries;
        ups += usize::from(
            stays_bad || change_origins_and_measure(lab, &origins, None, flip.within, &mut up)?,
        );
        if downs.min(ups) == flip.times {
            break;
        }
    }
    let counted = downs.min(ups);
    if counted < flip.times {
        lab.mark_step_stalled(name);
    }
    lab.record_metric(name, "events", counted as f64);
    record_propagation_metrics(lab, &format!("{name}.down"), &down);
    record_propagation_metrics(lab, &format!("{name}.up"), &up);
    Ok(())
}

pub(super) fn heal_origins(lab: &mut Lab, name: &str, within: Length) -> Result<()> {
    let failing = lab.origins.failing_origins();
    let mut up = PropagationTimes::default();
    change_origins_and_measure(lab, &failing, None, within, &mut up)?;
    record_propagation_metrics(lab, name, &up);
    Ok(())
}

/// Makes `origins` fail in the mode `how`, or recover if it is `None`, and waits until all tables
/// show the change. Adds the times to `spread` and returns `true`, unless the machine stalled
/// meanwhile.
fn change_origins_and_measure(
    lab: &mut Lab,
    origins: &[usize],
    how: Option<OriginFailure>,
    within: Length,
    spread: &mut PropagationTimes,
) -> Result<bool> {
    let to = if how.is_some() {
        TableVerdict::Down
    } else {
        TableVerdict::Up
    };
    let mut truth = OriginState {
        configured: true,
        good: how.is_none(),
        settled: false,
    };
    {
        let mut board = lab.observer.lock_observations();
        board.set_origin_state(origins.iter().copied(), truth);
        board.track_change(origins, to);
    }
    lab.sampler.set_idle_priority(origins.len() == 1);
    let begun = clock::now();
    let at = match how {
        Some(how) => lab.origins.fail_origins(origins, how)?,
        None => lab.origins.heal_origins(origins)?,
    };
    let shown = lab.wait_until(within.0, |lab| {
        let shown = lab.observer.lock_observations().are_all_changes_visible();
        Ok(if shown { Wait::Done(()) } else { Wait::Pending })
    })?;
    lab.sampler.set_idle_priority(false);
    lab.wait_for_access_log()?;
    let span = TimeSpan {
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
            let state = lab.describe_pop();
            lab.log(format!(
                "{} origins turned {word}: some table misses it. {state}",
                origins.len()
            ));
        }
    }
    if shown.is_some() {
        truth.settled = true;
        lab.observer
            .lock_observations()
            .set_origin_state(origins.iter().copied(), truth);
    }
    let counts = !lab.discard_if_stalled(span);
    if counts {
        collect_propagation_times(lab, at, how.is_some(), spread);
        if origins.len() == 1 && shown.is_some() {
            log_last_change(lab, spread);
        }
    } else {
        log_discarded_change(lab, at, how.is_some());
    }
    lab.last_action_at = at;
    // An empty list stops the observer's fast polling.
    lab.observer.lock_observations().track_change(&[], to);
    Ok(counts)
}

/// Logs the propagation times of the most recent change in `spread`.
fn log_last_change(lab: &mut Lab, spread: &PropagationTimes) {
    if let Some((decided, tables)) = spread.decided.last().zip(spread.tables.last()) {
        lab.log(format!(
            "{decided:.0} ms after the deciding probe, {tables:.0} ms after the first table"
        ));
    }
}

/// Logs the propagation time of a change that was discarded because of a stall. A stall only adds
/// delay, so the logged time is an upper bound.
fn log_discarded_change(lab: &mut Lab, at: Micros, bad: bool) {
    let mut stalled = PropagationTimes::default();
    collect_propagation_times(lab, at, bad, &mut stalled);
    let worst = stalled.decided.iter().copied().fold(0.0, f64::max);
    lab.log(format!(
        "the machine stood still meanwhile: this one does not count ({} missed, the others in all \
         tables at most {worst:.0} ms after the deciding probe)",
        stalled.missed
    ));
}

fn collect_propagation_times(lab: &Lab, at: Micros, bad: bool, spread: &mut PropagationTimes) {
    let log = lab.access_log();
    let pop = &lab.scenario.pop;
    let count = if bad { pop.fall } else { pop.rise };
    let ms = |from: Micros, to: Micros| to.saturating_sub(from) as f64 / 1_000.0;
    let board = lab.observer.lock_observations();
    for awaited in &board.awaited {
        let Some(last) = awaited.last else {
            spread.missed += 1;
            continue;
        };
        spread.whole.push(ms(at, last));
        if let Some(decided) = log.deciding_probe_time(awaited.origin, at, count, bad) {
            spread.decided.push(ms(decided, last));
        }
        let Some(first) = awaited.first else { continue };
        spread.tables.push(ms(first, last));
        // The access log truncates its times to whole milliseconds.
        let before = TimeSpan {
            from: at.saturating_sub(1_000),
            to: first,
        };
        if let Some(answered) = log.last_response_time(awaited.origin, before) {
            spread.answered.push(ms(answered, last));
        }
    }
}

fn record_propagation_metrics(lab: &mut Lab, name: &str, spread: &PropagationTimes) {
    if spread.is_empty() {
        return;
    }
    lab.record_metric(name, "missed", spread.missed as f64);
    lab.record_sample(name, "from_decision_ms", &spread.decided);
    lab.record_sample(name, "from_answer_ms", &spread.answered);
    lab.record_sample(name, "between_tables_ms", &spread.tables);
    lab.record_sample(name, "from_change_ms", &spread.whole);
}

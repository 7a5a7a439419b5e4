//! The steps that test overrides. An override that is set on one agent must reach all tables,
//! survive restarts and expire on time.

use std::time::Duration;

use anyhow::Result;
use watchfire_table::TableVerdict;

use crate::analysis::span::TimeSpan;
use crate::clock::{self, Micros};
use crate::lab::{Lab, Wait};
use crate::observe::OriginState;
use crate::values::{Length, Selection};

/// Marks the selected origins down one at a time, each through a random agent, and measures the
/// propagation. With a `length`, also waits for the overrides to expire.
pub(super) fn measure_override_propagation(
    lab: &mut Lab,
    name: &str,
    pick: &Selection,
    within: Length,
    length: Option<Length>,
) -> Result<()> {
    let origins = lab.pick_origins(pick);
    let (mut answered, mut whole, mut between) = (Vec::new(), Vec::new(), Vec::new());
    let (mut ends, mut missed) = (Vec::new(), 0);
    for &origin in &origins {
        expect_verdicts(lab, &[origin], false);
        let running = lab.agents.running_indices();
        let on = running[lab.random_below(running.len())];
        let begun = clock::now();
        lab.agents
            .override_origin_down(on, origin, length.map(|it| it.0))?;
        let command_done_at = clock::now();
        ends.push((begun, command_done_at));
        let shown = wait_for_all_tables(lab, within)?;
        if lab.discard_if_stalled(span_until_now(begun)) {
            continue;
        }
        if !shown {
            missed += 1;
        } else {
            for (first, last) in first_and_last_change_times(lab) {
                answered.push(milliseconds_between(command_done_at, last));
                whole.push(milliseconds_between(begun, last));
                between.push(milliseconds_between(first, last));
            }
        }
    }
    if whole.is_empty() && missed == 0 {
        lab.mark_step_stalled(name);
    }
    lab.log(format!(
        "{} origins taken out, {missed} missed by some table",
        origins.len()
    ));
    lab.record_metric(name, "missed", f64::from(missed));
    lab.record_sample(name, "from_command_ms", &whole);
    lab.record_sample(name, "from_answer_ms", &answered);
    lab.record_sample(name, "between_tables_ms", &between);
    match length {
        Some(length) => measure_override_expiry(lab, name, &origins, &ends, length, within)?,
        None => lab.overridden_down.extend(origins),
    }
    lab.last_action_at = clock::now();
    Ok(())
}

/// Waits for the overrides of `origins` to expire after `length`, and measures the timing error.
/// `given` holds the start and end time of each override's command.
fn measure_override_expiry(
    lab: &mut Lab,
    name: &str,
    origins: &[usize],
    given: &[(Micros, Micros)],
    length: Length,
    within: Length,
) -> Result<()> {
    expect_verdicts(lab, origins, true);
    let begun = clock::now();
    let shown = wait_for_all_tables(lab, Length(length.0 + within.0))?;
    let (mut between, mut off) = (Vec::new(), Vec::new());
    if lab.discard_if_stalled(span_until_now(begun)) {
        lab.mark_step_stalled(name);
    }
    if shown {
        for ((first, last), &(from, to)) in first_and_last_change_times(lab).into_iter().zip(given)
        {
            between.push(milliseconds_between(first, last));
            // The override was created at an unknown time between the start and the end of the
            // command.
            let length = clock::to_micros(length.0);
            off.push(
                milliseconds_between(to + length, last)
                    .max(milliseconds_between(first, from + length)),
            );
        }
    }
    lab.record_metric(name, "ended.missed", f64::from(u8::from(!shown)));
    lab.record_sample(name, "ended.between_tables_ms", &between);
    lab.record_sample(name, "ended.off_ms", &off);
    let word = if shown {
        "everywhere"
    } else {
        "not everywhere"
    };
    lab.log(format!("ended {word}"));
    Ok(())
}

/// Waits until every table shows the overrides that have no expiry.
pub(super) fn verify_permanent_overrides(lab: &mut Lab, name: &str, within: Length) -> Result<()> {
    let origins = lab.overridden_down.clone();
    let last_action_at = lab.last_action_at;
    lab.observer
        .lock_observations()
        .track_change(&origins, TableVerdict::Down);
    let shown = wait_for_all_tables(lab, within)?;
    let missing = {
        let board = lab.observer.lock_observations();
        board.awaited.iter().filter(|it| it.last.is_none()).count()
    };
    lab.record_metric(name, "missed", missing as f64);
    if shown {
        let took = clock::seconds(clock::now().saturating_sub(last_action_at));
        lab.record_metric(name, "s", took);
        lab.log(format!("{} are still taken out everywhere", origins.len()));
    } else {
        lab.log(format!("{missing} are no longer taken out in some table"));
    }
    Ok(())
}

/// Makes the table observer expect `origins` to be Up if `good` is set, and Down otherwise. Returns
/// without waiting for the tables.
fn expect_verdicts(lab: &Lab, origins: &[usize], good: bool) {
    let to = if good {
        TableVerdict::Up
    } else {
        TableVerdict::Down
    };
    let truth = OriginState {
        configured: true,
        good,
        settled: false,
    };
    let mut board = lab.observer.lock_observations();
    board.set_origin_state(origins.iter().copied(), truth);
    board.track_change(origins, to);
}

fn wait_for_all_tables(lab: &mut Lab, within: Length) -> Result<bool> {
    let shown = lab.wait_until(within.0, |lab| {
        let shown = lab.observer.lock_observations().are_all_changes_visible();
        Ok(if shown { Wait::Done(()) } else { Wait::Pending })
    })?;
    Ok(shown.is_some())
}

/// Returns, for each tracked verdict change, the times at which the first and the last agent's
/// table showed it. Skips changes for which either time is missing.
fn first_and_last_change_times(lab: &Lab) -> Vec<(Micros, Micros)> {
    let board = lab.observer.lock_observations();
    let awaited = board.awaited.iter();
    awaited.filter_map(|it| it.first.zip(it.last)).collect()
}

fn span_until_now(from: Micros) -> TimeSpan {
    TimeSpan {
        from,
        to: clock::now(),
    }
}

fn milliseconds_between(from: Micros, to: Micros) -> f64 {
    Duration::from_micros(to.saturating_sub(from)).as_secs_f64() * 1_000.0
}

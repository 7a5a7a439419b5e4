//! The soak test, which injects seeded random faults for hours. After each fault, the POP must
//! converge again, and the agents' resource usage must not grow.
//!
//! The first agents, called witnesses, are never killed, so a leak accumulates in their memory and
//! file descriptors.

use std::time::Duration;

use anyhow::Result;
use watchfire_table::{Reader, monotonic_ns};

use crate::action::{Action, CutDirection, Flip, OriginFailure, Until};
use crate::analysis::stats;
use crate::clock::{self, Micros, SECOND};
use crate::lab::Lab;
use crate::procs::ProcessUsage;
use crate::scenario::{Scenario, ScenarioStep};
use crate::steps;
use crate::values::{Length, Selection};

/// The number of witnesses, which are the agents that are never killed and are checked for leaks.
const WITNESSES: usize = 3;

/// The time that the POP may take to converge after a fault.
const CONVERGENCE_TIMEOUT: Length = Length(Duration::from_secs(60));

/// The time for which parsed log lines are retained. The results of older rounds remain in the
/// metrics.
const LOG_RETENTION: Micros = 180 * SECOND;

/// The number of initial rounds that are excluded from the growth ratios, because buffers are still
/// growing to their working size.
const WARM_UP: usize = 5;

/// The minimum duration of a soak test that starts by filling the agents' history of verdict
/// changes. Shorter tests skip that step, because it takes minutes.
const FILL_HISTORY_FROM: Duration = Duration::from_secs(1_800);

/// The number of verdict changes that an agent's history holds, as (total, per origin).
const HISTORY_CAPACITY: (usize, usize) = (32_768, 64);

/// Returns the scenario that holds the soak's POP and bounds. It has no steps, because the faults
/// are chosen at random.
pub(crate) fn build_scenario(agents: usize, checks: usize) -> Result<Scenario> {
    let text = format!(
        "about = \"Random faults from a seed: calm after each, memory and descriptors flat\"\n\
         step = []\n\
         [pop]\nagents = {agents}\nchecks = {checks}\ninterval = \"2s\"\n\
         [expect]\n\"soak.rounds\" = \"1..\"\n\"soak.not_calm\" = 0\n\"soak.heap_growth\" = \"..1.15\"\n\
         \"soak.slots_growth\" = \"..1.5\"\n\"soak.slots_per_check\" = \"..1.5\"\n\
         \"soak.files_growth\" = \"..1.1\"\n\"soak.names_growth\" = \"..1.1\"\n\"run.false_downs\" = 0\n\"run.exits\" = 0\n"
    );
    Scenario::parse(&text, "soak.toml".as_ref())
}

/// Injects random faults for `length`. After each fault, records the resource usage of the agents
/// that are never killed, to detect leaks.
pub(crate) fn run_soak_test(lab: &mut Lab, length: Duration) -> Result<()> {
    let (mut heap, mut files, mut names) = (Vec::new(), Vec::new(), Vec::new());
    let mut slots = Vec::new();
    let (mut rounds, mut not_calm) = (0, 0);
    steps::run_step(
        lab,
        &named_step(
            "start",
            Action::Start {
                agents: Selection::All,
                apart: None,
            },
        ),
    )?;
    wait_for_convergence(lab)?;
    if length >= FILL_HISTORY_FROM {
        fill_history(lab)?;
    }
    let end = clock::now() + clock::to_micros(length);
    // The last third repeats the faults of the first, so that the growth ratios compare equal
    // workloads. The number of slots depends heavily on which faults occurred in the last minutes.
    let (last_third, mut initial_rng) = (end - clock::to_micros(length / 3), Some(lab.rng.clone()));
    while clock::now() < end {
        if let Some(rng) = initial_rng.take_if(|_| clock::now() >= last_third) {
            lab.rng = rng;
        }
        rounds += 1;
        let fault = random_fault_actions(lab);
        lab.log(format!("round {rounds}"));
        for act in fault {
            steps::run_step(lab, &named_step("fault", act))?;
        }
        not_calm += u64::from(!wait_for_convergence(lab)?);
        let usage: Vec<ProcessUsage> = (0..WITNESSES)
            .filter_map(|witness| ProcessUsage::read_from_proc(lab.agents.pid(witness)?))
            .collect();
        let largest = |of: fn(&ProcessUsage) -> f64| usage.iter().map(of).fold(0.0, f64::max);
        names.push(max_used_table_entries(lab));
        heap.push(largest(|usage| usage.heap_bytes as f64 / 1e6));
        files.push(largest(|usage| usage.files as f64));
        slots.push(query_slot_count(lab)?);
        let [heap_mb, open, held] = [&heap, &files, &slots].map(|all| all[all.len() - 1]);
        lab.log(format!(
            "witnesses hold {heap_mb:.1} MB, {open} files, {held} slots"
        ));
        lab.record_sample("soak", "slots", &slots);
        let lowest = slots[slots.len() * 2 / 3..]
            .iter()
            .copied()
            .fold(f64::INFINITY, f64::min);
        let checks = lab.scenario.pop.checks as f64;
        lab.record_metric("soak", "slots_per_check", lowest / checks);
        lab.journal
            .lock_parsed_logs()
            .discard_before(clock::now() - LOG_RETENTION);
        lab.record_metric("soak", "rounds", rounds as f64);
        lab.record_metric("soak", "not_calm", not_calm as f64);
        lab.record_sample("soak", "heap_mb", &heap);
        lab.record_sample("soak", "files", &files);
        lab.record_sample("soak", "table_names", &names);
        let growing = [
            ("heap_growth", &heap),
            ("files_growth", &files),
            ("names_growth", &names),
            ("slots_growth", &slots),
        ];
        for (what, sample) in growing {
            if let Some(growth) = growth_ratio(sample) {
                lab.record_metric("soak", what, growth);
            }
        }
    }
    Ok(())
}

/// Makes all origins fail and recover until the agents' transition history is full. Otherwise, the
/// history would grow for hours and hide a memory leak.
fn fill_history(lab: &mut Lab) -> Result<()> {
    let (in_all, of_one) = HISTORY_CAPACITY;
    let of_each = in_all.div_ceil(lab.scenario.pop.checks.max(1)).min(of_one);
    lab.log(format!(
        "all origins turn {of_each} times, so that history is full"
    ));
    let flip = Flip {
        how: OriginFailure::Status,
        origins: Selection::All,
        within: CONVERGENCE_TIMEOUT,
        times: of_each.div_ceil(2),
        and_back: true,
    };
    steps::run_step(lab, &named_step("history", Action::Flip(flip)))
}

/// Returns the number of replicated check records (slots) that agent 0 stores. In a converged POP,
/// all members store the same slots.
fn query_slot_count(lab: &Lab) -> Result<f64> {
    let status = lab.agents.query_json(0, "status")?;
    Ok(status["slots"].as_f64().unwrap_or(f64::NAN))
}

/// Returns the highest number of used verdict table entries among the agents that are never killed.
/// Entries of removed origins are included.
fn max_used_table_entries(lab: &Lab) -> f64 {
    let used = (0..WITNESSES).filter_map(|witness| {
        let reader = Reader::open(&lab.agents.dirs.table_path(witness)).ok()?;
        Some(reader.stat(monotonic_ns())?.used as f64)
    });
    used.fold(0.0, f64::max)
}

/// Returns the median of the last third of `sample` divided by the median of the first third,
/// ignoring the warm-up rounds. Returns `None` until each third has three values.
fn growth_ratio(sample: &[f64]) -> Option<f64> {
    let settled = sample.get(WARM_UP..).filter(|settled| settled.len() >= 9)?;
    let third = settled.len() / 3;
    let first = stats::percentile(&settled[..third], 0.5)?;
    let last = stats::percentile(&settled[settled.len() - third..], 0.5)?;
    Some(last / first)
}

/// Waits for the POP to converge, and returns whether it did before the timeout.
fn wait_for_convergence(lab: &mut Lab) -> Result<bool> {
    lab.metrics.remove("calm.s");
    let until = Until::Calm;
    steps::run_step(
        lab,
        &named_step(
            "calm",
            Action::Wait {
                until,
                within: CONVERGENCE_TIMEOUT,
            },
        ),
    )?;
    Ok(lab.metrics.contains_key("calm.s"))
}

fn named_step(name: &str, act: Action) -> ScenarioStep {
    ScenarioStep {
        name: name.to_owned(),
        act,
    }
}

/// Returns the actions that inject one random fault and then end it.
fn random_fault_actions(lab: &mut Lab) -> Vec<Action> {
    let agents = lab.scenario.pop.agents;
    let checks = lab.scenario.pop.checks;
    let random_victim = |lab: &mut Lab| {
        let agent = WITNESSES + lab.random_below(agents.saturating_sub(WITNESSES));
        Selection::Range(agent, agent)
    };
    let start = Action::Start {
        agents: Selection::All,
        apart: None,
    };
    let sleep = |length| Action::Sleep { length };
    match lab.random_below(10) {
        0 => {
            let (agents, length) = (random_victim(lab), random_duration(lab, 8));
            vec![Action::Fell { agents }, sleep(length), start]
        }
        1 => {
            let some = Selection::Range(WITNESSES, WITNESSES + agents / 3);
            let length = random_duration(lab, 8);
            vec![Action::Fell { agents: some }, sleep(length), start]
        }
        2 => vec![
            Action::Leave {
                agents: random_victim(lab),
            },
            start,
        ],
        3 => {
            let (agents, length) = (random_victim(lab), random_duration(lab, 15));
            vec![Action::Freeze { agents, length }]
        }
        4 => {
            let (percent, length) = (1.0 + lab.random_below(20) as f64, random_duration(lab, 15));
            vec![
                Action::Loss { percent },
                sleep(length),
                Action::Loss { percent: 0.0 },
            ]
        }
        5 => {
            let way =
                [CutDirection::Both, CutDirection::In, CutDirection::Out][lab.random_below(3)];
            let agents = if lab.random_below(2) == 0 {
                Selection::Half
            } else {
                random_victim(lab)
            };
            let length = random_duration(lab, 12);
            vec![Action::Cut { agents, way }, sleep(length), Action::Mend]
        }
        6 => vec![Action::Flip(random_origin_failures(lab))],
        7 => {
            let changed = lab.random_below(2) == 0;
            let agents = Selection::All;
            let configure = Action::Configure {
                agents,
                first: 0,
                checks,
                changed,
            };
            vec![
                configure,
                Action::Reload {
                    agents: Selection::All,
                },
            ]
        }
        8 => {
            let (agents, length) = (random_victim(lab), random_duration(lab, 10));
            let limit = |percent| Action::Throttle {
                agents: agents.clone(),
                percent,
            };
            vec![limit(1.0), sleep(length), limit(100.0)]
        }
        _ => vec![random_busy_action(lab)],
    }
}

/// Returns a random duration of at least 0.5 s and less than `most` + 0.5 s.
fn random_duration(lab: &mut Lab, most: usize) -> Length {
    Length(Duration::from_millis(
        500 + lab.random_below(most * 1_000) as u64,
    ))
}

fn random_busy_action(lab: &mut Lab) -> Action {
    Action::Busy {
        loops: 2 + lab.random_below(20),
        length: random_duration(lab, 8),
        flip: None,
    }
}

/// Returns a step in which up to a quarter of the origins fail in a random mode and then recover.
fn random_origin_failures(lab: &mut Lab) -> Flip {
    let checks = lab.scenario.pop.checks;
    Flip {
        how: [
            OriginFailure::Status,
            OriginFailure::Silent,
            OriginFailure::Refuse,
        ][lab.random_below(3)],
        origins: Selection::Random(1 + lab.random_below(checks / 4)),
        within: Length(Duration::from_secs(60)),
        times: 1,
        and_back: true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_compares_thirds_after_the_warm_up() {
        let mut sample = vec![1.0; WARM_UP];
        assert_eq!(growth_ratio(&sample), None);
        sample.extend([10.0; 6]);
        sample.extend([20.0; 3]);
        assert_eq!(growth_ratio(&sample), Some(2.0));
    }

    #[test]
    fn the_soak_scenario_parses() {
        assert_eq!(build_scenario(16, 1_000).unwrap().pop.agents, 16);
    }
}

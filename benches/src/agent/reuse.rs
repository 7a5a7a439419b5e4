//! Compares the capacity for HTTPS on reused connections with that for HTTP on new connections.

use super::Result;
use super::capacity::find_highest;
use super::kind::Kind;
use super::origins::{Latency, Origins};
use super::process::{Agent, AgentConfig};
use super::report::{Report, Target};
use super::testbed::Testbed;
use crate::probe::pairs::{median, ratio};
use crate::progress;

/// The number of checks. Each holds a connection, so the limit on open files bounds the number, and
/// the search shortens the interval instead.
const CHECKS: u32 = 8_000;
/// The resolution of the search, in probes per second.
const STEP_PER_S: u32 = 2_000;
/// The first load and the first increment, in steps.
const FIRST_SEARCH: (u32, u32) = (12, 4);

/// Runs the `reuse` benchmark.
pub(super) fn compare(testbed: &Testbed, report: &mut Report) -> Result<()> {
    let mut sides = [Kind::HttpsReuse, Kind::Http].map(|it| (it, FIRST_SEARCH, Vec::new()));
    for _ in 0..testbed.options.rounds {
        for (kind, start, rates) in &mut sides {
            let mut origins = Origins::start(testbed, *kind, Latency::Immediate)?;
            let steps = find_highest(*start, |it| is_sustained(testbed, &mut origins, it))?;
            *start = (steps.max(1), 1);
            rates.push(f64::from(steps * STEP_PER_S));
        }
    }
    let [(.., reused), (.., plain)] = sides;
    let mut section = report.section("reuse".to_owned());
    section.check(
        "https_vs_http",
        ratio(&reused, &plain),
        Target::AtLeast(1.0),
    );
    section.add("https_capacity_per_s", median(reused));
    section.add("http_capacity_per_s", median(plain));
    Ok(())
}

/// Returns whether an agent keeps its schedule, with every origin Up, at a load of `steps`.
fn is_sustained(testbed: &Testbed, origins: &mut Origins, steps: u32) -> Result<bool> {
    let rate = steps * STEP_PER_S;
    origins.interval_ms = CHECKS * 1_000 / rate;
    let mut agent = Agent::start(testbed, &AgentConfig::new(testbed), origins, CHECKS)?;
    agent.settle()?;
    let seen = agent.observe(origins, testbed.window())?;
    let kind = origins.kind.word();
    progress::log(format_args!("{kind} offered {rate}/s: {seen}"));
    Ok(seen.window.is_on_schedule(rate) && seen.verdicts.are_all_up())
}

//! Reads the agents' own counters and warnings, for facts that are not visible from outside.

use std::collections::BTreeMap;
use std::fs;

use anyhow::Result;

use crate::lab::Lab;

/// The name prefixes of the agent metrics that a `counters` step records.
const RECORDED: [&str; 5] = [
    "brakes",
    "datagrams_withheld",
    "frames_refused",
    "non_member_messages",
    "report",
];

/// The metric name prefixes for which a `counters` step also records the sum of all matching
/// counters.
const SUMMED: [&str; 2] = ["frames_refused", "report_socket_dropped"];

/// Records the increase of each counter since the previous `counters` step.
pub(super) fn record_counter_increases(lab: &mut Lab, name: &str) -> Result<()> {
    let mut increases: BTreeMap<String, Vec<f64>> = BTreeMap::new();
    for agent in lab.agents.running_indices() {
        let mut counters = parse_counters(&lab.agents.scrape_metrics(agent)?);
        let log = fs::read_to_string(lab.agents.dirs.log_path(agent))?;
        let warnings = log.lines().filter(|line| is_warning(line)).count();
        counters.insert("warnings".to_owned(), warnings as f64);
        for (counter, value) in counters {
            let before = lab.counters.insert((agent, counter.clone()), value);
            let increase = value - before.unwrap_or(0.0);
            increases.entry(counter).or_default().push(increase);
        }
    }
    for (counter, increases) in increases {
        let least = increases.iter().copied().fold(f64::INFINITY, f64::min);
        lab.record_metric(name, &format!("{counter}.min"), least);
        lab.record_metric(name, &counter, increases.iter().sum());
    }
    Ok(())
}

/// Returns the [`RECORDED`] counters in a metrics `page`, summed over their labels.
fn parse_counters(page: &str) -> BTreeMap<String, f64> {
    let samples = page.lines().filter_map(|line| {
        let name = line.strip_prefix("watchfire_")?.split(['{', ' ']).next()?;
        let value: f64 = line.rsplit(' ').next()?.parse().ok()?;
        let is_recorded = RECORDED.iter().any(|it| name.starts_with(it));
        is_recorded.then_some((name.strip_suffix("_total")?, value))
    });
    let mut counters = BTreeMap::new();
    for (name, value) in samples {
        *counters.entry(name.to_owned()).or_default() += value;
        if let Some(group) = SUMMED.into_iter().find(|it| name.starts_with(it)) {
            *counters.entry(group.to_owned()).or_default() += value;
        }
    }
    counters
}

/// Returns whether the log `line` is a warning or an error, other than the message that an origin
/// is Down.
fn is_warning(line: &str) -> bool {
    let level = line.split_whitespace().nth(1);
    matches!(level, Some("WARN" | "ERROR")) && !line.contains(" to=\"down\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_summed_by_name_and_by_group() {
        let counters = parse_counters(
            "# HELP watchfire_brakes_total 7\nwatchfire_brakes_total{} 1\n\
             watchfire_frames_refused_short_total{a=\"b c\"} 2\n\
             watchfire_frames_refused_forged_total 3\nwatchfire_probes_total 9\n",
        );
        let expected = [
            ("brakes", 1.0),
            ("frames_refused", 5.0),
            ("frames_refused_forged", 3.0),
            ("frames_refused_short", 2.0),
        ];
        assert_eq!(counters, expected.map(|(k, v)| (k.to_owned(), v)).into());
    }
}

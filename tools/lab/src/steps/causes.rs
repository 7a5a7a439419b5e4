//! Reconciles the agents' counts of probes by cause with the origins' log.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use crate::analysis::probes::LoggedProbe;
use crate::analysis::second_probers::find_unscheduled;
use crate::analysis::span::TimeSpan;
use crate::clock::{self, Micros, SECOND};
use crate::lab::Lab;

/// The time within which an agent counts a probe that its origin has logged.
const COUNTING_DELAY: Micros = SECOND;

/// The maximum number of probes that are logged for an agent with unexplained probes.
const LOGGED_MAX: usize = 5;

/// Each running agent's counts by cause, with the time just after they were read.
pub(super) struct CauseCounts(BTreeMap<usize, (Micros, BTreeMap<String, f64>)>);

/// One agent's probes in the origins' log.
#[derive(Clone, Copy, Default)]
struct Logged {
    all: f64,
    unscheduled: f64,
    duplicates: f64,
    duplicates_of_broken: f64,
}

impl CauseCounts {
    pub(super) fn capture(lab: &Lab) -> Result<Self> {
        let mut all = BTreeMap::new();
        for agent in lab.agents.running_indices() {
            let status = lab.agents.query_json(agent, "status")?;
            let counters = status["counters"].as_object().into_iter().flatten();
            let counts = counters.filter_map(|(name, count)| {
                Some((
                    name.strip_prefix("probes_for_")?.to_owned(),
                    count.as_f64()?,
                ))
            });
            all.insert(agent, (clock::now(), counts.collect()));
        }
        Ok(Self(all))
    }

    /// Records the probes between these counts and `later` by cause, and those that the causes do not
    /// explain. Only probes in `span` count as duplicates, because the log must continue after them.
    /// Only the `broken` origins can have local checks.
    pub(super) fn reconcile(
        &self,
        later: &Self,
        lab: &mut Lab,
        name: &str,
        span: TimeSpan,
        broken: &BTreeSet<usize>,
    ) {
        let mut logged = vec![Logged::default(); later.0.keys().last().map_or(0, |last| last + 1)];
        let window = |agent: u16| {
            let (from, to) = (self.0.get(&agent.into())?.0, later.0.get(&agent.into())?.0);
            Some(TimeSpan { from, to })
        };
        // Votes rarely pass, so the passed probes are the likeliest to be unexplained.
        let mut passed: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        for probes in lab.access_log().by_origin() {
            for probe in probes {
                if window(probe.agent).is_some_and(|window| window.contains(probe.at)) {
                    logged[usize::from(probe.agent)].all += 1.0;
                }
            }
            for (probe, is_duplicate) in find_unscheduled(probes, lab.check_interval()) {
                let is_counted = |window: TimeSpan| {
                    probe.at >= window.from && probe.at + COUNTING_DELAY < window.to
                };
                if window(probe.agent).is_some_and(is_counted) && span.contains(probe.at) {
                    if probe.status < 400 {
                        let line = describe_neighbors(probe, probes, lab.check_interval());
                        passed.entry(probe.agent.into()).or_default().push(line);
                    }
                    let counts = &mut logged[usize::from(probe.agent)];
                    counts.unscheduled += 1.0;
                    if is_duplicate {
                        counts.duplicates += 1.0;
                    }
                    if is_duplicate && broken.contains(&(probe.origin as usize)) {
                        counts.duplicates_of_broken += 1.0;
                    }
                }
            }
        }
        let mut sums: BTreeMap<&str, f64> = BTreeMap::new();
        let (mut unexplained, mut duplicates, mut local) = (0.0, 0.0, 0.0);
        for (agent, (_, after)) in &later.0 {
            let Some((_, before)) = self.0.get(agent) else {
                continue;
            };
            let increase =
                |cause: &str| after.get(cause).unwrap_or(&0.0) - before.get(cause).unwrap_or(&0.0);
            (after.keys()).for_each(|cause| *sums.entry(cause).or_default() += increase(cause));
            let others = after
                .keys()
                .filter(|cause| !matches!(cause.as_str(), "schedule" | "report"));
            let counts = logged[*agent];
            let excess = counts.unscheduled - others.map(|cause| increase(cause)).sum::<f64>();
            if excess > 0.0 {
                unexplained += excess;
                let lines = passed.remove(agent).unwrap_or_default();
                let lines = lines[..lines.len().min(LOGGED_MAX)].join("; ");
                lab.log(format!(
                    "{name}: n{agent} sent {excess} probes without a cause, such as {lines}"
                ));
            }
            let second = (counts.duplicates - increase("vote") - increase("path_sample")).max(0.0);
            duplicates += second;
            local += second
                .min(increase("local"))
                .min(counts.duplicates_of_broken);
        }
        let all: f64 = logged.iter().map(|counts| counts.all).sum();
        lab.record_metric(name, "counted_ratio", sums.values().sum::<f64>() / all);
        lab.record_metric(
            name,
            "unscheduled",
            logged.iter().map(|counts| counts.unscheduled).sum(),
        );
        lab.record_metric(name, "unexplained", unexplained);
        lab.record_metric(name, "duplicates_percent", duplicates / all * 100.0);
        lab.record_metric(name, "duplicates.local_percent", local / all * 100.0);
        lab.record_metric(
            name,
            "duplicates.other_percent",
            (duplicates - local) / all * 100.0,
        );
        lab.record_metric(
            name,
            "path_percent",
            sums.get("path_sample").unwrap_or(&0.0) / all * 100.0,
        );
        for (cause, sum) in sums {
            lab.record_metric(name, &format!("probes_for.{cause}"), sum);
        }
    }
}

/// Lists the agents that probed the same origin within two intervals of `probe`, with the time of each.
fn describe_neighbors(probe: LoggedProbe, probes: &[LoggedProbe], interval: Micros) -> String {
    let mut neighbors = Vec::new();
    for other in probes {
        if other.at.abs_diff(probe.at) < 2 * interval {
            let offset_s = (other.at as f64 - probe.at as f64) / 1e6;
            neighbors.push(format!("n{} {offset_s:+.1} s", other.agent));
        }
    }
    format!("o{}: {}", probe.origin, neighbors.join(", "))
}

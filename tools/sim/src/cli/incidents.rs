//! Implements the `incidents` subcommand.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, ValueEnum};
use serde_json::json;
use watchfire_sim::incident::{Incident, KnownIncident, Outcome, Pair, Settings, Totals};
use watchfire_sim::run::{default_thread_count, run_in_parallel};
use watchfire_sim::trace::History;

use super::progress;

#[derive(Debug, Args)]
pub(super) struct IncidentsArgs {
    /// Number of seeds to run
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 1)]
    first_seed: u64,
    /// Check settings of the site
    #[arg(long, value_enum, default_value_t)]
    settings: Settings,
    /// Run this incident in place of a generated one; the seed selects the phases of its checks
    #[arg(long, value_enum, conflicts_with = "settings")]
    known: Option<KnownIncident>,
    /// Start from a healthy site, without origins that are always dead, slow, flapping or flaky
    #[arg(long)]
    no_background: bool,
    /// Give every server every address, in place of announced addresses that only some servers have
    #[arg(long)]
    same_addresses: bool,
    /// Enable early avoidance
    #[arg(long)]
    avoid: bool,
    /// Number of violating seeds to shrink and describe
    #[arg(long, default_value_t = 3)]
    stories: usize,
    /// Write the events of the first story, or else of the first seed, to this file
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Number of worker threads; the default is the number of CPUs
    #[arg(long)]
    threads: Option<usize>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// The avoidable failures of several incidents.
#[derive(Default, serde::Serialize)]
struct Group {
    seeds: usize,
    avoidable_s: Pair,
    /// The median of the ratios of the incidents that have avoidable failures.
    median_ratio: Option<f64>,
    /// The mean of [`Outcome::healthy_probe_ratio`].
    healthy_probe_ratio: f64,
}

impl Group {
    fn new(outcomes: &[&Outcome]) -> Self {
        let mut totals = Totals::default();
        outcomes
            .iter()
            .for_each(|outcome| totals.add(&outcome.totals));
        let ratios = outcomes
            .iter()
            .map(|outcome| outcome.totals.avoidable_s.ratio());
        let mut ratios = Vec::from_iter(ratios.filter(|ratio| !ratio.is_nan()));
        ratios.sort_by(f64::total_cmp);
        let probes = outcomes
            .iter()
            .map(|outcome| outcome.healthy_probe_ratio)
            .filter(|ratio| *ratio > 0.0);
        Self {
            seeds: outcomes.len(),
            avoidable_s: totals.avoidable_s,
            median_ratio: ratios.get(ratios.len() / 2).copied(),
            healthy_probe_ratio: probes.clone().sum::<f64>() / probes.count() as f64,
        }
    }
}

impl IncidentsArgs {
    pub(super) fn run(&self) -> anyhow::Result<bool> {
        let bar = progress::create_bar(self.seeds, "incidents");
        let outcomes = run_in_parallel(
            self.first_seed..self.first_seed.saturating_add(self.seeds),
            self.threads.unwrap_or_else(default_thread_count),
            &|seed| (seed, self.incident(seed).run(History::default()).0),
            &|_| {
                bar.inc(1);
                true
            },
        );
        bar.finish_and_clear();
        let mut totals = Totals::default();
        outcomes
            .iter()
            .for_each(|(_, outcome)| totals.add(&outcome.totals));
        let (by_brake, violating): (Vec<&(u64, Outcome)>, Vec<_>) = (outcomes.iter())
            .filter(|(_, outcome)| !outcome.violations.is_empty())
            .partition(|(_, outcome)| outcome.violations.iter().all(|it| it.is_due_to_brake));
        let [by_brake, violating] =
            [by_brake, violating].map(|all| Vec::from_iter(all.iter().map(|it| it.0)));

        let groups = self.summarize(&outcomes);
        let mut traced = None;
        let mut stories = Vec::new();
        for &seed in violating.iter().chain(&by_brake).take(self.stories) {
            let (incident, violation) = self
                .incident(seed)
                .shrink()
                .context("a seed is not deterministic")?;
            let replay = self.replay_command(seed);
            stories.push(format!(
                "{incident}\n{}\nReplay: {replay}",
                violation.describe(&incident)
            ));
            traced.get_or_insert(incident);
        }
        if let Some(path) = &self.trace {
            write_trace(
                &traced.unwrap_or_else(|| self.incident(self.first_seed)),
                path,
            )?;
        }
        if self.json {
            let result = json!({
                "seeds": self.seeds,
                "totals": totals,
                "by_kind": groups,
                "violating_seeds": violating,
                "seeds_delayed_by_the_brake": by_brake,
                "stories": stories,
            });
            println!("{result}");
        } else {
            stories.iter().for_each(|story| println!("{story}\n"));
            print_totals(&totals);
            print_groups(&groups);
            println!(
                "Seeds that violate the bound: {} of {} {violating:?}",
                violating.len(),
                self.seeds
            );
            println!(
                "Further seeds that violate it only through the brake's waits: {}",
                by_brake.len()
            );
        }
        Ok(violating.is_empty())
    }

    fn incident(&self, seed: u64) -> Incident {
        let mut incident = match self.known {
            Some(known) => known.with_seed(seed),
            None if self.no_background => Incident::draw(seed, self.settings),
            None => Incident::draw(seed, self.settings).with_background(),
        };
        if self.known.is_none() && !self.same_addresses {
            incident = incident.with_partial_holders();
        }
        if self.no_background {
            incident.repair_background();
        }
        if self.avoid {
            incident.enable_avoidance();
        }
        incident
    }

    /// Groups the `outcomes` by kind of event. An incident counts for each of its kinds.
    fn summarize(&self, outcomes: &[(u64, Outcome)]) -> BTreeMap<&'static str, Group> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (seed, outcome) in outcomes {
            for kind in self.incident(*seed).kinds().into_iter().chain(["all"]) {
                groups.entry(kind).or_default().push(outcome);
            }
        }
        groups
            .into_iter()
            .map(|(kind, outcomes)| (kind, Group::new(&outcomes)))
            .collect()
    }

    fn replay_command(&self, seed: u64) -> String {
        let (flag, value) = match self.known {
            Some(known) => ("known", known.to_possible_value()),
            None => ("settings", self.settings.to_possible_value()),
        };
        let value = value.expect("no value is skipped");
        format!(
            "watchfire-sim incidents --{flag} {}{} --seeds 1 --first-seed {seed} --trace history.txt",
            value.get_name(),
            " --no-background".repeat(self.no_background.into())
                + &" --same-addresses".repeat(self.same_addresses.into())
                + &" --avoid".repeat(self.avoid.into())
        )
    }
}

fn write_trace(incident: &Incident, path: &Path) -> anyhow::Result<()> {
    let context = || format!("cannot write the history to {}", path.display());
    let file = BufWriter::new(File::create(path).with_context(context)?);
    let (_, trace) = incident.run(History::with_sink(Box::new(file)));
    trace.finish().with_context(context)
}

fn print_totals(totals: &Totals) {
    println!(
        "{:<42}{:>12}{:>15}{:>8}",
        "", "Watchfire", "HAProxy alone", "Ratio"
    );
    let print = |name: &str, pair: Pair| {
        let ratio = if pair.control > 0.0 {
            format!("{:.3}", pair.ratio())
        } else {
            "-".to_owned()
        };
        println!(
            "{name:<42}{:>12.1}{:>15.1}{ratio:>8}",
            pair.watchfire, pair.control
        );
    };
    print("Failed traffic (s of one pool)", totals.failed_s);
    print(
        "Avoidably failed traffic (s of one pool)",
        totals.avoidable_s,
    );
    print(
        "Probes in an interval before the incident",
        totals.steady_probes,
    );
    print(
        "Probes during the incident and recovery",
        totals.incident_probes,
    );
}

fn print_groups(groups: &BTreeMap<&str, Group>) {
    println!(
        "\nEvent                   Seeds  Ratio of sums  Median ratio  Probes of healthy origins"
    );
    let format = |ratio: f64| {
        if ratio.is_nan() {
            "-".to_owned()
        } else {
            format!("{ratio:.3}")
        }
    };
    for (kind, group) in groups {
        let [sum, median, probes] = [
            group.avoidable_s.ratio(),
            group.median_ratio.unwrap_or(f64::NAN),
            group.healthy_probe_ratio,
        ]
        .map(format);
        println!(
            "{kind:<22}{:>7}{sum:>15}{median:>14}{probes:>27}",
            group.seeds
        );
    }
    println!();
}

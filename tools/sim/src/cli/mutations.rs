//! The `mutations` subcommand, which verifies that the oracles detect deliberately injected bugs.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::Args;
use serde_json::json;
use watchfire_sim::agent::{Mutation, ensure_mutations_supported};
use watchfire_sim::{mutate, run};

use super::progress;

/// Options of `mutations`.
#[derive(Debug, Args)]
pub(crate) struct MutationsArgs {
    /// Test only the mutations in this comma-separated list.
    #[arg(long, value_delimiter = ',', value_parser = super::run::parse_mutation)]
    only: Vec<Mutation>,
    /// Number of worker threads [default: one per CPU].
    #[arg(long)]
    threads: Option<usize>,
    /// Print the result as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

impl MutationsArgs {
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        ensure_mutations_supported().map_err(anyhow::Error::msg)?;
        let wanted: Vec<Mutation> = Mutation::ALL
            .iter()
            .copied()
            .filter(|mutation| self.only.is_empty() || self.only.contains(mutation))
            .collect();
        let bar = progress::create_bar(wanted.len() as u64, "bugs");
        let next = AtomicUsize::new(0);
        let results = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for _ in 0..self
                .threads
                .unwrap_or_else(run::default_thread_count)
                .max(1)
            {
                scope.spawn(|| {
                    while let Some(&mutation) = wanted.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let result = mutate::test_mutation(mutation);
                        bar.inc(1);
                        bar.suspend(|| print_mutation_result(&result));
                        results
                            .lock()
                            .expect("the mutex is not poisoned")
                            .push(result);
                    }
                });
            }
        });
        bar.finish_and_clear();
        let results = results.into_inner().expect("the mutex is not poisoned");
        let found: BTreeMap<&str, u64> = results
            .iter()
            .filter_map(|result| Some((result.mutation.as_str(), result.seeds?)))
            .collect();
        let names: Vec<&str> = wanted.iter().map(|mutation| mutation.as_str()).collect();
        let missed: Vec<&str> = names
            .iter()
            .copied()
            .filter(|name| !found.contains_key(name))
            .collect();
        if self.json {
            println!(
                "{}",
                json!({ "mutations": names, "found": found, "missed": missed })
            );
        } else {
            println!(
                "{} bugs, {} found, missed: {missed:?}",
                names.len(),
                found.len()
            );
        }
        Ok(missed.is_empty())
    }
}

fn print_mutation_result(result: &mutate::MutationResult) {
    let name = result.mutation.as_str();
    match (&result.seeds, &result.message) {
        (Some(seeds), Some(message)) => {
            eprintln!("{name:<26} found after {seeds} seeds: {message}")
        }
        _ => eprintln!(
            "{name:<26} SURVIVED {} seeds",
            mutate::seed_limit(result.mutation)
        ),
    }
}

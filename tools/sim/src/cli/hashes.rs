//! The `hashes` subcommand, whose output shows whether two builds behave equally.

use std::fs::File;
use std::io::BufWriter;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use serde_json::json;
use watchfire_sim::hashes::hash_seed;
use watchfire_sim::run::{default_thread_count, run_in_parallel};
use watchfire_sim::trace::History;

use super::progress;

/// Options of `hashes`.
#[derive(Debug, Args)]
pub(crate) struct HashesArgs {
    /// Number of consecutive seeds to run.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// First seed to run.
    #[arg(long, default_value_t = 0)]
    first_seed: u64,
    /// Run only the first seed, and write its outputs and table entries to this file.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Print one JSON object per seed.
    #[arg(long)]
    json: bool,
}

impl HashesArgs {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        if let Some(path) = &self.trace {
            let context = || format!("failed to write the trace to {}", path.display());
            let file = BufWriter::new(File::create(path).with_context(context)?);
            let (.., trace) = hash_seed(self.first_seed, History::with_sink(Box::new(file)));
            return trace.finish().with_context(context);
        }
        let bar = progress::create_bar(self.seeds, "seeds");
        let results = run_in_parallel(
            self.first_seed..self.first_seed.saturating_add(self.seeds),
            default_thread_count(),
            &|seed| (seed, hash_seed(seed, History::default())),
            &|_| {
                bar.inc(1);
                true
            },
        );
        bar.finish_and_clear();
        if !self.json {
            println!(
                "  seed kind     {:<16} {:<16} {:<16} {:<16} {:<16} avoidances local Downs",
                "entries", "writes", "probes", "datagrams", "events"
            );
        }
        for (seed, (kind, hashes, _)) in results {
            if self.json {
                println!("{}", json!({"seed": seed, "kind": kind, "hashes": hashes}));
            } else {
                println!(
                    "{seed:>6} {kind:<8} {:016x} {:016x} {:016x} {:016x} {:016x} {:>10} {:>11}",
                    hashes.entries,
                    hashes.writes,
                    hashes.probes,
                    hashes.datagrams,
                    hashes.events,
                    hashes.avoidances,
                    hashes.local_downs
                );
            }
        }
        Ok(())
    }
}

//! `compare`: compares the membership protocol with foca.

use clap::Args;
use serde_json::{Value, json};
use watchfire_sim::compare::Contestant;
use watchfire_sim::compare::net::LinkQuality;
use watchfire_sim::compare::scenario::Slowness;

use super::progress;

/// Options of `compare`.
#[derive(Debug, Args)]
pub(crate) struct Compare {
    /// POP sizes for the crash and idle runs, as a comma-separated list.
    #[arg(long, value_delimiter = ',', default_value = "16,64,168")]
    nodes: Vec<usize>,
    /// Number of crashes per POP size and implementation.
    #[arg(long, default_value_t = 10)]
    seeds: u64,
    /// POP size for the runs with slow members or packet loss.
    #[arg(long, default_value_t = 64)]
    mistakes_nodes: usize,
    /// Duration of the runs with slow members or packet loss, in seconds.
    #[arg(long, default_value_t = 300)]
    mistakes_s: u64,
    /// Numbers of slow members, as a comma-separated list.
    #[arg(long, value_delimiter = ',', default_value = "1,4,8,16")]
    slow: Vec<usize>,
    /// Time for which a slow member is blocked in each cycle, in milliseconds.
    #[arg(long, default_value_t = 8_192)]
    blocked_ms: u64,
    /// Time for which a slow member runs in each cycle, in milliseconds.
    #[arg(long, default_value_t = 64)]
    running_ms: u64,
    /// Print the result as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

impl Compare {
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        let loss_rates = [0.05, 0.2];
        let each = self.nodes.len() * 2 + self.slow.len() + loss_rates.len();
        let bar = progress::create_bar((each * Contestant::ALL.len()) as u64, "runs");
        let mut rows = Vec::new();
        let mut add = |line: String, row: Value| {
            bar.inc(1);
            bar.suspend(|| println!("{line}"));
            rows.push(row);
        };
        for contestant in Contestant::ALL {
            let who = contestant.as_str();
            for &n in &self.nodes {
                let found = contestant.measure_detection(n, LinkQuality::default(), 0..self.seeds);
                let ms = |sample: &watchfire_sim::stats::Sample, share| {
                    sample.percentile(share).map(f64::round)
                };
                let row = json!({
                    "contestant": contestant, "scenario": "crash", "nodes": n,
                    "first_ms_p50": ms(&found.first_ms, 0.5), "all_ms_p50": ms(&found.all_ms, 0.5),
                    "all_ms_max": ms(&found.all_ms, 1.0), "missed": found.missed,
                });
                add(
                    format!(
                        "{who:<20} {n:>5} members, crash: first {} ms, all {} ms (worst {} ms), missed {}",
                        row["first_ms_p50"], row["all_ms_p50"], row["all_ms_max"], found.missed
                    ),
                    row,
                );
                let idle = contestant.measure_idle_traffic(n, LinkQuality::default(), 0);
                add(
                    format!(
                        "{who:<20} {n:>5} members, idle: {:.1} packets/s, {:.0} bytes/s",
                        idle.packets_per_s, idle.bytes_per_s
                    ),
                    json!({
                        "contestant": contestant, "scenario": "idle", "nodes": n,
                        "packets_per_s": idle.packets_per_s, "bytes_per_s": idle.bytes_per_s,
                    }),
                );
            }
            let n = self.mistakes_nodes;
            let settings = self.slow.iter().map(|&members| (members, 0.0));
            for (members, loss) in settings.chain(loss_rates.map(|loss| (0, loss))) {
                let slowness = Slowness {
                    members,
                    blocked_us: self.blocked_ms * 1_000,
                    running_us: self.running_ms * 1_000,
                };
                let impairment = LinkQuality {
                    loss,
                    ..LinkQuality::default()
                };
                let mistakes =
                    contestant.count_false_positives(n, impairment, slowness, self.mistakes_s, 0);
                add(
                    format!(
                        "{who:<20} {n:>5} members, {members} slow, {:.0} % loss, {} s: {} suspicions, {} deaths of healthy members ({} at healthy ones)",
                        loss * 100.0,
                        self.mistakes_s,
                        mistakes.suspicions,
                        mistakes.false_positives,
                        mistakes.at_healthy
                    ),
                    json!({
                        "contestant": contestant, "scenario": "mistakes", "nodes": n,
                        "slow": members, "loss": loss, "seconds": self.mistakes_s,
                        "suspicions": mistakes.suspicions,
                        "false_positives": mistakes.false_positives,
                        "at_healthy": mistakes.at_healthy,
                    }),
                );
            }
        }
        bar.finish_and_clear();
        if self.json {
            println!("{}", json!({ "rows": rows }));
        }
        Ok(true)
    }
}

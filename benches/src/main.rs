//! Watchfire's benchmarks. Each subcommand prints a table, or with `--json` one JSON object on its
//! last line.

mod agent;
mod core_micro;
mod memory;
mod nginx_origin;
mod pools;
mod probe;
mod progress;
mod table;
mod tls;

use std::process::ExitCode;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "\
usage: watchfire-benches <agent|memory|pools|probe|tls|table|core> [options]

  agent  Measure the throughput and cost of `watchfire run`, beside HAProxy
  memory Measure the memory per origin in a POP, before and after reloads
  pools  Measure the memory of declared pools, and the cost and the delay of a change
  probe  Compare the probe engine with a minimal io_uring loop
  tls    Measure full TLS handshakes and session resumption in `watchfire run`
  table  Compare table lookups with hash maps
  core   Measure replication, ownership and the probe history

Every subcommand accepts --json, and all but `core` list their other options with --help.
For reliable results, build with --release and run on an otherwise idle machine.";

fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let subcommand = args.next().unwrap_or_default();
    let result = match subcommand.as_str() {
        "agent" => agent::run(args),
        "probe" => probe::run(args),
        // `probe` uses this internal subcommand to start its origins.
        "probe-farm" => probe::farm::serve(args),
        // The cost gate runs this subcommand under callgrind.
        "workload" => probe::workload::play(),
        "memory" => memory::run(args),
        "pools" => pools::run(args),
        "table" => table::run(args),
        "tls" => tls::run(args),
        "core" => {
            core_micro::run(args.any(|arg| arg == "--json"));
            Ok(())
        }
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::FAILURE;
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("watchfire-benches {subcommand}: {error}");
            ExitCode::FAILURE
        }
    }
}

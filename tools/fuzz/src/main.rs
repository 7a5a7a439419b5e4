//! A mutation fuzzer for the parsers of origin responses and operator input. It builds with the
//! same compiler as the rest of the workspace. Most targets feed a response to one kind of check,
//! whose probe must report exactly one result for any input.
//!
//! The seed determines all inputs. If an input fails, the fuzzer prints it and exits with status 1.

mod mutate;
mod origin;
mod reports;
mod resolver;
mod targets;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use nix::time::{ClockId, clock_gettime};

use mutate::Mutator;
use targets::FuzzTarget;

/// The CPU time limit for one input. A slower input counts as a failure.
const SLOW: Duration = Duration::from_secs(2);

#[derive(Parser)]
#[command(version, about)]
struct Options {
    /// Which targets; all if none is named
    targets: Vec<String>,
    /// CPU time for each
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Where the inputs begin
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let all = targets::all();
    if let Some(unknown) = options
        .targets
        .iter()
        .find(|name| !all.iter().any(|target| target.name == **name))
    {
        let names: Vec<_> = all.iter().map(|target| target.name).collect();
        eprintln!(
            "error: no target {unknown}; choose among {}",
            names.join(", ")
        );
        return ExitCode::from(2);
    }
    let wanted = |target: &&FuzzTarget| {
        options.targets.is_empty() || options.targets.iter().any(|name| name == target.name)
    };
    let budget = Duration::from_secs(options.seconds);
    let sound = all
        .iter()
        .filter(wanted)
        .all(|target| run(target, budget, options.seed));
    ExitCode::from(u8::from(!sound))
}

/// Fuzzes `target` for `budget` of CPU time. Returns `false` as soon as an input panics or is too
/// slow.
fn run(target: &FuzzTarget, budget: Duration, seed: u64) -> bool {
    let mut mutator = Mutator::new(seed);
    let begun = cpu_time();
    let mut inputs = 0_u64;
    while cpu_time() - begun < budget {
        let input = match target.corpus.get(inputs as usize) {
            Some(seed) => seed.to_vec(),
            None => mutator.input(target.corpus),
        };
        let started = cpu_time();
        let whole = catch_unwind(AssertUnwindSafe(|| (target.take)(&input)));
        let took = cpu_time() - started;
        if whole.is_err() || took > SLOW {
            println!(
                "{}: input {inputs} of seed {seed} fails ({took:?}):",
                target.name
            );
            println!("{}", String::from_utf8_lossy(&input).escape_debug());
            println!("{input:02x?}");
            return false;
        }
        inputs += 1;
    }
    println!("{}: {inputs} inputs, no finding", target.name);
    true
}

/// Returns the CPU time of the calling thread. Wall-clock time is unsuitable, because a busy
/// machine may suspend the thread for seconds.
fn cpu_time() -> Duration {
    let used = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID);
    used.expect("Linux keeps CPU time").into()
}

//! Defines the command line and dispatches to the subcommands.

mod churn;
mod cost_benchmarks;
mod costs;
mod endure;
mod exhaustive;
mod explore;
mod flaky;
mod hashes;
mod incidents;
mod instructions;
mod mutations;
mod names;
mod progress;
mod report;
mod retention;
mod run;
mod shortage;
mod storm;
mod storms;
mod switches;
mod traffic;

use clap::{Parser, Subcommand};

/// Simulate a POP in virtual time, inject faults, and check the protocol's invariants.
///
/// The simulator runs the production protocol code. The same options and seed produce the same
/// events on every machine, and a failed run prints the command that replays it.
#[derive(Debug, Parser)]
#[command(version, after_help = EXAMPLES)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

const EXAMPLES: &str = "\
Examples:
  Run the standard workload without faults:
    watchfire-sim run --nodes 24 --checks 200 --seeds 20
  Run 1,000 seeds with all faults:
    watchfire-sim run --nodes 24 --checks 200 --seeds 1000 --faults all --json
  Run fresh seeds with all faults for ten minutes:
    watchfire-sim explore --for 10m
  Drop 20 % of the datagrams and cut one agent off from the origins:
    watchfire-sim run --faults loss,blind --loss 0.2
  Write the events of one seed to a file:
    watchfire-sim run --seeds 1 --first-seed 17 --faults all --trace history.txt
  Count the failed client requests in 100 generated incidents:
    watchfire-sim incidents --seeds 100
  Verify that the simulator detects injected bugs (needs the Cargo feature `mutations`):
    watchfire-sim mutations
  Slow down 96 agents that share two cores, and check that the POP recovers:
    watchfire-sim storm --nodes 96 --checks 2000 --cores 2 --scenario slow-all

Exit status: 0 if all checks passed, 1 if a check failed, 2 if the simulator could not run.";

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the standard workload, with optional faults.
    ///
    /// The agents start and converge. One origin fails and recovers, and then half of the origins
    /// fail and recover. One agent is killed and restarted, and an idle period follows.
    ///
    /// Some faults, such as packet loss, last for the whole run. The other faults occur in an
    /// additional phase before the first origin fails.
    Run(run::RunArgs),
    /// Run fresh seeds of the standard workload for a given time.
    ///
    /// The first seed is taken from the clock, so each call covers new schedules. For each seed
    /// that fails, the output includes a command that replays it.
    Explore(explore::ExploreArgs),
    /// Generate incidents, and compare the failed client requests with those of HAProxy alone.
    ///
    /// Each seed draws a site and up to three overlapping events. Every server has a modelled
    /// HAProxy that Watchfire drives, and controls that run their own checks. The command fails if
    /// a seed exceeds the bound for another reason than the brake's waits. It shrinks such seeds to
    /// short stories.
    Incidents(incidents::IncidentsArgs),
    /// Measure how fast verdicts reach all tables while they change continuously.
    ///
    /// The output also has the gossip traffic of one agent. The command fails if a verdict does not
    /// reach every table.
    Churn(churn::ChurnArgs),
    /// Measure the gossip while origins with early avoidance keep failing briefly.
    Flaky(flaky::FlakyArgs),
    /// Count the probes of healthy origins that answer some requests with errors.
    ///
    /// With independent errors, the command fails if an origin receives too many probes, or if the rate
    /// that `watchfire status` would show is wrong by more than 10 %.
    Traffic(traffic::TrafficArgs),
    /// Hash the table writes, probes and datagrams of incidents, reports, traffic and faults.
    ///
    /// A refactoring changes no behaviour if the output stays equal. If a seed differs, compare its
    /// `--trace` from both builds.
    Hashes(hashes::HashesArgs),
    /// Verify the switches between a verdict and a proxy's own check, in every reachable state.
    ///
    /// The command fails if a sequence of events breaks a property, or if a seeded bug is not found.
    Switches(switches::SwitchesArgs),
    /// Measure gossip and probes while the announced addresses of host names differ and move.
    Names(names::NamesArgs),
    /// Measure gossip and probes while the pools that proxies declare change all the time.
    Pools(names::PoolsArgs),
    /// Verify that the simulator detects deliberately injected bugs.
    ///
    /// Each bug (a mutation) is enabled in turn until a seed detects it. The command fails if a bug
    /// remains undetected after all of its seeds.
    Mutations(mutations::MutationsArgs),
    /// Run one overload scenario, in which every operation costs simulated CPU time.
    ///
    /// The output shows the traffic, probes and CPU use of the agents in windows of 10 s. The run
    /// passes if all bounds are met and, at the end, no member is suspected and exactly one agent
    /// probes each check.
    Storm(storm::StormArgs),
    /// Run many overload scenarios, one per seed.
    ///
    /// The seed selects the scenario, the size of the POP, and whether the agents have one core
    /// each or share two cores. For each failed run, the output includes a command that replays it.
    Storms(storms::StormsArgs),
    /// Play the lab's full-size workload while the agents get only a part of the CPU time that they need.
    ///
    /// The command fails if a verdict is lost, if a running member is declared dead, if the gossip
    /// grows by more than half, or if the delays are not normal 30 s after the shortage.
    Shortage(shortage::ShortageArgs),
    /// Count the agents' instructions for an idle second, a verdict change, a vote and a test of the path.
    ///
    /// The command needs valgrind. It fails if a count grows by more than half for ten times the checks.
    Instructions(instructions::InstructionsArgs),
    /// Measure the CPU costs that `storm` simulates.
    ///
    /// The command measures encryption, decryption, replication and membership changes on this
    /// machine. It prints a cost file in which the other values keep their built-in defaults.
    Costs(costs::CostsArgs),
    /// Explore every ordering of replication events among three agents.
    ///
    /// The events are writes, releases, pulls, message loss and duplication, restarts and garbage
    /// collection for one check. The command fails if two agents have the same version vector but
    /// different state.
    Exhaustive(exhaustive::Exhaustive),
    /// Check that repeated restarts of an agent do not grow the state of its peers.
    ///
    /// The command restarts one of four agents. The state of the other agents must have the same
    /// size after all restarts as after the first 100.
    Endure(endure::Endure),
    /// Check that the replicated state shrinks back after a period of faults.
    ///
    /// The command injects crashes, partitions and configuration changes, and then leaves the POP
    /// idle. It fails unless every agent returns to one slot per check within 25 minutes.
    Retention(retention::RetentionArgs),
    /// Run the benchmark simulations and write `simulation.md` with SVG charts.
    Report(report::ReportArgs),
}

impl Cli {
    /// Runs the selected subcommand, and returns whether all of its checks passed.
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        match self.command {
            Command::Run(run) => run.run(),
            Command::Explore(explore) => explore.run(),
            Command::Incidents(incidents) => incidents.run(),
            Command::Churn(churn) => churn.run(),
            Command::Flaky(flaky) => {
                flaky.run();
                Ok(true)
            }
            Command::Traffic(traffic) => Ok(traffic.run()),
            Command::Hashes(hashes) => hashes.run().map(|()| true),
            Command::Switches(switches) => Ok(switches.run()),
            Command::Pools(pools) => {
                pools.run();
                Ok(true)
            }
            Command::Names(names) => {
                names.run();
                Ok(true)
            }
            Command::Retention(retention) => retention.run(),
            Command::Mutations(mutations) => mutations.run(),
            Command::Storm(storm) => storm.run(),
            Command::Storms(storms) => storms.run(),
            Command::Shortage(shortage) => shortage.run(),
            Command::Instructions(instructions) => instructions.run(),
            Command::Costs(costs) => costs.run(),
            Command::Exhaustive(exhaustive) => exhaustive.run(),
            Command::Endure(endure) => endure.run(),
            Command::Report(report) => report.run(),
        }
    }
}

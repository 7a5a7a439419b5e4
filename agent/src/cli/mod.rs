//! The command-line interface, with one module per subcommand or group of subcommands.

// The standard print macros panic on a closed pipe. Use `outln!` and `errln!`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

#[macro_use]
mod text;

mod added_origins;
#[cfg(feature = "demo")]
mod bench;
mod check;
mod client;
mod configure;
mod convert;
#[cfg(feature = "demo")]
mod demo;
mod doctor;
mod drain;
mod everywhere;
mod generate;
mod history;
mod init;
mod member;
mod origin;
mod outages;
mod output;
mod page;
mod probe_history;
mod report;
mod request;
mod routing;
mod run;
mod serve;
mod similar_names;
mod span_events;
mod status;
mod sync;
mod table;
mod target;
mod target_list;
mod time;
mod top;
mod transcript;
mod upgrade;
mod why;

use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};

use self::client::ClientOptions;
use self::output::Failure;
use self::text::MANUAL_DIR;

#[cfg(feature = "demo")]
const DEMO_HINT: &str = "To try Watchfire without any configuration, run `watchfire demo`.";
#[cfg(not(feature = "demo"))]
const DEMO_HINT: &str = "";

/// Check the health of origins and share the results among the servers of a POP.
///
/// Watchfire runs one agent on each server of a point of presence (POP). The agents divide the
/// health checks among themselves, so that each origin (backend server) is probed by one agent.
/// Every agent writes the verdicts of all origins to a shared-memory table, which the local proxy
/// reads.
#[derive(Parser)]
#[command(
    name = "watchfire",
    version = watchfire_daemon::version::VERSION,
    before_help = DEMO_HINT,
    after_help = format!("Monitor a URL, without any files:\n  \
                          watchfire run https://example.com/\n\n\
                          Set up and start an agent:\n  \
                          watchfire init --from /etc/haproxy/haproxy.cfg\n  \
                          watchfire run\n\n\
                          Inspect a running agent:\n  \
                          watchfire status\n  \
                          watchfire why shop-1\n  \
                          watchfire top\n  \
                          watchfire table get shop-1 --table /run/watchfire/table\n\n\
                          The packages install the manual in {MANUAL_DIR}.")
)]
struct Cli {
    #[command(subcommand)]
    subcommand: CliCommand,
}

#[derive(Subcommand)]
enum CliCommand {
    /// Create the configuration for a POP, optionally from a proxy's configuration or a control plane.
    ///
    /// This subcommand creates agent.toml, a gossip key and the directory origins.d. The same files
    /// work on every server of the POP. Existing files are never overwritten. With --from, it also
    /// converts the proxy's health checks to origins, and prints the lines to add to the proxy.
    ///
    /// For your own proxy, --from takes a URL or a file in the format of Prometheus service discovery.
    /// The subcommand then turns on early avoidance, and prints the probes and the names of the pools.
    Init(init::Options),
    /// Run the agent in the foreground.
    ///
    /// The agent joins the other agents of the POP, probes its share of the origins, and writes the
    /// verdict of every origin to the shared-memory table. The agent logs to standard error. To
    /// include debug messages in the log, set the environment variable RUST_LOG=debug.
    Run(run::Options),
    /// Run a self-contained demonstration on this machine (about 20 seconds).
    ///
    /// The demo starts several agents and a set of test origins on loopback addresses. It makes
    /// some origins fail and recover, kills and restarts one agent, and then prints a report. The
    /// figures in the report come from the test origins' request log and from the agents'
    /// shared-memory tables.
    #[cfg(feature = "demo")]
    Demo(demo::DemoOptions),
    /// Probe a target once and print the result.
    ///
    /// This subcommand uses the same probing code as the agent, and it needs no running agent
    /// unless you pass --everywhere. The output shows the timing of each phase, the TLS
    /// certificates, and the data that was sent and received. The result does not change the
    /// verdict of any origin.
    Check(check::Options),
    /// Show the status of the running agent and of its POP.
    ///
    /// The output begins with what needs attention, such as the origins that are Down, and names the
    /// runbook's section for each. Without --all, it fits 24 lines of 80 columns.
    Status(status::Options),
    /// Explain the verdict of an origin.
    ///
    /// The output shows the reason for the verdict, the definition of the check, the member that
    /// probes the origin, and the recent changes of the verdict. If the local agent has probed the
    /// origin, the output also shows its recent probes and the origin's responses.
    Why(why::WhyOptions),
    /// Show a live view of members, failing origins and verdict changes.
    ///
    /// Press ? to list the keyboard shortcuts, and press q to quit. To disable colours, set the
    /// environment variable NO_COLOR=1. If standard output is not a terminal, `watchfire top`
    /// prints one screen and exits. With --json, `watchfire top` prints the data for one screen and
    /// exits.
    Top(top::Options),
    /// Print the URL of the agent's status page.
    ///
    /// The agent serves the status page on the address in the `admin.listen` setting. The printed
    /// URL contains a read-only access key, which is derived from the admin token in
    /// `admin.token_file`. Replacing the admin token invalidates the access key.
    Page(page::Options),
    /// List the outages of the whole POP, and summarize the downtime.
    ///
    /// The agent combines its history with those of the other members. Each outage has its start,
    /// duration, cause and affected servers. DETECTION is the time from the first failed probe or
    /// failure report until the origin was avoided or Down. Outages that began together are grouped.
    ///
    /// The summary covers only the recorded period. An origin has downtime while it is Down or
    /// avoided on any server, but not while it is drained. A pool is degraded while any of its
    /// origins has downtime, and has downtime while the POP uses none of them.
    Outages(outages::Options),
    /// List recent verdict changes (transitions) of all origins.
    ///
    /// Each agent records up to 64 transitions per origin, including transitions that other members
    /// decided. The recorded transitions persist across restarts of the agent. All times are in
    /// UTC.
    Events(history::EventsOptions),
    /// List the origins whose verdict changed most often.
    ///
    /// An origin is listed only if its verdict changed more than once in the selected period.
    Flapping(history::FlappingOptions),
    /// Override the verdicts of origins, or add and remove origins at run time.
    ///
    /// An override sets the verdict of an origin on every server of the POP, regardless of probe
    /// results. In contrast, `origin add` and `origin remove` affect only the local agent.
    #[command(subcommand)]
    Origin(origin::OriginCommand),
    /// List, evict or forget members of the POP.
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Stop probe results from changing any verdict in the POP.
    ///
    /// Use a freeze before planned network maintenance. During a freeze, probing continues,
    /// overrides still apply, and table entries are flagged as held. An origin that has no
    /// verdict yet can still receive its first verdict. The freeze lasts until you run `watchfire
    /// unfreeze` or the duration given with --for has passed.
    Freeze(origin::Freeze),
    /// End a freeze, so that probe results can change verdicts again.
    Unfreeze(origin::Attribution),
    /// Diagnose problems on this server or in the POP, and suggest remedies.
    ///
    /// `watchfire doctor` examines the kernel, resource limits, the clock, the configuration, the
    /// running agent and the proxy integrations. A running agent tests its own limits. Without one,
    /// `watchfire doctor` tests the limits of its own process. Run it as the agent's user, because
    /// it reads the configuration files. It changes no settings and sends no packets to origins or
    /// other members.
    Doctor(doctor::Options),
    /// Reload the configuration of the running agent.
    ///
    /// The agent validates each origins file separately. If an origins file is invalid, the agent
    /// keeps using the last valid content of that file and still applies the other files. To
    /// preview the changes, run `watchfire config diff`.
    Reload(request::ReloadOptions),
    /// Hand the running agent's checks over to the other members.
    ///
    /// The other members take over the checks, and the verdicts stay as they are. A drained agent
    /// remains a member of the POP and keeps its table up to date. To end the drain, run
    /// `watchfire undrain` or restart the agent.
    Drain(drain::Options),
    /// End a drain, so that the running agent probes origins again.
    Undrain(ClientOptions),
    /// Read verdicts directly from the shared-memory table.
    ///
    /// The `table` subcommands read the table file in the same way as a proxy, so they work even if
    /// the agent is not running.
    #[command(subcommand)]
    Table(table::TableCommand),
    /// Apply the table's verdicts to a running proxy.
    #[command(subcommand)]
    Sync(sync::SyncCommand),
    Serve(serve::Options),
    /// Validate, compare or convert a configuration, or print an example.
    #[command(subcommand)]
    Config(configure::ConfigCommand),
    /// Generate the key that encrypts gossip between agents.
    #[command(subcommand)]
    Key(configure::KeyCommand),
    /// Benchmark probing on this machine.
    #[cfg(feature = "demo")]
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Generate the man pages, shell completions and default agent.toml for a package.
    #[command(hide = true)]
    Generate(generate::Options),
}

/// Parses the command line, runs the selected subcommand and returns its exit status.
pub(crate) fn main() -> ExitCode {
    let outcome = match Cli::parse().subcommand {
        CliCommand::Init(options) => init::run_init_command(&options),
        CliCommand::Run(options) => run::run_agent(&options),
        #[cfg(feature = "demo")]
        CliCommand::Demo(options) => demo::run_demo_command(&options),
        CliCommand::Check(options) => check::run_check_command(&options),
        CliCommand::Status(options) => status::run_status_command(&options),
        CliCommand::Why(options) => why::run_why_command(&options),
        CliCommand::Top(options) => top::run_top_command(&options),
        CliCommand::Page(options) => page::print_status_page_url(&options),
        CliCommand::Outages(options) => outages::run_outages_command(&options),
        CliCommand::Events(options) => history::run_events_command(&options),
        CliCommand::Flapping(options) => history::run_flapping_command(&options),
        CliCommand::Origin(subcommand) => origin::run_origin_command(&subcommand),
        CliCommand::Member(subcommand) => member::run_member_command(&subcommand),
        CliCommand::Freeze(options) => origin::run_freeze_command(&options),
        CliCommand::Unfreeze(options) => origin::run_unfreeze_command(&options),
        CliCommand::Doctor(options) => doctor::run_doctor_command(&options),
        CliCommand::Reload(options) => request::run_reload_command(&options),
        CliCommand::Drain(options) => drain::run_drain_command(&options),
        CliCommand::Undrain(options) => {
            request::send_and_print_result(&options, &watchfire_api::AdminCall::Undrain)
        }
        CliCommand::Table(subcommand) => table::run_table_command(&subcommand),
        CliCommand::Sync(subcommand) => sync::run_sync_command(&subcommand),
        CliCommand::Serve(options) => serve::run_serve_command(&options),
        CliCommand::Config(subcommand) => configure::run_config_command(&subcommand),
        CliCommand::Key(subcommand) => configure::generate_gossip_key(&subcommand),
        #[cfg(feature = "demo")]
        CliCommand::Bench(subcommand) => bench::run_bench_command(&subcommand),
        CliCommand::Generate(options) => generate::generate_package_files(&options, Cli::command()),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Negative) => ExitCode::from(1),
        Err(Failure::Error(error)) => {
            errln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

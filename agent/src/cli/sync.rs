//! `watchfire sync`: applies the table's verdicts to a running proxy.

use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use clap::{Args, Subcommand};
use nix::sys::signal::{SigSet, Signal};
use watchfire_daemon::runtime::{self, JOURNAL_SOCKET, LogFormat, Supervisor};
use watchfire_haproxy::sync::{self, PanicThreshold, Report};

use super::output::{Failure, Format, negative_unless, print_json};
use super::routing::RoutingOptions;
use super::text::{count_with_noun, format_table};
use super::transcript::escape_for_terminal;

#[derive(Subcommand)]
pub(super) enum SyncCommand {
    /// Mark HAProxy's servers up and down through its runtime socket.
    ///
    /// The command runs until it is stopped. It matches each server to the origin named
    /// BACKEND/SERVER, BACKEND/ADDRESS:PORT or ADDRESS:PORT, and disables HAProxy's own check of a
    /// server while its verdict is current. A converted check must first have agreed with HAProxy's.
    /// The command never changes a server's maintenance mode, drain mode or weight.
    ///
    /// On SIGTERM, SIGINT or SIGHUP, the command enables those checks again, marks up the servers
    /// that have no check, and exits.
    #[command(after_help = "Examples:\n  \
                            watchfire sync haproxy /run/haproxy/admin.sock --dry-run --once\n  \
                            watchfire sync haproxy /run/haproxy/admin.sock")]
    Haproxy(HaproxyOptions),
}

#[derive(Args)]
pub(super) struct HaproxyOptions {
    /// Path of HAProxy's `stats socket`, which needs `level admin` except for --dry-run
    socket: PathBuf,
    #[command(flatten)]
    routing: RoutingOptions,
    /// Enter panic mode, which also uses Down servers, if a backend has fewer than COUNT usable
    /// servers
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    at_least: u32,
    /// Set the panic threshold of one backend to a number of servers, or to a percentage such as
    /// 50%; can be repeated
    #[arg(long, value_name = "BACKEND=THRESHOLD", value_parser = parse_panic_threshold)]
    panic: Vec<(String, PanicThreshold)>,
    /// Match a server to the origin NAME only; can be repeated
    #[arg(long, value_name = "BACKEND/SERVER=NAME", value_parser = parse_server_mapping)]
    origin: Vec<(String, String)>,
    /// Interval at which the state of all servers is read from HAProxy, from 100ms to 1h [default:
    /// 1s, or 1ms per server if that is longer]
    #[arg(long, value_name = "DURATION", value_parser = parse_interval)]
    reconcile_interval: Option<Duration>,
    /// Record the changed servers in FILE, so that the next run can restore them after a crash even
    /// if they no longer match an origin
    #[arg(long, value_name = "FILE")]
    state_file: Option<PathBuf>,
    /// Report the servers whose counters show failed connections or error responses to the agent's
    /// reports.socket at SOCKET
    #[arg(long, value_name = "SOCKET")]
    reports: Option<PathBuf>,
    /// Hand the servers that an earlier process changed back to HAProxy, and exit; without
    /// --state-file, enable every disabled check and mark up every server that has no check
    #[arg(long, conflicts_with = "dry_run")]
    restore: bool,
    /// Change nothing, and list the servers for which HAProxy's own check disagrees with Watchfire
    /// whenever that list changes; `watchfire status` shows the totals
    #[arg(long)]
    dry_run: bool,
    /// Print the list once and exit, with status 1 if any server disagrees
    #[arg(long, requires = "dry_run")]
    once: bool,
    #[command(flatten)]
    format: Format,
}

fn parse_server_mapping(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((server, name)) if server.contains('/') && !name.is_empty() => {
            Ok((server.to_owned(), name.to_owned()))
        }
        _ => Err("expected BACKEND/SERVER=NAME, such as shop/web1=shop-1".to_owned()),
    }
}

fn parse_panic_threshold(text: &str) -> Result<(String, PanicThreshold), String> {
    let parsed = text.split_once('=').and_then(|(backend, amount)| {
        let threshold = match amount.strip_suffix('%') {
            Some(percent) => PanicThreshold::Percent(percent.parse().ok().filter(|it| *it <= 100)?),
            None => PanicThreshold::Count(amount.parse().ok()?),
        };
        (!backend.is_empty()).then(|| (backend.to_owned(), threshold))
    });
    parsed.ok_or_else(|| "expected BACKEND=COUNT or BACKEND=PERCENT%, such as shop=50%".to_owned())
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(100)..=Duration::from_secs(3600);
    let interval = humantime::parse_duration(text).ok();
    (interval.filter(|interval| allowed.contains(interval)))
        .ok_or_else(|| "expected a duration from 100ms to 1h, such as 5s".to_owned())
}

impl HaproxyOptions {
    fn to_settings(&self) -> Result<sync::Options, Failure> {
        let mut settings = sync::Options::new(self.socket.clone(), self.routing.table.clone());
        settings.rule = self.routing.pool_rule(self.at_least);
        for (backend, threshold) in &self.panic {
            if settings.panic.insert(backend.clone(), *threshold).is_some() {
                return Err(
                    format!("--panic names the backend {backend:?} twice; remove one").into(),
                );
            }
        }
        settings.reconcile_interval = self.reconcile_interval;
        settings.state_file.clone_from(&self.state_file);
        if let Some(path) = &self.reports {
            watchfire_table::Reporter::open(path).map_err(|error| format!("--reports: {error}"))?;
            settings.reports = Some(path.clone());
        }
        for (server, name) in &self.origin {
            let previous = settings.origins.insert(server.clone(), name.clone());
            if previous.is_some() {
                return Err(
                    format!("--origin names the server {server:?} twice; remove one").into(),
                );
            }
        }
        Ok(settings)
    }
}

pub(super) fn run_sync_command(subcommand: &SyncCommand) -> Result<(), Failure> {
    let SyncCommand::Haproxy(options) = subcommand;
    let settings = options.to_settings()?;
    if options.once {
        let report = sync::compare(&settings)?;
        print_report(&report, options.format)?;
        return negative_unless(report.disagreements.is_empty());
    }
    let stop = spawn_stop_signal_listener()?;
    let format = if options.format.json {
        LogFormat::Json
    } else {
        LogFormat::Text
    };
    let _log = runtime::start_logging(format, JOURNAL_SOCKET.as_ref());
    let supervisor = Supervisor::from_environment();
    let feed_watchdog = || supervisor.iter().for_each(Supervisor::feed_watchdog);
    if options.dry_run {
        return sync::shadow(&settings, &stop, &feed_watchdog, |report| {
            print_report(report, options.format)
        });
    }
    if options.restore {
        return Ok(sync::restore(&settings)?);
    }
    Ok(sync::run(&settings, &stop, &feed_watchdog)?)
}

/// Returns a channel that receives a message on the first SIGTERM, SIGINT or SIGHUP. Call this
/// function before any other thread starts, so that every thread inherits the signal mask.
fn spawn_stop_signal_listener() -> Result<Receiver<()>, Failure> {
    let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]);
    signals.thread_block()?;
    let (sender, receiver) = mpsc::channel();
    std::thread::Builder::new().spawn(move || signals.wait().map(|_| sender.send(())))?;
    Ok(receiver)
}

fn print_report(report: &Report, format: Format) -> Result<(), Failure> {
    if format.json {
        return print_json(report);
    }
    if !report.disagreements.is_empty() {
        let head = ["SERVER", "ORIGIN", "HAPROXY", "WATCHFIRE"];
        let rows = report.disagreements.iter().map(|it| {
            let haproxy = format!("{}: {}", it.haproxy, it.haproxy_reason);
            let watchfire = format!("{}: {}", it.watchfire, it.watchfire_reason);
            // An origin's response can appear in HAProxy's reason.
            let cells = [&it.server, &it.origin, &haproxy, &watchfire];
            cells.map(escape_for_terminal).to_vec()
        });
        outln!("{}", format_table(&head, rows));
    }
    for server in &report.unmatched {
        outln!("{} matches no origin", escape_for_terminal(server));
    }
    let mut left: Vec<_> = report.left_to_haproxy.iter().collect();
    left.sort_by_key(|it| it.cause);
    for servers in left.chunk_by(|a, b| a.cause == b.cause) {
        outln!("Servers that {}:", servers[0].description);
        for it in servers {
            outln!("  {}", escape_for_terminal(&it.server));
        }
    }
    outln!(
        "{}, {} compared, {}, {} unmatched{}",
        count_with_noun(report.servers, "server"),
        report.compared,
        count_with_noun(report.disagreements.len(), "disagreement"),
        report.unmatched.len(),
        if report.fresh {
            ""
        } else {
            "; the table is stale"
        },
    );
    Ok(())
}

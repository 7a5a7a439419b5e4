//! `watchfire-origin`: an origin farm on the command line, controlled by lines
//! on standard input or on a unix socket.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use watchfire_origin::{
    Farm, FarmCommand, FarmOptions, Listen, OriginKind, limits, raise_open_files,
};

/// Serve many test origins on loopback addresses, with faults that can be changed at run time.
#[derive(Debug, Parser)]
#[command(version, after_help = EXAMPLES)]
struct Options {
    /// Address of the first origin; the origins use consecutive addresses in 127.0.0.0/8
    #[arg(long, default_value = "127.20.0.1")]
    first: Ipv4Addr,
    /// Number of origins
    #[arg(long, default_value_t = 1_000)]
    count: u32,
    /// Port of all origins; 0 selects a free port
    #[arg(long, default_value_t = 8080)]
    port: u16,
    /// Protocol of the origins
    #[arg(long, value_enum, default_value_t = KindName::Http)]
    kind: KindName,
    /// Number of server threads
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Pin the server threads to consecutive cores, starting at core N
    #[arg(long, value_name = "N")]
    first_core: Option<usize>,
    /// Listen with one socket per origin (`each`) or one per thread (`wildcard`)
    ///
    /// The fault `refuse` requires `each`. `auto` selects `each` for up to 4,096 origins and
    /// `wildcard` for more.
    #[arg(long, value_enum, default_value_t = ListenName::Auto)]
    listen: ListenName,
    /// Append an access log to this file
    ///
    /// Each line has the origin's index, the start and end time in microseconds of
    /// CLOCK_MONOTONIC, and the user agent.
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
    /// Also accept control commands on this Unix socket
    #[arg(long, value_name = "PATH")]
    control: Option<PathBuf>,
    /// Write the access log and the replies to commands as JSON lines
    #[arg(long)]
    json: bool,
}

const EXAMPLES: &str = "\
Control commands (one per line, on standard input or the control socket):
  fault 0-99 reset-body    Set the fault `reset-body` on origins 0 to 99
  fault 7 slow=300         Delay the responses of origin 7 by 300 ms
  clear 0-49               Remove the faults of origins 0 to 49
  clear all                Remove all faults
  stats                    Print the server's and the kernel's counters as JSON
  quit                     Stop the server

Faults:
  refuse           Refuse connections with a TCP reset
  blackhole        Drop SYN packets
  hang             Read the request and never respond
  half-close       Read the request and shut down the sending side without a response
  reset-PHASE      Reset the connection in PHASE: accept, request, head or body
  close-PHASE      Close the connection normally in PHASE: accept, request, head or body
  slow=MS          Delay the first byte of the response by MS milliseconds
  drip=MS          Send one byte of the response every MS milliseconds
  status=CODE      Respond with the HTTP status CODE
  big-head=BYTES   Respond with a header section of BYTES bytes
  big-body=BYTES   Respond with a body of BYTES bytes
  junk             Respond with bytes that are not HTTP
  1xx              Send status 103 before the final response
  chunked          Respond with valid chunked encoding
  bad-chunked      Respond with invalid chunked encoding
  close-after=N    Close a keep-alive connection without notice after N responses

Examples:
  watchfire-origin --count 10000 --log hits.log
  echo 'fault all hang' | nc -U farm.sock          (with --control farm.sock)

A half-open TCP probe (SYN, SYN-ACK, RST) never reaches the server process. `stats` reports
the kernel's count of these probes as `half_open`, for the whole network namespace.";

#[derive(Clone, Copy, Debug, ValueEnum)]
enum KindName {
    Http,
    Tcp,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ListenName {
    Auto,
    Each,
    Wildcard,
}

fn main() -> ExitCode {
    match run(Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("watchfire-origin: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: Options) -> io::Result<()> {
    raise_open_files()?;
    let farm = Arc::new(Farm::start(FarmOptions {
        first: options.first,
        count: options.count,
        port: options.port,
        kind: match options.kind {
            KindName::Http => OriginKind::Http,
            KindName::Tcp => OriginKind::Tcp,
        },
        threads: options.threads,
        record: options.log.is_some(),
        listen: match options.listen {
            ListenName::Auto => Listen::Auto,
            ListenName::Each => Listen::Each,
            ListenName::Wildcard => Listen::Wildcard,
        },
        first_core: options.first_core,
    })?);
    let stop = Arc::new(AtomicBool::new(false));
    // Bind the control socket first, so that it is ready when the farm is announced.
    let listener = options.control.as_deref().map(control_socket).transpose()?;
    announce(&farm, options.json);
    // The threads that read commands are not joined. They end with the process.
    let (of_stdin, stopped) = (Arc::clone(&farm), Arc::clone(&stop));
    let json = options.json;
    std::thread::spawn(move || run_commands(&of_stdin, &stopped, json, io::stdin(), io::stdout()));
    if let Some(listener) = listener {
        let (of_socket, stopped) = (Arc::clone(&farm), Arc::clone(&stop));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                run_commands(&of_socket, &stopped, json, &stream, &stream);
            }
        });
    }
    let mut log = match &options.log {
        Some(path) => Some(BufWriter::new(
            File::options().append(true).create(true).open(path)?,
        )),
        None => None,
    };
    let mut hits = Vec::new();
    loop {
        // Read the flag first, so that the entries recorded before the stop are still written.
        let last = stop.load(Ordering::Acquire);
        if let Some(log) = &mut log {
            farm.take_hits(&mut hits);
            for hit in hits.drain(..) {
                let who = farm.user_agent(hit.user_agent);
                write_hit(log, hit, &who, options.json)?;
            }
            log.flush()?;
        }
        if last {
            break;
        }
        std::thread::sleep(LOG_INTERVAL);
    }
    if let Some(path) = &options.control {
        std::fs::remove_file(path)?;
    }
    Ok(())
}

/// The interval at which the access log is written to its file. At 100,000 entries per second, the
/// in-memory log reaches its [limit](limits::HITS_MAX) after about fifty intervals.
const LOG_INTERVAL: Duration = Duration::from_millis(200);

fn announce(farm: &Farm, json: bool) {
    let (first, last) = (farm.address(0), farm.address(farm.count() - 1));
    if json {
        println!(
            "{}",
            serde_json::json!({ "first": first, "last": last, "count": farm.count() })
        );
    } else {
        println!("{} origins, {first} to {last}", farm.count());
    }
}

/// Executes each line of `from` as a control command and writes a one-line reply to `to`. The end
/// of the input does not stop the farm.
fn run_commands(farm: &Farm, stop: &AtomicBool, json: bool, from: impl Read, mut to: impl Write) {
    let mut from = BufReader::new(from);
    let mut line = String::new();
    loop {
        line.clear();
        match from
            .by_ref()
            .take(limits::CONTROL_LINE_MAX as u64)
            .read_line(&mut line)
        {
            Ok(0) | Err(_) => return,
            Ok(_) if line.trim().is_empty() => continue,
            Ok(_) => {}
        }
        let command = line.parse::<FarmCommand>();
        let quits = matches!(command, Ok(FarmCommand::Quit));
        let result = command.and_then(|command| command.run(farm));
        let answer = match result {
            Ok(text) if json && !text.starts_with('{') => {
                serde_json::json!({ "ok": text }).to_string()
            }
            Ok(text) => text,
            Err(error) if json => serde_json::json!({ "error": error.to_string() }).to_string(),
            Err(error) => format!("error: {error}"),
        };
        if writeln!(to, "{answer}").and_then(|()| to.flush()).is_err() {
            return;
        }
        if quits {
            stop.store(true, Ordering::Release);
            return;
        }
    }
}

/// Binds the control socket at `path`. Replaces a stale socket file that refuses connections.
fn control_socket(path: &Path) -> io::Result<UnixListener> {
    if path.exists() && UnixStream::connect(path).is_err() {
        std::fs::remove_file(path)?;
    }
    UnixListener::bind(path).map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("cannot take control on {}: {error}", path.display()),
        )
    })
}

fn write_hit(
    log: &mut impl Write,
    hit: watchfire_origin::Hit,
    who: &str,
    json: bool,
) -> io::Result<()> {
    if json {
        let line = serde_json::json!({
            "origin": hit.origin, "at_us": hit.at_us, "ended_us": hit.ended_us, "who": who,
        });
        writeln!(log, "{line}")
    } else {
        writeln!(log, "{} {} {} {who}", hit.origin, hit.at_us, hit.ended_us)
    }
}

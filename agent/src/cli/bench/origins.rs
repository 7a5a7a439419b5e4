//! `watchfire bench origins`: serves the test origins of a benchmark.

use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use watchfire_origin::{
    Farm, FarmEndpoint, FarmOptions, FarmTls, KernelCounts, Listen, OriginKind,
};

use super::limit::percent;
use super::options::{GivenOptions, parse_threads};
use super::origins_load::OriginsSample;
use super::output_file::OutputFile;
use super::signals::catch_stop_signals;
use crate::cli::output::Failure;
use crate::cli::text::shell_quote;

#[derive(Args)]
#[command(after_help = "Examples:\n  \
    watchfire bench origins --listen 192.0.2.10:8080 --threads 4\n  \
    watchfire bench origins --listen 192.0.2.10:8443 --kind https --write-ca ca.pem")]
pub(in crate::cli) struct BenchOriginsOptions {
    #[command(flatten)]
    given: GivenOptions,
    /// Protocol that the test origins serve
    #[arg(long, value_enum, default_value_t = FarmProtocol::Http)]
    kind: FarmProtocol,
    /// Number of test origins, which use consecutive loopback addresses
    #[arg(long, default_value_t = 1_000)]
    count: u32,
    /// Serve one origin at this IP address instead of on loopback, by default on a free port;
    /// anyone who can reach the address can connect
    #[arg(long, value_name = "ADDRESS[:PORT]", value_parser = parse_address)]
    listen: Option<SocketAddr>,
    /// Number of threads that serve the origins
    #[arg(long, default_value_t = 1, value_parser = parse_threads())]
    threads: u16,
    /// Write the certificate of the generated CA to FILE, so that probes can verify the origins
    #[arg(long, value_name = "FILE")]
    write_ca: Option<PathBuf>,
    /// Keep running when standard input is closed; with --listen, that is the default if it is
    /// closed from the start
    #[arg(long)]
    ignore_stdin: bool,
    /// Print only the address, and then a JSON sample for each byte on standard input
    #[arg(long, hide = true)]
    controlled: bool,
}

/// The protocol that the test origins serve.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum FarmProtocol {
    /// Accept TCP connections
    Tcp,
    /// Complete TLS handshakes
    Tls,
    /// Respond to HTTP requests
    Http,
    /// Respond to HTTP requests over TLS
    Https,
}

impl FarmProtocol {
    pub(super) const fn has_tls(self) -> bool {
        matches!(self, Self::Tls | Self::Https)
    }

    /// Returns the number of probes that `farm` has received.
    fn count_probes(self, farm: &Farm) -> u64 {
        match self {
            // A TCP probe ends before `accept`, so only the kernel can count it.
            Self::Tcp => KernelCounts::read().map_or(0, KernelCounts::answered),
            Self::Tls => farm.counts().connections,
            Self::Http | Self::Https => farm.counts().requests,
        }
    }
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let without_port = || {
        text.trim_matches(['[', ']'])
            .parse::<IpAddr>()
            .map(|ip| (ip, 0).into())
    };
    (text.parse().or_else(|_| without_port()))
        .map_err(|_| "specify an IP address with an optional port, such as 192.0.2.10:8080")
}

/// Runs the test origins until a signal arrives or standard input is closed.
pub(super) fn serve(options: &BenchOriginsOptions) -> Result<(), Failure> {
    let farm = Arc::new(start_farm(options)?);
    let kind = options.kind;
    if options.controlled {
        outln!("{}", farm.address(0));
        while io::stdin().read(&mut [0])? > 0 {
            let sample = OriginsSample::take(kind.count_probes(&farm));
            outln!("{}", serde_json::to_string(&sample)?);
        }
        return Ok(());
    }
    let (stop, stopped) = mpsc::channel();
    let stop_on_signal = stop.clone();
    catch_stop_signals(move || {
        let _ = stop_on_signal.send(());
    })?;
    let is_detached = options.ignore_stdin || options.listen.is_some() && is_stdin_closed();
    let first = OriginsSample::take(kind.count_probes(&farm));
    let address = farm.address(0);
    outln!("{address}\n{}", describe_probe_commands(options, address));
    if !is_detached {
        thread::spawn(move || {
            wait_for_end_of_stdin();
            let _ = stop.send(());
        });
    }
    // The output can block, so it has its own thread, which ends with the process.
    thread::spawn(move || print_load(kind, &farm, first));
    Ok(stopped.recv()?)
}

fn start_farm(options: &BenchOriginsOptions) -> Result<Farm, Failure> {
    let is_single = options.listen.is_some();
    if is_single && options.given.contains("count") && options.count != 1 {
        return Err("--listen serves one origin\n  \
                    help: remove --count; `watchfire bench probe` runs many checks of one origin"
            .into());
    }
    let endpoint = FarmEndpoint {
        address: options.listen,
        tls: options.kind.has_tls().then(FarmTls::generate).transpose()?,
    };
    let ca = match (&options.write_ca, &endpoint.tls) {
        (Some(path), Some(tls)) => Some((OutputFile::open(path)?, tls.ca_pem().to_owned())),
        (Some(_), None) => {
            return Err("--write-ca needs TLS\n  help: add --kind https or --kind tls".into());
        }
        (None, _) => None,
    };
    let files = watchfire_origin::raise_open_files()?;
    let count = if is_single { 1 } else { options.count };
    // With a socket for each origin, some threads would be idle, or few files would remain.
    let needs_sharing = count < options.threads.into() || u64::from(count) > files / 2;
    let farm_options = FarmOptions {
        count,
        kind: match options.kind {
            FarmProtocol::Tcp | FarmProtocol::Tls => OriginKind::Tcp,
            FarmProtocol::Http | FarmProtocol::Https => OriginKind::Http,
        },
        threads: options.threads.into(),
        listen: if needs_sharing {
            Listen::Wildcard
        } else {
            Listen::Auto
        },
        ..FarmOptions::default()
    };
    let farm = Farm::start_at(farm_options, endpoint)?;
    if let Some((file, pem)) = ca {
        file.write(pem.as_bytes())?;
    }
    Ok(farm)
}

/// Returns the text with the commands that probe the origin at `address`.
fn describe_probe_commands(options: &BenchOriginsOptions, address: SocketAddr) -> String {
    let kind = options.kind.to_possible_value();
    let kind = kind.expect("no protocol is hidden");
    let (authority, note) = if address.ip().is_unspecified() {
        let note = ", in which HOST is an address of this machine";
        (format!("HOST:{}", address.port()), note)
    } else {
        (address.to_string(), "")
    };
    let url = shell_quote(&format!("{}://{authority}/", kind.get_name()));
    let trust = match &options.write_ca {
        Some(path) => format!(
            " --key server_name={} --key ca_file={}",
            FarmTls::SERVER_NAME,
            shell_quote(&path.to_string_lossy())
        ),
        None if options.kind.has_tls() => " --no-verify".to_owned(),
        None => String::new(),
    };
    format!(
        "Probe it with one of these commands{note}:\n  \
         watchfire bench probe {url}{trust} --rate 1000\n  \
         watchfire bench probe {url}{trust} --sweep --max-rate 200000"
    )
}

/// Returns whether standard input is already at its end, as under nohup or systemd.
fn is_stdin_closed() -> bool {
    let stdin = io::stdin();
    let mut watched = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
    !io::IsTerminal::is_terminal(&stdin)
        && poll(&mut watched, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
        && !matches!(io::stdin().read(&mut [0]), Ok(1))
}

fn wait_for_end_of_stdin() {
    // Reading from the terminal would stop a background job. Without the signal, the read fails.
    let _ = SigSet::from(Signal::SIGTTIN).thread_block();
    while io::copy(&mut io::stdin(), &mut io::sink()).is_err() {
        thread::sleep(Duration::from_secs(1));
    }
}

/// Prints a line for each second in which probes arrive. `first` is the sample at the start.
fn print_load(kind: FarmProtocol, farm: &Farm, first: OriginsSample) {
    let (began, mut last) = (Instant::now(), first.clone());
    loop {
        thread::sleep(Duration::from_secs(1));
        let sample = OriginsSample::take(kind.count_probes(farm));
        if sample.received > last.received {
            if last.received == first.received {
                outln!(
                    "\n    TIME   PROBES/S        TOTAL  CPU OF EACH THREAD (WAITING FOR A CPU)"
                );
            }
            let load = sample.load_since(&last);
            let threads = load.per_thread.iter();
            let threads =
                threads.map(|it| format!("{} ({})", percent(it.cpu), percent(it.run_queue)));
            outln!(
                "{:6.0} s {:10.0} {:12}  {}",
                began.elapsed().as_secs_f64(),
                load.rate_per_s,
                sample.received.saturating_sub(first.received),
                Vec::from_iter(threads).join("  ")
            );
        }
        last = sample;
    }
}

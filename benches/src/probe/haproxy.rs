//! Runs HAProxy as a prober for comparison. Its CPU time comes from `/proc`, and its probes are
//! counted by the kernel and the origin farm.

use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::SocketAddrV4;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use watchfire_origin::KernelCounts;
use watchfire_testkit::ProxyProcess;

use super::contender::{BenchKind, ContenderRun};
use super::farm::FarmProcess;

/// The maximum time that HAProxy may take to load its configuration and send its first probe.
const READING_MOST: Duration = Duration::from_secs(30);

/// The number of servers in one backend. HAProxy's start-up time is quadratic in this number.
const BACKEND_SERVERS: usize = 500;

/// The line that turns TCP checks into HTTP checks.
pub(crate) const HTTP_CHECK: &str = " option httpchk GET /health\n";

/// A running HAProxy process, which is stopped when this value is dropped.
pub(crate) struct HaProxy {
    process: ProxyProcess,
    folder: tempfile::TempDir,
}

impl HaProxy {
    /// Starts HAProxy with one thread on the calling thread's core. It checks the first `origins`
    /// origins of `farm` at a total of `rate_per_s` probes per second.
    pub(super) fn start(
        kind: BenchKind,
        farm: &FarmProcess,
        origins: u32,
        rate_per_s: u32,
    ) -> Result<Self, Box<dyn Error>> {
        let interval_ms = u32::try_from(u64::from(origins) * 1_000 / u64::from(rate_per_s))?;
        let defaults = match kind {
            BenchKind::Tcp => "",
            BenchKind::Http => HTTP_CHECK,
        };
        Self::with_checks(
            defaults,
            "",
            (0..origins).map(|origin| (farm.address(origin), interval_ms)),
        )
    }

    /// Starts HAProxy with one thread on the calling thread's core. Each item of `checks` is the
    /// address of a server and its check interval in milliseconds. `defaults` has further lines for the
    /// `defaults` section, and `options` has further keywords for each server.
    pub(crate) fn with_checks(
        defaults: &str,
        options: &str,
        checks: impl Iterator<Item = (SocketAddrV4, u32)>,
    ) -> Result<Self, Box<dyn Error>> {
        let folder = tempfile::tempdir()?;
        let stats = folder.path().join("stats");
        // HAProxy reserves a file descriptor per server. `maxconn` and `no strict-limits` let it
        // start with more servers than the limit on open files.
        let mut config = format!(
            "global\n quiet\n nbthread 1\n maxconn 100\n no strict-limits\n spread-checks 20\n \
             stats socket {}\ndefaults\n mode tcp\n timeout connect 5s\n timeout server 5s\n \
             timeout client 5s\n timeout check 2s\n",
            stats.display()
        );
        config.push_str(defaults);
        for (index, (address, interval_ms)) in checks.enumerate() {
            if index % BACKEND_SERVERS == 0 {
                writeln!(config, "backend farm{index}")?;
            }
            writeln!(
                config,
                " server s{index} {address} check inter {interval_ms}ms {options}"
            )?;
        }
        Ok(Self {
            process: ProxyProcess::haproxy(folder.path(), &config)?,
            folder,
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Returns an error with HAProxy's log if the process has exited.
    pub(crate) fn ensure_running(&mut self) -> std::io::Result<()> {
        self.process.ensure_running()
    }

    /// Fails unless every server's last check has passed and no check has ever failed.
    pub(crate) fn ensure_checks_pass(&self) -> Result<(), Box<dyn Error>> {
        let mut socket = UnixStream::connect(self.folder.path().join("stats"))?;
        socket.write_all(b"show stat -1 4 -1\n")?;
        let mut csv = String::new();
        socket.read_to_string(&mut csv)?;
        let mut rows = csv
            .trim()
            .lines()
            .map(|line| Vec::from_iter(line.split(',')));
        let header = rows.next().unwrap_or_default();
        let column = |name| (header.iter().position(|it| *it == name)).ok_or("unknown statistics");
        let (status, failures) = (column("check_status")?, column("chkfail")?);
        match rows.find(|row| !row[status].ends_with("OK") || row[failures] != "0") {
            Some(row) => Err(format!(
                "the measurement is invalid because HAProxy's check of {} has the status {} and {} \
                 failures; use an idle machine or a lower --rate-percent",
                row[1], row[status], row[failures]
            )
            .into()),
            None => Ok(()),
        }
    }

    /// Waits for HAProxy's first probe. Loading 10,000 servers takes several seconds on a slow
    /// machine.
    pub(super) fn wait_until_it_checks(
        &mut self,
        kind: BenchKind,
        farm: &mut FarmProcess,
    ) -> Result<(), Box<dyn Error>> {
        let deadline = Instant::now() + READING_MOST;
        while self.watch(kind, farm, Duration::from_millis(100))?.probes == 0 {
            if Instant::now() >= deadline {
                return Err(format!("haproxy checked nothing within {READING_MOST:?}").into());
            }
        }
        Ok(())
    }

    /// Measures HAProxy's probe count and CPU time for the duration `window`.
    pub(super) fn watch(
        &mut self,
        kind: BenchKind,
        farm: &mut FarmProcess,
        window: Duration,
    ) -> Result<ContenderRun, Box<dyn Error>> {
        self.process.ensure_running()?;
        let cpu_before = self.cpu_us()?;
        let (kernel_before, requests_before) = (KernelCounts::read()?, farm.requests()?);
        let began = Instant::now();
        std::thread::sleep(window);
        let cpu_us = self.cpu_us()? - cpu_before;
        let kernel = KernelCounts::read()?.since(kernel_before);
        let requests = farm.requests()? - requests_before;
        let wall_us = began.elapsed().as_micros() as u64;
        let probes = match kind {
            BenchKind::Tcp => kernel.answered(),
            BenchKind::Http => requests,
        };
        Ok(ContenderRun {
            probes,
            failed: 0,
            cpu_us,
            wall_us,
            instructions: None,
        })
    }

    /// Returns the total CPU time of HAProxy's threads in microseconds. It is read from
    /// `schedstat`, which is more precise than the clock ticks in `stat`.
    fn cpu_us(&self) -> Result<u64, Box<dyn Error>> {
        let tasks = PathBuf::from(format!("/proc/{}/task", self.process.pid()));
        let mut sum_ns = 0;
        for task in fs::read_dir(tasks)? {
            let text = fs::read_to_string(task?.path().join("schedstat"))?;
            let on_cpu = text
                .split_ascii_whitespace()
                .next()
                .ok_or("an empty schedstat")?;
            sum_ns += on_cpu.parse::<u64>()?;
        }
        Ok(sum_ns / 1_000)
    }
}

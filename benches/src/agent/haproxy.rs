//! Runs HAProxy's own health checks against the origins of the agent benchmarks.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use watchfire_testkit::{ProxyProcess, program};

use super::Result;
use super::kind::Kind;
use super::origins::Origins;
use super::testbed::{Testbed, run_to_end};
use super::window::Window;
use crate::nginx_origin::SERVER_NAME;
use crate::progress;

const INTERVAL_MS: u32 = 1_000;
/// The number of servers in one backend. HAProxy's start-up time is quadratic in this number.
const BACKEND_SERVERS: u32 = 500;
const HAPROXY_START_TIMEOUT: Duration = Duration::from_secs(90);
/// The time from HAProxy's first check until every server has a session or a connection.
const HAPROXY_WARM_UP: Duration = Duration::from_millis(2_500);

/// Returns whether the installed HAProxy has checks of `kind`.
pub(super) fn supports(kind: Kind) -> Result<bool> {
    Ok(match kind {
        Kind::Tcp | Kind::Http | Kind::Https | Kind::HttpsFull => true,
        Kind::HttpReuse | Kind::HttpsReuse => has_server_keyword("check-reuse-pool")?,
        Kind::GrpcReuse => false,
    })
}

fn has_server_keyword(keyword: &str) -> Result<bool> {
    let mut command = Command::new(program("haproxy"));
    command.args(["-dKcfg", "-q", "-c", "-f", "/dev/null"]);
    // The exit status shows only that the configuration is empty.
    let keywords = String::from_utf8(command.output()?.stdout)?;
    Ok(keywords.contains(&format!("<addr> {keyword}")))
}

/// Returns the first line of `haproxy -v`.
pub(super) fn read_version() -> Result<String> {
    let text = run_to_end(Command::new(program("haproxy")).arg("-v"))?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

/// Returns the lines, mostly of the `defaults` section, that make HAProxy's checks equal the agent's.
fn build_defaults(origins: &Origins) -> Result<String> {
    let kind = origins.kind;
    let mut lines = match kind {
        Kind::Tcp => String::new(),
        _ => " option httpchk GET /health\n".to_owned(),
    };
    if let Some(root) = origins.root_certificate() {
        writeln!(
            lines,
            " default-server ssl verify required ca-file {} verifyhost {SERVER_NAME} \
             check-sni {SERVER_NAME} ciphersuites TLS_AES_128_GCM_SHA256",
            root.display()
        )?;
    }
    if kind == Kind::HttpsFull {
        lines.push_str(" default-server no-ssl-reuse\n");
    }
    if kind.reuses_connections() {
        // Without its own `Connection` header, a check asks the origin to close the connection.
        writeln!(
            lines,
            " mode http\n http-reuse always\n \
             http-check send meth GET uri /health ver HTTP/1.1 hdr host {SERVER_NAME} \
             hdr connection keep-alive\n \
             default-server check-reuse-pool pool-purge-delay 1h"
        )?;
        // By default, idle connections may use only a fifth of the file descriptors.
        lines.push_str(
            "global\n maxconn 4000\n tune.pool-low-fd-ratio 90\n tune.pool-high-fd-ratio 95\n",
        );
    }
    Ok(lines)
}

/// A running HAProxy process, which is stopped when this value is dropped.
pub(super) struct HaProxy {
    process: ProxyProcess,
    folder: TempDir,
}

impl HaProxy {
    /// Starts HAProxy with one thread on the prober's core. It checks the first `servers` origins.
    fn start(testbed: &Testbed, origins: &Origins, servers: u32) -> Result<Self> {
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
        config.push_str(&build_defaults(origins)?);
        // HAProxy 3.2 would otherwise use the slower P-384, and it ignores `curves` in `default-server`.
        let has_curves = origins.kind.uses_tls() && has_server_keyword("curves")?;
        let options = if has_curves { "curves X25519" } else { "" };
        for index in 0..servers {
            if index % BACKEND_SERVERS == 0 {
                writeln!(config, "backend farm{index}")?;
            }
            let address = origins.address(index);
            // HAProxy counts the interval from the end of a check, so the response time is subtracted.
            let interval_ms = INTERVAL_MS - origins.delay_ms(index);
            writeln!(
                config,
                " server s{index} {address} check inter {interval_ms}ms {options}"
            )?;
        }
        let process =
            testbed.on_prober_core(|| ProxyProcess::haproxy(folder.path(), &config))??;
        Ok(Self { process, folder })
    }

    /// Fails unless every server's last check has passed and no check has ever failed.
    pub(super) fn ensure_checks_pass(&self) -> Result<()> {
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
}

/// Starts HAProxy with `servers` servers, each checked once per second, and measures it.
pub(super) fn measure(
    testbed: &Testbed,
    origins: &mut Origins,
    servers: u32,
) -> Result<(HaProxy, Window)> {
    let mut haproxy = HaProxy::start(testbed, origins, servers)?;
    let started = Instant::now();
    let poll = Duration::from_millis(100);
    // Delayed probes of the previous process must not count as the first checks.
    std::thread::sleep(Duration::from_millis(300));
    while Window::measure_for(origins, haproxy.process.pid(), poll)?.rate == 0.0 {
        haproxy.process.ensure_running()?;
        if started.elapsed() > HAPROXY_START_TIMEOUT {
            return Err(format!(
                "HAProxy did not load {servers} servers within {HAPROXY_START_TIMEOUT:?}; \
                 lower --loads or pass --no-haproxy"
            )
            .into());
        }
    }
    std::thread::sleep(HAPROXY_WARM_UP);
    let window = Window::measure_alone(origins, haproxy.process.pid(), testbed.window())?;
    haproxy.process.ensure_running()?;
    let kind = origins.kind.word();
    progress::log(format_args!(
        "{kind} HAProxy, offered {servers}/s: {window}"
    ));
    Ok((haproxy, window))
}

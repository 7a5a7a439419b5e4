//! Runs HAProxy's own health checks against the origins of the agent benchmarks.

use std::fmt::Write as _;
use std::process::Command;
use std::time::{Duration, Instant};

use watchfire_testkit::program;

use super::Result;
use super::kind::Kind;
use super::nginx::SERVER_NAME;
use super::origins::Origins;
use super::testbed::{Testbed, run_to_end};
use super::window::Window;
use crate::probe::haproxy::{HTTP_CHECK, HaProxy};
use crate::progress;

const INTERVAL_MS: u32 = 1_000;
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
        _ => HTTP_CHECK.to_owned(),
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

/// Starts HAProxy with `servers` servers, each checked once per second, and measures it.
pub(super) fn measure(
    testbed: &Testbed,
    origins: &mut Origins,
    servers: u32,
) -> Result<(HaProxy, Window)> {
    // HAProxy counts the interval from the end of a check, so the response time is subtracted.
    let checks = (0..servers).map(|origin| {
        (
            origins.address(origin),
            INTERVAL_MS - origins.delay_ms(origin),
        )
    });
    let defaults = build_defaults(origins)?;
    // HAProxy 3.2 would otherwise use the slower P-384, and it ignores `curves` in `default-server`.
    let has_curves = origins.kind.uses_tls() && has_server_keyword("curves")?;
    let options = if has_curves { "curves X25519" } else { "" };
    let mut haproxy =
        testbed.on_prober_core(|| HaProxy::with_checks(&defaults, options, checks))??;
    let started = Instant::now();
    let poll = Duration::from_millis(100);
    // Delayed probes of the previous process must not count as the first checks.
    std::thread::sleep(Duration::from_millis(300));
    while Window::measure_for(origins, haproxy.pid(), poll)?.rate == 0.0 {
        haproxy.ensure_running()?;
        if started.elapsed() > HAPROXY_START_TIMEOUT {
            return Err(format!(
                "HAProxy did not load {servers} servers within {HAPROXY_START_TIMEOUT:?}; \
                 lower --loads or pass --no-haproxy"
            )
            .into());
        }
    }
    std::thread::sleep(HAPROXY_WARM_UP);
    let window = Window::measure_alone(origins, haproxy.pid(), testbed.window())?;
    haproxy.ensure_running()?;
    let kind = origins.kind.word();
    progress::log(format_args!(
        "{kind} HAProxy, offered {servers}/s: {window}"
    ));
    Ok((haproxy, window))
}

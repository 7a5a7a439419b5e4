//! Compares the agent's CPU time per probe with that of Envoy's own health checks.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use watchfire_testkit::{ProxyProcess, program};

use super::Result;
use super::cost::{add_medians, cpu_ratio, measure_agent};
use super::kind::Kind;
use super::metrics::fetch_text;
use super::origins::Origins;
use super::process::AgentConfig;
use super::report::{Report, Target};
use super::testbed::Testbed;
use super::window::{SAMPLE_INTERVAL, Window};
use crate::nginx_origin::SERVER_NAME;
use crate::progress;

const ADMIN_PORT: u16 = 950;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The time in which Envoy checks each host again, so that it has a session or a connection.
const WARM_UP: Duration = Duration::from_secs(2);

/// Runs the `envoy` benchmark.
pub(super) fn compare(testbed: &Testbed, report: &mut Report) -> Result<()> {
    let kinds = testbed.options.kinds.iter();
    for &kind in kinds.filter(|it| **it != Kind::Tcp) {
        // The origins' core limits the rate of handshakes, and Envoy limits the others.
        let checks = testbed.options.scale_rate(match kind {
            Kind::Https | Kind::HttpsFull => 800,
            _ => 2_000,
        });
        let mut origins = Origins::start_remote(testbed, kind)?;
        let (config, load) = (AgentConfig::new(testbed), (checks, testbed.window()));
        let (mut agent, mut envoy) = (Vec::new(), Vec::new());
        for _ in 0..testbed.options.rounds {
            agent.push(measure_agent(
                testbed,
                &config,
                &mut origins,
                load,
                "agent",
            )?);
            envoy.push(measure_envoy(testbed, &mut origins, checks)?);
        }
        let mut section = report.section(format!("envoy_{}", kind.word()));
        section.check("ratio", cpu_ratio(&agent, &envoy), Target::AtMost(0.5));
        add_medians(&mut section, "agent", &agent);
        add_medians(&mut section, "envoy", &envoy);
    }
    Ok(())
}

/// Starts Envoy with one cluster of `checks` hosts, each checked once per second, and measures it.
fn measure_envoy(testbed: &Testbed, origins: &mut Origins, checks: u32) -> Result<Window> {
    let folder = tempfile::tempdir()?;
    let config = folder.path().join("envoy.json");
    let bootstrap = json!({
        "admin": {"address": {"socket_address": {"address": "127.0.0.1", "port_value": ADMIN_PORT}}},
        "static_resources": {"clusters": [build_cluster(origins, checks)]},
    });
    fs::write(&config, bootstrap.to_string())?;
    let mut command = Command::new(program("envoy"));
    command.args([
        "--concurrency",
        "1",
        "--disable-hot-restart",
        "-l",
        "error",
        "-c",
    ]);
    command.arg(config);
    let log = folder.path().join("log");
    let mut envoy = testbed.on_prober_core(|| ProxyProcess::spawn(&mut command, log))??;
    envoy.await_port(ADMIN_PORT)?;
    let started = Instant::now();
    while read_statistic("membership_healthy")? < checks {
        if started.elapsed() > START_TIMEOUT {
            let failures = read_statistic("health_check.failure")?;
            return Err(format!("Envoy's hosts are not healthy; {failures} checks failed").into());
        }
        std::thread::sleep(SAMPLE_INTERVAL);
    }
    std::thread::sleep(WARM_UP);
    let failures = read_statistic("health_check.failure")?;
    let window = Window::measure_alone(origins, envoy.pid(), testbed.window())?;
    let kind = origins.kind.word();
    progress::log(format_args!("{kind} Envoy, offered {checks}/s: {window}"));
    if read_statistic("health_check.failure")? > failures {
        return Err("the measurement is invalid because Envoy's checks failed".into());
    }
    window.require_schedule(checks, "Envoy")
}

fn read_statistic(name: &str) -> Result<u32> {
    let url = format!("http://127.0.0.1:{ADMIN_PORT}/stats?filter=origins.{name}$");
    let text = fetch_text(&url)?;
    let value = text.split_ascii_whitespace().nth(1);
    Ok(value.map_or(Ok(0), str::parse)?)
}

fn build_cluster(origins: &Origins, checks: u32) -> Value {
    let kind = origins.kind;
    let host = |origin| {
        let address = origins.address(origin);
        let socket = json!({"address": address.ip().to_string(), "port_value": address.port()});
        json!({"endpoint": {"address": {"socket_address": socket}}})
    };
    let hosts: Vec<_> = (0..checks).map(host).collect();
    let mut cluster = json!({
        "name": "origins",
        "connect_timeout": "1s",
        "load_assignment": {"cluster_name": "origins", "endpoints": [{"lb_endpoints": hosts}]},
        "health_checks": [{
            "interval": "1s", "no_traffic_interval": "1s", "initial_jitter": "1s", "timeout": "1s",
            "healthy_threshold": 2, "unhealthy_threshold": 3,
            "reuse_connection": kind.reuses_connections(),
        }],
    });
    if kind == Kind::GrpcReuse {
        cluster["health_checks"][0]["grpc_health_check"] = json!({});
        cluster["http2_protocol_options"] = json!({});
    } else {
        cluster["health_checks"][0]["http_health_check"] = json!({"path": "/health"});
    }
    if let Some(root) = origins.root_certificate() {
        let name = json!({"san_type": "DNS", "matcher": {"exact": SERVER_NAME}});
        cluster["transport_socket"] = json!({"name": "tls", "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
            "sni": SERVER_NAME,
            "max_session_keys": u8::from(kind != Kind::HttpsFull),
            "common_tls_context": {
                "tls_params": {"tls_maximum_protocol_version": "TLSv1_3", "ecdh_curves": ["X25519"]},
                "validation_context": {
                    "trusted_ca": {"filename": root},
                    "match_typed_subject_alt_names": [name],
                },
            },
        }});
    }
    cluster
}

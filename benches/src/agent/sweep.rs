//! Measures the probe rate of the agent and of HAProxy over a range of offered loads.

use std::time::{Duration, Instant};

use super::Result;
use super::kind::Kind;
use super::origins::{Latency, Origins};
use super::process::{Agent, AgentConfig, Observation};
use super::testbed::Testbed;
use super::window::Window;
use crate::probe::haproxy::HaProxy;
use crate::progress;

const INTERVAL_MS: u32 = 1_000;
const HAPROXY_START_TIMEOUT: Duration = Duration::from_secs(90);
/// The time from HAProxy's first check until every server has been checked.
const HAPROXY_WARM_UP: Duration = Duration::from_millis(1_500);

/// The measurements over a range of loads, for one check kind and one origin response time.
pub(super) struct Sweep {
    pub(super) kind: Kind,
    pub(super) latency: Latency,
    pub(super) points: Vec<Point>,
}

/// The measurements of the agent and of HAProxy at one offered load.
pub(super) struct Point {
    /// The number of checks, which equals the offered probes per second.
    pub(super) offered: u32,
    pub(super) agent: Observation,
    pub(super) haproxy: Option<Window>,
}

/// Measures `kind` over a range of loads for each origin response time, and appends the results to
/// `sweeps`. The loads are multiples of `capacity`, which was measured with origins that respond
/// immediately.
pub(super) fn measure(
    testbed: &Testbed,
    kind: Kind,
    capacity: u32,
    sweeps: &mut Vec<Sweep>,
) -> Result<()> {
    let options = &testbed.options;
    let mut loads: Vec<_> = (options.loads.iter())
        .map(|load| (load * f64::from(capacity)) as u32)
        .collect();
    loads.sort_unstable();
    for &latency in &options.origins {
        let name = kind.word();
        progress::log(format_args!(
            "sweep: {name}, response time {}",
            latency.label()
        ));
        let mut origins = Origins::start(testbed, kind, latency)?;
        let mut points = Vec::new();
        // The load only rises, so one agent serves all points.
        let mut agent = Agent::start(testbed, &AgentConfig::new(testbed), &origins, loads[0])?;
        for &offered in &loads {
            if !points.is_empty() {
                agent.reload(&origins, offered)?;
            }
            agent.settle()?;
            let observation = agent.observe(&mut origins, testbed.window())?;
            progress::log(format_args!(
                "{name} agent, offered {offered}/s: {observation}"
            ));
            points.push(Point {
                offered,
                agent: observation,
                haproxy: None,
            });
        }
        drop(agent);
        if !options.no_haproxy {
            for point in &mut points {
                point.haproxy = Some(measure_haproxy(testbed, &mut origins, point.offered)?);
            }
        }
        sweeps.push(Sweep {
            kind,
            latency,
            points,
        });
    }
    Ok(())
}

/// Starts HAProxy with `servers` servers, each checked once per second, and measures it.
pub(super) fn measure_haproxy(
    testbed: &Testbed,
    origins: &mut Origins,
    servers: u32,
) -> Result<Window> {
    // HAProxy counts the interval from the end of a check, so the response time is subtracted.
    let checks = (0..servers).map(|origin| {
        (
            origins.address(origin),
            INTERVAL_MS - origins.delay_ms(origin),
        )
    });
    let kind = origins
        .kind
        .basic()
        .ok_or("HAProxy runs only tcp and http")?;
    let mut haproxy = testbed.on_prober_core(|| HaProxy::with_checks(kind, checks))??;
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
    let window = Window::measure_for(origins, haproxy.pid(), testbed.window())?;
    haproxy.ensure_running()?;
    let kind = origins.kind.word();
    progress::log(format_args!(
        "{kind} HAProxy, offered {servers}/s: {window}"
    ));
    Ok(window)
}

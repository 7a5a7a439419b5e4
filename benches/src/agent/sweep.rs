//! Measures the probe rate of the agent and of HAProxy over a range of offered loads.

use super::Result;
use super::haproxy;
use super::kind::Kind;
use super::origins::{Latency, Origins};
use super::process::{Agent, AgentConfig, Observation};
use super::testbed::Testbed;
use super::window::Window;
use crate::progress;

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
                let (_, window) = haproxy::measure(testbed, &mut origins, point.offered)?;
                point.haproxy = Some(window);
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

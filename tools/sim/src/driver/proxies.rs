//! The proxies report failed requests to their agents.

use std::sync::Arc;

use watchfire_wire::{Finding, Severity};

use crate::driver::inputs;
use crate::oracle::reports;
use crate::world::World;

/// Passes a proxy's reports about the origins of `checks` to its agent. They are lost if the agent
/// is not running.
pub(crate) fn report_failures(world: &mut World, host: usize, checks: &[u32]) {
    let it = &world.hosts[host];
    let is_running = it.agent.is_some() && it.stalled_until_us <= world.now_us;
    if !is_running {
        return;
    }
    reports::record_reports(world, checks);
    let is_path_down = world.hosts[host].blind || world.uplink.is_some();
    let fails_to_connect =
        |check: u32| is_path_down || world.oracles.local.blocked.contains(&(host, check));
    let report = |&check: &u32| {
        (
            Arc::clone(world.catalog.origin_name(check)),
            fails_to_connect(check),
        )
    };
    let (connects, responses): (Vec<_>, Vec<_>) = checks.iter().map(report).partition(|it| it.1);
    inputs::with_agent(world, host, |agent, now| {
        for (reports, finding) in [
            (responses, Finding::of_responses(Severity::Uncounted)),
            (connects, Finding::of_connections(Severity::Uncounted)),
        ] {
            agent.report_failures(now, reports.iter().map(|(name, _)| &**name), finding);
        }
    });
}

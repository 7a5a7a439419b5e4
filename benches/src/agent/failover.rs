//! Kills three of four agents and observes how the survivor takes over their checks.

use std::time::{Duration, Instant};

use super::Result;
use super::kind::Kind;
use super::origins::{Latency, Origins};
use super::process::{Agent, AgentConfig, Verdicts};
use super::report::{Report, Target};
use super::testbed::Testbed;
use super::window::Timeline;
use crate::progress;

const MEMBERS: u8 = 4;
/// The time that the agents get to divide the checks among themselves.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum time for which the surviving agent is observed. A false Down verdict takes several
/// probes to appear.
const OBSERVATION_MIN: Duration = Duration::from_secs(10);
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the `failover` benchmark: four agents share a load of 80 % of one agent's `capacity`, and
/// three of them are killed.
pub(super) fn measure(testbed: &Testbed, capacity: u32, report: &mut Report) -> Result<()> {
    let checks = capacity * 4 / 5;
    let mut origins = Origins::start(testbed, Kind::Tcp, Latency::Immediate)?;
    progress::log(format_args!(
        "failover: starting {MEMBERS} agents with {checks} checks"
    ));
    // Two agents run on each core, and the survivor is on the prober's core. The agents form the
    // POP before they get their load, so that the first one never has all checks.
    let mut agents = Vec::new();
    for member in 1..=MEMBERS {
        let config = AgentConfig {
            member,
            cores: vec![testbed.prober_core() + usize::from(member % 2 == 0)],
            ..AgentConfig::new(testbed)
        };
        agents.push(Agent::start(testbed, &config, &origins, 1)?);
    }
    std::thread::scope(|scope| {
        let origins = &origins;
        let reloads: Vec<_> = (agents.iter_mut())
            .map(|agent| {
                scope.spawn(move || agent.reload(origins, checks).map_err(|it| it.to_string()))
            })
            .collect();
        (reloads.into_iter()).try_for_each(|reload| reload.join().expect("a reload does not panic"))
    })?;
    await_convergence(&mut agents, &mut origins, checks)?;

    let (survivor, victims) = agents.split_first_mut().expect("there are four agents");
    victims.iter_mut().try_for_each(Agent::kill)?;
    let mut timeline = Timeline::start();
    progress::log(format_args!("failover: killed {} agents", victims.len()));
    let mut verdicts = Verdicts::default();
    while timeline.elapsed() < OBSERVATION_MIN
        || (timeline.seconds_until_on_schedule(checks).is_none()
            && timeline.elapsed() < TAKEOVER_TIMEOUT)
    {
        timeline.sample(&mut origins)?;
        verdicts.raise_to(survivor.read_verdicts()?);
    }
    progress::log(format_args!(
        "failover: probes in each second: {}",
        timeline.format_rates()
    ));
    let last = survivor.observe(&mut origins, testbed.window())?;
    progress::log(format_args!("failover: survivor: {last}"));
    verdicts.raise_to(last.verdicts);

    let offered = f64::from(checks);
    let probed = survivor.scrape()?.checks_probed();
    let takeover_s = timeline.seconds_until_on_schedule(checks);
    let mut section = report.section("failover_tcp".to_owned());
    section.check(
        "rate_vs_offered",
        Some(last.window.rate / offered),
        Target::AtLeast(0.98),
    );
    section.check(
        "share_of_checks_probed",
        probed.map(|it| it / offered),
        Target::AtLeast(1.0),
    );
    section.check("down_max", Some(verdicts.down.into()), Target::AtMost(0.0));
    section.add("unknown_max", Some(verdicts.unknown.into()));
    section.add("unknown_at_end", Some(last.verdicts.unknown.into()));
    section.add(
        "full_rate_after_s",
        Some(takeover_s.unwrap_or(f64::INFINITY)),
    );
    section.add("checks", Some(offered));
    Ok(())
}

/// Waits until every origin is Up, each agent probes about a quarter of the checks, and the POP is
/// on schedule.
fn await_convergence(agents: &mut [Agent], origins: &mut Origins, checks: u32) -> Result<()> {
    let started = Instant::now();
    loop {
        let observation = agents[0].observe(origins, Duration::from_secs(2))?;
        let mut shares = Vec::new();
        for agent in agents.iter() {
            shares.push(agent.scrape()?.checks_probed().unwrap_or(0.0) as u32);
        }
        let state = format!("checks per agent {shares:?}; first agent: {observation}");
        progress::log(format_args!("failover: {state}"));
        let is_divided = shares.iter().sum::<u32>() == checks
            && (shares.iter()).all(|&share| share >= checks / u32::from(MEMBERS) / 2);
        if is_divided
            && observation.verdicts.are_all_up()
            && observation.window.is_on_schedule(checks)
        {
            return Ok(());
        }
        if started.elapsed() > CONVERGENCE_TIMEOUT {
            return Err(format!(
                "the agents did not converge within {CONVERGENCE_TIMEOUT:?} ({state}); \
                 inspect their logs with --logs"
            )
            .into());
        }
    }
}

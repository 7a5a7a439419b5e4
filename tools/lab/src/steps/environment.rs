//! The steps that change the agents' environment: the network, the available CPU time and the
//! files.

use std::fs;
use std::io::Write as _;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;

use super::origin_failures;
use crate::action::{CutDirection, Flip, UplinkState};
use crate::analysis::span::TimeSpan;
use crate::clock::{self, SECOND};
use crate::faults::Busy;
use crate::faults::relay::{Relay, RelayMode};
use crate::lab::Lab;
use crate::sampler;
use crate::values::{Length, Selection};

pub(super) fn set_gossip_loss(lab: &mut Lab, percent: f64) -> Result<()> {
    lab.packets.set_loss_percent(percent)?;
    lab.log(format!(
        "{percent} % of gossip packets are lost from now on"
    ));
    lab.last_action_at = clock::now();
    Ok(())
}

pub(super) fn set_uplink_state(lab: &mut Lab, how: UplinkState) -> Result<()> {
    lab.net.set_uplink_state(how)?;
    lab.log(match how {
        UplinkState::Alive => "the way to the origins is as it was",
        UplinkState::Dead => "nothing reaches the origins from now on",
        UplinkState::Unreachable => "a router says from now on that the origins are unreachable",
        UplinkState::Lossy => "three packets of ten to and from the origins are lost from now on",
    });
    lab.last_action_at = clock::now();
    Ok(())
}

pub(super) fn set_partition(lab: &mut Lab, pick: &Selection, way: CutDirection) -> Result<()> {
    let agents = lab.pick_agents(pick);
    lab.packets.set_partition(&agents, way)?;
    lab.log(format!("{} agents are cut off ({way:?})", agents.len()));
    lab.last_action_at = clock::now();
    Ok(())
}

pub(super) fn remove_partitions(lab: &mut Lab) -> Result<()> {
    lab.packets.set_partition(&[], CutDirection::Both)?;
    lab.log("nobody is cut off");
    lab.last_action_at = clock::now();
    Ok(())
}

/// Runs `loops` busy loops for `length`, and records the peak probe and gossip rates under that
/// load. With `flip`, also makes origins fail meanwhile.
pub(super) fn run_busy_loops(
    lab: &mut Lab,
    name: &str,
    loops: usize,
    length: Length,
    flip: Option<&Flip>,
) -> Result<()> {
    let from = clock::now();
    let false_downs = lab.observer.lock_observations().false_downs.len();
    let busy = Busy::start(loops)?;
    lab.log(format!("{loops} busy loops for {length}"));
    if let Some(flip) = flip {
        origin_failures::measure_origin_failures(lab, name, flip)?;
    }
    let passed = Duration::from_micros(clock::now() - from);
    lab.sleep(length.0.saturating_sub(passed))?;
    drop(busy);
    lab.last_action_at = clock::now();
    let span = TimeSpan {
        from,
        to: lab.last_action_at,
    };
    let state = lab.describe_pop();
    lab.log(format!("busy loops ended: {state}"));
    lab.wait_for_access_log()?;
    let log = lab.access_log();
    let configured = lab.scenario.pop.checks as f64;
    let per_second = configured * SECOND as f64 / lab.check_interval() as f64;
    let seconds = log.probes_per_second(span);
    let worst = seconds.iter().max().copied().unwrap_or(0) as f64;
    lab.record_metric(name, "worst_second", worst / per_second);
    let tens = seconds.windows(10).map(|ten| ten.iter().sum::<u64>()).max();
    lab.record_metric(
        name,
        "worst_ten_seconds",
        tens.unwrap_or(0) as f64 / per_second / 10.0,
    );
    lab.record_metric(
        name,
        "most_probers",
        log.max_probers_per_origin(span) as f64,
    );
    let samples = sampler::rates_per_second(&lab.sampler.samples());
    let meanwhile: Vec<_> = samples
        .into_iter()
        .filter(|second| span.contains(second.at))
        .collect();
    let packets = meanwhile
        .iter()
        .flat_map(|second| second.packets.iter().copied());
    lab.record_metric(name, "packets_worst_s", packets.fold(0.0, f64::max));
    lab.record_metric(
        name,
        "packets_worst_ten",
        sampler::peak_ten_second_packet_rate(&meanwhile),
    );
    let new = lab.observer.lock_observations().false_downs.len() - false_downs;
    lab.record_metric(name, "false_downs", new as f64);
    Ok(())
}

pub(super) fn throttle_agents(lab: &mut Lab, pick: &Selection, percent: f64) -> Result<()> {
    let agents = lab.pick_agents(pick);
    for &agent in &agents {
        if let Some(pid) = lab.agents.pid(agent) {
            lab.faults.throttles.set_cpu_limit(agent, pid, percent)?;
        }
    }
    lab.log(format!(
        "{} agents have {percent} % of a core each",
        agents.len()
    ));
    lab.last_action_at = clock::now();
    Ok(())
}

pub(super) fn assign_origins_file(
    lab: &mut Lab,
    pick: &Selection,
    first: usize,
    checks: usize,
    changed: bool,
) -> Result<()> {
    let agents = lab.pick_agents(pick);
    let file = format!("{first}-{checks}{}", if changed { "-changed" } else { "" });
    lab.agents
        .dirs
        .write_origins(&file, first, checks, changed)?;
    for &agent in &agents {
        lab.agents.dirs.link_origins_file(agent, &file)?;
    }
    let all = lab.scenario.pop.checks;
    let on_all = agents.len() == lab.scenario.pop.agents;
    let to = if changed { first + checks } else { first };
    lab.journal.lock_parsed_logs().changed = on_all.then_some(first..to);
    if on_all {
        let to = (first + checks).min(all);
        lab.observer.lock_observations().set_configured(first..to);
    }
    lab.log(format!(
        "{} agents are given checks {first} to {}",
        agents.len(),
        first + checks
    ));
    Ok(())
}

pub(super) fn reload_agents(lab: &mut Lab, pick: &Selection) -> Result<()> {
    let running = lab.agents.running_indices();
    let mut agents = lab.pick_agents(pick);
    agents.retain(|agent| running.contains(agent));
    lab.last_action_at = clock::now();
    for &agent in &agents {
        lab.agents.send_signal(agent, Signal::SIGHUP)?;
    }
    lab.log(format!(
        "{} agents read their configuration again",
        agents.len()
    ));
    Ok(())
}

pub(super) fn assign_gossip_keys(lab: &mut Lab, pick: &Selection, ids: &[u8]) -> Result<()> {
    let agents = lab.pick_agents(pick);
    for &agent in &agents {
        lab.agents.dirs.link_key_file(agent, ids)?;
    }
    lab.log(format!(
        "{} agents are given the keys {ids:?}",
        agents.len()
    ));
    Ok(())
}

/// Fills the private tmpfs of each selected agent until a write fails.
pub(super) fn fill_table_tmpfs(lab: &mut Lab, pick: &Selection) -> Result<()> {
    let agents = lab.pick_agents(pick);
    for &agent in &agents {
        let path = lab.agents.dirs.table_dir(agent).join("filler");
        let mut file = fs::File::create(path)?;
        let block = [1_u8; 4_096];
        while file.write_all(&block).is_ok() {}
    }
    lab.log(format!("the tmpfs of {} agents are full", agents.len()));
    Ok(())
}

/// Starts the gossip relay, or changes its settings if it is already running.
pub(super) fn configure_relay(
    lab: &mut Lab,
    delay: Length,
    jitter: Option<Length>,
    repeat_percent: f64,
) -> Result<()> {
    let manner = RelayMode {
        delay: delay.0,
        jitter: jitter.map_or(Duration::ZERO, |jitter| jitter.0),
        repeat_percent,
    };
    match &lab.faults.relay {
        Some(relay) => relay.set_mode(manner),
        None => {
            let seed = lab.random_below(usize::MAX) as u64;
            let relay = Relay::start(&lab.net, &lab.faults.dir, manner, seed)?;
            lab.faults.relay = Some(relay);
        }
    }
    lab.log(format!("every datagram: {manner:?}"));
    lab.last_action_at = clock::now();
    Ok(())
}

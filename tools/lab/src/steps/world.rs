//! What is done to the world around the agents: packets, processors, files.

use std::fs;
use std::io::Write as _;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;

use super::flips;
use crate::act::{Flip, UplinkState, Way};
use crate::analysis::span::Stretch;
use crate::clock::{self, SECOND};
use crate::faults::Busy;
use crate::faults::relay::{Relay, RelayMode};
use crate::lab::Lab;
use crate::sampler;
use crate::words::{Length, Pick};

pub(super) fn loss(lab: &mut Lab, percent: f64) -> Result<()> {
    lab.packets.lose(percent)?;
    lab.log(format!(
        "{percent} % of gossip packets are lost from now on"
    ));
    lab.acted = clock::now();
    Ok(())
}

pub(super) fn uplink(lab: &mut Lab, how: UplinkState) -> Result<()> {
    lab.net.uplink(how)?;
    lab.log(match how {
        UplinkState::Alive => "the way to the origins is as it was",
        UplinkState::Dead => "nothing reaches the origins from now on",
        UplinkState::Unreachable => "a router says from now on that the origins are unreachable",
        UplinkState::Lossy => "three packets of ten to and from the origins are lost from now on",
    });
    lab.acted = clock::now();
    Ok(())
}

pub(super) fn cut(lab: &mut Lab, pick: &Pick, way: Way) -> Result<()> {
    let agents = lab.pick_agents(pick);
    lab.packets.cut(&agents, way)?;
    lab.log(format!("{} agents are cut off ({way:?})", agents.len()));
    lab.acted = clock::now();
    Ok(())
}

pub(super) fn mend(lab: &mut Lab) -> Result<()> {
    lab.packets.cut(&[], Way::Both)?;
    lab.log("nobody is cut off");
    lab.acted = clock::now();
    Ok(())
}

/// A machine that is busy with something else. The bounds on packets and probes
/// must hold meanwhile.
pub(super) fn busy(
    lab: &mut Lab,
    name: &str,
    loops: usize,
    length: Length,
    flip: Option<&Flip>,
) -> Result<()> {
    let from = clock::now();
    let false_downs = lab.observer.board().false_downs.len();
    let busy = Busy::start(loops)?;
    lab.log(format!("{loops} busy loops for {length}"));
    if let Some(flip) = flip {
        flips::flip(lab, name, flip)?;
    }
    let passed = Duration::from_micros(clock::now() - from);
    lab.pass(length.0.saturating_sub(passed))?;
    drop(busy);
    lab.acted = clock::now();
    let span = Stretch {
        from,
        to: lab.acted,
    };
    let state = lab.state();
    lab.log(format!("busy loops ended: {state}"));
    lab.let_the_log_catch_up()?;
    let log = lab.access_log();
    let configured = lab.scenario.pop.checks as f64;
    let per_second = configured * SECOND as f64 / lab.interval() as f64;
    let seconds = log.per_second(span);
    let worst = seconds.iter().max().copied().unwrap_or(0) as f64;
    lab.metric(name, "worst_second", worst / per_second);
    let tens = seconds.windows(10).map(|ten| ten.iter().sum::<u64>()).max();
    lab.metric(
        name,
        "worst_ten_seconds",
        tens.unwrap_or(0) as f64 / per_second / 10.0,
    );
    lab.metric(name, "most_probers", log.most_probers(span) as f64);
    let samples = sampler::seconds(&lab.sampler.samples());
    let meanwhile: Vec<_> = samples
        .into_iter()
        .filter(|second| span.holds(second.at))
        .collect();
    let packets = meanwhile
        .iter()
        .flat_map(|second| second.packets.iter().copied());
    lab.metric(name, "packets_worst_s", packets.fold(0.0, f64::max));
    lab.metric(name, "packets_worst_ten", sampler::worst_ten(&meanwhile));
    let new = lab.observer.board().false_downs.len() - false_downs;
    lab.metric(name, "false_downs", new as f64);
    Ok(())
}

pub(super) fn throttle(lab: &mut Lab, pick: &Pick, percent: f64) -> Result<()> {
    let agents = lab.pick_agents(pick);
    for &agent in &agents {
        if let Some(pid) = lab.agents.pid(agent) {
            lab.faults.throttles.set(agent, pid, percent)?;
        }
    }
    lab.log(format!(
        "{} agents have {percent} % of a core each",
        agents.len()
    ));
    lab.acted = clock::now();
    Ok(())
}

pub(super) fn configure(
    lab: &mut Lab,
    pick: &Pick,
    first: usize,
    checks: usize,
    changed: bool,
) -> Result<()> {
    let agents = lab.pick_agents(pick);
    let file = format!("{first}-{checks}{}", if changed { "-changed" } else { "" });
    lab.agents
        .homes
        .write_origins(&file, first, checks, changed)?;
    for &agent in &agents {
        lab.agents.homes.give_origins(agent, &file)?;
    }
    let all = lab.scenario.pop.checks;
    let on_all = agents.len() == lab.scenario.pop.agents;
    let to = if changed { first + checks } else { first };
    lab.journal.record().changed = on_all.then_some(first..to);
    if on_all {
        let to = (first + checks).min(all);
        lab.observer.board().set_configured(first..to);
    }
    lab.log(format!(
        "{} agents are given checks {first} to {}",
        agents.len(),
        first + checks
    ));
    Ok(())
}

pub(super) fn reload(lab: &mut Lab, pick: &Pick) -> Result<()> {
    let running = lab.agents.running();
    let mut agents = lab.pick_agents(pick);
    agents.retain(|agent| running.contains(agent));
    lab.acted = clock::now();
    for &agent in &agents {
        lab.agents.signal(agent, Signal::SIGHUP)?;
    }
    lab.log(format!(
        "{} agents read their configuration again",
        agents.len()
    ));
    Ok(())
}

pub(super) fn keys(lab: &mut Lab, pick: &Pick, ids: &[u8]) -> Result<()> {
    let agents = lab.pick_agents(pick);
    for &agent in &agents {
        lab.agents.homes.give_key(agent, ids)?;
    }
    lab.log(format!(
        "{} agents are given the keys {ids:?}",
        agents.len()
    ));
    Ok(())
}

/// Takes the last free byte of tmpfs that agents have for themselves.
pub(super) fn fill(lab: &mut Lab, pick: &Pick) -> Result<()> {
    let agents = lab.pick_agents(pick);
    for &agent in &agents {
        let path = lab.agents.homes.table_dir(agent).join("filler");
        let mut file = fs::File::create(path)?;
        let block = [1_u8; 4_096];
        while file.write_all(&block).is_ok() {}
    }
    lab.log(format!("the tmpfs of {} agents are full", agents.len()));
    Ok(())
}

/// Puts a relay on the agents' wires, or changes what it does.
pub(super) fn relay(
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
        Some(relay) => relay.set(manner),
        None => {
            let seed = lab.below(usize::MAX) as u64;
            let relay = Relay::start(&lab.net, &lab.faults.dir, manner, seed)?;
            lab.faults.relay = Some(relay);
        }
    }
    lab.log(format!("every datagram: {manner:?}"));
    lab.acted = clock::now();
    Ok(())
}

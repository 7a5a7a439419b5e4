//! Floods: agents are sent what they must not act on, and what it costs them is
//! measured.

use anyhow::{Result, bail};

use super::measure::{self, Snapshot};
use crate::act::{Flood, Whence};
use crate::clock;
use crate::faults::flood;
use crate::faults::relay::Relay;
use crate::lab::Lab;
use crate::net;
use crate::words::{Length, Pick};

/// Sends agents what they must not act on, from the spare address or from where it came.
pub(super) fn flood(
    lab: &mut Lab,
    name: &str,
    (kind, from): (Flood, Whence),
    per_s: u64,
    pick: &Pick,
    length: Length,
) -> Result<()> {
    let spare = lab.scenario.pop.agents;
    let seen = lab.faults.relay.as_ref().map(Relay::remembered);
    let mut packets = seen.unwrap_or_default();
    if kind == Flood::Each {
        packets = flood::one_of_each(&packets, &lab.agents.homes.first_keys()?);
        lab.metric(name, "kinds", packets.len() as f64);
    }
    if kind.is_seen() && packets.is_empty() {
        bail!("nothing was seen that could be sent again: put a relay on the wires first");
    }
    let seed = lab.below(usize::MAX) as u64;
    let datagrams = match from {
        Whence::Home => packets,
        Whence::Elsewhere => flood::datagrams(kind, &packets, seed),
    };
    let agents = lab.pick_agents(pick);
    lab.log(format!(
        "{per_s} datagrams/s ({kind:?}, {from:?}) to {} agents for {length}",
        agents.len()
    ));
    let late = lab.agents.late_probes();
    let before = Snapshot::at_all(lab)?;
    let plan = flood::Plan {
        namespace: &lab.net.agent(spare),
        from: (from == Whence::Elsewhere).then(|| net::agent_address(spare)),
        agents: agents.clone(),
        per_s,
        length: length.0,
    };
    let flood = flood::send(plan, datagrams)?;
    let told = lab.journal.record().told.len();
    lab.pass(length.0)?;
    let sent = flood.join().unwrap_or_default();
    lab.let_the_log_catch_up()?;
    let after = Snapshot::at_all(lab)?;
    measure::costs(lab, name, &before, &after);
    if let (Some(before), Some(after)) = (late, lab.agents.late_probes()) {
        lab.metric(name, "late_probes", (after - before) as f64);
    }
    let arrived = |agent: usize| after.traffic[agent].since(before.traffic[agent]).udp_in;
    let answers = arrived(spare);
    let took = clock::seconds(after.at - before.at);
    let all: u64 = agents.iter().map(|&agent| arrived(agent).packets).sum();
    let told = lab.journal.record().told.len() - told;
    lab.metric(name, "sent", sent.packets as f64);
    lab.metric(name, "arrived_per_s", all as f64 / took);
    lab.metric(name, "answered", answers.packets as f64);
    lab.metric(
        name,
        "answered_bytes_share",
        answers.bytes as f64 / sent.bytes.max(1) as f64,
    );
    lab.metric(name, "members_changed", told as f64);
    lab.acted = clock::now();
    lab.log(format!(
        "{name}: {} sent, {} answered, {told} changes of members told",
        sent.packets, answers.packets
    ));
    Ok(())
}

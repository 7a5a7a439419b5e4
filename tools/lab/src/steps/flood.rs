//! The `flood` step, which sends agents datagrams that they must ignore and measures the cost.

use anyhow::{Result, bail};

use super::measure::{self, Snapshot};
use crate::action::{Flood, FloodSource};
use crate::clock;
use crate::faults::flood;
use crate::faults::relay::Relay;
use crate::lab::Lab;
use crate::net;
use crate::values::{Length, Selection};

/// Floods the gossip port of the agents in `pick` for `length`, and records their resource usage
/// and responses. `from` selects the source address: a non-member's address, or the original sender
/// of each replayed packet.
pub(super) fn flood_agents(
    lab: &mut Lab,
    name: &str,
    (kind, from): (Flood, FloodSource),
    per_s: u64,
    pick: &Selection,
    length: Length,
) -> Result<()> {
    let spare = lab.scenario.pop.agents;
    let seen = lab.faults.relay.as_ref().map(Relay::captured_packets);
    let mut packets = seen.unwrap_or_default();
    if kind == Flood::Each {
        packets =
            flood::select_one_per_message_type(&packets, &lab.agents.dirs.initial_key_ring()?);
        lab.record_metric(name, "kinds", packets.len() as f64);
    }
    if kind.is_replay() && packets.is_empty() {
        bail!("nothing was seen that could be sent again: put a relay on the wires first");
    }
    let seed = lab.random_below(usize::MAX) as u64;
    let datagrams = match from {
        FloodSource::Home => packets,
        FloodSource::Elsewhere => flood::generate_datagrams(kind, &packets, seed),
    };
    let agents = lab.pick_agents(pick);
    lab.log(format!(
        "{per_s} datagrams/s ({kind:?}, {from:?}) to {} agents for {length}",
        agents.len()
    ));
    let late = lab.agents.count_late_probes();
    let before = Snapshot::capture(lab)?;
    let plan = flood::Plan {
        namespace: &lab.net.agent_namespace(spare),
        from: (from == FloodSource::Elsewhere).then(|| net::agent_address(spare)),
        agents: agents.clone(),
        per_s,
        length: length.0,
    };
    let flood = flood::spawn_sender(plan, datagrams)?;
    let member_changes = lab.journal.lock_parsed_logs().member_events.len();
    lab.sleep(length.0)?;
    let sent = flood.join().unwrap_or_default();
    lab.wait_for_access_log()?;
    let after = Snapshot::capture(lab)?;
    measure::record_resource_usage(lab, name, &before, &after);
    if let (Some(before), Some(after)) = (late, lab.agents.count_late_probes()) {
        lab.record_metric(name, "late_probes", (after - before) as f64);
    }
    let arrived = |agent: usize| {
        after.traffic[agent]
            .increase_since(before.traffic[agent])
            .udp_in
    };
    let answers = arrived(spare);
    let took = clock::seconds(after.at - before.at);
    let all: u64 = agents.iter().map(|&agent| arrived(agent).packets).sum();
    let member_changes = lab.journal.lock_parsed_logs().member_events.len() - member_changes;
    lab.record_metric(name, "sent", sent.packets as f64);
    lab.record_metric(name, "arrived_per_s", all as f64 / took);
    lab.record_metric(name, "answered", answers.packets as f64);
    lab.record_metric(
        name,
        "answered_bytes_share",
        answers.bytes as f64 / sent.bytes.max(1) as f64,
    );
    lab.record_metric(name, "members_changed", member_changes as f64);
    lab.last_action_at = clock::now();
    lab.log(format!(
        "{name}: {} sent, {} answered, {member_changes} changes of members told",
        sent.packets, answers.packets
    ));
    Ok(())
}

//! A node writes only what it has found, and probing alone writes nothing.

use watchfire_wire::CheckId;
use watchfire_wire::message::replica::Hold;

use crate::agent::Agent;
use crate::faults::Fault;
use crate::limits;
use crate::world::World;
use crate::world::host::LastWrite;

/// A node's prober reports: it has something to write by. What it wrote
/// before was by earlier outcomes, though no table showed it yet.
pub(crate) fn note_outcome(world: &mut World, host: usize, check: u32) {
    judge_write(world, host, check);
    world.hosts[host].writes.entry(check).or_default().reported = true;
}

/// A node writes only after a measured outcome of its own.
pub(crate) fn judge_write(world: &mut World, host: usize, check: u32) {
    let id = world.catalog.check_id(check);
    let it = &mut world.hosts[host];
    let Some(agent) = &it.agent else { return };
    let Some(seq) = own_slot(agent, id) else {
        return;
    };
    let epoch = agent.actor().epoch;
    let written = it.writes.entry(check).or_default();
    let is_new = seq > written.seq || epoch != written.epoch;
    let is_anew = written.epoch != 0 && epoch != written.epoch;
    if is_new && !is_anew && !written.reported {
        world.record_violation(Some(host), "writes", || {
            format!("wrote of check {check} without an outcome of its own")
        });
    } else if is_new {
        *written = LastWrite {
            epoch,
            seq,
            reported: false,
        };
    }
}

/// On a network that delivers, a whole run costs one write for each begun
/// and each ended watch over a check, and one for each transition: whoever
/// is overtaken by a release must not have to say again what it said.
pub(crate) fn judge_writes(world: &mut World) {
    let gentle = |fault| matches!(fault, Fault::Drain | Fault::Capacity);
    if !world.options.faults.iter().all(gentle) {
        return;
    }
    let written: u64 = world.agents().map(|agent| agent.last_written_seq()).sum();
    let writes = world.oracles.written_by_dead + written;
    let reasons = world.oracles.reasons_to_write;
    let collections = limits::COLLECTIONS_PER_NODE * world.hosts.len() as u64;
    let limit = reasons + reasons / limits::EXCESS_WRITES_DIVISOR + collections;
    if writes > limit {
        world.record_violation(None, "writes", || {
            format!("{writes} writes for {reasons} starts, stops and transitions")
        });
    }
}

/// Probing alone writes nothing: only changes do.
pub(crate) fn judge_quiet_writes(world: &mut World) {
    let written: u64 = world.agents().map(|agent| agent.last_written_seq()).sum();
    let writes = written.saturating_sub(world.oracles.written_before);
    let checks = world.options.checks as u64;
    let limit = checks * world.options.quiet_s / limits::QUIET_S_PER_WRITE;
    if writes > limit {
        world.record_violation(None, "bounds", || {
            format!("{writes} writes for {checks} checks in the quiet minute")
        });
    }
}

/// The sequence number of a node's own live slot on a check, unless that says
/// that nothing could be measured.
fn own_slot(agent: &Agent, check: CheckId) -> Option<u64> {
    let slot = agent.node().store().find_slot(agent.actor(), check)?;
    let measured = slot.value.reason.unmeasured().is_none();
    (slot.hold == Hold::Live && measured).then_some(slot.seq)
}

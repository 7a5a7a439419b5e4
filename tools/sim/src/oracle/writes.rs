//! Checks that a node writes only its own probe results, and that steady probing causes no writes.

use watchfire_wire::CheckId;
use watchfire_wire::message::replica::Hold;

use crate::agent::Agent;
use crate::faults::Fault;
use crate::limits;
use crate::world::World;
use crate::world::host::LastWrite;

/// Records that `host` has a new probe outcome for `check`, which justifies its next replicated
/// write. Any write that has not been verified yet is checked first, so that the new outcome cannot
/// justify it.
pub(crate) fn record_outcome(world: &mut World, host: usize, check: u32) {
    check_write_has_outcome(world, host, check);
    world.hosts[host].writes.entry(check).or_default().reported = true;
}

/// Checks that `host` has written a replicated record for `check` only after probing it.
pub(crate) fn check_write_has_outcome(world: &mut World, host: usize, check: u32) {
    let id = world.catalog.check_id(check);
    let it = &mut world.hosts[host];
    let Some(agent) = &it.agent else { return };
    let Some(seq) = own_measured_slot_seq(agent, id) else {
        return;
    };
    let epoch = agent.actor().epoch;
    let written = it.writes.entry(check).or_default();
    let is_new = seq > written.seq || epoch != written.epoch;
    let is_new_epoch = written.epoch != 0 && epoch != written.epoch;
    if is_new && !is_new_epoch && !written.reported {
        world.record_violation(Some(host), "writes", || {
            format!("wrote of check {check} without an outcome of its own")
        });
    } else if is_new {
        *written = LastWrite {
            epoch,
            seq,
            reported: false,
            is_marked: false,
        };
    }
}

/// Counts the first mark that follows each verdict of a failing check as a reason to write.
pub(crate) fn count_held_failures(world: &mut World) {
    for host in &mut world.hosts {
        let Some(agent) = &host.agent else { continue };
        for &check in &host.failed {
            let slot = agent
                .node()
                .store()
                .find_slot(agent.actor(), world.catalog.check_id(check));
            if slot.is_some_and(|slot| slot.is_marked_not_current()) {
                let written = host.writes.entry(check).or_default();
                let was_marked = std::mem::replace(&mut written.is_marked, true);
                world.oracles.reasons_to_write += u64::from(!was_marked);
            }
        }
    }
}

/// Checks that a run without disruptive faults writes replicated state only about once for each
/// verdict change, each held failure, and each time an agent starts or stops probing a check. In particular, the old
/// owner's final record in a handover must not force the new owner to write again.
pub(crate) fn check_total_writes(world: &mut World) {
    let is_graceful = |fault| matches!(fault, Fault::Drain | Fault::Capacity);
    if !world.options.faults.iter().all(is_graceful) {
        return;
    }
    let written: u64 = world.agents().map(|agent| agent.last_written_seq()).sum();
    let writes = world.oracles.written_by_dead + written;
    let reasons = world.oracles.reasons_to_write;
    let collections = limits::COLLECTIONS_PER_NODE * world.hosts.len() as u64;
    let limit = reasons + reasons / limits::EXCESS_WRITES_DIVISOR + collections;
    if writes > limit {
        world.record_violation(None, "writes", || {
            format!("{writes} writes for {reasons} starts, stops, holds and transitions")
        });
    }
}

/// Checks that the idle phase, in which no verdict changes, causes almost no writes.
pub(crate) fn check_idle_writes(world: &mut World) {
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

/// Returns the sequence number of the agent's own live slot for `check`, unless the slot's outcome
/// is *not measured* or it only marks the previous verdict as not current.
fn own_measured_slot_seq(agent: &Agent, check: CheckId) -> Option<u64> {
    let slot = agent.node().store().find_slot(agent.actor(), check)?;
    let measured = slot.value.reason.unmeasured().is_none() && !slot.is_marked_not_current();
    (slot.hold == Hold::Live && measured).then_some(slot.seq)
}

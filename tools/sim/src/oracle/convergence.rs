//! Checks the Convergence invariant: equal claims always imply equal state, and all agents agree
//! once the faults have ended.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, Hash as _, Hasher as _};

use watchfire_core::node::Node;
use watchfire_wire::message::replica::Hold;
use watchfire_wire::{Actor, CheckId};

use crate::agent::Agent;
use crate::faults::Fault;
use crate::limits;
use crate::uplink::Uplink;
use crate::world::World;
use crate::world::hasher::SmallHasher;

/// Checks that agents that claim to hold a replication log up to the same sequence number store
/// identical records of that log.
pub(crate) fn check_equal_claims(world: &mut World) {
    let mut seen: HashMap<(Actor, u64), (usize, u64), BuildHasherDefault<SmallHasher>> =
        HashMap::default();
    let mut digests = BTreeSet::new();
    let mut wrong = None;
    'hosts: for host in world.running_hosts().filter(|&host| !world.is_liar(host)) {
        let Some(agent) = &world.hosts[host].agent else {
            continue;
        };
        // The store's digest sums the digests that are compared below, so equal stores can be
        // skipped.
        if !digests.insert(agent.node().store().digest()) {
            continue;
        }
        for (actor, claim, state) in agent.node().log_claims() {
            let first = *seen.entry((actor, claim)).or_insert((host, state));
            if first.1 != state {
                wrong = Some((first.0, host, actor, claim));
                break 'hosts;
            }
        }
    }
    if let Some((a, b, actor, claim)) = wrong {
        let author = world.host_index(actor.node);
        world.record_violation(Some(b), "equal claims", || {
            format!("n{a} and n{b} claim all that n{author:?} (epoch {}) wrote up to {claim} and differ", actor.epoch)
        });
    }
}

/// Checks that agents with the same replicated state select the same record (the winning slot) as
/// each check's verdict.
pub(crate) fn check_equal_winners(world: &mut World) {
    // Each sweep compares only a share of the checks, so that a large POP costs no more.
    let step = (world.hosts.len() * world.catalog.ids.len()).div_ceil(limits::WINNERS_PER_SWEEP);
    let from = world.oracles.sweeps as usize / 4 % step;
    let checks = || (from..world.catalog.ids.len()).step_by(step);
    // For each digest, the first host that has it and the winners that this host reads.
    let mut readers: BTreeMap<u64, (usize, Option<Vec<_>>)> = BTreeMap::new();
    let winners = |host: usize| {
        let (agent, ids) = (world.hosts[host].agent.as_ref(), &world.catalog.ids);
        checks().map(move |check| winning_slot_id(agent?, ids[check]))
    };
    let wrong = world.running_hosts().find_map(|host| {
        let digest = world.hosts[host].agent.as_ref()?.node().digest();
        let (first, expected) = readers.entry(digest).or_insert((host, None));
        if *first == host {
            return None;
        }
        let expected = expected.get_or_insert_with(|| winners(*first).collect());
        let at = winners(host)
            .zip(expected)
            .position(|(read, expected)| read != *expected)?;
        Some((*first, host, from + at * step))
    });
    if let Some((a, b, check)) = wrong {
        world.record_violation(Some(b), "convergence", || {
            format!("n{a} and n{b} hold the same and read different winners of check {check}")
        });
    }
}

/// Checks that, after a graceful handover of a check, the old owner's final record (its release)
/// never outranks the new owner's record. The old owner writes the release after it has seen the
/// new owner's record, and without raising its own term.
///
/// While a POP forms, nodes that do not know each other yet write concurrently. Those writes are
/// not handovers and remain until the next transition, so the oracle records and ignores them.
pub(crate) fn check_release_precedence(world: &mut World) {
    let is_graceful = |fault| matches!(fault, Fault::Drain | Fault::Capacity);
    // A node that becomes blind declines checks that other nodes have just taken over.
    let declines = matches!(
        world.options.uplink,
        Some(Uplink::HalfOfPop | Uplink::Series)
    );
    let forms = world.now_us - world.oracles.began_us < limits::FORMING_US;
    if declines || world.oracles.contested || !world.options.faults.iter().all(is_graceful) {
        return;
    }
    let living: Vec<usize> = world.running_hosts().collect();
    let turn = world.oracles.sweeps as usize % living.len().max(1);
    let Some(&host) = living.get(turn) else {
        return;
    };
    let Some(agent) = &world.hosts[host].agent else {
        return;
    };
    let ids = world.catalog.ids.iter().zip(0..);
    let beaten = ids.filter_map(|(&id, check)| {
        let (winner, live) = find_release_beating_live_slot(agent.node(), id)?;
        let successor = world.host_index(live.node)?;
        let probes = world.hosts[successor].probed.contains(&check);
        (probes && world.is_current_instance(successor, live)).then_some((check, winner, successor))
    });
    if forms {
        let pairs: Vec<_> = beaten.map(|(check, winner, _)| (check, winner)).collect();
        world.oracles.concurrent_releases.extend(pairs);
        return;
    }
    let known = &world.oracles.concurrent_releases;
    let mut new = beaten.filter(|&(check, winner, _)| !known.contains(&(check, winner)));
    if let Some((check, winner, successor)) = new.next() {
        world.record_violation(Some(host), "release", || {
            format!("the release of check {check} by {winner:?} beats the slot of n{successor}, which probes it")
        });
    }
}

/// Checks that `first` and each host in `others` store identical records of every replication log
/// that both hold up to the same sequence number. Hashes the records itself instead of trusting the
/// nodes' digests.
fn check_stored_slots_match(world: &mut World, first: usize, others: &[usize]) {
    let held = |host: usize| -> BTreeMap<(Actor, u64), u64> {
        let agent = world.hosts[host].agent.as_ref().expect("it lives");
        let claims = agent
            .node()
            .log_claims()
            .map(|(actor, seq, _)| ((actor, seq), hash_stored_slots(agent.node(), actor)));
        claims.collect()
    };
    let here = held(first);
    for &other in others {
        for (claim, there) in held(other) {
            if here.get(&claim).is_some_and(|here| *here != there) {
                let (actor, seq) = claim;
                world.record_violation(Some(other), "equal claims", || {
                    format!("slot by slot it differs from n{first} in what both claim of {actor:?} up to {seq}")
                });
                return;
            }
        }
    }
}

/// Checks that all views, replicas and tables agree once the faults have ended.
pub(crate) fn check_replicas_agree(world: &mut World) {
    let living: Vec<usize> = world.running_hosts().collect();
    let Some((&first, others)) = living.split_first() else {
        return;
    };
    for &host in &living {
        let agent = world.hosts[host].agent.as_ref().expect("it lives");
        let knows = agent.alive_member_count();
        if knows != living.len() {
            world.record_violation(Some(host), "membership", || {
                format!("knows {knows} living members of {}", living.len())
            });
            return;
        }
    }
    let digest = |host: usize| {
        world.hosts[host]
            .agent
            .as_ref()
            .map(|agent| agent.node().digest())
    };
    if let Some(&other) = others.iter().find(|&&other| digest(other) != digest(first)) {
        world.record_violation(Some(other), "convergence", || {
            format!("its state differs from that of n{first}")
        });
    }
    check_stored_slots_match(world, first, others);
    for check in 0..world.options.checks {
        let actual = |host: usize| {
            let it = &world.hosts[host];
            it.table.verdicts[check].filter(|_| it.config[check])
        };
        if let Some(&other) = others.iter().find(|&&other| actual(other) != actual(first)) {
            let (here, there) = (actual(first), actual(other));
            world.record_violation(Some(other), "tables", || {
                format!("check {check}: n{first} says {here:?}, n{other} {there:?}")
            });
            return;
        }
    }
}

/// Returns the author and the sequence number of the replicated record (slot) from which `agent`
/// takes the verdict of `check`.
fn winning_slot_id(agent: &Agent, check: CheckId) -> Option<(Actor, u64)> {
    let winner = agent.node().store().winning_slot(check);
    winner.map(|authored| (authored.actor, authored.slot.seq))
}

/// Returns a hash of the slots of `actor` that `node` stores, independent of the node's own
/// digests.
fn hash_stored_slots(node: &Node, actor: Actor) -> u64 {
    let mut hasher = SmallHasher::default();
    for slot in node.store().slots_by_actor(actor) {
        slot.hash(&mut hasher);
    }
    hasher.finish()
}

/// Detects whether, on `node`, a former prober's final record (release) for `check` outranks the
/// record of an active prober. If so, returns the authors of both records, in that order.
fn find_release_beating_live_slot(node: &Node, check: CheckId) -> Option<(Actor, Actor)> {
    let store = node.store();
    let winner = store.winning_slot(check)?;
    let live = store
        .slots_for_check(check)
        .find(|authored| authored.slot.hold == Hold::Live)?;
    (winner.slot.hold != Hold::Live).then_some((winner.actor, live.actor))
}

//! Checks that forged state disappears after the malicious member dies or is evicted.

use watchfire_core::node::Node;
use watchfire_core::swim::State;
use watchfire_wire::message::replica::Hold;
use watchfire_wire::{CheckId, NodeId, Verdict};

use crate::clock::SECOND_US;
use crate::limits;
use crate::world::World;
use crate::world::forger::{FAR_FUTURE_MS, Forger};

/// Checks that no agent takes a verdict from the dead malicious member when it also has one from a
/// live member.
pub(crate) fn check_dead_liar_is_outranked(world: &mut World) {
    let Some(forger) = &world.forger else { return };
    let node = forger.actor.node;
    let wrong = world.running_hosts().find_map(|host| {
        let agent = world.hosts[host].agent.as_ref()?;
        (host != forger.host).then_some((
            host,
            find_check_won_by_dead_member(agent.node(), node, &world.catalog.ids)?,
        ))
    });
    if let Some((host, check)) = wrong {
        world.record_violation(Some(host), "lies", || {
            format!("it goes by a dead one's word on check {check}, which others measure")
        });
    }
}

/// Checks that no honest agent's state or table still contains forged data from `forger`.
pub(crate) fn check_forged_state_is_gone(world: &mut World, forger: &Forger) {
    let honest: Vec<usize> = world
        .running_hosts()
        .filter(|&it| it != forger.host)
        .collect();
    let remains =
        find_forged_state(world, forger, &honest).or_else(|| find_wrong_verdict(world, &honest));
    if let Some((host, description)) = remains {
        let strategy = forger.strategy;
        world.record_violation(Some(host), "lies", || {
            format!(
                "{} s after the liar's end ({strategy:?}): {description}",
                limits::FORGED_STATE_BOUND_US / SECOND_US
            )
        });
    }
}

/// Returns the first host in `honest` whose state still shows an effect of the attack, with a
/// description.
fn find_forged_state(world: &World, forger: &Forger, honest: &[usize]) -> Option<(usize, String)> {
    // The dead member's last slot for each check remains for a while, and so do the releases of the
    // members from which it took checks.
    let most = forger.slots_before + forger.slots_before / 5 + 2 * world.catalog.ids.len();
    honest.iter().find_map(|&host| {
        let agent = world.hosts[host].agent.as_ref()?;
        let node = agent.node();
        let slots = node.store().len();
        let is_lost = |&&other: &&usize| !is_member_alive(node, &world.hosts[other].name);
        let description = if slots > most {
            format!("it holds {slots} slots, {most} at most are due")
        } else if let Some(lost) = honest.iter().find(is_lost) {
            format!("n{lost}, which is honest, is no member to it")
        } else if max_term(node) > world.wall_ms(host) + FAR_FUTURE_MS {
            "it holds terms from far ahead of the time".to_owned()
        } else {
            let outsiders = nonexistent_members(node, world);
            format!("a member that there is not: {}", outsiders.first()?)
        };
        Some((host, description))
    })
}

/// Returns the first host in `honest` whose table has a wrong verdict, with a description.
fn find_wrong_verdict(world: &World, honest: &[usize]) -> Option<(usize, String)> {
    (0..world.options.checks as u32).find_map(|check| {
        let truth = world.origins.expected_verdict(check);
        honest.iter().find_map(|&host| {
            let actual = world.hosts[host].table.verdicts[check as usize];
            let is_wrong = actual.is_none_or(|actual| actual.verdict != truth);
            is_wrong.then(|| {
                (
                    host,
                    format!("of check {check}, which is {truth}, it says {actual:?}"),
                )
            })
        })
    })
}

/// Returns the highest term among the replicated records that `node` stores. The term is the
/// counter that orders conflicting verdicts.
fn max_term(node: &Node) -> u64 {
    let store = node.store();
    let slots = store
        .iter_log_positions()
        .flat_map(|(actor, _)| store.slots_by_actor(actor));
    slots.map(|slot| slot.term).max().unwrap_or(0)
}

/// Returns whether `node` considers the member `name` alive.
fn is_member_alive(node: &Node, name: &str) -> bool {
    let member = node.member(NodeId::from_name(name));
    member.is_some_and(|member| member.state == State::Alive)
}

/// Returns the names of the members that `node` considers live but that do not exist in `world`.
fn nonexistent_members(node: &Node, world: &World) -> Vec<String> {
    let members = node.members();
    members
        .filter(|it| it.state.is_living() && !world.by_node.contains_key(&it.actor.node))
        .map(|it| it.profile.name.clone())
        .collect()
}

/// Returns the index of a check for which `node` publishes the verdict of the member `dead`,
/// although it also has a current verdict from a live member.
fn find_check_won_by_dead_member(node: &Node, dead: NodeId, checks: &[CheckId]) -> Option<usize> {
    checks.iter().position(|&check| {
        let by = node
            .published_verdict(check)
            .is_some_and(|it| it.owner == dead);
        let living = node.store().slots_for_check(check).any(|authored| {
            // A prober that has no result yet does not replace a verdict.
            let value = authored.slot.value;
            let measured = value.reason.unmeasured().is_none() && value.verdict != Verdict::Unknown;
            authored.slot.hold == Hold::Live
                && measured
                && node
                    .member(authored.actor.node)
                    .is_some_and(|it| it.actor == authored.actor && it.state == State::Alive)
        });
        by && living
    })
}

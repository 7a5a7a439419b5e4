//! Lies end with the liar.

use watchfire_core::node::Node;
use watchfire_core::swim::State;
use watchfire_wire::message::replica::Hold;
use watchfire_wire::{CheckId, NodeId};

use crate::clock::SECOND_US;
use crate::limits;
use crate::world::World;
use crate::world::liar::{FAR_FUTURE_MS, Liar};

/// Once it is known to be dead nobody goes by its slot against a living one's.
pub(crate) fn judge_dead(world: &mut World) {
    let Some(liar) = &world.liar else { return };
    let node = liar.actor.node;
    let wrong = world.running_hosts().find_map(|host| {
        let agent = world.hosts[host].agent.as_ref()?;
        (host != liar.host).then_some((host, goes_by(agent.node(), node, &world.catalog.ids)?))
    });
    if let Some((host, check)) = wrong {
        world.record_violation(Some(host), "lies", || {
            format!("it goes by a dead one's word on check {check}, which others measure")
        });
    }
}

/// Half a minute after its end nothing of it is left.
pub(crate) fn judge_lies(world: &mut World, liar: &Liar) {
    let honest: Vec<usize> = world.running_hosts().filter(|&it| it != liar.host).collect();
    let remains = left_in_states(world, liar, &honest).or_else(|| left_in_tables(world, &honest));
    if let Some((host, words)) = remains {
        let strategy = liar.strategy;
        world.record_violation(Some(host), "lies", || {
            format!(
                "{} s after the liar's end ({strategy:?}): {words}",
                limits::FORGED_STATE_BOUND_US / SECOND_US
            )
        });
    }
}

/// What is wrong with what an honest node holds.
fn left_in_states(world: &World, liar: &Liar, honest: &[usize]) -> Option<(usize, String)> {
    // A dead member's last slots stay for a while, one for each check, and so do
    // releases of those from whom it took checks.
    let most = liar.slots_before + liar.slots_before / 5 + 2 * world.catalog.ids.len();
    honest.iter().find_map(|&host| {
        let agent = world.hosts[host].agent.as_ref()?;
        let node = agent.node();
        let slots = node.store().len();
        let is_lost = |&&other: &&usize| !knows(node, &world.hosts[other].name);
        let words = if slots > most {
            format!("it holds {slots} slots, {most} at most are due")
        } else if let Some(lost) = honest.iter().find(is_lost) {
            format!("n{lost}, which is honest, is no member to it")
        } else if greatest_term(node) > world.wall_ms(host) + FAR_FUTURE_MS {
            "it holds terms from far ahead of the time".to_owned()
        } else {
            let outsiders = outsiders(node, world);
            format!("a member that there is not: {}", outsiders.first()?)
        };
        Some((host, words))
    })
}

/// What is wrong with what an honest node's table says.
fn left_in_tables(world: &World, honest: &[usize]) -> Option<(usize, String)> {
    (0..world.options.checks as u32).find_map(|check| {
        let truth = world.origins.expected_verdict(check);
        honest.iter().find_map(|&host| {
            let says = world.hosts[host].table.verdicts[check as usize];
            let is_wrong = says.is_none_or(|says| says.verdict != truth);
            is_wrong.then(|| {
                (
                    host,
                    format!("of check {check}, which is {truth}, it says {says:?}"),
                )
            })
        })
    })
}

/// The greatest term that a node holds.
fn greatest_term(node: &Node) -> u64 {
    let store = node.store();
    let slots = store
        .iter_log_positions()
        .flat_map(|(actor, _)| store.slots_by_actor(actor));
    slots.map(|slot| slot.term).max().unwrap_or(0)
}

/// Whether a member of this name lives, as far as a node knows.
fn knows(node: &Node, name: &str) -> bool {
    let member = node.member(NodeId::of_name(name));
    member.is_some_and(|member| member.state == State::Alive)
}

/// Members that live to a node and are none of these.
fn outsiders(node: &Node, world: &World) -> Vec<String> {
    let members = node.members();
    members
        .filter(|it| it.state.is_living() && !world.by_node.contains_key(&it.actor.node))
        .map(|it| it.profile.name.clone())
        .collect()
}

/// A check on which a node goes by the slot of a dead one though it holds a live
/// one of another that lives.
fn goes_by(node: &Node, dead: NodeId, checks: &[CheckId]) -> Option<usize> {
    checks.iter().position(|&check| {
        let by = node
            .published_verdict(check)
            .is_some_and(|it| it.owner == dead);
        let living = node.store().slots_for_check(check).any(|authored| {
            let measured = authored.slot.value.reason.unmeasured().is_none();
            authored.slot.hold == Hold::Live
                && measured
                && node
                    .member(authored.actor.node)
                    .is_some_and(|it| it.actor == authored.actor && it.state == State::Alive)
        });
        by && living
    })
}

//! A bounded model checker for the real [`Store`].
//!
//! The model has three nodes, one check and at most two messages in flight. From the empty state,
//! the checker explores every interleaving of writes, releases, pushed deltas, pulls, restarts,
//! garbage collection and log deletion, up to a given depth. A pull is two messages, and each
//! message can be delivered, lost, duplicated or reordered. A state that was already visited at the
//! same or a lower depth is skipped.
//!
//! In every state, equal claims must imply equal logs. In a sample of the states, a loss-free
//! exchange must also make all stores equal.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;

use watchfire_wire::message::replica::{Claim, Cover, Delta, Floor, Value};
use watchfire_wire::{Actor, Cause, CheckId, NodeId, Verdict};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use super::delta::{MAX_ACTOR, MIN_ACTOR};
use super::{Applied, Collect, Store};
use crate::mutations::Mutations;

/// The result of a model checker run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Walk {
    /// The number of distinct states visited.
    pub states: u64,
    /// The number of states in which two copies of a log differed at the same sequence number, or
    /// from which the stores did not converge.
    pub divergences: u64,
    /// The maximum number of steps from the initial state.
    pub depth: u32,
    /// Whether all states within `depth` were visited, without reaching the limit on states.
    pub complete: bool,
    /// The steps that lead to the first divergence, or an empty list if there was none.
    pub witness: Vec<Move>,
}

/// Explores all states within `depth` steps of the initial state, and stops at `max_states` states.
/// Uses 24 bytes of memory per state.
#[must_use]
pub fn explore_states(depth: u32, max_states: u64, mutations: Mutations) -> Walk {
    let mut walker = Walker {
        visited: HashMap::default(),
        max_states,
        path: Vec::new(),
        walk: Walk {
            states: 0,
            divergences: 0,
            depth,
            complete: true,
            witness: Vec::new(),
        },
    };
    walker.explore_state(&World::new(mutations), depth);
    walker.walk
}

/// One state transition of the model. A `u8` is the index of a node or of an in-flight message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Move {
    /// The node writes a verdict, alternating between Down and Up.
    Write(u8),
    /// The node marks its slot for the check as released.
    Release(u8),
    /// The node garbage-collects its released slot, unless it is the winning slot.
    Collect(u8),
    /// The node garbage-collects its released slot, even if it is the winning slot.
    CollectAll(u8),
    /// The first node sends a pull for all logs to the second node.
    Ask(u8, u8),
    /// The in-flight message is delivered.
    Deliver(u8),
    /// The in-flight message is delivered, and a copy stays in flight.
    Duplicate(u8),
    /// The in-flight message is dropped.
    Lose(u8),
    /// The node restarts with an empty store and a higher epoch.
    Restart(u8),
    /// The node restarts with an empty store and the same epoch, as if it had lost its persisted
    /// epoch.
    RestartForgetful(u8),
    /// The first node deletes the logs of the second node's earlier epochs.
    Forget(u8, u8),
    /// The first node sends the second the last change of each of its logs, as a batch does.
    Push(u8, u8),
}

const NODES: u8 = 3;
const MAX_IN_FLIGHT: usize = 2;
const WRITES: u8 = 2;
const RESTARTS: u8 = 1;
/// The sampling period of the convergence test, which runs in one of this many states. Other states
/// are only checked for equal log copies at equal sequence numbers.
const CONVERGENCE_SAMPLING: u64 = 16;

struct Walker {
    visited: HashMap<u64, u8, BuildHasherDefault<Xxh3Default>>,
    max_states: u64,
    path: Vec<Move>,
    walk: Walk,
}

impl Walker {
    fn explore_state(&mut self, world: &World, left: u32) {
        let print = world.fingerprint();
        let left8 = u8::try_from(left).unwrap_or(u8::MAX);
        match self.visited.get_mut(&print) {
            Some(known) if *known >= left8 => return,
            Some(known) => *known = left8,
            None => {
                if self.walk.states >= self.max_states {
                    self.walk.complete = false;
                    return;
                }
                self.visited.insert(print, left8);
                self.walk.states += 1;
                let lossless = print.is_multiple_of(CONVERGENCE_SAMPLING);
                if world.has_conflicting_log_copies()
                    || (lossless && !world.converges_without_loss())
                {
                    self.walk.divergences += 1;
                    if self.walk.witness.is_empty() {
                        self.walk.witness.clone_from(&self.path);
                    }
                    return;
                }
            }
        }
        if left == 0 {
            return;
        }
        for step in world.possible_moves() {
            if let Some(next) = world.state_after_move(step) {
                self.path.push(step);
                self.explore_state(&next, left - 1);
                self.path.pop();
            }
        }
    }
}

/// The complete state of the model.
#[derive(Clone)]
struct World {
    stores: [Store; NODES as usize],
    in_flight: Vec<Message>,
    writes: [u8; NODES as usize],
    restarts: [u8; NODES as usize],
}

#[derive(Clone, Debug)]
enum Message {
    Request {
        from: u8,
        to: u8,
        claims: Vec<Claim>,
        floors: Vec<Floor>,
    },
    Answer {
        to: u8,
        deltas: Vec<Delta>,
        floors: Vec<Floor>,
    },
}

impl World {
    fn new(mutations: Mutations) -> Self {
        let store = |node| model_store(node, 1, 1, mutations);
        Self {
            stores: [store(0), store(1), store(2)],
            in_flight: Vec::new(),
            writes: [0; NODES as usize],
            restarts: [0; NODES as usize],
        }
    }

    fn possible_moves(&self) -> Vec<Move> {
        let mut steps = Vec::with_capacity(32);
        for (at, _) in (0..).zip(&self.in_flight) {
            steps.extend([Move::Deliver(at), Move::Duplicate(at), Move::Lose(at)]);
        }
        for node in 0..NODES {
            if self.writes[usize::from(node)] < WRITES {
                steps.push(Move::Write(node));
            }
            steps.extend([
                Move::Release(node),
                Move::Collect(node),
                Move::CollectAll(node),
            ]);
            if self.restarts[usize::from(node)] < RESTARTS {
                steps.extend([Move::Restart(node), Move::RestartForgetful(node)]);
            }
            for other in 0..NODES {
                if other != node {
                    steps.push(Move::Forget(node, other));
                    if self.in_flight.len() < MAX_IN_FLIGHT {
                        steps.extend([Move::Ask(node, other), Move::Push(node, other)]);
                    }
                }
            }
        }
        steps
    }

    /// Returns the state after `step`, or `None` if the step has no effect.
    fn state_after_move(&self, step: Move) -> Option<Self> {
        let mut next = self.clone();
        let changed = match step {
            Move::Write(node) => {
                next.writes[usize::from(node)] += 1;
                let flip = next.writes[usize::from(node)] % 2;
                next.store_mut(node).write_slot(
                    check_id(),
                    10 + u64::from(node),
                    verdict_value(node, flip),
                );
                true
            }
            Move::Release(node) => next
                .store_mut(node)
                .release_check(check_id(), 0, false, None)
                .is_some(),
            Move::Collect(node) | Move::CollectAll(node) => {
                let store = next.store_mut(node);
                let before = store.digest();
                store.garbage_collect_released(|_, wins| match step {
                    Move::Collect(_) if wins => Collect::Renew,
                    _ => Collect::Drop,
                });
                store.digest() != before
            }
            Move::Ask(from, to) => {
                let request = next.build_pull_request(from, to);
                next.in_flight.push(request);
                true
            }
            Move::Push(from, to) => {
                let store = &self.stores[usize::from(from)];
                let last_change =
                    |(actor, seq): (_, u64)| store.delta_above(actor, seq.checked_sub(1)?, 1);
                let deltas: Vec<_> = store.iter_log_positions().filter_map(last_change).collect();
                let (has_deltas, floors) = (!deltas.is_empty(), Vec::new());
                next.in_flight.push(Message::Answer { to, deltas, floors });
                has_deltas
            }
            Move::Deliver(at) => {
                let message = next.in_flight.remove(usize::from(at));
                let answer = next.deliver_message(message);
                next.in_flight.extend(answer);
                true
            }
            Move::Duplicate(at) => {
                let message = next.in_flight[usize::from(at)].clone();
                let answer = next.deliver_message(message);
                next.in_flight.extend(answer);
                next.in_flight.len() <= MAX_IN_FLIGHT
            }
            Move::Lose(at) => {
                next.in_flight.remove(usize::from(at));
                true
            }
            Move::Restart(node) | Move::RestartForgetful(node) => {
                next.restarts[usize::from(node)] += 1;
                let store = next.store_mut(node);
                let me = store.local_actor();
                let epoch = me.epoch + u64::from(step == Move::Restart(node));
                *store = model_store(node, epoch, me.boot + 1, store.mutations);
                true
            }
            Move::Forget(node, other) => {
                let living = next.store_mut(other).local_actor();
                next.store_mut(node)
                    .raise_floor(node_id(other), living.epoch)
                    > 0
            }
        };
        changed.then_some(next)
    }

    fn store_mut(&mut self, node: u8) -> &mut Store {
        &mut self.stores[usize::from(node)]
    }

    fn build_pull_request(&mut self, from: u8, to: u8) -> Message {
        let store = self.store_mut(from);
        let (claims, cover) = store.claims_starting_at(MIN_ACTOR, usize::MAX);
        Message::Request {
            from,
            to,
            claims,
            floors: store.floors.floors_in_range(cover, usize::MAX),
        }
    }

    fn deliver_message(&mut self, message: Message) -> Option<Message> {
        match message {
            Message::Request {
                from,
                to,
                claims,
                floors,
            } => {
                self.apply_floors(to, &floors);
                let requester = self.stores[usize::from(from)].local_actor();
                let (first, last) = (MIN_ACTOR, MAX_ACTOR);
                let store = self.store_mut(to);
                let answer =
                    store.build_pull_reply(requester, &claims, Some(Cover { first, last }));
                if answer.claims_unwritten_own_slots {
                    let me = self.store_mut(to).local_actor();
                    self.switch_epoch(to, me.epoch + 1);
                }
                Some(Message::Answer {
                    to: from,
                    deltas: answer.deltas,
                    floors: answer.floors,
                })
            }
            Message::Answer { to, deltas, floors } => {
                self.apply_floors(to, &floors);
                for delta in deltas {
                    let applied = self.store_mut(to).apply_delta(&delta);
                    let me = self.store_mut(to).local_actor();
                    let own = self.store_mut(to).claim_for_actor(me).seq;
                    if let Applied::Own(seq) = applied
                        && seq > own
                    {
                        self.switch_epoch(to, me.epoch + 1);
                    }
                }
                None
            }
        }
    }

    fn apply_floors(&mut self, node: u8, floors: &[Floor]) {
        for floor in floors {
            let me = self.store_mut(node).local_actor();
            self.store_mut(node).raise_floor(floor.node, floor.epoch);
            if floor.node == me.node && floor.epoch > me.epoch {
                self.switch_epoch(node, floor.epoch);
            }
        }
    }

    fn switch_epoch(&mut self, node: u8, epoch: u64) {
        let me = self.store_mut(node).local_actor();
        self.store_mut(node)
            .switch_local_actor(Actor { epoch, ..me });
    }

    /// Returns whether two stores have different copies of a log at the same sequence number.
    fn has_conflicting_log_copies(&self) -> bool {
        let [a, b, c] = &self.stores;
        [(a, b), (b, c), (a, c)].into_iter().any(|(left, right)| {
            left.iter_log_positions().any(|(actor, seq)| {
                let ours = left.log_seq_and_digest(actor);
                right
                    .log_seq_and_digest(actor)
                    .is_some_and(|theirs| theirs.0 == seq && ours != Some(theirs))
            })
        })
    }

    /// Returns whether all stores become equal when every node repeatedly pulls from every other
    /// node, without loss or further writes.
    fn converges_without_loss(&self) -> bool {
        let mut lossless = self.clone();
        lossless.in_flight.clear();
        for _ in 0..6 {
            for from in 0..NODES {
                for to in 0..NODES {
                    if from != to {
                        let request = lossless.build_pull_request(from, to);
                        let answer = lossless.deliver_message(request);
                        lossless.deliver_message(answer.expect("a request is answered"));
                    }
                }
            }
            let [a, b, c] = &lossless.stores;
            if a.digest() == b.digest() && b.digest() == c.digest() {
                return a.winning_slot(check_id()) == b.winning_slot(check_id())
                    && b.winning_slot(check_id()) == c.winning_slot(check_id());
            }
        }
        false
    }

    fn fingerprint(&self) -> u64 {
        let mut bytes = Vec::with_capacity(128);
        for store in &self.stores {
            bytes.extend_from_slice(&store.fingerprint().to_le_bytes());
        }
        let mut messages: Vec<u64> = self.in_flight.iter().map(Message::fingerprint).collect();
        messages.sort_unstable();
        for message in messages {
            bytes.extend_from_slice(&message.to_le_bytes());
        }
        bytes.extend_from_slice(&self.writes);
        bytes.extend_from_slice(&self.restarts);
        xxh3_64(&bytes)
    }
}

impl Message {
    fn fingerprint(&self) -> u64 {
        let mut words: Vec<u64> = Vec::with_capacity(64);
        let floors = match self {
            Self::Request {
                from,
                to,
                claims,
                floors,
            } => {
                words.extend([1, u64::from(*from), u64::from(*to)]);
                for claim in claims {
                    append_actor_words(&mut words, claim.actor);
                    words.extend([claim.seq, claim.digest]);
                }
                floors
            }
            Self::Answer { to, deltas, floors } => {
                words.extend([2, u64::from(*to)]);
                for delta in deltas {
                    append_actor_words(&mut words, delta.actor);
                    words.extend([delta.lo, delta.hi, delta.trim, u64::from(delta.snapshot)]);
                    for slot in &delta.slots {
                        let value = slot.value;
                        words.extend([slot.seq, slot.term, slot.priority, slot.hold as u64]);
                        words.extend([u64::from(value.verdict.code()), value.confirmed_by.0]);
                    }
                }
                floors
            }
        };
        for floor in floors {
            words.extend([floor.node.0, floor.epoch]);
        }
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        xxh3_64(&bytes)
    }
}

fn append_actor_words(words: &mut Vec<u64>, actor: Actor) {
    words.extend([actor.node.0, actor.epoch, actor.boot]);
}

const fn node_id(node: u8) -> NodeId {
    NodeId(node as u64 + 1)
}

/// Returns an empty store. Each node weights itself highest, so that the nodes' views differ.
fn model_store(index: u8, epoch: u64, boot: u64, mutations: Mutations) -> Store {
    let node = node_id(index);
    let mut store = Store::new(Actor { node, epoch, boot }, mutations);
    for other in 0..NODES {
        store.set_view_weight(node_id(other), if other == index { 9 } else { 1 });
    }
    store
}

const fn check_id() -> CheckId {
    CheckId([7; 16])
}

const fn verdict_value(node: u8, flip: u8) -> Value {
    Value {
        verdict: if flip == 1 {
            Verdict::Down
        } else {
            Verdict::Up
        },
        reason: Cause::PASSED,
        contrary: 0,
        agreed: 0,
        dissented: 0,
        latency_us: 0,
        since_ms: 0,
        confirmed_by: node_id(node),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_state_within_five_steps_diverges() {
        let walk = explore_states(5, u64::MAX, Mutations::NONE);
        assert_eq!(walk.divergences, 0, "{:?}", walk.witness);
        assert!(walk.complete);
        assert!(walk.states > 10_000, "{}", walk.states);
    }

    #[test]
    fn model_checker_detects_seeded_bugs() {
        use crate::mutations::Mutation;
        for mutation in [
            Mutation::TalkMerge,
            Mutation::CollectWithoutTrim,
            Mutation::ViewPriority,
        ] {
            let walk = explore_states(7, 400_000, Mutations::only(mutation));
            assert!(walk.divergences > 0, "{mutation:?}");
        }
    }
}

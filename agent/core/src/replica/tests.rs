//! Tests the CRDT laws of the store with random histories and delivery orders.

use proptest::prelude::*;
use watchfire_wire::message::batch::{BatchPacket, Route};
use watchfire_wire::message::replica::{Cover, Delta, Hold, Value};
use watchfire_wire::{Actor, Cause, CheckId, NodeId, Time, Verdict};

use super::delta::{MAX_ACTOR, MIN_ACTOR, PullReply};
use super::{Applied, Collect, Peer, ReplicaConfig, Replicator, Store};
use crate::mutations::Mutations;
use crate::rng::Rng;

const ALL_ACTORS: Cover = Cover {
    first: MIN_ACTOR,
    last: MAX_ACTOR,
};

fn test_actor(node: u64, epoch: u64) -> Actor {
    Actor {
        node: NodeId(node),
        epoch,
        boot: node * 100 + epoch,
    }
}

pub(super) fn test_peer(node: u64) -> Peer {
    Peer {
        actor: test_actor(node, 1),
        addr: ([192, 0, 2, 1], 1).into(),
    }
}

fn check_id(n: u64) -> CheckId {
    CheckId::from_canonical_bytes(&n.to_le_bytes())
}

fn test_value(n: u64) -> Value {
    Value {
        verdict: Verdict::from_code((n % 3) as u8).expect("below 3"),
        reason: Cause::from_code((n % 200) as u8),
        contrary: 0,
        agreed: 0,
        dissented: 0,
        latency_us: n as u32,
        since_ms: n,
        confirmed_by: NodeId(n),
    }
}

fn pull_all_logs(from: &Store, to: &Store) -> PullReply {
    let (claims, _) = from.claims_starting_at(MIN_ACTOR, usize::MAX);
    to.build_pull_reply(from.local_actor(), &claims, Some(ALL_ACTORS))
}

/// Applies one random local operation to `store`, on one of the first `checks` checks.
fn apply_random_local_change(store: &mut Store, rng: &mut Rng, checks: u64) {
    let check = check_id(rng.random_below(checks as usize) as u64);
    match rng.random_below(8) {
        0..=4 => {
            store.write_slot(
                check,
                rng.next_u64() % 50,
                test_value(rng.next_u64() % 1_000),
            );
        }
        5 => {
            store.release_check(check, 1, rng.random_below(2) == 0, None);
        }
        6 => {
            store.decline_check(check, 5, test_value(1));
        }
        _ => {
            store.garbage_collect_released(|_, wins| match rng.random_below(4) {
                0 if wins => Collect::Renew,
                1 if wins => Collect::Keep,
                _ => Collect::Drop,
            });
        }
    }
}

/// Asserts that the incrementally maintained state of `store` matches a recomputation from scratch.
fn assert_consistent(store: &Store) {
    let mut fresh = Store::new(test_actor(999, 1), Mutations::NONE);
    for delta in pull_all_logs(&fresh, store).deltas {
        assert_eq!(fresh.apply_delta(&delta), Applied::New);
    }
    assert_eq!(
        fresh.digest(),
        store.digest(),
        "the incremental digest is wrong"
    );
    assert_eq!(fresh.len(), store.len());
    for (actor, _) in store.iter_log_positions() {
        let seqs: Vec<u64> = store.slots_by_actor(actor).map(|slot| slot.seq).collect();
        assert!(seqs.is_sorted() && seqs.windows(2).all(|w| w[0] < w[1]));
        assert_eq!(
            store.winning_slot_count(actor),
            fresh.winning_slot_count(actor)
        );
        for slot in store.slots_by_actor(actor) {
            let best = store.slots_for_check(slot.check).max_by_key(|authored| {
                let slot = authored.slot;
                (slot.term, slot.priority, authored.actor, slot.seq)
            });
            assert_eq!(store.winning_slot(slot.check), best);
            let mut declined: Vec<Actor> = store
                .slots_for_check(slot.check)
                .filter(|authored| authored.slot.hold == Hold::Declined)
                .map(|authored| authored.actor)
                .collect();
            let mut decliners: Vec<Actor> = store.declining_actors(slot.check).collect();
            declined.sort_unstable();
            decliners.sort_unstable();
            assert_eq!(decliners, declined);
        }
    }
}

/// Generates snapshot deltas of three actors' logs, at three versions each.
fn random_deltas(seed: [u8; 32]) -> Vec<Delta> {
    let mut rng = Rng::from_seed(seed);
    let mut all = Vec::new();
    for node in 1..=3 {
        let mut store = Store::new(test_actor(node, 1), Mutations::NONE);
        let empty = Store::new(test_actor(999, 1), Mutations::NONE);
        for _ in 0..3 {
            for _ in 0..4 {
                apply_random_local_change(&mut store, &mut rng, 4);
            }
            all.extend(pull_all_logs(&empty, &store).deltas);
        }
    }
    all
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn applying_deltas_is_commutative_and_idempotent(seed: [u8; 32], order: [u8; 32]) {
        let deltas = random_deltas(seed);
        let mut rng = Rng::from_seed(order);
        let mut left = Store::new(test_actor(9, 1), Mutations::NONE);
        for delta in &deltas {
            left.apply_delta(delta);
        }
        let mut shuffled = deltas.clone();
        rng.shuffle(&mut shuffled);
        let mut right = Store::new(test_actor(9, 1), Mutations::NONE);
        for delta in &shuffled {
            right.apply_delta(delta);
            if rng.random_below(2) == 0 {
                right.apply_delta(delta);
            }
            right.apply_delta(&shuffled[rng.random_below(shuffled.len())]);
        }
        prop_assert_eq!(left.fingerprint(), right.fingerprint());
        for n in 0..4 {
            prop_assert_eq!(left.winning_slot(check_id(n)), right.winning_slot(check_id(n)));
        }
        assert_consistent(&left);
    }

    #[test]
    fn merging_stores_is_associative(seed: [u8; 32]) {
        let deltas = random_deltas(seed);
        let middle = deltas.len() / 2;
        let mut straight = Store::new(test_actor(9, 1), Mutations::NONE);
        let mut first = Store::new(test_actor(8, 1), Mutations::NONE);
        let mut second = Store::new(test_actor(7, 1), Mutations::NONE);
        for (at, delta) in deltas.iter().enumerate() {
            straight.apply_delta(delta);
            if at < middle { first.apply_delta(delta); } else { second.apply_delta(delta); }
        }
        let mut joined = Store::new(test_actor(9, 1), Mutations::NONE);
        for half in [&second, &first] {
            for delta in pull_all_logs(&joined, half).deltas {
                joined.apply_delta(&delta);
            }
        }
        prop_assert_eq!(straight.fingerprint(), joined.fingerprint());
    }

    #[test]
    fn equal_claims_imply_equal_logs_and_stores_converge(seed: [u8; 32]) {
        let mut rng = Rng::from_seed(seed);
        let mut stores: Vec<Store> =
            (1..=4).map(|node| Store::new(test_actor(node, 1), Mutations::NONE)).collect();
        let mut late: Vec<(usize, Vec<Delta>)> = Vec::new();
        for _ in 0..150 {
            let node = rng.random_below(4);
            match rng.random_below(12) {
                0..=4 => apply_random_local_change(&mut stores[node], &mut rng, 2),
                5..=8 => {
                    let other = rng.random_below(4);
                    let deltas = pull_all_logs(&stores[node], &stores[other]).deltas;
                    // Half of the replies are delayed or lost.
                    if rng.random_below(2) == 0 {
                        late.push((node, deltas));
                    } else {
                        deltas.iter().for_each(|delta| { stores[node].apply_delta(delta); });
                    }
                }
                9 if !late.is_empty() => {
                    let at = rng.random_below(late.len());
                    let (to, deltas) = if rng.random_below(3) == 0 { late[at].clone() } else { late.remove(at) };
                    deltas.iter().for_each(|delta| { stores[to].apply_delta(delta); });
                }
                10 if rng.random_below(4) == 0 => {
                    let epoch = stores[node].local_actor().epoch + 1;
                    stores[node] = Store::new(test_actor(node as u64 + 1, epoch), Mutations::NONE);
                }
                11 if rng.random_below(4) == 0 => {
                    let other = stores[rng.random_below(4)].local_actor();
                    stores[node].raise_floor(other.node, other.epoch);
                }
                _ => {}
            }
            for left in &stores {
                for right in &stores {
                    for (actor, seq) in left.iter_log_positions() {
                        if right.log_seq_and_digest(actor).is_some_and(|claim| claim.0 == seq) {
                            prop_assert_eq!(left.log_seq_and_digest(actor), right.log_seq_and_digest(actor));
                        }
                    }
                }
            }
        }
        let floors: Vec<_> = stores
            .iter()
            .flat_map(|store| store.floors().floors_in_range(ALL_ACTORS, usize::MAX))
            .collect();
        for store in &mut stores {
            for floor in &floors {
                store.raise_floor(floor.node, floor.epoch);
            }
        }
        for _ in 0..3 {
            for from in 0..4 {
                for to in 0..4 {
                    for delta in pull_all_logs(&stores[from], &stores[to]).deltas {
                        stores[from].apply_delta(&delta);
                    }
                }
            }
        }
        for store in &stores {
            prop_assert_eq!(store.digest(), stores[0].digest());
            assert_consistent(store);
            for n in 0..2 {
                prop_assert_eq!(store.winning_slot(check_id(n)), stores[0].winning_slot(check_id(n)));
            }
        }
    }

    #[test]
    fn snapshot_repairs_any_corrupt_copy(seed: [u8; 32], damage: [u8; 32]) {
        let (mut rng, mut hurt) = (Rng::from_seed(seed), Rng::from_seed(damage));
        let mut author = Store::new(test_actor(1, 1), Mutations::NONE);
        for _ in 0..40 {
            apply_random_local_change(&mut author, &mut rng, 12);
        }
        let mut other = Store::new(test_actor(2, 1), Mutations::NONE);
        // Corrupt the copy: drop slots, alter them, or move them to another check.
        for mut delta in pull_all_logs(&other, &author).deltas {
            delta.slots.retain(|_| hurt.random_below(5) > 0);
            for slot in &mut delta.slots {
                match hurt.random_below(8) {
                    0 => slot.value = test_value(hurt.next_u64() % 1_000),
                    1 => slot.hold = Hold::Declined,
                    2 => slot.check = check_id(100 + slot.seq),
                    _ => {}
                }
            }
            other.apply_delta(&delta);
        }
        let whole = pull_all_logs(&Store::new(test_actor(3, 1), Mutations::NONE), &author).deltas;
        for delta in &whole {
            other.apply_delta(delta);
        }
        prop_assert_eq!(other.digest(), author.digest());
        prop_assert_eq!(other.len(), author.len());
        assert_consistent(&other);
        // The repaired copy must also stay correct after a garbage collection.
        author.garbage_collect_released(|_, _| Collect::Drop);
        for delta in pull_all_logs(&other, &author).deltas {
            other.apply_delta(&delta);
        }
        prop_assert_eq!(other.digest(), author.digest());
        assert_consistent(&other);
    }
}

#[test]
fn term_increases_only_when_overwriting_another_author() {
    let mut a = Store::new(test_actor(1, 1), Mutations::NONE);
    let mut b = Store::new(test_actor(2, 1), Mutations::NONE);
    a.write_slot(check_id(1), 9, test_value(1));
    a.write_slot(check_id(1), 9, test_value(2));
    assert_eq!(a.winning_slot(check_id(1)).unwrap().slot.term, 1);
    for delta in pull_all_logs(&b, &a).deltas {
        b.apply_delta(&delta);
    }
    b.write_slot(check_id(1), 1, test_value(3));
    let winner = b.winning_slot(check_id(1)).unwrap();
    assert_eq!((winner.actor, winner.slot.term), (test_actor(2, 1), 2));
}

#[test]
fn released_slot_keeps_its_term_and_verdict_and_still_wins() {
    let mut a = Store::new(test_actor(1, 1), Mutations::NONE);
    a.write_slot(check_id(1), 9, test_value(4));
    let before = a.winning_slot(check_id(1)).unwrap().slot;
    assert!(a.release_check(check_id(1), 2, false, None).is_some());
    let after = a.winning_slot(check_id(1)).unwrap().slot;
    assert_eq!(after.hold, Hold::Released);
    assert_eq!(
        (after.term, after.value.verdict),
        (before.term, before.value.verdict)
    );
    assert_eq!(after.value.contrary, 2);
    assert!(
        a.release_check(check_id(1), 2, false, None).is_none(),
        "a second release has no effect"
    );
}

#[test]
fn switching_actor_rewrites_only_live_slots() {
    let mut a = Store::new(test_actor(1, 1), Mutations::NONE);
    a.write_slot(check_id(1), 9, test_value(4));
    a.write_slot(check_id(2), 9, test_value(5));
    a.release_check(check_id(2), 0, false, None);
    a.switch_local_actor(test_actor(1, 5));
    assert_eq!(a.winning_slot(check_id(1)).unwrap().actor, test_actor(1, 5));
    assert_eq!(a.winning_slot(check_id(2)).unwrap().actor, test_actor(1, 1));
    assert_eq!(a.raise_floor(NodeId(1), 5), 1);
    assert_eq!(a.winning_slot(check_id(2)), None);
    assert_consistent(&a);
}

#[test]
fn authors_copy_replaces_a_conflicting_copy() {
    let mut author = Store::new(test_actor(1, 1), Mutations::NONE);
    author.write_slot(check_id(1), 9, test_value(4));
    let mut damaged = pull_all_logs(&Store::new(test_actor(2, 1), Mutations::NONE), &author).deltas;
    damaged[0].slots[0].value.verdict = Verdict::Unknown;
    let mut other = Store::new(test_actor(2, 1), Mutations::NONE);
    other.apply_delta(&damaged[0]);
    assert_ne!(other.digest(), author.digest());
    // The author's copy takes precedence, so only the other node gets a snapshot.
    assert!(pull_all_logs(&author, &other).deltas.is_empty());
    let repair = pull_all_logs(&other, &author).deltas;
    assert_eq!(repair.len(), 1);
    assert!(repair[0].snapshot);
    assert_eq!(other.apply_delta(&repair[0]), Applied::New);
    assert_eq!(other.digest(), author.digest());
}

/// A node that is behind the trim point receives a snapshot, but must not report its unchanged
/// slots as changed.
#[test]
fn snapshot_reports_only_differing_slots_as_changed() {
    let mut author = Store::new(test_actor(1, 1), Mutations::NONE);
    for n in 0..100 {
        author.write_slot(check_id(n), 9, test_value(n));
    }
    let mut other = Store::new(test_actor(2, 1), Mutations::NONE);
    other.apply_delta(&pull_all_logs(&other, &author).deltas[0]);
    other.take_changed_checks();
    author.write_slot(check_id(5), 9, test_value(1_000));
    author.release_check(check_id(7), 0, false, None);
    author.release_check(check_id(8), 0, false, None);
    author.garbage_collect_released(|_, _| Collect::Drop);
    let whole = pull_all_logs(&other, &author).deltas.remove(0);
    assert!(whole.snapshot && whole.slots.len() == 98, "{whole:?}");
    assert_eq!(other.apply_delta(&whole), Applied::New);
    let mut changed = other.take_changed_checks();
    changed.sort_unstable();
    let mut expected = [check_id(5), check_id(7), check_id(8)];
    expected.sort_unstable();
    assert_eq!(changed, expected);
    assert_eq!(other.digest(), author.digest());
    assert_consistent(&other);
}

#[test]
fn invalid_deltas_leave_the_store_unchanged() {
    let mut author = Store::new(test_actor(1, 1), Mutations::NONE);
    author.write_slot(check_id(1), 9, test_value(4));
    author.write_slot(check_id(2), 9, test_value(4));
    let empty = Store::new(test_actor(2, 1), Mutations::NONE);
    let good = pull_all_logs(&empty, &author).deltas.remove(0);
    let mut reversed = good.clone();
    reversed.slots.reverse();
    let mut beyond = good.clone();
    beyond.hi = 1;
    let mut gap = good.clone();
    gap.snapshot = false;
    gap.lo = 1;
    gap.slots.remove(0);
    for (bad, reason) in [
        (reversed, Applied::Malformed),
        (beyond, Applied::Malformed),
        (gap, Applied::Gap),
    ] {
        let mut store = empty.clone();
        assert_eq!(store.apply_delta(&bad), reason);
        assert_eq!(store.fingerprint(), empty.fingerprint());
    }
}

/// The whole delta is rejected, so that the local copy still matches its claim. The delta is
/// accepted once the limit on terms has advanced.
#[test]
fn delta_with_a_term_above_the_limit_is_rejected_until_the_limit_rises() {
    let mut liar = Store::new(test_actor(1, 1), Mutations::NONE);
    liar.write_slot(check_id(1), 9, test_value(4));
    liar.write_slot(check_id(2), 9, test_value(4));
    let mut delta = pull_all_logs(&Store::new(test_actor(2, 1), Mutations::NONE), &liar)
        .deltas
        .remove(0);
    delta.slots[1].term = 1_000_000;
    let mut honest = Store::new(test_actor(2, 1), Mutations::NONE);
    honest.write_slot(check_id(2), 9, test_value(5));
    let before = honest.fingerprint();
    honest.term_max = 999_999;
    assert_eq!(honest.apply_delta(&delta), Applied::Implausible);
    assert_eq!(honest.fingerprint(), before);
    assert_eq!(
        honest.log_seq_and_digest(test_actor(1, 1)),
        None,
        "no claim is stored"
    );
    honest.term_max = 1_000_000;
    assert_eq!(honest.apply_delta(&delta), Applied::New);
    assert_eq!(
        honest.log_seq_and_digest(test_actor(1, 1)).unwrap().0,
        delta.hi
    );
}

#[test]
fn memory_is_reused_through_ten_thousand_changes() {
    let mut store = Store::new(test_actor(1, 1), Mutations::NONE);
    for n in 0..10_000 {
        store.write_slot(check_id(n), 9, test_value(n));
        store.release_check(check_id(n), 0, true, None);
        if n % 16 == 0 {
            store.garbage_collect_released(|_, _| Collect::Drop);
            store.take_changed_checks();
        }
    }
    assert!(store.len() <= 16);
    let (cells, _) = store.arena.allocation_counts();
    assert!(cells <= 32, "{cells} cells");
}

#[test]
fn a_peer_that_is_one_batch_behind_or_ahead_causes_no_comparison() {
    for (lead, mask) in [(-1, 0), (1, 0), (0, 1)] {
        let peer = test_peer(2);
        let mut author = Store::new(peer.actor, Mutations::NONE);
        let history = Vec::from_iter((0..30).map(|n| {
            author.write_slot(check_id(n), 9, test_value(n));
            (author.delta_above(peer.actor, n, 1), author.digest())
        }));
        let mut replicator = Replicator::new(
            ReplicaConfig::default(),
            test_actor(1, 1),
            Mutations::NONE,
            Rng::from_seed([1; 32]),
        );
        replicator.set_peers(vec![peer]);
        for (index, (delta, _)) in history.iter().enumerate().take(29) {
            let now = Time(index as u64 * 100_000);
            let mut batch = BatchPacket::new(peer.actor);
            batch.route = Some(Route::new(peer.actor.node, peer.actor.node));
            batch.deltas.extend(delta.clone());
            replicator.handle_batch(now, batch, &mut Vec::new());
            replicator.tick(now, &mut Vec::new());
            let (_, digest) = history[index.saturating_add_signed(lead)];
            replicator.on_peer_digest(now, peer, digest ^ mask);
        }
        assert_eq!(replicator.counters.syncs > 0, mask != 0, "{lead}");
    }
}

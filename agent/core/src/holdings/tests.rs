use proptest::prelude::*;

use super::*;

const ME: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

fn check_id(n: u32) -> CheckId {
    CheckId::from_canonical_bytes(&n.to_le_bytes())
}

fn check_ids(numbers: impl IntoIterator<Item = u32>) -> Vec<CheckId> {
    numbers.into_iter().map(check_id).collect()
}

fn holdings_with_checks(node: NodeId, set: &[CheckId]) -> Holdings {
    let mut holdings = Holdings::new(node);
    holdings.update_own_checks(Time::ZERO, set, &[]);
    let _ = holdings.advertised_hash(Time::ZERO);
    holdings
}

/// Exchanges messages between `a` and `b` until they are idle or 30 s have passed. Returns the
/// final time and the number of datagrams. `max_prefixes` limits the prefixes per reply.
fn exchange_until_idle(
    a: &mut Holdings,
    b: &mut Holdings,
    from: Time,
    max_prefixes: usize,
) -> (Time, usize) {
    let mut now = from;
    let mut datagrams = 0;
    for _ in 0..10_000 {
        a.tick(now);
        b.tick(now);
        loop {
            let (from_a, from_b) = (a.take_outgoing_messages(), b.take_outgoing_messages());
            if from_a.is_empty() && from_b.is_empty() {
                break;
            }
            datagrams += from_a.len() + from_b.len();
            for (_, body) in from_a {
                deliver_message(b, now, a.me, body, max_prefixes);
            }
            for (_, body) in from_b {
                deliver_message(a, now, b.me, body, max_prefixes);
            }
        }
        let next = a.next_timeout().min(b.next_timeout());
        if next == Time::NEVER {
            break;
        }
        if next > from + Duration::from_secs(30) {
            break;
        }
        let _ = (a.advertised_hash(next), b.advertised_hash(next));
        now = next;
    }
    (now, datagrams)
}

fn deliver_message(to: &mut Holdings, now: Time, by: NodeId, body: Replica, max_prefixes: usize) {
    match body {
        Replica::SetRequest { set, from, sums } => {
            to.on_set_request(now, by, set, from, &sums, max_prefixes)
        }
        Replica::SetPart {
            set,
            from,
            last,
            differ,
            prefixes,
        } => to.on_set_reply(now, set, from, last, differ, &prefixes),
        _ => unreachable!("holdings send only set requests and replies"),
    }
}

#[test]
fn equal_and_empty_sets_need_no_query() {
    let set = check_ids(0..100);
    let mut mine = holdings_with_checks(ME, &set);
    let same = holdings_with_checks(PEER, &set).advertised_hash(Time::ZERO);
    mine.set_member_hash(Time::ZERO, PEER, Some(same));
    assert!(mine.are_all_sets_identical());
    assert!(mine.may_have_check(PEER, check_id(3)));
    assert_eq!(mine.next_timeout(), Time::NEVER);
    mine.set_member_hash(Time::ZERO, PEER, Some(0));
    assert!(!mine.may_have_check(PEER, check_id(3)));
    assert_eq!(
        mine.take_checks_to_rerank(),
        None,
        "all checks must be ranked again"
    );
    assert_eq!(mine.next_timeout(), Time::NEVER);
}

#[test]
fn own_previous_set_is_resolved_without_a_query() {
    let old = check_ids(0..50);
    let mut mine = holdings_with_checks(ME, &old);
    let before = mine.advertised_hash(Time::ZERO);
    mine.set_member_hash(Time::ZERO, PEER, Some(before));
    mine.update_own_checks(Time::ZERO, &check_ids(50..60), &check_ids(0..5));
    assert!(!mine.are_all_sets_identical());
    assert!(mine.may_have_check(PEER, check_id(10)));
    assert!(!mine.may_have_check(PEER, check_id(55)));
    // After the removed checks are added again, the peer is still known to have them.
    mine.update_own_checks(Time::ZERO, &check_ids(0..5), &[]);
    assert!(mine.may_have_check(PEER, check_id(2)));
    assert_eq!(mine.queries.len(), 0, "no query is started");
}

#[test]
fn unresolved_set_may_contain_any_check() {
    let mut mine = holdings_with_checks(ME, &check_ids(0..50));
    mine.set_member_hash(Time::ZERO, PEER, Some(77));
    assert!(mine.may_have_check(PEER, check_id(1)));
    let mut now = Time::ZERO;
    let mut questions = 0;
    for _ in 0..12 {
        now = mine.next_timeout().min(now + Duration::from_secs(60));
        mine.tick(now);
        questions += mine.take_outgoing_messages().len();
    }
    assert!(
        mine.may_have_check(PEER, check_id(1)),
        "the set is still unresolved"
    );
    assert!(questions >= 10);
    assert!(now > Time::from_millis(30_000), "requests back off: {now}");
}

#[test]
fn a_small_difference_costs_two_datagrams() {
    let mut mine = holdings_with_checks(ME, &check_ids(0..5_000));
    let mut peer = holdings_with_checks(PEER, &check_ids(1..5_001));
    mine.set_member_hash(Time::ZERO, PEER, Some(peer.advertised_hash(Time::ZERO)));
    let (_, datagrams) = exchange_until_idle(&mut mine, &mut peer, Time::ZERO, 200);
    assert_eq!(datagrams, 2);
    assert!(!mine.may_have_check(PEER, check_id(0)));
    assert!((1..5_000).all(|n| mine.may_have_check(PEER, check_id(n))));
    assert_eq!(mine.take_checks_to_rerank(), Some(vec![check_id(0)]));
}

#[test]
fn local_change_restarts_a_running_set_query() {
    let mut mine = holdings_with_checks(ME, &check_ids(0..1_000));
    let mut peer = holdings_with_checks(PEER, &check_ids(1_000..2_000));
    mine.set_member_hash(Time::ZERO, PEER, Some(peer.advertised_hash(Time::ZERO)));
    let now = mine.next_timeout();
    mine.tick(now);
    for (_, body) in mine.take_outgoing_messages() {
        deliver_message(&mut peer, now, ME, body, 100);
    }
    mine.update_own_checks(now, &check_ids(1_500..1_510), &[]);
    for (_, body) in peer.take_outgoing_messages() {
        deliver_message(&mut mine, now, PEER, body, 100);
    }
    exchange_until_idle(&mut mine, &mut peer, now, 100);
    assert!((0..1_000).all(|n| !mine.may_have_check(PEER, check_id(n))));
    assert!((1_500..1_510).all(|n| mine.may_have_check(PEER, check_id(n))));
}

#[test]
fn set_that_differs_too_much_stays_unresolved() {
    let mut mine = holdings_with_checks(ME, &check_ids(0..10));
    mine.set_member_hash(Time::ZERO, PEER, Some(99));
    let now = mine.next_timeout();
    mine.tick(now);
    let mut from = 0;
    let step = 1 << 40;
    while mine.counters.given_up == 0 {
        let prefixes: Vec<u64> = (0..100_000).map(|n| from + n).collect();
        let last = from + step;
        mine.on_set_reply(now, 99, from, last, u64::MAX, &prefixes);
        from = last + 1;
        assert!(from < 40 * step, "the prefix limit was never reached");
    }
    assert!(mine.may_have_check(PEER, check_id(1)));
    assert_eq!(mine.next_timeout(), Time::NEVER);
}

#[test]
fn set_replies_are_rate_limited() {
    let mut peer = holdings_with_checks(PEER, &check_ids(0..10));
    let set = peer.advertised_hash(Time::ZERO);
    for _ in 0..10_000 {
        peer.on_set_request(Time::ZERO, ME, set, 0, &[0; SET_BUCKETS], 100);
    }
    assert_eq!(
        peer.take_outgoing_messages().len(),
        SET_ANSWERS_BURST as usize
    );
}

proptest! {
    #[test]
    fn resolved_set_matches_the_peers_checks(
        mine in prop::collection::btree_set(0_u32..300, 1..200),
        theirs in prop::collection::btree_set(0_u32..300, 1..200),
        changes in prop::collection::vec((any::<bool>(), 0_u32..300), 0..30),
        max_prefixes in 1_usize..60,
    ) {
        let mut own = mine.clone();
        let mut a = holdings_with_checks(ME, &check_ids(mine));
        let mut b = holdings_with_checks(PEER, &check_ids(theirs.iter().copied()));
        a.set_member_hash(Time::ZERO, PEER, Some(b.advertised_hash(Time::ZERO)));
        exchange_until_idle(&mut a, &mut b, Time::ZERO, max_prefixes);
        for (add, n) in changes {
            if add {
                a.update_own_checks(Time::ZERO, &[check_id(n)], &[]);
                own.insert(n);
            } else {
                a.update_own_checks(Time::ZERO, &[], &[check_id(n)]);
                own.remove(&n);
            }
        }
        for n in own {
            prop_assert_eq!(a.may_have_check(PEER, check_id(n)), theirs.contains(&n));
        }
    }
}

use super::BrakeDecision::{Blind, Free, Hold};
use super::ReleaseCause::{Bound, Passing, References as ByReferences};
use super::rules::decide_brake;
use super::*;

fn counts_of(probed: u32, failed: u32, networks_failed: u32) -> FailureShare {
    FailureShare {
        window_ms: 2_000,
        probed: probed * 1_000,
        failed: failed * 1_000,
        networks_probed: probed * 1_000,
        networks_failed: networks_failed * 1_000,
        networks: if failed == 0 { 0 } else { 0b1_1111 },
    }
}

/// Each row has the failure counts, the reference state, the number of braked peers, and the
/// expected decisions of a released brake and of one that has been engaged for 20 s.
#[test]
fn brake_decisions_match_the_table() {
    use References::{Dead, Living, None, Unsure};
    let (free, by_references) = (Free(Passing), Free(ByReferences));
    let rows = [
        // All checks fail.
        (counts_of(100, 100, 100), None, 0, Hold, Hold),
        // Half of the checks fail.
        (counts_of(100, 50, 50), None, 0, Hold, Hold),
        // A third of the checks fail.
        (counts_of(100, 33, 33), None, 0, free, free),
        // Only one network fails.
        (counts_of(100, 60, 1), None, 0, free, free),
        // Between the two thresholds, the brake keeps its state.
        (counts_of(100, 41, 41), None, 0, free, Hold),
        // Most checks of a small sample fail.
        (counts_of(10, 7, 7), None, 0, free, Hold),
        // All checks of a small sample fail.
        (counts_of(10, 10, 10), None, 0, Hold, Hold),
        // The sample is too small.
        (counts_of(5, 5, 5), None, 0, free, free),
        // The sample is too small, but half of the peers are braked.
        (counts_of(5, 5, 5), None, 5, Hold, Hold),
        // Half of the peers are braked, but a large sample passes.
        (counts_of(100, 3, 3), None, 5, free, free),
        // All checks fail, and the references are Up.
        (counts_of(100, 100, 100), Living, 0, Hold, by_references),
        // Half of the checks fail, and only a minority of the references is Up.
        (counts_of(100, 50, 50), Unsure, 0, Hold, Hold),
        // Few checks fail, but all references are Down.
        (counts_of(100, 3, 3), Dead, 0, Hold, Hold),
    ];
    let config = BrakeConfig::default();
    for row @ (pooled, references, braked, free, held) in rows {
        let mut facts = BrakeFacts {
            own: pooled,
            peers: FailureShare::default(),
            members: 10,
            braked,
            references,
            reference_wait: Duration::from_secs(10),
            unconfirmed_wait: Duration::from_secs(10),
            ..BrakeFacts::default()
        };
        assert_eq!(decide_brake(&facts, &config), free, "{row:?}, free");
        facts.held_for = Some(Duration::from_secs(20));
        assert_eq!(decide_brake(&facts, &config), held, "{row:?}, held");
        facts.held_for = Some(config.hold_dark);
        assert_eq!(
            decide_brake(&facts, &config),
            Free(Bound),
            "{row:?}, too long"
        );
        let off = BrakeConfig {
            enabled: false,
            ..config.clone()
        };
        assert_eq!(decide_brake(&facts, &off), Free(Passing), "{row:?}, off");
    }
}

#[test]
fn a_node_is_blind_if_only_its_own_probes_fail() {
    let config = BrakeConfig::default();
    let of = |own, peers| {
        let facts = BrakeFacts {
            own,
            peers,
            members: 10,
            ..BrakeFacts::default()
        };
        decide_brake(&facts, &config)
    };
    let (nothing, well) = (counts_of(20, 20, 20), counts_of(80, 2, 2));
    assert_eq!(of(nothing, well), Blind);
    assert_eq!(of(well, nothing), Free(Passing));
    assert_eq!(
        of(nothing, counts_of(80, 35, 35)),
        Hold,
        "half of the POP's checks fail"
    );
    assert_eq!(
        of(nothing, counts_of(10, 0, 0)),
        Hold,
        "the peers' sample is too small"
    );
    let few = counts_of(8, 8, 8);
    assert_eq!(of(few, well), Free(Passing), "left to second opinions");
}

#[test]
fn a_recovering_uplink_does_not_shorten_the_wait_for_the_references() {
    let config = BrakeConfig::default();
    let mut facts = BrakeFacts {
        own: counts_of(100, 60, 60),
        members: 10,
        references: References::Living,
        reference_wait: Duration::from_secs(10),
        unconfirmed_wait: Duration::from_secs(12),
        held_for: Some(Duration::from_secs(15)),
        ..BrakeFacts::default()
    };
    assert_eq!(decide_brake(&facts, &config), Free(ByReferences));
    facts.was_widespread = true;
    assert_eq!(decide_brake(&facts, &config), Hold);
}

#[test]
fn the_maximum_hold_is_shorter_if_some_networks_respond() {
    let config = BrakeConfig::default();
    let mut facts = BrakeFacts {
        own: counts_of(100, 60, 60),
        members: 10,
        held_for: Some(config.hold),
        ..BrakeFacts::default()
    };
    assert_eq!(decide_brake(&facts, &config), Free(Bound));
    facts.own = counts_of(100, 100, 100);
    assert_eq!(decide_brake(&facts, &config), Hold);
}

#[test]
fn failure_counts_are_sent_only_while_many_checks_fail() {
    let config = BrakeConfig::default();
    let nothing = FailureShare::default();
    let mut brake = Brake::default();
    let mut now = Time::from_millis(1_000);
    assert_eq!(brake.next_timeout(), Time::NEVER, "steady state");
    brake.on_first_failure(now, &config);
    now = brake.next_timeout();
    assert!(
        !brake.poll_send_due(now, &[counts_of(100, 1, 1), nothing], &config),
        "one of 100"
    );
    assert_eq!(brake.next_timeout(), Time::NEVER);
    brake.on_failure_counts(now, NodeId(2), [counts_of(100, 60, 60), nothing]);
    assert!(
        brake.poll_send_due(now, &[counts_of(100, 0, 0), nothing], &config),
        "a peer's report triggers a reply"
    );
    let mut told = 0;
    while brake.next_timeout() != Time::NEVER {
        now = brake.next_timeout();
        told += u32::from(brake.poll_send_due(now, &[counts_of(100, 0, 0), nothing], &config));
        assert!(told < 20, "the exchange of counts must end");
    }
    assert_eq!(
        brake.sum_peer_counts(now, &config)[0],
        nothing,
        "the counts have expired"
    );
}

#[test]
fn one_address_family_can_engage_the_brake_alone() {
    let config = BrakeConfig::default();
    let of = |own: FailureShare, networks: u64, references, held_s: u64| BrakeFacts {
        own: FailureShare { networks, ..own },
        members: 10,
        references,
        reference_wait: Duration::from_secs(10),
        held_for: (held_s > 0).then(|| Duration::from_secs(held_s)),
        ..BrakeFacts::default()
    };
    let none = References::None;
    let rule = |family: BrakeFacts, world: BrakeFacts| decide_for_family(&family, &world, &config);
    let (dead, half) = (counts_of(30, 30, 30), counts_of(30, 15, 15));
    let (third, most) = (counts_of(100, 30, 30), counts_of(100, 70, 70));
    let free = Free(Passing);
    let rows = [
        // The whole family fails, in many networks.
        (dead, 0xff, none, third, 0, Hold),
        // The whole family fails, in few networks.
        (dead, 0x0f, none, third, 0, free),
        // Half of the family fails.
        (half, 0xff, none, third, 0, free),
        // The family is healthy, and the other family fails.
        (counts_of(30, 1, 1), 1, none, most, 0, free),
        // The family is small, and the other family fails.
        (counts_of(5, 5, 5), 0x1f, none, most, 0, Hold),
        // The references of the family are Up.
        (
            dead,
            0xff,
            References::Living,
            third,
            20,
            Free(ByReferences),
        ),
        // The family has been held for the maximum duration.
        (dead, 0xff, none, third, 300, Free(Bound)),
    ];
    for row @ (family, networks, references, world, held_s, expected) in rows {
        let family = of(family, networks, references, held_s);
        let world = of(world, 0xff, none, held_s);
        assert_eq!(rule(family, world), expected, "{row:?}");
    }
    // If no origin of either family responds, the longer maximum hold applies.
    let world = of(counts_of(100, 100, 100), 0xff, none, 300);
    assert_eq!(rule(of(dead, 0xff, none, 300), world), Hold);
}

#[test]
fn each_family_is_engaged_and_released_separately() {
    let config = BrakeConfig::default();
    let mut brake = Brake::default();
    let now = Time::from_millis(1_000);
    assert!(brake.engage(now, now, 1, &config), "first family");
    assert!(!brake.engage(now + config.telling, now, 0, &config));
    assert_eq!(brake.engaged_since(), Some(now));
    assert!(!brake.poll_review_due(now, &config));
    assert!(brake.poll_review_due(now + config.review_period(), &config));
    assert!(!brake.release(1) && brake.engaged_families() == [true, false]);
    assert!(brake.release(0), "last family");
    assert_eq!(brake.next_timeout(), Time::NEVER);
}

use super::rules::decide_brake;
use super::*;

fn failure_share(probed: u32, failed: u32, networks_failed: u32) -> FailureShare {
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
fn each_row_of_the_rules() {
    use BrakeDecision::{Free, Hold};
    use References::{Dead, Living, None, Unsure};
    use ReleaseCause::{Bound, Passing, References as ByReferences};
    let rows = [
        (
            "all fails",
            failure_share(100, 100, 100),
            None,
            0,
            Hold,
            Hold,
        ),
        (
            "half fails",
            failure_share(100, 50, 50),
            None,
            0,
            Hold,
            Hold,
        ),
        (
            "a third fails",
            failure_share(100, 33, 33),
            None,
            0,
            Free(Passing),
            Free(Passing),
        ),
        (
            "one network fails",
            failure_share(100, 60, 1),
            None,
            0,
            Free(Passing),
            Free(Passing),
        ),
        (
            "between the lines it stays",
            failure_share(100, 41, 41),
            None,
            0,
            Free(Passing),
            Hold,
        ),
        (
            "few checks, most fail",
            failure_share(10, 7, 7),
            None,
            0,
            Free(Passing),
            Hold,
        ),
        (
            "few checks, all fail",
            failure_share(10, 10, 10),
            None,
            0,
            Hold,
            Hold,
        ),
        (
            "too few checks",
            failure_share(5, 5, 5),
            None,
            0,
            Free(Passing),
            Free(Passing),
        ),
        (
            "too few checks, others are braked",
            failure_share(5, 5, 5),
            None,
            5,
            Hold,
            Hold,
        ),
        (
            "others are braked, this node sees well",
            failure_share(100, 3, 3),
            None,
            5,
            Free(Passing),
            Free(Passing),
        ),
        (
            "all fails and the references live",
            failure_share(100, 100, 100),
            Living,
            0,
            Hold,
            Free(ByReferences),
        ),
        (
            "half fails, one reference of several lives",
            failure_share(100, 50, 50),
            Unsure,
            0,
            Hold,
            Hold,
        ),
        (
            "little fails and all references are dead",
            failure_share(100, 3, 3),
            Dead,
            0,
            Hold,
            Hold,
        ),
    ];
    let config = BrakeConfig::default();
    for (what, pooled, references, braked, free, held) in rows {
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
        assert_eq!(decide_brake(&facts, &config), free, "{what}, free");
        facts.held_for = Some(Duration::from_secs(20));
        assert_eq!(decide_brake(&facts, &config), held, "{what}, held");
        facts.held_for = Some(config.hold_dark);
        assert_eq!(
            decide_brake(&facts, &config),
            Free(Bound),
            "{what}, too long"
        );
        let off = BrakeConfig {
            enabled: false,
            ..config.clone()
        };
        assert_eq!(decide_brake(&facts, &off), Free(Passing), "{what}, off");
    }
}

#[test]
fn who_sees_nothing_where_others_see_is_blind() {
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
    let (nothing, well) = (failure_share(20, 20, 20), failure_share(80, 2, 2));
    assert_eq!(of(nothing, well), BrakeDecision::Blind);
    assert_eq!(
        of(well, nothing),
        BrakeDecision::Free(ReleaseCause::Passing)
    );
    assert_eq!(
        of(nothing, failure_share(80, 35, 35)),
        BrakeDecision::Hold,
        "half does"
    );
    assert_eq!(
        of(nothing, failure_share(10, 0, 0)),
        BrakeDecision::Hold,
        "not known yet"
    );
    let few = failure_share(8, 8, 8);
    assert_eq!(
        of(few, well),
        BrakeDecision::Free(ReleaseCause::Passing),
        "juries will say"
    );
}

#[test]
fn a_recovering_uplink_does_not_shorten_the_wait_for_the_references() {
    let config = BrakeConfig::default();
    let mut facts = BrakeFacts {
        own: failure_share(100, 60, 60),
        members: 10,
        references: References::Living,
        reference_wait: Duration::from_secs(10),
        unconfirmed_wait: Duration::from_secs(12),
        held_for: Some(Duration::from_secs(15)),
        ..BrakeFacts::default()
    };
    assert_eq!(
        decide_brake(&facts, &config),
        BrakeDecision::Free(ReleaseCause::References)
    );
    facts.was_widespread = true;
    assert_eq!(decide_brake(&facts, &config), BrakeDecision::Hold);
}

#[test]
fn the_bound_is_shorter_where_something_answers() {
    let config = BrakeConfig::default();
    let mut facts = BrakeFacts {
        own: failure_share(100, 60, 60),
        members: 10,
        held_for: Some(config.hold),
        ..BrakeFacts::default()
    };
    assert_eq!(
        decide_brake(&facts, &config),
        BrakeDecision::Free(ReleaseCause::Bound)
    );
    facts.own = failure_share(100, 100, 100);
    assert_eq!(decide_brake(&facts, &config), BrakeDecision::Hold);
}

#[test]
fn foul_weather_is_told_while_it_lasts_and_then_no_more() {
    let config = BrakeConfig::default();
    let nothing = FailureShare::default();
    let mut brake = Brake::default();
    let mut now = Time::from_millis(1_000);
    assert_eq!(brake.next_timeout(), Time::NEVER, "nothing in the calm");
    brake.on_first_failure(now, &config);
    now = brake.next_timeout();
    assert!(
        !brake.poll_send_due(now, &[failure_share(100, 1, 1), nothing], &config),
        "one of 100"
    );
    assert_eq!(brake.next_timeout(), Time::NEVER);
    brake.on_failure_counts(now, NodeId(2), [failure_share(100, 60, 60), nothing]);
    assert!(
        brake.poll_send_due(now, &[failure_share(100, 0, 0), nothing], &config),
        "it answers"
    );
    let mut told = 0;
    while brake.next_timeout() != Time::NEVER {
        now = brake.next_timeout();
        told += u32::from(brake.poll_send_due(now, &[failure_share(100, 0, 0), nothing], &config));
        assert!(told < 20, "two that answer each other go on for ever");
    }
    assert_eq!(brake.sum_peer_counts(now, &config)[0], nothing, "it is old");
}

#[test]
fn a_family_of_addresses_may_be_cut_off_alone() {
    use BrakeDecision::{Free, Hold};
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
    let (dead, half) = (failure_share(30, 30, 30), failure_share(30, 15, 15));
    let (third, most) = (failure_share(100, 30, 30), failure_share(100, 70, 70));
    let free = Free(ReleaseCause::Passing);
    let rows = [
        (
            "all of it, in many networks",
            dead,
            0xff,
            none,
            third,
            0,
            Hold,
        ),
        (
            "all of it, in few networks",
            dead,
            0x0f,
            none,
            third,
            0,
            free,
        ),
        ("half of it", half, 0xff, none, third, 0, free),
        (
            "it is well, the other is dead",
            failure_share(30, 1, 1),
            1,
            none,
            most,
            0,
            free,
        ),
        (
            "it is small, the other is dead",
            failure_share(5, 5, 5),
            0x1f,
            none,
            most,
            0,
            Hold,
        ),
        (
            "its references live",
            dead,
            0xff,
            References::Living,
            third,
            20,
            Free(ReleaseCause::References),
        ),
        (
            "it was held for long",
            dead,
            0xff,
            none,
            third,
            300,
            Free(ReleaseCause::Bound),
        ),
    ];
    for (what, family, networks, references, world, held_s, expected) in rows {
        let family = of(family, networks, references, held_s);
        let world = of(world, 0xff, none, held_s);
        assert_eq!(rule(family, world), expected, "{what}");
    }
    // If no origin of either family responds, the longer maximum hold applies.
    let world = of(failure_share(100, 100, 100), 0xff, none, 300);
    assert_eq!(rule(of(dead, 0xff, none, 300), world), Hold);
}

#[test]
fn each_family_is_held_and_let_go_alone() {
    let config = BrakeConfig::default();
    let mut brake = Brake::default();
    let now = Time::from_millis(1_000);
    assert!(brake.engage(now, now, 1, &config), "the first");
    assert!(!brake.engage(now + config.telling, now, 0, &config));
    assert_eq!(brake.engaged_since(), Some(now));
    assert!(!brake.poll_review_due(now, &config));
    assert!(brake.poll_review_due(now + config.review_period(), &config));
    assert!(!brake.release(1) && brake.engaged_families() == [true, false]);
    assert!(brake.release(0), "the last");
    assert_eq!(brake.next_timeout(), Time::NEVER);
}

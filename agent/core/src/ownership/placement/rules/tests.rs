//! Tests each placement rule in isolation.

use super::*;

const NOW: Time = Time::from_millis(100_000);
const LONG_AGO: Time = Time::from_millis(1_000);
const TIMEOUT: Duration = Duration::from_millis(800);

/// Returns the facts of a low-ranked node for a check that a higher-ranked member probes.
fn default_facts() -> Facts {
    Facts {
        now: NOW,
        ready: true,
        eligible: true,
        healthy: true,
        late: false,
        position: RANKS_WITHOUT_EVIDENCE,
        position_due: Time::NEVER,
        given_up: false,
        evidence: OTHER,
        is_replicated: false,
        shadow_rank: None,
        cut_off: false,
        settled_at: Time::ZERO,
        first_probe_delay: Duration::ZERO,
        rank_delay: TIMEOUT,
        allowed_at: NOW,
        start_allowed_at: NOW,
        interval: Duration::from_secs(5),
        mutations: Mutations::NONE,
        announced: None,
    }
}

const OTHER: Evidence = Evidence::Other {
    above: true,
    suspected: None,
};
const BELOW: Evidence = Evidence::Other {
    above: false,
    suspected: None,
};
const SUSPECT: Evidence = Evidence::Other {
    above: true,
    suspected: Some(LONG_AGO),
};

fn idle_role() -> Role {
    Role::Standby(Standby::Idle)
}

fn lost_role(at: Time) -> Role {
    Role::Standby(Standby::LostAt(at))
}

fn first_role(at: Time) -> Role {
    Role::Standby(Standby::FirstSince(at))
}

fn probing_role(basis: Basis, charged_until: Time) -> Role {
    Role::Probing(Box::new(Probing::new(basis, charged_until, Time::NEVER)))
}

/// A [`RoleChange`] without the details that the tests ignore.
#[derive(Debug, PartialEq)]
enum Want {
    Wait,
    WaitUntil(Time),
    Start(Basis),
    Overlap,
    Continue(Basis),
    Pay(Basis),
    Stop,
}

#[track_caller]
fn assert_rule(facts: Facts, role: Role, expected: Want) {
    let actual = match decide_role(&facts, &role, &OwnershipConfig::default()) {
        RoleChange::Wait { until, .. } if until == Time::NEVER => Want::Wait,
        RoleChange::Wait { until, .. } => Want::WaitUntil(until),
        RoleChange::Start { overlap: true, .. } => Want::Overlap,
        RoleChange::Start { basis, .. } => Want::Start(basis),
        RoleChange::Continue {
            basis, pays: true, ..
        } => Want::Pay(basis),
        RoleChange::Continue { basis, .. } => Want::Continue(basis),
        RoleChange::Stop => Want::Stop,
    };
    assert_eq!(actual, expected, "{facts:?} {role:?}");
}

/// - A backup probes a check that has no evidence of an owner. Otherwise, a wrong view of the first
///   rank leaves a check unprobed.
/// - A backup that could not start tries again after 1 s. Otherwise, it stays idle when its budget
///   grows.
/// - A backup whose slot is the evidence becomes the owner. Otherwise, its budget stops the only
///   prober.
/// - A backup continues while members are joining. Otherwise, a member that is not ready leaves a
///   check unprobed.
/// - A handover waits at least 1 s. Otherwise, a brief change of rank moves a check.
/// - A handover waits at most 60 s. Otherwise, constant churn prevents rebalancing.
/// - An overloaded member starts no backup or shadow. Otherwise, it adds to its own load.
#[test]
fn each_placement_rule_gives_the_expected_role() {
    use Basis::{Backup, Owner, Shadow};
    use Want::{Continue, Overlap, Pay, Start, Stop, Wait, WaitUntil};
    let ago = |ms: u64| Time::from_millis(100_000 - ms);
    let soon = |ms: u64| Time::from_millis(100_000 + ms);
    let facts_with = |evidence, position| Facts {
        evidence,
        position,
        ..default_facts()
    };
    let none = |position| facts_with(Evidence::None, position);
    let weak = |position| facts_with(Evidence::Weak, position);
    let mine = |position| facts_with(Evidence::Mine, position);
    let suspect = |position, is_next: bool| Facts {
        evidence: SUSPECT,
        position,
        shadow_rank: is_next.then_some(0),
        ..default_facts()
    };
    let first_of = |evidence| facts_with(evidence, 0);
    let unsettled = |ms: u64| Facts {
        settled_at: soon(ms),
        ..first_of(BELOW)
    };
    let no_budget = |facts| Facts {
        allowed_at: soon(400),
        start_allowed_at: soon(400),
        ..facts
    };
    let late = |facts| Facts {
        late: true,
        ..facts
    };
    let ineligible = |facts| Facts {
        eligible: false,
        ..facts
    };
    // A node that is not ready does not start.
    let facts = Facts {
        ready: false,
        ..none(0)
    };
    assert_rule(facts, idle_role(), Wait);
    // An ineligible node does not start.
    assert_rule(ineligible(none(0)), idle_role(), Wait);
    // Without evidence, the first candidate starts at once.
    assert_rule(none(0), idle_role(), Start(Owner));
    // The first candidate starts even if it is late.
    assert_rule(late(none(0)), idle_role(), Start(Owner));
    // The second candidate waits for one rank delay.
    assert_rule(none(1), idle_role(), WaitUntil(soon(800)));
    // The second candidate starts after its wait.
    assert_rule(none(1), lost_role(ago(800)), Start(Backup));
    // The third candidate waits for two rank delays.
    assert_rule(none(2), lost_role(ago(800)), WaitUntil(soon(800)));
    // The third candidate starts after its wait.
    assert_rule(none(2), lost_role(ago(1_600)), Start(Backup));
    // A late node does not start as a backup.
    assert_rule(late(none(1)), lost_role(ago(800)), WaitUntil(soon(1_000)));
    // A backup does not start without budget.
    assert_rule(
        no_budget(none(1)),
        lost_role(ago(800)),
        WaitUntil(soon(400)),
    );
    // A backup whose budget does not refill checks it again periodically.
    let facts = Facts {
        start_allowed_at: Time::NEVER,
        ..none(1)
    };
    assert_rule(facts, lost_role(ago(800)), WaitUntil(soon(1_000)));
    // The fourth candidate never starts.
    assert_rule(none(3), lost_role(LONG_AGO), Wait);
    // A backup allows for the delay of the first candidate's first probe.
    let facts = Facts {
        first_probe_delay: Duration::from_secs(5),
        ..none(1)
    };
    assert_rule(facts, lost_role(ago(800)), WaitUntil(soon(5_000)));
    // A backup evaluates the check again earlier if its position may change.
    let facts = Facts {
        position_due: soon(100),
        ..none(1)
    };
    assert_rule(facts, idle_role(), WaitUntil(soon(100)));
    // A node does not start while a higher-ranked member probes.
    assert_rule(default_facts(), lost_role(LONG_AGO), Wait);
    // A node that becomes the first candidate waits before a handover.
    assert_rule(first_of(BELOW), idle_role(), WaitUntil(soon(1_000)));
    // The handover starts after that wait.
    assert_rule(first_of(BELOW), first_role(ago(1_000)), Overlap);
    // A handover waits while members are joining.
    assert_rule(
        unsettled(30_000),
        first_role(ago(10_000)),
        WaitUntil(soon(30_000)),
    );
    // Joins delay a handover only up to a limit.
    assert_rule(unsettled(300_000), first_role(ago(60_000)), Overlap);
    // A node that is no longer the first candidate cancels its handover.
    assert_rule(default_facts(), first_role(LONG_AGO), Wait);
    // With weak evidence, the first candidate probes as well.
    assert_rule(weak(0), idle_role(), Overlap);
    // With weak evidence, the second candidate waits.
    assert_rule(weak(1), idle_role(), WaitUntil(soon(800)));
    // With weak evidence, the second candidate starts after its wait.
    assert_rule(weak(1), lost_role(ago(800)), Start(Backup));
    // With weak evidence, the fourth candidate does not start.
    assert_rule(weak(3), lost_role(LONG_AGO), Wait);
    // If the owner is suspect, the next candidate starts as a shadow.
    assert_rule(suspect(1, true), idle_role(), Start(Shadow));
    // A second shadow waits for the first.
    let facts = Facts {
        evidence: Evidence::Other {
            above: true,
            suspected: Some(ago(150)),
        },
        shadow_rank: Some(1),
        ..suspect(2, true)
    };
    assert_rule(facts, idle_role(), WaitUntil(soon(650)));
    // A late node does not start as a shadow.
    assert_rule(late(suspect(1, true)), idle_role(), WaitUntil(soon(1_000)));
    // A shadow does not start without budget.
    assert_rule(
        no_budget(suspect(1, true)),
        idle_role(),
        WaitUntil(soon(400)),
    );
    // A node without a shadow position does not start.
    assert_rule(suspect(2, false), idle_role(), Wait);
    // A node below three suspect candidates does not start.
    assert_rule(suspect(3, true), idle_role(), Wait);
    // An unhealthy node stops.
    let facts = Facts {
        healthy: false,
        ..mine(0)
    };
    assert_rule(facts, probing_role(Owner, NOW), Stop);
    // An owner stops if a higher-ranked member probes.
    assert_rule(default_facts(), probing_role(Owner, NOW), Stop);
    // An owner continues if a lower-ranked member probes.
    assert_rule(first_of(BELOW), probing_role(Owner, NOW), Continue(Owner));
    // A draining node stops if any other member probes.
    let facts = Facts {
        evidence: BELOW,
        ..default_facts()
    };
    assert_rule(ineligible(facts), probing_role(Owner, NOW), Stop);
    // A draining node continues if no other member probes.
    assert_rule(
        ineligible(none(3)),
        probing_role(Owner, NOW),
        Continue(Owner),
    );
    // Weak evidence does not stop a backup.
    assert_rule(weak(1), probing_role(Backup, soon(1)), Continue(Backup));
    // A node stops if three candidates rank above it.
    assert_rule(none(3), probing_role(Owner, soon(1)), Stop);
    // A node continues as a backup if those three candidates may have just joined.
    let facts = Facts {
        settled_at: soon(1),
        ..none(3)
    };
    assert_rule(facts, probing_role(Owner, NOW), Pay(Backup));
    // A node continues below three candidates if its slot wins.
    assert_rule(mine(3), probing_role(Owner, NOW), Continue(Owner));
    // A backup that becomes the first candidate becomes the owner.
    assert_rule(none(0), probing_role(Backup, NOW), Continue(Owner));
    // A shadow becomes the owner when the suspect owner dies.
    assert_rule(none(0), probing_role(Shadow, NOW), Continue(Owner));
    // A shadow pays for its probes.
    assert_rule(suspect(1, true), probing_role(Shadow, NOW), Pay(Shadow));
    // A backup pays for its probes.
    assert_rule(none(1), probing_role(Backup, NOW), Pay(Backup));
    // A backup keeps paying until a peer has fetched its slot.
    assert_rule(mine(1), probing_role(Backup, NOW), Pay(Backup));
    // A backup stops when its budget is exhausted.
    assert_rule(no_budget(mine(1)), probing_role(Backup, NOW), Stop);
    // A backup becomes the owner once a peer has fetched its slot.
    let facts = Facts {
        is_replicated: true,
        ..no_budget(mine(1))
    };
    assert_rule(facts, probing_role(Backup, NOW), Continue(Owner));
    // A backup continues while its probes are already paid for.
    assert_rule(
        no_budget(none(1)),
        probing_role(Backup, soon(1)),
        Continue(Backup),
    );
    // An owner that is no longer the first candidate pays as a backup.
    assert_rule(none(1), probing_role(Owner, NOW), Pay(Backup));
    // Such an owner does not pay if its slot wins.
    assert_rule(
        no_budget(mine(1)),
        probing_role(Owner, NOW),
        Continue(Owner),
    );
}

#[test]
fn standby_timestamps_are_kept_until_their_condition_ends() {
    let config = OwnershipConfig::default();
    let remembered = |facts: &Facts, role: &Role| match decide_role(facts, role, &config) {
        RoleChange::Wait { standby, .. } => standby,
        other => panic!("{other:?}"),
    };
    let mut facts = Facts {
        evidence: Evidence::None,
        ..default_facts()
    };
    assert_eq!(remembered(&facts, &idle_role()), Standby::LostAt(NOW));
    assert_eq!(
        remembered(&facts, &lost_role(LONG_AGO)),
        Standby::LostAt(LONG_AGO)
    );
    facts.evidence = OTHER;
    assert_eq!(remembered(&facts, &lost_role(LONG_AGO)), Standby::Idle);
    facts.position = 0;
    assert_eq!(remembered(&facts, &idle_role()), Standby::FirstSince(NOW));
    facts.position = 1;
    assert_eq!(remembered(&facts, &first_role(NOW)), Standby::Idle);
}

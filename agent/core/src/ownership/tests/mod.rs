//! Tests the ownership state machine of one node, with scripted inputs and virtual time.

mod long_timeouts;
mod overload;
mod timing;

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::message::replica::{Delta, Hold, Opinion, Slot, Value};
use watchfire_wire::{Actor, Cause, CheckId, NodeId, Reason, Time, Unmeasured, Verdict, Vote};

use super::*;
use crate::io::{Carried, CheckMeta, Output, Report, ReportKind};
use crate::limits::CHECKS_PER_TURN;
use crate::mutations::Mutations;
use crate::replica::Store;

const TIMEOUT: Duration = Duration::from_millis(500);

const META: CheckMeta = CheckMeta {
    interval: Duration::from_secs(1),
    timeout: TIMEOUT,
    carried: None,
    network: 0,
    reference: false,
    able: true,
    unresolved: false,
};

struct Bench {
    ownership: Ownership,
    config: OwnershipConfig,
    counters: OwnershipCounters,
    store: Store,
    out: VecDeque<Output>,
    now: Time,
    late_since: Option<Time>,
}

fn actor(node: u64) -> Actor {
    Actor {
        node: NodeId(node),
        epoch: 1,
        boot: 1,
    }
}

fn view(node: u64, checks: u64) -> Candidacy {
    Candidacy {
        actor: actor(node),
        living: true,
        suspect: false,
        capacity: 100,
        draining: false,
        healthy: true,
        braked: [false; 2],
        checks,
    }
}

fn check(n: u32) -> CheckId {
    CheckId::of_canonical(&n.to_le_bytes())
}

impl Bench {
    /// Returns a ready node 1 in a POP of `nodes` members that all have the same `checks` checks.
    fn new(nodes: u64, checks: u32) -> Self {
        Self::ready_after(Duration::from_secs(1), nodes, checks)
    }

    /// Returns node 1 of `nodes`, which became ready `wait` after it learned of the other members.
    fn ready_after(wait: Duration, nodes: u64, checks: u32) -> Self {
        let mut bench = Self::joining(nodes, checks);
        bench.pass(wait);
        bench.act(Ownership::set_ready);
        bench
    }

    /// Returns node 1 of `nodes` before it has started to probe.
    fn joining(nodes: u64, checks: u32) -> Self {
        let mut bench = Self {
            ownership: Ownership::new(actor(1)),
            config: OwnershipConfig::default(),
            counters: OwnershipCounters::default(),
            store: Store::new(actor(1), Mutations::NONE),
            out: VecDeque::new(),
            now: Time::from_millis(10_000),
            late_since: None,
        };
        let all: Vec<_> = (0..checks).map(|n| (check(n), META)).collect();
        bench.act(|ownership, ctx| ownership.update_checks(ctx, &all, &[]));
        let told = bench.ownership.holdings_mut().advertised_hash(bench.now);
        for node in 1..=nodes {
            bench.act(|ownership, ctx| {
                ownership.set_member(ctx, NodeId(node), Some(view(node, told)))
            });
        }
        bench
    }

    fn act(&mut self, act: impl FnOnce(&mut Ownership, &mut Ctx<'_>)) {
        let mut ctx = Ctx {
            now: self.now,
            wall_ms: self.now.as_millis(),
            silence: Duration::ZERO,
            last_silence: None,
            load: Load {
                late: self.late_since.is_some(),
                behind_since: self.late_since.unwrap_or(self.now),
                late_since: self.late_since.unwrap_or(self.now),
            },
            config: &self.config,
            store: &mut self.store,
            out: &mut self.out,
            counters: &mut self.counters,
        };
        act(&mut self.ownership, &mut ctx);
        while self.ownership.backlog_deadline() <= ctx.now {
            self.ownership.process_backlog(&mut ctx);
        }
    }

    /// Advances the clock by `time`, and ticks at each timeout on the way.
    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.ownership.next_timeout() <= end {
            self.now = self.now.max(self.ownership.next_timeout());
            self.act(Ownership::tick);
            // A real node advertises its set of checks in the same turn.
            let _ = self.ownership.holdings_mut().advertised_hash(self.now);
        }
        self.now = end;
    }

    fn tell(&mut self, n: u32, kind: ReportKind) {
        let ix = self
            .ownership
            .checks()
            .index_of(check(n))
            .expect("it is configured");
        let generation = self.ownership.checks()[ix].generation;
        let report = Report {
            check: check(n),
            generation,
            kind,
        };
        self.act(|ownership, ctx| ownership.on_probe_report(ctx, &report));
    }

    fn measured(&mut self, n: u32, verdict: Verdict) {
        self.tell(
            n,
            ReportKind::Measured {
                verdict,
                reason: match verdict {
                    Verdict::Down => Reason::ConnectTimeout.cause(),
                    _ => Cause::PASSED,
                },
                contrary: 0,
                latency_us: 1,
            },
        );
    }

    fn authored(&self, n: u32) -> Option<(Verdict, Hold)> {
        let slot = self.store.find_slot(actor(1), check(n))?;
        Some((slot.value.verdict, slot.hold))
    }
}

#[test]
fn a_dead_ones_word_counts_for_less_than_a_living_ones_measurement() {
    let mut bench = Bench::new(2, 1);
    bench.measured(0, Verdict::Up);
    let own = bench.store.find_slot(actor(1), check(0)).expect("it wrote");
    let lie = Slot {
        seq: 1,
        term: own.term + 1_000,
        value: Value {
            verdict: Verdict::Down,
            ..own.value
        },
        ..own
    };
    let applied = bench.store.apply_delta(&Delta {
        actor: actor(2),
        lo: 0,
        hi: 1,
        trim: 0,
        snapshot: true,
        slots: vec![lie],
    });
    assert_eq!(applied, crate::replica::Applied::New);
    bench.act(|ownership, ctx| ownership.on_slots_changed(ctx, &[check(0)]));
    let shown = |bench: &Bench| {
        bench
            .ownership
            .checks()
            .published_verdict(check(0))
            .map(|it| it.verdict)
    };
    assert_eq!(shown(&bench), Some(Verdict::Down), "while its author lives");
    let told = bench.ownership.holdings_mut().advertised_hash(bench.now);
    let dead = Candidacy {
        living: false,
        ..view(2, told)
    };
    bench.act(|ownership, ctx| ownership.set_member(ctx, NodeId(2), Some(dead)));
    bench.act(Ownership::apply_member_changes);
    assert_eq!(shown(&bench), Some(Verdict::Up), "at once, by no probe");
    // After the next result, this node's slot also has the highest term.
    bench.measured(0, Verdict::Up);
    let winner = bench.store.winning_slot(check(0)).expect("it is held");
    assert_eq!((winner.actor, winner.slot.term), (actor(1), lie.term + 1));
}

#[test]
fn a_late_node_holds_a_down_back_and_not_for_ever() {
    let mut bench = Bench::new(1, 1);
    bench.measured(0, Verdict::Up);
    assert_eq!(bench.authored(0), Some((Verdict::Up, Hold::Live)));
    bench.late_since = Some(bench.now);
    bench.measured(0, Verdict::Down);
    bench.pass(Duration::from_millis(900));
    assert_eq!(bench.authored(0), Some((Verdict::Up, Hold::Live)));
    assert_eq!(bench.counters.downs_held, 1);
    bench.pass(Duration::from_millis(200));
    assert_eq!(bench.authored(0), Some((Verdict::Down, Hold::Live)));
}

#[test]
fn lateness_that_has_lasted_holds_no_down() {
    let mut bench = Bench::new(1, 1);
    bench.measured(0, Verdict::Up);
    bench.late_since = Some(bench.now);
    bench.pass(Duration::from_secs(1));
    bench.measured(0, Verdict::Down);
    assert_eq!(bench.authored(0), Some((Verdict::Down, Hold::Live)));
}

#[test]
fn lateness_is_no_excuse_for_an_origin_that_answered_or_refused() {
    for reason in [Reason::BadStatus, Reason::ConnectRefused] {
        let mut bench = Bench::new(1, 1);
        bench.measured(0, Verdict::Up);
        bench.late_since = Some(bench.now);
        let failed = ReportKind::Measured {
            verdict: Verdict::Down,
            reason: reason.cause(),
            contrary: 0,
            latency_us: 1,
        };
        bench.tell(0, failed);
        assert_eq!(bench.authored(0), Some((Verdict::Down, Hold::Live)));
    }
}

#[test]
fn a_node_that_was_deaf_waits_where_peers_cannot_say_and_not_for_ever() {
    for (silence, expected) in [(0, 0..1), (1, 12..14)] {
        let mut bench = Bench::new(3, 40);
        let mine = (0..40).find(|&n| bench.ownership.checks().is_probed(check(n)));
        let mine = mine.expect("it has a share");
        bench.measured(mine, Verdict::Up);
        let began = bench.now;
        while bench.authored(mine) != Some((Verdict::Down, Hold::Live)) {
            assert!(bench.now.since(began).as_secs() < expected.end);
            bench.measured(mine, Verdict::Down);
            bench.act(|ownership, ctx| {
                ctx.silence = Duration::from_secs(silence);
                for (peer, questions) in ownership.take_vote_requests() {
                    let opinion = Opinion {
                        ask: questions[0].ask,
                        check: check(mine),
                        answer: Vote::Silent,
                    };
                    ownership.on_vote_received(ctx, peer, opinion);
                }
            });
            bench.pass(Duration::from_millis(100));
        }
        assert!(expected.contains(&bench.now.since(began).as_secs()));
    }
}

#[test]
fn a_late_node_asks_nobody_and_does_when_it_is_late_no_more() {
    let mut bench = Bench::new(6, 40);
    let mine: Vec<u32> = (0..40)
        .filter(|&n| bench.ownership.checks().is_probed(check(n)))
        .collect();
    bench.late_since = Some(bench.now);
    bench.measured(mine[0], Verdict::Up);
    bench.measured(mine[0], Verdict::Down);
    assert!(bench.ownership.take_vote_requests().is_empty());
    bench.pass(Duration::from_millis(900));
    assert!(bench.ownership.take_vote_requests().is_empty());
    bench.late_since = None;
    bench.measured(mine[0], Verdict::Down);
    assert_eq!(bench.ownership.take_vote_requests().len(), 2);
}

#[test]
fn who_begins_as_it_hears_of_the_others_begins_with_its_own_share() {
    let bench = Bench::ready_after(Duration::ZERO, 10, 1_000);
    let share = bench.ownership.probed_count();
    assert!((50..200).contains(&share), "{share} of 1,000");
}

#[test]
fn what_concerns_all_checks_is_done_a_turn_at_a_time() {
    let mut bench = Bench::new(2, 4_000);
    let own = bench.ownership.probed_count();
    bench.act(|ownership, ctx| {
        ownership.set_member(ctx, NodeId(2), None);
        ownership.apply_member_changes(ctx);
        let begun = ownership.probed_count() - own;
        assert!((1..=2 * CHECKS_PER_TURN).contains(&begun), "{begun}");
    });
    assert_eq!(bench.ownership.probed_count(), 4_000);
}

#[test]
fn verdicts_are_frozen_a_turn_at_a_time_and_removed_ones_not_at_all() {
    let mut bench = Bench::new(2, 4_000);
    bench.measured(0, Verdict::Up);
    let own = bench.store.find_slot(actor(1), check(0)).expect("it wrote");
    let is_theirs = |&id: &CheckId| !bench.ownership.checks().is_probed(id);
    let theirs: Vec<CheckId> = (0..4_000).map(check).filter(is_theirs).collect();
    let slots = theirs
        .iter()
        .zip(1..)
        .map(|(&check, seq)| Slot { check, seq, ..own });
    let _ = bench.store.apply_delta(&Delta {
        actor: actor(2),
        lo: 0,
        hi: theirs.len() as u64,
        trim: 0,
        snapshot: true,
        slots: slots.collect(),
    });
    bench.act(|ownership, ctx| ownership.on_slots_changed(ctx, &theirs));
    let frozen = |out: &VecDeque<Output>| {
        let is_frozen =
            |it: &&Output| matches!(it, Output::Publish { what: Some(what), .. } if what.frozen);
        out.iter().filter(is_frozen).count()
    };
    let mut peer = view(2, bench.ownership.holdings_mut().advertised_hash(bench.now));
    peer.braked = [true; 2];
    bench.act(|ownership, ctx| {
        ownership.set_member(ctx, NodeId(2), Some(peer));
        ctx.now += ctx.config.gather;
        ownership.apply_member_changes(ctx);
        ownership.update_checks(ctx, &[], &theirs[theirs.len() - 1..]);
        ownership.process_backlog(ctx);
        assert!((1..=CHECKS_PER_TURN).contains(&frozen(ctx.out)));
    });
    assert_eq!(frozen(&bench.out), theirs.len() - 1);
}

#[test]
fn what_was_never_measured_is_given_up_at_once_and_what_was_at_the_third() {
    let mut bench = Bench::new(6, 60);
    let mine: Vec<u32> = (0..60)
        .filter(|&n| bench.ownership.checks().is_probed(check(n)))
        .collect();
    let late = |in_a_row| ReportKind::Unmeasured {
        reason: Unmeasured::Late.cause(),
        in_a_row,
    };
    bench.tell(mine[0], late(1));
    assert_eq!(
        bench.authored(mine[0]),
        Some((Verdict::Unknown, Hold::Declined))
    );
    assert!(!bench.ownership.checks().is_probed(check(mine[0])));
    bench.measured(mine[1], Verdict::Up);
    bench.tell(mine[1], late(1));
    bench.tell(mine[1], late(2));
    assert_eq!(bench.authored(mine[1]), Some((Verdict::Up, Hold::Live)));
    bench.tell(mine[1], late(3));
    assert_eq!(bench.authored(mine[1]), Some((Verdict::Up, Hold::Declined)));
}

#[test]
fn a_late_node_gives_up_little_at_a_time() {
    let mut bench = Bench::new(6, 200);
    let mine: Vec<u32> = (0..200)
        .filter(|&n| bench.ownership.checks().is_probed(check(n)))
        .collect();
    for &n in &mine {
        bench.measured(n, Verdict::Up);
    }
    bench.late_since = Some(bench.now);
    let held = bench.ownership.probed_count();
    for &n in &mine {
        let reason = Unmeasured::Late.cause();
        let kind = ReportKind::Unmeasured {
            reason,
            in_a_row: 3,
        };
        bench.tell(n, kind);
    }
    assert_eq!(bench.ownership.probed_count(), held - 1);
    // No further results arrive, so the node keeps giving up checks at the limited pace.
    bench.pass(Duration::from_secs(10));
    let left = bench.ownership.probed_count();
    assert!((held - 7..held - 3).contains(&left), "{left} of {held}");
}

#[test]
fn what_a_moment_of_lateness_took_comes_back_soon_after_it() {
    let mut bench = Bench::new(6, 60);
    let mine = (0..60)
        .find(|&n| bench.ownership.checks().is_probed(check(n)))
        .unwrap();
    let probes = |bench: &Bench| bench.ownership.checks().is_probed(check(mine));
    bench.late_since = Some(bench.now);
    let reason = Unmeasured::Late.cause();
    for in_a_row in 1..=3 {
        assert!(probes(&bench), "lateness excuses the probes that it hit");
        bench.tell(mine, ReportKind::Unmeasured { reason, in_a_row });
    }
    assert!(!probes(&bench));
    bench.pass(Duration::from_secs(8));
    assert!(!probes(&bench), "it is late still");
    bench.late_since = None;
    bench.pass(Duration::from_secs(5));
    assert!(probes(&bench));
}

#[test]
fn a_node_that_stays_late_gives_checks_away() {
    let mut bench = Bench::new(6, 200);
    let mine: Vec<u32> = (0..200)
        .filter(|&n| bench.ownership.checks().is_probed(check(n)))
        .collect();
    for &n in &mine {
        bench.measured(n, Verdict::Up);
    }
    let held = bench.ownership.probed_count();
    bench.late_since = Some(bench.now);
    bench.act(Ownership::tick);
    bench.pass(Duration::from_secs(29));
    assert_eq!(bench.ownership.probed_count(), held);
    bench.pass(Duration::from_secs(11));
    let left = bench.ownership.probed_count();
    assert!((held - 7..held - 3).contains(&left), "{left} of {held}");
    assert!(bench.counters.given_away >= 4);
}

#[test]
fn two_moments_of_lateness_are_not_one_that_lasts() {
    let mut bench = Bench::new(2, 1);
    bench.measured(0, Verdict::Up);
    bench.pass(Duration::from_secs(10));
    bench.late_since = Some(bench.now);
    bench.act(Ownership::tick);
    bench.late_since = None;
    bench.pass(Duration::from_secs(25));
    bench.late_since = Some(bench.now);
    bench.pass(Duration::from_secs(29));
    assert_eq!(bench.counters.given_away, 0);
    bench.pass(Duration::from_secs(2));
    assert_eq!(bench.counters.given_away, 1);
}

#[test]
fn an_outcome_that_does_not_come_is_one_that_measured_nothing() {
    let mut bench = Bench::new(6, 60);
    let started: Vec<CheckId> = bench.ownership.checks().probed_ids().collect();
    assert!(!started.is_empty());
    // The first probe is due within the interval, and its result a timeout and 500 ms later.
    bench.pass(Duration::from_millis(900));
    assert!(
        started
            .iter()
            .all(|&check| bench.ownership.checks().is_probed(check))
    );
    bench.pass(Duration::from_millis(1_200));
    assert!(
        !started
            .iter()
            .any(|&check| bench.ownership.checks().is_probed(check))
    );
    assert!(bench.counters.outcomes_overdue as usize >= started.len());
}

/// A node that cannot probe a check shows the replicated verdict only while some member probes it.
#[test]
fn what_nobody_can_probe_any_more_is_forgotten_after_a_while() {
    let mut bench = Bench::new(1, 1);
    bench.measured(0, Verdict::Up);
    let ix = bench
        .ownership
        .checks()
        .index_of(check(0))
        .expect("it is configured");
    let meta = CheckMeta {
        able: false,
        ..bench.ownership.checks()[ix].to_meta()
    };
    bench.act(|ownership, ctx| ownership.update_checks(ctx, &[(check(0), meta)], &[check(0)]));
    let shown = |bench: &Bench| {
        bench
            .ownership
            .checks()
            .published_verdict(check(0))
            .map(|it| it.verdict)
    };
    assert_eq!(shown(&bench), Some(Verdict::Up));
    bench.pass(Duration::from_secs(9));
    assert_eq!(shown(&bench), Some(Verdict::Up), "somebody may come");
    bench.pass(Duration::from_secs(2));
    assert_eq!(shown(&bench), None);
    assert!(!bench.ownership.checks().is_probed(check(0)));
}

#[test]
fn what_a_check_found_before_it_left_says_nothing_once_it_is_back() {
    let mut bench = Bench::new(1, 1);
    bench.measured(0, Verdict::Up);
    let ix = bench
        .ownership
        .checks()
        .index_of(check(0))
        .expect("it is configured");
    let mut meta = bench.ownership.checks()[ix].to_meta();
    bench.act(|ownership, ctx| ownership.update_checks(ctx, &[], &[check(0)]));
    bench.pass(Duration::from_secs(20));
    meta.carried = Some(Carried {
        verdict: Verdict::Down,
        since_ms: 7,
    });
    bench.act(|ownership, ctx| ownership.update_checks(ctx, &[(check(0), meta)], &[]));
    let shown = |bench: &Bench| bench.ownership.checks().published_verdict(check(0));
    assert_eq!(shown(&bench), None);
    bench.pass(Duration::from_secs(1));
    bench.measured(0, Verdict::Down);
    let shown = shown(&bench).expect("it was measured");
    // The Down time is carried over from the origin's previous check.
    assert_eq!((shown.verdict, shown.since_ms), (Verdict::Down, 7));
}

#[test]
fn an_origin_that_nobody_can_measure_says_why() {
    let mut bench = Bench::new(1, 1);
    bench.measured(0, Verdict::Up);
    let reason = Unmeasured::NetUnreachable.cause();
    // The probe threads report the first few unmeasured probes, and then ever fewer.
    for in_a_row in 1..5 {
        bench.tell(0, ReportKind::Unmeasured { reason, in_a_row });
        bench.pass(Duration::from_secs(1));
    }
    bench.pass(Duration::from_secs(8));
    let authored = bench
        .ownership
        .checks()
        .published_verdict(check(0))
        .expect("it says so");
    assert_eq!(
        (authored.verdict, authored.reason),
        (Verdict::Unknown, reason)
    );
}

#[test]
fn who_drains_probes_when_nobody_else_is_left() {
    let mut bench = Bench::new(3, 60);
    let told = bench.ownership.holdings_mut().advertised_hash(bench.now);
    let drains = |node| Candidacy {
        draining: true,
        ..view(node, told)
    };
    let set = |bench: &mut Bench, view: Candidacy| {
        bench.act(|ownership, ctx| ownership.set_member(ctx, view.actor.node, Some(view)));
        // Stay below two seconds, after which a check without results is given up.
        bench.pass(Duration::from_millis(300));
    };
    set(&mut bench, drains(1));
    set(&mut bench, drains(2));
    assert!(!bench.ownership.ranks().is_eligible(NodeId(1)));
    assert!(bench.ownership.has_successor());
    let dead = Candidacy {
        living: false,
        ..view(3, told)
    };
    set(&mut bench, dead);
    let ranks = bench.ownership.ranks();
    assert!(ranks.is_eligible(NodeId(1)) && ranks.is_eligible(NodeId(2)));
    assert!(!bench.ownership.has_successor(), "who leaves need not wait");
    let share = bench.ownership.probed_count();
    assert!(
        (10..60).contains(&share),
        "{share} of 60, the other has more"
    );
    // When the healthy member returns, the draining members become ineligible again.
    set(&mut bench, view(3, told));
    assert!(!bench.ownership.ranks().is_eligible(NodeId(1)));
}

#[test]
fn who_goes_is_looked_at_at_once_and_others_together() {
    let mut bench = Bench::new(6, 60);
    let mut gone = view(2, 0);
    gone.living = false;
    let before = bench.ownership.probed_count();
    bench.act(|ownership, ctx| ownership.set_member(ctx, NodeId(2), Some(gone)));
    assert!(bench.ownership.next_timeout() <= bench.now);
    bench.act(Ownership::apply_member_changes);
    assert!(bench.ownership.probed_count() > before);
    for node in 7..20 {
        let told = bench.ownership.holdings_mut().advertised_hash(bench.now);
        bench.act(|ownership, ctx| ownership.set_member(ctx, NodeId(node), Some(view(node, told))));
    }
    bench.act(Ownership::apply_member_changes);
    assert_eq!(bench.ownership.member_ids().count(), 6);
    bench.pass(Duration::from_millis(150));
    assert_eq!(bench.ownership.member_ids().count(), 19);
}

//! Tests the ownership state machine of one node, with scripted inputs and virtual time.

mod joining;
mod long_timeouts;
mod overload;
mod path;
mod successors;
mod timing;

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::message::replica::{Delta, Hold, Opinion, Slot, Value};
use watchfire_wire::{
    Cause, CheckId, NodeId, ProbePurpose, Reason, Time, Unmeasured, Verdict, Vote,
};

use super::*;
use crate::fixtures::test_actor as actor;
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

/// Returns the result of a path probe, from its check's network and the number of earlier probes.
type Respond = fn(u64, usize) -> Vote;

/// The ownership state of node 1, with a store and a virtual clock.
struct Bench {
    ownership: Ownership,
    config: OwnershipConfig,
    counters: OwnershipCounters,
    store: Store,
    out: VecDeque<Output>,
    now: Time,
    late_since: Option<Time>,
    respond: Respond,
    path_probes: usize,
}

fn healthy_member(node: u64, checks: u64) -> Candidacy {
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

fn check_id(n: u32) -> CheckId {
    CheckId::from_canonical_bytes(&n.to_le_bytes())
}

/// Answers the first queued vote request to each peer with an abstention.
fn abstain_from_all_requests(ownership: &mut Ownership, ctx: &mut Ctx<'_>) {
    for (peer, questions) in ownership.take_vote_requests() {
        let (request_id, check, answer) =
            (questions[0].request_id, questions[0].check, Vote::Abstain);
        ownership.on_vote_received(
            ctx,
            peer,
            Opinion {
                request_id,
                check,
                answer,
            },
        );
    }
}

impl Bench {
    /// Returns a ready node 1 in a POP of `nodes` members that all have the same `checks` checks.
    fn new(nodes: u64, checks: u32) -> Self {
        Self::new_ready_after(Duration::from_secs(1), nodes, checks)
    }

    /// Returns node 1 of `nodes`, which became ready `wait` after it learned of the other members.
    fn new_ready_after(wait: Duration, nodes: u64, checks: u32) -> Self {
        let mut bench = Self::new_joining(nodes, checks);
        bench.advance(wait);
        bench.with_context(Ownership::set_ready);
        bench
    }

    /// Returns node 1 of `nodes` before it has started to probe.
    fn new_joining(nodes: u64, checks: u32) -> Self {
        Self::new_joining_with(META, nodes, checks)
    }

    fn new_joining_with(meta: CheckMeta, nodes: u64, checks: u32) -> Self {
        let mut bench = Self {
            ownership: Ownership::new(actor(1)),
            config: OwnershipConfig::default(),
            counters: OwnershipCounters::default(),
            store: Store::new(actor(1), Mutations::NONE),
            out: VecDeque::new(),
            now: Time::from_millis(10_000),
            late_since: None,
            respond: |_, _| Vote::Pass,
            path_probes: 0,
        };
        let all: Vec<_> = (0..checks).map(|n| (check_id(n), meta)).collect();
        bench.with_context(|ownership, ctx| ownership.update_checks(ctx, &all, &[]));
        let digest = bench.advertised_hash();
        for node in 1..=nodes {
            bench.set_view(healthy_member(node, digest));
        }
        bench
    }

    fn with_context(&mut self, act: impl FnOnce(&mut Ownership, &mut Ctx<'_>)) {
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
        let is_path_probe = |output: &Output| matches!(output, Output::ProbeOnce { tag, .. } if matches!(tag.purpose, ProbePurpose::PathTest { .. }));
        while let Some(index) = ctx.out.iter().position(is_path_probe)
            && let Some(Output::ProbeOnce { check, tag }) = ctx.out.remove(index)
        {
            let network = self.ownership.checks().meta(check).unwrap().network;
            let answer = (self.respond)(network, self.path_probes);
            self.path_probes += 1;
            let (generation, kind) = (0, ReportKind::Opinion { tag, answer });
            self.ownership.on_probe_report(
                &mut ctx,
                &Report {
                    check,
                    generation,
                    kind,
                },
            );
        }
    }

    /// Advances the clock by `time`, and ticks at each timeout on the way.
    fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while self.ownership.next_timeout() <= end {
            self.now = self.now.max(self.ownership.next_timeout());
            self.with_context(Ownership::tick);
            // A real node advertises its set of checks in the same turn.
            self.advertised_hash();
        }
        self.now = end;
    }

    fn send_report(&mut self, n: u32, kind: ReportKind) {
        let checks = self.ownership.checks();
        let ix = checks.index_of(check_id(n)).expect("a configured check");
        let generation = checks[ix].generation;
        let report = Report {
            check: check_id(n),
            generation,
            kind,
        };
        self.with_context(|ownership, ctx| ownership.on_probe_report(ctx, &report));
    }

    fn report_result(&mut self, n: u32, verdict: Verdict, reason: Cause, contrary: u8) {
        let kind = ReportKind::Measured {
            verdict,
            reason,
            contrary,
            latency_us: 1,
        };
        self.send_report(n, kind);
    }

    fn report_verdict(&mut self, n: u32, verdict: Verdict) {
        let reason = match verdict {
            Verdict::Down => Reason::ConnectTimeout.cause(),
            _ => Cause::PASSED,
        };
        self.report_result(n, verdict, reason, 0);
        if verdict == Verdict::Down {
            // The test of the path starts with the next tick.
            self.advance(Duration::ZERO);
        }
    }

    fn set_view(&mut self, view: Candidacy) {
        self.with_context(|ownership, ctx| ownership.set_member(ctx, view.actor.node, Some(view)));
    }

    fn advertised_hash(&mut self) -> u64 {
        self.ownership.holdings_mut().advertised_hash(self.now)
    }

    fn is_probing(&self, n: u32) -> bool {
        self.ownership.checks().is_probed(check_id(n))
    }

    /// Returns the numbers of the checks below `checks` that this node probes.
    fn probed_numbers(&self, checks: u32) -> Vec<u32> {
        (0..checks).filter(|&n| self.is_probing(n)).collect()
    }

    fn table_verdict(&self, n: u32) -> Option<Verdict> {
        let checks = self.ownership.checks();
        Some(checks.published_verdict(check_id(n))?.verdict)
    }

    fn own_slot(&self, n: u32) -> Option<(Verdict, Hold)> {
        let slot = self.store.find_slot(actor(1), check_id(n))?;
        Some((slot.value.verdict, slot.hold))
    }
}

#[test]
fn a_live_members_slot_overrides_a_dead_members_higher_term() {
    let mut bench = Bench::new(2, 1);
    bench.report_verdict(0, Verdict::Up);
    let own = bench
        .store
        .find_slot(actor(1), check_id(0))
        .expect("the node has written a slot");
    let lie = Slot {
        seq: 1,
        term: own.term + 1_000,
        value: Value {
            verdict: Verdict::Down,
            agreed: 1,
            ..own.value
        },
        ..own
    };
    // The first slot may be from a partition, so only the second replaces this node's verdict.
    for (seq, expected) in [(1, Verdict::Up), (2, Verdict::Down)] {
        let applied = bench.store.apply_delta(&Delta {
            actor: actor(2),
            lo: 0,
            hi: seq,
            trim: 0,
            snapshot: true,
            slots: vec![Slot { seq, ..lie }],
        });
        assert_eq!(applied, crate::replica::Applied::New);
        bench.with_context(|ownership, ctx| ownership.on_slots_changed(ctx, &[check_id(0)]));
        assert_eq!(bench.table_verdict(0), Some(expected), "author alive");
    }
    let digest = bench.advertised_hash();
    let dead = Candidacy {
        living: false,
        ..healthy_member(2, digest)
    };
    bench.set_view(dead);
    bench.with_context(Ownership::apply_member_changes);
    assert_eq!(bench.table_verdict(0), Some(Verdict::Up), "author dead");
    // After the next result, this node's slot also has the highest term.
    bench.report_verdict(0, Verdict::Up);
    let winner = bench
        .store
        .winning_slot(check_id(0))
        .expect("a slot exists");
    assert_eq!((winner.actor, winner.slot.term), (actor(1), lie.term + 1));
}

#[test]
fn an_isolated_node_waits_for_a_limited_time_if_peers_abstain() {
    for (silence, expected) in [(0, 0..1), (1, 12..14)] {
        let mut bench = Bench::new(3, 40);
        let mine = bench.probed_numbers(40)[0];
        bench.report_verdict(mine, Verdict::Up);
        let began = bench.now;
        while bench.own_slot(mine) != Some((Verdict::Down, Hold::Live)) {
            assert!(bench.now.saturating_duration_since(began).as_secs() < expected.end);
            bench.report_verdict(mine, Verdict::Down);
            bench.with_context(|ownership, ctx| {
                ctx.silence = Duration::from_secs(silence);
                abstain_from_all_requests(ownership, ctx);
            });
            bench.advance(Duration::from_millis(100));
        }
        assert!(expected.contains(&bench.now.saturating_duration_since(began).as_secs()));
    }
}

#[test]
fn a_late_node_requests_votes_only_after_it_has_caught_up() {
    let mut bench = Bench::new(6, 40);
    let mine = bench.probed_numbers(40);
    bench.late_since = Some(bench.now);
    bench.report_verdict(mine[0], Verdict::Up);
    bench.report_verdict(mine[0], Verdict::Down);
    assert!(bench.ownership.take_vote_requests().is_empty());
    bench.advance(Duration::from_millis(900));
    assert!(bench.ownership.take_vote_requests().is_empty());
    bench.late_since = None;
    bench.report_verdict(mine[0], Verdict::Down);
    assert_eq!(bench.ownership.take_vote_requests().len(), 2);
}

#[test]
fn a_node_that_is_ready_right_after_joining_starts_only_its_share() {
    let bench = Bench::new_ready_after(Duration::ZERO, 10, 1_000);
    let share = bench.ownership.probed_count();
    assert!((50..200).contains(&share), "{share} of 1,000");
}

#[test]
fn a_mass_takeover_is_spread_over_several_turns() {
    let mut bench = Bench::new(2, 4_000);
    let own = bench.ownership.probed_count();
    bench.with_context(|ownership, ctx| {
        ownership.set_member(ctx, NodeId(2), None);
        ownership.apply_member_changes(ctx);
        let begun = ownership.probed_count() - own;
        assert!((1..=2 * CHECKS_PER_TURN).contains(&begun), "{begun}");
    });
    assert_eq!(bench.ownership.probed_count(), 4_000);
}

#[test]
fn frozen_flags_are_published_in_batches_and_skip_removed_checks() {
    let mut bench = Bench::new(2, 4_000);
    bench.report_verdict(0, Verdict::Up);
    let own = bench
        .store
        .find_slot(actor(1), check_id(0))
        .expect("the node has written a slot");
    let is_theirs = |&id: &CheckId| !bench.ownership.checks().is_probed(id);
    let theirs: Vec<CheckId> = (0..4_000).map(check_id).filter(is_theirs).collect();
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
    bench.with_context(|ownership, ctx| ownership.on_slots_changed(ctx, &theirs));
    let frozen = |out: &VecDeque<Output>| {
        let is_frozen = |it: &&Output| matches!(it, Output::Publish { verdict: Some(published), .. } if published.frozen);
        out.iter().filter(is_frozen).count()
    };
    let mut peer = healthy_member(2, bench.advertised_hash());
    peer.braked = [true; 2];
    bench.with_context(|ownership, ctx| {
        ownership.set_member(ctx, NodeId(2), Some(peer));
        ctx.now += ctx.config.gather;
        ownership.apply_member_changes(ctx);
        ownership.update_checks(ctx, &[], &theirs[theirs.len() - 1..]);
        ownership.process_backlog(ctx);
        assert!((1..=CHECKS_PER_TURN).contains(&frozen(ctx.out)));
    });
    assert_eq!(frozen(&bench.out), theirs.len() - 1);
}

/// A check that a member has never measured is declined after one unmeasured probe. Otherwise, it
/// reaches a working member late.
#[test]
fn a_new_check_is_given_up_after_one_unmeasured_probe_and_others_after_three() {
    let mut bench = Bench::new(6, 60);
    let mine = bench.probed_numbers(60);
    let late = |in_a_row| ReportKind::Unmeasured {
        reason: Unmeasured::Late.cause(),
        in_a_row,
    };
    bench.send_report(mine[0], late(1));
    assert_eq!(
        bench.own_slot(mine[0]),
        Some((Verdict::Unknown, Hold::Declined))
    );
    assert!(!bench.is_probing(mine[0]));
    bench.report_verdict(mine[1], Verdict::Up);
    bench.send_report(mine[1], late(1));
    bench.send_report(mine[1], late(2));
    assert_eq!(bench.own_slot(mine[1]), Some((Verdict::Up, Hold::Live)));
    bench.send_report(mine[1], late(3));
    assert_eq!(bench.own_slot(mine[1]), Some((Verdict::Up, Hold::Declined)));
}

/// An overloaded member declines at most one check every 2 s. Otherwise, the overload spreads.
#[test]
fn a_late_node_gives_up_checks_at_a_limited_rate() {
    let mut bench = Bench::new(6, 200);
    let mine = bench.probed_numbers(200);
    for &n in &mine {
        bench.report_verdict(n, Verdict::Up);
    }
    bench.late_since = Some(bench.now);
    let held = bench.ownership.probed_count();
    for &n in &mine {
        let reason = Unmeasured::Late.cause();
        let kind = ReportKind::Unmeasured {
            reason,
            in_a_row: 3,
        };
        bench.send_report(n, kind);
    }
    assert_eq!(bench.ownership.probed_count(), held - 1);
    bench.advance(Duration::from_secs(5));
    assert_eq!(
        bench.ownership.probed_count(),
        held - 1,
        "no member has taken that check yet"
    );
    // No further results arrive, so the node keeps giving up checks at the limited pace.
    bench.advance_with_takeovers(10, 200);
    let left = bench.ownership.probed_count();
    assert!((held - 7..held - 3).contains(&left), "{left} of {held}");
}

/// A decline after a brief overload lasts only 4 s. Otherwise, the load stays unbalanced.
#[test]
fn a_check_given_up_in_a_brief_overload_is_taken_back_soon() {
    let mut bench = Bench::new(6, 60);
    let mine = bench.probed_numbers(60)[0];
    bench.late_since = Some(bench.now);
    let reason = Unmeasured::Late.cause();
    for in_a_row in 1..=3 {
        assert!(bench.is_probing(mine), "overload excuses the lost probes");
        bench.send_report(mine, ReportKind::Unmeasured { reason, in_a_row });
    }
    assert!(!bench.is_probing(mine));
    bench.advance(Duration::from_secs(8));
    assert!(!bench.is_probing(mine), "the node is still late");
    bench.late_since = None;
    bench.advance(Duration::from_secs(5));
    assert!(bench.is_probing(mine));
}

/// A member sheds checks after 30 s of overload. Otherwise, a slow server delays its verdicts
/// indefinitely.
#[test]
fn a_persistently_late_node_sheds_checks() {
    let mut bench = Bench::new(6, 200);
    let mine = bench.probed_numbers(200);
    for &n in &mine {
        bench.report_verdict(n, Verdict::Up);
    }
    let held = bench.ownership.probed_count();
    bench.late_since = Some(bench.now);
    bench.with_context(Ownership::tick);
    bench.advance(Duration::from_secs(29));
    assert_eq!(bench.ownership.probed_count(), held);
    bench.advance_with_takeovers(11, 200);
    let left = bench.ownership.probed_count();
    assert!((held - 7..held - 3).contains(&left), "{left} of {held}");
    assert!(bench.counters.handed_over >= 4);
}

#[test]
fn two_brief_overloads_do_not_count_as_a_persistent_one() {
    let mut bench = Bench::new(2, 1);
    bench.report_verdict(0, Verdict::Up);
    bench.advance(Duration::from_secs(10));
    bench.late_since = Some(bench.now);
    bench.with_context(Ownership::tick);
    bench.late_since = None;
    bench.advance(Duration::from_secs(25));
    bench.late_since = Some(bench.now);
    bench.advance(Duration::from_secs(29));
    assert_eq!(bench.counters.handed_over, 0);
    bench.advance(Duration::from_secs(2));
    assert_eq!(bench.counters.handed_over, 1);
}

/// An overdue result counts as not measured. Otherwise, stuck probe threads keep their checks.
#[test]
fn an_overdue_result_counts_as_not_measured() {
    let mut bench = Bench::new(6, 60);
    let started = bench.probed_numbers(60);
    assert!(!started.is_empty());
    // The first probe is due within the interval, and its result a timeout and 500 ms later.
    bench.advance(Duration::from_millis(900));
    assert!(started.iter().all(|&n| bench.is_probing(n)));
    bench.advance(Duration::from_millis(1_200));
    assert!(!started.iter().any(|&n| bench.is_probing(n)));
    assert!(bench.counters.outcomes_overdue as usize >= started.len());
}

/// The verdict of a check that no member is able to probe expires. Otherwise, it stays outdated.
#[test]
fn the_verdict_of_a_check_that_no_member_can_probe_expires() {
    let mut bench = Bench::new(1, 1);
    bench.report_verdict(0, Verdict::Up);
    let meta = CheckMeta {
        able: false,
        ..bench.ownership.checks().meta(check_id(0)).unwrap()
    };
    bench.with_context(|ownership, ctx| {
        ownership.update_checks(ctx, &[(check_id(0), meta)], &[check_id(0)])
    });
    assert_eq!(bench.table_verdict(0), Some(Verdict::Up));
    bench.advance(Duration::from_secs(9));
    assert_eq!(bench.table_verdict(0), Some(Verdict::Up), "grace period");
    bench.advance(Duration::from_secs(2));
    assert_eq!(bench.table_verdict(0), None);
    assert!(!bench.is_probing(0));
}

/// A check that is added again ignores its old slot. Otherwise, an outdated verdict returns.
#[test]
fn a_check_that_is_added_again_ignores_its_old_verdict() {
    let mut bench = Bench::new(1, 1);
    bench.report_verdict(0, Verdict::Up);
    let mut meta = bench.ownership.checks().meta(check_id(0)).unwrap();
    bench.with_context(|ownership, ctx| ownership.update_checks(ctx, &[], &[check_id(0)]));
    bench.advance(Duration::from_secs(20));
    meta.carried = Some(Carried {
        verdict: Verdict::Down,
        since_ms: 7,
    });
    bench.with_context(|ownership, ctx| ownership.update_checks(ctx, &[(check_id(0), meta)], &[]));
    let shown = |bench: &Bench| bench.ownership.checks().published_verdict(check_id(0));
    assert_eq!(shown(&bench), None);
    bench.advance(Duration::from_secs(1));
    bench.report_verdict(0, Verdict::Down);
    let shown = shown(&bench).expect("a verdict is published");
    // The Down time is carried over from the origin's previous check.
    assert_eq!((shown.verdict, shown.since_ms), (Verdict::Down, 7));
}

/// A verdict becomes Unknown after 10 s in which no member can measure it. Otherwise, it stays
/// outdated.
#[test]
fn an_unmeasurable_origin_becomes_unknown_with_the_reason() {
    let mut bench = Bench::new(1, 1);
    bench.report_verdict(0, Verdict::Up);
    let reason = Unmeasured::NetUnreachable.cause();
    // The probe threads report the first few unmeasured probes, and then ever fewer.
    for in_a_row in 1..5 {
        bench.send_report(0, ReportKind::Unmeasured { reason, in_a_row });
        bench.advance(Duration::from_secs(1));
    }
    bench.advance(Duration::from_secs(8));
    let shown = bench.ownership.checks().published_verdict(check_id(0));
    let shown = shown.expect("a verdict is published");
    assert_eq!((shown.verdict, shown.reason), (Verdict::Unknown, reason));
}

/// If all members drain, they stay eligible. Otherwise, no member probes.
#[test]
fn draining_members_probe_if_no_other_member_is_left() {
    let mut bench = Bench::new(3, 60);
    let digest = bench.advertised_hash();
    let drains = |node| Candidacy {
        draining: true,
        ..healthy_member(node, digest)
    };
    let set = |bench: &mut Bench, view: Candidacy| {
        bench.set_view(view);
        // Stay below two seconds, after which a check without results is given up.
        bench.advance(Duration::from_millis(300));
    };
    set(&mut bench, drains(1));
    set(&mut bench, drains(2));
    assert!(!bench.ownership.ranks().is_eligible(NodeId(1)));
    assert!(bench.ownership.has_successor());
    let dead = Candidacy {
        living: false,
        ..healthy_member(3, digest)
    };
    set(&mut bench, dead);
    let ranks = bench.ownership.ranks();
    assert!(ranks.is_eligible(NodeId(1)) && ranks.is_eligible(NodeId(2)));
    assert!(!bench.ownership.has_successor(), "all members drain");
    let share = bench.ownership.probed_count();
    assert!((10..60).contains(&share), "{share} of 60");
    // When the healthy member returns, the draining members become ineligible again.
    set(&mut bench, healthy_member(3, digest));
    assert!(!bench.ownership.ranks().is_eligible(NodeId(1)));
}

/// Joins are applied in batches. Otherwise, each join ranks all checks again.
#[test]
fn departures_apply_at_once_and_joins_are_batched() {
    let mut bench = Bench::new(6, 60);
    let mut gone = healthy_member(2, 0);
    gone.living = false;
    let before = bench.ownership.probed_count();
    bench.set_view(gone);
    assert!(bench.ownership.next_timeout() <= bench.now);
    bench.with_context(Ownership::apply_member_changes);
    assert!(bench.ownership.probed_count() > before);
    for node in 7..20 {
        let digest = bench.advertised_hash();
        bench.set_view(healthy_member(node, digest));
    }
    bench.with_context(Ownership::apply_member_changes);
    assert_eq!(bench.ownership.member_ids().count(), 6);
    bench.advance(Duration::from_millis(150));
    assert_eq!(bench.ownership.member_ids().count(), 19);
}

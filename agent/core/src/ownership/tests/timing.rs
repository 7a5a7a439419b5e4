//! Tests the timing rules that no oracle of the simulator observes.

use watchfire_wire::FirstProbe;

use super::*;
use crate::fixtures::up_slot;

const SECOND: Duration = Duration::from_secs(1);

impl Bench {
    /// Applies a snapshot in which member 2 has one slot for each of `checks`.
    fn apply_peer_slots(&mut self, checks: &[CheckId], hold: Hold, successor: u64) {
        let slots = checks.iter().zip(1..).map(|(&check, seq)| Slot {
            hold,
            ..up_slot(check, seq, NodeId(successor))
        });
        let _ = self.store.apply_delta(&Delta {
            actor: actor(2),
            lo: 0,
            hi: checks.len() as u64,
            trim: 0,
            snapshot: true,
            slots: slots.collect(),
        });
        self.with_context(|ownership, ctx| ownership.on_slots_changed(ctx, checks));
    }

    /// Reports a pass for each owned check below `checks`, and returns the other checks.
    fn pass_owned_checks(&mut self, checks: u32) -> Vec<CheckId> {
        let is_own = |&n: &u32| self.ownership.checks().is_probed(check_id(n));
        let (own, others): (Vec<u32>, Vec<u32>) = (0..checks).partition(is_own);
        own.into_iter()
            .for_each(|n| self.report_verdict(n, Verdict::Up));
        others.into_iter().map(check_id).collect()
    }

    /// Removes all outputs, and returns the time of the first probe of each started check.
    fn take_first_probes(&mut self) -> Vec<FirstProbe> {
        let first = |output| match output {
            Output::Start { first, .. } => Some(first),
            _ => None,
        };
        self.out.drain(..).filter_map(first).collect()
    }

    /// Returns the delays of the started checks' first probes, in ascending order.
    fn take_first_delays(&mut self) -> Vec<Duration> {
        let (now, firsts) = (self.now, self.take_first_probes());
        let delay = |first| match first {
            FirstProbe::At(at) => at.saturating_duration_since(now),
            other => panic!("{other:?}"),
        };
        let mut delays: Vec<_> = firsts.into_iter().map(delay).collect();
        delays.sort();
        delays
    }

    /// Advances the clock until `is_done` holds, and returns the elapsed whole seconds.
    fn seconds_until(&mut self, is_done: impl Fn(&Self) -> bool) -> u64 {
        let started = self.now;
        while !is_done(self) {
            assert!(self.now.saturating_duration_since(started) < 60 * SECOND);
            self.advance(SECOND / 100);
        }
        self.now.saturating_duration_since(started).as_secs()
    }
}

/// Returns a ready node 1 of 2 whose 60 checks are all probed by member 2, and their digest.
fn newly_joined_bench() -> (Bench, u64) {
    let mut bench = Bench::new_joining(2, 60);
    bench.apply_peer_slots(&(0..60).map(check_id).collect::<Vec<_>>(), Hold::Live, 2);
    bench.with_context(Ownership::set_ready);
    let digest = bench.advertised_hash();
    (bench, digest)
}

/// - A handover waits until members stop joining. Otherwise, a starting POP moves each check many
///   times.
/// - The new owner probes just before the phase. Otherwise, the origin receives two probes.
#[test]
fn a_handover_waits_for_joins_and_probes_before_the_phase() {
    let (mut bench, digest) = newly_joined_bench();
    for node in 3..8 {
        bench.set_view(healthy_member(node, digest));
        bench.advance(SECOND);
    }
    assert_eq!(bench.counters.starts, 0);
    assert_eq!(bench.seconds_until(|it| it.counters.starts > 0), 0);
    assert_eq!(
        bench.take_first_probes()[0],
        FirstProbe::Phase { ahead: SECOND / 10 }
    );
}

/// A handover waits for the end of a rollout. Otherwise, the check moves at each step.
#[test]
fn a_handover_waits_for_a_rollout() {
    let (mut bench, digest) = newly_joined_bench();
    bench.set_view(healthy_member(2, digest ^ 1));
    assert_eq!(bench.seconds_until(|it| it.counters.starts > 0), 10);
}

/// A joining member batches membership changes for 5 s. Otherwise, it ranks its checks again for
/// each member that it discovers.
#[test]
fn a_joining_node_does_not_rank_its_checks_again_for_each_join() {
    let mut bench = Bench::new_joining(1, 1);
    bench.set_view(healthy_member(2, 0));
    assert_eq!(
        bench.seconds_until(|it| it.ownership.member_ids().count() == 2),
        5
    );
}

/// - The first probes of new checks are spread. Otherwise, a reload causes a burst.
/// - A redefined check is first probed at its phase. Otherwise, an edit of many checks causes a
///   burst.
#[test]
fn first_probes_of_new_checks_are_spread() {
    let start = |checks, carried| {
        let (mut bench, interval) = (Bench::new(1, 0), 60 * SECOND);
        let meta = CheckMeta {
            interval,
            carried,
            ..META
        };
        let all: Vec<_> = (0..checks).map(|n| (check_id(n), meta)).collect();
        bench.with_context(|ownership, ctx| ownership.update_checks(ctx, &all, &[]));
        bench
    };
    for (checks, last_s) in [(100, 4), (1_000, 19)] {
        let delays = start(checks, None).take_first_delays();
        assert_eq!(delays.last().map(Duration::as_secs), Some(last_s));
    }
    let (verdict, since_ms) = (Verdict::Up, 0);
    let mut redefined = start(1, Some(Carried { verdict, since_ms }));
    assert_eq!(redefined.take_first_probes(), [FirstProbe::PHASE]);
}

/// The first probes after a takeover are spread. Otherwise, a crash causes a burst.
#[test]
fn first_probes_after_a_takeover_are_spread_over_half_a_second() {
    let mut bench = Bench::new(2, 400);
    let others = bench.pass_owned_checks(400);
    bench.apply_peer_slots(&others, Hold::Live, 2);
    bench.out.clear();
    bench.with_context(|ownership, ctx| ownership.set_member(ctx, NodeId(2), None));
    bench.with_context(Ownership::apply_member_changes);
    let delays = bench.take_first_delays();
    assert_eq!(delays.len(), others.len());
    assert!(delays[others.len() / 2] > SECOND / 10);
    assert!(delays.last() <= Some(&(SECOND / 2)));
}

/// The slots that repeat a crashed owner's verdicts are spread. Otherwise, they delay every changed
/// verdict in the POP.
#[test]
fn a_takeover_spreads_only_the_slots_that_repeat_a_verdict() {
    let meta = CheckMeta {
        interval: 30 * SECOND,
        timeout: 2 * SECOND,
        ..META
    };
    let mut bench = Bench::new_joining_with(meta, 2, 1_000);
    bench.advance(SECOND);
    bench.with_context(Ownership::set_ready);
    let others = bench.pass_owned_checks(1_000);
    bench.apply_peer_slots(&others, Hold::Live, 2);
    bench.with_context(|ownership, ctx| ownership.set_member(ctx, NodeId(2), None));
    bench.with_context(Ownership::apply_member_changes);
    bench.advance(SECOND / 10);

    let before = bench.counters.writes;
    let numbers = (0..1_000).filter(|&n| others.contains(&check_id(n)));
    for (index, n) in numbers.enumerate() {
        let is_degraded = index % 10 == 0;
        let reason = match is_degraded {
            true => Reason::Degraded.cause(),
            false => Cause::PASSED,
        };
        bench.report_result(n, Verdict::Up, reason, 0);
        assert!(!is_degraded || bench.store.find_slot(actor(1), check_id(n)).is_some());
    }
    let percents = [0, 500, 500, 750].map(|ms| {
        bench.advance(Duration::from_millis(ms));
        (bench.counters.writes - before) as usize * 100 / others.len()
    });
    assert!(percents[0] < 50 && percents[2] < 90, "{percents:?}");
    assert!(percents.is_sorted_by(|a, b| a < b), "{percents:?}");
    assert_eq!(percents[3], 100);
}

/// A backup waits longer for a named successor, or in an overloaded POP. Otherwise, a slow owner is
/// duplicated.
#[test]
fn a_backup_waits_longer_for_a_named_successor_or_an_overloaded_owner() {
    let wait_s = |prepare: fn(&mut Bench, &[CheckId])| {
        let mut bench = Bench::new(3, 40);
        let others = bench.pass_owned_checks(40);
        prepare(&mut bench, &others);
        bench.seconds_until(|it| it.counters.backups > 0)
    };
    assert_eq!(wait_s(|_, _| {}), 1);
    assert_eq!(
        wait_s(|bench, others| bench.apply_peer_slots(others, Hold::Released, 3)),
        5
    );
    let stretch: fn(&mut Bench, &[CheckId]) = |bench, _| {
        let stretch = Stretch::from_delay(3 * SECOND, 4 * SECOND);
        bench.ownership.set_probe_load(stretch, None);
    };
    assert_eq!(wait_s(stretch), 4);
    let strain: fn(&mut Bench, &[CheckId]) = |bench, _| {
        bench.late_since = Some(bench.now);
        bench.with_context(Ownership::tick);
        bench.late_since = None;
    };
    assert_eq!(wait_s(strain), 11);
}

/// An unanswered request for a vote is repeated. Otherwise, one lost packet loses a vote.
#[test]
fn an_unanswered_request_for_a_vote_is_repeated() {
    let mut bench = Bench::new(3, 40);
    let others = bench.pass_owned_checks(40);
    let own = (0..40).find(|&n| !others.contains(&check_id(n))).unwrap();
    bench.report_verdict(own, Verdict::Down);
    assert_eq!(bench.ownership.take_vote_requests().len(), 2);
    bench.advance(SECOND / 10);
    assert_eq!(bench.ownership.take_vote_requests().len(), 2);
}

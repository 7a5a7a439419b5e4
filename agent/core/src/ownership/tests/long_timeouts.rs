//! Ownership of checks whose timeout exceeds their interval.

use super::*;

const LONG: Duration = Duration::from_secs(10);

/// Returns node 1 of 3 with two checks that have a timeout of [`LONG`]: the number of one that it
/// owns and has found Up, and the number of one for which another node ranks first.
fn with_two_checks() -> (Bench, u32, u32) {
    let meta = CheckMeta {
        timeout: LONG,
        ..META
    };
    let ranked = Bench::new(3, 40);
    let is_first = |n: &u32| ranked.ownership.checks().is_probed(check(*n));
    let mine = (0..40).find(is_first).unwrap();
    let other = (0..40).find(|n| !is_first(n)).unwrap();
    let mut bench = Bench::new(3, 0);
    let both = [mine, other].map(|n| (check(n), meta));
    bench.act(|ownership, ctx| ownership.update_checks(ctx, &both, &[]));
    let told = bench.ownership.holdings_mut().advertised_hash(bench.now);
    for node in 2..=3 {
        bench.act(|it, ctx| it.set_member(ctx, NodeId(node), Some(view(node, told))));
    }
    bench.pass(Duration::from_millis(500));
    bench.measured(mine, Verdict::Up);
    (bench, mine, other)
}

#[test]
fn a_backup_on_a_small_budget_finishes_its_first_probe() {
    let (mut bench, _, other) = with_two_checks();
    while bench.counters.backups == 0 {
        assert!(bench.now < Time::ZERO + 6 * LONG, "no backup starts");
        bench.pass(Duration::from_millis(100));
    }
    bench.pass(LONG / 2);
    bench.act(|ownership, ctx| ownership.on_slots_changed(ctx, &[check(other)]));
    assert_eq!(bench.counters.stops, 0);
    bench.measured(other, Verdict::Up);
    assert_eq!(bench.authored(other), Some((Verdict::Up, Hold::Live)));
    bench.pass(LONG / 2);
    assert_eq!(bench.counters.stops, 1, "further probes are paid for");
}

#[test]
fn a_silence_during_the_failed_probe_holds_the_down() {
    for (ended_s_ago, verdict) in [(8, Verdict::Up), (13, Verdict::Down)] {
        let (mut bench, n, _) = with_two_checks();
        bench.pass(2 * LONG);
        bench.measured(n, Verdict::Down);
        bench.act(|ownership, ctx| {
            let ended = ctx.now - Duration::from_secs(ended_s_ago);
            ctx.last_silence = Some((ended, Duration::from_secs(5)));
            for (peer, questions) in ownership.take_vote_requests() {
                let opinion = Opinion {
                    ask: questions[0].ask,
                    check: check(n),
                    answer: Vote::Silent,
                };
                ownership.on_vote_received(ctx, peer, opinion);
            }
        });
        assert_eq!(bench.authored(n), Some((verdict, Hold::Live)));
    }
}

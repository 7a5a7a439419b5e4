//! Ownership of checks whose timeout exceeds their interval.

use super::*;

const LONG: Duration = Duration::from_secs(10);

/// Returns node 1 of 3 with two checks that have a timeout of [`LONG`]: the number of one that it
/// owns and has found Up, and the number of one for which another node ranks first.
fn bench_with_two_checks() -> (Bench, u32, u32) {
    let meta = CheckMeta {
        timeout: LONG,
        ..META
    };
    let ranked = Bench::new(3, 40);
    let is_first = |n: &u32| ranked.ownership.checks().is_probed(check_id(*n));
    let mine = (0..40).find(is_first).unwrap();
    let other = (0..40).find(|n| !is_first(n)).unwrap();
    let mut bench = Bench::new(3, 0);
    let both = [mine, other].map(|n| (check_id(n), meta));
    bench.with_context(|ownership, ctx| ownership.update_checks(ctx, &both, &[]));
    let digest = bench.advertised_hash();
    for node in 2..=3 {
        bench.set_view(healthy_member(node, digest));
    }
    bench.advance(Duration::from_millis(500));
    bench.report_verdict(mine, Verdict::Up);
    (bench, mine, other)
}

/// The budget that starts a backup covers its whole first probe. Otherwise, a probe with a long
/// timeout is cancelled.
#[test]
fn a_backup_on_a_small_budget_finishes_its_first_probe() {
    let (mut bench, _, other) = bench_with_two_checks();
    while bench.counters.backups == 0 {
        assert!(bench.now < Time::ZERO + 6 * LONG, "no backup starts");
        bench.advance(Duration::from_millis(100));
    }
    // The backup budget has not refilled by then.
    bench.advance(LONG / 5);
    bench.with_context(|ownership, ctx| ownership.on_slots_changed(ctx, &[check_id(other)]));
    assert_eq!(bench.counters.stops, 0);
    bench.report_verdict(other, Verdict::Up);
    assert_eq!(bench.own_slot(other), Some((Verdict::Up, Hold::Live)));
    bench.advance(LONG / 2);
    assert_eq!(bench.counters.stops, 1, "further probes are paid for");
}

/// A silence in gossip during the failure counts as missing votes. Otherwise, a network stall that
/// has just ended marks origins Down.
#[test]
fn a_silence_during_the_failed_probe_holds_the_down() {
    for (ended_s_ago, verdict) in [(8, Verdict::Up), (13, Verdict::Down)] {
        let (mut bench, n, _) = bench_with_two_checks();
        bench.advance(2 * LONG);
        bench.report_verdict(n, Verdict::Down);
        bench.with_context(|ownership, ctx| {
            let ended = ctx.now - Duration::from_secs(ended_s_ago);
            ctx.last_silence = Some((ended, Duration::from_secs(5)));
            abstain_from_all_requests(ownership, ctx);
        });
        assert_eq!(bench.own_slot(n), Some((verdict, Hold::Live)));
    }
}

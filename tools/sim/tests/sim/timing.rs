//! Timing bounds of the demo's POP (5 agents, 300 checks, an interval of 1 s), in virtual time.
//!
//! `agent/tests/agent/demo.rs` measures the same figures with real processes.

use watchfire_sim::options::Options;
use watchfire_sim::run;
use watchfire_sim::trace::History;

const INTERVAL_MS: f64 = 1_000.0;

#[test]
fn the_demos_pop_meets_its_timing_bounds_in_every_sample() {
    let options = Options {
        nodes: 5,
        checks: 300,
        quiet_s: 10,
        ..Options::default()
    };
    for seed in 1..=4 {
        let (result, _) = run::run_seed(options, seed, History::default());
        let replay = run::replay_command(&options, seed);
        assert!(result.violations.is_empty(), "{replay}");
        let measures = result.measures;

        let spread_ms = measures.spread_ms.max().expect("a verdict changed");
        assert!(spread_ms < 50.0, "{spread_ms} ms to all tables: {replay}");

        let takeover_ms = measures.takeover_gap_ms.max().expect("an owner crashed");
        let gap_ms = INTERVAL_MS + takeover_ms;
        assert!(gap_ms < 2_500.0, "{gap_ms} ms without a probe: {replay}");

        assert!(measures.quiet_probes >= 300 * 9, "{replay}");
        assert_eq!(measures.quiet_duplicates, 0, "{replay}");
    }
}

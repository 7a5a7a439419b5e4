//! Checks the figures that the demo reports. `tools/sim/tests/sim/timing.rs` asserts the exact bounds
//! in virtual time.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use watchfire_testkit::{StallMeter, wait_until};

#[test]
fn the_demo_meets_its_bounds() {
    let trace = tempfile::NamedTempFile::new().unwrap();
    let (stalls, start) = (StallMeter::start(), Instant::now());
    let output = Command::new(env!("CARGO_BIN_EXE_watchfire"))
        .args(["demo", "--json", "--origins", "300", "--trace"])
        .arg(trace.path())
        .output()
        .unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    let last = stdout.lines().last().unwrap_or_default();
    let report: serde_json::Value =
        serde_json::from_str(last).unwrap_or_else(|e| panic!("{e}: {stdout}\n{stderr}"));
    let number = |key: &str| {
        report[key]
            .as_f64()
            .unwrap_or_else(|| panic!("{key} in {report}"))
    };
    assert_eq!(number("uncovered_checks"), 0.0, "{report}\n{stderr}");
    assert_eq!(number("wrong_verdicts"), 0.0, "{report}\n{stderr}");
    assert_eq!(report["tables_agree"], true, "{report}");
    assert_eq!(number("probes_per_check_interval_p50"), 1.0, "{report}");
    // The duplicates include the second opinions before each Down.
    assert!(
        number("duplicate_probes") < number("probes") / 50.0,
        "{report}"
    );
    assert!(
        number("handover_probes") <= 2.0 * number("moved_checks"),
        "{report}"
    );
    let trace = std::fs::read_to_string(trace.path()).unwrap();
    let handbacks = overlapping_handbacks(&trace, report["killed"].as_str().unwrap());
    assert!(
        number("handover_probes") >= handbacks as f64,
        "the trace has {handbacks} overlapping hand-backs: {report}"
    );
    assert!(number("moved_checks") > 0.0, "nothing moved: {report}");
    eprintln!("{report}");
    let excluding_stalls = |key| exclude_worst_stalls(number(key), &stalls, start);
    assert!(excluding_stalls("takeover_gap_ms_p99") < 2_500.0);
    assert!(excluding_stalls("flip_to_all_tables_ms_p99") < 250.0);
    assert_eq!(number("flips"), 4.0, "{report}");
}

/// Returns `duration_ms` minus the stalls of the most stalled period of that length since `start`.
/// The report does not say when it measured a duration.
fn exclude_worst_stalls(duration_ms: f64, stalls: &StallMeter, start: Instant) -> f64 {
    let (length, now) = (Duration::from_secs_f64(duration_ms / 1e3), Instant::now());
    let starts = (0..).map(|step| start + Duration::from_millis(10) * step);
    let periods = starts.take_while(|from| *from < now);
    let stalled = periods.map(|from| stalls.stalled_between(from, from + length));
    duration_ms - stalled.max().unwrap_or_default().as_secs_f64() * 1e3
}

/// Counts the origins in `trace` that the agent `killed` took back after its restart, less than
/// 0.94 s after the interim owner's last probe.
fn overlapping_handbacks(trace: &str, killed: &str) -> usize {
    // Times are seconds from the kill, and the restart follows 3.5 s later.
    const RESTART_S: f64 = 3.5;
    let user_agent_suffix = format!("({killed})");
    let rows = trace.lines().skip(1).map(|line| {
        let fields: Vec<&str> = line.split(',').collect();
        let at_s: f64 = fields[1].parse().unwrap();
        (fields[0], at_s, line.ends_with(&user_agent_suffix))
    });
    let rows: Vec<_> = rows.collect();
    let took_back = |probes: &&[(&str, f64, bool)]| {
        let owned = probes.iter().rfind(|it| it.1 < 0.0).is_some_and(|it| it.2);
        let first = probes.windows(2).find(|it| it[1].2 && it[1].1 > RESTART_S);
        owned && first.is_some_and(|it| it[1].1 - it[0].1 < 0.94)
    };
    rows.chunk_by(|a, b| a.0 == b.0).filter(took_back).count()
}

/// Returns the number of agents that were started with `--end-with parent`.
fn count_agents(parent: u32) -> usize {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|one| std::fs::read(one.path().join("cmdline")).ok());
    let word = format!("--end-with\0{parent}\0").into_bytes();
    lines
        .filter(|line| line.windows(word.len()).any(|part| part == word))
        .count()
}

#[test]
fn the_demo_prints_progress_without_a_terminal_and_its_agents_exit_with_it() {
    let mut demo = Command::new(env!("CARGO_BIN_EXE_watchfire"))
        .args(["demo", "--origins", "100"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut progress = BufReader::new(demo.stderr.take().unwrap()).lines();
    let steady = progress.find(|line| {
        line.as_ref()
            .is_ok_and(|line| line.contains("steady state"))
    });
    assert!(steady.is_some(), "the demo printed no progress");
    assert!(count_agents(demo.id()) > 1);
    demo.kill().unwrap();
    demo.wait().unwrap();
    wait_until("the exit of the agents", Duration::from_secs(5), || {
        count_agents(demo.id()) == 0
    });
}

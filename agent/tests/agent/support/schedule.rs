//! Checks the probe schedule that an origin observes, in a way that tolerates a loaded machine.

use std::thread::sleep;
use std::time::{Duration, Instant};

use watchfire_testkit::StallMeter;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The tolerated difference between the delays of two probes on a machine without stalls.
const JITTER: Duration = Duration::from_millis(200);

/// Waits until every check has been probed for `rounds` further intervals, and asserts that these
/// rounds took `rounds` times `interval`, on average over the checks.
///
/// `arrivals` returns the arrival times of all probes so far, with one list per check. The tolerance
/// is less than one interval, so one missing or extra probe per check fails the assertion. Measured
/// stalls increase the tolerance by twice their length, because a stall can cost a whole interval.
#[track_caller]
pub(crate) fn assert_probed_every(
    interval: Duration,
    rounds: u32,
    mut arrivals: impl FnMut() -> Vec<Vec<Instant>>,
) {
    let stalls = StallMeter::start();
    let start = Instant::now();
    // A stall before the meter has started could have delayed an earlier probe.
    let is_metered = |at: &&Instant| **at >= start + JITTER;
    let duration_of_rounds = |times: &Vec<Instant>| {
        let mut times = times.iter().filter(is_metered);
        let first = *times.next()?;
        Some(*times.nth(rounds as usize - 1)? - first)
    };
    let durations: Vec<Duration> = loop {
        if let Some(durations) = arrivals().iter().map(duration_of_rounds).collect() {
            break durations;
        }
        assert!(
            start.elapsed() < TIMEOUT,
            "a check was not probed for {rounds} intervals within {TIMEOUT:?}"
        );
        sleep(POLL_INTERVAL);
    };
    let expected = interval * rounds;
    let total_error: Duration = durations.iter().map(|it| it.abs_diff(expected)).sum();
    let mean_error = total_error / u32::try_from(durations.len()).unwrap();
    let stalled = stalls.stalled_since(start);
    eprintln!("schedule: mean error {mean_error:?} in {expected:?}, stalled for {stalled:?}");
    assert!(
        mean_error <= JITTER.min(interval / 2) + 2 * stalled,
        "{rounds} intervals of {interval:?} took {durations:?}"
    );
}

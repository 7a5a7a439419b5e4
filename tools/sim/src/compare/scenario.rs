//! The scenarios of the membership comparison: a crash, slow members, packet loss and an idle
//! minute. Every implementation runs the same scenarios and is measured by its members' views.

mod deprecated;

pub use self::deprecated::*;

use watchfire_testkit::SeededRng;

use super::net::{Cluster, ContestMember, LinkQuality, Observation, ObservedState};
use crate::stats::Sample;

/// The time that a cluster gets to form and converge, in microseconds.
const SETTLE_US: u64 = 20_000_000;
/// A crash counts as missed if some member has not detected it within this time.
const DETECT_LIMIT_US: u64 = 120_000_000;

/// The number of slow members in a run, and how long each is alternately blocked and running. The
/// model follows the Lifeguard paper (arXiv 1707.00788, section V).
#[derive(Clone, Copy, Debug)]
pub struct Slowness {
    /// The number of members that are slow at the same time.
    pub members: usize,
    /// The time for which a slow member is blocked in each cycle, in microseconds.
    pub blocked_us: u64,
    /// The time for which a slow member runs in each cycle, in microseconds.
    pub running_us: u64,
}

/// A function that creates a member from its index, the cluster size and a random number generator.
pub trait Maker<T>: Fn(usize, usize, SeededRng) -> T {}
impl<T, F: Fn(usize, usize, SeededRng) -> T> Maker<T> for F {}

/// The measured times to detect crashes.
#[derive(Clone, Debug, Default)]
pub struct Detection {
    /// The time until the first member declared the crashed member dead, in milliseconds.
    pub first_ms: Sample,
    /// The time until the last member declared the crashed member dead, in milliseconds.
    pub all_ms: Sample,
    /// The number of crashes that at least one member never detected.
    pub missed: u32,
}

/// The false suspicions and false death declarations of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FalsePositives {
    /// The number of times that any member declared a healthy member dead.
    pub false_positives: u64,
    /// The number of false positives in which the declaring member was itself healthy.
    pub at_healthy: u64,
    /// The number of times that any member suspected a healthy member.
    pub suspicions: u64,
}

/// The traffic that an idle member sends.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdleTraffic {
    /// The packets sent per member and second.
    pub packets_per_s: f64,
    /// The bytes sent per member and second, including headers.
    pub bytes_per_s: f64,
}

/// Crashes one of `n` members for each of `seeds`, and measures the detection times.
pub fn measure_detection<T: ContestMember>(
    make: &impl Maker<T>,
    n: usize,
    impairment: LinkQuality,
    seeds: std::ops::Range<u64>,
) -> Detection {
    let mut found = Detection::default();
    for seed in seeds {
        let (mut cluster, mut rng) = converged_cluster(make, n, impairment, seed);
        let victim = rng.index(n);
        cluster.run_until(SETTLE_US + rng.below(1_000_000));
        let crashed_us = cluster.now_us();
        cluster.crash_member(victim);
        cluster.take_observations();
        let mut detected_us = vec![None; n];
        while cluster.now_us() < crashed_us + DETECT_LIMIT_US
            && detected_us.iter().flatten().count() < n - 1
        {
            let next_us = cluster.now_us() + 100_000;
            cluster.run_until(next_us);
            for observation in cluster.take_observations() {
                if observation.subject == victim {
                    detected_us[observation.observer] =
                        (observation.what == ObservedState::Dead).then_some(observation.at_us);
                }
            }
        }
        let times = || {
            detected_us
                .iter()
                .flatten()
                .map(|at_us| (at_us - crashed_us) as f64 / 1e3)
        };
        if times().count() == n - 1 {
            found.first_ms.push(times().fold(f64::INFINITY, f64::min));
            found.all_ms.push(times().fold(0.0, f64::max));
        } else {
            found.missed += 1;
        }
    }
    found
}

/// Runs `n` members for `seconds` with slow members or packet loss, and counts the false positives.
pub fn count_false_positives<T: ContestMember>(
    make: &impl Maker<T>,
    n: usize,
    impairment: LinkQuality,
    slowness: Slowness,
    seconds: u64,
    seed: u64,
) -> FalsePositives {
    let (mut cluster, mut rng) = converged_cluster(make, n, impairment, seed);
    cluster.take_observations();
    let mut slow = vec![false; n];
    for i in rng.sample(n, slowness.members) {
        slow[i] = true;
    }
    let end_us = cluster.now_us() + seconds * 1_000_000;
    let mut mistakes = FalsePositives::default();
    while cluster.now_us() < end_us {
        let now_us = cluster.now_us();
        for i in (0..n).filter(|&i| slow[i]) {
            cluster.block_member(i, now_us + slowness.blocked_us);
        }
        let period_us = (slowness.blocked_us + slowness.running_us).max(100_000);
        cluster.run_until(now_us + period_us);
        mistakes.record_observations(&cluster.take_observations(), &slow);
    }
    mistakes
}

/// Measures the traffic of `n` idle members for one minute.
pub fn measure_idle_traffic<T: ContestMember>(
    make: &impl Maker<T>,
    n: usize,
    impairment: LinkQuality,
    seed: u64,
) -> IdleTraffic {
    const WINDOW_S: u64 = 60;
    let (mut cluster, _) = converged_cluster(make, n, impairment, seed);
    // The gossip budget is bounded, so the rumors of a simultaneous start take longer as `n` grows.
    let quiet_us = SETTLE_US.max(n as u64 * 100_000);
    cluster.run_until(quiet_us);
    cluster.take_traffic();
    cluster.run_until(quiet_us + WINDOW_S * 1_000_000);
    let traffic = cluster.take_traffic();
    let share = |total: u64| total as f64 / (n as u64 * WINDOW_S) as f64;
    IdleTraffic {
        packets_per_s: share(traffic.iter().map(|t| t.packets).sum()),
        bytes_per_s: share(traffic.iter().map(|t| t.bytes).sum()),
    }
}

fn converged_cluster<T: ContestMember>(
    make: &impl Maker<T>,
    n: usize,
    impairment: LinkQuality,
    seed: u64,
) -> (Cluster<T>, SeededRng) {
    let rng = SeededRng::new(seed);
    let members = (0..n).map(|i| make(i, n, rng.fork(i as u64))).collect();
    // The cluster forms without packet loss, so that all implementations start from the same state.
    let lossless = LinkQuality {
        loss: 0.0,
        ..impairment
    };
    let mut cluster = Cluster::new(members, lossless, rng.fork(u64::MAX));
    cluster.run_until(SETTLE_US);
    cluster.set_impairment(impairment);
    (cluster, rng.fork(u64::MAX - 1))
}

impl FalsePositives {
    fn record_observations(&mut self, observations: &[Observation], slow: &[bool]) {
        for observation in observations
            .iter()
            .filter(|observation| !slow[observation.subject])
        {
            match observation.what {
                ObservedState::Dead => {
                    self.false_positives += 1;
                    self.at_healthy += u64::from(!slow[observation.observer]);
                }
                ObservedState::Suspect => self.suspicions += 1,
                ObservedState::Alive => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::watchfire;
    use super::*;

    #[test]
    fn every_member_detects_a_crash_within_the_bound() {
        let found = measure_detection(
            &watchfire::member_factory(16),
            16,
            LinkQuality::default(),
            0..5,
        );
        assert_eq!(found.missed, 0);
        let median = found.all_ms.median().unwrap();
        assert!((1_000.0..3_500.0).contains(&median), "{median} ms");
    }

    #[test]
    fn no_member_is_suspected_without_faults() {
        let none = Slowness {
            members: 0,
            blocked_us: 0,
            running_us: 0,
        };
        let make = watchfire::member_factory(32);
        let mistakes = count_false_positives(&make, 32, LinkQuality::default(), none, 60, 1);
        assert_eq!(mistakes, FalsePositives::default());
    }
}

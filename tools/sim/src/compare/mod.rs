//! Compares Watchfire's membership with foca and its replication with chitchat.

pub mod change;
pub mod foca;
pub mod net;
pub mod scenario;
pub mod watchfire;

use std::num::NonZeroU32;

use serde::Serialize;

use self::foca::FocaPeer;
use self::net::LinkQuality;
use self::scenario::{Detection, FalsePositives, IdleTraffic, Slowness};

use watchfire_testkit::SeededRng;

/// A membership implementation in the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Contestant {
    /// Watchfire's production core with its defaults (a period of 200 ms).
    Watchfire,
    /// The `foca` crate with its LAN defaults (a period of 1 s).
    Foca,
}

impl Contestant {
    /// All compared implementations.
    pub const ALL: [Self; 2] = [Self::Watchfire, Self::Foca];

    /// Returns the name of the implementation for use in reports.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Watchfire => "watchfire",
            Self::Foca => "foca",
        }
    }

    /// Measures the time to detect a crash among `n` members, with one crash per seed.
    #[must_use]
    pub fn measure_detection(
        self,
        n: usize,
        impairment: LinkQuality,
        seeds: std::ops::Range<u64>,
    ) -> Detection {
        match self {
            Self::Watchfire => {
                scenario::measure_detection(&watchfire::member_factory(n), n, impairment, seeds)
            }
            Self::Foca => {
                scenario::measure_detection(&foca_member_factory(n), n, impairment, seeds)
            }
        }
    }

    /// Counts the false positives among `n` members with slow members or packet loss.
    #[must_use]
    pub fn count_false_positives(
        self,
        n: usize,
        impairment: LinkQuality,
        slowness: Slowness,
        seconds: u64,
        seed: u64,
    ) -> FalsePositives {
        match self {
            Self::Watchfire => scenario::count_false_positives(
                &watchfire::member_factory(n),
                n,
                impairment,
                slowness,
                seconds,
                seed,
            ),
            Self::Foca => scenario::count_false_positives(
                &foca_member_factory(n),
                n,
                impairment,
                slowness,
                seconds,
                seed,
            ),
        }
    }

    /// Measures the traffic of `n` idle members.
    #[must_use]
    pub fn measure_idle_traffic(self, n: usize, impairment: LinkQuality, seed: u64) -> IdleTraffic {
        match self {
            Self::Watchfire => {
                scenario::measure_idle_traffic(&watchfire::member_factory(n), n, impairment, seed)
            }
            Self::Foca => {
                scenario::measure_idle_traffic(&foca_member_factory(n), n, impairment, seed)
            }
        }
    }
}

fn foca_member_factory(n: usize) -> impl Fn(usize, usize, SeededRng) -> FocaPeer {
    let size = NonZeroU32::new(n.max(1) as u32).expect("at least one");
    let config = ::foca::Config::new_lan(size);
    move |me, n, rng| FocaPeer::new(me, n, config.clone(), rng)
}

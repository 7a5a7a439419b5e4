//! The state of each origin address as each host sees it, over the whole time of an incident.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::ops::Range;

use watchfire_testkit::SeededRng;

use crate::clock::SECOND_US;

/// The fraction of the packets that a lossy path drops in each direction.
const LOSS: f64 = 0.3;

/// The fraction of the requests that a flaky origin leaves unanswered.
pub(crate) const UNANSWERED: f64 = 0.5;

/// The duration of an unanswered request, which exceeds every timeout, in microseconds.
const HANG_US: u64 = 100 * SECOND_US;

/// The times at which Linux sends the SYN of a connection, in seconds.
const SYN_TIMES_S: [u64; 5] = [0, 1, 3, 7, 15];

/// The first retransmission timeout of an established connection, in microseconds.
const RETRANSMISSION_US: u64 = 200_000;

/// The fate of a connection to an origin. If faults overlap, the greatest one applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    Healthy,
    Lossy,
    Error,
    /// The origin accepts connections, and answers no request.
    Hangs,
    Refused,
    Dropped,
    /// The host has no route to the address, so no packet leaves it.
    NoRoute,
}

impl Reach {
    /// Returns whether requests succeed.
    pub(crate) fn works(self) -> bool {
        self <= Self::Lossy
    }
}

/// A period in which an address has a fault for some hosts.
#[derive(Clone, Debug)]
pub(crate) struct Outage {
    pub(crate) during_us: Range<u64>,
    /// One bit for each affected host.
    pub(crate) hosts: u32,
    pub(crate) reach: Reach,
}

/// The permanent behaviour of an address, with times in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Service {
    pub(crate) round_trip_us: u64,
    pub(crate) processing_us: u64,
    pub(crate) is_flaky: bool,
}

impl Default for Service {
    fn default() -> Self {
        Self {
            round_trip_us: 2_000,
            processing_us: 0,
            is_flaky: false,
        }
    }
}

/// The outages of all addresses, which have the indices of their checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reachability {
    pub(crate) indices: HashMap<SocketAddr, usize>,
    pub(crate) outages: Vec<Vec<Outage>>,
    pub(crate) services: Vec<Service>,
}

impl Reachability {
    pub(crate) fn reach(&self, host: usize, address: usize, at_us: u64) -> Reach {
        let applies = |it: &&Outage| it.hosts >> host & 1 == 1 && it.during_us.contains(&at_us);
        let outages = self.outages[address].iter().filter(applies);
        outages.map(|it| it.reach).max().unwrap_or(Reach::Healthy)
    }

    /// Returns how long a connection attempt takes, and whether the origin accepts it. Returns
    /// `None` if no SYN is answered.
    pub(crate) fn connect(
        &self,
        (host, address): (usize, usize),
        at_us: u64,
        rng: &mut SeededRng,
    ) -> Option<(u64, bool)> {
        SYN_TIMES_S.into_iter().find_map(|after_s| {
            let after_us = after_s * SECOND_US;
            match self.reach(host, address, at_us + after_us) {
                Reach::NoRoute if after_s == 0 => Some((0, false)),
                Reach::Dropped | Reach::NoRoute => None,
                Reach::Lossy if loses_round_trip(rng) => None,
                reach => Some((
                    after_us + self.services[address].round_trip_us,
                    reach != Reach::Refused,
                )),
            }
        })
    }

    /// Returns how long a request on an established connection takes, and whether it succeeds.
    pub(crate) fn request(
        &self,
        (host, address): (usize, usize),
        at_us: u64,
        rng: &mut SeededRng,
    ) -> (u64, bool) {
        let reach = self.reach(host, address, at_us);
        let service = self.services[address];
        if reach == Reach::Hangs || service.is_flaky && rng.chance(UNANSWERED) {
            return (HANG_US, false);
        }
        let mut retransmissions = 0;
        while reach == Reach::Lossy && retransmissions < 8 && loses_round_trip(rng) {
            retransmissions += 1;
        }
        let took_us = RETRANSMISSION_US * ((1 << retransmissions) - 1)
            + service.round_trip_us
            + service.processing_us;
        (took_us, reach != Reach::Error)
    }
}

fn loses_round_trip(rng: &mut SeededRng) -> bool {
    rng.chance(LOSS) || rng.chance(LOSS)
}

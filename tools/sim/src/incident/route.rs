//! The fault in which one server has no route to a part of the origins, and the oracle for its table.

use watchfire_table::{HeapReader, TableVerdict};
use watchfire_testkit::SeededRng;

use super::bound::Excess;
use super::event::{Event, Fault};
use super::site::{Site, draw_log_uniform};
use super::{Run, Violation};
use crate::clock::SECOND_US;
use crate::world::reach::Reach;

/// The share of the incidents that have this fault beside their other events.
const SHARE: f64 = 0.125;

/// Draws the fault, if this incident has it. It overlaps the last of `events`, and spares at least one origin.
pub(super) fn draw_event(rng: &mut SeededRng, site: &Site, events: &[Event]) -> Option<Event> {
    let (last, all) = (events.last()?, site.origins.len());
    if all < 2 || !rng.chance(SHARE) {
        return None;
    }
    let pool = site.pools[rng.index(site.pools.len())].origins.clone();
    let network = site.origins[pool.start].network;
    let mut origins = match rng.index(4) {
        0 => vec![pool.start + rng.index(pool.len())],
        1 => pool.collect(),
        2 => Vec::from_iter((0..all).filter(|&origin| site.origins[origin].network == network)),
        _ => rng.sample(all, all / 2),
    };
    origins.truncate(all - 1);
    let start_us = rng.range(last.start_us, last.end_us - 1) / 100_000 * 100_000;
    Some(Event {
        start_us,
        end_us: start_us + draw_log_uniform(rng, 10, 1_200) * SECOND_US / 10,
        fault: Fault::NoRoute {
            server: rng.index(site.servers),
            origins,
        },
    })
}

impl Run<'_> {
    /// Records a violation for each working origin that a server had no route to, unless that server's table
    /// has a current Up again. Call this once every server has had time to recover.
    pub(super) fn check_restored_routes(&mut self) {
        let now_us = self.world.now_us;
        for server in 0..self.site.servers {
            let Ok(table) = HeapReader::open(&self.world.hosts[server].table_storage) else {
                continue;
            };
            let now_ns = self.world.monotonic_time(server).0 * 1_000;
            for (origin, listed) in self.servers[server].listed.iter().enumerate() {
                let mut outages = self.timeline.addresses.outages[2 * origin].iter();
                if !outages.any(|it| it.reach == Reach::NoRoute && it.hosts >> server & 1 == 1)
                    || !self.timeline.reach(server, origin, now_us).works()
                    || self.site.origins[origin].service.is_flaky
                    || !self.site.pools[self.site.pool_of(origin)].is_on_server(server)
                {
                    continue;
                }
                let found = table.match_server(&listed.describe(), now_ns);
                if found.is_some_and(|found| {
                    let verdict = found.lookup.entry().map(|entry| entry.verdict);
                    match found.is_unverified {
                        // A tenant's quota can delay the local probes for minutes, and the proxy's check decides.
                        true => !self.site.pools[self.site.pool_of(origin)].has_quota,
                        false => verdict != Some(TableVerdict::Up),
                    }
                }) {
                    let end_us = now_us - self.begin_us;
                    self.outcome.violations.push(Violation {
                        server,
                        pool: self.site.pool_of(origin),
                        excess: Excess {
                            during_us: end_us..end_us,
                            ..Excess::default()
                        },
                        unrestored: Some(origin),
                        is_due_to_brake: self.braked_us >= Some(self.timeline.end_us),
                    });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incident::KnownIncident;
    use crate::trace::History;

    /// Only a failed request reveals the missing route, so this exceeds the bound, which allows nothing.
    #[test]
    fn a_route_that_is_lost_during_a_shared_down_costs_one_report_at_the_recovery() {
        for seed in 1..=8 {
            let mut incident = KnownIncident::LostRoute.with_seed(seed);
            let (origins, reach) = (vec![0], Reach::Refused);
            let outage = Fault::Origins {
                origins: origins.clone(),
                reach,
            };
            incident.events = vec![
                Event::new(0, 40_000, outage),
                Event::new(30_000, 80_000, Fault::NoRoute { server: 0, origins }),
            ];
            let (outcome, _) = incident.run(History::default());
            let failed_s: f64 = outcome.violations.iter().map(|it| it.excess.failed_s).sum();
            // The origin has a quarter of its pool's traffic, and `fall` probes would take 4.5 s.
            assert!(failed_s <= 1.5 / 4.0, "seed {seed}: {outcome:?}");
            assert!(outcome.violations.iter().all(|it| it.unrestored.is_none()));
        }
    }
}

//! A model of HAProxy's health checks.

use std::ops::Range;

use watchfire_haproxy::sync::model::Reading;
use watchfire_testkit::SeededRng;

use super::site::{FALL, ProxyTiming, RISE};
use super::timeline::Timeline;
use crate::switches::Checker;
use crate::world::reach::Reachability;

/// The number of steps in which [`falls_in_any_phase`] varies the phase.
const PHASES: u64 = 100;

/// One server of an HAProxy backend, with its own check.
#[derive(Clone, Copy, Debug)]
pub(super) struct CheckedServer {
    counter: Checker,
    /// Whether the last check passed.
    last_result: Option<bool>,
    pub(super) is_enabled: bool,
    /// The time at which the running check ends, or else the next one starts.
    due_us: u64,
    /// The result of the running check.
    result: Option<bool>,
}

impl CheckedServer {
    /// Creates a healthy server whose first check starts at `first_us`.
    pub(super) const fn new(first_us: u64) -> Self {
        let mut server = Self::reloaded(first_us);
        server.set_health(true);
        server
    }

    /// Creates the server of a reloaded HAProxy, which one failed check marks down.
    pub(super) const fn reloaded(first_us: u64) -> Self {
        Self {
            counter: Checker::haproxy(RISE as u8, FALL as u8),
            last_result: None,
            is_enabled: true,
            due_us: first_us,
            result: None,
        }
    }

    pub(super) const fn is_up(&self) -> bool {
        self.counter.is_up()
    }

    /// Performs `set server ... health up` or `down`.
    pub(super) const fn set_health(&mut self, is_up: bool) {
        self.counter.set(is_up);
    }

    /// Performs `show servers state`.
    pub(super) fn read(&self) -> Reading {
        let mut reading = Reading {
            is_up: self.is_up(),
            is_check_enabled: self.is_enabled,
            is_probing: self.result.is_some(),
            last_result: self.last_result,
            ..Reading::default()
        };
        if let Checker::Counter { health, .. } = self.counter {
            reading.credit = health.into();
        }
        reading
    }

    /// Moves the next check to `at_us`, unless a failing check is running.
    pub(super) const fn set_phase(&mut self, at_us: u64) {
        if let Some(true) = self.result {
            self.record_result(true);
        }
        if self.result.is_none() {
            self.due_us = at_us;
        }
    }

    /// Ends the running check.
    const fn record_result(&mut self, has_passed: bool) {
        self.result = None;
        if self.is_enabled {
            self.counter.record(has_passed);
            self.last_result = Some(has_passed);
        }
    }

    /// Runs the checks of the address in `route` up to `now_us`, and returns how many it started.
    pub(super) fn advance(
        &mut self,
        now_us: u64,
        timing: ProxyTiming,
        (addresses, route): (&Reachability, (usize, usize)),
        rng: &mut SeededRng,
    ) -> u64 {
        let mut started = 0;
        while self.due_us <= now_us {
            if self.result.is_none() && self.is_enabled {
                let (took_us, passes) = run_check(self.due_us, timing, addresses, route, rng);
                (self.due_us, self.result) = (self.due_us + took_us, Some(passes));
                started += 1;
                continue;
            }
            if let Some(passed) = self.result {
                self.record_result(passed);
            }
            // The interval counts from the end of a check.
            self.due_us += timing.inter_us;
        }
        started
    }
}

/// Returns whether HAProxy on `server` marks `origin` down `during_us`, for any phase of its checks.
pub(super) fn falls_in_any_phase(
    timing: ProxyTiming,
    timeline: &Timeline,
    (server, origin): (usize, usize),
    during_us: &Range<u64>,
) -> bool {
    let mut rng = SeededRng::new(0);
    (0..=PHASES).any(|phase| {
        let mut checked =
            CheckedServer::new(during_us.start + (timing.inter_us - 1) * phase / PHASES);
        while checked.is_up() && checked.due_us < during_us.end {
            let route = (server, timeline.address_in_use(origin, checked.due_us));
            checked.advance(
                checked.due_us,
                timing,
                (&timeline.addresses, route),
                &mut rng,
            );
        }
        !checked.is_up()
    })
}

/// Returns the duration of a check that starts at `at_us`, and whether it passes.
fn run_check(
    at_us: u64,
    timing: ProxyTiming,
    addresses: &Reachability,
    route: (usize, usize),
    rng: &mut SeededRng,
) -> (u64, bool) {
    let limit_us = timing.connect_limit_us();
    let connect_us = match addresses.connect(route, at_us, rng) {
        Some((took_us, true)) if took_us < limit_us => took_us,
        Some((took_us, _)) => return (took_us.min(limit_us), false),
        None => return (limit_us, false),
    };
    let (took_us, passes) = addresses.request(route, at_us + connect_us, rng);
    let limit_us = timing.timeout_check_us.unwrap_or(limit_us - connect_us);
    (
        connect_us + took_us.min(limit_us),
        passes && took_us < limit_us,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SECOND_US;
    use crate::world::reach::{Outage, Reach, Service};

    #[test]
    fn a_server_falls_and_rises_after_the_configured_numbers_of_checks() {
        // A check that times out delays the next one.
        for (reach, down_s, up_s) in [
            (Reach::Refused, 15..16, 32..34),
            (Reach::Dropped, 21..22, 32..36),
        ] {
            let during_us = 10 * SECOND_US..30 * SECOND_US;
            let addresses = Reachability {
                outages: vec![vec![Outage {
                    during_us,
                    hosts: 1,
                    reach,
                }]],
                services: vec![Service::default()],
                ..Reachability::default()
            };
            let (mut server, mut rng) = (CheckedServer::new(SECOND_US), SeededRng::new(1));
            let mut changes_s = Vec::new();
            for now_us in (0..40 * SECOND_US).step_by(100_000) {
                let was_up = server.is_up();
                server.advance(now_us, ProxyTiming::DEFAULT, (&addresses, (0, 0)), &mut rng);
                changes_s.extend((server.is_up() != was_up).then_some(now_us / SECOND_US));
            }
            let is_expected =
                matches!(changes_s[..], [down, up] if down_s.contains(&down) && up_s.contains(&up));
            assert!(is_expected, "{reach:?}: {changes_s:?}");
        }
    }
}

//! The proxies of one server: one that Watchfire drives, and the controls that check by themselves.

use std::cell::Cell;

use watchfire_haproxy::sync::limits::COUNTER_POLL_INTERVAL;
use watchfire_haproxy::sync::model::{Change, ModelledServer, ModelledSync, Scope};
use watchfire_table::arbiter::Found;
use watchfire_table::{AddressMatch, HeapReader, Outcomes, Server, Tries};
use watchfire_testkit::SeededRng;

use super::haproxy::CheckedServer;
use super::site::{Defect, Site};
use super::timeline::Timeline;
use crate::driver::inputs;
use crate::world::World;
use crate::world::reach::{Reach, UNANSWERED};

/// The proxy that Watchfire drives.
pub(super) const DRIVEN: usize = 0;
/// The control whose checks have random phases.
pub(super) const CONTROL: usize = 1;
/// The control whose next check is a whole interval after every change.
pub(super) const LATE: usize = 2;
/// The control that checks at once when a fault begins, and late when it ends.
pub(super) const EARLY: usize = 3;

/// The requests that a server sends to each origin in use between two polls of its counters.
const TRIES_PER_POLL: u32 = 5;

/// The state of one origin in the four proxies of a server.
#[derive(Debug)]
pub(super) struct OriginState {
    pub(super) proxies: [CheckedServer; 4],
    pub(super) reach: Reach,
    /// Whether this server has the origin's pool.
    is_in_use: bool,
    address: usize,
    /// The time since which the driven proxy has sent requests that fail.
    failing_since_us: Option<u64>,
    outcomes: Outcomes,
}

/// One server of the POP, without its agent.
pub(super) struct ProxyServer {
    index: usize,
    pub(super) origins: Vec<OriginState>,
    /// The names and addresses that the sync process reads from the driven proxy.
    pub(super) listed: Vec<ModelledServer>,
    pub(super) sync: ModelledSync,
    /// The table's version when it was last applied, or `None` if it must be applied again.
    applied_version: Option<u64>,
    /// Whether the table flags an origin as avoided, so that the plan depends on the time.
    has_avoided: bool,
    report_phase_us: u64,
    error_rng: SeededRng,
    /// The number of checks that each proxy has started.
    pub(super) probes: [u64; 4],
}

impl ProxyServer {
    pub(super) fn new(index: usize, site: &Site, rng: &mut SeededRng) -> Self {
        let state = |origin| OriginState {
            is_in_use: site.pools[site.pool_of(origin)].is_on_server(index),
            proxies: [CheckedServer::new(rng.below(site.timing.inter_us)); 4],
            reach: Reach::Healthy,
            address: 0,
            failing_since_us: None,
            outcomes: Outcomes::default(),
        };
        let mut origins: Vec<_> = (0..site.origins.len()).map(state).collect();
        let mut listed = Vec::new();
        for (origin, state) in origins.iter_mut().enumerate() {
            let (backend, name) = site.names(origin);
            listed.push(ModelledServer::new(
                backend,
                name,
                site.address(origin, false),
            ));
            state.address = 2 * origin;
            if let Some(Defect::Dead(_)) = site.origins[origin].defect {
                state
                    .proxies
                    .iter_mut()
                    .for_each(|proxy| proxy.set_health(false));
            }
        }
        Self {
            index,
            origins,
            listed,
            sync: ModelledSync::default(),
            applied_version: None,
            has_avoided: false,
            report_phase_us: rng.below(5) * super::STEP_US,
            error_rng: rng.fork(100 + index as u64),
            probes: [0; 4],
        }
    }

    /// Runs the proxies' own checks up to `now_us`. Appends each origin whose state or address has
    /// changed to `changed`.
    pub(super) fn advance_checks(
        &mut self,
        now_us: u64,
        (site, timeline): (&Site, &Timeline),
        rng: &mut SeededRng,
        changed: &mut Vec<usize>,
    ) {
        let late_us = now_us + site.timing.inter_us - 1;
        for (origin, state) in self.origins.iter_mut().enumerate() {
            if !state.is_in_use {
                continue;
            }
            let reach = timeline.reach(self.index, origin, now_us);
            let address = timeline.address_in_use(origin, now_us);
            let has_moved = std::mem::replace(&mut state.address, address) != address;
            if has_moved {
                let first_us = now_us + rng.below(site.timing.inter_us);
                state.proxies = [CheckedServer::reloaded(first_us); 4];
                self.listed[origin].address = site.address(origin, true).to_string();
                self.applied_version = None;
            }
            if std::mem::replace(&mut state.reach, reach).works() != reach.works() || has_moved {
                state.proxies[LATE].set_phase(late_us);
                state.proxies[EARLY].set_phase(if reach.works() { late_us } else { now_us });
                changed.push(origin);
            }
            let target = (&timeline.addresses, (self.index, address));
            for (proxy, probes) in state.proxies.iter_mut().zip(&mut self.probes) {
                *probes += proxy.advance(now_us, site.timing, target, rng);
            }
        }
    }

    /// Applies the agent's table to the driven proxy, and reports that proxy's failed requests.
    pub(super) fn synchronize(&mut self, world: &mut World, site: &Site) {
        let Ok(table) = HeapReader::open(&world.hosts[self.index].table_storage) else {
            return;
        };
        let now_ns = world.monotonic_time(self.index).0 * 1_000;
        let version = Some(table.version(now_ns));
        let reconciles = self.has_avoided && world.now_us.is_multiple_of(crate::clock::SECOND_US);
        let has_changed = std::mem::replace(&mut self.applied_version, version) != version;
        let scope = if has_changed || reconciles {
            self.has_avoided = false;
            Scope::All
        } else {
            Scope::Due
        };
        self.sync.set_time(now_ns / 1_000_000);
        let has_avoided = Cell::new(self.has_avoided);
        let read = |origin: usize| self.origins[origin].proxies[DRIVEN].read();
        let find = |server: &Server<'_>| {
            let mut found = Found::new(&table.match_server(server, now_ns)?, None);
            found.check = Some(site.converted_check());
            has_avoided.set(has_avoided.get() || found.is_avoided);
            Some(found)
        };
        for (origin, change) in self.sync.step(scope, &self.listed, read, find) {
            let name = &self.listed[origin].name;
            world.write_trace(self.index, || format!("HAProxy: {change:?} for {name}"));
            let proxy = &mut self.origins[origin].proxies[DRIVEN];
            match change {
                Change::Health { is_up } => proxy.set_health(is_up),
                Change::Check { is_enabled } => proxy.is_enabled = is_enabled,
            }
        }
        self.has_avoided = has_avoided.get();
        self.report_failures(world, site, &table, now_ns);
    }

    fn report_failures(&mut self, world: &mut World, site: &Site, table: &HeapReader, now_ns: u64) {
        let now_us = world.now_us;
        let is_due = now_us % COUNTER_POLL_INTERVAL.as_micros() as u64 == self.report_phase_us;
        let is_running = world.hosts[self.index].stalled_until_us <= now_us;
        for (index, ((state, listed), origin)) in self
            .origins
            .iter_mut()
            .zip(&self.listed)
            .zip(&site.origins)
            .enumerate()
        {
            let has_requests =
                state.is_in_use && state.proxies[DRIVEN].is_up() && !self.sync.is_stopping(index);
            let fails = has_requests && !state.reach.works();
            state.failing_since_us = fails.then(|| state.failing_since_us.unwrap_or(now_us));
            // HAProxy counts a dropped connection or an unanswered request only after a timeout.
            let delay_us = u64::from(!matches!(
                state.reach,
                Reach::Error | Reach::Refused | Reach::NoRoute
            )) * site.timing.timeout_connect_us;
            let tries = match state.failing_since_us {
                _ if !has_requests || !is_due => continue,
                Some(since_us) if now_us <= since_us + delay_us => continue,
                Some(_) if state.reach >= Reach::Refused => Tries::new(0, 0, TRIES_PER_POLL),
                Some(_) => Tries::new(0, TRIES_PER_POLL, 0),
                None => {
                    let share = if origin.service.is_flaky {
                        UNANSWERED
                    } else {
                        origin.errors_per_mille as f64 / 1e3
                    };
                    let errors = (0..TRIES_PER_POLL)
                        .filter(|_| share > 0.0 && self.error_rng.chance(share))
                        .count() as u32;
                    Tries::new(TRIES_PER_POLL - errors, errors, 0)
                }
            };
            if let Some(finding) = state.outcomes.record(tries, now_ns)
                && is_running
                && let Some(found) = table.match_server(&listed.describe(), now_ns)
                && found.address != AddressMatch::Other
            {
                let name = String::from_utf8_lossy(found.origin.as_bytes());
                inputs::with_agent(world, self.index, |agent, now| {
                    agent.report_failures(now, [&*name], finding)
                });
            }
        }
    }
}

//! Generates incidents, and judges them by failed client requests.
//!
//! Each server has a modelled HAProxy that the production planner drives, and controls that follow
//! HAProxy's rules for their own checks. Every pool receives the same constant traffic on every
//! server, so failures are measured in seconds of one pool's traffic on one server. A failure is
//! *avoidable* if the pool had an origin that worked for that server.

mod bound;
mod event;
mod haproxy;
mod known;
mod pop;
mod route;
mod server;
mod site;
mod timeline;

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;
use watchfire_table::Condition;
use watchfire_testkit::SeededRng;

use self::bound::{Account, Bound, Excess};
use self::event::{Event, Fault};
pub use self::known::KnownIncident;
use self::server::{CONTROL, DRIVEN, ProxyServer};
pub use self::site::Settings;
use self::site::{Defect, Site, draw_log_uniform, seconds};
use self::timeline::Timeline;
use crate::clock::SECOND_US;
use crate::driver::{self, inputs};
use crate::trace::History;
use crate::world::World;
use crate::world::reach::{Reach, UNANSWERED};

/// The step in which the proxies advance, and in which the agents write their heartbeats.
const STEP_US: u64 = 100_000;

/// The time for the POP to form, in addition to the probes that decide the first verdicts.
const FORMATION_US: u64 = 12 * SECOND_US;

/// The maximum share of the origins that are dead, slow, flapping or flaky.
const BROKEN_SHARE_MAX: f64 = 0.3;

/// The share of the origins that answer some requests with errors.
const NOISY_SHARE: f64 = 0.1;

const TENANTS_MAX: u64 = 30;

/// The share of the pools whose proxies announce the addresses.
const ANNOUNCED_SHARE: f64 = 0.5;

/// The share of the faults of single servers that are moved to servers with the affected pool.
const AIMED_SHARE: f64 = 0.75;

/// The maximum number of smaller incidents that are tried.
const ATTEMPTS: usize = 60;

/// A site, and the events that happen to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    seed: u64,
    site: Site,
    events: Vec<Event>,
}

/// A figure with Watchfire, and with HAProxy alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Pair {
    /// The figure of the proxies that Watchfire drives.
    pub watchfire: f64,
    /// The figure of the controls with random phases.
    pub control: f64,
}

impl Pair {
    /// Returns Watchfire's figure divided by the control's.
    #[must_use]
    pub fn ratio(self) -> f64 {
        self.watchfire / self.control
    }

    fn add(&mut self, watchfire: f64, control: f64) {
        self.watchfire += watchfire;
        self.control += control;
    }
}

/// The sums over all servers and pools of one or more incidents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Totals {
    /// The failed requests, in seconds of one pool's traffic on one server.
    pub failed_s: Pair,
    /// The avoidable ones among them.
    pub avoidable_s: Pair,
    /// The probes in one interval before the incident.
    pub steady_probes: Pair,
    /// The probes from the start of the incident to the end of the recovery, including those of the
    /// proxies' resumed checks.
    pub incident_probes: Pair,
}

impl Totals {
    /// Adds `other` to these totals.
    pub fn add(&mut self, other: &Self) {
        for (sum, pair) in [
            (&mut self.failed_s, other.failed_s),
            (&mut self.avoidable_s, other.avoidable_s),
            (&mut self.steady_probes, other.steady_probes),
            (&mut self.incident_probes, other.incident_probes),
        ] {
            sum.add(pair.watchfire, pair.control);
        }
    }
}

/// A violation of the bound in one pool on one server.
#[derive(Clone, Debug, PartialEq)]
pub struct Violation {
    server: usize,
    pool: usize,
    /// The times count from the start of the incident.
    excess: Excess,
    /// The origin that has no current Up at the end, although the server's route to it has returned.
    unrestored: Option<usize>,
    /// Whether the brake's waits cause the violation: a brake was engaged at the time, or the
    /// violation disappears if the brake is disabled.
    pub is_due_to_brake: bool,
}

/// The result of an incident.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// The sums over all servers and pools.
    pub totals: Totals,
    /// The violations of the bound.
    pub violations: Vec<Violation>,
    /// The number of checks that the driven proxies started on each server during the incident.
    pub resumed_probes: Vec<u64>,
    /// Watchfire's avoidable failures that the bound judges, which excludes those of flaky origins.
    pub judged_s: f64,
    /// The agents' probes per interval of an origin that never fails, on average over the incident.
    pub healthy_probe_ratio: f64,
}

impl Incident {
    /// Draws the incident of `seed`. The origins and the kinds of events do not depend on `settings`.
    #[must_use]
    pub fn draw(seed: u64, settings: Settings) -> Self {
        let root = SeededRng::new(seed);
        let site = Site::draw(&mut root.fork(10), settings);
        let mut events = event::draw_events(&mut root.fork(11), &site);
        events.extend(route::draw_event(&mut root.fork(21), &site, &events));
        event::add_half_connection(&mut root.fork(22), &site, &mut events);
        Self { seed, site, events }
    }

    /// Enables early avoidance, like `watchfire init --avoid`.
    pub const fn enable_avoidance(&mut self) {
        self.site.avoids = true;
    }

    /// Returns the kinds of this incident's events.
    #[must_use]
    pub fn kinds(&self) -> BTreeSet<&'static str> {
        self.events.iter().map(|event| event.fault.kind()).collect()
    }

    /// Runs the incident, and writes its events to `trace`.
    #[must_use]
    pub fn run(&self, trace: History) -> (Outcome, History) {
        let (mut outcome, trace) = Run::new(self, true, trace).finish();
        if outcome.violations.iter().any(|it| !it.is_due_to_brake) {
            let (unbraked, _) = Run::new(self, false, History::default()).finish();
            for violation in &mut outcome.violations {
                let key = |it: &Violation| (it.server, it.pool, it.excess.during_us.start);
                let remains = unbraked
                    .violations
                    .iter()
                    .any(|it| key(it) == key(violation));
                violation.is_due_to_brake |= !remains;
            }
        }
        (outcome, trace)
    }
}

/// Draws the permanent trouble of a site: broken origins, distances and tenants of unequal sizes.
impl Incident {
    /// Adds the background of this seed, and lets some of the failing origins hang after the handshake.
    #[must_use]
    pub fn with_background(mut self) -> Self {
        let rng = &mut SeededRng::new(self.seed).fork(13);
        let share = BROKEN_SHARE_MAX * rng.unit();
        // In half of the sites, all broken origins are of one kind.
        let only_kind = rng.chance(0.5).then(|| rng.index(4));
        let timing = self.site.timing;
        let limit_us = timing.timeout_check_us.unwrap_or(timing.inter_us) * 9 / 10;
        for origin in &mut self.site.origins {
            origin.service.round_trip_us = draw_log_uniform(rng, 1_000, 250_000);
            if !rng.chance(share) {
                continue;
            }
            let reach = [Reach::Error, Reach::Hangs, Reach::Refused, Reach::Dropped][rng.index(4)];
            match only_kind.unwrap_or_else(|| rng.index(4)) {
                0 => origin.defect = Some(Defect::Dead(reach)),
                1 => {
                    origin.defect = Some(Defect::Flapping(
                        reach,
                        draw_log_uniform(rng, 5, 120) * SECOND_US,
                    ))
                }
                2 => {
                    origin.service.processing_us = rng
                        .range(limit_us / 2, limit_us)
                        .saturating_sub(2 * origin.service.round_trip_us)
                }
                _ => origin.service.is_flaky = true,
            }
        }
        for pool in &mut self.site.pools {
            pool.tenant = draw_log_uniform(rng, 1, TENANTS_MAX);
        }
        for event in &mut self.events {
            if let Fault::Origins { reach, .. } = &mut event.fault
                && rng.chance(0.25)
            {
                *reach = Reach::Hangs;
            }
        }
        for origin in &mut self.site.origins {
            if rng.chance(NOISY_SHARE) {
                origin.errors_per_mille = draw_log_uniform(rng, 1, 50);
            }
        }
        self
    }

    /// Makes the dead, slow, flapping, flaky and noisy origins healthy.
    pub fn repair_background(&mut self) {
        for origin in &mut self.site.origins {
            origin.defect = None;
            origin.errors_per_mille = 0;
            origin.service.is_flaky = false;
            origin.service.processing_us = 0;
        }
    }
}

/// Draws the pools whose addresses only some servers have, because DNS gives them different answers.
impl Incident {
    /// Gives some pools announced addresses, which one, two, a few or all servers have.
    #[must_use]
    pub fn with_partial_holders(mut self) -> Self {
        let rng = &mut SeededRng::new(self.seed).fork(14);
        let site = &mut self.site;
        for pool in &mut site.pools {
            if !rng.chance(ANNOUNCED_SHARE) {
                continue;
            }
            let count = [1, 2, 3 + rng.index(4), site.servers][rng.index(4)];
            let holders = rng.sample(site.servers, count.min(site.servers));
            pool.holders = Some(holders.iter().map(|server| 1 << server).sum());
            for origin in &mut site.origins[pool.origins.clone()] {
                origin.has_host_name = true;
            }
        }
        let mut faults = self.events.iter_mut().map(|event| &mut event.fault);
        let affected = faults.find_map(|fault| fault.origins_mut()?.first().copied());
        let pool = &site.pools[site.pool_of(affected.unwrap_or(0))];
        let holders = Vec::from_iter((0..site.servers).filter(|&server| pool.is_on_server(server)));
        for event in &mut self.events {
            if !rng.chance(AIMED_SHARE) {
                continue;
            }
            match &mut event.fault {
                Fault::Blocked { servers, .. } | Fault::Agents { servers, .. }
                    if servers.len() <= holders.len() =>
                {
                    let indices = rng.sample(holders.len(), servers.len());
                    *servers = indices.into_iter().map(|index| holders[index]).collect();
                }
                Fault::Gossip { server, .. } | Fault::NoRoute { server, .. } => {
                    *server = holders[rng.index(holders.len())]
                }
                _ => {}
            }
        }
        self
    }
}

/// Shrinks an incident that violates the bound to a story that a person can follow.
impl Incident {
    /// Returns the violation that is most worth fixing, which is one that the brake does not cause.
    fn main_violation(&self) -> Option<Violation> {
        let (outcome, _) = self.run(History::default());
        (outcome.violations.into_iter()).min_by_key(|it| it.is_due_to_brake)
    }

    /// Returns a smaller incident with a violation of the same cause, and that violation. Returns
    /// `None` if this incident keeps the bound.
    #[must_use]
    pub fn shrink(&self) -> Option<(Self, Violation)> {
        let mut smallest = (self.clone(), self.main_violation()?);
        let mut candidates = self.simplifications(&smallest.1);
        for _ in 0..ATTEMPTS {
            let Some(candidate) = candidates.pop() else {
                break;
            };
            let is_alike = |it: &Violation| it.is_due_to_brake == smallest.1.is_due_to_brake;
            if let Some(violation) = candidate.main_violation().filter(is_alike) {
                candidates = candidate.simplifications(&violation);
                smallest = (candidate, violation);
            }
        }
        Some(smallest)
    }

    /// Returns the incidents that are simpler by one step, with the greatest simplification last.
    fn simplifications(&self, violation: &Violation) -> Vec<Self> {
        let mut all = Vec::new();
        let mut add = |edit: &dyn Fn(&mut Self)| {
            let mut candidate = self.clone();
            edit(&mut candidate);
            all.extend((candidate != *self).then_some(candidate));
        };
        for index in 0..self.events.len() {
            add(&|it| {
                let event = &mut it.events[index];
                let half_us = (event.end_us - event.start_us) / 2 / SECOND_US * SECOND_US;
                event.end_us -= half_us;
            });
        }
        add(&|it| it.site.ipv6_networks = 0);
        add(&|it| {
            for pool in &mut it.site.pools {
                pool.holders = None;
            }
            for origin in &mut it.site.origins {
                origin.has_host_name = false;
            }
        });
        add(&|it| {
            it.site
                .pools
                .iter_mut()
                .for_each(|pool| pool.has_quota = false)
        });
        add(&Self::repair_background);
        add(&|it| it.keep_servers(it.site.servers.div_ceil(2)));
        add(&|it| it.keep_pools(|pool| pool == violation.pool || pool % 2 == 1));
        add(&|it| it.keep_pools(|pool| pool == violation.pool));
        for index in (0..self.events.len()).filter(|_| self.events.len() > 1) {
            add(&|it| drop(it.events.remove(index)));
        }
        all
    }

    fn keep_servers(&mut self, count: usize) {
        for holders in self
            .site
            .pools
            .iter_mut()
            .flat_map(|pool| &mut pool.holders)
        {
            let servers = (0..self.site.servers).filter(|server| *holders >> server & 1 == 1);
            *holders = servers.fold(0, |bits, server| bits | 1 << (server % count));
        }
        self.site.servers = count;
        for event in &mut self.events {
            match &mut event.fault {
                Fault::Blocked { servers, .. } | Fault::Agents { servers, .. } => {
                    servers.iter_mut().for_each(|server| *server %= count);
                    servers.sort_unstable();
                    servers.dedup();
                }
                Fault::Gossip { server, .. } | Fault::NoRoute { server, .. } => *server %= count,
                _ => {}
            }
        }
    }

    fn keep_pools(&mut self, is_kept: impl Fn(usize) -> bool) {
        let old = self.site.clone();
        (self.site.pools, self.site.origins) = (Vec::new(), Vec::new());
        let mut kept = Vec::new();
        for (_, pool) in old
            .pools
            .iter()
            .enumerate()
            .filter(|(index, _)| is_kept(*index))
        {
            kept.extend(pool.origins.clone());
            (self.site).add_pool(old.origins[pool.origins.clone()].to_vec(), pool.has_quota);
            if let Some(added) = self.site.pools.last_mut() {
                added.holders = pool.holders;
            }
        }
        for origins in self
            .events
            .iter_mut()
            .filter_map(|event| event.fault.origins_mut())
        {
            *origins = origins
                .iter()
                .filter_map(|old| kept.binary_search(old).ok())
                .collect();
        }
    }
}

/// The state of a running incident.
struct Run<'a> {
    site: &'a Site,
    timeline: Timeline,
    /// The bound of each pool.
    bounds: Vec<Bound>,
    begin_us: u64,
    world: World,
    rng: SeededRng,
    servers: Vec<ProxyServer>,
    /// The accounts of each server's pools.
    accounts: Vec<Vec<Account>>,
    /// The last time at which any agent's brake was engaged.
    braked_us: Option<u64>,
    outcome: Outcome,
}

impl<'a> Run<'a> {
    fn new(incident: &'a Incident, has_brake: bool, trace: History) -> Self {
        let site = &incident.site;
        let mut rng = SeededRng::new(incident.seed).fork(12);
        // The first verdicts and the handovers take three intervals, and one more is measured.
        let interval_us = site.agent_interval_us();
        let begin_us = FORMATION_US + 4 * interval_us + rng.below(interval_us / STEP_US) * STEP_US;
        let timeline = Timeline::new(incident, begin_us);
        Self {
            world: pop::start_pop(site, &timeline, incident.seed, has_brake, trace),
            servers: (0..site.servers)
                .map(|index| ProxyServer::new(index, site, &mut rng))
                .collect(),
            accounts: vec![vec![Account::default(); site.pools.len()]; site.servers],
            bounds: site
                .pools
                .iter()
                .map(|pool| Bound::new(site, &pool.origins, timeline.has_hang(&pool.origins)))
                .collect(),
            braked_us: None,
            outcome: Outcome::default(),
            site,
            timeline,
            begin_us,
            rng,
        }
    }

    fn finish(mut self) -> (Outcome, History) {
        self.run_until(self.begin_us - self.site.agent_interval_us() - STEP_US);
        self.take_probes();
        self.run_until(self.begin_us - STEP_US);
        self.outcome.totals.steady_probes = self.take_probes();
        let episode_us = self
            .bounds
            .iter()
            .map(|bound| bound.episode_us)
            .max()
            .unwrap_or(0);
        // A recovery can take one more reaction of a restarted agent.
        let end_us = self.timeline.end_us + 2 * episode_us + self.site.agent_interval_us();
        self.run_until(end_us);
        self.check_restored_routes();
        let addresses = &self.timeline.addresses;
        let healthy = (0..addresses.outages.len()).step_by(2).filter(|&index| {
            addresses.outages[index].is_empty() && !addresses.services[index].is_flaky
        });
        let probes: u64 = healthy
            .clone()
            .map(|index| self.world.script.connections[index])
            .sum();
        let scheduled =
            healthy.count() as u64 * (end_us - self.begin_us) / self.site.agent_interval_us();
        self.outcome.healthy_probe_ratio = probes as f64 / scheduled.max(1) as f64;
        self.outcome.resumed_probes = self.servers.iter().map(|it| it.probes[DRIVEN]).collect();
        self.outcome.totals.incident_probes = self.take_probes();
        for server in 0..self.site.servers {
            for pool in 0..self.site.pools.len() {
                let excess =
                    self.accounts[server][pool].close(end_us, self.bounds[pool], &self.timeline);
                self.record_excess(server, pool, excess);
            }
        }
        (self.outcome, self.world.trace)
    }

    /// Returns the probes since the last call.
    fn take_probes(&mut self) -> Pair {
        let mut pair = Pair::default();
        pair.add(
            self.world
                .script
                .connections
                .iter_mut()
                .map(std::mem::take)
                .sum::<u64>() as f64,
            0.0,
        );
        for server in &mut self.servers {
            let probes = std::mem::take(&mut server.probes);
            pair.add(probes[DRIVEN] as f64, probes[CONTROL] as f64);
        }
        pair
    }

    fn run_until(&mut self, end_us: u64) {
        let mut changed = Vec::new();
        while self.world.now_us < end_us {
            let now_us = self.world.now_us + STEP_US;
            driver::run_events_until(&mut self.world, now_us);
            while let Some((_, step)) = self.timeline.steps.pop_if(|(at_us, _)| *at_us <= now_us) {
                pop::perform_step(&mut self.world, self.site, &self.timeline, step);
            }
            for server in 0..self.site.servers {
                self.write_heartbeat(server);
                changed.clear();
                let proxies = &mut self.servers[server];
                proxies.advance_checks(
                    now_us,
                    (self.site, &self.timeline),
                    &mut self.rng,
                    &mut changed,
                );
                proxies.synchronize(&mut self.world, self.site);
                if now_us >= self.begin_us {
                    for pool in 0..self.site.pools.len() {
                        if self.site.pools[pool].is_on_server(server) {
                            self.count_failures(server, pool, &changed);
                        }
                    }
                }
            }
        }
    }

    fn write_heartbeat(&mut self, server: usize) {
        let now_us = self.world.now_us;
        if self.world.hosts[server].stalled_until_us <= now_us {
            inputs::with_agent(&mut self.world, server, |agent, now| {
                agent.write_heartbeat(now);
                if agent.pop_condition() == Condition::Braked {
                    self.braked_us = Some(now_us);
                }
            });
        }
    }

    /// Counts the requests that fail in one step. `changed` lists the origins that have just changed.
    fn count_failures(&mut self, server: usize, pool: usize, changed: &[usize]) {
        let (now_us, origins) = (self.world.now_us, self.site.pools[pool].origins.clone());
        let states = &self.servers[server].origins[origins.clone()];
        let account = &mut self.accounts[server][pool];
        // Chance decides whether a flaky origin is up in a proxy, so the bound covers the pool's others.
        let is_bounded = |origin: usize| !self.site.origins[origin].service.is_flaky;
        let working = origins
            .clone()
            .zip(states)
            .filter(|(origin, state)| is_bounded(*origin) && state.reach.works())
            .count();
        let changed = changed
            .iter()
            .filter(|origin| origins.contains(origin) && is_bounded(**origin));
        let mut opened = None;
        if changed.clone().count() > 0 {
            let failed = changed
                .clone()
                .filter(|&&it| !states[it - origins.start].reach.works());
            // The affected traffic is the share of the changed origins among the working ones.
            let share = changed.count() as f64 / (working + failed.count()) as f64;
            opened = account.record_change(now_us, share, self.bounds[pool], &self.timeline);
        }
        // For each proxy, the numbers of the origins that it uses and of the failing ones.
        let mut all = [(0.0, 0.0); 4];
        let mut bounded = all;
        for (origin, state) in origins.clone().zip(states) {
            let failing = match self
                .timeline
                .request_fails(server, origin, now_us, state.reach)
            {
                true => 1.0,
                false if is_bounded(origin) => 0.0,
                false => UNANSWERED,
            };
            for (proxy, checked) in state.proxies.iter().enumerate() {
                let is_avoided = proxy == DRIVEN && self.servers[server].sync.is_stopping(origin);
                let used = f64::from(checked.is_up() && !is_avoided);
                let add = |sums: &mut (f64, f64)| *sums = (sums.0 + used, sums.1 + used * failing);
                add(&mut all[proxy]);
                if is_bounded(origin) {
                    add(&mut bounded[proxy]);
                    account.marked_down[proxy] |=
                        u16::from(!checked.is_up()) << (origin - origins.start);
                }
            }
        }
        let step_s = STEP_US as f64 / SECOND_US as f64;
        let to_seconds = |(used, failing): (f64, f64)| {
            if used > 0.0 {
                step_s * failing / used
            } else {
                step_s
            }
        };
        let failed_s = all.map(to_seconds);
        let [avoidable_s, judged_s] = if working > 0 {
            [failed_s, bounded.map(to_seconds)]
        } else {
            [[0.0; 4]; 2]
        };
        let totals = &mut self.outcome.totals;
        totals.failed_s.add(failed_s[DRIVEN], failed_s[CONTROL]);
        totals
            .avoidable_s
            .add(avoidable_s[DRIVEN], avoidable_s[CONTROL]);
        self.outcome.judged_s += judged_s[DRIVEN];
        let ended = account.record_step(now_us, judged_s, self.bounds[pool], &self.timeline);
        self.record_excess(server, pool, opened);
        self.record_excess(server, pool, ended);
    }

    fn record_excess(&mut self, server: usize, pool: usize, excess: Option<Excess>) {
        let Some(mut excess) = excess else { return };
        // If faults overlap, the worst phase can lie between those of the early and the late control.
        for (bit, origin) in self.site.pools[pool].origins.clone().enumerate() {
            let (route, timing) = ((server, origin), self.site.timing);
            if excess.false_downs >> bit & 1 == 1
                && haproxy::falls_in_any_phase(timing, &self.timeline, route, &excess.during_us)
            {
                excess.false_downs ^= 1 << bit;
            }
        }
        if !excess.is_violation() {
            return;
        }
        let is_due_to_brake = self.braked_us >= Some(excess.during_us.start);
        let during_us = &mut excess.during_us;
        *during_us = during_us.start.saturating_sub(self.begin_us)..during_us.end - self.begin_us;
        (self.outcome.violations).push(Violation {
            server,
            pool,
            excess,
            unrestored: None,
            is_due_to_brake,
        });
    }
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.site)?;
        self.site
            .describe_background()
            .iter()
            .try_for_each(|line| write!(f, "\n{line}"))?;
        self.events
            .iter()
            .try_for_each(|event| write!(f, "\n{event}"))
    }
}

impl Violation {
    /// Describes this violation of `incident`.
    #[must_use]
    pub fn describe(&self, incident: &Incident) -> String {
        let Excess {
            during_us,
            failed_s,
            control_s,
            allowance_s,
            false_downs,
        } = &self.excess;
        if let Some(origin) = self.unrestored {
            let (server, end) = (self.server, seconds(during_us.end));
            return format!(
                "At {end} s, edge-{server} has no current Up for s{origin}, although its route has returned."
            );
        }
        let origins = &incident.site.pools[self.pool].origins;
        let holders = incident.site.describe_holders(self.pool);
        format!(
            "From {} s to {} s, edge-{} avoidably fails {failed_s:.1} s of the traffic to the pool of s{} to s{}. \
             HAProxy alone fails {control_s:.1} s, and the allowance is {allowance_s:.1} s.{}{}",
            seconds(during_us.start),
            seconds(during_us.end),
            self.server,
            origins.start,
            origins.end - 1,
            if *false_downs != 0 {
                " An origin is down that HAProxy alone keeps up."
            } else {
                ""
            },
            holders.map(|line| format!(" {line}")).unwrap_or_default(),
        )
    }
}

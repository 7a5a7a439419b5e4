//! Lets the tests in `tests/sim/pop/` drive a simulated POP step by step. This is not a stable API.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use watchfire_core::io::{Event, Input, Published};
use watchfire_core::node::{Node, NodeConfig};
use watchfire_core::overrides::{AcceptedOverride, Op, OverrideError, OverrideRequest};
use watchfire_wire::{CheckId, NodeId, Time, Verdict};

use crate::action::{Action, OriginHealth};
use crate::agent::Agent;
use crate::cpu::ProcessCommand;
use crate::driver::{self, actions, command, inputs, process};
pub use crate::endpoint::LinkFault;
use crate::faults::Fault;
use crate::options::Options;
use crate::trace::History;
use crate::world::World;
pub use crate::world::catalog::check_id;
use crate::world::garbler::Garbler;

/// The number of checks from which a test can choose.
const CHECKS: usize = 3_000;

pub fn check_ids(n: u32) -> Vec<CheckId> {
    (0..n).map(check_id).collect()
}

/// A simulated POP whose checks have an interval of 1 s and a timeout of 500 ms.
pub struct Pop(pub(crate) World);

impl Pop {
    /// Creates a POP of `nodes` hosts, on which no agent is running yet.
    pub fn new(nodes: usize, seed: u8) -> Self {
        Self::with_config(nodes, seed, |_| {})
    }

    /// Like [`new`](Self::new), but passes each node's configuration through `edit`.
    pub fn with_config(nodes: usize, seed: u8, edit: impl Fn(&mut NodeConfig) + 'static) -> Self {
        let mut options = Options::default();
        (options.nodes, options.checks) = (nodes, CHECKS);
        let mut world = World::new(options, seed.into(), History::default());
        // The agents see all origins in one network, so a mass failure is not an uplink outage.
        let spec = Arc::clone(&world.catalog.specs[0]);
        world.catalog.specs.fill(spec);
        world.script.is_recording = true;
        world.script.configure = Some(Box::new(move |config| {
            let production = NodeConfig::new(String::new(), config.addr);
            config.ownership = production.ownership;
            edit(config);
        }));
        Self(world)
    }

    /// Creates a POP in which all hosts have the same `n` checks, and runs it to a steady state.
    pub fn new_converged(nodes: usize, n: u32, seed: u8) -> Self {
        let mut pop = Self::new(nodes, seed);
        pop.start_all_hosts(&check_ids(n));
        pop.run_for(Duration::from_secs(8));
        pop
    }

    pub fn run_for(&mut self, time: Duration) {
        let end_us = (self.now() + time).as_micros();
        driver::run_events_until(&mut self.0, end_us);
        let oracles = &self.0.oracles;
        let is_broken = oracles.broken.contains_key("contract");
        assert!(!is_broken, "started twice: {:?}", oracles.violations);
    }

    /// Runs until `is_done` returns `true`, and returns the elapsed time, or `None` after `limit`.
    pub fn run_until(
        &mut self,
        limit: Duration,
        is_done: impl Fn(&Self) -> bool,
    ) -> Option<Duration> {
        let start = self.now();
        while !is_done(self) {
            if self.now() >= start + limit {
                return None;
            }
            self.run_for(Duration::from_millis(1));
        }
        Some(self.now().saturating_duration_since(start))
    }

    /// Starts or restarts the agent on `host`, with `checks` configured.
    pub fn start_host(&mut self, host: usize, checks: &[CheckId]) {
        self.kill_host(host);
        self.0.hosts[host].config.fill(false);
        self.change_checks(host, checks, &[], false);
        command::start_agent(&mut self.0, host);
    }

    pub fn start_all_hosts(&mut self, checks: &[CheckId]) {
        (0..self.0.hosts.len()).for_each(|host| self.start_host(host, checks));
    }

    /// Restarts the agent on `host` with an empty disk and a wall clock that is one hour behind.
    pub fn restart_without_state(&mut self, host: usize) {
        self.erase_overrides(host);
        actions::execute_action(&mut self.0, Action::BootAmnesic { host });
    }

    pub fn kill_host(&mut self, host: usize) {
        process::kill_agent(&mut self.0, host);
    }

    /// Pauses all agents, and runs until they resume after `time`.
    pub fn pause_all_hosts(&mut self, time: Duration) {
        let (duration_us, fault) = (time.as_micros() as u64, Fault::Stall);
        for host in self.running_hosts() {
            actions::execute_action(
                &mut self.0,
                Action::Stall {
                    host,
                    duration_us,
                    fault,
                },
            );
        }
        self.run_for(time);
    }

    /// Changes the checks of `host`. `more` announces a further batch of the same change.
    pub fn change_checks(&mut self, host: usize, add: &[CheckId], remove: &[CheckId], more: bool) {
        let World { catalog, hosts, .. } = &mut self.0;
        let [add, remove] = [(add, true), (remove, false)].map(|(ids, has)| {
            let config = &mut hosts[host].config;
            let checks = ids.iter().map(|&id| catalog.check_index(id));
            Vec::from_iter(
                checks.filter(|&it| std::mem::replace(&mut config[it as usize], has) != has),
            )
        });
        let change = ProcessCommand::Checks { add, remove, more };
        command::send_command(&mut self.0, host, change);
    }

    pub fn add_checks(&mut self, host: usize, checks: &[CheckId]) {
        self.change_checks(host, checks, &[], false);
    }

    pub fn remove_checks(&mut self, host: usize, checks: &[CheckId]) {
        self.change_checks(host, &[], checks, false);
    }

    pub fn feed_input(&mut self, host: usize, input: Input<'_>) {
        inputs::deliver_input(&mut self.0, host, input);
    }

    /// Submits an operator's override to `host`, and returns the agent's answer.
    pub fn try_override(
        &mut self,
        host: usize,
        op: Op,
        names: &[&str],
        duration_ms: Option<u64>,
    ) -> Result<AcceptedOverride, OverrideError> {
        let request = OverrideRequest {
            op,
            names: names.iter().map(|&name| name.into()).collect(),
            duration_ms,
            author: format!("someone@{host}"),
            reason: "a test".into(),
        };
        let mut answer = None;
        inputs::with_agent(&mut self.0, host, |agent, now| {
            answer = Some(agent.host.submit_override(now, request));
        });
        answer.expect("the host is running")
    }

    pub fn apply_override(
        &mut self,
        host: usize,
        op: Op,
        names: &[&str],
        ms: Option<u64>,
    ) -> AcceptedOverride {
        self.try_override(host, op, names, ms).unwrap()
    }

    /// Deletes the overrides that `host` has persisted.
    pub fn erase_overrides(&mut self, host: usize) {
        self.0.hosts[host].disk_overrides = Arc::default();
    }

    pub fn set_wall_offset_ms(&mut self, host: usize, offset_ms: i64) {
        self.0.hosts[host].clock.set_wall_offset_ms(offset_ms);
    }

    /// Makes the origins of `checks` refuse connections, and all others healthy.
    pub fn set_down(&mut self, checks: &[CheckId]) {
        for (&id, check) in self.0.catalog.ids.iter().zip(0..) {
            let health = match checks.contains(&id) {
                true => OriginHealth::Refusing,
                false => OriginHealth::Good,
            };
            self.0.origins.set_health(self.0.now_us, check, health);
        }
    }

    /// Breaks the route from `hosts` to the origins, and restores it for all other hosts.
    pub fn set_blind(&mut self, hosts: &[usize]) {
        for (host, it) in self.0.hosts.iter_mut().enumerate() {
            it.blind = hosts.contains(&host);
        }
    }

    /// Makes exactly the probes of `checks` by `hosts` fail with a local error.
    pub fn set_unmeasurable(&mut self, hosts: Range<usize>, checks: &[CheckId]) {
        let checks = checks.iter().map(|&id| self.0.catalog.check_index(id));
        let pairs = checks.flat_map(|check| hosts.clone().map(move |host| (host, check)));
        self.0.script.unmeasurable = pairs.collect();
    }

    /// Stops the probe thread of `host` without notifying its agent.
    pub fn stop_probe_thread(&mut self, host: usize) {
        self.0.hosts[host].probes = None;
    }

    pub fn set_loss_percent(&mut self, percent: u8) {
        self.0.net.impairment.loss = f64::from(percent) / 100.0;
    }

    /// Drops all replication traffic from now on. Membership traffic is still delivered.
    pub fn drop_replication(&mut self) {
        self.0.net.impairment.loses_pulls = true;
        self.0.script.drops_replication = true;
    }

    /// Partitions `hosts` from all others. If `one_way` is set, `hosts` still receive.
    pub fn partition(&mut self, hosts: &[usize], one_way: bool) {
        self.0.net.partition(hosts, one_way);
    }

    pub fn heal_partition(&mut self) {
        self.0.net.heal_partition();
    }

    /// Gives one host a fault of its gossip, or ends that fault.
    pub fn set_link_fault(&mut self, fault: Option<(usize, LinkFault)>) {
        self.0.net.link_fault = fault;
    }

    /// Returns the monotonic time of `host`.
    pub fn local_time(&self, host: usize) -> Time {
        self.0.hosts[host].clock.monotonic_time(self.0.now_us)
    }

    /// Corrupts values in the packets that `host` sends from now on.
    pub fn garble(&mut self, host: usize, seed: u8) {
        self.0.script.garbler = Some(Garbler::new(host, seed));
    }

    pub fn corrupted_packets(&self) -> u64 {
        self.0.script.garbler.as_ref().map_or(0, |it| it.corrupted)
    }

    pub fn now(&self) -> Time {
        Time::from_micros(self.0.now_us)
    }

    pub fn host_name(&self, host: usize) -> &str {
        &self.0.hosts[host].name
    }

    pub fn host_addr(&self, host: usize) -> SocketAddr {
        self.0.hosts[host].addr
    }

    pub fn node_id(&self, host: usize) -> NodeId {
        NodeId::from_name(self.host_name(host))
    }

    pub fn agent(&self, host: usize) -> &Agent {
        self.0.hosts[host].agent.as_ref().expect("the host runs")
    }

    pub fn node(&self, host: usize) -> &Node {
        self.agent(host).node()
    }

    pub fn running_hosts(&self) -> Vec<usize> {
        self.0.running_hosts().collect()
    }

    /// Returns the number of agents that have left the POP gracefully.
    pub fn leave_count(&self) -> u64 {
        self.0.fired.occurrences(Fault::Leave)
    }

    pub fn probing_hosts(&self, check: CheckId) -> Vec<usize> {
        let hosts = self.0.running_hosts();
        Vec::from_iter(hosts.filter(|&host| self.node(host).is_probing(check)))
    }

    /// Returns the value that `host` has published for `check`, if any.
    pub fn published(&self, host: usize, check: CheckId) -> Option<Published> {
        self.0.hosts[host].table.verdicts[self.0.catalog.check_index(check) as usize]
    }

    pub fn published_at(&self, host: usize, check: CheckId) -> Time {
        self.0.script.published_at[&(host, check)]
    }

    /// Returns whether `host` has published `verdict` for all `checks`.
    pub fn shows(&self, host: usize, checks: &[CheckId], verdict: Verdict) -> bool {
        let published = |&check| self.published(host, check).map(|it| it.verdict);
        checks.iter().all(|check| published(check) == Some(verdict))
    }

    /// Returns the events of all agents in chronological order, each with its host.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &(usize, Event)> {
        self.0.script.events.iter()
    }

    /// Returns the bytes that all hosts have sent, including IP headers.
    pub fn sent_bytes(&self) -> u64 {
        self.0.hosts.iter().map(|host| host.bytes_sent).sum()
    }

    /// Returns the payload bytes that all hosts have sent over TCP.
    pub fn bulk_bytes(&self) -> u64 {
        self.0.script.bulk_bytes
    }

    pub fn counter(&self, host: usize, name: &str) -> u64 {
        let mut counters = self.node(host).counters().into_iter();
        counters.find(|it| it.0 == name).expect("a known counter").1
    }

    pub fn sum_counter(&self, name: &str) -> u64 {
        self.0
            .running_hosts()
            .map(|it| self.counter(it, name))
            .sum()
    }

    /// Returns the start times of all probes, including those that measured nothing.
    pub fn attempt_times(&self) -> impl Iterator<Item = Time> {
        self.0.script.probes.iter().map(|probe| probe.0)
    }

    /// Returns the start time and the check of each probe that measured its origin.
    pub fn probes(&self) -> impl Iterator<Item = (Time, CheckId)> {
        let probes = self.0.script.probes.iter();
        probes.filter_map(|&(at, check, is_measured)| is_measured.then_some((at, check)))
    }

    /// Returns the longest time without a probe of `check` since `from`.
    pub fn longest_probe_gap(&self, check: CheckId, from: Time) -> Duration {
        let (mut last, mut gap) = (from, Duration::ZERO);
        for (at, _) in self.probes().filter(|&(at, it)| it == check && at >= from) {
            (last, gap) = (at, gap.max(at.saturating_duration_since(last)));
        }
        gap.max(self.now().saturating_duration_since(last))
    }

    /// Asserts that since `from`, none of `checks` has gone longer than `most` without a probe.
    #[track_caller]
    pub fn assert_probe_gaps_within(&self, checks: &[CheckId], from: Time, most: Duration) {
        for &check in checks {
            let gap = self.longest_probe_gap(check, from);
            assert!(gap <= most, "{check}: {gap:?}");
        }
    }

    /// Runs for `time`, and returns the number of probes that measured their origins meanwhile.
    pub fn count_probes_for(&mut self, time: Duration) -> usize {
        let before = self.probes().count();
        self.run_for(time);
        self.probes().count() - before
    }

    pub fn has_converged(&self) -> bool {
        let mut digests = self.0.agents().map(|agent| agent.node().digest());
        let first = digests.next();
        digests.all(|digest| Some(digest) == first)
    }

    /// Asserts that exactly one running host probes each configured check, that all digests agree,
    /// and that every table has the correct verdicts.
    #[track_caller]
    pub fn assert_steady_state(&self) {
        assert!(self.has_converged(), "digests differ at {}", self.now());
        let running = self.running_hosts();
        for (&id, check) in self.0.catalog.ids.iter().zip(0..) {
            let winner = |host| self.node(host).store().winning_slot(id);
            let is_configured = |host: &&usize| self.0.hosts[**host].config[check as usize];
            for &host in running.iter().filter(is_configured) {
                let probers = self.probing_hosts(id);
                assert_eq!(probers.len(), 1, "{id} at {}: {probers:?}", self.now());
                assert_eq!(winner(running[0]), winner(host));
                let expected = self.0.origins.expected_verdict(check);
                assert!(self.shows(host, &[id], expected), "{id} at host {host}");
            }
        }
    }
}

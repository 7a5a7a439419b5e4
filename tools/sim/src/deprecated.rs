//! Deprecated aliases for released methods. Each module keeps the aliases of its other items.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Write;
use std::ops::RangeInclusive;
use std::sync::Arc;

use watchfire_core::io::Input;
use watchfire_core::overrides::{Decided, Decision, DecisionError, DecisionRequest};
use watchfire_host::OriginChange;
use watchfire_probe_core::engine::Report;
use watchfire_table::{Condition, Entry};
use watchfire_wire::Time;

use crate::agent::Agent;
use crate::clock::Clock;
use crate::compare::Contestant;
use crate::compare::net::{Cluster, ContestMember, LinkQuality, Observation, PeerEffect};
use crate::compare::scenario::{Detection, FalsePositives, IdleTraffic, Slowness};
use crate::cpu::Cores;
use crate::cpu::event_loop::{GossipTurn, Ready, Work};
use crate::faults::{Fault, FaultCounts, FaultSet};
use crate::measure::{Measures, SpreadWatch};
use crate::options::{CpuOptions, Options};
use crate::run::{SeedResult, Summary};
use crate::storm::{Storm, StormResult};
use crate::trace::History;

impl Agent {
    #[deprecated(note = "renamed to `handle_input`")]
    #[doc(hidden)]
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        self.handle_input(now, input)
    }

    #[deprecated(note = "renamed to `handle_probe_report`")]
    #[doc(hidden)]
    pub fn report(&mut self, now: Time, report: Report) {
        self.handle_probe_report(now, report)
    }

    #[deprecated(note = "renamed to `configure_origins`")]
    #[doc(hidden)]
    pub fn configure(&mut self, now: Time, change: &OriginChange) {
        self.configure_origins(now, change)
    }

    #[deprecated(note = "renamed to `submit_override`")]
    #[doc(hidden)]
    pub fn decide(
        &mut self,
        now: Time,
        request: DecisionRequest,
    ) -> Result<Decided, DecisionError> {
        self.submit_override(now, request)
    }

    #[deprecated(note = "renamed to `active_override`")]
    #[doc(hidden)]
    #[must_use]
    pub fn override_of(&self, name: &str) -> Option<&Arc<Decision>> {
        self.active_override(name)
    }

    #[deprecated(note = "renamed to `pop_condition`")]
    #[doc(hidden)]
    #[must_use]
    pub fn condition(&self) -> Condition {
        self.pop_condition()
    }

    #[deprecated(note = "renamed to `set_prober_healthy`")]
    #[doc(hidden)]
    pub fn prober_healthy(&mut self, now: Time, healthy: bool) -> bool {
        self.set_prober_healthy(now, healthy)
    }

    #[deprecated(note = "renamed to `write_heartbeat`")]
    #[doc(hidden)]
    pub fn heartbeat(&mut self, now: Time) {
        self.write_heartbeat(now)
    }

    #[deprecated(note = "renamed to `table_entry`")]
    #[doc(hidden)]
    #[must_use]
    pub fn shown(&self, name: &str, now: Time) -> Option<Entry> {
        self.table_entry(name, now)
    }

    #[deprecated(note = "renamed to `last_written_seq`")]
    #[doc(hidden)]
    #[must_use]
    pub fn written(&self) -> u64 {
        self.last_written_seq()
    }

    #[deprecated(note = "renamed to `alive_member_count`")]
    #[doc(hidden)]
    #[must_use]
    pub fn living_members(&self) -> usize {
        self.alive_member_count()
    }
}

impl Clock {
    #[deprecated(note = "renamed to `monotonic_time`")]
    #[doc(hidden)]
    #[must_use]
    pub fn local(&self, now_us: u64) -> Time {
        self.monotonic_time(now_us)
    }

    #[deprecated(note = "renamed to `virtual_time_us`")]
    #[doc(hidden)]
    #[must_use]
    pub fn when_us(&self, local: Time) -> u64 {
        self.virtual_time_us(local)
    }

    #[deprecated(note = "renamed to `jump_forward`")]
    #[doc(hidden)]
    pub fn leap(&mut self, by_us: u64) {
        self.jump_forward(by_us)
    }
}

impl Fault {
    #[deprecated(note = "renamed to `description`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn words(self) -> &'static str {
        self.description()
    }

    #[deprecated(note = "renamed to `as_str`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn key(self) -> &'static str {
        self.as_str()
    }
}

impl FaultSet {
    #[deprecated(note = "renamed to `contains`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn has(self, fault: Fault) -> bool {
        self.contains(fault)
    }
}

impl FaultCounts {
    #[deprecated(note = "renamed to `record`")]
    #[doc(hidden)]
    pub fn count(&mut self, fault: Fault) {
        self.record(fault)
    }

    #[deprecated(note = "renamed to `occurrences`")]
    #[doc(hidden)]
    #[must_use]
    pub fn times(&self, fault: Fault) -> u64 {
        self.occurrences(fault)
    }

    #[deprecated(note = "renamed to `merge`")]
    #[doc(hidden)]
    pub fn add(&mut self, other: &Self) {
        self.merge(other)
    }

    #[deprecated(note = "renamed to `never_occurred`")]
    #[doc(hidden)]
    #[must_use]
    pub fn silent(&self, requested: FaultSet) -> FaultSet {
        self.never_occurred(requested)
    }

    #[deprecated(note = "renamed to `counts_by_name`")]
    #[doc(hidden)]
    #[must_use]
    pub fn by_name(&self) -> BTreeMap<&'static str, u64> {
        self.counts_by_name()
    }
}

impl Options {
    #[deprecated(note = "renamed to `name_count`")]
    #[doc(hidden)]
    #[must_use]
    pub fn names(&self) -> usize {
        self.name_count()
    }
}

impl CpuOptions {
    #[deprecated(note = "renamed to `with_cores`")]
    #[doc(hidden)]
    #[must_use]
    pub fn of(cores: Cores) -> Self {
        Self::with_cores(cores)
    }
}

impl Summary {
    #[deprecated(note = "renamed to `from_results`")]
    #[doc(hidden)]
    #[must_use]
    pub fn of(options: &Options, results: &[SeedResult]) -> Self {
        Self::from_results(options, results)
    }
}

impl Measures {
    #[deprecated(note = "renamed to `merge`")]
    #[doc(hidden)]
    pub fn add(&mut self, other: &Self) {
        self.merge(other)
    }
}

impl SpreadWatch {
    #[deprecated(note = "renamed to `mark_seen`")]
    #[doc(hidden)]
    pub fn seen_by(&mut self, host: usize) -> bool {
        self.mark_seen(host)
    }
}

impl History {
    #[deprecated(note = "renamed to `with_sink`")]
    #[doc(hidden)]
    #[must_use]
    pub fn to(sink: Box<dyn Write + Send>) -> Self {
        Self::with_sink(sink)
    }

    #[deprecated(note = "renamed to `is_enabled`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn is_on(&self) -> bool {
        self.is_enabled()
    }

    #[deprecated(note = "renamed to `write_line`")]
    #[doc(hidden)]
    pub fn line(&mut self, now_us: u64, node: Option<usize>, message: fmt::Arguments<'_>) {
        self.write_line(now_us, node, message)
    }

    #[deprecated(note = "renamed to `update_fingerprint`")]
    #[doc(hidden)]
    pub fn mix(&mut self, a: u64, b: u64) {
        self.update_fingerprint(a, b)
    }
}

impl Storm {
    #[deprecated(note = "renamed to `from_seed`")]
    #[doc(hidden)]
    #[must_use]
    pub fn drawn(seed: u64, nodes: RangeInclusive<usize>, checks_each: usize) -> Self {
        Self::from_seed(seed, nodes, checks_each)
    }
}

impl StormResult {
    #[deprecated(note = "renamed to `has_passed`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_well(&self) -> bool {
        self.has_passed()
    }

    #[deprecated(note = "renamed to `failure_messages`")]
    #[doc(hidden)]
    #[must_use]
    pub fn complaints(&self) -> Vec<String> {
        self.failure_messages()
    }
}

impl GossipTurn {
    #[deprecated(note = "renamed to `next_work`")]
    #[doc(hidden)]
    pub fn next(&mut self, ready: Ready) -> Option<Work> {
        self.next_work(ready)
    }
}

impl Contestant {
    #[deprecated(note = "renamed to `measure_detection`")]
    #[doc(hidden)]
    #[must_use]
    pub fn detection(
        self,
        n: usize,
        impairment: LinkQuality,
        seeds: std::ops::Range<u64>,
    ) -> Detection {
        self.measure_detection(n, impairment, seeds)
    }

    #[deprecated(note = "renamed to `count_false_positives`")]
    #[doc(hidden)]
    #[must_use]
    pub fn mistakes(
        self,
        n: usize,
        impairment: LinkQuality,
        slowness: Slowness,
        seconds: u64,
        seed: u64,
    ) -> FalsePositives {
        self.count_false_positives(n, impairment, slowness, seconds, seed)
    }

    #[deprecated(note = "renamed to `measure_idle_traffic`")]
    #[doc(hidden)]
    #[must_use]
    pub fn idle(self, n: usize, impairment: LinkQuality, seed: u64) -> IdleTraffic {
        self.measure_idle_traffic(n, impairment, seed)
    }
}

impl<T: ContestMember> Cluster<T> {
    #[deprecated(note = "renamed to `crash_member`")]
    #[doc(hidden)]
    pub fn crash(&mut self, member: usize) {
        self.crash_member(member)
    }

    #[deprecated(note = "renamed to `block_member`")]
    #[doc(hidden)]
    pub fn block(&mut self, member: usize, until_us: u64) {
        self.block_member(member, until_us)
    }

    #[deprecated(note = "renamed to `take_observations`")]
    #[doc(hidden)]
    pub fn take_beliefs(&mut self) -> Vec<Observation> {
        self.take_observations()
    }

    #[deprecated(note = "renamed to `with_member`")]
    #[doc(hidden)]
    pub fn with(
        &mut self,
        member: usize,
        act: impl FnOnce(&mut T, u64, &mut Vec<PeerEffect<T::Message>>),
    ) {
        self.with_member(member, act)
    }
}

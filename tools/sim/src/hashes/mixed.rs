//! Plays random faults, reports, overrides and reloads in a small POP whose origins share and combine
//! their checks. No oracle judges these runs; they exist to reach every reason for a table entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use watchfire_core::overrides::{Op, OverrideRequest, POP};
use watchfire_host::group::{IMMEDIATE_CHECKS, build_group_checks};
use watchfire_host::{
    Combine, CombinedChecks, Host, OriginChange, OriginChecks, Origins, Refusal, TriggerQuota,
};
use watchfire_probe_core::Tenant;
use watchfire_table::HeapStorage;
use watchfire_testkit::SeededRng;
use watchfire_wire::{Finding, Severity, Time, Unmeasured};

use crate::action::{Action, OriginHealth};
use crate::clock::SECOND_US;
use crate::driver::{self, actions, command, inputs};
use crate::faults::Fault;
use crate::flaky::create_avoiding_world;
use crate::options::Options;
use crate::trace::History;
use crate::world::World;

const NODES: usize = 4;
/// The checks that fail, and from which the origins draw theirs. The others form one large group.
const BUSY_CHECKS: usize = 16;
const NAMES: usize = 20;
const STEP_US: u64 = 100_000;
const STEPS: usize = 900;

struct Run {
    world: World,
    rng: SeededRng,
    /// The configuration of all agents.
    origins: Origins,
}

pub(super) fn play(seed: u64, trace: History) -> History {
    let options = Options {
        nodes: NODES,
        checks: BUSY_CHECKS + IMMEDIATE_CHECKS,
        interval_us: 2 * SECOND_US,
        fast_us: Some(SECOND_US / 2),
        ..Options::default()
    };
    let mut run = Run {
        world: create_avoiding_world(options, seed, trace),
        rng: SeededRng::new(seed).fork(3),
        origins: Origins::default(),
    };
    (0..NAMES).for_each(|number| run.draw_origin(number));
    run.reload();
    (0..NODES).for_each(|host| command::start_agent(&mut run.world, host));
    for _ in 0..STEPS {
        let end_us = run.world.now_us + STEP_US;
        driver::run_events_until(&mut run.world, end_us);
        for host in 0..NODES {
            if run.world.hosts[host].stalled_until_us <= end_us {
                inputs::with_agent(&mut run.world, host, |agent, now| {
                    agent.write_heartbeat(now);
                });
                run.report_failure(host);
            }
        }
        run.disturb();
    }
    run.world.trace
}

fn origin_name(number: usize) -> Arc<str> {
    format!("pool-{}/server-{number}", number % 4).into()
}

impl Run {
    fn with_host(&mut self, host: usize, call: impl FnOnce(&mut Host<HeapStorage>, Time)) {
        inputs::with_agent(&mut self.world, host, |agent, now| {
            call(&mut agent.host, now);
        });
    }

    /// Gives the origin `number` up to three random checks, or removes it.
    fn draw_origin(&mut self, number: usize) {
        let count = [0, 1, 1, 1, 1, 2, 2, 3][self.rng.index(8)];
        let indexes = self.rng.sample(BUSY_CHECKS, count);
        let ids = Vec::from_iter(indexes.iter().map(|&index| self.world.catalog.ids[index]));
        let checks = match ids[..] {
            [] => {
                self.origins.names.remove(&origin_name(number));
                return;
            }
            [id] => id.into(),
            _ => OriginChecks::Several(Arc::new(CombinedChecks {
                combine: [Combine::All, Combine::Any, Combine::AtLeast(2)][self.rng.index(3)],
                check_names: ids.iter().map(|id| id.to_string().into()).collect(),
                checks: ids.into(),
            })),
        };
        self.origins.names.insert(origin_name(number), checks);
    }

    /// Derives the groups and the checks from the origins, and applies the result to all agents.
    fn reload(&mut self) {
        let catalog = &self.world.catalog;
        let mut new = self.origins.clone();
        for (index, &id) in catalog.ids.iter().enumerate().skip(BUSY_CHECKS) {
            new.names
                .insert(format!("pool-0/quiet-{index}").into(), id.into());
        }
        for group in ["pool-0", "pool-1"] {
            let members = new.names.iter().filter(|(name, _)| name.starts_with(group));
            let members = Vec::from_iter(members.map(|(name, checks)| (name, checks.ids())));
            if !members.is_empty() {
                let checks = build_group_checks(members);
                new.names.insert(group.into(), checks);
            }
        }
        for &id in new.names.values().flat_map(OriginChecks::ids) {
            let index = catalog.check_index(id) as usize;
            new.checks.insert(id, Arc::clone(&catalog.specs[index]));
            new.tenants.insert(id, (index % 2).to_string().into());
        }
        new.refused.retain(|id, _| new.checks.contains_key(id));
        let change = OriginChange::between(self.world.script.origins.as_ref(), &new);
        self.world.script.origins = Some(new);
        for host in 0..NODES {
            self.with_host(host, |agent, now| _ = agent.configure_origins(now, &change));
        }
    }

    /// Reports a random origin, usually only if one of its checks fails from `host`.
    fn report_failure(&mut self, host: usize) {
        let name = origin_name(self.rng.index(NAMES));
        let checks = self
            .origins
            .names
            .get(&name)
            .map_or(&[][..], OriginChecks::ids);
        let fails = checks.iter().any(|&id| {
            let check = self.world.catalog.check_index(id);
            !self.world.origins.health(check).is_healthy()
                || self.world.oracles.local.blocked.contains(&(host, check))
        });
        let severity = Severity::ALL[self.rng.index(Severity::ALL.len())];
        let finding = [Finding::of_responses, Finding::of_connections][self.rng.index(2)](severity);
        if fails || self.rng.index(10) == 0 {
            self.with_host(host, |agent, now| {
                agent.report_failure(now, &name, finding);
                agent.flush(now);
            });
        }
    }

    fn disturb(&mut self) {
        let host = self.rng.index(NODES);
        let check = self.rng.index(BUSY_CHECKS) as u32;
        let number = self.rng.index(NAMES);
        let name = origin_name(number);
        let is_on = self.rng.index(3) == 0;
        match self.rng.index(400) {
            0..40 => {
                let flaws = [OriginHealth::Refusing, OriginHealth::Hanging];
                let health = if is_on {
                    flaws[self.rng.index(2)]
                } else {
                    OriginHealth::Good
                };
                let now_us = self.world.now_us;
                self.world.origins.set_health(now_us, check, health);
            }
            40..70 if is_on => _ = self.world.oracles.local.blocked.insert((host, check)),
            40..70 => _ = self.world.oracles.local.blocked.remove(&(host, check)),
            70..80 => {
                self.draw_origin(number);
                self.reload();
            }
            80..83 => {
                self.origins.refused.clear();
                if is_on {
                    let reasons = [
                        Unmeasured::Denied,
                        Unmeasured::NotYet,
                        Unmeasured::NameNotFound,
                    ];
                    let refusal = Refusal {
                        reason: reasons[self.rng.index(3)],
                        because: "".into(),
                    };
                    let id = self.world.catalog.check_id(check);
                    self.origins.refused.insert(id, refusal);
                }
                self.reload();
            }
            83..93 => {
                let op = [Op::Up, Op::Down, Op::Drain][self.rng.index(3)];
                self.submit_override(host, op, if is_on { "pool-1" } else { &name });
            }
            93 => self.submit_override(host, Op::Freeze, POP),
            94..104 => self.with_host(host, |agent, _| {
                agent.set_unconfirmed_origins(BTreeSet::from([name]));
            }),
            104..108 => self.with_host(host, |agent, now| {
                agent.set_unprobed_servers(now, BTreeSet::from([name]));
            }),
            108..114 => self.with_host(host, |agent, now| _ = agent.test_connection(now, &name)),
            114..116 => self.with_host(host, |agent, now| agent.set_local_verdicts(now, !is_on)),
            116..120 => {
                let quota = TriggerQuota {
                    spare_per_s: Some(if is_on { 100.0 } else { 0.5 }),
                    ..TriggerQuota::default()
                };
                let quotas = BTreeMap::from([(Tenant::from_name("0"), quota)]);
                self.with_host(host, |agent, _| agent.set_trigger_quotas(quotas));
            }
            120..126 if self.world.hosts[host].agent.is_none() => {
                actions::execute_action(&mut self.world, Action::Boot { host });
            }
            120 => {
                let fault = Fault::Crash;
                actions::execute_action(&mut self.world, Action::Kill { host, fault });
            }
            126 => {
                let stall = Action::Stall {
                    host,
                    duration_us: self.rng.below(4 * SECOND_US),
                    fault: Fault::Stall,
                };
                actions::execute_action(&mut self.world, stall);
            }
            _ => {}
        }
    }

    fn submit_override(&mut self, host: usize, op: Op, name: &str) {
        let request = OverrideRequest {
            op,
            names: vec![name.into()],
            duration_ms: Some(1_000 + self.rng.below(8_000)),
            author: "someone".into(),
            reason: String::new(),
        };
        self.with_host(host, |agent, now| _ = agent.submit_override(now, request));
    }
}

//! A POP whose proxies declare pools that change all the time. This is not a stable API.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use watchfire_core::io::Event;
use watchfire_core::rng::Rng;
use watchfire_host::{DeclaredPool, DeclaredServer};
use watchfire_wire::Time;

use crate::driver::inputs;
use crate::names::NamedPop;
use crate::pop::Pop;

const INTERVAL: Duration = Duration::from_secs(5);

/// The time in which a change reaches all servers that have its pool.
const LAG_MS: usize = 5_000;

/// The time in which the POP forms and starts all checks, before the first change.
const WARM_UP: Duration = Duration::from_secs(40);
const STEP_MS: usize = 50;

/// The size of a run.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub nodes: usize,
    pub pools: usize,
    pub changes_per_s: usize,
    pub seconds: usize,
    pub seed: u64,
}

/// The servers of a pool, as numbers of checks in the catalog. Later versions have higher numbers.
type Version = [usize; 2];

struct Site {
    pop: Pop,
    /// The version of each pool on each host that has it.
    versions: HashMap<(usize, usize), Version>,
    /// For each check, the number of hosts that have it, and the start and the end of the time in which any has.
    spans: Vec<(usize, Time, Time)>,
}

impl Site {
    fn declare(&mut self, host: usize, pools: &[(usize, Version)]) {
        let (now, catalog) = (self.pop.now(), &self.pop.0.catalog);
        let mut declared = Vec::new();
        for &(pool, version) in pools {
            let known = self.versions.get(&(host, pool)).copied();
            if known.is_some_and(|known| known[1] > version[1]) {
                continue;
            }
            self.versions.insert((host, pool), version);
            for check in version {
                let (holders, start, end) = &mut self.spans[check];
                (*holders, *start, *end) = (*holders + 1, now.min(*start), Time::NEVER);
            }
            for check in known.into_iter().flatten() {
                let (holders, _, end) = &mut self.spans[check];
                *holders -= 1;
                *end = if *holders == 0 { now } else { Time::NEVER };
            }
            let servers = version.map(|check| DeclaredServer {
                address: catalog.specs[check].target,
                tag: NonZeroU32::MIN,
                tenant: format!("tenant-{pool}").into(),
                checks: catalog.ids[check].into(),
                specs: vec![(Arc::clone(&catalog.specs[check]), None)],
            });
            declared.push(DeclaredPool {
                name: format!("pool-{pool}").into(),
                servers: servers.into(),
                is_prompt: true,
            });
        }
        inputs::with_agent(&mut self.pop.0, host, |agent, now| {
            agent.host.declare_pools(now, &declared);
        });
    }

    /// Returns the probes per interval since `from`, and the longest times without a probe: before a check's
    /// first one, and afterwards. Both include a time that ends with the check or the run.
    fn measure_probes(&self, from: Time) -> (f64, [Duration; 2]) {
        let now = self.pop.now();
        let mut last = Vec::from_iter(self.spans.iter().map(|span| (span.1, false)));
        let (mut count, mut gaps) = (0, [Duration::ZERO; 2]);
        let mut record_gap = |(since, is_probed): (Time, bool), at: Time| {
            let gap = &mut gaps[usize::from(is_probed)];
            *gap = at.saturating_duration_since(since.max(from)).max(*gap);
        };
        for (at, check) in self.pop.probes() {
            let last = &mut last[self.pop.0.catalog.check_index(check) as usize];
            record_gap(std::mem::replace(last, (at, true)), at);
            count += usize::from(at >= from);
        }
        let mut held = Duration::ZERO;
        for (&(_, start, end), last) in self.spans.iter().zip(last) {
            record_gap(last, end.min(now));
            held += end.min(now).saturating_duration_since(start.max(from));
        }
        (count as f64 / held.div_duration_f64(INTERVAL), gaps)
    }
}

/// Runs a POP with pools of two servers, of which every tenth is on only one to three members. Half of the
/// changes replace one check of a pool, and the others both.
pub fn measure(workload: Workload, progress: impl Fn(usize, usize)) -> Value {
    let Workload {
        nodes,
        pools,
        changes_per_s,
        seconds,
        seed,
    } = workload;
    let changes = changes_per_s * seconds;
    let checks = 2 * (pools + changes);
    let mut named = NamedPop::new(nodes, 0, checks, INTERVAL, seed);
    (0..nodes).for_each(|host| named.start_host(host, false));
    let mut site = Site {
        pop: named.pop,
        versions: HashMap::new(),
        spans: vec![(0, Time::NEVER, Time::NEVER); checks],
    };
    let mut rng = Rng::from_seed(std::array::from_fn(|index| seed.to_le_bytes()[index % 8]));
    let holders = Vec::from_iter((0..pools).map(|pool| match pool % 10 {
        0 => BTreeSet::from_iter((0..=pool / 10 % 3).map(|_| rng.random_below(nodes))),
        _ => BTreeSet::from_iter(0..nodes),
    }));
    let mut latest = Vec::from_iter((0..pools).map(|pool| [2 * pool, 2 * pool + 1]));
    site.pop.run_for(Duration::from_secs(5));
    for host in 0..nodes {
        let own = latest.iter().copied().enumerate();
        site.declare(
            host,
            &Vec::from_iter(own.filter(|it| holders[it.0].contains(&host))),
        );
    }
    site.pop.run_for(WARM_UP);
    let (from, sent_bytes, events) = (
        site.pop.now(),
        site.pop.sent_bytes(),
        site.pop.events().count(),
    );
    let (mut updates, mut changed) = (BTreeSet::new(), 0);
    for now_ms in (0..seconds * 1_000).step_by(STEP_MS) {
        while changed * 1_000 <= now_ms * changes_per_s && changed < changes {
            let (pool, new) = (rng.random_below(pools), 2 * (pools + changed));
            latest[pool] = [[latest[pool][1], new][changed % 2], new + 1];
            for &host in &holders[pool] {
                updates.insert((now_ms + rng.random_below(LAG_MS), host, pool, latest[pool]));
            }
            changed += 1;
        }
        while let Some(&(_, host, pool, version)) = updates.first().filter(|it| it.0 <= now_ms) {
            updates.pop_first();
            site.declare(host, &[(pool, version)]);
        }
        if now_ms % 1_000 == 0 {
            progress(now_ms / 1_000, seconds);
        }
        site.pop.run_for(Duration::from_millis(STEP_MS as u64));
    }
    let (probes_per_interval, gaps) = site.measure_probes(from);
    let pop = &site.pop;
    let events = pop.events().skip(events);
    let incidents =
        events.filter(|(_, event)| matches!(event, Event::Braked { .. } | Event::Died(_)));
    let faults = (0..nodes).map(|host| pop.node(host).gossip_faults(pop.local_time(host)).len());
    json!({
        "bytes_per_s": (pop.sent_bytes() - sent_bytes) / (nodes * seconds) as u64,
        "probes_per_interval": probes_per_interval,
        "longest_wait_for_first_probe_ms": gaps[0].as_millis() as u64,
        "longest_gap_ms": gaps[1].as_millis() as u64,
        "faults": incidents.count() + faults.sum::<usize>(),
    })
}

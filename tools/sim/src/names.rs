//! A POP whose members announce the addresses of host names. This is not a stable API.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use watchfire_core::node::NodeConfig;
use watchfire_host::per_address::AddressMode;
use watchfire_host::{OriginChange, Origins};
use watchfire_probe_core::{CheckDraft, HostName};
use watchfire_wire::{CheckId, Verdict};

use crate::driver::inputs;
use crate::options::Options;
use crate::pop::Pop;
use crate::trace::History;
use crate::world::World;
use crate::world::catalog::Catalog;

/// The time in which a tenth of the names move, and the time in which all members learn of a move.
const MOVE_PERIOD_MS: usize = 300_000;
const LAG_MS: usize = 60_000;
const STEP_MS: usize = 50;

/// A POP in which any name can have any of a numbered list of addresses.
pub struct NamedPop {
    pub pop: Pop,
    origins: Origins,
    templates: Vec<CheckId>,
}

impl NamedPop {
    pub fn new(
        nodes: usize,
        names: usize,
        addresses: usize,
        interval: Duration,
        seed: u64,
    ) -> Self {
        let options = Options {
            nodes,
            checks: addresses,
            interval_us: interval.as_micros() as u64,
            // As in HAProxy without `timeout check`, long intervals reach the longest timeout.
            timeout_us: Some(
                (interval / 2)
                    .min(watchfire_probe_core::limits::TIMEOUT_MAX)
                    .as_micros() as u64,
            ),
            ..Options::default()
        };
        let mut world = World::new(options, seed, History::default());
        let specs = std::mem::take(&mut world.catalog.specs);
        let mut origins = Origins::default();
        let mut templates = Vec::new();
        for name in (0..names).map(|number| format!("name-{number}.example")) {
            let draft = CheckDraft {
                name: HostName::parse(&name).ok(),
                addresses: AddressMode::Each.encode(),
                ..specs[0].with_target(([0; 4], 80).into())
            };
            let template = Arc::new(draft.build().expect("the name is valid"));
            templates.push(template.id());
            origins.names.insert(name.into(), template.id().into());
            origins.checks.insert(template.id(), template);
        }
        world.catalog = Catalog::from_specs(
            specs
                .into_iter()
                .map(|spec| (spec.authority().into(), spec)),
        );
        world.script.is_recording = true;
        world.script.origins = Some(Origins::default());
        world.script.configure = Some(Box::new(|config| {
            let production = NodeConfig::new(String::new(), config.addr);
            config.ownership = production.ownership;
        }));
        Self {
            pop: Pop(world),
            origins,
            templates,
        }
    }

    /// Starts an agent without addresses. Unless its proxy `announces` them, it advertises their checks
    /// like an agent that resolves the names itself.
    pub fn start_host(&mut self, host: usize, announces: bool) {
        self.pop.start_host(host, &[]);
        let change = OriginChange::between(None, &self.origins);
        inputs::with_agent(&mut self.pop.0, host, |agent, now| {
            for template in self.templates.iter().filter(|_| announces) {
                agent
                    .host
                    .set_announced(now, *template, Some(Box::default()));
            }
            agent.host.configure_origins(now, &change);
        });
    }

    /// Sets the address of each of the `names` on `host`.
    pub fn announce(&mut self, host: usize, names: impl IntoIterator<Item = (usize, usize)>) {
        let specs = &self.pop.0.catalog.specs;
        let alternates = names
            .into_iter()
            .map(|(name, address)| (self.templates[name], [specs[address].target].into()));
        let change = OriginChange {
            alternates: alternates.collect(),
            ..OriginChange::default()
        };
        inputs::with_agent(&mut self.pop.0, host, |agent, now| {
            agent.host.configure_origins(now, &change);
        });
    }

    /// Returns the POP's probe rate as the status of `host` shows it.
    pub fn estimate_probes_per_hour(&self, host: usize) -> u64 {
        self.pop.agent(host).estimate_probes_per_hour()
    }

    /// Returns the number of checks for which a drain of `host` still waits.
    pub fn count_checks_to_hand_over(&self, host: usize) -> Option<usize> {
        let now = self.pop.0.monotonic_time(host);
        self.pop.node(host).count_checks_to_hand_over(now)
    }

    pub fn check(&self, address: usize) -> CheckId {
        self.pop.0.catalog.ids[address]
    }
}

/// Runs `nodes` members with at least 100 `names`, of which a tenth move and 1 % differ on every member.
/// Once the moves have reached their full rate, one fixed name fails per second for `seconds`.
pub fn measure(
    nodes: usize,
    names: usize,
    seconds: usize,
    seed: u64,
    progress: impl Fn(usize, usize),
) -> Value {
    let interval = Duration::from_secs(5);
    let moving = names / 10;
    let differing = names / 100;
    let end_ms = LAG_MS + seconds * 1_000;
    let moves = moving * end_ms / MOVE_PERIOD_MS;
    let first_moved = names + differing * nodes;
    let mut site = NamedPop::new(nodes, names, first_moved + moves, interval, seed);
    let mut updates = BTreeSet::new();
    for host in 0..nodes {
        site.start_host(host, true);
        let address_of = |name| {
            if name < differing {
                names + name * nodes + host
            } else {
                name
            }
        };
        site.announce(host, (0..names).map(|name| (name, address_of(name))));
        for number in 0..moves {
            let random = CheckId::from_canonical_bytes(format!("{seed} {host} {number}").as_bytes())
                .prefix() as usize;
            updates.insert((
                number * MOVE_PERIOD_MS / moving + random % LAG_MS,
                host,
                number,
            ));
        }
    }
    let fixed = Vec::from_iter((differing + moving..names).map(|name| site.check(name)));
    let (failing, healthy) = fixed.split_at(seconds.min(fixed.len() / 2));
    let mut start = (site.pop.now(), 0);
    for now_ms in (0..end_ms).step_by(STEP_MS) {
        while let Some(&(_, host, number)) = updates.first().filter(|update| update.0 <= now_ms) {
            updates.pop_first();
            site.announce(host, [(differing + number % moving, first_moved + number)]);
        }
        if now_ms <= LAG_MS {
            start = (site.pop.now(), site.pop.sent_bytes());
        }
        if now_ms % 1_000 == 0 {
            progress(now_ms / 1_000, end_ms / 1_000);
            site.pop
                .set_down(&failing[..failing.len().min(now_ms.saturating_sub(LAG_MS) / 1_000)]);
        }
        site.pop.run_for(Duration::from_millis(STEP_MS as u64));
    }
    let pop = &site.pop;
    let bytes = pop.sent_bytes() - start.1;
    let mut spreads = Vec::from_iter(failing.iter().filter_map(|&check| {
        let shows = |host| pop.shows(host, &[check], Verdict::Down);
        // A verdict that is still spreading counts with its present age.
        let times = (0..nodes).map(|host| {
            if shows(host) {
                pop.published_at(host, check)
            } else {
                pop.now()
            }
        });
        (0..nodes).any(shows).then_some(
            times
                .clone()
                .max()?
                .saturating_duration_since(times.min()?)
                .as_millis() as u64,
        )
    }));
    spreads.sort_unstable();
    let probes_per_interval = |checks: BTreeSet<CheckId>| {
        let probes = pop
            .probes()
            .filter(|(at, check)| *at >= start.0 && checks.contains(check))
            .count();
        probes as f64 * interval.as_secs_f64() / (checks.len() * seconds) as f64
    };
    json!({
        "bytes_per_s": bytes / (nodes * seconds) as u64,
        "verdicts": spreads.len(),
        "p50_ms": spreads.get(spreads.len() / 2),
        "p99_ms": spreads.get(spreads.len() * 99 / 100),
        "fixed_probes_per_interval": probes_per_interval(healthy.iter().copied().collect()),
        "differing_probes_per_interval": probes_per_interval((names..first_moved).map(|address| site.check(address)).collect()),
    })
}

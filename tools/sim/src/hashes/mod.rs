//! Hashes everything that the agents of a run do. A refactoring changes no behaviour if the hashes of
//! many seeds stay equal.

mod mixed;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use clap::ValueEnum;
use rustc_hash::FxHasher;
use serde::Serialize;
use watchfire_host::{Effect, LocalChange};
use watchfire_table::{HeapReader, Server};

use crate::clock::SECOND_US;
use crate::cpu::Cores;
use crate::faults::FaultSet;
use crate::incident::{Incident, Settings};
use crate::options::{CpuOptions, Options};
use crate::reports::{ReportOptions, ReportScenario};
use crate::run::run_seed;
use crate::trace::History;
use crate::traffic::Traffic;
use crate::uplink::Uplink;
use crate::world::World;

/// The hashes of one run. Each includes the time and the agent of every item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Hashes {
    /// The content of a table after each input that has changed it.
    pub entries: u64,
    /// The number of writes to a table, which includes those that a later write of the same input replaces.
    pub writes: u64,
    /// The commands for the probe threads.
    pub probes: u64,
    /// The datagrams and the frames of bulk streams.
    pub datagrams: u64,
    /// All other effects.
    pub events: u64,
    /// The number of avoidances in any table, which shows what the run covers.
    pub avoidances: u64,
    /// The number of local Downs.
    pub local_downs: u64,
}

/// The hashes of a run so far.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    hashes: Hashes,
    /// The version of each host's table, and the hash of its content.
    tables: BTreeMap<usize, (u64, u64)>,
}

/// Plays the run of `seed`, and returns its kind and its hashes. Each hashed item is also written to `trace`.
#[must_use]
pub fn hash_seed(seed: u64, mut trace: History) -> (&'static str, Hashes, History) {
    trace.recorder = Some(Recorder::default());
    let variant = (seed / 10) as usize;
    let (kind, mut trace) = match seed % 10 {
        0..=2 => {
            let mut incident = Incident::draw(seed, Settings::default())
                .with_background()
                .with_partial_holders();
            if seed % 10 > 0 {
                incident.enable_avoidance();
            }
            ("incident", incident.run(trace).1)
        }
        3 | 4 => {
            let options = select_reports(2 * variant + (seed % 2) as usize);
            ("reports", run_seed(options, seed, trace).1)
        }
        5 => ("traffic", select_traffic(variant).play(seed, trace)),
        6 => ("faults", run_seed(select_faults(variant), seed, trace).1),
        _ => ("mixed", mixed::play(seed, trace)),
    };
    let recorder = trace.recorder.take().unwrap_or_default();
    (kind, recorder.hashes, trace)
}

fn select_reports(variant: usize) -> Options {
    let scenarios = ReportScenario::value_variants();
    let scenario = scenarios[variant % scenarios.len()];
    let mut options = Options {
        nodes: 6,
        checks: 100,
        interval_us: 2 * SECOND_US,
        ..Options::with_reports(ReportOptions {
            duration_us: 30 * SECOND_US,
            ..ReportOptions::new(scenario)
        })
    };
    if scenario == ReportScenario::Faults {
        options.faults = FaultSet::ALL;
    }
    options
}

const fn select_traffic(variant: usize) -> Traffic {
    Traffic {
        nodes: [4, 16][variant % 2],
        interval_s: [2, 2, 30][variant % 3],
        origins: 1,
        burst: [1, 1, 1, 1, 8][variant % 5],
        connections: variant % 4 == 3,
        seconds: 90,
    }
}

fn select_faults(variant: usize) -> Options {
    let mut options = Options {
        nodes: 8,
        checks: 60,
        quiet_s: 10,
        ..Options::default()
    };
    let uplinks = Uplink::value_variants();
    match variant % 5 {
        0 => options.faults = FaultSet::ALL,
        1 => options.overrides = true,
        2 => options.by_name = true,
        3 => options.cpu = Some(CpuOptions::with_cores(Cores::Shared(2))),
        _ => options.uplink = Some(uplinks[variant / 5 % uplinks.len()]),
    }
    options
}

/// Hashes the `effects` of one input of the agent on `host`, and its table, if the run is hashed.
pub(crate) fn record_input(world: &mut World, host: usize, effects: &[Effect]) {
    let Some(mut recorder) = world.trace.recorder.take() else {
        return;
    };
    let place = (world.now_us, host);
    let hashes = &mut recorder.hashes;
    for effect in effects {
        match effect {
            Effect::Datagram { to, bytes }
            | Effect::BulkConnect {
                to, hello: bytes, ..
            } => {
                mix(&mut hashes.datagrams, (place, to, bytes));
                continue;
            }
            Effect::BulkSend { conn, bytes } => {
                mix(&mut hashes.datagrams, (place, conn, bytes));
                continue;
            }
            Effect::Local(LocalChange::Avoided(_)) => hashes.avoidances += 1,
            Effect::Local(LocalChange::Down(..)) => hashes.local_downs += 1,
            _ => {}
        }
        let text = format!("{effect:?}");
        match effect {
            Effect::Probe(_) => mix(&mut hashes.probes, (place, &text)),
            _ => mix(&mut hashes.events, (place, &text)),
        }
        world.write_trace(host, || text);
    }
    record_table(world, host, &mut recorder);
    world.trace.recorder = Some(recorder);
}

fn record_table(world: &mut World, host: usize, recorder: &mut Recorder) {
    let Ok(table) = HeapReader::open(&world.hosts[host].table_storage) else {
        return;
    };
    let place = (world.now_us, host);
    let now_ns = world.monotonic_time(host).as_micros() * 1_000;
    let (version, content) = recorder.tables.entry(host).or_default();
    if *version == table.version(now_ns) {
        return;
    }
    *version = table.version(now_ns);
    mix(&mut recorder.hashes.writes, (place, *version));
    let mut entries = table.view().entries();
    entries.sort_by(|one, other| one.0.cmp(&other.0));
    let mut hash = 0;
    for (name, entry) in entries {
        let found = table.match_server(&Server::default().with_origin(&name), now_ns);
        let marks = found.map(|found| {
            (
                found.is_unverified,
                found.is_avoided,
                found.lacks_health_path,
            )
        });
        let value = (entry.verdict as u8, entry.flags, entry.reason.code());
        let details = (entry.since_ms, entry.latency_us, entry.owner);
        mix(&mut hash, (&name, value, details, marks));
        world.write_trace(host, || {
            format!("{}: {entry:?} {marks:?}", String::from_utf8_lossy(&name))
        });
    }
    if std::mem::replace(content, hash) != hash {
        mix(&mut recorder.hashes.entries, (place, hash));
    }
}

fn mix(hash: &mut u64, item: impl Hash) {
    let mut hasher = FxHasher::default();
    (*hash, item).hash(&mut hasher);
    *hash = hasher.finish();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_depend_only_on_the_seed() {
        let [first, again, other] = [7, 7, 8].map(|seed| hash_seed(seed, History::default()).1);
        assert_eq!(first, again);
        assert!(first.avoidances > 0 && first.local_downs > 0, "{first:?}");
        assert!(first.entries != other.entries && first.writes != other.writes);
        assert!(first.probes != other.probes && first.datagrams != other.datagrams);
    }
}

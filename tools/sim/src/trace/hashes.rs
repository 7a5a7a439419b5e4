//! Hashes everything that the agents of a run do.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use rustc_hash::FxHasher;
use serde::Serialize;
use watchfire_core::io::Action;
use watchfire_host::{LocalChange, Output};
use watchfire_table::{HeapReader, HeapStorage, Server};
use watchfire_wire::Time;

use super::History;

/// The hashes of one run. Each includes the time and the agent of every item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Hashes {
    /// The content of a table after each input that has changed it.
    pub entries: u64,
    /// The number of writes to a table, which includes those that a later write of the same input replaces.
    pub writes: u64,
    /// The commands for the probe threads.
    pub probes: u64,
    /// The datagrams and the frames of bulk streams.
    pub datagrams: u64,
    /// All other outputs.
    pub events: u64,
    /// The number of avoidances in any table, which shows what the run covers.
    pub avoidances: u64,
    /// The number of local Downs.
    pub local_downs: u64,
}

/// The hashes of a run so far.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    pub(crate) hashes: Hashes,
    /// The version of each host's table, and the hash of its content.
    tables: BTreeMap<usize, (u64, u64)>,
}

impl History {
    /// Hashes the `outputs` of one input and the `table` after it, if the run is hashed. `place` has the
    /// virtual time and the host, on whose clock it is `now`.
    pub(crate) fn record_input(
        &mut self,
        place: (u64, usize),
        now: Time,
        outputs: &[Output],
        table: &HeapStorage,
    ) {
        let Some(mut recorder) = self.recorder.take() else {
            return;
        };
        let (now_us, host) = place;
        let hashes = &mut recorder.hashes;
        for output in outputs {
            match output {
                Output::Action(Action::Datagram { to, bytes })
                | Output::Action(Action::BulkConnect {
                    to, hello: bytes, ..
                }) => {
                    mix(&mut hashes.datagrams, (place, to, bytes));
                    continue;
                }
                Output::Action(Action::BulkSend { conn, bytes }) => {
                    mix(&mut hashes.datagrams, (place, conn, bytes));
                    continue;
                }
                Output::Local(LocalChange::Avoided(_)) => hashes.avoidances += 1,
                Output::Local(LocalChange::Down(..)) => hashes.local_downs += 1,
                _ => {}
            }
            let text = format!("{output:?}");
            match output {
                Output::Probe(_) => mix(&mut hashes.probes, (place, &text)),
                _ => mix(&mut hashes.events, (place, &text)),
            }
            self.write_line(now_us, Some(host), format_args!("{text}"));
        }
        if let Ok(table) = HeapReader::open(table) {
            self.record_table(place, now.as_micros() * 1_000, &table, &mut recorder);
        }
        self.recorder = Some(recorder);
    }

    fn record_table(
        &mut self,
        place: (u64, usize),
        now_ns: u64,
        table: &HeapReader,
        recorder: &mut Recorder,
    ) {
        let (now_us, host) = place;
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
            let name = String::from_utf8_lossy(&name);
            self.write_line(
                now_us,
                Some(host),
                format_args!("{name}: {entry:?} {marks:?}"),
            );
        }
        if std::mem::replace(content, hash) != hash {
            mix(&mut recorder.hashes.entries, (place, hash));
        }
    }
}

fn mix(hash: &mut u64, item: impl Hash) {
    let mut hasher = FxHasher::default();
    (*hash, item).hash(&mut hasher);
    *hash = hasher.finish();
}

//! Records a readable trace of a run and a fingerprint of its events. Two runs of the same seed
//! must produce the same fingerprint.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::io::{self, Write};

use rustc_hash::FxHasher;
use serde::Serialize;
use watchfire_core::io::Action;
use watchfire_host::{LocalChange, Output};
use watchfire_table::{HeapReader, HeapStorage, Server};
use watchfire_wire::Time;

/// A running hash (the fingerprint) of a simulation's events, and an optional writer that logs them
/// as text.
pub struct History {
    sink: Option<Box<dyn Write + Send>>,
    failed: Option<io::Error>,
    fingerprint: u64,
    /// The detailed hashes, which only the `hashes` subcommand needs.
    pub(crate) recorder: Option<Recorder>,
}

impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace")
            .field("fingerprint", &self.fingerprint)
            .finish_non_exhaustive()
    }
}

impl Default for History {
    fn default() -> Self {
        Self {
            sink: None,
            failed: None,
            fingerprint: 0xcbf2_9ce4_8422_2325,
            recorder: None,
        }
    }
}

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
    /// Creates a history that writes every trace line to `sink`.
    #[must_use]
    pub fn with_sink(sink: Box<dyn Write + Send>) -> Self {
        Self {
            sink: Some(sink),
            ..Self::default()
        }
    }

    /// Returns whether trace lines are written. Callers can skip formatting if they are not.
    #[must_use]
    pub(crate) const fn is_enabled(&self) -> bool {
        self.sink.is_some()
    }

    /// Writes a trace line with the time in milliseconds, the index `node` and `message`.
    pub(crate) fn write_line(
        &mut self,
        now_us: u64,
        node: Option<usize>,
        message: fmt::Arguments<'_>,
    ) {
        let Some(sink) = &mut self.sink else { return };
        let at_ms = now_us as f64 / 1e3;
        let written = match node {
            Some(node) => writeln!(sink, "{at_ms:>13.3} n{node:<4} {message}"),
            None => writeln!(sink, "{at_ms:>13.3} -     {message}"),
        };
        if let Err(error) = written {
            self.failed.get_or_insert(error);
        }
    }

    /// Mixes the values `a` and `b`, which describe an event, into the fingerprint.
    pub(crate) fn update_fingerprint(&mut self, a: u64, b: u64) {
        let mixed = (self.fingerprint.rotate_left(5) ^ a).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.fingerprint = (mixed.rotate_left(23) ^ b).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    }

    /// Returns the order-dependent hash of all events so far.
    #[must_use]
    pub const fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Flushes the trace.
    ///
    /// # Errors
    ///
    /// Returns an error if the flush or any earlier write failed.
    pub fn finish(mut self) -> io::Result<()> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        self.sink.as_mut().map_or(Ok(()), |sink| sink.flush())
    }
}

/// Hashes everything that the agents of a run do.
impl History {
    /// Hashes the `outputs` of one input and the `table` after it, if the run is hashed. `time_and_host` has the
    /// virtual time and the host, on whose clock it is `now`.
    pub(crate) fn record_input(
        &mut self,
        time_and_host: (u64, usize),
        now: Time,
        outputs: &[Output],
        table: &HeapStorage,
    ) {
        let Some(mut recorder) = self.recorder.take() else {
            return;
        };
        let (now_us, host) = time_and_host;
        let hashes = &mut recorder.hashes;
        for output in outputs {
            match output {
                Output::Action(Action::Datagram { to, bytes })
                | Output::Action(Action::BulkConnect {
                    to, hello: bytes, ..
                }) => {
                    mix(&mut hashes.datagrams, (time_and_host, to, bytes));
                    continue;
                }
                Output::Action(Action::BulkSend { conn, bytes }) => {
                    mix(&mut hashes.datagrams, (time_and_host, conn, bytes));
                    continue;
                }
                Output::Local(LocalChange::Avoided(_)) => hashes.avoidances += 1,
                Output::Local(LocalChange::Down(..)) => hashes.local_downs += 1,
                _ => {}
            }
            let text = format!("{output:?}");
            match output {
                Output::Probe(_) => mix(&mut hashes.probes, (time_and_host, &text)),
                _ => mix(&mut hashes.events, (time_and_host, &text)),
            }
            self.write_line(now_us, Some(host), format_args!("{text}"));
        }
        if let Ok(table) = HeapReader::open(table) {
            self.record_table(
                time_and_host,
                now.as_micros() * 1_000,
                &table,
                &mut recorder,
            );
        }
        self.recorder = Some(recorder);
    }

    fn record_table(
        &mut self,
        time_and_host: (u64, usize),
        now_ns: u64,
        table: &HeapReader,
        recorder: &mut Recorder,
    ) {
        let (now_us, host) = time_and_host;
        let (version, content) = recorder.tables.entry(host).or_default();
        if *version == table.version(now_ns) {
            return;
        }
        *version = table.version(now_ns);
        mix(&mut recorder.hashes.writes, (time_and_host, *version));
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
            mix(&mut recorder.hashes.entries, (time_and_host, hash));
        }
    }
}

fn mix(hash: &mut u64, item: impl Hash) {
    let mut hasher = FxHasher::default();
    (*hash, item).hash(&mut hasher);
    *hash = hasher.finish();
}

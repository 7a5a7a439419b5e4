//! Records a readable trace of a run and a fingerprint of its events. Two runs of the same seed
//! must produce the same fingerprint.

pub(crate) mod hashes;

use std::fmt;
use std::io::{self, Write};

use self::hashes::Recorder;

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

//! The state that a client's worker processes share, in a mapping that they inherit.
//!
//! Every word is a relaxed atomic, and any combination of values is valid. A worker that is killed can
//! therefore neither block the others nor corrupt their state.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::ReportError;
use crate::connection::outcome_table::{OutcomeSlot, OutcomeTable};
use crate::limits::{REPORT_ERROR_MEMORY_NS, TICK_INTERVAL, UNRECORDED_TRIES_NS};
use crate::routing::missing_path::PathMemory;
use crate::storage::layout::WORD;
use crate::storage::mapping::Mapping;

const SLOT_WORDS: usize = size_of::<OutcomeSlot>() / WORD;

// The words of the header, which is as long as a slot so that the slots stay aligned. Requests read only
// the first cache line, which hardly ever changes.
const HAS_PICKED: usize = 0;
const HAS_RECORDED: usize = 1;
const NEXT_HEARTBEAT_NS: usize = 8;
const FIRST_PICK_NS: usize = 9;
const REPORT_ERRNO: usize = 10;
const REPORT_FAILED_NS: usize = 11;

/// The name, the table and the capacity of a client.
type Identity = (Box<str>, PathBuf, usize);

/// The mappings of this process's clients.
static MAPPINGS: Mutex<Vec<(Identity, Weak<SharedMemory>)>> = Mutex::new(Vec::new());

#[derive(Debug)]
pub(super) struct SharedMemory {
    words: Mapping,
    slots: usize,
}

impl SharedMemory {
    /// Returns the memory of the client with these arguments that the process already has, or new memory.
    pub(super) fn find_or_create(
        name: &str,
        table: &Path,
        servers: usize,
    ) -> io::Result<Arc<Self>> {
        let identity = (name.into(), table.to_owned(), servers);
        let mut mappings = MAPPINGS.lock().unwrap_or_else(PoisonError::into_inner);
        mappings.retain(|(_, memory)| memory.strong_count() > 0);
        let mut known = mappings.iter().filter(|(other, _)| *other == identity);
        if let Some(memory) = known.find_map(|(_, memory)| memory.upgrade()) {
            return Ok(memory);
        }
        let memory = Arc::new(Self::new(servers)?);
        mappings.push((identity, Arc::downgrade(&memory)));
        Ok(memory)
    }

    /// Maps room for `servers`. A page needs memory only once it is used.
    fn new(servers: usize) -> io::Result<Self> {
        // A hash table with a short search needs a quarter of its slots to stay empty.
        let slots = servers.saturating_add(servers / 3).max(1);
        let words = slots.saturating_add(1).saturating_mul(SLOT_WORDS + 1);
        let words = Mapping::map_inherited(words).map_err(|errno| {
            let message = format!(
                "failed to map shared memory for {servers} servers: {errno}; lower max_servers"
            );
            io::Error::new(io::Error::from(errno).kind(), message)
        })?;
        Ok(Self { words, slots })
    }

    #[inline]
    pub(super) fn outcomes(&self) -> OutcomeTable<'_> {
        let words = &self.words[SLOT_WORDS..][..self.slots * SLOT_WORDS];
        // SAFETY: These words have the size and the alignment of `slots` slots, and nothing accesses them
        // in another way. A slot consists of atomics, for which every bit pattern is valid.
        OutcomeTable(unsafe { std::slice::from_raw_parts(words.as_ptr().cast(), self.slots) })
    }

    pub(super) fn paths(&self) -> PathMemory<'_> {
        PathMemory(&self.words[(1 + self.slots) * SLOT_WORDS..])
    }

    #[inline]
    pub(super) fn note_pick(&self) {
        set_once(&self.words[HAS_PICKED], 1);
    }

    #[inline]
    pub(super) fn note_record(&self) {
        set_once(&self.words[HAS_RECORDED], 1);
    }

    /// Returns whether the proxy has been picking servers for a while, but has never recorded a try.
    pub(super) fn lacks_records(&self, now_ns: u64) -> bool {
        if self.words[HAS_PICKED].load(Relaxed) == 0 || self.words[HAS_RECORDED].load(Relaxed) != 0
        {
            return false;
        }
        set_once(&self.words[FIRST_PICK_NS], now_ns);
        now_ns >= self.words[FIRST_PICK_NS].load(Relaxed) + UNRECORDED_TRIES_NS
    }

    pub(super) fn note_report(&self, result: Result<(), ReportError>, now_ns: u64) {
        let errno = match result {
            Ok(()) => 0,
            // A burst can fill the queue of a working agent.
            Err(ReportError::QueueFull) => return,
            Err(error) => error.errno(),
        };
        self.words[REPORT_ERRNO].store(errno as u64, Relaxed);
        self.words[REPORT_FAILED_NS].store(now_ns, Relaxed);
    }

    /// Returns the error of the last report, if that was recent and has failed.
    pub(super) fn last_report_error(&self, now_ns: u64) -> Option<ReportError> {
        let errno = self.words[REPORT_ERRNO].load(Relaxed);
        let age_ns = now_ns.saturating_sub(self.words[REPORT_FAILED_NS].load(Relaxed));
        if errno == 0 || age_ns > REPORT_ERROR_MEMORY_NS {
            return None;
        }
        Some(ReportError::from_send_errno(errno as i32))
    }

    /// Returns whether the caller is the one worker that sends the heartbeat that is due.
    pub(super) fn claim_heartbeat(&self, now_ns: u64) -> bool {
        // The margin lets a single worker's timer be early.
        let next_ns = now_ns + TICK_INTERVAL.as_nanos() as u64 * 9 / 10;
        let claim = |due_ns: u64| (due_ns <= now_ns).then_some(next_ns);
        let word = &self.words[NEXT_HEARTBEAT_NS];
        word.try_update(Relaxed, Relaxed, claim).is_ok()
    }
}

/// Stores `value` if `word` is zero. A write would take the cache line from the other processors.
#[inline]
fn set_once(word: &AtomicU64, value: u64) {
    if word.load(Relaxed) == 0 {
        word.store(value, Relaxed);
    }
}

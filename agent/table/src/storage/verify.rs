//! Consistency checks and usage statistics for a table.

use watchfire_wire::NodeId;

use crate::limits::{INLINE_NAME_BYTES, NAME_BYTES, OWNERS, PROBLEMS};
use crate::storage::extension::Extension;
use crate::storage::layout::{
    self, H_ARENA_USED, H_EPOCH, H_LIVE, H_NODE, H_PID, H_RATE, H_USED, H_WRITES, OWNER_IDS,
    OWNER_NAME, OWNER_NAMES, S_HASH, S_NAME, SLOT, WORD,
};
use crate::storage::view::{Freshness, View};
use crate::sync::{AtomicU64, Ordering};

/// The result of verifying a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verification {
    /// The number of slots that hold an origin name that has not been removed.
    pub live: usize,
    /// The number of slots that hold a removed name.
    pub removed: usize,
    /// The number of entries that the writer changed faster than they could be read. This is not an
    /// error.
    pub busy: usize,
    /// Descriptions of the inconsistencies that were found, at most [`PROBLEMS`].
    pub problems: Vec<String>,
}

/// Occupancy and write statistics of a table.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Stat {
    /// The size of the file, in bytes.
    pub file_bytes: u64,
    /// The generation of the file, which changes when the writer moves to a new file.
    pub generation: u64,
    /// The number of hash table slots in the file.
    pub slots: u64,
    /// The number of names that the file was sized for.
    pub capacity: u64,
    /// The number of names in the table, excluding removed names.
    pub live: u64,
    /// The number of occupied slots, including those of removed names.
    pub used: u64,
    /// The fraction of slots that are occupied.
    pub load_factor: f64,
    /// The mean number of slots that a lookup of a present name visits.
    pub probe_length_mean: f64,
    /// The maximum number of slots that a lookup of a present name visits.
    pub probe_length_max: u64,
    /// The number of bytes in use in the arena, which stores long names.
    pub arena_used_bytes: u64,
    /// The size of the arena, which stores long names, in bytes.
    pub arena_bytes: u64,
    /// The number of members that the table records as owners of entries.
    pub owners: u64,
    /// The number of values written since the table was created.
    pub writes: u64,
    /// The number of values written per second, as last measured by the writer.
    pub writes_per_s: u64,
    /// The age of the writer's last heartbeat.
    pub freshness: Freshness,
    /// The node ID of the agent that writes the table.
    pub node: NodeId,
    /// The epoch (start counter) of the agent that writes the table.
    pub epoch: u64,
    /// The writer's process id.
    pub pid: u64,
}

impl Verification {
    /// Checks the invariants of the table layout. The table may be written concurrently.
    #[must_use]
    pub fn verify(view: &View<'_>) -> Self {
        let mut found = Self::default();
        for owner in 0..OWNERS {
            let name_bytes = view.load_word(OWNER_NAMES + owner * OWNER_NAME);
            if name_bytes > ((OWNER_NAME - 1) * WORD) as u64 {
                found.record_problem(format!("the name of owner {owner} is too long"));
            }
        }
        for (at, slot) in view.slots().iter().enumerate() {
            if found.problems.len() == PROBLEMS {
                break;
            }
            let hash = slot[S_HASH].load(Ordering::Acquire);
            if hash != 0 {
                found.verify_slot(view, at, slot, hash);
            }
        }
        found
    }

    /// Verifies the name, hash, value and owner of the occupied `slot` at index `at`.
    fn verify_slot(&mut self, view: &View<'_>, at: usize, slot: &[AtomicU64; SLOT], hash: u64) {
        let mut name = [0; NAME_BYTES];
        let Some(length @ 1..) = view.copy_name(slot, &mut name) else {
            return self.record_problem(format!(
                "the name in slot {at} has an invalid length or offset"
            ));
        };
        let name = &name[..length];
        if view.hash(name) != hash {
            return self.record_problem(format!("the hash in slot {at} does not match its name"));
        }
        if view.find_index(name) != Some(at) {
            self.record_problem(format!(
                "a lookup of the name in slot {at} does not reach that slot"
            ));
        }
        if length <= INLINE_NAME_BYTES && !is_zero_padded(&slot[S_NAME..], length) {
            self.record_problem(format!("the name in slot {at} is not padded with zeros"));
        }
        let Some(packed) = view.read_value(slot) else {
            self.busy += 1;
            return;
        };
        if !packed.is_valid() {
            return self.record_problem(format!("slot {at} contains an invalid value"));
        }
        match usize::from(packed.owner_index()) {
            0 => {}
            owner if owner <= OWNERS && view.load_word(OWNER_IDS + owner - 1) != 0 => {}
            _ => self.record_problem(format!(
                "the owner in slot {at} is not in the owner directory"
            )),
        }
        if packed.is_live() {
            self.live += 1;
        } else {
            self.removed += 1;
        }
    }

    fn record_problem(&mut self, cause: String) {
        if self.problems.len() < PROBLEMS {
            self.problems.push(cause);
        }
    }
}

impl Stat {
    /// Computes the statistics of a table by scanning every slot.
    #[must_use]
    pub fn compute(view: &View<'_>, now_ns: u64) -> Self {
        let slots = view.slots();
        let (mut visits, mut names, mut longest) = (0, 0, 0);
        for (at, slot) in slots.iter().enumerate() {
            let hash = slot[S_HASH].load(Ordering::Acquire);
            if hash == 0 {
                continue;
            }
            let home = layout::home_slot(hash, slots.len());
            let visited = (at + slots.len() - home) % slots.len() + 1;
            visits += visited;
            names += 1;
            longest = longest.max(visited);
        }
        let owners = (0..OWNERS).filter(|&i| view.load_word(OWNER_IDS + i) != 0);
        let geometry = view.geometry();
        let extension = view.extension().map_or(0, Extension::size_words);
        Self {
            file_bytes: (geometry.words() * WORD) as u64,
            generation: view.generation(),
            slots: slots.len() as u64,
            capacity: geometry.capacity as u64,
            live: view.load_word(H_LIVE),
            used: view.load_word(H_USED),
            load_factor: names as f64 / slots.len() as f64,
            probe_length_mean: visits as f64 / f64::from(names.max(1)),
            probe_length_max: longest as u64,
            arena_used_bytes: view.load_word(H_ARENA_USED),
            arena_bytes: ((geometry.arena - extension) * WORD) as u64,
            owners: owners.count() as u64,
            writes: view.load_word(H_WRITES),
            writes_per_s: view.load_word(H_RATE),
            freshness: view.freshness(now_ns),
            node: NodeId(view.load_word(H_NODE)),
            epoch: view.load_word(H_EPOCH),
            pid: view.load_word(H_PID),
        }
    }
}

/// Returns whether all bytes in `words` after the first `length` bytes are zero.
fn is_zero_padded(words: &[AtomicU64], length: usize) -> bool {
    words.iter().enumerate().all(|(i, word)| {
        let kept = length.saturating_sub(i * WORD).min(WORD);
        word.load(Ordering::Relaxed).unbounded_shr(8 * kept as u32) == 0
    })
}

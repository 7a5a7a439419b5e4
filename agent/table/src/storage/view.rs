//! Lookups, iteration and freshness over the memory of a table.
//!
//! This module is safe, read-only code that accepts arbitrary memory contents. A corrupt table can
//! produce wrong results, but never an out-of-bounds read, an endless loop or a panic.

use watchfire_wire::NodeId;

use crate::limits::{
    CLOCK_SKEW_NS, INLINE_NAME_BYTES, NAME_BYTES, OWNERS, PROBE_LIMIT, READ_TRIES,
};
use crate::seqlock;
use crate::storage::address::AddressWord;
use crate::storage::entry::{Entry, Packed};
use crate::storage::extension::{Extension, ExtensionState, Mark, MarkBits};
use crate::storage::layout::{
    self, Geometry, H_GENERATION, H_HEARTBEAT, H_MOVED, H_POP, H_STALE_AFTER, LayoutError,
    OWNER_IDS, OWNER_NAME, OWNER_NAMES, S_HASH, S_KEY, S_NAME, S_SEQLOCK, SLOT, WORD,
};
use crate::storage::pop_state::{Condition, PopState};
use crate::sync::{AtomicU64, Ordering};

/// The result of a lookup.
// `freshness` is at the same offset in every variant, so it never overlaps a field of `entry`. An
// overlapping field would be written in pieces, and loading it whole would stall on those stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Lookup {
    /// The name is in the table.
    Found {
        /// The freshness of the table.
        freshness: Freshness,
        /// The origin's entry.
        entry: Entry,
    },
    /// The name is not in the table, because it was never configured or has been removed.
    NotInTable {
        /// The freshness of the table.
        freshness: Freshness,
    },
    /// Every attempt to read the entry collided with a write. Keep using the previous result.
    Busy {
        /// The freshness of the table.
        freshness: Freshness,
    },
}

impl Lookup {
    /// Returns the entry, if the name was found.
    #[must_use]
    pub const fn entry(&self) -> Option<Entry> {
        match self {
            Self::Found { entry, .. } => Some(*entry),
            Self::NotInTable { .. } | Self::Busy { .. } => None,
        }
    }

    /// Returns the freshness of the table at the time of the lookup.
    #[must_use]
    pub const fn freshness(&self) -> Freshness {
        match self {
            Self::Found { freshness, .. }
            | Self::NotInTable { freshness }
            | Self::Busy { freshness } => *freshness,
        }
    }
}

/// A lookup result that is still packed as in the table, so that it fits into registers.
#[derive(Clone, Copy)]
pub(crate) enum PackedLookup {
    /// The name's packed value, and the node ID of its owner.
    Found(Packed, u64),
    NotInTable,
    Busy,
}

impl PackedLookup {
    /// Unpacks this result into a [`Lookup`] with the given `freshness`.
    #[inline]
    pub(crate) fn unpack(self, freshness: Freshness) -> Lookup {
        match self {
            Self::Found(packed, owner) => match packed.to_entry(owner) {
                Some(entry) => Lookup::Found { entry, freshness },
                None => Lookup::NotInTable { freshness },
            },
            Self::NotInTable => Lookup::NotInTable { freshness },
            Self::Busy => Lookup::Busy { freshness },
        }
    }
}

/// Whether the writer's heartbeat is recent. A stale table keeps its verdicts, and the proxy
/// decides whether to trust them (fail static) or to use every origin (fail open).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// The age of the writer's last heartbeat in nanoseconds, or `u64::MAX` if there is no valid
    /// heartbeat.
    pub age_ns: u64,
    /// Whether the heartbeat's age is within the writer's `stale_after_ms` limit.
    pub fresh: bool,
}

/// The freshness of a table whose heartbeat is invalid or cannot be read.
pub(crate) const NO_HEARTBEAT: Freshness = Freshness {
    age_ns: u64::MAX,
    fresh: false,
};

/// A read-only view of a table's memory.
#[derive(Clone, Copy)]
pub struct View<'a> {
    words: &'a [AtomicU64],
    slots: &'a [[AtomicU64; SLOT]],
    seed: u64,
}

impl<'a> View<'a> {
    /// Validates the header in `words` and creates a view.
    ///
    /// # Errors
    /// Fails if `words` is not a complete table of this layout.
    pub fn new(words: &'a [AtomicU64]) -> Result<Self, LayoutError> {
        let load = |at: usize| words.get(at).map_or(0, |word| word.load(Ordering::Relaxed));
        let (geometry, seed) = Geometry::parse(&core::array::from_fn(load), words.len())?;
        Ok(Self::from_validated(words, geometry.slots, seed))
    }

    /// Creates a view without validating the header. `slots` and `seed` must come from an earlier
    /// validation of `words`.
    #[inline]
    pub(crate) fn from_validated(words: &'a [AtomicU64], slots: usize, seed: u64) -> Self {
        let slots = &words[layout::SLOTS..][..slots * SLOT];
        Self {
            words,
            slots: slots.as_chunks().0,
            seed,
        }
    }

    /// Looks up an origin by `name`. `now_ns` is the caller's `CLOCK_MONOTONIC` time.
    #[inline]
    #[must_use]
    pub fn get(&self, name: &[u8], now_ns: u64) -> Lookup {
        self.get_hashed(self.hash(name), name, now_ns)
    }

    /// Returns the hash of `name` in this file. Each file has its own seed.
    #[inline]
    #[must_use]
    pub fn hash(&self, name: &[u8]) -> u64 {
        layout::hash_name(self.seed, name)
    }

    /// Looks up an origin by its `name` and the precomputed [hash](Self::hash) of that name.
    #[inline]
    #[must_use]
    pub fn get_hashed(&self, hash: u64, name: &[u8], now_ns: u64) -> Lookup {
        self.get_packed(hash, name).unpack(self.freshness(now_ns))
    }

    /// Returns the freshness of the table at the `CLOCK_MONOTONIC` time `now_ns`.
    #[inline]
    #[must_use]
    pub fn freshness(&self, now_ns: u64) -> Freshness {
        let heartbeat = self.load_word(H_HEARTBEAT);
        if heartbeat == 0 || heartbeat > now_ns.saturating_add(CLOCK_SKEW_NS) {
            return NO_HEARTBEAT;
        }
        let age_ns = now_ns.saturating_sub(heartbeat);
        Freshness {
            age_ns,
            fresh: age_ns <= self.load_word(H_STALE_AFTER),
        }
    }

    /// Returns `true` if the writer has replaced this table file with a new one.
    #[inline]
    #[must_use]
    pub fn has_moved(&self) -> bool {
        self.load_word(H_MOVED) != 0
    }

    /// Returns the state of the POP.
    #[must_use]
    pub fn pop_state(&self) -> PopState {
        PopState::from_word(self.load_word(H_POP))
    }

    /// Returns the secret seed with which this file hashes names.
    pub(crate) const fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the file's generation, which increases by one each time the writer moves to a new
    /// file.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.load_word(H_GENERATION)
    }

    /// Returns the capacity and section sizes of the table.
    #[must_use]
    pub const fn geometry(&self) -> Geometry {
        let slots = self.slots.len();
        Geometry {
            capacity: slots / 2,
            slots,
            arena: self.words.len() - layout::SLOTS - slots * SLOT,
        }
    }

    /// Returns the number of hash table slots.
    #[must_use]
    pub const fn slot_count(&self) -> usize {
        self.slots.len()
    }

    /// Writes the name in `slot` to `name`, and returns its length and its entry. Returns `None` if
    /// the slot holds no current name.
    pub fn entry_at(&self, slot: usize, name: &mut [u8; NAME_BYTES]) -> Option<(usize, Entry)> {
        let slot = self.slots.get(slot)?;
        if slot[S_HASH].load(Ordering::Acquire) == 0 {
            return None;
        }
        let packed = self.read_value(slot)?;
        let entry = packed.to_entry(self.owner_id(packed))?;
        let length = self.copy_name(slot, name)?;
        Some((length, entry))
    }

    /// Returns all names with their entries, in no particular order.
    #[must_use]
    pub fn entries(&self) -> Vec<(Vec<u8>, Entry)> {
        let mut name = [0; NAME_BYTES];
        (0..self.slots.len())
            .filter_map(|slot| {
                let (length, entry) = self.entry_at(slot, &mut name)?;
                Some((name[..length].to_vec(), entry))
            })
            .collect()
    }

    /// Writes the member name of `owner` to `name` and returns its length, if the table records it.
    pub fn owner_name(
        &self,
        owner: NodeId,
        name: &mut [u8; watchfire_wire::limits::NODE_NAME_BYTES],
    ) -> Option<usize> {
        let index = (0..OWNERS).find(|&i| self.load_word(OWNER_IDS + i) == owner.0)?;
        let stored = &self.words[OWNER_NAMES + index * OWNER_NAME..][..OWNER_NAME];
        let length = usize::try_from(stored[0].load(Ordering::Acquire)).ok()?;
        if length == 0 || length > name.len() {
            return None;
        }
        copy_words_to_bytes(&stored[1..], &mut name[..length]);
        Some(length)
    }

    /// Loads the word at offset `at` of the header or owner directory, with acquire ordering.
    #[inline]
    pub(crate) fn load_word(&self, at: usize) -> u64 {
        self.words[at].load(Ordering::Acquire)
    }

    pub(crate) fn extension(&self) -> Result<Extension<'a>, ExtensionState> {
        Extension::find(self.words, self.slots.len())
    }

    /// Returns a hash of everything that can change the result of a lookup.
    pub(crate) fn version(&self, is_fresh: bool) -> u64 {
        let words = [
            u64::from(is_fresh),
            self.generation(),
            self.load_word(layout::H_ADOPTED),
            self.load_word(layout::H_WRITES),
        ];
        // The caller's lookups must not be reordered before the load of the write count.
        std::sync::atomic::fence(Ordering::Acquire);
        layout::hash_name(self.seed(), words.map(u64::to_le_bytes).as_flattened())
    }

    pub(crate) fn verify_extension(&self) -> ExtensionState {
        match self.extension() {
            Ok(it) if it.has_damaged_address(self.slots.len()) => ExtensionState::Damaged,
            Ok(_) => ExtensionState::Valid,
            Err(state) => state,
        }
    }

    /// Returns the address that the checks of the origin `name` probe, if the table records it.
    pub(crate) fn probed_address(&self, name: &[u8]) -> Option<AddressWord> {
        let slot = self.find_index(name)?;
        self.extension().ok()?.address(slot)
    }

    /// Returns whether the agent has marked the entry of `name`, or all entries, as not current.
    /// During a freeze, every entry counts as current.
    pub(crate) fn is_unverified(&self, name: &[u8]) -> Option<bool> {
        let extension = self.extension().ok()?;
        let slot = self.find_index(name)?;
        let is_marked =
            extension.is_catching_up() || extension.is_unverified(self.slots.len(), slot);
        Some(is_marked && self.pop_state().condition != Condition::Frozen)
    }

    /// Returns the bits of the avoided origins, unless there are none or the POP is frozen.
    pub(crate) fn avoided_bits(&self) -> Option<MarkBits<'a>> {
        let bits = MarkBits::find(Mark::Avoided, self.words, self.slots.len())?;
        (self.pop_state().condition != Condition::Frozen).then_some(bits)
    }

    pub(crate) fn is_avoided(&self, name: &[u8]) -> Option<bool> {
        Some(self.avoided_bits()?.contains(self.find_index(name)?))
    }

    pub(crate) fn has_mark(&self, name: &[u8], mark: Mark) -> Option<bool> {
        let bits = MarkBits::find(mark, self.words, self.slots.len())?;
        Some(bits.contains(self.find_index(name)?))
    }

    /// Returns the index of the slot of `name`. A removed name still has a slot.
    #[inline(always)]
    pub(crate) fn find_index(&self, name: &[u8]) -> Option<usize> {
        Some(self.index_of(self.find_slot(self.hash(name), name)?))
    }

    /// Returns the index of `slot`, which is one of this table's slots.
    pub(crate) fn index_of(&self, slot: &[AtomicU64; SLOT]) -> usize {
        (slot.as_ptr().addr() - self.slots.as_ptr().addr()) / (SLOT * WORD)
    }

    /// Returns the arena, which stores the names that are too long for a slot.
    pub(crate) fn arena(&self) -> &'a [AtomicU64] {
        &self.words[layout::SLOTS + self.slots.len() * SLOT..]
    }

    /// Returns all hash table slots, including the free ones.
    pub(crate) const fn slots(&self) -> &'a [[AtomicU64; SLOT]] {
        self.slots
    }

    /// Looks up `name` with a single read attempt. Returns `None` if a concurrent write interfered.
    #[inline(always)]
    pub(crate) fn try_get_packed(&self, hash: u64, name: &[u8]) -> Option<PackedLookup> {
        let Some(slot) = self.find_slot(hash, name) else {
            return Some(PackedLookup::NotInTable);
        };
        let (_, value) = seqlock::try_read(&slot[S_SEQLOCK..])?;
        let packed = Packed(value);
        Some(PackedLookup::Found(packed, self.owner_id(packed)))
    }

    /// Looks up `name` and returns the packed result. Retries up to [`READ_TRIES`] times if a
    /// concurrent write interferes.
    pub(crate) fn get_packed(&self, hash: u64, name: &[u8]) -> PackedLookup {
        let Some(slot) = self.find_slot(hash, name) else {
            return PackedLookup::NotInTable;
        };
        match self.read_value(slot) {
            Some(packed) => PackedLookup::Found(packed, self.owner_id(packed)),
            None => PackedLookup::Busy,
        }
    }

    /// Returns the slot of `name`, whose hash is `hash`. A removed name still has a slot.
    #[inline(always)]
    pub(crate) fn find_slot(&self, hash: u64, name: &[u8]) -> Option<&'a [AtomicU64; SLOT]> {
        if name.is_empty() {
            return None;
        }
        let mut at = layout::home_slot(hash, self.slots.len());
        for _ in 0..PROBE_LIMIT {
            let slot = &self.slots[at];
            let found = slot[S_HASH].load(Ordering::Acquire);
            if found == hash {
                // The loop ends here even if the name differs, so that its state stays in
                // registers. Two names rarely have the same hash.
                return if self.name_matches(slot, name) {
                    Some(slot)
                } else {
                    (*self).find_after_hash_collision(hash, name)
                };
            }
            if found == 0 {
                return None;
            }
            at += 1;
            if at == self.slots.len() {
                at = 0;
            }
        }
        None
    }

    /// Continues the search for the slot of `name` after a hash collision, in which a slot with the
    /// same `hash` held a different name.
    #[cold]
    #[inline(never)]
    fn find_after_hash_collision(self, hash: u64, name: &[u8]) -> Option<&'a [AtomicU64; SLOT]> {
        let home = layout::home_slot(hash, self.slots.len());
        let behind = self.slots[home..].iter().chain(&self.slots[..home]);
        behind
            .take(PROBE_LIMIT)
            .take_while(|slot| slot[S_HASH].load(Ordering::Acquire) != 0)
            .find(|slot| {
                slot[S_HASH].load(Ordering::Acquire) == hash && self.name_matches(slot, name)
            })
    }

    /// Reads the value in `slot`. Returns `None` if [`READ_TRIES`] attempts all collided with a
    /// write.
    pub(crate) fn read_value(&self, slot: &[AtomicU64; SLOT]) -> Option<Packed> {
        for _ in 0..READ_TRIES {
            if let Some((_, value)) = seqlock::try_read(&slot[S_SEQLOCK..]) {
                return Some(Packed(value));
            }
            core::hint::spin_loop();
        }
        None
    }

    /// Copies the name in `slot` to `name` and returns its length. Returns `None` if the stored
    /// length or offset is invalid.
    pub(crate) fn copy_name(
        &self,
        slot: &[AtomicU64; SLOT],
        name: &mut [u8; NAME_BYTES],
    ) -> Option<usize> {
        let (length, stored) = self.stored_name_words(slot)?;
        copy_words_to_bytes(stored, name.get_mut(..length)?);
        Some(length)
    }

    /// Returns the length of the name in `slot` and the words that hold it, either inline or in the
    /// arena.
    fn stored_name_words<'s>(
        &'s self,
        slot: &'s [AtomicU64; SLOT],
    ) -> Option<(usize, &'s [AtomicU64])> {
        let key = slot[S_KEY].load(Ordering::Relaxed);
        let length = (key & 0xffff) as usize;
        let words = length.div_ceil(WORD);
        let stored: &'s [AtomicU64] = if length <= INLINE_NAME_BYTES {
            slot.get(S_NAME..S_NAME + words)?
        } else {
            let at = (key >> 32) as usize;
            self.arena().get(at..at + words)?
        };
        Some((length, stored))
    }

    /// Returns whether the name in `slot` is exactly `name`.
    #[inline(always)]
    fn name_matches(&self, slot: &[AtomicU64; SLOT], name: &[u8]) -> bool {
        if name.len() > INLINE_NAME_BYTES {
            return self.long_name_matches(slot, name);
        }
        // The key of an inline name consists only of its length.
        slot[S_KEY].load(Ordering::Relaxed) == name.len() as u64
            && words_match_name(&slot[S_NAME..], name)
    }

    /// Returns whether the name in `slot` is exactly `name`, which is long enough to be in the
    /// arena.
    #[cold]
    #[inline(never)]
    fn long_name_matches(self, slot: &[AtomicU64; SLOT], name: &[u8]) -> bool {
        self.stored_name_words(slot)
            .is_some_and(|(length, stored)| length == name.len() && words_match_name(stored, name))
    }

    /// Returns the node ID of the owner of `packed`, or zero if the owner is unknown.
    #[inline]
    fn owner_id(&self, packed: Packed) -> u64 {
        match usize::from(packed.owner_index()) {
            owner @ 1..=OWNERS => self.load_word(OWNER_IDS + owner - 1),
            _ => 0,
        }
    }
}

/// Returns whether `stored` begins with the bytes of `name`. The caller has compared the lengths.
#[inline(always)]
fn words_match_name(stored: &[AtomicU64], name: &[u8]) -> bool {
    let (whole, tail) = name.as_chunks::<WORD>();
    // Returning at the first difference also keeps the compiled loop small, which suits short
    // names.
    for (word, bytes) in stored.iter().zip(whole) {
        if word.load(Ordering::Relaxed) != u64::from_le_bytes(*bytes) {
            return false;
        }
    }
    match stored.get(whole.len()) {
        Some(word) if !tail.is_empty() => {
            word.load(Ordering::Relaxed) == last_partial_word(name, tail)
        }
        _ => true,
    }
}

/// Returns `tail`, the last partial word of `name`, as a zero-padded little-endian word.
#[inline]
fn last_partial_word(name: &[u8], tail: &[u8]) -> u64 {
    // If the name has at least one whole word, one load of its last eight bytes is enough.
    if let Some(last) = name.last_chunk::<WORD>() {
        return u64::from_le_bytes(*last) >> (8 * (WORD - tail.len()));
    }
    tail.iter()
        .rev()
        .fold(0, |word, &byte| word << 8 | u64::from(byte))
}

/// Fills `bytes` from the little-endian contents of `words`.
fn copy_words_to_bytes(words: &[AtomicU64], bytes: &mut [u8]) {
    for (to, word) in bytes.chunks_mut(WORD).zip(words) {
        let word = word.load(Ordering::Relaxed).to_le_bytes();
        to.copy_from_slice(&word[..to.len()]);
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn names_with_the_same_hash_are_distinguished() {
        let geometry = Geometry::for_names(0, 0).expect("a small table");
        let words: Vec<AtomicU64> = (0..geometry.words()).map(|_| AtomicU64::new(0)).collect();
        for (to, word) in words.iter().zip(geometry.build_header(1, 9)) {
            to.store(word, Ordering::Relaxed);
        }
        // This hash maps to the last slot, so the search wraps around to the first.
        let hash = u64::MAX;
        let taken = [(geometry.slots - 1, b"one"), (0, b"two"), (1, b"six")];
        for (since_ms, (slot, name)) in taken.into_iter().enumerate() {
            let slot = &words[layout::SLOTS + slot * SLOT..][..SLOT];
            let entry = Entry {
                since_ms: since_ms as u64,
                ..Entry::default()
            };
            seqlock::write(&slot[S_SEQLOCK..], &Packed::new(&entry, 0).0);
            slot[S_KEY].store(name.len() as u64, Ordering::Relaxed);
            slot[S_NAME].store(last_partial_word(name, name), Ordering::Relaxed);
            slot[S_HASH].store(hash, Ordering::Release);
        }
        let view = View::new(&words).expect("it is a table");
        let since = |name: &[u8]| {
            let found = view.get_hashed(hash, name, 0).entry();
            found.map(|entry| entry.since_ms)
        };
        assert_eq!(
            [&b"one"[..], b"two", b"six"].map(since),
            [Some(0), Some(1), Some(2)]
        );
        assert_eq!(since(b"ten"), None);
    }
}

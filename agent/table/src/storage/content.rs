//! Writes the names, values and owners in one table file. This module only accesses memory. It does
//! not handle files or moves to a new file.
//!
//! Correctness depends on the order of the stores. A slot counts as free until its hash is stored,
//! and an owner is unknown until its ID is stored. Published data never changes, except for the
//! values, which use a [seqlock](crate::seqlock).

use std::collections::HashMap;
use std::ops::Deref;

use watchfire_wire::NodeId;
use watchfire_wire::limits::NODE_NAME_BYTES;

use crate::limits::{INLINE_NAME_BYTES, NAME_BYTES, OWNERS, PROBE_LIMIT};
use crate::seqlock;
use crate::storage::address::AddressWord;
use crate::storage::entry::{Entry, Packed};
use crate::storage::extension::{Extension, ExtensionState, Mark, MarkBits};
use crate::storage::layout::{
    self, Geometry, H_ARENA_USED, H_EXTENSION, H_LIVE, H_USED, H_WRITES, OWNER_IDS, OWNER_NAME,
    OWNER_NAMES, S_HASH, S_KEY, S_NAME, S_SEQLOCK, SLOT, WORD,
};
use crate::storage::view::View;
use crate::sync::{AtomicU64, Ordering};

/// The memory of one table file, and the writer's counts of the space that is in use.
#[derive(Debug)]
pub(crate) struct Content<R> {
    pub(crate) region: R,
    pub(crate) geometry: Geometry,
    /// The seed for hashing names in this file.
    seed: u64,
    /// The one-based index of each member in the file's owner directory, the list of members that
    /// entries refer to.
    pub(crate) owners: HashMap<NodeId, u16>,
    used: usize,
    /// The number of names in the table, excluding removed names.
    pub(crate) live: usize,
    arena_used: usize,
    /// Whether the end of the arena is reserved for the extension.
    has_extension: bool,
    /// The number of entries that are marked as not current.
    unverified: usize,
}

/// The reason why a name cannot be inserted into a table file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InsertError {
    /// The file has reached its capacity, which includes removed names.
    Slots,
    /// The arena, which stores names that are too long for a slot, has no room for the name.
    Arena,
    /// The [`PROBE_LIMIT`] slots that start at the name's hash position are all occupied.
    Crowded,
}

impl<R: Deref<Target = [AtomicU64]>> Content<R> {
    /// Creates an empty table in the zeroed `region` by writing the immutable part of the header.
    /// The arena must have room for the extension.
    pub(crate) fn create_empty(region: R, geometry: Geometry, generation: u64, seed: u64) -> Self {
        for (word, value) in region.iter().zip(geometry.build_header(generation, seed)) {
            word.store(value, Ordering::Relaxed);
        }
        Self::without_counts(region, geometry, seed, true)
    }

    fn without_counts(region: R, geometry: Geometry, seed: u64, has_extension: bool) -> Self {
        Self {
            region,
            geometry,
            seed,
            owners: HashMap::new(),
            used: 0,
            live: 0,
            arena_used: 0,
            has_extension,
            unverified: 0,
        }
    }

    /// Takes over the existing, verified table in `region`. Recounts the space in use, because the
    /// counts that a crashed writer stored may be out of date.
    pub(crate) fn adopt(region: R, geometry: Geometry, seed: u64) -> Self {
        let mut content = Self::without_counts(region, geometry, seed, false);
        let view = content.view();
        let (mut used, mut live, mut arena_used) = (0, 0, 0);
        for slot in view.slots() {
            if slot[S_HASH].load(Ordering::Relaxed) == 0 {
                continue;
            }
            used += 1;
            live += usize::from(holds_entry(&view, slot));
            let key = slot[S_KEY].load(Ordering::Relaxed);
            let length = (key & 0xffff) as usize;
            if length > INLINE_NAME_BYTES {
                arena_used = arena_used.max((key >> 32) as usize + length.div_ceil(WORD));
            }
        }
        let ids = (0..OWNERS).map(|i| NodeId(view.load_word(OWNER_IDS + i)));
        let owners = (1..).zip(ids).take_while(|(_, id)| id.0 != 0);
        content.owners = owners.map(|(index, id)| (id, index)).collect();
        (content.used, content.live, content.arena_used) = (used, live, arena_used);
        content.publish_counts();
        content.has_extension = arena_used + Extension::words_for(geometry.slots) <= geometry.arena;
        let view = content.view();
        if let Some(extension) = content.extension()
            && (view.verify_extension() != ExtensionState::Valid
                || view.extension().map(Extension::size_words) != Ok(extension.size_words()))
        {
            content.region[H_EXTENSION].store(0, Ordering::Release);
            extension.clear();
        }
        let slots = geometry.slots;
        let count =
            |it: Extension<'_>| (0..slots).filter(|&at| it.is_unverified(slots, at)).count();
        content.unverified = content.extension().map_or(0, count);
        for mark in Mark::ALL {
            // An avoidance ends with the probes of its agent, whereas a verdict stays in the table.
            let is_kept =
                mark != Mark::Avoided && MarkBits::find(mark, &content.region, slots).is_some();
            if !is_kept && let Some(bits) = content.mark_bits(mark) {
                bits.clear();
            }
        }
        content
    }

    /// Returns whether the arena has room for the extension and for the bits of all marks.
    pub(crate) fn has_marks(&self) -> bool {
        self.has_extension
            && self.arena_used + MarkBits::words_with_extension(self.geometry.slots)
                <= self.geometry.arena
    }

    fn mark_bits(&self, mark: Mark) -> Option<MarkBits<'_>> {
        let (extension, slots) = (self.extension()?, self.geometry.slots);
        (self.has_marks()).then(|| MarkBits::before(mark, extension, &self.region, slots))
    }

    /// Stores whether the origin `name` has `mark`. Does nothing if `name` has no slot.
    pub(crate) fn set_mark(&self, name: &[u8], mark: Mark, is_set: bool) {
        if let Some(index) = self.view().find_index(name)
            && let Some(bits) = self.mark_bits(mark)
            && bits.set(index, is_set)
        {
            self.record_write(Some(index));
        }
    }

    /// Returns the extension that this writer maintains, unless the arena has no room for one.
    pub(crate) fn extension(&self) -> Option<Extension<'_>> {
        (self.has_extension).then(|| Extension::at_end_of(&self.region, self.geometry.slots))
    }

    /// Makes readers use the extension, unless they already do. Call it after each change of the
    /// writer's identity. Returns the state that readers saw before.
    pub(crate) fn publish_extension(&self) -> ExtensionState {
        for bits in Mark::ALL.iter().filter_map(|&mark| self.mark_bits(mark)) {
            bits.publish(&self.region);
        }
        let Err(state) = self.view().extension() else {
            return ExtensionState::Valid;
        };
        if let Some(extension) = self.extension() {
            if state == ExtensionState::Damaged {
                extension.clear();
            }
            extension.publish(&self.region);
        }
        state
    }

    /// Copies the current names in `from`, and their owners, into this file. Removed names are
    /// skipped.
    ///
    /// # Errors
    /// Returns the hash of a name that could not be inserted. A different seed may succeed.
    pub(crate) fn copy_entries_from(&mut self, from: &Self) -> Result<(), u64> {
        let view = from.view();
        let mut name = [0; NAME_BYTES];
        for (index, slot) in view.slots().iter().enumerate() {
            if slot[S_HASH].load(Ordering::Relaxed) == 0 {
                continue;
            }
            let Some(packed) = view.read_value(slot).filter(|it| it.is_live()) else {
                continue;
            };
            let Some(length) = view.copy_name(slot, &mut name) else {
                continue;
            };
            let name = &name[..length];
            let owner = self.copy_owner_from(from, packed.owner_index());
            // Each file has its own seed, so the name must be hashed again.
            let hash = self.hash_name(name);
            let address = from.extension().and_then(|it| it.address(index));
            self.insert(hash, name, packed.with_owner(owner), address)
                .map_err(|_| hash)?;
            if (from.extension()).is_some_and(|it| it.is_unverified(from.geometry.slots, index)) {
                self.set_current(name, false);
            }
            for mark in Mark::ALL {
                if from.mark_bits(mark).is_some_and(|it| it.contains(index)) {
                    self.set_mark(name, mark, true);
                }
            }
        }
        Ok(())
    }

    /// Stores `entry` for `name`, and allocates a slot if the name has none. `owner` is the owner's
    /// index in the directory. Without an `address`, the name keeps its recorded address.
    pub(crate) fn set(
        &mut self,
        name: &[u8],
        entry: &Entry,
        owner: u16,
        address: Option<AddressWord>,
    ) -> Result<(), InsertError> {
        let hash = self.hash_name(name);
        let packed = Packed::new(entry, owner);
        if address.is_some() {
            self.set_address(name, address);
        }
        if self.update_existing(hash, name, packed).is_some() {
            return Ok(());
        }
        self.insert(hash, name, packed, address)
    }

    /// Stores the probed address of `name`. Returns `false` if the name has no slot.
    pub(crate) fn set_address(&self, name: &[u8], address: Option<AddressWord>) -> bool {
        let view = self.view();
        let Some(index) = view.find_index(name) else {
            return false;
        };
        let has_changed = (self.extension()).is_some_and(|it| it.set_address(index, address));
        if has_changed && holds_entry(&view, &view.slots()[index]) {
            self.record_write(Some(index));
        }
        true
    }

    /// Stores whether the entry of `name` is current. Does nothing if `name` has no slot.
    pub(crate) fn set_current(&mut self, name: &[u8], is_current: bool) {
        if let Some(index) = self.view().find_index(name) {
            self.set_slot_current(index, is_current);
        }
    }

    /// Marks every entry as not current.
    pub(crate) fn set_none_current(&mut self) {
        for index in 0..self.geometry.slots {
            let view = self.view();
            if holds_entry(&view, &view.slots()[index]) {
                self.set_slot_current(index, false);
            }
        }
    }

    fn set_slot_current(&mut self, index: usize, is_current: bool) {
        let slots = self.geometry.slots;
        if (self.extension()).is_some_and(|it| it.set_unverified(slots, index, !is_current)) {
            let change = if is_current { -1 } else { 1 };
            self.unverified = self.unverified.saturating_add_signed(change);
            self.record_write(Some(index));
        }
    }

    pub(crate) const fn are_all_current(&self) -> bool {
        self.unverified == 0
    }

    pub(crate) fn set_catching_up(&self, is_catching_up: bool) {
        if (self.extension()).is_some_and(|it| it.set_catching_up(is_catching_up)) {
            self.record_write(None);
        }
    }

    pub(crate) fn set_unreachable(&self, families: [bool; 2]) {
        if (self.extension()).is_some_and(|it| it.set_unreachable(families)) {
            self.record_write(None);
        }
    }

    /// Marks `name` as removed. Returns `true` if it was in the table.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let before = self.update_existing(self.hash_name(name), name, Packed::REMOVED);
        self.set_address(name, None);
        self.set_current(name, true);
        for mark in Mark::ALL {
            self.set_mark(name, mark, false);
        }
        before.is_some_and(Packed::is_live)
    }

    /// Returns the one-based directory index of `owner`, and adds the owner if necessary. Returns
    /// `None` if the owner is new and the directory is full.
    pub(crate) fn get_or_insert_owner(&mut self, owner: NodeId) -> Option<u16> {
        if let Some(&index) = self.owners.get(&owner) {
            return Some(index);
        }
        let at = self.owners.len();
        if at == OWNERS {
            return None;
        }
        self.region[OWNER_IDS + at].store(owner.0, Ordering::Release);
        let index = at as u16 + 1;
        self.owners.insert(owner, index);
        Some(index)
    }

    /// Stores `name` for the owner at the one-based `index`, unless the owner already has a name.
    pub(crate) fn set_owner_name(&self, index: u16, name: &str) {
        let Some(at) = usize::from(index).checked_sub(1) else {
            return;
        };
        let stored = &self.region[OWNER_NAMES + at * OWNER_NAME..][..OWNER_NAME];
        if stored[0].load(Ordering::Relaxed) == 0 {
            let name = &name.as_bytes()[..name.len().min(NODE_NAME_BYTES)];
            store_bytes(&stored[1..], name);
            stored[0].store(name.len() as u64, Ordering::Release);
        }
    }

    /// Returns a read-only view of this file.
    pub(crate) fn view(&self) -> View<'_> {
        View::from_validated(&self.region, self.geometry.slots, self.seed)
    }

    /// Returns the hash of `name` with this file's seed.
    pub(crate) fn hash_name(&self, name: &[u8]) -> u64 {
        layout::hash_name(self.seed, name)
    }

    /// Returns the number of arena words that long names occupy, excluding removed names.
    pub(crate) fn live_arena_words(&self) -> usize {
        let view = self.view();
        view.slots()
            .iter()
            .filter(|slot| holds_entry(&view, slot))
            .map(|slot| (slot[S_KEY].load(Ordering::Relaxed) & 0xffff) as usize)
            .filter(|&length| length > INLINE_NAME_BYTES)
            .map(|length| length.div_ceil(WORD))
            .sum()
    }

    /// Stores `packed` in the existing slot of `name` and returns the previous value. Returns
    /// `None` if the name has no slot.
    fn update_existing(&mut self, hash: u64, name: &[u8], packed: Packed) -> Option<Packed> {
        let view = self.view();
        let slot = view.find_slot(hash, name)?;
        let before = view.read_value(slot)?;
        if before == packed {
            return Some(before);
        }
        seqlock::write(&slot[S_SEQLOCK..], &packed.0);
        let index = view.index_of(slot);
        self.live = self.live + usize::from(packed.is_live()) - usize::from(before.is_live());
        self.record_write(Some(index));
        Some(before)
    }

    /// Allocates a slot for `name`, which must not have one yet, and stores `packed` in it.
    fn insert(
        &mut self,
        hash: u64,
        name: &[u8],
        packed: Packed,
        address: Option<AddressWord>,
    ) -> Result<(), InsertError> {
        if self.used == self.geometry.capacity {
            return Err(InsertError::Slots);
        }
        let view = self.view();
        let slots = view.slots();
        let home = layout::home_slot(hash, slots.len());
        let free = (0..PROBE_LIMIT)
            .map(|step| &slots[(home + step) % slots.len()])
            .find(|slot| slot[S_HASH].load(Ordering::Relaxed) == 0)
            .ok_or(InsertError::Crowded)?;

        let mut arena_used = self.arena_used;
        if name.len() <= INLINE_NAME_BYTES {
            store_bytes(&free[S_NAME..], name);
            free[S_KEY].store(name.len() as u64, Ordering::Relaxed);
        } else {
            let words = name.len().div_ceil(WORD);
            let reserved = self
                .extension()
                .map_or(0, |_| MarkBits::words_with_extension(self.geometry.slots));
            if arena_used + words + reserved > self.geometry.arena {
                return Err(InsertError::Arena);
            }
            store_bytes(&view.arena()[arena_used..arena_used + words], name);
            let key = (arena_used as u64) << 32 | name.len() as u64;
            free[S_KEY].store(key, Ordering::Relaxed);
            arena_used += words;
        }
        seqlock::write(&free[S_SEQLOCK..], &packed.0);
        let index = view.index_of(free);
        if let Some(extension) = self.extension() {
            extension.set_address(index, address);
        }
        // The hash is stored last, with release ordering. Until then, readers and a later writer
        // treat the slot as free.
        free[S_HASH].store(hash, Ordering::Release);

        self.arena_used = arena_used;
        self.used += 1;
        self.live += usize::from(packed.is_live());
        self.record_write(Some(index));
        Ok(())
    }

    /// Copies the ID and name of the owner at `index` in `from` into this file's directory. Returns
    /// its new index, or 0 if the owner is unknown or the directory is full.
    fn copy_owner_from(&mut self, from: &Self, index: u16) -> u16 {
        let Some(at) = usize::from(index).checked_sub(1).filter(|&at| at < OWNERS) else {
            return 0;
        };
        let owner = NodeId(from.region[OWNER_IDS + at].load(Ordering::Relaxed));
        if let Some(&index) = self.owners.get(&owner) {
            return index;
        }
        let Some(index) = self.get_or_insert_owner(owner) else {
            return 0;
        };
        let mut name = [0; NODE_NAME_BYTES];
        if let Some(length) = from.view().owner_name(owner, &mut name) {
            self.set_owner_name(index, &String::from_utf8_lossy(&name[..length]));
        }
        index
    }

    /// Logs a change of `slot`, or of every lookup, and increments the header's write count. Call it
    /// after storing the entry, so that a reader that sees the new count also sees the entry.
    fn record_write(&self, slot: Option<usize>) {
        let writes = &self.region[H_WRITES];
        let count = writes.load(Ordering::Relaxed).wrapping_add(1);
        if let Some(extension) = self.extension() {
            extension.log_change(self.geometry.slots, count, slot);
        }
        writes.store(count, Ordering::Release);
        self.publish_counts();
    }

    /// Stores the usage counts in the header, where readers find them as statistics.
    fn publish_counts(&self) {
        for (at, count) in [
            (H_USED, self.used),
            (H_LIVE, self.live),
            (H_ARENA_USED, self.arena_used * WORD),
        ] {
            self.region[at].store(count as u64, Ordering::Relaxed);
        }
    }
}

/// Returns whether `slot` has a name that has not been removed.
fn holds_entry(view: &View<'_>, slot: &[AtomicU64; SLOT]) -> bool {
    slot[S_HASH].load(Ordering::Relaxed) != 0 && view.read_value(slot).is_some_and(Packed::is_live)
}

/// Stores `bytes` in `words`, and fills the remainder with zeros.
fn store_bytes(words: &[AtomicU64], bytes: &[u8]) {
    let mut chunks = bytes.chunks(WORD);
    for word in words {
        let chunk = chunks.next().unwrap_or_default();
        let mut padded = [0; WORD];
        padded[..chunk.len()].copy_from_slice(chunk);
        word.store(u64::from_le_bytes(padded), Ordering::Relaxed);
    }
}

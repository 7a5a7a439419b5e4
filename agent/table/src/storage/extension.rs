//! The table's extension, which holds the data that the slots of layout 2 have no room for.
//!
//! The extension occupies the end of the arena, and is optional in layout 2. A writer can adopt the
//! table without maintaining it, for example if long names occupy its space. The extension therefore
//! names the adoption that maintains it, and readers ignore it after any other adoption.

use crate::limits::CHANGE_LOG_WRITES;
use crate::storage::address::AddressWord;
use crate::storage::layout::{self, H_ADOPTED, H_BOOT, H_EXTENSION, SLOT};
use crate::sync::{AtomicU64, Ordering};

const MAGIC: u64 = u64::from_le_bytes(*b"WFEXTEND");

// Word offsets within the extension. A later version appends its sections, and uses the rest of the
// extension's header.
const E_MAGIC: usize = 0;
const E_WORDS: usize = 1;
/// One bit per address family in which the server reaches no origin: 1 for IPv4, 2 for IPv6.
const E_UNREACHABLE: usize = 2;
/// 1 while the agent catches up after a stall, during which no entry is current.
const E_CATCHING_UP: usize = 3;
/// One word per [`Mark`]: the adoption tag of the writer that maintains its bits, above the number of set bits.
const E_MARKS: usize = 4;
/// One [`AddressWord`] per slot, followed by the change log, and by one bit per slot that is set if
/// its entry is not current.
const E_ADDRESSES: usize = 16;

/// The state of a table's extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExtensionState {
    /// The table's agent maintains the extension.
    Valid,
    /// The table's agent does not maintain the extension, for example because it had no room for it.
    Absent,
    /// The extension is invalid, so readers ignore it.
    Damaged,
}

/// The memory of a valid extension.
#[derive(Clone, Copy)]
pub(crate) struct Extension<'a>(&'a [AtomicU64]);

impl<'a> Extension<'a> {
    /// Returns the size of the extension of a table with `slots` slots, in words.
    pub(crate) const fn words_for(slots: usize) -> usize {
        Self::unverified_offset(slots) + slots.div_ceil(64)
    }

    /// Returns the offset of the bits that mark entries as not current, in words.
    const fn unverified_offset(slots: usize) -> usize {
        E_ADDRESSES + slots + CHANGE_LOG_WRITES
    }

    /// Returns the extension of the table `file`, which has `slots` slots, or why it has none.
    pub(crate) fn find(file: &'a [AtomicU64], slots: usize) -> Result<Self, ExtensionState> {
        let locator = file[H_EXTENSION].load(Ordering::Acquire);
        if locator == 0 || locator >> 32 != adoption_tag(file) {
            return Err(ExtensionState::Absent);
        }
        let start = locator as u32 as usize;
        let is_valid = |words: &&[AtomicU64]| {
            start >= layout::SLOTS + slots * SLOT
                && words.len() >= Self::words_for(slots)
                && words[E_MAGIC].load(Ordering::Relaxed) == MAGIC
                && words[E_WORDS].load(Ordering::Relaxed) == words.len() as u64
        };
        let words = file.get(start..).filter(is_valid);
        words.map(Self).ok_or(ExtensionState::Damaged)
    }

    /// Returns the last words of `file` as its extension, whatever they contain.
    pub(crate) fn at_end_of(file: &'a [AtomicU64], slots: usize) -> Self {
        Self(&file[file.len() - Self::words_for(slots)..])
    }

    pub(crate) const fn size_words(self) -> usize {
        self.0.len()
    }

    pub(crate) fn clear(self) {
        for word in self.0 {
            word.store(0, Ordering::Relaxed);
        }
    }

    /// Makes readers of `file` use this extension until the next adoption.
    pub(crate) fn publish(self, file: &[AtomicU64]) {
        self.0[E_MAGIC].store(MAGIC, Ordering::Relaxed);
        self.0[E_WORDS].store(self.0.len() as u64, Ordering::Relaxed);
        let start = (file.len() - self.0.len()) as u64;
        file[H_EXTENSION].store(adoption_tag(file) << 32 | start, Ordering::Release);
    }

    /// Returns whether the server reaches no origin, for IPv4 and for IPv6.
    pub(crate) fn unreachable(self) -> [bool; 2] {
        let word = self.0[E_UNREACHABLE].load(Ordering::Relaxed);
        [word & 1 != 0, word & 2 != 0]
    }

    /// Stores the value of [`unreachable`](Self::unreachable). Returns `true` if it has changed.
    pub(crate) fn set_unreachable(self, [ipv4, ipv6]: [bool; 2]) -> bool {
        let word = u64::from(ipv4) | u64::from(ipv6) << 1;
        self.0[E_UNREACHABLE].swap(word, Ordering::Relaxed) != word
    }

    /// Stores whether the agent is catching up after a stall. Returns `true` if that has changed.
    pub(crate) fn set_catching_up(self, is_catching_up: bool) -> bool {
        let word = u64::from(is_catching_up);
        self.0[E_CATCHING_UP].swap(word, Ordering::Release) != word
    }

    pub(crate) fn is_catching_up(self) -> bool {
        self.0[E_CATCHING_UP].load(Ordering::Acquire) == 1
    }

    /// Returns whether the entry in `slot` is marked as not current. The table has `slots` slots.
    pub(crate) fn is_unverified(self, slots: usize, slot: usize) -> bool {
        let word = &self.0[Self::unverified_offset(slots) + slot / 64];
        word.load(Ordering::Acquire) >> (slot % 64) & 1 == 1
    }

    /// Stores the value of [`is_unverified`](Self::is_unverified). Returns `true` if it has changed.
    pub(crate) fn set_unverified(self, slots: usize, slot: usize, is_unverified: bool) -> bool {
        let has_changed = self.is_unverified(slots, slot) != is_unverified;
        if has_changed {
            let word = &self.0[Self::unverified_offset(slots) + slot / 64];
            word.fetch_xor(1 << (slot % 64), Ordering::Release);
        }
        has_changed
    }

    /// Returns the probed address of the name in `slot`, if a valid one is recorded.
    pub(crate) fn address(self, slot: usize) -> Option<AddressWord> {
        AddressWord::from_stored(self.0[E_ADDRESSES + slot].load(Ordering::Relaxed))
    }

    /// Stores the probed address of the name in `slot`. Returns `true` if it has changed.
    pub(crate) fn set_address(self, slot: usize, address: Option<AddressWord>) -> bool {
        let word = address.map_or(0, AddressWord::to_stored);
        self.0[E_ADDRESSES + slot].swap(word, Ordering::Relaxed) != word
    }

    /// Records in the change log that the write with the number `write` changed `slot`, or every
    /// lookup if `slot` is `None`. The table has `slots` slots.
    pub(crate) fn log_change(self, slots: usize, write: u64, slot: Option<usize>) {
        let word = write << 32 | slot.map_or(0, |it| it as u64 + 1);
        self.log_word(slots, write).store(word, Ordering::Relaxed);
    }

    /// Returns the slot that the write with the number `write` changed. Returns `None` if the write
    /// affected every lookup, or if a later write has replaced its record.
    pub(crate) fn changed_slot(self, slots: usize, write: u64) -> Option<usize> {
        let word = self.log_word(slots, write).load(Ordering::Relaxed);
        let slot = (word as u32 as usize).checked_sub(1)?;
        (word >> 32 == u64::from(write as u32)).then_some(slot)
    }

    fn log_word(self, slots: usize, write: u64) -> &'a AtomicU64 {
        &self.0[E_ADDRESSES + slots + (write % CHANGE_LOG_WRITES as u64) as usize]
    }

    /// Returns `true` if the address of one of the `slots` slots fails its checksum.
    pub(crate) fn has_damaged_address(self, slots: usize) -> bool {
        let words = self.0[E_ADDRESSES..][..slots].iter();
        let mut words = words.map(|word| word.load(Ordering::Relaxed));
        words.any(|word| word != 0 && AddressWord::from_stored(word).is_none())
    }
}

/// A property of an entry that has no flag, because a writer of layout 2 takes an unknown flag for damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    Avoided,
    /// The origin is degraded or Down by a check that was guessed.
    GuessedCheck,
    /// A proxy has declared the origin's check.
    Declared,
}

impl Mark {
    pub(crate) const ALL: [Self; 3] = [Self::Avoided, Self::GuessedCheck, Self::Declared];
}

/// One bit per slot that is set if its entry has a certain [`Mark`].
///
/// The bits precede the extension. Long names can occupy their space while the extension still fits, so they
/// have their own adoption tag.
#[derive(Clone, Copy)]
pub(crate) struct MarkBits<'a> {
    state: &'a AtomicU64,
    bits: &'a [AtomicU64],
}

impl<'a> MarkBits<'a> {
    /// Returns the size of the bits of all marks and of the extension of a table with `slots` slots, in words.
    pub(crate) const fn words_with_extension(slots: usize) -> usize {
        Mark::ALL.len() * slots.div_ceil(64) + Extension::words_for(slots)
    }

    /// Returns the words for `mark` before the `extension` of `file`, whatever they contain.
    pub(crate) fn before(
        mark: Mark,
        extension: Extension<'a>,
        file: &'a [AtomicU64],
        slots: usize,
    ) -> Self {
        let words = slots.div_ceil(64);
        let end = file.len() - extension.size_words() - mark as usize * words;
        Self {
            state: &extension.0[E_MARKS + mark as usize],
            bits: &file[end - words..end],
        }
    }

    /// Returns the bits of `mark` in `file`, if its current writer has set any.
    pub(crate) fn find(mark: Mark, file: &'a [AtomicU64], slots: usize) -> Option<Self> {
        let found = Self::before(mark, Extension::find(file, slots).ok()?, file, slots);
        let state = found.state.load(Ordering::Acquire);
        (state as u32 > 0 && state >> 32 == adoption_tag(file)).then_some(found)
    }

    pub(crate) fn clear(self) {
        self.state.store(0, Ordering::Release);
        self.bits
            .iter()
            .for_each(|word| word.store(0, Ordering::Relaxed));
    }

    /// Makes readers of `file` use these bits until the next adoption.
    pub(crate) fn publish(self, file: &[AtomicU64]) {
        let tag = adoption_tag(file);
        if self.state.load(Ordering::Relaxed) >> 32 != tag {
            let words = self.bits.iter().map(|word| word.load(Ordering::Relaxed));
            let count: u32 = words.map(u64::count_ones).sum();
            self.state
                .store(tag << 32 | u64::from(count), Ordering::Release);
        }
    }

    pub(crate) fn contains(self, slot: usize) -> bool {
        self.bits[slot / 64].load(Ordering::Acquire) >> (slot % 64) & 1 == 1
    }

    /// Stores the bit of `slot`. Returns `true` if it has changed.
    pub(crate) fn set(self, slot: usize, is_set: bool) -> bool {
        let has_changed = self.contains(slot) != is_set;
        if has_changed {
            self.bits[slot / 64].fetch_xor(1 << (slot % 64), Ordering::Release);
            self.state
                .fetch_add(if is_set { 1 } else { u64::MAX }, Ordering::Release);
        }
        has_changed
    }
}

/// Returns 32 bits that differ between two adoptions of the table `file`.
fn adoption_tag(file: &[AtomicU64]) -> u64 {
    let words = [H_ADOPTED, H_BOOT].map(|at| file[at].load(Ordering::Relaxed).to_le_bytes());
    layout::hash_name(0, words.as_flattened()) >> 32
}

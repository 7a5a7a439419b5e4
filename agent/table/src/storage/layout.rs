//! The offsets and sizes of table layout version 2, in 8-byte words.
//!
//! `LAYOUT.md` specifies the same layout in bytes. This module does not access the table's memory.
//! The numbers never change within one layout version.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::limits::{CAPACITY_MAX, CAPACITY_MIN, INLINE_NAME_BYTES, OWNERS};

#[cfg(target_endian = "big")]
compile_error!("the table format is little-endian and requires a little-endian host");

/// The first eight bytes of every table.
pub const MAGIC: [u8; 8] = *b"WATCHFIR";
/// The layout version that this crate reads and writes.
pub const VERSION: u64 = 2;

/// The size of a word, in bytes.
pub const WORD: usize = 8;
/// The size of a page, in words. A table file consists of whole pages.
const PAGE: usize = 4096 / WORD;

// The immutable part of the header.
pub(crate) const H_MAGIC: usize = 0;
pub(crate) const H_VERSION: usize = 1;
pub(crate) const H_FILE_BYTES: usize = 2;
pub(crate) const H_SEED: usize = 3;
pub(crate) const H_ARENA_BYTES: usize = 4;
pub(crate) const H_CAPACITY: usize = 5;
pub(crate) const H_GENERATION: usize = 6;
pub(crate) const H_CHECK: usize = 7;
// The cache line that every lookup reads and every heartbeat writes.
pub(crate) const H_HEARTBEAT: usize = 8;
pub(crate) const H_MOVED: usize = 9;
pub(crate) const H_STALE_AFTER: usize = 10;
// The state of the POP, as encoded in `pop_state`.
pub(crate) const H_POP: usize = 11;
// The location of the extension, as encoded in `extension`.
pub(crate) const H_EXTENSION: usize = 12;
// The identity of the writer.
pub(crate) const H_NODE: usize = 16;
pub(crate) const H_EPOCH: usize = 17;
pub(crate) const H_BOOT: usize = 18;
pub(crate) const H_PID: usize = 19;
pub(crate) const H_ADOPTED: usize = 20;
// The writer's statistics. The correctness of lookups does not depend on them.
pub(crate) const H_WRITES: usize = 24;
pub(crate) const H_USED: usize = 25;
pub(crate) const H_LIVE: usize = 26;
pub(crate) const H_ARENA_USED: usize = 27;
pub(crate) const H_RATE: usize = 28;

/// The size of the header, in words.
pub(crate) const HEADER: usize = PAGE;
/// The word offset of the array of owner IDs.
pub(crate) const OWNER_IDS: usize = HEADER;
/// The word offset of the array of owner names.
pub(crate) const OWNER_NAMES: usize = OWNER_IDS + OWNERS;
/// The size of one owner name entry, in words. The entry holds the name's length and then its
/// bytes.
pub(crate) const OWNER_NAME: usize = 1 + watchfire_wire::limits::NODE_NAME_BYTES / WORD;
/// The word offset of the first slot.
pub(crate) const SLOTS: usize = OWNER_NAMES + OWNERS * OWNER_NAME;

/// The size of one slot, in words. A slot occupies two cache lines.
pub(crate) const SLOT: usize = 16;
/// The word offset, within a slot, of the name's hash. The hash is zero while the slot is free.
pub(crate) const S_HASH: usize = 0;
/// The word offset, within a slot, of the key, which holds the name's length and the arena offset
/// of a long name.
pub(crate) const S_KEY: usize = 1;
/// The word offset, within a slot, of the [seqlock](crate::seqlock) that holds the value.
pub(crate) const S_SEQLOCK: usize = 2;
/// The word offset, within a slot, of the bytes of a name that is stored inline.
pub(crate) const S_NAME: usize = 7;

const _: () = assert!(SLOT - S_NAME == INLINE_NAME_BYTES / WORD);
const _: () = assert!(SLOTS.is_multiple_of(SLOT));

/// Returns the hash of the origin `name` in a table with the given `seed`. The hash is never zero.
/// An attacker who can only choose names does not know the seed, and so cannot force collisions.
#[inline]
#[must_use]
pub fn hash_name(seed: u64, name: &[u8]) -> u64 {
    // Zero marks a free slot. Mapping it to 1 is safe, because lookups also compare the full name.
    xxh3_64_with_seed(name, seed).max(1)
}

/// The reason why a region of memory is not a valid table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// The data does not start with the table's magic number.
    #[error("the file does not start with the table's magic number")]
    Foreign,
    /// The table has this unsupported layout version.
    #[error("the layout version is {0}, but this program supports version {VERSION}")]
    OtherVersion(u64),
    /// The table is damaged, and the string describes the damage.
    #[error("{0}")]
    Corrupt(&'static str),
}

/// The capacity and section sizes of one table file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    /// The number of names, including removed names, that fit before the writer moves to a new
    /// file.
    pub(crate) capacity: usize,
    /// The number of slots. It is twice the capacity, so that the load factor never exceeds 0.5.
    pub(crate) slots: usize,
    /// The size of the arena, which holds the long names, in words.
    pub(crate) arena: usize,
}

impl Geometry {
    /// Returns the geometry of a table for `capacity` names, or `None` if the table would be too
    /// large. The arena has at least `arena_words` words, and at least enough for an eighth of the
    /// names to be long.
    #[must_use]
    pub fn for_names(capacity: usize, arena_words: usize) -> Option<Self> {
        if capacity > CAPACITY_MAX {
            return None;
        }
        let capacity = capacity.max(CAPACITY_MIN);
        let slots = capacity * 2;
        let wanted = (capacity * 4).max(arena_words);
        // The arena also receives the remainder of the last page.
        let total = (SLOTS + slots * SLOT + wanted).next_multiple_of(PAGE);
        let arena = total - SLOTS - slots * SLOT;
        // A reader stores the file's size in words in 32 bits.
        (total <= u32::MAX as usize).then_some(Self {
            capacity,
            slots,
            arena,
        })
    }

    /// Returns the size of the whole file, in words.
    #[must_use]
    pub const fn words(self) -> usize {
        SLOTS + self.slots * SLOT + self.arena
    }

    /// Builds the immutable part of the header, including its checksum.
    pub(crate) fn build_header(self, generation: u64, seed: u64) -> [u64; 8] {
        let mut header = [0; 8];
        header[H_MAGIC] = u64::from_le_bytes(MAGIC);
        header[H_VERSION] = VERSION;
        header[H_FILE_BYTES] = (self.words() * WORD) as u64;
        header[H_SEED] = seed;
        header[H_ARENA_BYTES] = (self.arena * WORD) as u64;
        header[H_CAPACITY] = self.capacity as u64;
        header[H_GENERATION] = generation;
        header[H_CHECK] = header_checksum(&header);
        header
    }

    /// Parses the immutable `header` of a file that is `words` words long, and returns the geometry
    /// and the hash seed.
    ///
    /// # Errors
    /// Fails if the magic number, version, checksum or sizes are invalid.
    pub(crate) fn parse(header: &[u64; 8], words: usize) -> Result<(Self, u64), LayoutError> {
        if header[H_MAGIC] != u64::from_le_bytes(MAGIC) {
            return Err(LayoutError::Foreign);
        }
        if header[H_VERSION] != VERSION {
            return Err(LayoutError::OtherVersion(header[H_VERSION]));
        }
        if header[H_CHECK] != header_checksum(header) {
            return Err(LayoutError::Corrupt("the header checksum does not match"));
        }
        if header[H_FILE_BYTES] != (words * WORD) as u64 {
            return Err(LayoutError::Corrupt(
                "the file is shorter or longer than the size in its header",
            ));
        }
        let capacity = usize::try_from(header[H_CAPACITY]).unwrap_or(usize::MAX);
        let arena = usize::try_from(header[H_ARENA_BYTES]).unwrap_or(usize::MAX) / WORD;
        Self::for_names(capacity, arena)
            .filter(|g| {
                g.words() == words
                    && g.capacity == capacity
                    && (g.arena * WORD) as u64 == header[H_ARENA_BYTES]
            })
            .map(|geometry| (geometry, header[H_SEED]))
            .ok_or(LayoutError::Corrupt(
                "the sizes in the header are inconsistent",
            ))
    }
}

/// Returns the index of the first slot that a lookup of `hash` examines, in a table of `slots`
/// slots.
#[inline]
pub(crate) const fn home_slot(hash: u64, slots: usize) -> usize {
    ((hash as u128 * slots as u128) >> 64) as usize
}

/// Returns the checksum of the immutable part of the header, excluding the checksum word itself.
fn header_checksum(header: &[u64; 8]) -> u64 {
    xxh3_64(header.map(u64::to_le_bytes)[..H_CHECK].as_flattened())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_round_trip_and_every_flipped_bit_is_found() {
        let geometry = Geometry::for_names(1_000, 0).expect("a small table");
        let header = geometry.build_header(7, 99);
        let parsed = Geometry::parse(&header, geometry.words());
        assert_eq!(parsed, Ok((geometry, 99)));
        for bit in 0..8 * 64 {
            let mut bad = header;
            bad[bit / 64] ^= 1 << (bit % 64);
            assert!(Geometry::parse(&bad, geometry.words()).is_err());
        }
        assert!(Geometry::parse(&header, geometry.words() - PAGE).is_err());
    }

    #[test]
    fn sizes_are_whole_pages_and_the_capacity_is_limited() {
        for capacity in [0, 1, 63, 64, 100_000, CAPACITY_MAX] {
            let geometry = Geometry::for_names(capacity, 0).expect("within the limits");
            assert!(geometry.words().is_multiple_of(PAGE));
            assert!(geometry.capacity >= capacity);
        }
        assert_eq!(Geometry::for_names(CAPACITY_MAX + 1, 0), None);
    }

    #[test]
    fn the_documented_offsets_are_the_real_ones() {
        assert_eq!(OWNER_IDS * WORD, 4_096);
        assert_eq!(OWNER_NAMES * WORD, 12_288);
        assert_eq!(OWNER_NAME * WORD, 72);
        assert_eq!(SLOTS * WORD, 86_016);
        assert_eq!(SLOT * WORD, 128);
        let header = [
            (H_HEARTBEAT, 64),
            (H_MOVED, 72),
            (H_STALE_AFTER, 80),
            (H_POP, 88),
            (H_EXTENSION, 96),
            (H_NODE, 128),
            (H_EPOCH, 136),
            (H_BOOT, 144),
            (H_PID, 152),
            (H_ADOPTED, 160),
            (H_WRITES, 192),
            (H_USED, 200),
            (H_LIVE, 208),
            (H_ARENA_USED, 216),
            (H_RATE, 224),
        ];
        for (word, offset) in header {
            assert_eq!(word * WORD, offset);
        }
        assert_eq!(H_SEED * WORD, 24);
        assert_eq!((S_SEQLOCK * WORD, S_NAME * WORD), (16, 56));
    }
}

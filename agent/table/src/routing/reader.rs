//! A handle for reading a table, which any number of threads can share.
//!
//! A lookup takes no lock, allocates nothing, reads no clock and makes no system call. There are
//! two exceptions: the writer has moved to a new file, or the table is stale. In those cases one
//! lookup checks the path for a new file, while concurrent lookups continue in the old file.
//!
//! One thread can replace the mapping while others read, because the handle stores its address and
//! sizes in a [seqlock], like an entry. An old file is released by mapping zeros over its address
//! range, so a lookup in progress never faults. That lookup detects the change when it finishes,
//! and restarts.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use nix::errno::Errno;
use watchfire_wire::NodeId;

use crate::limits::{
    CAPACITY_MAX, FOLLOW_MOVED_NS, FOLLOW_STALE_NS, MAPPED_RANGES_MAX, MOVE_TRIES, NAME_BYTES,
};
use crate::routing::rule::{self, PoolRule, StalePolicy, Usage};
use crate::seqlock;
use crate::storage::entry::Entry;
use crate::storage::error::{TableError, failed_to};
use crate::storage::extension::ExtensionState;
use crate::storage::file::{self, FileId};
use crate::storage::layout;
use crate::storage::mapping::{self, Access, Mapping};
use crate::storage::pop_state::PopState;
use crate::storage::verify::{Stat, Verification};
use crate::storage::view::{Freshness, Lookup, NO_HEARTBEAT, PackedLookup, View};
use crate::sync::{AtomicU64, Ordering};

/// A read-only handle to a table. Share it between threads by reference.
#[derive(Debug)]
pub struct Reader {
    handle: MappingSeqlock,
    /// The earliest `CLOCK_MONOTONIC` times, in nanoseconds, at which the reader may next check its
    /// path for a new table file. Index 0 applies if the writer has moved to another file, and
    /// index 1 if the table is stale.
    next_check_ns: [AtomicU64; 2],
    mappings: Mutex<Mappings>,
}

/// A seqlock that publishes the current mapping's address, sizes and hash seed, in one cache line.
/// The sizes are the length in words and, in the upper 32 bits, the number of slots.
#[derive(Debug)]
#[repr(align(64))]
struct MappingSeqlock([AtomicU64; seqlock::words_needed(3)]);

/// The reader's mappings. Only the thread that switches to a new file accesses this state.
#[derive(Debug)]
struct Mappings {
    path: PathBuf,
    /// The currently mapped file.
    file: FileId,
    ranges: Vec<Mapping>,
    /// The index in `ranges` of the range that maps the current file.
    active: usize,
}

/// The position of an iteration with [`Reader::next`]. Start with the default value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Cursor {
    /// The generation number of the table file that is being iterated, or zero before the first
    /// call to `Reader::next`.
    pub generation: u64,
    /// The next slot to visit.
    pub slot: u64,
}

/// The error for an iteration during which the writer moved to another file. Restart the iteration
/// with a new cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moved;

impl Reader {
    /// Opens the table at `path`.
    ///
    /// # Errors
    /// Fails if the file does not exist, cannot be read, has unsafe ownership or permissions, or is
    /// not a valid table of a supported layout.
    pub fn open(path: &Path) -> Result<Self, TableError> {
        Self::open_with(path, Access::Read)
    }

    /// Opens the table like [`open`](Self::open), but maps each page at its first use. This suits a
    /// reader that makes few lookups, and tolerates page faults in them.
    ///
    /// # Errors
    /// Fails like `open`.
    #[doc(hidden)]
    pub fn open_unpopulated(path: &Path) -> Result<Self, TableError> {
        Self::open_with(path, Access::ReadUnpopulated)
    }

    fn open_with(path: &Path, access: Access) -> Result<Self, TableError> {
        let (file, words, id) = open_table(path)?;
        let range = Mapping::map_file(&file, words, access).map_err(failed_to("map", path))?;
        let handle = MappingSeqlock(Default::default());
        handle.publish(&range, words, path)?;
        let mut ranges = Vec::with_capacity(MAPPED_RANGES_MAX);
        ranges.push(range);
        Ok(Self {
            handle,
            next_check_ns: Default::default(),
            mappings: Mutex::new(Mappings {
                path: path.to_owned(),
                file: id,
                ranges,
                active: 0,
            }),
        })
    }

    /// Looks up an origin by `name`. `now_ns` is the caller's `CLOCK_MONOTONIC` time.
    #[inline]
    #[must_use]
    pub fn get(&self, name: &[u8], now_ns: u64) -> Lookup {
        if let Some(found) = self.get_fast_path(name, now_ns) {
            return found;
        }
        // Build the `Lookup` here on the slow path too. If the call returned it, the compiler would
        // keep the result in memory on the fast path as well.
        let (raw, freshness) = self.get_slow_path(name, now_ns);
        raw.unpack(freshness)
    }

    /// Returns whether to use the origin `name`, according to the [routing rule](crate::rule).
    #[inline]
    #[must_use]
    pub fn usage(&self, name: &[u8], now_ns: u64, when_stale: StalePolicy) -> Usage {
        rule::usage(Some(&self.get(name, now_ns)), when_stale)
    }

    /// Decides whether to use each origin of a pool, and writes one result to `usages` for each of
    /// `names`. Returns `true` if the pool is in panic mode (see [`PoolRule`]).
    ///
    /// # Panics
    /// Panics if `usages` is shorter than `names`.
    pub fn pool(
        &self,
        names: &[&[u8]],
        now_ns: u64,
        rule: &PoolRule,
        usages: &mut [Usage],
    ) -> bool {
        let usages = &mut usages[..names.len()];
        rule::pool(rule, |at| Some(self.get(names[at], now_ns)), usages)
    }

    /// Returns the state of the POP. A stale table returns the last state that was written.
    #[must_use]
    pub fn pop_state(&self) -> PopState {
        self.read_consistent(|view| view.pop_state())
            .unwrap_or_default()
    }

    /// Returns whether the writer's heartbeat is recent, and its age.
    #[must_use]
    pub fn freshness(&self, now_ns: u64) -> Freshness {
        self.read_consistent(|view| self.check_freshness_and_follow(view, now_ns))
            .unwrap_or(NO_HEARTBEAT)
    }

    /// Switches to the writer's current file without waiting for a lookup to do so. Returns `true`
    /// if the file had changed.
    ///
    /// # Errors
    /// Fails if the current file cannot be opened. The handle then stays on the old file.
    pub fn refresh(&self) -> Result<bool, TableError> {
        match self.mappings.try_lock() {
            Ok(mut mappings) => mappings.switch_to_current_file(&self.handle),
            // Another thread is already switching to the new file.
            Err(_) => Ok(false),
        }
    }

    /// Advances `cursor`, writes the next origin's name to `name`, and returns the name's length
    /// and the entry. Returns `None` at the end of the table.
    ///
    /// # Errors
    /// Fails if the writer has moved to another file since the iteration began.
    pub fn next(
        &self,
        cursor: &mut Cursor,
        name: &mut [u8; NAME_BYTES],
    ) -> Result<Option<(usize, Entry)>, Moved> {
        let step = self.read_consistent(|view| {
            let generation = view.generation();
            if cursor.generation != 0 && cursor.generation != generation {
                return Err(Moved);
            }
            let first = usize::try_from(cursor.slot).unwrap_or(usize::MAX);
            let found = (first..view.slot_count())
                .find_map(|slot| view.entry_at(slot, name).map(|found| (slot, found)));
            let slot = found.map_or(view.slot_count(), |(slot, _)| slot + 1);
            let next = Cursor {
                generation,
                slot: slot as u64,
            };
            Ok((next, found.map(|(_, found)| found)))
        });
        let (next, found) = step.ok_or(Moved)??;
        *cursor = next;
        Ok(found)
    }

    /// Returns all names with their entries, in no particular order. All come from the same file.
    #[must_use]
    pub fn entries(&self) -> Vec<(Vec<u8>, Entry)> {
        self.read_consistent(|view| view.entries())
            .unwrap_or_default()
    }

    /// Returns the member name of `owner`, if the table records it.
    #[must_use]
    pub fn owner_name(&self, owner: NodeId) -> Option<String> {
        let mut name = [0; watchfire_wire::limits::NODE_NAME_BYTES];
        let length = self.owner_name_into(owner, &mut name)?;
        Some(String::from_utf8_lossy(&name[..length]).into_owned())
    }

    /// Writes the member name of `owner` to `name` and returns its length. Unlike
    /// [`Reader::owner_name`], this method does not allocate.
    pub fn owner_name_into(
        &self,
        owner: NodeId,
        name: &mut [u8; watchfire_wire::limits::NODE_NAME_BYTES],
    ) -> Option<usize> {
        self.read_consistent(|view| view.owner_name(owner, name))?
    }

    /// Returns the writer's count of written values, which a caller can poll to detect changes. The
    /// count continues when a new writer adopts the table, and restarts if it creates a new one.
    #[must_use]
    #[doc(hidden)]
    pub fn writes(&self) -> u64 {
        self.read_consistent(|view| view.load_word(layout::H_WRITES))
            .unwrap_or(0)
    }

    /// Returns a value that changes with each write, and when the writer moves to another file or is
    /// replaced. Unlike the [version](Self::version), it needs no time and ignores the freshness.
    #[inline]
    pub(crate) fn change_stamp(&self) -> u64 {
        let Some((view, _)) = self.current_view() else {
            return u64::MAX;
        };
        // A concurrent switch of files can only cause a needless poll.
        let writer = view.load_word(layout::H_ADOPTED) ^ view.load_word(layout::H_MOVED) << 48;
        view.load_word(layout::H_WRITES).wrapping_add(writer)
    }

    /// Returns a non-zero value that changes whenever the result of a lookup may have changed:
    /// after a write, a move to another file, a restart of the agent, or a change of freshness.
    ///
    /// Read the version before the lookups whose results you cache, and repeat them when it
    /// differs. Like a lookup, this method follows the writer to a new file. An agent that is
    /// suspended in the middle of a write delays the change until the table becomes stale.
    /// A [`Tracker`](crate::Tracker) also finds out which pools a write has affected.
    #[must_use]
    pub fn version(&self, now_ns: u64) -> u64 {
        let version = self.read_consistent(|view| {
            view.version(self.check_freshness_and_follow(view, now_ns).fresh)
        });
        version.unwrap_or(now_ns).max(1)
    }

    /// Computes the table's statistics by scanning every slot.
    #[must_use]
    #[doc(hidden)]
    pub fn stat(&self, now_ns: u64) -> Option<Stat> {
        self.read_consistent(|view| Stat::compute(view, now_ns))
    }

    /// Checks the invariants of the table layout.
    #[must_use]
    #[doc(hidden)]
    pub fn verify(&self) -> Option<Verification> {
        self.read_consistent(Verification::verify)
    }

    /// Returns the state of the table's extension, which records the probed addresses. Without a
    /// valid extension, servers match origins by name alone.
    #[must_use]
    #[doc(hidden)]
    pub fn extension_state(&self) -> ExtensionState {
        let state =
            self.read_consistent(|view| view.extension().err().unwrap_or(ExtensionState::Valid));
        state.unwrap_or(ExtensionState::Absent)
    }

    /// Returns the [state of the extension](Self::extension_state) after checking all its contents.
    #[must_use]
    #[doc(hidden)]
    pub fn verify_extension(&self) -> ExtensionState {
        let state = self.read_consistent(|view| view.verify_extension());
        state.unwrap_or(ExtensionState::Absent)
    }

    /// Performs the fast path, which serves almost every lookup. Returns `None` if the table is
    /// stale or has moved, or if a concurrent write or file switch interfered.
    #[inline(always)]
    fn get_fast_path(&self, name: &[u8], now_ns: u64) -> Option<Lookup> {
        let (view, seen) = self.current_view()?;
        let freshness = view.freshness(now_ns);
        if !freshness.fresh || view.has_moved() {
            return None;
        }
        let found = view
            .try_get_packed(view.hash(name), name)?
            .unpack(freshness);
        seqlock::is_unchanged(&self.handle.0, seen).then_some(found)
    }

    /// Performs the slow path of a lookup, which retries after a concurrent write or file switch,
    /// and checks for a new file if the table has moved or is stale.
    #[cold]
    #[inline(never)]
    fn get_slow_path(&self, name: &[u8], now_ns: u64) -> (PackedLookup, Freshness) {
        self.read_consistent(|view| {
            let found = view.get_packed(view.hash(name), name);
            (found, self.check_freshness_and_follow(view, now_ns))
        })
        .unwrap_or((PackedLookup::Busy, NO_HEARTBEAT))
    }

    /// Calls `read` on the current file, and repeats the call if the reader switched files
    /// meanwhile. Returns `None` after [`MOVE_TRIES`] attempts.
    pub(crate) fn read_consistent<T>(&self, mut read: impl FnMut(&View<'_>) -> T) -> Option<T> {
        for _ in 0..MOVE_TRIES {
            let Some((view, seen)) = self.current_view() else {
                continue;
            };
            let answer = read(&view);
            if seqlock::is_unchanged(&self.handle.0, seen) {
                return Some(answer);
            }
        }
        None
    }

    /// Returns a view of the current mapping, and the counter of its seqlock. Data read from the
    /// view is valid only if [`seqlock::is_unchanged`] confirms the counter afterwards.
    #[inline(always)]
    fn current_view(&self) -> Option<(View<'_>, u64)> {
        let (seen, [base, sizes, seed]) = seqlock::try_read(&self.handle.0)?;
        let (words, slots) = (sizes as u32 as usize, (sizes >> 32) as usize);
        // SAFETY: The seqlock read was consistent, so `base` and the sizes belong together. `base`
        // is the address of one of this reader's ranges, which live as long as the reader and
        // therefore outlive the view. The sizes come from a validated geometry that fits into that
        // range, so `words` covers all `slots` slots.
        let words = unsafe {
            core::hint::assert_unchecked(words >= layout::SLOTS + slots * layout::SLOT);
            mapping::words_at_address(base, words)
        };
        Some((View::from_validated(words, slots, seed), seen))
    }

    /// Returns the freshness of `view`, and checks for a new file if the table has moved or is
    /// stale. If the reader switches files, the enclosing read restarts.
    #[inline]
    pub(crate) fn check_freshness_and_follow(&self, view: &View<'_>, now_ns: u64) -> Freshness {
        let freshness = view.freshness(now_ns);
        let moved = view.has_moved();
        if moved || !freshness.fresh {
            self.switch_file_if_due(moved, now_ns);
        }
        freshness
    }

    /// Switches to the writer's new file, if a check is due and no other thread is already
    /// checking.
    #[cold]
    #[inline(never)]
    fn switch_file_if_due(&self, moved: bool, now_ns: u64) {
        let (next_check_ns, pause_ns) = if moved {
            (&self.next_check_ns[0], FOLLOW_MOVED_NS)
        } else {
            (&self.next_check_ns[1], FOLLOW_STALE_NS)
        };
        if now_ns < next_check_ns.load(Ordering::Relaxed) {
            return;
        }
        if let Ok(mut mappings) = self.mappings.try_lock()
            && mappings.switch_to_current_file(&self.handle) != Ok(true)
        {
            // The old file stays readable and reports its own age, so it is safe to retry later.
            next_check_ns.store(now_ns.saturating_add(pause_ns), Ordering::Relaxed);
        }
    }
}

impl Mappings {
    /// Maps the file that the path currently names, if it differs from the mapped file. Returns
    /// `true` if the reader switched.
    fn switch_to_current_file(&mut self, handle: &MappingSeqlock) -> Result<bool, TableError> {
        let (file, words, id) = open_table(&self.path)?;
        if id == self.file {
            return Ok(false);
        }
        let mapped = self.map_into_spare_range(&file, words);
        let index = mapped.map_err(failed_to("map", &self.path))?;
        if let Err(error) = handle.publish(&self.ranges[index], words, &self.path) {
            // Release the invalid file. The range can be reused for the next one.
            let _ = self.ranges[index].remap_zeros();
            return Err(error);
        }
        // Unmap the old file only after publishing the new mapping. A lookup that reads zeros from
        // the old range then sees the changed counter and restarts.
        let _ = self.ranges[self.active].remap_zeros();
        self.active = index;
        self.file = id;
        Ok(true)
    }

    /// Maps `file` into the smallest inactive range that is large enough, or into a new range.
    /// Returns the index of the range.
    fn map_into_spare_range(&mut self, file: &File, words: usize) -> Result<usize, Errno> {
        let spare = (0..self.ranges.len())
            .filter(|&i| i != self.active && self.ranges[i].len() >= words)
            .min_by_key(|&i| self.ranges[i].len());
        if let Some(index) = spare {
            self.ranges[index].remap_file(file, words)?;
            return Ok(index);
        }
        if self.ranges.len() == MAPPED_RANGES_MAX {
            return Err(Errno::ENOMEM);
        }
        self.ranges
            .push(Mapping::map_file(file, words, Access::Read)?);
        Ok(self.ranges.len() - 1)
    }
}

/// Opens and validates the table file at `path`. Returns the file, its length in words, and its
/// device and inode numbers.
fn open_table(path: &Path) -> Result<(File, usize, FileId), TableError> {
    let file = file::open_table_file(path, false)?;
    file::check_file_owner(&file, path, file::TrustPolicy::Reader)?;
    let words = file::validated_length_words(&file, path)?;
    let id = file::file_id(&file, path)?;
    Ok((file, words, id))
}

impl MappingSeqlock {
    /// Validates the table in the first `words` words of `range`, and makes lookups use it.
    fn publish(&self, range: &Mapping, words: usize, path: &Path) -> Result<(), TableError> {
        let view =
            View::new(&range[..words]).map_err(|e| TableError::from_layout_error(path, e))?;
        let sizes = words as u64 | (view.slot_count() as u64) << 32;
        seqlock::write(&self.0, &[range.base_address(), sizes, view.seed()]);
        Ok(())
    }
}

const _: () = assert!(
    layout::SLOTS + 2 * CAPACITY_MAX * layout::SLOT < u32::MAX as usize / 2,
    "the words of the largest table fit 32 bits"
);

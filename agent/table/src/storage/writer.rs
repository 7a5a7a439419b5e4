//! The writer of a table. Each table has one writer, which runs on one thread of the agent.
//!
//! Every store leaves the table valid for readers and for the next writer, so the process may crash
//! at any point. Names never move within a file: a removed name keeps its slot until the table
//! moves to a new file.

use std::path::Path;

use watchfire_wire::{Actor, NodeId};

use crate::limits::{
    NAME_BYTES, OWNERS, PATH_CHECK_NS, RATE_WINDOW_NS, SEED_ATTEMPTS, STALE_AFTER_MS,
};
use crate::storage::address::{AddressWord, ProbedAddress};
use crate::storage::backend::Storage;
use crate::storage::content::{Content, InsertError};
use crate::storage::entry::Entry;
use crate::storage::error::TableError;
use crate::storage::extension::{Extension, ExtensionState, Mark, MarkBits};
use crate::storage::file::{self, FileStorage};
use crate::storage::layout::{
    self, Geometry, H_ADOPTED, H_BOOT, H_EPOCH, H_HEARTBEAT, H_MOVED, H_NODE, H_PID, H_POP, H_RATE,
    H_STALE_AFTER, H_WRITES,
};
use crate::storage::notice::Notice;
use crate::storage::pop_state::PopState;
use crate::storage::verify::Verification;
use crate::storage::view::View;
use crate::sync::{AtomicU64, Ordering};

/// Settings for creating a table, and the identity of its writer.
#[derive(Clone, Debug)]
pub struct WriterOptions {
    /// The initial capacity, in names. The table grows automatically.
    pub capacity: usize,
    /// The file's permissions. Write permission for the group and for others is always removed.
    pub mode: u32,
    /// The file's group id, or `None` for the group of the process.
    pub group: Option<u32>,
    /// The agent instance that writes the table.
    pub actor: Actor,
    /// The writer's member name. A name longer than 64 bytes is truncated.
    pub node_name: String,
    /// The heartbeat age after which readers treat the table as stale, in milliseconds.
    pub stale_after_ms: u64,
    /// Allows a filesystem that is not memory-backed. A lookup may then block on disk I/O, and a
    /// disk error can crash a reader.
    pub any_filesystem: bool,
}

impl WriterOptions {
    /// Returns the default options: a capacity of 1,024 names, writable by the owner and readable
    /// by the group, stale after three seconds, and on a memory-backed filesystem only.
    #[must_use]
    pub fn new(actor: Actor, node_name: &str) -> Self {
        Self {
            capacity: 1_024,
            mode: 0o640,
            group: None,
            actor,
            node_name: node_name.to_owned(),
            stale_after_ms: STALE_AFTER_MS,
            any_filesystem: false,
        }
    }
}

/// The handle that writes a verdict table. Each table has at most one writer at a time.
#[derive(Debug)]
pub struct Writer<S: Storage = FileStorage> {
    storage: S,
    content: Content<S::Region>,
    options: WriterOptions,
    /// Whether the table's list of owners was still full after the last move to a new file had
    /// dropped the unused ones.
    owners_full: bool,
    heartbeat_ns: u64,
    /// The time until which no entry is current, because a stall made the table stale.
    caught_up_ns: u64,
    /// The time of the last write rate measurement, in nanoseconds, and the write count at that
    /// time.
    last_rate_sample: (u64, u64),
    /// The time at which the writer last checked that the path still names its table, in
    /// nanoseconds.
    path_checked_ns: u64,
    /// The errno of the last attempt to restore the table, if that attempt failed.
    restore_errno: Option<i32>,
    /// The event to log that `take_notice` has not returned yet. A newer notice replaces it.
    notice: Option<Notice>,
}

impl Writer<FileStorage> {
    /// Creates the table at `path`, or adopts an existing table and keeps its verdicts. A damaged
    /// table is renamed and replaced, which produces a [notice](Self::take_notice).
    ///
    /// # Errors
    /// Fails if another writer is running, if the file is not a table of a supported layout, or if
    /// the filesystem is read-only, full or not memory-backed. An existing file is left unchanged.
    pub fn open(path: &Path, options: &WriterOptions, now_ns: u64) -> Result<Self, TableError> {
        let storage = FileStorage::lock(path, options.mode, options.group, options.any_filesystem)
            .map_err(|error| match error {
                TableError::SecondWriter { path, .. } => TableError::SecondWriter {
                    pid: read_writer_pid(&path),
                    path,
                },
                error => error,
            })?;
        Self::open_in(storage, options, now_ns)
    }
}

impl<S: Storage> Writer<S> {
    /// Creates or adopts a table like [`Writer::open`], in `storage`.
    ///
    /// # Errors
    /// Fails if `storage` holds something other than a table of this layout, or has no space.
    pub fn open_in(
        mut storage: S,
        options: &WriterOptions,
        now_ns: u64,
    ) -> Result<Self, TableError> {
        let wanted = geometry_for(options.capacity, 0)?;
        let found = match storage.open_existing() {
            Ok(Some(region)) => verify_and_adopt(storage.path(), region).map(Some),
            Ok(None) => Ok(None),
            Err(error) => Err(error),
        };
        let (adopted, damage) = match found {
            Ok(adopted) => (adopted, None),
            Err(TableError::Corrupt { cause, .. }) => (None, Some(cause)),
            Err(error) => return Err(error),
        };
        let is_new = adopted.is_none();
        let is_extension_damaged = adopted.as_ref().is_some_and(|(_, it)| *it);
        let content = match adopted {
            Some((content, _)) => content,
            None => {
                let seed = storage.seed()?;
                Content::create_empty(storage.allocate(wanted.words())?, wanted, 1, seed)
            }
        };
        let mut writer = Self {
            storage,
            content,
            options: options.clone(),
            owners_full: false,
            heartbeat_ns: 0,
            caught_up_ns: 0,
            last_rate_sample: (now_ns, 0),
            path_checked_ns: now_ns,
            restore_errno: None,
            notice: None,
        };
        // Proxies have relied on their own checks since the table became stale.
        if !is_new && !writer.view().freshness(now_ns).fresh {
            writer.content.set_none_current();
        }
        writer.write_identity();
        writer.set_pop_state(PopState::default());
        writer.content.region[H_ADOPTED].store(now_ns, Ordering::Relaxed);
        writer.content.publish_extension();
        writer.heartbeat(now_ns);
        writer.last_rate_sample.1 = writer.content.region[H_WRITES].load(Ordering::Relaxed);
        writer.set_node_name(options.actor.node, &options.node_name)?;
        // Rename the damaged table last, when its replacement is ready.
        if let Some(cause) = damage {
            let aside = writer.storage.set_aside()?;
            let path = writer.storage.path().to_owned();
            writer.notice = Some(Notice::SetAside { path, aside, cause });
        }
        let found = writer.content.geometry;
        if is_new {
            writer.storage.install(&writer.content.region)?;
        } else if found.capacity < wanted.capacity {
            writer.move_to_new_file(writer.geometry_with_room(wanted.capacity, 0)?)?;
        } else if !writer.content.has_marks() {
            // After a failure, the table works without the extension until its next move.
            let _ = writer.move_to_new_file(found);
        }
        if is_extension_damaged {
            let path = writer.storage.path().to_owned();
            writer.notice = Some(Notice::ExtensionDamaged { path });
        }
        Ok(writer)
    }

    /// Records that the writer is alive. Call it several times per
    /// [`WriterOptions::stale_after_ms`]. `now_ns` is the `CLOCK_MONOTONIC` time.
    ///
    /// At most once per [`PATH_CHECK_NS`], it also checks that the path still names the writer's
    /// file. If not, it recreates the table there and produces a [notice](Self::take_notice).
    pub fn heartbeat(&mut self, now_ns: u64) {
        if self.heartbeat_ns > 0 && !self.view().freshness(now_ns).fresh {
            self.caught_up_ns =
                now_ns.saturating_add(self.options.stale_after_ms.saturating_mul(1_000_000));
        }
        self.content.set_catching_up(now_ns < self.caught_up_ns);
        self.heartbeat_ns = now_ns.max(1);
        self.content.region[H_HEARTBEAT].store(self.heartbeat_ns, Ordering::Release);
        let (rated_ns, rated_writes) = self.last_rate_sample;
        let elapsed_ns = now_ns.saturating_sub(rated_ns);
        if elapsed_ns >= RATE_WINDOW_NS {
            let writes = self.content.region[H_WRITES].load(Ordering::Relaxed);
            let since = u128::from(writes.wrapping_sub(rated_writes));
            let per_second = since * 1_000_000_000 / u128::from(elapsed_ns);
            let per_second = u64::try_from(per_second).unwrap_or(u64::MAX);
            self.content.region[H_RATE].store(per_second, Ordering::Relaxed);
            self.last_rate_sample = (now_ns, writes);
        }
        if now_ns.saturating_sub(self.path_checked_ns) >= PATH_CHECK_NS {
            self.path_checked_ns = now_ns;
            self.repair_extension();
            self.restore_if_missing();
        }
    }

    /// Removes and returns the pending notice, which the caller should log. Call it after
    /// [`Writer::open`] and after each heartbeat.
    #[must_use]
    pub fn take_notice(&mut self) -> Option<Notice> {
        self.notice.take()
    }

    /// Sets the entry for the origin `name`. An unchanged entry is not written again.
    ///
    /// # Errors
    /// Fails if the name is invalid, or if the table needed to grow and could not. The previous
    /// entry is left unchanged.
    pub fn set(&mut self, name: &[u8], entry: &Entry) -> Result<(), TableError> {
        self.write(name, entry, None)
    }

    /// Sets the entry like [`set`](Self::set), and records the `address` that it describes. No
    /// reader sees a new name without its address.
    ///
    /// # Errors
    /// Fails like [`set`](Self::set).
    pub fn set_with_address(
        &mut self,
        name: &[u8],
        entry: &Entry,
        address: ProbedAddress,
    ) -> Result<(), TableError> {
        self.write(name, entry, Some(AddressWord::new(address)))
    }

    /// Records the `address` that the entry of `name` describes. Returns `false`, and records
    /// nothing, if the name is not in the table.
    pub fn set_address(&mut self, name: &[u8], address: ProbedAddress) -> bool {
        self.get(name).is_some()
            && (self.content).set_address(name, Some(AddressWord::new(address)))
    }

    /// Stores whether the entry of `name` is current; see [`ServerMatch::is_unverified`]. A new
    /// entry is current, and later writes keep the value. Adopting a stale table clears it.
    ///
    /// [`ServerMatch::is_unverified`]: crate::ServerMatch::is_unverified
    pub fn set_current(&mut self, name: &[u8], is_current: bool) {
        if is_current || self.get(name).is_some() {
            self.content.set_current(name, is_current);
        }
    }

    /// Stores whether the origin `name` is [avoided](crate::ServerMatch::is_avoided). Later writes keep
    /// the value, and an adoption clears it.
    pub fn set_avoided(&mut self, name: &[u8], is_avoided: bool) {
        self.set_mark(name, Mark::Avoided, is_avoided);
    }

    /// Stores whether a guessed check has made the origin `name` [degraded](crate::ServerMatch::lacks_health_path)
    /// or Down. Later writes keep the value, and so does an adoption.
    pub fn set_guessed_check(&mut self, name: &[u8], is_guessed: bool) {
        self.set_mark(name, Mark::GuessedCheck, is_guessed);
    }

    /// Stores whether a proxy has declared the check of the origin `name`. The next agent reads this mark.
    pub fn set_declared(&mut self, name: &[u8], is_declared: bool) {
        self.set_mark(name, Mark::Declared, is_declared);
    }

    fn set_mark(&self, name: &[u8], mark: Mark, is_set: bool) {
        let is_set = is_set && self.get(name).is_some();
        self.content.set_mark(name, mark, is_set);
    }

    /// Returns the value of [`set_declared`](Self::set_declared).
    #[must_use]
    pub fn is_declared(&self, name: &[u8]) -> bool {
        self.view().has_mark(name, Mark::Declared) == Some(true)
    }

    /// Returns `true` if every entry is [current](Self::set_current).
    #[must_use]
    pub const fn are_all_current(&self) -> bool {
        self.content.are_all_current()
    }

    /// Returns `true` if both `address` and the recorded address of `name` are fixed, and they have
    /// different hosts or ports.
    #[must_use]
    pub fn has_other_address(&self, name: &[u8], address: ProbedAddress) -> bool {
        let recorded = self.view().probed_address(name);
        recorded.is_some_and(|it| it.excludes(AddressWord::new(address)))
    }

    fn write(
        &mut self,
        name: &[u8],
        entry: &Entry,
        address: Option<AddressWord>,
    ) -> Result<(), TableError> {
        if name.is_empty() || name.len() > NAME_BYTES {
            return Err(TableError::BadName { bytes: name.len() });
        }
        for _ in 0..SEED_ATTEMPTS {
            // Look the owner up on each attempt, because a move can change its index.
            let owner = self.get_or_insert_owner(entry.owner)?;
            match self.content.set(name, entry, owner, address) {
                Ok(()) => return Ok(()),
                // A new file has a new seed, which maps the name to another slot.
                Err(InsertError::Crowded) => self.move_to_new_file(self.content.geometry)?,
                Err(InsertError::Slots | InsertError::Arena) => self.grow(name.len())?,
            }
        }
        let hash = self.content.hash_name(name);
        Err(TableError::Crowded { hash })
    }

    /// Publishes the state of the POP; see [`PopState`].
    pub fn set_pop_state(&mut self, state: PopState) {
        self.content.region[H_POP].store(state.to_word(), Ordering::Release);
    }

    /// Publishes whether this server reaches no origin, for IPv4 and for IPv6; see
    /// [`Reader::unreachable_families`](crate::Reader::unreachable_families).
    pub fn set_unreachable_families(&mut self, families: [bool; 2]) {
        self.content.set_unreachable(families);
    }

    /// Removes `name` from the table. Returns `true` if it was present.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.content.remove(name)
    }

    /// Returns the current entry for the origin `name`.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<Entry> {
        self.view().get(name, self.heartbeat_ns).entry()
    }

    /// Returns all names with their entries, including those adopted from a previous writer.
    #[must_use]
    pub fn entries(&self) -> Vec<(Vec<u8>, Entry)> {
        self.view().entries()
    }

    /// Returns all names in the table.
    #[must_use]
    pub fn names(&self) -> Vec<Vec<u8>> {
        self.entries().into_iter().map(|(name, _)| name).collect()
    }

    /// Returns the number of names in the table.
    #[must_use]
    pub fn len(&self) -> usize {
        self.content.live
    }

    /// Returns `true` if the table contains no names.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Records a member's name, so that readers can display the owner of an entry. An existing name
    /// is never replaced, because the id is the hash of the name.
    ///
    /// # Errors
    /// Fails if the owner directory is full and the table could not move to a new file.
    pub fn set_node_name(&mut self, node: NodeId, name: &str) -> Result<(), TableError> {
        let index = self.get_or_insert_owner(Some(node))?;
        self.content.set_owner_name(index, name);
        Ok(())
    }

    /// Returns a read-only view of the table.
    #[must_use]
    pub fn view(&self) -> View<'_> {
        self.content.view()
    }

    /// Stores the writer's identity and the maximum heartbeat age in the header.
    fn write_identity(&self) {
        let stale_after_ns = self.options.stale_after_ms.saturating_mul(1_000_000);
        for (at, value) in [
            (H_STALE_AFTER, stale_after_ns),
            (H_NODE, self.options.actor.node.0),
            (H_EPOCH, self.options.actor.epoch),
            (H_BOOT, self.options.actor.boot),
            (H_PID, u64::from(std::process::id())),
        ] {
            self.content.region[at].store(value, Ordering::Relaxed);
        }
    }

    /// Restores the header of the extension if another process has overwritten it, and records a
    /// notice.
    fn repair_extension(&mut self) {
        if self.content.extension().is_some()
            && self.content.publish_extension() != ExtensionState::Valid
        {
            let path = self.storage.path().to_owned();
            self.notice = Some(Notice::ExtensionDamaged { path });
        }
    }

    /// Recreates the table at its path if the file was removed or replaced, and records a notice.
    fn restore_if_missing(&mut self) {
        let restored = match self.storage.is_still_published() {
            Ok(true) => {
                self.restore_errno = None;
                return;
            }
            Ok(false) => self.move_to_new_file(self.content.geometry),
            Err(error) => Err(error),
        };
        let errno = restored.as_ref().err().map(TableError::errno);
        match restored {
            Ok(()) => {
                let path = self.storage.path().to_owned();
                self.notice = Some(Notice::Restored { path });
            }
            // Report each error once, not on every attempt.
            Err(_) if self.restore_errno == errno => {}
            Err(error) => self.notice = Some(Notice::NotRestored { error }),
        }
        self.restore_errno = errno;
    }

    /// Returns the one-based directory index of `owner`, and adds the owner if necessary. Moves to
    /// a new file if the directory is full. Returns zero if there is no owner or still no room.
    fn get_or_insert_owner(&mut self, owner: Option<NodeId>) -> Result<u16, TableError> {
        let Some(owner) = owner.filter(|owner| owner.0 != 0) else {
            return Ok(0);
        };
        if let Some(index) = self.content.get_or_insert_owner(owner) {
            return Ok(index);
        }
        if self.owners_full {
            return Ok(0);
        }
        self.move_to_new_file(self.content.geometry)?;
        self.owners_full = self.content.owners.len() == OWNERS;
        Ok(self.content.get_or_insert_owner(owner).unwrap_or(0))
    }

    /// Moves to a new file that has room for one more name of `name_bytes` bytes.
    fn grow(&mut self, name_bytes: usize) -> Result<(), TableError> {
        let capacity = self.content.geometry.capacity;
        // If many names were removed, a file of the same capacity is large enough.
        let crowded = self.content.live * 4 >= capacity * 3;
        let capacity = if crowded { capacity * 2 } else { capacity };
        self.move_to_new_file(self.geometry_with_room(capacity, name_bytes)?)
    }

    /// Returns a geometry for at least `capacity` names, whose arena has room for the current names
    /// and one more of `name_bytes` bytes.
    fn geometry_with_room(
        &self,
        capacity: usize,
        name_bytes: usize,
    ) -> Result<Geometry, TableError> {
        let arena = 2 * (self.content.live_arena_words() + name_bytes.div_ceil(layout::WORD));
        geometry_for(capacity.max(self.content.geometry.capacity), arena)
    }

    /// Copies the current names and their owners to a new file with the given `geometry`, and
    /// publishes it. Readers use the old file until it is marked as moved.
    ///
    /// If the writer crashes before the rename, the old file stays in place. If it crashes after
    /// the rename, the old file becomes stale, and readers then find the new file at the path.
    fn move_to_new_file(&mut self, geometry: Geometry) -> Result<(), TableError> {
        let geometry = if self.content.has_marks() {
            geometry
        } else {
            geometry_for(geometry.capacity, geometry.arena)?
        };
        let generation = self.view().generation() + 1;
        let mut next = self.copy_to_new_file(geometry, generation)?;
        for at in [H_HEARTBEAT, H_POP, H_WRITES, H_RATE, H_ADOPTED] {
            let value = self.content.region[at].load(Ordering::Relaxed);
            next.region[at].store(value, Ordering::Relaxed);
        }
        let extension = self.content.extension();
        next.set_unreachable(extension.map_or_default(Extension::unreachable));
        next.set_catching_up(self.heartbeat_ns < self.caught_up_ns);
        let me = next.get_or_insert_owner(self.options.actor.node);
        next.set_owner_name(me.unwrap_or(0), &self.options.node_name);

        let old = std::mem::replace(&mut self.content, next);
        self.write_identity();
        self.content.publish_extension();
        if let Err(error) = self.storage.install(&self.content.region) {
            self.content = old;
            return Err(error);
        }
        self.owners_full = false;
        old.region[H_MOVED].store(generation, Ordering::Release);
        Ok(())
    }

    /// Copies the table's contents into a newly allocated file with a new hash seed. Retries with
    /// another seed if too many names collide.
    fn copy_to_new_file(
        &mut self,
        geometry: Geometry,
        generation: u64,
    ) -> Result<Content<S::Region>, TableError> {
        let mut crowded = 0;
        for _ in 0..SEED_ATTEMPTS {
            let seed = self.storage.seed()?;
            let region = self.storage.allocate(geometry.words())?;
            let mut next = Content::create_empty(region, geometry, generation, seed);
            match next.copy_entries_from(&self.content) {
                Ok(()) => return Ok(next),
                Err(hash) => crowded = hash,
            }
        }
        Err(TableError::Crowded { hash: crowded })
    }
}

/// Returns the geometry for `capacity` names, `arena_words` of long names and the extension, or an
/// error if the table would be too large.
fn geometry_for(capacity: usize, arena_words: usize) -> Result<Geometry, TableError> {
    let with_extension = |it: Geometry| it.arena + MarkBits::words_with_extension(it.slots);
    Geometry::for_names(capacity, arena_words)
        .and_then(|it| Geometry::for_names(capacity, with_extension(it)))
        .ok_or(TableError::TooManyNames { wanted: capacity })
}

/// Verifies and adopts the table that an earlier writer left in `region`. Fails if it is damaged.
/// Also returns whether its extension was damaged.
fn verify_and_adopt<R: std::ops::Deref<Target = [AtomicU64]>>(
    path: &Path,
    region: R,
) -> Result<(Content<R>, bool), TableError> {
    let view = View::new(&region).map_err(|e| TableError::from_layout_error(path, e))?;
    if let Some(cause) = Verification::verify(&view).problems.into_iter().next() {
        return Err(TableError::Corrupt {
            path: path.to_owned(),
            cause,
        });
    }
    let (geometry, seed) = (view.geometry(), view.seed());
    let is_extension_damaged = view.verify_extension() == ExtensionState::Damaged;
    region[H_MOVED].store(0, Ordering::Relaxed);
    Ok((Content::adopt(region, geometry, seed), is_extension_damaged))
}

/// Returns the writer's process ID from the header of the table at `path`, if it can be read.
fn read_writer_pid(path: &Path) -> Option<u64> {
    let file = file::open_table_file(path, false).ok()?;
    let mut header = [0; (H_PID + 1) * layout::WORD];
    std::io::Read::read_exact(&mut &file, &mut header).ok()?;
    let pid = u64::from_le_bytes(*header.last_chunk()?);
    (header.starts_with(&layout::MAGIC) && pid != 0).then_some(pid)
}

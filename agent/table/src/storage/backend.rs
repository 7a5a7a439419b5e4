//! Storage backends for tables: a file in production, and the heap for tests and the simulator.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::storage::error::TableError;
use crate::storage::view::{Lookup, View};
use crate::sync::AtomicU64;

/// A storage backend that holds one published table at a time, and allocates its replacement.
pub trait Storage {
    /// The memory of one table, as a slice of atomic words.
    type Region: Deref<Target = [AtomicU64]>;

    /// Opens the existing table for a new writer. Returns `None` if there is no table.
    ///
    /// # Errors
    /// Fails if a table exists but cannot be opened.
    fn open_existing(&mut self) -> Result<Option<Self::Region>, TableError>;

    /// Returns the hash seed for a new table. In production, the seed must be unpredictable.
    ///
    /// # Errors
    /// Fails if the operating system cannot provide random numbers.
    fn seed(&mut self) -> Result<u64, TableError>;

    /// Allocates `words` zeroed words for a new table. Readers cannot open it until it is
    /// installed.
    ///
    /// # Errors
    /// Fails if the whole region cannot be backed by memory.
    fn allocate(&mut self, words: usize) -> Result<Self::Region, TableError>;

    /// Publishes `region`, which must be the last one allocated, in place of the current table.
    /// Readers that open the table afterwards get the new region.
    ///
    /// # Errors
    /// Fails if the current table cannot be replaced, in which case it stays published.
    fn install(&mut self, region: &Self::Region) -> Result<(), TableError>;

    /// Moves the current, damaged table out of the way so that a new one can be installed. Returns
    /// its new location for the log.
    ///
    /// # Errors
    /// Fails if the table cannot be moved, in which case it stays where it is.
    fn set_aside(&mut self) -> Result<PathBuf, TableError>;

    /// Returns whether a new reader would open the table that this writer last installed or
    /// adopted.
    ///
    /// # Errors
    /// Fails if the storage cannot be examined, or if another writer has locked it.
    fn is_still_published(&mut self) -> Result<bool, TableError>;

    /// Returns the path that identifies this storage in error messages.
    fn path(&self) -> &Path;
}

/// Stores a table on the heap, for the simulator and for tests. Clones share the same table.
#[derive(Clone, Debug, Default)]
pub struct HeapStorage {
    current: Arc<Mutex<Option<HeapRegion>>>,
    seeds: u64,
}

/// The memory of a table that is stored on the heap.
type HeapRegion = Arc<[AtomicU64]>;

impl HeapStorage {
    /// Creates a storage that holds no table yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn lock_current(&self) -> MutexGuard<'_, Option<HeapRegion>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Storage for HeapStorage {
    type Region = HeapRegion;

    fn open_existing(&mut self) -> Result<Option<HeapRegion>, TableError> {
        Ok(self.lock_current().clone())
    }

    /// Returns sequential seeds, which keep simulator runs reproducible. Heap tables are not
    /// exposed to hash collision attacks.
    fn seed(&mut self) -> Result<u64, TableError> {
        self.seeds += 1;
        Ok(self.seeds)
    }

    fn allocate(&mut self, words: usize) -> Result<HeapRegion, TableError> {
        Ok((0..words).map(|_| AtomicU64::new(0)).collect())
    }

    fn install(&mut self, region: &HeapRegion) -> Result<(), TableError> {
        *self.lock_current() = Some(Arc::clone(region));
        Ok(())
    }

    /// Drops the current table, because the heap has no other location for it.
    fn set_aside(&mut self) -> Result<PathBuf, TableError> {
        *self.lock_current() = None;
        Ok(PathBuf::from("(dropped)"))
    }

    /// Always returns `true`, because no other process can remove a table from the heap.
    fn is_still_published(&mut self) -> Result<bool, TableError> {
        Ok(true)
    }

    fn path(&self) -> &Path {
        Path::new("(heap)")
    }
}

/// A reader for a table that is stored in a [`HeapStorage`].
#[derive(Debug)]
pub struct HeapReader {
    storage: HeapStorage,
    region: HeapRegion,
}

impl HeapReader {
    /// Opens the current table in `backend`.
    ///
    /// # Errors
    /// Fails if `backend` holds no table, or if the table's header is invalid.
    pub fn open(storage: &HeapStorage) -> Result<Self, TableError> {
        let (path, region) = (storage.path(), storage.lock_current().clone());
        let region = region.ok_or_else(|| TableError::Missing { path: path.into() })?;
        View::new(&region).map_err(|error| TableError::from_layout_error(path, error))?;
        Ok(Self {
            storage: storage.clone(),
            region,
        })
    }

    /// Looks up an origin by `name`, after switching to the new table if the writer has moved.
    /// `now_ns` is the time on the writer's clock.
    pub fn get(&mut self, name: &[u8], now_ns: u64) -> Lookup {
        if self.view().has_moved()
            && let Some(region) = self.storage.lock_current().clone()
        {
            self.region = region;
        }
        self.view().get(name, now_ns)
    }

    /// Returns a value that changes whenever a lookup may have changed, like
    /// [`Reader::version`](crate::Reader::version).
    #[must_use]
    pub fn version(&self, now_ns: u64) -> u64 {
        let view = self.view();
        view.version(view.freshness(now_ns).fresh)
    }

    /// Returns a read-only view of the table, for listing or verifying its entries.
    #[must_use]
    pub fn view(&self) -> View<'_> {
        View::new(&self.region).expect("the header was validated in `open` or written by a writer")
    }
}

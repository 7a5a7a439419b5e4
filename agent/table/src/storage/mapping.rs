//! Maps table files into memory. This is the only module that calls `mmap`.
//!
//! A mapped table is sound because of four invariants. The file is fully allocated (`fallocate`)
//! before any process maps it. The file is never truncated. All shared memory is accessed as atomic
//! words. A file mapping is never longer than its file.

use std::fs::File;
use std::num::NonZeroUsize;
use std::ops::Deref;
use std::ptr::NonNull;

use nix::errno::Errno;
use nix::sys::mman::{MapFlags, ProtFlags, mmap, mmap_anonymous, munmap};

use crate::storage::layout::WORD;
use crate::sync::AtomicU64;

/// A read-write mapping, such as the writer's of a table file, which is unmapped on drop.
#[derive(Debug)]
pub struct Mapping {
    base: NonNull<AtomicU64>,
    words: usize,
}

// SAFETY: The mapping is plain shared memory that consists of atomic words, and it is not tied to
// the thread that created it.
unsafe impl Send for Mapping {}
// SAFETY: A shared reference gives access to the memory only as atomic words.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Maps `words` zeroed words without a file, which forked processes share.
    pub(crate) fn map_inherited(words: usize) -> Result<Self, Errno> {
        let bytes = words.checked_mul(WORD).and_then(NonZeroUsize::new);
        let protection = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        // SAFETY: The kernel selects an unused address range, so no existing mapping is replaced.
        let base = unsafe {
            mmap_anonymous(
                None,
                bytes.ok_or(Errno::EINVAL)?,
                protection,
                MapFlags::MAP_SHARED,
            )
        }?;
        Ok(Self {
            base: base.cast(),
            words,
        })
    }

    /// Maps the first `words` words of `file` for reading and writing. The file must be at least
    /// that long for the lifetime of the mapping.
    pub(crate) fn map_writable(file: &File, words: usize) -> Result<Self, Errno> {
        let bytes = NonZeroUsize::new(words * WORD).ok_or(Errno::EINVAL)?;
        // SAFETY: The kernel selects an unused address range, so no existing mapping is replaced.
        // The caller guarantees that the file is at least as long as the mapping.
        let base = unsafe {
            mmap(
                None,
                bytes,
                ProtFlags::PROT_READ | ProtFlags::PROT_WRITE,
                MapFlags::MAP_SHARED | MapFlags::MAP_POPULATE,
                file,
                0,
            )
        }?;
        Ok(Self {
            base: base.cast(),
            words,
        })
    }
}

impl Deref for Mapping {
    type Target = [AtomicU64];

    fn deref(&self) -> &[AtomicU64] {
        // SAFETY: `base` is page-aligned and maps `words` words until `self` is dropped. Every bit
        // pattern is a valid `AtomicU64`.
        unsafe { core::slice::from_raw_parts(self.base.as_ptr(), self.words) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: `map_writable` mapped exactly this range, and no reference into it outlives
        // `self`.
        let unmapped = unsafe { munmap(self.base.cast(), self.words * WORD) };
        debug_assert_eq!(unmapped, Ok(()), "failed to unmap an owned range");
    }
}

/// A reader's address range, which maps either a table file or, after the reader has switched to
/// another file, zero pages. The range stays readable until it is dropped, so a lookup that is
/// still in progress reads old data or zeros and never faults.
#[derive(Debug)]
pub(crate) struct MappedRange {
    base: NonNull<AtomicU64>,
    bytes: usize,
}

// SAFETY: The range is plain memory that consists of atomic words, and it is not tied to the thread
// that created it.
unsafe impl Send for MappedRange {}
// SAFETY: A shared reference gives access to the memory only as atomic words.
unsafe impl Sync for MappedRange {}

impl MappedRange {
    /// Maps the first `bytes` bytes of `file` read-only into a new address range. The file must be
    /// at least that long for as long as it is mapped.
    pub(crate) fn map_read_only(file: &File, bytes: usize, populates: bool) -> Result<Self, Errno> {
        let mut flags = MapFlags::MAP_SHARED;
        flags.set(MapFlags::MAP_POPULATE, populates);
        let length = NonZeroUsize::new(bytes).ok_or(Errno::EINVAL)?;
        // SAFETY: The kernel selects an unused address range, so no existing mapping is replaced.
        // The caller guarantees that the file is at least as long as the mapping.
        let base = unsafe { mmap(None, length, ProtFlags::PROT_READ, flags, file, 0) }?;
        Ok(Self {
            base: base.cast(),
            bytes,
        })
    }

    /// Maps the first `bytes` bytes of `file` over the start of this range. Fails if the range is
    /// too small. The rest of the range stays readable.
    pub(crate) fn remap_file(&mut self, file: &File, bytes: usize) -> Result<(), Errno> {
        let length = NonZeroUsize::new(bytes).ok_or(Errno::EINVAL)?;
        if bytes > self.bytes {
            return Err(Errno::ENOMEM);
        }
        // SAFETY: The fixed range lies inside the range that `self` owns, so no other mapping is
        // replaced. Existing references into it stay readable, and they refer to atomic words,
        // whose values may change at any time.
        unsafe {
            mmap(
                Some(self.address()),
                length,
                ProtFlags::PROT_READ,
                MapFlags::MAP_SHARED | MapFlags::MAP_POPULATE | MapFlags::MAP_FIXED,
                file,
                0,
            )
        }?;
        Ok(())
    }

    /// Releases the mapped file by mapping zero pages over the whole range.
    pub(crate) fn remap_zeros(&mut self) -> Result<(), Errno> {
        let length = NonZeroUsize::new(self.bytes).ok_or(Errno::EINVAL)?;
        // SAFETY: The fixed range is exactly the range that `self` owns, so no other mapping is
        // replaced. Existing references into it stay readable, and they refer to atomic words,
        // whose values may change at any time.
        unsafe {
            mmap_anonymous(
                Some(self.address()),
                length,
                ProtFlags::PROT_READ,
                MapFlags::MAP_PRIVATE | MapFlags::MAP_FIXED | MapFlags::MAP_NORESERVE,
            )
        }?;
        Ok(())
    }

    /// Returns the size of the range, in bytes.
    pub(crate) const fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the start address of the range as an integer, for storage in an atomic word.
    pub(crate) fn base_address(&self) -> u64 {
        self.base.as_ptr().expose_provenance() as u64
    }

    /// Returns the first `words` words of the range.
    pub(crate) fn as_words(&self, words: usize) -> &[AtomicU64] {
        assert!(words * WORD <= self.bytes, "the slice exceeds the range");
        // SAFETY: `base` is page-aligned and maps `self.bytes` readable bytes until `self` is
        // dropped. The assertion keeps the slice within them, and every bit pattern is a valid
        // `AtomicU64`.
        unsafe { core::slice::from_raw_parts(self.base.as_ptr(), words) }
    }

    fn address(&self) -> NonZeroUsize {
        self.base.addr()
    }
}

impl Drop for MappedRange {
    fn drop(&mut self) {
        // SAFETY: `self` owns this range, and no reference into it outlives the reader that owns
        // `self`.
        let unmapped = unsafe { munmap(self.base.cast(), self.bytes) };
        debug_assert_eq!(unmapped, Ok(()), "failed to unmap an owned range");
    }
}

/// Returns the first `words` words of the range whose [`MappedRange::base_address`] is `base`.
///
/// # Safety
/// `base` must come from a [`MappedRange`] that is at least `words` words long and is not dropped
/// while the returned slice is in use.
#[inline]
pub(crate) unsafe fn words_at_address<'a>(base: u64, words: usize) -> &'a [AtomicU64] {
    let base = core::ptr::with_exposed_provenance::<AtomicU64>(base as usize);
    // SAFETY: The caller guarantees that a live range of at least `words` words starts at `base`. A
    // range stays mapped until it is dropped, is word-aligned, and is accessed only as atomic
    // words.
    unsafe { core::slice::from_raw_parts(base, words) }
}

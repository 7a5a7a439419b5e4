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

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Write,
    Read,
    /// Each page is mapped at its first use.
    ReadUnpopulated,
}

/// A mapped address range, which is unmapped on drop.
///
/// A reader's range is read-only. It maps either a table file or, after the reader has switched to
/// another file, zero pages. The range stays readable until it is dropped, so a lookup that is
/// still in progress reads old data or zeros and never faults.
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
        let bytes = to_bytes(words)?;
        let protection = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        // SAFETY: The kernel selects an unused address range, so no existing mapping is replaced.
        let base = unsafe { mmap_anonymous(None, bytes, protection, MapFlags::MAP_SHARED) }?.cast();
        Ok(Self { base, words })
    }

    /// Maps the first `words` words of `file` into a new address range. The file must be at least
    /// that long for as long as it is mapped.
    pub(crate) fn map_file(file: &File, words: usize, access: Access) -> Result<Self, Errno> {
        let mut protection = ProtFlags::PROT_READ;
        protection.set(ProtFlags::PROT_WRITE, access == Access::Write);
        let mut flags = MapFlags::MAP_SHARED;
        flags.set(MapFlags::MAP_POPULATE, access != Access::ReadUnpopulated);
        // SAFETY: The kernel selects an unused address range, so no existing mapping is replaced.
        // The caller guarantees that the file is at least as long as the mapping.
        let base = unsafe { mmap(None, to_bytes(words)?, protection, flags, file, 0) }?.cast();
        Ok(Self { base, words })
    }

    /// Maps the first `words` words of `file` read-only over the start of this range. Fails if the
    /// range is too small. The rest of the range stays readable.
    pub(crate) fn remap_file(&mut self, file: &File, words: usize) -> Result<(), Errno> {
        if words > self.words {
            return Err(Errno::ENOMEM);
        }
        let (address, bytes) = (Some(self.base.addr()), to_bytes(words)?);
        let flags = MapFlags::MAP_SHARED | MapFlags::MAP_POPULATE | MapFlags::MAP_FIXED;
        // SAFETY: The fixed range lies inside the range that `self` owns, so no other mapping is
        // replaced. Existing references into it stay readable, and they refer to atomic words,
        // whose values may change at any time.
        unsafe { mmap(address, bytes, ProtFlags::PROT_READ, flags, file, 0) }.map(drop)
    }

    /// Releases the mapped file by mapping read-only zero pages over the whole range.
    pub(crate) fn remap_zeros(&mut self) -> Result<(), Errno> {
        let (address, bytes) = (Some(self.base.addr()), to_bytes(self.words)?);
        let flags = MapFlags::MAP_PRIVATE | MapFlags::MAP_FIXED | MapFlags::MAP_NORESERVE;
        // SAFETY: The fixed range is exactly the range that `self` owns, so no other mapping is
        // replaced. Existing references into it stay readable, and they refer to atomic words,
        // whose values may change at any time.
        unsafe { mmap_anonymous(address, bytes, ProtFlags::PROT_READ, flags) }.map(drop)
    }

    /// Returns the start address of the range as an integer, for storage in an atomic word.
    pub(crate) fn base_address(&self) -> u64 {
        self.base.as_ptr().expose_provenance() as u64
    }
}

fn to_bytes(words: usize) -> Result<NonZeroUsize, Errno> {
    let bytes = words.checked_mul(WORD).and_then(NonZeroUsize::new);
    bytes.ok_or(Errno::EINVAL)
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
        // SAFETY: `self` owns exactly this range, and no reference into it outlives `self`.
        let unmapped = unsafe { munmap(self.base.cast(), self.words * WORD) };
        debug_assert_eq!(unmapped, Ok(()), "failed to unmap an owned range");
    }
}

/// Returns the first `words` words of the range whose [`Mapping::base_address`] is `base`.
///
/// # Safety
/// `base` must come from a [`Mapping`] that is at least `words` words long and is not dropped
/// while the returned slice is in use.
#[inline]
pub(crate) unsafe fn words_at_address<'a>(base: u64, words: usize) -> &'a [AtomicU64] {
    let base = core::ptr::with_exposed_provenance::<AtomicU64>(base as usize);
    // SAFETY: The caller guarantees that a live range of at least `words` words starts at `base`. A
    // range stays mapped until it is dropped, is word-aligned, and is accessed only as atomic
    // words.
    unsafe { core::slice::from_raw_parts(base, words) }
}

//! Returns freed heap memory to the operating system. With a C library other than glibc, these
//! functions do nothing.

/// Configures the allocator to return large blocks to the operating system as soon as they are
/// freed.
///
/// By default, glibc raises its thresholds each time that a large block is freed. One large
/// temporary buffer can therefore make every thread retain up to 64 MiB of free memory.
pub fn limit_free_memory_retention() {
    #[cfg(target_env = "gnu")]
    for parameter in [libc::M_MMAP_THRESHOLD, libc::M_TRIM_THRESHOLD] {
        // SAFETY: `mallopt` takes no pointers, and locks the allocator while it changes a setting.
        unsafe {
            libc::mallopt(parameter, crate::limits::HEAP_RETAINED_BYTES);
        }
    }
}

/// Releases the free pages between live allocations to the operating system. This takes a few
/// milliseconds on a large heap.
pub fn release_free_pages() {
    // SAFETY: `malloc_trim` takes no pointers, is thread-safe and affects only free memory.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}

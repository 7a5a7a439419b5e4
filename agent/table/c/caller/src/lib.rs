//! A safe wrapper that reads the table through the C API in `watchfire.h`, as a C proxy does, for
//! tools that contain no unsafe code. The library's source is included, because a Cargo package
//! cannot depend on another package's C library.

// The C API takes raw pointers. Each unsafe block states why its pointers are valid.
#![allow(unsafe_code)]

#[path = "../../src/lib.rs"]
pub mod library;

use std::ffi::CString;
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::null_mut;

use watchfire_table::Reader;
use watchfire_table::answer::Answer;

/// A table handle from the C API, which is closed on drop.
#[derive(Debug)]
pub struct CTable(Option<Box<Reader>>);

impl CTable {
    /// Opens the table at `path` with `watchfire_open`.
    ///
    /// # Errors
    /// Returns the errno that `watchfire_open` reports.
    pub fn open(path: &Path) -> io::Result<Self> {
        let path = CString::new(path.as_os_str().as_bytes())?;
        let mut table = MaybeUninit::uninit();
        // SAFETY: `path` is NUL-terminated. The error buffer has length 0, so its null pointer is not used.
        match unsafe { library::watchfire_open(path.as_ptr(), &mut table, null_mut(), 0) } {
            // SAFETY: `watchfire_open` has written the handle.
            0 => Ok(Self(unsafe { table.assume_init() })),
            code => Err(io::Error::from_raw_os_error(-code)),
        }
    }

    /// Looks up the origin `name` with `watchfire_lookup`. `now_ns` is the `CLOCK_MONOTONIC` time.
    #[must_use]
    pub fn lookup(&self, name: &str, now_ns: u64) -> Answer {
        let (table, bytes) = (self.0.as_deref(), name.as_ptr().cast());
        let mut answer = MaybeUninit::uninit();
        // SAFETY: `bytes` points to `name.len()` bytes, and `watchfire_lookup` always writes the answer.
        unsafe {
            library::watchfire_lookup(table, bytes, name.len(), now_ns, Some(&mut answer));
            answer.assume_init()
        }
    }

    /// Returns the number of entry writes to the table. Calls [`Reader::writes`] directly, because
    /// the C API has no equivalent.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.0.as_deref().map_or(0, Reader::writes)
    }
}

impl Drop for CTable {
    fn drop(&mut self) {
        library::watchfire_close(self.0.take());
    }
}

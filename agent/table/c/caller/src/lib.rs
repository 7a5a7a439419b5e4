//! The table as a proxy in C reads it, by the functions of `watchfire.h`, for tools that have no
//! unsafe code. The library is compiled in: no package can depend on a C library of another.

// The functions for C take raw pointers. Each block says why those that it passes are good.
#![allow(unsafe_code)]

#[path = "../../src/lib.rs"]
pub mod library;

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::null_mut;

use watchfire_table::Reader;
use watchfire_table::answer::Answer;

/// A table that is open until this is dropped.
#[derive(Debug)]
pub struct CTable(*mut Reader);

impl CTable {
    /// `watchfire_open`.
    ///
    /// # Errors
    /// The `errno` that it returns.
    pub fn open(path: &Path) -> io::Result<Self> {
        let path = CString::new(path.as_os_str().as_bytes())?;
        let mut table = null_mut();
        // SAFETY: `path` is a string, `table` may be written, and no error's text is asked for.
        match unsafe { library::watchfire_open(path.as_ptr(), &raw mut table, null_mut(), 0) } {
            0 => Ok(Self(table)),
            code => Err(io::Error::from_raw_os_error(-code)),
        }
    }

    /// `watchfire_lookup`, at this time of `CLOCK_MONOTONIC`.
    #[must_use]
    pub fn lookup(&self, name: &str, now_ns: u64) -> Answer {
        let (bytes, mut answer) = (name.as_ptr().cast(), Answer::default());
        // SAFETY: the table is open, `name` has its bytes, and `answer` may be written.
        unsafe { library::watchfire_lookup(self.0, bytes, name.len(), now_ns, &raw mut answer) };
        answer
    }

    /// See [`Reader::writes`], for which C has no function.
    #[must_use]
    pub fn writes(&self) -> u64 {
        // SAFETY: the handle of an open table points to its reader.
        unsafe { &*self.0 }.writes()
    }
}

impl Drop for CTable {
    fn drop(&mut self) {
        // SAFETY: it came from `watchfire_open`, and nobody else has it.
        unsafe { library::watchfire_close(self.0) }
    }
}

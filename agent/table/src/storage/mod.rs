//! Stores the verdicts in shared memory: the file's format, its writer, and lookups in it.
//!
//! [`layout`] has the offsets, [`view`] reads mapped memory, and [`writer`] changes it through
//! `content`. The memory is a [`mod@file`], or the heap in the simulator ([`backend`]). `extension` has the
//! data that is stored beside the entries, such as the probed `address`.

pub(crate) mod address;
pub(crate) mod backend;
pub(crate) mod content;
pub(crate) mod entry;
pub(crate) mod entry_name;
pub(crate) mod error;
pub(crate) mod extension;
pub mod file;
pub mod layout;
pub(crate) mod mapping;
pub(crate) mod notice;
pub(crate) mod pop_state;
pub(crate) mod verify;
pub(crate) mod view;
pub(crate) mod writer;

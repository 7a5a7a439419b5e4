//! Stores the verdicts in shared memory: the file's format, its writer, and lookups in it.
//!
//! [`layout`] has the offsets, [`view`] reads mapped memory, and [`writer`] changes it through
//! `content`. The memory is a [`mod@file`], or the heap in the simulator ([`home`]). `extension` has the
//! data that is stored beside the entries, such as the probed `address`.

pub(crate) mod address;
pub(crate) mod content;
pub mod entry;
pub(crate) mod entry_name;
pub mod error;
pub(crate) mod extension;
pub mod file;
pub mod home;
pub mod layout;
pub(crate) mod mapping;
pub mod notice;
pub mod pop_state;
pub mod verify;
pub mod view;
pub mod writer;

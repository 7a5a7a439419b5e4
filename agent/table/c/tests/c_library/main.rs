//! The tests of the C library, from C programs.

mod c_abi;
#[path = "../../../tests/table/common/mod.rs"]
mod common;
#[path = "../library/mod.rs"]
mod library;

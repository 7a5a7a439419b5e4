//! Compiles the C library as an example. `cargo test` builds examples, but not a library that Rust
//! tests cannot link.

#[path = "../../src/lib.rs"]
pub mod library;

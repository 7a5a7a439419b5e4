//! Builds the Rust examples of release 0.7.0's manual, whose copies are in `tools/compat/examples`.

#![allow(dead_code, clippy::all, reason = "the examples are frozen programs")]

#[rustfmt::skip]
#[path = "../../../../tools/compat/examples/hyper_proxy.rs"]
mod hyper_proxy;

#[rustfmt::skip]
#[path = "../../../../tools/compat/examples/own_proxy.rs"]
mod own_proxy;

#[rustfmt::skip]
#[path = "../../../../tools/compat/examples/reader.rs"]
mod reader;

include!("../../../../tools/compat/examples/named.rs");

#[test]
fn the_documented_items_of_the_client_work() {
    use_client(crate::common::tmpfs_dir().path()).unwrap();
}

#[test]
fn the_documented_low_level_items_work() {
    use_low_level(crate::common::tmpfs_dir().path()).unwrap();
}

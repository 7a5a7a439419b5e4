//! Gives the shared library its SONAME.
//!
//! A program that links with `-lwatchfire_table` loads the library by its SONAME. Cargo writes
//! only `libwatchfire_table.so`, so this script puts a symlink with the SONAME beside it. That
//! keeps `LD_LIBRARY_PATH=target/release` and an rpath into the build directory working.

use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::{env, fs};

const FILE: &str = "libwatchfire_table.so";

/// The soname of the shared library. Its version never changes, because the C API only ever gains
/// additions.
const SONAME: &str = "libwatchfire_table.so.0";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    // Unlike `rustc-link-arg-cdylib`, this also reaches the example that the tests link.
    println!("cargo::rustc-link-arg=-Wl,-soname,{SONAME}");

    // OUT_DIR is PROFILE/build/PACKAGE/HASH/out.
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    let Some(profile) = out_dir.ancestors().nth(4) else {
        return Ok(());
    };
    for directory in [profile.to_owned(), profile.join("examples")] {
        fs::create_dir_all(&directory)?;
        match symlink(FILE, directory.join(SONAME)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

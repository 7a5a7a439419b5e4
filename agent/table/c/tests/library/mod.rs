//! Builds the C library for the tests that link against it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Builds `libwatchfire_table.a`, `.so` and `hyper_proxy` with this build's profile, and returns their
/// directory.
pub(crate) fn build_library_dir() -> &'static Path {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    FOLDER.get_or_init(|| {
        // `tools/test` has built the library already.
        if let Some(directory) = std::env::var_os("WATCHFIRE_LIBRARY_DIR") {
            return directory.into();
        }
        // The test executable is in TARGET/PROFILE/build/PACKAGE/HASH/out/.
        let me = std::env::current_exe().expect("this program");
        let profile = me.ancestors().nth(5).expect("Cargo's folders");
        let target = profile.parent().expect("Cargo's folders");
        let mut cargo = Command::new(env!("CARGO"));
        // A test run of the whole workspace has already built the library. For a partial run,
        // `--workspace` selects the same features, so that no dependency is compiled twice.
        cargo.args(["build", "--quiet", "--offline", "--workspace"]);
        cargo.args(["--example", "watchfire_table", "--example", "hyper_proxy"]);
        if profile.ends_with("release") {
            cargo.arg("--release");
        } else {
            cargo.args(["--profile", "test"]);
        }
        let status = cargo
            .arg("--target-dir")
            .arg(target)
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .status()
            .expect("Cargo built this test");
        assert!(status.success(), "the C library does not build");
        profile.join("examples")
    })
}

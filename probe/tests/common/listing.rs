//! Lets `cargo nextest` discover the test binaries that have their own `main`.

/// If the command line has `--list`, prints this binary's only test in libtest's terse format
/// and returns `true`. The caller must then exit without running the test.
pub(crate) fn list_if_requested() -> bool {
    let has = |flag: &str| std::env::args().any(|arg| arg == flag);
    if has("--list") && !has("--ignored") {
        println!("scenes: test");
    }
    has("--list")
}

//! The version of this executable.

/// The package version, followed by the commit if it was known at build time.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), env!("WATCHFIRE_COMMIT_SUFFIX"));

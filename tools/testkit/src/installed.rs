//! Skips tests that lack a program or a privilege.
//!
//! Under `CI=true` a skip is a failure, because a test that never runs would always pass.

use std::env;
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// The directory of nginx's modules on Debian.
pub(crate) const NGINX_MODULES: &str = "/usr/lib/nginx/modules";

/// Reports that the calling test is skipped, in whole or in part. `.ci/skipped` lists these reports
/// after a run.
///
/// # Panics
/// Panics under `CI=true`.
pub fn report_skip(reason: impl Display) {
    let in_ci = env::var_os("CI").is_some_and(|ci| ci == "true");
    assert!(!in_ci, "this test must run in CI, but {reason}");
    eprintln!("skipped: {reason}");
}

/// Returns whether `path` exists. If it does not, calls [`report_skip`].
#[must_use]
pub fn has_file(path: impl AsRef<Path>) -> bool {
    let path = path.as_ref();
    check(
        path.exists(),
        &format!("{} is not installed", path.display()),
    )
}

/// Returns whether [`program`] finds `name`. If it does not, calls [`report_skip`].
#[must_use]
pub fn has_program(name: &str) -> bool {
    check(program(name).exists(), &format!("{name} is not installed"))
}

/// Returns whether the test runs as root. If it does not, calls [`report_skip`] with `purpose`,
/// such as "mount a tmpfs".
#[must_use]
pub fn has_root(purpose: &str) -> bool {
    let is_root = nix::unistd::geteuid().is_root();
    check(is_root, &format!("root privileges are needed to {purpose}"))
}

/// Returns whether nginx is installed. If it is not, calls [`report_skip`].
#[must_use]
pub fn has_nginx() -> bool {
    has_program("nginx")
}

/// Returns whether nginx and its Lua module are installed. If not, calls [`report_skip`].
#[must_use]
pub fn has_nginx_with_lua() -> bool {
    has_nginx() && has_file(Path::new(NGINX_MODULES).join("ngx_http_lua_module.so"))
}

/// Returns whether HAProxy is installed. If it is not, calls [`report_skip`].
#[must_use]
pub fn has_haproxy() -> bool {
    has_program("haproxy")
}

/// Returns the path of the program `name` on the `PATH`. Falls back to `/usr/sbin`, which is
/// usually only on root's `PATH`.
#[must_use]
pub fn program(name: &str) -> PathBuf {
    env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .map(|directory| directory.join(name))
        .find(|path| path.is_file())
        .unwrap_or_else(|| Path::new("/usr/sbin").join(name))
}

fn check(is_available: bool, skip_reason: &str) -> bool {
    if !is_available {
        report_skip(skip_reason);
    }
    is_available
}

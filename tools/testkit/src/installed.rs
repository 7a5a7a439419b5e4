//! Whether the programs that a test needs are there. A missing one is a skip, but never under
//! `CI=true`: there a test that does not run would pass for ever.

use std::env;
use std::path::{Path, PathBuf};

/// Where Debian keeps the modules of nginx.
pub(crate) const NGINX_MODULES: &str = "/usr/lib/nginx/modules";

/// Whether nginx is installed. If not, says that the test is skipped, or panics under `CI=true`.
#[must_use]
pub fn has_nginx() -> bool {
    has(&program("nginx"), "nginx-light")
}

/// As [`has_nginx`], with its Lua module.
#[must_use]
pub fn has_nginx_with_lua() -> bool {
    let module = Path::new(NGINX_MODULES).join("ngx_http_lua_module.so");
    has_nginx() && has(&module, "libnginx-mod-http-lua")
}

/// As [`has_nginx`], for HAProxy.
#[must_use]
pub fn has_haproxy() -> bool {
    has(&program("haproxy"), "haproxy")
}

/// Where a server's program is: on the `PATH`, or else in `/usr/sbin`, which only root's has.
#[must_use]
pub fn program(name: &str) -> PathBuf {
    env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .map(|folder| folder.join(name))
        .find(|path| path.is_file())
        .unwrap_or_else(|| Path::new("/usr/sbin").join(name))
}

fn has(file: &Path, package: &str) -> bool {
    if file.exists() {
        return true;
    }
    let missing = format!("no {} (Debian: apt-get install {package})", file.display());
    let in_ci = env::var_os("CI").is_some_and(|ci| ci == "true");
    assert!(!in_ci, "{missing}, and this test must run in CI");
    eprintln!("skipped: {missing}");
    false
}

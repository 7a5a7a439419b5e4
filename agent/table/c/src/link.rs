//! The C functions of the link between an integration and its agent.

use std::ffi::{c_char, c_int};

use watchfire_table::LazyReader;
use watchfire_table::link::Link;

use super::{Name, ServerNames, read_lossy};

/// Creates a link to the agent of the table `lazy`, without connecting.
///
/// # Safety
/// `proxy`, `name` and `instance` must be NUL-terminated strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_link_new(
    lazy: &LazyReader,
    proxy: *const c_char,
    name: *const c_char,
    instance: *const c_char,
) -> Box<Link> {
    // SAFETY: The caller guarantees that each string is NUL-terminated.
    let [proxy, name, instance] = [proxy, name, instance].map(|text| unsafe { read_lossy(text) });
    Box::new(Link::new(lazy.path(), &proxy, &name, &instance))
}

/// Reports a successful load of the proxy's configuration.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_link_report_load(
    link: &mut Link,
    began_ms: u64,
    ended_ms: u64,
    now_ns: u64,
) {
    link.report_load(began_ms, ended_ms, now_ns);
}

/// Describes one of several configurations that the proxy has loaded at once.
///
/// # Safety
/// `file` and `notice` must be NUL-terminated strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_link_describe(
    link: &mut Link,
    file: *const c_char,
    is_standby: c_int,
    notice: *const c_char,
) {
    // SAFETY: The caller guarantees that each string is NUL-terminated.
    unsafe { link.describe(&read_lossy(file), is_standby != 0, &read_lossy(notice)) };
}

/// Announces the host names and addresses of the `servers` of `pool`.
///
/// # Safety
/// `servers` must point to `count` servers, and each name to as many bytes as its length states.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_link_announce(
    link: &mut Link,
    pool: Name,
    servers: *const ServerNames,
    count: usize,
) {
    // SAFETY: The caller guarantees that the name is readable.
    let pool = unsafe { pool.as_bytes() };
    let hosts = (0..count).filter_map(|index| {
        // SAFETY: The caller guarantees that `count` servers and their names are readable.
        let server = unsafe { (*servers.add(index)).as_server() };
        let address = str::from_utf8(server.address).ok()?.parse().ok();
        Some((str::from_utf8(server.name).ok()?, address))
    });
    link.announce(&String::from_utf8_lossy(pool), hosts);
}

/// Makes the reports immutable, for delivery by a child process. Returns 0 or a negative errno.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_link_seal(link: &mut Link) -> c_int {
    let to_errno = |error: std::io::Error| -error.raw_os_error().unwrap_or(nix::libc::EIO);
    link.seal().map_or_else(to_errno, |()| 0)
}

/// Exchanges pending messages. Returns 1 if another call should follow soon.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_link_poll(link: &mut Link, now_ns: u64) -> c_int {
    link.poll(now_ns);
    link.is_sending().into()
}

/// Closes and frees a link.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_link_free(link: Option<Box<Link>>) {
    drop(link);
}

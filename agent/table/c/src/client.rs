//! The C functions of a client and its pools.

use std::ffi::{CStr, c_char, c_int};
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use std::{io, slice};

use nix::errno::Errno;
use nix::libc::{sockaddr_in, sockaddr_in6, sockaddr_storage, socklen_t};
use nix::sys::socket::{SockaddrIn, SockaddrIn6, SockaddrLike as _};
use watchfire_table::answer::Answer;
use watchfire_table::limits::NAME_BYTES;
use watchfire_table::{
    Client, ClientOptions, Picked, Pool, PoolOptions, PoolServer, Rank, TestAgent, TestState,
    Tried, Try,
};

use super::{NO_TABLE, Output, write_answer, write_text};

/// The layout of `watchfire_error`.
#[derive(Debug)]
#[repr(C)]
pub struct ErrorText([c_char; 512]);

/// The layout of `watchfire_picked`.
#[derive(Debug)]
#[repr(C)]
pub struct PickedServer {
    address: sockaddr_storage,
    address_length: socklen_t,
    index: u32,
}

/// The layout of `watchfire_named`.
#[derive(Debug)]
#[repr(C)]
pub struct NamedServer {
    picked: PickedServer,
    tag: u64,
    host: [c_char; HOST_BYTES],
}

const HOST_BYTES: usize = 256;

/// The layout of `watchfire_server_origin`.
#[derive(Debug)]
#[repr(C)]
pub struct ServerOrigin {
    name: [c_char; NAME_BYTES + 1],
    is_avoided: c_int,
    share_percent: c_int,
}

const _: () = assert!(size_of::<ServerOrigin>() == 264 && size_of::<NamedServer>() == 400);
const _: () = assert!(size_of::<Tried>() == 128 && size_of::<PickedServer>() == 136);

/// Returns the value in `result`, or writes its error to `error`.
fn report<T>(result: Result<T, impl Display>, error: Option<&mut ErrorText>) -> Option<T> {
    if let (Err(cause), Some(ErrorText(buffer))) = (&result, error) {
        // SAFETY: The buffer has this length.
        unsafe { write_text(&cause.to_string(), buffer.as_mut_ptr(), buffer.len()) };
    }
    result.ok()
}

type Fallible<T> = Result<T, Box<dyn std::error::Error>>;

/// Returns the string at `text`.
///
/// # Safety
/// `text` must be null or a NUL-terminated string that outlives the result.
unsafe fn read_string<'a>(text: *const c_char) -> Fallible<&'a str> {
    if text.is_null() {
        return Err("a string is NULL".into());
    }
    // SAFETY: The caller guarantees that `text` is NUL-terminated.
    let text = unsafe { CStr::from_ptr(text) };
    text.to_str()
        .map_err(|_| format!("{text:?} is not valid UTF-8").into())
}

/// Returns the strings in `list`, which may be null.
///
/// # Safety
/// `list` must be null, or point to NUL-terminated strings that are followed by a null pointer.
unsafe fn read_list<'a>(mut list: *const *const c_char) -> Fallible<Vec<&'a str>> {
    let mut strings = Vec::new();
    // SAFETY: The caller guarantees that the list is readable up to its null pointer.
    unsafe {
        while !list.is_null() && !(*list).is_null() {
            strings.push(read_string(*list)?);
            list = list.add(1);
        }
    }
    Ok(strings)
}

/// Parses the servers in `list`.
///
/// # Safety
/// The requirements of [`read_list`] apply.
unsafe fn read_servers(list: *const *const c_char) -> Fallible<Vec<PoolServer>> {
    // SAFETY: The caller meets the requirements.
    let servers = unsafe { read_list(list) }?.into_iter().map(str::parse);
    Ok(servers.collect::<Result<_, _>>()?)
}

/// Parses the options of a pool in `list`.
///
/// # Safety
/// The requirements of [`read_list`] apply.
unsafe fn read_pool_options(list: *const *const c_char) -> Fallible<PoolOptions> {
    let mut options = PoolOptions::default();
    // SAFETY: The caller meets the requirements.
    for setting in unsafe { read_list(list) }? {
        options.apply(setting)?;
    }
    Ok(options)
}

/// Opens a client. Returns null after an error.
///
/// # Safety
/// `name` must be a NUL-terminated string, and `options` must be null or a null-terminated list of such.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_client_open(
    name: *const c_char,
    options: *const *const c_char,
    error: Option<&mut ErrorText>,
) -> Option<Box<Client>> {
    let open = || -> Fallible<_> {
        // SAFETY: The caller guarantees that the string and the list are terminated.
        let (name, settings) = unsafe { (read_string(name)?, read_list(options)?) };
        let mut options = ClientOptions::default();
        for setting in settings {
            options.apply(setting)?;
        }
        Ok(Box::new(Client::with_options(name, &options)?))
    };
    report(open(), error)
}

/// Does the client's periodic work.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_client_tick(client: &Client) {
    client.tick();
}

/// Starts a thread that ticks the client. Returns 0 or a negative errno.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_client_tick_in_background(client: &Client) -> c_int {
    let to_errno = |error: io::Error| -error.raw_os_error().unwrap_or(Errno::EAGAIN as c_int);
    client.tick_in_background().map_or_else(to_errno, |()| 0)
}

/// Returns 1 and writes the client's problem if it has one, and otherwise returns 0.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_client_problem(
    client: &Client,
    problem: Option<&mut ErrorText>,
) -> c_int {
    let result = client.problem().map_or(Ok(()), Err);
    c_int::from(report(result, problem).is_none())
}

/// Releases the caller's reference to a client.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_client_close(client: Option<Box<Client>>) {
    drop(client);
}

/// Creates a pool. Returns null after an error.
///
/// # Safety
/// `name` must be a NUL-terminated string, and each list must be null or a null-terminated list of such.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pool_new(
    client: &Client,
    name: *const c_char,
    servers: *const *const c_char,
    options: *const *const c_char,
    error: Option<&mut ErrorText>,
) -> Option<Box<Pool>> {
    let create = || -> Fallible<_> {
        // SAFETY: The caller guarantees that the string is terminated.
        let name = unsafe { read_string(name) }?;
        // SAFETY: The caller guarantees that the lists are terminated.
        let (servers, options) = unsafe { (read_servers(servers)?, read_pool_options(options)?) };
        Ok(Box::new(client.pool_with_options(name, servers, &options)))
    };
    report(create(), error)
}

/// Replaces the servers of a pool. Returns 0, or `-EINVAL` and keeps the old ones.
///
/// # Safety
/// `servers` must be null or a null-terminated list of NUL-terminated strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pool_set_servers(
    pool: &Pool,
    servers: *const *const c_char,
    error: Option<&mut ErrorText>,
) -> c_int {
    // SAFETY: The caller guarantees that the list is terminated.
    let Some(servers) = report(unsafe { read_servers(servers) }, error) else {
        return -(Errno::EINVAL as c_int);
    };
    pool.set_servers(servers);
    0
}

/// Replaces the servers and the options of a pool. Returns 0, or `-EINVAL` and keeps the old ones.
///
/// # Safety
/// Each list must be null or a null-terminated list of NUL-terminated strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pool_update(
    pool: &Pool,
    servers: *const *const c_char,
    options: *const *const c_char,
    error: Option<&mut ErrorText>,
) -> c_int {
    let update = || -> Fallible<_> {
        // SAFETY: The caller guarantees that the lists are terminated.
        let (servers, options) = unsafe { (read_servers(servers)?, read_pool_options(options)?) };
        pool.update(servers, &options);
        Ok(0)
    };
    report(update(), error).unwrap_or(-(Errno::EINVAL as c_int))
}

/// Returns 1 and writes the reason if the agent has refused a part of the pool's declaration, and otherwise 0.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_pool_problem(pool: &Pool, problem: Option<&mut ErrorText>) -> c_int {
    let result = pool.problem().map_or(Ok(()), Err);
    c_int::from(report(result, problem).is_none())
}

/// Removes a pool.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_pool_free(pool: Option<Box<Pool>>) {
    drop(pool);
}

/// Picks the server of the next try. Returns 1, or 0 if none is left.
///
/// # Safety
/// `picked` must be writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pool_pick(
    pool: &Pool,
    tried: &mut Tried,
    picked: *mut PickedServer,
) -> c_int {
    // SAFETY: The caller guarantees that `picked` is writable.
    unsafe { write_picked(pool.pick(tried).as_ref(), picked) }
}

/// Picks the first server in `order` that has the best rank. Returns 1, or 0 if none is left.
///
/// # Safety
/// `order` must point to `count` indexes, and `picked` must be writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pool_pick_in_order(
    pool: &Pool,
    tried: &mut Tried,
    order: *const u32,
    count: usize,
    picked: *mut PickedServer,
) -> c_int {
    // SAFETY: The caller guarantees `count` indexes.
    let server = pool.pick_in_order(tried, unsafe { read_order(order, count) });
    // SAFETY: The caller guarantees that `picked` is writable.
    unsafe { write_picked(server.as_ref(), picked) }
}

/// Picks a server with its host name and its tag, by round robin if `order` is null. Returns 1, or 0 if none is left.
///
/// # Safety
/// `order` must be null or point to `count` indexes, and `named` must be writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pool_pick_named(
    pool: &Pool,
    tried: &mut Tried,
    order: *const u32,
    count: usize,
    named: *mut NamedServer,
) -> c_int {
    let server = match order.is_null() {
        true => pool.pick(tried),
        // SAFETY: The caller guarantees `count` indexes.
        false => pool.pick_in_order(tried, unsafe { read_order(order, count) }),
    };
    // SAFETY: The caller guarantees that `named` is writable.
    unsafe { write_named(server.as_ref(), named) }
}

/// Returns the indexes at `order`.
///
/// # Safety
/// `order` must point to `count` indexes that outlive the result.
unsafe fn read_order(order: *const u32, count: usize) -> impl Iterator<Item = usize> {
    // SAFETY: The caller guarantees `count` indexes.
    (0..count).map(move |position| unsafe { order.add(position).read() } as usize)
}

/// Works like [`write_picked`], and adds the host name and the tag.
///
/// # Safety
/// `named` must be writable.
unsafe fn write_named(server: Option<&Picked>, named: *mut NamedServer) -> c_int {
    // SAFETY: The caller guarantees that `named` is writable, and its host has this length.
    unsafe {
        if let Some(server) = server {
            (*named).tag = server.tag;
            let host = server.host().unwrap_or_default();
            write_text(host, (&raw mut (*named).host).cast(), HOST_BYTES);
        }
        write_picked(server, &raw mut (*named).picked)
    }
}

/// Writes `server` to `picked` and returns 1, or returns 0 if there is no server.
///
/// # Safety
/// `picked` must be writable.
#[inline]
unsafe fn write_picked(server: Option<&Picked>, picked: *mut PickedServer) -> c_int {
    let Some(server) = server else {
        return 0;
    };
    // SAFETY: The caller guarantees that `picked` is writable, and every address fits its storage.
    unsafe {
        let storage = &raw mut (*picked).address;
        (*picked).address_length = match server.address {
            SocketAddr::V4(address) => {
                storage
                    .cast::<sockaddr_in>()
                    .write(SockaddrIn::from(address).into());
                SockaddrIn::size()
            }
            SocketAddr::V6(address) => {
                storage
                    .cast::<sockaddr_in6>()
                    .write(SockaddrIn6::from(address).into());
                SockaddrIn6::size()
            }
        };
        (*picked).index = server.index as u32;
    }
    1
}

const fn read_outcome(outcome: c_int) -> Try {
    match outcome {
        1 => Try::Succeeded,
        2 => Try::ConnectFailed,
        3 => Try::Closed,
        4 => Try::NoResponse,
        5 => Try::StaleConnection,
        100..1_000 => Try::Status(outcome as u16),
        _ => Try::Cancelled,
    }
}

/// Records the outcome of the request's last try. Returns 1 if that is a failure, and otherwise 0.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_pool_record(pool: &Pool, tried: &mut Tried, outcome: c_int) -> c_int {
    pool.record(tried, read_outcome(outcome)).into()
}

/// Records a try that took `duration_ms` until its response header, like [`watchfire_pool_record`].
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_pool_record_after(
    pool: &Pool,
    tried: &mut Tried,
    outcome: c_int,
    duration_ms: u32,
) -> c_int {
    let duration = Duration::from_millis(duration_ms.into());
    pool.record_after(tried, read_outcome(outcome), duration)
        .into()
}

/// Returns 1 if a further pick would find a server after `outcome`, and otherwise 0.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_pool_can_retry(pool: &Pool, tried: &Tried, outcome: c_int) -> c_int {
    pool.can_retry(tried, read_outcome(outcome)).into()
}

/// Writes a server for the try after `outcome`, without starting that try. Returns 1, or 0 if there is none.
///
/// # Safety
/// `named` must be writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pool_peek(
    pool: &Pool,
    tried: &Tried,
    outcome: c_int,
    named: *mut NamedServer,
) -> c_int {
    // SAFETY: The caller guarantees that `named` is writable.
    unsafe { write_named(pool.peek(tried, read_outcome(outcome)).as_ref(), named) }
}

/// Returns the state of the pool as a whole.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_pool_health(pool: &Pool) -> c_int {
    pool.health() as c_int
}

/// Returns 1 if a request should contact the pool, and otherwise 0.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_pool_admit(pool: &Pool, has_stale: c_int) -> c_int {
    pool.admit(has_stale != 0).into()
}

/// Fills `origin` for the server at `index` and returns 0, or returns `-ENOENT` if that matches no origin.
///
/// # Safety
/// `origin` must be writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pool_origin(
    pool: &Pool,
    index: usize,
    origin: *mut ServerOrigin,
) -> c_int {
    let found = pool
        .status(index)
        .and_then(|it| Some((it.origin?, it.is_avoided, it.share_percent)));
    let Some((name, is_avoided, share_percent)) = found else {
        return -(Errno::ENOENT as c_int);
    };
    // SAFETY: The caller guarantees that `origin` is writable, and its name has this length.
    unsafe {
        (*origin).is_avoided = is_avoided.into();
        (*origin).share_percent = share_percent.into();
        write_text(&name, (&raw mut (*origin).name).cast(), NAME_BYTES + 1);
    }
    0
}

/// Writes the ranks of the first `count` servers, and returns the number of servers.
///
/// # Safety
/// `ranks` must point to `count` writable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pool_ranks(pool: &Pool, ranks: *mut u8, count: usize) -> usize {
    if count == 0 {
        return pool.ranks(&mut []);
    }
    // SAFETY: The caller guarantees `count` writable bytes. A `Rank` is one byte, so they are valid ranks
    // once they are filled with one.
    pool.ranks(unsafe {
        ranks.write_bytes(Rank::Unused as u8, count);
        slice::from_raw_parts_mut(ranks.cast(), count)
    })
}

/// Returns the rank of the server at `index` and fills `answer`, or returns `-ENOENT`.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_pool_status(
    pool: &Pool,
    index: usize,
    answer: Output<'_, Answer>,
) -> c_int {
    let Some(status) = pool.status(index) else {
        return -(Errno::ENOENT as c_int);
    };
    write_answer(status.lookup.map_or(NO_TABLE, Answer::from), answer);
    status.rank as c_int
}

/// Starts a substitute for the agent in `directory`. Returns null after an error.
///
/// # Safety
/// `directory` must be a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_test_agent_start(
    directory: *const c_char,
    error: Option<&mut ErrorText>,
) -> Option<Box<TestAgent>> {
    let start = || -> Fallible<_> {
        // SAFETY: The caller guarantees that the string is terminated.
        let directory = unsafe { read_string(directory) }?;
        Ok(Box::new(TestAgent::start(Path::new(directory))?))
    };
    report(start(), error)
}

/// Sets the state of `origin`. Returns 0 or `-EINVAL`.
///
/// # Safety
/// `origin` and `state` must be NUL-terminated strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_test_agent_set(
    agent: &mut TestAgent,
    origin: *const c_char,
    state: *const c_char,
) -> c_int {
    let mut set = || -> Fallible<_> {
        // SAFETY: The caller guarantees that the strings are terminated.
        let (origin, state) = unsafe { (read_string(origin)?, read_string(state)?) };
        let state = match state {
            "up" => TestState::Up,
            "avoided" => TestState::Avoided,
            "degraded" => TestState::Degraded,
            "down" => TestState::Down,
            "refusing" => TestState::Refusing,
            "draining" => TestState::Draining,
            _ => return Err(Errno::EINVAL.into()),
        };
        Ok(agent.set(origin, state)?)
    };
    set().map_or(-(Errno::EINVAL as c_int), |()| 0)
}

/// Stops a substitute for the agent.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_test_agent_free(agent: Option<Box<TestAgent>>) {
    drop(agent);
}

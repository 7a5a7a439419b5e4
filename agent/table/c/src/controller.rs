//! The C functions that switch servers between their verdicts and their own probes.

use std::ffi::{c_int, c_void};
use std::ptr::with_exposed_provenance_mut;

use watchfire_table::controller::{Control, Controller, Observation};
use watchfire_table::link::Link;
use watchfire_table::{Reader, TryState, monotonic_ns};

use super::{Name, ServerNames};

const PROBE_PASSED: c_int = 1;
const PROBE_FAILED: c_int = 2;
const SERVER_UP: c_int = 4;
const SERVER_DISABLED: c_int = 8;
const SECOND_ADDRESS: c_int = 16;
const TRY_STATE_SHIFT: c_int = 5;

/// Creates a controller without servers.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_controller_new() -> Box<Controller> {
    Box::new(Controller::new(monotonic_ns()))
}

/// Makes the controller leave every server to the proxy, and only compare the results.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_controller_start_trial(controller: &mut Controller) {
    controller.start_trial(watchfire_table::trial::Trial::new(monotonic_ns()));
}

/// Adds a server, for which the callbacks receive `context`.
///
/// # Safety
/// `probe` and each name of `server` must point to as many bytes as their lengths state.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_controller_add(
    controller: &mut Controller,
    context: *mut c_void,
    pool: u64,
    server: &ServerNames,
    probe: Name,
) {
    // SAFETY: The caller guarantees that the names and the text are readable.
    let (server, probe) = unsafe { (server.as_server(), probe.as_bytes()) };
    controller.add(context.expose_provenance(), pool, &server, probe, None);
}

/// Adds a server that can also be restored and, unless `weight` is 0, avoided.
///
/// # Safety
/// `probe` and each name of `server` must point to as many bytes as their lengths state.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_controller_add_weighted(
    controller: &mut Controller,
    context: *mut c_void,
    pool: u64,
    server: &ServerNames,
    probe: Name,
    weight: u32,
) {
    // SAFETY: The caller guarantees that the names and the text are readable.
    let (server, probe) = unsafe { (server.as_server(), probe.as_bytes()) };
    let id = context.expose_provenance();
    controller.add(id, pool, &server, probe, Some(weight));
}

/// Polls the link and the table. Returns 1 while the agent's first reply is pending.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_controller_poll(
    controller: &mut Controller,
    link: &mut Link,
    table: Option<&Reader>,
    is_replaced: c_int,
    now_ns: u64,
    observe: extern "C" fn(*mut c_void) -> c_int,
    apply: extern "C" fn(*mut c_void, c_int),
) -> c_int {
    let observe = |id| {
        let flags = observe(with_exposed_provenance_mut(id));
        let has = |flag| flags & flag != 0;
        Observation {
            own_result: has(PROBE_PASSED | PROBE_FAILED).then(|| has(PROBE_PASSED)),
            is_up: has(SERVER_UP),
            is_disabled: has(SERVER_DISABLED),
            has_second_address: has(SECOND_ADDRESS),
            try_state: TryState::ALL
                .get((flags >> TRY_STATE_SHIFT) as usize)
                .copied()
                .unwrap_or_default(),
        }
    };
    controller.is_replaced = is_replaced != 0;
    let apply = |id, control: Control| apply(with_exposed_provenance_mut(id), control as c_int);
    controller.poll(link, table, now_ns, observe, apply).into()
}

/// Calls `visit` with the context of a server of each pool whose avoided servers have returned, and their number.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_controller_visit_returns(
    controller: &Controller,
    visit: extern "C" fn(*mut c_void, usize),
) {
    for (id, servers) in controller.returns() {
        visit(with_exposed_provenance_mut(id), servers);
    }
}

/// Frees a controller.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_controller_free(controller: Option<Box<Controller>>) {
    drop(controller);
}

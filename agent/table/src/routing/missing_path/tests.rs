use super::*;

const ADDRESSES: [&[u8]; 3] = [b"192.0.2.1:80", b"192.0.2.2:80", b"192.0.2.3:80"];

fn server(index: usize) -> PathKey {
    PathKey::of(&Server::new(b"shop", b"", ADDRESSES[index]))
}

/// Evaluates equal servers, of which `+` passes the path and `-` lacks it. Returns `u` for each that is
/// used, and `l` for each that is tried last.
fn route(memory: PathMemory<'_>, probes: &str) -> String {
    let passes = |index: usize| probes.as_bytes()[index] == b'+';
    let mut usages = Vec::from_iter((0..probes.len()).map(|index| match passes(index) {
        true => Usage::Use,
        false => Usage::TryLast,
    }));
    memory.apply(&mut usages, 0, |index| match passes(index) {
        true => (server(index), 1, PathResult::Passes),
        false => (server(index), 1, PathResult::Missing),
    });
    let letter = |usage: &Usage| if *usage == Usage::Use { 'u' } else { 'l' };
    usages.iter().map(letter).collect()
}

fn respond<const N: usize>(memory: PathMemory<'_>, index: usize, statuses: [u16; N]) -> [bool; N] {
    statuses.map(|status| memory.record_status(server(index), status))
}

#[test]
fn a_server_that_rejects_its_clients_leaves_until_its_probe_passes() {
    let slots: [AtomicU64; 8] = Default::default();
    let memory = PathMemory(&slots);
    assert_eq!(route(memory, "++"), "uu");
    assert_eq!(respond(memory, 0, [403, 404, 429, 403, 200]), [false; 5]);
    assert_eq!(respond(memory, 0, [403; 4]), [false; 4]);
    assert_eq!(route(memory, "-+"), "uu");
    assert_eq!(respond(memory, 0, [403; 2]), [true, false]);
    assert_eq!(route(memory, "-+"), "lu");
    assert_eq!(route(memory, "++"), "uu");
    assert_eq!(route(memory, "-+"), "uu");
}

#[test]
fn half_of_the_weight_stays_in_use() {
    let slots: [AtomicU64; 8] = Default::default();
    let memory = PathMemory(&slots);
    assert_eq!(route(memory, "+++"), "uuu");
    respond(memory, 0, [403; 5]);
    assert_eq!(route(memory, "---"), "luu");
    respond(memory, 1, [403; 5]);
    assert_eq!(route(memory, "--+"), "uuu");
}

#[test]
fn a_server_that_has_never_had_the_path_leaves_only_for_a_majority() {
    let slots: [AtomicU64; 8] = Default::default();
    for memory in [PathMemory(&slots), PathMemory(&[])] {
        assert_eq!(route(memory, "-+"), "uu");
        assert_eq!(respond(memory, 0, [404; 9]), [false; 9]);
        assert_eq!(route(memory, "-+"), "uu");
        assert_eq!(route(memory, "-++"), "luu");
    }
}

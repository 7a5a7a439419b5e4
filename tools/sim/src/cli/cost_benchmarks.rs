//! Measures the CPU costs of gossip operations on this machine, within one process.

use std::hint::black_box;
use std::time::Instant;

use watchfire_core::gate::{Gate, Sealing};
use watchfire_core::mutations::Mutations;
use watchfire_core::ownership::ranks::Ranks;
use watchfire_core::replica::Store;
use watchfire_core::rng::Rng;
use watchfire_sim::cpu::Costs;
use watchfire_wire::frame::FrameBuf;
use watchfire_wire::keys::{Key, KeyId, KeyRing};
use watchfire_wire::limits::DATAGRAM_BYTES;
use watchfire_wire::message::replica::{Claim, Value};
use watchfire_wire::message::swim::Swim;
use watchfire_wire::message::{Body, Packet};
use watchfire_wire::{Actor, Cause, CheckId, NodeId, Verdict};

/// The number of runs of each benchmark, of which the median is reported.
const RUNS: usize = 9;
const NODES: u64 = 96;
const CHECKS: u32 = 2_000;

/// Returns `costs` with the values that can be measured on this machine replaced by measurements.
pub(super) fn measure_costs(mut costs: Costs) -> Costs {
    let gossip = &mut costs.gossip;
    (gossip.seal_us, gossip.open_us) = measure_seal_and_open_us();
    gossip.pull_answered_us = measure_pull_reply_us() + gossip.seal_us;
    gossip.slot_taken_us = measure_slot_apply_us();
    gossip.rank_ns_per_check = measure_rank_update_ns();
    costs
}

/// Returns the times to encrypt and to decrypt a small datagram, in microseconds.
fn measure_seal_and_open_us() -> (f64, f64) {
    let id = KeyId::new(1).expect("1 is a valid key ID");
    let ring = KeyRing::new(id, Key::from_bytes(&[7; 32]));
    let mut gate = Gate::new(Sealing::Sealed(ring), Rng::from_seed([1; 32]));
    let packet = Packet {
        from: sample_actor(1),
        body: Body::Swim(Swim::Gossip),
        rumors: Vec::new(),
    };
    let seal = measure_us(5_000, |_| {
        black_box(gate.seal(black_box(&packet), DATAGRAM_BYTES))
            .expect("the packet fits in a datagram");
    });
    let sealed = gate
        .seal(&packet, DATAGRAM_BYTES)
        .expect("the packet fits in a datagram");
    let mut buffer = FrameBuf::new();
    let open = measure_us(5_000, |_| {
        buffer.copy_from(&sealed);
        black_box(gate.open(buffer.as_mut_slice())).expect("the frame is valid");
    });
    (seal, open)
}

/// Returns the time to build the reply to a replication pull, in microseconds. The pull has 20
/// version vector entries, each of which is ten writes behind.
fn measure_pull_reply_us() -> f64 {
    let mut store = Store::new(sample_actor(1), Mutations::NONE);
    for at in 0..CHECKS {
        store.write_slot(sample_check_id(at), u64::from(at), sample_slot_value());
    }
    let (seq, digest) = store
        .log_seq_and_digest(sample_actor(1))
        .expect("the store has its own log");
    let claim = Claim {
        actor: sample_actor(1),
        seq,
        digest,
    };
    for at in 0..10 {
        store.write_slot(sample_check_id(at * 100), 1, sample_slot_value());
    }
    let claims: Vec<Claim> = (0..20).map(|_| claim).collect();
    measure_us(2_000, |_| {
        black_box(store.build_pull_reply(sample_actor(2), black_box(&claims), None));
    })
}

fn measure_slot_apply_us() -> f64 {
    let mut author = Store::new(sample_actor(1), Mutations::NONE);
    for at in 0..CHECKS {
        author.write_slot(sample_check_id(at), u64::from(at), sample_slot_value());
    }
    let claim = Claim {
        actor: sample_actor(1),
        seq: 0,
        digest: 0,
    };
    let deltas = author
        .build_pull_reply(sample_actor(2), &[claim], None)
        .deltas;
    // The stores outlive the measurement, which therefore excludes their deallocation.
    let mut readers = vec![Store::new(sample_actor(2), Mutations::NONE); RUNS];
    let mut unused = readers.iter_mut();
    let delta_us = measure_us(1, |_| {
        let reader = unused.next().expect("each run has a store");
        reader.apply_delta(black_box(&deltas[0]));
    });
    delta_us / f64::from(CHECKS)
}

fn measure_rank_update_ns() -> f64 {
    let mut ranks = Ranks::default();
    for at in 0..CHECKS {
        ranks.insert(at, sample_check_id(at));
    }
    for node in 0..NODES {
        ranks.update_capacities(&[(NodeId(node), 100)], |_, _| {});
    }
    let leave_and_join_us = measure_us(20, |round| {
        ranks.update_capacities(&[(NodeId(u64::from(round) * 3), 0)], |_, _| {});
        ranks.update_capacities(&[(NodeId(u64::from(round) * 3), 100)], |_, _| {});
    });
    leave_and_join_us / 2.0 * 1e3 / f64::from(CHECKS)
}

/// Returns the microseconds per call of `operation`, as the median of runs of `rounds` calls.
fn measure_us(rounds: u32, mut operation: impl FnMut(u32)) -> f64 {
    let runs = (0..RUNS).map(|_| {
        let begun = Instant::now();
        (0..rounds).for_each(&mut operation);
        begun.elapsed().as_secs_f64() * 1e6 / f64::from(rounds)
    });
    watchfire_testkit::median(runs.collect()).expect("RUNS is not zero")
}

fn sample_actor(node: u64) -> Actor {
    Actor {
        node: NodeId(node),
        epoch: 1,
        boot: 1,
    }
}

fn sample_check_id(at: u32) -> CheckId {
    CheckId::from_canonical_bytes(&at.to_le_bytes())
}

const fn sample_slot_value() -> Value {
    Value {
        verdict: Verdict::Up,
        reason: Cause::PASSED,
        contrary: 0,
        agreed: 0,
        dissented: 0,
        latency_us: 300,
        since_ms: 1,
        confirmed_by: NodeId(1),
    }
}

//! Microbenchmarks of the POP core: whether the cost of a delta depends only on the number of
//! changes, how fast slots are merged, and the cost of a membership change and of recording a probe
//! in the history.
//!
//! Each figure is the median of several runs. Ratios compare runs in the same process.

use std::collections::VecDeque;
use std::hint::black_box;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use watchfire_core::io::CheckMeta;
use watchfire_core::mutations::Mutations;
use watchfire_core::ownership::ranks::Ranks;
use watchfire_core::ownership::{
    Candidacy, Ctx, Load, Ownership, OwnershipConfig, OwnershipCounters,
};
use watchfire_core::replica::Store;
use watchfire_probe_core::outcome::{Outcome, Phases};
use watchfire_probe_core::trace::{EndedProbe, ProbeHistory};
use watchfire_wire::message::replica::{Claim, Delta, Value};
use watchfire_wire::{Actor, Cause, CheckId, NodeId, Time, Verdict};

use crate::progress;

const RUNS: usize = 15;
const NODES: u64 = 168;
const CHECKS: u32 = 100_000;

/// Runs all core microbenchmarks and prints a table, or one JSON object if `json` is set.
pub(crate) fn run(json: bool) {
    progress::log("measuring replication");
    let small = delta_of_ten_us(1_000);
    let large = delta_of_ten_us(CHECKS);
    let merge = merge_slots_per_s();
    progress::log("measuring ownership");
    let (join, leave) = ranks_ms();
    let (suspect, die, back) = ownership_ms();
    progress::log("measuring the probe history");
    let figures = [
        ("delta_10_of_1k_us", small),
        ("delta_10_of_100k_us", large),
        ("delta_ratio", large / small),
        ("merge_slots_per_s", merge),
        ("ranks_join_ms", join),
        ("ranks_leave_ms", leave),
        ("member_suspected_ms", suspect),
        ("member_died_ms", die),
        ("member_joined_ms", back),
        ("probe_remembered_ns", remembered_ns(0)),
        ("probe_remembered_cold_ns", remembered_ns(4 << 20)),
    ];
    if json {
        let fields: Vec<String> = figures
            .iter()
            .map(|(name, value)| format!("\"{name}\":{value:.3}"))
            .collect();
        println!("{{{}}}", fields.join(","));
    } else {
        for (name, value) in figures {
            println!("{name:<24} {value:>16.3}");
        }
    }
}

/// Returns the nanoseconds needed to record one probe in the probe history, including buffering and
/// locking.
///
/// The probes belong to 20,000 checks in a cache-unfriendly order, and are recorded four per
/// wake-up. Between wake-ups, `touched` bytes of other memory are modified. Zero models a thread
/// that never sleeps, and a size that fills the CPU caches models a core shared with a busy proxy.
fn remembered_ns(touched: usize) -> f64 {
    const TRACED: u32 = 20_000;
    const TOGETHER: u32 = 4;
    let checks: Vec<CheckId> = (0..TRACED).map(check).collect();
    let trace = Mutex::new(ProbeHistory::new(TRACED));
    let mut others = vec![0_u8; touched];
    let mut probed = Vec::new();
    let mut at = Time::ZERO;
    let mut turn = |first: u32| {
        for n in first..first + TOGETHER {
            let place = n * 7_919 % TRACED;
            probed.push(black_box(EndedProbe {
                check_index: place,
                check: checks[place as usize],
                at,
                outcome: Outcome::Pass,
                phases: Phases {
                    connect_us: Some(100 + n % 50),
                    total_us: 400 + n % 900,
                    ..Phases::default()
                },
                transition: None,
            }));
        }
        at += Duration::from_micros(200);
        let mut trace = trace.try_lock().expect("nobody looks");
        for probed in probed.drain(..) {
            trace.record(probed);
        }
    };
    median(|| {
        // A fifth of the checks is a sufficient sample, and touching the memory is slow.
        let turns = (0..TRACED / 5).step_by(TOGETHER as usize);
        let mut took = Duration::ZERO;
        for first in turns {
            for byte in others.iter_mut().step_by(64) {
                *byte = byte.wrapping_add(1);
            }
            let start = Instant::now();
            turn(first);
            took += start.elapsed();
        }
        took
    }) * 1e9
        / f64::from(TRACED / 5)
}

/// Returns the microseconds needed to build a pull reply with ten changed slots from a replication
/// log of `n` slots.
fn delta_of_ten_us(n: u32) -> f64 {
    let mut store = Store::new(actor(1), Mutations::NONE);
    for at in 0..n {
        store.write_slot(check(at), u64::from(at), value());
    }
    let (seq, digest) = store.log_seq_and_digest(actor(1)).expect("it wrote");
    for at in 0..10 {
        store.write_slot(check(at * (n / 10)), 1, value());
    }
    let claim = Claim {
        actor: actor(1),
        seq,
        digest,
    };
    let rounds = 2_000;
    median(|| {
        let start = Instant::now();
        for _ in 0..rounds {
            let answer = store.build_pull_reply(actor(2), black_box(&[claim]), None);
            assert_eq!(black_box(answer).deltas[0].slots.len(), 10);
        }
        start.elapsed()
    }) * 1e6
        / f64::from(rounds)
}

/// Returns the rate in slots per second at which one agent's 100,000 replication slots are merged
/// into a store that already has those checks.
fn merge_slots_per_s() -> f64 {
    let mut author = Store::new(actor(1), Mutations::NONE);
    let mut reader = Store::new(actor(2), Mutations::NONE);
    for at in 0..CHECKS {
        author.write_slot(check(at), u64::from(at), value());
        reader.write_slot(check(at), u64::from(at) + 1, value());
    }
    reader.take_changed_checks();
    let delta: Vec<Delta> = {
        let claim = Claim {
            actor: actor(1),
            seq: 0,
            digest: 0,
        };
        author.build_pull_reply(actor(2), &[claim], None).deltas
    };
    let seconds = median(|| {
        let mut reader = reader.clone();
        let start = Instant::now();
        reader.apply_delta(black_box(&delta[0]));
        let elapsed = start.elapsed();
        assert_eq!(reader.len(), 2 * CHECKS as usize);
        elapsed
    });
    f64::from(CHECKS) / seconds
}

/// Returns the milliseconds needed to update the rendezvous ranks of all checks when one of 168
/// members joins, and when one leaves.
fn ranks_ms() -> (f64, f64) {
    let mut ranks = Ranks::default();
    for at in 0..CHECKS {
        ranks.insert(at, check(at));
    }
    for node in 0..NODES {
        ranks.update_capacities(&[(NodeId(node), 100)], |_, _| {});
    }
    let mut joins = Vec::new();
    let mut leaves = Vec::new();
    for node in (0..RUNS as u64).map(|run| run * 7) {
        let start = Instant::now();
        ranks.update_capacities(&[(NodeId(node), 0)], |ix, _| {
            black_box(ix);
        });
        leaves.push(start.elapsed());
        let start = Instant::now();
        ranks.update_capacities(&[(NodeId(node), 100)], |ix, _| {
            black_box(ix);
        });
        joins.push(start.elapsed());
    }
    (middle(joins) * 1e3, middle(leaves) * 1e3)
}

/// Returns the milliseconds that an agent needs to update check ownership when another of 168
/// members becomes suspect, dies, and rejoins. The times include ranking and all resulting
/// decisions.
fn ownership_ms() -> (f64, f64, f64) {
    let me = actor(0);
    let mut store = Store::new(me, Mutations::NONE);
    let mut ownership = Ownership::new(me);
    let config = OwnershipConfig::default();
    let mut counters = OwnershipCounters::default();
    let mut out = VecDeque::new();
    let meta = CheckMeta {
        interval: Duration::from_secs(1),
        timeout: Duration::from_millis(500),
        carried: None,
        network: 0,
        reference: false,
        able: true,
        unresolved: false,
    };
    let all: Vec<_> = (0..CHECKS).map(|at| (check(at), meta)).collect();
    let mut ctx = Ctx {
        now: Time::from_millis(1_000),
        wall_ms: 1,
        silence: Duration::ZERO,
        last_silence: None,
        load: Load::default(),
        config: &config,
        store: &mut store,
        out: &mut out,
        counters: &mut counters,
    };
    for node in 0..NODES {
        ownership.set_member(&mut ctx, NodeId(node), Some(view(node)));
    }
    ctx.now += Duration::from_secs(1);
    ownership.apply_member_changes(&mut ctx);
    ownership.update_checks(&mut ctx, &all, &[]);
    write_as_owners(&ownership, ctx.store, &all);
    let changed = ctx.store.take_changed_checks();
    ownership.set_ready(&mut ctx);
    ownership.on_slots_changed(&mut ctx, &changed);
    work_off(&mut ownership, &mut ctx);
    ctx.out.clear();
    let mut times = [Vec::new(), Vec::new(), Vec::new()];
    for node in (1..=RUNS as u64).map(|run| run * 7) {
        let suspect = Candidacy {
            suspect: true,
            ..view(node)
        };
        let dead = Candidacy {
            living: false,
            ..view(node)
        };
        for (times, view) in times.iter_mut().zip([suspect, dead, view(node)]) {
            let start = Instant::now();
            ownership.set_member(&mut ctx, NodeId(node), Some(view));
            ctx.now += Duration::from_secs(1);
            ownership.apply_member_changes(&mut ctx);
            work_off(&mut ownership, &mut ctx);
            times.push(start.elapsed());
            ctx.out.clear();
        }
    }
    let [suspects, deaths, joins] = times;
    (
        middle(suspects) * 1e3,
        middle(deaths) * 1e3,
        middle(joins) * 1e3,
    )
}

/// Processes all deferred ownership work that is due, so that the measurement includes it.
fn work_off(ownership: &mut Ownership, ctx: &mut Ctx<'_>) {
    while ownership.backlog_deadline() <= ctx.now {
        ownership.process_backlog(ctx);
    }
}

/// Fills `store` with one replication slot per check, written by that check's owner.
fn write_as_owners(ownership: &Ownership, store: &mut Store, all: &[(CheckId, CheckMeta)]) {
    let mut authors: Vec<Store> = (0..NODES)
        .map(|node| Store::new(actor(node), Mutations::NONE))
        .collect();
    for (ix, &(id, _)) in (0..).zip(all) {
        let owner = ownership
            .ranks()
            .find_first(ix, |_| true)
            .expect("all are eligible");
        authors[usize::try_from(owner.0).expect("small")].write_slot(id, 1, value());
    }
    for author in &authors[1..] {
        let claim = Claim {
            actor: author.local_actor(),
            seq: 0,
            digest: 0,
        };
        for delta in author
            .build_pull_reply(store.local_actor(), &[claim], None)
            .deltas
        {
            store.apply_delta(&delta);
        }
    }
}

fn view(node: u64) -> Candidacy {
    Candidacy {
        actor: actor(node),
        living: true,
        suspect: false,
        capacity: 100,
        draining: false,
        healthy: true,
        braked: [false; 2],
        checks: 1,
    }
}

fn median(mut run: impl FnMut() -> Duration) -> f64 {
    middle((0..RUNS).map(|_| run()).collect())
}

fn middle(times: Vec<Duration>) -> f64 {
    let seconds = times.into_iter().map(|time| time.as_secs_f64());
    watchfire_testkit::median(seconds.collect()).expect("RUNS is not zero")
}

const fn actor(node: u64) -> Actor {
    Actor {
        node: NodeId(node),
        epoch: 1,
        boot: node,
    }
}

fn check(at: u32) -> CheckId {
    CheckId::from_canonical_bytes(&at.to_le_bytes())
}

const fn value() -> Value {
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

//! Measures the time and the memory that pools need: `cargo bench -p watchfire-table --bench pool`.

use std::error::Error;
use std::hint::black_box;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Instant;

use watchfire_table::{Client, Pool, Reader, TestAgent, TestState, Tried, Try, monotonic_ns};

const REQUESTS: u32 = 2_000_000;
const ROUNDS: usize = 9;
const POOLS: u32 = 50_000;

fn address_of(number: u32) -> SocketAddr {
    (Ipv4Addr::from(0x0a00_0000 + number), 8080).into()
}

fn serve(pool: &Pool) {
    let mut tried = Tried::default();
    black_box(&pool.pick(&mut tried));
    pool.record(&mut tried, Try::Status(200));
}

/// Returns the median time of `operation` in nanoseconds, while each of `subjects` has its own thread.
fn measure<T: Sync>(subjects: &[&T], operation: impl Fn(&T) + Sync) -> f64 {
    let mut times = [0.0; ROUNDS].map(|_| {
        let began = Instant::now();
        std::thread::scope(|scope| {
            for subject in subjects {
                scope.spawn(|| (0..REQUESTS).for_each(|_| operation(subject)));
            }
        });
        began.elapsed().as_secs_f64() * 1e9 / f64::from(REQUESTS)
    });
    times.sort_by(f64::total_cmp);
    times[ROUNDS / 2]
}

/// Returns the resident memory of this process that is not backed by a file, in megabytes.
fn read_memory_mb() -> Result<f64, Box<dyn Error>> {
    let mut total_kb = 0.0;
    for line in std::fs::read_to_string("/proc/self/status")?.lines() {
        if let ["RssAnon:" | "RssShmem:", kb, _] = Vec::from_iter(line.split_whitespace())[..] {
            total_kb += kb.parse::<f64>()?;
        }
    }
    Ok(total_kb * 1.024 / 1e3)
}

fn main() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    let mut agent = TestAgent::start(directory.path())?;
    let options = agent.client_options().clone();
    let client = Client::with_options("bench", &options)?;
    let mut create_pool = |name: &str, size| -> Result<Pool, Box<dyn Error>> {
        for address in (0..size).map(address_of) {
            agent.set(&format!("{name}/{address}"), TestState::Up)?;
        }
        Ok(client.pool(name, (0..size).map(address_of)))
    };
    let small = create_pool("small", 3)?;
    let other = create_pool("other", 3)?;
    let large = create_pool("large", 1_000)?;

    let table = Reader::open(&options.table)?;
    let now_ns = monotonic_ns();
    let lookup = measure(&[&table], |table| {
        black_box(table.get(black_box(b"small/10.0.0.1:8080"), now_ns));
    });
    println!("One lookup: {lookup:.0} ns");
    let alone = measure(&[&small], serve);
    println!("A pick and a recorded success, 3 servers: {alone:.0} ns");
    let large_alone = measure(&[&large], serve);
    println!("A pick and a recorded success, 1,000 servers: {large_alone:.0} ns");
    for (label, pools, alone) in [
        ("separate pools", [&small, &other], alone),
        ("one pool of 3", [&small, &small], alone),
        ("one pool of 1,000", [&large, &large], large_alone),
    ] {
        let factor = 2.0 * alone / measure(&pools, serve);
        println!("Two threads on {label}: {factor:.2} times the rate of one");
    }
    agent.set(&format!("large/{}", address_of(0)), TestState::Down)?;
    println!(
        "A pick and a recorded success, 999 of 1,000 servers: {:.0} ns",
        measure(&[&large], serve)
    );

    for number in 0..2 * POOLS {
        agent.set(
            &format!("pool-{}/{}", number / 2, address_of(number)),
            TestState::Up,
        )?;
    }
    let client = Client::with_options("bench", &options)?;
    let before_mb = read_memory_mb()?;
    let pools = Vec::from_iter((0..POOLS).map(|number| {
        client.pool(
            &format!("pool-{number}"),
            [2 * number, 2 * number + 1].map(address_of),
        )
    }));
    pools.iter().chain(&pools).for_each(serve);
    println!(
        "50,000 pools of two servers, all in use: {:.1} MB",
        read_memory_mb()? - before_mb
    );

    let began = Instant::now();
    for round in 0..1_000 {
        let state = [TestState::Down, TestState::Up][round % 2];
        agent.set(&format!("pool-0/{}", address_of(0)), state)?;
        serve(&pools[0]);
    }
    println!(
        "A changed verdict and the next request: {:.1} µs",
        began.elapsed().as_secs_f64() * 1e3
    );
    Ok(())
}

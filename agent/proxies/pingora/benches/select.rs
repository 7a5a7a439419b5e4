//! Times one request's selection beside Pingora's own: `cargo bench --bench select`.
//!
//! `libwatchfire_table.a` must be built first, with `cargo build --release -p watchfire-table-c` in the repository.

use std::error::Error;
use std::hint::black_box;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Instant;

use pingora_load_balancing::LoadBalancer;
use pingora_load_balancing::selection::RoundRobin;
use watchfire_pingora::{Balancer, Client, TestAgent, TestState, Tries};
use watchfire_table::{Tried, Try};

const REQUESTS: u32 = 1_000_000;
const ROUNDS: usize = 9;

fn measure_ns(request: impl Fn()) -> f64 {
    let began = Instant::now();
    (0..REQUESTS).for_each(|_| request());
    began.elapsed().as_secs_f64() * 1e9 / f64::from(REQUESTS)
}

fn main() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    let c_program = directory.path().join("select");
    let library = std::fs::canonicalize("../../../target/release/libwatchfire_table.a")?;
    let mut cc = Command::new("cc");
    cc.args(["-O2", "-I../../table/include", "benches/select.c"])
        .arg(library);
    assert!(cc.arg("-o").arg(&c_program).status()?.success());

    let mut agent = TestAgent::start(directory.path())?;
    let options = agent.client_options().clone();
    let client = Client::with_options("bench", &options)?;
    for size in [3, 1_000] {
        let addresses = (0..size).map(|n| SocketAddr::from((Ipv4Addr::from(0x0a00_0000 + n), 80)));
        for address in addresses.clone() {
            agent.set(&format!("shop/{address}"), TestState::Up)?;
        }
        let alone = LoadBalancer::<RoundRobin>::try_from_iter(addresses.clone())?;
        let balancer = Balancer::<RoundRobin>::new(
            &client,
            "shop",
            addresses.clone().map(Into::into).collect(),
        );
        let mut c = Command::new(&c_program);
        c.arg(format!("table={}", options.table.display()));
        c.args(addresses.map(|address| address.to_string()));

        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push([
                measure_ns(|| drop(black_box(alone.select(b"", 256)))),
                measure_ns(|| {
                    let mut tried = Tried::default();
                    black_box(&balancer.pool().pick(&mut tried));
                    balancer.pool().record(&mut tried, Try::Status(200));
                }),
                String::from_utf8(c.output()?.stdout)?.parse()?,
                measure_ns(|| {
                    let mut tries = Tries::default();
                    black_box(&balancer.select(&mut tries, b""));
                    balancer.record_status(&mut tries, 200);
                }),
            ]);
        }
        for (index, name) in ["LoadBalancer::select", "Rust", "C", "Balancer"]
            .iter()
            .enumerate()
        {
            rounds.sort_by(|a, b| (a[index] / a[0]).total_cmp(&(b[index] / b[0])));
            let median = rounds[ROUNDS / 2];
            let (ns, ratio) = (median[index], median[index] / median[0]);
            println!("{size} servers, {name}: {ns:.0} ns, {ratio:.2} of Pingora's time");
        }
    }
    Ok(())
}

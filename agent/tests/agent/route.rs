//! End to end: an origin fails, and nginx on another server, which reads its
//! own agent's table, stops using it.

use std::fmt::Write as _;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use watchfire_origin::{Farm, FarmOptions, Hit, OriginFault, now_us};
use watchfire_table::TableVerdict::{Down, Up};
use watchfire_testkit::{ProxyProcess, StallMeter, free_port, has_nginx_with_lua};

use crate::support::nginx::with_lua;
use crate::support::{Pop, farm_origins};

const ORIGINS: u32 = 60;

/// The number of origins that fail. It is below half, so that the pool does not enter panic mode.
const FAILING: u32 = 20;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The longest time from the failed probe that completes `fall` to the origin's last client
/// request.
const ROUTED_AWAY_WITHIN: Duration = Duration::from_millis(250);

const FALL: usize = 3;

/// The User-Agent of the client, which distinguishes its requests from probes.
const CLIENT: &str = "a-client";

#[test]
fn nginx_on_another_server_stops_using_an_origin_that_fails() {
    if !has_nginx_with_lua() {
        return;
    }
    let farm = Farm::start(FarmOptions {
        count: ORIGINS,
        record: true,
        ..FarmOptions::default()
    })
    .unwrap();
    let mut pop = Pop::new(3);
    let origins = farm_origins(&farm, ORIGINS, "shop/o", "");
    pop.start_with(&origins);
    pop.wait_for(Up, ORIGINS as usize, TIMEOUT);
    pop.wait_until_converged((0..FAILING).map(|index| format!("shop/o{index}")));
    let nginx = Nginx::start(pop.path(), &pop.agents[0].table(), &farm);

    let stalls = StallMeter::start();
    let (start, start_us) = (Instant::now(), now_us());
    let failed_us = fail_origins_under_traffic(&pop, &farm, &nginx);

    let mut hits = Vec::new();
    farm.take_hits(&mut hits);
    let from_client = |hit: &Hit| farm.user_agent(hit.user_agent) == CLIENT;
    let mut elsewhere = 0;
    for origin in 0..FAILING {
        let hits: Vec<_> = hits.iter().filter(|hit| hit.origin == origin).collect();
        let mut probes = hits
            .iter()
            .filter(|hit| !from_client(hit) && hit.at_us >= failed_us);
        let first = probes.next().expect("it was probed");
        elsewhere += usize::from(!farm.user_agent(first.user_agent).contains("(node-0)"));
        let fatal_us = probes.nth(FALL - 2).expect("it was probed").ended_us;
        let before = hits
            .iter()
            .filter(|hit| from_client(hit) && hit.at_us < fatal_us);
        assert!(
            before.count() > 0,
            "origin {origin} had no requests before it failed"
        );
        let last_us = hits
            .iter()
            .filter(|hit| from_client(hit))
            .map(|hit| hit.at_us)
            .max();
        let [fatal, last] = [fatal_us, last_us.unwrap()]
            .map(|at_us| start + Duration::from_micros(at_us - start_us));
        let (delay, stalled) = (last - fatal, stalls.stalled_between(fatal, last));
        assert!(
            delay <= ROUTED_AWAY_WITHIN + stalled,
            "origin {origin} was used for {delay:?}, with stalls of {stalled:?}"
        );
    }
    assert!(elsewhere > 0, "this server's own agent probed all of them");
    farm.stop();
}

/// Makes the first [`FAILING`] origins fail while a client sends requests through `nginx`. Returns
/// the time of the failure on the farm's clock.
fn fail_origins_under_traffic(pop: &Pop, farm: &Farm, nginx: &Nginx) -> u64 {
    let (stop, requests) = (AtomicBool::new(false), AtomicUsize::new(0));
    let deadline = Instant::now() + 3 * TIMEOUT;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // The deadline ends the client if a wait below panics.
            while !stop.load(Ordering::Relaxed) && Instant::now() < deadline {
                nginx.send_request();
                requests.fetch_add(1, Ordering::Relaxed);
            }
        });
        pop.agents[0].wait("client traffic", TIMEOUT, || {
            requests.load(Ordering::Relaxed) > 1_000
        });
        farm.set_fault(0..FAILING, OriginFault::Status(503))
            .unwrap();
        let failed_us = now_us();
        pop.wait_for(Down, FAILING as usize, TIMEOUT);
        // No failed origin may receive a request in this window.
        std::thread::sleep(Duration::from_secs(1));
        stop.store(true, Ordering::Relaxed);
        failed_us
    })
}

/// nginx with the Lua client in front of the farm.
struct Nginx {
    _process: ProxyProcess,
    port: u16,
}

impl Nginx {
    fn start(dir: &Path, table: &Path, farm: &Farm) -> Self {
        let port = free_port();
        let home = dir.join("nginx");
        fs::create_dir(&home).unwrap();
        let mut servers = String::new();
        for index in 0..ORIGINS {
            write!(servers, "'{} name=o{index}',", farm.address(index)).unwrap();
        }
        // The test is about the verdicts, so the pool does not record its tries.
        let pools = format!("shop = client:pool('shop', {{ {servers} }})");
        let http = format!(
            "upstream shop {{ server 0.0.0.1; balancer_by_lua_block {{ shop:balance() }} }}\n\
             server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://shop; \
             proxy_set_header User-Agent $http_user_agent; }} }}"
        );
        let _process = with_lua(&home, port, table, &pools, &http);
        Self { _process, port }
    }

    fn send_request(&self) {
        let mut socket = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        write!(socket, "GET / HTTP/1.0\r\nUser-Agent: {CLIENT}\r\n\r\n").unwrap();
        // The response's status is irrelevant, because the farm's log shows the routing.
        socket.read_to_end(&mut Vec::new()).unwrap();
    }
}

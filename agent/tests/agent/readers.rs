//! What clients see through nginx, HAProxy and the C library while the checks'
//! way to the origins is cut and the clients' is not: every request reaches its
//! origin. And the control: of what really dies, none is used.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use watchfire_table::TableVerdict::{Down, Up};
use watchfire_testkit::{ProxyProcess, free_port, has_haproxy, has_nginx_with_lua, wait_until};

use crate::support::Pop;
use crate::support::nginx::with_lua;
use crate::support::origin::Origin;

const ORIGINS: usize = 40;
const TIMEOUT: Duration = Duration::from_secs(20);
const CUT: Duration = Duration::from_secs(12);

/// A proxy, and where clients ask it.
struct Proxy {
    _process: ProxyProcess,
    port: u16,
}

impl Proxy {
    /// The status of a client's request for this origin.
    fn ask(&self, origin: usize) -> u16 {
        let status = || -> std::io::Result<u16> {
            let mut socket = TcpStream::connect(("127.0.0.1", self.port))?;
            write!(
                socket,
                "GET /o{origin} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n"
            )?;
            let mut answer = String::new();
            socket.read_to_string(&mut answer)?;
            let word = answer.split(' ').nth(1).unwrap_or_default();
            Ok(word.parse().unwrap_or(0))
        };
        status().unwrap_or(0)
    }

    /// Waits until so many origins answer, each once.
    fn wait(&self, what: &str, holds: impl Fn(usize, u16) -> bool) {
        wait_until(what, TIMEOUT, || {
            (0..ORIGINS).all(|origin| holds(origin, self.ask(origin)))
        });
    }
}

fn nginx(folder: &Path, table: &Path, origin_port: u16) -> Proxy {
    let port = free_port();
    let pools = format!(
        "pools = {{}}\nfor n = 0, {ORIGINS} - 1 do\n\
         pools['/o' .. n] = client:pool('', {{ '127.50.' .. n .. '.1:{origin_port} name=o' .. n }}, {{ at_least = 0 }})\nend"
    );
    let http = format!(
        "upstream any {{ server 0.0.0.1; balancer_by_lua_block {{ pools[ngx.var.uri]:balance() }} }}\n\
         server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://any/live?; error_page 502 =503 @none; }}\n\
         location @none {{ return 503; }} }}"
    );
    let _process = with_lua(folder, port, table, &pools, &http);
    Proxy { _process, port }
}

fn haproxy(folder: &Path, agent_port: u16, origin_port: u16) -> Proxy {
    let port = free_port();
    let mut configuration = format!(
        "defaults\n mode http\n timeout connect 1s\n timeout client 5s\n timeout server 5s\n\
         frontend web\n bind 127.0.0.1:{port}\n use_backend be_%[path,field(2,/)]\n"
    );
    for n in 0..ORIGINS {
        configuration += &format!(
            "backend be_o{n}\n server o{n} 127.50.{n}.1:{origin_port} agent-check agent-addr \
             127.0.0.1 agent-port {agent_port} agent-inter 200ms agent-send \"o{n}\\n\"\n"
        );
    }
    let mut process = ProxyProcess::haproxy(folder, &configuration).unwrap();
    process.await_port(port).unwrap();
    Proxy {
        _process: process,
        port,
    }
}

/// The C program that asks as a proxy does.
fn c_reader(folder: &Path) -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("table");
    let program = folder.join("uses");
    let mut cc = Command::new("cc");
    cc.args(["-std=c11", "-D_GNU_SOURCE", "-Wall", "-Werror", "-O2", "-I"])
        .arg(here.join("include"))
        .arg(here.join("c/tests/c/uses.c"))
        .arg("-o")
        .arg(&program)
        .arg(crate::library::build_library_dir().join("libwatchfire_table.a"))
        .args(["-lpthread", "-ldl", "-lm"]);
    watchfire_testkit::run_ok(&mut cc);
    program
}

/// Starts it: its two numbers are how often it asked, and was refused.
fn asks_for(program: &Path, table: &Path, span: Duration) -> Child {
    Command::new(program)
        .arg(table)
        .args([ORIGINS.to_string(), span.as_millis().to_string()])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

fn asked(child: Child) -> (u64, u64) {
    let output = child.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut numbers = said.split_whitespace().map(|n| n.parse().unwrap());
    (numbers.next().unwrap(), numbers.next().unwrap())
}

#[test]
fn while_the_checks_way_is_cut_every_request_reaches_its_origin() {
    if !has_nginx_with_lua() || !has_haproxy() {
        return;
    }
    let (origin, silent) = Origin::with_hang_mask();
    let (port, toml) = (origin.addr.port(), origin.origins_by_network(ORIGINS, ""));
    let mut pop = Pop::new(3);
    let agent_port = free_port();
    let listen = format!("[agent_check]\nlisten = \"127.0.0.1:{agent_port}\"\n\n[admin]\n");
    pop.agents[0].edit("[admin]\n", &listen);
    pop.start_with(&toml);
    pop.wait_for(Up, ORIGINS, TIMEOUT);
    let table = pop.agents[0].table();
    let proxies = [
        ("nginx", nginx(pop.path(), &table, port)),
        ("HAProxy", haproxy(pop.path(), agent_port, port)),
    ];
    for (name, proxy) in &proxies {
        proxy.wait(name, |_, status| status == 200);
    }
    let program = c_reader(pop.path());

    let reader = asks_for(&program, &table, CUT);
    silent.store((1 << ORIGINS) - 1, Ordering::Relaxed);
    let began = Instant::now();
    let mut requests = [0_u32; 2];
    while began.elapsed() < CUT {
        for n in 0..ORIGINS {
            for (at, (name, proxy)) in proxies.iter().enumerate() {
                assert_eq!(
                    proxy.ask(n),
                    200,
                    "{name} after {:?} for o{n}",
                    began.elapsed()
                );
                requests[at] += 1;
            }
        }
    }
    let (c_asked, c_refused) = asked(reader);
    println!(
        "while the checks' way was cut for {CUT:?}: nginx {} of {} requests, HAProxy {} of {}, \
         the C reader {} of {c_asked} answers to use",
        requests[0],
        requests[0],
        requests[1],
        requests[1],
        c_asked - c_refused
    );
    assert_eq!(c_refused, 0, "of {c_asked}");
    assert!(requests[0] > 100 && c_asked > 10_000);
    for agent in &pop.agents {
        assert!(!agent.status()["braked"].is_null(), "{}", agent.log());
        let stat = agent.json(&["table", "stat"]);
        assert_eq!(stat["pop"], "braked", "the table's header says so");
    }

    // The control: what dies alone is used by nobody.
    silent.store(0b111, Ordering::Relaxed);
    pop.wait_for(Down, 3, Duration::from_secs(40));
    for (name, proxy) in &proxies {
        proxy.wait(name, |origin, status| (origin < 3) == (status == 503));
    }
    let (c_asked, c_refused) = asked(asks_for(&program, &table, Duration::from_millis(200)));
    assert_eq!(c_refused * ORIGINS as u64, c_asked * 3);
}

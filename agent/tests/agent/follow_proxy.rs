//! Agents that follow the servers of a real HAProxy or Envoy (`[[origins.proxy]]`).

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use serde_json::json;
use watchfire_table::TableVerdict::{Down, Unknown, Up};
use watchfire_testkit::{ProxyProcess, StallMeter, free_port, has_file, has_haproxy};

use crate::service_discovery::wait_for_table;
use crate::support::origin::{Origin, Reply};
use crate::support::program::Running;
use crate::support::{Agent, Pop, WATCHFIRE, scrape};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The keys of every template.
const CHECK: &str = "path = \"/health\", interval = \"200ms\", timeout = \"5s\"";

struct Haproxy {
    socket: PathBuf,
    port: u16,
    _process: ProxyProcess,
}

impl Haproxy {
    /// Starts HAProxy with an admin socket in `dir`, and a TCP socket of the lowest level.
    fn start(dir: &Path, backends: &str) -> Self {
        let (socket, port) = (dir.join("haproxy.sock"), free_port());
        let text = format!(
            "global\n maxconn 50\n nbthread 1\n stats socket {} level admin\n \
             stats socket 127.0.0.1:{port} level user\n\
             defaults\n mode http\n balance roundrobin\n timeout connect 1s\n \
             timeout client 1s\n timeout server 1s\n{backends}\n",
            socket.display()
        );
        let mut process = ProxyProcess::haproxy(dir, &text).unwrap();
        process.await_port(port).unwrap();
        Self {
            socket,
            port,
            _process: process,
        }
    }

    fn execute(&self, commands: &str) -> String {
        let mut stream = UnixStream::connect(&self.socket).unwrap();
        stream
            .write_all(format!("{commands}\n").as_bytes())
            .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    fn add(&self, server: &str, address: SocketAddr) {
        let response = self.execute(&format!(
            "add server {server} {address}; enable server {server}"
        ));
        assert!(response.contains("New server registered"), "{response}");
    }

    fn remove(&self, server: &str) {
        let response = self.execute(&format!("disable server {server}; del server {server}"));
        assert!(response.contains("Server deleted"), "{response}");
    }
}

/// Replaces the origins files of `agent` with a proxy section that has the further `keys`.
fn follow(agent: &Agent, kind: &str, socket: &str, keys: &str) {
    let section = format!("[[origins.proxy]]\nkind = {kind:?}\nsocket = {socket:?}\n{keys}\n");
    agent.edit("files = [\"origins.toml\"]\n", &section);
}

fn all_pools() -> String {
    format!("pool = [{{ match = \"*\", {CHECK} }}]")
}

fn healthy_origin() -> SocketAddr {
    let plan = |path: &str| Reply::Status(if path == "/health" { 200 } else { 404 });
    Origin::new("127.0.0.1", plan).addr
}

fn wait_for_error(agent: &Agent, text: &str) {
    agent.wait(text, TIMEOUT, || {
        agent.status()["files_held"].to_string().contains(text)
    });
}

#[test]
fn servers_of_haproxy_appear_in_and_leave_every_table_within_five_seconds() {
    if !has_haproxy() {
        return;
    }
    let mut pop = Pop::new(3);
    let backend = format!("backend shop\n server a {}", healthy_origin());
    let haproxy = Haproxy::start(pop.path(), &backend);
    let tcp = format!("127.0.0.1:{}", haproxy.port);
    let unix = haproxy.socket.to_str().unwrap();
    for (agent, socket) in pop.agents.iter_mut().zip([unix, unix, &tcp]) {
        follow(agent, "haproxy", socket, &all_pools());
        agent.start();
    }
    pop.wait_for(Up, 1, TIMEOUT);
    pop.wait_until_converged(["shop/a"]);
    let address = healthy_origin();
    let stalls = StallMeter::start();
    let assert_tables_show = |expected| {
        let start = Instant::now();
        for agent in &pop.agents {
            agent.wait("shop/b", TIMEOUT, || {
                agent.verdicts().get("shop/b").copied() == expected
            });
        }
        let took = stalls.running_time_since(start);
        assert!(
            took <= Duration::from_secs(5),
            "{expected:?} after {took:?}"
        );
    };
    haproxy.add("shop/b", address);
    assert_tables_show(Some(Up));
    haproxy.remove("shop/b");
    assert_tables_show(None);
}

#[test]
fn each_kind_of_haproxy_server_is_checked_or_reported() {
    if !has_haproxy() {
        return;
    }
    let (failing, is_failing) = Origin::switchable("127.0.0.1:0", Reply::Status(503));
    is_failing.store(true, Ordering::Relaxed);
    let (failing, good) = (failing.addr, healthy_origin());
    let port = good.port();
    let mut pop = Pop::new(1);
    let backends = format!(
        "backend shop\n server good {good}\n server failing {failing}\n \
         server maint {good} disabled\n server check 127.0.0.9:1 addr 127.0.0.1 port {port}\n \
         server denied 127.0.0.66:80\n server-template slot 2 0.0.0.0:80 disabled\n \
         server unix /nowhere.sock\n server portless 127.0.0.1\n \
         server tls {good} ssl verify none\n\
         backend other-port\n server a 127.0.0.1:1\n\
         backend excluded\n server a {good}"
    );
    let haproxy = Haproxy::start(pop.path(), &backends);
    let socket = haproxy.socket.to_str().unwrap();
    let agent = &mut pop.agents[0];
    let metrics = agent.serve_metrics("");
    agent.edit("allow = ", "deny = [\"127.0.0.66/32\"]\nallow = ");
    let pools = format!(
        "pool = [{{ match = \"excl*\", skip = true }}, {{ match = \"typo\" }}, \
         {{ match = \"other-*\", port = {port}, {CHECK} }}, {{ match = \"*\", {CHECK} }}]"
    );
    follow(agent, "haproxy", socket, &pools);
    agent.start();
    let table = |failing| {
        let up = ["shop/good", "shop/maint", "shop/check", "other-port/a"].map(|name| (name, Up));
        [
            &up[..],
            &[("shop/failing", failing), ("shop/denied", Unknown)],
        ]
        .concat()
    };
    wait_for_table(agent, &table(Down));

    let source = format!("haproxy at {socket}");
    let shown = agent.text(&["status"]);
    let origins = format!("6 origins from {source}");
    for text in [
        &origins,
        "3 targets skipped",
        "shop/unix",
        "shop/portless",
        "shop/tls",
        "typo",
    ] {
        assert!(shown.contains(text), "{text}: {shown}");
    }
    assert!(agent.text(&["why", "shop/good"]).contains(&source));
    let series = format!("watchfire_source_origins{{source=\"{source}\"}} 6");
    assert!(scrape(metrics, "text/plain").contains(&series));

    // `watchfire sync` finds the names. A server that it marks down remains checked.
    let mut sync = Command::new(WATCHFIRE);
    sync.args(["sync", "haproxy", socket, "--table"]);
    let _sync = Running::spawn(sync.arg(agent.table()).stderr(Stdio::null()));
    let wait_for_state = |state| {
        let line = format!(" failing 127.0.0.1 {state} ");
        agent.wait(&line, TIMEOUT, || {
            haproxy.execute("show servers state").contains(&line)
        });
    };
    wait_for_state(0);
    haproxy.add("shop/new", good);
    wait_for_table(agent, &[table(Down), vec![("shop/new", Up)]].concat());
    is_failing.store(false, Ordering::Relaxed);
    wait_for_state(2);
}

#[test]
fn an_origins_file_takes_precedence_and_quotas_apply() {
    if !has_haproxy() {
        return;
    }
    let address = healthy_origin();
    let mut pop = Pop::new(1);
    let backend = format!("backend shop\n server a {address}\n server b {address}");
    let haproxy = Haproxy::start(pop.path(), &backend);
    let agent = &mut pop.agents[0];
    let keys = format!(
        "pool = [{{ match = \"*\", tenant = \"shop\", {CHECK} }}]\n[tenants.shop]\nchecks_max = 2"
    );
    follow(agent, "haproxy", haproxy.socket.to_str().unwrap(), &keys);
    agent.edit("[[origins.", "files = [\"origins.toml\"]\n[[origins.");
    agent.write_origins(&format!(
        "origin = [{{ name = \"shop/b\", address = \"{address}\", fall = 1, timeout = \"5s\" }}]\n"
    ));
    agent.start();
    wait_for_table(agent, &[("shop/a", Up), ("shop/b", Down)]);
    agent.wait("the notice", TIMEOUT, || {
        agent
            .text(&["status"])
            .contains("\"shop/b\" is not available")
    });
    assert!(!agent.text(&["why", "shop/b"]).contains("haproxy at"));

    haproxy.add("shop/c", address);
    wait_for_error(agent, "checks_max");
    wait_for_table(agent, &[("shop/a", Up), ("shop/b", Down)]);
}

#[test]
fn the_guard_counts_pools_and_the_last_list_survives_restarts() {
    if !has_haproxy() {
        return;
    }
    let (old, new) = (healthy_origin(), healthy_origin());
    let mut pop = Pop::new(1);
    let dir = pop.path().to_owned();
    let backends = ["a", "b", "c"].map(|name| format!("backend {name}\n server s {old}\n"));
    let haproxy = Haproxy::start(&dir, &backends.concat());
    let agent = &mut pop.agents[0];
    let keys = format!("name_by_address = true\n{}", all_pools());
    follow(agent, "haproxy", haproxy.socket.to_str().unwrap(), &keys);
    agent.start();
    let expect = |agent: &Agent, pools: &[&str], address: SocketAddr| {
        let names: Vec<_> = pools.iter().map(|it| format!("{it}/{address}")).collect();
        let entries: Vec<_> = names.iter().map(|name| (name.as_str(), Up)).collect();
        wait_for_table(agent, &entries);
    };
    expect(agent, &["a", "b", "c"], old);

    // A deployment replaces every address, and therefore every name.
    let replace = |pool| format!("set server {pool}/s addr 127.0.0.1 port {}", new.port());
    haproxy.execute(&["a", "b", "c"].map(replace).join("; "));
    expect(agent, &["a", "b", "c"], new);

    // The agent restarts while HAProxy is stopped. HAProxy then starts without servers.
    drop(haproxy);
    agent.kill();
    fs::remove_file(agent.table()).unwrap();
    agent.start();
    wait_for_error(agent, "nothing listens");
    expect(agent, &["a", "b", "c"], new);
    let haproxy = Haproxy::start(&dir, "backend a\nbackend b\nbackend c");
    wait_for_error(agent, "3 of the proxy's 3 pools");
    haproxy.add("a/s", new);
    wait_for_error(agent, "2 of the proxy's 3 pools");
    expect(agent, &["a", "b", "c"], new);
    // The remaining pool still follows the proxy.
    haproxy.execute(&format!(
        "set server a/s addr 127.0.0.1 port {}",
        old.port()
    ));
    let [a, b, c] = [format!("a/{old}"), format!("b/{new}"), format!("c/{new}")];
    wait_for_table(agent, &[(&a, Up), (&b, Up), (&c, Up)]);
    haproxy.execute(&replace("a"));
    haproxy.add("b/s", new);
    expect(agent, &["a", "b"], new);

    // A reload applies a change of the section. Removing the section needs the flag.
    agent.edit("name_by_address = true\n", "");
    agent.reload();
    wait_for_table(agent, &[("a/s", Up), ("b/s", Up)]);
    let config = fs::read_to_string(agent.config()).unwrap();
    let (before, _) = config.split_once("[[origins.proxy]]").unwrap();
    fs::write(agent.config(), format!("{before}files = []\n")).unwrap();
    assert!(!agent.cli(&["reload"]).status.success());
    agent.cli_ok(&["reload", "--allow-removals"]);
    wait_for_table(agent, &[]);
    assert_eq!(agent.status()["origin_sources"], json!([]));
}

/// A name with characters that have a meaning in TOML.
const CLUSTER: &str = "out|80|\"a\" = \\'b' # [[origin]]";

/// Starts Envoy with one cluster whose hosts are in the file `dir/hosts.json`.
fn start_envoy(program: &Path, dir: &Path, admin: &serde_json::Value) -> Running {
    let source = json!({"path_config_source": {"path": dir.join("hosts.json")}});
    let eds = json!({"service_name": "hosts", "eds_config": source});
    let cluster = json!({"name": CLUSTER, "type": "EDS", "eds_cluster_config": eds});
    let config = json!({
        "node": {"id": "test", "cluster": "test"},
        "admin": {"address": admin},
        "static_resources": {"clusters": [cluster]},
    });
    let mut command = Command::new(program);
    command.args(["--concurrency", "1", "--disable-hot-restart", "-l", "error"]);
    Running::spawn(command.arg("--config-yaml").arg(config.to_string()))
}

fn tcp_address(address: SocketAddr) -> serde_json::Value {
    json!({"socket_address": {"address": address.ip(), "port_value": address.port()}})
}

fn write_hosts(dir: &Path, addresses: &[serde_json::Value]) {
    let hosts = addresses
        .iter()
        .map(|it| json!({"endpoint": {"address": it}}));
    let assignment = json!({
        "@type": "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
        "cluster_name": "hosts",
        "endpoints": [{"lb_endpoints": hosts.collect::<Vec<_>>()}],
    });
    fs::write(
        dir.join("new"),
        json!({"resources": [assignment]}).to_string(),
    )
    .unwrap();
    fs::rename(dir.join("new"), dir.join("hosts.json")).unwrap();
}

#[test]
fn each_agent_follows_its_own_envoy_through_a_deployment() {
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/tools/bin/envoy");
    if !has_file(&program) {
        return;
    }
    let (old, new) = (healthy_origin(), healthy_origin());
    let [old_name, new_name] = [old, new].map(|address| format!("{CLUSTER}/{address}"));
    let mut pop = Pop::new(2);
    let tcp = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let unix = pop.path().join("envoy.sock");
    let admins = [
        (tcp.to_string(), tcp_address(tcp)),
        (unix.display().to_string(), json!({"pipe": {"path": unix}})),
    ];
    let mut envoys = Vec::new();
    for (agent, (socket, admin)) in pop.agents.iter_mut().zip(&admins) {
        write_hosts(
            &agent.home,
            &[tcp_address(old), json!({"pipe": {"path": "/nowhere"}})],
        );
        envoys.push(start_envoy(&program, &agent.home, admin));
        follow(agent, "envoy", socket, &all_pools());
        agent.start();
    }
    for agent in &pop.agents {
        wait_for_table(agent, &[(&old_name, Up)]);
        assert_eq!(agent.status()["origin_sources"][0]["skipped"], 1);
    }

    // While the proxies disagree, each agent has verdicts for the hosts of its own.
    let [first, second] = [&pop.agents[0], &pop.agents[1]];
    write_hosts(&first.home, &[tcp_address(new)]);
    wait_for_table(first, &[(&new_name, Up)]);
    wait_for_table(second, &[(&old_name, Up)]);
    write_hosts(&second.home, &[tcp_address(new)]);
    wait_for_table(second, &[(&new_name, Up)]);
}

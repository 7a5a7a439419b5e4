//! The reports socket: names, the syslog configurations of `docs/proxies/reports.md`, and bad input.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use watchfire_table::TableVerdict;
use watchfire_testkit::{ProxyProcess, free_port, has_haproxy, has_nginx, nginx_user};

use crate::support::origin::{Origin, Reply};
use crate::support::program::assert_fails;
use crate::support::{Agent, Pop, free_addresses, watchfire};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A POP whose origins are probed only at the start and after a report.
struct Fixture {
    pop: Pop,
    names: Vec<String>,
    /// The index in `names` of each probed origin.
    probes: Arc<Mutex<Vec<usize>>>,
}

impl Fixture {
    fn new(names: &[&str]) -> Self {
        Self::in_pop(Pop::new(1), names)
    }

    /// Gives the origins and the reports socket to the first agent of `pop`.
    fn in_pop(pop: Pop, names: &[&str]) -> Self {
        let probes = Arc::<Mutex<Vec<usize>>>::default();
        let recorded = Arc::clone(&probes);
        let origin = Origin::new("127.0.0.1", move |path| {
            recorded.lock().unwrap().push(path[1..].parse().unwrap());
            Reply::Status(200)
        });
        let origins = names.iter().enumerate().map(|(index, name)| {
            format!(
                "[[origin]]\nname = '{name}'\naddress = '{}'\nkind = 'http'\npath = '/{index}'\n\
                 interval = '1h'\ntimeout = '20s'\nrise = 1\ntenant = 'tenant-{index}'\n",
                origin.addr
            )
        });
        pop.agents[0].write_origins(&origins.collect::<String>());
        pop.agents[0].edit("[origins]", "[reports]\nsocket = 'reports.sock'\n[origins]");
        let names = names.iter().map(ToString::to_string).collect();
        Self { pop, names, probes }
    }

    fn start(mut self) -> Self {
        self.pop.start();
        self.pop
            .wait_for(TableVerdict::Up, self.names.len(), TIMEOUT);
        self.agent().status();
        self.probes.lock().unwrap().clear();
        self
    }

    fn agent(&self) -> &Agent {
        &self.pop.agents[0]
    }

    fn socket(&self) -> PathBuf {
        self.agent().home.join("reports.sock")
    }

    fn send(&self, datagram: &[u8]) {
        let socket = UnixDatagram::unbound().unwrap();
        socket.send_to(datagram, self.socket()).unwrap();
    }

    fn counter(&self, name: &str) -> u64 {
        self.agent().counter(name)
    }

    fn wait_for_counter(&self, name: &str, count: u64) {
        let is_reached = || self.counter(name) >= count;
        self.agent().wait(name, TIMEOUT, is_reached);
    }

    /// Waits until all of `expected` have been probed, and asserts that no other origin was.
    fn assert_probed(&self, expected: &[&str]) {
        let expected: BTreeSet<_> = expected.iter().copied().collect();
        let probed = || -> BTreeSet<_> {
            let probes = self.probes.lock().unwrap();
            probes.iter().map(|at| self.names[*at].as_str()).collect()
        };
        let what = format!("probes of {expected:?}");
        self.agent()
            .wait(&what, TIMEOUT, || probed().is_superset(&expected));
        assert_eq!(probed(), expected);
    }

    /// Returns the guide's example in `language`, with this test's socket and `servers`.
    fn example(&self, language: &str, servers: [SocketAddr; 2]) -> String {
        let guide = include_str!("../../../docs/proxies/reports.md");
        let (_, block) = guide.split_once(&format!("```{language}\n")).unwrap();
        let (block, _) = block.split_once("```").unwrap();
        self.localize(block, servers)
    }

    /// Returns `config` with this test's socket and `servers`.
    fn localize(&self, config: &str, servers: [SocketAddr; 2]) -> String {
        config
            .replace(
                "/run/watchfire/reports.sock",
                self.socket().to_str().unwrap(),
            )
            .replace("192.0.2.10:7001", &servers[0].to_string())
            .replace("192.0.2.10:7002", &servers[1].to_string())
    }

    /// Asserts that the proxy caused `triggered` probes, and sent nothing invalid.
    fn assert_valid_reports(&self, triggered: u64) {
        assert_eq!(self.counter("reports_triggered"), triggered);
        assert_eq!(self.counter("report_socket_dropped_malformed"), 0);
        assert_eq!(self.counter("report_socket_dropped_unknown"), 0);
    }
}

/// Returns an address that refuses connections, and a server that fails only the path `/fail`.
fn servers() -> [SocketAddr; 2] {
    let status = |path: &str| Reply::Status(if path == "/fail" { 503 } else { 200 });
    [free_addresses(1)[0], Origin::new("127.0.0.1", status).addr]
}

/// Requests `path` with a header that imitates a report, and returns the status.
fn request(port: u16, path: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let head = format!(
        "GET {path} HTTP/1.0\r\nHost: victim\r\nUser-Agent: [watchfire origin=\"victim\"]\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.split(' ').nth(1).unwrap_or_default().to_owned()
}

#[test]
fn nginx_reports_failed_tries_with_the_guides_configuration() {
    if !has_nginx() {
        return;
    }
    let servers @ [dead, live] = servers();
    let (shop_dead, shop_live) = (format!("shop/{dead}"), format!("shop/{live}"));
    let (db_dead, db_live) = (format!("db/{dead}"), format!("db/{live}"));
    let fixture = Fixture::new(&[&shop_dead, &shop_live, &db_dead, &db_live, "victim"]).start();
    let (http, stream) = (free_port(), free_port());
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|it| format!("{it}_temp_path {it};")).concat();
    let example = fixture
        .example("nginx", servers)
        .replace("http {", &format!("http {{ {temporary}"))
        .replace("listen 8080", &format!("listen 127.0.0.1:{http}"))
        .replace("listen 8081", &format!("listen 127.0.0.1:{stream}"));
    let config = format!(
        "{}load_module /usr/lib/nginx/modules/ngx_stream_module.so;\ndaemon off;\npid nginx.pid;\n\
         error_log error.log;\nevents {{}}\n{example}",
        nginx_user()
    );
    let mut nginx = ProxyProcess::nginx(fixture.pop.path(), &config).unwrap();
    nginx.await_port(http).unwrap();

    assert_eq!(request(http, "/"), "200", "a retry rescues the request");
    fixture.assert_probed(&[&shop_dead]);
    assert_eq!(request(stream, "/"), "200");
    fixture.assert_probed(&[&shop_dead, &db_dead]);
    fixture.assert_valid_reports(2);
    assert_eq!(request(http, "/fail"), "503");
    fixture.assert_probed(&[&shop_dead, &db_dead, &shop_live]);
}

#[test]
fn haproxy_reports_the_server_that_failed_before_a_redispatch() {
    if !has_haproxy() {
        return;
    }
    let fixture = Fixture::new(&["shop/web1", "shop/web2", "victim"]).start();
    let port = free_port();
    let config = fixture.localize(include_str!("report_intake.cfg"), servers());
    let config = config.replace(":8080", &format!("127.0.0.1:{port}"));
    let config = config.replace("global\n    log", "global\n    maxconn 100\n    log");
    let mut haproxy = ProxyProcess::haproxy(fixture.pop.path(), &config).unwrap();
    haproxy.await_port(port).unwrap();

    assert_eq!(request(port, "/[watchfire]"), "200");
    fixture.assert_probed(&["shop/web1"]);
    fixture.assert_valid_reports(1);
    assert_eq!(request(port, "/fail"), "503");
    fixture.assert_probed(&["shop/web1", "shop/web2"]);
}

#[test]
fn bad_input_is_counted_and_logged_once_and_a_flood_is_rate_limited() {
    let fixture = Fixture::new(&["a", "<1>b", "c"]).start();
    for _ in 0..3 {
        fixture.send(b"absent");
        fixture.send(b"\x1b[31m\nforged log line");
        fixture.send(&[b'a'; 2_049]);
        fixture.send(br#"<190>Jan  2 03:04:05 x: [watchfire origin="c" status="200"]"#);
    }
    fixture.wait_for_counter("report_socket_datagrams", 12);
    for cause in ["unknown", "malformed", "oversized", "no_failure"] {
        assert_eq!(
            fixture.counter(&format!("report_socket_dropped_{cause}")),
            3
        );
    }
    let count_lines = || fixture.agent().log().matches("dropped a failure").count();
    fixture
        .agent()
        .wait("the log", TIMEOUT, || count_lines() >= 3);
    assert!(!fixture.agent().log().contains(['\x1b']));
    assert!(!fixture.agent().log().contains("\nforged"));

    let began = Instant::now();
    (0..6_000).for_each(|_| fixture.send(b"a\n"));
    fixture.wait_for_counter("report_socket_datagrams", 6_012);
    // Six read windows are needed, and the first may have been almost over.
    assert!(began.elapsed() >= Duration::from_millis(400));
    assert!(fixture.counter("report_socket_dropped_duplicate") > 5_000);
    fixture.send(b"<1>b");
    fixture.assert_probed(&["a", "<1>b"]);
    assert_eq!(count_lines(), 3);
}

#[test]
fn the_subcommand_reports_only_if_all_names_are_known() {
    let mut fixture = Fixture::new(&["a", "b", "c"]).start();
    let output = fixture.agent().cli(&["origin", "report", "c", "absent"]);
    assert_fails(&output, "no origin is named \"absent\"");
    let output = fixture
        .agent()
        .cli(&["origin", "report", "a", "b", "--json"]);
    assert_eq!(output.stdout, b"{\"reported\":[\"a\",\"b\"]}\n");
    fixture.assert_probed(&["a", "b"]);

    fixture.pop.agents[0].stop();
    assert!(!fixture.socket().exists());
    let agent = fixture.agent();
    assert_fails(&agent.cli(&["origin", "report", "a"]), "agent is running");
    agent.edit("[reports]\nsocket = 'reports.sock'", "");
    assert_fails(&agent.cli(&["origin", "report", "a"]), "not enabled");
}

#[test]
fn only_a_stale_socket_is_replaced_and_a_deleted_one_is_recreated() {
    let fixture = Fixture::new(&["a"]);
    let socket = fixture.socket();
    let run = || fixture.agent().run_to_exit();
    fs::write(&socket, "data").unwrap();
    assert_fails(&run(), "already exists and is not a socket");
    assert_eq!(fs::read(&socket).unwrap(), b"data");
    fs::remove_file(&socket).unwrap();
    let stream = UnixListener::bind(&socket).unwrap();
    assert_fails(&run(), "in use by another process");
    drop(stream);
    fs::remove_file(&socket).unwrap();
    let datagrams = UnixDatagram::bind(&socket).unwrap();
    assert_fails(&run(), "in use by another process");
    drop(datagrams);

    let fixture = fixture.start();
    let mode = || fs::metadata(&socket).map(|it| it.permissions().mode() & 0o777);
    assert_eq!(mode().unwrap(), 0o660);
    fs::remove_file(&socket).unwrap();
    let is_recreated = || mode().is_ok_and(|mode| mode == 0o660);
    fixture.agent().wait("a new socket", TIMEOUT, is_recreated);
    fixture.send(b"a");
    fixture.assert_probed(&["a"]);
}

#[test]
fn config_check_rejects_an_unusable_socket() {
    let fixture = Fixture::new(&["a"]);
    let (agent, config) = (fixture.agent(), fixture.agent().config());
    let cases = [
        ("'admin.sock'".to_owned(), "admin.socket has the same path"),
        ("'origins.toml/r.sock'".to_owned(), "is not a directory"),
        (format!("'{}'", "r".repeat(108)), "limited to 107 bytes"),
        (
            "'r.sock'\ngroup = 'no-such-group'".to_owned(),
            "reports.group",
        ),
    ];
    for (value, expected) in cases {
        agent.edit("'reports.sock'", &value);
        let output = watchfire(&["config", "check", config.to_str().unwrap()]);
        assert_fails(&output, expected);
        agent.edit(&value, "'reports.sock'");
    }
}

#[test]
fn a_prober_without_a_socket_applies_the_tenants_quota_from_each_load() {
    let mut fixture = Fixture::in_pop(Pop::new(2), &["limited", "free"]);
    // Together with `limited`, this check uses all of the tenant's one probe per second.
    let filler = format!(
        "[[origin]]\nname = 'filler'\naddress = '{}'\nkind = 'http'\nrise = 1\n\
         interval = '1000278us'\ntimeout = '20s'\ntenant = 'tenant-0'\n",
        Origin::new("127.0.0.1", |_| Reply::Status(200)).addr
    );
    let origins = fs::read_to_string(fixture.agent().origins_file()).unwrap() + &filler;
    fixture.names.push("filler".into());
    for agent in &fixture.pop.agents {
        agent.write_origins(&origins);
        agent.edit(
            "[origins]",
            "[tenants.tenant-0]\nprobes_per_s_max = 1\n[origins]",
        );
    }
    fixture.agent().edit("[node]", "[node]\ncapacity = 0");
    let fixture = fixture.start();
    let prober = &fixture.pop.agents[1];
    let report_until = |name: &str, is_done: &dyn Fn() -> bool| {
        prober.wait(name, TIMEOUT, || {
            fixture.send(name.as_bytes());
            is_done()
        });
    };
    let is_probed = |index| fixture.probes.lock().unwrap().contains(&index);

    report_until("limited", &|| {
        prober.status()["counters"]["reports_triggered"] != 0
    });
    report_until("free", &|| is_probed(1));
    assert!(!is_probed(0));

    prober.edit("_max = 1\n", "_max = 100\n");
    prober.reload();
    report_until("limited", &|| is_probed(0));
}

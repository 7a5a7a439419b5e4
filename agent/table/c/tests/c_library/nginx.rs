//! Tests that a real nginx with the example configuration routes requests according to the table.

use std::collections::HashMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use crate::common::{open_fresh_writer, temp_table, writer_options};
use watchfire_table::{Entry, TableVerdict, Writer, WriterOptions, monotonic_ns};
use watchfire_testkit::{
    ProxyProcess, free_port, has_nginx_with_lua, nginx_lua_config, nginx_user,
};

const ORIGINS: [&str; 4] = ["origin-a", "origin-b", "origin-c", "origin-d"];

/// An nginx process that runs the example configuration on a free port.
struct Nginx {
    _process: ProxyProcess,
    port: u16,
}

impl Nginx {
    fn start(folder: &Path, table: &Path, ports: &[u16]) -> Self {
        let port = free_port();
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proxies/nginx");
        for file in ["watchfire.lua", "pool.lua"] {
            fs::copy(example.join(file), folder.join(file)).expect("writable");
        }
        let mut configuration = fs::read_to_string(example.join("nginx.conf")).expect("there");
        for (from, to) in [
            ("/run/watchfire/table", table.display().to_string()),
            (
                "/usr/lib/libwatchfire_table.so",
                crate::library::build_library_dir()
                    .join("libwatchfire_table.so")
                    .display()
                    .to_string(),
            ),
            ("listen 127.0.0.1:8080", format!("listen 127.0.0.1:{port}")),
        ] {
            assert!(configuration.contains(from));
            configuration = configuration.replace(from, &to);
        }
        for (i, to) in ports.iter().enumerate() {
            let from = format!("port = {}", 9_001 + i);
            assert!(configuration.contains(&from));
            configuration = configuration.replace(&from, &format!("port = {to}"));
        }
        // Only the test's user can access the directory, so the worker must run as that user.
        configuration.insert_str(0, &nginx_user());
        Self::start_with_config(folder, &configuration, port)
    }

    /// Starts nginx in `folder` with `configuration`, and waits until it listens on `port`.
    fn start_with_config(folder: &Path, configuration: &str, port: u16) -> Self {
        let mut process = ProxyProcess::nginx(folder, configuration).expect("nginx starts");
        process.await_port(port).expect("nginx listens");
        Self {
            _process: process,
            port,
        }
    }

    /// Requests `path` and returns the response body, which is the name of the origin that served
    /// it.
    fn get_body(&self, path: &str) -> String {
        let mut socket = TcpStream::connect(("127.0.0.1", self.port)).expect("nginx listens");
        write!(socket, "GET {path} HTTP/1.0\r\n\r\n").expect("nginx reads");
        let mut answer = String::new();
        socket.read_to_string(&mut answer).expect("nginx answers");
        let body = answer.rsplit("\r\n\r\n").next().expect("a body");
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        body.to_owned()
    }

    /// Requests `path` a total of `requests` times, and returns how many each origin served.
    fn count_by_origin(&self, path: &str, requests: usize) -> HashMap<String, usize> {
        let mut share = HashMap::new();
        for _ in 0..requests {
            *share.entry(self.get_body(path)).or_default() += 1;
        }
        share
    }
}

/// Starts an HTTP origin that answers every request with `name`, and returns its port.
fn spawn_origin(name: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let mut request = [0; 4_096];
            let _ = socket.read(&mut request);
            let length = name.len();
            let _ = write!(
                socket,
                "HTTP/1.0 200 OK\r\nContent-Length: {length}\r\n\r\n{name}"
            );
        }
    });
    port
}

fn mark_only_a_down(writer: &mut Writer) {
    for name in ORIGINS {
        let verdict = if name == "origin-a" {
            TableVerdict::Down
        } else {
            TableVerdict::Up
        };
        let entry = Entry {
            verdict,
            ..Entry::default()
        };
        writer.set(name.as_bytes(), &entry).expect("it fits");
    }
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.map_or(0, |now| now.as_millis() as u64)
}

#[test]
fn nginx_obeys_the_table_within_one_request() {
    if !has_nginx_with_lua() {
        return;
    }
    let (folder, path) = temp_table();
    let mut writer = open_fresh_writer(&path);
    let mut set = |name: &str, verdict, since_ms| {
        let entry = Entry {
            verdict,
            since_ms,
            ..Entry::default()
        };
        writer.set(name.as_bytes(), &entry).expect("it fits");
    };
    let long_ago = now_ms() - 3_600_000;
    for name in ORIGINS {
        set(name, TableVerdict::Up, long_ago);
    }
    let ports = ORIGINS.map(spawn_origin);
    let nginx = Nginx::start(folder.path(), &path, &ports);

    assert_eq!(
        nginx.count_by_origin("/", 200).len(),
        4,
        "all are up and used"
    );

    // Each new verdict must take effect with the very next request.
    for round in 0..50 {
        let down = ORIGINS[round % 4];
        set(down, TableVerdict::Down, now_ms());
        assert_ne!(nginx.get_body("/"), down, "the request after the verdict");
        assert_eq!(nginx.count_by_origin("/", 5).get(down), None);
        set(down, TableVerdict::Up, long_ago);
    }

    // Slow start gives a newly Up origin less than its share at first, and its full share later.
    set("origin-a", TableVerdict::Up, now_ms());
    let early = nginx
        .count_by_origin("/", 300)
        .get("origin-a")
        .copied()
        .unwrap_or(0);
    set("origin-a", TableVerdict::Up, long_ago);
    let late = nginx
        .count_by_origin("/", 300)
        .get("origin-a")
        .copied()
        .unwrap_or(0);
    assert!(
        early * 2 < late,
        "slow start: {early} of 300 at first, {late} later"
    );

    // Below the panic threshold, all origins except the draining one are used.
    set("origin-a", TableVerdict::Down, long_ago);
    set("origin-b", TableVerdict::Down, long_ago);
    assert_eq!(
        nginx.count_by_origin("/", 100).len(),
        2,
        "half of the pool is still up"
    );
    set("origin-c", TableVerdict::Down, long_ago);
    set("origin-d", TableVerdict::Draining, long_ago);
    let panic = nginx.count_by_origin("/", 200);
    assert_eq!((panic.len(), panic.get("origin-d")), (3, None), "{panic:?}");
}

#[test]
fn a_stale_table_fails_static_or_open_per_pool() {
    if !has_nginx_with_lua() {
        return;
    }
    let (folder, path) = temp_table();
    let options = WriterOptions {
        stale_after_ms: 1,
        ..writer_options(64)
    };
    let mut writer = Writer::open(&path, &options, monotonic_ns()).expect("writable");
    mark_only_a_down(&mut writer);
    let ports = ORIGINS.map(spawn_origin);
    let nginx = Nginx::start(folder.path(), &path, &ports);
    // The writer exits without another heartbeat, so the table becomes stale.
    drop(writer);
    assert_eq!(
        nginx.count_by_origin("/", 200).len(),
        3,
        "the last verdicts hold"
    );
    assert_eq!(
        nginx.count_by_origin("/open/", 200).len(),
        4,
        "every origin is used"
    );

    // The agent restarts and moves to a larger, fresh table. Both pools must follow it through the
    // handle that they opened earlier.
    let options = WriterOptions {
        capacity: 10_000,
        stale_after_ms: 60_000,
        ..options
    };
    let writer = Writer::open(&path, &options, monotonic_ns()).expect("it adopts");
    assert_eq!(writer.view().generation(), 2);
    for path in ["/", "/open/"] {
        assert_eq!(
            nginx.count_by_origin(path, 200).get("origin-a"),
            None,
            "{path}"
        );
    }
}

/// Runs every test case of the routing rule through the Lua reader.
#[test]
fn lua_follows_the_routing_rule() {
    if !has_nginx_with_lua() {
        return;
    }
    let (folder, path) = temp_table();
    crate::common::write_rule_table(&path);
    let cases = folder.path().join("cases");
    let lines: Vec<_> = crate::common::rule_cases().collect();
    fs::write(&cases, lines.join("\n") + "\n").expect("writable");
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let port = free_port();
    let library = crate::library::build_library_dir().join("libwatchfire_table.so");
    let http = format!(
        "lua_package_path \"{}/?.lua;;\";\n\
         server {{ listen 127.0.0.1:{port}; location / {{\n\
         set $wf_table {}; set $wf_library {}; set $wf_cases {};\n\
         content_by_lua_file {}; }} }}",
        here.join("../../proxies/nginx").display(),
        path.display(),
        library.display(),
        cases.display(),
        here.join("tests/lua_rule.lua").display(),
    );
    let nginx = Nginx::start_with_config(folder.path(), &nginx_lua_config(&http), port);
    assert_eq!(nginx.get_body("/"), format!("{} cases", lines.len()));
}

#[test]
fn nginx_may_start_before_the_agent() {
    if !has_nginx_with_lua() {
        return;
    }
    let (folder, path) = temp_table();
    let ports = ORIGINS.map(spawn_origin);
    let nginx = Nginx::start(folder.path(), &path, &ports);
    for pool in ["/", "/open/"] {
        assert_eq!(
            nginx.count_by_origin(pool, 200).len(),
            4,
            "{pool}: all are used"
        );
    }
    let mut writer = open_fresh_writer(&path);
    mark_only_a_down(&mut writer);
    // nginx retries opening the table once per second, without a reload.
    let appeared = Instant::now();
    while nginx.count_by_origin("/", 40).contains_key("origin-a") {
        assert!(
            appeared.elapsed() < Duration::from_secs(5),
            "nginx never opened the table"
        );
    }
    assert_eq!(nginx.count_by_origin("/open/", 100).get("origin-a"), None);
}

/// A function of an opened table must keep the library loaded after the table object is collected.
#[test]
fn lua_functions_survive_garbage_collection() {
    if !has_nginx_with_lua() {
        return;
    }
    let (folder, path) = temp_table();
    let mut writer = Writer::open(&path, &writer_options(64), monotonic_ns()).expect("writable");
    mark_only_a_down(&mut writer);
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proxies/nginx");
    fs::copy(
        example.join("watchfire.lua"),
        folder.path().join("watchfire.lua"),
    )
    .expect("writable");
    let port = free_port();
    let http = format!(
        r#"
    lua_package_path "$prefix/?.lua;;";
    init_worker_by_lua_block {{
        local opened = require("watchfire").open("{}", "{}")
        lookup, now_ns = opened.lookup, opened.now_ns()
    }}
    server {{
        listen 127.0.0.1:{port};
        location / {{ content_by_lua_block {{
            collectgarbage(); collectgarbage()
            ngx.header.content_length = 1
            ngx.print((lookup("origin-a", now_ns)))
        }} }}
    }}
"#,
        path.display(),
        crate::library::build_library_dir()
            .join("libwatchfire_table.so")
            .display(),
    );
    let nginx = Nginx::start_with_config(folder.path(), &nginx_lua_config(&http), port);
    for _ in 0..3 {
        assert_eq!(nginx.get_body("/"), (TableVerdict::Down as u8).to_string());
    }
}

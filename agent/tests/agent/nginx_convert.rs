//! Runs `watchfire config convert nginx` on real files and on the output of the real `nginx -T`.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use serde_json::Value;
use watchfire_table::TableVerdict::{Down, Up};
use watchfire_testkit::{has_nginx, program};

use crate::support::origin::{Origin, Reply};
use crate::support::{Pop, watchfire};

const TIMEOUT: Duration = Duration::from_secs(60);

fn write_files(directory: &Path, files: &[(&str, &[u8])]) {
    for (name, content) in files {
        let path = directory.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
}

fn convert(file: &Path) -> Output {
    let file = file.to_str().unwrap();
    watchfire(&["config", "convert", "nginx", file, "--json"])
}

/// Converts `file`, and returns the JSON result after asserting the exit status.
fn converted(file: &Path, status: i32) -> Value {
    let output = convert(file);
    assert_eq!(output.status.code(), Some(status), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn origin_names(result: &Value) -> Vec<&str> {
    let origins = result["origins"].as_array().unwrap();
    let names = origins.iter().map(|it| it["name"].as_str().unwrap());
    names.collect()
}

/// Runs an agent with the converted origins until it has the verdicts `up` and `down`.
fn assert_verdicts(result: &Value, up: &[String], down: &[String]) {
    let mut pop = Pop::new(1);
    pop.start_with(result["toml"].as_str().unwrap());
    pop.wait_for(Up, up.len(), TIMEOUT);
    pop.wait_for(Down, down.len(), TIMEOUT);
    for (names, verdict) in [(up, "up"), (down, "down")] {
        for name in names {
            let output = pop.agents[0].cli(&["why", name]);
            let expected = format!("{name} is {verdict}");
            assert!(output.stdout.starts_with(expected.as_bytes()), "{output:?}");
        }
    }
}

#[test]
fn the_dump_of_a_stock_nginx_runs_in_an_agent() {
    if !has_nginx() {
        return;
    }
    // A TCP check must pass although the application rejects every request.
    let alive = Origin::new("127.0.0.1", |_| Reply::Status(404)).addr;
    let dead = format!("127.0.0.2:{}", alive.port());
    let directory = tempfile::tempdir().unwrap();
    let main = "pid pid; events {}\nhttp { access_log off; client_body_temp_path t;\n\
                proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;\n\
                map $uri $a { include entries; } include conf.d/*.conf; }";
    let site = r#"server { listen unix:socket; location / { set $b ${a}#}; proxy_pass http://shop;
                  if ($b = "}") { return 200 'it\'s;'; } } }"#;
    let servers = format!("# {{\nserver {alive}; server {dead} backup;");
    write_files(
        directory.path(),
        &[
            ("nginx.conf", main.as_bytes()),
            ("entries", b"# caf\xe9\r\n'~^/a{2}' 1;\r\n"),
            ("conf.d/empty.conf", b""),
            ("conf.d/shop.conf", b"upstream shop { include servers; }"),
            ("conf.d/site.conf", site.as_bytes()),
            ("servers", servers.as_bytes()),
        ],
    );
    let dump = directory.path().join("dump");
    let file = fs::File::create(&dump).unwrap();
    let status = Command::new(program("nginx"))
        .args(["-T", "-p", "./", "-c", "nginx.conf", "-e", "stderr"])
        .current_dir(directory.path())
        .stdout(file.try_clone().unwrap())
        .stderr(file)
        .status()
        .unwrap();
    let text = String::from_utf8_lossy(&fs::read(&dump).unwrap()).into_owned();
    assert!(status.success() && text.contains("syntax is ok"), "{text}");

    let names = [format!("shop/{alive}"), format!("shop/{dead}")];
    let from_disk = converted(&directory.path().join("nginx.conf"), 0);
    assert_eq!(origin_names(&from_disk), names);
    fs::remove_dir_all(directory.path().join("conf.d")).unwrap();
    let from_dump = converted(&dump, 0);
    let toml = from_dump["toml"].as_str().unwrap();
    assert!(toml.contains("TCP connection check"), "{toml}");
    assert!(toml.contains("servers:2"), "{toml}");
    assert_verdicts(&from_dump, &names[..1], &names[1..]);
}

#[test]
fn active_checks_reach_the_documented_verdicts() {
    let origin = Origin::new("127.0.0.1", |path| {
        Reply::Status(path[1..].parse().unwrap_or(500))
    });
    let address = origin.addr;
    let (mut http, mut stream) = (String::new(), String::new());
    let (mut up, mut down) = (Vec::new(), Vec::new());
    let mut add_upstream = |block: &mut String, directives: &str, is_up: bool| {
        let name = format!("u{}", up.len() + down.len());
        *block += &format!("upstream {name} {{ server {address}; {directives} }}\n");
        if is_up { &mut up } else { &mut down }.push(format!("{name}/{address}"));
        name
    };
    // The last two requests cannot be sent by an `http` check.
    for (request, is_up) in [
        (r"HEAD /404 HTTP/1.0\r\n\r\n", true),
        (r"GET /200 HTTP/1.1\r\nHost: a\r\n\r\n", false),
        (r"GET /404 HTTP/1.1\r\n\r\n", true),
        (r"TRACE /503 HTTP/1.0\r\n\r\n", false),
    ] {
        let check = format!(
            "check interval=200 timeout=5000 fall=1 rise=1 type=http; \
             check_http_expect_alive http_4xx; check_http_send '{request}';"
        );
        add_upstream(&mut http, &check, is_up);
    }
    for (tests, is_up) in [
        ("header Content-Length = 0; header ! Refresh;", true),
        ("status ! 503;", false),
        ("header Connection !~ ^cl;", false),
        ("body ~ ok;", false),
    ] {
        let name = add_upstream(&mut http, "", is_up);
        http += &format!(
            "match {name} {{ {tests} }} server {{ location / {{ proxy_pass http://{name}; \
             health_check interval=200ms uri=/503 match={name}; }} }}\n"
        );
    }
    for (expect, is_up) in [(r"~* 'http/1\.. 204'", true), (r"\x32\x30\x30", false)] {
        let name = add_upstream(&mut stream, "", is_up);
        stream += &format!(
            r"match {name} {{ send 'GET /204 HTTP/1.0\r\n\r\n'; expect {expect}; }}
              server {{ proxy_pass {name}; health_check interval=200ms match={name}; }}"
        );
    }
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("nginx.conf");
    fs::write(&file, format!("http {{ {http} }} stream {{ {stream} }}")).unwrap();
    assert_verdicts(&converted(&file, 0), &up, &down);
}

#[test]
fn a_pattern_in_an_absent_directory_includes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (file, root) = (
        directory.path().join("nginx.conf"),
        directory.path().display(),
    );
    let main = format!(
        "http {{ include gone/*.conf; include gone/*/a.conf; include {root}/gone/too/?;\n\
         include nginx.conf/*; upstream a {{ server 192.0.2.1; include gone/[ab]; }} }}\n"
    );
    fs::write(&file, &main).unwrap();
    assert_eq!(origin_names(&converted(&file, 0)), ["a/192.0.2.1"]);

    // The directory of a piped file is unknown, so only the absolute pattern is certainly empty.
    let piped = watchfire_convert::convert(
        watchfire_convert::Program::Nginx,
        &watchfire_config::Source::from_text(Path::new("-"), main),
    );
    let remarks = piped.unwrap().findings;
    let failures = remarks
        .iter()
        .filter(|it| it.message.contains("failed to include"));
    assert_eq!(failures.count(), 4, "{remarks:?}");
}

#[test]
fn remarks_name_the_included_file_and_its_line() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let main = "http { include mime.types;\ninclude conf.d/*.conf;\ninclude gone/a;\n\
                include conf.d; }";
    write_files(
        directory.path(),
        &[
            ("nginx.conf", main.as_bytes()),
            ("conf.d/b.conf", b"# \xe9\nupstream b { server b;\nodd; }"),
            ("conf.d/a.conf", b"upstream a {\nserver a..example; }"),
            ("conf.d/.hidden.conf", b"}"),
            ("loop.conf", b"\ninclude loop.conf;"),
        ],
    );
    let result = converted(&path("nginx.conf"), 1);
    assert_eq!(origin_names(&result), ["a/a..example", "b/b"]);
    let remarks = result["remarks"].as_array().unwrap();
    let expected = [
        (2, "conf.d/a.conf:2: "),
        (2, "conf.d/b.conf:3: the directive \"odd\""),
        (3, "failed to include"),
        (4, "not a regular file"),
    ];
    assert_eq!(remarks.len(), expected.len(), "{remarks:?}");
    for (line, what) in expected {
        let is_it = |it: &Value| it["line"] == line && it["what"].as_str().unwrap().contains(what);
        assert!(remarks.iter().any(is_it), "{what}: {remarks:?}");
    }

    let output = convert(&path("loop.conf"));
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(format!("{output:?}").contains("loop.conf:2: blocks and included files"));
}

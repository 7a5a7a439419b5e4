//! `watchfire init` and `config convert` with a list of targets, from a URL or from files.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde_json::{Value, json};
use watchfire_config::AgentConfig;
use watchfire_table::TableVerdict::Up;

use crate::init::run;
use crate::service_discovery::{serve, wait_for_table};
use crate::support::origin::{Origin, Reply};
use crate::support::{Pop, write_secret};

const YAML: &str = "# The origins of ams1.\n\
                    - targets: ['203.0.113.1:80', 203.0.113.2]\n  labels: {job: shop, rise: 3}\n\
                    - targets:\n  - '[2001:db8::1]:81'\n  labels:\n    job: api\n    avoid: false\n";

fn list() -> Value {
    json!([
        {"targets": ["203.0.113.1:80", "203.0.113.2"], "labels": {"job": "shop", "rise": "3"}},
        {"targets": ["[2001:db8::1]:81"], "labels": {"job": "api", "avoid": "false"}},
    ])
}

fn consul_catalog() -> Value {
    json!([{"Node": "a", "Address": "203.0.113.1", "ServiceName": "shop", "ServicePort": 80}])
}

/// Runs `init --json` with `options`, and returns the report.
fn init(dir: &Path, options: &str) -> Value {
    let (_, output) = run(dir, &format!("init --dir etc --json {options}"));
    serde_json::from_str(&output).expect(&output)
}

fn origin_names(report: &Value) -> Vec<&str> {
    let pools = report["discovery"]["pools"].as_array().unwrap().iter();
    let servers = pools.flat_map(|pool| pool["servers"].as_array().unwrap());
    servers
        .map(|server| server["origin"].as_str().unwrap())
        .collect()
}

const NAMES: [&str; 3] = [
    "api/[2001:db8::1]:81",
    "shop/203.0.113.1:80",
    "shop/203.0.113.2:80",
];

#[test]
fn a_url_is_polled_with_avoidance_and_reports() {
    let home = tempfile::tempdir().unwrap();
    let (address, _) = serve(list());
    let options = format!("--from http://{address}/sd --health-path /up --proxy-user edge");
    let (_, text) = run(home.path(), &format!("init --dir etc {options}"));
    for expected in [
        "which lists 3 origins in 2 pools",
        "    shop (2 servers)\n        GET http://203.0.113.1:80/up",
        "usermod --append --groups watchfire-readers edge\n",
        "/proxies/own-proxy.md",
        "covers 3 of 3 servers",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    assert_eq!(text.matches("early avoidance").count(), 2, "{text}");
    let agent = AgentConfig::load(&home.path().join("etc/agent.toml")).unwrap();
    assert!(agent.reports.is_some() && agent.admin_group.is_none());

    // The command is repeated on each server, with a copy of the directory.
    let report = init(home.path(), &options);
    assert_eq!(origin_names(&report), NAMES);
    assert_eq!(report["files"][0]["outcome"], "identical");
    assert!(
        !report["warnings"].to_string().contains("already exists"),
        "{report}"
    );
}

#[test]
fn the_agent_publishes_the_names_that_init_prints() {
    let origin = Origin::new("127.0.0.1", |_| Reply::Status(200));
    let (address, _) = serve(json!([{"targets": [origin.addr], "labels": {"job": "shop"}}]));
    let home = tempfile::tempdir().unwrap();
    let report = init(home.path(), &format!("--from http://{address}/"));
    let written = fs::read_to_string(home.path().join("etc/agent.toml")).unwrap();
    let section = &written[written.find("[origins.remote]").unwrap()..];
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    agent.edit("files = [\"origins.toml\"]\n", section);
    agent.start();
    wait_for_table(agent, &[("shop", Up), (origin_names(&report)[0], Up)]);
}

#[test]
fn a_failed_fetch_writes_nothing() {
    let home = tempfile::tempdir().unwrap();
    let (catalog, _) = serve(consul_catalog());
    let (services, _) = serve(json!({"shop": []}));
    let missing = Origin::new("127.0.0.1", |_| Reply::Status(404)).addr;
    for (options, expected) in [
        (
            format!("http://{catalog}/"),
            "no item has the field \"targets\"",
        ),
        (
            format!("http://{services}/"),
            "its top level is an object with \"shop\"",
        ),
        (
            format!("http://me:s3cret@{missing}/"),
            "status 404\n  help: correct --from",
        ),
        (format!("ftp://me:s3cret@{missing}/"), "not http or https"),
        (format!("http://{catalog}/ a.json"), "only one URL"),
        (format!("http://{catalog}/ --proxy envoy"), "do not apply"),
        (
            format!("http://{catalog}/ --health-path up"),
            "invalid option",
        ),
    ] {
        let (status, output) = run(home.path(), &format!("init --dir etc --from {options}"));
        assert!(
            status == 2 && output.contains(expected),
            "{options}: {output}"
        );
        assert!(
            !output.contains("s3cret") && !home.path().join("etc").exists(),
            "{output}"
        );
    }
}

#[test]
fn credentials_are_sent_and_never_printed() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let request = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = String::from_iter(request.take_while(|line| !line.is_empty()));
            let status = if head.to_lowercase().contains("authorization") {
                200
            } else {
                401
            };
            let _ = write!(
                stream,
                "HTTP/1.1 {status} -\r\nConnection: close\r\n\r\n{}",
                list()
            );
        }
    });
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let (status, output) = run(dir, &format!("init --dir etc --from http://{address}/"));
    assert!(status == 2 && output.contains("--headers-file"), "{output}");

    write_secret(&dir.join("token"), "Authorization: Bearer s3cret\n");
    let report = init(
        dir,
        &format!("--from http://{address}/ --headers-file token"),
    );
    assert_eq!(report["origins"], 3);

    let url = format!("http://me:s3cret@{address}/other");
    let (_, output) = run(dir, &format!("init --dir etc --from {url}"));
    assert!(
        output.contains("will not poll the URL") && !output.contains("s3cret"),
        "{output}"
    );
    let (_, output) = run(dir, &format!("init --dir new --from {url}"));
    assert!(
        output.contains("3 origins") && !output.contains("s3cret"),
        "{output}"
    );
    let mode = fs::metadata(dir.join("new/agent.toml")).unwrap().mode();
    assert_eq!(mode & 0o077, 0);
}

#[test]
fn json_and_yaml_files_give_the_same_origins() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    fs::write(dir.join("a.json"), list().to_string()).unwrap();
    fs::write(dir.join("a.yml"), YAML).unwrap();
    fs::write(dir.join("first"), json!([list()[0]]).to_string()).unwrap();
    fs::write(dir.join("second"), json!([list()[1]]).to_string()).unwrap();
    let converted = ["a.json", "a.yml", "first second"].map(|files| {
        let _ = fs::remove_dir_all(dir.join("etc"));
        let report = init(dir, &format!("--from {files}"));
        assert_eq!(origin_names(&report), NAMES);
        assert_eq!(report["coverage"]["covered"], 3, "{report}");
        let (status, output) = run(dir, &format!("config convert prometheus --json {files}"));
        assert_eq!(status, 0, "{output}");
        let converted: Value = serde_json::from_str(&output).unwrap();
        let snapshot = fs::read_to_string(dir.join("etc/origins.d/prometheus.toml")).unwrap();
        assert_eq!(converted["toml"], snapshot);
        converted["origins"].clone()
    });
    assert_eq!(
        converted[0][1]["keys"],
        json!({"address": "203.0.113.1:80", "rise": 3})
    );
    assert!(converted.iter().all(|origins| *origins == converted[0]));

    let (status, output) = run(dir, "config convert envoy a.yml");
    assert!(
        status == 2 && output.contains("config convert prometheus"),
        "{output}"
    );
}

#[test]
fn a_file_of_another_shape_is_an_error() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let catalog = consul_catalog().to_string();
    for (name, text, expected) in [
        ("a.json", &*catalog, "item 1 is an object with \"Address\""),
        ("catalog", &catalog, "for Consul or Kubernetes"),
        (
            "a.json",
            "{\"targets\": [\"a:1\"]}",
            "its top level is an object",
        ),
        ("a.json", "[]", "at least one target"),
        ("a.json", "[{\"targets\":\n[\"a:1\"}]", "a.json:2: "),
        (
            "a.yml",
            "- targets: [a]\n  targets: [b]\n",
            "a.yml:2: the key \"targets\" appears twice",
        ),
        (
            "a.yml",
            "- targets: [a]\n---\n- targets: [b]\n",
            "a.yml:3: ",
        ),
        ("a.yml", "- targets: ['a:99999']\n", "skipped \"a:99999\""),
    ] {
        fs::write(dir.join(name), text).unwrap();
        for command in ["init --dir etc --from", "config convert prometheus"] {
            let (status, output) = run(dir, &format!("{command} {name}"));
            assert!(
                status == 2 && output.contains(expected),
                "{command} {text}: {output}"
            );
            assert!(
                output.contains("help: ") && !dir.join("etc").exists(),
                "{output}"
            );
        }
    }
}

#[test]
fn text_from_the_list_stays_text() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let name = "$(touch x)'\" # [[origin]]";
    let groups = json!([
        {"targets": ["203.0.113.1:80"], "labels": {"name": name}},
        {"targets": ["203.0.113.2:80"], "labels": {"name": "a\n\u{1b}[2J"}},
        {"targets": ["203.0.113.3:80\u{1b}"], "labels": {"\u{1b}path": "/"}},
    ]);
    fs::write(dir.join("a.json"), groups.to_string()).unwrap();
    let (status, text) = run(dir, "init --dir etc --from a.json");
    assert!(
        status == 1 && text.contains(name) && !text.contains('\u{1b}'),
        "{text}"
    );
    let report = init(dir, "--from a.json");
    assert_eq!(origin_names(&report), [format!("{name}/203.0.113.1:80")]);
    assert_eq!(report["coverage"]["covered"], 1);
    assert_eq!(report["discovery"]["skipped"], 2);
    assert!(!report["steps"].to_string().contains("touch"));
}

#[test]
fn a_target_that_no_proxy_can_find_is_not_covered() {
    let home = tempfile::tempdir().unwrap();
    let targets = [
        "203.0.113.1:80",
        "web.test:80",
        "[2001:DB8::1]:80",
        "http://203.0.113.2/",
        "http://web.test/",
        "127.0.0.1:80",
    ];
    let (address, _) = serve(json!([{"targets": targets, "labels": {"zone": "a"}}]));
    let report = init(
        home.path(),
        &format!("--from http://{address}/ --pool-name pool-{{zone}}"),
    );
    let uncovered = report["coverage"]["uncovered"].as_array().unwrap().iter();
    assert_eq!(
        Vec::from_iter(uncovered.map(|server| &server["server"])),
        ["pool-a/127.0.0.1:80", "pool-a/http://web.test/"]
    );
}

#[test]
fn a_proxy_user_needs_no_list() {
    let home = tempfile::tempdir().unwrap();
    let (_, text) = run(
        home.path(),
        "init --dir etc --proxy-user edge --proxy-unit edge",
    );
    for expected in [
        "watchfire-readers edge\n",
        "declare the checks",
        "systemctl restart edge",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    assert!(!text.contains("Define origins"), "{text}");
    assert!(!text.contains("trial"), "{text}");
    let agent = AgentConfig::load(&home.path().join("etc/agent.toml")).unwrap();
    assert_eq!(agent.declarers, ["edge"]);
    assert!(agent.reports.unwrap().announcer.is_none() && agent.admin_group.is_none());

    let report = init(home.path(), "--proxy-user other");
    assert!(
        report["warnings"].to_string().contains("[declarations]"),
        "{report}"
    );
}

#[test]
fn the_proxy_announces_the_addresses_of_listed_host_names() {
    let home = tempfile::tempdir().unwrap();
    let (address, _) = serve(json!([{"targets": ["web.test:80"], "labels": {"name": "shop"}}]));
    let command = format!("init --dir etc --from http://{address}/ --proxy-user edge");
    let (_, text) = run(home.path(), &command);
    assert!(
        text.contains("`host=HOST`") && text.contains("covers 1 of 1"),
        "{text}"
    );

    let path = home.path().join("etc/agent.toml");
    let mut written = fs::read_to_string(&path).unwrap();
    let lines = ["addresses = \"announced\"", "announcer = \"edge\""];
    for line in lines {
        assert!(written.contains(line), "{written}");
        written = written.replace(line, "");
    }
    fs::write(&path, written).unwrap();
    let (_, text) = run(home.path(), &command);
    assert!(lines.iter().all(|line| text.contains(line)), "{text}");
}

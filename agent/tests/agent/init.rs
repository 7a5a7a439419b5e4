//! `watchfire init`, and `watchfire config check` with an origins file.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;

use crate::support::WATCHFIRE;

const HAPROXY: &str = "backend shop\n  option httpchk\n  server one 192.0.2.10:80 check\n";

/// Runs `line` in `dir`. Returns the exit status, and standard output followed by standard error.
pub(crate) fn run(dir: &Path, line: &str) -> (i32, String) {
    let mut command = Command::new(WATCHFIRE);
    let output = command
        .current_dir(dir)
        .args(line.split(' '))
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

fn names_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten();
    let mut names: Vec<_> = entries
        .map(|it| it.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn existing_files_are_never_overwritten() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    fs::write(dir.join("haproxy.cfg"), HAPROXY).unwrap();
    let init = "init --dir etc --snapshot --from haproxy.cfg --json --join";
    let outcomes = |join: &str| {
        let (_, output) = run(dir, &format!("{init} {join}"));
        let report: serde_json::Value = serde_json::from_str(&output).expect(&output);
        let files = report["files"].as_array().unwrap().iter();
        let outcomes: Vec<_> = files.map(|it| it["outcome"].as_str().unwrap()).collect();
        (outcomes.join(" "), report["warnings"].to_string())
    };
    let contents = || {
        let files = ["agent.toml", "pop.key", "origins.d/haproxy.toml"];
        files.map(|file| fs::read_to_string(dir.join("etc").join(file)).unwrap())
    };
    assert_eq!(outcomes("a.example").0, "created created created created");
    assert_eq!(
        names_in(&dir.join("etc")),
        ["agent.toml", "origins.d", "pop.key"]
    );
    let first = contents();
    assert_eq!(
        first[0],
        "[gossip]\njoin = [\"a.example\"]\nkey_file = \"pop.key\"\n\n\
         [reports]\nsocket = \"/run/watchfire/reports.sock\"\n"
    );

    let (same, warnings) = outcomes("a.example");
    assert_eq!(same, "identical kept kept identical");
    assert!(!warnings.contains("already exists"), "{warnings}");

    fs::write(dir.join("haproxy.cfg"), HAPROXY.replace(":80", ":81")).unwrap();
    let (other, warnings) = outcomes("b.example");
    assert_eq!(other, "kept kept kept kept");
    assert_eq!(warnings.matches("already exists").count(), 2, "{warnings}");
    assert_eq!(contents(), first);
}

/// Runs `init --json` with `options`. Returns the report, and the warnings that do not depend on this host.
fn init_new(dir: &Path, options: &str) -> (serde_json::Value, String) {
    let (_, output) = run(dir, &format!("init --json {options}"));
    let report: serde_json::Value = serde_json::from_str(&output).expect(&output);
    let warnings = report["warnings"].as_array().unwrap().iter();
    let warnings = warnings.map(|warning| warning.as_str().unwrap());
    let relevant = warnings.filter(|text| text.contains("snapshot") || text.contains("origins"));
    let relevant = relevant.collect();
    (report, relevant)
}

#[test]
fn a_file_is_followed_unless_it_is_a_dump_or_has_a_snapshot() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    fs::write(dir.join("haproxy.cfg"), HAPROXY).unwrap();
    let dump =
        "# configuration file /etc/nginx/nginx.conf:\nhttp { upstream a { server 192.0.2.1; } }\n";
    fs::write(dir.join("dump.conf"), dump).unwrap();
    for (name, options, follows) in [
        ("a", "--from haproxy.cfg", true),
        ("a", "--from haproxy.cfg", true),
        ("b", "--follow --from haproxy.cfg", true),
        ("c", "--snapshot --from haproxy.cfg", false),
        ("c", "--from haproxy.cfg", false),
        ("d", "--from dump.conf", false),
    ] {
        let (report, warnings) = init_new(dir, &format!("--dir {name} {options}"));
        let snapshots = names_in(&dir.join(name).join("origins.d"));
        assert_eq!(
            (&report["follows"], snapshots.is_empty(), &*warnings),
            (&follows.into(), follows, ""),
            "{options}"
        );
        assert_eq!(coverage(&report), (1, vec![]), "{options}");
    }
    let (_, warnings) = init_new(dir, "--dir c --follow --from haproxy.cfg");
    assert!(warnings.contains("[[origins.follow]]"), "{warnings}");
    for options in ["--follow --from haproxy.cfg", "--from http://127.0.0.1:9/"] {
        let (status, output) = run(dir, &format!("init --dir e --snapshot {options}"));
        assert!(status == 2 && output.contains("--snapshot"), "{output}");
    }
}

#[test]
fn an_existing_snapshot_and_a_pipe_stay_snapshots_with_status_0() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    fs::write(dir.join("haproxy.cfg"), HAPROXY).unwrap();
    let (status, report) = init_from(dir, "haproxy.cfg");
    assert_eq!((status, &report["follows"]), (0, &false.into()), "{report}");

    // Neither the operator's edit nor another line number makes the snapshot outdated.
    let snapshot = dir.join("etc/origins.d/haproxy.toml");
    let text = fs::read_to_string(&snapshot).unwrap();
    let edited = text.replace("rise = 2", "rise = 5");
    assert_ne!(text, edited);
    fs::write(&snapshot, &edited).unwrap();
    fs::write(dir.join("haproxy.cfg"), format!("# A comment.\n{HAPROXY}")).unwrap();
    let (status, output) = run(dir, "init --dir etc --from haproxy.cfg");
    assert!(
        status == 0 && output.contains("uses a snapshot"),
        "{output}"
    );
    assert_eq!(fs::read_to_string(&snapshot).unwrap(), edited);

    fs::remove_file(&snapshot).unwrap();
    for (options, expected) in [("", 0), (" --follow", 1)] {
        let output = Command::new(WATCHFIRE)
            .current_dir(dir)
            .args(format!("init --dir etc --from -{options}").split(' '))
            .stdin(fs::File::open(dir.join("haproxy.cfg")).unwrap())
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(expected), "{output:?}");
        assert!(snapshot.exists());
    }
}

#[test]
fn invalid_input_creates_no_file() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("empty.cfg"), "global\n").unwrap();
    fs::write(
        home.path().join("proxy.txt"),
        "# No line identifies the proxy.\n",
    )
    .unwrap();
    for (options, expected) in [
        ("--from missing.cfg", "missing.cfg"),
        ("--from empty.cfg", "empty.cfg"),
        ("--from proxy.txt", "--proxy haproxy"),
        ("--join a\"]\nbind=[\"", "invalid option"),
        ("--interface 10.0.0.0/99", "invalid option"),
    ] {
        let (status, output) = run(home.path(), &format!("init --dir etc {options}"));
        assert!(
            status == 2 && output.contains(expected),
            "{options}: {output}"
        );
        assert!(names_in(&home.path().join("etc")).is_empty(), "{options}");
    }
}

#[test]
fn the_group_of_a_packaged_directory_can_read_the_files() {
    watchfire_testkit::in_sandbox(|| {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        fs::write(dir.join("haproxy.cfg"), HAPROXY).unwrap();
        fs::set_permissions(dir, fs::Permissions::from_mode(0o750)).unwrap();
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
        run(dir, "init --dir . --snapshot --from haproxy.cfg");
        let files = [
            "agent.toml",
            "pop.key",
            "origins.d",
            "origins.d/haproxy.toml",
        ];
        let modes = files.map(|file| fs::metadata(dir.join(file)).unwrap().mode() & 0o777);
        assert_eq!(modes, [0o640, 0o640, 0o750, 0o640]);
    });
}

#[test]
fn config_check_accepts_an_origins_file() {
    let home = tempfile::tempdir().unwrap();
    let check = |text: &str, options: &str| {
        fs::write(home.path().join("shop.toml"), text).unwrap();
        run(home.path(), &format!("config check shop.toml{options}"))
    };
    let valid = "[[origin]]\nname = 'shop'\nurl = 'http://192.0.2.10/up'\nexpect = [200, 204]\n";
    let (status, output) = check(valid, "");
    assert_eq!(status, 0, "{output}");
    assert!(
        output.starts_with("shop.toml is a valid origins file: 1 origin"),
        "{output}"
    );
    let json: serde_json::Value = serde_json::from_str(&check(valid, " --json").1).unwrap();
    assert_eq!((&json["origins"], &json["checks"]), (&1.into(), &1.into()));

    let (status, output) = check(&format!("{valid}pth = '/'\n"), "");
    assert!(
        status == 2 && output.contains("shop.toml:5: unknown field `pth`"),
        "{output}"
    );
}

#[test]
fn the_servers_that_keep_their_own_check_are_listed() {
    let dir = tempfile::tempdir().unwrap();
    let haproxy = "global\n stats socket /a level admin\n\
                   backend a\n option httpchk\n http-check connect port 8008\n \
                   server rule 192.0.2.1:80 check\nbackend b\n server name a.test:80 check\n \
                   server passive 192.0.2.1:80 check observe layer7\n \
                   server covered 192.0.2.1:80 check port 81 addr 198.51.100.2\n";
    fs::write(dir.path().join("haproxy.cfg"), haproxy).unwrap();
    let (_, text) = run(dir.path(), "init --dir new --snapshot --from haproxy.cfg");
    for expected in [
        "another port or address:\n    a/rule\n  help: add the same `port`",
        "`observe` needs it:\n    b/passive\n",
    ] {
        assert!(text.contains(expected), "{text}");
    }
    assert!(!text.contains("b/covered"), "{text}");
    assert!(!text.contains("b/name"), "{text}");
    assert!(text.contains("covers 2 of 4 servers"), "{text}");

    let (_, text) = run(dir.path(), "init --dir followed --from haproxy.cfg");
    assert!(!text.contains("a/rule"), "{text}");
    assert!(text.contains("covers 3 of 4 servers"), "{text}");
}

/// Runs `init --json` on `from`, beside an `agent.toml` that does not follow it. Returns the exit status and the report.
fn init_from(dir: &Path, from: &str) -> (i32, serde_json::Value) {
    let _ = fs::remove_dir_all(dir.join("etc"));
    fs::create_dir(dir.join("etc")).unwrap();
    let agent = "[node]\nname = 'a'\nstate_dir = '.'\n[gossip]\nbind = '127.0.0.2:17946'\n\
                 [table]\npath = '/dev/shm/unused'\n[admin]\nsocket = 'a'\n[origins]\n";
    fs::write(dir.join("etc/agent.toml"), agent).unwrap();
    let (status, output) = run(dir, &format!("init --dir etc --json --from {from}"));
    (status, serde_json::from_str(&output).expect(&output))
}

/// Returns the number of covered servers, and the names of the others.
fn coverage(report: &serde_json::Value) -> (u64, Vec<&str>) {
    let uncovered = report["coverage"]["uncovered"].as_array().unwrap().iter();
    let names = uncovered.map(|it| it["server"].as_str().unwrap()).collect();
    (report["coverage"]["covered"].as_u64().unwrap(), names)
}

#[test]
fn the_summary_accounts_for_every_server_of_nginx() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let nginx = "upstream shop { server 192.0.2.1; server unix:/a; server LocalHost:81; }\n\
                 upstream old { watchfire off; server 192.0.2.2; }\n\
                 server { location /a { proxy_pass http://SHOP$request_uri; }\n\
                 location /b { proxy_pass http://192.0.2.9:9200; } }\n";
    fs::write(dir.join("varnish.cfg"), nginx).unwrap();
    let (status, report) = init_from(dir, "varnish.cfg");
    let uncovered = [
        "shop/unix:/a",
        "old/192.0.2.2",
        "http://192.0.2.9:9200",
        "shop/LocalHost:81",
    ];
    assert_eq!((status, coverage(&report)), (1, (1, uncovered.to_vec())));
    assert_eq!(report["coverage"]["pools_without_module"][0], "shop");
    let warnings = report["warnings"].to_string();
    assert!(
        warnings.contains("(loopback)") && warnings.contains("single agent"),
        "{warnings}"
    );

    fs::write(dir.join("varnish.cfg"), format!("watchfire;\n{nginx}")).unwrap();
    let (_, text) = run(dir, "init --dir etc --from varnish.cfg");
    assert!(
        text.contains("Summary: Watchfire covers 1 of 5 servers.\n"),
        "{text}"
    );
    assert!(!text.contains("ignore verdicts"), "{text}");
}

/// Returns the cause of each uncovered server, as `SERVER: CAUSE` lines.
fn causes(report: &serde_json::Value) -> String {
    let uncovered = report["coverage"]["uncovered"].as_array().unwrap().iter();
    let line = |it: &serde_json::Value| format!("{}: {}\n", it["server"], it["cause"]);
    uncovered.map(line).collect::<String>().replace('"', "")
}

#[test]
fn haproxy_is_covered_only_where_the_sync_process_takes_over() {
    let home = tempfile::tempdir().unwrap();
    let backends = "backend a\n default-server check\n server name Web.test.:80\n \
                    server port web.test:80 port 81\n server addr 192.0.2.1:80 addr web.test\n \
                    server agent 192.0.2.1:80 agent-check agent-port 9\n \
                    server local localhost:80\n server loopback 127.0.0.1:80\n\
                    backend srv\n server-template s 3 _http._tcp.web.test check resolvers r\n\
                    backend pool\n server-template s 3 web.test:80 check resolvers r\n";
    let init = |socket: &str| {
        let text = format!("global\n stats socket {socket}\n{backends}");
        fs::write(home.path().join("haproxy.cfg"), text).unwrap();
        init_from(home.path(), "haproxy.cfg").1
    };
    let report = init("/run/a.sock mode 660 level admin");
    let uncovered = vec!["a/agent", "a/local", "a/loopback"];
    assert_eq!(coverage(&report), (5, uncovered), "{}", causes(&report));
    for socket in ["/run/a.sock level operator", "192.0.2.1:9999 level admin"] {
        let report = init(socket);
        assert_eq!(coverage(&report).0, 5, "{socket}");
        assert!(report["steps"].to_string().contains("level admin"));
    }
}

#[test]
fn coverage_follows_the_origins_that_are_on_disk() {
    let endpoint = |ip| {
        format!("{{endpoint: {{address: {{socket_address: {{address: {ip}, port_value: 80}}}}}}}}")
    };
    let envoy = format!(
        "static_resources:\n  clusters:\n  - name: a\n    \
         health_checks: [{{timeout: 1s, interval: 1s, healthy_threshold: 1, \
         unhealthy_threshold: 1, tcp_health_check: {{}}}}]\n    \
         load_assignment: {{endpoints: [{{lb_endpoints: [{}, {}]}}]}}\n",
        endpoint("192.0.2.1"),
        endpoint("192.0.2.2")
    );
    let varnish = "vcl 4.1;\nprobe default { .url = \"/\"; }\n\
                   backend a { .host = \"192.0.2.1\"; }\nbackend b { .host = \"192.0.2.2\"; }\n";
    let haproxy = "global\n stats socket /a level admin\nbackend a\n \
                   server one 192.0.2.1:80 check\n server two 192.0.2.2:80 check\n";
    let nginx = "watchfire;\nupstream a {\n server 192.0.2.1;\n server 192.0.2.2:80;\n}\n";
    // The proxy's second server is edited, and `init` keeps the origins of the first run.
    for (text, new, cause) in [
        (
            haproxy,
            "192.0.2.3",
            "a/two: the origin probes another address",
        ),
        (
            haproxy,
            "192.0.2.2:81 #",
            "a/two: the origin probes another port",
        ),
        (
            haproxy,
            "192.0.2.2:80 check rise 9 #",
            "a/two: the check has changed since the snapshot",
        ),
        (varnish, "192.0.2.3", "b: the origin probes another address"),
        (varnish, "192.0.2.2:81", "b: the origin probes another port"),
        (nginx, "192.0.2.3", "a/192.0.2.3:80: no origin"),
        (&envoy, "192.0.2.3", "a/192.0.2.3:80: no origin"),
    ] {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        fs::write(dir.join("input"), text).unwrap();
        let (_, report) = init_from(dir, "input");
        assert_eq!(coverage(&report), (2, vec![]), "{text}");

        let edited = text.replace("192.0.2.2", new).replace("#:80", "");
        fs::write(dir.join("input"), edited).unwrap();
        let (status, output) = run(dir, "init --dir etc --json --from input");
        let report = serde_json::from_str(&output).expect(&output);
        // Envoy keeps its own check of the whole cluster.
        let covered = u64::from(text != envoy);
        assert_eq!((status, coverage(&report).0), (1, covered), "{output}");
        assert!(causes(&report).contains(cause), "{output}");
    }
}

#[test]
fn a_dns_cluster_of_envoy_is_covered_only_with_an_entry_per_address() {
    let endpoint = |host| {
        format!(
            "{{endpoint: {{address: {{socket_address: {{address: {host}, port_value: 80}}}}}}}}"
        )
    };
    for (hosts, cause) in [
        (&["a.test"][..], "no origin"),
        (&["a.test", "b.test"], "lacks addresses = each"),
    ] {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        let envoy = format!(
            "static_resources:\n  clusters:\n  - name: a\n    type: STRICT_DNS\n    \
             health_checks: [{{timeout: 1s, interval: 1s, healthy_threshold: 1, \
             unhealthy_threshold: 1, tcp_health_check: {{}}}}]\n    \
             load_assignment: {{endpoints: [{{lb_endpoints: [{}]}}]}}\n",
            Vec::from_iter(hosts.iter().map(endpoint)).join(", ")
        );
        fs::write(dir.join("input"), envoy).unwrap();
        let (_, report) = init_from(dir, "input");
        assert_eq!(coverage(&report), (hosts.len() as u64, vec![]));

        let path = dir.join("etc/origins.d/envoy.toml");
        let origins = fs::read_to_string(&path).unwrap();
        fs::write(path, origins.replace("addresses = \"each\"", "")).unwrap();
        let (_, output) = run(dir, "init --dir etc --json --from input");
        let report = serde_json::from_str(&output).expect(&output);
        assert_eq!(coverage(&report).0, 0, "{output}");
        assert!(
            causes(&report).replace('\\', "").contains(cause),
            "{output}"
        );
    }
}

#[test]
fn an_envoy_cluster_is_edited_only_if_every_host_can_have_a_verdict() {
    let endpoint = |host: &str, fields: &str| {
        format!(
            "{{endpoint: {{address: {{socket_address: {{address: {host}, port_value: 80}}}}, {fields}}}}}"
        )
    };
    let good = endpoint("192.0.2.1", "");
    let with = |other: &str| format!("{good}, {other}");
    let unchecked = "health_check_config: {disable_active_health_check: true}";
    let sidecar =
        "health_check_config: {address: {socket_address: {address: 127.0.0.1, port_value: 81}}}";
    let drained = endpoint("192.0.2.2", "").replacen('{', "{health_status: DRAINING, ", 1);
    let tcp = "tcp_health_check: {}";
    let clusters = [
        ("plain", "", tcp, good.clone()),
        ("drained", "", tcp, with(&drained)),
        ("exempt", "", tcp, with(&endpoint("127.0.0.1", unchecked))),
        ("named", "type: STRICT_DNS", tcp, endpoint("a.test", "")),
        ("loopback", "", tcp, endpoint("127.0.0.1", "")),
        ("mixed", "", tcp, with(&endpoint("127.0.0.1", ""))),
        (
            "localhost",
            "type: STRICT_DNS",
            tcp,
            endpoint("localhost", ""),
        ),
        ("sidecar", "", tcp, with(&endpoint("192.0.2.2", sidecar))),
        (
            "pipe",
            "",
            tcp,
            with("{endpoint: {address: {pipe: {path: /a}}}}"),
        ),
        (
            "custom",
            "",
            "custom_health_check: {name: other}",
            good.clone(),
        ),
        (
            "discovered",
            "cluster_type: {name: envoy.clusters.redis}",
            tcp,
            good.clone(),
        ),
    ];
    let clusters = clusters.map(|(name, fields, check, endpoints)| {
        format!(
            "  - name: {name}\n    {fields}\n    \
             health_checks: [{{timeout: 1s, interval: 1s, healthy_threshold: 1, unhealthy_threshold: 1, {check}}}]\n    \
             load_assignment: {{endpoints: [{{lb_endpoints: [{endpoints}]}}]}}\n"
        )
    });
    let home = tempfile::tempdir().unwrap();
    let text = format!("static_resources:\n  clusters:\n{}", clusters.concat());
    fs::write(home.path().join("envoy.yaml"), text).unwrap();
    for option in ["follow", "snapshot"] {
        let options = format!("--dir {option} --{option} --avoid --from envoy.yaml");
        let (report, _) = init_new(home.path(), &options);
        assert_eq!(report["follows"], option == "follow", "{report}");
        let steps = report["steps"].as_array().unwrap().iter();
        let edits = steps.flat_map(|step| step["edits"].as_array().unwrap());
        let edits = edits.filter(|edit| edit["target"] != "router");
        let edited = BTreeSet::from_iter(edits.map(|edit| edit["name"].as_str().unwrap()));
        let causes = causes(&report);
        assert_eq!(
            Vec::from_iter(edited),
            ["drained", "exempt", "named", "plain"],
            "{causes}"
        );
        assert_eq!(coverage(&report).0, 4, "{causes}");
        assert!(
            causes.contains("mixed/192.0.2.1:80: another host"),
            "{causes}"
        );
    }
}

#[test]
fn several_haproxy_files_are_converted_together() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    fs::create_dir(dir.join("conf.d")).unwrap();
    for (name, text) in [
        (
            "main.conf",
            "global\n stats socket /a level admin\n\
             defaults\n option httpchk\n http-check send uri /up ver HTTP/1.1\\r\\nHost:\\ a.test",
        ),
        (
            "conf.d/b.cfg",
            "backend b\n server one 192.0.2.1:80 check\n server two 192.0.2.2:80\n",
        ),
        (
            "conf.d/a.cfg",
            "backend a\n server one 192.0.2.3:80 track b/one\n",
        ),
        ("conf.d/.hidden.cfg", HAPROXY),
        ("conf.d/a.cfg.old", HAPROXY),
    ] {
        fs::write(dir.join(name), text).unwrap();
    }
    let (_, report) = init_from(dir, "main.conf --from conf.d");
    assert_eq!(coverage(&report), (2, vec!["b/two"]));
    let remarks = report["remarks"].as_array().unwrap().iter();
    let positions: Vec<_> = remarks
        .map(|it| format!("{}:{}", it["file"], it["line"]))
        .collect();
    assert_eq!(positions, ["\"conf.d/b.cfg\":3"]);
    let origins = fs::read_to_string(dir.join("etc/origins.d/haproxy.toml")).unwrap();
    assert!(
        origins.contains("host = \"a.test\"") && origins.contains("# conf.d/a.cfg:2"),
        "{origins}"
    );
}

#[test]
fn a_valid_configuration_without_an_active_origin_is_not_an_error() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    for (program, text) in [
        ("haproxy", "backend a\n server one 192.0.2.1:80\n"),
        (
            "haproxy",
            "backend a\n default-server check disabled\n server s a:80\n server t b:80\n",
        ),
        (
            "nginx",
            "server { location / { proxy_pass http://192.0.2.1; } }\n",
        ),
        (
            "varnish",
            "vcl 4.1;\nbackend a { .host = \"192.0.2.1\"; }\n",
        ),
        ("envoy", "static_resources:\n  clusters:\n  - name: a\n"),
    ] {
        fs::write(dir.join("input"), text).unwrap();
        let (status, report) = init_from(dir, "input");
        let (covered, uncovered) = coverage(&report);
        assert!(
            status == 1 && covered == 0 && !uncovered.is_empty(),
            "{report}"
        );
        let (status, output) = run(dir, &format!("config convert --json {program} input"));
        if !text.contains("disabled") {
            // A script must not install a file without origins.
            assert!(status == 2 && output.contains("help: "), "{output}");
            assert!(!output.contains("\"toml\""), "{output}");
            continue;
        }
        let output: serde_json::Value = serde_json::from_str(&output).expect(&output);
        fs::write(dir.join("out.toml"), output["toml"].as_str().unwrap()).unwrap();
        let (status, output) = run(dir, "config check out.toml");
        assert_eq!(status, 0, "{output}");
    }
}

#[test]
fn checks_in_lua_are_reported_wherever_the_code_is() {
    let home = tempfile::tempdir().unwrap();
    let code = "require(\"resty.upstream.healthcheck\").spawn_checker{}";
    fs::write(home.path().join("checks.lua"), code).unwrap();
    for directive in [
        format!("init_worker_by_lua '{code}';"),
        "init_worker_by_lua_file checks.lua;".to_owned(),
        "init_worker_by_lua_file missing.lua;".to_owned(),
    ] {
        let nginx = format!("http {{ {directive} upstream a {{ server 192.0.2.1; }} }}");
        fs::write(home.path().join("input"), nginx).unwrap();
        let (status, output) = run(home.path(), "config convert nginx input");
        assert!(
            status == 1 && output.contains("Lua"),
            "{directive}: {output}"
        );
    }
}

#[test]
fn a_vcl_file_is_recognised_by_its_name_or_its_version() {
    let backend = "backend a { .host = \"192.0.2.1\"; .probe = {} }\n";
    let includes = "include \"./backends\";\ninclude \"./rules\";\n";
    for (name, version) in [("a.vcl", "vcl 4.1;\n"), ("a.VCL", ""), ("a", "vcl 4.0;\n")] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("backends"), backend).unwrap();
        fs::write(dir.path().join("rules"), "sub vcl_recv {}\n").unwrap();
        fs::write(dir.path().join(name), format!("{version}{includes}")).unwrap();
        let (_, output) = run(dir.path(), &format!("init --dir etc --from {name}"));
        assert!(output.contains("with 1 origin"), "{output}");
        let agent = fs::read_to_string(dir.path().join("etc/agent.toml")).unwrap();
        assert!(agent.contains("kind = \"varnish\""), "{agent}");
    }
}

//! Agents that follow a proxy's configuration file (`[[origins.follow]]`), and snapshots of one.
//! `tools/proxies/tests/test_follow.py` covers the real proxies.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;

use crate::support::{Agent, Pop, watchfire};

const TIMEOUT: Duration = Duration::from_secs(30);
const STAGED: &str = "the files differ";
const NOBODY: u32 = 65_534;

/// Returns an agent's POP that follows the file `proxy.conf`, which has `text`.
fn follow(kind: &str, text: &str, keys: &str) -> Pop {
    let pop = Pop::new(1);
    let section =
        format!("[[origins.follow]]\nkind = {kind:?}\nfiles = [\"proxy.conf\"]\n{keys}\n");
    pop.agents[0].edit("files = [\"origins.toml\"]\n", &section);
    write(&pop.agents[0], "proxy.conf", text);
    pop
}

fn write(agent: &Agent, name: &str, text: &str) {
    // Timestamps have the resolution of the kernel's tick, and must follow the previous load.
    std::thread::sleep(Duration::from_millis(30));
    fs::write(agent.home.join(name), text).unwrap();
}

fn backend(name: &str, lines: &str) -> String {
    format!("backend {name}\n option httpchk\n{lines}\n server a 127.0.0.2:9 check\n")
}

fn upstream(name: &str, lines: &str) -> String {
    format!("upstream {name} {{ server 127.0.0.2:9; {lines} }}\n")
}

fn wait_for_names(agent: &Agent, names: &[&str]) {
    let matches = || agent.verdicts().keys().eq(names);
    agent.wait(&names.join(", "), TIMEOUT, matches);
}

fn wait_for_status(agent: &Agent, text: &str) {
    agent.wait(text, TIMEOUT, || {
        agent.text(&["status", "--all"]).contains(text)
    });
}

/// Returns the origins file that the agent has generated.
fn generated(agent: &Agent) -> String {
    let pattern = format!("{}/**/*.follow-*.toml", agent.home.display());
    let path = glob::glob(&pattern).unwrap().next().unwrap().unwrap();
    fs::read_to_string(path).unwrap()
}

/// Sends the heartbeat of a sync process whose HAProxy has started at `start_ms`.
fn report_start(agent: &Agent, start_ms: u128) {
    let heartbeat = format!("running\n/admin.sock\n\n{start_ms}");
    let socket = UnixDatagram::unbound().unwrap();
    (socket.send_to(heartbeat.as_bytes(), agent.home.join("table.sync"))).unwrap();
    let is_received = || agent.status()["sync_processes"][0]["heartbeat_age_s"] == 0;
    agent.wait("the heartbeat", TIMEOUT, is_received);
}

fn now_ms() -> u128 {
    UNIX_EPOCH.elapsed().unwrap().as_millis()
}

#[test]
fn a_staged_edit_survives_restarts_and_reloads_until_haproxy_loads_it() {
    let mut pop = follow("haproxy", &backend("shop", ""), "");
    let (agent, started_ms) = (&mut pop.agents[0], now_ms());
    agent.start();
    wait_for_names(agent, &["shop/a"]);
    write(
        agent,
        "proxy.conf",
        &backend("shop", " server b 127.0.0.3:9 check"),
    );
    wait_for_status(agent, STAGED);

    agent.stop();
    agent.start();
    wait_for_status(agent, STAGED);
    agent.edit(
        "files = [\"proxy.conf\"]",
        "files = [\"proxy.conf\"]\npool = [{ match = \"*\", rise = 7 }]",
    );
    report_start(agent, started_ms);
    assert!(
        agent
            .text(&["config", "diff"])
            .starts_with("~ shop/a\n0 added")
    );
    agent.reload();
    assert!(generated(agent).contains("rise = 7"));
    assert!(agent.verdicts().keys().eq(["shop/a"]));

    // The next edit is made before the agent learns of the load.
    let loaded_ms = now_ms();
    write(
        agent,
        "proxy.conf",
        &backend("shop", " server c 127.0.0.3:9 check"),
    );
    report_start(agent, loaded_ms);
    wait_for_names(agent, &["shop/a", "shop/b"]);
    report_start(agent, now_ms());
    wait_for_names(agent, &["shop/a", "shop/c"]);
    assert!(!agent.text(&["status"]).contains(STAGED));
}

#[test]
fn a_load_is_applied_although_the_agent_was_stopped() {
    // The sites need their own directory. In the agent's, writing the marker of a load would count
    // as an edit after that load.
    let mut pop = follow("nginx", "include sites/*;\n", "");
    let agent = &mut pop.agents[0];
    fs::create_dir(agent.home.join("sites")).unwrap();
    write(agent, "sites/a", &upstream("a", ""));
    agent.start();
    wait_for_names(agent, &["a/127.0.0.2:9"]);
    write(agent, "sites/b", &upstream("b", ""));
    agent.cli_ok(&["reload", "--loaded-by", "varnish"]);
    wait_for_status(agent, STAGED);
    assert!(
        agent
            .text(&["config", "diff"])
            .starts_with("+ b/127.0.0.2:9\n")
    );

    agent.stop();
    agent.cli_ok(&["reload", "--loaded-by", "nginx"]);
    agent.start();
    wait_for_names(agent, &["a/127.0.0.2:9", "b/127.0.0.2:9"]);
}

#[test]
fn an_unconvertible_check_returns_to_the_proxy_despite_the_limit_on_removals() {
    let mut pop = follow("haproxy", &backend("shop", ""), "");
    let agent = &mut pop.agents[0];
    agent.start();
    wait_for_names(agent, &["shop/a"]);
    write(
        agent,
        "proxy.conf",
        &backend("shop", " http-check expect rbinary 00"),
    );
    agent.reload();
    wait_for_names(agent, &[]);
    wait_for_status(agent, "proxy.conf:4: ");
    wait_for_status(agent, "the proxy's own check applies");
}

#[test]
fn a_server_without_its_own_check_keeps_its_last_one() {
    let bootstrap = |checks: &str| {
        let endpoint =
            "{ endpoint: { address: { socket_address: { address: 127.0.0.2, port_value: 9 } } } }";
        format!(
            "static_resources:\n  clusters:\n  - name: shop\n    health_checks: [{checks}]\n    \
             load_assignment: {{ cluster_name: shop, endpoints: [{{ lb_endpoints: [{endpoint}] }}] }}\n"
        )
    };
    let check = "{ interval: 1s, timeout: 1s, healthy_threshold: 1, unhealthy_threshold: 1, \
                 http_health_check: { path: /last } }";
    let mut pop = follow("envoy", &bootstrap(check), "");
    let agent = &mut pop.agents[0];
    agent.start();
    wait_for_names(agent, &["shop/127.0.0.2:9"]);
    let module = "{ custom_health_check: { typed_config: { health_checker_name: watchfire } } }";
    write(agent, "proxy.conf", &bootstrap(module));
    agent.reload();
    wait_for_status(agent, "the server keeps its last check");
    let text = generated(agent);
    assert!(
        text.contains("\"/last\"") && text.contains("\"127.0.0.2:9\""),
        "{text}"
    );
}

#[test]
fn bad_input_names_its_line_and_keeps_the_checks() {
    let all = ["a", "b", "c"].map(|it| upstream(it, "")).concat();
    let mut pop = follow(
        "nginx",
        &all,
        "pool = [{ match = \"a\", path = \"/x\", port = 10 }]",
    );
    let agent = &mut pop.agents[0];
    agent.start();
    let names = ["a/127.0.0.2:9", "b/127.0.0.2:9", "c/127.0.0.2:9"];
    wait_for_names(agent, &names);
    let text = generated(agent);
    assert_eq!(text.matches("kind = \"http\"").count(), 1, "{text}");
    assert!(text.contains("127.0.0.2:10"), "{text}");
    for (text, expected) in [
        (all.clone() + "upstream d {\n", "proxy.conf:4: "),
        (
            all.clone() + "include absent.conf;\n",
            "proxy.conf:4: failed to include",
        ),
        (String::new(), "found no nginx health check"),
        ("#".repeat(65 << 20), "exceeds the size limit"),
        (upstream("a", ""), "--allow-removals"),
    ] {
        write(agent, "proxy.conf", &text);
        let output = agent.cli(&["reload"]);
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(error.matches(expected).count(), 1, "{error}");
        assert_eq!(output.status.code(), Some(2));
        assert_eq!(agent.status()["files_held"].as_array().unwrap().len(), 1);
        assert!(agent.verdicts().keys().eq(names));
    }
    agent.cli_ok(&["reload", "--allow-removals"]);
    wait_for_names(agent, &names[..1]);
}

#[test]
fn an_include_of_another_user_is_a_tenant() {
    if !watchfire_testkit::has_root("change the owner of a file") {
        return;
    }
    let mut pop = follow("haproxy", &backend("own", ""), "");
    let agent = &mut pop.agents[0];
    agent.edit("[\"proxy.conf\"]", "[\"proxy.conf\", \"tenant.cfg\"]");
    let script = "umask 077; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
                  -subj /CN=operator -keyout key -out certificate; cat key certificate > key.pem";
    let mut shell = std::process::Command::new("sh");
    watchfire_testkit::run_ok(shell.args(["-ec", script]).current_dir(&agent.home));
    let key = agent.home.join("key.pem");
    let secret = &format!(
        " server b 127.0.0.3:9 check ssl verify none crt {}",
        key.display()
    );
    write(agent, "tenant.cfg", &backend("theirs", secret));
    chown(agent.home.join("tenant.cfg"), Some(NOBODY), None).unwrap();
    agent.start();
    wait_for_names(agent, &["own/a", "theirs/a"]);
    wait_for_status(agent, "its servers cannot use client_key");
    let text = generated(agent);
    let (own, theirs) = text.split_once("theirs/a").unwrap();
    assert!(
        !own.contains("tenant =") && theirs.contains("tenant.cfg\""),
        "{text}"
    );
}

#[test]
fn a_tenants_server_inherits_no_secret() {
    if !watchfire_testkit::has_root("change the owner of a file") {
        return;
    }
    for keys in [
        "pool = [{ match = \"*\", path = \"/\", headers_file = \"secret\" }]",
        "pool = [{ match = \"*\", path = \"/\" }]\n[defaults]\nheaders_file = \"secret\"",
    ] {
        let mut pop = follow(
            "nginx",
            &(upstream("own", "") + "include tenant.conf;\n"),
            keys,
        );
        let agent = &mut pop.agents[0];
        crate::support::write_secret(&agent.home.join("secret"), "Authorization: secret\n");
        write(agent, "tenant.conf", &upstream("theirs", ""));
        chown(agent.home.join("tenant.conf"), Some(NOBODY), None).unwrap();
        agent.start();
        wait_for_status(agent, "its servers cannot use headers_file");
        wait_for_names(agent, &["own/127.0.0.2:9"]);
    }
}

#[test]
fn a_disabled_server_is_not_checked_and_a_snapshot_can_replace_the_section() {
    let servers = |state: &str| upstream("a", &format!("server 127.0.0.3:9 {state};"));
    let mut pop = follow(
        "nginx",
        &servers(""),
        "pool = [{ match = \"a\", window = 3, threshold = 2 }]",
    );
    let agent = &mut pop.agents[0];
    agent.start();
    wait_for_names(agent, &["a/127.0.0.2:9", "a/127.0.0.3:9"]);
    write(agent, "proxy.conf", &servers("down"));
    agent.reload();
    wait_for_names(agent, &["a/127.0.0.2:9"]);
    assert_eq!(agent.status()["origin_sources"][0]["skipped"], 0);

    let config = fs::read_to_string(agent.config()).unwrap();
    let start = config.find("[[origins.follow]]").unwrap();
    let end = config.find("}]\n").unwrap() + 3;
    agent.edit(&config[start..end], "files = [\"origins.toml\"]\n");
    agent.write_origins("[[origin]]\nname = \"a/127.0.0.2:9\"\naddress = \"127.0.0.2:9\"\n");
    agent.cli_ok(&["reload"]);
}

#[test]
fn a_snapshot_warns_only_while_the_checks_of_its_source_differ() {
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    write(agent, "haproxy.cfg", &backend("shop", ""));
    let source = agent.home.join("haproxy.cfg");
    let output = watchfire(&["config", "convert", "haproxy", source.to_str().unwrap()]);
    agent.write_origins(&String::from_utf8(output.stdout).unwrap());
    agent.start();
    let warnings = || {
        agent.status()["outdated_snapshots"]
            .as_array()
            .unwrap()
            .len()
    };
    assert_eq!(warnings(), 0);

    write(
        agent,
        "haproxy.cfg",
        &backend("shop", " option httpchk GET /ready"),
    );
    let warning = "haproxy.cfg has changed";
    wait_for_status(agent, warning);
    assert!(agent.log().contains(warning));
    assert!(agent.text(&["doctor"]).contains("WRONG   snapshot"));
    write(agent, "haproxy.cfg", &backend("shop", " balance leastconn"));
    agent.wait("the end of the warning", TIMEOUT, || warnings() == 0);
}

fn init(dir: &Path, from: &Path) -> Value {
    let mut command = std::process::Command::new(crate::support::WATCHFIRE);
    command
        .args(["init", "--json", "--follow", "--dir"])
        .arg(dir);
    let output = command
        .arg("--from")
        .arg(from)
        .env("APP_PORT", "81")
        .output();
    serde_json::from_slice(&output.unwrap().stdout).unwrap()
}

#[test]
fn init_records_variables_and_writes_a_snapshot_of_a_file_that_the_service_cannot_read() {
    if !watchfire_testkit::has_root("change the owner of a file") {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let set_mode = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
    set_mode(home.path(), 0o755).unwrap();
    let file = home.path().join("haproxy.cfg");
    fs::write(
        &file,
        "backend shop\n server a \"192.0.2.1:${APP_PORT}\" check\n",
    )
    .unwrap();
    let group = nix::unistd::Group::from_name("daemon")
        .unwrap()
        .unwrap()
        .gid;
    for (mode, follows) in [(0o644, true), (0o640, false)] {
        let dir = home.path().join(format!("{mode:o}"));
        fs::create_dir(&dir).unwrap();
        chown(&dir, None, Some(group.as_raw())).unwrap();
        set_mode(&dir, 0o750).unwrap();
        set_mode(&file, mode).unwrap();
        let report = init(&dir, &file);
        assert_eq!(
            (&report["follows"], &report["origins"]),
            (&follows.into(), &1.into())
        );
        let config = fs::read_to_string(dir.join("agent.toml")).unwrap();
        assert_eq!(
            config.contains("env = { APP_PORT = \"81\" }"),
            follows,
            "{config}"
        );
        assert_eq!(dir.join("origins.d/haproxy.toml").exists(), !follows);
        let explains = report["warnings"]
            .to_string()
            .contains("the user daemon cannot convert");
        assert_eq!(explains, !follows, "{report}");
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, mode);
    }
}

#[test]
fn the_conversion_of_another_release_is_no_waiting_edit() {
    // Release 0.3.0 keeps no record of the load, and 0.4.0 does not record an edit of a comment.
    for has_record in [false, true] {
        let mut pop = follow("nginx", &upstream("shop", ""), "");
        let agent = &mut pop.agents[0];
        agent.start();
        wait_for_names(agent, &["shop/127.0.0.2:9"]);
        agent.stop();
        let pattern = format!("{}/**/*.follow-*.json", agent.home.display());
        let saved = glob::glob(&pattern).unwrap().next().unwrap().unwrap();
        let mut conversion: Value = serde_json::from_slice(&fs::read(&saved).unwrap()).unwrap();
        conversion
            .as_object_mut()
            .unwrap()
            .remove("release")
            .unwrap();
        fs::write(&saved, conversion.to_string()).unwrap();
        if has_record {
            write(
                agent,
                "proxy.conf",
                &format!("# comment\n{}", upstream("shop", "")),
            );
        } else {
            fs::remove_file(saved.with_extension("load")).unwrap();
        }

        agent.start();
        wait_for_names(agent, &["shop/127.0.0.2:9"]);
        assert_eq!(
            agent.status()["local"]["followed"][0]["staged_ms"],
            Value::Null
        );
        write(
            agent,
            "proxy.conf",
            &upstream("shop", "server 127.0.0.3:9;"),
        );
        wait_for_status(agent, STAGED);
    }
}

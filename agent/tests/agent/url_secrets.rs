//! A token in the query of a URL is neither displayed nor sent without TLS.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;
use watchfire_table::TableVerdict::Up;
use watchfire_testkit::{free_port, has_program, has_root};

use crate::init::run;
use crate::service_discovery::{serve, wait_for_table};
use crate::support::origin::{Origin, Reply};
use crate::support::{Pop, WATCHFIRE, tls};

const TIMEOUT: Duration = Duration::from_secs(20);
const TOKEN: &str = "s3cr3t";

/// Starts a server that answers each request with the result of `respond`, and records the request lines.
fn serve_with(
    respond: impl Fn() -> String + Send + 'static,
) -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&requests);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            recorded.lock().unwrap().extend(head.first().cloned());
            let _ = stream.write_all(respond().as_bytes());
        }
    });
    (address, requests)
}

#[test]
fn a_redirect_from_https_to_http_is_refused_and_the_last_list_stays() {
    if !has_program("socat") {
        return;
    }
    let origin = Origin::new("127.0.0.1", |_| Reply::Status(200));
    let target = origin.addr.to_string();
    let (plain, unencrypted) =
        serve_with(|| "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]".to_owned());
    let redirects = Arc::new(AtomicBool::new(false));
    let is_redirecting = Arc::clone(&redirects);
    let list = json!([{"targets": [target]}]).to_string();
    let (backend, _) = serve_with(move || {
        if is_redirecting.load(Ordering::Relaxed) {
            format!(
                "HTTP/1.1 301 X\r\nLocation: http://{plain}/pop/?token={TOKEN}\r\nContent-Length: 0\r\n\r\n"
            )
        } else {
            format!(
                "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{list}",
                list.len()
            )
        }
    });
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    tls::certificate(&agent.home, "/CN=control", "IP:127.0.0.1");
    let port = free_port();
    let _terminator = tls::terminate(&agent.home, port, backend);
    agent.edit("[probe]", "[probe]\ntls_roots = \"cert\"");
    let url = format!("https://127.0.0.1:{port}/pop?token={TOKEN}");
    agent.edit(
        "[table]",
        &format!("[origins.remote]\nurl = \"{url}\"\nevery = \"1s\"\n[table]"),
    );
    agent.start();
    wait_for_table(agent, &[(&target, Up)]);

    redirects.store(true, Ordering::Relaxed);
    agent.wait_for_log(
        &format!("unencrypted http://{plain}/pop/?token=***"),
        TIMEOUT,
    );
    wait_for_table(agent, &[(&target, Up)]);
    assert_eq!(*unencrypted.lock().unwrap(), [""; 0]);
    assert!(!agent.log().contains(TOKEN), "{}", agent.log());
}

#[test]
fn only_root_sees_the_values_of_a_query() {
    if !has_root("act as another user") {
        return;
    }
    let origin = Origin::new("127.0.0.1", |_| Reply::Status(200));
    let url = |path: &str| format!("http://{}/{path}?token={TOKEN}", origin.addr);
    let (control_plane, _) = serve(json!([
        {"targets": [url("a"), url("a") + "2", url("not valid")]},
        {"targets": [url("b") + "&mail=a@b&" + TOKEN], "labels": {"rise": "0"}},
    ]));
    let mut pop = Pop::new(1);
    fs::set_permissions(pop.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let agent = &mut pop.agents[0];
    let metrics = agent.serve_metrics("origins = [\"*\"]");
    let remote =
        format!("[origins.remote]\nurl = \"http://{control_plane}/?token={TOKEN}\"\n[table]");
    agent.edit("[table]", &remote);
    agent.edit("[admin]", "[admin]\ngroup = \"nogroup\"");
    agent.write_origins(&format!(
        "[[origin]]\nname = \"shop\"\nurl = \"{}\"\n",
        url("health")
    ));
    agent.start();
    agent.wait("three origins", TIMEOUT, || agent.count(Up) == 3);
    assert!(!origin.arrivals(&format!("/a?token={TOKEN}2")).is_empty());

    let why = agent.why("shop");
    assert!(
        why["definition"].as_str().unwrap().contains(&url("health")),
        "{why}"
    );
    assert!(why["sent"].as_str().unwrap().contains(TOKEN), "{why}");
    let program = agent.home.join("watchfire");
    fs::copy(WATCHFIRE, &program).unwrap();
    let mut as_reader = Command::new("setpriv");
    as_reader
        .args(["--reuid=nobody", "--regid=nogroup", "--clear-groups"])
        .arg(program);
    as_reader
        .args(["why", "shop", "--json", "--socket"])
        .arg(agent.home.join("admin.sock"));
    let readers_why = String::from_utf8(as_reader.output().unwrap().stdout).unwrap();
    assert!(readers_why.contains("/health?token=***"), "{readers_why}");

    let (_, checked) = run(&agent.home, "config check agent.toml");
    let mut curl = Command::new("curl");
    let scraped = curl
        .args(["-s", &format!("http://{metrics}/metrics")])
        .output()
        .unwrap();
    for (place, text) in [
        ("why", readers_why),
        ("status", agent.text(&["status", "--all"])),
        ("status --json", agent.text(&["status", "--json"])),
        ("table dump", agent.text(&["table", "dump"])),
        ("config check", checked),
        ("doctor", agent.text(&["doctor"])),
        ("metrics", String::from_utf8(scraped.stdout).unwrap()),
        ("log", agent.log()),
    ] {
        assert!(!text.is_empty() && !text.contains(TOKEN), "{place}: {text}");
    }
}

#[test]
fn init_writes_no_file_that_is_more_readable_than_its_source() {
    let home = tempfile::tempdir().unwrap();
    let chmod =
        |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    chmod(home.path(), 0o755);
    let is_public = |name: &str| home.path().join(name).metadata().unwrap().mode() & 0o044 != 0;
    let haproxy = |path: &str| {
        format!("backend shop\n  option httpchk GET {path}\n  server s1 203.0.113.1:80 check\n")
    };
    let list =
        |path: &str| json!([{"targets": ["203.0.113.1:80"], "labels": {"path": path}}]).to_string();
    let with_token = format!("/up?token={TOKEN}");
    for (index, (path, directory_mode, file_mode, stays_public)) in [
        ("/up", 0o755, 0o644, true),
        ("/up", 0o755, 0o640, false),
        ("/up", 0o750, 0o644, false),
        (&with_token, 0o755, 0o644, false),
    ]
    .into_iter()
    .enumerate()
    {
        for (name, text) in [("haproxy", haproxy(path)), ("prometheus", list(path))] {
            let directory = format!("{name}{index}");
            fs::create_dir(home.path().join(&directory)).unwrap();
            let source = format!("{directory}/source");
            fs::write(home.path().join(&source), text).unwrap();
            chmod(&home.path().join(&source), file_mode);
            chmod(&home.path().join(&directory), directory_mode);
            let (_, output) = run(
                home.path(),
                &format!("init --snapshot --dir {directory}.etc --from {source}"),
            );
            assert!(!output.contains(TOKEN), "{output}");
            let snapshot = format!("{directory}.etc/origins.d/{name}.toml");
            assert_eq!(is_public(&snapshot), stays_public, "{snapshot}");
        }
    }

    let (control_plane, _) = serve(json!([{"targets": ["203.0.113.1:80"]}]));
    for (directory, query, stays_public) in [("plain", "", true), ("query", "?token=s3cr3t", false)]
    {
        let (_, output) = run(
            home.path(),
            &format!("init --dir {directory} --from http://{control_plane}/{query}"),
        );
        assert!(
            output.contains("the agent will poll") && !output.contains(TOKEN),
            "{output}"
        );
        assert_eq!(is_public(&format!("{directory}/agent.toml")), stays_public);
    }
}

//! A control plane that tells an agent its origins, as it answers, changes its mind,
//! talks nonsense and dies.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::origin::{Origin, Reply};
use crate::support::{Agent, Pop, tls, write_secret};
use watchfire_table::TableVerdict;

const TIMEOUT: Duration = Duration::from_secs(30);

/// What it answers, and how often it was asked for something new and for nothing new.
#[derive(Default)]
struct Plane {
    body: String,
    told: u32,
    unchanged: u32,
}

/// Serves a plane until the process ends. Its `ETag` is the body's length.
fn serve(listener: TcpListener, plane: Arc<Mutex<Plane>>) {
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut request = Vec::new();
            let mut buffer = [0; 1_024];
            while !request.windows(4).any(|end| end == b"\r\n\r\n") {
                match stream.read(&mut buffer) {
                    Ok(count @ 1..) => request.extend(&buffer[..count]),
                    _ => break,
                }
            }
            let request = String::from_utf8_lossy(&request).to_lowercase();
            let mut plane = plane.lock().unwrap();
            if plane.body.is_empty() {
                return;
            }
            let tag = format!("\"{}\"", plane.body.len());
            let answer = if !request.contains("x-pop: ams1") {
                "HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n".to_owned()
            } else if !request.contains("accept: application/json\r\n") {
                "HTTP/1.1 406 Not Acceptable\r\nContent-Length: 0\r\n\r\n".to_owned()
            } else if request.contains(&format!("if-none-match: {tag}")) {
                plane.unchanged += 1;
                "HTTP/1.1 304 Not Modified\r\n\r\n".to_owned()
            } else {
                plane.told += 1;
                let (length, body) = (plane.body.len(), &plane.body);
                format!("HTTP/1.1 200 OK\r\nETag: {tag}\r\nContent-Length: {length}\r\n\r\n{body}")
            };
            // An agent that was killed is no trouble here.
            let _ = stream.write_all(answer.as_bytes());
        }
    });
}

#[test]
fn what_a_control_plane_said_last_stays_whatever_becomes_of_it() {
    let origin = Origin::new("127.0.0.1", |_| Reply::Status(200));
    let group = |name: &str| {
        let addr = origin.addr;
        format!(
            "{{\"targets\": [\"{addr}\"], \"labels\": {{\"name\": \"{name}\", \"interval\": \"500ms\"}}}}"
        )
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/pops/ams1", listener.local_addr().unwrap());
    let plane = Arc::new(Mutex::new(Plane {
        body: format!("[{}]", group("one")),
        ..Plane::default()
    }));
    serve(listener, Arc::clone(&plane));

    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let headers = agent.home.join("headers");
    write_secret(&headers, "X-Pop: ams1\n");
    let remote =
        format!("[origins.remote]\nurl = \"{url}\"\nevery = \"1s\"\nheaders_file = \"headers\"\n");
    agent.edit("files = [\"origins.toml\"]\n", &remote);
    agent.start();
    // Each group is in the table as `NAME` and as `NAME/TARGET`.
    let up = |agent: &Agent| agent.count(TableVerdict::Up);
    agent.wait("the first origin", TIMEOUT, || up(agent) == 2);
    agent.wait("an answer without a body", TIMEOUT, || {
        plane.lock().unwrap().unchanged >= 2
    });
    assert_eq!(plane.lock().unwrap().told, 1);

    plane.lock().unwrap().body = format!("[{}, {}]", group("one"), group("two"));
    agent.wait("the second origin", TIMEOUT, || up(agent) == 4);

    // Nonsense, and then silence.
    let held = |agent: &Agent, what: &str| {
        let held = agent.status()["files_held"].to_string();
        held.contains(what) && held.contains(&url)
    };
    for (body, said) in [
        ("<html>".to_owned(), "not a JSON list of target groups"),
        (" ".repeat(33 << 20), "32 MiB or less"),
    ] {
        plane.lock().unwrap().body = body;
        agent.wait(said, TIMEOUT, || held(agent, said));
        assert_eq!(up(agent), 4);
    }
    plane.lock().unwrap().body.clear();
    agent.wait("a word about silence", TIMEOUT, || {
        !held(agent, "32 MiB or less")
    });
    assert_eq!(up(agent), 4);

    // Who told of them is told, too.

    let told = format!("2 origins from {url} (last fetched");
    assert!(
        agent.text(&["status"]).contains(&told),
        "{}",
        agent.text(&["status"])
    );
    let why = agent.text(&["why", "two"]);
    assert!(why.contains(&format!("source        {url}")), "{why}");
    let config = agent.config();
    let checked = crate::support::watchfire(&["config", "check", config.to_str().unwrap()]);
    let checked = String::from_utf8(checked.stdout).unwrap();
    let told = format!("includes 2 origins from the last saved response of {url}");
    assert!(checked.contains(&told), "{checked}");

    agent.kill();
    agent.start();
    agent.wait("both after a restart", TIMEOUT, || up(agent) == 4);
}

#[test]
fn a_control_plane_in_tls_must_be_one_that_checks_would_trust() {
    let mut pop = Pop::new(1);
    let folder = pop.path().to_owned();
    let origins = "[{\"targets\": [\"192.0.2.1:80\"]}]";
    std::fs::write(folder.join("origins"), origins).unwrap();
    tls::certificate(&folder, "/CN=plane", "IP:127.0.0.1");
    let (_server, port) = tls::serve(&folder, &["-WWW"]);

    let agent = &mut pop.agents[0];
    let remote =
        format!("[origins.remote]\nurl = \"https://127.0.0.1:{port}/origins\"\nevery = \"1s\"\n");
    agent.edit("files = [\"origins.toml\"]\n", &remote);
    agent.start();
    let held = |agent: &Agent| agent.status()["files_held"].to_string();
    agent.wait_for_status(TIMEOUT);
    agent.wait("a word about its certificate", TIMEOUT, || {
        held(agent).contains("add its CA to probe.tls_roots")
    });
    assert!(held(agent).contains("certificate was rejected: self"));
    let roots = format!(
        "[probe]\ntls_roots = \"{}\"\n",
        folder.join("cert").display()
    );
    agent.edit("[probe]\n", &roots);
    agent.reload();
    agent.wait("its origin", TIMEOUT, || agent.status()["origins"] == 1);
    assert_eq!(held(agent), "[]");
}

#[test]
fn a_control_plane_may_have_any_certificate_that_a_probe_accepts() {
    const SELF_SIGNED: &str = "req -x509 -nodes -subj /CN=127.0.0.1 -keyout key -out cert -newkey";
    // The first four are marked as a CA, and the last has X.509 version 1.
    let commands = [
        ("-tls1_3", format!("openssl {SELF_SIGNED} rsa:2048")),
        ("-tls1_3", format!("openssl {SELF_SIGNED} rsa-pss")),
        ("-tls1_3", format!("openssl {SELF_SIGNED} ed25519")),
        (
            "-tls1_2",
            format!("openssl {SELF_SIGNED} ec -pkeyopt ec_paramgen_curve:P-256"),
        ),
        (
            "-tls1_2",
            "openssl req -nodes -subj /CN=127.0.0.1 -keyout key -newkey rsa:2048 -out csr && \
             openssl x509 -req -in csr -key key -out cert"
                .to_owned(),
        ),
    ];
    for (version, command) in commands {
        let mut pop = Pop::new(1);
        let folder = pop.path().to_owned();
        std::fs::write(folder.join("list"), r#"[{"targets": ["127.0.0.1:9"]}]"#).unwrap();
        let mut shell = std::process::Command::new("sh");
        watchfire_testkit::run_ok(shell.args(["-c", &command]).current_dir(&folder));
        let (_server, port) = tls::serve(&folder, &["-WWW", version]);
        let agent = &mut pop.agents[0];
        let remote = format!("[origins.remote]\nurl = 'https://127.0.0.1:{port}/list'\n");
        agent.edit("files = [\"origins.toml\"]\n", &remote);
        let roots = format!("[probe]\ntls_roots = {:?}\n", folder.join("cert"));
        agent.edit("[probe]\n", &roots);
        agent.start();
        agent.wait_for_status(TIMEOUT);
        agent.wait(&command, TIMEOUT, || agent.status()["origins"] == 1);
    }
}

//! Outages, de-duplication, size limits and authentication against a real nats-server.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use async_nats::ConnectOptions;
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::{self, Context, stream};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use nkeys::KeyPair;
use serde_json::{Value, json};
use watchfire_table::TableVerdict::Up;
use watchfire_testkit::{free_port, has_root, run_ok};
use watchfire_testkit::{has_program, program};

use super::seeded::{Seeded, event, ids, oversized_event};
use super::{TIMEOUT, assert_delivered, flip, pop};
use crate::support::program::Running;
use crate::support::tls::{certificate, terminate};
use crate::support::{start_farm, write_secret};

/// A server with a persistent stream for the subjects `events` and `pop.events`.
struct Server {
    options: ConnectOptions,
    runtime: tokio::runtime::Runtime,
    process: Option<Running>,
    port: u16,
}

impl Server {
    /// Starts a server in `dir` with `config`, to which the test connects with `options`.
    fn start(dir: &Path, config: &str, options: ConnectOptions, max_message_size: i32) -> Self {
        let port = free_port();
        let config =
            format!("listen: 127.0.0.1:{port}\njetstream {{ store_dir: data }}\n{config}\n");
        fs::write(dir.join("nats.conf"), config).unwrap();
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        let mut server = Self {
            options,
            runtime,
            process: None,
            port,
        };
        server.run(dir);
        let config = stream::Config {
            name: "events".into(),
            subjects: vec!["events".into(), "pop.events".into()],
            storage: stream::StorageType::File,
            max_message_size,
            ..Default::default()
        };
        server.connect(async |context| drop(context.create_stream(config).await.unwrap()));
        server
    }

    fn run(&mut self, dir: &Path) {
        let mut command = Command::new(program("nats-server"));
        command
            .args(["-c", "nats.conf"])
            .current_dir(dir)
            .stderr(Stdio::null());
        self.process = Some(Running::spawn(&mut command).wait_for_port(self.port));
    }

    /// Calls `query` with a new connection.
    fn connect<T>(&self, query: impl AsyncFnOnce(Context) -> T) -> T {
        self.runtime.block_on(async {
            let address = format!("127.0.0.1:{}", self.port);
            let client = self.options.clone().connect(address).await.unwrap();
            query(jetstream::new(client)).await
        })
    }

    /// Publishes `event` as another agent would.
    fn publish(&self, event: &Value) {
        let message = PublishMessage::build()
            .payload(event.to_string().into())
            .message_id(super::id(event));
        self.connect(async |context| {
            let sent = context.send_publish("events", message).await;
            sent.unwrap().await.unwrap();
        });
    }

    fn stored(&self) -> Vec<Value> {
        self.connect(async |context| {
            let stream = context.get_stream("events").await.unwrap();
            let mut stored = Vec::new();
            for number in 1..=stream.cached_info().state.last_sequence {
                let message = stream.get_raw_message(number).await.unwrap();
                stored.push(serde_json::from_slice(&message.payload).unwrap());
            }
            stored
        })
    }

    /// Configures an agent with `keys`, in which `HOST` stands for this server's address.
    fn agent(&self, keys: &str) -> Seeded {
        let keys = keys.replace("HOST", &format!("127.0.0.1:{}", self.port));
        Seeded::new("nats", &format!("subject = \"events\"\n{keys}"))
    }

    /// Asserts that an agent with each of `forms` as its keys delivers an event.
    fn assert_accepts(&self, forms: &[&str]) {
        for (number, keys) in (0..).zip(forms) {
            let mut seeded = self.agent(keys);
            let trace = ("RUST_LOG".into(), "trace".into());
            seeded.pop.agents[0].env.push(trace);
            seeded.start(&[event("a", number, "down")]);
            seeded.wait_for_counts(1, 0);
            let log = seeded.agent().log();
            assert!(!log.contains("s3cret"), "{log}");
        }
        assert_eq!(self.stored().len(), forms.len());
    }
}

const PLAIN: &str = "servers = ['HOST']";
const UNLIMITED: i32 = -1;

#[test]
fn the_event_that_restores_the_order_is_not_dropped_as_a_duplicate() {
    if !has_program("nats-server") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), "", ConnectOptions::new(), UNLIMITED);
    let (late, newest) = (event("a", 1, "down"), event("a", 2, "up"));
    server.publish(&newest);
    // The agent's history has the newest event, and its spool has the late one.
    let mut seeded = server.agent(PLAIN);
    fs::create_dir_all(seeded.spool()).unwrap();
    let history = seeded.spool().with_extension("history");
    fs::write(history, format!("{newest}\n")).unwrap();
    seeded.start(std::slice::from_ref(&late));
    seeded.wait_for_counts(2, 0);
    let stored = server.stored();
    assert_eq!(ids(&stored), ids(&[newest.clone(), late, newest]));
    assert_eq!(stored[2]["again"], true);
}

#[test]
fn the_order_is_restored_across_a_restart_and_other_duplicates_are_dropped() {
    if !has_program("nats-server") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), "", ConnectOptions::new(), UNLIMITED);
    let events = [("b", 1), ("b", 2), ("a", 4), ("a", 3)];
    let [first, second, newest, late] = events.map(|(origin, ms)| event(origin, ms, "down"));
    for event in [&first, &second, &newest] {
        server.publish(event);
    }
    let mut seeded = server.agent(PLAIN);
    seeded.start(&[first.clone(), second.clone(), late.clone()]);
    seeded.wait_for_counts(3, 0);
    seeded.pop.agents[0].kill();
    seeded.start(std::slice::from_ref(&newest));
    seeded.wait_for_counts(1, 0);
    let expected = [first, second, newest.clone(), late, newest];
    assert_eq!(ids(&server.stored()), ids(&expected));
}

#[test]
fn an_event_above_a_size_limit_is_set_aside_and_the_others_arrive() {
    if !has_program("nats-server") {
        return;
    }
    for (config, max_message_size, reason) in [
        ("max_payload: 2000", UNLIMITED, "max payload size exceeded"),
        ("", 2_000, "message size exceeds maximum allowed"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::start(dir.path(), config, ConnectOptions::new(), max_message_size);
        let mut events = vec![
            event("a", 1, "down"),
            oversized_event("b", 2),
            event("c", 3, "down"),
            event("b", 4, "up"),
        ];
        let mut seeded = server.agent(PLAIN);
        seeded.start(&events);
        seeded.wait_for_counts(3, 1);
        assert_eq!(ids(&seeded.rejected()), ids(&[events.remove(1)]));
        assert_eq!(ids(&server.stored()), ids(&events));
        seeded.wait_for_log(reason);
    }
}

#[test]
fn a_token_works_in_a_url_a_list_and_a_websocket_url() {
    if !has_program("nats-server") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (websocket, closed) = (free_port(), free_port());
    let config = format!(
        "authorization {{ token: 's3cret/=' }}\n\
         websocket {{ listen: '127.0.0.1:{websocket}', no_tls: true }}"
    );
    let options = ConnectOptions::with_token("s3cret/=".into());
    Server::start(dir.path(), &config, options, UNLIMITED).assert_accepts(&[
        "servers = ['nats://s3cret%2F=@HOST']",
        &format!("servers = ['nats://s3cret%2F=@127.0.0.1:{closed}, nats://HOST']"),
        &format!("servers = ['ws://s3cret%2F=@127.0.0.1:{websocket}']"),
    ]);
}

#[test]
fn passwords_and_nkeys_work_and_a_refusal_is_logged() {
    if !has_program("nats-server") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (key, seed) = (KeyPair::new_user(), dir.path().join("seed"));
    write_secret(&seed, format!("{}\n", key.seed().unwrap()));
    let config = format!(
        "authorization {{ users: [{{ user: a, password: 's3cret=&,+' }}, {{ user: guest }}, \
         {{ nkey: {} }}] }}",
        key.public_key()
    );
    let options = ConnectOptions::with_nkey(key.seed().unwrap());
    let server = Server::start(dir.path(), &config, options, UNLIMITED);
    server.assert_accepts(&[
        "servers = ['nats://a:s3cret=&,+@HOST']",
        "servers = ['a:wrong@HOST', 'a:s3cret=&%2C+@HOST']",
        "servers = ['nats://guest@HOST']",
        &format!("{PLAIN}\nnkey_file = {seed:?}"),
    ]);
    let mut refused = server.agent("servers = ['nats://a:s3cret@HOST']");
    refused.start(&[event("a", 9, "down")]);
    refused.wait_for_log("authorization violation");
    assert!(!refused.agent().log().contains("s3cret"));
}

#[test]
fn a_client_certificate_works_over_tls_and_a_secure_websocket() {
    if !has_program("nats-server") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    certificate(dir.path(), "/CN=nats", "IP:127.0.0.1");
    let (cert, key) = (dir.path().join("cert"), dir.path().join("key"));
    let websocket = free_port();
    let tls = "tls { cert_file: cert, key_file: key, ca_file: cert, verify: true, timeout: 30 }";
    let config = format!("{tls}\nwebsocket {{\nlisten: '127.0.0.1:{websocket}'\n{tls}\n}}");
    let options = ConnectOptions::new()
        .add_root_certificates(cert.clone())
        .add_client_certificate(cert.clone(), key.clone());
    let files = format!("ca_file = {cert:?}\ncert_file = {cert:?}\nkey_file = {key:?}");
    Server::start(dir.path(), &config, options, UNLIMITED).assert_accepts(&[
        &format!("servers = ['tls://HOST']\n{files}"),
        &format!("servers = ['wss://127.0.0.1:{websocket}']\n{files}"),
    ]);
}

#[test]
fn tls_first_works_through_a_tls_terminator() {
    if !has_program("nats-server") || !has_program("socat") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    certificate(dir.path(), "/CN=nats", "IP:127.0.0.1");
    let server = Server::start(dir.path(), "", ConnectOptions::new(), UNLIMITED);
    let port = free_port();
    let _terminator = terminate(dir.path(), port, format!("127.0.0.1:{}", server.port));
    let cert = dir.path().join("cert");
    server.assert_accepts(&[&format!(
        "servers = ['127.0.0.1:{port}']\ntls_first = true\nca_file = {cert:?}"
    )]);
}

/// Returns a NATS JWT in which `issuer` grants `claims` to `subject`.
fn jwt(issuer: &KeyPair, subject: &KeyPair, mut claims: Value) -> String {
    claims["version"] = 2.into();
    let header = json!({"typ": "JWT", "alg": "ed25519-nkey"});
    let body = json!({"iss": issuer.public_key(), "sub": subject.public_key(), "nats": claims});
    let parts = [header, body].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
    let signed = parts.join(".");
    let signature = BASE64_URL_SAFE_NO_PAD.encode(issuer.sign(signed.as_bytes()).unwrap());
    format!("{signed}.{signature}")
}

#[test]
fn a_credentials_file_works() {
    if !has_program("nats-server") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (operator, user) = (KeyPair::new_operator(), KeyPair::new_user());
    let (account, system) = (KeyPair::new_account(), KeyPair::new_account());
    let limits = json!({"subs": -1, "conn": -1, "data": -1, "payload": -1, "disk_storage": -1});
    let config = format!(
        "operator: {}\nsystem_account: {system_key}\nresolver: MEMORY\n\
         resolver_preload: {{ {}: {}, {system_key}: {} }}",
        jwt(&operator, &operator, json!({"type": "operator"})),
        account.public_key(),
        jwt(
            &operator,
            &account,
            json!({"type": "account", "limits": limits})
        ),
        jwt(&operator, &system, json!({"type": "account"})),
        system_key = system.public_key(),
    );
    let claims = json!({"type": "user", "subs": -1, "data": -1, "payload": -1});
    let credentials = format!(
        "-----BEGIN NATS USER JWT-----\n{}\n------END NATS USER JWT------\n\n\
         -----BEGIN USER NKEY SEED-----\n{}\n------END USER NKEY SEED------\n",
        jwt(&account, &user, claims),
        user.seed().unwrap()
    );
    let file = dir.path().join("user.creds");
    write_secret(&file, &credentials);
    let options = ConnectOptions::with_credentials(&credentials).unwrap();
    Server::start(dir.path(), &config, options, UNLIMITED)
        .assert_accepts(&[&format!("{PLAIN}\ncredentials_file = {file:?}")]);
}

/// Returns the duration of the NATS outage. The full disk and the agent's downtime last half as
/// long.
fn outage() -> Duration {
    let given = std::env::var("WATCHFIRE_OUTAGE_S").ok();
    Duration::from_secs(given.map_or(4, |text| text.parse().unwrap()))
}

#[test]
fn nothing_is_lost_to_nats_a_full_disk_or_a_kill() {
    const ORIGINS: u32 = 12;
    if !has_program("nats-server") || !has_root("mount a tmpfs") {
        return;
    }
    // The mount namespace ends with this thread and the agents.
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).expect("this test runs as root");
    let farm = start_farm(ORIGINS);
    let events = "[events.nats]\nservers = [\"nats://watch:f%40re+@127.0.0.1:PORT\"]\n\
                  subject = \"pop.events\"\n";
    let mut pop = pop(3, &farm, ORIGINS, events);
    let config = "authorization { user: watch, password: 'f@re+' }";
    let options = ConnectOptions::with_user_and_password("watch".into(), "f@re+".into());
    let mut nats = Server::start(pop.path(), config, options, UNLIMITED);
    for agent in &mut pop.agents {
        agent.edit("PORT", &nats.port.to_string());
        let state = agent.home.join("state");
        fs::create_dir(&state).unwrap();
        let script = "mount --make-rprivate / && mount -t tmpfs -o size=4m none \"$0\"";
        run_ok(Command::new("sh").args(["-c", script]).arg(&state));
        agent.start();
    }
    pop.wait_for(Up, ORIGINS as usize, TIMEOUT);

    nats.process = None;
    flip(&farm, ORIGINS, outage());
    nats.run(pop.path());
    flip(&farm, ORIGINS, Duration::from_secs(2));

    let fillers = pop
        .agents
        .iter()
        .map(|agent| agent.home.join("state/filler"));
    let fillers: Vec<_> = fillers.collect();
    for filler in &fillers {
        let full = fs::write(filler, vec![1; 5 << 20]);
        assert_eq!(full.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    }
    flip(&farm, ORIGINS, outage() / 2);
    for filler in &fillers {
        fs::remove_file(filler).unwrap();
    }
    flip(&farm, ORIGINS, Duration::from_secs(2));

    pop.agents[1].kill();
    flip(&farm, ORIGINS, outage() / 2);
    pop.agents[1].start();
    flip(&farm, ORIGINS, Duration::from_secs(2));
    pop.wait_for(Up, ORIGINS as usize, TIMEOUT);
    let (events, again) = assert_delivered(&pop, || nats.stored());
    println!("{events} events, {again} that the stream holds again");
    assert!(events > 2 * ORIGINS as usize);
}

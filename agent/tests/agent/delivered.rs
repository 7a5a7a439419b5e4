//! Webhooks and NATS receive all events in order, despite failures during the delivery.

mod http_clients;
#[cfg(feature = "nats")]
mod jetstream;
mod seeded;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::support::program::Running;
use crate::support::tls::certificate;
use crate::support::{Pop, free_addresses};
use nix::sys::signal::Signal::{SIGCONT, SIGSTOP};
use serde_json::Value;
use watchfire_origin::{Farm, FarmOptions, OriginFault};
use watchfire_table::TableVerdict::Up;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a POP whose agents also write every event to a file.
fn pop(nodes: usize, farm: &Farm, origins: u32, events: &str) -> Pop {
    let text: String = (0..origins)
        .map(|n| {
            let address = farm.address(n);
            format!(
                "[[origin]]\nname = \"o-{n}\"\naddress = \"{address}\"\npath = \"/health\"\n\
                 interval = \"200ms\"\n"
            )
        })
        .collect();
    let pop = Pop::new(nodes);
    for agent in &pop.agents {
        let events = format!("[events]\nfile = \"heard\"\nall = true\n{events}\n[origins]");
        agent.edit("[origins]", &events);
        agent.write_origins(&text);
    }
    pop
}

fn farm(count: u32) -> Farm {
    Farm::start(FarmOptions {
        count,
        ..FarmOptions::default()
    })
    .unwrap()
}

fn id(event: &Value) -> &str {
    event["id"].as_str().unwrap()
}

/// Returns every event that any agent has recorded, by id.
fn known(pop: &Pop) -> BTreeMap<String, Value> {
    let mut known = BTreeMap::new();
    for agent in &pop.agents {
        let text = fs::read_to_string(agent.home.join("heard")).unwrap_or_default();
        for event in text.lines() {
            let event: Value = serde_json::from_str(event).unwrap();
            known.insert(id(&event).to_owned(), event);
        }
    }
    known
}

/// Waits until every recorded event has been delivered. Asserts that each origin's events arrived
/// in order, and that duplicates are marked. Returns the numbers of events and of duplicates.
fn assert_delivered(pop: &Pop, told: impl Fn() -> Vec<Value>) -> (usize, usize) {
    let deadline = Instant::now() + TIMEOUT;
    let told = loop {
        let told = told();
        let ids: BTreeSet<_> = told.iter().map(id).collect();
        let known = known(pop);
        let missing: Vec<_> = known
            .iter()
            .filter(|(id, _)| !ids.contains(id.as_str()))
            .collect();
        if missing.is_empty() {
            break told;
        }
        assert!(Instant::now() < deadline, "nobody was told {missing:#?}");
        std::thread::sleep(Duration::from_millis(200));
    };
    let mut last: HashMap<&str, &Value> = HashMap::new();
    let mut seen = BTreeSet::new();
    let mut again = 0;
    for event in &told {
        if !seen.insert(id(event)) {
            assert_eq!(event["again"], true, "{event} came before");
            again += 1;
            continue;
        }
        let origin = event["origin"].as_str().unwrap();
        if let Some(before) = last.insert(origin, event) {
            let since = |event: &Value| event["since_ms"].as_u64().unwrap();
            assert!(since(before) < since(event), "{before} came before {event}");
        }
    }
    (seen.len(), again)
}

/// Makes origins fail and recover in turn, for the duration `lasts`.
fn flip(farm: &Farm, origins: u32, lasts: Duration) {
    let end = Instant::now() + lasts;
    let mut round = 0;
    while Instant::now() < end {
        let first = round % origins;
        farm.set_fault(first..(first + 3).min(origins), OriginFault::Status(503))
            .unwrap();
        std::thread::sleep(Duration::from_millis(1_200));
        farm.clear_fault(first..(first + 3).min(origins)).unwrap();
        round += 3;
    }
}

/// A webhook that records events, and can be switched to refuse requests.
struct Receiver {
    address: SocketAddr,
    told: Arc<Mutex<Vec<Value>>>,
    refuses: Arc<AtomicBool>,
}

impl Receiver {
    fn start() -> Self {
        Self::on("127.0.0.1:0".parse().unwrap(), Arc::default())
    }

    /// Starts a webhook on `address` that appends to a shared list of events.
    fn on(address: SocketAddr, told: Arc<Mutex<Vec<Value>>>) -> Self {
        let listener = TcpListener::bind(address).unwrap();
        let receiver = Self {
            address: listener.local_addr().unwrap(),
            told,
            refuses: Arc::default(),
        };
        let (told, refuses) = (receiver.told.clone(), receiver.refuses.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                // A client may disconnect early.
                let _ = serve(stream.unwrap(), &told, refuses.load(Ordering::Relaxed));
            }
        });
        receiver
    }

    fn told(&self) -> Vec<Value> {
        self.told.lock().unwrap().clone()
    }
}

fn serve(stream: TcpStream, told: &Mutex<Vec<Value>>, refuses: bool) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            return Ok(());
        }
    }
    let head = head.to_lowercase();
    assert!(head.starts_with("post /hook?pop=ams http/1.1"), "{head}");
    assert!(head.contains("authorization: bearer secret"), "{head}");
    let length = head
        .lines()
        .find_map(|it| it.strip_prefix("content-length: "));
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    stream.read_exact(&mut body)?;
    let events: Vec<Value> = serde_json::from_slice(&body).unwrap();
    // A webhook may store the events and still return an error. The agent then repeats the batch.
    told.lock().unwrap().extend(events);
    let status = if refuses { "503 No" } else { "204 Yes" };
    write!(
        stream.get_mut(),
        "HTTP/1.1 {status}\r\nConnection: close\r\n\r\n"
    )
}

#[test]
fn a_webhook_receives_all_events_in_order_despite_errors() {
    const ORIGINS: u32 = 6;
    if !watchfire_testkit::has_program("socat") {
        return;
    }
    let receiver = Receiver::start();
    let farm = farm(ORIGINS);
    let port = free_addresses(1)[0].port();
    let mut pop = pop(
        2,
        &farm,
        ORIGINS,
        &format!(
            "[events.webhook]\nurl = \"https://localhost:{port}/hook?pop=ams\"\n\
             headers_file = \"../headers\"\nca_file = \"../cert\"\n"
        ),
    );
    let headers = pop.path().join("headers");
    fs::write(&headers, "Authorization: Bearer secret\n").unwrap();
    fs::set_permissions(&headers, PermissionsExt::from_mode(0o600)).unwrap();
    certificate(pop.path(), "/CN=localhost", "DNS:localhost");
    for agent in &mut pop.agents {
        agent.start();
    }
    // The webhook is first unreachable, and then fails intermittently.
    pop.wait_for(Up, ORIGINS as usize, TIMEOUT);
    let tls = Command::new("socat")
        .arg(format!(
            "OPENSSL-LISTEN:{port},bind=127.0.0.1,reuseaddr,fork,cert=cert,key=key,verify=0"
        ))
        .arg(format!("TCP:{}", receiver.address))
        .current_dir(pop.path())
        .stderr(Stdio::null())
        .spawn()
        .expect("socat is installed");
    let _tls = Running(tls);
    receiver.refuses.store(true, Ordering::Relaxed);
    flip(&farm, ORIGINS, Duration::from_secs(2));
    let until = Instant::now() + TIMEOUT;
    while receiver.told().is_empty() {
        assert!(Instant::now() < until, "{}", pop.agents[0].log());
        std::thread::sleep(Duration::from_millis(50));
    }
    // After a crash, the agent resumes the delivery where it stopped.
    pop.agents[0].kill();
    pop.agents[0].start();
    receiver.refuses.store(false, Ordering::Relaxed);
    flip(&farm, ORIGINS, Duration::from_secs(2));
    pop.wait_for(Up, ORIGINS as usize, TIMEOUT);
    let (events, again) = assert_delivered(&pop, || receiver.told());
    assert!(events >= ORIGINS as usize && again > 0);
}

#[test]
fn the_last_event_of_an_origin_is_its_newest_though_an_older_one_comes_late() {
    deliver_late(false);
}

#[test]
fn the_newest_event_is_last_even_if_the_late_sender_has_not_received_it() {
    deliver_late(true);
}

/// One agent cannot reach the webhook, while another takes over its checks and delivers newer
/// events. With `is_stopped`, the first agent is paused meanwhile, so it delivers before it
/// receives those events.
fn deliver_late(is_stopped: bool) {
    // With this many origins, each agent owns some, whichever port their check ids contain.
    const ORIGINS: u32 = 24;
    let receiver = Receiver::start();
    let late = free_addresses(1)[0];
    let farm = farm(ORIGINS);
    let events = "[events.webhook]\nurl = \"http://HOOK/hook?pop=ams\"\n\
                  headers_file = \"../headers\"\n";
    let mut pop = pop(2, &farm, ORIGINS, events);
    let headers = pop.path().join("headers");
    fs::write(&headers, "Authorization: Bearer secret\n").unwrap();
    fs::set_permissions(&headers, PermissionsExt::from_mode(0o600)).unwrap();
    for (agent, hook) in pop.agents.iter_mut().zip([late, receiver.address]) {
        agent.edit("HOOK", &hook.to_string());
        agent.start();
    }
    pop.wait_for(Up, ORIGINS as usize, TIMEOUT);
    let wait = |what: &str, is_so: &dyn Fn() -> bool| {
        let deadline = Instant::now() + TIMEOUT;
        while !is_so() {
            assert!(Instant::now() < deadline, "{what}: {:#?}", receiver.told());
            std::thread::sleep(Duration::from_millis(50));
        }
    };
    let [alone, other] = &pop.agents[..] else {
        panic!("there are two");
    };
    let why = |n: u32| {
        let why = alone.cli(&["why", &format!("o-{n}"), "--json"]);
        serde_json::from_slice::<Value>(&why.stdout).unwrap()
    };
    wait("both probe", &|| {
        [alone, other]
            .iter()
            .all(|it| it.status()["checks_probed"] != 0)
    });
    let sick = (0..ORIGINS)
        .find(|&n| why(n)["probed_here"] == true)
        .unwrap();
    farm.set_fault(sick..sick + 1, OriginFault::Status(503))
        .unwrap();
    wait("it is Down", &|| why(sick)["verdict"] == "down");
    assert!(alone.cli(&["drain"]).status.success());
    wait("it is handed over", &|| {
        alone.status()["checks_probed"] == 0
    });
    if is_stopped {
        alone.signal(SIGSTOP);
    }
    farm.clear_fault(sick..sick + 1).unwrap();
    let name = format!("o-{sick}");
    let of_it = || {
        let told = receiver.told().into_iter();
        let of_it = told.filter(|event| event["origin"] == *name);
        of_it.map(|event| event["to"].as_str().unwrap().to_owned())
    };
    wait("the other tells", &|| {
        of_it().next_back().as_deref() == Some("up") && of_it().count() >= 3
    });
    let before = of_it().count();
    let _late = Receiver::on(late, receiver.told.clone());
    if is_stopped {
        // Keep the agent paused until its retry is due.
        std::thread::sleep(Duration::from_secs(4));
        alone.signal(SIGCONT);
    }
    wait("what was late has come", &|| {
        of_it().skip(before).any(|to| to == "down")
    });
    wait("and what came after it", &|| {
        of_it().next_back().as_deref() == Some("up")
    });
}

#[cfg(feature = "nats")]
mod nats {
    use std::path::Path;

    use async_nats::jetstream;
    use watchfire_testkit::{has_program, has_root, program};

    use super::*;

    /// A NATS server with a persistent stream.
    struct Nats {
        port: u16,
        server: Option<Running>,
        runtime: tokio::runtime::Runtime,
    }

    impl Nats {
        fn start(folder: &Path) -> Self {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            let port = free_addresses(1)[0].port();
            let mut nats = Self {
                port,
                server: None,
                runtime,
            };
            nats.run(folder);
            let config = jetstream::stream::Config {
                name: "watchfire".into(),
                subjects: vec!["pop.events".into()],
                storage: jetstream::stream::StorageType::File,
                ..Default::default()
            };
            nats.with(async |stream| drop(stream.create_stream(config).await.unwrap()));
            nats
        }

        fn run(&mut self, folder: &Path) {
            let server = Command::new(program("nats-server"))
                .args([
                    "-js",
                    "-a",
                    "127.0.0.1",
                    "-p",
                    &self.port.to_string(),
                    "--user",
                    "watch",
                    "--pass",
                    "f@re+",
                    "-sd",
                ])
                .arg(folder.join("nats"))
                .stderr(Stdio::null())
                .spawn()
                .expect("nats-server is installed");
            self.server = Some(Running(server).wait_for_port(self.port));
        }

        fn with<T>(&self, ask: impl AsyncFnOnce(jetstream::Context) -> T) -> T {
            self.runtime.block_on(async {
                let address = format!("127.0.0.1:{}", self.port);
                let user = ("watch".to_owned(), "f@re+".to_owned());
                let options = async_nats::ConnectOptions::with_user_and_password(user.0, user.1);
                let client = options.connect(address).await.unwrap();
                ask(jetstream::new(client)).await
            })
        }

        /// Returns all events in the stream.
        fn told(&self) -> Vec<Value> {
            self.with(async |context| {
                let mut stream = context.get_stream("watchfire").await.unwrap();
                let state = stream.info().await.unwrap().state.clone();
                let mut told = Vec::new();
                for number in state.first_sequence..=state.last_sequence {
                    let message = stream.get_raw_message(number).await.unwrap();
                    told.push(serde_json::from_slice(&message.payload).unwrap());
                }
                told
            })
        }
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
        let farm = farm(ORIGINS);
        let events = "[events.nats]\nservers = [\"nats://watch:f%40re+@127.0.0.1:PORT\"]\n\
                      subject = \"pop.events\"\n";
        let mut pop = pop(3, &farm, ORIGINS, events);
        let mut nats = Nats::start(pop.path());
        for agent in &mut pop.agents {
            agent.edit("PORT", &nats.port.to_string());
            let state = agent.home.join("state");
            fs::create_dir(&state).unwrap();
            let mounted = Command::new("sh")
                .args([
                    "-c",
                    "mount --make-rprivate / && mount -t tmpfs -o size=4m none \"$0\"",
                ])
                .arg(&state)
                .status()
                .unwrap();
            assert!(mounted.success());
            agent.start();
        }
        pop.wait_for(Up, ORIGINS as usize, TIMEOUT);

        nats.server = None;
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
        let (events, again) = assert_delivered(&pop, || nats.told());
        println!("{events} events, {again} that the stream holds again");
        assert!(events > 2 * ORIGINS as usize);
    }
}

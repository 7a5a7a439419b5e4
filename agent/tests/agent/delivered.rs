//! Webhooks and NATS receive all events in order, despite failures during the delivery.

mod http_clients;
#[cfg(feature = "nats")]
mod jetstream;
mod seeded;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::support::tls::{certificate, terminate};
use crate::support::{Pop, farm_origins, free_addresses, start_farm, write_secret};
use nix::sys::signal::Signal::{SIGCONT, SIGSTOP};
use serde_json::Value;
use watchfire_origin::{Farm, OriginFault};
use watchfire_table::TableVerdict::Up;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a POP whose agents also write every event to a file.
fn pop(nodes: usize, farm: &Farm, origins: u32, events: &str) -> Pop {
    let keys = "path = \"/health\"\ninterval = \"200ms\"";
    let text = farm_origins(farm, origins, "o-", keys);
    let pop = Pop::new(nodes);
    for agent in &pop.agents {
        let events = format!("[events]\nfile = \"heard\"\nall = true\n{events}\n[origins]");
        agent.edit("[origins]", &events);
        agent.write_origins(&text);
    }
    pop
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

fn origin(event: &Value) -> &str {
    event["origin"].as_str().unwrap()
}

fn since_ms(event: &Value) -> u64 {
    event["since_ms"].as_u64().unwrap()
}

/// Returns each event whose first copy arrived after a newer event of its origin, together with
/// the newest such event.
fn late_events(told: &[Value]) -> Vec<(&Value, &Value)> {
    let mut newest: HashMap<&str, &Value> = HashMap::new();
    let mut seen = BTreeSet::new();
    let mut late = Vec::new();
    for event in told.iter().filter(|event| seen.insert(id(event))) {
        match newest.get(origin(event)) {
            Some(&newer) if since_ms(newer) >= since_ms(event) => late.push((event, newer)),
            _ => drop(newest.insert(origin(event), event)),
        }
    }
    late
}

/// Returns whether the last event of the origin `name` is also its newest.
fn ends_with_newest(told: &[Value], name: &str) -> bool {
    let events = told.iter().filter(|event| origin(event) == name);
    let times: Vec<_> = events.map(since_ms).collect();
    times.last() == times.iter().max()
}

/// Waits until every recorded event has been delivered. Asserts that each agent delivered an
/// origin's events in order, that the newest event follows one that another agent overtook, and
/// that every copy is marked. Returns the numbers of events and of duplicates.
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
        let mut late = late_events(&told);
        late.retain(|(event, _)| !ends_with_newest(&told, origin(event)));
        if missing.is_empty() && late.is_empty() {
            break told;
        }
        assert!(
            Instant::now() < deadline,
            "never delivered: {missing:#?}\nnot followed by the newest event: {late:#?}"
        );
        std::thread::sleep(Duration::from_millis(200));
    };
    let is_marked = |event: &Value| event["again"] == true;
    for (event, newer) in late_events(&told) {
        // An unmarked event comes from its owner, whereas any member may send a marked copy.
        let may_have_two_senders = pop.agents.len() > 1
            && (event["owner"] != newer["owner"] || is_marked(event) || is_marked(newer));
        assert!(may_have_two_senders, "{newer} came before {event}");
    }
    let mut unmarked = BTreeSet::new();
    for event in told.iter().filter(|event| !is_marked(event)) {
        assert!(unmarked.insert(id(event)), "{event} came twice");
    }
    let events = told.iter().map(id).collect::<BTreeSet<_>>().len();
    (events, told.len() - events)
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
    let farm = start_farm(ORIGINS);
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
    write_secret(
        &pop.path().join("headers"),
        "Authorization: Bearer secret\n",
    );
    certificate(pop.path(), "/CN=localhost", "DNS:localhost");
    pop.start();
    // The webhook is first unreachable, and then fails intermittently.
    pop.wait_for(Up, ORIGINS as usize, TIMEOUT);
    let _tls = terminate(pop.path(), port, receiver.address);
    receiver.refuses.store(true, Ordering::Relaxed);
    flip(&farm, ORIGINS, Duration::from_secs(2));
    pop.agents[0].wait("a delivery", TIMEOUT, || !receiver.told().is_empty());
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
    let farm = start_farm(ORIGINS);
    let events = "[events.webhook]\nurl = \"http://HOOK/hook?pop=ams\"\n\
                  headers_file = \"../headers\"\n";
    let mut pop = pop(2, &farm, ORIGINS, events);
    write_secret(
        &pop.path().join("headers"),
        "Authorization: Bearer secret\n",
    );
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
    let why = |n: u32| alone.why(&format!("o-{n}"));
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
    alone.cli_ok(&["drain"]);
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

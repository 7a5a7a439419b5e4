//! A denied address affects only its own check. The agent logs the denial once and remains eligible
//! for other checks.

use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::support::schedule::assert_probed_every;
use crate::support::{Agent, Pop};
use watchfire_table::TableVerdict::{Unknown, Up};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A TCP origin that records when it accepts each connection.
struct Listener {
    addr: SocketAddr,
    arrivals: Arc<Mutex<Vec<Instant>>>,
}

impl Listener {
    fn bind(host: &str) -> Self {
        let socket = TcpListener::bind((host, 0)).unwrap();
        let addr = socket.local_addr().unwrap();
        let arrivals = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&arrivals);
        std::thread::spawn(move || {
            for _ in socket.incoming() {
                log.lock().unwrap().push(Instant::now());
            }
        });
        Self { addr, arrivals }
    }

    fn arrivals(&self) -> Vec<Instant> {
        self.arrivals.lock().unwrap().clone()
    }
}

struct Origins {
    /// The origins `o0` to `o3`, which [`DENY`] allows.
    allowed: [Listener; 4],
    /// The origin `o4`, which [`DENY`] denies.
    denied: Listener,
}

impl Origins {
    fn new() -> Self {
        Self {
            allowed: [1, 2, 3, 4].map(|host| Listener::bind(&format!("127.44.0.{host}"))),
            denied: Listener::bind("127.45.0.1"),
        }
    }

    fn toml(&self) -> String {
        let all = self.allowed.iter().chain([&self.denied]);
        let origins = all.enumerate().map(|(index, listener)| {
            let addr = listener.addr;
            format!(
                "[[origin]]\nname = \"o{index}\"\naddress = \"{addr}\"\nkind = \"tcp\"\n\
                 half_open = false\ninterval = \"300ms\"\ntimeout = \"200ms\"\n\n"
            )
        });
        origins.collect()
    }

    fn denied_probes(&self) -> usize {
        self.denied.arrivals().len()
    }

    /// Waits until every allowed origin has received `rounds` further probes.
    fn wait_for_rounds(&self, rounds: usize, pop: &Pop) {
        let counts = || self.allowed.each_ref().map(|it| it.arrivals().len());
        let before = counts();
        pop.agents[0].wait("probes of the allowed origins", TIMEOUT, || {
            (counts().iter().zip(before)).all(|(now, before)| *now >= before + rounds)
        });
    }
}

const ALLOW: &str = "allow = [\"127.0.0.0/8\"]";
const DENY: &str = "allow = [\"127.0.0.0/8\"]\ndeny = [\"127.45.0.0/16\"]";

/// Asserts that every member is eligible, and that no probe or check was unmeasurable.
fn assert_unaffected(agent: &Agent) {
    agent.assert_healthy(|name| {
        // Load on the machine can make any probe late.
        let is_refusal = name.starts_with("probes_not_measured") && !name.ends_with("_late");
        is_refusal || name.ends_with("unmeasurable")
    });
}

#[test]
fn an_address_that_all_members_deny_is_logged_once_and_never_probed() {
    let origins = Origins::new();
    let mut pop = Pop::new(2);
    for agent in &mut pop.agents {
        agent.edit(ALLOW, DENY);
        agent.write_origins(&origins.toml());
        agent.start();
    }
    pop.wait_for(Up, 4, TIMEOUT);
    origins.wait_for_rounds(7, &pop);
    for agent in &pop.agents {
        assert_eq!((agent.count(Up), agent.count(Unknown)), (4, 1));
        let why = agent.why("o4");
        assert_eq!(why["reason"], "denied");
        let because = why["because"].as_str().unwrap();
        assert!(
            because.contains("127.45.0.0/16, which is listed in [probe] deny"),
            "{because}"
        );
        assert_eq!(agent.status()["checks_refused"], 1);
        assert_eq!(
            agent.log().matches("is not probed").count(),
            1,
            "{}",
            agent.log()
        );
        assert_unaffected(agent);
    }
    assert_eq!(origins.denied_probes(), 0);

    for agent in &pop.agents {
        agent.edit(DENY, ALLOW);
        agent.reload();
    }
    pop.wait_for(Up, 5, TIMEOUT);
    pop.agents[0].wait("a probe of o4", TIMEOUT, || origins.denied_probes() > 0);
    for agent in &pop.agents {
        agent.edit(ALLOW, DENY);
        agent.reload();
    }
    pop.wait_for(Unknown, 1, TIMEOUT);
    // A probe that was in flight during the reload may still arrive.
    origins.wait_for_rounds(2, &pop);
    let before = origins.denied_probes();
    origins.wait_for_rounds(4, &pop);
    assert_eq!(origins.denied_probes(), before, "o4 is still probed");
    for agent in &pop.agents {
        assert_eq!(agent.why("o4")["reason"], "denied");
        assert_eq!(
            agent.log().matches("is not probed").count(),
            2,
            "{}",
            agent.log()
        );
        assert_unaffected(agent);
    }
}

#[test]
fn an_address_that_one_member_denies_is_probed_by_another() {
    let origins = Origins::new();
    let mut pop = Pop::new(3);
    pop.agents[0].edit(ALLOW, DENY);
    pop.start_with(&origins.toml());
    for agent in &pop.agents[1..] {
        agent.wait("all origins Up", TIMEOUT, || agent.count(Up) == 5);
    }
    pop.wait_until_converged(["o4"]);
    assert_probed_every(Duration::from_millis(300), 10, || {
        vec![origins.denied.arrivals()]
    });
    assert_eq!(pop.agents[0].why("o4")["reason"], "denied");
    assert_eq!(pop.agents[1].why("o4")["verdict"], "up");
    pop.agents.iter().for_each(assert_unaffected);
}

#[test]
fn loopback_is_denied_unless_it_is_allowed() {
    let origins = Origins::new();
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    agent.edit(ALLOW, "");
    // `initial` does not apply to a check that is never probed.
    let assumed = "window = 3\nthreshold = 2\ninitial = \"up\"\n";
    agent.write_origins(&format!("{}{assumed}", origins.toml()));
    let checked = crate::support::watchfire(&["config", "check", agent.config().to_str().unwrap()]);
    let stdout = String::from_utf8_lossy(&checked.stdout).into_owned();
    assert!(checked.status.success(), "{checked:?}");
    assert!(
        stdout.contains("set [probe] allow = [\"127.0.0.0/8\"]"),
        "{stdout}"
    );
    agent.start();
    pop.wait_for(Unknown, 5, TIMEOUT);
    // No origin may be probed within three intervals.
    sleep(Duration::from_secs(1));
    let agent = &pop.agents[0];
    let why = agent.why("o4");
    assert_eq!(
        (&why["reason"], &why["verdict"]),
        (&"denied".into(), &"unknown".into())
    );
    assert_eq!(origins.denied_probes(), 0);
    assert_unaffected(agent);
}

//! A verdict outlives what befalls the agent and its configuration: an origin
//! that is Down is never shown Up or Unknown meanwhile, nor the reverse.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use crate::support::dns::{Dns, Says};
use crate::support::origin::{Does, Origin};
use crate::support::{Agent, Pop};
use watchfire_table::{Reader, TableVerdict, monotonic_ns};

const PATIENCE: Duration = Duration::from_secs(20);

/// What is watched: one that is Up and others that are Down, one of which was assumed to be
/// Up once and one of which has a name.
const NAMES: [&str; 4] = ["good", "bad", "assumed", "named"];

/// Checks that are probed seldom: what is shown between probes is the point.
fn origins(origin: &Origin, good: &str, timeout: &str) -> String {
    let address = origin.addr.to_string();
    let named = format!("shop.example:{}", origin.addr.port());
    [
        (good, "/good", &address, ""),
        ("bad", "/bad", &address, ""),
        (
            "assumed",
            "/assumed",
            &address,
            "window = 3\nthreshold = 2\ninitial = \"up\"\n",
        ),
        ("named", "/named", &named, ""),
    ]
    .map(|(name, path, address, more)| {
        format!(
            "[[origin]]\nname = \"{name}\"\naddress = \"{address}\"\npath = \"{path}\"\n\
             interval = \"3s\"\ntimeout = \"{timeout}\"\nfast_interval = \"1s\"\n{more}\n"
        )
    })
    .concat()
}

/// What the table shows of these names while something is done to the agent,
/// and for so long afterwards.
fn seen(
    agent: &mut Agent,
    names: [&str; 4],
    then: Duration,
    act: impl FnOnce(&mut Agent),
) -> [BTreeSet<String>; 4] {
    let table = agent.table();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let watcher = scope.spawn(|| {
            let mut seen: [BTreeSet<String>; 4] = Default::default();
            while !done.load(Ordering::Relaxed) {
                for (name, seen) in names.iter().zip(&mut seen) {
                    let reader = Reader::open(&table).unwrap();
                    // A name that is not there yet has no verdict.
                    if let Some(entry) = reader.get(name.as_bytes(), monotonic_ns()).entry() {
                        seen.insert(format!("{:?}", entry.verdict));
                    }
                }
                sleep(Duration::from_millis(5));
            }
            seen
        });
        act(agent);
        sleep(then);
        done.store(true, Ordering::Relaxed);
        watcher.join().unwrap()
    })
}

#[test]
fn one_verdict_is_shown_whatever_befalls_the_agent() {
    let origin = Origin::new("127.47.0.1", |path| match path {
        "/good" => Does::Status(200),
        _ => Does::Status(503),
    });
    let (dns, says) = Dns::told(Says::Addresses(vec![Ipv4Addr::new(127, 47, 0, 1)], 1));
    let mut pop = Pop::new(1);
    pop.agents[0].edit(
        "[table]",
        &format!("[resolver]\nnameservers = [\"{}\"]\n\n[table]", dns.addr),
    );
    pop.agents[0].write_origins(&origins(&origin, "good", "900ms"));
    pop.agents[0].start();
    // In this order: until it is Down, the one that is assumed to be Up would pass for the good one.
    pop.wait_for(TableVerdict::Down, 3, PATIENCE);
    pop.wait_for(TableVerdict::Up, 1, PATIENCE);
    let agent = &mut pop.agents[0];
    let only = |verdict: &str| BTreeSet::from([verdict.to_owned()]);
    let expected = ["Up", "Down", "Down", "Down"].map(only);
    let then = Duration::from_secs(5);

    let names = NAMES;
    let reloaded = seen(agent, names, Duration::from_secs(1), |agent| {
        agent.reload();
    });
    assert_eq!(reloaded, expected, "reloaded");
    let changed = seen(agent, names, then, |agent| {
        agent.write_origins(&origins(&origin, "good", "800ms"));
    });
    assert_eq!(changed, expected, "another definition");
    let ended = seen(agent, names, then, |agent| {
        agent.stop();
        agent.start();
    });
    assert_eq!(ended, expected, "ended and started");
    *says.lock().unwrap() = Says::Nothing;
    let killed = seen(agent, names, then, |agent| {
        agent.kill();
        agent.start();
    });
    assert_eq!(
        killed, expected,
        "killed, and started without a name server"
    );
    let renamed = seen(agent, ["new", "bad", "assumed", "named"], then, |agent| {
        agent.write_origins(&origins(&origin, "new", "800ms"));
    });
    assert_eq!(renamed, expected, "renamed");
}

/// What a definition found before an edit is not what is so when the edit is taken back.
#[test]
fn an_edit_that_is_taken_back_brings_no_old_verdict() {
    let lives = Arc::new(AtomicBool::new(true));
    let is_alive = Arc::clone(&lives);
    let origin = Origin::new("127.47.0.2", move |_| {
        match is_alive.load(Ordering::Relaxed) {
            true => Does::Status(200),
            false => Does::Status(503),
        }
    });
    let with = |timeout: &str| {
        let address = origin.addr;
        format!(
            "[[origin]]\nname = \"shop\"\naddress = \"{address}\"\ninterval = \"2s\"\n\
             timeout = \"{timeout}\"\nfast_interval = \"1s\"\n"
        )
    };
    let mut pop = Pop::new(2);
    for agent in &mut pop.agents {
        agent.write_origins(&with("900ms"));
        agent.start();
    }
    pop.wait_for(TableVerdict::Up, 1, PATIENCE);
    let write = |pop: &Pop, timeout| {
        for agent in &pop.agents {
            agent.write_origins(&with(timeout));
            agent.reload();
        }
    };
    write(&pop, "800ms");
    // It is measured by this one, too.
    sleep(Duration::from_secs(4));
    lives.store(false, Ordering::Relaxed);
    pop.wait_for(TableVerdict::Down, 1, PATIENCE);
    let entry = |agent: &Agent| {
        let reader = Reader::open(&agent.table()).unwrap();
        reader.get(b"shop", monotonic_ns()).entry().unwrap()
    };
    let since_ms = entry(&pop.agents[0]).since_ms;
    let (mut first, others) = (pop.agents.remove(0), pop.agents);
    let shown = seen(&mut first, ["shop"; 4], Duration::from_secs(6), |first| {
        for agent in others.iter().chain([&*first]) {
            agent.write_origins(&with("900ms"));
            agent.reload();
        }
    });
    assert_eq!(shown[0], BTreeSet::from(["Down".to_owned()]));
    assert_eq!(entry(&first).since_ms, since_ms, "it was Down all along");
}

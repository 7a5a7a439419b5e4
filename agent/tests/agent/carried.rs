//! A verdict persists across restarts and configuration changes. The table never shows another
//! verdict in between.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use crate::support::dns::{Answer, Dns};
use crate::support::origin::{Origin, Reply};
use crate::support::{Agent, Pop};
use watchfire_table::{Flags, Reader, TableVerdict, monotonic_ns};

const TIMEOUT: Duration = Duration::from_secs(20);

/// One healthy origin and three failing ones, of which one has `initial = "up"` and one has a host
/// name.
const NAMES: [&str; 4] = ["good", "bad", "assumed", "named"];

/// Returns origins with a long interval, so that the test observes the table between probes.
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

/// Returns the verdicts that the table shows for `names` while `act` runs, and for the duration
/// `then` afterwards.
fn observe_verdicts(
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
                    // An origin that is not in the table yet has no verdict.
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
fn a_verdict_persists_across_restarts_and_configuration_changes() {
    let origin = Origin::new("127.47.0.1", |path| match path {
        "/good" => Reply::Status(200),
        _ => Reply::Status(503),
    });
    let (dns, says) = Dns::switchable(Answer::Addresses(vec![Ipv4Addr::new(127, 47, 0, 1)], 1));
    let mut pop = Pop::new(1);
    pop.agents[0].edit(
        "[table]",
        &format!("[resolver]\nnameservers = [\"{}\"]\n\n[table]", dns.addr),
    );
    pop.start_with(&origins(&origin, "good", "900ms"));
    // Wait for Down first, because the origin with `initial = "up"` also counts as Up until then.
    pop.wait_for(TableVerdict::Down, 3, TIMEOUT);
    pop.wait_for(TableVerdict::Up, 1, TIMEOUT);
    let agent = &mut pop.agents[0];
    let only = |verdict: &str| BTreeSet::from([verdict.to_owned()]);
    let expected = ["Up", "Down", "Down", "Down"].map(only);
    let then = Duration::from_secs(5);

    let names = NAMES;
    let reloaded = observe_verdicts(agent, names, Duration::from_secs(1), |agent| {
        agent.reload();
    });
    assert_eq!(reloaded, expected, "reloaded");
    let changed = observe_verdicts(agent, names, then, |agent| {
        agent.write_origins(&origins(&origin, "good", "800ms"));
    });
    assert_eq!(changed, expected, "another definition");
    let ended = observe_verdicts(agent, names, then, |agent| {
        agent.stop();
        agent.start();
    });
    assert_eq!(ended, expected, "ended and started");
    *says.lock().unwrap() = Answer::Nothing;
    let killed = observe_verdicts(agent, names, then, |agent| {
        agent.kill();
        agent.start();
    });
    assert_eq!(
        killed, expected,
        "killed, and started without a name server"
    );
    let renamed = observe_verdicts(agent, ["new", "bad", "assumed", "named"], then, |agent| {
        agent.write_origins(&origins(&origin, "new", "800ms"));
    });
    assert_eq!(renamed, expected, "renamed");
}

/// Reverting an edit must not restore the verdict that the old definition last had.
#[test]
fn reverting_an_edit_does_not_restore_an_old_verdict() {
    let (origin, is_failing) = Origin::switchable("127.47.0.2:0", Reply::Status(503));
    let with = |timeout: &str| {
        let address = origin.addr;
        format!(
            "[[origin]]\nname = \"shop\"\naddress = \"{address}\"\ninterval = \"2s\"\n\
             timeout = \"{timeout}\"\nfast_interval = \"1s\"\n"
        )
    };
    let mut pop = Pop::new(2);
    pop.start_with(&with("900ms"));
    pop.wait_for(TableVerdict::Up, 1, TIMEOUT);

    pop.reload_with(&with("800ms"));
    for agent in &pop.agents {
        agent.wait("an Up verdict of the edited check", TIMEOUT, || {
            let why = agent.why("shop");
            let is_edited = why["definition"].as_str().unwrap().contains("800ms");
            let entry = agent.entry("shop").unwrap();
            is_edited && entry.verdict == TableVerdict::Up && !entry.flags.contains(Flags::CARRIED)
        });
    }
    is_failing.store(true, Ordering::Relaxed);
    pop.wait_for(TableVerdict::Down, 1, TIMEOUT);
    let entry = |agent: &Agent| agent.entry("shop").unwrap();
    let since_ms = entry(&pop.agents[0]).since_ms;
    let (mut first, others) = (pop.agents.remove(0), pop.agents);
    let shown = observe_verdicts(&mut first, ["shop"; 4], Duration::from_secs(6), |first| {
        for agent in others.iter().chain([&*first]) {
            agent.write_origins(&with("900ms"));
            agent.reload();
        }
    });
    assert_eq!(shown[0], BTreeSet::from(["Down".to_owned()]));
    assert_eq!(entry(&first).since_ms, since_ms, "it was Down all along");
}

//! When the wall clock jumps, probes keep their interval and verdicts persist. The POP accepts an
//! agent that restarts with an earlier clock.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::origin::{Origin, Reply};
use crate::support::schedule::assert_probed_every;
use crate::support::{FAKETIME_LIBRARY, Pop, path_origins};
use watchfire_table::TableVerdict::{Down, Unknown, Up};
use watchfire_testkit::has_file;

const ORIGINS: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(20);

fn set_clock_offset(file: &Path, offset: &str) {
    let temporary = file.with_extension("new");
    fs::write(&temporary, format!("{offset}\n")).unwrap();
    fs::rename(&temporary, file).unwrap();
}

#[test]
fn probes_keep_their_interval_when_the_wall_clock_jumps() {
    if !has_file(FAKETIME_LIBRARY) {
        return;
    }
    let (origin, is_failing) = Origin::switchable("127.46.0.1:0", Reply::Status(503));
    let timing = "interval = \"500ms\"\ntimeout = \"300ms\"";
    let origins = path_origins(origin.addr, ORIGINS, "o", timing);
    let mut pop = Pop::new(2);
    let clock = pop.path().join("clock");
    set_clock_offset(&clock, "+0");
    for (name, value) in [
        ("LD_PRELOAD", FAKETIME_LIBRARY),
        ("FAKETIME_TIMESTAMP_FILE", clock.to_str().unwrap()),
        ("FAKETIME_NO_CACHE", "1"),
        ("DONT_FAKE_MONOTONIC", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ] {
        pop.agents[0].env.push((name.to_owned(), value.to_owned()));
    }
    pop.start_with(&origins);
    pop.wait_for(Up, ORIGINS, TIMEOUT);
    let assert_steady_state = |pop: &Pop, when: &str| {
        eprintln!("{when}");
        pop.wait_until_converged((0..ORIGINS).map(|index| format!("o{index}")));
        assert_probed_every(Duration::from_millis(500), 6, || {
            let arrivals = |index| origin.arrivals(&format!("/{index}"));
            (0..ORIGINS).map(arrivals).collect()
        });
        let mut probed = 0;
        for agent in &pop.agents {
            assert_eq!(
                agent.count(Unknown) + agent.count(Up) + agent.count(Down),
                ORIGINS
            );
            assert_eq!(agent.count(Unknown), 0, "{when}");
            let status = agent.status();
            probed += status["checks_probed"].as_u64().unwrap();
            for member in status["members"].as_array().unwrap() {
                assert_eq!(member["state"], "alive", "{when}: {member}");
            }
        }
        // The check ids depend on a random port, so only the total is predictable.
        assert_eq!(probed, ORIGINS as u64, "{when}");
    };
    assert_steady_state(&pop, "at first");
    set_clock_offset(&clock, "+1d");
    assert_steady_state(&pop, "a day ahead");
    set_clock_offset(&clock, "-1d");
    assert_steady_state(&pop, "a day back");
    pop.agents[0].kill();
    pop.agents[0].start();
    assert_steady_state(&pop, "restarted a day back");
    is_failing.store(true, Ordering::Relaxed);
    pop.wait_for(Down, ORIGINS, TIMEOUT);
    assert_steady_state(&pop, "while the origins are bad");
    pop.agents[0].kill();
    fs::remove_file(pop.agents[0].home.join("state/node-0.epoch")).unwrap();
    is_failing.store(false, Ordering::Relaxed);
    pop.agents[0].start();
    pop.wait_for(Up, ORIGINS, TIMEOUT);
    assert_steady_state(&pop, "restarted without its epoch");
}

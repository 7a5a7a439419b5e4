//! When 20,000 origins fail at once, every transition is counted, but the log and the gossip
//! traffic stay within their rate limits.

use std::fmt::Write as _;
use std::fs;
use std::time::{Duration, Instant};

use crate::support::{Agent, Pop, start_farm};
use watchfire_origin::OriginFault;
use watchfire_table::TableVerdict::{Down, Up};

const TIMEOUT: Duration = Duration::from_secs(60);
const ORIGINS: usize = 20_000;
/// Many origins share each check, as the sites of one hosting provider do.
const CHECKS: u32 = 500;

/// The log's limit: 50 lines with one transition each, and one summary.
const LINES_PER_SECOND: usize = 51;

/// The sustained rate and the burst size of an agent's datagrams.
const DATAGRAMS_PER_SECOND: u64 = 50;
const DATAGRAMS_AT_ONCE: u64 = 400;

/// The transitions to Down that an agent has reported.
#[derive(Debug, Default)]
struct Reported {
    /// The transitions in the log, including the summarized ones.
    logged: usize,
    /// The number of log lines for these transitions.
    lines: usize,
    /// The transitions in the events file.
    written: usize,
}

impl Reported {
    fn of(agent: &Agent) -> Self {
        let events = fs::read_to_string(agent.home.join("events")).unwrap();
        let mut reported = Self {
            written: events.matches("\"to\":\"down\"").count(),
            ..Self::default()
        };
        for line in agent.log().lines() {
            if line.contains("to=\"down\"") {
                reported.logged += 1;
                reported.lines += 1;
            } else if let Some((_, causes)) = line.split_once("causes=\"") {
                let causes = causes.trim_end_matches('"').split(", ");
                let down = causes.filter_map(|it| it.strip_prefix("down bad_status "));
                let count: usize = down.map(|it| it.parse::<usize>().unwrap()).sum();
                reported.logged += count;
                // The log also summarizes the transitions to Up at the start.
                reported.lines += usize::from(count > 0);
            }
        }
        reported
    }
}

#[test]
fn a_mass_failure_is_fully_counted_within_the_rate_limits() {
    let farm = start_farm(CHECKS);
    let mut origins =
        String::from("[defaults]\npath = \"/health\"\ninterval = \"1s\"\nrise = 1\nfall = 1\n");
    for n in 0..ORIGINS {
        let address = farm.address(u32::try_from(n).unwrap() % CHECKS);
        writeln!(
            origins,
            "[[origin]]\nname = \"o-{n}\"\naddress = \"{address}\""
        )
        .unwrap();
    }
    let mut pop = Pop::new(3);
    for agent in &mut pop.agents {
        // The brake would treat the failure of all origins as an uplink failure.
        agent.edit("[probe]", "[brake]\nenabled = false\n\n[probe]");
        agent.edit("[origins]", "[events]\nfile = \"events\"\n\n[origins]");
        agent.write_origins(&origins);
        agent.start();
    }
    pop.wait_for(Up, ORIGINS, TIMEOUT);
    // The first origins cover all checks.
    pop.wait_until_converged((0..CHECKS).map(|n| format!("o-{n}")));

    let sent = |pop: &Pop| -> Vec<u64> {
        let agents = pop.agents.iter();
        agents.map(|agent| agent.counter("datagrams_out")).collect()
    };
    let (before, probes_before, began) = (sent(&pop), farm.counts().requests, Instant::now());
    farm.set_fault(0..CHECKS, OriginFault::Status(503)).unwrap();
    let took = pop.wait_for(Down, ORIGINS, TIMEOUT);
    let (after, lasted) = (sent(&pop), began.elapsed());
    let probes = farm.counts().requests - probes_before;

    // The log writes the summary of a second after that second has ended.
    let deadline = Instant::now() + TIMEOUT;
    let reported = loop {
        let reported: Vec<Reported> = pop.agents.iter().map(Reported::of).collect();
        let logged: usize = reported.iter().map(|it| it.logged).sum();
        let written: usize = reported.iter().map(|it| it.written).sum();
        if logged >= ORIGINS && written >= ORIGINS {
            assert_eq!((logged, written), (ORIGINS, ORIGINS));
            break reported;
        }
        assert!(Instant::now() < deadline, "{reported:?} of {ORIGINS}");
        std::thread::sleep(Duration::from_millis(100));
    };
    for (reported, sent) in reported.iter().zip(after.iter().zip(&before)) {
        let sent = sent.0 - sent.1;
        println!("{reported:?}, {sent} datagrams");
        let seconds = lasted.as_secs() + 1;
        assert!(reported.lines <= LINES_PER_SECOND * usize::try_from(seconds + 1).unwrap());
        assert!(sent <= DATAGRAMS_PER_SECOND * seconds + DATAGRAMS_AT_ONCE);
    }
    // Each check gets one probe per second and two second opinions.
    let due = u64::from(CHECKS) * (lasted.as_secs() + 2);
    println!("{ORIGINS} origins turned in {took:?}; {probes} probes, {due} due");
    assert!(probes <= due + 2 * u64::from(CHECKS));
}

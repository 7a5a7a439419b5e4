//! Twenty thousand origins turn within two seconds: every one of them is counted, and
//! neither the log nor the POP's own traffic grows with them.

use std::fmt::Write as _;
use std::fs;
use std::time::{Duration, Instant};

use crate::support::{Agent, Pop};
use watchfire_origin::{Farm, FarmOptions, OriginFault};
use watchfire_table::TableVerdict::{Down, Up};

const PATIENCE: Duration = Duration::from_secs(60);
const ORIGINS: usize = 20_000;
/// Many names share a check, as they do where a provider has many sites.
const CHECKS: u32 = 500;

/// Lines of a second that tell of one transition each, and the one that sums up.
const LINES_PER_SECOND: usize = 51;

/// What an agent may send on the average, and at once after it was quiet.
const DATAGRAMS_PER_SECOND: u64 = 50;
const DATAGRAMS_AT_ONCE: u64 = 400;

fn counter(agent: &Agent, name: &str) -> u64 {
    agent.status()["counters"][name].as_u64().unwrap()
}

/// What an agent said of transitions to Down.
#[derive(Debug, Default)]
struct Said {
    /// Those that its log tells of, one by one and summed up.
    told: usize,
    /// The lines that it took.
    lines: usize,
    /// Those in its file of events.
    written: usize,
}

impl Said {
    fn of(agent: &Agent) -> Self {
        let events = fs::read_to_string(agent.home.join("events")).unwrap();
        let mut said = Self {
            written: events.matches("\"to\":\"down\"").count(),
            ..Self::default()
        };
        for line in agent.log().lines() {
            if line.contains("to=\"down\"") {
                said.told += 1;
                said.lines += 1;
            } else if let Some((_, causes)) = line.split_once("causes=\"") {
                let causes = causes.trim_end_matches('"').split(", ");
                let down = causes.filter_map(|it| it.strip_prefix("down bad_status "));
                let count: usize = down.map(|it| it.parse::<usize>().unwrap()).sum();
                said.told += count;
                // The log also summarizes the transitions to Up at the start.
                said.lines += usize::from(count > 0);
            }
        }
        said
    }
}

#[test]
fn when_everything_turns_at_once_all_of_it_is_counted_and_little_is_said() {
    let farm = Farm::start(FarmOptions {
        count: CHECKS,
        ..FarmOptions::default()
    })
    .unwrap();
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
        // All of them fail, and it is not the uplink.
        agent.edit("[probe]", "[brake]\nenabled = false\n\n[probe]");
        agent.edit("[origins]", "[events]\nfile = \"events\"\n\n[origins]");
        agent.write_origins(&origins);
        agent.start();
    }
    pop.wait_for(Up, ORIGINS, PATIENCE);
    std::thread::sleep(Duration::from_secs(2));

    let sent = |pop: &Pop| -> Vec<u64> {
        let agents = pop.agents.iter();
        agents
            .map(|agent| counter(agent, "datagrams_out"))
            .collect()
    };
    let (before, probes_before, began) = (sent(&pop), farm.counts().requests, Instant::now());
    farm.set_fault(0..CHECKS, OriginFault::Status(503)).unwrap();
    let took = pop.wait_for(Down, ORIGINS, PATIENCE);
    let (after, lasted) = (sent(&pop), began.elapsed());
    let probes = farm.counts().requests - probes_before;

    // The log's last second is summed up when it is over.
    let deadline = Instant::now() + PATIENCE;
    let said = loop {
        let said: Vec<Said> = pop.agents.iter().map(Said::of).collect();
        let told: usize = said.iter().map(|it| it.told).sum();
        let written: usize = said.iter().map(|it| it.written).sum();
        if told >= ORIGINS && written >= ORIGINS {
            assert_eq!((told, written), (ORIGINS, ORIGINS));
            break said;
        }
        assert!(Instant::now() < deadline, "{said:?} of {ORIGINS}");
        std::thread::sleep(Duration::from_millis(100));
    };
    for (said, sent) in said.iter().zip(after.iter().zip(&before)) {
        let sent = sent.0 - sent.1;
        println!("{said:?}, {sent} datagrams");
        let seconds = lasted.as_secs() + 1;
        assert!(said.lines <= LINES_PER_SECOND * usize::try_from(seconds + 1).unwrap());
        assert!(sent <= DATAGRAMS_PER_SECOND * seconds + DATAGRAMS_AT_ONCE);
    }
    // One a second for each check, and two that are asked for their opinion.
    let due = u64::from(CHECKS) * (lasted.as_secs() + 2);
    println!("{ORIGINS} origins turned in {took:?}; {probes} probes, {due} due");
    assert!(probes <= due + 2 * u64::from(CHECKS));
}

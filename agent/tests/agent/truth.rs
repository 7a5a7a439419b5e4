//! What is told of the past is what was: random faults, an agent that dies among them,
//! and then questions about moments that every table and the origins know, too.

use std::collections::HashMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use crate::support::{Pop, farm_origins, now_ms, start_farm};
use watchfire_origin::{ExchangeStage, OriginFault};
use watchfire_table::TableVerdict::{Down, Up};
use watchfire_table::{Reader, TableVerdict};
use watchfire_testkit::SeededRng;
use watchfire_wire::Reason;

const TIMEOUT: Duration = Duration::from_secs(60);
const ORIGINS: u32 = 24;

/// Transitions that are asked about.
const ASKED: usize = 50;

/// What an origin does, and what is then said of it.
const FAULTS: [(OriginFault, Reason); 4] = [
    (OriginFault::Status(503), Reason::BadStatus),
    (OriginFault::Junk, Reason::NotHttp),
    (
        OriginFault::Close(ExchangeStage::Request),
        Reason::ClosedEarly,
    ),
    (OriginFault::Hang, Reason::FirstByteTimeout),
];

/// Time for a change to be in every table: three probes that time out, second opinions,
/// and a takeover.
const SETTLED_MS: u64 = 3_000;

/// What all tables said, and the origin did, in between two moments.
#[derive(Debug)]
struct Period {
    name: String,
    from_ms: u64,
    to_ms: u64,
    verdict: TableVerdict,
    reason: Reason,
}

/// How long there are faults. CI has no time for more.
fn lasts() -> Duration {
    let given = std::env::var("WATCHFIRE_TRUTH_S").ok();
    Duration::from_secs(given.map_or(30, |text| text.parse().unwrap()))
}

/// What the table of each agent that runs says of every origin.
fn tables(pop: &Pop) -> HashMap<String, Vec<TableVerdict>> {
    let mut said: HashMap<String, Vec<TableVerdict>> = HashMap::new();
    for agent in &pop.agents {
        let Ok(reader) = Reader::open(&agent.table()) else {
            continue;
        };
        if !reader.freshness(watchfire_table::monotonic_ns()).fresh {
            continue;
        }
        for (name, entry) in reader.entries() {
            let name = String::from_utf8(name).unwrap();
            said.entry(name).or_default().push(entry.verdict);
        }
    }
    said
}

#[test]
fn why_knows_what_was_at_any_moment_of_a_bad_hour() {
    let farm = start_farm(ORIGINS);
    let keys = "path = \"/health\"\ninterval = \"250ms\"\ntimeout = \"150ms\"";
    let origins = farm_origins(&farm, ORIGINS, "o-", keys);
    let mut pop = Pop::new(3);
    for agent in &mut pop.agents {
        // Faults are many here, and none of them is the uplink's.
        agent.edit("[probe]", "[brake]\nenabled = false\n\n[probe]");
        agent.write_origins(&origins);
        agent.start();
    }
    pop.wait_for(Up, ORIGINS as usize, TIMEOUT);

    // Each origin's last change, and what has been so since then.
    let seed = now_ms();
    println!("seed: {seed}");
    let mut rng = SeededRng::new(seed);
    let begin = Instant::now();
    let mut since = vec![(now_ms(), None); ORIGINS as usize];
    let mut periods: Vec<Period> = Vec::new();
    let pace = (lasts() / 1_200).max(Duration::from_millis(150));
    let mut unrecorded_ms = None;
    // How many periods end within a fixed time depends on the seed and on the machine's load.
    while begin.elapsed() < lasts() || (periods.len() < ASKED && begin.elapsed() < TIMEOUT) {
        std::thread::sleep(pace);
        let n = rng.index(ORIGINS as usize);
        let (from_ms, fault): (u64, Option<(OriginFault, Reason)>) = since[n];
        let to_ms = now_ms();
        if to_ms < from_ms + 2 * SETTLED_MS {
            continue;
        }
        let name = format!("o-{n}");
        let expected = if fault.is_some() { Down } else { Up };
        let said = &tables(&pop)[&name];
        assert!(
            said.iter().all(|it| *it == expected),
            "{name} {fault:?}: {said:?}"
        );
        periods.push(Period {
            name,
            from_ms,
            to_ms,
            verdict: expected,
            reason: fault.map_or(Reason::Passed, |(_, reason)| reason),
        });
        let origin = u32::try_from(n).unwrap();
        let next = fault.is_none().then(|| FAULTS[rng.index(FAULTS.len())]);
        match next {
            Some((fault, _)) => farm.set_fault(origin..origin + 1, fault).unwrap(),
            None => farm.clear_fault(origin..origin + 1).unwrap(),
        }
        since[n] = (now_ms(), next);
        if unrecorded_ms.is_none() && begin.elapsed() > lasts() / 2 {
            // The record ends with the last heartbeat, which has an interval of 5 s.
            let from_ms = now_ms() - 6_000;
            pop.agents[2].kill();
            pop.agents[2].start();
            pop.agents[2].wait_for_status(TIMEOUT);
            unrecorded_ms = Some(from_ms..=now_ms());
        }
    }

    assert!(periods.len() >= ASKED, "{} are too few", periods.len());
    for asked in 0..ASKED {
        let period = periods.swap_remove(rng.index(periods.len()));
        let settled = period.from_ms + SETTLED_MS;
        let span = usize::try_from(period.to_ms - settled).unwrap();
        let at_ms = settled + rng.index(span) as u64;
        let at = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at_ms));
        let is_unrecorded = unrecorded_ms.as_ref().is_some_and(|it| it.contains(&at_ms));
        let agent = &pop.agents[asked % if is_unrecorded { 2 } else { 3 }];
        let told = agent.text(&["why", &period.name, "--at", &at.to_string()]);
        let expected = format!(
            "{} was measured {} at {at}: {}\n",
            period.name,
            period.verdict,
            period.reason.key()
        );
        assert!(
            told.starts_with(&expected),
            "{} says\n{told}\nnot {expected}",
            agent.name
        );
    }
    println!("{ASKED} moments are told as they were");
}

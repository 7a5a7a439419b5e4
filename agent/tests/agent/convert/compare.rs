//! Runs a program and an agent on the same configurations, and compares their behaviour.
//!
//! If the request to a server differs by design, the server's line ends with a comment such as
//! `# differs: the recipe ends with QUIT`. Only the verdicts of that server are then compared.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use watchfire_table::{Reader, TableVerdict};
use watchfire_wire::Unmeasured;

use super::programs::{Program, Verdicts};
use super::world::{Recorded, World};
use super::{configurations, convert};
use crate::support::Pop;

/// The number of configurations per program that must compare both a request and a verdict.
const CONFIGURATIONS_MIN: usize = 20;
/// The number of configurations that one program runs at the same time.
const CONCURRENCY: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Restricts a run to the files whose `PROGRAM/FILE` contains the variable's value.
const FILTER: &str = "CONVERT_ONLY";

/// One configuration, instantiated once for the program and once for the agent.
struct Case {
    template: PathBuf,
    /// The prefix of this configuration's origin names in the agent.
    prefix: String,
    theirs: Recorded,
    ours: Recorded,
}

pub(super) fn compare<P: Program>(world: &World) {
    let filter = std::env::var(FILTER).unwrap_or_default();
    let mut files = configurations(P::NAME);
    // Envoy cannot start from its own configuration dump.
    files.retain(|file| !file.ends_with("11-config-dump.json"));
    files.retain(|file| file.to_string_lossy().contains(&filter));
    if files.is_empty() && !filter.is_empty() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let Some(program) = P::start(dir.path()) else {
        return;
    };
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    agent.edit("\"origins.toml\"", "\"*.origins\"");
    let mut cases = Vec::new();
    for (number, template) in files.into_iter().enumerate() {
        let case = Case {
            prefix: format!("{number}:"),
            theirs: world.instantiate(&template, &dir.path().join(format!("theirs{number}"))),
            ours: world.instantiate(&template, &dir.path().join(format!("ours{number}"))),
            template,
        };
        let (text, _) = convert(P::NAME, &case.ours.instance.file, &case.ours.instance.env);
        let text = text.replace("\nname = \"", &format!("\nname = \"{}", case.prefix));
        fs::write(agent.home.join(format!("{number}.origins")), text).unwrap();
        cases.push(case);
    }
    agent.start();
    let table = agent.table();
    let (queue, results) = (Mutex::new(cases.iter()), Mutex::new(Vec::new()));
    let next = || queue.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENCY {
            scope.spawn(|| {
                while let Some(case) = next() {
                    let result = case.await_agreement(&program, &table);
                    results.lock().unwrap().push(result);
                }
            });
        }
    });
    let results = results.into_inner().unwrap();
    let failures: Vec<String> = results.iter().filter_map(|it| it.clone().err()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let requests: Vec<usize> = results.into_iter().flatten().filter(|it| *it > 0).collect();
    let summary = format!(
        "{}: {} of {} configurations compared requests ({}) as well as verdicts",
        P::NAME,
        requests.len(),
        cases.len(),
        requests.iter().sum::<usize>()
    );
    println!("{summary}");
    let enough = requests.len() >= CONFIGURATIONS_MIN;
    assert!(enough || !filter.is_empty(), "{summary}");
}

impl Case {
    /// Waits until two consecutive polls find no difference. Returns the number of requests
    /// that were compared, or the differences that remain at the timeout.
    fn await_agreement(&self, program: &impl Program, table: &Path) -> Result<usize, String> {
        // A filtered run is interactive, and should report a difference soon.
        let timeout = std::env::var_os(FILTER).map_or(90, |_| 20);
        let running = program.load(&self.theirs.instance);
        let deadline = Instant::now() + Duration::from_secs(timeout);
        let mut agreed = false;
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let (requests, mut differences) = self.compare_requests();
            match program.verdicts(&running) {
                Ok(theirs) => differences.extend(self.compare_verdicts(&theirs, table)),
                Err(error) => differences.push(error),
            }
            if differences.is_empty() && agreed {
                return Ok(requests);
            }
            agreed = differences.is_empty();
            if !agreed && Instant::now() > deadline {
                let file = self.template.display();
                return Err(format!("{file}:\n  {}", differences.join("\n  ")));
            }
        }
    }

    fn compare_requests(&self) -> (usize, Vec<String>) {
        let (mut compared, mut differences) = (0, Vec::new());
        for label in self.theirs.recordings.keys() {
            if self.theirs.instance.exempt.contains(label) {
                continue;
            }
            let [theirs, ours] = [&self.theirs, &self.ours].map(|side| {
                let requests = side.recordings[label].requests();
                let labelled = requests.iter().map(|request| side.label_ports(request));
                labelled.collect::<BTreeSet<_>>()
            });
            compared += theirs.len();
            if theirs != ours {
                differences.push(format!(
                    "{label}\n    program: {theirs:?}\n    agent:   {ours:?}"
                ));
            }
        }
        (compared, differences)
    }

    fn compare_verdicts(&self, theirs: &Verdicts, table: &Path) -> Option<String> {
        let theirs: BTreeMap<String, Option<bool>> = theirs
            .iter()
            .map(|(name, up)| (self.theirs.label_ports(name), Some(*up)))
            .collect();
        let entries = Reader::open(table).map(|reader| reader.entries());
        let mut ours = BTreeMap::new();
        for (name, entry) in entries.unwrap_or_default() {
            let up = match entry.verdict {
                TableVerdict::Up => Some(true),
                // A configured initial verdict is not a measurement.
                TableVerdict::Down if entry.reason != Unmeasured::NotYet.cause() => Some(false),
                _ => None,
            };
            if let Some(name) = String::from_utf8_lossy(&name).strip_prefix(&self.prefix) {
                ours.insert(self.ours.label_ports(name), up);
            }
        }
        // A server with a host name follows the entry of its address.
        for (name, up) in ours.clone() {
            let server = name.rsplit_once('/').map(|it| it.0);
            if let Some(server) = server.filter(|it| theirs.contains_key(*it)) {
                ours.remove(&name);
                ours.insert(server.to_owned(), up);
            }
        }
        (theirs.is_empty() || theirs != ours)
            .then(|| format!("verdicts\n    program: {theirs:?}\n    agent:   {ours:?}"))
    }
}

//! Rise and fall, from the origin to the table: the verdict changes after
//! exactly so many outcomes in a row, whatever kind of fail they are.

use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use crate::support::Pop;
use crate::support::origin::{Origin, Reply};
use watchfire_table::{Reader, TableVerdict, monotonic_ns};

/// P passes, F fails by its status, X by closing, T by silence.
const PLAN: &str = "PPPFFPFFXPPFTFPPFPFPPPPFFF";

/// The verdicts before each outcome of the plan, and after the last.
fn expected(rise: usize, fall: usize) -> Vec<TableVerdict> {
    let mut verdict = TableVerdict::Unknown;
    let (mut run, mut last) = (0, None);
    let mut shown = vec![verdict];
    for outcome in PLAN.chars() {
        let passes = outcome == 'P';
        run = if last == Some(passes) { run + 1 } else { 1 };
        last = Some(passes);
        if passes && run >= rise {
            verdict = TableVerdict::Up;
        } else if !passes && run >= fall {
            verdict = TableVerdict::Down;
        }
        shown.push(verdict);
    }
    shown
}

/// An origin that follows the plan and, before each step, looks at the table.
fn planned(host: &str, table: std::path::PathBuf, shown: Sender<TableVerdict>) -> Origin {
    let mut step = 0;
    Origin::new(host, move |_| {
        let verdict = Reader::open(&table)
            .ok()
            .and_then(|reader| reader.get(b"o", monotonic_ns()).entry())
            .map_or(TableVerdict::Unknown, |entry| entry.verdict);
        // Nobody listens any more once all was seen.
        let _ = shown.send(verdict);
        let outcome = PLAN.chars().nth(step);
        step += 1;
        match outcome {
            Some('F') => Reply::Status(503),
            Some('X') => Reply::Close,
            Some('T') => Reply::Hang,
            _ => Reply::Status(200),
        }
    })
}

/// Rise, fall, and what else the check says.
type Rule = (usize, usize, &'static str);

const RULES: [Rule; 4] = [
    (2, 3, ""),
    (3, 2, ""),
    (1, 1, ""),
    (2, 3, "down_interval = \"700ms\"\n"),
];

/// An agent that probes by a rule, and what its table showed.
struct Run {
    backend: &'static str,
    rule: usize,
    pop: Pop,
    shown: Receiver<TableVerdict>,
}

impl Run {
    fn begin(backend: &'static str, rule: usize) -> Self {
        let (rise, fall, more) = RULES[rule];
        let mut pop = Pop::new(1);
        let agent = &mut pop.agents[0];
        let told = format!("[probe]\nbackend = \"{backend}\"\njoin_patience = \"100ms\"\n");
        agent.edit("[probe]\n", &told);
        let (sender, shown) = mpsc::channel();
        let host = format!("127.48.{}.{}", backend.len(), rule + 1);
        let origin = planned(&host, agent.table(), sender);
        agent.write_origins(&format!(
            "[[origin]]\nname = \"o\"\naddress = \"{}\"\ninterval = \"500ms\"\n\
             timeout = \"300ms\"\nrise = {rise}\nfall = {fall}\n{more}",
            origin.addr
        ));
        agent.start();
        Self {
            backend,
            rule,
            pop,
            shown,
        }
    }

    /// Whether the table followed the rule. An agent that the machine kept waiting measures
    /// nothing and holds verdicts back, as it should: then this says no, and nothing else
    /// excuses it.
    fn followed_its_rule(&self) -> bool {
        let (rise, fall, more) = RULES[self.rule];
        let expected = expected(rise, fall);
        let shown: Vec<_> = (0..expected.len())
            .map(|_| self.shown.recv_timeout(Duration::from_secs(20)).unwrap())
            .collect();
        if shown == expected {
            return true;
        }
        let agent = &self.pop.agents[0];
        let counters = &agent.status()["counters"];
        let late = ["late_episodes", "probes_not_measured_late"].map(|name| &counters[name]);
        println!("{} {rise} {fall} {more}: late {late:?}", self.backend);
        assert!(
            late.iter().any(|count| count.as_u64().unwrap() > 0),
            "{} {rise} {fall} {more}: {shown:?}, not {expected:?}\n{}",
            self.backend,
            agent.log()
        );
        false
    }
}

/// The test of the path skips the member's failing checks. Otherwise, a failing origin receives
/// extra probes.
#[test]
fn the_verdict_follows_outcomes_in_a_row_and_nothing_else() {
    let all = ["io_uring", "epoll"].map(|backend| (0..RULES.len()).map(move |n| (backend, n)));
    let mut left: Vec<_> = all.into_iter().flatten().collect();
    for _ in 0..3 {
        let runs: Vec<_> = left
            .iter()
            .map(|&(by, rule)| Run::begin(by, rule))
            .collect();
        let again = runs.iter().filter(|run| !run.followed_its_rule());
        left = again.map(|run| (run.backend, run.rule)).collect();
        if left.is_empty() {
            return;
        }
    }
    panic!("late each time: {left:?}");
}

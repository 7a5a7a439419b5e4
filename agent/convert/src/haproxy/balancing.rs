//! Reads the directives that make early avoidance harmful for a backend.

use std::collections::HashSet;

use super::lexer::Line;

/// The sample fetches whose results change if a server takes no new clients.
const COUNTING_FETCHES: [&str; 2] = ["nbsrv", "avg_queue"];

/// The relevant settings of one section.
#[derive(Clone, Copy, Default)]
pub(super) struct Balancing {
    hashes: bool,
    is_consistent: bool,
    counts_own_servers: bool,
}

impl Balancing {
    pub(super) fn read(&mut self, line: &Line) {
        let method = line.word(1).split('(').next().unwrap_or_default();
        match line.word(0) {
            "balance" => {
                self.hashes = ![
                    "",
                    "roundrobin",
                    "static-rr",
                    "leastconn",
                    "first",
                    "random",
                ]
                .contains(&method)
            }
            "hash-type" => self.is_consistent = method == "consistent",
            _ => self.counts_own_servers |= find_counted(line).any(|backend| backend == Some("")),
        }
    }
}

/// The backends whose servers the rules of any section count. `None` stands for all backends.
#[derive(Default)]
pub(super) struct CountedBackends(HashSet<Option<String>>);

impl CountedBackends {
    pub(super) fn read(&mut self, line: &Line) {
        self.0
            .extend(find_counted(line).map(|backend| backend.map(str::to_owned)));
    }

    /// Returns the reason why the servers of `backend` must not be avoided, if there is one.
    pub(super) fn find_obstacle(
        &self,
        backend: &str,
        balancing: Balancing,
    ) -> Option<&'static str> {
        if balancing.counts_own_servers
            || self.0.contains(&None)
            || self.0.contains(&Some(backend.to_owned()))
        {
            return Some("a rule such as `nbsrv` counts the pool's servers");
        }
        (balancing.hashes && !balancing.is_consistent).then_some(crate::avoidance::HASHING)
    }
}

/// Returns the backend of each count in `line`: its name, `""` for the current one, or `None` if a
/// converter computes it.
fn find_counted(line: &Line) -> impl Iterator<Item = Option<&str>> {
    let length = if line.word(0) == "server" {
        0
    } else {
        line.words.len()
    };
    (1..length).map(|index| line.word(index)).flat_map(|word| {
        COUNTING_FETCHES
            .into_iter()
            .flat_map(move |fetch| word.match_indices(fetch))
            .map(move |(at, fetch)| {
                let argument = word[at + fetch.len()..]
                    .strip_prefix('(')
                    .and_then(|rest| rest.split(['(', ')']).next());
                (!word[..at].ends_with(',')).then_some(argument.unwrap_or_default())
            })
    })
}

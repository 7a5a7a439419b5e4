//! Decides whether the settings of a backend are known to be safe for early avoidance.
//!
//! An avoided server is in the state `NOLB`. HAProxy then moves the requests in its queue, stops
//! counting it, and treats its return as a recovery.

use std::collections::{HashMap, HashSet};

use super::keywords::affects_balancing;
use super::line::Line;
use super::server::Server;
use crate::avoidance::SLOW_START;
use crate::is_listed;
use crate::proxy_server::{AFFINITY, HASHING, Obstacle};

/// The methods that only spread the load.
const SPREADING: [&str; 5] = ["", "roundrobin", "static-rr", "leastconn", "random"];

/// The fetches that `balance hash` may use, because a cache only loses a few hits if their keys move.
const URL_FETCHES: [&str; 5] = ["base", "baseq", "path", "pathq", "url"];

/// The fetches and converters whose results depend on the state or the load of a backend's servers,
/// in addition to those that start with `srv_` or `be_`.
const READERS: [&str; 4] = ["avg_queue", "connslots", "nbsrv", "queue"];

/// The fetches with those prefixes that only identify a backend or a server, or return a setting.
const HARMLESS: &str = "be_connect_timeout be_id be_name be_queue_timeout be_server_timeout be_tarpit_timeout \
    be_tunnel_timeout srv_id srv_name";

/// The relevant settings of one section.
#[derive(Clone, Default)]
pub(super) struct Balancing {
    method: Method,
    is_consistent: bool,
    /// The directive that binds clients to servers.
    persistence: Option<String>,
    prefers_last_server: bool,
    /// Whether a rule of this section counts the section's own servers.
    pub(super) counts_own_servers: bool,
    obstacle: Option<Obstacle>,
}

#[derive(Clone, Default)]
enum Method {
    #[default]
    Spreading,
    UrlHash(String),
    Other(String),
}

impl Balancing {
    /// Reads a `line` that is known not to affect health checks.
    pub(super) fn read(&mut self, line: &Line) {
        for reader in find_readers(line).filter(|reader| reader.backend == Some("")) {
            self.counts_own_servers |= reader.fetch == "nbsrv";
            if !reader.tests_emptiness {
                self.reject(Obstacle::new(READS_SERVERS, reader.fetch));
            }
        }
        if (1..line.words.len()).any(|index| line.word(index).contains("lua.")) {
            self.reject(Obstacle::unknown("lua"));
        }
        if !affects_balancing(line) {
            return;
        }
        match (line.word(0), line.word(1)) {
            ("balance", method) => self.method = Method::new(method, line.word(2)),
            ("hash-type", kind) => self.is_consistent = kind == "consistent",
            ("no", "option") => self.prefers_last_server &= line.word(2) != "prefer-last-server",
            ("option", "prefer-last-server") => self.prefers_last_server = true,
            ("cookie" | "stick" | "persist" | "force-persist" | "use-server", _)
            | ("option", "persist") => {
                self.persistence
                    .get_or_insert_with(|| line.word(0).to_owned());
            }
            ("option", name) => self.reject(Obstacle::unknown(&format!("option {name}"))),
            (directive, _) => self.reject(Obstacle::unknown(directive)),
        }
    }

    pub(super) fn reject(&mut self, obstacle: Obstacle) {
        self.obstacle.get_or_insert(obstacle);
    }

    /// Returns the reason why the `servers` of this backend must not be avoided, if there is one.
    pub(super) fn find_obstacle(&self, servers: &[Server]) -> Option<Obstacle> {
        let mut keywords = servers
            .iter()
            .flat_map(|server| &server.settings.balancing_keywords);
        let by_keyword = keywords.find_map(|keyword| match (&**keyword, &self.persistence) {
            ("slowstart", _) => Some(Obstacle::new(SLOW_START, keyword)),
            ("maxconn" | "minconn" | "maxqueue", None) => None,
            ("maxconn" | "minconn" | "maxqueue", Some(persistence)) => Some(Obstacle::new(
                "HAProxy would move the sessions in a server's queue",
                &format!("{persistence}` with `{keyword}"),
            )),
            _ => Some(Obstacle::unknown(keyword)),
        });
        let by_method = match &self.method {
            _ if self.prefers_last_server => {
                Some(Obstacle::new(AFFINITY, "option prefer-last-server"))
            }
            Method::Spreading => None,
            Method::UrlHash(_) if self.is_consistent => None,
            Method::UrlHash(setting) => Some(Obstacle::new(HASHING, setting)),
            Method::Other(setting) => Some(Obstacle::new(AFFINITY, setting)),
        };
        Obstacle::strongest([self.obstacle.clone(), by_method, by_keyword])
    }
}

impl Method {
    fn new(method: &str, argument: &str) -> Self {
        let setting = format!("balance {method}");
        match method.split('(').next().unwrap_or_default() {
            name if SPREADING.contains(&name) => Self::Spreading,
            "uri" => Self::UrlHash(setting),
            "hash" if URL_FETCHES.contains(&argument) => Self::UrlHash(setting),
            _ => Self::Other(setting),
        }
    }
}

const READS_SERVERS: &str = "a rule reads the state of the pool's servers";

/// The backends that a rule of any section reads. `None` stands for all backends.
#[derive(Default)]
pub(super) struct ReadBackends {
    /// A fetch whose result an avoidance can change.
    obstacles: HashMap<Option<String>, String>,
    /// The backends whose usable servers are counted.
    counted: HashSet<Option<String>>,
}

impl ReadBackends {
    pub(super) fn read(&mut self, line: &Line) {
        for reader in find_readers(line) {
            let backend = reader.backend.map(str::to_owned);
            if reader.fetch == "nbsrv" {
                self.counted.insert(backend.clone());
            }
            if !reader.tests_emptiness {
                self.obstacles.insert(backend, reader.fetch.to_owned());
            }
        }
    }

    /// Returns whether a rule counts the usable servers of `backend`.
    pub(super) fn counts_servers_of(&self, backend: &str) -> bool {
        self.counted.contains(&None) || self.counted.contains(&Some(backend.to_owned()))
    }

    pub(super) fn find_obstacle(&self, backend: &str) -> Option<Obstacle> {
        let own = self.obstacles.get(&Some(backend.to_owned()));
        let fetch = self.obstacles.get(&None).or(own)?;
        Some(Obstacle::new(READS_SERVERS, fetch))
    }
}

/// Returns whether the result of the fetch or converter `name` can change if a server is avoided.
pub(super) fn reads_servers(name: &str) -> bool {
    let has_prefix = name.starts_with("srv_") || name.starts_with("be_");
    READERS.contains(&name) || has_prefix && !is_listed(HARMLESS, name)
}

/// Returns whether the words of `line` from `index` on only test whether a number of servers is 0.
/// Avoidance keeps half of a pool in use, so it cannot change that.
fn compares_with_empty(line: &Line, mut index: usize) -> bool {
    if (line.word(index), line.word(index + 1)) == ("-m", "int") {
        index += 2;
    }
    let length = match (line.word(index), line.word(index + 1)) {
        ("lt" | "ge", "1") | ("eq" | "le" | "gt", "0") | ("-m", "bool") => 2,
        ("0" | "1:", _) => 1,
        _ => return false,
    };
    matches!(line.word(index + length), "" | "}")
}

/// A fetch that reads servers.
struct Reader<'a> {
    fetch: &'a str,
    /// The name of their backend, `""` for the current one, or `None` if a converter computes it.
    backend: Option<&'a str>,
    /// Whether the rule only tests for an empty backend.
    tests_emptiness: bool,
}

/// Returns each fetch in `line` that reads servers.
fn find_readers(line: &Line) -> impl Iterator<Item = Reader<'_>> {
    // The second word of these lines is a name, and no other word is an expression.
    let has_expressions = !matches!(
        line.word(0),
        "server" | "server-template" | "timeout" | "default_backend" | "description"
    );
    let first = 1 + usize::from(matches!(line.word(0), "acl" | "use-server"));
    let words = (first..line.words.len())
        .map(|index| line.word(index))
        .take_while(move |_| has_expressions);
    words.enumerate().flat_map(move |(index, word)| {
        let is_in_name = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
        let starts = word
            .char_indices()
            .filter(move |&(at, _)| at == 0 || word[..at].ends_with(['[', ',']));
        starts.filter_map(move |(at, _)| {
            let rest = &word[at..];
            let (name, rest) = rest.split_at(rest.find(|c| !is_in_name(c)).unwrap_or(rest.len()));
            // A bare word is a fetch only where an expression starts. Elsewhere, it can be the name of
            // a backend or an ACL, such as `be_shop`.
            let starts_expression = line.word(first + index - 1).ends_with('{')
                || line.word(0) == "acl" && index == 0
                || line.word(first + index - 1).contains("set-var");
            if !reads_servers(name)
                || !(at > 0 || starts_expression || rest.starts_with(['(', ',']))
            {
                return None;
            }
            let argument = rest.strip_prefix('(').and_then(|it| it.split(')').next());
            let argument = argument.unwrap_or_default();
            Some(Reader {
                fetch: name,
                backend: match argument.split_once('/') {
                    _ if word[..at].ends_with(',') => None,
                    Some((backend, _server)) => Some(backend),
                    None if name.starts_with("srv_") => Some(""),
                    None => Some(argument),
                },
                tests_emptiness: name == "nbsrv"
                    && !rest.contains(',')
                    && compares_with_empty(line, first + index + 1),
            })
        })
    })
}

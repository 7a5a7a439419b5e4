//! Finds the backends whose directors are known to be safe for early avoidance.
//!
//! An avoided backend is sick for its directors. With `watchfire.attach()`, it is also sick for
//! `std.healthy()`, so the VCL must reach it only through directors.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::tokens::{Text, Token};
use crate::avoidance::{ALONE_IN_DIRECTORS, ALONE_IN_POOL, SLOW_START};
use crate::converted::Converted;
use crate::proxy_server::{AFFINITY, Obstacle};

/// The words that the arguments of a director's `backend()` may have. They select a hash of the URL.
const SAFE_SELECTORS: [&str; 6] = ["by", "HASH", "URL", "resolve", "NOW", "LAZY"];

#[derive(Default)]
struct Director<'a> {
    obstacle: Option<Obstacle>,
    /// Each member's name and weight.
    members: Vec<(&'a str, f64)>,
}

/// The ways in which a VCL uses its backends.
#[derive(Default)]
struct Uses<'a> {
    directors: HashMap<&'a str, Director<'a>>,
    /// The wrapped backends of each `watchfire.pool()`.
    pools: HashMap<&'a str, HashSet<&'a str>>,
    /// The words of all statements that neither declare a backend nor add one to a director.
    mentioned: HashSet<&'a str>,
    default_backend: Option<&'a str>,
    /// Whether `vcl_recv` sets a backend before it can return, so that the default one is never used.
    replaces_default: bool,
    has_returned: bool,
}

/// Records in `out` each origin's obstacle to early avoidance.
pub(super) fn find_avoidance_obstacles(tokens: &[Token], out: &mut Converted) {
    let uses = Uses::read(tokens);
    let mut directors_of = HashMap::<&str, BTreeSet<&str>>::new();
    let mut obstacles = HashMap::new();
    for (&name, director) in &uses.directors {
        let total: f64 = director.members.iter().map(|(_, weight)| weight).sum();
        for &(backend, weight) in &director.members {
            directors_of.entry(backend).or_default().insert(name);
            // The VMOD cannot see weights, so it would count this backend like any other.
            let reason = "the backend has more than half of the director's weight";
            let by_weight =
                (weight < total && weight > total / 2.0).then(|| Obstacle::new(reason, name));
            if let Some(obstacle) = Obstacle::strongest([director.obstacle.clone(), by_weight]) {
                obstacles.insert((backend, name), obstacle);
            }
        }
    }
    let mut group_sizes = HashMap::<_, usize>::new();
    for directors in directors_of.values() {
        *group_sizes.entry(directors).or_default() += 1;
    }
    let pools = uses.pools.values();
    let pooled = pools.flat_map(|pool| pool.iter().map(|name| (*name, pool.len())));
    let pool_sizes = HashMap::<_, _>::from_iter(pooled);
    for origin in &mut out.origins {
        let (name, server) = (origin.name.as_str(), &mut origin.server);
        let directors = directors_of.get(name);
        for director in directors.into_iter().flatten() {
            server.set_avoidance_obstacle(obstacles.get(&(name, *director)));
        }
        let reason = match pool_sizes.get(name) {
            Some(1) => ALONE_IN_POOL,
            Some(_) => continue,
            None if server.is_unchecked => "the backend has no probe",
            None if uses.names_directly(name) => "the VCL uses the backend without a director",
            None if directors.is_some_and(|directors| group_sizes[directors] > 1) => continue,
            None => ALONE_IN_DIRECTORS,
        };
        server.set_avoidance_obstacle(Some(&Obstacle::new(reason, "")));
    }
}

impl<'a> Uses<'a> {
    fn read(tokens: &'a [Token]) -> Self {
        let mut uses = Self::default();
        let mut subroutine = "";
        let mut depth = 0_usize;
        for statement in
            tokens.split_inclusive(|token| matches!(token.text, Text::Sign(';' | '{' | '}')))
        {
            let words = Vec::from_iter(statement.iter().filter_map(|token| match &token.text {
                Text::Word(word) => Some(word.as_str()),
                _ => None,
            }));
            match words[..] {
                ["backend", name, ..] if depth == 0 => {
                    if name == "default" || uses.default_backend.is_none() {
                        uses.default_backend = Some(name);
                    }
                }
                ["sub", name] => subroutine = name,
                _ => uses.read_statement(&words, subroutine, depth),
            }
            match statement.last().map(|token| &token.text) {
                Some(Text::Sign('{')) => depth += 1,
                Some(Text::Sign('}')) => depth = depth.saturating_sub(1),
                _ => {}
            }
        }
        uses
    }

    fn read_statement(&mut self, words: &[&'a str], subroutine: &str, depth: usize) {
        if subroutine == "vcl_recv" {
            self.has_returned |= matches!(words, ["return" | "call", ..]);
            let sets_backend = matches!(words, ["set", "req.backend_hint", ..]);
            self.replaces_default |= sets_backend && depth == 1 && !self.has_returned;
        }
        match *words {
            ["new", name, "watchfire.pool", ..] => _ = self.pools.entry(name).or_default(),
            ["new", name, class, ..] => {
                self.directors.entry(name).or_default().obstacle = find_in_class(class);
            }
            _ => {}
        }
        let mut member = None;
        for (index, word) in words.iter().enumerate() {
            let Some((object, method)) = word.split_once('.') else {
                continue;
            };
            let arguments = &words[index + 1..];
            if let Some(pool) = self.pools.get_mut(object)
                && method == "wrap"
            {
                pool.extend(find_backend(arguments));
            } else if let Some(director) = self.directors.get_mut(object) {
                if method == "add_backend" {
                    member = find_backend(arguments);
                    director
                        .members
                        .extend(member.map(|name| (name, find_weight(arguments))));
                }
                let obstacle = find_in_call(word, method, arguments);
                director.obstacle = Obstacle::strongest([director.obstacle.take(), obstacle]);
            }
        }
        self.mentioned
            .extend(words.iter().filter(|word| Some(**word) != member));
    }

    fn names_directly(&self, backend: &str) -> bool {
        // The default backend still serves fetches while it is avoided, so only a query notices that.
        let queries_default = !self.replaces_default && self.mentioned.contains("std.healthy");
        self.mentioned.contains(backend) || queries_default && self.default_backend == Some(backend)
    }
}

fn find_in_class(class: &str) -> Option<Obstacle> {
    match class {
        "directors.round_robin" | "directors.random" | "directors.shard" => None,
        "directors.hash" => Some(Obstacle::new(
            "the VMOD avoids no backend of this director",
            class,
        )),
        "directors.fallback" => Some(Obstacle::new("the director would use its backup", class)),
        _ => Some(Obstacle::unknown(class)),
    }
}

/// Returns the obstacle in the `call` of a director's `method`. `arguments` has the following words.
fn find_in_call(call: &str, method: &str, arguments: &[&str]) -> Option<Obstacle> {
    // The only duration that `add_backend` takes is a shard's `rampup`.
    let is_duration = |word: &&str| {
        word.starts_with(|c: char| c.is_ascii_digit()) && word.parse::<f64>().is_err()
    };
    match method {
        "set_rampup" => Some(Obstacle::new(SLOW_START, call)),
        "add_backend" if arguments.iter().any(is_duration) => {
            Some(Obstacle::new(SLOW_START, "rampup"))
        }
        "add_backend" | "reconfigure" => None,
        "backend" if arguments.iter().any(|word| matches!(*word, "KEY" | "BLOB")) => {
            Some(Obstacle::new(AFFINITY, call))
        }
        "backend" => arguments
            .iter()
            .find(|word| !SAFE_SELECTORS.contains(word))
            .map(|word| Obstacle::unknown(word)),
        _ => Some(Obstacle::unknown(call)),
    }
}

/// Returns the backend among the `arguments` of `add_backend` or `wrap`.
fn find_backend<'a>(arguments: &[&'a str]) -> Option<&'a str> {
    arguments
        .iter()
        .copied()
        .find(|word| *word != "backend" && !word.ends_with(".wrap"))
}

fn find_weight(arguments: &[&str]) -> f64 {
    arguments
        .iter()
        .skip(1)
        .find_map(|word| word.parse().ok())
        .unwrap_or(1.0)
}

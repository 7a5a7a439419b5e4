//! Finds the backends that a `watchfire.pool()` can avoid early.

use std::collections::{HashMap, HashSet};

use super::tokens::{Text, Token};
use crate::converted::Converted;

/// Records in `out` each origin's obstacle to early avoidance.
pub(super) fn find_avoidance_obstacles(tokens: &[Token], out: &mut Converted) {
    let mut pools = HashMap::<&str, HashSet<&str>>::new();
    let mut unsuitable = HashMap::new();
    let mut obstacles = HashMap::new();
    for statement in tokens.split(|token| matches!(token.text, Text::Sign(';' | '{' | '}'))) {
        let words = Vec::from_iter(statement.iter().filter_map(|token| match &token.text {
            Text::Word(word) if word != "backend" => Some(word.as_str()),
            _ => None,
        }));
        if let ["new", name, class, ..] = words[..] {
            match class.split_once('.') {
                Some(("watchfire", "pool")) => _ = pools.entry(name).or_default(),
                Some((_, "hash")) => _ = unsuitable.insert(name, crate::avoidance::HASHING),
                Some((_, "fallback")) => {
                    _ = unsuitable.insert(name, "the director would use its backup");
                }
                _ => {}
            }
        }
        for pair in words.windows(2) {
            if let Some(pool) = pair[0]
                .strip_suffix(".wrap")
                .and_then(|name| pools.get_mut(name))
            {
                pool.insert(pair[1]);
                let cause = words[0]
                    .strip_suffix(".add_backend")
                    .and_then(|name| unsuitable.get(name));
                obstacles.extend(cause.map(|cause| (pair[1], *cause)));
            }
        }
    }
    let pooled: HashSet<_> = pools
        .into_values()
        .filter(|pool| pool.len() > 1)
        .flatten()
        .collect();
    for origin in &mut out.origins {
        origin.server.avoidance_obstacle = match pooled.contains(&*origin.name) {
            true => obstacles.get(&*origin.name).copied(),
            false => Some("the backend shares no `watchfire.pool()` with another"),
        };
    }
}

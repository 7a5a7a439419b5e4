//! Finds the settings of a pool, without comparing its name with every literal pattern.

use std::collections::HashMap;

use glob::Pattern;
use watchfire_config::proxy_source::PoolTemplate;

pub struct PoolIndex<'a> {
    /// The first template that has each pattern, which always matches its own text.
    by_text: HashMap<&'a str, usize>,
    wildcards: Vec<(usize, &'a Pattern)>,
}

impl<'a> PoolIndex<'a> {
    pub fn new(templates: &'a [PoolTemplate]) -> Self {
        let all = templates.iter().enumerate();
        let all = all.flat_map(|(at, it)| it.patterns.iter().map(move |pattern| (at, pattern)));
        Self {
            by_text: all
                .clone()
                .rev()
                .map(|(index, pattern)| (pattern.as_str(), index))
                .collect(),
            wildcards: all
                .filter(|(_, pattern)| pattern.as_str().contains(['*', '?', '[']))
                .collect(),
        }
    }

    /// Returns the index of the first template that matches `pool`.
    pub fn find(&self, pool: &str) -> Option<usize> {
        let wildcard = self.wildcards.iter().find(|it| it.1.matches(pool));
        let literal = self.by_text.get(pool).copied();
        wildcard.map(|it| it.0).into_iter().chain(literal).min()
    }
}

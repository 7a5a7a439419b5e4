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
        let all = all.flat_map(|(index, template)| {
            template
                .patterns
                .iter()
                .map(move |pattern| (index, pattern))
        });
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
        let wildcard = self
            .wildcards
            .iter()
            .find(|(_, pattern)| pattern.matches(pool));
        wildcard
            .map(|(index, _)| index)
            .into_iter()
            .chain(self.by_text.get(pool))
            .min()
            .copied()
    }
}

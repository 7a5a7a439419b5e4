//! Verifies `agent/examples/agent.toml` against the documented defaults, which the other modules
//! verify against the parser.

use std::collections::BTreeSet;

use toml::Value;

use super::{agent_toml, origin_keys};

const EXAMPLE: &str = include_str!("../../../examples/agent.toml");

/// The comment that marks a value which is not the default.
const MARK: &str = "# example";

#[test]
fn the_example_file_marks_exactly_the_values_that_are_not_defaults() {
    let mut sections = agent_toml::documented_sections();
    let keys = sections.iter().flat_map(|(section, entries)| {
        entries
            .iter()
            .map(move |entry| format!("{section}.{}", entry.key))
    });
    let mut missing: BTreeSet<_> = keys.collect();
    sections.push(("defaults", origin_keys::documented_keys()));
    let mut section = "";
    // Prose starts with "##", and a disabled setting starts with "# ".
    for line in EXAMPLE
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with("##"))
    {
        let line = line.strip_prefix("# ").unwrap_or(line);
        if let Some(header) = line.strip_prefix('[') {
            section = header
                .strip_suffix(']')
                .expect(line)
                .trim_matches(['[', ']']);
            if section.starts_with("tenants.") {
                section = "tenants.NAME";
            }
            continue;
        }
        let (key, value) = line.trim_end_matches(MARK).split_once(" = ").expect(line);
        let value: Value = value.trim().parse().expect(line);
        let (_, entries) = sections
            .iter()
            .find(|(name, _)| *name == section)
            .expect(section);
        let entry = entries.iter().find(|entry| entry.key == key).expect(line);
        let is_default = entry.default() == Some(value);
        assert_eq!(is_default, !line.ends_with(MARK), "[{section}] {line}");
        missing.remove(&format!("{section}.{key}"));
    }
    assert!(missing.is_empty(), "the example file lacks {missing:?}");
}

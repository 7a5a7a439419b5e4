//! Builds the content of an origins file whose removals are delayed: its new text, followed by the
//! origins that it would remove. That text is a valid origins file, so it is persisted like any other.

use std::collections::HashSet;

use toml::{Table, Value};

use super::parsed::{ANNOTATIONS, FileOrigin, FileOrigins};

/// The start of the line before the origins whose removal is delayed. The line ends with the number
/// of origins, or of a proxy's pools, that the file had before the removal.
const MARKER: &str = "\n# Removals that wait for `watchfire reload --allow-removals`, of ";

/// One version of an origins file.
#[derive(Clone, Copy, Debug)]
pub struct FileVersion<'a> {
    /// The file's text.
    pub text: &'a str,
    /// The result of parsing `text`.
    pub origins: &'a FileOrigins,
}

/// Returns the size of the file before the removals that `text` delays, if it delays any.
#[must_use]
pub fn size_before_delayed_removals(text: &str) -> Option<usize> {
    text.rsplit_once(MARKER)?.1.lines().next()?.parse().ok()
}

/// Returns the text of `new`, extended with the origins of `old` whose names are in `kept`. `size`
/// is the size of the file before the removal. Returns `None` if a text is not TOML.
///
/// The caller must parse the result and compare the kept origins, because they may have depended on
/// defaults that `new` has changed.
#[must_use]
pub fn delay_removals(
    old: FileVersion<'_>,
    new: FileVersion<'_>,
    kept: &HashSet<&str>,
    size: usize,
) -> Option<String> {
    // A departed origin is still in the new text.
    let defined: HashSet<_> = new.origins.origins.iter().map(|it| &*it.name).collect();
    let mut removed: Table = old.text.parse().ok()?;
    removed.retain(|key, tables| match (key, tables) {
        ("origin" | "reference", Value::Array(tables)) => {
            let is_kept = |key: Option<&Value>| {
                key.and_then(Value::as_str)
                    .is_some_and(|it| kept.contains(it) && !defined.contains(it))
            };
            tables.retain(|it| is_kept(it.get("name").or_else(|| it.get("url"))));
            !tables.is_empty()
        }
        _ => false,
    });
    let mut annotations = new.origins.annotations.clone();
    for (group, members) in &old.origins.annotations.groups {
        if kept.contains(&**group) || members.iter().all(|it| kept.contains(&**it)) {
            (annotations.groups.entry(group.clone())).or_insert_with(|| members.clone());
        }
    }
    if let Some(departed) = &mut annotations.departed {
        departed.retain(|name, _| old.origins.has_departed(name));
    }
    if let Some(pools) = &mut annotations.pools {
        pools.extend(old.origins.pools().into_iter().flatten().cloned());
    }
    let [before, after] = [&new.origins.annotations, &annotations]
        .map(|it| format!("\n{ANNOTATIONS}{}\n", it.to_json()));
    let (text, rest) = (
        new.text.replacen(&before, &after, 1),
        format!("{MARKER}{size}\n{removed}"),
    );
    // An inline array cannot be extended, so such a file is rewritten with table headers.
    let is_inline = |line: &str| {
        let key = line.split_once('=').map(|it| it.0.trim());
        matches!(key, Some("origin" | "reference"))
    };
    match text.lines().any(is_inline) {
        true => Some(text.parse::<Table>().ok()?.to_string() + &rest),
        false => Some(text + &rest),
    }
}

impl FileOrigins {
    /// Returns the members of service discovery groups that still exist in `new` and have received
    /// another target. Their removal is part of a replacement.
    pub fn replaced_members<'a>(&'a self, new: &'a Self) -> impl Iterator<Item = &'a str> {
        let groups = self.annotations.groups.iter().filter(|(name, members)| {
            let members: HashSet<_> = members.iter().collect();
            let now = new.annotations.groups.get(*name);
            let has_returned = |name: &str| self.has_departed(name) && !new.has_departed(name);
            now.is_some_and(|now| {
                now.iter()
                    .any(|it| !members.contains(it) || has_returned(it))
            })
        });
        groups.flat_map(|(_, members)| members).map(String::as_str)
    }
}

impl FileOrigin {
    /// Returns whether `other` has the same name, checks and tenant.
    pub fn has_definition_of(&self, other: &Self) -> bool {
        (&self.name, &self.checks, &self.tenant) == (&other.name, &other.checks, &other.tenant)
    }
}

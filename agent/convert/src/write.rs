//! Writes an origins file.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::path::Path;

use super::converted::{Converted, ConvertedOrigin, Program};
use super::keys::{KeyValues, ValueId};
use super::remark::printable;
use super::value::value;

/// Returns the origins file for `converted`, which was read from the file `from` of `program`.
///
/// The keys that all origins have in common are written once, in `[defaults]`. Large values that
/// several origins inherit are written once, in a named check.
pub fn file(converted: &Converted, program: Program, from: &Path) -> String {
    let name = from.file_name().unwrap_or(from.as_os_str());
    let name = match name.to_str() {
        Some("-") => "stdin".to_owned(),
        _ => printable(&name.to_string_lossy()),
    };
    let mut text = format!(
        "# Health checks converted from {name} ({}) by `watchfire config convert`.\n\
         # The comment on each origin gives its line number in that file.\n",
        program.name()
    );
    for comment in &converted.comments {
        let _ = writeln!(text, "# {}", printable(comment));
    }
    for it in &converted.uncovered {
        let line = format!("{} is not covered, because {}.", it.server, it.cause);
        let _ = writeln!(text, "# {}", printable(&line));
    }
    let common = common(&converted.origins);
    if common.iter().next().is_some() {
        text.push_str("\n[defaults]\n");
        append_keys(&common, &mut text);
    }
    let named = NamedChecks::append(&converted.origins, &common, &mut text);
    for (index, origin) in converted.origins.iter().enumerate() {
        let location = match converted.locations.get(&index) {
            Some(location) => printable(location),
            None => format!("{name}:{}", origin.line),
        };
        text.push('\n');
        let block = table(origin, &common, &named);
        let Some(why) = &origin.disabled_reason else {
            let (head, rest) = block.split_once('\n').unwrap_or((&block, ""));
            let _ = write!(text, "{head}  # {location}\n{rest}");
            continue;
        };
        let _ = writeln!(text, "# {location}: {}", printable(why));
        for line in block.lines() {
            let _ = writeln!(text, "# {line}");
        }
    }
    text
}

/// Formats `origin` as a self-contained `[[origin]]` table, which inherits no keys.
pub(super) fn origin_alone(origin: &ConvertedOrigin) -> String {
    table(origin, &KeyValues::default(), &NamedChecks::default())
}

fn table(origin: &ConvertedOrigin, common: &KeyValues, named: &NamedChecks) -> String {
    let name = value(&origin.name.clone().into());
    let mut text = format!("[[origin]]\nname = {name}\n");
    for (index, keys) in own_keys(origin, common).enumerate() {
        if index > 0 {
            text.push_str("\n[[origin.check]]\n");
        }
        let large: Vec<_> = keys.large().collect();
        let Some(number) = named.0.get(&large) else {
            append_keys(&keys, &mut text);
            continue;
        };
        let is_small = |key: &str| large.iter().all(|(name, _)| *name != key);
        append_keys(&keys.filtered(is_small), &mut text);
        let _ = writeln!(text, "use = \"shared-{number}\"");
    }
    text
}

/// Returns the keys of `origin` that differ from `common`, followed by the keys of each check that
/// differ from the origin's.
fn own_keys<'a>(
    origin: &'a ConvertedOrigin,
    common: &KeyValues,
) -> impl Iterator<Item = KeyValues> + use<'a> {
    let checks = origin.checks.iter().map(|it| it.without(&origin.keys));
    std::iter::once(origin.keys.without(common)).chain(checks)
}

/// Maps each set of large values that occurs more than once to the number `N` of the
/// `[check.shared-N]` table that holds it.
#[derive(Default)]
struct NamedChecks(HashMap<Vec<(&'static str, ValueId)>, usize>);

impl NamedChecks {
    fn append(origins: &[ConvertedOrigin], common: &KeyValues, text: &mut String) -> Self {
        let mut uses: HashMap<_, usize> = HashMap::new();
        let mut named = Self::default();
        for keys in origins.iter().flat_map(|it| own_keys(it, common)) {
            let large: Vec<_> = keys.large().collect();
            let count = uses.entry(large.clone()).or_default();
            *count += 1;
            if *count == 2 && !large.is_empty() {
                let number = named.0.len() + 1;
                let _ = writeln!(text, "\n[check.shared-{number}]");
                let is_large = |key: &str| large.iter().any(|(name, _)| *name == key);
                append_keys(&keys.filtered(is_large), text);
                named.0.insert(large, number);
            }
        }
        named
    }
}

fn append_keys(keys: &KeyValues, text: &mut String) {
    for (key, toml) in keys.iter() {
        let _ = writeln!(text, "{key} = {}", value(toml));
    }
}

/// Returns the keys that all `origins` share, or no keys if there is only one origin. Origins that
/// are commented out are included, so that they are correct when they are uncommented.
fn common(origins: &[ConvertedOrigin]) -> KeyValues {
    if origins.len() < 2 {
        return KeyValues::default();
    }
    let mut common = KeyValues::common(origins.iter().map(|origin| &origin.keys));
    common.remove("address");
    common
}

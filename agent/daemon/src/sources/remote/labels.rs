//! Derives a pool's name and its origin keys from the labels of a target group.

use serde_json::{Map, Value as Json};
use toml::Table;
use watchfire_config::{NameTemplate, Remote, untyped};

use crate::sources::notices::Notices;

/// The origin keys that are never copied from the labels of a service discovery response.
const RESERVED_KEYS: [&str; 4] = ["name", "address", "url", "use"];

/// The minimum length of an origin key, in bytes, for which a label at edit distance 2 is reported
/// as a misspelling. For shorter keys, the limit is edit distance 1.
const LONG_KEY_BYTES: usize = 8;

/// The settings that decide which origins a list of target groups becomes. They are named like the keys of
/// `[origins.remote]`.
#[derive(Clone, Copy)]
pub struct Rules<'a> {
    pub name: Option<&'a NameTemplate>,
    pub default_port: Option<u16>,
    pub ignore_labels: &'a [String],
}

impl<'a> Rules<'a> {
    pub fn of(remote: &'a Remote) -> Self {
        Self {
            name: remote.name.as_ref(),
            default_port: remote.default_port,
            ignore_labels: remote.ignored_labels(),
        }
    }

    fn ignores(&self, label: &str) -> bool {
        self.ignore_labels.iter().any(|ignored| ignored == label)
    }
}

/// Describes the first value of a group that contains U+FFFD, which replaces undecodable input.
pub(super) fn find_undecodable(name: Option<&str>, keys: Option<&Table>) -> Option<String> {
    fn is_undecodable(value: &toml::Value) -> bool {
        match value {
            toml::Value::String(text) => text.contains(char::REPLACEMENT_CHARACTER),
            toml::Value::Array(items) => items.iter().any(is_undecodable),
            toml::Value::Table(table) => table.values().any(is_undecodable),
            _ => false,
        }
    }
    if name.is_some_and(|name| name.contains(char::REPLACEMENT_CHARACTER)) {
        return Some("the group's name".to_owned());
    }
    let (label, _) = keys?.iter().find(|(_, value)| is_undecodable(value))?;
    Some(format!("the label {label:?}"))
}

/// Returns the name of a target group, which comes from the `origins.remote.name` template or else
/// from the `name` label in `labels`.
pub(super) fn group_name(
    labels: &Map<String, Json>,
    rules: Rules<'_>,
    notices: &mut Notices,
) -> Option<String> {
    let value_of = |label: &str| match labels.get(label)? {
        Json::String(text) => Some(text.clone()).filter(|text| !text.is_empty()),
        value @ (Json::Number(_) | Json::Bool(_)) => Some(value.to_string()),
        _ => None,
    };
    match rules.name.map(|name| name.render(value_of)) {
        Some(Ok(name)) => return Some(name),
        Some(Err(label)) => notices.record_warning(&format!(
            "a group lacks the label {label:?}, so origins.remote.name does not apply to it; the \
             group is named by its name label or by its targets"
        )),
        None => {}
    }
    let is_name = labels.get("name").is_some_and(Json::is_string) && !rules.ignores("name");
    value_of("name").filter(|_| is_name)
}

/// Converts those `labels` that are named like origin keys to a table of origin settings. Warns
/// about labels that look like misspelt keys.
pub(super) fn labels_to_origin_keys(
    mut labels: Map<String, Json>,
    known_keys: &[&str],
    rules: Rules<'_>,
    notices: &mut Notices,
) -> Result<Table, String> {
    labels.retain(|label, _| !rules.ignores(label));
    let scheme = labels.get("__scheme__").and_then(Json::as_str);
    if let Some(scheme) = scheme.filter(|scheme| !["", "http", "https"].contains(scheme)) {
        notices.record_warning(&format!(
            "ignored the value {scheme:?} of the label \"__scheme__\"; use \"http\" or \"https\", or \
             set the label \"kind\""
        ));
    }
    let is_https = scheme == Some("https");
    labels.retain(|label, _| {
        if known_keys.contains(&label.as_str()) {
            return !RESERVED_KEYS.contains(&label.as_str());
        }
        let is_used = rules.name.is_some_and(|name| name.uses(label));
        if !is_used && let Some(key) = find_similar_key(label, known_keys) {
            notices.record_warning(&format!(
                "ignored the label {label:?}, which resembles the origin key \"{key}\"; correct \
                 its spelling, or add it to origins.remote.ignore_labels"
            ));
        }
        false
    });
    let mut keys =
        untyped::table_from_json(labels).map_err(|cause| format!("the label {cause}"))?;
    if is_https {
        keys.entry("kind").or_insert_with(|| "https".into());
    }
    Ok(keys)
}

/// Returns the key that `label` is probably a misspelling of.
fn find_similar_key<'a>(label: &str, known_keys: &[&'a str]) -> Option<&'a str> {
    if label.starts_with("__") {
        return None;
    }
    let label = label.to_lowercase();
    let distance = |key: &'a str| {
        let limit = 1 + usize::from(key.len() >= LONG_KEY_BYTES);
        let is_near = key.len().abs_diff(label.len()) <= limit;
        let distance = is_near.then(|| strsim::osa_distance(key, &label))?;
        (distance <= limit).then_some((distance, key))
    };
    let usable = |key: &&str| *key == "name" || !RESERVED_KEYS.contains(key);
    let keys = known_keys.iter().copied().filter(usable);
    keys.filter_map(distance).min().map(|(_, key)| key)
}

/// Returns the approximate size of the keys that `labels` give each origin of their group, in bytes.
pub(super) fn measure_keys(
    labels: &Map<String, Json>,
    known_keys: &[&str],
    rules: Rules<'_>,
) -> usize {
    let is_key = |label: &str| {
        known_keys.contains(&label) && !RESERVED_KEYS.contains(&label) && !rules.ignores(label)
    };
    let keys = labels.iter().filter(|(label, _)| is_key(label));
    keys.map(|(label, value)| label.len() + " = \n".len() + value.to_string().len())
        .sum()
}

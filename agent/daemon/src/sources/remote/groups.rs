//! Converts the target groups of a service discovery response to named origins.

use std::collections::BTreeMap;

use serde_json::{Map, Value as Json};
use toml::Table;
use watchfire_config::generated::{GeneratedFile, ValidOrigin, origin_keys};
use watchfire_config::{NameTemplate, Remote, untyped};

use super::response::{self, CORRECT_RESPONSE, TargetGroup};
use super::target::{Converter, display_target};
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

/// The valid targets of one group name, each with its origin, sorted and without duplicates.
type Targets = Vec<(String, ValidOrigin)>;

/// The remedy for a target whose origin's name is invalid or in use.
pub(super) const RENAME_GROUP: &str = "change the name of the target's group";

/// Adds the origins in the response `body` to `file`.
///
/// # Errors
///
/// Fails if `body` is not a JSON list of target groups.
pub(super) fn convert_response(
    body: &[u8],
    remote: &Remote,
    file: &mut GeneratedFile<'_>,
) -> Result<Notices, String> {
    let mut notices = Notices::default();
    let groups = response::parse_target_groups(body, &mut notices)?;
    for (name, targets) in convert_groups(groups, Rules::of(remote), file, &mut notices) {
        add_group(name.as_deref(), targets, file, &mut notices);
    }
    Ok(notices)
}

/// Validates the targets of `groups` as origins of `file`, and returns them by the name of their group.
pub(super) fn convert_groups(
    groups: Vec<TargetGroup>,
    rules: Rules<'_>,
    file: &GeneratedFile<'_>,
    notices: &mut Notices,
) -> BTreeMap<Option<String>, Targets> {
    let known_keys = origin_keys();
    // Groups with the same name are merged.
    let mut by_name = BTreeMap::<_, Targets>::new();
    for group in groups {
        if group.targets.is_empty() {
            continue;
        }
        let name = group_name(&group.labels, rules, notices);
        let keys = labels_to_origin_keys(group.labels, &known_keys, rules, notices);
        let undecodable = find_undecodable(name.as_deref(), keys.as_ref().ok());
        let mut converter = Converter {
            file,
            default_port: rules.default_port,
            notices,
        };
        let targets = by_name.entry(name).or_default();
        for target in &group.targets {
            let is_undecodable = target.contains(char::REPLACEMENT_CHARACTER);
            if let Some(value) = undecodable
                .as_deref()
                .or(is_undecodable.then_some("the target"))
            {
                let cause = format!("{value} is not valid UTF-8");
                let remedy = "encode the list of targets as UTF-8";
                (converter.notices).record_skipped_target(&display_target(target), &cause, remedy);
                continue;
            }
            match &keys {
                Ok(keys) => targets.extend(converter.convert_target(target, keys)),
                Err(cause) => {
                    converter.notices.record_skipped_target(
                        &display_target(target),
                        cause,
                        CORRECT_RESPONSE,
                    );
                }
            }
        }
    }
    for targets in by_name.values_mut() {
        // Every agent must select the same duplicate, whatever the order of its response.
        targets.sort_by(|a, b| (&a.0, a.1.text()).cmp(&(&b.0, b.1.text())));
        targets.dedup_by(|(target, origin), (kept, kept_origin)| {
            if target == kept && !origin.has_checks_of(kept_origin) {
                notices.record_skipped_target(
                    target,
                    "another group defines a different check for this target under the same name",
                    "give the groups different names with a name label or origins.remote.name",
                );
            }
            target == kept
        });
    }
    by_name
}

/// Describes the first value of a group that contains U+FFFD, which replaces undecodable input.
fn find_undecodable(name: Option<&str>, keys: Option<&Table>) -> Option<String> {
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

/// Returns the name of the table entry for `target`.
pub(super) fn name_target(group: Option<&str>, target: &str) -> String {
    group.map_or_else(|| target.to_owned(), |group| format!("{group}/{target}"))
}

/// Adds each of `targets` to `file` as the origin `GROUP/TARGET`, and defines `group` as the origin
/// group that contains them. Without a `group`, each origin is named after its target.
///
/// A group's only target is stored as the origin `GROUP`, with `GROUP/TARGET` as an alias.
/// Replacing that target therefore does not count as removing an origin.
fn add_group(
    group: Option<&str>,
    targets: Targets,
    file: &mut GeneratedFile<'_>,
    notices: &mut Notices,
) {
    let only_name = group.filter(|_| targets.len() == 1);
    let mut members = Vec::new();
    for (target, origin) in targets {
        let member = name_target(group, &target);
        match file.insert(only_name.unwrap_or(&member), origin) {
            Ok(()) => members.push(member),
            Err(cause) => notices.record_skipped_target(&target, &cause, RENAME_GROUP),
        }
    }
    if let Some(group) = group {
        file.add_group(group, members);
    }
}

/// Returns the name of a target group, which comes from the `origins.remote.name` template or else
/// from the `name` label in `labels`.
fn group_name(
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
fn labels_to_origin_keys(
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

//! Parses a response in the format of Prometheus HTTP service discovery: a JSON list of groups,
//! each with targets and labels. The parser accepts every response that Prometheus accepts.

use serde_json::{Map, Value};

use crate::sources::notices::Notices;

/// The remedy that error messages suggest if the control plane's response is invalid.
pub(super) const CORRECT_RESPONSE: &str = "correct the control plane's response";

/// The smallest useful list, for error messages.
pub(super) const EXAMPLE: &str = r#"[{"targets": ["192.0.2.10:80"], "labels": {"name": "shop"}}]"#;

/// A group of targets that share a set of labels, as in Prometheus HTTP service discovery.
#[derive(Default)]
pub(super) struct TargetGroup {
    pub(super) targets: Vec<String>,
    pub(super) labels: Map<String, Value>,
}

/// Returns the groups in `body`. Malformed groups and targets are recorded in `notices`.
///
/// # Errors
///
/// Fails if `body` is neither a JSON list of target groups nor `null`.
pub(super) fn parse_target_groups(
    body: &[u8],
    notices: &mut Notices,
) -> Result<Vec<TargetGroup>, String> {
    let document =
        parse_json(&watchfire_config::decode_text(body).0).map_err(|error| error.to_string());
    let groups = document.and_then(|document| extract_target_groups(document, notices));
    groups.map_err(|cause| {
        format!("the response is not a JSON list of target groups such as {EXAMPLE}: {cause}")
    })
}

pub(super) fn parse_json(text: &str) -> serde_json::Result<Value> {
    serde_json::from_str(text).or_else(|_| serde_json::from_str(&replace_lone_surrogates(text)))
}

/// Returns whether `document` is a list in which at least one item has the field `targets`.
pub(super) fn has_targets(document: &Value) -> bool {
    let groups = document.as_array().into_iter().flatten();
    let mut fields = groups.filter_map(Value::as_object).flat_map(Map::keys);
    fields.any(|field| field.eq_ignore_ascii_case("targets"))
}

/// Returns the groups in `document`. Malformed groups and targets are recorded in `notices`.
///
/// # Errors
///
/// Describes a `document` of another format, which must not pass for a list without targets.
pub(super) fn extract_target_groups(
    document: Value,
    notices: &mut Notices,
) -> Result<Vec<TargetGroup>, String> {
    let has_targets = has_targets(&document);
    let items = match document {
        Value::Null => Vec::new(),
        Value::Array(items) => items,
        other => return Err(format!("its top level is {}", describe_value(&other))),
    };
    let is_empty_group = |item: &Value| {
        let is_labels = |field: &String| field.eq_ignore_ascii_case("labels");
        item.as_object()
            .is_some_and(|fields| fields.keys().all(is_labels))
    };
    if !has_targets && let Some(index) = items.iter().position(|item| !is_empty_group(item)) {
        return Err(format!(
            "no item has the field \"targets\", and item {} is {}",
            index + 1,
            describe_value(&items[index])
        ));
    }
    let groups = items.into_iter().zip(1..);
    let groups = groups.filter_map(|(group, number)| parse_group(group, number, notices));
    Ok(groups.collect())
}

/// Returns the type of `value` for an error message, with the first fields of an object.
fn describe_value(value: &Value) -> String {
    const FIELDS_SHOWN: usize = 4;
    match value {
        Value::Object(fields) if fields.is_empty() => "an empty object".to_owned(),
        Value::Object(fields) => {
            let names = fields.keys().take(FIELDS_SHOWN);
            let names = Vec::from_iter(names.map(|name| format!("{:?}", format!("{name:.40}"))));
            let more = if fields.len() > FIELDS_SHOWN {
                " and more"
            } else {
                ""
            };
            format!("an object with {}{more}", names.join(", "))
        }
        Value::Array(_) => "a list".to_owned(),
        Value::Null => "null".to_owned(),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => "a single value".to_owned(),
    }
}

fn parse_group(value: Value, number: usize, notices: &mut Notices) -> Option<TargetGroup> {
    let position = format!("group {number}");
    let Value::Object(fields) = value else {
        notices.record_skipped_target(&position, "it is not a JSON object", CORRECT_RESPONSE);
        return None;
    };
    let mut group = TargetGroup::default();
    for (field, value) in fields {
        match (field.to_lowercase().as_str(), value) {
            ("targets" | "labels", Value::Null) => {}
            ("labels", Value::Object(labels)) => group.labels.extend(labels),
            ("targets", Value::Array(targets)) => {
                for target in targets {
                    match target {
                        Value::String(text) => group.targets.push(text.trim().to_owned()),
                        _ => notices.record_skipped_target(
                            &format!("a target of {position}"),
                            "it is not a string",
                            CORRECT_RESPONSE,
                        ),
                    }
                }
            }
            ("targets" | "labels", _) => {
                let cause = "\"targets\" must be a list, and \"labels\" must be an object";
                notices.record_skipped_target(&position, cause, CORRECT_RESPONSE);
                return None;
            }
            _ => notices.record_warning(&format!(
                "ignored the field {field:?}; a group has only \"targets\" and \"labels\""
            )),
        }
    }
    Some(group)
}

/// Replaces each `\uXXXX` escape of an unpaired surrogate with that of U+FFFD, as Prometheus does.
fn replace_lone_surrogates(mut text: &str) -> String {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let mut result = String::with_capacity(text.len());
    while let Some(start) = text.find('\\') {
        result += &text[..start];
        text = &text[start..];
        let (length, is_lone) = match (unit(text), text.get(6..).and_then(unit)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => (12, false),
            (Some(0xd800..=0xdfff), _) => (6, true),
            _ => (1 + usize::from(text.starts_with("\\\\")), false),
        };
        result += if is_lone { "\\ufffd" } else { &text[..length] };
        text = &text[length..];
    }
    result + text
}

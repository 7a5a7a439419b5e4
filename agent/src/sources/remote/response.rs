//! Parses a response in the format of Prometheus HTTP service discovery: a JSON list of groups,
//! each with targets and labels. The parser accepts every response that Prometheus accepts.

use serde_json::{Map, Value};

use crate::sources::notices::Notices;

/// The remedy that error messages suggest if the control plane's response is invalid.
pub(super) const CORRECT_RESPONSE: &str = "correct the control plane's response";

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
/// Fails if `body` is neither a JSON list nor `null`.
pub(super) fn parse_target_groups(
    body: &[u8],
    notices: &mut Notices,
) -> Result<Vec<TargetGroup>, String> {
    let text = String::from_utf8_lossy(body);
    // RFC 8259, section 8.1, allows a parser to ignore a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    let groups = serde_json::from_str::<Option<Vec<Value>>>(text)
        .or_else(|_| serde_json::from_str(&replace_lone_surrogates(text)))
        .map_err(|error| {
            format!(
                "the response is not a JSON list of target groups such as [{{\"targets\": \
                 [\"192.0.2.10:80\"], \"labels\": {{\"name\": \"shop-1\"}}}}]: {error}"
            )
        })?;
    let groups = groups.into_iter().flatten().zip(1..);
    let groups = groups.filter_map(|(group, number)| parse_group(group, number, notices));
    Ok(groups.collect())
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

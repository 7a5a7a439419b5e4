//! Parses a response in the format of Prometheus HTTP service discovery: a JSON list of groups,
//! each with targets and labels. The parser accepts every response that Prometheus accepts.
//!
//! A tree of JSON values can be 80 times as large as its text, so only the labels of one group are
//! ever held in that form.

use std::borrow::Cow;
use std::fmt;

use serde::Deserializer as _;
use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::limits::{DISCOVERY_GROUPS, DISCOVERY_LABELS_BYTES};

/// The remedy that error messages suggest if the control plane's response is invalid.
pub(super) const CORRECT_RESPONSE: &str = "correct the control plane's response";

/// The smallest useful list, for error messages.
pub(super) const EXAMPLE: &str = r#"[{"targets": ["192.0.2.10:80"], "labels": {"name": "shop"}}]"#;

/// The number of an object's fields that a message names.
const FIELDS_SHOWN: usize = 4;

/// A valid JSON text.
pub(super) struct Document<'a>(Cow<'a, str>);

/// A group of targets that share a set of labels, as in Prometheus HTTP service discovery.
#[derive(Default)]
pub(super) struct TargetGroup<'a> {
    /// The group's position in the list, counted from 1.
    pub(super) number: usize,
    targets: &'a str,
    pub(super) labels: Map<String, Value>,
    /// The reason why the group is malformed, if it is.
    pub(super) defect: Option<&'static str>,
    /// The first fields that are neither `targets` nor `labels`.
    pub(super) unknown_fields: Vec<String>,
}

impl<'a> Document<'a> {
    /// Parses the `body` of a response.
    ///
    /// # Errors
    ///
    /// Fails if `body` is neither a JSON list of target groups nor `null`.
    pub(super) fn from_response(body: &'a [u8]) -> Result<Self, String> {
        let document = Self::new(watchfire_config::decode_text(body).0);
        let document = document.map_err(|error| error.to_string());
        let document = document.and_then(|it| it.validate_shape().map(|()| it));
        document.map_err(|cause| {
            format!("the response is not a JSON list of target groups such as {EXAMPLE}: {cause}")
        })
    }

    pub(super) fn new(text: Cow<'a, str>) -> serde_json::Result<Self> {
        serde_json::from_str::<IgnoredAny>(&text)?;
        Ok(Self(match text.contains("\\u") {
            true => replace_lone_surrogates(&text).into(),
            false => text,
        }))
    }

    pub(super) fn into_owned(self) -> Document<'static> {
        Document(self.0.into_owned().into())
    }

    /// Returns whether this is a list in which at least one item has the field `targets`.
    pub(super) fn has_targets(&self) -> bool {
        let mut is_found = false;
        for_each_item(&self.0, |item| {
            if !is_found {
                for_each_field(item, |field, _| {
                    is_found |= field.eq_ignore_ascii_case("targets");
                });
            }
        });
        is_found
    }

    /// Describes a document of another format, which must not pass for a list without targets.
    pub(super) fn validate_shape(&self) -> Result<(), String> {
        let text = self.0.trim();
        if text != "null" && !text.starts_with('[') {
            return Err(format!("its top level is {}", describe_value(text)));
        }
        let items = serde_json::from_str::<Vec<IgnoredAny>>(text);
        if items.is_ok_and(|items| items.len() > DISCOVERY_GROUPS) {
            return Err(format!("it has more than {DISCOVERY_GROUPS} items"));
        }
        if self.has_targets() {
            return Ok(());
        }
        let (mut result, mut number) = (Ok(()), 0);
        for_each_item(text, |item| {
            number += 1;
            let mut is_empty_group = item.starts_with('{');
            if result.is_ok() {
                for_each_field(item, |field, _| {
                    is_empty_group &= field.eq_ignore_ascii_case("labels");
                });
            }
            if result.is_ok() && !is_empty_group {
                result = Err(format!(
                    "no item has the field \"targets\", and item {number} is {}",
                    describe_value(item)
                ));
            }
        });
        result
    }

    /// Calls `visit` with each item of the list.
    pub(super) fn for_each_group(&self, mut visit: impl FnMut(TargetGroup<'_>)) {
        let mut number = 0;
        for_each_item(&self.0, |item| {
            number += 1;
            visit(TargetGroup::parse(item, number));
        });
    }
}

impl<'a> TargetGroup<'a> {
    fn parse(text: &'a str, number: usize) -> Self {
        let mut group = Self {
            number,
            defect: (!text.starts_with('{')).then_some("it is not a JSON object"),
            ..Self::default()
        };
        for_each_field(text, |field, value| match &*field.to_lowercase() {
            "targets" | "labels" if value == "null" => {}
            "targets" if value.starts_with('[') => group.targets = value,
            "targets" => group.defect = Some("\"targets\" must be a list"),
            "labels" if value.len() > DISCOVERY_LABELS_BYTES => {
                group.defect = Some("its labels exceed 1 MiB");
            }
            "labels" => match serde_json::from_str(value) {
                Ok(labels) => group.labels = labels,
                Err(_) => group.defect = Some("\"labels\" must be an object"),
            },
            _ if group.unknown_fields.len() < FIELDS_SHOWN => group.unknown_fields.push(field),
            _ => {}
        });
        group
    }

    pub(super) fn has_targets(&self) -> bool {
        let items = self.targets.strip_prefix('[');
        items.is_some_and(|items| !items.trim_start().starts_with(']'))
    }

    /// Calls `visit` with each target, or with `None` for one that is not a string.
    pub(super) fn for_each_target(&self, mut visit: impl FnMut(Option<&str>)) {
        for_each_item(self.targets, |item| {
            let target = item
                .starts_with('"')
                .then(|| serde_json::from_str::<Text<'_>>(item));
            visit(target.and_then(Result::ok).as_ref().map(|it| it.0.trim()));
        });
    }
}

/// A JSON string, which is copied only if it has escapes.
#[derive(serde::Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// Calls `visit` with the text of each item, if the valid JSON `text` is a list.
fn for_each_item<'a>(text: &'a str, mut visit: impl FnMut(&'a str)) {
    if text.trim_start().starts_with('[') {
        let children = Children(|_, item| visit(item));
        let _ = serde_json::Deserializer::from_str(text).deserialize_seq(children);
    }
}

/// Calls `visit` with the name and the text of each field, if the valid JSON `text` is an object.
fn for_each_field<'a>(text: &'a str, visit: impl FnMut(String, &'a str)) {
    if text.starts_with('{') {
        let _ = serde_json::Deserializer::from_str(text).deserialize_map(Children(visit));
    }
}

/// Passes the unparsed children of a list or an object to a function. An item has an empty name.
struct Children<F>(F);

impl<'a, F: FnMut(String, &'a str)> Visitor<'a> for Children<F> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list or an object")
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element::<&RawValue>()? {
            self.0(String::new(), item.get());
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut fields: A) -> Result<(), A::Error> {
        while let Some((name, value)) = fields.next_entry::<_, &RawValue>()? {
            self.0(name, value.get());
        }
        Ok(())
    }
}

/// Returns the type of the JSON value `text` for an error message, with the first fields of an object.
fn describe_value(text: &str) -> String {
    let (mut names, mut more) = (Vec::new(), "");
    for_each_field(text, |name, _| match names.len() < FIELDS_SHOWN {
        true => names.push(format!("{:?}", format!("{name:.40}"))),
        false => more = " and more",
    });
    match text.chars().next() {
        Some('{') if names.is_empty() => "an empty object".to_owned(),
        Some('{') => format!("an object with {}{more}", names.join(", ")),
        Some('[') => "a list".to_owned(),
        Some('n') => "null".to_owned(),
        _ => "a single value".to_owned(),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_refused_above_the_limit_of_groups() {
        let list = |groups: usize| format!(r#"[{{"targets":[]}}{}]"#, ",{}".repeat(groups - 1));
        assert!(Document::from_response(list(DISCOVERY_GROUPS).as_bytes()).is_ok());
        let error = Document::from_response(list(DISCOVERY_GROUPS + 1).as_bytes()).err();
        assert!(error.unwrap().ends_with("it has more than 1000000 items"));
    }
}

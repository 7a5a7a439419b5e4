//! The rules for the headers and the body of a response.

use core::fmt;

use crate::encoding::CanonicalWriter;
use crate::keys::{KeyError, KeyValue, Keys};
use crate::limits::RULES;
use crate::pattern::Pattern;

/// The UTF-8 byte order mark, which a JSON parser may ignore (RFC 8259, section 8.1).
const BOM: &[u8] = b"\xef\xbb\xbf";

/// A rule that a response header must be present, equal a value, or match a regular expression.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HeaderRule {
    name: String,
    condition: HeaderCondition,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum HeaderCondition {
    Present,
    Equals(String),
    Matches(Pattern),
}

impl HeaderRule {
    /// Parses the header rules in `key`. Its table maps each header name to `true` (present), to a
    /// string (equal), or to a regular expression with the prefix `~`.
    ///
    /// # Errors
    ///
    /// Fails if the value is not such a table, or if a name or an expression is invalid.
    pub(super) fn from_keys(keys: &mut dyn Keys, key: &'static str) -> Result<Vec<Self>, KeyError> {
        let hint = "use a table such as { \"X-Ready\" = \"yes\", \"X-Build\" = true, \"Server\" = \
            \"~^nginx\" }";
        let entries = match keys.take(key) {
            None => return Ok(Vec::new()),
            Some(KeyValue::Table(entries)) if entries.len() <= RULES => entries,
            Some(KeyValue::Table(_)) => {
                return Err(KeyError::new(
                    key,
                    format!("{key} has more than {RULES} headers"),
                    "remove some of the headers",
                ));
            }
            Some(_) => return Err(KeyError::new(key, format!("{key} must be a table"), hint)),
        };
        entries
            .into_iter()
            .map(|(name, value)| {
                let condition = match value {
                    KeyValue::Flag(true) => HeaderCondition::Present,
                    KeyValue::Text(text) => match text.strip_prefix('~') {
                        Some(pattern) => HeaderCondition::Matches(Pattern::new(key, pattern)?),
                        None => HeaderCondition::Equals(text),
                    },
                    _ => {
                        let message =
                            format!("{key}: the value of \"{name}\" must be true or a string");
                        return Err(KeyError::new(key, message, hint));
                    }
                };
                if !super::header::is_valid_header_name(&name) {
                    let message = format!("{key}: \"{name}\" is not a valid header name");
                    return Err(KeyError::new(key, message, hint));
                }
                Ok(Self {
                    name: name.to_ascii_lowercase(),
                    condition,
                })
            })
            .collect()
    }

    /// Returns `true` if the header with `name` and `value` satisfies this rule.
    pub(super) fn is_satisfied_by(&self, name: &[u8], value: &[u8]) -> bool {
        name.eq_ignore_ascii_case(self.name.as_bytes())
            && match &self.condition {
                HeaderCondition::Present => true,
                HeaderCondition::Equals(text) => value.trim_ascii() == text.as_bytes(),
                HeaderCondition::Matches(pattern) => pattern.is_match(value.trim_ascii()),
            }
    }

    pub(super) fn write_canonical(&self, out: &mut CanonicalWriter) {
        out.write_str(&self.name);
        match &self.condition {
            HeaderCondition::Present => out.write_byte(0),
            HeaderCondition::Equals(text) => out.write_variant(1, text),
            HeaderCondition::Matches(pattern) => out.write_variant(2, pattern.as_str()),
        }
    }
}

impl fmt::Display for HeaderRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.condition {
            HeaderCondition::Present => write!(f, "{}", self.name),
            HeaderCondition::Equals(text) => write!(f, "{}: {text}", self.name),
            HeaderCondition::Matches(pattern) => write!(f, "{} ~ {}", self.name, pattern.as_str()),
        }
    }
}

/// A rule for the inspected beginning of a response body.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BodyRule {
    /// The body contains this string.
    Contains(String),
    /// The body matches this regular expression.
    Matches(Pattern),
    /// The body is JSON and has a given value at a given location.
    Json {
        /// The JSON pointer (RFC 6901), such as `/status`.
        pointer: String,
        /// The expected value, serialized as JSON.
        value: String,
    },
}

impl BodyRule {
    /// Parses the keys `expect_body`, `expect_body_regex` and `expect_json`.
    ///
    /// # Errors
    ///
    /// Fails if the value of one of these keys is invalid.
    pub(super) fn from_keys(keys: &mut dyn Keys) -> Result<Vec<Self>, KeyError> {
        let mut rules = Vec::new();
        let some = |text: String, key| {
            if text.is_empty() {
                let message = format!("{key} is empty, so it would match every body");
                return Err(KeyError::new(key, message, "remove the key"));
            }
            Ok(text)
        };
        if let Some(text) = crate::keys::text(keys, "expect_body")? {
            rules.push(Self::Contains(some(text, "expect_body")?));
        }
        if let Some(text) = crate::keys::text(keys, "expect_body_regex")? {
            let text = some(text, "expect_body_regex")?;
            rules.push(Self::Matches(Pattern::new("expect_body_regex", &text)?));
        }
        let hint =
            "use a table that maps JSON pointers to values, such as { \"/status\" = \"ok\" }";
        let pointers = match keys.take("expect_json") {
            None => Vec::new(),
            Some(KeyValue::Table(pointers)) if pointers.len() <= RULES => pointers,
            Some(_) => {
                let message =
                    format!("expect_json must be a table of at most {RULES} JSON pointers");
                return Err(KeyError::new("expect_json", message, hint));
            }
        };
        for (pointer, value) in pointers {
            let value = match value {
                KeyValue::Text(text) => serde_json::Value::from(text),
                KeyValue::Number(number) => serde_json::Value::from(number),
                KeyValue::Flag(flag) => serde_json::Value::from(flag),
                KeyValue::List(_) | KeyValue::Table(_) | KeyValue::Other(_) => {
                    let message = format!(
                        "expect_json: the value of \"{pointer}\" must be a string, an integer \
                        or a boolean"
                    );
                    return Err(KeyError::new("expect_json", message, hint));
                }
            };
            if !pointer.is_empty() && !pointer.starts_with('/') {
                let message = format!("expect_json: \"{pointer}\" does not start with \"/\"");
                return Err(KeyError::new("expect_json", message, hint));
            }
            let value = value.to_string();
            rules.push(Self::Json { pointer, value });
        }
        Ok(rules)
    }

    /// Returns `true` if `body` satisfies this rule.
    pub(super) fn is_satisfied_by(&self, body: &[u8]) -> bool {
        match self {
            Self::Contains(text) => contains_bytes(body, text.as_bytes()),
            Self::Matches(pattern) => pattern.is_match(body),
            Self::Json { pointer, value } => {
                let body = body.strip_prefix(BOM).unwrap_or(body);
                let Ok(json) = serde_json::from_slice::<serde_json::Value>(body) else {
                    return false;
                };
                json.pointer(pointer).is_some_and(|found| {
                    // 1.0 and 1 are the same number.
                    let same = found.is_f64() && found.as_f64() == value.parse().ok();
                    let written = found.to_string();
                    same || written == *value
                })
            }
        }
    }

    pub(super) fn write_canonical(&self, out: &mut CanonicalWriter) {
        match self {
            Self::Contains(text) => out.write_variant(0, text),
            Self::Matches(pattern) => out.write_variant(1, pattern.as_str()),
            Self::Json { pointer, value } => {
                out.write_variant(2, pointer);
                out.write_str(value);
            }
        }
    }
}

fn contains_bytes(body: &[u8], text: &[u8]) -> bool {
    text.is_empty() || body.windows(text.len()).any(|part| part == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct SingleKey(&'static str, Option<KeyValue>);

    impl Keys for SingleKey {
        fn take(&mut self, key: &'static str) -> Option<KeyValue> {
            (key == self.0).then(|| self.1.take()).flatten()
        }
    }

    fn make_table(entries: &[(&str, KeyValue)]) -> Option<KeyValue> {
        let entries = entries
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.clone()));
        Some(KeyValue::Table(entries.collect()))
    }

    #[test]
    fn header_rules_match_by_presence_value_or_regex() {
        let text = |text: &str| KeyValue::Text(text.to_owned());
        let value = make_table(&[
            ("X-There", KeyValue::Flag(true)),
            ("X-Ready", text("yes")),
            ("Server", text("~^nginx/[0-9.]+$")),
        ]);
        let rules = HeaderRule::from_keys(&mut SingleKey("h", value), "h").unwrap();
        assert!(rules[0].is_satisfied_by(b"x-there", b""));
        assert!(rules[1].is_satisfied_by(b"X-READY", b" yes "));
        assert!(!rules[1].is_satisfied_by(b"X-Ready", b"yes!"));
        assert!(rules[2].is_satisfied_by(b"server", b"nginx/1.27"));
        assert!(!rules[2].is_satisfied_by(b"server", b"apache"));
        for value in [
            make_table(&[("a b", KeyValue::Flag(true))]),
            make_table(&[("a", KeyValue::Flag(false))]),
            make_table(&[("a", text("~("))]),
            Some(text("a")),
        ] {
            assert!(HeaderRule::from_keys(&mut SingleKey("h", value), "h").is_err());
        }
    }

    #[test]
    fn body_rules_match_by_substring_or_json_pointer() {
        let json = make_table(&[
            ("/status", KeyValue::Text("ok".to_owned())),
            ("/db/0/up", KeyValue::Flag(true)),
            ("/n", KeyValue::Number(7)),
        ]);
        let rules = BodyRule::from_keys(&mut SingleKey("expect_json", json)).unwrap();
        let body = br#"{"status": "ok", "db": [{"up": true}], "n": 7}"#;
        assert!(rules.iter().all(|rule| rule.is_satisfied_by(body)));
        assert!(
            rules
                .iter()
                .all(|rule| !rule.is_satisfied_by(b"{}") && !rule.is_satisfied_by(b"<html>"))
        );
        let other = br#"{"status": "ok", "db": [{"up": true}], "n": 7.0}"#;
        assert!(rules.iter().all(|rule| rule.is_satisfied_by(other)));
        let deep = format!("{}1{}", "[".repeat(10_000), "]".repeat(10_000));
        assert!(!rules[0].is_satisfied_by(deep.as_bytes()));
        let rule = BodyRule::Contains("all well".to_owned());
        assert!(rule.is_satisfied_by(b"today all well.") && !rule.is_satisfied_by(b"all ill"));
    }
}

//! Typed access to the configuration keys of a check, independent of the file format.
//!
//! Each check kind and stream layer consumes the keys that it supports. The configuration parser
//! rejects any key that is left over, so that an operator cannot mistake an ignored key for an
//! active one.

use core::time::Duration;

/// The value of a configuration key.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyValue {
    /// A string.
    Text(String),
    /// A boolean.
    Flag(bool),
    /// An integer.
    Number(i64),
    /// An ordered list of values.
    List(Vec<KeyValue>),
    /// An ordered list of named values.
    Table(Vec<(String, KeyValue)>),
    /// A value of a type that no key accepts, with the type's name for error messages.
    Other(&'static str),
}

impl KeyValue {
    const fn type_name(&self) -> &'static str {
        match self {
            Self::Text(_) => "a string",
            Self::Flag(_) => "a boolean",
            Self::Number(_) => "a number",
            Self::List(_) => "a list",
            Self::Table(_) => "a table",
            Self::Other(message) => message,
        }
    }
}

/// A source of configuration keys for one check.
pub trait Keys {
    /// Returns the value of `key`, if it is set, and marks the key as consumed.
    fn take(&mut self, key: &'static str) -> Option<KeyValue>;
}

/// A configuration error that names the invalid key, the problem and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}; {hint}")]
pub struct KeyError {
    /// The key that the operator must change.
    pub key: &'static str,
    /// The description of the problem.
    pub message: String,
    /// The suggested remedy.
    pub hint: String,
}

impl KeyError {
    /// Creates an error for `key` from the problem `message` and the remedy `hint`.
    pub fn new(key: &'static str, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self {
            key,
            message: message.into(),
            hint: hint.into(),
        }
    }

    fn wrong_type(key: &'static str, value: &KeyValue, wanted: &str) -> Self {
        let message = format!("{key} is {}, but must be {wanted}", value.type_name());
        Self::new(key, message, format!("set the key to {wanted}"))
    }
}

/// Consumes `key` and returns its string value, or `None` if the key is not set.
///
/// # Errors
///
/// Fails if the value is not a string.
pub fn text(keys: &mut dyn Keys, key: &'static str) -> Result<Option<String>, KeyError> {
    match keys.take(key) {
        None => Ok(None),
        Some(KeyValue::Text(text)) => Ok(Some(text)),
        Some(other) => Err(KeyError::wrong_type(key, &other, "a quoted string")),
    }
}

/// Returns the value of a key that lists HTTP status codes, as comma-separated text. The value can
/// be a string, a number, or a list of these.
pub(crate) fn read_status_list(
    keys: &mut dyn Keys,
    key: &'static str,
) -> Result<Option<String>, KeyError> {
    let entry = |value| match value {
        KeyValue::Text(text) => Ok(text),
        KeyValue::Number(code) => Ok(code.to_string()),
        other => Err(KeyError::wrong_type(
            key,
            &other,
            "a status code, a string such as \"200-299\", or a list of these",
        )),
    };
    let join = |value| match value {
        KeyValue::List(list) => {
            let entries: Result<Vec<_>, _> = list.into_iter().map(entry).collect();
            Ok(entries?.join(", "))
        }
        single => entry(single),
    };
    keys.take(key).map(join).transpose()
}

/// Consumes `key` and returns its boolean value, or `None` if the key is not set.
///
/// # Errors
///
/// Fails if the value is not a boolean.
pub fn flag(keys: &mut dyn Keys, key: &'static str) -> Result<Option<bool>, KeyError> {
    match keys.take(key) {
        None => Ok(None),
        Some(KeyValue::Flag(flag)) => Ok(Some(flag)),
        Some(other) => Err(KeyError::wrong_type(key, &other, "true or false")),
    }
}

/// Consumes `key` and returns its integer value, or `None` if the key is not set.
///
/// # Errors
///
/// Fails if the value is not an integer in `low..=high`.
pub fn number(
    keys: &mut dyn Keys,
    key: &'static str,
    low: i64,
    high: i64,
) -> Result<Option<i64>, KeyError> {
    match keys.take(key) {
        None => Ok(None),
        Some(KeyValue::Number(number)) if (low..=high).contains(&number) => Ok(Some(number)),
        Some(KeyValue::Number(number)) => Err(KeyError::new(
            key,
            format!("{key} = {number} is out of range"),
            format!("use a value from {low} to {high}"),
        )),
        Some(other) => Err(KeyError::wrong_type(key, &other, "an integer")),
    }
}

/// Consumes `key` and returns the value that `words` associates with its string, ignoring letter
/// case. Returns `None` if the key is not set.
///
/// # Errors
///
/// Fails if the value is not one of the strings in `words`.
pub fn choice<T: Copy>(
    keys: &mut dyn Keys,
    key: &'static str,
    words: &[(&str, T)],
) -> Result<Option<T>, KeyError> {
    let Some(text) = text(keys, key)? else {
        return Ok(None);
    };
    if let Some((_, meaning)) = words.iter().find(|it| it.0.eq_ignore_ascii_case(&text)) {
        return Ok(Some(*meaning));
    }
    let listed: Vec<String> = words
        .iter()
        .map(|(word, _)| format!("\"{word}\""))
        .collect();
    Err(KeyError::new(
        key,
        format!("{key} = \"{text}\" is not a valid value"),
        format!("use one of {}", listed.join(", ")),
    ))
}

/// Consumes `key` and returns its table of strings as name-value pairs, or `None` if the key is not
/// set.
///
/// # Errors
///
/// Fails if the value is not a table of strings.
pub(crate) fn string_table(
    keys: &mut dyn Keys,
    key: &'static str,
) -> Result<Option<Vec<(String, String)>>, KeyError> {
    let wanted = "a table of strings, such as { \"Name\" = \"value\" }";
    match keys.take(key) {
        None => Ok(None),
        Some(KeyValue::Table(entries)) => entries
            .into_iter()
            .map(|(name, value)| match value {
                KeyValue::Text(text) => Ok((name, text)),
                other => Err(KeyError::wrong_type(key, &other, wanted)),
            })
            .collect::<Result<_, _>>()
            .map(Some),
        Some(other) => Err(KeyError::wrong_type(key, &other, wanted)),
    }
}

/// Consumes `key` and parses a duration such as `"500ms"`, `"2s"` or `"1m"`. Returns `None` if the
/// key is not set.
///
/// # Errors
///
/// Fails unless the value is a positive integer followed by one of these units.
pub fn duration(keys: &mut dyn Keys, key: &'static str) -> Result<Option<Duration>, KeyError> {
    let Some(text) = text(keys, key)? else {
        return Ok(None);
    };
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let digits = &text[..text.len() - unit.len()];
    let factor = match unit.trim() {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        _ => 0,
    };
    match digits.parse::<u32>() {
        Ok(count) if count > 0 && factor > 0 => {
            Ok(Some(Duration::from_millis(u64::from(count) * factor)))
        }
        _ => Err(KeyError::new(
            key,
            format!("{key} = \"{text}\" is not a valid duration"),
            "use a number with a unit, such as \"300ms\" or \"2s\"",
        )),
    }
}

//! The keys of a check's definition, as whoever reads a configuration offers
//! them: each kind and layer takes those that it knows.
//!
//! A key that nobody took belongs to nothing that is probed. Whoever reads the
//! configuration refuses it at its place, so that nobody believes a path to be
//! watched that is not.

use core::time::Duration;

/// A value of a key.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyValue {
    /// A text.
    Text(String),
    /// Yes or no.
    Flag(bool),
    /// A whole number.
    Number(i64),
    /// Several values, in order.
    List(Vec<KeyValue>),
    /// Values by name, in order.
    Table(Vec<(String, KeyValue)>),
    /// What no key is, in words.
    Other(&'static str),
}

impl KeyValue {
    const fn what(&self) -> &'static str {
        match self {
            Self::Text(_) => "a string",
            Self::Flag(_) => "a boolean",
            Self::Number(_) => "a number",
            Self::List(_) => "a list",
            Self::Table(_) => "a table",
            Self::Other(what) => what,
        }
    }
}

/// Where a definition's keys come from.
pub trait Keys {
    /// The value of a key, which counts as taken from then on.
    fn take(&mut self, key: &'static str) -> Option<KeyValue>;
}

/// What is wrong with a key, and the way out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}; {hint}")]
pub struct KeyError {
    /// Which key is to be changed.
    pub key: &'static str,
    /// What is wrong.
    pub what: String,
    /// What to do about it.
    pub hint: String,
}

impl KeyError {
    /// An error of a key.
    pub fn new(key: &'static str, what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self {
            key,
            what: what.into(),
            hint: hint.into(),
        }
    }

    fn of_type(key: &'static str, value: &KeyValue, wanted: &str) -> Self {
        let what = format!("{key} is {}, but must be {wanted}", value.what());
        Self::new(key, what, format!("set the key to {wanted}"))
    }
}

/// The text of a key.
///
/// # Errors
///
/// It is no text.
pub fn text(keys: &mut dyn Keys, key: &'static str) -> Result<Option<String>, KeyError> {
    match keys.take(key) {
        None => Ok(None),
        Some(KeyValue::Text(text)) => Ok(Some(text)),
        Some(other) => Err(KeyError::of_type(key, &other, "a quoted string")),
    }
}

/// Returns the value of a key that lists HTTP status codes, as comma-separated text. The value can
/// be a string, a number, or a list of these.
pub(crate) fn status_list(
    keys: &mut dyn Keys,
    key: &'static str,
) -> Result<Option<String>, KeyError> {
    let entry = |value| match value {
        KeyValue::Text(text) => Ok(text),
        KeyValue::Number(code) => Ok(code.to_string()),
        other => Err(KeyError::of_type(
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

/// The flag of a key.
///
/// # Errors
///
/// It is neither true nor false.
pub fn flag(keys: &mut dyn Keys, key: &'static str) -> Result<Option<bool>, KeyError> {
    match keys.take(key) {
        None => Ok(None),
        Some(KeyValue::Flag(flag)) => Ok(Some(flag)),
        Some(other) => Err(KeyError::of_type(key, &other, "true or false")),
    }
}

/// The number of a key.
///
/// # Errors
///
/// It is no whole number, or out of the bounds given.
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
        Some(other) => Err(KeyError::of_type(key, &other, "an integer")),
    }
}

/// Returns the meaning of the key's value, which must be one of `words` in any letter case.
///
/// # Errors
///
/// It is none of them.
pub fn word<T: Copy>(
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

/// The texts of a key, by name: a table of texts.
///
/// # Errors
///
/// It is no such table.
pub fn texts(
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
                other => Err(KeyError::of_type(key, &other, wanted)),
            })
            .collect::<Result<_, _>>()
            .map(Some),
        Some(other) => Err(KeyError::of_type(key, &other, wanted)),
    }
}

/// The duration of a key, in whole milliseconds: `"500ms"`, `"2s"`, `"1m"`.
///
/// # Errors
///
/// It is no such text.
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

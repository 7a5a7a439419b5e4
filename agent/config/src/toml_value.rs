//! Converts TOML values for the check parsers, and measures their size.

use toml::Value as Toml;
use watchfire_probe_core::keys::KeyValue;

/// Converts a TOML value to the [`KeyValue`] that the check parsers accept.
pub fn to_key_value(toml: &Toml) -> KeyValue {
    match toml {
        Toml::String(text) => KeyValue::Text(text.clone()),
        Toml::Boolean(flag) => KeyValue::Flag(*flag),
        Toml::Integer(number) => KeyValue::Number(*number),
        Toml::Array(list) => KeyValue::List(list.iter().map(to_key_value).collect()),
        Toml::Table(table) => {
            let convert = |(name, part): (&String, &Toml)| (name.clone(), to_key_value(part));
            KeyValue::Table(table.iter().map(convert).collect())
        }
        Toml::Float(_) => KeyValue::Other("a float"),
        Toml::Datetime(_) => KeyValue::Other("a date"),
    }
}

/// Returns the total length of all strings in `value`, in bytes.
pub(super) fn total_string_bytes(value: &KeyValue) -> usize {
    match value {
        KeyValue::Text(text) => text.len(),
        KeyValue::List(list) => list.iter().map(total_string_bytes).sum(),
        KeyValue::Table(table) => table
            .iter()
            .map(|(name, it)| name.len() + total_string_bytes(it))
            .sum(),
        KeyValue::Flag(_) | KeyValue::Number(_) | KeyValue::Other(_) => 0,
    }
}

//! Converts origin keys from JSON or from untyped strings into TOML values.

use serde_json::Value as Json;
use toml::{Table, Value as Toml};

/// The origin keys whose value is an integer.
const NUMBERS: [&str; 7] = [
    "dscp",
    "fall",
    "mark",
    "rise",
    "threshold",
    "verify_depth",
    "window",
];

/// The origin keys whose value is a boolean.
const FLAGS: [&str; 8] = [
    "avoid",
    "half_open",
    "sni",
    "starttls",
    "tls_hybrid_first",
    "tls_resumption",
    "verify",
    "verify_name",
];

/// Converts `text` to the TOML type that `key` expects, because service discovery labels are always
/// strings. If the conversion fails, the value stays a string, and the origin parser rejects it.
pub(crate) fn typed_value_from_text(key: &str, text: String) -> Toml {
    let typed = if NUMBERS.contains(&key) {
        text.parse().ok().map(Toml::Integer)
    } else if FLAGS.contains(&key) {
        text.parse().ok().map(Toml::Boolean)
    } else {
        None
    };
    typed.unwrap_or(Toml::String(text))
}

/// Converts the `keys` of an origin from JSON to a TOML table. Keys that are `null` are omitted.
///
/// # Errors
///
/// Fails if a number is not an integer, which no origin key accepts.
pub fn table_from_json(keys: serde_json::Map<String, Json>) -> Result<Table, String> {
    let mut table = Table::new();
    for (key, value) in keys {
        let value = match value {
            Json::String(text) => Some(typed_value_from_text(&key, text)),
            other => json_value_to_toml(other).map_err(|message| format!("{key} {message}"))?,
        };
        table.extend(value.map(|value| (key, value)));
    }
    Ok(table)
}

fn json_value_to_toml(value: Json) -> Result<Option<Toml>, String> {
    Ok(Some(match value {
        Json::Null => return Ok(None),
        Json::Bool(flag) => Toml::Boolean(flag),
        Json::String(text) => Toml::String(text),
        Json::Number(number) => match number.as_i64() {
            Some(number) => Toml::Integer(number),
            None => return Err(format!("is {number}, which is not an integer")),
        },
        Json::Array(list) => {
            let members: Result<Vec<_>, _> = list.into_iter().map(json_value_to_toml).collect();
            Toml::Array(members?.into_iter().flatten().collect())
        }
        Json::Object(members) => {
            let mut table = Table::new();
            for (key, value) in members {
                table.extend(json_value_to_toml(value)?.map(|value| (key, value)));
            }
            Toml::Table(table)
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_converted_to_the_type_of_their_key() {
        for (key, text, value) in [
            ("rise", "3", Toml::Integer(3)),
            ("rise", "three", Toml::String("three".to_owned())),
            ("verify", "false", Toml::Boolean(false)),
            ("expect", "200", Toml::String("200".to_owned())),
        ] {
            assert_eq!(typed_value_from_text(key, text.to_owned()), value, "{key}");
        }
    }

    #[test]
    fn json_becomes_toml_or_says_which_key_cannot() {
        let read = |text| table_from_json(serde_json::from_str(text).unwrap());
        let table = read(r#"{"rise": "2", "headers": {"A": "b"}, "tenant": null, "mark": 7}"#);
        let wanted = "mark = 7\nrise = 2\n\n[headers]\nA = \"b\"\n";
        assert_eq!(toml::to_string(&table.unwrap()).unwrap(), wanted);
        let error = read(r#"{"rise": 1.5}"#).unwrap_err();
        assert_eq!(error, "rise is 1.5, which is not an integer");
    }
}

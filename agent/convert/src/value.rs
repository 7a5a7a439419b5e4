//! Formats TOML values for an origins file.

use std::fmt::Write as _;

use toml::Value as Toml;

/// Formats `value` as TOML on a single line, so that it can be commented out.
pub(super) fn value(value: &Toml) -> String {
    match value {
        Toml::String(text) => quoted(text),
        Toml::Array(list) => {
            let members: Vec<String> = list.iter().map(self::value).collect();
            format!("[{}]", members.join(", "))
        }
        Toml::Table(table) => {
            let member = |(key, remarks): (&String, &Toml)| {
                let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
                let bare = !key.is_empty() && key.bytes().all(plain);
                let key = if bare { key.clone() } else { quoted(key) };
                format!("{key} = {}", self::value(remarks))
            };
            let members: Vec<String> = table.iter().map(member).collect();
            format!("{{ {} }}", members.join(", "))
        }
        other => other.to_string(),
    }
}

fn quoted(text: &str) -> String {
    // Regular expressions are read more easily without doubled backslashes.
    if text.contains('\\') && !text.contains(|c: char| c == '\'' || c.is_control()) {
        return format!("'{text}'");
    }
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c if c.is_control() => {
                let _ = write!(out, "\\u{:04x}", u32::from(c));
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

//! Generates and verifies the reference page of origins files.

use std::path::Path;

use toml::{Table, Value};
use watchfire_host::OriginChecks;
use watchfire_probe_core::kind::KIND_KEYS;

use super::entry::{Entry, code_spans, parse_toml_literal, render_keys, sorted_keys};
use super::{assert_page, create_example_files, expected_fields};
use crate::{OriginDefaults, Source};

const TEMPLATE: &str = include_str!("origin-keys.md.in");

/// The parsed checks and tenant of one origin, and its name.
type Parsed = (OriginChecks, String, String);

/// Splits `origin-keys.md.in` at its `##` headings. Returns the text and the documented keys of
/// each section.
pub(super) fn parse_template_groups() -> Vec<(&'static str, Vec<Entry>)> {
    let group = |text: &'static str| {
        let mut parts = text.split("\n### ");
        let introduction = parts.next().unwrap();
        let entries = parts.map(|part| {
            let (key, text) = part.split_once('\n').unwrap();
            Entry::parse(key, text)
        });
        (introduction, entries.collect())
    };
    TEMPLATE.split("\n## ").map(group).collect()
}

pub(super) fn documented_keys() -> Vec<Entry> {
    parse_template_groups()
        .into_iter()
        .flat_map(|(_, keys)| keys)
        .collect()
}

/// Returns the keys of a minimal origin of `kind`, with the other keys that `key` depends on.
fn minimal_origin(kind: &str, key: &str) -> Table {
    let port = if kind == "icmp" { "" } else { ":8080" };
    let is_script = kind.starts_with("send-expect");
    let of_kind = match kind {
        "dns" => "query = 'name.example'",
        "udp" => "steps = [{ send = 'a' }]",
        _ if is_script && key != "steps" => "recipe = 'mysql'",
        _ => "",
    };
    let of_key = match key {
        "window" => "threshold = 1",
        "threshold" => "window = 64",
        "initial" => "window = 5\nthreshold = 3",
        "combine" => "check = [{ rise = 1 }, { rise = 2 }]",
        "client_certificate" => "client_key = 'client.key'",
        "client_key" => "client_certificate = 'client.pem'",
        _ => "",
    };
    let origin = format!("name = 'a'\naddress = 'origin.example{port}'\nkind = '{kind}'");
    format!("{origin}\n{of_kind}\n{of_key}").parse().unwrap()
}

fn parse_file(directory: &Path, text: String) -> Result<Parsed, String> {
    let source = Source::from_text(&directory.join("origins.toml"), text);
    let file = crate::parse(&source, &OriginDefaults::default());
    let origin = file.map_err(|it| it[0].to_string())?.origins.remove(0);
    let checks = origin.checks;
    Ok((checks, origin.tenant.to_string(), origin.name.to_string()))
}

/// Parses `keys` as an `[[origin]]` or a `[[reference]]`, with `key` set to `value` or omitted.
fn parse(
    directory: &Path,
    (table, mut keys): (&str, Table),
    key: &str,
    value: Option<&Value>,
) -> Result<Parsed, String> {
    keys.remove(key);
    keys.extend(value.map(|value| (key.to_owned(), value.clone())));
    let keys = Value::Table(keys);
    parse_file(
        directory,
        format!("{table} = [{keys}]\n[check.api]\nrise = 9\n"),
    )
}

/// Returns the kinds for which the parser accepts the key of `entry`.
fn accepting_kinds(directory: &Path, entry: &Entry) -> Vec<&'static str> {
    let key = entry.key.as_str();
    // The example values of these keys suit only some kinds.
    if ["kind", "address", "url", "check"].contains(&key) {
        return KIND_KEYS.into();
    }
    let accepts = |kind: &&str| {
        let origin = ("origin", minimal_origin(kind, key));
        let Err(error) = parse(directory, origin, key, Some(&entry.example())) else {
            return true;
        };
        assert!(error.contains("does not apply"), "{key}, {kind}: {error}");
        false
    };
    KIND_KEYS.into_iter().filter(accepts).collect()
}

#[test]
fn every_key_of_the_parser_is_documented() {
    assert_eq!(
        sorted_keys(&documented_keys()),
        crate::known_keys::origin_keys()
    );
    let error = parse_file(Path::new(""), "no_such_key = 1\n".to_owned()).unwrap_err();
    let tables = Entry::parse_struct_docs("origins/file.rs", "File");
    assert_eq!(sorted_keys(&tables), expected_fields(&error));
}

#[test]
fn documented_defaults_and_ranges_match_the_parser() {
    let directory = create_example_files();
    let directory = directory.path();
    for entry in documented_keys() {
        let key = entry.key.as_str();
        let kinds = match key {
            "kind" | "address" | "url" | "check" => vec!["http"],
            _ => accepting_kinds(directory, &entry),
        };
        assert!(!kinds.is_empty(), "no kind accepts {key}");
        for kind in kinds {
            let parse_origin = |value: Option<&Value>| {
                // A value of `kind` needs the required keys of that kind.
                let own = value.and_then(Value::as_str).filter(|_| key == "kind");
                let mut origin = minimal_origin(own.unwrap_or(kind), key);
                if key == "url" && value.is_some() {
                    origin.retain(|key, _| key == "name");
                }
                parse(directory, ("origin", origin), key, value)
            };
            entry.verify(parse_origin);
            let example = parse_origin(Some(&entry.example()));
            assert_ne!(example, parse_origin(None), "{key} has no effect on {kind}");
        }
        if !entry.is_required() {
            let origin = ("origin", minimal_origin("http", ""));
            parse(directory, origin, key, None).expect(key);
        }
        if key == "kind" {
            let values = code_spans(entry.required_fact("Values")).map(|it| it.trim_matches('"'));
            assert_eq!(values.collect::<Vec<_>>(), KIND_KEYS);
        }
    }
}

#[test]
fn documented_defaults_of_a_reference_address_match_the_parser() {
    let parse_reference = |key: &str, value: Option<&Value>| {
        let keys = ("reference", minimal_origin("tcp", key));
        parse(Path::new(""), keys, key, value).unwrap()
    };
    for entry in documented_keys() {
        let key = entry.key.as_str();
        let default = entry.find("Default for a reference address");
        assert_eq!(
            default.is_some(),
            crate::keys::reference_default_value(key).is_some(),
            "{key}"
        );
        if let Some(default) = default.and_then(parse_toml_literal) {
            assert_eq!(
                parse_reference(key, Some(&default)),
                parse_reference(key, None),
                "{key}"
            );
        }
    }
}

#[test]
fn reference_page_is_current() {
    let directory = create_example_files();
    let mut parts = Vec::new();
    for (introduction, entries) in parse_template_groups() {
        let kinds = |entry: &Entry| match accepting_kinds(directory.path(), entry) {
            kinds if kinds == KIND_KEYS => String::new(),
            kinds => format!("`{}`", kinds.join("`, `")),
        };
        let rows: Vec<_> = entries.iter().map(|entry| (entry, kinds(entry))).collect();
        let mut part = format!("{introduction}\n");
        if !rows.is_empty() {
            part += &render_keys("", ["Check kinds", "Check kinds:"], &rows);
        }
        parts.push(part);
    }
    let tables = Entry::parse_struct_docs("origins/file.rs", "File");
    let table = |entry: &Entry| {
        format!(
            "### {}\n\n{}",
            entry.required_fact("Form"),
            entry.description
        )
    };
    let tables: Vec<_> = tables.iter().map(table).collect();
    let page = parts.join("## ").replace("{tables}", &tables.join("\n\n"));
    assert_page("origin-keys.md", &page);
}

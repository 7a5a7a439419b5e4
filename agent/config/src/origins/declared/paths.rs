//! Builds a table from keys such as `headers.Accept` and `steps.1.send`, whose values are all text.

use std::collections::BTreeMap;

use toml::{Table, Value};

use crate::untyped::typed_value_from_text;

/// The depth of the most deeply nested key, which is `check.1.steps.1.send`.
const LIST_DEPTH: usize = 2;

/// The rest of each path after a certain segment, if it has one, with the value.
type Children<'a> = Vec<(Option<&'a str>, &'a str)>;

/// Returns the table that `keys` describe.
pub(super) fn build_table(keys: &[(&str, &str)]) -> Result<Table, String> {
    build_nested(keys, LIST_DEPTH)
}

fn group_by_segment<'a>(keys: &[(&'a str, &'a str)]) -> BTreeMap<&'a str, Children<'a>> {
    let mut groups = BTreeMap::<_, Children<'_>>::new();
    for &(path, text) in keys {
        let (first, rest) = path.split_once('.').unzip();
        groups
            .entry(first.unwrap_or(path))
            .or_default()
            .push((rest, text));
    }
    groups
}

fn build_nested(keys: &[(&str, &str)], depth: usize) -> Result<Table, String> {
    let mut table = Table::new();
    for (key, children) in group_by_segment(keys) {
        let value = match children[..] {
            [(None, text)] => typed_value_from_text(key, text.to_owned()),
            _ if key.ends_with("headers") || key == "expect_json" => {
                let named = list_paths(key, &children)?.into_iter();
                let typed = named.map(|(name, text)| (name.to_owned(), type_member(key, text)));
                Value::Table(typed.collect())
            }
            _ => build_list(key, &list_paths(key, &children)?, depth)?,
        };
        table.insert(key.to_owned(), value);
    }
    Ok(table)
}

fn list_paths<'a>(key: &str, children: &Children<'a>) -> Result<Vec<(&'a str, &'a str)>, String> {
    let paths = children.iter().map(|&(path, text)| Some((path?, text)));
    let error = || format!("{key:.64} has both a value and elements; remove one of them");
    paths.collect::<Option<_>>().ok_or_else(error)
}

fn build_list(key: &str, keys: &[(&str, &str)], depth: usize) -> Result<Value, String> {
    let mut elements = BTreeMap::new();
    for (index, children) in group_by_segment(keys) {
        let (Ok(index), Some(depth)) = (index.parse::<u32>(), depth.checked_sub(1)) else {
            return Err(format!(
                "{key:.64} has no element {index:.64}; number the elements of a list, as in steps.1.send"
            ));
        };
        let element = match children[..] {
            [(None, text)] => Value::from(text),
            _ => Value::Table(build_nested(&list_paths(key, &children)?, depth)?),
        };
        elements.insert(index, element);
    }
    Ok(Value::Array(elements.into_values().collect()))
}

/// Returns the value `text` of a member of the table `key`. Double quotes make any text a string.
fn type_member(key: &str, text: &str) -> Value {
    let quoted = text
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'));
    match (key, text.parse(), text.parse()) {
        ("expect_json", Ok(number), _) => Value::Integer(number),
        ("expect_json", _, Ok(flag)) => Value::Boolean(flag),
        ("expect_json", ..) => quoted.unwrap_or(text).into(),
        (_, _, Ok(true)) if key != "headers" => Value::Boolean(true),
        _ => text.into(),
    }
}

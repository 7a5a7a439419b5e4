//! Offers the YAML parser to formats other than Envoy's.

use std::path::Path;

use serde_json::{Map, Value as Json};
use watchfire_config::ConfigError;

use super::budget::Budget;
use super::tree::{self, Node, Value};
use crate::remark::ConvertError;

/// Converts `text`, the content of the YAML file at `path`, to JSON. Every scalar except `null` becomes a
/// string, so that a value such as `1.10` keeps its spelling.
///
/// # Errors
///
/// Fails if `text` is not exactly one YAML document, repeats a key, or is too large with its aliases expanded.
pub fn yaml_to_json(path: &Path, text: &str) -> Result<Json, ConfigError> {
    let budget = Budget::new(text.len());
    let convert = || {
        let document = tree::parse(text, &budget).map_err(|error| ConvertError {
            hint: "correct this line or the one before it".to_owned(),
            ..error
        })?;
        if let Some(trailing) = document.trailing {
            let message = "the file continues after its first YAML document";
            let hint = "merge the documents, or put each in its own file";
            return Err(ConvertError::new(trailing.line, message, hint));
        }
        convert_node(&document.root, &budget)
    };
    convert().map_err(|error| error.in_file(path))
}

fn convert_node(node: &Node, budget: &Budget) -> Result<Json, ConvertError> {
    // The charge for a node also limits the memory that nested aliases can take.
    const NODE_WORK: usize = 64;
    const MAP_WORK: usize = 400;
    budget.spend(NODE_WORK);
    budget.check(node.line).map_err(|error| ConvertError {
        hint: "replace the aliases with their values".to_owned(),
        ..error
    })?;
    Ok(match &node.value {
        Value::Null => Json::Null,
        Value::Plain(text) | Value::Quoted(text) => {
            budget.spend(text.len());
            Json::from(&**text)
        }
        Value::List(items) => {
            let items = items.iter().map(|item| convert_node(item, budget));
            Json::Array(items.collect::<Result<_, _>>()?)
        }
        Value::Map(entries) => {
            budget.spend(MAP_WORK);
            let mut fields = Map::new();
            for entry in entries {
                budget.spend(entry.key.len());
                let value = convert_node(&entry.node, budget)?;
                if fields.insert(entry.key.to_string(), value).is_some() {
                    let message = format!("the key {:?} appears twice", entry.key);
                    let hint = "remove one, or begin a new item of the list with a dash";
                    return Err(ConvertError::new(entry.line, message, hint));
                }
            }
            Json::Object(fields)
        }
    })
}

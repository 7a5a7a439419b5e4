//! The origin keys of a converted server, which stay in JSON until they are needed.

use std::cell::OnceCell;
use std::ops::Deref;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use toml::Table;

#[derive(Clone, Deserialize, Serialize)]
#[serde(transparent)]
pub struct Keys {
    json: Box<RawValue>,
    #[serde(skip)]
    table: OnceCell<Table>,
}

impl Keys {
    pub(super) fn new(keys: &impl Serialize) -> Self {
        Self {
            json: serde_json::value::to_raw_value(keys).expect("all map keys are strings"),
            table: OnceCell::new(),
        }
    }

    pub(super) fn json(&self) -> &str {
        self.json.get()
    }

    /// Parses the keys. Damaged ones yield an empty table, which is not a valid origin.
    pub fn to_table(&self) -> Table {
        serde_json::from_str(self.json()).unwrap_or_default()
    }
}

impl Deref for Keys {
    type Target = Table;

    fn deref(&self) -> &Table {
        self.table.get_or_init(|| self.to_table())
    }
}

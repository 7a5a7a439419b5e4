//! Stores the keys of one TOML table, with their positions in the file.
//!
//! An origin has a handful of keys, and the parser looks up dozens. A linear search of a short list
//! is faster than a tree or a hash map at that size. The speed matters because all agents of a POP
//! may start together, and each parses thousands of origins.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use toml::{Spanned, Value};

use crate::url_key::{self, URL};

/// The keys and values of a TOML table, in file order. The TOML parser rejects duplicate keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct KeyTable {
    pub(super) entries: Vec<(Spanned<String>, Spanned<Value>)>,
    /// The keys that a valid `url` key implies, such as `kind` and `address`. Each value has the
    /// URL's position in the file.
    implied: Vec<(&'static str, Spanned<Value>)>,
    /// A Bloom filter with the [`bloom_bit`] of each key. It speeds up lookups, most of which are
    /// for absent keys.
    pub(super) bits: u64,
}

pub(super) fn bloom_bit(key: &str) -> u64 {
    let first = key.bytes().next().map_or(0, usize::from);
    1 << ((first * 7 + key.len()) % 64)
}

impl KeyTable {
    /// Returns the value of `key`, which is either written or implied by `url`.
    pub(super) fn get(&self, key: &str) -> Option<&Spanned<Value>> {
        if self.bits & bloom_bit(key) == 0 {
            return None;
        }
        let entry = self.entries.iter().find(|(name, _)| name.get_ref() == key);
        let implied = || self.implied.iter().find(|(name, _)| *name == key);
        entry.map(|it| &it.1).or_else(|| implied().map(|it| &it.1))
    }

    /// Returns whether `key` is written in the table or implied by its `url`.
    pub(super) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Appends `key`, which must not be in the table yet. A `url` also adds the keys that it
    /// implies.
    pub(super) fn push(&mut self, key: Spanned<String>, value: Spanned<Value>) {
        self.bits |= bloom_bit(key.get_ref());
        if key.get_ref() == URL {
            // `Layers::validate_urls` reports an invalid URL.
            for (key, text) in url_key::expand(value.get_ref()).unwrap_or_default() {
                self.bits |= bloom_bit(key);
                let implied = Spanned::new(value.span(), Value::String(text));
                self.implied.push((key, implied));
            }
        }
        self.entries.push((key, value));
    }

    /// Iterates over the written keys, in file order.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Spanned<String>> {
        self.entries.iter().map(|(name, _)| name)
    }
}

impl<'de> Deserialize<'de> for KeyTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(TableVisitor)
    }
}

struct TableVisitor;

impl<'de> Visitor<'de> for TableVisitor {
    type Value = KeyTable;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The text matches the error messages of serde's own map types.
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<KeyTable, A::Error> {
        let mut table = KeyTable::default();
        while let Some((key, value)) = map.next_entry()? {
            table.push(key, value);
        }
        Ok(table)
    }
}

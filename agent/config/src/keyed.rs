//! The keys of one table of a file, with their places.
//!
//! An origin has a handful of keys and is asked for dozens: a short list that is
//! walked answers sooner than any tree or hash, and a POP's agents read thousands of
//! origins each while they start together.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use toml::{Spanned, Value};

use crate::url_key::{self, URL};

/// Keys and values in the order of the file. Its reader refuses a key that stands
/// twice.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct KeyTable {
    entries: Vec<(Spanned<String>, Spanned<Value>)>,
    /// The keys that a valid `url` stands for, each with the position of the URL.
    implied: Vec<(&'static str, Spanned<Value>)>,
    /// The [`bit`] of each key: most that are asked for are not there.
    bits: u64,
}

fn bit(key: &str) -> u64 {
    let first = key.bytes().next().map_or(0, usize::from);
    1 << ((first * 7 + key.len()) % 64)
}

impl KeyTable {
    /// A table without keys.
    pub(super) const fn new() -> Self {
        Self {
            entries: Vec::new(),
            implied: Vec::new(),
            bits: 0,
        }
    }

    /// Returns the value of `key`, which is either written or implied by `url`.
    pub(super) fn get(&self, key: &str) -> Option<&Spanned<Value>> {
        if self.bits & bit(key) == 0 {
            return None;
        }
        let entry = self.entries.iter().find(|(name, _)| name.get_ref() == key);
        let implied = || self.implied.iter().find(|(name, _)| *name == key);
        entry.map(|it| &it.1).or_else(|| implied().map(|it| &it.1))
    }

    /// Whether it has a key.
    pub(super) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Adds a key that it does not have.
    pub(super) fn push(&mut self, key: Spanned<String>, value: Spanned<Value>) {
        self.bits |= bit(key.get_ref());
        if key.get_ref() == URL {
            // `Layers::validate_urls` reports an invalid URL.
            for (key, text) in url_key::expand(value.get_ref()).unwrap_or_default() {
                self.bits |= bit(key);
                let implied = Spanned::new(value.span(), Value::String(text));
                self.implied.push((key, implied));
            }
        }
        self.entries.push((key, value));
    }

    /// All keys, in the order of the file.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Spanned<String>> {
        self.entries.iter().map(|(name, _)| name)
    }
}

/// The keys that somebody asked for. All are asked for once, and few are looked for.
#[derive(Clone, Debug, Default)]
pub(super) struct Taken(Vec<&'static str>);

/// About so many are, of an HTTP check.
const ASKED_FOR: usize = 60;

impl Taken {
    /// Somebody asked for this key.
    pub(super) fn take(&mut self, key: &'static str) {
        if self.0.is_empty() {
            self.0.reserve(ASKED_FOR);
        }
        self.0.push(key);
    }

    /// Whether anybody did.
    pub(super) fn has(&self, key: &str) -> bool {
        self.0.contains(&key)
    }

    /// Those that others asked for, too.
    pub(super) fn extend(&mut self, other: &Self) {
        self.0.extend_from_slice(&other.0);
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
        // In the words of serde's own maps.
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<KeyTable, A::Error> {
        let mut table = KeyTable::new();
        while let Some((key, value)) = map.next_entry()? {
            table.push(key, value);
        }
        Ok(table)
    }
}

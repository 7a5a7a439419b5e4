//! The keys of an origin's checks: their own, those of named checks that they use, the
//! origin's, its file's defaults, and the agent's.
//!
//! Kinds and layers of checks take the keys that they know. A key of the
//! origin's own that nobody took is refused at its place; defaults speak to
//! many kinds, and must only be known to some.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use toml::{Spanned, Value as Toml};
use watchfire_probe_core::keys::{KeyError, KeyValue, Keys};
use watchfire_probe_core::kind::KINDS;
use watchfire_probe_core::stream::tls::FILE_KEYS;
use watchfire_probe_core::{Egress, ProxyHeader, TlsSpec};

pub(super) use super::keyed::{KeyTable, Taken};
use super::named_files::{HEADERS_FILE, file_of};
use super::source::{ConfigError, Source};
use super::url_key::{self, URL};

/// The keys that every kind of check has, beside name and address.
const COMMON: &[&str] = &[
    "addresses",
    "kind",
    "interval",
    "timeout",
    "fast_interval",
    "down_interval",
    "rise",
    "fall",
    "window",
    "threshold",
    "initial",
    "tenant",
];

/// The keys that specify what is probed. `[defaults]` cannot set them.
const TARGET: [&str; 2] = ["address", URL];

/// What an origin is given where it says nothing itself: every key of an
/// `[[origin]]` but its name and address.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(transparent)]
pub struct OriginDefaults {
    keys: KeyTable,
    /// The agent's own file, if they stand there: relative paths start from its folder.
    #[serde(skip)]
    by: Option<PathBuf>,
}

impl OriginDefaults {
    /// No key.
    const NONE: Self = Self {
        keys: KeyTable::new(),
        by: None,
    };

    /// The same, as the agent's own file has them.
    pub(super) fn of_agent(self, file: &Path) -> Self {
        let by = Some(file.to_owned());
        Self { by, ..self }
    }

    /// Whether somebody knows every key.
    pub(super) fn check(&self, source: &Source) -> Result<(), ConfigError> {
        for key in self.keys.keys() {
            if !is_known(key.get_ref()) {
                return Err(unknown(source, key.span(), key.get_ref()));
            }
        }
        Ok(())
    }
}

/// The names of all kinds, as they are written.
pub(super) fn kind_names() -> Vec<String> {
    KINDS
        .iter()
        .flat_map(|about| about.names)
        .map(|name| format!("\"{name}\""))
        .collect()
}

/// An `[[origin]]` as it is written: its keys, and those of each `[[origin.check]]`.
#[derive(Debug, Default)]
pub(super) struct RawOrigin {
    pub(super) keys: KeyTable,
    pub(super) checks: Vec<Spanned<KeyTable>>,
}

impl<'de> Deserialize<'de> for RawOrigin {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Keys;

        impl<'de> Visitor<'de> for Keys {
            type Value = RawOrigin;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a table")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawOrigin, A::Error> {
                let mut origin = RawOrigin::default();
                while let Some(key) = map.next_key::<Spanned<String>>()? {
                    if key.get_ref() == "check" {
                        origin.checks = map.next_value()?;
                    } else {
                        origin.keys.push(key, map.next_value()?);
                    }
                }
                Ok(origin)
            }
        }

        deserializer.deserialize_map(Keys)
    }
}

/// Checks that origins of the file name instead of repeating them: `[check.NAME]`.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(super) struct NamedChecks(BTreeMap<Spanned<String>, KeyTable>);

impl NamedChecks {
    /// Whether somebody knows every key, also of one that nobody uses.
    pub(super) fn check(&self, source: &Source) -> Result<(), ConfigError> {
        let keys = self.0.values().flat_map(KeyTable::keys);
        match keys.into_iter().find(|key| {
            let key = key.get_ref().as_str();
            !is_known(key) && !TARGET.contains(&key) || key == "tenant"
        }) {
            Some(key) => Err(unknown(source, key.span(), key.get_ref())),
            None => Ok(()),
        }
    }

    /// The one that a table uses, if it uses one.
    fn used<'a>(
        &'a self,
        source: &Source,
        by: &KeyTable,
    ) -> Result<Option<(&'a str, &'a KeyTable)>, ConfigError> {
        let Some(value) = by.get(USE) else {
            return Ok(None);
        };
        let name = value.get_ref().as_str().unwrap_or_default();
        if let Some((name, table)) = self.0.get_key_value(name) {
            return Ok(Some((name.get_ref(), table)));
        }
        let known: Vec<_> = self.0.keys().map(|name| name.get_ref().as_str()).collect();
        Err(source.error(
            value.span(),
            format!(
                "use = {} refers to a named check that this file does not define",
                value.get_ref()
            ),
            match known.is_empty() {
                true => {
                    "define the check in this file, in a section such as [check.api]".to_owned()
                }
                false => format!(
                    "use one of the checks that this file defines: {}",
                    known.join(", ")
                ),
            },
        ))
    }
}

/// The key that names a check to be used.
const USE: &str = "use";

/// Keys that say something of an origin and nothing of its checks.
const OF_ORIGIN: [&str; 4] = ["name", "tenant", "combine", USE];

/// Whose keys they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Whose {
    /// What the origin says itself, by a check that it names or uses too. Each key must
    /// be taken.
    Check,
    /// What it says of all its checks. One of them must take it.
    Origin,
    /// The `[defaults]` of its file.
    File,
    /// The `[defaults]` of the agent.
    Agent,
}

/// Where definitions come from beside an origin.
#[derive(Clone, Copy)]
pub(super) struct Beside<'a> {
    pub(super) named: &'a NamedChecks,
    pub(super) file: &'a OriginDefaults,
    pub(super) agent: &'a OriginDefaults,
    /// Bytes that the file's checks hold so far: what is written once for many, each
    /// of them holds.
    pub(super) held: &'a Cell<usize>,
}

/// The keys of one check of an origin, nearest first, and those that were taken.
pub(super) struct Layers<'a> {
    source: &'a Source,
    origin: &'a Spanned<RawOrigin>,
    tables: Vec<(Whose, &'a KeyTable)>,
    /// Where the agent's defaults stand, if they stand in a file.
    agent_file: Option<&'a Path>,
    /// Where the check stands.
    place: Range<usize>,
    /// What people call it: the name of what it uses.
    called: Option<&'a str>,
    taken: Taken,
    /// What a key is where no layer has it.
    otherwise: fn(&str) -> Option<KeyValue>,
    /// What is wrong with a file that a key names.
    failed: Option<KeyError>,
    held: &'a Cell<usize>,
}

impl<'a> Layers<'a> {
    /// The keys of an origin's only check, or of one of its `[[origin.check]]`.
    pub(super) fn new(
        source: &'a Source,
        origin: &'a Spanned<RawOrigin>,
        check: Option<&'a Spanned<KeyTable>>,
        beside: Beside<'a>,
    ) -> Result<Self, ConfigError> {
        let own = &origin.get_ref().keys;
        let mut tables = Vec::with_capacity(4);
        let mut called = None;
        let whose = match check {
            None => Whose::Check,
            Some(check) => {
                tables.push((Whose::Check, check.get_ref()));
                if let Some((name, used)) = beside.named.used(source, check.get_ref())? {
                    called = Some(name);
                    tables.push((Whose::Check, used));
                }
                Whose::Origin
            }
        };
        tables.push((whose, own));
        if let Some((name, used)) = beside.named.used(source, own)? {
            called.get_or_insert(name);
            tables.push((whose, used));
        }
        tables.extend([
            (Whose::File, &beside.file.keys),
            (Whose::Agent, &beside.agent.keys),
        ]);
        Ok(Self {
            source,
            origin,
            tables,
            agent_file: beside.agent.by.as_deref(),
            place: check.map_or_else(|| origin.span(), Spanned::span),
            called,
            taken: Taken::default(),
            otherwise: |_| None,
            failed: None,
            held: beside.held,
        })
    }

    /// The keys of a reference. What origins are given by default says nothing
    /// of it.
    pub(super) fn of_reference(
        source: &'a Source,
        reference: &'a Spanned<RawOrigin>,
        held: &'a Cell<usize>,
    ) -> Result<Self, ConfigError> {
        static NONE: OriginDefaults = OriginDefaults::NONE;
        static NAMED: NamedChecks = NamedChecks(BTreeMap::new());
        if let Some(check) = reference.get_ref().checks.first() {
            return Err(source.error(
                check.span(),
                "a reference address can have only one check",
                "move the keys into the [[reference]] table, and add a separate [[reference]] \
                 for each further check",
            ));
        }
        let beside = Beside {
            named: &NAMED,
            file: &NONE,
            agent: &NONE,
            held,
        };
        let layers = Self::new(source, reference, None, beside)?;
        Ok(Self {
            otherwise: reference_default,
            ..layers
        })
    }

    /// What people call the check, if it uses one that has a name.
    pub(super) const fn called(&self) -> Option<&'a str> {
        self.called
    }

    /// The error of a key that must be there and is not: most often it is there, misspelt.
    pub(super) fn missing(&self, key: &str, hint: &str) -> ConfigError {
        let mut own = self.tables.iter();
        let misspelt = own.find_map(|(whose, table)| match whose {
            Whose::Check | Whose::Origin => misspelt(self.source, table),
            Whose::File | Whose::Agent => None,
        });
        misspelt.unwrap_or_else(|| self.error_here(&format!("missing field `{key}`"), hint))
    }

    /// Validates the `url` of each layer that has one.
    pub(super) fn validate_urls(&mut self) -> Result<(), ConfigError> {
        self.taken.take(URL);
        for (_, table) in &self.tables {
            let Some(url) = table.get(URL) else { continue };
            let written = table.keys().map(|key| key.get_ref().as_str());
            url_key::validate(url.get_ref(), written).map_err(|error| {
                let what = format!("origin \"{}\": {}", self.name(), error.what);
                self.source.error(url.span(), what, error.hint)
            })?;
        }
        Ok(())
    }

    /// An error about the check as a whole.
    pub(super) fn error_here(&self, what: &str, hint: &str) -> ConfigError {
        let what = format!("origin \"{}\": {what}", self.name());
        self.source.error(self.place.clone(), what, hint)
    }

    /// The nearest layer that has one of these keys: the lower, the nearer.
    pub(super) fn nearest(&self, keys: &[&str]) -> Option<usize> {
        let has = |table: &KeyTable| keys.iter().any(|key| table.has(key));
        self.tables.iter().position(|(_, table)| has(table))
    }

    /// Whether the origin or its check speaks of a key itself, and no default does.
    pub(super) fn says(&self, key: &str) -> bool {
        let mut own = self.tables.iter();
        own.any(|(whose, table)| matches!(whose, Whose::Check | Whose::Origin) && table.has(key))
    }

    /// Whether the file says a key, of the origin or of all, and the agent's own does not.
    pub(super) fn file_says(&self, key: &str) -> bool {
        let written = self.written(key);
        written.is_some_and(|(whose, _)| whose != Whose::Agent)
    }

    /// Whether the file is root's or the agent's user's: what that says is the operator's word.
    pub(super) fn is_operators(&self) -> bool {
        self.source.is_operators()
    }

    /// Returns whether the origin is the operator's own: its file is, and it names no tenant.
    pub(super) fn is_trusted(&self) -> bool {
        self.is_operators() && !self.file_says("tenant")
    }

    /// Whether a layer has a key.
    pub(super) fn has(&self, layer: usize, key: &str) -> bool {
        self.tables[layer].1.has(key)
    }

    /// Refuses the first key of the check's own that nobody took. What the origin says of
    /// all its checks is one check's to take: `taken` has what those before this one took,
    /// and nothing is refused there but by the last.
    pub(super) fn refuse_the_rest(
        &self,
        kind: &str,
        taken: &mut Taken,
        is_last: bool,
    ) -> Result<(), ConfigError> {
        if let Some(error) = &self.failed {
            return Err(self.error(error));
        }
        taken.extend(&self.taken);
        for (whose, table) in &self.tables {
            let (taken, of_origin) = match whose {
                Whose::Check => (&self.taken, self.origin.get_ref().checks.is_empty()),
                Whose::Origin if is_last => (&*taken, true),
                _ => continue,
            };
            for key in table.keys() {
                let name = key.get_ref().as_str();
                if taken.has(name) || name == USE || of_origin && OF_ORIGIN.contains(&name) {
                    continue;
                }
                let kinds = kinds_with(name);
                if kinds.is_empty() {
                    return Err(unknown(self.source, key.span(), name));
                }
                return Err(self.source.error(
                    key.span(),
                    format!("the key {name} does not apply to checks of kind \"{kind}\""),
                    format!(
                        "remove the setting, or use a kind that accepts it: {}",
                        kinds.join(", ")
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Whether a key was asked for, by the kind or another part of the check.
    pub(super) fn is_taken(&self, key: &str) -> bool {
        self.taken.has(key)
    }

    /// An error about a key, at its place. A file that could not be read comes first:
    /// what is said of its key follows from that.
    pub(super) fn error(&self, error: &KeyError) -> ConfigError {
        let error = self.failed.as_ref().unwrap_or(error);
        let what = format!("origin \"{}\": {}", self.name(), error.what);
        // The TLS name follows from the host, unless it is written.
        let key = match error.key {
            "server_name" if self.nearest(&["server_name"]).is_none() => "host",
            key => key,
        };
        let (span, from) = match self.written(key) {
            Some((Whose::Agent, _)) => (
                self.name_span(),
                " (inherited from [defaults] in agent.toml)",
            ),
            Some((_, value)) => (value.span(), ""),
            None => (self.name_span(), ""),
        };
        self.source
            .error(span, format!("{what}{from}"), error.hint.as_str())
    }

    /// What is written for a key, nearest by, and whose it is.
    fn written(&self, key: &str) -> Option<(Whose, &'a Spanned<Toml>)> {
        let mut tables = self.tables.iter();
        tables.find_map(|&(whose, table)| Some((whose, table.get(key)?)))
    }

    fn name(&self) -> &str {
        let name = self.origin.get_ref().keys.get("name");
        name.and_then(|name| name.get_ref().as_str())
            .unwrap_or_default()
    }

    fn name_span(&self) -> Range<usize> {
        if !self.origin.get_ref().checks.is_empty() {
            return self.place.clone();
        }
        let name = self.origin.get_ref().keys.get("name");
        name.map_or_else(|| self.origin.span(), Spanned::span)
    }
}

/// The origin's name.
pub(super) fn name(
    source: &Source,
    origin: &Spanned<RawOrigin>,
) -> Result<Spanned<String>, ConfigError> {
    let Some(value) = origin.get_ref().keys.get("name") else {
        let missing = || {
            source.error(
                origin.span(),
                "missing field `name`",
                "set name to the name that the proxy uses to look up the origin",
            )
        };
        return Err(misspelt(source, &origin.get_ref().keys).unwrap_or_else(missing));
    };
    match value.get_ref() {
        Toml::String(name) => Ok(Spanned::new(value.span(), name.clone())),
        _ => Err(source.error(
            value.span(),
            "the origin's name must be a string",
            "put the name in quotes",
        )),
    }
}

impl Keys for Layers<'_> {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        self.taken.take(key);
        let Some((whose, written)) = self.written(key) else {
            return (self.otherwise)(key);
        };
        let found = match value(written.get_ref()) {
            KeyValue::Text(path) if key == HEADERS_FILE || FILE_KEYS.contains(&key) => {
                let agents = self.agent_file.filter(|_| whose == Whose::Agent);
                let by = agents.unwrap_or(self.source.path());
                let path = by.parent().unwrap_or(Path::new(".")).join(path);
                self.source.note_named(&path);
                match file_of(key, &path, by) {
                    Ok(value) => value,
                    Err(error) => {
                        self.failed.get_or_insert(error);
                        return None;
                    }
                }
            }
            value => value,
        };
        self.held.set(self.held.get() + bytes_of(&found));
        Some(found)
    }
}

/// How long the texts of a value are, in all.
fn bytes_of(value: &KeyValue) -> usize {
    match value {
        KeyValue::Text(text) => text.len(),
        KeyValue::List(list) => list.iter().map(bytes_of).sum(),
        KeyValue::Table(table) => table
            .iter()
            .map(|(name, it)| name.len() + bytes_of(it))
            .sum(),
        KeyValue::Flag(_) | KeyValue::Number(_) | KeyValue::Other(_) => 0,
    }
}

/// A reference says soon whether the POP reaches the world: by a connection each
/// second, Down after two failures and Up after one pass.
pub(super) fn reference_default(key: &str) -> Option<KeyValue> {
    let text = |text: &str| Some(KeyValue::Text(text.to_owned()));
    match key {
        "kind" => text("tcp"),
        "interval" => text("1s"),
        "timeout" => text("800ms"),
        "rise" => Some(KeyValue::Number(1)),
        "fall" => Some(KeyValue::Number(2)),
        _ => None,
    }
}

/// A value of TOML as checks are given it.
pub fn value(toml: &Toml) -> KeyValue {
    match toml {
        Toml::String(text) => KeyValue::Text(text.clone()),
        Toml::Boolean(flag) => KeyValue::Flag(*flag),
        Toml::Integer(number) => KeyValue::Number(*number),
        Toml::Array(list) => KeyValue::List(list.iter().map(value).collect()),
        Toml::Table(table) => KeyValue::Table(
            table
                .iter()
                .map(|(name, part)| (name.clone(), value(part)))
                .collect(),
        ),
        Toml::Float(_) => KeyValue::Other("a float"),
        Toml::Datetime(_) => KeyValue::Other("a date"),
    }
}

/// The kinds that take a key, by name.
pub(super) fn kinds_with(key: &str) -> Vec<&'static str> {
    let in_tls = TlsSpec::KEYS.contains(&key)
        || TlsSpec::MORE_KEYS.contains(&key)
        || key == ProxyHeader::KEY;
    let on_bytes = key == ProxyHeader::KEY;
    KINDS
        .iter()
        .flat_map(|about| {
            let own = about.keys.iter().any(|group| group.contains(&key))
                || on_bytes && about.carries_bytes;
            let has_it = move |(place, name): (usize, &&'static str)| {
                (own || in_tls && place > 0).then_some(*name)
            };
            about.names.iter().enumerate().filter_map(has_it)
        })
        .collect()
}

fn is_known(key: &str) -> bool {
    COMMON.contains(&key) || Egress::KEYS.contains(&key) || !kinds_with(key).is_empty()
}

/// Returns every key that an `[[origin]]` can have, in sorted order.
pub(super) fn all_keys() -> Vec<&'static str> {
    let mut keys = vec!["address", URL, "check", ProxyHeader::KEY];
    keys.extend(
        [
            COMMON,
            &OF_ORIGIN,
            Egress::KEYS,
            TlsSpec::KEYS,
            TlsSpec::MORE_KEYS,
        ]
        .concat(),
    );
    keys.extend(KINDS.iter().flat_map(|kind| kind.keys.concat()));
    keys.sort_unstable();
    keys.dedup();
    keys
}

/// The first key that no origin and no check can have.
fn misspelt(source: &Source, table: &KeyTable) -> Option<ConfigError> {
    let is_one = |key: &str| is_known(key) || TARGET.contains(&key) || OF_ORIGIN.contains(&key);
    let mut keys = table.keys();
    let key = keys.find(|key| !is_one(key.get_ref()))?;
    Some(unknown(source, key.span(), key.get_ref()))
}

fn unknown(source: &Source, span: Range<usize>, key: &str) -> ConfigError {
    source.error(
        span,
        format!("unknown field `{key}`"),
        "remove the setting, or correct its spelling; the valid keys are listed in \
         /usr/share/doc/watchfire/reference/origin-keys.md",
    )
}

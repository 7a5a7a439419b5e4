//! Looks up the keys of a check in layers: the check itself, the named check that it uses, the
//! origin, the file's defaults and the agent's defaults.
//!
//! Each part of the parser consumes the keys that it knows. An unconsumed key of the origin is
//! rejected with its line number. Defaults apply to many kinds of check, so a default only has to
//! be valid for some kind.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use toml::{Spanned, Value as Toml};
use watchfire_probe_core::keys::{KeyError, KeyValue, Keys};
use watchfire_probe_core::stream::tls::{FILE_KEYS, VERIFY_AS};

pub(super) use super::keyed::KeyTable;
use super::keyed::bloom_bit;
use super::known_keys::{
    ORIGIN_LEVEL_KEYS, TARGET, USE, find_unknown_key, is_known_check_key, is_origin_key,
    kinds_accepting_key, unknown_key_error,
};
use super::named_files::{HEADERS_FILE, read_referenced_value};
use super::source::{ConfigError, Result, Source};
use super::timeout::DefaultTimeouts;
use super::toml_value::{to_key_value, total_string_bytes};
use super::url_key::{self, URL};

/// The number of keys that most checks stay within.
const EXPECTED_KEY_COUNT: usize = 8;

/// A `[defaults]` table, which provides values for the keys that an origin does not set. It cannot
/// set an origin's name or address.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(transparent)]
pub struct OriginDefaults {
    keys: KeyTable,
    /// The path of `agent.toml`, if the defaults are defined there. Relative paths are then
    /// resolved from its directory.
    #[serde(skip)]
    by: Option<PathBuf>,
    #[serde(skip)]
    pub(super) timeouts: DefaultTimeouts,
}

impl OriginDefaults {
    /// Returns a copy in which `convert` has replaced or removed each value.
    pub(super) fn filter_map(&self, convert: impl Fn(&str, &Toml) -> Option<Toml>) -> Self {
        let mut keys = KeyTable::default();
        for (name, written) in &self.keys.entries {
            if let Some(value) = convert(name.get_ref(), written.get_ref()) {
                keys.push(name.clone(), Spanned::new(written.span(), value));
            }
        }
        Self {
            keys,
            ..self.clone()
        }
    }

    /// Returns whether the defaults have a value for `key`.
    pub fn sets(&self, key: &str) -> bool {
        self.keys.has(key)
    }

    /// Returns the keys and their values.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &toml::Value)> {
        let entries = self.keys.entries.iter();
        entries.map(|(key, value)| (key.get_ref().as_str(), value.get_ref()))
    }

    /// Returns a copy of the defaults that lacks `key`.
    #[must_use]
    pub fn without(&self, key: &str) -> Self {
        self.filter_map(|name, value| (name != key).then(|| value.clone()))
    }

    /// Marks the defaults as defined in the agent configuration at `file`, whose quotas give `timeouts`.
    pub(super) fn in_agent_file(self, file: &Path, timeouts: DefaultTimeouts) -> Self {
        Self {
            by: Some(file.to_owned()),
            timeouts,
            ..self
        }
    }

    /// Returns an error for the first key that no kind of check accepts as a default.
    pub(super) fn find_unknown_key(&self, source: &Source) -> Option<ConfigError> {
        find_unknown_key(source, &self.keys, is_known_check_key)
    }
}

/// An unvalidated `[[origin]]` table, with its own keys and those of each `[[origin.check]]`.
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

/// The `[check.NAME]` tables of a file, which origins select with `use` instead of repeating their
/// keys.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(super) struct NamedChecks(BTreeMap<Spanned<String>, KeyTable>);

impl NamedChecks {
    /// Returns an error for the first key that a named check cannot have, even if no origin uses the check.
    pub(super) fn find_unknown_key(&self, source: &Source) -> Option<ConfigError> {
        let is_valid =
            |key: &str| key != "tenant" && (is_known_check_key(key) || TARGET.contains(&key));
        let mut tables = self.0.values();
        tables.find_map(|table| find_unknown_key(source, table, is_valid))
    }

    /// Returns the name and the keys of the `[check.NAME]` table that the `use` key of the table
    /// `by` refers to. Returns `None` if `by` has no `use` key.
    fn resolve_use_key<'a>(
        &'a self,
        source: &Source,
        by: &KeyTable,
    ) -> Result<Option<(&'a str, &'a KeyTable)>> {
        let Some(value) = by.get(USE) else {
            return Ok(None);
        };
        let name = value.get_ref().as_str().unwrap_or_default();
        if let Some((name, table)) = self.0.get_key_value(name) {
            return Ok(Some((name.get_ref(), table)));
        }
        let known: Vec<_> = self.0.keys().map(|name| name.get_ref().as_str()).collect();
        let list = known.join(", ");
        let hint = match known.is_empty() {
            true => "define the check in this file, in a section such as [check.api]".to_owned(),
            false => format!("use one of the checks that this file defines: {list}"),
        };
        let written = value.get_ref();
        let message =
            format!("use = {written} refers to a named check that this file does not define");
        Err(source.error(value.span(), message, hint))
    }
}

/// The level of the configuration at which a layer of keys is defined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyLevel {
    /// The keys of the check itself, or of a named check that it uses. Each key must be valid for
    /// the check's kind.
    Check,
    /// The keys that an origin sets for all of its checks. Each key must be valid for at least one
    /// of those checks.
    Origin,
    /// The `[defaults]` table of the origins file.
    File,
    /// The `[defaults]` table of `agent.toml`.
    Agent,
}

/// The named checks and defaults from which an origin inherits keys.
#[derive(Clone, Copy)]
pub(super) struct InheritedKeys<'a> {
    pub(super) named: &'a NamedChecks,
    pub(super) file: &'a OriginDefaults,
    pub(super) agent: &'a OriginDefaults,
    /// The total size of the values in the file's checks so far, in bytes. An inherited value
    /// counts once for each check that uses it.
    pub(super) expanded_bytes: &'a Cell<usize>,
}

/// The TOML tables (layers) that supply the keys of one check, in order of precedence. Also tracks
/// which keys the parser has consumed.
pub(super) struct Layers<'a> {
    pub(super) source: &'a Source,
    origin: &'a Spanned<RawOrigin>,
    tables: Vec<(KeyLevel, &'a KeyTable)>,
    /// The Bloom filter of the keys in all `tables`.
    bits: u64,
    /// The path of `agent.toml`, if the agent's defaults come from a file.
    agent_file: Option<&'a Path>,
    /// The byte range of the check's table in the origins file.
    span: Range<usize>,
    /// The name of the named check that this check uses, if any.
    pub(super) check_name: Option<&'a str>,
    /// The written keys that the parser has consumed.
    taken: Vec<&'static str>,
    /// Returns the fallback value for a key that no layer sets.
    fallback: fn(&str) -> Option<KeyValue>,
    /// The first error from reading a file that a key refers to.
    failed: Option<KeyError>,
    expanded_bytes: &'a Cell<usize>,
}

impl<'a> Layers<'a> {
    /// Collects the TOML tables that supply the keys of `check`, which is one `[[origin.check]]` of
    /// `origin`. If `check` is `None`, the origin's own keys define its only check.
    pub(super) fn new(
        source: &'a Source,
        origin: &'a Spanned<RawOrigin>,
        check: Option<&'a Spanned<KeyTable>>,
        inherited: InheritedKeys<'a>,
    ) -> Result<Self> {
        let own = &origin.get_ref().keys;
        let mut tables = Vec::with_capacity(4);
        let mut check_name = None;
        let level = match check {
            None => KeyLevel::Check,
            Some(check) => {
                tables.push((KeyLevel::Check, check.get_ref()));
                if let Some((name, used)) =
                    inherited.named.resolve_use_key(source, check.get_ref())?
                {
                    check_name = Some(name);
                    tables.push((KeyLevel::Check, used));
                }
                KeyLevel::Origin
            }
        };
        tables.push((level, own));
        if let Some((name, used)) = inherited.named.resolve_use_key(source, own)? {
            check_name.get_or_insert(name);
            tables.push((level, used));
        }
        tables.extend([
            (KeyLevel::File, &inherited.file.keys),
            (KeyLevel::Agent, &inherited.agent.keys),
        ]);
        Ok(Self {
            source,
            origin,
            bits: tables.iter().fold(0, |bits, it| bits | it.1.bits),
            tables,
            agent_file: inherited.agent.by.as_deref(),
            span: check.map_or_else(|| origin.span(), Spanned::span),
            check_name,
            taken: Vec::with_capacity(EXPECTED_KEY_COUNT),
            fallback: |_| None,
            failed: None,
            expanded_bytes: inherited.expanded_bytes,
        })
    }

    /// Creates the key lookup for a `[[reference]]` table, which inherits no keys from defaults or
    /// named checks.
    pub(super) fn for_reference(
        source: &'a Source,
        reference: &'a Spanned<RawOrigin>,
        expanded_bytes: &'a Cell<usize>,
    ) -> Result<Self> {
        static NONE: LazyLock<OriginDefaults> = LazyLock::new(OriginDefaults::default);
        static NAMED: NamedChecks = NamedChecks(BTreeMap::new());
        if let Some(check) = reference.get_ref().checks.first() {
            return Err(source.error(
                check.span(),
                "a reference address can have only one check",
                "move the keys into the [[reference]] table, and add a separate [[reference]] \
                 for each further check",
            ));
        }
        let inherited = InheritedKeys {
            named: &NAMED,
            file: &NONE,
            agent: &NONE,
            expanded_bytes,
        };
        let layers = Self::new(source, reference, None, inherited)?;
        Ok(Self {
            fallback: reference_default_value,
            ..layers
        })
    }

    /// Returns the error for the missing required `key`. If the origin has an unknown key, reports
    /// that key instead, because it is probably a misspelling.
    pub(super) fn missing_key_error(&self, key: &str, hint: &str) -> ConfigError {
        let mut own = self.tables.iter();
        let misspelt = own.find_map(|(level, table)| match level {
            KeyLevel::Check | KeyLevel::Origin => {
                find_unknown_key(self.source, table, is_origin_key)
            }
            KeyLevel::File | KeyLevel::Agent => None,
        });
        misspelt.unwrap_or_else(|| self.check_error(&format!("missing field `{key}`"), hint))
    }

    /// Validates the `url` key in each of the tables that supply this check's keys.
    pub(super) fn validate_urls(&mut self) -> Result<()> {
        self.taken.push(URL);
        for (_, table) in &self.tables {
            let Some(url) = table.get(URL) else { continue };
            let written = table.keys().map(|key| key.get_ref().as_str());
            url_key::validate(url.get_ref(), written).map_err(|error| {
                let message = format!("origin \"{}\": {}", self.name(), error.message);
                self.source.error(url.span(), message, error.hint)
            })?;
        }
        Ok(())
    }

    /// Creates an error that points at the check's table and not at a single key.
    pub(super) fn check_error(&self, message: &str, hint: &str) -> ConfigError {
        let message = format!("origin \"{}\": {message}", self.name());
        self.source.error(self.span.clone(), message, hint)
    }

    /// Returns the index of the first layer that sets any of `keys`. A lower index has a higher
    /// precedence.
    pub(super) fn first_layer_with(&self, keys: &[&str]) -> Option<usize> {
        let has = |table: &KeyTable| keys.iter().any(|key| table.has(key));
        self.tables.iter().position(|(_, table)| has(table))
    }

    /// Returns whether the origin or its check sets `key`, as opposed to a `[defaults]` table.
    pub(super) fn is_set_by_origin(&self, key: &str) -> bool {
        let level = self.find_value(key).map(|(level, _)| level);
        matches!(level, Some(KeyLevel::Check | KeyLevel::Origin))
    }

    /// Returns whether the check itself, or a named check that it uses, sets `key`.
    pub(super) fn is_set_by_check(&self, key: &str) -> bool {
        matches!(self.find_value(key), Some((KeyLevel::Check, _)))
    }

    /// Returns whether `key` has the string `value`, and is inherited.
    pub(super) fn inherits(&self, key: &str, value: &str) -> bool {
        self.find_value(key).is_some_and(|(level, it)| {
            level != KeyLevel::Check && it.get_ref().as_str() == Some(value)
        })
    }

    /// Returns whether the value of `key` comes from the origins file, including its defaults, and
    /// not from `agent.toml`.
    pub(super) fn is_set_in_file(&self, key: &str) -> bool {
        let written = self.find_value(key);
        written.is_some_and(|(level, _)| level != KeyLevel::Agent)
    }

    /// Returns whether the origin belongs to the operator: its file is owned by root or the agent's
    /// user, and does not set `tenant` for it.
    pub(super) fn is_trusted(&self) -> bool {
        self.source.is_owned_by_operator() && !self.is_set_in_file("tenant")
    }

    /// Returns whether the layer with the index `layer` sets `key`.
    pub(super) fn has(&self, layer: usize, key: &str) -> bool {
        self.tables[layer].1.has(key)
    }

    /// Fails if the check has a key that the parser has not consumed, which means that the key is
    /// unknown or does not apply to `kind`.
    ///
    /// A key that the origin sets for all of its checks only has to be consumed by one of them.
    /// `taken` accumulates the keys that the origin's checks have consumed, and the origin's keys
    /// are verified only if `is_last` is set.
    pub(super) fn reject_unconsumed_keys(
        &self,
        kind: &str,
        taken: &mut Vec<&'static str>,
        is_last: bool,
    ) -> Result<()> {
        if let Some(error) = &self.failed {
            return Err(self.error(error));
        }
        taken.extend(&self.taken);
        for (level, table) in &self.tables {
            let (taken, of_origin) = match level {
                KeyLevel::Check => (&self.taken, self.origin.get_ref().checks.is_empty()),
                KeyLevel::Origin if is_last => (&*taken, true),
                _ => continue,
            };
            for key in table.keys() {
                let name = key.get_ref().as_str();
                let is_origin_level = of_origin && ORIGIN_LEVEL_KEYS.contains(&name);
                if taken.contains(&name) || name == USE || is_origin_level {
                    continue;
                }
                let kinds = kinds_accepting_key(name);
                if kinds.is_empty() {
                    return Err(unknown_key_error(self.source, key));
                }
                if kinds.contains(&kind) && name == "connection" {
                    let message =
                        format!("checks of kind \"{kind}\" do not inherit the key {name}");
                    let hint = "set it in each [[origin.check]], or in a named check";
                    return Err(self.source.error(key.span(), message, hint));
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

    /// Returns whether any part of the parser has consumed a written `key` for this check.
    pub(super) fn is_consumed(&self, key: &str) -> bool {
        self.taken.contains(&key)
    }

    /// Converts `error` to an error at the line of its key. If a referenced file could not be read,
    /// reports that failure instead, because it is the root cause.
    pub(super) fn error(&self, error: &KeyError) -> ConfigError {
        let error = self.failed.as_ref().unwrap_or(error);
        let message = format!("origin \"{}\": {}", self.name(), error.message);
        // If `server_name` is not set, it is derived from `host`, so the error points at that key.
        let key = match error.key {
            "server_name" if self.first_layer_with(&["server_name"]).is_none() => "host",
            key => key,
        };
        let (span, from) = match self.find_value(key) {
            Some((KeyLevel::Agent, _)) => (
                self.name_span(),
                " (inherited from [defaults] in agent.toml)",
            ),
            Some((_, value)) => (value.span(), ""),
            None => (self.name_span(), ""),
        };
        self.source
            .error(span, format!("{message}{from}"), error.hint.as_str())
    }

    /// Returns the value of `key` that has the highest precedence, and the level that sets it.
    #[inline]
    fn find_value(&self, key: &str) -> Option<(KeyLevel, &'a Spanned<Toml>)> {
        if self.bits & bloom_bit(key) == 0 {
            return None;
        }
        let mut tables = self.tables.iter();
        tables.find_map(|&(level, table)| Some((level, table.get(key)?)))
    }

    fn name(&self) -> &str {
        let name = self.origin.get_ref().keys.get("name");
        name.and_then(|name| name.get_ref().as_str())
            .unwrap_or_default()
    }

    fn name_span(&self) -> Range<usize> {
        if !self.origin.get_ref().checks.is_empty() {
            return self.span.clone();
        }
        let name = self.origin.get_ref().keys.get("name");
        name.map_or_else(|| self.origin.span(), Spanned::span)
    }
}

/// Returns the `name` key of `origin`. Fails if it is missing or is not a string.
pub(super) fn parse_origin_name(
    source: &Source,
    origin: &Spanned<RawOrigin>,
) -> Result<Spanned<String>> {
    let keys = &origin.get_ref().keys;
    let Some(value) = keys.get("name") else {
        let hint = "set name to the name that the proxy uses to look up the origin";
        let missing = || source.error(origin.span(), "missing field `name`", hint);
        return Err(find_unknown_key(source, keys, is_origin_key).unwrap_or_else(missing));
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
        match self.find_value(key) {
            Some((level, written)) => self.take_written(key, level, written),
            None => (self.fallback)(key),
        }
    }
}

impl Layers<'_> {
    /// Consumes `key`, which has the value `written` at `level`.
    #[inline(never)]
    fn take_written(
        &mut self,
        key: &'static str,
        level: KeyLevel,
        written: &Spanned<Toml>,
    ) -> Option<KeyValue> {
        self.taken.push(key);
        let is_nginx_ca = key == "ca_file" && self.find_value(VERIFY_AS).is_some();
        let found = match to_key_value(written.get_ref()) {
            // nginx does not trust the agent's default.
            _ if is_nginx_ca && level == KeyLevel::Agent => return None,
            value if self.source.is_inline => value,
            KeyValue::Text(path) if key == HEADERS_FILE || FILE_KEYS.contains(&key) => {
                let agents = self.agent_file.filter(|_| level == KeyLevel::Agent);
                let by = agents.unwrap_or(self.source.path());
                let path = by.parent().unwrap_or(Path::new(".")).join(path);
                self.source.record_referenced_file(&path);
                match read_referenced_value(key, &path, by) {
                    Ok(value) => value,
                    // nginx reads the file as root.
                    Err(_) if is_nginx_ca => KeyValue::Text(String::new()),
                    Err(error) => {
                        self.failed.get_or_insert(error);
                        return None;
                    }
                }
            }
            value => value,
        };
        self.expanded_bytes
            .set(self.expanded_bytes.get() + total_string_bytes(&found));
        Some(found)
    }
}

/// Returns the default of `key` for a reference address. To detect an uplink failure quickly, a
/// reference is probed over TCP every second, with `fall = 2` and `rise = 1`.
pub(super) fn reference_default_value(key: &str) -> Option<KeyValue> {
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

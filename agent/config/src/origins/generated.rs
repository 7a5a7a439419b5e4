//! Builds the origins files that the agent generates from service discovery or from a proxy.
//!
//! Each origin is validated separately, so an invalid one does not invalidate the file. The file's
//! groups and pools are recorded in a comment on its second line. A version that does not know
//! the comment can therefore still load the file after a downgrade.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use serde::{Deserialize, Serialize};
use toml::Table;
use watchfire_host::OriginChecks;
use watchfire_host::per_address::SUFFIX_BYTES;

use super::file::{ORIGIN_NAME_BYTES, parse};
use crate::keys::OriginDefaults;
use crate::source::{Source, is_terminal_control_char};

/// The start of the first line of a generated file.
const HEADER: &str = "# Written by the agent";

/// The start of the line that holds the [`Annotations`] as JSON.
pub(super) const ANNOTATIONS: &str = "#@ ";

/// The properties of a generated file that the syntax of origins files cannot express.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(super) struct Annotations {
    /// The names of the member origins of each service discovery target group, by group name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) groups: BTreeMap<String, Vec<String>>,
    /// The backends or clusters that have at least one origin, or `None` unless the file was
    /// generated from a proxy's server list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) pools: Option<BTreeSet<String>>,
}

impl Annotations {
    /// Parses the annotations from the second line of `source`. They are ignored unless the file is
    /// owned by root or the agent's user.
    pub(super) fn from_source(source: &Source) -> Self {
        let second_line = source.text().strip_prefix(HEADER);
        let second_line = second_line.and_then(|text| text.lines().nth(1));
        let json = second_line.and_then(|line| line.strip_prefix(ANNOTATIONS));
        let json = json.filter(|_| source.is_owned_by_operator());
        json.and_then(|json| serde_json::from_str(json).ok())
            .unwrap_or_default()
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all map keys are strings")
    }
}

/// The keys of a valid origin, without its name.
#[derive(Clone, Debug)]
pub struct ValidOrigin {
    text: String,
    checks: OriginChecks,
    is_per_address: bool,
    /// The kind of the origin's first check, such as `https`.
    pub kind: &'static str,
}

impl ValidOrigin {
    /// Returns the origin's keys as TOML.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether `other` defines the same checks.
    pub fn has_checks_of(&self, other: &Self) -> bool {
        self.checks == other.checks
    }
}

/// The reason why a table of keys is not a valid origin definition.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct InvalidOrigin {
    /// The key that caused the error, if there is one.
    pub key: Option<String>,
    /// The cause of the error.
    pub what: String,
    /// The remedy for the error.
    pub hint: String,
}

impl InvalidOrigin {
    /// Returns whether the error is a key that only other kinds of check accept.
    pub fn is_inapplicable_key(&self) -> bool {
        let message = |key| format!("the key {key} does not apply");
        (self.key.as_ref()).is_some_and(|key| self.what.starts_with(&message(key)))
    }
}

/// An origins file that is being generated.
pub struct GeneratedFile<'a> {
    path: &'a Path,
    defaults: &'a OriginDefaults,
    origins: BTreeMap<String, ValidOrigin>,
    annotations: Annotations,
}

impl<'a> GeneratedFile<'a> {
    /// Creates an empty file that will be stored at `path` and loaded with `defaults`.
    pub fn new(path: &'a Path, defaults: &'a OriginDefaults) -> Self {
        Self {
            path,
            defaults,
            origins: BTreeMap::new(),
            annotations: Annotations::default(),
        }
    }

    /// Validates `keys`, which are all keys of one origin except its name.
    ///
    /// # Errors
    ///
    /// Returns the first error that loading the origin would cause.
    pub fn validate(&self, keys: &Table) -> Result<ValidOrigin, InvalidOrigin> {
        const START: &str = "[[origin]]\nname = \"-\"\n";
        let (mut text, mut key_of_line) = (START.to_owned(), vec![None; START.lines().count()]);
        for (key, value) in keys {
            let is_bare = |byte: u8| byte.is_ascii_lowercase() || byte == b'_';
            let lines = match key.bytes().all(is_bare) {
                true => format!("{key} = {value}\n"),
                false => format!("{key:?} = {value}\n"),
            };
            key_of_line.extend(lines.lines().map(|_| Some(key)));
            text += &lines;
        }
        let source = Source::from_text(self.path, text).expect("the text ends with a newline");
        let file = parse(&source, self.defaults).map_err(|mut errors| {
            let error = errors.swap_remove(0);
            let key = error.line.and_then(|line| *key_of_line.get(line - 1)?);
            InvalidOrigin {
                key: key.cloned(),
                what: error.what.trim_start_matches("origin \"-\": ").to_owned(),
                hint: error.hint,
            }
        })?;
        let origin = &file.origins[0];
        Ok(ValidOrigin {
            text: source.text()[START.len()..].to_owned(),
            checks: origin.checks.clone(),
            is_per_address: origin.is_per_address(),
            kind: origin.specs[0].kind_key(),
        })
    }

    /// Adds `origin` as `name`. Adding the same checks under the same name again has no effect.
    ///
    /// # Errors
    ///
    /// `name` is invalid, or is in use for other checks.
    pub fn insert(&mut self, name: &str, origin: ValidOrigin) -> Result<(), String> {
        validate_name(name, origin.is_per_address)?;
        match self.origins.entry(name.to_owned()) {
            Entry::Vacant(entry) => drop(entry.insert(origin)),
            Entry::Occupied(entry) if entry.get().has_checks_of(&origin) => {}
            Entry::Occupied(_) => return Err(format!("the name {name:?} is already in use")),
        }
        Ok(())
    }

    /// Adds the group `name`, which is Up if any of the origins in `members` is Up.
    ///
    /// The file must define all `members` as origins. Alternatively, it may define `name` itself as
    /// an origin, in which case the only member becomes an alias of that origin.
    pub fn add_group(&mut self, name: &str, members: Vec<String>) {
        let is_valid = |name: &str| validate_name(name, false).is_ok();
        if is_valid(name) && !members.is_empty() && members.iter().all(|it| is_valid(it)) {
            self.annotations.groups.insert(name.to_owned(), members);
        }
    }

    /// Marks the file as generated from a proxy's server list. `pools` names the backends or
    /// clusters that have at least one origin.
    pub fn set_pools(&mut self, pools: BTreeSet<String>) {
        self.annotations.pools = Some(pools);
    }

    /// Returns the text of the file. `source` names the provider of the origins.
    pub fn render(&self, source: &str) -> String {
        let source = source.replace(char::is_control, "?");
        let annotations = self.annotations.to_json();
        let mut text = format!("{HEADER}: the origins of {source}.\n{ANNOTATIONS}{annotations}\n");
        for (name, origin) in &self.origins {
            let name = toml::Value::from(name.as_str());
            let _ = write!(text, "\n[[origin]]\nname = {name}\n{}", origin.text);
        }
        text
    }
}

/// Returns the name of every origin key.
pub fn origin_keys() -> Vec<&'static str> {
    crate::keys::all_keys()
}

pub(super) fn validate_name(name: &str, is_per_address: bool) -> Result<(), String> {
    let limit = ORIGIN_NAME_BYTES - usize::from(is_per_address) * SUFFIX_BYTES;
    if name.is_empty() || name.len() > limit {
        return Err(format!("the origin's name must be 1 to {limit} bytes long"));
    }
    if name.chars().any(is_terminal_control_char) {
        return Err(format!("the name {name:?} contains a control character"));
    }
    Ok(())
}

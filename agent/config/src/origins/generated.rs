//! Builds the origins files that the agent generates from service discovery or from a proxy.
//!
//! Each origin is validated separately, so an invalid one does not invalidate the file. The file's
//! groups and pools are recorded in a comment on its second line. A version that does not know
//! the comment can therefore still load the file after a downgrade.

use std::cell::{OnceCell, RefCell};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;

use toml::Table;
use watchfire_host::OriginChecks;
use watchfire_host::per_address::SUFFIX_BYTES;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128};

use super::file::ORIGIN_NAME_BYTES;
pub use super::parsed::CONVERTED_FROM;
use super::parsed::{ANNOTATIONS, Annotations, FileOrigin, HEADER};
use super::stored::parse;
use crate::keys::OriginDefaults;
pub use crate::known_keys::origin_keys;
use crate::source::{Source, is_terminal_control_char};

/// The text before an origin's keys, when the origin is parsed alone.
const START: &str = "[[origin]]\nname = \"-\"\n";

/// The keys of a valid origin, without its name.
#[derive(Clone, Debug)]
pub struct ValidOrigin {
    text: String,
    checks: OriginChecks,
    is_per_address: bool,
    reads_files: bool,
    /// The kind of the origin's first check, such as `https`.
    pub kind: &'static str,
    /// The origin's [`fingerprint`].
    pub fingerprint: u64,
}

impl ValidOrigin {
    /// Returns the origin's keys as TOML.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Exchanges the origin's text for `text`, so that a cache can store the two separately.
    pub fn replace_text(&mut self, text: String) -> String {
        std::mem::replace(&mut self.text, text)
    }

    /// Returns whether the origin's checks depend on another file, such as a certificate.
    pub const fn reads_files(&self) -> bool {
        self.reads_files
    }

    /// Returns the origin's checks if it has a verdict per address.
    pub fn templates(&self) -> Option<&OriginChecks> {
        self.is_per_address.then_some(&self.checks)
    }

    /// Returns whether `other` defines the same checks.
    pub fn has_checks_of(&self, other: &Self) -> bool {
        self.checks == other.checks
    }
}

/// The reason why a table of keys is not a valid origin definition.
#[derive(Clone, Debug)]
pub struct InvalidOrigin {
    /// The key that caused the error, if there is one.
    pub key: Option<String>,
    /// The cause of the error.
    pub message: String,
    /// The remedy for the error.
    pub hint: String,
}

impl InvalidOrigin {
    /// Returns whether the error is a key that only other kinds of check accept.
    pub fn is_inapplicable_key(&self) -> bool {
        let message = |key| format!("the key {key} does not apply");
        (self.key.as_ref()).is_some_and(|key| self.message.starts_with(&message(key)))
    }
}

/// The results of [`GeneratedFile::validate`] by the hash of their input, so that the next version of
/// a file parses only its new origins. Valid origins are stored without their text.
#[derive(Debug, Default)]
pub struct Validations(HashMap<u128, Result<ValidOrigin, Arc<InvalidOrigin>>>);

/// An origins file that is being generated.
pub struct GeneratedFile<'a> {
    path: &'a Path,
    defaults: &'a OriginDefaults,
    origins: BTreeMap<String, ValidOrigin>,
    annotations: Annotations,
    earlier: Validations,
    validations: RefCell<Validations>,
    tenant_uid: OnceCell<Option<NonZeroU32>>,
}

impl<'a> GeneratedFile<'a> {
    /// Creates an empty file that will be stored at `path` and loaded with `defaults`.
    pub fn new(path: &'a Path, defaults: &'a OriginDefaults) -> Self {
        Self {
            path,
            defaults,
            origins: BTreeMap::new(),
            annotations: Annotations::default(),
            earlier: Validations::default(),
            validations: RefCell::default(),
            tenant_uid: OnceCell::new(),
        }
    }

    /// Calls `fill`, whose validations reuse `earlier`. Afterwards, `earlier` holds the validations of
    /// this file. They are valid only for the same path and defaults.
    pub fn reusing<T>(
        &mut self,
        earlier: &mut Validations,
        fill: impl FnOnce(&mut Self) -> T,
    ) -> T {
        self.earlier = std::mem::take(earlier);
        let result = fill(self);
        *earlier = self.validations.take();
        if earlier.0.is_empty() {
            std::mem::swap(earlier, &mut self.earlier);
        }
        result
    }

    /// Validates `keys`, which are all keys of one origin except its name.
    ///
    /// # Errors
    ///
    /// Returns the first error that loading the origin would cause.
    pub fn validate(&self, keys: &Table) -> Result<ValidOrigin, InvalidOrigin> {
        let mut text = String::new();
        for (key, value) in keys {
            write_key(&mut text, key, value);
        }
        let hash = xxh3_128(text.as_bytes());
        let (result, is_reusable) = match self.earlier.0.get(&hash) {
            Some(result) => (result.clone(), true),
            None => self.parse_origin(&text, keys),
        };
        if is_reusable {
            self.validations.borrow_mut().0.insert(hash, result.clone());
        }
        let origin = result.map_err(Arc::unwrap_or_clone)?;
        Ok(ValidOrigin { text, ..origin })
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        self.path
    }

    /// Returns the defaults that the origins inherit.
    #[must_use]
    pub const fn defaults(&self) -> &OriginDefaults {
        self.defaults
    }

    /// Returns `origin` as the reader of this file will load it, except for its name. Returns `None` if
    /// a file that it names has become invalid.
    pub fn load(&self, origin: &ValidOrigin) -> Option<FileOrigin> {
        let file = parse(&self.source_of(&origin.text), self.defaults);
        file.ok()?.origins.pop()
    }

    fn source_of(&self, keys: &str) -> Source {
        let source = Source::from_text(self.path, format!("{START}{keys}"));
        source.share_ownership(&self.tenant_uid);
        source
    }

    /// Parses `text`, which holds `keys`. Also returns whether the result depends on no other file.
    fn parse_origin(
        &self,
        text: &str,
        keys: &Table,
    ) -> (Result<ValidOrigin, Arc<InvalidOrigin>>, bool) {
        let source = self.source_of(text);
        let result = parse(&source, self.defaults).map_err(|mut errors| {
            let (error, mut text) = (errors.swap_remove(0), START.to_owned());
            let line = error.line.filter(|line| *line > START.lines().count());
            let key = keys.iter().find(|(key, value)| {
                write_key(&mut text, key, value);
                line.is_some_and(|line| line <= text.lines().count())
            });
            let message = error.message.trim_start_matches("origin \"-\": ");
            Arc::new(InvalidOrigin {
                key: key.map(|it| it.0.clone()),
                message: message.to_owned(),
                hint: error.hint,
            })
        });
        let result = result.map(|file| ValidOrigin {
            text: String::new(),
            checks: file.origins[0].checks.clone(),
            is_per_address: file.origins[0].is_per_address(),
            reads_files: !source.referenced_files().is_empty(),
            kind: file.origins[0].specs[0].kind_key(),
            fingerprint: fingerprint(&file.origins[0]),
        });
        (result, source.referenced_files().is_empty())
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

    /// Marks the file as generated from a polled list, with these
    /// [`departed`](super::FileOrigins::departed) names.
    pub fn set_departed(&mut self, departed: BTreeMap<String, u64>) {
        self.annotations.departed = Some(departed);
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

/// Returns a hash of the checks and the tenant of `origin`, which decide whether it fits a quota.
pub fn fingerprint(origin: &FileOrigin) -> u64 {
    let ids = origin.checks.ids().iter();
    ids.fold(xxh3_64(origin.tenant.as_bytes()), |hash, id| {
        xxh3_64_with_seed(&id.0, hash)
    })
}

/// Appends the TOML line for `key` to `text`.
fn write_key(text: &mut String, key: &str, value: &toml::Value) {
    let is_bare = |byte: u8| byte.is_ascii_lowercase() || byte == b'_';
    let _ = match key.bytes().all(is_bare) {
        true => writeln!(text, "{key} = {value}"),
        false => writeln!(text, "{key:?} = {value}"),
    };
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

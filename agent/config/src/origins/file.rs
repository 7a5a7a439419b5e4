//! One origins file, from its text to its origins.
//!
//! What the parser makes of a text is thirty times as large as the text, and memory that is
//! touched for the first time costs more than the parsing. So a long file is read in pieces, each
//! of which uses the memory of the one before.

use std::cell::Cell;
use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Deserialize;
use serde::de::IgnoredAny;
use toml::Spanned;
use watchfire_host::OriginChecks;
use watchfire_host::per_address::{SUFFIX_BYTES, is_template, split_entry_name};
use watchfire_probe_core::CheckSpec;
use watchfire_probe_core::keys::{self, KeyError};

use super::checks;
use super::generated::Annotations;
use crate::keys::{Beside, Layers, NamedChecks, OriginDefaults, RawOrigin};
use crate::limits::{ERRORS_PER_FILE, EXPANDED_BYTES};
use crate::source::{ConfigError, Source, is_obeyed};

/// Longest origin name, bytes: the table's limit.
pub(super) const ORIGIN_NAME_BYTES: usize = watchfire_table::limits::NAME_BYTES;

/// A piece has so many bytes, and the rest of its last origin.
const PIECE_BYTES: usize = 4 << 10;

/// Where a piece may begin.
const HEADER: &str = "\n[[origin]]";

/// One file's origins, in its order.
#[derive(Debug, PartialEq)]
pub struct FileOrigins {
    /// The path of the origins file.
    pub path: PathBuf,
    /// The origins in file order, followed by the reference addresses.
    pub origins: Vec<FileOrigin>,
    pub(super) annotations: Annotations,
}

impl FileOrigins {
    /// Returns the pools that have origins in this file, if the file follows a proxy.
    pub const fn pools(&self) -> Option<&BTreeSet<String>> {
        self.annotations.pools.as_ref()
    }

    /// Returns the names of the file's groups and of their members.
    pub fn group_names(&self) -> impl Iterator<Item = &str> {
        let groups = self.annotations.groups.iter();
        let names = groups.flat_map(|(name, members)| std::iter::once(name).chain(members));
        names.map(String::as_str)
    }
}

/// One origin of a file.
#[derive(Debug, PartialEq)]
pub struct FileOrigin {
    /// The name that proxies use to look up the origin.
    pub name: Arc<str>,
    pub(super) line: usize,
    pub(super) checks: OriginChecks,
    /// The definition of each, in the same order.
    pub(super) specs: Box<[Arc<CheckSpec>]>,
    pub(super) is_reference: bool,
    /// It has a TLS check that relies on the built-in timeout.
    pub(super) lacks_tls_timeout: bool,
    /// Who answers for it: the file, unless it says so.
    pub tenant: Arc<str>,
}

impl FileOrigin {
    /// What is checked and how.
    pub const fn specs(&self) -> &[Arc<CheckSpec>] {
        &self.specs
    }

    /// Returns whether the origin has `addresses = "each"`.
    pub fn is_per_address(&self) -> bool {
        self.specs.iter().any(|spec| is_template(spec))
    }

    /// Returns whether `name` is the origin's name, or is reserved for one of its address entries.
    pub fn claims(&self, name: &str) -> bool {
        let is_entry = || split_entry_name(name).is_some_and(|(origin, _)| *origin == *self.name);
        *self.name == *name || (self.is_per_address() && is_entry())
    }

    /// Returns the ids of the origin's checks and the rule that combines them.
    #[cfg(all(test, feature = "nats"))]
    pub(crate) const fn checks(&self) -> &OriginChecks {
        &self.checks
    }

    /// Returns the line of the origin's name in its file, counted from 1.
    pub const fn line(&self) -> usize {
        self.line
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// The `[defaults]` table sets default values for all origins in the same file. It accepts
    /// every origin key except `name`, `address`, `url`, `use`, `combine` and `check`. A check
    /// ignores a default that does not apply to its kind.
    ///
    /// - Form: `[defaults]`
    #[serde(default)]
    defaults: OriginDefaults,
    /// A `[check.NAME]` table defines a named check, which origins in the same file select with
    /// `use = "NAME"`. It accepts every origin key except `name`, `tenant`, `use`, `combine` and
    /// `check`.
    ///
    /// - Form: `[check.NAME]`
    #[serde(default)]
    check: NamedChecks,
    /// Each `[[origin]]` table defines one origin. An origin has one check, unless it contains
    /// several `[[origin.check]]` tables.
    ///
    /// - Form: `[[origin]]`
    #[serde(default)]
    origin: Vec<Spanned<RawOrigin>>,
    /// Each `[[reference]]` table defines a reference address, which is a reliable external address
    /// that the POP probes to test its own uplink. The brake uses the results to distinguish an
    /// uplink failure from a failure of many origins. A `[[reference]]` table accepts the keys of
    /// an origin with one check, except for `use`. It inherits nothing from any `[defaults]` table.
    ///
    /// - Form: `[[reference]]`
    #[serde(default)]
    reference: Vec<Spanned<RawOrigin>>,
}

/// A piece of a file behind the first.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Piece {
    origin: Vec<Spanned<RawOrigin>>,
    #[serde(default)]
    reference: Vec<Spanned<RawOrigin>>,
}

/// Returns whether `source` is an origins file rather than an `agent.toml`: it defines origins or
/// checks, and has no other top-level key than an origins file can have.
pub fn is_origins_file(source: &Source) -> bool {
    let Ok(tables) = source.parse::<HashMap<String, IgnoredAny>>() else {
        return false;
    };
    let mut keys = tables.keys().filter(|key| *key != "defaults").peekable();
    keys.peek().is_some() && keys.all(|key| ["origin", "reference", "check"].contains(&&**key))
}

/// Reads one file's text. It stands for itself: no other file is looked at.
///
/// # Errors
///
/// Returns the errors of all invalid origins, up to [`ERRORS_PER_FILE`].
pub fn parse(
    source: &Source,
    agent_defaults: &OriginDefaults,
) -> Result<FileOrigins, Vec<ConfigError>> {
    in_pieces(source, agent_defaults, PIECE_BYTES).map_or_else(|| whole(source, agent_defaults), Ok)
}

fn whole(source: &Source, agent: &OriginDefaults) -> Result<FileOrigins, Vec<ConfigError>> {
    let file: File = source.parse().map_err(|error| vec![error])?;
    let mut reader = OriginReader::new(source, &file, agent);
    reader.read(&file.origin, 0, false);
    reader.read(&file.reference, 0, true);
    reader.end()
}

/// Nothing if anything is wrong with a piece: it may be wrong for being one, as where it ends
/// within a string of several lines or has defaults for the origins before it.
fn in_pieces(source: &Source, agent: &OriginDefaults, bytes: usize) -> Option<FileOrigins> {
    let text = source.text();
    let end_of = |from: usize| {
        let mut headers = text[from..].match_indices(HEADER).map(|(at, _)| at + 1);
        headers
            .find(|&at| at > bytes)
            .map_or(text.len(), |at| from + at)
    };
    let mut at = end_of(text.find(HEADER)? + 1);
    let file: File = toml::from_str(&text[..at]).ok()?;
    let mut reader = OriginReader::new(source, &file, agent);
    reader.read(&file.origin, 0, false);
    let mut references = Vec::new();
    while at < text.len() && reader.errors.is_empty() {
        let end = end_of(at);
        let piece: Piece = toml::from_str(&text[at..end]).ok()?;
        // A list that was written in one go may not be added to.
        if !file.reference.is_empty() && !piece.reference.is_empty() {
            return None;
        }
        reader.read(&piece.origin, at, false);
        references.push((at, piece.reference));
        at = end;
    }
    reader.read(&file.reference, 0, true);
    for (at, tables) in references {
        reader.read(&tables, at, true);
    }
    reader.end().ok()
}

/// The origins of a file so far.
struct OriginReader<'a> {
    source: &'a Source,
    file: &'a File,
    agent: &'a OriginDefaults,
    /// See [`EXPANDED_BYTES`].
    held: Cell<usize>,
    /// The file as a tenant.
    own: Arc<str>,
    origins: Vec<FileOrigin>,
    by_name: HashMap<Arc<str>, usize>,
    errors: Vec<ConfigError>,
}

impl<'a> OriginReader<'a> {
    fn new(source: &'a Source, file: &'a File, agent: &'a OriginDefaults) -> Self {
        let known = [file.defaults.check(source), file.check.check(source)];
        Self {
            source,
            file,
            agent,
            held: Cell::new(0),
            own: source.path().display().to_string().into(),
            origins: Vec::new(),
            by_name: HashMap::new(),
            errors: known.into_iter().filter_map(Result::err).collect(),
        }
    }

    /// Reads tables whose places count from this byte of the file.
    fn read(&mut self, tables: &[Spanned<RawOrigin>], offset: usize, are_references: bool) {
        for table in tables {
            if self.errors.len() >= ERRORS_PER_FILE || self.holds_too_much() {
                return;
            }
            let origin = self.origin(table, offset, are_references);
            match origin.and_then(|origin| self.add(origin)) {
                Ok(()) => {}
                // What came before is too much already.
                Err(error) if self.holds_too_much() => self.errors = vec![error],
                Err(error) => self.errors.push(error),
            }
        }
    }

    fn origin(
        &self,
        table: &Spanned<RawOrigin>,
        offset: usize,
        is_reference: bool,
    ) -> Result<FileOrigin, ConfigError> {
        let source = self.source;
        let beside = Beside {
            named: &self.file.check,
            file: &self.file.defaults,
            agent: self.agent,
            held: &self.held,
        };
        let written = crate::keys::name(source, table)?;
        let name = check_name(source, &written)?.into();
        let mut layers = if is_reference {
            Layers::of_reference(source, table, &self.held)?
        } else {
            Layers::new(source, table, None, beside)?
        };
        let tenant = tenant(&mut layers)?;
        let read = checks::read(source, table, beside, layers)?;
        if self.holds_too_much() {
            return Err(source.error(
                table.span(),
                format!(
                    "the checks in this file contain more than {EXPANDED_BYTES} bytes of \
                 data after defaults are applied"
                ),
                "use smaller request bodies and certificate files, or split the file; a default \
                 value counts once for each check that uses it",
            ));
        }
        if read.specs.iter().any(|spec| is_template(spec)) {
            validate_per_address(source, &written, is_reference)?;
        }
        let at = offset + written.span().start;
        Ok(FileOrigin {
            name,
            line: source.line(at..at),
            checks: read.checks,
            specs: read.specs,
            // A reference has a default of its own.
            lacks_tls_timeout: read.lacks_tls_timeout && !is_reference,
            is_reference,
            tenant: tenant.map_or_else(|| Arc::clone(&self.own), Arc::from),
        })
    }

    fn add(&mut self, origin: FileOrigin) -> Result<(), ConfigError> {
        match self.by_name.entry(Arc::clone(&origin.name)) {
            Entry::Vacant(place) => {
                place.insert(self.origins.len());
                self.origins.push(origin);
            }
            Entry::Occupied(place) => {
                let (first, path) = (&self.origins[*place.get()], self.source.path());
                if first.checks != origin.checks {
                    return Err(twice(path, origin.line, &origin.name, path, first.line));
                }
            }
        }
        Ok(())
    }

    const fn holds_too_much(&self) -> bool {
        self.held.get() > EXPANDED_BYTES
    }

    fn end(self) -> Result<FileOrigins, Vec<ConfigError>> {
        if !self.errors.is_empty() {
            return Err(self.errors);
        }
        Ok(FileOrigins {
            path: self.source.path().to_owned(),
            origins: self.origins,
            annotations: Annotations::of(self.source),
        })
    }
}

/// The tenant that an origin or its file names.
fn tenant(layers: &mut Layers<'_>) -> Result<Option<String>, ConfigError> {
    let read = keys::text(layers, "tenant").and_then(|text| match text {
        Some(_) if layers.file_says("tenant") && !layers.is_operators() => Err(KeyError::new(
            "tenant",
            "tenant can be set only in a file that is owned by root or the agent's user",
            "remove the `tenant` setting; the origins in a file that another user owns always \
             form a separate tenant",
        )),
        Some(text) if text.is_empty() || text.len() > ORIGIN_NAME_BYTES => Err(KeyError::new(
            "tenant",
            format!("the tenant name must be 1 to {ORIGIN_NAME_BYTES} bytes long"),
            "correct the name, or remove the setting to use the origins file as the tenant",
        )),
        Some(text) if text.chars().any(is_obeyed) => Err(KeyError::new(
            "tenant",
            "the tenant name contains a control character",
            "use only printable characters",
        )),
        other => Ok(other),
    });
    read.map_err(|error| layers.error(&error))
}

pub(super) fn twice(
    file: &Path,
    line: usize,
    name: &str,
    other: &Path,
    first: usize,
) -> ConfigError {
    ConfigError {
        line: Some(line),
        ..ConfigError::of_file(
            file,
            format!(
                "origin \"{name}\" is defined differently in {}:{first}",
                other.display()
            ),
            "rename one of the two origins, or make their definitions identical",
        )
    }
}

/// Validates an origin that has `addresses = "each"`.
fn validate_per_address(
    source: &Source,
    name: &Spanned<String>,
    is_reference: bool,
) -> Result<(), ConfigError> {
    if is_reference {
        return Err(source.error(
            name.span(),
            "a reference address cannot use addresses = \"each\"",
            "use addresses = \"any\", or define one [[reference]] per address",
        ));
    }
    let (length, limit) = (name.get_ref().len(), ORIGIN_NAME_BYTES - SUFFIX_BYTES);
    if length > limit {
        return Err(source.error(
            name.span(),
            format!(
                "the origin's name is {length} bytes long; with addresses = \"each\", the limit \
                 is {limit} bytes"
            ),
            "shorten the name, because each address entry appends \"/ADDRESS:PORT\" to it",
        ));
    }
    Ok(())
}

fn check_name<'a>(source: &Source, name: &'a Spanned<String>) -> Result<&'a str, ConfigError> {
    let text = name.get_ref().as_str();
    if text.is_empty() {
        return Err(source.error(
            name.span(),
            "the origin's name is empty",
            "set name to the name that the proxy uses to look up the origin",
        ));
    }
    if text.chars().any(is_obeyed) {
        return Err(source.error(
            name.span(),
            "the origin's name contains a control character",
            "use only printable characters",
        ));
    }
    if text.len() > ORIGIN_NAME_BYTES {
        return Err(source.error(
            name.span(),
            format!(
                "the origin's name is {} bytes long; the limit is {ORIGIN_NAME_BYTES} bytes",
                text.len()
            ),
            "shorten the name",
        ));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_give_what_the_whole_gives_or_nothing() {
        let origin = |name: &str, more: &str| {
            format!("[[origin]]\nname = \"{name}\"\naddress = \"192.0.2.1:80\"\n{more}\n")
        };
        let blocks = [
            origin("a", "kind = \"tcp\""),
            origin("a", "kind = \"http\""),
            origin("b", "use = \"web\""),
            origin("c", "kind = \"tcp\"\nsend = \"\"\"\n[[origin]]\n\"\"\""),
            origin("d", "[[origin.check]]\nkind = \"tcp\""),
            origin("e", "kind = \"tcp\"").replace("origin", "reference"),
            "reference = [{ name = \"f\", address = \"192.0.2.2:80\" }]\n".to_owned(),
            "[defaults]\ninterval = \"7s\"\n".to_owned(),
            "[check.web]\nkind = \"http\"\n".to_owned(),
        ];
        let (agent, many) = (OriginDefaults::default(), blocks.len());
        let (mut pieced, mut whole_only) = (0, 0);
        for number in 0..many.pow(4) {
            let text = (0..4).map(|place| &*blocks[number / many.pow(place) % many]);
            let source = Source::from_text(Path::new("o.toml"), text.collect()).unwrap();
            let whole = whole(&source, &agent).ok();
            if let Some(read) = in_pieces(&source, &agent, 1) {
                assert_eq!(Some(read), whole, "{}", source.text());
                pieced += 1;
            } else {
                whole_only += usize::from(whole.is_some());
            }
        }
        assert!(pieced > 100 && whole_only > 100, "{pieced}, {whole_only}");
    }
}

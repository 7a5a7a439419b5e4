//! Parses the text of one origins file into its origins.

use std::cell::Cell;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::IgnoredAny;
use toml::Spanned;
use watchfire_host::per_address::{SUFFIX_BYTES, is_template};
use watchfire_probe_core::keys::{self, KeyError};
use watchfire_table::EntryName;

use super::checks;
use super::parsed::{Annotations, FileOrigin, FileOrigins};
use super::stored::SEGMENTED_BYTES;
use crate::keys::{InheritedKeys, Layers, NamedChecks, OriginDefaults, RawOrigin};
use crate::limits::{ERRORS_PER_FILE, EXPANDED_BYTES};
use crate::source::{ConfigError, Result, Source, is_terminal_control_char};

/// The maximum length of an origin's name in bytes, which the table imposes.
pub(super) const ORIGIN_NAME_BYTES: usize = watchfire_table::limits::NAME_BYTES;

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

/// A segment of an origins file other than the first. It can contain only origins and references.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Chunk {
    origin: Vec<Spanned<RawOrigin>>,
    #[serde(default)]
    reference: Vec<Spanned<RawOrigin>>,
}

/// Returns whether `source` is an origins file rather than an `agent.toml`. An origins file has no
/// top-level key other than `origin`, `reference`, `check` and `defaults`. If it has none of the
/// first three, it must not be called `agent.toml`.
pub fn is_origins_file(source: &Source) -> bool {
    if source.text().len() >= SEGMENTED_BYTES && source.text().contains("\n[[origin]]") {
        return true;
    }
    let Ok(tables) = source.parse::<HashMap<String, IgnoredAny>>() else {
        return false;
    };
    let mut keys = tables.keys().filter(|key| *key != "defaults").peekable();
    (keys.peek().is_some() || !source.path().ends_with("agent.toml"))
        && keys.all(|key| ["origin", "reference", "check"].contains(&&**key))
}

pub(super) fn parse_whole_file(
    source: &Source,
    agent: &OriginDefaults,
) -> Result<FileOrigins, Vec<ConfigError>> {
    let file: File = source.parse().map_err(|error| vec![error])?;
    let head = FileHead::new(source, file, agent);
    let reader = head.read_own_tables();
    if !reader.errors.is_empty() {
        return Err(reader.errors);
    }
    Ok(FileOrigins {
        path: source.path().to_owned(),
        origins: reader.origins,
        annotations: Annotations::from_source(source),
    })
}

/// The origins of a part of a file, and the size of their values, which [`EXPANDED_BYTES`] limits.
type ParsedPart = (Vec<FileOrigin>, usize);

/// The tables before the first `[[origin]]` of a file, from which its origins inherit.
pub(super) struct FileHead<'a> {
    source: &'a Source,
    file: File,
    agent: &'a OriginDefaults,
    /// The path of the file, which is the default tenant of its origins.
    own: Arc<str>,
}

impl<'a> FileHead<'a> {
    fn new(source: &'a Source, file: File, agent: &'a OriginDefaults) -> Self {
        Self {
            source,
            file,
            agent,
            own: source.path().display().to_string().into(),
        }
    }

    /// Validates the defaults and the named checks, and parses the origins and references in `file`.
    fn read_own_tables(&self) -> OriginReader<'_> {
        let (source, file, mut reader) = (self.source, &self.file, OriginReader::new(self));
        reader.errors.extend(file.defaults.find_unknown_key(source));
        reader.errors.extend(file.check.find_unknown_key(source));
        reader.read_tables(&file.origin, 0, false);
        reader.read_tables(&file.reference, 0, true);
        reader
    }

    /// Parses the first `bytes` of `source`, and returns them with their reference addresses. Returns
    /// `None` on any error.
    pub(super) fn parse(
        source: &'a Source,
        bytes: usize,
        agent: &'a OriginDefaults,
    ) -> Option<(Self, ParsedPart)> {
        source.check_tokens(0..bytes).ok()?;
        let tables = toml::de::DeTable::parse(&source.text()[..bytes]).ok()?;
        // TOML forbids extending an inline array, even an empty one.
        let [has_origins, has_references] =
            ["origin", "reference"].map(|key| tables.get_ref().contains_key(key));
        let file = File::deserialize(toml::de::Deserializer::from(tables)).ok()?;
        if has_origins || has_references && file.reference.is_empty() {
            return None;
        }
        let head = Self::new(source, file, agent);
        let references = head.read_own_tables().into_part()?;
        Some((head, references))
    }

    /// Parses the `[[origin]]` blocks in `range` of the file. Returns `None` on any error.
    pub(super) fn parse_blocks(&self, range: Range<usize>) -> Option<ParsedPart> {
        self.source.check_tokens(range.clone()).ok()?;
        let chunk: Chunk = toml::from_str(&self.source.text()[range.clone()]).ok()?;
        let mut reader = OriginReader::new(self);
        reader.read_tables(&chunk.origin, range.start, false);
        reader.read_tables(&chunk.reference, range.start, true);
        reader.into_part()
    }
}

/// Accumulates the origins and errors of one file while it is parsed.
struct OriginReader<'a> {
    head: &'a FileHead<'a>,
    /// The total size of the checks' values so far, which [`EXPANDED_BYTES`] limits.
    expanded_bytes: Cell<usize>,
    origins: Vec<FileOrigin>,
    by_name: HashMap<Arc<str>, usize>,
    errors: Vec<ConfigError>,
}

impl<'a> OriginReader<'a> {
    fn new(head: &'a FileHead<'a>) -> Self {
        Self {
            head,
            expanded_bytes: Cell::new(0),
            origins: Vec::new(),
            by_name: HashMap::new(),
            errors: Vec::new(),
        }
    }

    fn into_part(self) -> Option<ParsedPart> {
        (self.errors.is_empty()).then(|| (self.origins, self.expanded_bytes.get()))
    }

    /// Parses and adds `tables`, whose spans are relative to the byte `offset` of the file.
    fn read_tables(&mut self, tables: &[Spanned<RawOrigin>], offset: usize, are_references: bool) {
        self.origins.reserve(tables.len());
        self.by_name.reserve(tables.len());
        for table in tables {
            if self.errors.len() >= ERRORS_PER_FILE || self.exceeds_size_limit() {
                return;
            }
            let origin = self.parse_origin(table, offset, are_references);
            match origin.and_then(|origin| self.add_origin(origin)) {
                Ok(()) => {}
                // The size limit ends the parsing, and its error replaces all earlier ones.
                Err(error) if self.exceeds_size_limit() => self.errors = vec![error],
                Err(error) => self.errors.push(error),
            }
        }
    }

    fn parse_origin(
        &self,
        table: &Spanned<RawOrigin>,
        offset: usize,
        is_reference: bool,
    ) -> Result<FileOrigin> {
        let (head, source) = (self.head, self.head.source);
        let inherited = InheritedKeys {
            named: &head.file.check,
            file: &head.file.defaults,
            agent: head.agent,
            expanded_bytes: &self.expanded_bytes,
        };
        let written = crate::keys::parse_origin_name(source, table)?;
        let name = check_name(source, &written)?.into();
        let mut layers = if is_reference {
            Layers::for_reference(source, table, &self.expanded_bytes)?
        } else {
            Layers::new(source, table, None, inherited)?
        };
        let tenant = parse_tenant(&mut layers)?.map_or_else(|| Arc::clone(&head.own), Arc::from);
        let timeout = head.agent.timeouts.of(&tenant);
        let read = checks::parse_checks(source, table, inherited, layers, timeout)?;
        if self.exceeds_size_limit() {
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
            // A reference address has its own default timeout, and inherits nothing.
            warnings: if is_reference { 0 } else { read.warnings },
            is_reference,
            tenant,
        })
    }

    fn add_origin(&mut self, origin: FileOrigin) -> Result<()> {
        match self.by_name.entry(Arc::clone(&origin.name)) {
            Entry::Vacant(place) => {
                place.insert(self.origins.len());
                self.origins.push(origin);
            }
            Entry::Occupied(place) => {
                let (first, path) = (&self.origins[*place.get()], self.head.source.path());
                if first.checks != origin.checks {
                    return Err(redefinition_error((path, &origin), (path, first)));
                }
            }
        }
        Ok(())
    }

    const fn exceeds_size_limit(&self) -> bool {
        self.expanded_bytes.get() > EXPANDED_BYTES
    }
}

/// Returns the validated `tenant` key of an origin, which may come from the defaults.
fn parse_tenant(layers: &mut Layers<'_>) -> Result<Option<String>> {
    let read = keys::text(layers, "tenant").and_then(|text| match text {
        Some(_) if layers.is_set_in_file("tenant") && !layers.source.is_owned_by_operator() => {
            Err(KeyError::new(
                "tenant",
                "tenant can be set only in a file that is owned by root or the agent's user",
                "remove the `tenant` setting; the origins in a file that another user owns always \
             form a separate tenant",
            ))
        }
        Some(text) if text.is_empty() || text.len() > ORIGIN_NAME_BYTES => Err(KeyError::new(
            "tenant",
            format!("the tenant name must be 1 to {ORIGIN_NAME_BYTES} bytes long"),
            "correct the name, or remove the setting to use the origins file as the tenant",
        )),
        Some(text) if text.chars().any(is_terminal_control_char) => Err(KeyError::new(
            "tenant",
            "the tenant name contains a control character",
            "use only printable characters",
        )),
        other => Ok(other),
    });
    read.map_err(|error| layers.error(&error))
}

/// Returns the error for `origin` in `file`, which differs from the origin `first` in `other`.
pub(super) fn redefinition_error(
    (file, origin): (&Path, &FileOrigin),
    (other, first): (&Path, &FileOrigin),
) -> ConfigError {
    let (name, other, line) = (&origin.name, other.display(), first.line);
    let message = format!("origin \"{name}\" is defined differently in {other}:{line}");
    let hint = "rename one of the two origins, or make their definitions identical";
    ConfigError::for_file(file, message, hint).at_line(origin.line)
}

/// Validates an origin that has `addresses = "each"`.
fn validate_per_address(source: &Source, name: &Spanned<String>, is_reference: bool) -> Result<()> {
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

fn check_name<'a>(source: &Source, name: &'a Spanned<String>) -> Result<&'a str> {
    let (text, length) = (name.get_ref().as_str(), name.get_ref().len());
    let fail = |message: &str, hint: &str| Err(source.error(name.span(), message, hint));
    if text.is_empty() {
        let hint = "set name to the name that the proxy uses to look up the origin";
        return fail("the origin's name is empty", hint);
    }
    if text.chars().any(is_terminal_control_char) {
        let hint = "use only printable characters";
        return fail("the origin's name contains a control character", hint);
    }
    if EntryName::strip_tag(text).is_some() {
        let message = "a name that ends with an address, `#` and eight hexadecimal digits is reserved for declared checks";
        return fail(message, "change the end of the name");
    }
    if length > ORIGIN_NAME_BYTES {
        let message = format!(
            "the origin's name is {length} bytes long; the limit is {ORIGIN_NAME_BYTES} bytes"
        );
        return fail(&message, "shorten the name");
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use watchfire_probe_core::check::CheckPacker;

    use super::super::scope::Scope;
    use super::super::stored::parse_segments;
    use super::*;

    #[test]
    fn chunked_parsing_matches_whole_file_parsing_or_falls_back() {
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
        let (mut pieced, mut whole_only, mut previous) = (0, 0, None);
        for number in 0..many.pow(4) {
            let text = (0..4).map(|place| &*blocks[number / many.pow(place) % many]);
            let source = Source::from_text(Path::new("o.toml"), text.collect());
            let whole = parse_whole_file(&source, &agent).ok();
            let packer = &mut CheckPacker::default();
            if let Some(stored) = parse_segments(&source, &agent, previous.as_ref(), packer, 1) {
                assert_eq!(stored.text(), source.text());
                let read = previous.insert(stored).select(&Scope::everything());
                assert_eq!(Some(read), whole, "{}", source.text());
                pieced += 1;
            } else {
                whole_only += usize::from(whole.is_some());
            }
        }
        assert!(pieced > 100 && whole_only > 100, "{pieced}, {whole_only}");
    }
}

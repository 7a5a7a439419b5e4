//! Stores parsed origins compactly between reloads.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use watchfire_host::{CombinedChecks, OriginChecks};
use watchfire_probe_core::CheckSpec;
use watchfire_probe_core::check::CheckPacker;

use super::parsed::FileOrigin;
use crate::compressed::Compressed;

const IS_REFERENCE: u8 = 1;
const HAS_SEVERAL_CHECKS: u8 = 2;
/// The position of an origin's warnings in its flags.
const WARNINGS_SHIFT: u8 = 2;

/// A compressed form of a list of [`FileOrigin`]s, which needs about a tenth of the memory.
#[derive(Debug)]
pub(crate) struct PackedOrigins {
    count: usize,
    /// The compressed records, one per origin. A record refers to values in this struct's other
    /// lists by index.
    records: Compressed,
    templates: Vec<Arc<CheckSpec>>,
    tenants: Vec<Arc<str>>,
    combinations: Vec<Arc<CombinedChecks>>,
}

impl PackedOrigins {
    /// Packs `origins`. Lists that use the same `packer` share the settings of their checks.
    pub(crate) fn new(origins: &[FileOrigin], packer: &mut CheckPacker) -> Self {
        let (mut templates, mut tenants) = (InternedList::default(), InternedList::default());
        let mut combinations = Vec::new();
        let (mut out, mut previous_line) = (Vec::new(), 0);
        for origin in origins {
            write_bytes(&mut out, origin.name.as_bytes());
            // Consecutive lines differ in few bits, which compresses better than the number.
            write_number(&mut out, origin.line ^ previous_line);
            previous_line = origin.line;
            write_number(&mut out, tenants.index_of(&*origin.tenant, &origin.tenant));
            let flags =
                u8::from(origin.is_reference) * IS_REFERENCE + (origin.warnings << WARNINGS_SHIFT);
            match &origin.checks {
                // The ID does not compress, so it is recomputed from the check.
                OriginChecks::One(_) => out.push(flags),
                OriginChecks::Several(several) => {
                    out.push(flags | HAS_SEVERAL_CHECKS);
                    write_number(&mut out, combinations.len());
                    combinations.push(Arc::clone(several));
                }
            }
            for spec in &origin.specs {
                let packed = packer.pack(spec);
                let template = packed.template();
                let index = templates.index_of(Arc::as_ptr(template), template);
                write_number(&mut out, index);
                write_bytes(&mut out, packed.difference());
            }
        }
        Self {
            count: origins.len(),
            records: Compressed::new(&out),
            templates: templates.values,
            tenants: tenants.values,
            combinations,
        }
    }

    pub(crate) fn unpack(&self) -> Vec<FileOrigin> {
        let records = self.records.decompress();
        let (mut input, mut line) = (records.as_slice(), 0);
        let read = |_| {
            self.read_origin(&mut input, &mut line)
                .expect("`new` wrote it")
        };
        (0..self.count).map(read).collect()
    }

    fn read_origin(&self, input: &mut &[u8], line: &mut usize) -> Option<FileOrigin> {
        let name = std::str::from_utf8(read_bytes(input)?).ok()?.into();
        *line ^= read_number(input)?;
        let tenant = Arc::clone(self.tenants.get(read_number(input)?)?);
        let flags = *input.split_off_first()?;
        let several = match flags & HAS_SEVERAL_CHECKS {
            0 => None,
            _ => Some(Arc::clone(self.combinations.get(read_number(input)?)?)),
        };
        let count = several.as_ref().map_or(1, |several| several.checks.len());
        let mut specs = Vec::with_capacity(count);
        for _ in 0..count {
            let template = self.templates.get(read_number(input)?)?;
            specs.push(template.with_difference(read_bytes(input)?)?);
        }
        Some(FileOrigin {
            name,
            line: *line,
            checks: several.map_or_else(|| specs[0].id().into(), OriginChecks::Several),
            specs: specs.into(),
            is_reference: flags & IS_REFERENCE != 0,
            warnings: flags >> WARNINGS_SHIFT,
            tenant,
        })
    }
}

/// A deduplicated list of values, in which each distinct key maps to the index of one value.
struct InternedList<K, V> {
    indices: HashMap<K, usize>,
    values: Vec<V>,
}

impl<K, V> Default for InternedList<K, V> {
    fn default() -> Self {
        Self {
            indices: HashMap::new(),
            values: Vec::new(),
        }
    }
}

impl<K: Hash + Eq, V: Clone> InternedList<K, V> {
    /// Returns the index of the value for `key`. Appends `value` if `key` is new.
    fn index_of(&mut self, key: K, value: &V) -> usize {
        *self.indices.entry(key).or_insert_with(|| {
            self.values.push(value.clone());
            self.values.len() - 1
        })
    }
}

fn write_number(out: &mut Vec<u8>, number: usize) {
    let number = u32::try_from(number).expect("an origins file is smaller than 4 GiB");
    out.extend(number.to_le_bytes());
}

fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_number(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn read_number(input: &mut &[u8]) -> Option<usize> {
    let bytes = input.split_off(..size_of::<u32>())?;
    Some(u32::from_le_bytes(bytes.try_into().ok()?) as usize)
}

fn read_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = read_number(input)?;
    input.split_off(..length)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{FileOrigins, OriginDefaults, Source, merge, parse};

    const TEXT: &str = r#"
origin = [
    { name = "tcp", address = "192.0.2.1:80", kind = "tcp" },
    { name = "same-check", address = "192.0.2.1:80", kind = "tcp" },
    { name = "v6", address = "[2001:db8::1]:81", kind = "tcp" },
    { name = "web-1", address = "192.0.2.2:443", kind = "https", host = "a.example" },
    { name = "web-2", address = "192.0.2.3:443", kind = "https", host = "b.example", path = "/b" },
    { name = "regex", address = "192.0.2.4:80", kind = "http", expect_body_regex = "u+p" },
    { name = "named-1", address = "a.example:80", kind = "http" },
    { name = "named-2", address = "b.example:80", kind = "http" },
    { name = "each", address = "c.example:80", kind = "http", addresses = "each" },
    { name = "ping", address = "192.0.2.5", kind = "icmp" },
    { name = "two", address = "192.0.2.6:80", check = [{ kind = "tcp" }, { kind = "http" }] },
]
reference = [{ name = "uplink", address = "192.0.2.7:80", kind = "tcp" }]
"#;

    fn parse_example_file() -> FileOrigins {
        let source = Source::from_text(Path::new("o.toml"), TEXT.to_owned());
        parse(&source, &OriginDefaults::default()).unwrap()
    }

    #[test]
    fn unpacking_returns_the_parsed_origins() {
        let packed = PackedOrigins::new(&parse_example_file().origins, &mut CheckPacker::default());
        assert_eq!(packed.unpack(), parse_example_file().origins);
    }

    #[test]
    fn a_set_is_restored_from_its_files_after_its_fixed_origins_were_removed() {
        let file = parse_example_file();
        let mut set = merge(&[&file], &|_| None).unwrap();
        let named = set.origins.names["named-1"].ids()[0];
        let resolved = set.origins.checks[&named].with_target(([192, 0, 2, 9], 80).into());
        let resolved = Arc::new(resolved.build().unwrap());
        set.origins.checks.insert(named, resolved);
        let complete = set.origins.clone();

        let fixed = set.take_fixed();
        assert_eq!(set.origins.checks.len(), 4, "three names and one ping");
        assert_eq!(fixed.checks.len() + 4, complete.checks.len());
        assert_eq!(set.origins.names.len(), 1, "only the ping is judged again");
        assert_eq!(set.restore(&[&file]), complete);
    }
}

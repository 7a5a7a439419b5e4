//! Stores a valid origins file as compressed *segments*, so that a new version of the file needs to
//! parse only the segments that differ.
//!
//! The first segment is the text before the first `[[origin]]` header, and the others are runs of
//! `[[origin]]` blocks. The content of a block decides whether a segment ends with it, so an edit does
//! not move the other boundaries. A file with any other layout is a single segment.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::num::NonZeroU32;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use toml::{Table, Value};
use watchfire_probe_core::check::CheckPacker;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

use super::file::{FileHead, parse_whole_file};
use super::packed::PackedOrigins;
use super::parsed::{Annotations, CONVERTED_FROM, FileOrigin, FileOrigins};
use super::scope::{KeyList, Scope};
use super::segments::{SEGMENT_BLOCKS, find_errors_in_segment, find_headers, find_segment_ends};
use crate::compressed::Compressed;
use crate::keys::OriginDefaults;
use crate::limits::{EXPANDED_BYTES, ORIGINS};
use crate::source::{ConfigError, Source, effective_file_owner};
use crate::stamp::ReferencedFiles;

/// The number of lines at the start of a file in which [`CONVERTED_FROM`] is recognized.
const HEAD_LINES: usize = 10;

/// The text of a valid origins file and the origins that it defines.
#[derive(Debug)]
pub struct StoredOrigins {
    path: PathBuf,
    text_hash: u128,
    /// The owner of the file when it was parsed, unless that was the operator.
    tenant_uid: Option<NonZeroU32>,
    /// The hash of the file's head and owner, on which all segments depend. It is `None` if the file
    /// is a single segment.
    context: Option<u128>,
    segments: Box<[Arc<Segment>]>,
    groups: Option<Box<Groups>>,
    /// A copy of the keys of all segments and groups. A reload scans those of every large file, and
    /// would otherwise miss the CPU's cache for each segment.
    pub(super) keys: KeyList,
    pools: Option<BTreeSet<String>>,
    departed: Option<BTreeMap<String, u64>>,
    converted_from: Option<Box<str>>,
    referenced: ReferencedFiles,
    pub(super) size: Size,
}

#[derive(Debug)]
struct Segment {
    hash: u128,
    text: Compressed,
    lines: usize,
    /// The origins, with lines that are counted from the start of the segment.
    origins: PackedOrigins,
    keys: KeyList,
    names: Box<[u64]>,
    /// The tenant of each of `names`, or a single element if all have the same tenant.
    tenants: Box<[Arc<str>]>,
    has_references: bool,
    size: Size,
}

/// The service discovery groups of a generated file.
#[derive(Debug)]
struct Groups {
    /// One line of JSON for each group.
    lines: Compressed,
    keys: KeyList,
    names: Box<[u64]>,
}

/// The amounts that count towards the limits of a file or of the agent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    origins: usize,
    pub(super) entries: usize,
    pub(super) hosts: usize,
    expanded_bytes: usize,
}

impl StoredOrigins {
    /// Parses `source`. Unchanged segments are taken from `previous`, an earlier version of the file
    /// that must have been parsed with the same `defaults`.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`parse`](super::parse).
    pub fn parse(
        source: &Source,
        defaults: &OriginDefaults,
        previous: Option<&Self>,
        packer: &mut CheckPacker,
    ) -> Result<Self, Vec<ConfigError>> {
        if let Some(at) = find_headers(source.text().as_bytes()).nth(ORIGINS) {
            let message = format!("the file defines more than {ORIGINS} origins");
            let hint = "remove origins; one agent cannot check more than that";
            return Err(vec![source.error(at..at, message, hint)]);
        }
        let in_segments = parse_segments(source, defaults, previous, packer, SEGMENT_BLOCKS);
        if let Some(stored) = in_segments {
            return Ok(stored);
        }
        if let Err(error) = source.check_tokens(0..source.text().len()) {
            return Err(find_errors_in_segment(source, defaults).unwrap_or(vec![error]));
        }
        let origins = parse_whole_file(source, defaults)?.origins;
        let whole = Segment::new(source, 0..source.text().len(), (origins, 0), packer);
        Ok(Self::from_segments(source, None, vec![whole]))
    }

    fn from_segments(source: &Source, context: Option<u128>, segments: Vec<Arc<Segment>>) -> Self {
        let Annotations {
            groups,
            pools,
            departed,
        } = Annotations::from_source(source);
        let sum = |of: fn(Size) -> usize| segments.iter().map(|it| of(it.size)).sum::<usize>();
        let size = Size {
            origins: sum(|it| it.origins),
            entries: sum(|it| it.entries) + groups.len(),
            hosts: sum(|it| it.hosts),
            expanded_bytes: sum(|it| it.expanded_bytes),
        };
        let groups = (!groups.is_empty()).then(|| {
            let line = |group| serde_json::to_string(&group).expect("names are strings") + "\n";
            // The only member of a group is an alias, which no origin of the file defines.
            let aliases = groups.values().filter(|it| it.len() == 1).flatten();
            let names = groups.keys().chain(aliases);
            Box::new(Groups {
                lines: Compressed::new(groups.iter().map(line).collect::<String>().as_bytes()),
                keys: KeyList::of_groups(groups.iter()),
                names: names.map(|name| hash_name(name)).collect(),
            })
        });
        let lists = segments.iter().map(|it| &it.keys);
        Self {
            keys: KeyList::concatenate(lists.chain(groups.iter().map(|it| &it.keys))),
            path: source.path().to_owned(),
            text_hash: xxh3_128(source.text().as_bytes()),
            tenant_uid: source.tenant_uid(),
            context,
            segments: segments.into(),
            groups,
            pools,
            departed,
            converted_from: (source.text().lines().take(HEAD_LINES))
                .find_map(|line| line.strip_prefix(CONVERTED_FROM))
                .filter(|_| source.is_owned_by_operator())
                .map(Box::from),
            referenced: source.referenced_files(),
            size,
        }
    }

    /// Returns the path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the text after [`CONVERTED_FROM`], if the operator's file starts with such a comment.
    #[must_use]
    pub fn converted_from(&self) -> Option<&str> {
        self.converted_from.as_deref()
    }

    /// Returns whether the file was generated from a proxy's servers or from a polled list.
    #[must_use]
    pub const fn lists_pools(&self) -> bool {
        self.pools.is_some() || self.departed.is_some()
    }

    /// Returns the text of the file.
    #[must_use]
    pub fn text(&self) -> String {
        let bytes = Compressed::concatenate(self.segments.iter().map(|it| &it.text));
        String::from_utf8(bytes).expect("the text was compressed from a valid string")
    }

    /// Returns whether `other` has the same text.
    #[must_use]
    pub const fn has_text_of(&self, other: &Self) -> bool {
        self.text_hash == other.text_hash
    }

    /// Returns whether parsing `source` would yield the same origins, because it has the same text and
    /// the same owner, and refers to no other files.
    #[must_use]
    pub fn is_equivalent_to(&self, source: &Source) -> bool {
        self.referenced.is_empty()
            && self.text_hash == xxh3_128(source.text().as_bytes())
            && self.tenant_uid == source.tenant_uid()
    }

    /// Returns the files that this file refers to, with their stamps from when they were read.
    #[must_use]
    pub const fn referenced_files(&self) -> &ReferencedFiles {
        &self.referenced
    }

    /// Returns the number of origins and reference addresses, without groups.
    #[must_use]
    pub const fn origin_count(&self) -> usize {
        self.size.origins
    }

    /// Returns whether the file defines an origin, a group or an alias called `name`.
    #[must_use]
    pub fn defines(&self, name: &str) -> bool {
        let (hash, groups) = (hash_name(name), self.groups.iter().map(|it| &it.names));
        let mut names = self.segments.iter().map(|it| &it.names).chain(groups);
        names.any(|it| it.contains(&hash))
    }

    /// Returns the XXH3 hash of each origin's name, with its tenant.
    pub fn tenants_of_origins(&self) -> impl Iterator<Item = (u64, &Arc<str>)> {
        let segments = self.segments.iter();
        segments.flat_map(|it| it.names.iter().copied().zip(it.tenants.iter().cycle()))
    }

    /// Returns the XXH3 hash of each group's name and of each alias, with the tenant of its origins. A
    /// group is omitted if its origins have different tenants.
    #[must_use]
    pub fn tenants_of_groups(&self) -> Vec<(u64, &Arc<str>)> {
        let Some(groups) = &self.groups else {
            return Vec::new();
        };
        let origins: HashMap<_, _> = self.tenants_of_origins().collect();
        let text = groups.lines.decompress();
        let find = |name: &String| origins.get(&hash_name(name)).copied();
        let tenant_of = |(line, _)| {
            let (name, members) = parse_group(line);
            if let (Some(tenant), [alias]) = (find(&name), members.as_slice()) {
                return Some((hash_name(alias), tenant));
            }
            let mut tenants = members.iter().filter_map(find);
            let first = tenants.next()?;
            let is_uniform = tenants.all(|tenant| tenant == first);
            is_uniform.then(|| (hash_name(&name), first))
        };
        groups.items(&text).filter_map(tenant_of).collect()
    }

    /// Returns whether merging the origins in `scope` needs this file.
    #[must_use]
    pub fn is_in(&self, scope: &Scope) -> bool {
        self.pools.is_some() || scope.touches(&self.keys)
    }

    /// Returns the file with only the origins and groups in `scope`.
    #[must_use]
    pub fn select(&self, scope: &Scope) -> FileOrigins {
        let mut origins =
            Vec::with_capacity(self.size.origins * usize::from(scope.is_everything()));
        for (segment, lines_before) in self.segments_with_lines() {
            if scope.touches(&segment.keys) {
                origins.extend(segment.select(lines_before, |keys| scope.contains_any(keys)));
            }
        }
        if self.segments.iter().any(|it| it.has_references) {
            origins.sort_by_key(|it| it.is_reference);
        }
        let mut annotations = Annotations {
            pools: self.pools.clone(),
            departed: self.departed.clone(),
            ..Annotations::default()
        };
        if let Some(groups) = self.groups.as_ref().filter(|it| scope.touches(&it.keys)) {
            let text = groups.lines.decompress();
            let lines = groups.items(&text).filter(|it| scope.contains_any(it.1));
            annotations.groups = lines.map(|(line, _)| parse_group(line)).collect();
        }
        FileOrigins {
            path: self.path.clone(),
            origins,
            annotations,
        }
    }

    /// Returns the origins that are not in `scope`, as one file for each segment. Each of these can be
    /// merged on its own if `scope` is closed and includes [`Scope::of_related`].
    pub fn parts_outside(&self, scope: &Scope) -> impl Iterator<Item = FileOrigins> {
        let is_outside = |keys: &[u32]| !scope.contains_any(keys);
        let segments = self.segments_with_lines();
        let segments = segments.filter(move |it| it.0.keys.items().any(is_outside));
        segments.map(move |(segment, lines_before)| FileOrigins {
            path: self.path.clone(),
            origins: segment.select(lines_before, is_outside).collect(),
            annotations: Annotations::default(),
        })
    }

    /// Returns the number of origins that are not in `scope`.
    #[must_use]
    pub fn count_outside(&self, scope: &Scope) -> usize {
        let origins = self.segments.iter().flat_map(|it| it.keys.items());
        origins.filter(|keys| !scope.contains_any(keys)).count()
    }

    /// Returns each segment with the number of lines before it.
    fn segments_with_lines(&self) -> impl Iterator<Item = (&Segment, usize)> {
        self.segments.iter().scan(0, |lines, it| {
            Some((&**it, std::mem::replace(lines, *lines + it.lines)))
        })
    }

    /// Returns the keys of the groups and of the segments with reference addresses or host names. The
    /// resolver restores its persisted addresses once, so it needs all host names together.
    pub(super) fn special_key_lists(&self) -> impl Iterator<Item = &KeyList> {
        let special = (self.segments.iter()).filter(|it| it.has_references || it.size.hosts > 0);
        (special.map(|it| &it.keys)).chain(self.groups.iter().map(|it| &it.keys))
    }

    /// Adds the origins and groups to `scope` in which this file may differ from its version `old`.
    pub fn add_changes_since(&self, old: &Self, scope: &mut Scope) {
        let mut removed: HashMap<_, _> = old.segments.iter().map(Arc::as_ptr).zip(0..).collect();
        let mut last = None;
        for segment in &self.segments {
            // A segment that has moved counts as changed, because a shared check belongs to its
            // first origin.
            match removed.remove(&Arc::as_ptr(segment)) {
                index if index > last => last = index,
                _ => scope.add_list(&segment.keys),
            }
        }
        for index in removed.into_values() {
            let segment: &Arc<Segment> = &old.segments[index];
            scope.add_list(&segment.keys);
        }
        // A departure counts towards the limit on removals, although the origin stays.
        let departed = self.departed.iter().flat_map(BTreeMap::keys);
        departed.for_each(|name| scope.add_name(name));
        let groups = [old, self].map(|it| it.groups.as_ref().map(|it| (it, it.lines.decompress())));
        let [before, after] = (groups.each_ref()).map(|it| {
            it.iter()
                .flat_map(|(it, text)| it.items(text))
                .collect::<HashSet<_>>()
        });
        (before.symmetric_difference(&after)).for_each(|(_, keys)| scope.add_keys(keys));
    }

    pub(super) fn key_lists(&self) -> impl Iterator<Item = &KeyList> {
        let groups = self.groups.iter().map(|it| &it.keys);
        self.segments.iter().map(|it| &it.keys).chain(groups)
    }
}

/// Reads back the parts on which the next version of a polled list depends.
impl StoredOrigins {
    /// Returns the departed entries of a polled list. See [`FileOrigins::departed`].
    #[must_use]
    pub const fn departed(&self) -> Option<&BTreeMap<String, u64>> {
        self.departed.as_ref()
    }

    /// Returns the members of each group.
    #[must_use]
    pub fn list_groups(&self) -> BTreeMap<String, Vec<String>> {
        let Some(groups) = &self.groups else {
            return BTreeMap::new();
        };
        let text = groups.lines.decompress();
        groups.items(&text).map(|it| parse_group(it.0)).collect()
    }

    /// Returns the name and the other keys of at least the origins called `names`.
    pub fn read_definitions<'a, I: Iterator<Item = &'a str>>(
        &self,
        names: I,
    ) -> impl Iterator<Item = (String, Table)> + use<'_, I> {
        let hashes: HashSet<_> = names.map(hash_name).collect();
        let segments = self.segments.iter();
        let segments = segments.filter(move |it| it.names.iter().any(|name| hashes.contains(name)));
        let lists = segments.filter_map(|segment| {
            let mut file: Table = toml::from_slice(&segment.text.decompress()).ok()?;
            file.remove("origin")?.try_into::<Vec<Table>>().ok()
        });
        lists
            .flatten()
            .filter_map(|mut keys| match keys.remove("name")? {
                Value::String(name) => Some((name, keys)),
                _ => None,
            })
    }
}

impl Groups {
    /// Returns the line and the keys of each group. `text` is the decompressed `lines`.
    fn items<'a>(&'a self, text: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a [u32])> {
        text.split(|it| *it == b'\n').zip(self.keys.items())
    }
}

fn hash_name(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}

/// Returns the name and the members of the group in `line`, which is one of [`Groups::lines`].
fn parse_group(line: &[u8]) -> (String, Vec<String>) {
    serde_json::from_slice(line).expect("`from_segments` wrote it")
}

impl Segment {
    /// Returns the origins whose keys `includes` accepts, with their lines in the file.
    fn select(
        &self,
        lines_before: usize,
        includes: impl Fn(&[u32]) -> bool,
    ) -> impl Iterator<Item = FileOrigin> {
        let all = self.origins.unpack().into_iter();
        let selected = all.zip(self.keys.items()).filter(move |it| includes(it.1));
        selected.map(move |(origin, _)| FileOrigin {
            line: origin.line + lines_before,
            ..origin
        })
    }

    /// Stores `range` of `source`, which has these `origins`.
    fn new(
        source: &Source,
        range: Range<usize>,
        (mut origins, expanded_bytes): (Vec<FileOrigin>, usize),
        packer: &mut CheckPacker,
    ) -> Arc<Self> {
        let text = source.text()[range.clone()].as_bytes();
        let lines_before = source.line(range) - 1;
        origins.iter_mut().for_each(|it| it.line -= lines_before);
        let specs = origins.iter().flat_map(FileOrigin::specs);
        let is_mixed = origins.array_windows().any(|[a, b]| a.tenant != b.tenant);
        let tenants = origins.iter().map(|it| &it.tenant);
        let tenants = tenants.take(if is_mixed { origins.len() } else { 1 });
        Arc::new(Self {
            hash: xxh3_128(text),
            text: Compressed::new(text),
            lines: memchr::memchr_iter(b'\n', text).count(),
            keys: KeyList::of_origins(&origins),
            names: origins.iter().map(|it| hash_name(&it.name)).collect(),
            tenants: tenants.cloned().collect(),
            has_references: origins.iter().any(|it| it.is_reference),
            size: Size {
                origins: origins.len(),
                entries: origins.len(),
                hosts: specs.filter(|it| it.name.is_some()).count(),
                expanded_bytes,
            },
            origins: PackedOrigins::new(&origins, packer),
        })
    }
}

/// Parses `source` segment by segment. Returns `None` on any error and if a name occurs in two
/// segments, so that the caller parses the whole file. The split itself can cause an error, for
/// example inside a multi-line string, or if `[defaults]` follows an origin.
pub(super) fn parse_segments(
    source: &Source,
    defaults: &OriginDefaults,
    previous: Option<&StoredOrigins>,
    packer: &mut CheckPacker,
    blocks: u64,
) -> Option<StoredOrigins> {
    let text = source.text();
    let ends = find_segment_ends(text.as_bytes(), blocks);
    let (head, references) =
        FileHead::parse(source, ends[0], defaults).filter(|_| ends.len() > 1)?;
    // Leading comments, such as a timestamp or the annotations, do not affect any origin.
    let comments = text
        .split_inclusive('\n')
        .take_while(|it| it.starts_with('#'));
    let settings = &text.as_bytes()[comments.map(str::len).sum()..ends[0]];
    let owner = effective_file_owner(source.path()).as_raw();
    let context = Some(xxh3_128_with_seed(settings, owner.into()));
    let previous = previous.filter(|it| it.context == context && it.referenced.are_unchanged());
    let known = previous.iter().flat_map(|it| &it.segments[1..]);
    let mut known: HashMap<_, _> = known.map(|it| (it.hash, it)).collect();

    let mut segments = vec![Segment::new(source, 0..ends[0], references, packer)];
    let mut expanded_bytes = segments[0].size.expanded_bytes;
    for range in ends.array_windows().map(|&[start, end]| start..end) {
        let segment = match known.remove(&xxh3_128(text[range.clone()].as_bytes())) {
            Some(segment) => Arc::clone(segment),
            None => Segment::new(source, range.clone(), head.parse_blocks(range)?, packer),
        };
        expanded_bytes += segment.size.expanded_bytes;
        // TOML forbids extending an inline array, which the head may have used.
        if expanded_bytes > EXPANDED_BYTES || segment.has_references && segments[0].has_references {
            return None;
        }
        segments.push(segment);
    }
    let mut names = Vec::from_iter(segments.iter().flat_map(|it| &it.names).copied());
    names.sort_unstable();
    if names.array_windows().any(|[a, b]| a == b) {
        return None;
    }
    if let Some(previous) = previous.filter(|it| known.len() + 1 < it.segments.len()) {
        source.inherit_referenced_files(&previous.referenced);
    }
    Some(StoredOrigins::from_segments(source, context, segments))
}

/// Parses one origins file, independently of all other origins files.
///
/// # Errors
///
/// Returns the errors of all invalid origins, up to [`ERRORS_PER_FILE`](crate::limits::ERRORS_PER_FILE).
pub fn parse(
    source: &Source,
    agent_defaults: &OriginDefaults,
) -> Result<FileOrigins, Vec<ConfigError>> {
    if source.text().len() < SEGMENTED_BYTES {
        return parse_whole_file(source, agent_defaults);
    }
    let stored = StoredOrigins::parse(source, agent_defaults, None, &mut CheckPacker::default())?;
    Ok(stored.select(&Scope::everything()))
}

/// The size from which a file is parsed in segments, which needs less memory, in bytes.
pub(super) const SEGMENTED_BYTES: usize = 64 << 10;

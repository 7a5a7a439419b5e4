//! Lists the public API of a library and detects breaking changes in it.

use core::fmt;
use std::collections::{HashMap, HashSet};
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use public_api::{Builder, PublicApi, PublicItem};
use rustdoc_types::{Attribute, Crate, Id, Item, ItemEnum, StructKind, Type, VariantKind};

/// The public items of a library.
#[derive(Debug)]
pub(crate) struct Api {
    items: Vec<Offer>,
    renames: Renames,
    /// Maps each public path of this library's types to the path of its definition.
    definitions: Renames,
    /// The same for other libraries. A signature shows a foreign type at its definition, which may
    /// move without breaking any user.
    foreign_definitions: Renames,
    /// Maps each path at which this library re-exports a foreign item to the path of its definition.
    reexports: Renames,
    /// The signatures of the other libraries' items.
    foreign_items: HashSet<String>,
}

/// Maps the former path of each renamed type or trait, which is now an alias, to its current path.
type Renames = HashMap<String, String>;

/// A public item, whose signature is rendered as one line of Rust.
#[derive(Debug)]
struct Offer {
    line: String,
    /// The signature of the parent type or trait, if adding this item to it breaks users'
    /// exhaustive matches, struct literals or trait implementations.
    completes: Option<String>,
}

/// A breaking change in a library's public API.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Break {
    /// A released item was removed or changed. `now` is the new signature at the same path, if any.
    Gone { was: String, now: Option<String> },
    /// A released type or trait has a new variant, field or required item that users' code must
    /// handle.
    Unforeseen(String),
}

impl Api {
    /// Reads the public API from the output file of `rustdoc --output-format json`.
    pub(crate) fn read(json: &Path) -> Result<Self> {
        let documented: Crate = serde_json::from_str(&fs::read_to_string(json)?)?;
        let api = Builder::from_rustdoc_json(json)
            .omit_blanket_impls(true)
            .build()?;
        let lines: HashMap<Id, String> = api
            .items()
            .map(|item| (item.id(), item.to_string()))
            .collect();
        let items = api.items().filter(|item| is_promised(item, &documented));
        let literals = api.items().filter_map(|item| {
            let is_listed = allows_literals(documented.index.get(&item.id())?)
                && is_promised(item, &documented);
            is_listed.then(|| Offer {
                line: format!("literal of {item}"),
                completes: None,
            })
        });
        let items = items.map(|item| Offer {
            line: item.to_string(),
            completes: item
                .parent_id()
                .filter(|parent| {
                    completes(&documented.index[&item.id()], &documented.index[parent])
                })
                .map(|parent| lines[&parent].clone()),
        });
        Ok(Self {
            items: items.chain(literals).collect(),
            renames: find_renames(&api, &documented),
            definitions: find_definitions(&api, &documented),
            foreign_definitions: Renames::new(),
            reexports: find_reexports(&api, &documented),
            foreign_items: HashSet::new(),
        })
    }

    /// Adds the renames and definitions of `other`, and of the libraries that were added to it. Their
    /// types may appear in this library's signatures.
    pub(crate) fn add_dependency(&mut self, other: Self) {
        self.renames.extend(other.renames);
        self.foreign_definitions = other.foreign_definitions;
        self.foreign_definitions.extend(other.definitions);
        self.foreign_items = other.foreign_items;
        let lines = other.items.into_iter().map(|item| item.line);
        self.foreign_items.extend(lines);
    }

    /// Returns the breaking changes against the items in the file `list`. If there are none and
    /// `record` is set, adds the new items to that file.
    pub(crate) fn check(&self, list: &Path, record: bool) -> Result<Vec<Break>> {
        let promised = fs::read_to_string(list)
            .with_context(|| format!("failed to read {}", list.display()))?;
        let breaks = self.breaks(&promised);
        if record && breaks.is_empty() {
            // A renamed item keeps its released line, so the list only grows.
            let offered = self.to_string();
            let mut lines: Vec<&str> = promised.lines().collect();
            let mut next = 0;
            for line in offered.lines() {
                if let Some(index) = lines.iter().position(|&listed| listed == line) {
                    next = index;
                } else {
                    lines.insert(next, line);
                }
                next += 1;
            }
            fs::write(list, lines.join("\n") + "\n")?;
        }
        Ok(breaks)
    }

    /// Returns the breaking changes relative to `promised`, which lists one released item per line.
    fn breaks(&self, promised: &str) -> Vec<Break> {
        let moves = MOVED_IN_STD.map(|(former, current)| (former.into(), current.into()));
        let promised = apply_renames(promised, &Renames::from(moves));
        let offered: HashSet<&str> = self.items.iter().map(|item| &*item.line).collect();
        let by_path: HashMap<_, _> = offered
            .iter()
            .filter_map(|&line| Some((path(line)?, line)))
            .collect();
        let renamed: Vec<String> = promised
            .lines()
            .map(|line| match offered.contains(line) {
                true => line.to_owned(),
                false => self.follow_private_moves(&apply_renames(
                    &apply_renames(line, &self.renames),
                    &self.foreign_definitions,
                )),
            })
            .collect();
        let unified: HashSet<String> = offered.iter().map(|it| self.unify_paths(it)).collect();
        // The items of a type that has moved to another library are listed only there.
        let has_moved = |line: &str| {
            let moved = apply_renames(line, &self.reexports);
            moved != line && self.foreign_items.contains(&moved)
        };
        let is_offered = |line: &str| unified.contains(&self.unify_paths(line)) || has_moved(line);
        let gone = (promised.lines().zip(&renamed))
            .filter(|(line, renamed)| !is_offered(line) && !is_offered(renamed));
        let gone = gone.map(|(line, _)| Break::Gone {
            was: line.to_owned(),
            now: path(line).and_then(|path| by_path.get(path).map(|&now| now.to_owned())),
        });
        let aliased = Vec::from_iter(promised.lines().map(|it| apply_renames(it, &self.renames)));
        let promised: HashSet<String> = promised
            .lines()
            .chain(renamed.iter().chain(&aliased).map(String::as_str))
            .map(|line| self.unify_paths(line))
            .collect();
        let is_promised = |line: &str| promised.contains(&self.unify_paths(line));
        let unforeseen = self.items.iter().filter(|item| {
            !is_promised(&item.line) && item.completes.as_deref().is_some_and(is_promised)
        });
        gone.chain(unforeseen.map(|item| Break::Unforeseen(item.line.clone())))
            .collect()
    }

    /// Returns the signature `line` with the current definition of each foreign type that its library
    /// exports at the root, if the definition in `line` no longer exists.
    fn follow_private_moves(&self, line: &str) -> String {
        let is_in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
        let follow = |word: &str| {
            let former = word.trim_end_matches(|c| !is_in_path(c));
            let (library, _) = former.split_once("::")?;
            let (_, name) = former.rsplit_once("::")?;
            let current = self
                .foreign_definitions
                .get(&format!("{library}::{name}"))?;
            let exists = self.foreign_definitions.values().any(|it| it == former);
            (!exists).then(|| word.replace(former, current))
        };
        line.split_inclusive(|c| !is_in_path(c))
            .map(|word| follow(word).unwrap_or_else(|| word.to_owned()))
            .collect()
    }

    /// Returns the signature `line` with one spelling for all public paths of each type or trait.
    /// A signature shows any one of those paths, and which one depends on the private modules. A path
    /// that is no longer public keeps its spelling, so its removal is still a difference.
    fn unify_paths(&self, line: &str) -> String {
        let is_in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
        let unify = |word: &str| {
            let ends = word.match_indices(|c| c == ':' || !is_in_path(c));
            for end in ends.map(|(end, _)| end).chain([word.len()]) {
                if let Some(definition) = self.definitions.get(&word[..end]) {
                    return format!("<{definition}>{}", &word[end..]);
                }
            }
            word.to_owned()
        };
        line.split_inclusive(|c| !is_in_path(c))
            .map(unify)
            .collect()
    }
}

impl fmt::Display for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.items
            .iter()
            .try_for_each(|item| writeln!(f, "{}", item.line))
    }
}

impl fmt::Display for Break {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gone { was, now: None } => write!(f, "  gone: {was}"),
            Self::Gone {
                was,
                now: Some(now),
            } => write!(f, "  was:  {was}\n  now:  {now}"),
            Self::Unforeseen(line) => write!(f, "  new, and missing in what users wrote: {line}"),
        }
    }
}

/// The former and current definitions of items that the standard library has moved. Their public
/// paths are unchanged, but a signature shows the definition.
const MOVED_IN_STD: [(&str, &str); 3] = [
    ("std::io::error::Error", "core::io::error::Error"),
    ("std::io::error::Result", "core::io::error::Result"),
    ("std::io::Write", "core::io::write::Write"),
];

/// Substrings that exclude an item's signature from the compatibility check.
const UNPROMISED: [&str; 5] = [
    "impl !",
    "::Freeze for",
    "Unpin for",
    "UnwindSafe for",
    "::StructuralPartialEq for",
];

/// Substrings of the items that rkyv derives, which `wire/tests/wire/released.rs` covers instead.
const DERIVED_BY_RKYV: [&str; 3] = ["rkyv::", "Archived", "Resolver"];

/// Returns whether `item` belongs in `public-api.txt`. The members of a trait implementation are
/// omitted, because the `impl` line implies them.
fn is_promised(item: &PublicItem, documented: &Crate) -> bool {
    let of_trait = item.parent_id().is_some_and(|parent| {
        matches!(&documented.index[&parent].inner, ItemEnum::Impl(found) if found.trait_.is_some())
    });
    let line = item.to_string();
    let contains_any = |parts: &[&str]| parts.iter().any(|part| line.contains(part));
    let is_derived = line.contains("watchfire_wire::") && contains_any(&DERIVED_BY_RKYV);
    !of_trait && !is_derived && !contains_any(&UNPROMISED)
}

/// Returns whether users can write a literal of the struct `item`, which a new private field breaks.
fn allows_literals(item: &Item) -> bool {
    !item.attrs.contains(&Attribute::NonExhaustive)
        && matches!(&item.inner, ItemEnum::Struct(found)
            if matches!(found.kind, StructKind::Plain { has_stripped_fields: false, .. }))
}

/// Returns whether adding `part` to the type or trait `whole` is a breaking change, because users
/// must name it in matches, literals or implementations.
fn completes(part: &Item, whole: &Item) -> bool {
    if whole.attrs.contains(&Attribute::NonExhaustive) {
        return false;
    }
    match (&part.inner, &whole.inner) {
        (ItemEnum::Variant(_), ItemEnum::Enum(_)) => true,
        (ItemEnum::StructField(_), ItemEnum::Struct(whole)) => match &whole.kind {
            StructKind::Plain {
                has_stripped_fields,
                ..
            } => !has_stripped_fields,
            StructKind::Tuple(_) | StructKind::Unit => true,
        },
        (ItemEnum::StructField(_), ItemEnum::Variant(whole)) => {
            !matches!(whole.kind, VariantKind::Plain)
        }
        (ItemEnum::Function(part), ItemEnum::Trait(_)) => !part.has_body,
        (ItemEnum::AssocConst { value, .. }, ItemEnum::Trait(_)) => value.is_none(),
        (ItemEnum::AssocType { type_, .. }, ItemEnum::Trait(_)) => type_.is_none(),
        _ => false,
    }
}

/// Returns the aliases that can replace a type or trait of the same module in all user code. A
/// re-export always can. A type alias can only replace a struct with named fields, because it
/// provides neither a tuple constructor nor imports of variants.
fn find_renames(api: &PublicApi, documented: &Crate) -> Renames {
    let paths: HashSet<(Id, String)> = api
        .items()
        .filter_map(|item| Some((item.id(), path(&item.to_string())?.to_owned())))
        .collect();
    let find_rename = |(id, former): &(Id, String)| {
        let item = documented.index.get(id)?;
        let target = match &item.inner {
            ItemEnum::Struct(_) | ItemEnum::Enum(_) | ItemEnum::Trait(_) => item,
            ItemEnum::TypeAlias(alias) if alias.generics.params.is_empty() => {
                let Type::ResolvedPath(target) = &alias.type_ else {
                    return None;
                };
                documented.index.get(&target.id).filter(|target| {
                    matches!(&target.inner, ItemEnum::Struct(found)
                        if matches!(found.kind, StructKind::Plain { .. }) && found.generics.params.is_empty())
                })?
            }
            _ => return None,
        };
        let (module, _) = former.rsplit_once("::")?;
        let current = format!("{module}::{}", target.name.as_ref()?);
        (current != *former && paths.contains(&(target.id, current.clone())))
            .then(|| (former.clone(), current))
    };
    paths.iter().filter_map(find_rename).collect()
}

/// Returns the path of the definition of each public type and trait, by its public paths.
fn find_definitions(api: &PublicApi, documented: &Crate) -> Renames {
    let find_definition = |item: &PublicItem| {
        let (ItemEnum::Struct(_) | ItemEnum::Enum(_) | ItemEnum::Trait(_)) =
            documented.index.get(&item.id())?.inner
        else {
            return None;
        };
        let definition = documented.paths.get(&item.id())?.path.join("::");
        Some((path(&item.to_string())?.to_owned(), definition))
    };
    api.items().filter_map(find_definition).collect()
}

/// Returns the path of the definition of each re-exported foreign item, by its public path.
fn find_reexports(api: &PublicApi, documented: &Crate) -> Renames {
    let find_reexport = |item: &PublicItem| {
        let ItemEnum::Use(reexport) = &documented.index.get(&item.id())?.inner else {
            return None;
        };
        let definition = documented.paths.get(&reexport.id?)?.path.join("::");
        Some((path(&item.to_string())?.to_owned(), definition))
    };
    api.items().filter_map(find_reexport).collect()
}

/// Returns the signature `line` with the current path of each renamed type or trait.
fn apply_renames(line: &str, renames: &Renames) -> String {
    let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
    let mut line = line.to_owned();
    for (former, current) in renames {
        let starts: Vec<usize> = line
            .rmatch_indices(former.as_str())
            .map(|(start, _)| start)
            .collect();
        for start in starts {
            let end = start + former.len();
            if !line[..start].ends_with(is_in_name) && !line[end..].starts_with(is_in_name) {
                line.replace_range(start..end, current);
            }
        }
    }
    line
}

/// Returns the path of the item whose signature is `line`, or `None` for an `impl` line.
fn path(line: &str) -> Option<&str> {
    let word = line.split(' ').find(|word| word.contains("::"))?;
    let end = word.find(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
    let path = word[..end.unwrap_or(word.len())].trim_end_matches(':');
    (!line.starts_with("impl") && !line.starts_with("literal")).then_some(path)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Runs rustdoc on a library that has one module for each source text, and returns its API.
    fn api<'a>(texts: impl Iterator<Item = &'a str>) -> Api {
        let modules = texts.zip(b'a'..).map(|(text, name)| {
            let name = char::from(name);
            format!("pub mod {name} {{ {text} }}")
        });
        let folder = tempfile::tempdir().expect("a folder");
        let source = folder.path().join("lib.rs");
        fs::write(&source, modules.collect::<String>()).expect("room for a file");
        let rustdoc = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/rustdoc"))
            .args(crate::RUSTDOC_FLAGS.split(' '))
            .args(["--edition", "2024", "--crate-name", "ours", "--out-dir"])
            .args([folder.path(), &source])
            .status();
        assert!(rustdoc.expect("rustdoc is there").success());
        Api::read(&folder.path().join("ours.json")).expect("it is understood")
    }

    /// Returns the breaking changes between the old and new source text of each pair in `changes`.
    fn breaks<const N: usize>(changes: [(&str, &str); N]) -> Vec<String> {
        let promised = api(changes.iter().map(|change| change.0)).to_string();
        let breaks = api(changes.iter().map(|change| change.1)).breaks(&promised);
        breaks.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn what_breaks_users_is_found() {
        let found = breaks([
            ("pub fn free() {}", ""),
            ("pub fn free(_: u8) {}", "pub fn free(_: u16) {}"),
            ("#[derive(Clone)] pub struct S;", "pub struct S;"),
            ("pub struct S(u8);", "pub struct S(*const u8);"),
            (
                "pub struct S { pub a: u8 }",
                "pub struct S { pub a: u8, pub b: u8 }",
            ),
            ("pub enum E { A }", "pub enum E { A, B }"),
            (
                "pub enum E { A { a: u8 } }",
                "pub enum E { A { a: u8, b: u8 } }",
            ),
            ("pub trait T {}", "pub trait T { fn duty(&self); }"),
            (
                "pub struct S { pub a: u8 }",
                "pub struct S { pub a: u8, b: u8 }",
            ),
            ("#[doc(hidden)] #[deprecated] pub fn alias() {}", ""),
        ]);
        let expected = [
            "  gone: pub fn ours::a::free()",
            "  was:  pub fn ours::b::free(u8)\n  now:  pub fn ours::b::free(u16)",
            "  gone: impl core::clone::Clone for ours::c::S",
            "  gone: impl core::marker::Send for ours::d::S",
            "  gone: impl core::marker::Sync for ours::d::S",
            "  gone: pub fn ours::j::alias()",
            "  gone: literal of pub struct ours::i::S",
            "  new, and missing in what users wrote: pub ours::e::S::b: u8",
            "  new, and missing in what users wrote: pub ours::f::E::B",
            "  new, and missing in what users wrote: pub ours::g::E::A::b: u8",
            "  new, and missing in what users wrote: pub fn ours::h::T::duty(&self)",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn a_type_may_move_to_a_dependency_that_has_all_of_its_items() {
        let mut ours = api(["pub use core::time::Duration;"].into_iter());
        let kept = "pub fn ours::a::Duration::kept()";
        let lost = "pub fn ours::a::Duration::lost()";
        let moved = "pub fn core::time::Duration::kept()";
        ours.foreign_items.insert(moved.to_owned());
        assert_eq!(ours.breaks(kept), []);
        assert_eq!(ours.breaks(lost).len(), 1);
    }

    #[test]
    fn a_foreign_type_may_move_between_private_modules_but_not_become_another() {
        let mut ours = api(["pub fn wait(_: core::time::Duration) {}"].into_iter());
        let released = "pub fn ours::a::wait(core::old::Duration)";
        for (public, definition, breaks) in [
            ("core::Duration", "core::time::Duration", 0),
            ("core::old::Duration", "core::old::Duration", 1),
        ] {
            ours.foreign_definitions
                .insert(public.into(), definition.into());
            assert_eq!(ours.breaks(released).len(), breaks, "{public}");
        }
    }

    #[test]
    fn a_move_in_the_standard_library_hides_no_change() {
        let released = "pub fn ours::a::fail(std::io::error::Error)";
        for (error, breaks) in [("std::io::Error", 0), ("std::fmt::Error", 1)] {
            let ours = api([&*format!("pub fn fail(_: {error}) {{}}")].into_iter());
            assert_eq!(ours.breaks(released).len(), breaks, "{error}");
        }
    }

    #[test]
    fn recording_keeps_the_lines_of_a_renamed_type() {
        let released = api(["pub struct Old { pub a: u8 }"].into_iter()).to_string();
        let list = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&list, &released).expect("room for a file");
        let renamed = api(["pub struct New { pub a: u8 } pub type Old = New;"].into_iter());
        for _ in 0..2 {
            assert_eq!(renamed.check(list.path(), true).expect("a list"), []);
            let recorded = fs::read_to_string(&list).expect("a list");
            for line in released.lines().chain(["pub struct ours::a::New"]) {
                let count = recorded.lines().filter(|&it| it == line).count();
                assert_eq!(count, 1, "{line}");
            }
        }
    }

    #[test]
    fn a_rename_passes_only_with_an_equivalent_alias() {
        let old = "pub struct Old { pub a: u8 } pub fn free(_: Old) {}";
        let compatible = breaks([
            (
                old,
                "pub struct New { pub a: u8 } pub type Old = New; pub fn free(_: New) {}",
            ),
            (
                "pub enum Old { A }",
                "pub enum New { A } pub use self::New as Old;",
            ),
        ]);
        assert_eq!(compatible, Vec::<String>::new());

        let found = breaks([
            (old, "pub struct New { pub a: u8 } pub fn free(_: New) {}"),
            (
                old,
                "pub struct New { pub a: u8, pub b: u8 } pub type Old = New; pub fn free(_: New) {}",
            ),
            (
                "pub enum Old { A }",
                "pub enum New { A } pub type Old = New;",
            ),
        ]);
        for expected in [
            "  gone: pub struct ours::a::Old",
            "  new, and missing in what users wrote: pub ours::b::New::b: u8",
            "  gone: pub ours::c::Old::A",
        ] {
            assert!(
                found.iter().any(|line| line == expected),
                "{expected} is not in {found:?}"
            );
        }
    }

    #[test]
    fn a_type_may_move_only_if_it_keeps_all_of_its_public_paths() {
        let user = "pub use self::inner::S; pub fn free(_: S) {}";
        let inner = "pub mod inner { pub struct S; impl S { pub fn new() {} } }";
        let old = format!("{inner} {user}");
        let moved = format!("mod group {{ {inner} }} pub use self::group::inner; {user}");
        assert_eq!(breaks([(&old, &moved)]), Vec::<String>::new());

        let hidden = old.replace("pub mod inner", "mod inner");
        let found = breaks([(&old, &hidden)]);
        assert!(found.contains(&"  gone: pub struct ours::a::inner::S".to_owned()));
    }

    #[test]
    fn recording_adds_items_and_never_accepts_a_break() -> Result<()> {
        let list = tempfile::NamedTempFile::new()?;
        let of = |text| api([text].into_iter());
        fs::write(&list, of("pub fn old() {}").to_string())?;

        let grown = of("pub fn old() {} pub fn new() {}");
        assert_eq!(grown.check(list.path(), true)?, []);
        assert_eq!(fs::read_to_string(&list)?, grown.to_string());

        assert_eq!(of("pub fn new() {}").check(list.path(), true)?.len(), 1);
        assert_eq!(fs::read_to_string(&list)?, grown.to_string());
        Ok(())
    }

    #[test]
    fn what_breaks_nobody_passes() {
        let found = breaks([
            ("", "pub enum E { A } pub fn free() {}"),
            ("pub struct S;", "pub struct S; impl S { pub fn new() {} }"),
            (
                "pub struct S { a: u8 }",
                "pub struct S { a: u8, pub b: u8 }",
            ),
            (
                "#[non_exhaustive] pub enum E { A }",
                "#[non_exhaustive] pub enum E { A, B }",
            ),
            ("pub trait T {}", "pub trait T { fn help(&self) {} }"),
            ("pub fn free(a: u8) {}", "pub fn free(b: u8) {}"),
        ]);
        assert_eq!(found, Vec::<String>::new());
    }
}

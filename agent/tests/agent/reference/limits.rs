//! `limits.md`, from the constants in the `limits.rs` files and their doc comments.
//!
//! The values come from the compiler. Every constant must be either in an area of the page
//! (`limits/areas.rs`) or in `limits/internal.txt`, so that no new limit is omitted by accident.

mod areas;

use std::collections::BTreeMap;
use std::time::Duration;

use regex::{Captures, Regex};

use super::{Markdown, code, prose, read};

const INTRODUCTION: &str = "
# Limits

This page lists the fixed limits that an operator can meet, and what happens at each. Unless its
description calls it a default, a value cannot be configured. Each name is a constant in a
`limits.rs` file. The references for [`agent.toml`](agent-toml.md) and
[origin keys](origin-keys.md) give the configurable limits and the range of each key.
";

/// Each module name that [`areas`] uses, with its source file.
const FILES: [(&str, &str); 15] = [
    ("agent", "agent/daemon/src/limits.rs"),
    ("api", "agent/api/src/limits.rs"),
    ("config", "agent/config/src/limits.rs"),
    ("haproxy", "agent/proxies/haproxy/src/limits.rs"),
    ("host", "agent/host/src/limits.rs"),
    ("pop", "agent/core/src/limits.rs"),
    ("pop", "agent/core/src/limits/path.rs"),
    ("pop", "agent/core/src/limits/transfers.rs"),
    ("probe", "probe/core/src/limits.rs"),
    ("serve", "agent/proxies/http/src/limits.rs"),
    ("swim", "agent/core/src/swim/limits.rs"),
    ("sync", "agent/proxies/haproxy/src/sync/limits.rs"),
    ("table", "agent/table/src/limits.rs"),
    ("threads", "probe/src/limits.rs"),
    ("wire", "wire/src/limits.rs"),
];

/// One documented constant.
struct Limit {
    module: &'static str,
    name: &'static str,
    value: String,
}

/// Formats a constant in the unit that its type or its `name` implies.
trait Value {
    fn display(self, name: &str) -> String;
}

impl Value for Duration {
    fn display(self, _name: &str) -> String {
        let units = [
            (86_400_000_000, "days"),
            (60_000_000, "min"),
            (1_000_000, "s"),
            (1_000, "ms"),
            (1, "µs"),
        ];
        scaled(self.as_micros(), &units)
    }
}

macro_rules! integer_values {
    ($($integer:ty),*) => {
        $(impl Value for $integer {
            fn display(self, name: &str) -> String {
                display_integer(u64::try_from(self).unwrap(), name)
            }
        })*
    };
}

integer_values!(u8, u16, u32, usize, i64);

impl Value for u64 {
    fn display(self, name: &str) -> String {
        display_integer(self, name)
    }
}

fn display_integer(value: u64, name: &str) -> String {
    let bytes = || {
        scaled(
            value.into(),
            &[(1 << 20, "MiB"), (1 << 10, "KiB"), (1, "bytes")],
        )
    };
    match name.rsplit('_').next().unwrap() {
        "MS" => Duration::from_millis(value).display(name),
        "US" => Duration::from_micros(value).display(name),
        "NS" => Duration::from_nanos(value).display(name),
        "PERCENT" => format!("{value}%"),
        "BYTES" => bytes(),
        _ if name.ends_with("_BYTES_PER_SECOND") => format!("{}/s", bytes()),
        _ => grouped(value.into()),
    }
}

/// Formats `value` in the first of `units` that divides it.
fn scaled(value: u128, units: &[(u128, &str)]) -> String {
    let (size, unit) = units
        .iter()
        .find(|(size, _)| value.is_multiple_of(*size))
        .unwrap();
    format!("{} {unit}", grouped(value / size))
}

/// Formats `value` with thousands separators.
fn grouped(value: u128) -> String {
    match value / 1_000 {
        0 => value.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), value % 1_000),
    }
}

/// Returns the doc comment of every constant, by module and name.
fn doc_comments() -> BTreeMap<(&'static str, String), String> {
    let constant = r"(?m)((?:^///.*\n)*)^(?:pub\S* )?const ([A-Z][A-Z0-9_]*):";
    let constant = Regex::new(constant).unwrap();
    let mut comments = BTreeMap::new();
    for (module, path) in FILES {
        for found in constant.captures_iter(&read(path)) {
            let lines: Vec<_> = found[1]
                .lines()
                .map(|it| it["///".len()..].trim())
                .collect();
            comments.insert((module, found[2].to_owned()), lines.join(" "));
        }
    }
    comments
}

/// Rewrites a doc comment for the page, where the value shows the unit.
fn description(comment: &str, module: &str, all: &[&Limit]) -> String {
    let unit = r", in (?:bytes per second|bytes|milliseconds|microseconds|nanoseconds)\b";
    let comment = Regex::new(unit).unwrap().replace(comment, "");
    let link = Regex::new(r"\[`(\w+)`\]").unwrap();
    let comment = link.replace_all(&comment, |link: &Captures<'_>| {
        let name = &link[1];
        let target = all.iter().find(|it| it.module == module && it.name == name);
        let target = target.unwrap_or_else(|| panic!("{module}::{name} is not on the page"));
        format!("{} ({})", code(name), target.value)
    });
    prose(&comment)
}

#[test]
fn reference_is_current() {
    let areas = areas::all();
    let all: Vec<&Limit> = areas.iter().flat_map(|(_, limits)| limits).collect();
    let mut comments = doc_comments();
    let mut page = Markdown::new("the constants in the limits.rs files", INTRODUCTION);
    for (title, limits) in &areas {
        let item = |limit: &Limit| {
            let Limit {
                module,
                name,
                value,
            } = limit;
            let comment = comments.remove(&(*module, (*name).to_owned()));
            let comment = comment.unwrap_or_else(|| panic!("{module}::{name} is listed twice"));
            assert!(!comment.is_empty(), "{module}::{name} has no doc comment");
            format!(
                "`{name}` ({value}): {}",
                description(&comment, module, &all)
            )
        };
        page.block(&format!("## {title}"));
        page.list(limits.iter().map(item));
    }

    let list = include_str!("limits/internal.txt").lines();
    for line in list.filter(|line| !line.starts_with('#')) {
        let (module, names) = line.split_once(": ").unwrap();
        for name in names.split(' ') {
            let is_known = comments.remove(&(module, name.to_owned())).is_some();
            assert!(is_known, "remove {module}::{name} from limits/internal.txt");
        }
    }
    let unlisted: Vec<_> = comments.keys().collect();
    assert!(
        unlisted.is_empty(),
        "add {unlisted:?} to limits/areas.rs or limits/internal.txt"
    );
    page.assert_committed("limits.md");
}

#[test]
fn values_have_readable_units() {
    assert_eq!(Duration::from_millis(1_500).display("A"), "1,500 ms");
    assert_eq!(600_000_u64.display("A_MS"), "10 min");
    assert_eq!((512_usize << 10).display("A_BYTES"), "512 KiB");
    assert_eq!(15_250_u32.display("A_BYTES"), "15,250 bytes");
    assert_eq!(4_000_000_usize.display("A"), "4,000,000");
}

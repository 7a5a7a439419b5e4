//! Generates and verifies the reference page of `agent.toml`.

use std::fs;
use std::path::Path;

use toml::{Table, Value};

use super::entry::{Entry, render_keys, sorted_keys};
use super::{assert_page, create_example_files, expected_fields};
use crate::AgentConfig;

/// The agent's module that determines which changed settings require a restart.
#[path = "../../../daemon/src/sources/restart.rs"]
mod restart;

/// Each section in page order, with the file and the name of the struct that parses it.
const SECTIONS: [(&str, &str, &str); 19] = [
    ("node", "node.rs", "RawNode"),
    ("gossip", "gossip.rs", "RawGossip"),
    ("origins", "agent.rs", "RawOrigins"),
    ("origins.remote", "remote.rs", "RawRemote"),
    ("origins.follow", "followed.rs", "RawFollowed"),
    ("origins.proxy", "proxy_source.rs", "RawProxySource"),
    ("declarations", "declarations.rs", "RawDeclarations"),
    ("probe", "probe.rs", "RawProbe"),
    ("resolver", "resolver.rs", "RawResolver"),
    ("tenants.NAME", "quota.rs", "RawQuota"),
    ("brake", "brake.rs", "RawBrake"),
    ("table", "table.rs", "RawTable"),
    ("agent_check", "agent.rs", "RawListen"),
    ("reports", "reports.rs", "RawReports"),
    ("admin", "admin.rs", "RawAdmin"),
    ("metrics", "metrics.rs", "RawMetrics"),
    ("events", "events.rs", "RawEvents"),
    ("events.webhook", "events.rs", "RawWebhook"),
    ("events.nats", "nats.rs", "RawNats"),
];

/// A valid configuration in which every section that has required keys is present.
const BASE: &str = r#"
node.name = "cache-1"
gossip.bind = "127.0.0.1:7946"
gossip.key_file = "base.key"
table = {}
metrics.listen = "127.0.0.1:9946"
agent_check.listen = "127.0.0.1:5777"
reports.socket = "reports.sock"
origins.files = []
origins.remote.url = "http://control.example/"
origins.proxy = [{ kind = "haproxy", socket = "haproxy.sock", pool = [{ match = "*" }] }]
origins.follow = [{ kind = "haproxy", files = ["haproxy.cfg"] }]
tenants.NAME = {}
events.webhook.url = "http://events.example/"
events.nats = { servers = ["nats.example"], subject = "events" }
"#;

/// Keys that are valid or effective only together with another key, and that key's value.
const COMPANIONS: [(&str, &str, &str); 12] = [
    ("origins.follow.health_path", "origins.follow.kind", "nginx"),
    ("admin.group", "table.group", "proxies"),
    ("reports.group", "table.group", "proxies"),
    ("admin.listen", "admin.token_file", "token"),
    ("admin.token_file", "admin.listen", "127.0.0.1:9947"),
    ("brake.hold_dark", "brake.hold", "1ms"),
    ("resolver.ttl_max", "resolver.ttl_min", "1s"),
    ("events.max_mb", "events.file", "events"),
    ("events.keep", "events.file", "events"),
    ("events.all", "events.file", "events"),
    (
        "events.nats.cert_file",
        "events.nats.key_file",
        "client.key",
    ),
    (
        "events.nats.key_file",
        "events.nats.cert_file",
        "client.pem",
    ),
];

/// Returns the documented keys of each section, without its subsections.
pub(super) fn documented_sections() -> Vec<(&'static str, Vec<Entry>)> {
    let read = |(section, file, name)| {
        let mut entries = Entry::parse_struct_docs(file, name);
        entries.retain(|entry| !is_section(&format!("{section}.{}", entry.key)));
        (section, entries)
    };
    SECTIONS.map(read).into()
}

fn is_section(path: &str) -> bool {
    SECTIONS.iter().any(|(section, ..)| *section == path)
}

/// Returns the documentation of `section`, which is on the field of its parent struct.
fn section_entry(section: &str) -> Entry {
    let section = section.trim_end_matches(".NAME");
    let (parent, key) = section.split_once('.').unwrap_or(("", section));
    let parent = SECTIONS.into_iter().find(|(name, ..)| *name == parent);
    let (_, file, name) = parent.unwrap_or(("", "agent.rs", "Raw"));
    let mut entries = Entry::parse_struct_docs(file, name).into_iter();
    entries.find(|entry| entry.key == key).expect(section)
}

/// Sets the dotted `path` in `table`, or removes it if `value` is `None`.
fn set_dotted_path(table: &mut Table, path: &str, value: Option<&Value>) {
    match (path.split_once('.'), value) {
        (Some((first, rest)), _) => {
            let child = match table.entry(first).or_insert(Table::new().into()) {
                Value::Array(tables) => &mut tables[0],
                table => table,
            };
            set_dotted_path(child.as_table_mut().unwrap(), rest, value);
        }
        (None, Some(value)) => drop(table.insert(path.to_owned(), value.clone())),
        (None, None) => drop(table.remove(path)),
    }
}

/// Loads [`BASE`] with `path` set to `value`. `has_companion` adds the key from [`COMPANIONS`].
fn load_with_key(
    directory: &Path,
    path: &str,
    value: Option<&Value>,
    has_companion: bool,
) -> Result<AgentConfig, String> {
    let mut table: Table = BASE.parse().unwrap();
    for (key, companion, text) in COMPANIONS {
        if has_companion && key == path {
            set_dotted_path(&mut table, companion, Some(&text.into()));
        }
    }
    // These keys conflict with `gossip.bind`, and the default of `origins.files` needs its absence.
    if ["gossip.interface", "gossip.port", "origins.files"].contains(&path) {
        set_dotted_path(&mut table, "gossip.bind", None);
        set_dotted_path(&mut table, "gossip.interface", Some(&"127.0.0.1".into()));
    }
    set_dotted_path(&mut table, path, value);
    fs::create_dir_all(directory.join("origins.d")).unwrap();
    let file = directory.join("agent.toml");
    fs::write(&file, table.to_string()).unwrap();
    AgentConfig::load(&file).map_err(|error| error.to_string())
}

/// Returns whether changing `path` to `value` needs a `"reload"` or a `"restart"`.
fn required_action_for_change(directory: &Path, path: &str, value: &Value) -> &'static str {
    // Some companions are invalid on their own.
    let old = load_with_key(directory, path, None, true)
        .or_else(|_| load_with_key(directory, "unset", None, false));
    let (mut old, new) = (
        old.unwrap(),
        load_with_key(directory, path, Some(value), true).unwrap(),
    );
    if !restart::keys_needing_restart(&old, &new).is_empty() {
        return "restart";
    }
    let expected = format!("{new:?}");
    // `gossip.insecure` only relaxes validation, so the parsed configuration does not contain it.
    let is_changed = format!("{old:?}") != expected || path == "gossip.insecure";
    assert!(is_changed, "the example of {path} changes nothing");
    restart::apply_reloadable_settings(&mut old, new);
    assert_eq!(format!("{old:?}"), expected, "a reload ignores {path}");
    "reload"
}

#[test]
fn every_key_of_the_parser_is_documented() {
    let directory = create_example_files();
    let fields = |prefix: &str| {
        let path = format!("{prefix}no_such_key");
        expected_fields(
            &load_with_key(directory.path(), &path, Some(&1.into()), false).unwrap_err(),
        )
    };
    for (section, file, name) in SECTIONS {
        let documented = sorted_keys(&Entry::parse_struct_docs(file, name));
        assert_eq!(documented, fields(&format!("{section}.")), "[{section}]");
    }
    let roots = SECTIONS.map(|(section, ..)| section.split('.').next().unwrap());
    let mut roots: Vec<_> = roots.into_iter().chain(["defaults"]).collect();
    roots.sort_unstable();
    roots.dedup();
    assert_eq!(roots, fields(""));
}

#[test]
fn documented_defaults_and_ranges_match_the_parser() {
    let directory = create_example_files();
    let directory = directory.path();
    for (section, entries) in documented_sections() {
        let is_required = load_with_key(directory, section, None, false).is_err();
        assert_eq!(
            section_entry(section).is_required(),
            is_required,
            "[{section}]"
        );
        for entry in entries {
            let path = format!("{section}.{}", entry.key);
            let is_required = load_with_key(directory, &path, None, false).is_err();
            assert_eq!(entry.is_required(), is_required, "{path}");
            entry.verify(|value| {
                let mut config = load_with_key(directory, &path, value, true)?;
                if path == "brake.share_percent" {
                    // As documented, the release threshold is derived only from an explicit value.
                    let release = value.map_or(380, |_| config.brake.share * 5 / 6);
                    assert_eq!(std::mem::take(&mut config.brake.release_share), release);
                }
                Ok(format!("{config:?}"))
            });
        }
    }
}

#[test]
fn reference_page_is_current() {
    let directory = create_example_files();
    let heading = |section: &str| {
        let entry = section_entry(section);
        let need = if entry.is_required() {
            "\nThe section is required."
        } else {
            ""
        };
        let description = entry.description;
        let section = match section {
            "origins.proxy" => "[origins.proxy]",
            "origins.follow" => "[origins.follow]",
            table => table,
        };
        format!("## `[{section}]`\n\n{description}{need}\n\n")
    };
    let mut page = format!("{}\n", include_str!("agent-toml.md.in"));
    for (section, entries) in documented_sections() {
        let needs = |entry: &Entry| {
            let path = format!("{section}.{}", entry.key);
            required_action_for_change(directory.path(), &path, &entry.example()).to_owned()
        };
        let rows: Vec<_> = entries.iter().map(|entry| (entry, needs(entry))).collect();
        page += &heading(section);
        let labels = ["Needs", "A change needs a"];
        page += &render_keys(&format!("{section}."), labels, &rows);
    }
    let needs = required_action_for_change(directory.path(), "defaults.rise", &5.into());
    page += &heading("defaults");
    page += &format!("A change needs a {needs}.");
    assert_page("agent-toml.md", &page);
}

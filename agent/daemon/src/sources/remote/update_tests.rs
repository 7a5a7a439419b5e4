//! Tests how a response changes the active list.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use tempfile::TempDir;
use watchfire_config::generated::GeneratedFile;
use watchfire_config::{AgentConfig, Charge, Scope, Source, StoredOrigins, merge, parse};
use watchfire_probe_core::check::CheckPacker;
use watchfire_table::{TestAgent, TestState};

use super::departed::Departed;
use super::entries::Entries;
use super::labels::Rules;
use super::previous::ActiveList;
use super::update::Update;
use crate::limits::{DEPARTED_DOWN_RETENTION, DISCOVERY_LABELS_BYTES};

/// An agent's list, whose every version becomes active.
struct List {
    directory: TempDir,
    table: TestAgent,
    agent: AgentConfig,
    /// An origins file that counts towards the same quotas.
    other_file: &'static str,
    content: Option<Arc<StoredOrigins>>,
    departed: Departed,
    notices: String,
    now_ms: u64,
}

fn load_agent(directory: &TempDir, quota: &str) -> AgentConfig {
    let text = format!(
        "[node]\nname = \"a\"\n[gossip]\nbind = \"127.0.0.1:7946\"\n[table]\n\
         [origins.remote]\nurl = \"http://control.example/\"\n[tenants.default]\n{quota}\n"
    );
    AgentConfig::from_source(&Source::from_text(
        &directory.path().join("agent.toml"),
        text,
    ))
    .unwrap()
}

impl List {
    fn new(quota: &str) -> Self {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        Self {
            table: TestAgent::start(directory.path()).unwrap(),
            agent: load_agent(&directory, quota),
            directory,
            other_file: "",
            content: None,
            departed: Departed::default(),
            notices: String::new(),
            now_ms: 1_000,
        }
    }

    fn entries(&self) -> Entries {
        Entries::open(&self.table.client_options().table)
    }

    /// Applies `groups`, and returns the names of the targets.
    fn apply(&mut self, groups: &[Value]) -> String {
        let (path, defaults) = (&self.agent.file, &self.agent.defaults);
        let mut active = ActiveList {
            content: self.content.clone(),
            ..ActiveList::default()
        };
        let other = parse(
            &Source::from_text(path, self.other_file.to_owned()),
            defaults,
        )
        .unwrap();
        for origin in &other.origins {
            self.agent.quotas.add_usage(&mut active.usage, origin);
        }
        for content in self.content.iter() {
            for origin in &content.select(&Scope::everything()).origins {
                active.usage.add(&Charge::in_file(content, origin));
            }
        }
        let update = Update {
            rules: Rules::of(self.agent.remote.as_ref().unwrap()),
            quotas: &self.agent.quotas,
            active,
            entries: &self.entries(),
            now_ms: self.now_ms,
        };
        let mut file = GeneratedFile::new(path, defaults);
        let (notices, departed) = update
            .apply(json!(groups).to_string().as_bytes(), &mut file)
            .unwrap();
        let source = Source::from_text(path, file.render("test"));
        let content =
            StoredOrigins::parse(&source, defaults, None, &mut CheckPacker::default()).unwrap();
        let set = merge(&[&content.select(&Scope::everything())], &|_| None).unwrap();
        (self.content, self.departed) = (Some(Arc::new(content)), departed);
        self.notices = notices.lines().map(|line| format!("{line}\n")).collect();
        let names = set.origins.names.keys().map(|name| &**name);
        Vec::from_iter(names.filter(|name| !set.is_group(name))).join(" ")
    }

    fn text(&self) -> String {
        self.content.as_ref().unwrap().text()
    }

    fn has_expired_target(&self) -> bool {
        self.departed
            .has_expired_target(&self.entries(), self.now_ms)
    }
}

/// Returns the group `name`, whose tenant is the first letter of that name.
fn pool(name: &str, targets: &[&str], labels: &[(&str, &str)]) -> Value {
    let own = [("name", name), ("tenant", &name[..1])];
    json!({"targets": targets, "labels": BTreeMap::from_iter(own.iter().chain(labels).copied())})
}

#[test]
fn a_refused_pool_keeps_its_definition_and_affects_no_other() {
    let long = format!("/{}", "a".repeat(2_000));
    let many = Vec::from_iter((0..40_000).map(|number| format!("h{number}:1")));
    let many = Vec::from_iter(many.iter().map(String::as_str));
    // The text looks like the start of another origin.
    let body = "x\n[[origin]]\nname = \"b\"\n";
    for (edit, cause) in [
        (
            pool("a", &["y:1"], &[("interval", "500ms")]),
            "interval_min",
        ),
        (pool("a", &["x:1", "y:1", "z:1"], &[]), "checks_max"),
        (pool("a", &["y:1"], &[("rise", "many")]), "rise"),
        (pool("a", &["y:99999"], &[]), "y:99999"),
        (
            json!({"targets": "y:1", "labels": {"name": "a"}}),
            "must be a list",
        ),
        (pool("a", &many, &[("path", &long)]), "64 MiB"),
    ] {
        let mut list = List::new("interval_min = \"1s\"\nchecks_max = 2");
        list.apply(&[
            pool("a", &["x:1"], &[("expect_body", body)]),
            pool("b", &["x:1"], &[]),
        ]);
        for _ in 0..2 {
            let names = list.apply(&[
                edit.clone(),
                pool("b", &["y:1"], &[]),
                pool("c", &["z:1"], &[]),
            ]);
            assert_eq!(names, "a/x:1 b/y:1 c/z:1", "{cause}");
            assert!(list.text().contains("expect_body"), "{cause}");
            assert!(list.notices.contains(cause), "{cause}: {}", list.notices);
        }
        assert_eq!(
            list.apply(&[pool("a", &["y:1"], &[]), pool("b", &[], &[])]),
            "a/y:1"
        );
    }
}

#[test]
fn an_invalid_target_keeps_its_definition_and_does_not_freeze_its_pool() {
    let mut list = List::new("");
    let unnamed = |rise| json!({"targets": ["u"], "labels": {"rise": rise}});
    list.apply(&[pool("a", &["x:1", "y:1"], &[]), unnamed("3")]);
    let names = list.apply(&[
        pool("a", &["X:1"], &[("rise", "0")]),
        pool("a", &["z:1", ""], &[]),
        unnamed("0"),
    ]);
    assert_eq!(names, "a/x:1 a/z:1 u:80");
}

#[test]
fn a_quota_covers_all_pools_and_files_of_its_tenant() {
    let mut list = List::new("checks_max = 3");
    list.other_file = "[[origin]]\nname = \"own\"\naddress = \"o:1\"\ntenant = \"a\"\n";
    let full = pool("a2", &["x:1", "y:1"], &[]);
    list.apply(std::slice::from_ref(&full));
    assert_eq!(
        list.apply(&[pool("a1", &["z:1"], &[]), full]),
        "a2/x:1 a2/y:1"
    );
    let moved = [pool("a1", &["z:1"], &[]), pool("a2", &["x:1"], &[])];
    assert_eq!(list.apply(&moved), "a1/z:1 a2/x:1");

    list.agent = load_agent(&list.directory, "checks_max = 1\ninterval_min = \"1h\"");
    assert_eq!(
        (&*list.apply(&moved), &*list.notices),
        ("a1/z:1 a2/x:1", "")
    );
}

#[test]
fn a_host_name_counts_as_its_addresses() {
    let mut list = List::new("checks_max = 3");
    let named = |name, host| pool(name, &[host], &[("addresses", "announced")]);
    assert_eq!(
        list.apply(&[named("a1", "x:1"), named("a2", "y:1")]),
        "a1/x:1 a2/y:1"
    );
    for host in 1..=3 {
        (list
            .table
            .set(&format!("a1/x:1/192.0.2.{host}:1"), TestState::Up))
        .unwrap();
    }
    // The tenant is now over its quota. It can replace a server, but cannot add one.
    let names = list.apply(&[named("a1", "x:1"), named("a2", "z:1"), named("a3", "y:1")]);
    assert_eq!(names, "a1/x:1 a2/z:1");
}

#[test]
fn a_departed_target_stays_while_it_is_down_or_has_an_override() {
    let mut list = List::new("checks_max = 4");
    list.apply(&[pool("a", &["down:1", "drained:1", "passes:1", "up:1"], &[])]);
    for (target, state) in [
        ("a/down:1", TestState::Down),
        ("a/drained:1", TestState::Draining),
        ("a/passes:1", TestState::Down),
        ("a/up:1", TestState::Up),
    ] {
        list.table.set(target, state).unwrap();
    }
    // The departed targets take no room from their successors.
    let next = [pool("a", &["x:1", "y:1"], &[])];
    assert_eq!(
        list.apply(&next),
        "a/down:1 a/drained:1 a/passes:1 a/x:1 a/y:1"
    );
    list.now_ms += DEPARTED_DOWN_RETENTION.as_millis() as u64 - 1;
    assert!(!list.has_expired_target());

    list.table.set("a/passes:1", TestState::Up).unwrap();
    assert!(list.has_expired_target());
    assert_eq!(list.apply(&next), "a/down:1 a/drained:1 a/x:1 a/y:1");
    list.now_ms += 1;
    assert_eq!(list.apply(&next), "a/drained:1 a/x:1 a/y:1");
    list.table.set("a/drained:1", TestState::Down).unwrap();
    assert_eq!(list.apply(&next), "a/x:1 a/y:1");
}

#[test]
fn a_host_name_stays_while_one_of_its_addresses_is_down() {
    let mut list = List::new("");
    let (named, other) = (
        pool("a", &["x:1"], &[("addresses", "each")]),
        pool("b", &["y:1"], &[]),
    );
    list.apply(&[named.clone(), other.clone()]);
    list.table.set("a/x:1", TestState::Up).unwrap();
    list.table
        .set("a/x:1/192.0.2.1:1", TestState::Down)
        .unwrap();
    let count_departed = |list: &List| list.content.as_ref().unwrap().departed().unwrap().len();
    assert_eq!(list.apply(std::slice::from_ref(&other)), "a/x:1 b/y:1");
    assert_eq!(count_departed(&list), 2);
    list.apply(&[named, other]);
    assert_eq!(count_departed(&list), 0);
}

#[test]
fn a_target_is_named_by_its_canonical_address() {
    let targets = [
        "[2001:0DB8:0::A]:80",
        "[::ffff:192.0.2.1]:80",
        "Web.Test.:80",
        "https://192.0.2.2/up",
    ];
    let names = List::new("").apply(&[
        pool("a", &targets, &[]),
        pool("b", &["http://x/1", "http://x/2"], &[]),
    ]);
    let expected =
        "a/192.0.2.1:80 a/192.0.2.2:443 a/[2001:db8::a]:80 a/web.test:80 b/http://x/1 b/http://x/2";
    assert_eq!(names, expected);
}

#[test]
fn a_group_with_oversized_labels_is_skipped() {
    let mut list = List::new("");
    let large = pool(
        "a",
        &["x:1"],
        &[("note", &"a".repeat(DISCOVERY_LABELS_BYTES))],
    );
    assert_eq!(list.apply(&[large, pool("b", &["y:1"], &[])]), "b/y:1");
    assert!(
        list.notices.contains("its labels exceed"),
        "{}",
        list.notices
    );
}

//! Tests which origins a service discovery response becomes.

use std::collections::BTreeMap;
use std::fs;

use serde_json::json;
use watchfire_config::generated::{GeneratedFile, Validations};
use watchfire_config::{AgentConfig, FileOrigins, OriginSet, Source, merge, parse};
use watchfire_wire::CheckId;

use super::entries::Entries;
use super::labels::Rules;
use super::previous::ActiveList;
use super::update::Update;

struct Converted {
    set: OriginSet,
    notices: String,
    skipped: usize,
}

impl Converted {
    fn names(&self) -> Vec<&str> {
        self.set.origins.names.keys().map(|it| &**it).collect()
    }

    fn check_ids(&self, name: &str) -> &[CheckId] {
        self.set.origins.names[name].ids()
    }
}

/// Converts `body` with the keys `settings`, and merges the result with the origins file `own`.
fn convert_and_merge(body: &[u8], settings: &str, own: &str) -> Result<Converted, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("agent.toml");
    let text = format!(
        "[node]\nname = \"a\"\n[gossip]\nbind = \"127.0.0.1:7946\"\n[table]\n\
         [origins.remote]\nurl = \"http://control.example/\"\n{settings}\n"
    );
    fs::write(&path, text).unwrap();
    let agent = AgentConfig::load(&path).unwrap();
    let mut file = GeneratedFile::new(&path, &agent.defaults);
    let convert = |file: &mut GeneratedFile<'_>| {
        let update = Update {
            rules: Rules::of(agent.remote.as_ref().unwrap()),
            quotas: &agent.quotas,
            active: ActiveList::default(),
            entries: &Entries::open(&dir.path().join("table")),
            now_ms: 0,
        };
        let result = update.apply(body, file);
        result
            .map(|(notices, _)| notices)
            .map_err(|error| error.message)
    };
    // The second conversion reuses the validations of the first.
    let (mut first, mut validations) = (
        GeneratedFile::new(&path, &agent.defaults),
        Validations::default(),
    );
    let first_notices = first.reusing(&mut validations, convert)?;
    let notices = file.reusing(&mut validations, convert)?;
    assert_eq!(first.render("test"), file.render("test"));
    assert!(first_notices.lines().eq(notices.lines()));
    let files: [FileOrigins; 2] = [file.render("test"), own.to_owned()].map(|text| {
        let source = Source::from_text(&path, text);
        parse(&source, &agent.defaults).unwrap()
    });
    let files = [&files[0], &files[1]];
    let set = merge(&files, &|_| None).unwrap();
    assert_eq!(set.restore(&files), set.origins);
    Ok(Converted {
        set,
        notices: notices.lines().map(|it| format!("{it}\n")).collect(),
        skipped: notices.skipped_count,
    })
}

fn convert_json(body: &serde_json::Value, settings: &str) -> Converted {
    convert_and_merge(body.to_string().as_bytes(), settings, "").unwrap()
}

/// Returns the check IDs of a handwritten origin with `keys`.
fn check_ids_for_keys(keys: &str) -> Vec<CheckId> {
    let own = format!("origin = [{{ name = \"own\", {keys} }}]\n");
    convert_and_merge(b"[]", "", &own)
        .unwrap()
        .check_ids("own")
        .to_vec()
}

/// Prometheus 2.42 accepts each of these responses.
#[test]
fn accepts_what_prometheus_accepts() {
    let with_labels = |labels: &[u8]| [br#"[{"targets":["a:1"],"labels":"#, labels, b"}]"].concat();
    let mut cases = BTreeMap::from([
        (b"null".to_vec(), 0),
        (br#"[{}, {"targets": null}, {"labels": {}}]"#.to_vec(), 0),
        (
            br#"[{"Targets": ["a:1", "a:1"], "LABELS": {}}]"#.to_vec(),
            1,
        ),
        (br#"[{"targets": ["a:2"], "targets": ["a:1"]}]"#.to_vec(), 1),
    ]);
    for labels in [
        &b"null"[..],
        br#"{"a": null, "name": "", "path": "", "kind": "", "tenant": ""}"#,
        br#"{"job": "j", "env": "e", "__meta_x": "y", "address": "b", "url": "c", "use": "d"}"#,
        b"{\"a\": \"caf\xe9\"}",
        br#"{"a": "\ud800 \\ud800 \ud83d\ude00 \udc00"}"#,
    ] {
        cases.insert(with_labels(labels), 1);
    }
    for (body, count) in cases {
        let converted = convert_and_merge(&body, "", "").unwrap();
        let body = String::from_utf8_lossy(&body);
        assert_eq!(converted.names(), ["a:1"][..count], "{body}");
        assert_eq!(converted.notices, "", "{body}");
    }
    for body in [
        "",
        "<html>",
        "{}",
        "[{}",
        r#"["a:1"]"#,
        r#"[{}, {"Node": "n", "ServicePort": 80}]"#,
    ] {
        let error = convert_and_merge(body.as_bytes(), "", "").err().unwrap();
        assert!(error.contains("not a JSON list"), "{error}");
    }
}

#[test]
fn a_target_with_an_undecodable_value_is_skipped() {
    for (group, value) in [
        (
            &b"[\"a:1\"], \"labels\": {\"name\": \"z\xfcrich\"}"[..],
            "the group's name",
        ),
        (
            b"[\"a:1\"], \"labels\": {\"expect_body\": \"gr\xfcn\"}",
            "the label \"expect_body\"",
        ),
        (b"[\"http://a/gr\xfcn\"]", "the target"),
    ] {
        let body = [b"[{\"targets\": [\"b:1\"]}, {\"targets\": ", group, b"}]"].concat();
        let converted = convert_and_merge(&body, "", "").unwrap();
        assert_eq!(converted.names(), ["b:1"]);
        let cause = format!("{value} is not valid UTF-8");
        assert!(converted.notices.contains(&cause), "{}", converted.notices);
    }
}

#[test]
fn a_group_publishes_its_name_and_each_target_without_further_checks() {
    for count in [1, 2, 100] {
        let targets: Vec<_> = (1..=count).map(|it| format!("192.0.2.{it}:80")).collect();
        let labels = json!({"name": "shop", "rise": "3", "headers": {"X-Key": "a"}});
        let converted = convert_json(&json!([{"targets": targets, "labels": labels}]), "");
        let expected =
            check_ids_for_keys(r#"address = "192.0.2.1:80", rise = 3, headers = { X-Key = "a" }"#);
        assert_eq!(converted.check_ids("shop/192.0.2.1:80"), expected);
        assert_eq!(converted.check_ids("shop").len(), count);
        assert_eq!(converted.names().len(), count + 1);
        assert_eq!(converted.set.origins.checks.len(), count);
    }
}

#[test]
fn a_configured_origin_takes_precedence_over_a_derived_name() {
    let body = json!([
        {"targets": ["a:1", "b:1"], "labels": {"name": "two"}},
        {"targets": ["a:1"], "labels": {"name": "one"}},
    ]);
    let own = "origin = [{ name = \"two\", address = \"c:1\" }, \
               { name = \"one/a:1\", address = \"c:1\" }]\n";
    let converted = convert_and_merge(body.to_string().as_bytes(), "", own).unwrap();
    for (name, address) in [("two", "c:1"), ("one/a:1", "c:1"), ("one", "a:1")] {
        assert_eq!(
            converted.check_ids(name),
            check_ids_for_keys(&format!("address = {address:?}"))
        );
    }
    assert_eq!(converted.set.shadowed.len(), 2);
}

#[test]
fn the_name_is_built_from_labels_and_groups_of_one_name_are_merged() {
    let body = json!([
        {"targets": ["a:1"], "labels": {"job": "web", "__meta_dc": "x", "name": "n"}},
        {"targets": ["b:1"], "labels": {"job": "web", "__meta_dc": "x"}},
        {"targets": ["a:1"], "labels": {"job": "api", "__meta_dc": "x", "path": "/api"}},
        {"targets": ["c:1"], "labels": {"job": "web"}},
    ]);
    let converted = convert_json(&body, "name = \"{job}.{__meta_dc}\"");
    let expected = [
        "api.x",
        "api.x/a:1",
        "c:1",
        "web.x",
        "web.x/a:1",
        "web.x/b:1",
    ];
    assert_eq!(converted.names(), expected);
    assert!(converted.notices.contains("lacks the label \"__meta_dc\""));
}

#[test]
fn a_target_can_be_a_url_or_lack_a_port() {
    let url = "https://a.test/up?full=1";
    for (target, labels, settings, name, keys) in [
        ("a", json!({}), "default_port = 81", "a:81", ""),
        ("::1", json!({}), "default_port = 81", "[::1]:81", ""),
        ("[::1]", json!({}), "", "[::1]:80", ""),
        (
            "a",
            json!({"__scheme__": "https"}),
            "",
            "a:443",
            ", kind = 'https'",
        ),
        (
            "a",
            json!({"kind": "icmp"}),
            "default_port = 81",
            "a",
            ", kind = 'icmp'",
        ),
    ] {
        let converted = convert_json(&json!([{"targets": [target], "labels": labels}]), settings);
        let expected = check_ids_for_keys(&format!("address = {name:?}{keys}"));
        assert_eq!(converted.check_ids(name), expected, "{target}");
    }
    let converted = convert_json(&json!([{"targets": [url]}]), "default_port = 81");
    let expected =
        check_ids_for_keys("address = 'a.test:443', kind = 'https', path = '/up?full=1'");
    let name = format!(
        "https://a.test/up?full=***#{:08x}",
        xxhash_rust::xxh3::xxh3_64(b"full=1") as u32
    );
    assert_eq!(converted.check_ids(&name), expected);
}

#[test]
fn an_invalid_target_is_reported_and_affects_no_other() {
    let body = json!([
        {"targets": ["good:1", "", null, "a:99999", "ftp://a", "http://u:s3cret@a/", "a\u{1b}:1"]},
        {"targets": ["b:1"], "labels": {"rise": "three"}},
        {"targets": ["c:1"], "labels": {"rise": 1.5}},
        {"targets": ["d"], "labels": {"kind": "tcp"}},
        {"targets": ["e:1"], "labels": {"name": "x\n[[origin]]"}},
        {"targets": "f:1"},
        null,
    ]);
    let converted = convert_json(&body, "");
    let notices = &converted.notices;
    assert_eq!(converted.names(), ["good:1"]);
    assert_eq!((converted.skipped, notices.lines().count()), (12, 12));
    assert!(notices.contains("origins.remote.default_port"), "{notices}");
    assert!(!notices.contains("s3cret") && !notices.contains('\u{1b}'));
}

#[test]
fn the_order_of_the_groups_does_not_decide_between_duplicates() {
    let group = |path| json!({"targets": ["a:1"], "labels": {"path": path}});
    let one = convert_json(&json!([group("/x"), group("/y"), group("/x")]), "");
    let other = convert_json(&json!([group("/y"), group("/x")]), "");
    assert_eq!(one.check_ids("a:1"), other.check_ids("a:1"));
    assert_eq!((one.skipped, other.skipped), (1, 1));
}

#[test]
fn a_label_that_resembles_a_key_causes_a_warning_until_it_is_ignored() {
    let labels = json!({"paht": "/", "Rise": "1", "intervall": "1s", "service": "s",
        "version": "7.1", "check": "c", "zone": "z", "role": "r", "instance": "i", "team": "t"});
    let body = json!([{"targets": ["a:1"], "labels": labels}]);
    let converted = convert_json(&body, "");
    assert_eq!(
        converted.check_ids("a:1"),
        check_ids_for_keys("address = 'a:1'")
    );
    let notices = converted.notices;
    assert_eq!(notices.lines().count(), 6, "{notices}");
    assert!(notices.contains("\"paht\", which resembles the origin key \"path\""));
    let ignored = "ignore_labels = ['paht', 'Rise', 'intervall', 'service', 'version', 'check']";
    assert_eq!(convert_json(&body, ignored).notices, "");
}

#[test]
fn an_unknown_scheme_causes_a_warning() {
    let body = json!([{"targets": ["a:1"], "labels": {"__scheme__": "HTTPS"}}]);
    let converted = convert_json(&body, "");
    assert_eq!(converted.names(), ["a:1"]);
    assert!(converted.notices.contains("ignored the value \"HTTPS\""));
}

#[test]
fn a_list_that_is_too_large_without_any_large_pool_is_refused() {
    let targets = Vec::from_iter((0..1_000).map(|number| format!("h{number}:1")));
    let group =
        |number| json!({"targets": targets, "labels": {"name": number, "path": "a".repeat(2_000)}});
    let body = json!(Vec::from_iter(
        (0..40).map(|number| group(number.to_string()))
    ));
    let error = convert_and_merge(body.to_string().as_bytes(), "", "")
        .err()
        .unwrap();
    assert!(error.contains("more than 64 MiB"), "{error}");
}

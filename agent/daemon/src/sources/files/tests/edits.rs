//! Tests that reloads examine only what has changed, and still give the state of a fresh start.

use proptest::prelude::*;
use watchfire_host::{OriginChange, Origins};
use watchfire_probe_core::demand::Limits;

use super::*;
use crate::sources::active::ActiveOrigins;

/// Returns a block whose name, check and host name often equal those of other blocks.
fn block(name: u8, variant: u8) -> String {
    let name = match name % 4 {
        0 => format!("n{}/192.0.2.1:80", name + 1),
        _ => format!("n{name}"),
    };
    let (host, table) = (
        variant % 3,
        if variant == 0 { "reference" } else { "origin" },
    );
    let keys = match variant / 3 {
        0..=3 => format!("address = \"192.0.2.{host}1:80\""),
        4 => format!("address = \"192.0.2.{host}1:80\"\ntenant = \"acme\""),
        5 => format!("address = \"127.0.0.{host}1:80\""),
        6 => format!("address = \"h{host}.example:80\""),
        7 => format!("address = \"h{host}.example:80\"\naddresses = \"each\""),
        8 => format!(
            "address = \"192.0.2.{host}1:80\"\ncheck = [{{ kind = \"tcp\" }}, {{ kind = \"http\" }}]"
        ),
        _ => "address = \"192.0.2.1:80\"\nrise = 0".to_owned(),
    };
    format!("[[{table}]]\nname = \"{name}\"\n{keys}\n")
}

/// Returns `count` blocks that have nothing in common with any other.
fn unrelated_blocks(file: usize, count: usize) -> Vec<String> {
    let one = |n| {
        format!(
            "[[origin]]\nname = \"f{file}-{n}\"\naddress = \"198.51.100.1:{}\"\npath = \"/{file}\"\n",
            n + 1
        )
    };
    (0..count).map(one).collect()
}

const HEADS: [&str; 6] = [
    "",
    "# A comment\n",
    "[defaults]\nrise = 4\n",
    "# Written by the agent\n#@ {\"pools\":[\"n1\"]}\n",
    "# Written by the agent\n#@ {\"groups\":{\"n2\":[\"f0-1\",\"f0-70\",\"n3\"]}}\n",
    "# Written by the agent\n#@ {\"groups\":{\"n2\":[\"f0-1\",\"f1-2\"],\"f1-60\":[\"n5\"]}}\n",
];

/// The kind of an edit, its file, its position, and the name and the variant of its block.
type Edit = (u8, usize, usize, u8, u8);

fn apply_edit(blocks: &mut Vec<String>, (kind, _, at, name, variant): Edit) {
    let at = 1 + at % blocks.len();
    match kind {
        0 => blocks[0] = HEADS[usize::from(variant) % HEADS.len()].to_owned(),
        1 => blocks.truncate(at),
        2 => blocks[1..].rotate_left(at - 1),
        3 => blocks.retain(|it| !it.contains("name = \"n")),
        4 => blocks.retain(|it| !it.contains(&format!("name = \"n{}", name % 3))),
        _ => blocks.insert(at, block(name, variant)),
    }
}

/// Reads the files without waiting between the polls.
fn poll(files: &mut OriginsFileReader, agent: &AgentConfig) -> Read {
    (0..3)
        .find_map(|_| files.read(agent, ReadMode::Poll).unwrap())
        .unwrap()
}

fn apply_read(active: &mut ActiveOrigins, read: Read) -> OriginChange {
    let previous = active.select(&read.scope, &read.files);
    let change = OriginChange::between(Some(&previous.origins), &read.origins.origins);
    active.replace(previous, read.origins, &read.files);
    change
}

/// Starts a reader with the state directory `state`, and describes the origins that it loads.
fn start(
    agent: &AgentConfig,
    state: &str,
    defers: bool,
    limits: &Limits,
) -> impl PartialEq + std::fmt::Debug + use<> {
    let state = agent.file.with_file_name(format!("{state}-{defers}"));
    let last_good = Some(LastGood::new(&state, "a"));
    let mut files = OriginsFileReader::new(agent, all_sources(agent), last_good);
    if defers {
        files.defer_unrelated_origins();
    }
    let read = poll(&mut files, agent);
    let errors = Vec::from_iter(read.held.iter().map(|it| it.errors.clone()));
    let (mut all, mut active) = (read.origins.origins.clone(), ActiveOrigins::default());
    let shadowed = read.origins.shadowed.clone();
    active.replace(OriginSet::default(), read.origins, &read.files);
    files.load_deferred(&read.scope, agent, |part| {
        let change = active.add_deferred(part, |_| ());
        assert!(change.references == all.references && change.followed_pools.is_none());
        all.names.extend(change.names_set);
        all.checks.extend(change.checks_added);
        all.tenants.extend(change.tenants);
        all.refused.extend(change.refused);
    });
    let counts = (active.origin_count, active.check_count);
    let throttled_destinations = active.rate_limited_destinations(&Default::default(), limits);
    (errors, shadowed, all, counts, throttled_destinations)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn any_sequence_of_edits_gives_the_state_of_a_fresh_start(
        steps in prop::collection::vec(prop::collection::vec((0..12_u8, 0..3_usize, 0..200_usize, 0..12_u8, 0..28_u8), 1..3), 16),
        has_quotas: bool,
    ) {
        let mut texts = [0, 1, 2].map(|it| [vec![String::new()], unrelated_blocks(it, 80)].concat());
        let names = ["a.toml", "b.toml", "c.toml"];
        let mut fixture = Fixture::new(&[0, 1, 2].map(|it| (names[it], texts[it].concat())));
        let quotas = "[tenants.acme]\nchecks_max = 1\n[tenants.default]\nchecks_max = 84\n";
        let config = fs::read_to_string(&fixture.agent.file).unwrap() + "removals_max_percent = 20\n";
        fs::write(&fixture.agent.file, config + if has_quotas { quotas } else { "" }).unwrap();
        fixture.agent = AgentConfig::load(&fixture.agent.file).unwrap();
        let agent = &fixture.agent;
        let new_reader = || OriginsFileReader::new(agent, all_sources(agent), None);
        // The second reader examines all origins each time, and has the same last valid contents.
        let (mut scoped, mut full) = (new_reader(), new_reader());
        let (mut active, mut before) = (ActiveOrigins::default(), Origins::default());
        let limits = Limits { per_address: Some(2), ..Limits::default() };
        for (step, edits) in std::iter::once(Vec::new()).chain(steps).enumerate() {
            for edit in edits {
                apply_edit(&mut texts[edit.1], edit);
                fixture.replace_file(names[edit.1], &texts[edit.1].concat());
            }
            full.discard_baseline();
            let (read, expected) = (poll(&mut scoped, agent), poll(&mut full, agent));
            let errors = |it: &Read| Vec::from_iter(it.held.iter().map(|it| it.errors.clone()));
            prop_assert_eq!(errors(&read), errors(&expected));
            prop_assert_eq!(&read.origins.shadowed, &expected.origins.shadowed);
            prop_assert_eq!(&read.origins.names_of_tenants, &expected.origins.names_of_tenants);
            if expected.held.is_empty() {
                prop_assert_eq!(&poll(&mut new_reader(), agent).origins, &expected.origins);
            }
            let origin_count = expected.origins.origin_count();
            let after = expected.origins.origins;
            // A start in parts gives the same result, with and without last valid contents.
            for state in [format!("new-{step}"), "kept".to_owned()] {
                let [in_parts, at_once] = [true, false].map(|it| start(agent, &state, it, &limits));
                prop_assert_eq!(in_parts, at_once);
            }
            prop_assert_eq!(apply_read(&mut active, read), OriginChange::between(Some(&before), &after));
            prop_assert_eq!((active.origin_count, active.check_count), (origin_count, after.checks.len()));
            prop_assert_eq!(&active.set.origins.refused, &after.refused);
            prop_assert_eq!(active.rate_limited_destinations(&Default::default(), &limits), after.destination_limits(&limits));
            before = after;
        }
    }
}

#[test]
fn an_edit_of_a_large_file_examines_few_origins_and_keeps_the_lines_of_errors() {
    let mut blocks = unrelated_blocks(0, 3_000);
    let mut fixture = Fixture::new(&[("a.toml", blocks.concat())]);
    fixture.read(ReadMode::Start);
    blocks.insert(7, block(1, 1));
    fixture.replace_file("a.toml", &blocks.concat());
    let names = poll(&mut fixture.files, &fixture.agent)
        .origins
        .origins
        .names;
    assert!(
        names.contains_key("n1") && names.len() < 300,
        "{}",
        names.len()
    );

    fixture.replace_file("b.toml", &origins_toml(&["f0-2000"], 80));
    let error = &poll(&mut fixture.files, &fixture.agent).held[0].errors[0];
    assert!(error.message.ends_with("a.toml:8005"), "{error}");
}

#[test]
fn a_start_examines_only_related_origins_at_once() {
    let text = unrelated_blocks(0, 3_000).concat();
    let other = origins_toml(&["b"], 80) + &unrelated_blocks(0, 1)[0];
    let mut fixture = Fixture::new(&[("a.toml", text), ("b.toml", other)]);
    for _ in 0..2 {
        fixture.files.defer_unrelated_origins();
        let read = poll(&mut fixture.files, &fixture.agent);
        let mut sizes = vec![read.origins.origins.names.len()];
        let add = |it: OriginSet| sizes.push(it.origins.names.len());
        fixture
            .files
            .load_deferred(&read.scope, &fixture.agent, add);
        assert!(read.origins.origins.names.contains_key("f0-0"));
        assert!(sizes.iter().all(|it| *it < 600), "{sizes:?}");
        assert_eq!(sizes.iter().sum::<usize>(), 3_001);
        fixture.restart();
    }
}

#[test]
fn among_many_files_a_poll_finds_every_kind_of_change() {
    let mut fixture = Fixture::new(&[]);
    let (root, count) = (fixture.dir.path().to_owned(), ORIGINS_FILES_POLLED + 9);
    for file in 0..count {
        fixture.replace_file(&format!("{file}.toml"), &unrelated_blocks(file, 1)[0]);
    }
    fs::write(root.join("target"), block(1, 1)).unwrap();
    std::os::unix::fs::symlink("../target", root.join("d/link.toml")).unwrap();
    fixture.files.last_good = None;
    fixture.read(ReadMode::Start);
    assert!(
        fixture
            .files
            .read(&fixture.agent, ReadMode::Poll)
            .unwrap()
            .is_none()
    );
    assert_eq!(
        fixture.files.list_touched_paths(&fixture.agent),
        Some(vec![root.join("d/link.toml")])
    );

    let examined = |it: &mut Fixture| {
        Vec::from_iter(
            poll(&mut it.files, &it.agent)
                .origins
                .origins
                .names
                .into_keys(),
        )
    };
    for (file, name, port) in [
        ("d/1.toml", "edited", 1),
        ("d/new.toml", "new", 2),
        ("target", "linked", 3),
    ] {
        fs::write(root.join(file), origins_toml(&[name], port)).unwrap();
        assert_eq!(examined(&mut fixture), [name.into()]);
    }
    fixture.replace_file("2.toml", &origins_toml(&["renamed"], 4));
    fixture.read(ReadMode::DryRun);
    assert_eq!(examined(&mut fixture), ["renamed".into()]);
    fixture.remove_file("3.toml");
    assert_eq!(fixture.read(ReadMode::GeneratedFile).0.len(), count + 1);

    fs::rename(root.join("d"), root.join("old")).unwrap();
    fs::create_dir(root.join("d")).unwrap();
    fixture.replace_file("4.toml", &origins_toml(&["swapped"], 5));
    assert_eq!(examined(&mut fixture), ["swapped".into()]);
}

//! Tests which content is active while origins files are rewritten.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

mod edits;

use super::*;
use crate::sources::all_sources;

/// A temporary directory of origins files, and the reader that an agent would use for it.
struct Fixture {
    dir: tempfile::TempDir,
    agent: AgentConfig,
    files: OriginsFileReader,
}

const RELOAD: ReadMode = ReadMode::Reload {
    allow_removals: false,
};

fn origins_toml(names: &[&str], port: u16) -> String {
    let one =
        |name: &&str| format!("[[origin]]\nname = \"{name}\"\naddress = \"192.0.2.1:{port}\"\n");
    names.iter().map(one).collect()
}

impl Fixture {
    fn new(files: &[(&str, String)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("d")).unwrap();
        for (name, text) in files {
            fs::write(dir.path().join("d").join(name), text).unwrap();
        }
        let file = dir.path().join("agent.toml");
        let text = "[node]\nname = \"a\"\n[gossip]\nbind = \"127.0.0.1:7946\"\n\
                    [table]\npath = \"t\"\n[origins]\nfiles = [\"d/*.toml\"]\n";
        fs::write(&file, text).unwrap();
        let agent = AgentConfig::load(&file).unwrap();
        let files = OriginsFileReader::new(
            &agent,
            all_sources(&agent),
            Some(LastGood::new(dir.path(), "a")),
        );
        Self { dir, agent, files }
    }

    fn replace_file(&self, name: &str, text: &str) {
        let dir = self.dir.path().join("d");
        fs::write(dir.join(".new"), text).unwrap();
        fs::rename(dir.join(".new"), dir.join(name)).unwrap();
    }

    fn remove_file(&self, name: &str) {
        fs::remove_file(self.dir.path().join("d").join(name)).unwrap();
    }

    /// Reads the files, and returns the active origin names and the names of the rejected files.
    fn read(&mut self, mode: ReadMode) -> (Vec<String>, Vec<String>) {
        let read = self.files.read(&self.agent, mode).unwrap().unwrap();
        assert_eq!(read.waiting, Vec::<PathBuf>::new());
        let names = all_origins(&self.files)
            .names
            .into_keys()
            .map(|it| it.to_string());
        let held = read.held.iter().map(|held| held.file.file_name().unwrap());
        let held = held.map(|name| name.to_string_lossy().into_owned());
        (names.collect(), held.collect())
    }

    /// Simulates a restart by creating a new reader from the persisted state.
    fn restart(&mut self) {
        let last_good = LastGood::new(self.dir.path(), "a");
        self.files = OriginsFileReader::new(&self.agent, all_sources(&self.agent), Some(last_good));
    }
}

/// Returns all active origins of `reader`. A read has only those of its scope.
fn all_origins(reader: &OriginsFileReader) -> watchfire_host::Origins {
    let select = |file: &Arc<StoredOrigins>| file.select(&Scope::everything());
    let files: Vec<_> = reader.active_files().iter().map(select).collect();
    watchfire_config::merge(&Vec::from_iter(&files), &|_| None)
        .unwrap()
        .origins
}

fn assert_active_and_held(read: (Vec<String>, Vec<String>), names: &[&str], held: &[&str]) {
    assert_eq!(read.0, names);
    assert_eq!(read.1, held);
}

#[test]
fn a_bad_file_keeps_its_last_good_content_and_hurts_no_other() {
    let mut fixture = Fixture::new(&[
        ("a.toml", origins_toml(&["a1", "a2"], 80)),
        ("b.toml", origins_toml(&["b1", "b2", "b3"], 80)),
    ]);
    assert_active_and_held(
        fixture.read(ReadMode::Start),
        &["a1", "a2", "b1", "b2", "b3"],
        &[],
    );
    fixture.replace_file("a.toml", "[[origin]]\nname = \"a1\"\n");
    fixture.replace_file("b.toml", &origins_toml(&["b1", "b2", "b4"], 80));
    let all = ["a1", "a2", "b1", "b2", "b4"];
    assert_active_and_held(fixture.read(RELOAD), &all, &["a.toml"]);
    fixture.restart();
    assert_active_and_held(fixture.read(ReadMode::Start), &all, &["a.toml"]);
    fixture.replace_file("a.toml", &origins_toml(&["a1", "a3"], 80));
    assert_active_and_held(fixture.read(RELOAD), &["a1", "a3", "b1", "b2", "b4"], &[]);
}

#[test]
fn startup_skips_an_invalid_file_but_fails_if_none_is_valid() {
    let mut fixture = Fixture::new(&[("a.toml", origins_toml(&["a"], 80)), ("b.toml", "b".into())]);
    assert_active_and_held(fixture.read(ReadMode::Start), &["a"], &["b.toml"]);
    let mut fixture = Fixture::new(&[("a.toml", "a\n".into()), ("b.toml", "b\n".into())]);
    let errors = fixture
        .files
        .read(&fixture.agent, ReadMode::Start)
        .err()
        .unwrap();
    assert_eq!(errors.0.len(), 2, "{errors}");
}

#[test]
fn all_errors_of_a_file_are_reported() {
    let text = "[[origin]]\nname = \"a\"\n[[origin]]\nname = \"b\"\naddress = \"x\"\n\
                [[origin]]\nname = \"c\"\naddress = \"192.0.2.1:80\"\nrise = 0\n";
    let mut fixture = Fixture::new(&[("a.toml", text.into())]);
    let errors = fixture
        .files
        .read(&fixture.agent, ReadMode::Start)
        .err()
        .unwrap();
    let lines: Vec<_> = errors.0.iter().map(|error| error.line).collect();
    assert_eq!(lines, [Some(1), Some(5), Some(9)], "{errors}");
}

#[test]
fn the_limit_on_removals_delays_nothing_else() {
    let inline = |names: &[&str], port: u16| {
        let entry = |name| format!("{{ name = \"{name}\", address = \"192.0.2.1:{port}\" }},");
        format!(
            "origin = [{}]\n",
            names.iter().map(entry).collect::<String>()
        )
    };
    for layout in [&origins_toml as &dyn Fn(&[&str], u16) -> String, &inline] {
        let mut fixture = Fixture::new(&[("a.toml", layout(&["a", "b", "c", "d"], 80))]);
        fixture.read(ReadMode::Start);
        fixture.replace_file("a.toml", &layout(&["a", "e", "f", "g"], 81));
        let all = ["a", "b", "c", "d", "e", "f", "g"];
        // The additions must not bring the removals under the limit, not even after a restart.
        for mode in [RELOAD, RELOAD, ReadMode::Start] {
            if mode == ReadMode::Start {
                fixture.restart();
            }
            assert_active_and_held(fixture.read(mode), &all, &["a.toml"]);
            fixture.files.read(&fixture.agent, RELOAD).unwrap().unwrap();
            let origins = all_origins(&fixture.files);
            let port = |name| origins.checks[&origins.names[name].ids()[0]].target.port();
            assert_eq!(["a", "b", "e"].map(port), [81, 80, 81]);
        }
        fixture.replace_file("a.toml", &layout(&all[..6], 81));
        assert_active_and_held(fixture.read(RELOAD), &all[..6], &[]);
    }
}

#[test]
fn mass_removals_are_rejected_until_they_are_allowed() {
    let many = ["b1", "b2", "b3", "b4", "b5", "b6"];
    let mut fixture = Fixture::new(&[
        ("a.toml", origins_toml(&["a1"], 80)),
        ("b.toml", origins_toml(&many, 80)),
    ]);
    let all: Vec<_> = ["a1"].iter().chain(&many).copied().collect();
    assert_active_and_held(fixture.read(ReadMode::Start), &all, &[]);
    fixture.replace_file("a.toml", "");
    assert_active_and_held(fixture.read(RELOAD), &all, &["a.toml"]);
    fixture.replace_file("a.toml", &origins_toml(&["a1"], 80));
    assert_active_and_held(fixture.read(RELOAD), &all, &[]);

    fixture.replace_file("b.toml", &origins_toml(&many[..2], 80));
    assert_active_and_held(fixture.read(RELOAD), &all, &["b.toml"]);
    fixture.restart();
    assert_active_and_held(fixture.read(ReadMode::Start), &all, &["b.toml"]);
    let allow = ReadMode::Reload {
        allow_removals: true,
    };
    assert_active_and_held(fixture.read(allow), &["a1", "b1", "b2"], &[]);

    fixture.remove_file("a.toml");
    assert_active_and_held(fixture.read(RELOAD), &["b1", "b2"], &[]);
    fixture.remove_file("b.toml");
    assert_active_and_held(fixture.read(RELOAD), &["b1", "b2"], &["b.toml"]);
    fixture.restart();
    assert_active_and_held(fixture.read(ReadMode::Start), &["b1", "b2"], &["b.toml"]);
    assert_active_and_held(fixture.read(allow), &[], &[]);
    fixture.restart();
    assert_active_and_held(fixture.read(ReadMode::Start), &[], &[]);
}

#[test]
fn a_small_removal_applies_despite_another_files_mass_removal() {
    let many = ["b1", "b2", "b3", "b4", "b5", "b6"];
    let mut fixture = Fixture::new(&[
        ("a.toml", origins_toml(&["a1", "a2", "a3"], 80)),
        ("b.toml", origins_toml(&many, 80)),
    ]);
    fixture.read(ReadMode::Start);
    fixture.replace_file("b.toml", &origins_toml(&many[..1], 80));
    fixture.replace_file("a.toml", &origins_toml(&["a1", "a2"], 80));
    let kept: Vec<_> = ["a1", "a2"].iter().chain(&many).copied().collect();
    assert_active_and_held(fixture.read(RELOAD), &kept, &["b.toml"]);
    // A further small removal is applied too, and the other file stays rejected.
    fixture.replace_file("a.toml", &origins_toml(&["a1"], 80));
    let kept: Vec<_> = ["a1"].iter().chain(&many).copied().collect();
    assert_active_and_held(fixture.read(RELOAD), &kept, &["b.toml"]);
}

#[test]
fn a_file_without_a_final_newline_applies_unless_it_removes_origins() {
    let all = ["a", "b", "c", "d", "e", "f"];
    let unterminated = |count: usize| origins_toml(&all[..count], 80).trim_end().to_owned();
    let mut fixture = Fixture::new(&[("a.toml", unterminated(5))]);
    assert_active_and_held(fixture.read(ReadMode::Start), &all[..5], &[]);
    fixture.replace_file("a.toml", &unterminated(6));
    assert_active_and_held(fixture.read(RELOAD), &all, &[]);
    let text = unterminated(6);
    for length in (1..text.len())
        .filter(|&length| !text[..length].ends_with('\n'))
        .step_by(7)
    {
        fixture.replace_file("a.toml", &text[..length]);
        fixture.restart();
        assert_eq!(fixture.read(ReadMode::Start).0, all, "{length}");
    }
    fixture.replace_file("a.toml", &unterminated(5));
    assert_active_and_held(fixture.read(RELOAD), &all, &["a.toml"]);
    fixture.replace_file("a.toml", &origins_toml(&all[..5], 80));
    assert_active_and_held(fixture.read(RELOAD), &all[..5], &[]);
}

#[test]
fn a_file_may_rename_its_only_origin() {
    let mut fixture = Fixture::new(&[
        ("a.toml", origins_toml(&["a"], 80)),
        ("b.toml", origins_toml(&["b1", "b2"], 80)),
    ]);
    fixture.read(ReadMode::Start);
    fixture.replace_file("a.toml", &origins_toml(&["c"], 80));
    assert_active_and_held(fixture.read(RELOAD), &["b1", "b2", "c"], &[]);
}

#[test]
fn origins_that_move_to_another_file_are_not_lost() {
    let mut fixture = Fixture::new(&[("a.toml", origins_toml(&["a", "b", "c"], 80))]);
    fixture.read(ReadMode::Start);
    fixture.replace_file("a.toml", "");
    fixture.replace_file("b.toml", &origins_toml(&["a", "b", "c"], 80));
    assert_active_and_held(fixture.read(RELOAD), &["a", "b", "c"], &[]);
}

#[test]
fn the_file_that_already_defines_a_name_wins_a_conflict() {
    let mut fixture = Fixture::new(&[
        ("a.toml", origins_toml(&["a"], 80)),
        ("b.toml", origins_toml(&["b"], 80)),
    ]);
    fixture.read(ReadMode::Start);
    fixture.replace_file("a.toml", &origins_toml(&["a", "b"], 81));
    assert_active_and_held(fixture.read(RELOAD), &["a", "b"], &["a.toml"]);
    let port = |fixture: &mut Fixture| {
        fixture.files.read(&fixture.agent, RELOAD).unwrap().unwrap();
        let origins = all_origins(&fixture.files);
        origins.checks[&origins.names["b"].ids()[0]].target.port()
    };
    assert_eq!(port(&mut fixture), 80);
    fixture.replace_file("b.toml", &origins_toml(&["c"], 80));
    assert_active_and_held(fixture.read(RELOAD), &["a", "b", "c"], &[]);
    assert_eq!(port(&mut fixture), 81);
}

#[test]
fn a_poll_applies_a_file_only_once_it_is_stable() {
    let mut fixture = Fixture::new(&[("a.toml", origins_toml(&["a"], 80))]);
    fixture.read(ReadMode::Start);
    let mut poll = || fixture.files.read(&fixture.agent, ReadMode::Poll).unwrap();
    assert!(poll().is_none());
    let file = fixture.dir.path().join("d/a.toml");
    let open = fs::File::create(&file).unwrap();
    fs::write(&file, origins_toml(&["a"], 81)).unwrap();
    for _ in 0..3 {
        // A second writer closed the file, and inotify does not show that it is still open.
        if poll().is_some() {
            break;
        }
    }
    open.set_len(0).unwrap();
    for _ in 0..5 {
        assert!(poll().is_none(), "the file is truncated and still open");
    }
    drop(open);
    assert!(poll().is_none_or(|read| read.held.len() == 1));
    fixture.replace_file("a.toml", &origins_toml(&["a", "b"], 81));
    let mut poll = || fixture.files.read(&fixture.agent, ReadMode::Poll).unwrap();
    assert!(
        poll().is_none(),
        "one poll does not show that the file is stable"
    );
    poll().unwrap();
    assert_eq!(all_origins(&fixture.files).names.len(), 2);
}

#[test]
fn a_change_of_a_referenced_file_is_applied() {
    let names_it = origins_toml(&["a"], 80) + "headers_file = \"../secret\"\n";
    let mut fixture = Fixture::new(&[("a.toml", names_it)]);
    let secret = fixture.dir.path().join("secret");
    let renew = |word: &str| {
        let new = secret.with_extension("new");
        fs::write(&new, format!("Authorization: {word}\n")).unwrap();
        fs::set_permissions(&new, fs::Permissions::from_mode(0o600)).unwrap();
        fs::rename(&new, &secret).unwrap();
    };
    renew("one");
    let id = |read: &Read| {
        let content = read.files.files[0].1.as_ref().unwrap();
        let file = content.select(&Scope::everything());
        let merged = watchfire_config::merge(&[&file], &|_| None).unwrap();
        merged.origins.names["a"].ids()[0]
    };
    let first = fixture
        .files
        .read(&fixture.agent, ReadMode::Start)
        .unwrap()
        .unwrap();
    let mut poll = || fixture.files.read(&fixture.agent, ReadMode::Poll).unwrap();
    assert!(poll().is_none());
    renew("two");
    assert!(
        poll().is_none(),
        "one poll does not show that the file is stable"
    );
    let second = poll().unwrap();
    assert_ne!(id(&first), id(&second));
    assert!(poll().is_none());
    fs::remove_file(&secret).unwrap();
    poll();
    let without = poll().unwrap();
    assert_eq!((without.held.len(), id(&without)), (1, id(&second)));
    renew("three");
    poll();
    assert_eq!(poll().unwrap().held, []);
}

#[test]
fn a_directory_that_is_missing_at_startup_removes_no_origins() {
    let mut fixture = Fixture::new(&[("a.toml", origins_toml(&["a"], 80))]);
    fixture.read(ReadMode::Start);
    let (folder, elsewhere) = (fixture.dir.path().join("d"), fixture.dir.path().join("e"));
    fs::rename(&folder, &elsewhere).unwrap();
    fixture.restart();
    assert_active_and_held(fixture.read(ReadMode::Start), &["a"], &["a.toml"]);
    fs::rename(&elsewhere, &folder).unwrap();
    assert_active_and_held(fixture.read(RELOAD), &["a"], &[]);
}

#[test]
fn a_missing_directory_does_not_block_other_files() {
    let mut fixture = Fixture::new(&[("a.toml", origins_toml(&["a"], 80))]);
    let other = fixture.dir.path().join("other");
    fs::create_dir(&other).unwrap();
    fs::write(other.join("b.toml"), origins_toml(&["b"], 80)).unwrap();
    fixture.agent.origins.push("other/*.toml".into());
    assert_active_and_held(fixture.read(ReadMode::Start), &["a", "b"], &[]);
    fs::rename(fixture.dir.path().join("d"), fixture.dir.path().join("e")).unwrap();
    fs::write(other.join("b.toml"), origins_toml(&["b", "c"], 80)).unwrap();
    let mut polls =
        (0..4).filter_map(|_| fixture.files.read(&fixture.agent, ReadMode::Poll).unwrap());
    let read = polls.next().unwrap();
    assert_eq!(
        (all_origins(&fixture.files).names.len(), read.held.len()),
        (3, 1)
    );
    assert_active_and_held(fixture.read(RELOAD), &["a", "b", "c"], &["a.toml"]);
    // A pattern in a missing directory that never had any files is reported as an error.
    fixture.agent.origins.push("nowhere/*.toml".into());
    assert!(fixture.files.read(&fixture.agent, RELOAD).is_err());
}

#[test]
fn changed_defaults_are_applied_completely_or_not_at_all() {
    let mut fixture = Fixture::new(&[("a.toml", origins_toml(&["a"], 80))]);
    fixture.read(ReadMode::Start);
    let config = fixture.dir.path().join("agent.toml");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, format!("{text}[defaults]\nrise = 0\n")).unwrap();
    let old = std::mem::replace(&mut fixture.agent, AgentConfig::load(&config).unwrap());
    assert!(fixture.files.read(&fixture.agent, RELOAD).is_err());
    fixture.agent = old;
    assert_active_and_held(fixture.read(RELOAD), &["a"], &[]);
    fs::write(&config, format!("{text}[defaults]\nrise = 4\n")).unwrap();
    fixture.agent = AgentConfig::load(&config).unwrap();
    assert_active_and_held(fixture.read(RELOAD), &["a"], &[]);
}

#[test]
fn a_file_over_its_tenants_quota_keeps_its_last_good_content() {
    let with =
        |keys: &str, names: &[&str]| format!("[defaults]\n{keys}\n{}", origins_toml(names, 81));
    let cases = [
        ("checks_max = 2", with("", &["a1", "a2", "a3"])),
        (
            "probes_per_s_max = 3",
            with("interval = \"500ms\"\ntimeout = \"100ms\"", &["a1", "a2"]),
        ),
        (
            "interval_min = \"1s\"",
            with("down_interval = \"200ms\"\ntimeout = \"100ms\"", &["a1"]),
        ),
        (
            "timeout_max = \"600ms\"",
            with("timeout = \"700ms\"", &["a1"]),
        ),
        (
            "body_bytes_max = 16384",
            with("expect_body = \"a\"", &["a1"]),
        ),
    ];
    for (quota, over) in cases {
        let mut fixture = Fixture::new(&[
            ("a.toml", origins_toml(&["a0", "a1"], 80)),
            ("b.toml", origins_toml(&["b1", "b2"], 80)),
        ]);
        let file = fixture.dir.path().join("agent.toml");
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, format!("{text}[tenants.default]\n{quota}\n")).unwrap();
        fixture.agent = AgentConfig::load(&file).unwrap();
        assert_active_and_held(
            fixture.read(ReadMode::Start),
            &["a0", "a1", "b1", "b2"],
            &[],
        );
        fixture.replace_file("a.toml", &over);
        fixture.replace_file("b.toml", &origins_toml(&["b1", "b3"], 80));
        assert_active_and_held(fixture.read(RELOAD), &["a0", "a1", "b1", "b3"], &["a.toml"]);
    }
}

/// A rejected change of one file must not block another file, whichever sorts first.
#[test]
fn a_rejected_duplicate_name_does_not_block_the_file_that_defines_it() {
    for (has, wants) in [("b.toml", "a.toml"), ("a.toml", "b.toml")] {
        let mut fixture = Fixture::new(&[
            (has, origins_toml(&["shop"], 80)),
            (wants, origins_toml(&["x"], 80)),
        ]);
        assert_active_and_held(fixture.read(ReadMode::Start), &["shop", "x"], &[]);
        fixture.replace_file(wants, &origins_toml(&["x", "shop"], 81));
        assert_active_and_held(fixture.read(RELOAD), &["shop", "x"], &[wants]);
        fixture.replace_file(has, &origins_toml(&["shop", "more"], 80));
        assert_active_and_held(fixture.read(RELOAD), &["more", "shop", "x"], &[wants]);
        fixture.restart();
        assert_active_and_held(
            fixture.read(ReadMode::Start),
            &["more", "shop", "x"],
            &[wants],
        );
        fixture.replace_file(has, &origins_toml(&["shop", "more", "most"], 82));
        let read = fixture.files.read(&fixture.agent, RELOAD).unwrap().unwrap();
        let error = &read.held[0].errors[0];
        assert!(
            error.file.ends_with(wants),
            "the error must refer to the rejected file: {error}"
        );
        assert_eq!(all_origins(&fixture.files).names.len(), 4);
    }
}

#[test]
fn a_file_over_the_quota_does_not_block_changes_within_it() {
    let of =
        |names: &[&str], port| format!("[defaults]\ntenant = \"t\"\n{}", origins_toml(names, port));
    let mut fixture = Fixture::new(&[
        ("a.toml", of(&["a1", "a2"], 80)),
        ("b.toml", of(&["b1", "b2"], 80)),
    ]);
    let file = fixture.dir.path().join("agent.toml");
    let text = fs::read_to_string(&file).unwrap() + "[tenants.t]\nchecks_max = 4\n";
    fs::write(&file, text).unwrap();
    fixture.agent = AgentConfig::load(&file).unwrap();
    assert_active_and_held(
        fixture.read(ReadMode::Start),
        &["a1", "a2", "b1", "b2"],
        &[],
    );
    fixture.replace_file("a.toml", &of(&["a1", "a2", "a3"], 80));
    assert_active_and_held(fixture.read(RELOAD), &["a1", "a2", "b1", "b2"], &["a.toml"]);
    fixture.replace_file("b.toml", &of(&["b1", "b2"], 81));
    assert_active_and_held(fixture.read(RELOAD), &["a1", "a2", "b1", "b2"], &["a.toml"]);
    fixture.restart();
    assert_active_and_held(
        fixture.read(ReadMode::Start),
        &["a1", "a2", "b1", "b2"],
        &["a.toml"],
    );
    // Once the other file frees some of the quota, the rejected change is applied.
    fixture.replace_file("b.toml", &of(&["b1"], 81));
    assert_active_and_held(fixture.read(RELOAD), &["a1", "a2", "a3", "b1"], &[]);
}

/// Returns an origin with `addresses = "each"`.
fn per_address_origin_toml(name: &str) -> String {
    format!("[[origin]]\nname = \"{name}\"\naddress = \"shop.example:80\"\naddresses = \"each\"\n")
}

#[test]
fn a_file_cannot_take_the_name_of_another_files_address_entry() {
    let entry = "shop/192.0.2.1:80";
    let (expanding, fixed) = (per_address_origin_toml("shop"), origins_toml(&[entry], 80));
    for (first, name, second) in [(&expanding, "shop", &fixed), (&fixed, entry, &expanding)] {
        let mut fixture = Fixture::new(&[("m.toml", first.clone())]);
        assert_active_and_held(fixture.read(ReadMode::Start), &[name], &[]);
        // The first file keeps its names although it changes too, and sorts later.
        fixture.replace_file("a.toml", second);
        fixture.replace_file("m.toml", &(first.clone() + &origins_toml(&["z"], 80)));
        assert_active_and_held(fixture.read(RELOAD), &[name, "z"], &["a.toml"]);
        fixture.restart();
        assert_active_and_held(fixture.read(ReadMode::Start), &[name, "z"], &["a.toml"]);
    }
}

#[test]
fn a_quota_counts_the_most_address_entries_that_an_origin_can_have() {
    for key in ["checks_max", "probes_per_s_max"] {
        let mut fixture = Fixture::new(&[("a.toml", per_address_origin_toml("a"))]);
        let text = fs::read_to_string(&fixture.agent.file).unwrap();
        fs::write(
            &fixture.agent.file,
            format!("{text}[tenants.default]\n{key} = 64\n"),
        )
        .unwrap();
        fixture.agent = AgentConfig::load(&fixture.agent.file).unwrap();
        assert_active_and_held(fixture.read(ReadMode::Start), &["a"], &[]);
        fixture.replace_file(
            "a.toml",
            &(per_address_origin_toml("a") + &origins_toml(&["b"], 80)),
        );
        assert_active_and_held(fixture.read(RELOAD), &["a"], &["a.toml"]);
    }
}

//! The compatibility gate (`tools/compat`): this build passes it, and a build with a breaking
//! change does not.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use regex::bytes::{NoExpand, Regex};
use watchfire_testkit::can_sandbox;

use crate::support::WATCHFIRE;

fn gate_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tools/compat")
}

/// Runs the gate on `program`, and returns its exit status and everything that it printed.
fn run_gate(program: &Path, args: &[&str]) -> (Option<i32>, String) {
    let output = Command::new("python3")
        .arg("-B")
        .arg(gate_directory().join("gate.py"))
        .arg("--watchfire")
        .arg(program)
        .args(args)
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code(), text)
}

/// Writes a copy of the program into `directory` in which the last letter of each name is `x`.
fn program_with_renamed(names: &[&str], directory: &Path) -> PathBuf {
    let mut bytes = fs::read(WATCHFIRE).unwrap();
    for name in names {
        let (old, new) = (Regex::new(name).unwrap(), &name[..name.len() - 1]);
        assert!(old.is_match(&bytes), "the program does not contain {name}");
        let new = format!("{new}x");
        bytes = old.replace_all(&bytes, NoExpand(new.as_bytes())).into();
    }
    let program = directory.join("watchfire");
    fs::write(&program, bytes).unwrap();
    fs::set_permissions(&program, fs::metadata(WATCHFIRE).unwrap().permissions()).unwrap();
    program
}

#[test]
fn this_build_keeps_the_released_surface() {
    if !can_sandbox() {
        return;
    }
    let library = crate::library::build_library_dir().join("libwatchfire_table.so");
    let args = ["--library", library.to_str().unwrap()];
    let (status, text) = run_gate(Path::new(WATCHFIRE), &args);
    assert_eq!(status, Some(0), "{text}");
    // The keys of a rejected sample would never be recorded.
    assert!(!text.contains("was rejected"), "{text}");
}

#[test]
fn a_build_without_a_released_flag_metric_field_key_or_route_fails() {
    if !can_sandbox() {
        return;
    }
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let names = [
        "allow-removals",
        "members_unable",
        "probe_length_mean",
        "down_at_once_status",
        "/v1/evictions",
    ];
    let program = program_with_renamed(&names, directory.path());
    let parts = [
        "--only=command-line",
        "--only=configuration",
        "--only=agent",
    ];
    let (status, text) = run_gate(&program, &parts);
    assert_eq!(status, Some(1), "{text}");
    for entry in [
        "flag reload --allow-removals",
        "metric watchfire_members_unable",
        "json table stat $.probe_length_mean",
        "config origins.origin[].down_at_once_status",
        "route GET /v1/evictions",
    ] {
        assert!(text.contains(&format!("removed: {entry}\n")), "{text}");
    }
}

#[test]
fn an_upgrade_step_accepts_only_the_change_that_it_names() {
    if !can_sandbox() {
        return;
    }
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [file, changelog] =
        ["command-line.txt", "CHANGELOG.md"].map(|name| directory.path().join(name));
    fs::write(
        &file,
        "flag check --timeout -> switch\nflag check --old -> switch\n",
    )
    .unwrap();
    let record = |markers: &str| {
        let text = format!("# Changelog\n\n## 2\n\n### Upgrade steps\n\n- A step. {markers}\n");
        fs::write(&changelog, text).unwrap();
        let args = [
            "--only=command-line",
            "--record",
            "--snapshot",
            directory.path().to_str().unwrap(),
            "--changelog",
            changelog.to_str().unwrap(),
        ];
        run_gate(Path::new(WATCHFIRE), &args)
    };

    let change = "<!-- compat: flag check --timeout -> value -->";
    let removal = "<!-- compat: flag check --old -> removed -->";
    let (status, text) = record(change);
    assert_eq!(status, Some(1), "{text}");
    assert!(
        text.contains(removal) && !text.contains("--timeout"),
        "{text}"
    );

    let (status, text) = record(&[change, removal].concat());
    assert_eq!(status, Some(0), "{text}");
    let recorded = fs::read_to_string(&file).unwrap();
    assert!(recorded.contains("\nflag check --timeout -> value\n") && !recorded.contains("--old"));
}

#[test]
fn recording_adds_entries_and_accepts_no_break_without_a_step() {
    if !can_sandbox() {
        return;
    }
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let file = directory.path().join("command-line.txt");
    let record = |snapshot: &str| {
        fs::write(&file, snapshot).unwrap();
        let directory = directory.path().to_str().unwrap();
        let args = ["--only=command-line", "--record", "--snapshot", directory];
        let (status, text) = run_gate(Path::new(WATCHFIRE), &args);
        (status, text, fs::read_to_string(&file).unwrap())
    };

    let (status, text, recorded) = record("subcommand status -> present\n");
    assert_eq!(status, Some(0), "{text}");
    assert!(recorded.contains("\nsubcommand status -> present\n"));
    assert!(recorded.contains("\nflag check --timeout -> value\n"));

    let changed = "flag check --timeout -> switch\n";
    let (status, text, recorded) = record(changed);
    assert_eq!((status, &*recorded), (Some(1), changed), "{text}");
    assert!(text.contains("changed: flag check --timeout: was switch, is value"));
}

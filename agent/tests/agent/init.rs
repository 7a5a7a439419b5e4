//! `watchfire init`, and `watchfire config check` with an origins file.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;

use crate::support::WATCHFIRE;

const HAPROXY: &str = "backend shop\n  option httpchk\n  server one 192.0.2.10:80 check\n";

/// Runs `line` in `dir`. Returns the exit status, and standard output followed by standard error.
fn run(dir: &Path, line: &str) -> (i32, String) {
    let mut command = Command::new(WATCHFIRE);
    let output = command
        .current_dir(dir)
        .args(line.split(' '))
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

fn names_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten();
    let mut names: Vec<_> = entries
        .map(|it| it.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn existing_files_are_never_overwritten() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    fs::write(dir.join("haproxy.cfg"), HAPROXY).unwrap();
    let init = "init --dir etc --from haproxy.cfg --json --join";
    let outcomes = |join: &str| {
        let (_, output) = run(dir, &format!("{init} {join}"));
        let report: serde_json::Value = serde_json::from_str(&output).expect(&output);
        let files = report["files"].as_array().unwrap().iter();
        let outcomes: Vec<_> = files.map(|it| it["outcome"].as_str().unwrap()).collect();
        (outcomes.join(" "), report["warnings"].to_string())
    };
    let contents = || {
        let files = ["agent.toml", "pop.key", "origins.d/haproxy.toml"];
        files.map(|file| fs::read_to_string(dir.join("etc").join(file)).unwrap())
    };
    assert_eq!(outcomes("a.example").0, "created created created created");
    assert_eq!(
        names_in(&dir.join("etc")),
        ["agent.toml", "origins.d", "pop.key"]
    );
    let first = contents();
    assert_eq!(
        first[0],
        "[gossip]\njoin = [\"a.example\"]\nkey_file = \"pop.key\"\n\n\
         [reports]\nsocket = \"/run/watchfire/reports.sock\"\n"
    );

    let (same, warnings) = outcomes("a.example");
    assert_eq!(same, "identical kept kept identical");
    assert!(!warnings.contains("already exists"), "{warnings}");

    fs::write(dir.join("haproxy.cfg"), HAPROXY.replace(":80", ":81")).unwrap();
    let (other, warnings) = outcomes("b.example");
    assert_eq!(other, "kept kept kept kept");
    assert_eq!(warnings.matches("already exists").count(), 2, "{warnings}");
    assert_eq!(contents(), first);
}

#[test]
fn invalid_input_creates_no_file() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("empty.cfg"), "global\n").unwrap();
    fs::write(home.path().join("proxy.txt"), HAPROXY).unwrap();
    for (options, expected) in [
        ("--from missing.cfg", "missing.cfg"),
        ("--from empty.cfg", "empty.cfg"),
        ("--from proxy.txt", "--proxy haproxy"),
        ("--join a\"]\nbind=[\"", "invalid option"),
        ("--interface 10.0.0.0/99", "invalid option"),
    ] {
        let (status, output) = run(home.path(), &format!("init --dir etc {options}"));
        assert!(
            status == 2 && output.contains(expected),
            "{options}: {output}"
        );
        assert!(names_in(&home.path().join("etc")).is_empty(), "{options}");
    }
}

#[test]
fn the_group_of_a_packaged_directory_can_read_the_files() {
    watchfire_testkit::in_sandbox(|| {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        fs::write(dir.join("haproxy.cfg"), HAPROXY).unwrap();
        fs::set_permissions(dir, fs::Permissions::from_mode(0o750)).unwrap();
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
        run(dir, "init --dir . --from haproxy.cfg");
        let files = [
            "agent.toml",
            "pop.key",
            "origins.d",
            "origins.d/haproxy.toml",
        ];
        let modes = files.map(|file| fs::metadata(dir.join(file)).unwrap().mode() & 0o777);
        assert_eq!(modes, [0o640, 0o640, 0o750, 0o640]);
    });
}

#[test]
fn config_check_accepts_an_origins_file() {
    let home = tempfile::tempdir().unwrap();
    let check = |text: &str, options: &str| {
        fs::write(home.path().join("shop.toml"), text).unwrap();
        run(home.path(), &format!("config check shop.toml{options}"))
    };
    let valid = "[[origin]]\nname = 'shop'\nurl = 'http://192.0.2.10/up'\nexpect = [200, 204]\n";
    let (status, output) = check(valid, "");
    assert_eq!(status, 0, "{output}");
    assert!(
        output.starts_with("shop.toml is a valid origins file: 1 origin"),
        "{output}"
    );
    let json: serde_json::Value = serde_json::from_str(&check(valid, " --json").1).unwrap();
    assert_eq!((&json["origins"], &json["checks"]), (&1.into(), &1.into()));

    let (status, output) = check(&format!("{valid}pth = '/'\n"), "");
    assert!(
        status == 2 && output.contains("shop.toml:5: unknown field `pth`"),
        "{output}"
    );
}

#[test]
fn the_servers_that_keep_their_own_check_are_listed() {
    let dir = tempfile::tempdir().unwrap();
    let haproxy = "backend a\n option httpchk\n http-check connect port 8008\n \
                   server rule 192.0.2.1:80 check\nbackend b\n server name a.test:80 check\n \
                   server passive 192.0.2.1:80 check observe layer7\n \
                   server covered 192.0.2.1:80 check port 81 addr 192.0.2.2\n";
    fs::write(dir.path().join("haproxy.cfg"), haproxy).unwrap();
    let (_, text) = run(dir.path(), "init --dir new --from haproxy.cfg");
    for expected in [
        "another port or address:\n    a/rule\n  help: add the same `port`",
        "than HAProxy uses:\n    b/name\n  help: set addresses = \"each\"",
        "`observe` needs it:\n    b/passive\n",
    ] {
        assert!(text.contains(expected), "{text}");
    }
    assert!(!text.contains("b/covered"), "{text}");
}

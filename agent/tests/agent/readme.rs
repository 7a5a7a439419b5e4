//! README's commands, run as they are printed, from an empty folder.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

/// README, and the pages that go on from it.
const README: &str = concat!(
    include_str!("../../../README.md"),
    include_str!("../../../docs/origins.md"),
    include_str!("../../../docs/operating.md"),
);

/// The first block of a language after a heading.
fn block(heading: &str, language: &str) -> &'static str {
    let after = README.split(&format!("\n## {heading}\n")).nth(1).unwrap();
    let fenced = after.split(&format!("```{language}\n")).nth(1).unwrap();
    fenced.split("```").next().unwrap()
}

/// All blocks of commands after a heading's first one.
fn further_commands(heading: &str) -> impl Iterator<Item = &'static str> {
    let after = README.split(&format!("\n## {heading}\n")).nth(1).unwrap();
    let blocks = after.split("```sh\n").skip(2);
    blocks.flat_map(|block| block.split("```").next().unwrap().lines())
}

/// A configuration that a command of README reads.
const HAPROXY: &str = "backend shop\n  option httpchk\n  server one 192.0.2.10:80 check\n";

/// Runs a script as root of a network, /run, /var/lib and /dev/shm of its own,
/// where this host has the example's address.
fn run(dir: &Path, script: &str) -> Output {
    let file = dir.join("script");
    let head = "set -eu\nmount -t tmpfs none /run\nmount -t tmpfs none /var/lib\n\
                mount -t tmpfs none /dev/shm\nip link set lo up\n\
                ip address add 192.0.2.1/32 dev lo\n";
    fs::write(&file, format!("{head}{script}")).unwrap();
    let unshare = ["--map-root-user", "--net", "--mount", "--pid", "--fork"];
    let mut command = Command::new("unshare");
    command
        .args(unshare)
        .arg("--kill-child")
        .arg("sh")
        .arg(&file);
    command.current_dir(dir).output().unwrap()
}

#[test]
fn the_commands_work_as_they_are_printed() {
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let probe = run(dir.path(), "");
    if !probe.status.success() {
        assert!(std::env::var("CI").is_err(), "{probe:?}");
        eprintln!("skipped: no namespaces here: {probe:?}");
        return;
    }
    let program = Path::new(env!("CARGO_BIN_EXE_watchfire"));
    let path = program.parent().unwrap().display();
    let mut script = format!("export PATH=\"{path}:$PATH\"\n");
    for line in block("Install it", "sh").lines() {
        // The test's own program stands for the one that would be built.
        if line.starts_with("cargo build") || line.starts_with("export PATH=") {
            continue;
        }
        if line.starts_with("watchfire run") {
            script.push_str(&format!(
                "{line} 2> log &\nfor i in $(seq 100); do [ -S /run/watchfire/admin.sock ] && \
                 break; sleep 0.1; done\n"
            ));
            continue;
        }
        script.push_str(&format!("{line}\n"));
        if line.starts_with("mkdir") {
            let origins = block("Install it", "toml");
            script.push_str(&format!(
                "cat > origins.d/shop.toml <<'END'\n{origins}END\n"
            ));
        }
    }
    fs::write(dir.path().join("haproxy.cfg"), HAPROXY).unwrap();
    let mut verbs = 0;
    for line in further_commands("Install it") {
        let command = line.split(" #").next().unwrap().trim();
        // It wants a listener and its token, and has a test of its own: page.rs.
        if command == "watchfire page" {
            continue;
        }
        let bound = if command.ends_with("watch") {
            "timeout 1 "
        } else {
            ""
        };
        // 1 says that the answer is no; 124 that it was ended as it watched.
        script.push_str(&format!(
            "{bound}{command} || case $? in 1|124) ;; *) echo \"{verbs}: $?\" >&2; exit 9 ;; esac\n"
        ));
        verbs += 1;
    }
    assert!(verbs > 30, "{script}");
    let output = run(dir.path(), &script);
    let log = fs::read_to_string(dir.path().join("log")).unwrap_or_default();
    assert!(output.status.success(), "{output:?}\n{log}\n{script}");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(said.contains("shop-1 is "), "{said}");
}

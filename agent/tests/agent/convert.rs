//! Compares `watchfire config convert` with the programs whose configurations it converts.
//!
//! Each file in `convert/PROGRAM/` is loaded by the real program and, after conversion, by an
//! agent. Both must send the same requests and reach the same verdicts. `world` lists the
//! variables that a file may use, and `request` lists the differences that are ignored.

mod compare;
mod programs;
mod recorder;
mod request;
mod world;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{Pop, WATCHFIRE};
use programs::{Envoy, Haproxy, Varnish};
use world::{Instance, World};

/// One test covers all programs, because some of the origin servers can run only once.
#[test]
fn each_program_and_an_agent_agree() {
    let Some(world) = World::start() else { return };
    let world = &world;
    std::thread::scope(|scope| {
        scope.spawn(|| compare::compare::<Haproxy>(world));
        scope.spawn(|| compare::compare::<Varnish>(world));
        scope.spawn(|| compare::compare::<Envoy>(world));
    });
}

/// `config check` accepts every converted file, and every remark has a line.
#[test]
fn every_configuration_becomes_an_origins_file() {
    let pop = Pop::new(1);
    for program in ["haproxy", "envoy", "varnish"] {
        for file in configurations(program) {
            let instance = Instance::write(&file, pop.path(), Path::new("/nowhere"), |_, _| 28_001);
            let (text, remarks) = convert(program, &instance.file, &instance.env);
            assert!(text.contains("[[origin]]"), "{}: {text}", file.display());
            pop.agents[0].write_origins(&text);
            let checked = Command::new(WATCHFIRE)
                .args(["config", "check"])
                .arg(pop.agents[0].config())
                .output()
                .unwrap();
            assert!(
                checked.status.success(),
                "{}: {checked:?}\n{text}",
                file.display()
            );
            for remark in remarks.lines().filter(|line| !line.starts_with("  help: ")) {
                let location = format!("{}:", instance.file.display());
                assert!(remark.starts_with(&location), "{remark}");
            }
        }
    }
}

/// Fixed steps cannot answer a plugin switch, which MySQL would count against the host.
#[test]
fn mysql_check_with_a_user_becomes_the_recipe() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("haproxy.cfg");
    let config = "backend db\n option mysql-check user monitor\n server a 192.0.2.7:3306 check\n";
    fs::write(&file, config).unwrap();
    let (text, _) = convert("haproxy", &file, &[]);
    for line in ["recipe = \"mysql\"", "user = \"monitor\""] {
        assert!(text.contains(line), "{text}");
    }
}

/// Returns the configuration files of `program`, sorted by name.
fn configurations(program: &str) -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/agent/convert")
        .join(program);
    let mut files: Vec<PathBuf> = fs::read_dir(dir)
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    files.sort();
    files
}

/// Converts `file`, and returns the origins file and the remarks.
fn convert(program: &str, file: &Path, env: &[(String, String)]) -> (String, String) {
    let output = Command::new(WATCHFIRE)
        .args(["config", "convert", program])
        .arg(file)
        .envs(env.iter().cloned())
        .output()
        .unwrap();
    std::assert_matches!(output.status.code(), Some(0 | 1), "{output:?}");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (text(output.stdout), text(output.stderr))
}

//! Checks the manual that the packages contain against the paths that messages name.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

const DOC_DIR: &str = "usr/share/doc/watchfire/";

#[test]
fn the_packages_ship_the_manual_and_every_page_that_a_message_names() {
    let agent = Path::new(env!("CARGO_MANIFEST_DIR"));
    let root = tempfile::tempdir().unwrap();
    let script = "import contents, pathlib, sys; contents.add_manual(pathlib.Path(sys.argv[1]))";
    let mut python = Command::new("python3");
    python.args(["-Bc", script]).arg(root.path());
    let status = python.current_dir(agent.join("../tools/package")).status();
    assert!(status.unwrap().success());

    let pattern = format!("({DOC_DIR}|MANUAL_DIR[}}]/)[a-z/-]+\\.md");
    let mut grep = Command::new("grep");
    grep.args(["-rhoE", &pattern, "src", "config/src", "examples"]);
    let named = String::from_utf8(grep.current_dir(agent).output().unwrap().stdout).unwrap();
    let named = named.replace("MANUAL_DIR}/", DOC_DIR);
    let named: BTreeSet<_> = named.lines().map(|path| &path[DOC_DIR.len()..]).collect();
    assert!(named.contains("operations/runbook.md"), "{named:?}");
    let contents = fs::read_to_string(agent.join("../docs/SUMMARY.md")).unwrap();
    let links = contents.lines().filter_map(|line| line.split_once("]("));
    let manual = links.map(|(_, link)| link.trim_end_matches(')'));
    for page in named.into_iter().chain(manual) {
        let text = fs::read_to_string(root.path().join(DOC_DIR).join(page));
        let is_shipped = text.is_ok_and(|it| it.lines().count() > 1);
        assert!(is_shipped, "{page} is not shipped");
    }
}

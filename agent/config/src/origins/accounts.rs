//! Tests the privileges that an origins file has depending on its owner.

use std::path::Path;

use super::*;
use crate::Source;

const GOOD: &str = "[[origin]]\nname = \"a\"\naddress = \"192.0.2.1:80\"\n";

#[test]
fn only_the_operators_own_names_are_trusted() {
    if !nix::unistd::geteuid().is_root() {
        eprintln!("skipped: only the superuser can give files away");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("origins.toml");
    let is_trusted = |more: &str, owner| {
        std::fs::write(&file, GOOD.replace("192.0.2.1", "db") + more).unwrap();
        std::os::unix::fs::chown(&file, Some(owner), None).unwrap();
        let read = parse(&Source::read(&file).unwrap(), &OriginDefaults::default()).unwrap();
        read.origins[0].specs()[0]
            .name
            .as_ref()
            .unwrap()
            .is_trusted()
    };
    assert!(is_trusted("", 0));
    assert!(!is_trusted("tenant = \"acme\"\n", 0));
    assert!(!is_trusted("", 65_534));
}

/// A tenant's origins file can neither make the agent read another user's secret nor name another
/// tenant.
#[test]
fn another_accounts_file_names_no_secret_of_others_and_no_tenant() {
    use std::os::unix::fs::{PermissionsExt as _, chown, lchown};
    if !nix::unistd::geteuid().is_root() {
        eprintln!("skipped: only the superuser can give files away");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (file, secret) = (dir.path().join("theirs.toml"), dir.path().join("secret"));
    std::fs::write(&secret, "X-Key: s3cret\n").unwrap();
    std::fs::set_permissions(&secret, std::fs::Permissions::from_mode(0o600)).unwrap();
    let read = |more: &str| {
        std::fs::write(&file, format!("{GOOD}{more}\n")).unwrap();
        parse(&Source::read(&file).unwrap(), &OriginDefaults::default())
    };
    let (names_it, speaks) = ("headers_file = \"secret\"", "tenant = \"acme\"");
    assert!(read(names_it).is_ok() && read(speaks).is_ok());
    chown(&file, Some(65_534), None).unwrap();
    for (line, word) in [
        (names_it, "owned by different users"),
        (speaks, "a separate tenant"),
        ("mark = 7", "firewall"),
    ] {
        let errors = read(line).expect_err("it is nobody's");
        assert!(errors[0].to_string().contains(word), "{}", errors[0]);
    }
    chown(&secret, Some(65_534), None).unwrap();
    assert!(read(names_it).is_ok(), "its own secret");

    // The last valid content keeps the tenant's privileges, even if the tenant replaces the file
    // with a symlink or deletes it.
    let kept = Source::from_text(&file, format!("{GOOD}{names_it}\n"));
    let names = |secret_of: u32| {
        chown(&secret, Some(secret_of), None).unwrap();
        parse(&kept, &OriginDefaults::default())
    };
    let operators = dir.path().join("operators.toml");
    std::fs::write(&operators, GOOD).unwrap();
    for target in [Path::new("/nowhere"), &operators] {
        std::fs::remove_file(&file).unwrap();
        std::os::unix::fs::symlink(target, &file).unwrap();
        lchown(&file, Some(65_534), None).unwrap();
        assert!(names(0).is_err() && names(65_534).is_ok(), "{target:?}");
    }
    let error = Source::read(&file).err().expect("a link to another's file");
    assert!(
        error.to_string().contains("symlink and its target"),
        "{error}"
    );
    std::fs::remove_file(&file).unwrap();
    chown(dir.path(), Some(65_534), None).unwrap();
    assert!(names(0).is_err() && names(65_534).is_ok(), "it is gone");
}

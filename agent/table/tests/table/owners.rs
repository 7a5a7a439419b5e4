//! Tests file ownership checks, hash seeding and the POP state.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

use crate::common::{numbered_entry, temp_table, tmpfs_dir, writer_options};
use watchfire_table::{Condition, PopState, Reader, TableError, Writer};

const NOBODY: u32 = 65_534;

fn write_table(path: &Path) {
    let mut writer = Writer::open(path, &writer_options(64), 1).expect("the folder is writable");
    writer.set(b"a", &numbered_entry(1)).expect("it fits");
}

fn is_root() -> bool {
    let is_root = nix::unistd::geteuid().is_root();
    if !is_root {
        eprintln!("skipped: only the superuser can give files away");
    }
    is_root
}

fn other_owner_error(path: &Path, owner: u32) -> TableError {
    TableError::OtherOwner {
        path: path.to_owned(),
        owner,
        me: 0,
    }
}

#[test]
fn a_table_or_a_lock_of_another_owner_is_refused_and_left_alone() {
    if !is_root() {
        return;
    }
    let (folder, path) = temp_table();
    write_table(&path);
    chown(&path, Some(NOBODY), None).expect("the superuser may");
    let before = fs::metadata(&path).expect("it is there");
    let writer = Writer::open(&path, &writer_options(64), 1).expect_err("nobody's");
    assert_eq!(writer, other_owner_error(&path, NOBODY));
    assert!(writer.to_string().contains("/run/watchfire"), "{writer}");
    let reader = Reader::open(&path).expect_err("nobody's");
    assert_eq!(reader, other_owner_error(&path, NOBODY));
    assert_eq!(
        fs::metadata(&path).expect("it is there").mode(),
        before.mode()
    );

    // Readers trust the owner of the directory, who could replace the file anyway.
    chown(folder.path(), Some(NOBODY), None).expect("the superuser may");
    assert!(Reader::open(&path).is_ok());
    chown(folder.path(), Some(0), None).expect("the superuser may");

    fs::remove_file(&path).expect("writable");
    let lock = folder.path().join("table.lock");
    chown(&lock, Some(NOBODY), None).expect("the superuser may");
    let locked = Writer::open(&path, &writer_options(64), 1).expect_err("nobody's lock");
    assert_eq!(locked, other_owner_error(&lock, NOBODY));
    fs::remove_file(&lock).expect("writable");
    write_table(&path);
}

/// Simulates an attacker who puts another table at the path that the reader will reopen.
#[test]
fn a_reader_does_not_follow_to_another_owners_file() {
    if !is_root() {
        return;
    }
    let (_folder, path) = temp_table();
    write_table(&path);
    let reader = Reader::open(&path).expect("a table");
    fs::remove_file(&path).expect("writable");
    drop(Writer::open(&path, &writer_options(64), 1).expect("writable"));
    chown(&path, Some(NOBODY), None).expect("the superuser may");
    let late_ns = 1 << 60;
    assert_eq!(reader.refresh(), Err(other_owner_error(&path, NOBODY)));
    assert_eq!(reader.get(b"a", late_ns).entry(), Some(numbered_entry(1)));
}

#[test]
fn readers_reject_a_table_that_others_can_write() {
    let (_folder, path) = temp_table();
    write_table(&path);
    for mode in [0o660, 0o602] {
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("own");
        let open_error = Reader::open(&path).expect_err("others may write");
        let path = path.clone();
        assert_eq!(open_error, TableError::WritableByOthers { path, mode });
    }
    let generous = watchfire_table::WriterOptions {
        mode: 0o666,
        ..writer_options(64)
    };
    drop(Writer::open(&path, &generous, 1).expect("it adopts"));
    let mode = fs::metadata(&path).expect("it is there").mode();
    assert_eq!(mode & 0o777, 0o644, "the writer takes that right away");
    assert!(Reader::open(&path).is_ok());
}

/// In a world-writable directory, another user must not be able to block the table's growth by
/// creating a file with the name of the writer's temporary file.
#[test]
fn another_user_cannot_block_table_growth() {
    if !is_root() {
        return;
    }
    let folder = tmpfs_dir();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o1777)).expect("own");
    let path = folder.path().join("table");
    let mut writer = Writer::open(&path, &writer_options(64), 1).expect("writable");
    let theirs = folder.path().join("table.new");
    fs::write(&theirs, b"in the way").expect("writable");
    chown(&theirs, Some(NOBODY), None).expect("the superuser may");
    for n in 0..1_000_u64 {
        writer
            .set(&n.to_le_bytes(), &numbered_entry(n))
            .expect("it grows");
    }
    assert!(writer.view().generation() > 3);
    assert!(theirs.exists(), "another user's file is not removed");
    // No temporary file remains that would reveal the next file's name.
    let names = fs::read_dir(folder.path()).expect("a folder").count();
    assert_eq!(names, 3, "the table, its lock and theirs");
}

/// Each table has its own hash seed, so no set of names can collide in every table.
#[test]
fn slot_positions_differ_between_tables() {
    let folder = tmpfs_dir();
    let slots: Vec<Vec<usize>> = ["one", "two"]
        .iter()
        .map(|table| {
            let path = folder.path().join(table);
            let mut writer = Writer::open(&path, &writer_options(64), 1).expect("writable");
            let names: Vec<_> = (0..40_u64).map(u64::to_le_bytes).collect();
            for name in &names {
                writer.set(name, &numbered_entry(1)).expect("it fits");
            }
            let view = writer.view();
            let at = |name: &[u8; 8]| {
                let mut found = [0; 255];
                (0..view.slot_count())
                    .find(|&slot| {
                        let entry = view.entry_at(slot, &mut found);
                        entry.is_some_and(|(length, _)| found[..length] == name[..])
                    })
                    .expect("it was set")
            };
            names.iter().map(at).collect()
        })
        .collect();
    let same = slots[0]
        .iter()
        .zip(&slots[1])
        .filter(|(a, b)| a == b)
        .count();
    assert!(same < 10, "{same} of 40 lie at the same place");
}

#[test]
fn the_state_of_the_pop_is_read_and_survives_a_move() {
    let (_folder, path) = temp_table();
    let mut writer = Writer::open(&path, &writer_options(64), 1).expect("writable");
    let reader = Reader::open(&path).expect("a table");
    assert_eq!(reader.pop_state(), PopState::default());
    let braked = PopState {
        condition: Condition::Braked,
        since_ms: 1_800_000_000_000,
    };
    writer.set_pop_state(braked);
    assert_eq!(reader.pop_state(), braked);
    for n in 0..200_u64 {
        writer
            .set(&n.to_le_bytes(), &numbered_entry(n))
            .expect("it grows");
    }
    assert_eq!(Reader::open(&path).expect("moved").pop_state(), braked);
    drop(writer);
    let writer = Writer::open(&path, &writer_options(64), 1).expect("it adopts");
    assert_eq!(reader.refresh(), Ok(true));
    assert_eq!(
        reader.pop_state(),
        PopState::default(),
        "a new writer resets the state"
    );
    drop(writer);
}

/// Creates a table as a child process. The next test runs this one as another user.
#[test]
fn child_process_creates_table() {
    let Some(path) = std::env::var_os("WATCHFIRE_TABLE_TO_MAKE") else {
        return;
    };
    write_table(Path::new(&path));
}

/// In a world-writable directory, another user can create the table first. Neither readers nor the
/// writer may trust that table.
#[test]
fn a_table_created_by_another_user_is_rejected() {
    if !is_root() {
        return;
    }
    let folder = tmpfs_dir();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o1777)).expect("own");
    let path = folder.path().join("table");
    let program = folder.path().join("program");
    fs::copy(std::env::current_exe().expect("this program"), &program).expect("room");
    let made = Command::new("setpriv")
        .args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")])
        .arg("--clear-groups")
        .arg(&program)
        .args(["--exact", "owners::child_process_creates_table"])
        .env("WATCHFIRE_TABLE_TO_MAKE", &path)
        .output()
        .expect("setpriv is part of every Linux");
    assert!(made.status.success(), "{made:?}");
    assert_eq!(
        Reader::open(&path).expect_err("theirs"),
        other_owner_error(&path, NOBODY)
    );
    let open_error = Writer::open(&path, &writer_options(64), 1).expect_err("theirs");
    assert_eq!(open_error, other_owner_error(&path, NOBODY));
}

//! Tests the permissions, locking and recovery of table files, and the errors for rejected files.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use crate::common::{numbered_entry, temp_table, tmpfs_dir, writer_options};
use watchfire_table::limits::PATH_CHECK_NS;
use watchfire_table::{Notice, Reader, TableError, Writer, WriterOptions, monotonic_ns};

fn write_table(path: &Path) {
    let mut writer = Writer::open(path, &writer_options(64), 1).expect("the folder is writable");
    writer.set(b"a", &numbered_entry(1)).expect("it fits");
    writer
        .set(&[b'l'; 200], &numbered_entry(2))
        .expect("it fits");
}

/// Returns the writer's and the reader's error for `path`, and asserts that the file is unchanged.
fn open_errors(path: &Path) -> [TableError; 2] {
    let before = fs::read(path).ok();
    let found = [
        Writer::open(path, &writer_options(64), 1).expect_err("the writer refuses"),
        Reader::open(path).expect_err("the reader refuses"),
    ];
    assert_eq!(fs::read(path).ok(), before, "a refused file is left alone");
    found
}

#[test]
fn the_file_has_its_mode_and_is_backed_by_memory_throughout() {
    let (folder, path) = temp_table();
    write_table(&path);
    let found = fs::metadata(&path).expect("it was made");
    assert_eq!(found.mode() & 0o7777, 0o640);
    assert!(found.blocks() * 512 >= found.len());
    assert_eq!(fs::read_dir(folder.path()).expect("a folder").count(), 2);

    let public = WriterOptions {
        mode: 0o644,
        group: Some(found.gid()),
        ..writer_options(64)
    };
    drop(Writer::open(&path, &public, 1).expect("it adopts"));
    let found = fs::metadata(&path).expect("it is there");
    assert_eq!(found.mode() & 0o7777, 0o644);
}

#[test]
fn a_second_writer_is_rejected_with_the_pid_of_the_first() {
    let (_folder, path) = temp_table();
    let first = Writer::open(&path, &writer_options(64), 1).expect("the folder is writable");
    let refused = Writer::open(&path, &writer_options(64), 1).expect_err("one writer at a time");
    let expected = TableError::SecondWriter {
        path: path.clone(),
        pid: Some(u64::from(std::process::id())),
    };
    assert_eq!(refused, expected);
    drop(first);
    drop(Writer::open(&path, &writer_options(64), 1).expect("the first has gone"));
}

#[test]
fn temporary_files_of_a_crashed_writer_are_removed() {
    let (folder, path) = temp_table();
    write_table(&path);
    let left = ["table.new", "table.new-0123456789abcdef"].map(|left| folder.path().join(left));
    for left in &left {
        fs::write(left, b"half").expect("writable");
    }
    let mut writer = Writer::open(&path, &writer_options(1_000), 1).expect("it adopts and grows");
    for left in &left {
        assert!(!left.exists(), "the leftover file must be removed");
    }
    assert_eq!(writer.get(b"a"), Some(numbered_entry(1)));
    writer.set(b"b", &numbered_entry(2)).expect("it fits");
}

#[test]
fn a_reader_follows_a_replaced_file_once_it_is_stale() {
    let (_folder, path) = temp_table();
    write_table(&path);
    let reader = Reader::open(&path).expect("a table");
    // The directory was emptied and the agent restarted. The old file is never marked as moved, but
    // it becomes stale.
    fs::remove_file(&path).expect("writable");
    assert_eq!(reader.get(b"a", 1).entry(), Some(numbered_entry(1)));
    let late_ns = 100_000_000_000;
    let mut writer = Writer::open(&path, &writer_options(64), late_ns).expect("writable");
    writer.set(b"a", &numbered_entry(7)).expect("it fits");
    assert_eq!(reader.get(b"a", late_ns).entry(), Some(numbered_entry(7)));
    assert!(reader.freshness(late_ns).fresh);
}

#[test]
fn a_running_writer_restores_a_removed_or_replaced_file() {
    let (folder, path) = temp_table();
    let mut writer = Writer::open(&path, &writer_options(64), 1).expect("writable");
    writer.set(b"a", &numbered_entry(1)).expect("it fits");
    let reader = Reader::open(&path).expect("a table");
    let mut now_ns = 1;
    writer.heartbeat(now_ns + PATH_CHECK_NS);
    assert_eq!(writer.take_notice(), None, "the file is untouched");

    let remove: &dyn Fn() = &|| fs::remove_file(&path).expect("writable");
    let replace = &|| {
        fs::write(folder.path().join("copy"), b"not a table").expect("writable");
        fs::rename(folder.path().join("copy"), &path).expect("writable");
    };
    let remove_all = &|| {
        remove();
        fs::remove_file(folder.path().join("table.lock")).expect("writable");
    };
    for (round, disturb_file) in [remove, replace, remove_all].into_iter().enumerate() {
        now_ns += 10 * PATH_CHECK_NS;
        writer.heartbeat(now_ns);
        let n = round as u64 + 2;
        writer.set(b"a", &numbered_entry(n)).expect("it fits");
        disturb_file();
        writer.heartbeat(now_ns + PATH_CHECK_NS - 1);
        assert!(
            Reader::open(&path).is_err(),
            "the path check is not due yet"
        );
        assert_eq!(writer.take_notice(), None);

        writer.heartbeat(now_ns + PATH_CHECK_NS);
        let restored = Notice::Restored { path: path.clone() };
        assert_eq!(writer.take_notice(), Some(restored));
        assert_eq!(writer.take_notice(), None, "a notice is returned once");
        writer.set(b"b", &numbered_entry(n)).expect("it fits");
        let newcomer = Reader::open(&path).expect("it is there again");
        for reader in [&newcomer, &reader] {
            let found = [b"a", b"b"].map(|name| reader.get(name, now_ns).entry());
            assert_eq!(found, [Some(numbered_entry(n)); 2], "round {round}");
        }
        let second = Writer::open(&path, &writer_options(64), now_ns).expect_err("one at a time");
        std::assert_matches!(second, TableError::SecondWriter { .. });
    }
}

#[test]
fn a_missing_directory_is_reported_once_and_recovered_from() {
    let folder = tmpfs_dir();
    let directory = folder.path().join("place");
    fs::create_dir(&directory).expect("writable");
    let path = directory.join("table");
    let mut writer = Writer::open(&path, &writer_options(64), 1).expect("writable");
    writer.set(b"a", &numbered_entry(1)).expect("it fits");
    fs::remove_dir_all(&directory).expect("writable");
    let mut beat = |seconds: u64| {
        writer.heartbeat(1 + seconds * PATH_CHECK_NS);
        writer.take_notice()
    };
    let error = TableError::NoFolder { path: path.clone() };
    assert_eq!(beat(1), Some(Notice::NotRestored { error }));
    assert_eq!(beat(2), None);
    fs::create_dir(&directory).expect("writable");
    assert_eq!(beat(3), Some(Notice::Restored { path: path.clone() }));
    assert_eq!(beat(4), None);
    let reader = Reader::open(&path).expect("it is there again");
    assert_eq!(reader.get(b"a", 1).entry(), Some(numbered_entry(1)));
}

#[test]
fn a_writer_that_lost_its_lock_leaves_the_new_table_alone() {
    let (folder, path) = temp_table();
    let mut first = Writer::open(&path, &writer_options(64), 1).expect("writable");
    fs::remove_file(&path).expect("writable");
    fs::remove_file(folder.path().join("table.lock")).expect("writable");
    let mut second = Writer::open(&path, &writer_options(64), 1).expect("the lock file is gone");
    second.set(b"a", &numbered_entry(2)).expect("it fits");

    first.heartbeat(1 + PATH_CHECK_NS);
    let error = TableError::SecondWriter {
        path: path.clone(),
        pid: None,
    };
    assert_eq!(first.take_notice(), Some(Notice::NotRestored { error }));
    let open_error =
        (0..1_000_u64).find_map(|n| first.set(&n.to_le_bytes(), &numbered_entry(n)).err());
    std::assert_matches!(
        open_error,
        Some(TableError::SecondWriter { .. }),
        "the first writer must not replace the second writer's file: {open_error:?}"
    );
    second.heartbeat(1 + PATH_CHECK_NS);
    assert_eq!(second.take_notice(), None);
    let reader = Reader::open(&path).expect("the second's");
    assert_eq!(reader.get(b"a", 1).entry(), Some(numbered_entry(2)));
}

#[test]
fn many_threads_follow_many_moves_through_one_handle() {
    let (_folder, path) = temp_table();
    let mut writer = Writer::open(&path, &writer_options(64), 1).expect("writable");
    let name = |n: u64| format!("{n}-{}", "z".repeat((n % 90) as usize));
    for n in 0..40 {
        writer
            .set(name(n).as_bytes(), &numbered_entry(n))
            .expect("it fits");
    }
    let reader = Reader::open(&path).expect("a table");
    let done = std::sync::atomic::AtomicBool::new(false);
    let generations = std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let mut n = 0;
                while !done.load(std::sync::atomic::Ordering::Relaxed) {
                    n = (n + 1) % 40;
                    // Use the real clock. With a fixed time, a reader whose check for a new file
                    // failed once would never check again.
                    let found = reader.get(name(n).as_bytes(), monotonic_ns()).entry();
                    let found = found.expect("these names are always in the table");
                    assert!(crate::common::is_untorn(&found) && found.since_ms % 1_000 == n);
                }
            });
        }
        for round in 0..8_000_u64 {
            writer
                .set(
                    name(round % 40).as_bytes(),
                    &numbered_entry(round * 1_000 + round % 40),
                )
                .expect("it fits");
            let passing = format!("passing-{round}");
            writer
                .set(passing.as_bytes(), &numbered_entry(round))
                .expect("it fits");
            assert!(writer.remove(passing.as_bytes()));
        }
        done.store(true, std::sync::atomic::Ordering::Relaxed);
        writer.view().generation()
    });
    // The last move may have come after the last lookup.
    reader.refresh().expect("a table");
    assert!(generations > 50, "{generations} moves");
    assert_eq!(reader.stat(1).map(|s| s.generation), Some(generations));
}

#[test]
fn errors_name_a_missing_table_or_directory() {
    let folder = tmpfs_dir();
    let path = folder.path().join("no").join("table");
    let missing = Reader::open(&path).expect_err("there is none");
    assert_eq!(missing, TableError::Missing { path: path.clone() });
    let nowhere = Writer::open(&path, &writer_options(64), 1).expect_err("there is no folder");
    assert_eq!(nowhere, TableError::NoFolder { path });
}

#[test]
fn other_files_are_refused_and_left_alone() {
    let (folder, path) = temp_table();
    for foreign in [&b"short"[..], &[b'x'; 200_000]] {
        fs::write(&path, foreign).expect("writable");
        for open_error in open_errors(&path) {
            assert_eq!(open_error, TableError::Foreign { path: path.clone() });
        }
    }
    fs::remove_file(&path).expect("writable");
    fs::create_dir(&path).expect("writable");
    for open_error in open_errors(&path) {
        assert_eq!(open_error, TableError::NotAFile { path: path.clone() });
    }
    let left = fs::read_dir(folder.path()).expect("a folder").count();
    assert_eq!(left, 1, "no lock file is left beside a foreign file");
    fs::remove_dir(&path).expect("writable");
    let target = folder.path().join("target");
    write_table(&target);
    symlink(&target, &path).expect("writable");
    for open_error in open_errors(&path) {
        assert_eq!(open_error, TableError::NotAFile { path: path.clone() });
    }
}

#[test]
fn an_empty_file_is_replaced() {
    let (_folder, path) = temp_table();
    for bytes in [0, 100, 1 << 20] {
        let cut = fs::File::create(&path).expect("writable");
        cut.set_len(bytes).expect("writable");
        assert_eq!(
            assert_rejected_and_replaced(&path),
            "the file is empty",
            "{bytes}"
        );
        fs::write(&path, vec![0; 4096]).expect("writable");
        assert_eq!(
            assert_rejected_and_replaced(&path),
            "the file is empty",
            "all of it zero"
        );
    }
}

/// Asserts that a reader rejects the file at `path` as damaged and that a writer replaces it.
/// Returns the writer's description of the damage.
fn assert_rejected_and_replaced(path: &Path) -> String {
    let open_error = Reader::open(path).expect_err("the reader refuses");
    std::assert_matches!(open_error, TableError::Corrupt { .. }, "{open_error}");
    assert_writer_replaces(path)
}

/// Asserts that a writer renames and replaces the damaged table at `path`. Returns the writer's
/// description of the damage.
fn assert_writer_replaces(path: &Path) -> String {
    let before = fs::read(path).expect("readable");
    let mut writer = Writer::open(path, &writer_options(64), 1).expect("it makes a new one");
    let Some(Notice::SetAside {
        path: at,
        aside,
        cause,
    }) = writer.take_notice()
    else {
        panic!("the writer did not report the damaged table");
    };
    assert_eq!((at.as_path(), writer.take_notice()), (path, None));
    assert_eq!(aside, path.with_file_name("table.damaged"));
    assert!(
        fs::read(&aside).is_ok_and(|kept| kept == before),
        "the renamed file is unchanged"
    );
    let mut files: Vec<_> = fs::read_dir(path.parent().expect("a folder"))
        .expect("readable")
        .map(|file| file.expect("readable").file_name())
        .collect();
    files.sort();
    assert_eq!(files, ["table", "table.damaged", "table.lock"]);

    writer.set(b"new", &numbered_entry(5)).expect("it fits");
    let reader = Reader::open(path).expect("the new one");
    assert_eq!(reader.get(b"new", 1).entry(), Some(numbered_entry(5)));
    assert_eq!(reader.get(b"a", 1).entry(), None);
    drop(writer);
    let mut again = Writer::open(path, &writer_options(64), 1).expect("it adopts");
    assert_eq!(again.take_notice(), None);
    assert_eq!(again.get(b"new"), Some(numbered_entry(5)));
    cause
}

#[test]
fn damaged_tables_are_set_aside_by_the_next_writer() {
    let (_folder, path) = temp_table();
    write_table(&path);
    let good = fs::read(&path).expect("readable");
    // Test truncated files, an extended file and a corrupted header.
    for cut in [100, 4_096, good.len() - 4_096] {
        fs::write(&path, &good[..cut]).expect("writable");
        assert!(
            assert_rejected_and_replaced(&path).contains("shorter"),
            "cut at {cut}"
        );
    }
    fs::write(&path, [&good[..], &[0; 4_096]].concat()).expect("writable");
    assert!(assert_rejected_and_replaced(&path).contains("longer"));
    let mut slots = good.clone();
    slots[24] ^= 1;
    fs::write(&path, &slots).expect("writable");
    assert!(assert_rejected_and_replaced(&path).contains("checksum"));
    // A sparse copy could cause SIGBUS in its readers when the tmpfs is full.
    let file = fs::File::create(&path).expect("writable");
    file.set_len(good.len() as u64).expect("writable");
    std::os::unix::fs::FileExt::write_all_at(&file, &good[..4_096], 0).expect("writable");
    assert!(assert_rejected_and_replaced(&path).contains("sparse"));
    // Corrupt a name. Both the writer and `verify` check every slot.
    let at = good
        .windows(3)
        .rposition(|w| w == b"lll")
        .expect("the long name");
    let mut name = good;
    name[at] = b'm';
    fs::write(&path, &name).expect("writable");
    let reader = Reader::open(&path).expect("the header is sound");
    assert_eq!(reader.verify().map(|v| v.problems.len()), Some(1));
    assert!(assert_writer_replaces(&path).contains("does not match its name"));
    // A reader of the damaged file switches to the new file once the old one is stale.
    let late_ns = 100_000_000_000;
    assert_eq!(reader.get(b"new", late_ns).entry(), Some(numbered_entry(5)));
}

#[test]
fn tables_of_another_layout_are_refused_and_left_alone() {
    let (_folder, path) = temp_table();
    write_table(&path);
    let mut version = fs::read(&path).expect("readable");
    for (layout, length) in [(1, version.len()), (3, version.len()), (3, 100)] {
        version[8] = layout;
        fs::write(&path, &version[..length]).expect("writable");
        for open_error in open_errors(&path) {
            let found = TableError::OtherVersion {
                path: path.clone(),
                found: layout.into(),
            };
            assert_eq!(open_error, found);
        }
    }
}

#[test]
fn a_damaged_table_stays_where_it_is_until_there_is_room_for_another() {
    let (folder, path) = temp_table();
    write_table(&path);
    let good = fs::read(&path).expect("readable");
    fs::write(&path, &good[..4_096]).expect("writable");
    // With this name, the name of the temporary file exceeds the filesystem's limit.
    let long = folder.path().join("t".repeat(240));
    fs::rename(&path, &long).expect("writable");
    let open_error = Writer::open(&long, &writer_options(64), 1).expect_err("the name is too long");
    std::assert_matches!(open_error, TableError::Os { .. }, "{open_error}");
    assert_eq!(fs::read(&long).expect("readable"), &good[..4_096]);
    fs::rename(&long, &path).expect("writable");
    fs::remove_file(long.with_extension("lock")).expect("writable");
    assert!(assert_rejected_and_replaced(&path).contains("shorter"));
}

#[test]
fn a_disk_is_refused_unless_allowed() {
    // The build directory is normally on a disk. If it is on a tmpfs, there is nothing to test.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("writable");
    let path = folder.path().join("table");
    fs::write(folder.path().join("of-the-operator"), b"").expect("writable");
    let kind = nix::sys::statfs::statfs(folder.path()).map(|s| s.filesystem_type());
    if kind == Ok(nix::sys::statfs::TMPFS_MAGIC) {
        eprintln!("skipped: the build folder is in memory");
        return;
    }
    let open_error = Writer::open(&path, &writer_options(64), 1).expect_err("a disk");
    assert_eq!(open_error, TableError::NotInMemory { path: path.clone() });
    let left = fs::read_dir(folder.path()).expect("a folder").count();
    assert_eq!(left, 1, "nothing is left beside the operator's file");
    let anywhere = WriterOptions {
        any_filesystem: true,
        ..writer_options(64)
    };
    drop(Writer::open(&path, &anywhere, 1).expect("any filesystem is allowed"));
    assert!(Reader::open(&path).is_ok());
}

/// Runs `test` again in a new mount namespace, after `script` has set up its mounts. The script
/// receives `folder` as `$1`. Returns `false` if namespaces are unavailable.
fn rerun_in_mount_namespace(test: &str, folder: &Path, script: &str) -> bool {
    let me = std::env::current_exe().expect("this program");
    let status = Command::new("unshare")
        .args(["--map-root-user", "--mount", "sh", "-c"])
        .arg(format!(
            "{script} || exit 77; exec \"$2\" --exact files::{test} --nocapture"
        ))
        .arg("sh")
        .arg(folder)
        .arg(me)
        .env("WATCHFIRE_TABLE_FOLDER", folder)
        .status();
    match status {
        Ok(status) if status.code() != Some(77) && status.code() != Some(1) => {
            assert!(status.success(), "{test} failed in its namespace: {status}");
            true
        }
        other => {
            eprintln!("skipped: this machine gives no mount namespace ({other:?})");
            false
        }
    }
}

#[test]
fn a_full_filesystem_is_refused_and_nothing_is_lost() {
    let test = "a_full_filesystem_is_refused_and_nothing_is_lost";
    let Some(directory) = std::env::var_os("WATCHFIRE_TABLE_FOLDER") else {
        let folder = tmpfs_dir();
        rerun_in_mount_namespace(
            test,
            folder.path(),
            "mount -t tmpfs -o size=256k none \"$1\"",
        );
        return;
    };
    let path = Path::new(&directory).join("table");
    let open_error =
        Writer::open(&path, &writer_options(10_000), 1).expect_err("it takes megabytes");
    std::assert_matches!(
        open_error,
        TableError::FilesystemFull {
            needed_bytes: 2_000_000..,
            free_bytes: ..=262_144,
            ..
        },
        "{open_error}"
    );
    let left: Vec<_> = fs::read_dir(&directory)
        .expect("a folder")
        .flatten()
        .collect();
    assert_eq!(left.len(), 1, "nothing but the lock is left: {left:?}");

    let mut writer = Writer::open(&path, &writer_options(300), 1).expect("a small one fits");
    let reader = Reader::open(&path).expect("a table");
    let mut names = 0_u64;
    let open_error = loop {
        match writer.set(&names.to_le_bytes(), &numbered_entry(names)) {
            Ok(()) => names += 1,
            Err(open_error) => break open_error,
        }
    };
    std::assert_matches!(
        open_error,
        TableError::FilesystemFull { .. },
        "{open_error}"
    );
    assert!(names >= 300);
    for n in 0..names {
        assert_eq!(
            reader.get(&n.to_le_bytes(), 1).entry(),
            Some(numbered_entry(n))
        );
    }
    writer
        .set(&0_u64.to_le_bytes(), &numbered_entry(9))
        .expect("known names are still written");
    assert_eq!(
        reader.get(&0_u64.to_le_bytes(), 1).entry(),
        Some(numbered_entry(9))
    );
}

#[test]
fn a_read_only_filesystem_and_a_forbidden_folder_are_named() {
    let test = "a_read_only_filesystem_and_a_forbidden_folder_are_named";
    let Some(directory) = std::env::var_os("WATCHFIRE_TABLE_FOLDER") else {
        let folder = tmpfs_dir();
        rerun_in_mount_namespace(test, folder.path(), "mount -t tmpfs -o ro none \"$1\"");
        return;
    };
    let path = Path::new(&directory).join("table");
    let open_error = Writer::open(&path, &writer_options(64), 1).expect_err("read-only");
    std::assert_matches!(
        open_error,
        TableError::ReadOnlyFilesystem { .. },
        "{open_error}"
    );
}

/// Reads the table as a child process. The next test runs this one as another user.
#[test]
fn child_process_reads_table() {
    let Some(path) = std::env::var_os("WATCHFIRE_TABLE_OF_ANOTHER") else {
        return;
    };
    match Reader::open(Path::new(&path)) {
        Ok(reader) => assert_eq!(reader.get(b"a", 1).entry(), Some(numbered_entry(1))),
        Err(TableError::NotPermitted { doing: "read", .. }) => std::process::exit(13),
        Err(open_error) => panic!("{open_error}"),
    }
}

#[test]
fn the_group_may_read_and_others_get_a_permission_error() {
    const NOBODY: u32 = 65_534;
    const GROUP: u32 = 54_321;
    let (folder, path) = temp_table();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).expect("own");
    if !nix::unistd::geteuid().is_root() {
        eprintln!("skipped: only the superuser can try this as other users");
        return;
    }
    let grouped = WriterOptions {
        group: Some(GROUP),
        ..writer_options(64)
    };
    let mut writer = Writer::open(&path, &grouped, 1).expect("the folder is writable");
    writer.set(b"a", &numbered_entry(1)).expect("it fits");
    assert_eq!(fs::metadata(&path).expect("it was made").gid(), GROUP);
    // Other users may be unable to access the build directory, so run a copy of the program.
    let program = folder.path().join("program");
    fs::copy(std::env::current_exe().expect("this program"), &program).expect("room");
    for (group, expected) in [(GROUP, 0), (NOBODY, 13)] {
        let status = Command::new("setpriv")
            .args([format!("--reuid={NOBODY}"), format!("--regid={group}")])
            .arg("--clear-groups")
            .arg(&program)
            .args(["--exact", "files::child_process_reads_table"])
            .env("WATCHFIRE_TABLE_OF_ANOTHER", &path)
            .output()
            .expect("setpriv is part of every Linux")
            .status;
        assert_eq!(status.code(), Some(expected), "as group {group}");
    }
}

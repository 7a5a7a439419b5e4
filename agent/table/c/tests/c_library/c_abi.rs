//! Tests the C header against the library. The system's C compiler builds the test programs and
//! links them with this build's static and shared libraries.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::{env_count, numbered_entry, temp_table, tmpfs_dir, writer_options};
use watchfire_table::answer::{Answer, BUSY, NOT_IN_TABLE};
use watchfire_table::limits::NAME_BYTES;
use watchfire_table::{
    Condition, Cursor, Entry, Flags, PopState, Reader, StalePolicy, TableVerdict, Usage, Writer,
    monotonic_ns,
};
use watchfire_testkit::SeededRng;
use watchfire_wire::limits::NODE_NAME_BYTES;
use watchfire_wire::{Cause, NodeId, Reason};

/// The form of the library that a test program is linked with.
#[derive(Clone, Copy)]
enum Link {
    Static,
    Shared,
}

/// Compiles the C test `program` into `folder`, and returns the path of the executable.
fn compile_c_program(folder: &Path, program: &str, link: Link, flags: &[&str]) -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let out = folder.join(program.replace('/', "-"));
    let mut cc = Command::new("cc");
    cc.args([
        "-std=c11",
        "-D_GNU_SOURCE",
        "-Wall",
        "-Wextra",
        "-Wpedantic",
        "-Werror",
        "-O2",
        "-g",
    ])
    .args(flags)
    .arg("-I")
    .arg(here.join("../include"))
    .arg(here.join(format!("tests/c/{program}.c")))
    .arg("-o")
    .arg(&out);
    let libraries = crate::library::build_library_dir();
    match link {
        Link::Static => cc.arg(libraries.join("libwatchfire_table.a")),
        Link::Shared => cc
            .arg(libraries.join("libwatchfire_table.so"))
            .arg(format!("-Wl,-rpath,{}", libraries.display())),
    };
    cc.args(["-lpthread", "-ldl", "-lm"]);
    let compiled = cc.output().expect("a C compiler is installed");
    let stderr = String::from_utf8_lossy(&compiled.stderr);
    assert!(compiled.status.success(), "{program}: {stderr}");
    out
}

/// Asserts that a program exited successfully, and returns its standard output.
fn stdout_of_success(output: &Output) -> String {
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{}: {stdout}{stderr}",
        output.status
    );
    stdout
}

#[test]
fn header_constants_match_the_library() {
    let folder = tmpfs_dir();
    let program = compile_c_program(folder.path(), "layout", Link::Static, &[]);
    let stdout = stdout_of_success(&Command::new(program).output().expect("it runs"));
    let numbers = [
        NAME_BYTES,
        NODE_NAME_BYTES,
        size_of::<Answer>(),
        size_of::<Cursor>(),
        TableVerdict::Unknown as usize,
        TableVerdict::Up as usize,
        TableVerdict::Down as usize,
        TableVerdict::Draining as usize,
        NOT_IN_TABLE.into(),
        BUSY.into(),
        Flags::FORCED.0.into(),
        Flags::CARRIED.0.into(),
        Flags::FROZEN.0.into(),
        Flags::DEGRADED.0.into(),
        Usage::DoNotUse as usize,
        Usage::TryLast as usize,
        Usage::Use as usize,
        StalePolicy::Static as usize,
        StalePolicy::Open as usize,
        Condition::Normal as usize,
        Condition::Braked as usize,
        Condition::Frozen as usize,
        2 * size_of::<usize>(),
        8,
    ];
    assert_eq!(stdout.trim(), numbers.map(|n| n.to_string()).join(" "));
    // The header asserts the same offsets for the C structure.
    assert_eq!(std::mem::offset_of!(Answer, since_ms), 0);
    assert_eq!(std::mem::offset_of!(Answer, owner), 8);
    assert_eq!(std::mem::offset_of!(Answer, age_ns), 16);
    assert_eq!(std::mem::offset_of!(Answer, latency_us), 24);
    assert_eq!(std::mem::offset_of!(Answer, verdict), 28);
    assert_eq!(std::mem::offset_of!(Answer, flags), 29);
    assert_eq!(std::mem::offset_of!(Answer, reason), 30);
    assert_eq!(std::mem::offset_of!(Answer, fresh), 31);
}

#[test]
fn c_matches_servers_to_origins() {
    let (folder, path) = temp_table();
    let mut writer = crate::common::open_fresh_writer(&path);
    writer.set(b"p/s", &numbered_entry(2)).expect("it fits");
    let program = compile_c_program(folder.path(), "servers", Link::Shared, &[]);
    stdout_of_success(&Command::new(program).arg(path).output().expect("it runs"));
}

#[test]
fn c_reports_without_blocking_across_restarts_forks_and_threads() {
    let folder = tmpfs_dir();
    let program = compile_c_program(folder.path(), "report", Link::Shared, &[]);
    let output = Command::new(program).arg(folder.path()).output();
    stdout_of_success(&output.expect("it runs"));
}

#[test]
fn c_picks_servers_from_pools_in_forked_workers_and_accepts_a_missing_table() {
    let folder = tmpfs_dir();
    for link in [Link::Static, Link::Shared] {
        let program = compile_c_program(folder.path(), "client", link, &[]);
        let directory = tmpfs_dir();
        let output = Command::new(program).arg(directory.path()).output();
        stdout_of_success(&output.expect("it runs"));
    }
}

#[test]
fn c_reads_what_rust_wrote() {
    let (folder, path) = temp_table();
    let mut writer = Writer::open(&path, &writer_options(64), 1_000).expect("writable");
    let owner = NodeId::from_name("edge-7");
    writer.set_node_name(owner, "edge-7").expect("it fits");
    for (name, verdict, flags) in [
        ("up", TableVerdict::Up, Flags::NONE),
        ("down", TableVerdict::Down, Flags::FORCED | Flags::FROZEN),
        ("draining", TableVerdict::Draining, Flags::FORCED),
        ("unknown", TableVerdict::Unknown, Flags::CARRIED),
    ] {
        let entry = Entry {
            verdict,
            flags,
            reason: Cause::from_code(verdict as u8),
            since_ms: 1_700_000_000_123,
            latency_us: 4_321,
            owner: Some(owner),
        };
        writer.set(name.as_bytes(), &entry).expect("it fits");
    }
    writer.set_pop_state(PopState {
        condition: Condition::Braked,
        since_ms: 1_700_000_000_456,
    });
    let expected = "\
up 1 0 1 1700000000123 4321 1 1000 edge-7 the origin refused the connection
down 2 5 2 1700000000123 4321 1 1000 edge-7 the connection to the origin timed out
draining 3 1 3 1700000000123 4321 1 1000 edge-7 the connection was reset during the TCP handshake
unknown 0 2 0 1700000000123 4321 1 1000 edge-7 the origin answered as expected
absent 4 0 0 0 0 1 1000  the origin answered as expected
 4 0 0 0 0 1 1000  the origin answered as expected
4 names of 21 bytes, end 0
";
    for link in [Link::Static, Link::Shared] {
        let program = compile_c_program(folder.path(), "behaviour", link, &[]);
        let output = Command::new(program).arg(&path).output().expect("it runs");
        assert_eq!(stdout_of_success(&output), expected);
    }
}

#[test]
fn a_hashed_lookup_ignores_its_hash() {
    let (folder, path) = temp_table();
    let mut writer = Writer::open(&path, &writer_options(64), 1_000).expect("writable");
    let down = Entry {
        verdict: TableVerdict::Down,
        ..numbered_entry(0)
    };
    writer.set(b"shop", &down).expect("it fits");
    let program = compile_c_program(folder.path(), "hashed", Link::Shared, &[]);
    let run = |name| {
        let output = Command::new(&program).arg(&path).arg(name).output();
        stdout_of_success(&output.expect("it runs"))
    };
    // The first number is XXH3-64 of no bytes with seed 0.
    assert_eq!(run("shop"), "2d06800538d394c2 2 2 2");
    assert_eq!(run("absent"), "2d06800538d394c2 4 4 4");
}

#[test]
fn a_linked_program_needs_the_library_by_its_soname() {
    let folder = tmpfs_dir();
    let program = compile_c_program(folder.path(), "hashed", Link::Shared, &[]);
    let readelf = Command::new("readelf").arg("-d").arg(program).output();
    let dynamic = stdout_of_success(&readelf.expect("binutils come with the C compiler"));
    assert!(dynamic.contains("[libwatchfire_table.so.0]"), "{dynamic}");
}

/// Runs every test case of the routing rule through the C API.
#[test]
fn c_follows_the_routing_rule() {
    let (folder, path) = temp_table();
    crate::common::write_rule_table(&path);
    let cases = folder.path().join("cases");
    let lines: Vec<_> = crate::common::rule_cases().collect();
    fs::write(&cases, lines.join("\n") + "\n").expect("writable");
    let program = compile_c_program(folder.path(), "rule", Link::Shared, &[]);
    let output = Command::new(program)
        .args([&path, &cases])
        .output()
        .expect("it runs");
    assert_eq!(
        stdout_of_success(&output),
        format!("{} cases\n", lines.len())
    );
}

#[test]
fn c_ranks_pools() {
    let (folder, path) = temp_table();
    let mut writer = crate::common::write_rule_table(&path);
    for (name, verdict, flags) in [
        ("refusing", TableVerdict::Down, Flags::NONE),
        ("avoided", TableVerdict::Up, Flags::NONE),
        ("pathless", TableVerdict::Up, Flags::DEGRADED),
    ] {
        let entry = Entry {
            verdict,
            flags,
            reason: Reason::ConnectRefused.cause(),
            ..Entry::default()
        };
        writer.set(name.as_bytes(), &entry).expect("it fits");
    }
    writer.set_avoided(b"avoided", true);
    writer.set_guessed_check(b"pathless", true);
    let program = compile_c_program(folder.path(), "ranking", Link::Shared, &[]);
    stdout_of_success(&Command::new(program).arg(path).output().expect("it runs"));
}

#[test]
fn c_threads_never_see_a_torn_entry() {
    const NAMES: u64 = 8;
    let reads = env_count("WATCHFIRE_C_READS", 4_000_000);
    let (folder, path) = temp_table();
    let program = compile_c_program(folder.path(), "hunt", Link::Static, &[]);
    let mut writer = Writer::open(&path, &writer_options(64), monotonic_ns()).expect("writable");
    let name = |n: u64| format!("origin-{}", n % NAMES);
    for n in 0..NAMES {
        writer
            .set(name(n).as_bytes(), &numbered_entry(n))
            .expect("it fits");
    }
    let done = AtomicBool::new(false);
    let (output, writes) = std::thread::scope(|scope| {
        let done = &done;
        let writing = scope.spawn(move || {
            let names: Vec<String> = (0..NAMES).map(name).collect();
            let mut n = NAMES;
            while !done.load(Ordering::Relaxed) {
                let name = names[(n % NAMES) as usize].as_bytes();
                writer.set(name, &numbered_entry(n)).expect("it fits");
                n += 1;
                // Add and remove a name periodically, so that the table moves while readers use it.
                if n.is_multiple_of(1 << 14) {
                    let passing = n.to_le_bytes();
                    writer.set(&passing, &numbered_entry(n)).expect("it fits");
                    writer.remove(&passing);
                }
            }
            n
        });
        let output = Command::new(program)
            .arg(&path)
            .arg(NAMES.to_string())
            .arg(reads.to_string())
            .output();
        done.store(true, Ordering::Relaxed);
        (output.expect("it runs"), writing.join().expect("it wrote"))
    });
    let stdout = stdout_of_success(&output);
    println!("reads, torn, busy from C: {stdout}beside {writes} writes");
    let numbers: Vec<u64> = stdout
        .split_whitespace()
        .map(|n| n.parse().expect("a number"))
        .collect();
    assert_eq!(numbers[..2], [reads, 0]);
    // A lookup may exhaust its retries and return "busy", but only rarely.
    assert!(numbers[2] * 1_000 < reads, "{stdout}");
}

#[test]
fn the_address_sanitizer_sees_no_bad_read_whatever_the_bytes() {
    let files = env_count("WATCHFIRE_ASAN_FILES", 400);
    let folder = tmpfs_dir();
    let program = compile_c_program(
        folder.path(),
        "fuzz",
        Link::Static,
        &["-fsanitize=address,undefined"],
    );
    let good = crate::common::small_table_bytes(folder.path());
    let mut random = SeededRng::new(0x5eed);
    let mut opened = 0;
    for batch in 0..files.div_ceil(50) {
        let paths: Vec<PathBuf> = (0..50)
            .map(|file| {
                let path = folder.path().join(format!("fuzz-{file}"));
                fs::write(&path, crate::common::corrupt_randomly(&good, &mut random))
                    .expect("writable");
                path
            })
            .collect();
        let output = Command::new(&program)
            .args(&paths)
            .output()
            .expect("it runs");
        opened += stdout_of_success(&output)
            .trim()
            .parse::<u64>()
            .expect("a number");
        assert!(batch == 0 || Reader::open(&folder.path().join("table")).is_ok());
    }
    assert!(
        opened * 4 > files,
        "most of the damage must get past the header: {opened}"
    );
}

//! Kills the writer repeatedly at random points. The table must always open, each entry must have
//! its old or new value, and the next writer must adopt the table.
//!
//! Set `WATCHFIRE_KILLS=10000` for a long run.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::common::{env_count, is_untorn, numbered_entry, temp_table, writer_options};
use watchfire_table::{Entry, Lookup, Reader, Writer, monotonic_ns};
use watchfire_testkit::SeededRng;
use watchfire_wire::NodeId;

/// The number of names that always stay in the table after the first writer has set them.
const PERMANENT_NAMES: u64 = 40;

/// The environment variable that passes the table's path to the child process.
const TABLE_PATH_VARIABLE: &str = "WATCHFIRE_DOOMED_TABLE";

fn permanent_name(n: u64) -> String {
    format!("steady-{}", n % PERMANENT_NAMES)
}

/// Adopts the table, then keeps writing, removing names and moving to new files until it is killed.
/// The next test runs this one as a child process.
#[test]
fn child_process_writes_until_killed() {
    let Some(path) = std::env::var_os(TABLE_PATH_VARIABLE) else {
        return;
    };
    let path = Path::new(&path);
    // The previous writer may still be exiting, so retry until its lock is released.
    let mut writer = loop {
        match Writer::open(path, &writer_options(64), monotonic_ns()) {
            Ok(writer) => break writer,
            Err(watchfire_table::TableError::SecondWriter { .. }) => {
                std::thread::sleep(Duration::from_micros(100));
            }
            Err(open_error) => panic!("{open_error}"),
        }
    };
    // Remove the temporary names that earlier writers left behind. Otherwise the table would grow
    // with each kill and move less and less often.
    for name in writer.names() {
        if name.starts_with(b"passing") {
            writer.remove(&name);
        }
    }
    let start = writer
        .get(permanent_name(0).as_bytes())
        .map_or(0, |e| e.since_ms + PERMANENT_NAMES);
    let mut n = start - start % PERMANENT_NAMES;
    loop {
        let written = Entry {
            owner: Some(NodeId(n % 300 + 1)),
            ..numbered_entry(n)
        };
        writer
            .set(permanent_name(n).as_bytes(), &written)
            .expect("it fits");
        // Temporary names of varying length fill the slots and the arena, which makes the table
        // move every few dozen writes.
        let passing = |n: u64| format!("passing-{n}-{}", "x".repeat((n % 97) as usize));
        writer
            .set(passing(n).as_bytes(), &written)
            .expect("it fits");
        if n >= start + 20 {
            writer.remove(passing(n - 20).as_bytes());
        }
        writer.heartbeat(monotonic_ns());
        n += 1;
    }
}

fn spawn_writer_process(path: &Path) -> Child {
    let me = std::env::current_exe().expect("this program");
    Command::new(me)
        .args([
            "--exact",
            "kill::child_process_writes_until_killed",
            "--nocapture",
        ])
        .env(TABLE_PATH_VARIABLE, path)
        .stdout(Stdio::null())
        .spawn()
        .expect("the child process starts")
}

#[test]
fn a_writer_killed_at_any_point_leaves_a_valid_table() {
    let kills = env_count("WATCHFIRE_KILLS", 150);
    let (_folder, path) = temp_table();
    let mut random = SeededRng::new(env_count("WATCHFIRE_SEED", 0xdead));
    // Insert all permanent names before the first kill.
    let mut writer = Writer::open(&path, &writer_options(64), monotonic_ns()).expect("writable");
    for n in 0..PERMANENT_NAMES {
        writer
            .set(permanent_name(n).as_bytes(), &numbered_entry(n))
            .expect("it fits");
    }
    drop(writer);
    let follower = Reader::open(&path).expect("a table");
    let mut highest = vec![0; PERMANENT_NAMES as usize];
    let mut moves = 0;
    for kill in 0..kills {
        let writes = || Reader::open(&path).ok()?.stat(0).map(|s| s.writes);
        // Every second writer first completes a random number of writes. The sleep
        // below is too short for the table to move on a slow or emulated processor.
        let head_start = (kill % 2) * random.below(1_000);
        let before = writes().map(|writes| writes + head_start);
        let mut child = spawn_writer_process(&path);
        // Vary the time of the kill, from before the first write to the middle of the work.
        let wait_started = Instant::now();
        while kill % 8 != 0
            && writes() <= before
            && wait_started.elapsed() < Duration::from_secs(20)
        {
            std::hint::spin_loop();
        }
        std::thread::sleep(Duration::from_micros(random.below(1_500)));
        child.kill().expect("the child is running");
        child.wait().expect("the child can be reaped");

        let reader = Reader::open(&path).expect("the table always opens");
        let checked = reader.verify().expect("no writer is running");
        assert_eq!(checked.problems, Vec::<String>::new(), "after kill {kill}");
        moves = reader.stat(0).map_or(moves, |s| s.generation);
        for n in 0..PERMANENT_NAMES {
            let Lookup::Found { entry: found, .. } = reader.get(permanent_name(n).as_bytes(), 1)
            else {
                panic!("{} is lost after kill {kill}", permanent_name(n));
            };
            assert!(
                is_untorn(&found) && found.since_ms % PERMANENT_NAMES == n,
                "{found:?}"
            );
            // An entry may be old or new, but never older than a value that was already seen.
            let seen = &mut highest[n as usize];
            assert!(found.since_ms >= *seen, "{found:?} after {seen}");
            *seen = found.since_ms;
        }
    }
    println!(
        "{kills} kills, {moves} files, {} writes of each name",
        highest[0] / PERMANENT_NAMES
    );
    assert!(
        moves > kills / 4 && highest[0] > kills,
        "the writer worked: {moves} {highest:?}"
    );
    // A handle that was opened before the first kill must reach the last file.
    follower.refresh().expect("a table");
    assert_eq!(follower.stat(0).map(|s| s.generation), Some(moves));
    let writer =
        Writer::open(&path, &writer_options(64), monotonic_ns()).expect("the next adopts it");
    assert!(writer.len() >= PERMANENT_NAMES as usize);
}

//! Tests the table's extension: the probed addresses, and its behaviour if it is absent or damaged.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::common::{numbered_entry, open_fresh_writer, temp_table, tmpfs_dir};
use watchfire_table::limits::PATH_CHECK_NS;
use watchfire_table::{
    AddressMatch, Entry, ExtensionState, Flags, Notice, ProbedAddress, Reader, Server, Writer,
    layout, monotonic_ns,
};

const ADOPTED_OFFSET: u64 = 160;
const CHANGE_LOG_BYTES: u64 = 8 * 4_096;

fn fixed(ip: &str, port: Option<u16>) -> ProbedAddress {
    let ip = ip.parse().unwrap();
    ProbedAddress::Fixed { ip, port }
}

fn down() -> Entry {
    Entry {
        flags: Flags::NONE,
        ..numbered_entry(2)
    }
}

/// Returns the origin that the server `p/s` at `address` matches, and how their addresses relate.
fn match_at(reader: &Reader, address: &str) -> (String, AddressMatch) {
    let server = Server::new(b"p", b"s", address.as_bytes());
    let found = reader.match_server(&server, monotonic_ns()).unwrap();
    let is_found = reader.find_server_origin(&server, monotonic_ns()).is_some();
    assert_eq!(is_found, found.address != AddressMatch::Other);
    let name = String::from_utf8_lossy(found.origin.as_bytes());
    (name.into_owned(), found.address)
}

fn open_with_address(path: &Path) -> (Writer, Reader) {
    let mut writer = open_fresh_writer(path);
    let address = fixed("192.0.2.1", Some(80));
    writer.set_with_address(b"p/s", &down(), address).unwrap();
    (writer, Reader::open(path).unwrap())
}

fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    let file = OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(bytes, offset).unwrap();
}

#[test]
fn a_verdict_applies_only_to_the_probed_address() {
    use AddressMatch::{Other, Same, Unknown};
    let folder = tmpfs_dir();
    let (mut writer, reader) = open_with_address(&folder.path().join("table"));
    writer.set(b"p/s/192.0.2.7:81", &down()).unwrap();
    let each = ProbedAddress::PerAddress { port: Some(81) };
    for (probed, server, origin, expected) in [
        (fixed("192.0.2.1", Some(80)), "192.0.2.1:80", "p/s", Same),
        (
            fixed("192.0.2.1", Some(80)),
            "[::ffff:192.0.2.1]:80",
            "p/s",
            Same,
        ),
        (fixed("192.0.2.1", Some(80)), "192.0.2.2:80", "p/s", Other),
        (fixed("192.0.2.1", Some(80)), "192.0.2.1:81", "p/s", Unknown),
        (fixed("192.0.2.1", Some(80)), "", "p/s", Unknown),
        (fixed("192.0.2.1", None), "192.0.2.1:81", "p/s", Same),
        (
            fixed("2001:db8::1", Some(80)),
            "[2001:db8::2]:80",
            "p/s",
            Other,
        ),
        (ProbedAddress::Unknown, "192.0.2.1:80", "p/s", Unknown),
        (each, "192.0.2.7:81", "p/s/192.0.2.7:81", Same),
        (each, "192.0.2.7:80", "p/s/192.0.2.7:81", Unknown),
        (each, "192.0.2.8:81", "p/s", Other),
    ] {
        assert!(writer.set_address(b"p/s", probed));
        let found = match_at(&reader, server);
        assert_eq!(found, (origin.to_owned(), expected), "{probed:?} {server}");
    }
    writer.set(b"192.0.2.8:81", &down()).unwrap();
    assert_eq!(match_at(&reader, "192.0.2.8:81").0, "192.0.2.8:81");
    let forced = Entry {
        flags: Flags::FORCED,
        ..down()
    };
    writer.set(b"p/s", &forced).unwrap();
    assert_eq!(match_at(&reader, "192.0.2.9:81"), ("p/s".to_owned(), Same));
}

#[test]
fn an_address_changes_the_version_and_survives_moves_and_restarts_but_not_a_removal() {
    let (_folder, path) = temp_table();
    let (mut writer, reader) = open_with_address(&path);
    let version = reader.version(monotonic_ns());
    writer.set_address(b"p/s", fixed("192.0.2.3", None));
    assert_ne!(reader.version(monotonic_ns()), version);
    for number in 0..5_000 {
        let name = format!("{number:0100}");
        writer.set(name.as_bytes(), &down()).unwrap();
    }
    drop(writer);
    let mut writer = open_fresh_writer(&path);
    assert_eq!(reader.refresh(), Ok(true));
    assert_eq!(reader.verify().unwrap().problems, [""; 0]);
    assert_eq!(match_at(&reader, "192.0.2.1:80").1, AddressMatch::Other);
    writer.remove(b"p/s");
    writer.set(b"p/s", &down()).unwrap();
    assert_eq!(match_at(&reader, "192.0.2.1:80").1, AddressMatch::Same);
}

#[test]
fn the_addresses_are_void_after_an_adoption_that_does_not_maintain_them() {
    let (_folder, path) = temp_table();
    let (writer, reader) = open_with_address(&path);
    drop(writer);
    overwrite(&path, ADOPTED_OFFSET, &7_u64.to_le_bytes());
    assert_eq!(reader.extension_state(), ExtensionState::Absent);
    assert_eq!(match_at(&reader, "192.0.2.2:80").1, AddressMatch::Same);

    let mut writer = open_fresh_writer(&path);
    assert_eq!(writer.take_notice(), None);
    assert_eq!(reader.extension_state(), ExtensionState::Valid);
    assert_eq!(match_at(&reader, "192.0.2.2:80").1, AddressMatch::Same);
}

#[test]
fn a_table_without_room_for_the_extension_is_read_and_moved_with_its_entries() {
    const ARENA_BYTES: u64 = 4_096;
    let (_folder, path) = temp_table();
    let slots = open_with_address(&path).1.stat(0).unwrap().slots;
    let file_bytes = 86_016 + 128 * slots + ARENA_BYTES;
    let mut bytes = std::fs::read(&path).unwrap();
    bytes.truncate(file_bytes as usize);
    for (offset, word) in [(16, file_bytes), (32, ARENA_BYTES), (96, 0)] {
        bytes[offset..][..8].copy_from_slice(&word.to_le_bytes());
    }
    let checksum = layout::hash_name(0, &bytes[..56]);
    bytes[56..64].copy_from_slice(&checksum.to_le_bytes());
    std::fs::write(&path, bytes).unwrap();
    let reader = Reader::open(&path).unwrap();
    assert_eq!(reader.extension_state(), ExtensionState::Absent);
    assert_eq!(match_at(&reader, "192.0.2.2:80").1, AddressMatch::Same);

    let mut writer = open_fresh_writer(&path);
    assert_eq!(writer.take_notice(), None);
    assert_eq!(reader.refresh(), Ok(true));
    assert_eq!(reader.verify_extension(), ExtensionState::Valid);
    assert_eq!(reader.entries(), [(b"p/s".to_vec(), down())]);
}

#[test]
fn a_short_extension_is_ignored_and_rebuilt() {
    const LOCATOR_OFFSET: u64 = 96;
    let (_folder, path) = temp_table();
    let (writer, reader) = open_with_address(&path);
    drop(writer);
    let stat = reader.stat(0).unwrap();
    let words = 16 + stat.slots + CHANGE_LOG_BYTES / 8;
    let start = stat.file_bytes / 8 - words;
    overwrite(
        &path,
        8 * start,
        &[*b"WFEXTEND", words.to_le_bytes()].concat(),
    );
    overwrite(&path, LOCATOR_OFFSET, &(start as u32).to_le_bytes());
    assert_eq!(reader.extension_state(), ExtensionState::Damaged);
    assert_eq!(match_at(&reader, "192.0.2.2:80").1, AddressMatch::Same);

    let notice = Some(Notice::ExtensionDamaged { path: path.clone() });
    assert_eq!(open_fresh_writer(&path).take_notice(), notice);
    assert_eq!(reader.verify_extension(), ExtensionState::Valid);
    assert_eq!(reader.entries(), [(b"p/s".to_vec(), down())]);
}

#[test]
fn a_damaged_extension_is_ignored_and_reported() {
    let (_folder, path) = temp_table();
    let (mut writer, reader) = open_with_address(&path);
    let stat = reader.stat(0).unwrap();
    let after_addresses = CHANGE_LOG_BYTES + 8 * stat.slots.div_ceil(64);
    let bytes = 8 * (16 + stat.slots) + after_addresses;
    overwrite(&path, stat.file_bytes - bytes, &vec![0xa5; bytes as usize]);
    assert_eq!(reader.extension_state(), ExtensionState::Damaged);
    assert_eq!(match_at(&reader, "192.0.2.2:80").1, AddressMatch::Same);

    let notice = Some(Notice::ExtensionDamaged { path: path.clone() });
    writer.heartbeat(monotonic_ns() + PATH_CHECK_NS);
    assert_eq!(writer.take_notice(), notice);
    assert_eq!(reader.verify_extension(), ExtensionState::Valid);

    overwrite(&path, stat.file_bytes - after_addresses - 8, &[0xa5; 8]);
    assert_eq!(reader.verify_extension(), ExtensionState::Damaged);
    drop(writer);
    assert_eq!(open_fresh_writer(&path).take_notice(), notice);
    assert_eq!(reader.verify_extension(), ExtensionState::Valid);
    assert_eq!(reader.entries().len(), 1);
}

#[test]
fn an_entry_is_not_current_until_the_writer_says_so_even_if_the_table_grows() {
    let (_folder, path) = temp_table();
    let (mut writer, _) = open_with_address(&path);
    let is_unverified = || {
        let server = Server::new(b"p", b"s", b"192.0.2.1:80");
        let found = Reader::open(&path)
            .unwrap()
            .match_server(&server, monotonic_ns());
        found.unwrap().is_unverified
    };
    assert!(!is_unverified());
    writer.set_current(b"p/s", false);
    for n in 0..2_000 {
        writer
            .set(format!("other-{n}").as_bytes(), &down())
            .unwrap();
    }
    writer.set(b"p/s", &down()).unwrap();
    assert!(is_unverified() && !writer.are_all_current());
    writer.set_current(b"p/s", true);
    assert!(!is_unverified() && writer.are_all_current());
}

#[test]
fn a_missing_health_path_survives_a_move_and_an_adoption_and_applies_only_to_a_degraded_entry() {
    let (_dir, path) = temp_table();
    let (mut writer, reader) = open_with_address(&path);
    let find = || {
        reader
            .match_server(&Server::new(b"p", b"s", b"192.0.2.1:80"), monotonic_ns())
            .unwrap()
    };
    let degraded = Entry {
        verdict: watchfire_table::TableVerdict::Up,
        flags: Flags::DEGRADED,
        ..down()
    };
    writer.set_guessed_check(b"p/s", true);
    assert!(!find().lacks_health_path);
    writer.set(b"p/s", &degraded).unwrap();
    for index in 0..2_000 {
        writer
            .set(format!("{index:0200}").as_bytes(), &degraded)
            .unwrap();
    }
    assert!(reader.refresh().unwrap());
    assert!(find().lacks_health_path && !find().is_avoided);
    drop(writer);
    let mut adopter = open_fresh_writer(&path);
    assert!(find().lacks_health_path);
    adopter.remove(b"p/s");
    adopter.set(b"p/s", &degraded).unwrap();
    assert!(!find().lacks_health_path);
}

#[test]
fn an_avoidance_survives_a_move_and_applies_only_to_a_current_up_verdict_of_its_writer() {
    let (_dir, path) = temp_table();
    let (mut writer, reader) = open_with_address(&path);
    let is_avoided_at = |now_ns| {
        reader
            .match_server(&Server::new(b"p", b"s", b"192.0.2.1:80"), now_ns)
            .unwrap()
            .is_avoided
    };
    let up = Entry {
        verdict: watchfire_table::TableVerdict::Up,
        ..down()
    };
    let now_ns = monotonic_ns();
    writer.set_avoided(b"p/s", true);
    assert!(!is_avoided_at(now_ns));
    writer.set(b"p/s", &up).unwrap();
    for index in 0..2_000 {
        writer.set(format!("{index:0200}").as_bytes(), &up).unwrap();
    }
    assert!(reader.refresh().unwrap());
    assert!(is_avoided_at(now_ns) && !is_avoided_at(now_ns + 60_000_000_000));
    for (flags, is_current) in [
        (Flags::FORCED, true),
        (Flags::FROZEN, true),
        (Flags::NONE, false),
    ] {
        writer.set(b"p/s", &Entry { flags, ..up }).unwrap();
        writer.set_current(b"p/s", is_current);
        assert!(!is_avoided_at(now_ns));
    }
    assert!(reader.has_avoided_origins());
    drop(writer);
    let _adopter = open_fresh_writer(&path);
    assert!(!reader.has_avoided_origins());
}

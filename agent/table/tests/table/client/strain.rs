//! Tests how a pool reacts to its own tries.

use std::time::Duration;

use watchfire_table::ranking::{Member, Ranking};
use watchfire_table::{PoolRule, Removals, ReturnReason, ReturningDowns, TryState};

use super::*;

/// Records `count` tries of the server at `index`, each of which ends with `outcome`.
fn record_tries(pool: &Pool, index: usize, count: usize, outcome: Try) {
    for _ in 0..count {
        let mut tried = Tried::default();
        pool.pick_in_order(&mut tried, [index]).unwrap();
        pool.record(&mut tried, outcome);
    }
}

fn fail(pool: &Pool, index: usize) {
    record_tries(pool, index, 8, Try::Status(503));
}

/// Returns a letter for each server's rank: Preferred, try last, Backup, backup try last, resort or unused.
fn list_ranks(pool: &Pool) -> String {
    let mut ranks = [Rank::Unused; 9];
    let count = pool.ranks(&mut ranks);
    ranks[..count].iter().copied().map(letter_of).collect()
}

fn letter_of(rank: Rank) -> char {
    b"PpBbru"[rank as usize].into()
}

/// Returns a table with `entries`, and a client that finds it stale if `stale_after_ms` is 1.
fn write_table(entries: &[Entry], stale_after_ms: u64) -> (TempDir, Client) {
    let (folder, path) = temp_table();
    let options = WriterOptions {
        stale_after_ms,
        ..writer_options(64)
    };
    let mut writer = Writer::open(&path, &options, monotonic_ns() - 10_000_000).unwrap();
    for (index, entry) in entries.iter().enumerate() {
        writer.set(origin_of(index).as_bytes(), entry).unwrap();
    }
    (folder, open_client(&path))
}

fn create_pool(client: &Client, flags: &[&str], settings: &[&str]) -> Pool {
    client.pool_with_options("shop", list_servers(flags), &parse_options(settings))
}

const UP: Entry = Entry {
    verdict: TableVerdict::Up,
    ..DOWN
};

#[test]
fn a_failing_server_returns_only_those_that_the_proxy_alone_would_use() {
    for (settings, before, after) in [
        (&[][..], "PPPPppuru", "PPPPPPuru"),
        (&["return_down=true"], "PPPPppuru", "PPPPPPPPu"),
        (
            &["avoid=false", "return_down=true"],
            "PPPPPpuru",
            "PPPPPPPPu",
        ),
        (
            &["return_down=true", "at_least=0"],
            "PPPPppuuu",
            "PPPPppuuu",
        ),
    ] {
        let mut site = Site::new();
        site.set("uuuuagdrx");
        let mut flags = [""; 9];
        flags[0] = "weight=3";
        let pool = site.create_pool(&flags, settings);
        assert_eq!(list_ranks(&pool), before, "{settings:?}");
        fail(&pool, 0);
        assert_eq!(list_ranks(&pool), after, "{settings:?}");
        record_tries(&pool, 0, 40, Try::Status(200));
        assert_eq!(list_ranks(&pool), before, "{settings:?}");
    }
}

#[test]
fn wrong_content_a_tls_failure_and_an_override_never_return() {
    let down = |reason: Reason, flags| Entry {
        reason: reason.cause(),
        flags,
        ..DOWN
    };
    let entries = [
        UP,
        down(Reason::FirstByteTimeout, Flags::NONE),
        down(Reason::BadContent, Flags::NONE),
        down(Reason::TlsExpired, Flags::NONE),
        down(Reason::BadStatus, Flags::FORCED),
        down(Reason::ClosedEarly, Flags::NONE),
    ];
    let (_folder, client) = write_table(&entries, 3_600_000);
    let pool = create_pool(&client, &[""; 6], &["return_down=true"]);
    assert_eq!(list_ranks(&pool), "Puuuur");
    fail(&pool, 0);
    assert_eq!(list_ranks(&pool), "PPuuuP");
}

#[test]
fn late_tries_return_a_server_and_the_heartbeat_names_its_pool() {
    let mut site = Site::new();
    let socket = UnixDatagram::bind(site.directory.path().join("table.sync")).unwrap();
    site.set("ud");
    let pool = site.create_pool(&["", ""], &["return_down=true", "try_timeout_ms=500"]);
    record_tries(&pool, 0, 100, Try::Status(200));
    let mut running = [Tried::default(); 4];
    for tried in &mut running {
        pool.pick(tried).unwrap();
    }
    std::thread::sleep(Duration::from_millis(150));
    assert_eq!(list_ranks(&pool), "Pu");
    // A client that leaves has waited too.
    for (tried, outcome) in
        running
            .iter_mut()
            .zip([Try::Cancelled, Try::Status(200), Try::Cancelled])
    {
        pool.record(tried, outcome);
    }
    assert_eq!(list_ranks(&pool), "PP");

    site.client.tick();
    let mut buffer = [0; 512];
    let length = socket.recv(&mut buffer).unwrap();
    let returns = ReaderHeartbeat::parse(&buffer[..length]).unwrap().returns;
    let returns = Vec::from_iter(
        returns
            .iter()
            .map(|found| (&*found.pool, found.servers, found.reason)),
    );
    assert_eq!(returns, [("shop", 1, ReturnReason::Strained)]);
}

#[test]
fn primary_servers_replace_only_backups_that_all_keep_failing() {
    let mut site = Site::new();
    site.set("dduu");
    let pool = site.create_pool(&["", "", "backup", "backup"], &["return_down=true"]);
    fail(&pool, 2);
    assert_eq!(list_ranks(&pool), "uuBB");
    fail(&pool, 3);
    assert_eq!(list_ranks(&pool), "PPBB");
    record_tries(&pool, 0, 5, Try::Status(503));
    assert_eq!(list_ranks(&pool), "uPBB");
}

#[test]
fn a_timeout_is_not_repeated_on_a_strained_server() {
    let mut site = Site::new();
    site.set("uuu");
    let pool = site.create_pool(&[""; 3], &[]);
    fail(&pool, 1);
    for (outcome, expected) in [(Try::NoResponse, 2), (Try::ConnectFailed, 1)] {
        let mut tried = Tried::default();
        pool.pick_in_order(&mut tried, [0]).unwrap();
        pool.record(&mut tried, outcome);
        let next = pool.pick_in_order(&mut { tried }, [1, 2]).unwrap();
        assert_eq!(next.index, expected, "{outcome:?}");
        let rest = std::iter::from_fn(|| {
            let server = pool.pick(&mut tried)?;
            pool.record(&mut tried, outcome);
            Some(server)
        });
        assert_eq!(rest.count(), 3 - expected, "{outcome:?}");
    }
}

#[test]
fn without_a_current_verdict_a_failing_server_is_tried_last_while_half_of_the_weight_stays() {
    let unknown = Entry {
        verdict: TableVerdict::Unknown,
        ..DOWN
    };
    for (entries, stale_after_ms, settings, first, expected) in [
        (&[UP; 4][..], 1, &[][..], "", ["pPPP", "ppPP", "PPPP"]),
        (
            &[],
            3_600_000,
            &["avoid=false"],
            "",
            ["pPPP", "ppPP", "PPPP"],
        ),
        (
            &[unknown; 4],
            3_600_000,
            &["at_least=0"],
            "",
            ["pPPP", "ppPP", "PPPP"],
        ),
        (&[UP; 4], 1, &[], "weight=4", ["PPPP"; 3]),
        (&[UP; 4], 1, &["when_stale=static"], "", ["PPPP"; 3]),
        (&[UP; 4], 3_600_000, &[], "", ["PPPP"; 3]),
    ] {
        let (_folder, client) = write_table(entries, stale_after_ms);
        let pool = create_pool(&client, &[first, "", "", ""], settings);
        let ranks = [0, 1, 2].map(|index| {
            fail(&pool, index);
            list_ranks(&pool)
        });
        assert_eq!(ranks, expected, "{entries:?} {stale_after_ms} {settings:?}");
    }
}

#[test]
fn a_background_of_errors_removes_nothing() {
    let (_folder, client) = write_table(&[UP, UP, DOWN], 1);
    let pool = create_pool(&client, &[""; 3], &[]);
    for index in (0..2).cycle().take(200) {
        record_tries(&pool, index, 19, Try::Status(200));
        record_tries(&pool, index, 1, Try::Status(500));
        assert_eq!(list_ranks(&pool), "PPp");
    }
}

#[test]
fn a_stale_down_returns_only_after_the_usable_servers_have_failed() {
    let (_folder, client) = write_table(&[UP, UP, DOWN, DOWN], 1);
    let pool = create_pool(&client, &[""; 4], &[]);
    fail(&pool, 0);
    assert_eq!(list_ranks(&pool), "pPpp");
    fail(&pool, 1);
    assert_eq!(list_ranks(&pool), "ppPP");
    record_tries(&pool, 1, 40, Try::Status(200));
    assert_eq!(list_ranks(&pool), "pPpp");
}

#[test]
fn a_failing_server_gets_one_request_after_a_few_seconds() {
    let (_folder, client) = write_table(&[], 1);
    let pool = create_pool(&client, &[""; 2], &[]);
    fail(&pool, 0);
    assert_eq!(count_first_tries(&pool, 10), [0, 10]);
    std::thread::sleep(Duration::from_millis(5_050));
    client.tick();
    let mut retest = Tried::default();
    assert_eq!(pool.pick_in_order(&mut retest, [0, 1]).unwrap().index, 0);
    assert_eq!(count_first_tries(&pool, 10), [0, 10]);
    pool.record(&mut retest, Try::Status(200));
    assert_eq!(count_first_tries(&pool, 10), [5, 5]);
}

#[test]
fn a_mild_strain_counts_only_soon_after_a_removal() {
    let mut removals = Removals::default();
    let mut rank = |states: [TryState; 3], now_s: u64| {
        let mut members = [Member::default(); 3];
        members.iter_mut().for_each(|member| member.weight = 1);
        let ranking = Ranking {
            rule: PoolRule::default(),
            paths: None,
            removals: Some(&mut removals),
            returning_downs: ReturningDowns::None,
            avoids: false,
            ejects: true,
            has_failed_try: false,
            has_own_panic_mode: false,
        };
        let now_ns = now_s * 1_000_000_000;
        ranking.rank(
            &mut members,
            None,
            now_ns,
            &mut Vec::new(),
            |_| None,
            |index| states[index],
        );
        String::from_iter(members.map(|member| letter_of(member.rank)))
    };
    let with = |state| [TryState::Failing, state, TryState::Normal];
    assert_eq!(rank(with(TryState::Normal), 100), "pPP");
    assert_eq!(rank(with(TryState::MildlyStrained), 114), "PPP");
    assert_eq!(rank(with(TryState::MildlyStrained), 115), "pPP");
    assert_eq!(rank(with(TryState::Strained), 116), "PPP");
}

use watchfire_table::{
    AddressMatch, Entry, Flags, Freshness, Lookup, PoolRule, StalePolicy, TableVerdict,
};
use watchfire_wire::Unmeasured;

use super::*;
use crate::sync::servers::tests::from_rows;

/// The rule of `--at-least 1 --when-stale static`.
const RULE: PoolRule = PoolRule {
    at_least: 1,
    share_percent: 0,
    when_stale: StalePolicy::Static,
};

const WITHOUT_OPTIONS: PoolRule = PoolRule {
    at_least: 0,
    share_percent: 0,
    when_stale: StalePolicy::LastResort,
};

/// Returns servers that are described by an ID and by words such as `check`, `down` and `maint`.
fn make_servers(descriptions: &[&str]) -> Vec<Server> {
    let server = |description: &&str| {
        let mut words = description.split(' ');
        let (backend, name) = words.next().unwrap().split_once('/').unwrap();
        let mut it = from_rows(&[&format!("{backend} {name} 192.0.2.1 2 0 1 1 0 0 80")]).remove(0);
        for word in words {
            match word {
                "check" => it.check = Check::Enabled,
                "disabled-check" => it.check = Check::Disabled,
                "paused" => it.is_check_paused = true,
                "agent-check" => it.has_agent_check = true,
                "down" => it.health = Health::Down,
                "maint" => (it.in_maintenance, it.health) = (true, Health::Down),
                "drain" => it.is_drained = true,
                "no-address" => it.address.clear(),
                "malformed" => it.is_malformed = true,
                "observe" | "backup" | "track" | "tracked" | "disabled-backend" => {}
                _ => panic!("unknown word {word}"),
            }
        }
        it
    };
    descriptions.iter().map(server).collect()
}

fn make_planner(descriptions: &[&str]) -> Planner {
    let mut planner = Planner::default();
    planner.load(make_servers(descriptions), true);
    let enabled = descriptions
        .iter()
        .filter(|it| !it.ends_with("disabled-backend"));
    let keywords = enabled.map(|description| {
        let words: Vec<_> = description.split(' ').collect();
        let keywords = Keywords {
            has_observe: words.contains(&"observe"),
            is_backup: words.contains(&"backup"),
            is_tracking: words.contains(&"track"),
            is_tracked: words.contains(&"tracked"),
        };
        (words[0].to_owned(), keywords)
    });
    planner.set_keywords(&keywords.collect());
    planner
}

/// Returns the entry that `description` stands for, such as `down stale`. `-` is no entry.
fn make_lookup(description: &str) -> Option<Found> {
    let mut verdicts = (0..4).filter_map(TableVerdict::from_code);
    let verdict = verdicts.find(|it| description.starts_with(it.as_str()))?;
    let flags = match description.split(' ').nth(1) {
        Some("forced") => Flags::FORCED,
        Some("degraded") => Flags::DEGRADED,
        _ => Flags::NONE,
    };
    let fresh = !description.ends_with("stale");
    let address = match description {
        _ if description.contains("other-address") => AddressMatch::Other,
        _ if description.contains("host-name") => AddressMatch::Unknown,
        _ => AddressMatch::Same,
    };
    let reason = match description.contains("failing") {
        true => watchfire_table::Cause::from_code(1),
        false => Unmeasured::Operator.cause(),
    };
    let entry = Entry {
        verdict,
        flags,
        reason,
        ..Entry::default()
    };
    let freshness = Freshness { age_ns: 0, fresh };
    let mut found = Found::from_lookup(Lookup::Found { entry, freshness });
    found.address = address;
    found.is_unverified = description.contains("unverified");
    found.is_avoided = description.contains("avoided");
    Some(found)
}

/// Plans with one of `entries` per server, records each command as successful, and returns the
/// commands. Also asserts that a second plan is empty.
fn apply_rule(planner: &mut Planner, rule: &PoolRule, entries: &[&str]) -> Vec<String> {
    let plan = |planner: &mut Planner| {
        let mut entries = entries.iter();
        planner.plan(|_| *rule, |_| make_lookup(entries.next().unwrap_or(&"-")))
    };
    let commands = plan(planner);
    for command in &commands {
        planner.record_response(*command, "");
    }
    assert_eq!(plan(planner), [], "the plan does not converge");
    commands
        .iter()
        .map(|it| planner.command_line(*it))
        .collect()
}

fn apply_panic_rule(planner: &mut Planner, entries: &[&str]) -> Vec<String> {
    apply_rule(planner, &RULE, entries)
}

const NOTHING: [&str; 0] = [];

#[test]
fn servers_go_up_before_others_go_down() {
    let mut planner = make_planner(&["b/1", "b/2"]);
    assert_eq!(
        apply_panic_rule(&mut planner, &["up", "down"]),
        ["set server b/2 health down"]
    );
    assert_eq!(
        apply_panic_rule(&mut planner, &["down", "up"]),
        ["set server b/2 health up", "set server b/1 health down"]
    );
}

#[test]
fn checks_are_disabled_first_and_enabled_last() {
    let mut planner = make_planner(&["b/1 check", "b/2 check", "b/3 check down"]);
    assert_eq!(
        apply_panic_rule(&mut planner, &["up", "down", "-"]),
        [
            "disable health b/2",
            "set server b/2 health down",
            "disable health b/1",
            "set server b/1 health up"
        ]
    );
    assert_eq!(planner.server_ids_with(Exception::Unmatched), ["b/3"]);
    assert_eq!(planner.claimed_server_ids(), ["b/1", "b/2"]);
    assert_eq!(
        apply_panic_rule(&mut planner, &[]),
        ["enable health b/2", "enable health b/1"]
    );
    assert_eq!(planner.claimed_server_ids(), NOTHING);
}

#[test]
fn a_server_that_its_own_check_marked_down_is_not_marked_up_on_release() {
    let mut planner = make_planner(&["b/1", "b/2 check down"]);
    apply_panic_rule(&mut planner, &["up", "down"]);
    assert_eq!(apply_panic_rule(&mut planner, &[]), ["enable health b/2"]);
}

#[test]
fn a_verdict_that_is_not_current_applies_only_to_a_server_without_a_check() {
    let mut planner = make_planner(&["b/1", "b/2", "b/3 check", "b/4 check down"]);
    let entries = ["up", "down unverified", "down unverified", "up unverified"];
    assert_eq!(
        apply_rule(&mut planner, &PoolRule::default(), &entries),
        ["set server b/2 health down"]
    );
}

#[test]
fn the_panic_rule_applies_to_each_backend() {
    let mut planner = make_planner(&["a/1", "a/2", "a/3", "b/1", "b/2"]);
    assert_eq!(
        apply_panic_rule(
            &mut planner,
            &["down", "down", "draining forced", "down", "up"]
        ),
        [
            "set server a/3 health stopping",
            "set server b/1 health down"
        ]
    );
    assert_eq!(planner.backends_in_panic(), ["a"]);
}

#[test]
fn servers_that_cannot_take_requests_do_not_prevent_panic_mode() {
    for (other, entry) in [
        ("b/2 maint", "up"),
        ("b/2 drain", "up"),
        ("b/2 check down", "-"),
        ("b/2 check down", "unknown"),
        ("b/2 maint no-address", "-"),
    ] {
        let mut planner = make_planner(&["b/1", other]);
        assert_eq!(
            apply_panic_rule(&mut planner, &["down", entry]),
            NOTHING,
            "{other}"
        );
        assert_eq!(planner.backends_in_panic(), ["b"], "{other}");
    }
}

#[test]
fn a_degraded_server_is_out_while_enough_others_are_up() {
    let mut planner = make_planner(&["b/1", "b/2"]);
    let entries = ["up degraded", "up"];
    assert_eq!(
        apply_panic_rule(&mut planner, &entries),
        ["set server b/1 health stopping"]
    );
    let mut rule = RULE;
    rule.share_percent = 60;
    assert_eq!(
        apply_rule(&mut planner, &rule, &entries),
        ["set server b/1 health up"]
    );
}

#[test]
fn an_unknown_verdict_returns_the_server_to_its_own_check() {
    let mut planner = make_planner(&["b/1", "b/2 check"]);
    assert_eq!(apply_panic_rule(&mut planner, &["up", "unknown"]), NOTHING);
    apply_panic_rule(&mut planner, &["up", "down"]);
    assert_eq!(
        apply_panic_rule(&mut planner, &["up", "unknown"]),
        ["enable health b/2"]
    );
}

#[test]
fn a_stale_table_resumes_the_checks_of_the_servers_in_use() {
    let mut planner = make_planner(&["b/1 check", "b/2 check", "b/3 check"]);
    apply_panic_rule(&mut planner, &["up", "down", "down forced"]);
    let stale = ["up stale", "down stale", "down forced stale"];
    assert_eq!(
        apply_panic_rule(&mut planner, &stale),
        ["enable health b/1"]
    );
    let mut open = RULE;
    open.when_stale = StalePolicy::Open;
    assert_eq!(
        apply_rule(&mut planner, &open, &stale),
        ["enable health b/2"]
    );
}

#[test]
fn a_down_from_a_maintenance_waits_for_a_failed_probe_or_the_grace_period() {
    const FAILED: u16 = 17;
    let entries = ["up", "down", "down"];
    let mut planner = make_planner(&["b/1", "b/2 maint disabled-check", "b/3 maint"]);
    assert_eq!(apply_panic_rule(&mut planner, &entries), NOTHING);
    planner.load(make_servers(&["b/1", "b/2 disabled-check", "b/3"]), false);
    assert_eq!(
        apply_panic_rule(&mut planner, &entries),
        ["enable health b/2"]
    );

    let mut servers = make_servers(&["b/1", "b/2 check", "b/3"]);
    planner.load(servers.clone(), false);
    servers[1].last_probe.status = FAILED;
    planner.load(servers, false);
    assert_eq!(
        apply_panic_rule(&mut planner, &entries),
        ["disable health b/2", "set server b/2 health down"]
    );
    planner.authority.now_ms += 10_000;
    assert_eq!(
        apply_panic_rule(&mut planner, &entries),
        ["set server b/3 health down"]
    );
}

#[test]
fn a_paused_check_is_not_left_disabled() {
    let mut planner = make_planner(&[
        "b/1 maint disabled-check paused",
        "b/2 maint disabled-check",
    ]);
    assert_eq!(
        apply_panic_rule(&mut planner, &["up", "up"]),
        ["enable health b/1"]
    );
    assert_eq!(apply_panic_rule(&mut planner, &[]), ["enable health b/2"]);
}

#[test]
fn a_restarted_process_adopts_matched_and_recorded_servers_only() {
    let mut planner = Planner::new(vec!["b/recorded".into(), "b/removed".into()]);
    let left = [
        "b/matched disabled-check down",
        "b/recorded down",
        "b/other disabled-check down",
    ];
    planner.load(make_servers(&left), true);
    assert_eq!(
        apply_panic_rule(&mut planner, &["down"]),
        ["set server b/recorded health up"]
    );
    assert_eq!(planner.claimed_server_ids(), ["b/matched"]);
    assert_eq!(
        apply_panic_rule(&mut planner, &[]),
        ["enable health b/matched"]
    );
}

#[test]
fn claims_follow_their_servers_through_a_reload() {
    let mut planner = make_planner(&["b/1", "b/2"]);
    apply_panic_rule(&mut planner, &["up", "down"]);
    planner.load(make_servers(&["b/2 down", "b/3 down", "b/1"]), true);
    assert_eq!(
        apply_panic_rule(&mut planner, &[]),
        ["set server b/2 health up"]
    );
}

#[test]
fn a_server_for_which_a_command_is_rejected_is_handed_back_until_a_retry() {
    let all = ["b/1 check", "b/2"];
    let mut planner = make_planner(&all);
    let find = |server: &Server| make_lookup(if server.name() == "1" { "down" } else { "up" });
    let commands = planner.plan(|_| RULE, find);
    assert_eq!(planner.record_response(commands[0], ""), Outcome::Changed);
    assert_eq!(
        planner.record_response(commands[1], "No.\n"),
        Outcome::Rejected
    );
    assert_eq!(
        apply_panic_rule(&mut planner, &["down", "up"]),
        ["enable health b/1"]
    );
    for _ in 0..REJECTED_RECONCILIATIONS {
        assert_eq!(planner.plan(|_| RULE, find), []);
        planner.load(make_servers(&all), false);
    }
    assert_eq!(planner.plan(|_| RULE, find), commands);
}

#[test]
fn a_server_whose_line_becomes_malformed_is_handed_back() {
    let mut planner = make_planner(&["b/1 check", "b/2"]);
    apply_panic_rule(&mut planner, &["down", "up"]);
    planner.load(make_servers(&["b/1 malformed", "b/2"]), false);
    assert_eq!(
        apply_panic_rule(&mut planner, &["down", "up"]),
        ["enable health b/1"]
    );
    assert_eq!(planner.server_ids_with(Exception::Malformed), ["b/1"]);
}

/// Returns the health of each server after the `entries` were applied without options. The health
/// has a `*` if HAProxy's own check runs.
fn healths(servers: &[&str], entries: &[&str]) -> String {
    let mut planner = make_planner(servers);
    apply_rule(&mut planner, &WITHOUT_OPTIONS, entries);
    let describe = |it: &Server| {
        let mark = if it.check == Check::Enabled { "*" } else { "" };
        format!("{}{mark}", it.health.as_str())
    };
    Vec::from_iter(planner.servers.iter().map(describe)).join(" ")
}

#[test]
fn policy_stays_with_haproxy() {
    let rows: [(&[&str], &[&str], &str); _] = [
        (&["b/1 check", "b/2"], &["down", "down"], "down down"),
        (&["b/1", "b/2"], &["up degraded", "down"], "up down"),
        (&["b/1", "b/2 backup"], &["up degraded", "up"], "up up"),
        (
            &["b/1", "b/2 check down"],
            &["up degraded", "-"],
            "up down*",
        ),
        (&["b/1 tracked", "b/2"], &["up degraded", "up"], "up up"),
        (
            &["b/1 check observe", "b/2 observe"],
            &["down", "down"],
            "up* down",
        ),
        (&["b/1 check observe"], &["down forced"], "down"),
        (
            &["b/1 track", "c/1 check disabled-backend"],
            &["down", "down"],
            "up up*",
        ),
        (
            &["b/1", "b/2"],
            &["draining forced", "draining forced failing"],
            "stopping down",
        ),
        (&["b/1 check observe down"], &["draining forced"], "down"),
    ];
    for (servers, entries, expected) in rows {
        assert_eq!(
            healths(servers, entries),
            expected,
            "{servers:?} {entries:?}"
        );
    }
}

#[test]
fn a_verdict_applies_only_to_the_probed_address() {
    let servers = ["b/1 check", "b/2", "b/3 check", "b/4"];
    let entries = [
        "down other-address",
        "down other-address",
        "down host-name",
        "down host-name",
    ];
    assert_eq!(healths(&servers, &entries), "up* up up* down");
}

#[test]
fn a_stale_down_yields_to_the_own_check_and_to_an_empty_backend() {
    let stale = ["down stale", "down stale", "up stale"];
    let servers = ["b/1 disabled-check down", "b/2 down", "b/3"];
    assert_eq!(healths(&servers, &stale), "down* down up");
    assert_eq!(healths(&servers[..2], &stale), "down* up");
}

#[test]
fn changes_from_a_server_state_file_are_undone() {
    let servers = [
        "b/1 disabled-check down",
        "b/2 down",
        "b/3 down agent-check",
        "b/4 down track",
    ];
    let mut planner = make_planner(&servers);
    planner.claim_unchanged_for(0);
    assert_eq!(
        apply_panic_rule(&mut planner, &[]),
        ["enable health b/1", "set server b/2 health up"]
    );
    assert_eq!(planner.claimed_server_ids(), NOTHING);
}

#[test]
fn no_command_names_an_invalid_or_ambiguous_server_or_one_with_an_agent_check() {
    let ids = [
        "b/x;help",
        "b/x\\",
        "b/#1",
        "b/x/y",
        "b/<<",
        "b/same",
        "b/same",
        "b/a agent-check",
        "@1/x",
    ];
    let mut planner = make_planner(&ids);
    assert_eq!(apply_panic_rule(&mut planner, &["down forced"; 9]), NOTHING);
    assert_eq!(
        planner.server_ids_with(Exception::Uncontrollable).len(),
        ids.len()
    );
}

#[test]
fn an_empty_slot_is_not_listed_as_unmatched() {
    let mut planner = make_planner(&["b/slot maint no-address", "b/unix no-address"]);
    assert_eq!(apply_panic_rule(&mut planner, &[]), NOTHING);
    assert_eq!(planner.server_ids_with(Exception::Unmatched), ["b/unix"]);
}

/// Plans with one of `entries` per server, while the server `id` has `state`. Returns the health of each server.
fn plan_with_strain(planner: &mut Planner, entries: &[&str], id: &str, state: TryState) -> String {
    let mut entries = entries.iter();
    let find = |_: &Server| make_lookup(entries.next().unwrap());
    let try_state = |server: &Server| {
        if server.id == id {
            state
        } else {
            TryState::Normal
        }
    };
    for command in planner.plan_backends(|_| true, |_| WITHOUT_OPTIONS, find, try_state) {
        planner.record_response(command, "");
    }
    assert_eq!(planner.find_changed_strains(try_state).count(), 0);
    Vec::from_iter(
        planner
            .servers()
            .iter()
            .map(|server| server.health.as_str()),
    )
    .join(" ")
}

#[test]
fn only_avoided_and_degraded_servers_return_while_a_remaining_one_is_strained() {
    for (entry, strained, expected) in [
        ("up avoided", "b/2", "up"),
        ("up degraded", "b/2", "up"),
        ("up avoided", "b/1", "stopping"),
        ("up avoided", "b/3", "stopping"),
        ("up avoided", "a/1", "stopping"),
        ("down", "b/2", "down"),
        ("down forced", "b/2", "down"),
        ("draining forced", "b/2", "stopping"),
    ] {
        let mut planner = make_planner(&["a/1", "b/1", "b/2", "b/3 backup"]);
        let entries = ["up", entry, "up", "up"];
        let healths = plan_with_strain(&mut planner, &entries, strained, TryState::Strained);
        assert_eq!(
            healths,
            format!("up {expected} up up"),
            "{entry}, {strained}"
        );
        let returns = Vec::from_iter((expected == "up").then_some(("b", 1)));
        assert_eq!(Vec::from_iter(planner.returns()), returns);
    }
}

#[test]
fn a_mild_strain_returns_a_server_only_soon_after_its_removal() {
    let mut planner = make_planner(&["a/1", "b/1", "b/2"]);
    let entries = ["up", "up avoided", "up"];
    let plan = |planner: &mut Planner, state| plan_with_strain(planner, &entries, "b/2", state);
    assert_eq!(plan(&mut planner, TryState::Normal), "up stopping up");
    assert_eq!(Vec::from_iter(planner.watched_ids()), ["b/1"]);
    let mild = |_: &Server| TryState::MildlyStrained;
    assert_eq!(Vec::from_iter(planner.find_changed_strains(mild)), [1]);
    assert_eq!(plan(&mut planner, TryState::MildlyStrained), "up up up");
    planner.authority.now_ms += 20_000;
    assert_eq!(Vec::from_iter(planner.find_changed_strains(mild)), [1]);
    assert_eq!(
        plan(&mut planner, TryState::MildlyStrained),
        "up stopping up"
    );
    assert_eq!(plan(&mut planner, TryState::Strained), "up up up");
}

use super::*;
use crate::sync::servers::from_rows;

const RULE: PoolRule = PoolRule {
    at_least: 1,
    share_percent: 0,
    when_stale: WhenStale::Static,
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
    planner
}

/// Returns the entry that `description` stands for, such as `down stale`. `-` is no entry.
fn make_lookup(description: &str) -> Option<Lookup> {
    let mut verdicts = (0..4).filter_map(TableVerdict::from_code);
    let verdict = verdicts.find(|it| description.starts_with(it.as_str()))?;
    let flags = match description.split(' ').nth(1) {
        Some("forced") => Flags::FORCED,
        Some("degraded") => Flags::DEGRADED,
        _ => Flags::NONE,
    };
    let fresh = !description.ends_with("stale");
    Some(Lookup::Found {
        entry: Entry {
            verdict,
            flags,
            ..Entry::default()
        },
        freshness: Freshness { age_ns: 0, fresh },
    })
}

/// Plans with one of `entries` per server, records each command as successful, and returns the
/// commands. Also asserts that a second plan is empty.
fn apply_rule(planner: &mut Planner, rule: &PoolRule, entries: &[&str]) -> Vec<String> {
    let plan = |planner: &mut Planner| {
        let mut entries = entries.iter();
        planner.plan(rule, |_| make_lookup(entries.next().unwrap_or(&"-")))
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

fn apply_default_rule(planner: &mut Planner, entries: &[&str]) -> Vec<String> {
    apply_rule(planner, &RULE, entries)
}

const NOTHING: [&str; 0] = [];

#[test]
fn servers_go_up_before_others_go_down() {
    let mut planner = make_planner(&["b/1", "b/2"]);
    assert_eq!(
        apply_default_rule(&mut planner, &["up", "down"]),
        ["set server b/2 health down"]
    );
    assert_eq!(
        apply_default_rule(&mut planner, &["down", "up"]),
        ["set server b/2 health up", "set server b/1 health down"]
    );
}

#[test]
fn checks_are_disabled_first_and_enabled_last() {
    let mut planner = make_planner(&["b/1 check", "b/2 check", "b/3 check down"]);
    assert_eq!(
        apply_default_rule(&mut planner, &["up", "down", "-"]),
        [
            "disable health b/2",
            "set server b/2 health down",
            "disable health b/1",
            "set server b/1 health up"
        ]
    );
    assert_eq!(planner.unmatched_server_ids(), ["b/3"]);
    assert_eq!(planner.claimed_server_ids(), ["b/1", "b/2"]);
    assert_eq!(
        apply_default_rule(&mut planner, &[]),
        [
            "set server b/2 health up",
            "enable health b/2",
            "enable health b/1"
        ]
    );
    assert_eq!(planner.claimed_server_ids(), NOTHING);
}

#[test]
fn a_server_that_its_own_check_marked_down_is_not_marked_up_on_release() {
    let mut planner = make_planner(&["b/1", "b/2 check down"]);
    apply_default_rule(&mut planner, &["up", "down"]);
    assert_eq!(apply_default_rule(&mut planner, &[]), ["enable health b/2"]);
}

#[test]
fn the_panic_rule_applies_to_each_backend() {
    let mut planner = make_planner(&["a/1", "a/2", "a/3", "b/1", "b/2"]);
    assert_eq!(
        apply_default_rule(
            &mut planner,
            &["down", "down", "draining forced", "down", "up"]
        ),
        ["set server a/3 health down", "set server b/1 health down"]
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
            apply_default_rule(&mut planner, &["down", entry]),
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
        apply_default_rule(&mut planner, &entries),
        ["set server b/1 health stopping"]
    );
    let rule = PoolRule {
        share_percent: 60,
        ..RULE
    };
    assert_eq!(
        apply_rule(&mut planner, &rule, &entries),
        ["set server b/1 health up"]
    );
}

#[test]
fn an_unknown_verdict_returns_the_server_to_its_own_check() {
    let mut planner = make_planner(&["b/1", "b/2 check"]);
    assert_eq!(
        apply_default_rule(&mut planner, &["up", "unknown"]),
        NOTHING
    );
    apply_default_rule(&mut planner, &["up", "down"]);
    assert_eq!(
        apply_default_rule(&mut planner, &["up", "unknown"]),
        ["set server b/2 health up", "enable health b/2"]
    );
}

#[test]
fn a_stale_table_resumes_the_checks_of_the_servers_in_use() {
    let mut planner = make_planner(&["b/1 check", "b/2 check", "b/3 check"]);
    apply_default_rule(&mut planner, &["up", "down", "down forced"]);
    let stale = ["up stale", "down stale", "down forced stale"];
    assert_eq!(
        apply_default_rule(&mut planner, &stale),
        ["enable health b/1"]
    );
    let open = PoolRule {
        when_stale: WhenStale::Open,
        ..RULE
    };
    assert_eq!(
        apply_rule(&mut planner, &open, &stale),
        ["set server b/2 health up", "enable health b/2"]
    );
}

#[test]
fn a_server_in_maintenance_is_marked_down_when_it_returns() {
    let mut planner = make_planner(&["b/1", "b/2 maint check paused"]);
    assert_eq!(apply_default_rule(&mut planner, &["up", "down"]), NOTHING);
    planner.load(make_servers(&["b/1", "b/2 check"]), false);
    assert_eq!(
        apply_default_rule(&mut planner, &["up", "down"]),
        ["disable health b/2", "set server b/2 health down"]
    );
}

#[test]
fn a_paused_check_is_not_left_disabled() {
    let mut planner = make_planner(&[
        "b/1 maint disabled-check paused",
        "b/2 maint disabled-check",
    ]);
    assert_eq!(
        apply_default_rule(&mut planner, &["up", "up"]),
        ["enable health b/1"]
    );
    assert_eq!(apply_default_rule(&mut planner, &[]), ["enable health b/2"]);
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
        apply_default_rule(&mut planner, &["down"]),
        ["set server b/recorded health up"]
    );
    assert_eq!(planner.claimed_server_ids(), ["b/matched"]);
    assert_eq!(
        apply_default_rule(&mut planner, &[]),
        ["set server b/matched health up", "enable health b/matched"]
    );
}

#[test]
fn claims_follow_their_servers_through_a_reload() {
    let mut planner = make_planner(&["b/1", "b/2"]);
    apply_default_rule(&mut planner, &["up", "down"]);
    planner.load(make_servers(&["b/2 down", "b/3 down", "b/1"]), true);
    assert_eq!(
        apply_default_rule(&mut planner, &[]),
        ["set server b/2 health up"]
    );
}

#[test]
fn a_tracking_server_is_retried_only_after_a_reload_and_others_after_a_reconciliation() {
    let all = ["b/tracker", "b/deleted", "b/other"];
    let mut planner = make_planner(&all);
    let find = |server: &Server| {
        make_lookup(if server.name() == "other" {
            "up"
        } else {
            "down"
        })
    };
    let commands = planner.plan(&RULE, find);
    let tracking = "cannot change health on a tracking server.\n";
    assert_eq!(
        planner.record_response(commands[0], tracking),
        Outcome::Unchanged
    );
    assert_eq!(
        planner.record_response(commands[1], "No such server.\n"),
        Outcome::Rejected
    );
    assert_eq!(planner.plan(&RULE, find), []);
    assert_eq!(planner.skipped_server_ids(), ["b/tracker"]);
    planner.load(make_servers(&all), false);
    assert_eq!(planner.plan(&RULE, find), commands[1..]);
    planner.load(make_servers(&all), true);
    assert_eq!(planner.plan(&RULE, find), commands);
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
    assert_eq!(
        apply_default_rule(&mut planner, &["down forced"; 9]),
        NOTHING
    );
    assert_eq!(planner.skipped_server_ids().len(), ids.len());
}

#[test]
fn an_empty_slot_is_not_listed_as_unmatched() {
    let mut planner = make_planner(&["b/slot maint no-address", "b/unix no-address"]);
    assert_eq!(apply_default_rule(&mut planner, &[]), NOTHING);
    assert_eq!(planner.unmatched_server_ids(), ["b/unix"]);
}

//! The origins files of other users than the operator: their addresses, their names and their tenants.

use std::fs;
use std::os::unix::fs::chown;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use watchfire_table::TableVerdict::{Down, Unknown, Up};
use watchfire_testkit::{has_root, run_ok};

use crate::service_discovery::{serve, wait_for_table};
use crate::support::dns::{Answer, Dns};
use crate::support::origin::{Origin, Reply};
use crate::support::{Agent, Pop, watchfire};

const TIMEOUT: Duration = Duration::from_secs(20);

fn origin(name: &str, address: impl std::fmt::Display, more: &str) -> String {
    format!(
        "[[origin]]\nname = \"{name}\"\naddress = \"{address}\"\ninterval = \"100ms\"\n{more}\n"
    )
}

/// Makes `agent` load all files in its directory `origins.d`.
fn load_directory(agent: &Agent) {
    fs::create_dir(agent.home.join("origins.d")).unwrap();
    agent.edit("\"origins.toml\"", "\"origins.toml\", \"origins.d/*.toml\"");
}

fn poll_list(agent: &Agent, list: Value) {
    let (address, _) = serve(list);
    agent.edit(
        "[table]",
        &format!("[origins.remote]\nurl = \"http://{address}/\"\n[table]"),
    );
}

/// Replaces the file `name` in `origins.d` with one that `uid` owns.
fn install(agent: &Agent, name: &str, uid: u32, text: &str) {
    let draft = agent.home.join("draft");
    fs::write(&draft, text).unwrap();
    chown(&draft, Some(uid), None).unwrap();
    fs::rename(&draft, agent.home.join(format!("origins.d/{name}.toml"))).unwrap();
}

/// Starts an origin on a private address, or returns `None` if the test has no network of its own.
fn start_private_origin() -> Option<Origin> {
    let has_own_network = Command::new("ip").args(["link", "show", "host0"]).output();
    if !has_root("give files away") || !has_own_network.is_ok_and(|output| output.status.success())
    {
        watchfire_testkit::report_skip("the test needs root and its own network namespace");
        return None;
    }
    run_ok(Command::new("ip").args(["address", "add", "10.20.9.1/32", "dev", "lo"]));
    Some(Origin::new("10.20.9.1", |_| Reply::Status(200)))
}

fn find_owner_problem(agent: &Agent) -> Option<String> {
    let report = agent.json(&["doctor"]);
    let mut findings = report["findings"].as_array().unwrap().iter();
    let finding = findings.find(|finding| finding["what"] == "owner")?;
    assert_eq!(finding["weight"], "wrong");
    Some(format!(
        "{} {}",
        finding["found"].as_str()?,
        finding["next"].as_str()?
    ))
}

#[test]
fn only_the_files_of_other_users_are_kept_from_private_addresses() {
    let Some(internal) = start_private_origin() else {
        return;
    };
    let address = internal.addr;
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    load_directory(agent);
    let hosts = agent.home.join("hosts");
    fs::write(&hosts, "10.20.9.1 internal.test\n").unwrap();
    agent.edit(
        "[table]",
        &format!("[resolver]\nhosts_file = {hosts:?}\nlocal_names = \"all\"\n[table]"),
    );
    let labels = json!({"name": "listed", "tenant": "acme", "path": "/listed"});
    poll_list(agent, json!([{"targets": [address], "labels": labels}]));
    let shared = "path = \"/shared\"";
    agent.write_origins(
        &(origin("keyed", address, "tenant = \"acme\"") + &origin("own", address, shared)),
    );
    let forbidden = "method = \"DELETE\"\npath = \"/items\"";
    let tenants = [
        origin("fixed", address, forbidden),
        origin(
            "named",
            format!("internal.test:{}", address.port()),
            forbidden,
        ),
        origin(
            "mapped",
            format!("[::ffff:10.20.9.1]:{}", address.port()),
            forbidden,
        ),
        origin("uplink", address, "kind = \"http\"\npath = \"/items\"")
            .replace("[[origin]]", "[[reference]]"),
        origin("copy", address, shared),
    ];
    install(agent, "tenant", 12_345, &tenants.concat());
    agent.start();
    agent.cli_ok(&["origin", "add", "added", &address.to_string()]);
    for name in ["keyed", "own", "listed", "added"] {
        agent.wait(name, TIMEOUT, || {
            agent.entry(name).is_some_and(|entry| entry.verdict == Up)
        });
    }
    for name in ["fixed", "named", "mapped", "uplink"] {
        agent.wait(name, TIMEOUT, || agent.why(name)["reason"] == "denied");
        assert!(
            agent.why(name)["because"]
                .as_str()
                .unwrap()
                .contains("user 12345")
        );
    }
    assert!(internal.arrivals("/items").is_empty());
    let problem = find_owner_problem(agent).unwrap();
    let line = "allow = [\"10.20.9.0/24\", \"127.0.0.0/8\"]";
    for part in ["origin \"fixed\" and 3 more", "user 12345", line] {
        assert!(problem.contains(part), "{problem}");
    }

    agent.edit("allow = [\"127.0.0.0/8\"]", line);
    agent.reload();
    agent.wait("all origins Up", TIMEOUT, || agent.count(Unknown) == 0);
    assert_eq!(find_owner_problem(agent), None);
}

#[test]
fn doctor_names_the_owner_of_a_copied_file_until_it_is_changed() {
    let Some(internal) = start_private_origin() else {
        return;
    };
    let dns = Dns::new(|_| Answer::NxDomain);
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let hosts = agent.home.join("hosts");
    fs::write(&hosts, "10.20.9.1 web1\n").unwrap();
    let resolver = format!(
        "[resolver]\nhosts_file = {hosts:?}\nnameservers = [\"{}\"]\n[table]",
        dns.addr
    );
    agent.edit("[table]", &resolver);
    let named = origin("named", format!("web1:{}", internal.addr.port()), "");
    agent.write_origins(&(origin("fixed", internal.addr, "") + &named));
    chown(agent.origins_file(), Some(12_345), None).unwrap();
    agent.start();
    agent.wait("the lookup", TIMEOUT, || {
        agent.why("named")["reason"] == "name_not_found"
    });
    assert_eq!(agent.cli(&["doctor"]).status.code(), Some(1));
    let problem = find_owner_problem(agent).unwrap();
    for part in [
        "user 12345",
        "chown root",
        "local_names = \"all\"",
        "\"10.20.9.0/24\"",
    ] {
        assert!(problem.contains(part), "{problem}");
    }

    chown(agent.origins_file(), Some(0), None).unwrap();
    wait_for_table(agent, &[("fixed", Up), ("named", Up)]);
    assert_eq!(find_owner_problem(agent), None);
}

/// The name, the address and further keys of an origin.
type Definition = (&'static str, &'static str, &'static str);

const SERVER: &str = "192.0.2.1:80";
const OTHER: &str = "192.0.2.2:80";
const HOST: &str = "a.test:80";
const EACH: &str = "addresses = \"each\"";

/// Pairs of origins, of which the second would take over a server that the first matches.
const OVERLAPPING: [[Definition; 2]; 11] = [
    [("shop/s1", SERVER, ""), ("shop/s1", SERVER, "")],
    [("shop/s1", SERVER, ""), ("shop/s1/192.0.2.1:80", OTHER, "")],
    [("shop", SERVER, ""), ("shop/192.0.2.1:80", OTHER, "")],
    [
        ("shop/192.0.2.1:80", SERVER, ""),
        ("shop/s1", "192.0.2.1:81", ""),
    ],
    [("shop/192.0.2.1:80", SERVER, ""), ("shop/s1", HOST, "")],
    [("shop/192.0.2.1:80", SERVER, ""), ("shop/s1", HOST, EACH)],
    [
        ("shop/192.0.2.1:80", SERVER, ""),
        ("shop/s1/192.0.2.1:80", OTHER, ""),
    ],
    [("shop", HOST, EACH), ("shop/s1", SERVER, "")],
    [(SERVER, SERVER, ""), ("shop/192.0.2.1:80", OTHER, "")],
    [(SERVER, SERVER, ""), ("shop/s1", "192.0.2.1:81", "")],
    [
        ("[2001:db8::1]:80", "[2001:db8::1]:80", ""),
        ("shop/s1", "[2001:db8::1]:81", ""),
    ],
];

/// Pairs of origins that no server matches both.
const SEPARATE: [[Definition; 2]; 5] = [
    [("shop/s1", SERVER, ""), ("blog/s1", SERVER, "")],
    [("shop/s1", SERVER, ""), ("shop/s2", OTHER, "")],
    [
        ("shop/192.0.2.1:80", SERVER, ""),
        ("blog/192.0.2.1:80", SERVER, ""),
    ],
    [("shop/192.0.2.1:80", SERVER, ""), ("shop/s2", OTHER, "")],
    [
        (SERVER, SERVER, ""),
        ("blog/192.0.2.1:81", "192.0.2.1:81", ""),
    ],
];

#[test]
fn names_conflict_if_they_match_one_server_and_have_different_owners() {
    if !has_root("give files away") {
        return;
    }
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    load_directory(agent);
    let conflicts = |pair: [Definition; 2], owners: [u32; 2]| {
        for (file, ((name, address, more), uid)) in
            ["a", "b"].into_iter().zip(pair.into_iter().zip(owners))
        {
            install(agent, file, uid, &origin(name, address, more));
        }
        let output = watchfire(&["config", "check", agent.config().to_str().unwrap()]);
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.success(), errors.is_empty(), "{errors}");
        errors.contains("different owners")
    };
    for pair in OVERLAPPING {
        assert!(conflicts(pair, [0, 2_000]), "{pair:?}");
        assert!(conflicts(pair, [1_000, 2_000]), "{pair:?}");
        assert!(!conflicts(pair, [1_000, 1_000]), "{pair:?}");
    }
    for pair in SEPARATE {
        assert!(!conflicts(pair, [1_000, 2_000]), "{pair:?}");
    }
}

#[test]
fn the_tenant_that_had_a_server_first_keeps_it_also_after_a_restart() {
    if !has_root("give files away") {
        return;
    }
    let server = Origin::new("127.0.0.1", |_| Reply::Status(200));
    let address = server.addr;
    let by_address = format!("shop/{address}");
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    load_directory(agent);
    install(
        agent,
        "first",
        1_000,
        &(origin(&by_address, address, "") + &origin("blog/s1", address, "")),
    );
    agent.start();
    let expected = [(&*by_address, Up), ("blog/s1", Up)];
    wait_for_table(agent, &expected);

    // Each of these files sorts before the first tenant's, and has only one key in common with it.
    let names = [
        "shop/s1".to_owned(),
        format!("blog/s1/{address}"),
        address.to_string(),
        format!("blog/{address}"),
    ];
    for (index, name) in (0..).zip(&names) {
        install(
            agent,
            &format!("a{index}"),
            2_000,
            &origin(name, address, "expect = 204"),
        );
        agent.wait_for_log(&format!("a{index}.toml:2: origin"), TIMEOUT);
    }
    wait_for_table(agent, &expected);
    agent.stop();
    let edited = "path = \"/edited\"";
    install(
        agent,
        "first",
        1_000,
        &(origin(&by_address, address, edited) + &origin("blog/s1", address, edited)),
    );
    agent.start();
    agent.wait("the edit", TIMEOUT, || {
        !server.arrivals("/edited").is_empty()
    });
    wait_for_table(agent, &expected);
}

#[test]
fn every_entry_of_a_list_has_the_tenant_of_its_own_targets() {
    let targets = [(); 6].map(|()| Origin::new("127.0.0.1", |_| Reply::Status(503)));
    let [books, one, two_a, two_b, mixed_a, mixed_b] = targets.each_ref().map(|target| target.addr);
    let group = |name: &str, tenant: &str, targets: Value| json!({"targets": targets, "labels": {"name": name, "tenant": tenant, "interval": "100ms"}});
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    agent.edit(
        "[table]",
        "[events]\nfile = \"events.jsonl\"\n[brake]\nenabled = false\n[table]",
    );
    let list = json!([
        group("books", "rival", json!([books])),
        group("one", "acme", json!([one])),
        group("two", "acme", json!([two_a, two_b])),
        group("mixed", "acme", json!([mixed_a])),
        group("mixed", "rival", json!([mixed_b])),
    ]);
    poll_list(agent, list);
    agent.start();
    let expected = json!({
        "books": "rival", format!("books/{books}"): "rival",
        "one": "acme", format!("one/{one}"): "acme",
        "two": "acme", format!("two/{two_a}"): "acme", format!("two/{two_b}"): "acme",
        "mixed": null, format!("mixed/{mixed_a}"): "acme", format!("mixed/{mixed_b}"): "rival",
    });
    let tenants = || {
        let text = fs::read_to_string(agent.home.join("events.jsonl")).unwrap_or_default();
        let events = text
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let tenant = |event: Value| {
            (
                event["origin"].as_str().unwrap().to_owned(),
                event["tenant"].clone(),
            )
        };
        serde_json::Map::from_iter(events.map(tenant))
    };
    agent.wait("all events", TIMEOUT, || {
        agent.count(Down) == 10 && tenants().len() == 10
    });
    assert_eq!(Value::from(tenants()), expected);
}

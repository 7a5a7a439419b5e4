//! Origins with `addresses = "each"`, which have one table entry per address.

use std::collections::BTreeMap;

use serde_json::Value;

use super::addresses::block;
use super::*;

const EACH: &str = "addresses = \"each\"";

/// Starts an origin on one port at each of `ips`.
fn serve(ips: &[Ipv4Addr]) -> (u16, Vec<Origin>) {
    let first = Origin::new(&ips[0].to_string(), always_ok);
    let port = first.addr.port();
    let others = ips[1..].iter().map(|ip| Origin::on((*ip, port), always_ok));
    (port, std::iter::once(first).chain(others).collect())
}

fn table(agent: &Agent) -> BTreeMap<String, &'static str> {
    let verdicts = agent.verdicts().into_iter();
    verdicts.map(|(name, it)| (name, it.as_str())).collect()
}

/// Waits until every table has exactly the entry `shop` and the entries of `addresses`.
fn wait_for_entries(pop: &Pop, port: u16, combined: &str, addresses: &[(Ipv4Addr, &str)]) {
    let entries = addresses.iter();
    let entries = entries.map(|(ip, verdict)| (format!("shop/{ip}:{port}"), *verdict));
    let expected: BTreeMap<_, _> = entries.chain([("shop".to_owned(), combined)]).collect();
    for agent in &pop.agents {
        wait(&format!("{expected:?}"), agent, |it| table(it) == expected);
    }
}

#[test]
fn every_member_has_a_verdict_for_each_address() {
    let ips = block(4);
    let [a, b, c, dead] = ips[..].try_into().unwrap();
    let (port, _servers) = serve(&ips[..3]);
    let (dns, answer) = Dns::switchable(Answer::Addresses(ips, 1));
    let address = format!("shop.example:{port}");
    // Only three members would resolve the name of an ordinary check.
    let pop = start_pop(4, &dns, &origin("shop", &address, EACH));
    let all = [(a, "up"), (b, "up"), (c, "up"), (dead, "down")];
    wait_for_entries(&pop, port, "up", &all);

    let (agent, entry) = (&pop.agents[0], format!("shop/{dead}:{port}"));
    let combined = why(agent);
    assert_eq!(combined["resolved"]["counts"], "each");
    assert_eq!(combined["checks"][3]["called"], format!("{dead}:{port}"));
    assert_eq!(combined["checks"][3]["reason"], "connect_refused");
    let single = agent.json(&["why", &entry]);
    assert_eq!(single["resolved"]["name"], "shop.example");
    let request = single["sent"].as_str().unwrap();
    assert!(request.contains(&format!("Host: {address}")), "{request}");
    assert_eq!(single["shared_with"], serde_json::json!([]));
    let status = agent.status();
    assert_eq!(
        (&status["origins"], &status["checks"]),
        (&5.into(), &4.into())
    );
    let probed = agent.json(&["check", "shop"]);
    assert_eq!(probed["addresses"][0]["outcome"], "pass");
    assert_eq!(probed["addresses"][3]["entry"], entry);
    assert_eq!(agent.cli(&["check", &entry]).status.code(), Some(1));
    agent.cli_ok(&["check", &format!("shop/{a}:{port}"), "--everywhere"]);
    agent.cli_ok(&["config", "diff"]);
    assert_eq!(transitions(agent, &entry), ["down"]);

    *answer.lock().unwrap() = Answer::Addresses(vec![dead], 1);
    wait_for_entries(&pop, port, "down", &[(dead, "down")]);
    *answer.lock().unwrap() = Answer::NxDomain;
    wait_for_entries(&pop, port, "down", &[]);
    *answer.lock().unwrap() = Answer::Addresses(vec![a], 1);
    wait_for_entries(&pop, port, "up", &[(a, "up")]);
    *answer.lock().unwrap() = Answer::NxDomain;
    wait_for_entries(&pop, port, "unknown", &[]);
    assert_eq!(why(agent)["reason"], "name_not_found");
    assert_eq!(transitions(agent, "shop"), ["up", "down", "up", "unknown"]);
}

#[test]
fn an_override_of_the_origin_covers_current_and_later_addresses() {
    let ips = block(3);
    let [a, b, c] = ips[..].try_into().unwrap();
    let (port, _servers) = serve(&ips);
    let (dns, answer) = Dns::switchable(Answer::Addresses(vec![a, b], 1));
    let pop = start_pop(
        2,
        &dns,
        &origin("shop", &format!("shop.example:{port}"), EACH),
    );
    wait_for_entries(&pop, port, "up", &[(a, "up"), (b, "up")]);
    let (agent, entry) = (&pop.agents[0], format!("shop/{a}:{port}"));

    agent.cli_ok(&["origin", "down", &entry, "--why", "test"]);
    wait_for_entries(&pop, port, "up", &[(a, "down"), (b, "up")]);
    agent.cli_ok(&["origin", "drain", "shop", "--why", "test"]);
    *answer.lock().unwrap() = Answer::Addresses(ips, 1);
    let drained = "draining";
    wait_for_entries(
        &pop,
        port,
        drained,
        &[(a, "down"), (b, drained), (c, drained)],
    );
    agent.cli_ok(&["origin", "auto", &entry]);
    wait_for_entries(
        &pop,
        port,
        drained,
        &[(a, drained), (b, drained), (c, drained)],
    );
    assert_eq!(agent.json(&["why", &entry])["override"]["name"], "shop");
    agent.cli_ok(&["origin", "auto", "shop"]);
    wait_for_entries(&pop, port, "up", &[(a, "up"), (b, "up"), (c, "up")]);
}

#[test]
fn the_entries_survive_a_reload_and_a_restart_during_a_resolver_outage() {
    let ips = block(3);
    let (port, _servers) = serve(&ips[..1]);
    let (dns, answer) = Dns::switchable(Answer::Addresses(ips.clone(), 1));
    let address = format!("shop.example:{port}");
    let mut pop = start_pop(1, &dns, &origin("shop", &address, EACH));
    let all = [(ips[0], "up"), (ips[1], "down"), (ips[2], "down")];
    wait_for_entries(&pop, port, "up", &all);
    let before = table(&pop.agents[0]);

    *answer.lock().unwrap() = Answer::ServFail;
    let agent = &mut pop.agents[0];
    agent.write_origins(&origin(
        "shop",
        &address,
        &format!("{EACH}\npath = \"/new\""),
    ));
    agent.reload();
    assert_eq!(table(agent), before);
    agent.stop();
    agent.start();
    wait("the first probe", agent, |agent| {
        assert_eq!(table(agent), before);
        let output = agent.cli(&["why", "shop", "--json"]);
        let why: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        why["resolved"]["failing"].is_string() && why["verdict"] == "up"
    });

    let deny = format!("[probe]\ndeny = [\"{}/32\"]", ips[2]);
    agent.edit("[probe]", &deny);
    agent.reload();
    wait_for_entries(&pop, port, "up", &all[..2]);
    pop.agents[0].write_origins(&origin("shop", &address, ""));
    pop.agents[0].reload();
    wait_for_entries(&pop, port, "up", &[]);
}

#[test]
fn srv_targets_of_all_priorities_have_entries_up_to_the_limit() {
    let ips = block(70);
    let (port, _servers) = serve(&ips[69..]);
    let hosts = ips.clone();
    let dns = Dns::new(move |name| match name.split('.').next().unwrap() {
        "many" => Answer::Addresses(hosts[..69].to_vec(), 60),
        "main" => Answer::Addresses(vec![hosts[0]], 60),
        "backup" => Answer::Addresses(vec![hosts[69]], 60),
        _ => Answer::Service(vec![
            ([1, 0, port], "main".into()),
            ([2, 0, port], "backup".into()),
        ]),
    });
    let service = origin("shop", "srv:_http._tcp.shop.example", EACH);
    let pop = start_pop(1, &dns, &service);
    wait_for_entries(&pop, port, "up", &[(ips[0], "down"), (ips[69], "up")]);

    let agent = &pop.agents[0];
    agent.write_origins(&origin("shop", &format!("many.example:{port}"), EACH));
    agent.reload();
    wait("the limit", agent, |agent| {
        table(agent).len() == 1 + 64 && agent.log().contains("has 69 addresses")
    });
    assert!(table(agent).contains_key(&format!("shop/{}:{port}", ips[63])));
}

//! Names with several addresses, of which some fail, rotate or disappear.

use std::sync::Mutex;

use watchfire_testkit::SeededRng;

use super::*;

/// Returns `count` consecutive addresses that no other test uses.
pub(super) fn block(count: u8) -> Vec<Ipv4Addr> {
    // A port number is reserved across processes, so it makes the block unique.
    let [second, third] = watchfire_testkit::free_port().to_be_bytes();
    (1..=count)
        .map(|n| Ipv4Addr::new(127, second, third, n))
        .collect()
}

#[test]
fn by_default_a_name_is_down_only_if_all_its_addresses_fail() {
    let ips = block(3);
    let (server, is_broken) = Origin::switchable((ips[1], 0), Reply::Status(503));
    let (dns, _) = Dns::switchable(Answer::Addresses(ips.clone(), 60));
    let address = format!("shop.example:{}", server.addr.port());
    let pop = start_pop(3, &dns, &origin("shop", &address, ""));
    pop.wait_for(Up, 1, TIMEOUT);
    let probes_the_working_address = |agent| {
        let why = why(agent);
        why["probed_here"] == true && why["resolved"]["address"] == ips[1].to_string()
    };
    pop.agents[0].wait("the failover", TIMEOUT, || {
        pop.agents.iter().any(probes_the_working_address)
    });
    let answer = pop.agents[0].json(&["check", "shop"]);
    assert_eq!(answer["outcome"], "pass");
    assert_eq!(answer["other_addresses"][0]["reason"], "connect_refused");
    pop.agents[0].cli_ok(&["check", "shop", "--everywhere"]);

    is_broken.store(true, Ordering::Relaxed);
    pop.wait_for(Down, 1, TIMEOUT);
    let _other = Origin::on((ips[2], server.addr.port()), always_ok);
    pop.wait_for(Up, 1, TIMEOUT);
    assert_eq!(transitions(&pop.agents[0], "shop"), ["up", "down", "up"]);
}

#[test]
fn any_counts_backup_priorities_and_hosts_beyond_the_sixteenth() {
    let ips = block(20);
    let server = Origin::new(&ips[19].to_string(), always_ok);
    let port = server.addr.port();
    let dns = Dns::new(move |name| match name.split('.').next().unwrap() {
        "many" => Answer::Addresses(ips.clone(), 60),
        "tiers" => Answer::Service(vec![
            ([1, 0, port], "h0".into()),
            ([2, 0, port], "h19".into()),
        ]),
        "hosts" => Answer::Service((0..20).map(|n| ([1, 0, port], format!("h{n}"))).collect()),
        host => Answer::Addresses(vec![ips[host[1..].parse::<usize>().unwrap()]], 60),
    });
    let addresses = [
        &format!("many.test:{port}"),
        "srv:tiers.test",
        "srv:hosts.test",
    ];
    let origins = addresses.map(|address| origin(address, address, "addresses = \"any\""));
    let pop = start_pop(1, &dns, &origins.concat());
    pop.wait_for(Up, 3, TIMEOUT);
    for address in addresses {
        assert_eq!(transitions(&pop.agents[0], address), ["up"], "{address}");
    }
}

#[test]
fn a_rotating_subset_of_addresses_makes_no_verdict_flap() {
    let ips = block(6);
    let alive = Origin::new(&ips[5].to_string(), always_ok);
    let first = Origin::new(&ips[1].to_string(), always_ok);
    let _others: Vec<_> = (ips[2..].iter())
        .map(|ip| Origin::on((*ip, first.addr.port()), always_ok))
        .collect();
    let mut rng = SeededRng::new(7);
    let dns = Dns::by_query(move |query| {
        assert!(query.has_edns);
        let mut subset = ips.clone();
        while subset.len() > 3 && !query.is_aaaa {
            subset.remove(rng.below(subset.len() as u64) as usize);
        }
        Answer::Addresses(subset, 0)
    });
    let of = |name, server: &Origin| {
        let address = format!("web.test:{}", server.addr.port());
        origin(
            name,
            &address,
            &format!("addresses = \"{name}\"\nrise = 4\nfall = 4"),
        )
    };
    let pop = start_pop(1, &dns, &(of("any", &alive) + &of("all", &first)));
    pop.wait_for(Up, 1, TIMEOUT);
    pop.wait_for(Down, 1, TIMEOUT);
    let (agent, before) = (&pop.agents[0], dns.queried_names().len());
    agent.wait("more answers", TIMEOUT, || {
        dns.queried_names().len() > before + 6
    });
    assert_eq!(transitions(agent, "any"), ["up"]);
    assert_eq!(transitions(agent, "all"), ["down"]);
}

#[test]
fn a_server_without_edns_is_queried_without_it() {
    let server = Origin::new("127.0.0.1", always_ok);
    for rejection in [Answer::FormErr, Answer::Nothing] {
        let dns = Dns::by_query(move |query| match query.has_edns {
            true => rejection.clone(),
            false => Answer::Addresses(vec![Ipv4Addr::LOCALHOST], 60),
        });
        let address = format!("shop.example:{}", server.addr.port());
        let pop = start_pop(1, &dns, &origin("shop", &address, ""));
        pop.wait_for(Up, 1, TIMEOUT);
        assert_eq!(pop.agents[0].status()["counters"]["name_queries_failed"], 0);
    }
}

#[test]
fn a_failing_srv_target_and_a_dropped_aaaa_query_cost_only_themselves() {
    let [(a, first), (b, second)] = start_twin_origins(always_ok);
    let (port, good) = (first.addr.port(), Arc::new(Mutex::new(a)));
    let current = Arc::clone(&good);
    let dns = Dns::by_query(move |query| match query.name {
        _ if query.is_aaaa => Answer::Nothing,
        "shop.service" => {
            let targets = ["failing", "gone", "good", "silent"];
            Answer::Service(targets.map(|it| ([1, 1, port], it.to_owned())).into())
        }
        "good" => Answer::Addresses(vec![*current.lock().unwrap()], 1),
        "failing" => Answer::ServFail,
        "gone" => Answer::NxDomain,
        _ => Answer::Nothing,
    });
    let shop = origin("shop", "srv:shop.service", "addresses = \"any\"");
    let pop = start_pop(1, &dns, &shop);
    pop.wait_for(Up, 1, TIMEOUT);
    *good.lock().unwrap() = b;
    let agent = &pop.agents[0];
    agent.wait("the move", TIMEOUT, || second.requests_within(TIMEOUT) > 0);
    assert_eq!(transitions(agent, "shop"), ["up"]);
    let resolved = &why(agent)["resolved"];
    assert!(resolved["failing"].is_null(), "{resolved}");
    let target = resolved["unresolved_target"].as_str().unwrap();
    assert!(
        target.contains("failing") && target.contains("ServFail"),
        "{target}"
    );
}

/// Five agents, so that two of them have never resolved the names when these disappear.
#[test]
fn when_names_disappear_down_stays_down_and_up_becomes_unknown_with_an_event() {
    let ips = block(1);
    let (dead, is_broken) = Origin::switchable((ips[0], 0), Reply::Status(503));
    is_broken.store(true, Ordering::Relaxed);
    let alive = Origin::new(&ips[0].to_string(), always_ok);
    let (dns, says) = Dns::switchable(Answer::Addresses(ips.clone(), 1));
    let of =
        |name, server: &Origin| origin(name, &format!("{name}.test:{}", server.addr.port()), "");
    let mut pop = start_pop(5, &dns, &(of("shop", &dead) + &of("other", &alive)));
    pop.wait_for(Down, 1, TIMEOUT);
    pop.wait_for(Up, 1, TIMEOUT);

    *says.lock().unwrap() = Answer::NxDomain;
    pop.wait_for(Unknown, 1, TIMEOUT * 2);
    let stays_down = |agent: &Agent| {
        wait("the name is gone", agent, |agent| {
            agent.cli(&["status"]).status.success()
                && why(agent)["because"]
                    .as_str()
                    .unwrap()
                    .contains("DNS has no address")
        });
        assert_eq!(
            (why(agent)["verdict"].as_str(), agent.count(Down)),
            (Some("down"), 1)
        );
    };
    for agent in &pop.agents {
        stays_down(agent);
        assert_eq!(transitions(agent, "other"), ["up", "unknown"]);
    }
    pop.agents[0].stop();
    pop.agents[0].start();
    stays_down(&pop.agents[0]);

    is_broken.store(false, Ordering::Relaxed);
    *says.lock().unwrap() = Answer::Addresses(ips, 1);
    pop.wait_for(Up, 2, TIMEOUT);
    assert_eq!(transitions(&pop.agents[1], "shop"), ["down", "up"]);
    assert_eq!(
        transitions(&pop.agents[1], "other"),
        ["up", "unknown", "up"]
    );
}

//! Which members resolve a name.

use std::collections::BTreeSet;

use super::*;

const NAMES: usize = 40;

#[test]
fn three_members_keep_a_name_fresh_and_the_others_resolve_it_when_they_take_over() {
    let server = Origin::new("127.0.0.1", always_ok);
    let mut pop = Pop::new(6);
    let answer = || Dns::switchable(Answer::Addresses(vec![Ipv4Addr::LOCALHOST], 1)).0;
    let servers: Vec<_> = pop.agents.iter().map(|_| answer()).collect();
    for (agent, dns) in pop.agents.iter_mut().zip(&servers) {
        resolve_by(agent, dns);
        agent.start();
    }
    let formed = |agent: &Agent| {
        let status = agent.cli(&["status", "--json"]);
        let status = serde_json::from_slice::<serde_json::Value>(&status.stdout);
        status.is_ok_and(|it| it["members"].as_array().unwrap().len() == 6)
    };
    let of = |n| {
        let address = format!("n{n}.test:{}", server.addr.port());
        origin(&format!("n{n}"), &address, "").replace("250ms", "1s")
    };
    for agent in &pop.agents {
        agent.wait("the POP forms", TIMEOUT, || formed(agent));
    }
    for agent in &pop.agents {
        agent.write_origins(&(0..NAMES).map(of).collect::<String>());
    }
    pop.wait_for(Up, NAMES, TIMEOUT);
    let idle = |agent: &Agent| agent.status()["names"]["idle"].as_u64().unwrap() as usize;
    let all_idle = || pop.agents.iter().map(idle).sum::<usize>();
    pop.agents[0].wait("three idle members per name", TIMEOUT * 2, || {
        all_idle() == 3 * NAMES
    });

    for (agent, dns) in pop.agents.iter().zip(&servers) {
        let (before, fresh) = (dns.queried_names().len(), NAMES - idle(agent));
        agent.wait("a refresh", TIMEOUT, || {
            dns.queried_names().len() >= before + 2 * fresh
        });
        let names: BTreeSet<_> = dns.queried_names().split_off(before).into_iter().collect();
        assert_eq!(names.len(), fresh);
        assert_eq!(agent.status()["names"]["without_address"], 0);
    }

    pop.agents.truncate(1);
    let survivor = &pop.agents[0];
    survivor.wait("the takeover", TIMEOUT, || {
        survivor.status()["checks_probed"] == NAMES
    });
    assert_eq!((idle(survivor), survivor.count(Up)), (0, NAMES));
    assert!((0..NAMES).all(|n| transitions(survivor, &format!("n{n}")) == ["up"]));
}

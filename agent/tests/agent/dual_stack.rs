//! Members on `[::]` and members on IPv4 are one POP, by plain addresses.

use std::fs;
use std::time::Duration;

use crate::support::{Agent, Pop, farm_origins, start_farm};
use watchfire_table::TableVerdict::Up;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Binds one to every address of both families. The others are told the address
/// that the kernel sends from.
fn bind_to_both(pop: &mut Pop, index: usize) {
    let agent = &pop.agents[index];
    let (old, port) = (agent.gossip, agent.gossip.port());
    let advertised = format!("127.0.0.1:{port}");
    for (other, agent) in pop.agents.iter().enumerate() {
        let mut text = fs::read_to_string(agent.config()).unwrap();
        if other == index {
            let new = format!("bind = \"[::]:{port}\"\nadvertise = \"{advertised}\"");
            text = text.replace(&format!("bind = \"{old}\""), &new);
        }
        fs::write(agent.config(), text.replace(&old.to_string(), &advertised)).unwrap();
    }
    pop.agents[index].gossip = advertised.parse().unwrap();
}

#[test]
fn members_of_both_families_are_one_pop() {
    let farm = start_farm(10);
    let origins = farm_origins(&farm, 10, "o", "");
    let mut pop = Pop::new(3);
    bind_to_both(&mut pop, 0);
    bind_to_both(&mut pop, 1);
    pop.start_with(&origins);
    pop.wait_for(Up, 10, TIMEOUT);
    let alive = |agent: &Agent| {
        let status = agent.status();
        let members = status["members"].as_array().unwrap().clone();
        let shown: Vec<_> = members
            .iter()
            .filter(|member| member["state"] == "alive")
            .map(|member| member["addr"].as_str().unwrap().to_owned())
            .collect();
        shown
    };
    pop.agents[0].wait("three live members", TIMEOUT, || {
        pop.agents.iter().all(|agent| alive(agent).len() >= 3)
    });
    std::thread::sleep(Duration::from_secs(5));
    for agent in &pop.agents {
        let mut shown = alive(agent);
        shown.sort();
        let mut expected: Vec<_> = pop.agents.iter().map(|a| a.gossip.to_string()).collect();
        expected.sort();
        assert_eq!(shown, expected, "{}", agent.log());
        let status = agent.status();
        for counter in ["swim_deaths", "bulk_refused", "datagrams_unsent"] {
            assert_eq!(status["counters"][counter], 0, "{counter}: {status}");
        }
        assert!(
            !agent.log().contains("was declared dead"),
            "{}",
            agent.log()
        );
    }
    farm.stop();
}

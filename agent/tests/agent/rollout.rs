//! New keys and a new configuration on sixteen agents, followed to their end by `status` of
//! one of them alone, while another is down.

use std::time::{Duration, Instant};

use crate::support::{Agent, Pop, watchfire, write_secret};

const AGENTS: usize = 16;
const DOWN: usize = 7;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `status` says all of this, and nothing of a key that is `gone`.
fn wait_until_told(pop: &Pop, wanted: &[&str], gone: Option<&str>) {
    let until = Instant::now() + TIMEOUT;
    loop {
        let told = pop.agents[0].text(&["status"]);
        let is_gone = gone.is_none_or(|key| !told.contains(&format!("key {key}:")));
        if is_gone && wanted.iter().all(|it| told.contains(it)) {
            return;
        }
        assert!(Instant::now() < until, "{wanted:?} is not in\n{told}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Gives an agent a key file of its own, and has it read if it runs.
fn give(agent: &mut Agent, keys: &[&str]) {
    write_secret(&agent.home.join("pop.key"), keys.concat());
    if agent.is_running() {
        agent.reload();
    }
}

#[test]
fn a_rotation_and_a_new_configuration_are_followed_to_their_end() {
    let mut pop = Pop::new(AGENTS);
    let key = |id: &str| String::from_utf8(watchfire(&["key", "new", "--id", id]).stdout).unwrap();
    let (old, new) = (key("1"), key("2"));
    for agent in &mut pop.agents {
        agent.edit("../pop.key", "pop.key");
        give(agent, &[&old]);
        agent.start();
    }
    wait_until_told(
        &pop,
        &["key 1: used for encryption by 16 of 16 members, accepted by 16 of 16 members"],
        None,
    );

    // Each step is done when nobody is named any more. One dies after the first.
    for agent in &mut pop.agents[1..] {
        give(agent, &[&old, &new]);
    }
    let behind =
        "key 2: used for encryption by no member, accepted by 15 of 16 members (all except node-0)";
    wait_until_told(&pop, &[behind], None);
    give(&mut pop.agents[0], &[&old, &new]);
    wait_until_told(
        &pop,
        &["key 2: used for encryption by no member, accepted by 16 of 16 members"],
        None,
    );
    pop.agents[DOWN].kill();
    let dead = format!("node-{DOWN} is dead (last known key IDs: 1, 2)");
    wait_until_told(&pop, &[&dead], None);
    for (keys, gone) in [(&[&*new, &*old][..], None), (&[&*new], Some("1"))] {
        for (index, agent) in pop.agents.iter_mut().enumerate() {
            if index != DOWN {
                give(agent, keys);
            }
        }
        let all = "key 2: used for encryption by 15 of 15 members, accepted by 15 of 15 members";
        wait_until_told(&pop, &[all, &dead], gone);
    }

    // It is given the new file before it comes back, for its old key opens nowhere now.
    give(&mut pop.agents[DOWN], &[&new]);
    pop.agents[DOWN].start();
    wait_until_told(
        &pop,
        &["key 2: used for encryption by 16 of 16 members, accepted by 16 of 16 members"],
        None,
    );

    // The same for what is configured: who lacks it is named until it has it.
    let origins = "[[origin]]\nname = \"a\"\naddress = \"127.0.0.1:9\"\nkind = \"tcp\"\n";
    for (index, agent) in pop.agents.iter().enumerate() {
        if index != DOWN {
            agent.write_origins(origins);
        }
    }
    wait_until_told(
        &pop,
        &[
            "active on 15 of 16 members; 1 out of date",
            ": active on node-7\n",
        ],
        None,
    );
    pop.agents[DOWN].write_origins(origins);
    wait_until_told(&pop, &["active on 16 of 16 members\n"], None);
}

//! Servers that are absent from the POP, have its keys wrong, or duplicate a member's name.

use std::fs;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use crate::support::{Agent, Pop, scrape, watchfire, write_secret};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a stopped agent at a new address, with the name and the key of `original`. Its only seed
/// is `seed`.
pub(crate) fn clone_agent(original: &Agent, seed: &Agent) -> Pop {
    let pop = Pop::new(1);
    let clone = &pop.agents[0];
    clone.edit("node-0", &original.name);
    clone.edit("join = [", &format!("join = [\"{}\", ", seed.gossip));
    fs::copy(original.home.join("../pop.key"), pop.path().join("pop.key")).unwrap();
    pop
}

fn start_pop(count: usize) -> Pop {
    let mut pop = Pop::new(count);
    pop.start();
    pop.wait_until_converged([""; 0]);
    pop
}

/// Runs a subcommand that must succeed, and returns its warnings.
fn warnings_of(agent: &Agent, args: &[&str]) -> String {
    let output = agent.cli(args);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn an_override_warns_about_the_members_that_it_cannot_reach() {
    const COMMANDS: [&[&str]; 3] = [&["origin", "drain", "shop"], &["freeze"], &["unfreeze"]];
    let mut pop = Pop::new(4);
    pop.agents[0].start();
    for args in COMMANDS {
        assert!(warnings_of(&pop.agents[0], args).contains("no contact with another member"));
    }
    pop.agents[1..].iter_mut().for_each(Agent::start);
    pop.wait_until_converged([""; 0]);
    pop.agents[3].stop();
    pop.wait_until_converged([""; 0]);
    assert_eq!(warnings_of(&pop.agents[0], &["freeze"]), "");
    pop.agents[2].kill();
    pop.wait_until_converged([""; 0]);
    let dead = format!("until they return: node-2 ({});", pop.agents[2].gossip);
    for args in COMMANDS {
        assert!(warnings_of(&pop.agents[0], args).contains(&dead));
    }
    assert_eq!(
        warnings_of(&pop.agents[0], &["member", "forget", "node-2"]),
        ""
    );
    // An agent that is meant to run alone has nobody to miss.
    assert_eq!(warnings_of(&start_pop(1).agents[0], &["freeze"]), "");
}

#[test]
fn a_clone_is_reported_with_both_addresses_and_the_original_is_undisturbed() {
    let mut pop = Pop::new(2);
    let metrics = pop.agents[1].serve_metrics("");
    pop.start();
    pop.wait_until_converged([""; 0]);
    let (seed, original) = (&pop.agents[0], &pop.agents[1]);
    let epoch = original.status()["epoch"].clone();
    let mut second = clone_agent(original, seed);
    let clone = &mut second.agents[0];
    let text = format!(
        "two servers use the name \"node-1\": the member at {}, and the agent at {}",
        original.gossip, clone.gossip
    );
    let began = Instant::now();
    // The original would raise its epoch a second after the first start.
    while began.elapsed() < Duration::from_secs(3) {
        assert!(!clone.run_to_exit().status.success());
        std::thread::sleep(Duration::from_millis(500));
    }
    for agent in &pop.agents {
        agent.wait_for_log(&text, TIMEOUT);
        assert_eq!(agent.log().matches(&text).count(), 1);
        assert!(agent.text(&["status"]).contains(&text));
        assert!(agent.text(&["doctor"]).contains(&text));
    }
    let label = format!("other_address=\"{}\"}} 1", clone.gossip);
    assert!(scrape(metrics, "text/plain").contains(&label));
    assert_eq!(original.status()["epoch"], epoch);

    clone.edit("node-1", "node-2");
    clone.start();
    for agent in &pop.agents {
        agent.wait("the end of the report", TIMEOUT / 2, || {
            agent.status()["local"]["duplicate_names"].is_null()
        });
    }
}

#[test]
fn a_member_that_moves_to_a_new_address_is_no_duplicate() {
    let mut pop = start_pop(3);
    let mut moved = clone_agent(&pop.agents[2], &pop.agents[0]);
    pop.agents[2].kill();
    moved.start();
    let joined = format!("addr={}", moved.agents[0].gossip);
    for agent in &pop.agents[..2] {
        agent.wait_for_log(&joined, TIMEOUT);
    }
    for agent in pop.agents[..2].iter().chain(&moved.agents) {
        assert!(!agent.log().contains("two servers"), "{}", agent.log());
    }
}

#[test]
fn a_persisted_peer_is_not_contacted_after_it_has_left() {
    let mut pop = Pop::new(2);
    let (address, file) = (
        pop.agents[1].gossip,
        pop.agents[0].home.join("state/node-0.peers"),
    );
    pop.agents[0].edit(&format!(", \"{address}\""), "");
    pop.start();
    let is_persisted =
        || fs::read_to_string(&file).is_ok_and(|it| it.contains(&address.to_string()));
    pop.agents[0].wait("the persisted peer", TIMEOUT, is_persisted);
    pop.agents[0].stop();
    pop.agents[0].start();
    pop.wait_until_converged([""; 0]);
    pop.agents[1].stop();
    pop.wait_until_converged([""; 0]);
    let socket = UdpSocket::bind(address).unwrap();
    // An agent retries a seed every 10 s. Earlier datagrams may still be under way.
    let began = Instant::now();
    socket
        .set_read_timeout(Some(Duration::from_secs(11)))
        .unwrap();
    while socket.recv(&mut [0; 2_048]).is_ok() {
        assert!(
            began.elapsed() < Duration::from_secs(10),
            "the former member is still contacted"
        );
    }
    assert!(is_persisted(), "the POP may be stopping");
    pop.agents[0].cli_ok(&["member", "forget", "node-1"]);
    pop.agents[0].wait("the removal", TIMEOUT, || !is_persisted());
}

#[test]
fn the_senders_of_rejected_gossip_are_named() {
    let mut pop = Pop::new(3);
    for (agent, id) in pop.agents.iter().zip(["1", "1", "2"]) {
        agent.edit("../pop.key", "own.key");
        write_secret(
            &agent.home.join("own.key"),
            watchfire(&["key", "new", "--id", id]).stdout,
        );
    }
    pop.start();
    for (sender, reason) in pop.agents[1..].iter().zip(["forged", "unknown_key"]) {
        let (agent, address) = (&pop.agents[0], sender.gossip);
        agent.wait_for_log(&format!("senders=\"{address}\""), TIMEOUT * 2);
        let findings = agent.text(&["doctor", "--pop"]);
        assert!(
            findings.contains(&format!("{address} ({reason}, ")),
            "{findings}"
        );
    }
}

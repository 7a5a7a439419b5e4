//! Provokes the alerts whose causes need a firewall or an interface, in a private network.

use std::process::Command;

use watchfire_table::TableVerdict::Up;
use watchfire_testkit::{has_program, has_root, in_sandbox_with_io_uring, program, run_ok};

use super::{FaultyPop, Prometheus, TIMEOUT, origin};
use crate::support::origin::{Origin, Reply};
use crate::support::{Agent, free_addresses};

/// The alerts that this module provokes, each with the label of its POP.
pub(super) const ALERTS: [(&str, &str); 3] = [
    ("WatchfireHostFault", "unplugged"),
    ("WatchfireNotAdmitted", "unadmitted"),
    ("WatchfireVerdictsStalled", "stalled"),
];

/// Makes the datagrams of `agent` come from another address than it advertises.
fn translate_source(agent: &Agent) {
    let (own, other) = (agent.gossip.ip(), free_addresses(1)[0].ip());
    let port = agent.gossip.port();
    run_ok(Command::new(program("nft")).arg(format!(
        "add table ip host; add chain ip host out {{ type filter hook output priority 0; }}; \
         add rule ip host out ip saddr {own} udp sport {port} ip saddr set {other}; \
         add rule ip host out ip daddr {other} udp dport {port} ip daddr set {own}"
    )));
}

/// Starts an agent whose origin lies behind an interface without a carrier.
fn unplugged() -> FaultyPop {
    let script = "ip link add near type veth peer name far
                  ip address add 192.0.2.1/24 dev near; ip link set near up";
    run_ok(Command::new("sh").args(["-ec", script]));
    let trouble = FaultyPop::new("unplugged", 1);
    let agent = &trouble.pop.agents[0];
    agent.edit("allow = [", "allow = [\"192.0.2.0/24\", ");
    agent.write_origins(&origin("one", "192.0.2.2:80", ""));
    trouble.start()
}

/// Starts an agent whose seed replies from another address.
fn unadmitted() -> FaultyPop {
    let trouble = FaultyPop::new("unadmitted", 2);
    translate_source(&trouble.pop.agents[0]);
    trouble.start()
}

/// Starts two agents, of which one changes its source address after they have converged.
fn stalled(server: &Origin) -> FaultyPop {
    let mut trouble = FaultyPop::new("stalled", 2);
    trouble.pop.start_with(&origin("one", server.addr, ""));
    trouble.pop.wait_until_converged(["one"]);
    trouble.pop.wait_for(Up, 1, TIMEOUT);
    translate_source(&trouble.pop.agents[0]);
    trouble
}

#[test]
fn a_fault_of_the_servers_network_fires_its_alert() {
    if !has_program("prometheus") || !has_program("nft") || !has_root("rewrite packets") {
        return;
    }
    // This sandbox has no user namespace, in which the kernel may refuse to rewrite packets.
    in_sandbox_with_io_uring(|| {
        let server = Origin::new("127.0.0.1", |_| Reply::Status(200));
        let all = [unplugged(), unadmitted(), stalled(&server)];
        let folder = tempfile::tempdir().unwrap();
        let prometheus = Prometheus::start(folder.path(), &all);
        for (alert, label) in ALERTS {
            let trouble = all.iter().find(|it| it.label == label).unwrap();
            trouble.pop.agents[0].wait(alert, TIMEOUT, || {
                let answer = prometheus.ask("alerts");
                answer["alerts"].as_array().into_iter().flatten().any(|it| {
                    let labels = &it["labels"];
                    it["state"] == "firing"
                        && labels["alertname"] == alert
                        && labels["pop"] == label
                })
            });
        }
    });
}

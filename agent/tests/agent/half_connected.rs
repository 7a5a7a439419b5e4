//! Tests agents whose gossip passes only in part.

use std::fs;
use std::process::Command;
use std::time::Duration;

use watchfire_table::TableVerdict::Up;
use watchfire_testkit::{has_program, in_sandbox, program, run_ok};

use crate::support::{Pop, farm_origins, scrape, start_farm};

/// The verdicts of this many origins do not fit into the datagrams of one reply.
const ORIGINS: u32 = 400;

/// An agent that runs behind schedule waits up to a minute for a transfer.
const TIMEOUT: Duration = Duration::from_secs(90);

fn nft(rules: &str) {
    run_ok(Command::new(program("nft")).arg(rules));
}

#[test]
fn a_restarted_agent_without_tcp_probes_for_itself_and_names_the_port() {
    if !has_program("nft") {
        return;
    }
    in_sandbox(|| {
        let (farm, mut pop) = (start_farm(ORIGINS), Pop::new(2));
        let metrics = pop.agents[0].serve_metrics("");
        pop.start_with(&farm_origins(&farm, ORIGINS, "o", "interval = \"3s\"\n"));
        pop.wait_for(Up, ORIGINS as usize, TIMEOUT);
        let (name, peer) = (pop.agents[1].name.clone(), pop.agents[1].gossip);
        let agent = &mut pop.agents[0];
        assert!(
            agent
                .text(&["doctor", "--pop"])
                .contains("accepts TCP connections")
        );

        nft(&format!(
            "add table inet host; add chain inet host in {{ type filter hook input priority 0; }}; \
             add rule inet host in ip daddr {} tcp dport {} drop",
            peer.ip(),
            peer.port()
        ));
        agent.stop();
        fs::remove_file(agent.table()).unwrap();
        agent.start();
        let stall = format!("TCP connections to {name} ({peer}) get no reply");
        agent.wait_for_log(&stall, TIMEOUT);
        agent.wait("private verdicts", TIMEOUT, || {
            agent.count(Up) == ORIGINS as usize
        });
        let status = agent.status();
        let private = status["local"]["checks_probed_privately"].as_u64().unwrap();
        assert!(
            private > 0
                && private + status["checks_probed"].as_u64().unwrap() == u64::from(ORIGINS)
        );
        assert!(
            agent
                .text(&["status"])
                .contains(&format!("STALLED: {stall}"))
        );
        let doctor = agent.text(&["doctor", "--pop"]);
        assert!(
            doctor.contains(&stall) && doctor.contains("1 of 1 other member fail"),
            "{doctor}"
        );
        let series = format!("cause=\"transfer_stalled\",member=\"{name}\",address=\"{peer}\"}} 1");
        assert!(scrape(metrics, "text/plain").contains(&series));

        nft("delete table inet host");
        agent.wait_for_log("gossip with the other members works again", TIMEOUT);
        agent.wait("the end of the private probes", TIMEOUT, || {
            agent.status()["local"]["checks_probed_privately"] == 0
        });
    });
}

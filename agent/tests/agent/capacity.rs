//! Agents that have more checks than they can probe.

use std::thread::sleep;
use std::time::{Duration, Instant};

use watchfire_table::TableVerdict::Up;

use crate::support::origin::{Origin, Reply};
use crate::support::{Agent, Pop};

const CHECKS: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(90);
const WARNING: &str = "is over capacity and stretches all probe intervals";

/// Configures `agents` with 64 probes per second, of which each can send at most 6.
///
/// A check whose probe has used half of its timeout gets a concurrency slot last, and would be
/// skipped here. The long timeout keeps a stall of the test's origin from causing that.
pub(crate) fn exceed_capacity(agents: &[Agent]) {
    let server = Origin::new("127.0.0.1", |_| {
        sleep(Duration::from_millis(330));
        Reply::Status(200)
    });
    let origin = |n| {
        format!(
            "[[origin]]\nname = \"o{n}\"\naddress = \"{}\"\npath = \"/{n}\"\n\
             interval = \"1s\"\ntimeout = \"30s\"\n",
            server.addr
        )
    };
    let origins: String = (0..CHECKS).map(origin).collect();
    for agent in agents {
        agent.edit("[probe]", "[probe]\nin_flight_max = 2");
        agent.write_origins(&origins);
    }
}

#[test]
fn agents_over_capacity_warn_once_and_keep_all_verdicts() {
    let mut pop = Pop::new(2);
    exceed_capacity(&pop.agents);
    for agent in &mut pop.agents {
        agent.start();
    }
    let deadline = Instant::now() + TIMEOUT;
    for agent in &pop.agents {
        while !agent.log().contains(WARNING) {
            assert!(Instant::now() < deadline, "{}", agent.log());
            sleep(Duration::from_millis(200));
        }
    }
    pop.wait_for(Up, CHECKS, TIMEOUT);
    for agent in &pop.agents {
        assert_eq!(agent.log().matches(WARNING).count(), 1);
        let text = String::from_utf8(agent.cli(&["status"]).stdout).unwrap();
        assert!(text.contains("OVER CAPACITY"), "{text}");
        let json = agent.cli(&["status", "--json"]).stdout;
        let status: serde_json::Value = serde_json::from_slice(&json).unwrap();
        assert!(
            status["interval_stretch_percent"].as_u64() > Some(200),
            "{status}"
        );
        for counter in ["checks_unmeasurable", "checks_given_away", "weak_slots"] {
            assert_eq!(status["counters"][counter], 0, "{counter}: {status}");
        }
    }
}

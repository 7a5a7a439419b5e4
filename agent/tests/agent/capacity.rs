//! Agents that have more checks than they can probe.

use std::thread::sleep;
use std::time::Duration;

use watchfire_table::TableVerdict::Up;

use crate::support::origin::{Origin, Reply};
use crate::support::{Agent, Pop, path_origins};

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
    let timing = "interval = \"1s\"\ntimeout = \"30s\"";
    let origins = path_origins(server.addr, CHECKS, "o", timing);
    for agent in agents {
        agent.edit("[probe]", "[probe]\nin_flight_max = 2");
        agent.write_origins(&origins);
    }
}

#[test]
fn agents_over_capacity_warn_once_and_keep_all_verdicts() {
    let mut pop = Pop::new(2);
    exceed_capacity(&pop.agents);
    pop.start();
    pop.agents[0].wait("both warnings", TIMEOUT, || {
        pop.agents.iter().all(|it| it.log().contains(WARNING))
    });
    pop.wait_for(Up, CHECKS, TIMEOUT);
    for agent in &pop.agents {
        assert_eq!(agent.log().matches(WARNING).count(), 1);
        let text = agent.text(&["status"]);
        assert!(text.contains("OVER CAPACITY"), "{text}");
        let status = agent.status();
        assert!(
            status["interval_stretch_percent"].as_u64() > Some(200),
            "{status}"
        );
        for counter in ["checks_unmeasurable", "checks_given_away", "weak_slots"] {
            assert_eq!(status["counters"][counter], 0, "{counter}: {status}");
        }
    }
}

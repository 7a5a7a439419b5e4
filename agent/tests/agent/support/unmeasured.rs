//! Provides an origin that one agent of a POP on loopback cannot probe.

use super::Pop;
use super::origin::{Origin, Reply};

/// Starts an origin on `::1`, and configures `pop` so that only the probes of its first agent are not measured.
pub(crate) fn start_unmeasured_origin(pop: &Pop) -> Origin {
    for agent in &pop.agents {
        agent.edit("allow = [", "allow = [\"::1/128\", ");
    }
    // A socket can bind to this address, but cannot connect from it to an IPv6 address.
    let source = "[probe]\nsource_addresses = [\"::ffff:127.0.0.1\"]\n";
    pop.agents[0].edit("[probe]\n", source);
    Origin::new("::1", |_| Reply::Status(200))
}

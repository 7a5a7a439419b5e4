//! Refuses a run that cannot fit into the machine's memory, because exhausting it can hang the machine.

use anyhow::{Result, bail};

use crate::scenario::PopSpec;

/// The memory of an agent without origins, in bytes. Agents share the pages of their program.
const AGENT_BYTES: usize = 12_000_000;
/// The memory per origin and agent, including the table, in bytes.
const ORIGIN_BYTES: usize = 1_400;
/// The additional memory per origin and agent if the origin has a DNS name, in bytes.
const NAME_BYTES: usize = 1_500;
/// The memory per origins file and agent, in bytes.
const FILE_BYTES: usize = 2_500;

/// Fails if the agents of `pop` need more than `available_bytes`.
pub(crate) fn require_room(pop: &PopSpec, available_bytes: usize) -> Result<()> {
    let origin_bytes = ORIGIN_BYTES + usize::from(pop.names.is_some()) * NAME_BYTES;
    let agent_bytes = AGENT_BYTES + pop.checks * origin_bytes + pop.files.unwrap_or(1) * FILE_BYTES;
    if pop.agents * agent_bytes > available_bytes {
        bail!(
            "{} agents with {} checks need about {} MB of memory, but only {} MB are available: \
             pass `--agents {}`, or fewer checks",
            pop.agents,
            pop.checks,
            pop.agents * agent_bytes / 1_000_000,
            available_bytes / 1_000_000,
            (available_bytes / agent_bytes).max(1)
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    #[test]
    fn a_run_that_cannot_fit_is_refused_with_a_size_that_fits() {
        let mut pop = Scenario::load("full-size").unwrap().pop;
        assert!(require_room(&pop, 23_000_000_000).is_ok());
        let error = require_room(&pop, 8_000_000_000).unwrap_err().to_string();
        let agents = error
            .split(['`', ' '])
            .skip_while(|it| *it != "--agents")
            .nth(1);
        pop.agents = agents.unwrap().parse().unwrap();
        assert!(pop.agents > 16 && require_room(&pop, 8_000_000_000).is_ok());
    }
}

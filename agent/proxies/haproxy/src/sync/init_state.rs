//! Repairs the servers that `enable health` has broken.
//!
//! If a server has `init-state`, that command prepares the initial state without applying it. Round robin
//! then drops a server that is up, and a server that is down never returns. The runtime API does not show
//! the keyword, but the command also resets the counter for `rise` and `fall`.

use std::collections::{BTreeSet, HashMap};

use super::error::SocketError;
use super::servers::{self, Health, Server};
use super::socket::Session;

/// The first version of HAProxy that has `init-state`.
const FIRST_VERSION: (u32, u32) = (3, 1);

/// Executes `commands`, which enable the checks of `enabled`, and returns their responses.
pub(super) fn execute_and_repair(
    session: &mut Session<'_>,
    commands: &[String],
    enabled: &[&Server],
) -> Result<Vec<String>, SocketError> {
    if enabled.is_empty() || session.version < FIRST_VERSION {
        return session.execute(commands);
    }
    let backends = BTreeSet::from_iter(enabled.iter().map(|server| server.backend()));
    let reads = Vec::from_iter(backends.into_iter().map(servers::command_for));
    let parse = |responses: Vec<String>| -> HashMap<String, Server> {
        let servers = responses
            .iter()
            .flat_map(|text| servers::parse(text))
            .flatten();
        servers.map(|server| (server.id.clone(), server)).collect()
    };
    let before = parse(session.execute(&reads)?);
    let mut responses = session.execute(&[commands, &reads].concat())?;
    let after = parse(responses.split_off(commands.len()));
    for server in enabled {
        if let (Some(before), Some(after)) = (before.get(&server.id), after.get(&server.id))
            && may_be_broken(before, after)
        {
            repair(session, after)?;
        }
    }
    Ok(responses)
}

fn may_be_broken(before: &Server, after: &Server) -> bool {
    match (before.health, after.health) {
        // A failed probe also lowers the counter, but it changes the status.
        (Health::Up, Health::Up) => {
            after.last_probe.credit < before.last_probe.credit
                && after.last_probe.status == before.last_probe.status
        }
        _ => true,
    }
}

/// Makes HAProxy apply the state that it reports for `server`.
fn repair(session: &mut Session<'_>, server: &Server) -> Result<(), SocketError> {
    let states: &[Health] = match server.health {
        _ if server.in_maintenance => return Ok(()),
        Health::Down if server.last_probe.credit == 0 => return Ok(()),
        Health::Down => &[Health::Down],
        Health::Stopping => &[Health::Stopping],
        // Only a real change of state returns the server to the round robin.
        Health::Up => &[Health::Up, Health::Stopping, Health::Up],
    };
    let command = |state: &Health| format!("set server {} health {}", server.id, state.as_str());
    session.execute(&Vec::from_iter(states.iter().map(command)))?;
    Ok(())
}

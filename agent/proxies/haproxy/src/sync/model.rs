//! Runs the planner against a modelled HAProxy, for the simulator. This is not a stable API.

use std::net::SocketAddr;

use watchfire_table::ServerMatch;

use super::plan::{Action, Planner};
use super::servers::{Check, Health, Server};
use super::target::{Found, Rule};

/// A server that has its own check.
#[derive(Clone, Debug)]
pub struct ModelledServer {
    pub backend: String,
    pub name: String,
    pub address: String,
    pub is_up: bool,
    pub is_check_enabled: bool,
}

impl ModelledServer {
    pub fn new(backend: String, name: String, address: SocketAddr) -> Self {
        let address = address.to_string();
        Self {
            backend,
            name,
            address,
            is_up: true,
            is_check_enabled: true,
        }
    }

    pub fn describe(&self) -> watchfire_table::Server<'_> {
        let [pool, name, address] = [&self.backend, &self.name, &self.address];
        watchfire_table::Server::new(pool.as_bytes(), name.as_bytes(), address.as_bytes())
    }
}

/// The effect of a runtime API command.
#[derive(Clone, Copy, Debug)]
pub enum Change {
    Health { is_up: bool },
    Check { is_enabled: bool },
}

/// The sync process with its default options.
#[derive(Debug, Default)]
pub struct ModelledSync(Planner);

impl ModelledSync {
    /// Returns the changes that apply the table to `servers`, each with the server's index.
    pub fn plan(
        &mut self,
        servers: &[ModelledServer],
        find: impl Fn(&watchfire_table::Server<'_>) -> Option<ServerMatch>,
    ) -> Vec<(usize, Change)> {
        let read = |it: &ModelledServer| {
            let mut server = Server::new(&it.backend, &it.name);
            server.address.clone_from(&it.address);
            server.health = if it.is_up { Health::Up } else { Health::Down };
            server.check = if it.is_check_enabled {
                Check::Enabled
            } else {
                Check::Disabled
            };
            server
        };
        self.0.load(servers.iter().map(read).collect(), false);
        let rule = Rule {
            stale_down_yields: true,
            ..Rule::default()
        };
        let commands = self
            .0
            .plan(|_| rule, |server| find(&server.describe()).map(Found::from));
        let changes = commands.into_iter().map(|command| {
            let change = match command.action {
                Action::SetHealth(health) => Change::Health {
                    is_up: health == Health::Up,
                },
                action => Change::Check {
                    is_enabled: action == Action::EnableCheck,
                },
            };
            (command.index, change)
        });
        changes.collect()
    }
}

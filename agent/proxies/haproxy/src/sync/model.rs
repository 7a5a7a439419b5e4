//! Runs the planner against a modelled HAProxy, for the simulator. This is not a stable API.

use std::collections::BTreeSet;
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
pub struct ModelledSync(State);

#[derive(Debug, Default)]
struct State {
    planner: Planner,
    /// The indexes of the servers in the state `NOLB`.
    stopping: BTreeSet<usize>,
}

impl ModelledSync {
    pub const fn set_time(&mut self, now_ms: u64) {
        self.0.planner.authority.now_ms = now_ms;
    }

    /// Returns whether the server at `index` is up, but receives no new clients.
    pub fn is_stopping(&self, index: usize) -> bool {
        self.0.stopping.contains(&index)
    }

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
        let mut servers = Vec::from_iter(servers.iter().map(read));
        // The server's own check ends that state.
        self.0.stopping.retain(|&index| {
            servers.get(index).is_some_and(|server| {
                server.health == Health::Up && server.check == Check::Disabled
            })
        });
        self.0
            .stopping
            .iter()
            .for_each(|&index| servers[index].health = Health::Stopping);
        self.0.planner.load(servers, false);
        let rule = Rule {
            stale_down_yields: true,
            ..Rule::default()
        };
        let commands = self
            .0
            .planner
            .plan(|_| rule, |server| find(&server.describe()).map(Found::from));
        let changes = commands.into_iter().map(|command| {
            self.0.stopping.remove(&command.index);
            self.0.stopping.extend(
                (command.action == Action::SetHealth(Health::Stopping)).then_some(command.index),
            );
            let change = match command.action {
                Action::SetHealth(health) => Change::Health {
                    is_up: health != Health::Down,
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

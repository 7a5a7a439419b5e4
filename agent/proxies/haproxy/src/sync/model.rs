//! Runs the planner against a modelled HAProxy, for the simulator. This is not a stable API.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use watchfire_table::arbiter::Found;
use watchfire_table::{PoolRule, TryState};

use super::plan::{Action, Planner};
use super::servers::{Check, Health, LastProbe, Server};

/// A server that has its own check.
#[derive(Clone, Debug)]
pub struct ModelledServer {
    pub backend: String,
    pub name: String,
    pub address: String,
}

impl ModelledServer {
    pub fn new(backend: String, name: String, address: SocketAddr) -> Self {
        let address = address.to_string();
        Self {
            backend,
            name,
            address,
        }
    }

    pub fn describe(&self) -> watchfire_table::Server<'_> {
        let [pool, name, address] = [&self.backend, &self.name, &self.address];
        watchfire_table::Server::new(pool.as_bytes(), name.as_bytes(), address.as_bytes())
    }
}

/// The state of a server and its check, as `show servers state` reports it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading {
    pub is_up: bool,
    pub is_check_enabled: bool,
    pub is_probing: bool,
    /// Whether the last probe passed.
    pub last_result: Option<bool>,
    /// The counter for `rise` and `fall`.
    pub credit: u32,
}

/// The backends that one step of the sync process reads and plans.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    All,
    /// Those for which a decision waits.
    Due,
}

/// The effect of a runtime API command.
#[derive(Clone, Copy, Debug)]
pub enum Change {
    Health { is_up: bool },
    Check { is_enabled: bool },
}

/// The sync process with its default options.
#[derive(Debug, Default)]
pub struct ModelledSync {
    planner: Planner,
    /// The indexes of the servers in the state `NOLB`.
    stopping: BTreeSet<usize>,
}

impl ModelledSync {
    pub const fn set_time(&mut self, now_ms: u64) {
        self.planner.authority.now_ms = now_ms;
    }

    /// Returns whether the server at `index` is up, but receives no new clients.
    pub fn is_stopping(&self, index: usize) -> bool {
        self.stopping.contains(&index)
    }

    /// Returns the changes for the backends in `scope`, each with the server's index. `read` returns
    /// the state of the server at an index.
    pub fn step(
        &mut self,
        scope: Scope,
        servers: &[ModelledServer],
        read: impl Fn(usize) -> Reading,
        find: impl Fn(&watchfire_table::Server<'_>) -> Option<Found>,
    ) -> Vec<(usize, Change)> {
        let Self { planner, stopping } = self;
        let mut list = |index: usize| {
            let mut server = list_server(&servers[index], read(index));
            // The server's own check ends the state `NOLB`.
            if server.health != Health::Up || server.check != Check::Disabled {
                stopping.remove(&index);
            } else if stopping.contains(&index) {
                server.health = Health::Stopping;
            }
            server
        };
        let mut due = BTreeSet::new();
        if scope == Scope::All {
            planner.load((0..servers.len()).map(&mut list).collect(), false);
        }
        for (backend, name) in planner.due_backends() {
            let indexes = (0..servers.len()).filter(|&index| servers[index].backend == name);
            planner.update_backend(backend, indexes.map(&mut list).collect());
            due.insert(backend);
        }
        if scope == Scope::Due && due.is_empty() {
            return Vec::new();
        }
        let rule = PoolRule::default();
        let includes = |backend| scope == Scope::All || due.contains(&backend);
        let commands = planner.plan_backends(
            includes,
            |_| rule,
            |server| find(&server.describe()),
            |_| TryState::Normal,
        );
        let changes = commands.into_iter().map(|command| {
            planner.record_response(command, "");
            match command.action {
                Action::SetHealth(Health::Stopping) => stopping.insert(command.index),
                _ => stopping.remove(&command.index),
            };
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

fn list_server(names: &ModelledServer, reading: Reading) -> Server {
    const L7OK: u16 = 15;
    const L7STS: u16 = 17;
    let mut server = Server::new(&names.backend, &names.name);
    server.address.clone_from(&names.address);
    server.health = if reading.is_up {
        Health::Up
    } else {
        Health::Down
    };
    server.check = if reading.is_check_enabled {
        Check::Enabled
    } else {
        Check::Disabled
    };
    server.is_probing = reading.is_probing;
    server.last_probe = LastProbe {
        status: match reading.last_result {
            Some(true) => L7OK,
            Some(false) => L7STS,
            None => 0,
        },
        credit: reading.credit,
    };
    server
}

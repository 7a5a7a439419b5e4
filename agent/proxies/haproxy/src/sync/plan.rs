//! Decides which commands bring HAProxy's servers into line with the table. This module does no IO.

use std::collections::{BTreeSet, HashMap, HashSet};

use watchfire_table::{
    Entry, Flags, Freshness, Lookup, PoolRule, TableVerdict, Usage, WhenStale, rule,
};

use super::servers::{Check, Health, Server};

#[cfg(test)]
mod tests;

/// HAProxy's response to `set server ... health` for a server with the keyword `track`.
const TRACKING_RESPONSE: &str = "cannot change health on a tracking server";

/// A substitute table entry for a server that HAProxy itself marked down, so that the server counts
/// as failed when the backend's panic threshold is evaluated.
const FAILED: Lookup = Lookup::Found {
    freshness: Freshness {
        age_ns: 0,
        fresh: true,
    },
    entry: Entry {
        verdict: TableVerdict::Down,
        flags: Flags::NONE,
        reason: watchfire_table::Cause::from_code(0),
        since_ms: 0,
        latency_us: 0,
        owner: None,
    },
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    SetHealth(Health),
    DisableCheck,
    EnableCheck,
}

/// An action for the server at `index`. It is valid until the next [`Planner::load`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Command {
    index: usize,
    pub(super) action: Action,
}

/// The changes to revert when Watchfire stops controlling a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Claim {
    #[default]
    None,
    /// Watchfire has only disabled HAProxy's health check, and must enable it again. The server's
    /// health is still the result of that check.
    Check,
    CheckAndHealth,
}

/// The reason why Watchfire cannot change the state of an HAProxy server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    /// The name is invalid, or the backend has two servers of this name.
    Name,
    Tracking,
    /// HAProxy rejected a command. It is retried after the next [`Planner::load`].
    Rejected,
}

/// The planner's own state for a server, in addition to the state that HAProxy reports.
#[derive(Clone, Copy, Debug, Default)]
struct ServerState {
    claim: Claim,
    obstacle: Option<Obstacle>,
    is_matched: bool,
    is_in_panic: bool,
}

/// The last known state of HAProxy's servers, and the changes that Watchfire has made to them.
#[derive(Debug, Default)]
pub(super) struct Planner {
    servers: Vec<Server>,
    states: Vec<ServerState>,
    /// The servers that an earlier sync process changed, according to the state file. The first
    /// [`Planner::load`] clears the list.
    inherited: Vec<String>,
    claims_changed: bool,
}

impl Planner {
    /// Creates a planner. `claimed` lists the servers that an earlier process changed. The planner
    /// undoes those changes unless the server matches an origin.
    pub(super) fn new(claimed: Vec<String>) -> Self {
        Self {
            inherited: claimed,
            ..Self::default()
        }
    }

    pub(super) fn server_count(&self) -> usize {
        self.servers.len()
    }

    /// Replaces the known HAProxy state with `servers`. The record of Watchfire's changes is kept
    /// across an HAProxy reload, because `load-server-state-from-file` carries those changes over
    /// to the new process.
    pub(super) fn load(&mut self, servers: Vec<Server>, is_new_process: bool) {
        let same_ids = (self.servers.iter().map(|it| &it.id)).eq(servers.iter().map(|it| &it.id));
        if !same_ids {
            self.states = self.carry_over_states(&servers);
            self.claims_changed = true;
        }
        self.inherited.clear();
        self.servers = servers;
        for state in &mut self.states {
            state.obstacle.take_if(|obstacle| match obstacle {
                Obstacle::Name => false,
                Obstacle::Tracking => is_new_process,
                Obstacle::Rejected => true,
            });
        }
    }

    /// Returns the planner's state for each of `servers`, carried over from the known server with
    /// the same name.
    fn carry_over_states(&self, servers: &[Server]) -> Vec<ServerState> {
        let inherited = ServerState {
            claim: Claim::CheckAndHealth,
            ..ServerState::default()
        };
        let known: HashMap<_, _> = (self.inherited.iter().map(|id| (id, inherited)))
            .chain(self.entries().map(|(server, state)| (&server.id, state)))
            .collect();
        let mut seen = HashSet::with_capacity(servers.len());
        let ids = servers.iter().map(|server| &server.id);
        let duplicates: HashSet<_> = ids.filter(|id| !seen.insert(*id)).collect();
        let state_of = |server: &Server| {
            let mut state = known.get(&server.id).copied().unwrap_or_default();
            state.obstacle.take_if(|it| *it == Obstacle::Name);
            if !server.has_valid_name() || duplicates.contains(&server.id) {
                state.obstacle = Some(Obstacle::Name);
            }
            state
        };
        servers.iter().map(state_of).collect()
    }

    /// Returns the commands that make HAProxy's server states match the table. `find` looks up the
    /// table entry for a server. If `find` always returns `None`, the commands undo all of
    /// Watchfire's changes.
    pub(super) fn plan(
        &mut self,
        rule: &PoolRule,
        mut find: impl FnMut(&Server) -> Option<Lookup>,
    ) -> Vec<Command> {
        let mut steps = Vec::new();
        let mut pool = Pool::default();
        let mut index = 0;
        for servers in self.servers.chunk_by(|a, b| a.backend() == b.backend()) {
            let states = &mut self.states[index..][..servers.len()];
            pool.evaluate(servers, states, rule, &mut find);
            for ((server, state), target) in servers.iter().zip(states).zip(&pool.targets) {
                let was_claimed = state.claim != Claim::None;
                let actions = match *target {
                    _ if state.obstacle.is_some() => [None, None],
                    Some(health) => plan_health_change(server, state, health),
                    None => plan_release(server, state),
                };
                self.claims_changed |= was_claimed != (state.claim != Claim::None);
                if actions[0].is_some() || actions[1].is_some() {
                    // Servers go up before others go down, so that no backend is empty in between.
                    // Changes of health precede the bulk of commands that only switch a check.
                    let health = target.unwrap_or(Health::Up);
                    steps.push(((health == server.health, health), index, actions));
                }
                index += 1;
            }
        }
        steps.sort_by_key(|(priority, ..)| *priority);
        let commands = steps.into_iter().flat_map(|(_, index, actions)| {
            let actions = actions.into_iter().flatten();
            actions.map(move |action| Command { index, action })
        });
        commands.collect()
    }

    /// Formats `command` for HAProxy's runtime API, without a trailing newline.
    pub(super) fn command_line(&self, command: Command) -> String {
        let id = self.server_id(command);
        match command.action {
            Action::SetHealth(health) => format!("set server {id} health {}", health.as_str()),
            Action::DisableCheck => format!("disable health {id}"),
            Action::EnableCheck => format!("enable health {id}"),
        }
    }

    pub(super) fn server_id(&self, command: Command) -> &str {
        &self.servers[command.index].id
    }

    /// Records HAProxy's `response` to `command`.
    pub(super) fn record_response(&mut self, command: Command, response: &str) -> Outcome {
        let server = &mut self.servers[command.index];
        let state = &mut self.states[command.index];
        if response.starts_with(TRACKING_RESPONSE) {
            (state.obstacle, state.claim) = (Some(Obstacle::Tracking), Claim::None);
            self.claims_changed = true;
            return Outcome::Unchanged;
        }
        if !response.trim().is_empty() {
            state.obstacle = Some(Obstacle::Rejected);
            return Outcome::Rejected;
        }
        match command.action {
            Action::SetHealth(health) if health == server.health => return Outcome::Unchanged,
            Action::SetHealth(health) => server.health = health,
            Action::DisableCheck => server.check = Check::Disabled,
            Action::EnableCheck => server.check = Check::Enabled,
        }
        Outcome::Changed
    }

    /// Returns `true` if [`Planner::claimed_server_ids`] may have changed since the last call.
    pub(super) fn take_claims_changed(&mut self) -> bool {
        std::mem::take(&mut self.claims_changed)
    }

    /// Returns the IDs of the servers that Watchfire may have changed and must eventually restore.
    pub(super) fn claimed_server_ids(&self) -> Vec<&str> {
        let mut ids = self.ids_where(|_, state| state.claim != Claim::None);
        ids.extend(self.inherited.iter().map(String::as_str));
        ids
    }

    pub(super) fn unmatched_server_ids(&self) -> Vec<&str> {
        self.ids_where(|server, state| !state.is_matched && !server.is_empty_slot())
    }

    /// Returns the servers that match an origin, but whose health cannot be set.
    pub(super) fn skipped_server_ids(&self) -> Vec<&str> {
        self.ids_where(|server, state| {
            let is_permanent = matches!(state.obstacle, Some(Obstacle::Name | Obstacle::Tracking));
            state.is_matched && (is_permanent || server.has_agent_check)
        })
    }

    pub(super) fn backends_in_panic(&self) -> Vec<&str> {
        let servers = self.entries().filter(|(_, state)| state.is_in_panic);
        let mut backends: Vec<_> = servers.map(|(server, _)| server.backend()).collect();
        backends.dedup();
        backends
    }

    /// Returns the `backend/server` IDs in `ids` that HAProxy has no server for.
    pub(super) fn filter_unknown_ids<'a>(
        &self,
        ids: impl Iterator<Item = &'a str>,
    ) -> Vec<&'a str> {
        let mut ids: BTreeSet<_> = ids.collect();
        for server in &self.servers {
            ids.remove(server.id.as_str());
        }
        ids.into_iter().collect()
    }

    fn ids_where(&self, condition: impl Fn(&Server, ServerState) -> bool) -> Vec<&str> {
        let entries = self.entries().filter(|(server, it)| condition(server, *it));
        entries.map(|(server, _)| server.id.as_str()).collect()
    }

    fn entries(&self) -> impl Iterator<Item = (&Server, ServerState)> {
        self.servers.iter().zip(self.states.iter().copied())
    }
}

/// Whether HAProxy rejected a command, and otherwise whether the command changed the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Changed,
    Unchanged,
    Rejected,
}

/// Scratch buffers for computing the target health of one backend's servers. They are reused for
/// each backend.
#[derive(Default)]
struct Pool {
    /// The health to set for each server, or `None` to leave the server to HAProxy.
    targets: Vec<Option<Health>>,
    /// The index and the table entry of each server that counts towards the backend's panic
    /// threshold.
    members: Vec<(usize, Option<Lookup>)>,
    usages: Vec<Usage>,
}

impl Pool {
    fn evaluate(
        &mut self,
        servers: &[Server],
        states: &mut [ServerState],
        rule: &PoolRule,
        find: &mut impl FnMut(&Server) -> Option<Lookup>,
    ) {
        self.targets.clear();
        self.members.clear();
        for (index, (server, state)) in servers.iter().zip(&mut *states).enumerate() {
            let found = (!server.is_empty_slot()).then(|| find(server)).flatten();
            state.is_matched = found.is_some();
            let is_controlled = state.obstacle.is_none()
                && !server.has_agent_check
                && found.is_some_and(|found| overrides_haproxy_check(&found, rule.when_stale));
            // A server that is outside the pool keeps this target, which ignores the panic rule.
            let target = is_controlled
                .then(|| health_for_usage(rule::usage(found.as_ref(), rule.when_stale)));
            self.targets.push(target);
            if !server.in_maintenance && !server.is_drained {
                let stays_out = !is_controlled
                    && server.health != Health::Up
                    && !needs_health_restored(server, state);
                self.members
                    .push((index, if stays_out { Some(FAILED) } else { found }));
            }
        }
        self.usages.resize(self.members.len(), Usage::Use);
        let is_in_panic = rule::pool(rule, |at| self.members[at].1, &mut self.usages);
        let mut controls_any = false;
        for ((index, _), usage) in self.members.iter().zip(&self.usages) {
            if let Some(target) = &mut self.targets[*index] {
                *target = health_for_usage(*usage);
                controls_any = true;
            }
        }
        for state in states {
            state.is_in_panic = is_in_panic && controls_any;
        }
    }
}

const fn health_for_usage(usage: Usage) -> Health {
    match usage {
        Usage::Use => Health::Up,
        Usage::TryLast => Health::Stopping,
        Usage::DoNotUse => Health::Down,
    }
}

/// Returns `true` if the table entry `found` takes precedence over HAProxy's own health check.
/// Returns `false` if the entry permits requests only because the origin has no current verdict.
fn overrides_haproxy_check(found: &Lookup, when_stale: WhenStale) -> bool {
    let Some(entry) = found.entry() else {
        return true;
    };
    let is_measured = found.freshness().fresh && entry.verdict != TableVerdict::Unknown;
    is_measured
        || entry.flags.contains(Flags::FORCED)
        || rule::usage(Some(found), when_stale) != Usage::Use
}

/// Returns the actions that put `server` into the state `health` and keep it there.
fn plan_health_change(
    server: &Server,
    state: &mut ServerState,
    health: Health,
) -> [Option<Action>; 2] {
    if server.in_maintenance {
        // HAProxy resumes a paused check only if it is enabled when the maintenance ends, and
        // `enable health` does not resume it later. A paused check must therefore stay enabled.
        let is_stuck = server.check == Check::Disabled && server.is_check_paused;
        if server.check == Check::Disabled {
            state.claim = Claim::CheckAndHealth;
        }
        return [is_stuck.then_some(Action::EnableCheck), None];
    }
    let is_checked = server.check == Check::Enabled;
    state.claim = match state.claim {
        _ if server.health != health => Claim::CheckAndHealth,
        _ if is_checked => Claim::Check,
        Claim::Check => Claim::Check,
        Claim::None | Claim::CheckAndHealth => Claim::CheckAndHealth,
    };
    // An enabled check may have changed the server's health since it was read.
    let sets_health = is_checked || server.health != health;
    [
        is_checked.then_some(Action::DisableCheck),
        sets_health.then_some(Action::SetHealth(health)),
    ]
}

/// Returns the actions that hand control of `server` back to HAProxy. Clears its [`Claim`] once no
/// action remains.
fn plan_release(server: &Server, state: &mut ServerState) -> [Option<Action>; 2] {
    let enables = server.check == Check::Disabled && is_managed_by_watchfire(server, state);
    let restores = needs_health_restored(server, state);
    if !enables && !restores {
        state.claim = Claim::None;
    }
    [
        restores.then_some(Action::SetHealth(Health::Up)),
        enables.then_some(Action::EnableCheck),
    ]
}

/// Returns `true` if changes to `server` are attributed to Watchfire. This includes every matched
/// server, because a crashed process may have changed it.
fn is_managed_by_watchfire(server: &Server, state: &ServerState) -> bool {
    state.claim != Claim::None || state.is_matched && !server.has_agent_check
}

/// Returns `true` if `server` must be marked up when Watchfire hands its control back to HAProxy.
fn needs_health_restored(server: &Server, state: &ServerState) -> bool {
    server.health != Health::Up
        && !server.in_maintenance
        && server.check != Check::Enabled
        && state.obstacle.is_none()
        && state.claim != Claim::Check
        && is_managed_by_watchfire(server, state)
}

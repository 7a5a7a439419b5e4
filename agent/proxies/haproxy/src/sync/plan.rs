//! Decides which commands bring HAProxy's servers into line with the table. This module does no IO.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use watchfire_table::arbiter::{Found, Ruling};
use watchfire_table::{PoolRule, Reserve, TryState};

use self::authority::Authority;
use self::effect::Effect;
use super::limits::{
    INEFFECTIVE_COMMANDS, REJECTED_RECONCILIATIONS, RESULT_POLL_MS, RESULTS_PER_MS,
};
use super::own_check::OwnCheck;
use super::servers::{Check, Health, Server};
use super::statistics::Keywords;
use super::target::{Exception, avoid_members, evaluate_backend};

mod authority;
mod effect;
#[cfg(test)]
mod tests;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    SetHealth(Health),
    DisableCheck,
    EnableCheck,
}

/// An action for the server at `index`. It is valid until the next [`Planner::load`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Command {
    pub(super) index: usize,
    pub(super) action: Action,
}

/// The reason why Watchfire cannot change the state of an HAProxy server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BlockReason {
    /// The name is invalid, or the backend has two servers of this name.
    Name,
    /// The backend has the keyword `disabled`.
    Disabled,
    /// HAProxy rejected a command. The server is left to HAProxy for this many more calls of
    /// [`Planner::load`].
    Rejected(u8),
    /// HAProxy also rejected a command that hands the server back.
    Unresponsive(u8),
}

/// The planner's own state for a server, in addition to the state that HAProxy reports.
#[derive(Clone, Copy, Debug, Default)]
struct ServerState {
    /// Whether Watchfire may have changed the server, and must eventually hand it back.
    is_claimed: bool,
    /// The server's keywords, or `None` until they have been read.
    keywords: Option<Keywords>,
    obstacle: Option<BlockReason>,
    exception: Option<Exception>,
    is_in_panic: bool,
    has_stale_down: bool,
    own_check: OwnCheck,
    effect: Effect,
    ruling: Ruling,
    is_disputed: bool,
    /// The time by which the origin must accept a connection to keep its fresh start after this reload.
    connection_deadline_ms: Option<u64>,
}

impl ServerState {
    fn accepts_commands(self) -> bool {
        matches!(self.obstacle, None | Some(BlockReason::Rejected(_)))
            && !self.keywords.is_some_and(|it| it.is_tracking)
    }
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
    /// The index and the reserve of each backend that has one, by the index of its first server.
    reserves: BTreeMap<usize, (usize, Reserve)>,
    pub(super) authority: Authority,
}

fn is_same_backend(a: &Server, b: &Server) -> bool {
    a.backend() == b.backend()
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

    pub(super) fn servers(&self) -> &[Server] {
        &self.servers
    }

    /// Replaces the known HAProxy state with `servers`. The record of Watchfire's changes is kept
    /// across an HAProxy reload, because `load-server-state-from-file` carries those changes over
    /// to the new process.
    pub(super) fn load(&mut self, mut servers: Vec<Server>, is_new_process: bool) {
        // The last known state tells how to hand a server with a malformed line back.
        for server in servers.iter_mut().filter(|it| it.is_malformed) {
            if let Some(known) = self.servers.iter().find(|it| it.id == server.id) {
                server.clone_from(known);
                server.is_malformed = true;
            }
        }
        let same_ids = (self.servers.iter().map(|it| &it.id)).eq(servers.iter().map(|it| &it.id));
        if !same_ids {
            self.states = self.carry_over_states(&servers);
            self.claims_changed = true;
            self.reserves.clear();
        }
        self.inherited.clear();
        self.servers = servers;
        self.authority.replace_backends(&self.servers);
        if is_new_process {
            self.authority.arbiter.record_reload();
        }
        for (server, state) in self.servers.iter().zip(&mut self.states) {
            if is_new_process {
                state.own_check = OwnCheck::default();
                state.effect = Effect::default();
                state.connection_deadline_ms = None;
            }
            state.effect.verify(server);
            state.own_check.observe(server, self.authority.now_ms);
            state.obstacle.take_if(|obstacle| match obstacle {
                BlockReason::Name | BlockReason::Disabled => false,
                BlockReason::Rejected(loads) | BlockReason::Unresponsive(loads) => {
                    *loads -= 1;
                    *loads == 0 || is_new_process
                }
            });
        }
    }

    /// Returns `true` if a server has appeared since [`Planner::set_keywords`] was last called.
    pub(super) fn lacks_keywords(&self) -> bool {
        self.states.iter().any(|it| it.keywords.is_none())
    }

    /// Records the `keywords` of the servers of all enabled backends.
    pub(super) fn set_keywords(&mut self, keywords: &HashMap<String, Keywords>) {
        for (server, state) in self.servers.iter().zip(&mut self.states) {
            let found = keywords.get(&server.id).copied();
            state.keywords = Some(found.unwrap_or_default());
            state.obstacle.take_if(|it| *it == BlockReason::Disabled);
            if found.is_none() && !server.is_malformed {
                state.obstacle.get_or_insert(BlockReason::Disabled);
            }
        }
    }

    /// Attributes every disabled check, and the health of every server without a check, to
    /// Watchfire, unless the server's health has changed within the last `age_s` seconds. HAProxy's
    /// `server-state-file` preserves those changes, but not who made them.
    pub(super) fn claim_unchanged_for(&mut self, age_s: u64) {
        for (server, state) in self.servers.iter().zip(&mut self.states) {
            state.is_claimed |= !server.has_agent_check && server.unchanged_s >= age_s;
        }
    }

    /// Returns the longest time for which a server's health has not changed, in seconds.
    pub(super) fn longest_unchanged_s(&self) -> u64 {
        self.servers
            .iter()
            .map(|it| it.unchanged_s)
            .max()
            .unwrap_or(0)
    }

    /// Returns the planner's state for each of `servers`, carried over from the known server with
    /// the same name.
    fn carry_over_states(&self, servers: &[Server]) -> Vec<ServerState> {
        let inherited = ServerState {
            is_claimed: true,
            ..ServerState::default()
        };
        let known: HashMap<_, _> = (self.inherited.iter().map(|id| (id, inherited)))
            .chain(self.entries().map(|(server, state)| (&server.id, state)))
            .collect();
        let unaddressable = super::servers::unaddressable_ids(servers);
        let state_of = |server: &Server| {
            let mut state = known.get(&server.id).copied().unwrap_or_default();
            state.obstacle.take_if(|it| *it == BlockReason::Name);
            if unaddressable.contains(server.id.as_str()) {
                state.obstacle = Some(BlockReason::Name);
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
        rule_of: impl Fn(&str) -> PoolRule,
        find: impl FnMut(&Server) -> Option<Found>,
    ) -> Vec<Command> {
        self.plan_backends(|_| true, rule_of, find, |_| TryState::Normal)
    }

    /// Returns the servers of each backend.
    pub(super) fn backends(&self) -> impl Iterator<Item = &[Server]> {
        self.servers.chunk_by(is_same_backend)
    }

    /// Plans like [`Planner::plan`], for the [backends](Self::backends) whose index `includes`
    /// accepts. `try_state` returns the result of a server's recent tries.
    pub(super) fn plan_backends(
        &mut self,
        includes: impl Fn(usize) -> bool,
        rule_of: impl Fn(&str) -> PoolRule,
        mut find: impl FnMut(&Server) -> Option<Found>,
        try_state: impl Fn(&Server) -> TryState,
    ) -> Vec<Command> {
        let mut steps = Vec::new();
        let mut scratch = Default::default();
        let mut index = 0;
        for (backend, servers) in self.servers.chunk_by(is_same_backend).enumerate() {
            if !includes(backend) {
                index += servers.len();
                continue;
            }
            let rule = rule_of(servers[0].backend());
            let states = &mut self.states[index..][..servers.len()];
            let entries =
                Vec::from_iter(servers.iter().map(|server| match server.is_empty_slot() {
                    true => None,
                    false => find(server),
                }));
            let place = (backend, index..index + servers.len());
            if entries.iter().flatten().any(Found::is_being_written) {
                self.authority
                    .schedule(place, Some(self.authority.now_ms), true);
                index += servers.len();
                continue;
            }
            let (mut members, mut due_ms) =
                self.authority.arbitrate(servers, states, &entries, rule);
            let is_in_panic = evaluate_backend(&mut members, rule, &mut scratch);
            let previous = self.reserves.remove(&index).map(|(_, reserve)| reserve);
            if !is_in_panic {
                let try_state = |at: usize| try_state(&servers[at]);
                let now_ns = self.authority.now_ms * 1_000_000;
                let reserve = avoid_members(
                    &mut members,
                    rule,
                    previous,
                    try_state,
                    now_ns,
                    &mut scratch.1,
                );
                self.reserves
                    .extend(reserve.map(|reserve| (index, (backend, reserve))));
            }
            for ((server, state), member) in servers.iter().zip(states).zip(&members) {
                let (was_claimed, target) = (state.is_claimed, member.target(server));
                (state.is_in_panic, state.has_stale_down) = (is_in_panic, member.has_stale_down());
                let actions = match target {
                    _ if server.in_maintenance
                        && state.exception.is_none()
                        && state.obstacle.is_none() =>
                    {
                        plan_maintenance(server, state)
                    }
                    Some(health) => plan_health_change(server, state, health),
                    None => plan_release(server, state),
                };
                self.claims_changed |= was_claimed != state.is_claimed;
                // The server may be in a maintenance that has not been read yet, and a probe that is in
                // progress can still mark it up.
                let is_marked_down = actions.contains(&Some(Action::SetHealth(Health::Down)));
                if is_marked_down || target == Some(Health::Down) && server.is_probing {
                    due_ms = Some(self.authority.now_ms);
                }
                if actions[0].is_some() || actions[1].is_some() {
                    // Servers go up before others go down, so that no backend is empty in between.
                    // Changes of health precede the bulk of commands that only switch a check.
                    let health = target.unwrap_or(Health::Up);
                    steps.push(((health == server.health, health), index, actions));
                }
                index += 1;
            }
            let is_empty = !members
                .iter()
                .any(|member| member.is_primary() && member.is_usable());
            let due_ms = due_ms
                .into_iter()
                .chain(self.authority.next_poll_ms(servers))
                .min();
            self.authority.schedule(place, due_ms, is_empty);
        }
        steps.sort_by_key(|(priority, ..)| *priority);
        let commands = steps.into_iter().flat_map(|(_, index, actions)| {
            let actions = actions.into_iter().flatten();
            actions.map(move |action| Command { index, action })
        });
        commands.collect()
    }

    /// Returns the ID of one server of each backend that has a reserve of avoided or degraded servers.
    pub(super) fn watched_ids(&self) -> impl Iterator<Item = &str> {
        self.reserves
            .keys()
            .map(|&first| self.servers[first].id.as_str())
    }

    /// Returns the name of each backend whose reserve is in use, and the number of those servers.
    pub(super) fn returns(&self) -> impl Iterator<Item = (&str, usize)> {
        self.reserves.iter().filter_map(|(&first, (_, reserve))| {
            Some((self.servers[first].backend(), reserve.returned()?))
        })
    }

    /// Returns the index of each backend that must be planned because a strain has begun or ended.
    pub(super) fn find_changed_strains(
        &self,
        try_state: impl Fn(&Server) -> TryState,
    ) -> impl Iterator<Item = usize> {
        let now_ns = self.authority.now_ms * 1_000_000;
        self.reserves
            .iter()
            .filter_map(move |(&first, (backend, reserve))| {
                let is_outdated =
                    reserve.is_outdated(|at| try_state(&self.servers[first + at]), now_ns);
                is_outdated.then_some(*backend)
            })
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
        if !response.trim().is_empty() {
            state.obstacle = Some(match state.obstacle {
                None => BlockReason::Rejected(REJECTED_RECONCILIATIONS),
                Some(_) => BlockReason::Unresponsive(REJECTED_RECONCILIATIONS),
            });
            return Outcome::Rejected;
        }
        state.effect.expect(command.action);
        match command.action {
            Action::SetHealth(health) => {
                server.last_probe.credit = u32::from(health != Health::Down);
                state.own_check.discard_credit();
            }
            Action::DisableCheck => state.own_check = OwnCheck::default(),
            Action::EnableCheck => {
                state.own_check = OwnCheck::enabled(server, self.authority.now_ms)
            }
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
        let mut ids = self.ids_where(|_, state| state.is_claimed);
        ids.extend(self.inherited.iter().map(String::as_str));
        ids
    }

    /// Returns the servers that are left to HAProxy because of `exception`.
    pub(super) fn server_ids_with(&self, exception: Exception) -> Vec<&str> {
        self.ids_where(|server, state| {
            let is_idle = server.is_empty_slot() || state.obstacle == Some(BlockReason::Disabled);
            state.exception == Some(exception) && !is_idle
        })
    }

    /// Returns the number of servers whose health a verdict could decide, and the number of those
    /// that are not left to HAProxy. A server with `track` follows another one, and does not count.
    pub(super) fn count_matches(&self) -> (usize, usize) {
        let counted = self.entries().filter(|(server, state)| {
            let is_tracking = state.keywords.is_some_and(|it| it.is_tracking);
            !server.is_empty_slot() && !is_tracking && state.obstacle != Some(BlockReason::Disabled)
        });
        counted.fold((0, 0), |(all, matched), (_, state)| {
            (all + 1, matched + usize::from(state.exception.is_none()))
        })
    }

    pub(super) fn backends_in_panic(&self) -> Vec<&str> {
        self.backends_where(|state| state.is_in_panic)
    }

    /// Returns the backends in which a stale table's Down verdict keeps a server out.
    pub(super) fn backends_with_stale_downs(&self) -> Vec<&str> {
        self.backends_where(|state| state.has_stale_down)
    }

    pub(super) fn has_backend(&self, name: &str) -> bool {
        self.servers.iter().any(|it| it.backend() == name)
    }

    fn backends_where(&self, condition: impl Fn(ServerState) -> bool) -> Vec<&str> {
        let servers = self.entries().filter(|(_, state)| condition(*state));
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

    /// Returns the index and the name of each backend whose servers must be read and planned now.
    pub(super) fn due_backends(&self) -> Vec<(usize, String)> {
        let (pending, now_ms) = (&self.authority.pending, self.authority.now_ms);
        let mut waiting = [0; 2];
        for backend in pending.values().filter(|backend| backend.due_ms <= now_ms) {
            waiting[usize::from(backend.is_urgent)] += backend.servers.len() as u64;
        }
        let due = pending.iter().filter_map(|(index, backend)| {
            let pause_ms =
                RESULT_POLL_MS.max(waiting[usize::from(backend.is_urgent)] / RESULTS_PER_MS);
            let server = &self.servers[backend.servers.start];
            (backend.due_ms + pause_ms <= now_ms && server.has_valid_name())
                .then(|| (*index, server.backend().to_owned()))
        });
        due.collect()
    }

    /// Replaces the `servers` of a due `backend`. Returns `false` if its names have
    /// changed, which needs a full [`load`](Self::load).
    pub(super) fn update_backend(&mut self, backend: usize, servers: Vec<Server>) -> bool {
        let range = self.authority.pending[&backend].servers.clone();
        let known = self.servers[range.clone()].iter().map(|it| &it.id);
        if !known.eq(servers.iter().map(|it| &it.id)) {
            return false;
        }
        for (index, server) in range.zip(servers) {
            self.states[index]
                .own_check
                .observe(&server, self.authority.now_ms);
            self.states[index].effect.verify(&server);
            self.servers[index] = server;
        }
        true
    }

    /// Returns the servers whose connections the agent must test, if one was added since the last call.
    pub(super) fn take_connection_tests(&mut self) -> Vec<&Server> {
        if !std::mem::take(&mut self.authority.has_new_tests) {
            return Vec::new();
        }
        let tested = self
            .entries()
            .filter(|(_, state)| state.connection_deadline_ms.is_some());
        tested.map(|(server, _)| server).collect()
    }

    pub(super) fn disputed_servers(&self) -> impl Iterator<Item = &Server> {
        let entries = self.entries().filter(|(_, state)| state.is_disputed);
        entries.map(|(server, _)| server)
    }

    /// Returns a command that has been repeated without effect, if there is one.
    pub(super) fn find_ineffective_command(&self) -> Option<String> {
        let mut states = self.states.iter().enumerate();
        states.find_map(|(index, state)| match state.effect.missed? {
            (action, INEFFECTIVE_COMMANDS..) => Some(self.command_line(Command { index, action })),
            _ => None,
        })
    }
}

/// Whether HAProxy rejected a command, and otherwise whether the command changed the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Changed,
    Unchanged,
    Rejected,
}

/// Returns the actions for a server in maintenance, which must receive no probe.
fn plan_maintenance(server: &Server, state: &mut ServerState) -> [Option<Action>; 2] {
    // HAProxy resumes a paused check only if it is enabled when the maintenance ends, and
    // `enable health` does not resume it later. A paused check must therefore stay enabled.
    let is_stuck = server.check == Check::Disabled && server.is_check_paused;
    state.is_claimed |= server.check == Check::Disabled;
    [is_stuck.then_some(Action::EnableCheck), None]
}

/// Returns the actions that put `server` into the state `health` and keep it there.
fn plan_health_change(
    server: &Server,
    state: &mut ServerState,
    health: Health,
) -> [Option<Action>; 2] {
    let is_checked = server.check == Check::Enabled;
    state.is_claimed = true;
    // An enabled check may have changed the server's health since it was read.
    let sets_health = is_checked || server.health != health;
    [
        is_checked.then_some(Action::DisableCheck),
        sets_health.then_some(Action::SetHealth(health)),
    ]
}

/// Returns the actions that hand control of `server` back to HAProxy. Ends the claim on the server
/// once no action remains.
fn plan_release(server: &Server, state: &mut ServerState) -> [Option<Action>; 2] {
    let enables = server.check == Check::Disabled && is_managed_by_watchfire(server, state);
    let health = match state.ruling {
        _ if server.in_maintenance || !state.accepts_commands() => None,
        Ruling::Verify => Some(Health::Down),
        Ruling::Restore => Some(Health::Up),
        _ => needs_health_restored(server, state).then_some(Health::Up),
    };
    let health = health.filter(|health| *health != server.health);
    if !enables && health.is_none() && !matches!(state.obstacle, Some(BlockReason::Unresponsive(_)))
    {
        state.is_claimed = false;
    }
    [
        health.map(Action::SetHealth),
        enables.then_some(Action::EnableCheck),
    ]
}

/// Returns `true` if Watchfire can undo the changes to `server`, and attributes them to itself. This
/// includes every matched server, because a crashed process may have changed it.
fn is_managed_by_watchfire(server: &Server, state: &ServerState) -> bool {
    let is_matched = state.exception != Some(Exception::Unmatched);
    state.accepts_commands() && (state.is_claimed || is_matched && !server.has_agent_check)
}

/// Returns `true` if `server` must be marked up when Watchfire hands its control back to HAProxy. A
/// server with its own check stays as it is until that check passes.
fn needs_health_restored(server: &Server, state: &ServerState) -> bool {
    server.health != Health::Up
        && !server.in_maintenance
        && server.check == Check::Absent
        && is_managed_by_watchfire(server, state)
}

//! The states of a server, and the transitions between them.
//!
//! A switch between the verdict and the proxy's own check never brings a server back sooner than the
//! proxy's own thresholds would. `watchfire-sim switches` verifies that in every reachable state, and
//! `docs/design/integrations.md` has the same states as a table.

use super::Ruling;
use super::server::Server;

/// Who checks a server, and why.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum State {
    /// The proxy's own check decides.
    #[default]
    Proxy,
    /// An override or the policy for a stale table decides.
    Pinned,
    /// An Up verdict decides, and the proxy's check pauses.
    Up,
    /// A Down verdict decides, and the proxy's check pauses.
    Down,
    /// A Down verdict decides, but the proxy's check runs.
    Verifying,
    /// Both sides count passes after a Down verdict. The first side to reach `rise` ends that.
    Recovering,
    /// A Down verdict has stopped being current, and the proxy's check has no result yet.
    Released,
    /// The server was marked up without a result, because its Down came from an outdated check.
    Probation,
    /// The first probe of a probation has failed, so the server is marked down again.
    Relapsed,
    /// The proxy has just loaded a server that its pool needs, and whose Down verdict may be outdated.
    /// The proxy's initial state and its own check decide.
    FreshStart,
    /// The server is in maintenance, or its Down verdict may be left over from one.
    Maintenance,
}

/// The condition of a server's pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Supply {
    /// The pool has a usable primary server.
    Serving,
    Empty,
    /// The pool is empty, and the proxy must now verify its Down verdicts.
    Doubted,
}

impl State {
    /// Returns the state that follows for `server`.
    pub(super) fn next(self, server: &Server, supply: Supply) -> Self {
        if server.facts.is_in_maintenance {
            return Self::Maintenance;
        }
        if server.facts.pinned.is_some() {
            return Self::Pinned;
        }
        let has_evidence = server.facts.verdict == Some(true)
            || server.facts.own_result == Some(false)
            || server.stays_down();
        if self == Self::Maintenance && !has_evidence && !server.memory.grace.has_expired() {
            return Self::Maintenance;
        }
        if server.has_old_down() && (server.facts.is_needed || self == Self::FreshStart) {
            return Self::FreshStart;
        }
        match server.accepted_verdict(supply) {
            Some(true) if self.accepts_up(server) => Self::Up,
            Some(false) if self.needs_check(server, supply) => Self::Verifying,
            Some(false) => Self::Down,
            _ => self.next_in_proxy(server, supply),
        }
    }

    /// Returns whether an Up verdict may apply. If the proxy's own check has taken the server out, the
    /// verdict may never have seen that failure, so its `rise` has not been counted.
    fn accepts_up(self, server: &Server) -> bool {
        let has_counted = matches!(
            self,
            Self::Pinned | Self::Up | Self::Down | Self::Verifying | Self::Recovering
        );
        server.facts.is_up || has_counted || server.may_differ()
    }

    /// Returns whether the proxy's check must run although a Down verdict applies.
    fn needs_check(self, server: &Server, supply: Supply) -> bool {
        if server.may_differ() {
            // A passing check would contradict the verdict on purpose, so it pauses after one pass.
            return server.facts.check.runs_while_down
                && self != Self::Down
                && server.facts.own_result != Some(true);
        }
        let is_asked = self == Self::Verifying || supply == Supply::Doubted;
        server.facts.check.runs_while_down || is_asked && server.facts.own_result.is_none()
    }

    /// Returns the next state of a server to which no verdict applies.
    fn next_in_proxy(self, server: &Server, supply: Supply) -> Self {
        let follows_verdict = matches!(self, Self::Down | Self::Verifying | Self::Recovering);
        let is_held_down = !server.facts.is_up && (follows_verdict || self == Self::Released);
        let is_outdated = server.is_replaced || server.facts.check.is_unconfirmed;
        let is_counting = follows_verdict && server.facts.measured().is_some() && !is_outdated;
        match server.facts.own_result {
            None if self == Self::Probation => Self::Probation,
            Some(false) if self == Self::Probation => Self::Relapsed,
            _ if !is_held_down => Self::Proxy,
            None if is_outdated && supply != Supply::Serving => Self::Probation,
            None | Some(true) if is_counting => Self::Recovering,
            None => Self::Released,
            Some(_) => Self::Proxy,
        }
    }

    /// Returns what the integration must do with a server in this state.
    pub(super) const fn ruling(self) -> Ruling {
        match self {
            Self::Pinned | Self::Up | Self::Down => Ruling::Watchfire,
            Self::Verifying | Self::Relapsed => Ruling::Verify,
            Self::Probation => Ruling::Restore,
            Self::Proxy
            | Self::Recovering
            | Self::Released
            | Self::FreshStart
            | Self::Maintenance => Ruling::Proxy,
        }
    }

    /// Returns whether `server` can receive requests in this state.
    pub(super) fn serves(self, server: &Server) -> bool {
        match self {
            Self::Up => true,
            Self::Pinned => server.facts.pinned == Some(true),
            Self::Down | Self::Verifying | Self::Relapsed => false,
            Self::FreshStart => server.facts.own_result == Some(true),
            _ => server.facts.is_up && !server.fails_on_both(),
        }
    }

    /// Returns whether a result of the proxy's check or a timer can end this state.
    pub(super) fn is_waiting(self, server: &Server) -> bool {
        match self {
            Self::Pinned | Self::Up | Self::Down => false,
            Self::Verifying => server.facts.own_result.is_none(),
            Self::Proxy => server.facts.measured().is_some(),
            Self::Maintenance => !server.facts.is_in_maintenance || server.stays_down(),
            Self::Recovering
            | Self::Released
            | Self::Probation
            | Self::Relapsed
            | Self::FreshStart => true,
        }
    }
}

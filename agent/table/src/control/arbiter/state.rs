//! The states of a server, and the transitions between them.
//!
//! A switch between the verdict and the proxy's own check never brings a server back sooner than the
//! proxy's own thresholds would. `watchfire-sim switches` verifies that in every reachable state.

use super::{Candidate, Countdown, Ruling};
use crate::limits::MAINTENANCE_GRACE_MS;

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

/// The outcome of the last comparison of a server's results. It outlasts a pause of the proxy's check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Comparison {
    #[default]
    NoObjection,
    BothFail,
    /// The results differ. The countdown ends with a dispute.
    Differs(Countdown),
}

/// The arbiter's state for one server, which persists between decisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Memory {
    pub(super) state: State,
    /// Identifies the server together with the last known version of its converted check.
    pub(super) token: u64,
    pub(super) comparison: Comparison,
    /// The time after a maintenance in which Watchfire's probes may not have noticed the recovery.
    pub(super) grace: Countdown,
    /// Whether the server has failed, or has had an Up verdict, since the proxy last loaded it.
    pub(super) has_evidence_since_load: bool,
}

/// The right of a server's verdict to replace the proxy's check. A decision begins in `Rejected`,
/// `Permitted` or `Exempt`, and [`Trust`](super::trust::Trust) then moves a converted check on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// The check has not earned that right, or its results differ for the moment.
    Rejected,
    /// The server's results differ, and its check is disputed.
    Disputed,
    /// The check has never passed, but both sides fail it, which is enough for an empty pool.
    Provisional,
    /// The verdict applies while the results agree.
    Accepted,
    /// The check is adjusted and has passed in its pool, but no verdict is known to come from it.
    Permitted,
    /// The verdict applies even against the proxy's check. The check is hand-written, or was `Permitted`.
    Exempt,
}

/// A server during one decision.
pub(super) struct Server<'a> {
    pub(super) facts: &'a mut Candidate,
    pub(super) memory: Memory,
    /// Whether the previous decision had another version of the check.
    pub(super) is_replaced: bool,
    pub(super) standing: Standing,
}

impl<'a> Server<'a> {
    /// Combines `facts` with the `memory` of the previous decision, which was `elapsed_ms` ago.
    pub(super) fn recall(
        facts: &'a mut Candidate,
        mut memory: Memory,
        permits_differences: bool,
        elapsed_ms: u64,
    ) -> Self {
        let is_replaced = facts.is_converted && memory.token != facts.token();
        if is_replaced {
            memory.token = facts.token();
            memory.comparison = Comparison::NoObjection;
        }
        memory.has_evidence_since_load |= facts.is_unreachable
            || !facts.is_up
            || facts.own_result == Some(false)
            || facts.verdict == Some(true);
        memory.grace.advance(elapsed_ms);
        memory.grace = match memory.state {
            State::Maintenance if facts.is_in_maintenance => Countdown::default(),
            State::Maintenance if facts.is_converted => memory.grace.or_start(facts.check.rise_ms),
            State::Maintenance => memory.grace.or_start(MAINTENANCE_GRACE_MS),
            _ => Countdown::default(),
        };
        let standing = match facts.is_converted {
            false => Standing::Exempt,
            true if facts.check.is_adjusted && permits_differences => Standing::Permitted,
            true => Standing::Rejected,
        };
        Self {
            facts,
            memory,
            is_replaced,
            standing,
        }
    }

    /// Ends the decision in `state`, and gives the candidate its results.
    pub(super) fn conclude(&mut self, state: State) {
        self.memory.state = state;
        self.memory.has_evidence_since_load |= state.ruling() != Ruling::Proxy;
        self.facts.has_fresh_start = state == State::FreshStart;
        self.facts.ruling = state.ruling();
        self.facts.is_disputed = self.standing == Standing::Disputed;
    }

    /// Returns the verdict, if it may replace the proxy's check.
    pub(super) fn accepted_verdict(&self, supply: Supply) -> Option<bool> {
        match self.standing {
            Standing::Accepted | Standing::Exempt => self.facts.verdict,
            Standing::Provisional if supply != Supply::Serving => self.facts.verdict,
            _ => None,
        }
    }

    /// Returns whether the check may differ from the proxy's, so that the results are not compared.
    pub(super) const fn may_differ(&self) -> bool {
        matches!(self.standing, Standing::Permitted | Standing::Exempt)
    }

    /// Returns whether a Down verdict outlasts a maintenance, because the proxy's check may never fail.
    pub(super) const fn stays_down(&self) -> bool {
        self.may_differ() && self.facts.has_wrong_answer
    }

    /// Returns whether the verdict is a Down from failed connections, which may have ended before the
    /// proxy's last load.
    pub(super) fn has_old_down(&self) -> bool {
        self.facts.verdict == Some(false)
            && !self.memory.has_evidence_since_load
            && !self.facts.has_wrong_answer
            && !self.may_differ()
    }

    pub(super) fn fails_on_both(&self) -> bool {
        self.memory.comparison == Comparison::BothFail
    }
}

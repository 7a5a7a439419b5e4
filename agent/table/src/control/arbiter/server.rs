//! The state of one server during a decision, and the part of it that lasts until the next one.

use super::state::{State, Supply};
use super::trust::Comparison;
use super::{Candidate, Countdown, Ruling};
use crate::limits::MAINTENANCE_GRACE_MS;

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
        self.facts.state = state;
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
}

//! Decides whether a converted check has earned the right to replace the proxy's own.
//!
//! - It earns that after both sides have passed it, on that server or on another one of the pool, and
//!   keeps it while the results for the server agree.
//! - If the results differ for longer than Watchfire's probes need to change a verdict, the check is
//!   disputed. Its servers belong to the proxy until the results agree again.
//! - An adjusted check may differ from the proxy's, but only after it has passed on a server of the pool.
//!   Until then, it may simply be wrong, and is compared like any other.

use std::collections::BTreeSet;

use super::state::{Comparison, Server, Standing};
use super::{Candidate, Countdown};

impl Server<'_> {
    const fn differs(&self) -> bool {
        matches!(self.memory.comparison, Comparison::Differs(_))
    }

    /// Returns Watchfire's result and the proxy's, if they can be compared.
    fn results(&self) -> Option<(bool, bool)> {
        if self.may_differ() {
            return None;
        }
        self.facts.measured().zip(self.facts.own_result)
    }

    fn agrees(&self) -> bool {
        self.results().is_some_and(|(ours, own)| ours == own)
    }

    /// Returns whether the server is out of service, so that no result can be expected.
    const fn is_idle(&self) -> bool {
        self.facts.is_in_maintenance
            || self.facts.pinned.is_some()
            || !self.facts.is_primary && self.facts.verdict.is_none()
    }

    /// Updates the comparison. Returns `true` if the results have differed for long enough for a dispute.
    fn compare(&mut self, elapsed_ms: u64) -> bool {
        let mut delay = match self.memory.comparison {
            Comparison::Differs(delay) if self.facts.verdict.is_some() => delay,
            _ => Countdown::default(),
        };
        delay.advance(elapsed_ms);
        let check = self.facts.check;
        let is_still_down = self.facts.verdict == Some(false) && !check.is_unconfirmed;
        self.memory.comparison = match (self.results(), self.memory.comparison) {
            (Some((true, true)), _) => Comparison::NoObjection,
            (Some((false, false)), _) => Comparison::BothFail,
            (Some((true, false)), _) => Comparison::Differs(delay.or_start(check.fall_ms)),
            (Some((false, true)), _) => Comparison::Differs(delay.or_start(check.rise_ms)),
            (None, _) if self.may_differ() => Comparison::NoObjection,
            (None, Comparison::Differs(_)) if !self.is_idle() => Comparison::Differs(delay),
            (None, Comparison::BothFail) if is_still_down => Comparison::BothFail,
            (None, _) => Comparison::NoObjection,
        };
        self.results().is_some() && self.differs() && delay.has_expired()
    }
}

/// Returns whether the adjusted checks of a pool's `servers` may differ from the proxy's.
///
/// A replica never passes a role check, so the proof covers the whole pool, although the checks of its
/// servers can differ in details such as the TLS name.
pub(super) fn permits_differences(servers: &[Candidate], agreed: &BTreeSet<u64>) -> bool {
    servers.iter().any(|server| {
        server.is_converted
            && server.check.is_adjusted
            && (server.measured() == Some(true) || agreed.contains(&server.token()))
    })
}

/// The agreements and disputes about one check within a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Trust {
    /// The wait after the first pass on both sides, in which a dispute about another server can arise.
    proof: Countdown,
    /// Whether an Up verdict has met a failed probe. Only such a check can hide behind another server.
    was_lenient: bool,
    is_disputed: bool,
    was_disputed: bool,
    /// The time for which all results of a disputed check must still agree. During a failover, a role
    /// check can pass on two servers for a moment.
    settlement: Countdown,
}

impl Trust {
    /// Sets the standing of the servers that have this check. `agreed` has the tokens of the servers on
    /// which it is proven.
    pub(super) fn update(
        &mut self,
        group: &mut [&mut Server],
        agreed: &mut BTreeSet<u64>,
        elapsed_ms: u64,
    ) {
        self.proof.advance(elapsed_ms);
        self.settlement.advance(elapsed_ms);
        let mut has_new_dispute = false;
        for server in &mut *group {
            has_new_dispute |= server.compare(elapsed_ms);
        }
        if has_new_dispute {
            *self = Self {
                is_disputed: true,
                was_disputed: true,
                ..Self::default()
            };
            for server in &*group {
                agreed.remove(&server.facts.token());
            }
        }
        if !self.is_disputed {
            self.was_lenient |= group
                .iter()
                .any(|server| server.results() == Some((true, false)));
        } else if group.iter().any(|server| server.differs()) {
            self.settlement = Countdown::default();
        } else {
            self.settlement = self.settlement.or_start(group[0].facts.check.fall_ms);
            self.is_disputed = !self.settlement.has_expired();
        }
        let is_proven = !self.is_disputed && self.is_proven(group, agreed);
        for server in group {
            let check = server.facts.check;
            let is_exempt = server.may_differ() && server.facts.measured().is_some();
            if is_exempt || is_proven && server.agrees() && !check.is_adjusted {
                agreed.insert(server.facts.token());
            }
            let is_agreed = !check.is_unconfirmed && agreed.contains(&server.facts.token());
            server.standing = match (server.standing, server.memory.comparison) {
                (Standing::Permitted, _) if is_agreed => Standing::Exempt,
                (Standing::Permitted, _) => Standing::Permitted,
                (_, Comparison::Differs(_)) if self.is_disputed => Standing::Disputed,
                (_, Comparison::Differs(_)) => Standing::Rejected,
                _ if is_agreed => Standing::Accepted,
                (_, Comparison::BothFail) if !self.was_disputed && !check.is_adjusted => {
                    Standing::Provisional
                }
                _ => Standing::Rejected,
            };
        }
    }

    /// Returns whether the check has passed on both sides, and no server can still contradict it.
    fn is_proven(&mut self, group: &[&mut Server], agreed: &BTreeSet<u64>) -> bool {
        if group
            .iter()
            .any(|server| agreed.contains(&server.facts.token()))
        {
            return true;
        }
        if !group
            .iter()
            .any(|server| server.results() == Some((true, true)))
        {
            return false;
        }
        let check = group[0].facts.check;
        self.proof = self
            .proof
            .or_start(check.interval_ms.saturating_add(check.fall_ms));
        let is_complete = group
            .iter()
            .all(|server| server.agrees() || server.is_idle());
        is_complete && !self.was_lenient || self.proof.has_expired()
    }
}

//! This server's own view of the origins, beside the verdicts that the POP shares.
//!
//! [`checks`] marks an origin Down in this server's table if only this server cannot reach it. It
//! uses one-off probes, and replicates nothing. The design is described in `docs/design/path.md`.

pub(crate) mod checks;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use watchfire_core::probe_purpose::ProbePurpose;
use watchfire_wire::{Cause, CheckId, Time};

use self::checks::LocalChecks;
use crate::avoidance::AvoidanceRecord;

/// The kind of failure that a proxy reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FailureKind {
    /// The origin sent an error response, or the kind is unknown. A client can provoke this.
    Response,
    /// The proxy failed to connect to the origin.
    Connection,
}

/// A change in this server's own view of the origins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LocalChange {
    /// The check fails from this server for the given reason, although the POP considers it Up.
    Down(CheckId, Cause),
    /// The check is no longer Down on this server alone.
    Ended(CheckId),
    /// Whether this server reaches no origin has changed, for IPv4 or for IPv6.
    Unreachable([bool; 2]),
    /// This server's table has begun to flag a check as avoided.
    Avoided(AvoidanceRecord),
    /// The [test of a connection](crate::Host::test_connection) with this ID has ended, and whether the
    /// origin has accepted the connection.
    ConnectionTested(u64, bool),
}

/// The state of all local checks.
#[derive(Debug, Default)]
pub(crate) struct LocalView {
    pub(crate) is_disabled: bool,
    pub(crate) checks: LocalChecks,
    /// The value that was last written to the table.
    pub(crate) unreachable: [bool; 2],
    pub(crate) check_probes: u64,
    pub(crate) sample_probes: u64,
    /// The outstanding probes that only test a connection.
    pub(crate) connection_tests: BTreeSet<u64>,
    /// The check and the deadline of each probe whose result is outstanding.
    pending: BTreeMap<u64, (CheckId, Time)>,
    deadlines: BTreeSet<(Time, u64)>,
}

impl LocalView {
    pub(crate) fn next_timeout(&self) -> Time {
        let deadline = self.deadlines.first().map_or(Time::NEVER, |it| it.0);
        deadline.min(self.checks.next_timeout())
    }

    /// Registers a probe whose result is due within `wait`, and returns its request ID.
    pub(crate) fn register_probe(
        &mut self,
        now: Time,
        check: CheckId,
        is_single_address: bool,
        wait: Duration,
    ) -> u64 {
        self.check_probes += 1;
        let ask = ProbePurpose::Local { is_single_address }.request_id(self.check_probes);
        self.pending.insert(ask, (check, now + wait));
        self.deadlines.insert((now + wait, ask));
        ask
    }

    pub(crate) fn take_probe(&mut self, ask: u64) -> Option<CheckId> {
        let (check, deadline) = self.pending.remove(&ask)?;
        self.deadlines.remove(&(deadline, ask));
        Some(check)
    }

    /// Removes a probe whose result is overdue, and returns its check and its request ID.
    pub(crate) fn take_overdue_probe(&mut self, now: Time) -> Option<(CheckId, u64)> {
        let &(_, ask) = self.deadlines.first().filter(|it| it.0 <= now)?;
        Some((self.take_probe(ask)?, ask))
    }
}

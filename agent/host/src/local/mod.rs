//! This server's own view of the origins, beside the verdicts that the POP shares.
//!
//! [`checks`] marks an origin Down in this server's table if only this server cannot reach it.
//! [`sample`] tests this server's path as a whole. Both use one-off probes, and replicate nothing.
//! The design is described in `docs/design/local-verdicts.md`.

pub(crate) mod checks;
pub(crate) mod sample;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use watchfire_wire::{Cause, CheckId, Time};

use self::checks::LocalChecks;
use self::sample::PathSample;

/// The flag in the request ID of the one-off probes of this module.
const ASK_FLAG: u64 = 1 << 61;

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
}

/// The state machine to which a probe's result belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Check,
    /// The deciding probe of a local check, which started at this time beside a control probe.
    Decision(Time),
    /// The control probe of this address family that started at this time.
    Control(usize, Time),
    /// The sample of this address family.
    Sample(usize),
}

/// A one-off probe whose result is outstanding.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingProbe {
    pub(crate) check: CheckId,
    pub(crate) purpose: Purpose,
    deadline: Time,
}

/// The state of all local checks and samples.
#[derive(Debug, Default)]
pub(crate) struct LocalView {
    pub(crate) is_disabled: bool,
    pub(crate) checks: LocalChecks,
    pub(crate) samples: [PathSample; 2],
    /// The value that was last written to the table.
    pub(crate) unreachable: [bool; 2],
    pub(crate) check_probes: u64,
    pub(crate) sample_probes: u64,
    pending: BTreeMap<u64, PendingProbe>,
    deadlines: BTreeSet<(Time, u64)>,
    last_ask: u64,
}

impl LocalView {
    pub(crate) const fn is_own_ask(ask: u64) -> bool {
        ask / ASK_FLAG == 1
    }

    pub(crate) fn next_timeout(&self) -> Time {
        let deadline = self.deadlines.first().map_or(Time::NEVER, |it| it.0);
        let samples = self.samples.iter().map(PathSample::next_timeout);
        samples.fold(deadline.min(self.checks.next_timeout()), Time::min)
    }

    /// Registers a probe whose result is due within `wait`, and returns its request ID.
    pub(crate) fn register_probe(
        &mut self,
        now: Time,
        check: CheckId,
        purpose: Purpose,
        wait: Duration,
    ) -> u64 {
        self.last_ask += 1;
        let (ask, deadline) = (self.last_ask | ASK_FLAG, now + wait);
        let probe = PendingProbe {
            check,
            purpose,
            deadline,
        };
        self.pending.insert(ask, probe);
        self.deadlines.insert((deadline, ask));
        match purpose {
            Purpose::Check | Purpose::Decision(_) => self.check_probes += 1,
            Purpose::Sample(_) | Purpose::Control(..) => self.sample_probes += 1,
        }
        ask
    }

    pub(crate) fn take_probe(&mut self, ask: u64) -> Option<PendingProbe> {
        let probe = self.pending.remove(&ask)?;
        self.deadlines.remove(&(probe.deadline, ask));
        Some(probe)
    }

    /// Removes and returns a probe whose result is overdue.
    pub(crate) fn take_overdue_probe(&mut self, now: Time) -> Option<PendingProbe> {
        let &(_, ask) = self.deadlines.first().filter(|it| it.0 <= now)?;
        self.take_probe(ask)
    }
}

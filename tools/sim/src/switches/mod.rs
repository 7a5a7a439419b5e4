//! Verifies the switches between a verdict and a proxy's own check.
//!
//! The production arbiter (`machine.rs`) controls a modelled pool (`pool.rs`), whose servers have the
//! checker of HAProxy or Varnish (`checker.rs`). `explore.rs` applies every event in every state.

mod checker;
mod explore;
mod machine;
mod pool;

use std::fmt;

pub use self::checker::{Checker, Interval};
pub use self::explore::walk;
use self::pool::{Event, Integration};

/// The source of the checks of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Source {
    Converted,
    /// The operator has changed the converted check on purpose.
    Adjusted,
    HandWritten,
    /// The check is hand-written, and the proxy has none of its own.
    Unchecked,
}

impl Source {
    const ALL: [Self; 4] = [
        Self::Converted,
        Self::Adjusted,
        Self::HandWritten,
        Self::Unchecked,
    ];
}

/// A promise of the arbiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property {
    /// A switch never brings a server back sooner than the proxy's own thresholds would.
    Thresholds,
    /// A Down verdict that may be left over from a maintenance does not take the server out.
    Maintenance,
    /// An override applies, even from a stale table.
    Override,
    /// The current verdict of a proven check survives a reload and a restart.
    Reload,
    /// A wrong verdict cannot keep a pool empty for ever.
    NotEmpty,
    /// A steady pool ends with the proxy's checks paused.
    Paused,
    /// The decisions that follow an event come to an end.
    Settles,
    /// A current Down takes its server out at once, if the check is hand-written, is adjusted and has
    /// passed, or has replaced the proxy's. After a maintenance, a Down from failed connections takes
    /// at most 10 s.
    TakenOut,
    /// An adjusted check replaces the proxy's own only after it has passed on a server of the pool.
    Proof,
    /// If Down verdicts leave no primary server, a reload leaves each server whose converted check has
    /// failed to connect in its initial state, with the proxy's check running.
    FreshStart,
    /// A reload keeps any other Down that has applied.
    KeptDown,
}

/// A deliberate fault of the modelled integration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The arbiter is not told about a maintenance.
    HiddenMaintenance,
    /// One passed probe marks a server up against its Down verdict.
    RestoreAfterOnePass,
    /// Varnish resumes the probe of a sick backend with `.initial` passes.
    InitialWindow,
    /// An override of a stale table is ignored.
    StaleOverride,
    /// A restart loses the agreements.
    LostAgreements,
    /// An empty pool counts as serving.
    NoVerification,
    /// The proxy's results are never read.
    UnreadResults,
    /// A wrong answer looks like a failed connection, so a replica returns after a maintenance.
    HiddenReason,
    /// An adjusted check needs no proof, like a hand-written one.
    UnprovenAdjustment,
    /// A default that only changes the transport makes a check count as adjusted.
    AccidentalAdjustment,
    /// The arbiter is not told about a reload.
    HiddenReload,
}

impl Bug {
    /// Each bug, with the property that it breaks.
    pub const ALL: [(Self, Property); 11] = [
        (Self::HiddenReload, Property::FreshStart),
        (Self::HiddenReason, Property::TakenOut),
        (Self::UnprovenAdjustment, Property::Proof),
        (Self::AccidentalAdjustment, Property::Thresholds),
        (Self::HiddenMaintenance, Property::Maintenance),
        (Self::RestoreAfterOnePass, Property::Thresholds),
        (Self::InitialWindow, Property::Thresholds),
        (Self::StaleOverride, Property::Override),
        (Self::LostAgreements, Property::Reload),
        (Self::NoVerification, Property::NotEmpty),
        (Self::UnreadResults, Property::Paused),
    ];

    /// Returns the shortest sequence of events that exposes the bug.
    #[must_use]
    pub fn find(self) -> Option<Violation> {
        let checker = match self {
            Self::InitialWindow => Checker::varnish(3, 2),
            _ => Checker::haproxy(2, 3),
        };
        let source = match self {
            Self::HiddenReason => Source::Unchecked,
            Self::UnprovenAdjustment => Source::Adjusted,
            _ => Source::Converted,
        };
        explore::explore(checker, &mut Integration::new(source, Some(self))).err()
    }
}

/// A sequence of events that breaks a property.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The broken property.
    pub property: Property,
    checker: Checker,
    source: Source,
    story: Vec<Event>,
}

impl Violation {
    fn new(property: Property, checker: Checker, source: Source, story: &[Event]) -> Self {
        Self {
            property,
            checker,
            source,
            story: story.to_vec(),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} is broken in {} ({:?}), by {:?}",
            self.property, self.checker, self.source, self.story
        )
    }
}

/// Visits every reachable state of two servers, for each source of checks and each `rise`, `fall` and window up to `most`. Yields
/// each checker with its number of states, or the shortest sequence that breaks a property.
pub fn explore(most: u8) -> impl Iterator<Item = Result<(Checker, usize), Violation>> {
    let mut checkers = Vec::new();
    for first in 1..=most {
        checkers.extend((1..=most).map(|fall| Checker::haproxy(first, fall)));
        checkers.extend((1..=first).map(|threshold| Checker::varnish(first, threshold)));
    }
    let mut integrations = Source::ALL.map(|source| Integration::new(source, None));
    checkers.into_iter().map(move |checker| {
        let counts = integrations
            .iter_mut()
            .map(|integration| explore::explore(checker, integration));
        Ok((checker, counts.sum::<Result<_, _>>()?))
    })
}

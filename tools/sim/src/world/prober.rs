//! One node's probe threads, without sockets: what is to be probed, when, and
//! what is reported.
//!
//! It decides neither how origins behave nor when time passes; health and
//! schedule are the production code's.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use watchfire_core::io::ReportKind;
use watchfire_probe_core::check::HealthRule;
use watchfire_probe_core::engine::Inherited;
use watchfire_probe_core::health::Health;
use watchfire_wire::{Reason, Time, Unmeasured, Verdict, Vote};

/// What one probe found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SimOutcome {
    /// The origin answered as it should.
    Pass,
    /// It did not.
    Fail(Reason),
    /// Nothing was measured.
    NotMeasured(Unmeasured),
}

impl SimOutcome {
    /// The same, read late by a process that was stopped: that nothing came in
    /// time proves nothing then.
    #[must_use]
    pub(crate) const fn seen_late(self) -> Self {
        match self {
            Self::Fail(Reason::ConnectTimeout | Reason::FirstByteTimeout) => {
                Self::NotMeasured(Unmeasured::Late)
            }
            other => other,
        }
    }

    /// As the answer to a second opinion.
    #[must_use]
    pub(crate) const fn answer(self) -> Vote {
        match self {
            Self::Pass => Vote::Pass,
            Self::Fail(_) => Vote::Fail,
            Self::NotMeasured(_) => Vote::Silent,
        }
    }
}

/// What is probed at one node.
#[derive(Debug, Default)]
pub(crate) struct SimProber {
    targets: HashMap<u32, ProbedCheck, BuildHasherDefault<SmallHasher>>,
    /// See [`Engine::set_hurry`](watchfire_probe_core::engine::Engine::set_hurry);
    /// it has no fast interval, so this changes nothing.
    pub(crate) hurry: bool,
}

/// One check that is being probed.
#[derive(Clone, Debug)]
pub(crate) struct ProbedCheck {
    /// Names the start in reports.
    pub(crate) generation: u32,
    /// When the next probe is due, on the node's clock.
    pub(crate) due: Time,
    health: Health,
    report_next: bool,
    unmeasured: u32,
}

/// The default rule: two passes make a check Up, three fails make it Down.
const RULE: HealthRule = HealthRule::RiseFall { rise: 2, fall: 3 };

impl SimProber {
    /// Begins to probe, or begins anew.
    pub(crate) fn start(
        &mut self,
        check: u32,
        generation: u32,
        inherit: Option<Inherited>,
        due: Time,
    ) {
        let health = inherit.map_or_else(
            || Health::new(RULE),
            |known| Health::inherited(RULE, known.verdict, known.contrary),
        );
        let target = ProbedCheck {
            generation,
            due,
            health,
            report_next: true,
            unmeasured: 0,
        };
        self.targets.insert(check, target);
    }

    /// Ends it.
    pub(crate) fn stop(&mut self, check: u32) {
        self.targets.remove(&check);
    }

    /// The next measured outcome is reported even if nothing changes.
    pub(crate) fn attend(&mut self, check: u32) {
        if let Some(target) = self.targets.get_mut(&check) {
            target.report_next = true;
        }
    }

    /// Forgets everything: the process is gone.
    pub(crate) fn clear(&mut self) {
        self.targets.clear();
    }

    /// What is known of a check that is being probed.
    #[must_use]
    pub(crate) fn target(&self, check: u32) -> Option<&ProbedCheck> {
        self.targets.get(&check)
    }

    /// The same, to be changed.
    pub(crate) fn target_mut(&mut self, check: u32) -> Option<&mut ProbedCheck> {
        self.targets.get_mut(&check)
    }

    /// The checks that are being probed, in no particular order.
    pub(crate) fn checks(&self) -> impl Iterator<Item = u32> {
        self.targets.keys().copied()
    }

    /// Whether an outcome could change or report anything. Most could not, and
    /// need not be simulated to their end.
    #[must_use]
    pub(crate) fn matters(&self, check: u32, outcome: SimOutcome) -> bool {
        self.targets.get(&check).is_some_and(|target| {
            let agrees = match outcome {
                SimOutcome::Pass => target.health.verdict() == Verdict::Up,
                SimOutcome::Fail(_) => target.health.verdict() == Verdict::Down,
                SimOutcome::NotMeasured(_) => false,
            };
            !agrees || target.health.contrary() > 0 || target.unmeasured > 0 || target.report_next
        })
    }

    /// Takes a probe's outcome in; what is to be reported, if anything.
    pub(crate) fn observe(
        &mut self,
        check: u32,
        generation: u32,
        outcome: SimOutcome,
        latency_us: u32,
    ) -> Option<ReportKind> {
        let target = self.targets.get_mut(&check)?;
        if target.generation != generation {
            return None;
        }
        let (pass, reason) = match outcome {
            SimOutcome::Pass => (true, Reason::Passed.cause()),
            SimOutcome::Fail(reason) => (false, reason.cause()),
            SimOutcome::NotMeasured(reason) => {
                target.unmeasured += 1;
                let in_a_row = target.unmeasured;
                return Some(ReportKind::Unmeasured {
                    reason: reason.cause(),
                    in_a_row,
                });
            }
        };
        target.unmeasured = 0;
        let was_contrary = target.health.contrary() > 0;
        let transition = target.health.record(pass).is_some();
        let changed = transition || was_contrary != (target.health.contrary() > 0);
        let report = changed || target.report_next;
        target.report_next = false;
        report.then_some(ReportKind::Measured {
            verdict: target.health.verdict(),
            reason,
            contrary: target.health.contrary(),
            latency_us,
        })
    }
}

/// For keys that are small numbers: a multiplication spreads them enough.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SmallHasher(u64);

impl Hasher for SmallHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(u64::from(byte));
        }
    }

    fn write_u32(&mut self, key: u32) {
        self.write_u64(u64::from(key));
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = (self.0.rotate_left(5) ^ key).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

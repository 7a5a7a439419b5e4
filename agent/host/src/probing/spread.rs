//! Checks of a name that are probed at each of its addresses. To the core such a check is
//! one, with one owner and one verdict; to the probe threads each address is a check of
//! its own. This stands between the two, and makes of what is found at the addresses what
//! the check says ([`combine_verdicts`]).
//!
//! An address that joins begins with the verdict that the check has, as a name that moves
//! keeps its own, and with the outcomes of one that left for it: however quickly a name's
//! addresses come and go, so many outcomes in a row decide.

#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use watchfire_core::io::Published;
use watchfire_probe_core::check::Addresses;
use watchfire_probe_core::engine::{Inherited, Report, ReportKind};
use watchfire_probe_core::{CheckSpec, Outcome, Phases, Tenant};
use watchfire_wire::{Cause, CheckId, First, NodeId, Reason, Time, Unmeasured, Verdict, Vote};

use crate::effect::ProbeEffect;
use crate::origins::combine::{Combine, CombinedVerdict, combine_verdicts};

/// Questions whose answers are not all in. At the limit the oldest is forgotten, and its
/// asker hears nothing, which is an answer too.
const ASKED: usize = 256;

/// An address that could not be measured so often in a row is neither for nor against.
const SILENT_AFTER: u32 = 3;

/// The checks of several addresses that are probed here.
#[derive(Debug, Default)]
pub(crate) struct Spreads {
    checks: HashMap<CheckId, Spread>,
    /// Whose address a check of the probe threads is.
    whole: HashMap<CheckId, CheckId>,
    asked: VecDeque<Asked>,
}

#[derive(Debug)]
struct Spread {
    combine: Combine,
    generation: u32,
    parts: Vec<Part>,
}

#[derive(Debug)]
struct Part {
    id: CheckId,
    /// What was last heard of it; at first what the check was known to be.
    held: Option<Published>,
    contrary: u8,
    /// While there is no verdict: outcomes in a row, and whether they were passes.
    undecided: (u8, bool),
    unmeasured: Option<(Unmeasured, u32)>,
    not_after_s: Option<u64>,
}

#[derive(Debug)]
struct Asked {
    check: CheckId,
    ask: u64,
    combine: Combine,
    parts: Vec<(CheckId, Option<(Outcome, Phases)>)>,
}

/// How addresses that join a check begin.
struct Joining {
    /// What the check is known to be.
    known: Option<Published>,
    first: First,
    /// It starts: those that are probed already are named anew.
    anew: bool,
}

impl Spreads {
    /// Hands on what the core wants of the probe threads, for each address where there are
    /// several. What that changes of a check's verdict by itself is given back.
    pub(crate) fn tell(
        &mut self,
        what: ProbeEffect,
        mut out: impl FnMut(ProbeEffect),
    ) -> Option<Report> {
        match what {
            ProbeEffect::Start {
                check,
                spec,
                tenant,
                generation,
                inherited,
                first,
            } if spec.addresses.several().is_some() => {
                let before = self.checks.remove(&check);
                let parts = before.map_or_else(Vec::new, |before| before.parts);
                let spread = Spread {
                    combine: combine_of(&spec),
                    generation,
                    parts,
                };
                self.checks.insert(check, spread);
                let known = inherited.map(|it| published(it.verdict, Reason::Passed.cause(), 0, 0));
                let joining = Joining {
                    known,
                    first,
                    anew: true,
                };
                self.settle(check, &spec, tenant, joining, &mut out);
                None
            }
            ProbeEffect::Retarget {
                check,
                spec,
                tenant,
            } if spec.addresses.several().is_some() => {
                let says = |all: &Self| Some(all.checks.get(&check)?.says()?.1);
                let before = says(self);
                let known = before.filter(|what| what.verdict != Verdict::Unknown);
                let joining = Joining {
                    known,
                    first: First::PHASE,
                    anew: false,
                };
                self.settle(check, &spec, tenant, joining, &mut out);
                // An address that left may have been the one that decided.
                let verdict = |what: Option<Published>| what.map(|what| what.verdict);
                let turned = verdict(before) != verdict(says(self));
                turned.then(|| self.report(check, None)).flatten()
            }
            ProbeEffect::Stop(check) if self.checks.contains_key(&check) => {
                let spread = self.checks.remove(&check)?;
                for part in spread.parts {
                    self.whole.remove(&part.id);
                    out(ProbeEffect::Stop(part.id));
                }
                None
            }
            ProbeEffect::Attend(check) => self.tell_parts(check, ProbeEffect::Attend, out),
            ProbeEffect::Expedite(check) => self.tell_parts(check, ProbeEffect::Expedite, out),
            ProbeEffect::Ask {
                check,
                spec,
                tenant,
                ask,
            } if spec.addresses.several().is_some() => {
                self.ask(check, &spec, tenant, ask, &mut out);
                None
            }
            other => {
                out(other);
                None
            }
        }
    }

    /// Issues `command` for each address of `check`, or for `check` itself if it has only one.
    fn tell_parts(
        &self,
        check: CheckId,
        command: fn(CheckId) -> ProbeEffect,
        mut out: impl FnMut(ProbeEffect),
    ) -> Option<Report> {
        match self.checks.get(&check) {
            Some(spread) => spread.parts.iter().for_each(|part| out(command(part.id))),
            None => out(command(check)),
        }
        None
    }

    /// Asks at each address, and remembers who wants to know.
    fn ask(
        &mut self,
        check: CheckId,
        spec: &CheckSpec,
        tenant: Tenant,
        ask: u64,
        out: &mut impl FnMut(ProbeEffect),
    ) {
        if self.asked.len() >= ASKED {
            self.asked.pop_front();
        }
        let mut parts = Vec::new();
        for spec in spec.parts() {
            let check = spec.id();
            parts.push((check, None));
            let spec = Arc::new(spec);
            out(ProbeEffect::Ask {
                check,
                spec,
                tenant,
                ask,
            });
        }
        let combine = combine_of(spec);
        self.asked.push_back(Asked {
            check,
            ask,
            combine,
            parts,
        });
    }

    /// Probes a check at the addresses that it has now, and no longer at others.
    fn settle(
        &mut self,
        check: CheckId,
        spec: &CheckSpec,
        tenant: Tenant,
        joining: Joining,
        out: &mut impl FnMut(ProbeEffect),
    ) {
        let Some(spread) = self.checks.get_mut(&check) else {
            return;
        };
        let wanted: Vec<_> = spec.parts().map(|spec| (spec.id(), spec)).collect();
        let (parts, left): (Vec<_>, Vec<_>) = core::mem::take(&mut spread.parts)
            .into_iter()
            .partition(|part| wanted.iter().any(|(id, _)| *id == part.id));
        spread.parts = parts;
        for part in &left {
            self.whole.remove(&part.id);
            out(ProbeEffect::Stop(part.id));
        }
        let mut left = left.into_iter().peekable();
        for (id, spec) in wanted {
            let is_there = spread.parts.iter().any(|part| part.id == id);
            if is_there && !joining.anew {
                continue;
            }
            let joins = Part::in_place_of(left.next_if(|_| !is_there), id, joining.known);
            let inherited = joins.inherited();
            if !is_there {
                self.whole.insert(id, check);
                spread.parts.push(joins);
            }
            out(ProbeEffect::Start {
                check: id,
                spec: Arc::new(spec),
                tenant,
                generation: spread.generation,
                inherited,
                first: joining.first,
            });
        }
    }

    /// The check that the probe threads know by this id, or an address of.
    pub(crate) fn whole_of(&self, probed: CheckId) -> CheckId {
        self.whole.get(&probed).copied().unwrap_or(probed)
    }

    /// Takes a report of the probe threads. Gives what the core is to hear: the same, or
    /// what it makes of the check whose address it is about.
    pub(crate) fn hear(&mut self, now: Time, report: Report) -> Option<Report> {
        if let ReportKind::Opinion {
            ask,
            outcome,
            phases,
            ..
        } = report.kind
        {
            return self.answered(report, ask, (outcome, phases));
        }
        let Some(&check) = self.whole.get(&report.check) else {
            return Some(report);
        };
        let spread = self.checks.get_mut(&check)?;
        let of_this_start = report.generation == spread.generation;
        let parts = &mut spread.parts;
        let part = parts.iter_mut().find(|part| part.id == report.check)?;
        match report.kind {
            ReportKind::Certificate { not_after_s } => {
                part.not_after_s = Some(not_after_s);
                let first = parts.iter().filter_map(|part| part.not_after_s).min();
                return Some(Report {
                    check,
                    kind: ReportKind::Certificate {
                        not_after_s: first?,
                    },
                    ..report
                });
            }
            _ if !of_this_start => return None,
            ReportKind::Measured {
                verdict,
                reason,
                contrary,
                latency_us,
            } => {
                let reason = match reason {
                    Reason::Passed if report.degraded => Reason::Degraded,
                    reason => reason,
                };
                let same = part.held.filter(|held| held.verdict == verdict);
                let since_ms = same.map_or_else(|| now.as_millis(), |held| held.since_ms);
                part.held = Some(published(verdict, reason.cause(), since_ms, latency_us));
                part.contrary = contrary;
                let passing = matches!(reason, Reason::Passed | Reason::Degraded);
                let (outcomes, were) = part.undecided;
                part.undecided = match outcomes {
                    _ if verdict != Verdict::Unknown => (0, passing),
                    _ if were == passing => (outcomes.saturating_add(1), passing),
                    _ => (1, passing),
                };
                part.unmeasured = None;
            }
            ReportKind::Unmeasured { reason, in_a_row } => {
                part.unmeasured = Some((reason, in_a_row));
            }
            ReportKind::Opinion { .. } => return None,
        }
        self.report(check, Some(report))
    }

    /// What a check says now; `of` is what was heard last.
    fn report(&self, check: CheckId, of: Option<Report>) -> Option<Report> {
        let spread = self.checks.get(&check)?;
        let says = spread.says();
        let report = |degraded, kind| {
            Some(Report {
                check,
                generation: spread.generation,
                kind,
                degraded,
            })
        };
        let Some((place, what)) = says else {
            // Somebody is at it, and has no verdict yet.
            let ReportKind::Measured {
                reason, latency_us, ..
            } = of?.kind
            else {
                return None;
            };
            let kind = ReportKind::Measured {
                verdict: Verdict::Unknown,
                reason,
                contrary: 0,
                latency_us,
            };
            return report(false, kind);
        };
        if what.verdict == Verdict::Unknown {
            let (reason, in_a_row) = spread.parts[place].unmeasured?;
            return report(false, ReportKind::Unmeasured { reason, in_a_row });
        }
        let agree = spread.parts.iter().filter(|part| {
            let held = part.held.map(|held| held.verdict);
            held == Some(what.verdict)
        });
        let mut reason = what.reason.reason().unwrap_or(Reason::Passed);
        if what.verdict == Verdict::Down
            && reason == Reason::Passed
            && let Some(ReportKind::Measured { reason: last, .. }) = of.map(|it| it.kind)
        {
            // Nobody knows why it was Down before: what was seen last is told, as of a check
            // of one address.
            reason = last;
        }
        let degraded = reason == Reason::Degraded;
        let kind = ReportKind::Measured {
            verdict: what.verdict,
            reason: if degraded { Reason::Passed } else { reason },
            contrary: agree.map(|part| part.contrary).max().unwrap_or(0),
            latency_us: what.latency_us,
        };
        report(degraded, kind)
    }

    /// One address's answer to a question. Gives the check's, once all are in.
    fn answered(&mut self, report: Report, ask: u64, found: (Outcome, Phases)) -> Option<Report> {
        let is_it = |asked: &Asked| {
            asked.ask == ask && asked.parts.iter().any(|(id, _)| *id == report.check)
        };
        let Some(place) = self.asked.iter().position(is_it) else {
            return Some(report);
        };
        let asked = &mut self.asked[place];
        for (id, said) in &mut asked.parts {
            if *id == report.check {
                *said = Some(found);
            }
        }
        if asked.parts.iter().any(|(_, said)| said.is_none()) {
            return None;
        }
        let asked = self.asked.remove(place)?;
        let held: Vec<_> = asked
            .parts
            .iter()
            .filter_map(|(_, said)| *said)
            .map(|(outcome, phases)| {
                let verdict = match outcome {
                    Outcome::Pass => Verdict::Up,
                    Outcome::Fail(_) => Verdict::Down,
                    Outcome::NotMeasured(_) => Verdict::Unknown,
                };
                // Of many that pass the slowest is told of.
                Some(published(
                    verdict,
                    outcome.cause(),
                    phases.total_us.into(),
                    0,
                ))
            })
            .collect();
        let CombinedVerdict::Is(place, _) = combine_verdicts(asked.combine, &held) else {
            return None;
        };
        let (outcome, phases) = asked.parts[place].1?;
        let measured = |said: &Option<(Outcome, Phases)>| {
            said.is_some_and(|(outcome, _)| !matches!(outcome, Outcome::NotMeasured(_)))
        };
        let saw_all = asked.parts.iter().all(|(_, said)| measured(said));
        let answer = match outcome {
            // Who cannot reach the address that another found dead refutes nobody.
            Outcome::Pass if asked.combine == Combine::All && !saw_all => Vote::Silent,
            Outcome::Pass => Vote::Pass,
            Outcome::Fail(_) => Vote::Fail,
            Outcome::NotMeasured(_) => Vote::Silent,
        };
        Some(Report {
            check: asked.check,
            kind: ReportKind::Opinion {
                ask,
                answer,
                outcome,
                phases,
            },
            ..report
        })
    }
}

impl Part {
    /// An address that joins a check of which this is known, for one that left.
    fn in_place_of(left: Option<Part>, id: CheckId, known: Option<Published>) -> Self {
        let verdict = |held: Option<Published>| held.map_or(Verdict::Unknown, |it| it.verdict);
        // Of one that said otherwise than the check nothing is kept.
        let left = left.filter(|left| verdict(left.held) == verdict(known));
        Self {
            id,
            held: known,
            contrary: left.as_ref().map_or(0, |left| left.contrary),
            undecided: left.as_ref().map_or((0, false), |left| left.undecided),
            unmeasured: None,
            not_after_s: None,
        }
    }

    /// What its prober begins with.
    fn inherited(&self) -> Option<Inherited> {
        let (outcomes, passing) = self.undecided;
        match self.held {
            Some(held) if held.verdict != Verdict::Unknown => Some(Inherited {
                verdict: held.verdict,
                contrary: self.contrary,
                passing: false,
            }),
            held if held.is_some() || outcomes > 0 => Some(Inherited {
                verdict: Verdict::Unknown,
                contrary: outcomes,
                passing,
            }),
            _ => None,
        }
    }
}

impl Spread {
    /// What all addresses say, and the one that decides; nothing if one is waited for.
    fn says(&self) -> Option<(usize, Published)> {
        let held: Vec<_> = self
            .parts
            .iter()
            .map(|part| match part.unmeasured {
                Some((reason, in_a_row)) if in_a_row >= SILENT_AFTER || part.held.is_none() => {
                    Some(published(Verdict::Unknown, reason.cause(), 0, 0))
                }
                _ => part.held,
            })
            .collect();
        match combine_verdicts(self.combine, &held) {
            CombinedVerdict::Is(place, what) => Some((place, what)),
            CombinedVerdict::NotYet => None,
        }
    }
}

fn combine_of(spec: &CheckSpec) -> Combine {
    match spec.addresses {
        Addresses::Any(_) => Combine::Any,
        _ => Combine::All,
    }
}

fn published(verdict: Verdict, reason: Cause, since_ms: u64, latency_us: u32) -> Published {
    Published {
        verdict,
        reason,
        since_ms,
        latency_us,
        owner: NodeId(0),
        frozen: false,
    }
}

//! Simulates a host's probe threads, which probe each check once per interval and derive a verdict
//! by `rise` and `fall`.

use std::time::Duration;

use watchfire_core::io::{Inherit, Input, Report, ReportKind};
use watchfire_wire::{Cause, CheckId, First, Reason, Time, Verdict};

use super::{INTERVAL, Pop, Probed, SimEvent};

const RISE: u8 = 2;
const FALL: u8 = 3;

/// The probing state of one check on one host.
pub(super) struct Prober {
    generation: u32,
    verdict: Verdict,
    run: u8,
    failing: u8,
    pub(super) attend: bool,
    unmeasured: u32,
}

impl Pop {
    pub(super) fn start_probing(
        &mut self,
        host: usize,
        check: CheckId,
        generation: u32,
        inherit: Option<Inherit>,
        first: First,
    ) {
        let this = &mut self.hosts[host];
        assert!(
            !this.probers.contains_key(&check),
            "started twice: {check} at host {host}"
        );
        this.probers.insert(
            check,
            Prober {
                generation,
                verdict: inherit.map_or(Verdict::Unknown, |inherit| inherit.verdict),
                run: inherit.map_or(0, |inherit| inherit.contrary),
                failing: 0,
                attend: true,
                unmeasured: 0,
            },
        );
        let at = match first {
            First::At(at) => at,
            First::Phase { ahead } => next_probe_time(self.now + ahead, check) - ahead,
            First::AfterPhase(delay) => next_probe_time(self.now, check) + delay,
        };
        self.schedule_probe(at, host, check, generation);
    }

    pub(super) fn would_probe_pass(&self, host: usize, check: CheckId) -> bool {
        !self.down.contains(&check) && !self.blind.contains(&host)
    }

    pub(super) fn deliver_probe_report(
        &mut self,
        host: usize,
        check: CheckId,
        generation: u32,
        kind: ReportKind,
    ) {
        self.feed_input(
            host,
            Input::Report(Report {
                check,
                generation,
                kind,
            }),
        );
    }

    pub(super) fn run_probe(&mut self, host: usize, check: CheckId, generation: u32) {
        let unmeasurable = self.unmeasurable.contains(&(host, check));
        let passes = self.would_probe_pass(host, check);
        let stuck = self.stuck.contains(&host);
        let probed = Probed {
            at: self.now,
            by: host,
            check,
        };
        let Some(prober) = self.hosts[host].probers.get_mut(&check) else {
            return;
        };
        if prober.generation != generation {
            return;
        }
        self.tries.push(probed);
        let kind = if stuck {
            None
        } else if unmeasurable {
            prober.unmeasured += 1;
            Some(ReportKind::Unmeasured {
                reason: Cause::from_code(131),
                in_a_row: prober.unmeasured,
            })
        } else {
            prober.unmeasured = 0;
            let says = if passes { Verdict::Up } else { Verdict::Down };
            let mut attend = core::mem::take(&mut prober.attend);
            if prober.verdict == says {
                prober.run = 0;
            } else {
                prober.run += 1;
                let needed = if passes { RISE } else { FALL };
                if prober.run >= needed {
                    prober.verdict = says;
                    prober.run = 0;
                    attend = true;
                }
            }
            attend.then_some(ReportKind::Measured {
                verdict: prober.verdict,
                reason: if passes {
                    Reason::Passed.cause()
                } else {
                    Reason::ConnectRefused.cause()
                },
                contrary: prober.run,
                latency_us: 300,
            })
        };
        if !unmeasurable && !stuck {
            self.probes.push(probed);
        }
        let at = next_probe_time(self.now + Duration::from_micros(1), check);
        self.schedule_probe(at, host, check, generation);
        if let Some(kind) = kind {
            self.deliver_probe_report(host, check, generation, kind);
        }
    }

    fn schedule_probe(&mut self, at: Time, host: usize, check: CheckId, generation: u32) {
        let start = self.hosts[host].starts;
        self.schedule_event(
            at,
            SimEvent::Probe {
                host,
                check,
                generation,
                start,
            },
        );
    }
}

fn next_probe_time(now: Time, check: CheckId) -> Time {
    let interval_us = u64::try_from(INTERVAL.as_micros()).unwrap();
    let phase = check.prefix() % interval_us;
    let at = now.as_micros();
    let base = at - at % interval_us + phase;
    Time::from_micros(if base >= at { base } else { base + interval_us })
}

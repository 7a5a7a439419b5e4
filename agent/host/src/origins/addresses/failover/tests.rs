//! Tests address failover between a scripted core and simulated probe threads that apply the
//! production health rule.

use std::collections::BTreeMap;
use std::time::Duration;

use watchfire_probe_core::{CheckDraft, Health, HostName, Phases};
use watchfire_wire::{ProbePurpose, ProbeTag, Unmeasured};

use super::*;
use crate::output::Output;
use crate::probing::probes::Probes;

const REFUSED: Outcome = Outcome::Fail(Reason::ConnectRefused);

struct Fixture {
    probes: Probes,
    out: VecDeque<Output>,
    now: Time,
    spec: Arc<CheckSpec>,
    /// The outcome at each address, by its last octet. Other addresses refuse connections.
    origins: BTreeMap<u8, Outcome>,
    running: BTreeMap<CheckId, (SocketAddr, Health)>,
    /// Whether one-off probes are dropped without a result.
    drops_one_off_probes: bool,
    probed: usize,
    reports: Vec<ReportKind>,
}

fn origin_address(n: u8) -> SocketAddr {
    ([192, 0, 2, n], 80).into()
}

impl Fixture {
    /// Starts a check that is Up. Its host name has the addresses `1..=count`, of which the first
    /// `active` are probed regularly.
    fn new(addresses: Addresses, active: usize, count: u8) -> Self {
        let all: Vec<_> = (1..=count).map(origin_address).collect();
        let draft = CheckDraft {
            name: HostName::parse("a.example").ok(),
            addresses,
            ..CheckDraft::tcp(origin_address(1))
        };
        let spec = Arc::new(draft.with_addresses(&all[..active]).build().unwrap());
        let mut fixture = Self {
            probes: Probes::default(),
            out: VecDeque::new(),
            now: Time::ZERO,
            spec: Arc::clone(&spec),
            origins: BTreeMap::new(),
            running: BTreeMap::new(),
            drops_one_off_probes: false,
            probed: 0,
            reports: Vec::new(),
        };
        fixture
            .probes
            .failovers
            .set_alternates(spec.id(), all[active..].into());
        fixture.send_command(ProbeCommand::Start {
            check: spec.id(),
            spec,
            tenant: Tenant::NOBODY,
            generation: 1,
            inherited: Some(Inherited {
                verdict: Verdict::Up,
                contrary: 0,
                passing: false,
            }),
            first: FirstProbe::PHASE,
        });
        fixture
    }

    fn with_one_active_address(count: u8) -> Self {
        Self::new(Addresses::First, 1, count)
    }

    fn send_command(&mut self, command: ProbeCommand) {
        self.probes.handle_command(self.now, command, &mut self.out);
        self.execute_commands();
    }

    fn simulate_probe(&mut self, target: SocketAddr) -> Outcome {
        self.probed += 1;
        let found = self
            .origins
            .iter()
            .find(|(n, _)| origin_address(**n) == target);
        found.map_or(REFUSED, |(_, outcome)| *outcome)
    }

    fn deliver_report(&mut self, report: Report) {
        let report = self.probes.handle_report(self.now, report, &mut self.out);
        assert!(report.is_none_or(|it| it.check == self.spec.id()));
        self.reports.extend(report.map(|it| it.kind));
    }

    fn execute_commands(&mut self) {
        while let Some(Output::Probe(command)) = self.out.pop_front() {
            match command {
                ProbeCommand::Start {
                    check,
                    spec,
                    inherited,
                    ..
                } => {
                    let verdict = inherited.map_or(Verdict::Unknown, |it| it.verdict);
                    let health = Health::inherited(spec.rule, verdict, 0);
                    self.running.insert(check, (spec.target, health));
                }
                ProbeCommand::Stop(check) => drop(self.running.remove(&check)),
                ProbeCommand::Retarget { check, spec, .. } => {
                    self.running.get_mut(&check).unwrap().0 = spec.target;
                }
                ProbeCommand::ProbeOnce {
                    check, spec, tag, ..
                } if !self.drops_one_off_probes => {
                    let outcome = self.simulate_probe(spec.target);
                    self.deliver_report(opinion_report(check, tag, outcome, Phases::default()));
                }
                _ => {}
            }
        }
    }

    /// Runs `intervals` rounds of regular probes, and returns the verdicts that the core received.
    fn run_intervals(&mut self, intervals: usize) -> Vec<Verdict> {
        self.reports.clear();
        for _ in 0..intervals {
            self.now += Duration::from_secs(1);
            for check in self.running.keys().copied().collect::<Vec<_>>() {
                self.run_scheduled_probe(check);
                self.execute_commands();
            }
            let expired = self.probes.expire_sweeps(self.now, &mut self.out);
            self.reports.extend(expired.iter().map(|it| it.kind));
            self.execute_commands();
        }
        let verdicts = self.reports.iter().filter_map(|kind| match kind {
            ReportKind::Measured { verdict, .. } => Some(*verdict),
            _ => None,
        });
        let mut verdicts: Vec<_> = verdicts.collect();
        verdicts.dedup();
        verdicts
    }

    fn run_scheduled_probe(&mut self, check: CheckId) {
        let Some((target, mut health)) = self.running.get(&check).cloned() else {
            return;
        };
        let kind = match self.simulate_probe(target) {
            Outcome::NotMeasured(reason) => ReportKind::Unmeasured {
                reason,
                in_a_row: 1,
            },
            outcome => {
                health.record(outcome == Outcome::Pass);
                ReportKind::Measured {
                    verdict: health.verdict(),
                    reason: outcome.cause().reason().unwrap(),
                    contrary: health.contradicting_outcomes(),
                    latency_us: 1,
                }
            }
        };
        self.running.insert(check, (target, health));
        self.deliver_report(Report {
            check,
            generation: 1,
            kind,
            degraded: false,
        });
    }

    fn has_unmeasured_report(&self) -> bool {
        let mut reports = self.reports.iter();
        reports.any(|kind| matches!(kind, ReportKind::Unmeasured { .. }))
    }
}

#[test]
fn one_working_address_keeps_the_check_up_at_one_probe_per_interval() {
    for alive in [1, 2, 100] {
        let mut fixture = Fixture::with_one_active_address(100);
        fixture.origins.insert(alive, Outcome::Pass);
        assert_eq!(fixture.run_intervals(10), [Verdict::Up]);
        fixture.probed = 0;
        assert_eq!(
            (fixture.run_intervals(10), fixture.probed),
            (vec![Verdict::Up], 10)
        );
        let substitute = fixture
            .probes
            .substitute_spec(fixture.spec.id())
            .unwrap_or(&fixture.spec);
        assert_eq!(substitute.target, origin_address(alive));
    }
}

#[test]
fn down_needs_all_addresses_to_fail_and_any_address_recovers_it() {
    for recovered in 1..=4 {
        let mut fixture = Fixture::with_one_active_address(5);
        let no_route = Outcome::NotMeasured(Unmeasured::NetUnreachable);
        fixture.origins.insert(5, no_route);
        assert_eq!(fixture.run_intervals(3), [Verdict::Up, Verdict::Down]);
        fixture.probed = 0;
        assert_eq!(
            (fixture.run_intervals(12), fixture.probed),
            (vec![Verdict::Down], 12)
        );
        assert!(!fixture.has_unmeasured_report());
        fixture.origins.insert(recovered, Outcome::Pass);
        assert_eq!(fixture.run_intervals(6), [Verdict::Down, Verdict::Up]);
    }
}

#[test]
fn any_counts_addresses_beyond_the_active_ones() {
    for (active, count) in [(PROBED_ADDRESSES, 40), (1, 2)] {
        let mut fixture = Fixture::new(Addresses::Any(Arc::from([])), active, count);
        fixture.origins.insert(count, Outcome::Pass);
        assert_eq!(fixture.run_intervals(20), [Verdict::Up]);
        fixture.origins.clear();
        assert_eq!(fixture.run_intervals(5), [Verdict::Up, Verdict::Down]);
        fixture.origins.insert(count / 2 + 1, Outcome::Pass);
        assert_eq!(fixture.run_intervals(10), [Verdict::Down, Verdict::Up]);
        assert!(fixture.running.len() <= PROBED_ADDRESSES);
    }
}

#[test]
fn an_address_that_could_not_be_tried_prevents_down() {
    let mut fixture = Fixture::with_one_active_address(3);
    let full = Outcome::NotMeasured(Unmeasured::InFlightFull);
    fixture.origins.insert(3, full);
    assert_eq!(fixture.run_intervals(10), [Verdict::Up]);
    assert!(fixture.has_unmeasured_report());
    fixture.origins.clear();
    assert_eq!(fixture.run_intervals(1), [Verdict::Down]);

    let mut fixture = Fixture::with_one_active_address(3);
    fixture.drops_one_off_probes = true;
    assert_eq!(fixture.run_intervals(10), [Verdict::Up]);
    assert!(fixture.has_unmeasured_report());
    fixture.drops_one_off_probes = false;
    assert_eq!(fixture.run_intervals(4), [Verdict::Down]);
    fixture.send_command(ProbeCommand::Stop(fixture.spec.id()));
    assert_eq!(fixture.probes.failovers.next_timeout(), Time::NEVER);
}

#[test]
fn a_second_opinion_covers_all_addresses() {
    let late = Outcome::NotMeasured(Unmeasured::Late);
    for (last, expected) in [
        (Outcome::Pass, Vote::Pass),
        (REFUSED, Vote::Fail),
        (late, Vote::Abstain),
    ] {
        let mut fixture = Fixture::with_one_active_address(40);
        fixture.origins.insert(40, last);
        fixture.send_command(ProbeCommand::ProbeOnce {
            check: fixture.spec.id(),
            spec: Arc::clone(&fixture.spec),
            tenant: Tenant::NOBODY,
            tag: ProbePurpose::Vote.tag(9),
        });
        let [
            ReportKind::Opinion {
                tag:
                    ProbeTag {
                        purpose: ProbePurpose::Vote,
                        id: 9,
                    },
                answer,
                ..
            },
        ] = fixture.reports[..]
        else {
            panic!("{:?}", fixture.reports);
        };
        assert_eq!(answer, expected);
    }
}

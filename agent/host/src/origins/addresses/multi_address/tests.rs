//! Tests multi-address checks between a scripted core and scripted probe threads.

use watchfire_probe_core::{CheckDraft, Health, HostName};
use watchfire_wire::ProbePurpose;

use super::*;

const A: [u8; 4] = [192, 0, 2, 1];
const B: [u8; 4] = [192, 0, 2, 2];
const C: [u8; 4] = [192, 0, 2, 3];

/// One multi-address check, and the commands that were sent to the probe threads.
struct Fixture {
    multi_address: MultiAddressChecks,
    spec: Arc<CheckSpec>,
    commands: Vec<ProbeCommand>,
}

impl Fixture {
    fn new(addresses: Addresses, at: &[[u8; 4]]) -> Self {
        let spec = CheckDraft {
            name: Some(HostName::parse("a.example").unwrap()),
            addresses,
            ..CheckDraft::tcp(([0, 0, 0, 0], 80).into())
        }
        .build()
        .unwrap();
        let mut fixture = Self {
            multi_address: MultiAddressChecks::default(),
            spec: Arc::new(spec),
            commands: Vec::new(),
        };
        fixture.spec = fixture.spec_at_addresses(at);
        fixture
    }

    fn with_all_addresses(at: &[[u8; 4]]) -> Self {
        Self::new(Addresses::All(Arc::from([])), at)
    }

    fn spec_at_addresses(&self, at: &[[u8; 4]]) -> Arc<CheckSpec> {
        let addresses: Vec<_> = at.iter().map(|ip| (*ip, 0).into()).collect();
        Arc::new(self.spec.with_addresses(&addresses).build().unwrap())
    }

    fn send_command(&mut self, command: ProbeCommand) -> Option<Report> {
        let commands = &mut self.commands;
        self.multi_address
            .handle_command(command, |command| commands.push(command))
    }

    fn start_check(&mut self, generation: u32, inherited: Option<Verdict>) {
        let start = ProbeCommand::Start {
            check: self.spec.id(),
            spec: Arc::clone(&self.spec),
            tenant: Tenant::NOBODY,
            generation,
            inherited: inherited.map(|verdict| Inherited {
                verdict,
                contrary: 2,
                passing: false,
            }),
            first: FirstProbe::PHASE,
        };
        assert_eq!(self.send_command(start), None);
    }

    fn retarget_to(&mut self, at: &[[u8; 4]]) -> Option<(Verdict, Reason)> {
        self.spec = self.spec_at_addresses(at);
        let report = self.send_command(ProbeCommand::Retarget {
            check: self.spec.id(),
            spec: Arc::clone(&self.spec),
            tenant: Tenant::NOBODY,
        });
        verdict_and_reason(report)
    }

    fn address_check_id(&self, at: [u8; 4]) -> CheckId {
        let part = self.spec_at_addresses(&[at]);
        part.parts().next().unwrap().id()
    }

    fn deliver_report(&mut self, at: [u8; 4], generation: u32, kind: ReportKind) -> Option<Report> {
        let report = Report {
            check: self.address_check_id(at),
            generation,
            kind,
            degraded: false,
        };
        let forwarded = self
            .multi_address
            .handle_report(Time::from_millis(5), report);
        let mine = forwarded.is_none_or(|report| report.check == self.spec.id());
        assert!(mine, "{forwarded:?}");
        forwarded
    }

    fn report_verdict(&mut self, at: [u8; 4], found: Verdict) -> Option<(Verdict, Reason)> {
        let kind = ReportKind::Measured {
            verdict: found,
            reason: match found {
                Verdict::Down => Reason::ConnectRefused,
                _ => Reason::Passed,
            },
            contrary: 0,
            latency_us: 7,
        };
        verdict_and_reason(self.deliver_report(at, 1, kind))
    }

    /// Returns the numbers of start and stop commands since the last call.
    fn take_start_and_stop_counts(&mut self) -> (usize, usize) {
        let commands = std::mem::take(&mut self.commands);
        let starts = commands
            .iter()
            .filter(|it| matches!(it, ProbeCommand::Start { .. }));
        let stops = commands
            .iter()
            .filter(|it| matches!(it, ProbeCommand::Stop(_)));
        (starts.count(), stops.count())
    }
}

fn verdict_and_reason(report: Option<Report>) -> Option<(Verdict, Reason)> {
    match report?.kind {
        ReportKind::Measured {
            verdict, reason, ..
        } => Some((verdict, reason)),
        _ => None,
    }
}

const UP: Option<(Verdict, Reason)> = Some((Verdict::Up, Reason::Passed));
const DOWN: Option<(Verdict, Reason)> = Some((Verdict::Down, Reason::ConnectRefused));
const UNKNOWN: Option<(Verdict, Reason)> = Some((Verdict::Unknown, Reason::Passed));

#[test]
fn each_address_is_probed_and_all_of_them_are_one_check() {
    let mut fixture = Fixture::with_all_addresses(&[A, B]);
    fixture.start_check(1, None);
    assert_eq!(fixture.take_start_and_stop_counts(), (2, 0));
    assert_eq!(
        fixture.report_verdict(A, Verdict::Up),
        UNKNOWN,
        "B has no verdict yet"
    );
    assert_eq!(fixture.report_verdict(B, Verdict::Up), UP);
    assert_eq!(fixture.report_verdict(B, Verdict::Down), DOWN);
    assert_eq!(fixture.report_verdict(A, Verdict::Up), DOWN);
    // Reports of an earlier generation are ignored.
    fixture.start_check(2, None);
    assert_eq!(fixture.report_verdict(B, Verdict::Up), None);
    fixture.send_command(ProbeCommand::ReportNextOutcome(fixture.spec.id()));
    fixture.take_start_and_stop_counts();
    fixture.send_command(ProbeCommand::Stop(fixture.spec.id()));
    assert_eq!(fixture.take_start_and_stop_counts(), (0, 2));
    assert!(fixture.multi_address.parents.is_empty() && fixture.multi_address.checks.is_empty());

    let mut any = Fixture::new(Addresses::Any(Arc::from([])), &[A, B]);
    any.start_check(1, Some(Verdict::Up));
    assert_eq!(any.report_verdict(A, Verdict::Down), UP);
    assert_eq!(any.report_verdict(B, Verdict::Down), DOWN);
}

#[test]
fn an_address_that_joins_has_the_verdict_of_the_check_until_it_has_its_own() {
    let mut fixture = Fixture::with_all_addresses(&[A]);
    fixture.start_check(1, Some(Verdict::Up));
    assert_eq!(fixture.take_start_and_stop_counts(), (1, 0));
    assert_eq!(
        fixture.retarget_to(&[A, B]),
        None,
        "the verdict is unchanged"
    );
    assert_eq!(
        fixture.take_start_and_stop_counts(),
        (1, 0),
        "A keeps running"
    );
    assert_eq!(fixture.report_verdict(B, Verdict::Down), DOWN);
    // An address that replaces the failed one is Down until it has passed.
    assert_eq!(fixture.retarget_to(&[A, C]), None);
    assert_eq!(fixture.take_start_and_stop_counts(), (1, 1));
    assert_eq!(fixture.report_verdict(C, Verdict::Up), UP);
    // Removing the failed address changes the verdict without another probe.
    assert_eq!(fixture.report_verdict(C, Verdict::Down), DOWN);
    assert_eq!(fixture.retarget_to(&[A]), UP);
    // The verdict survives the replacement of all addresses.
    assert_eq!(fixture.retarget_to(&[B]), None);
    assert_eq!(fixture.take_start_and_stop_counts(), (1, 2));
    assert_eq!(fixture.report_verdict(B, Verdict::Up), UP);
}

/// Simulates a large pool whose DNS answer changes after every probe, so that no single address is
/// probed often enough for a verdict.
#[test]
fn consecutive_outcomes_count_across_changing_addresses() {
    for addresses in [Addresses::All(Arc::from([])), Addresses::Any(Arc::from([]))] {
        let mut fixture = Fixture::new(addresses, &[A]);
        fixture.start_check(1, None);
        let probe = |fixture: &mut Fixture, passes: bool| {
            let inherited = fixture
                .commands
                .iter()
                .rev()
                .find_map(|commands| match commands {
                    ProbeCommand::Start { inherited, .. } => Some(*inherited),
                    _ => None,
                });
            let rule = fixture.spec.rule;
            let mut health = match inherited.flatten() {
                Some(it) if it.verdict == Verdict::Unknown => {
                    Health::undecided(rule, it.contrary, it.passing)
                }
                Some(it) => Health::inherited(rule, it.verdict, it.contrary),
                None => Health::new(rule),
            };
            health.record(passes);
            let kind = ReportKind::Measured {
                verdict: health.verdict(),
                reason: match passes {
                    true => Reason::Passed,
                    false => Reason::BadStatus,
                },
                contrary: health.contradicting_outcomes(),
                latency_us: 7,
            };
            let at = fixture.spec.parts().next().unwrap().target.ip();
            let std::net::IpAddr::V4(at) = at else {
                unreachable!("{at}");
            };
            let forwarded = verdict_and_reason(fixture.deliver_report(at.octets(), 1, kind));
            let next = [at.octets()[0], 0, 2, at.octets()[3] + 1];
            fixture.retarget_to(&[next]);
            forwarded.unwrap().0
        };
        let result: Vec<_> = [
            true, true, true, false, false, false, false, true, false, true, true,
        ]
        .map(|passes| probe(&mut fixture, passes))
        .into();
        use Verdict::{Down, Unknown, Up};
        assert_eq!(
            result,
            [Unknown, Up, Up, Up, Up, Down, Down, Down, Down, Down, Up]
        );
    }
}

#[test]
fn an_address_that_cannot_be_measured_is_neutral() {
    let mut fixture = Fixture::with_all_addresses(&[A, B]);
    fixture.start_check(1, None);
    let lacks = |in_a_row| ReportKind::Unmeasured {
        reason: Unmeasured::OutOfPorts,
        in_a_row,
    };
    fixture.report_verdict(A, Verdict::Up);
    let forwarded = fixture.deliver_report(B, 1, lacks(1));
    assert_eq!(verdict_and_reason(forwarded), UP);
    let forwarded = fixture.deliver_report(A, 1, lacks(NEUTRAL_AFTER)).unwrap();
    std::assert_matches!(forwarded.kind, ReportKind::Unmeasured { .. });
    assert_eq!(fixture.report_verdict(A, Verdict::Down), DOWN);
}

#[test]
fn a_one_off_probe_is_reported_once_all_addresses_have_a_result() {
    let refused = Outcome::Fail(Reason::ConnectRefused);
    let silent = Outcome::NotMeasured(Unmeasured::OutOfPorts);
    let (all, any) = (
        || Addresses::All(Arc::from([])),
        || Addresses::Any(Arc::from([])),
    );
    for (addresses, first, second, answer) in [
        (all(), refused, Outcome::Pass, Vote::Fail),
        (any(), refused, Outcome::Pass, Vote::Pass),
        (any(), refused, silent, Vote::Abstain),
        // A member that can measure only one of two addresses cannot confirm that both pass.
        (all(), Outcome::Pass, silent, Vote::Abstain),
        (any(), Outcome::Pass, silent, Vote::Pass),
    ] {
        let mut fixture = Fixture::new(addresses, &[A, B]);
        let command = ProbeCommand::ProbeOnce {
            check: fixture.spec.id(),
            spec: Arc::clone(&fixture.spec),
            tenant: Tenant::NOBODY,
            tag: ProbePurpose::Vote.tag(9),
        };
        fixture.send_command(command);
        assert_eq!(fixture.commands.len(), 2);
        let opinion = |outcome| ReportKind::Opinion {
            tag: ProbePurpose::Vote.tag(9),
            answer: Vote::Abstain,
            outcome,
            phases: Phases::default(),
        };
        assert_eq!(fixture.deliver_report(A, 0, opinion(first)), None);
        let forwarded = fixture.deliver_report(B, 0, opinion(second)).unwrap();
        let ReportKind::Opinion { answer: result, .. } = forwarded.kind else {
            panic!("{forwarded:?}");
        };
        assert_eq!(result, answer);
        assert!(fixture.multi_address.pending.is_empty());
    }
}

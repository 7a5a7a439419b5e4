use super::AvoidanceCause::{NoResponse, Overdue, WrongAnswer};
use super::Source::{Extra, Regular};
use super::*;

/// The owner of a check with an interval of 10 s, whose voters all fail.
struct Owner {
    suspect: Suspect,
    now: Time,
    role: Role,
    votes: u32,
}

impl Owner {
    fn new() -> Self {
        Self {
            suspect: Suspect::new(
                Time::ZERO,
                Duration::from_secs(10),
                Duration::from_millis(300),
            ),
            now: Time::ZERO,
            role: Role {
                is_owner: true,
                has_reports: true,
                may_act_alone: true,
            },
            votes: 0,
        }
    }

    fn send(&mut self, event: Event) -> Option<Action> {
        match self.suspect.handle(self.now, event, self.role) {
            Some(Action::RequestVote(_)) => {
                self.votes += 1;
                self.send(Event::Vote(Some(Vote::Fail)))
            }
            action => action,
        }
    }

    /// Lets `ms` pass while every extra probe has `result`. Returns the times of those probes.
    fn wait(&mut self, ms: u64, result: Event) -> Vec<u64> {
        let mut probes = Vec::new();
        for elapsed in (50..=ms).step_by(50) {
            self.now += Duration::from_millis(50);
            if self.suspect.deadline <= self.now && self.send(Event::Timer).is_some() {
                probes.push(elapsed);
                self.send(result);
            }
            self.send(Event::Review);
        }
        probes
    }

    /// Reports a failed request, and answers the probe that this may cause wrongly.
    fn report(&mut self) {
        if self.send(Event::Report).is_some() {
            self.send(WRONG);
        }
    }

    fn is_avoided(&self) -> bool {
        self.suspect.scope().is_some()
    }

    /// Returns the seconds for which the origin stays avoided while its answers are wrong.
    fn measure(&mut self) -> Option<u64> {
        for seconds in 0..60 {
            if !self.is_avoided() {
                return Some(seconds);
            }
            self.wait(1_050, WRONG);
        }
        None
    }
}

const WRONG: Event = Event::Bad(Extra, WrongAnswer);

#[test]
fn the_late_pass_of_an_overdue_probe_ends_the_avoidance() {
    let mut owner = Owner::new();
    owner.send(Event::Bad(Regular, Overdue));
    assert!(owner.wait(1_000, WRONG).is_empty() && owner.is_avoided());
    owner.send(Event::Pass(Regular));
    assert!(!owner.is_avoided());
}

#[test]
fn retries_have_a_growing_gap_and_a_bound() {
    let mut owner = Owner::new();
    owner.send(Event::Bad(Regular, NoResponse));
    let probes = owner.wait(60_000, Event::Bad(Extra, NoResponse));
    assert_eq!(probes, [250, 750, 1_750, 3_750, 7_750, 15_750]);
    assert!(probes.len() == AVOIDANCE_RETRIES as usize && owner.is_avoided());

    let mut owner = Owner::new();
    owner.send(Event::Bad(Regular, NoResponse));
    assert_eq!(owner.wait(1_000, Event::Pass(Extra)), [250]);
    assert!(!owner.is_avoided());
}

#[test]
fn a_wrong_answer_needs_a_report_unless_the_agent_receives_none() {
    let mut owner = Owner::new();
    owner.send(Event::Bad(Regular, WrongAnswer));
    assert!(owner.wait(5_000, WRONG).is_empty() && owner.votes == 0);
    owner.report();
    assert!(owner.is_avoided());

    let mut owner = Owner::new();
    owner.role.has_reports = false;
    owner.send(Event::Bad(Regular, WrongAnswer));
    assert_eq!(owner.measure(), None);
}

#[test]
fn wrong_answers_hold_an_avoidance_until_a_pass_or_for_ten_seconds() {
    for (result, wait_ms, is_avoided) in [
        (WRONG, 9_950, true),
        (WRONG, 10_000, false),
        (Event::Pass(Extra), 250, false),
    ] {
        let mut owner = Owner::new();
        owner.send(Event::Bad(Regular, WrongAnswer));
        owner.report();
        owner.wait(wait_ms, result);
        assert_eq!(owner.is_avoided(), is_avoided, "{result:?}, {wait_ms} ms");
    }
}

#[test]
fn only_reports_lengthen_the_backoff() {
    let mut owner = Owner::new();
    for seconds in [0, 4, 8, 16, 16] {
        owner.send(Event::Bad(Regular, WrongAnswer));
        owner.report();
        owner.send(Event::Pass(Regular));
        assert_eq!(owner.measure(), Some(seconds));
    }
    owner.send(Event::Bad(Regular, Overdue));
    assert!(owner.is_avoided());
    owner.send(Event::Pass(Regular));
    assert!(!owner.is_avoided());
}

#[test]
fn a_late_pass_ends_an_avoidance_even_if_requests_have_timed_out() {
    let mut owner = Owner::new();
    for _ in 0..3 {
        owner.send(Event::Bad(Regular, Overdue));
        owner.report();
        assert!(owner.is_avoided());
        owner.send(Event::Pass(Regular));
        assert!(!owner.is_avoided());
    }
}

#[test]
fn an_origin_that_keeps_recovering_without_a_report_gets_a_grace_period() {
    let mut owner = Owner::new();
    for _ in 0..10 {
        owner.send(Event::Bad(Regular, Overdue));
        owner.wait(1_000, WRONG);
        owner.send(Event::Pass(Regular));
        owner.wait(20_000, WRONG);
    }
    assert_eq!(owner.votes, 2);
    owner.send(Event::Bad(Regular, Overdue));
    owner.wait(1_500, WRONG);
    assert!(owner.is_avoided(), "a longer episode is avoided");
    owner.send(Event::Pass(Regular));
    owner.send(Event::Bad(Regular, Overdue));
    owner.report();
    assert!(owner.is_avoided(), "a report ends the grace period");
}

#[test]
fn an_owner_whose_voter_passes_needs_a_second_bad_probe_and_acts_alone() {
    let Owner {
        mut suspect,
        now,
        role,
        ..
    } = Owner::new();
    let mut send = |event| suspect.handle(now, event, role);
    assert_eq!(
        send(Event::Bad(Regular, NoResponse)),
        Some(Action::RequestVote(0))
    );
    assert_eq!(
        send(Event::Vote(Some(Vote::Abstain))),
        Some(Action::RequestVote(1))
    );
    assert_eq!(send(Event::Vote(Some(Vote::Pass))), Some(Action::Confirm));
    assert_eq!(send(Event::Bad(Extra, NoResponse)), None);
    assert_eq!(suspect.scope(), Some(Scope::Server));
}

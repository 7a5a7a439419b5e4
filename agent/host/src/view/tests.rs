//! Tests the records and the timers of the view.

use watchfire_core::mutations::Mutations;
use watchfire_probe_core::CheckDraft;
use watchfire_wire::{Finding, Severity};

use super::local_check::{ProbeSettings, capacity_for};
use super::*;
use crate::limits::LOCAL_CHECKS;

const CHECK: CheckId = CheckId([1; 16]);

fn create_local_check(finding: Finding) -> LocalCheck {
    let spec = CheckDraft::tcp(([192, 0, 2, 1], 80).into())
        .build()
        .unwrap();
    let mut local = LocalCheck::new(Time::ZERO, ProbeSettings::of(&spec), Mutations::NONE);
    local.on_report(Time::ZERO, finding, Duration::ZERO, || true);
    local
}

#[test]
fn provoked_reports_leave_room_for_failed_connections() {
    let mut view = LocalView::default();
    for (finding, expected) in [
        (Finding::of_responses(Severity::Uncounted), LOCAL_CHECKS / 2),
        (Finding::of_connections(Severity::Uncounted), LOCAL_CHECKS),
    ] {
        let local = create_local_check(finding);
        for number in 0..2 * LOCAL_CHECKS as u128 {
            if view.admit_local_check(capacity_for(finding)) {
                view.replace_local_check(CheckId(number.to_le_bytes()), Some(local));
            }
        }
        assert_eq!(view.list_findings().count(), expected);
    }
}

#[test]
fn a_record_and_its_timers_last_as_long_as_one_of_its_parts() {
    let mut view = LocalView::default();
    let limit = Duration::from_millis(300);
    let finding = Finding::of_connections(Severity::Outage);
    view.replace_local_check(CHECK, Some(create_local_check(finding)));
    view.set_suspect(CHECK, Some(Suspect::new(Time::ZERO, limit, limit)));
    let role = suspect::Role {
        is_owner: false,
        has_reports: true,
        may_act_alone: true,
    };
    let mut send =
        |event| view.update_suspect(CHECK, |suspect| suspect.handle(Time::ZERO, event, role));
    send(suspect::Event::LocalProbeStarted);
    let unverified = Findings {
        is_unverified: true,
        ..Findings::default()
    };
    view.set_findings(CHECK, unverified);
    let timers = [Timer::LocalCheck(CHECK), Timer::Suspect(CHECK)];
    assert_eq!(view.list_expired(Time::ZERO + limit), timers);

    view.replace_local_check(CHECK, None);
    assert_eq!(view.next_timeout(), Time::ZERO + limit);
    view.update_suspect(CHECK, |suspect| {
        suspect.handle(Time::ZERO, suspect::Event::Cancel, role)
    });
    view.set_suspect(CHECK, None);
    assert!(view.has_outdated_entries() && view.records.len() == 1);
    view.set_findings(CHECK, Findings::default());
    assert!(!view.has_outdated_entries() && view.records.is_empty());
    assert_eq!(
        (view.next_timeout(), view.suspect_count()),
        (Time::NEVER, 0)
    );
}

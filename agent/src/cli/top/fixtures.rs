//! Test fixtures for `watchfire top`: agent responses and key presses.

use ratatui::crossterm::event::KeyCode;
use watchfire_api::{AgentSummary, MemberStatus, Record, Rows, Screen};
use watchfire_table::TableVerdict;

use super::model::{Model, UiEvent};

/// Returns an agent response that contains `rows`, each a tuple of origin name, verdict and owner.
/// Version 1 is a full snapshot.
pub(super) fn screen_response(version: u64, rows: &[(&str, TableVerdict, &str)]) -> Screen {
    let mut owners: Vec<String> = rows.iter().map(|it| it.2.to_owned()).collect();
    owners.sort();
    owners.dedup();
    let origins = Rows {
        name: rows.iter().map(|it| it.0.to_owned()).collect(),
        verdict: rows.iter().map(|it| it.1 as u8).collect(),
        flags: vec![0; rows.len()],
        reason: rows
            .iter()
            .map(|it| u16::from(it.1 != TableVerdict::Up))
            .collect(),
        owner: rows
            .iter()
            .map(|it| owners.iter().position(|name| name == it.2).unwrap() as u16)
            .collect(),
        since_ms: (0..rows.len() as u64).map(|n| 1_000 + n).collect(),
        latency_us: vec![250; rows.len()],
        reasons: vec!["passed".into(), "bad_status".into()],
        owners,
    };
    Screen {
        instance: "1".into(),
        version,
        is_complete: version == 1,
        origins,
        is_table_fresh: true,
        now_ms: 61_000,
        pop: AgentSummary {
            node: "edge-1".into(),
            checks: 3,
            members: vec![
                member_status("edge-1", "alive"),
                member_status("edge-2", "suspect"),
            ],
            ..AgentSummary::default()
        },
        ..Screen::default()
    }
}

pub(super) fn member_status(name: &str, state: &str) -> MemberStatus {
    MemberStatus {
        name: name.into(),
        addr: "192.0.2.1:7946".into(),
        state: state.into(),
        capacity: 100,
        draining: false,
        braked: false,
        prober_healthy: true,
        epoch: 1,
        clock_off_ms: Some(3),
        answered_ms_ago: Some(400),
        gone_ms_ago: None,
        protocol: Some(7),
    }
}

pub(super) fn transition_record(origin: &str, to: &str) -> Record {
    Record {
        id: "1".into(),
        at_ms: 60_000,
        since_ms: 60_000,
        origin: origin.into(),
        from: "up".into(),
        to: to.into(),
        reason: "bad_status".into(),
        owner: "edge-2".into(),
        latency_us: 1,
        opinions: Vec::new(),
        reported_by: None,
        detail: None,
    }
}

/// Returns a model with three origins: one Unknown, one Up and one Down.
pub(super) fn model_with_three_origins() -> Model {
    use TableVerdict::{Down, Unknown, Up};
    let rows = [
        ("api-1", Unknown, ""),
        ("shop-1", Up, "edge-1"),
        ("shop-2", Down, "edge-2"),
    ];
    apply_event(
        Model::default(),
        UiEvent::Screen(Box::new(screen_response(1, &rows))),
    )
}

pub(super) fn apply_event(mut model: Model, event: UiEvent) -> Model {
    model.update(event);
    model
}

pub(super) fn press_keys(mut model: Model, keys: &str) -> Model {
    for key in keys.chars() {
        let key = match key {
            '\n' => KeyCode::Enter,
            '\t' => KeyCode::Tab,
            '\u{1b}' => KeyCode::Esc,
            c => KeyCode::Char(c),
        };
        model = apply_event(model, UiEvent::Key(key));
    }
    model
}

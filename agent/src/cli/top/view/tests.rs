use ratatui::Terminal;
use ratatui::backend::TestBackend;
use watchfire_api::Braked;

use super::super::fixtures::{
    apply_event, model_with_three_origins, press_keys, screen_response, transition_record,
};
use super::super::model::UiEvent;
use super::*;

/// Draws `model` on a test terminal of the given size, and returns the screen as text.
fn render_to_string(model: &Model, width: u16, height: u16) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw_screen(model, frame)).unwrap();
    terminal.backend().to_string()
}

#[test]
fn problems_are_visible_on_an_80_by_24_terminal() {
    let mut next = screen_response(2, &[]);
    let status = watchfire_api::Status {
        braked: Some(Braked { for_s: 75, held: 9 }),
        ..Default::default()
    };
    next.pop.local.overview = Some(watchfire_daemon::overview::summarize(
        &status,
        std::iter::empty(),
        &Default::default(),
        5,
    ));
    next.events = vec![transition_record("shop-2", "down")];
    let model = apply_event(model_with_three_origins(), UiEvent::Screen(Box::new(next)));
    let text = render_to_string(&model, 80, 24);
    for part in [
        "edge-1",
        "3 origins:  ● 1 up  ✕ 1 down  ? 1 unknown",
        "BRAKED: the POP's uplink may have failed; holding 9 failing checks for 1m 15s",
        "? suspect",
        "> shop-2",
        "✕ down",
        "bad_status",
        "up -> ✕ down",
        "00:01:00",
        "q quit",
    ] {
        assert!(text.contains(part), "no {part} in\n{text}");
    }
    assert!(
        !text.contains("shop-1"),
        "healthy origins are hidden\n{text}"
    );
    assert!(render_to_string(&press_keys(model, "a"), 80, 24).contains("shop-1"));
}

#[test]
fn long_lists_scroll_to_keep_the_cursor_visible() {
    let names: Vec<String> = (0..500).map(|n| format!("origin-{n:03}")).collect();
    let rows: Vec<_> = names
        .iter()
        .map(|name| (name.as_str(), TableVerdict::Down, "edge-1"))
        .collect();
    let model = apply_event(
        Model::default(),
        UiEvent::Screen(Box::new(screen_response(1, &rows))),
    );
    assert!(render_to_string(&model, 80, 24).contains("> origin-000"));
    let model = press_keys(model, "G");
    let text = render_to_string(&model, 80, 24);
    assert!(text.contains("> origin-499"), "{text}");
    let model = press_keys(model, "kkk");
    assert!(render_to_string(&model, 80, 24).contains("> origin-496"));
}

#[test]
fn names_are_sanitized_and_any_terminal_size_renders() {
    let rows = [
        ("a\u{1b}[2Jb\u{202e}c", TableVerdict::Down, "edge-1"),
        ("<script>", TableVerdict::Down, "edge-1"),
    ];
    let model = apply_event(
        Model::default(),
        UiEvent::Screen(Box::new(screen_response(1, &rows))),
    );
    let text = render_to_string(&model, 80, 24);
    assert!(text.contains("a\u{fffd}[2Jb\u{fffd}c"), "{text}");
    assert!(!text.contains('\u{1b}'));
    let model = press_keys(model, "\n");
    for (width, height) in [(1, 1), (10, 3), (20, 6), (300, 100)] {
        render_to_string(&model, width, height);
        render_to_string(&model_with_three_origins(), width, height);
        render_to_string(&press_keys(model_with_three_origins(), "?"), width, height);
        render_to_string(&press_keys(model_with_three_origins(), "\t"), width, height);
    }
}

#[test]
fn unreachable_agent_is_shown_as_disconnected() {
    let text = render_to_string(&Model::default(), 80, 24);
    assert!(text.contains("connecting to the agent"), "{text}");
    let none = apply_event(Model::default(), UiEvent::Lost("no agent answers".into()));
    assert!(render_to_string(&none, 80, 24).contains("DISCONNECTED: no agent answers"));
    let lost = apply_event(model_with_three_origins(), UiEvent::Lost("gone".into()));
    let text = render_to_string(&lost, 80, 24);
    assert!(
        text.contains("DISCONNECTED since 1970-01-01 00:01:01; retrying"),
        "{text}"
    );
    assert!(
        text.contains("shop-2"),
        "the last known origins are still shown"
    );
}

#[test]
fn a_trials_result_is_visible_on_an_80_by_24_terminal() {
    let mut trial = watchfire_api::TrialSummary {
        compared: 21,
        failures: 20,
        proxy_first: 6,
        since_ms: watchfire_daemon::clock::wall_ms(),
        ..watchfire_api::TrialSummary::default()
    };
    trial.disagreements.resize_with(3, Default::default);
    let mut status = watchfire_api::Status::default();
    status.local.trials.push(trial);
    status.local.scheduled_probes_per_hour = Some(3_600);
    status.integrations.resize_with(2, Default::default);
    let mut model = model_with_three_origins();
    model.overview =
        watchfire_daemon::overview::summarize(&status, std::iter::empty(), &Default::default(), 5);
    let text = render_to_string(&model, 80, 24);
    for part in [
        "21 servers compared",
        "3 lasting disagreements.",
        "the proxy in 6.",
    ] {
        assert!(text.contains(part), "no {part} in\n{text}");
    }
}

#[test]
fn a_transition_has_a_date_unless_it_is_from_today() {
    const DAY_MS: u64 = 86_400_000;
    for (now_ms, time) in [
        (DAY_MS - 1, "00:01:00 "),
        (DAY_MS, "01-01 00:01:00 "),
        (365 * DAY_MS, "1970-01-01 00:01:00 "),
    ] {
        let mut next = screen_response(2, &[]);
        next.events = vec![transition_record("shop-2", "down")];
        next.now_ms = now_ms;
        let model = apply_event(model_with_three_origins(), UiEvent::Screen(Box::new(next)));
        let text = render_to_string(&model, 80, 24);
        let row = text.lines().find(|line| line.contains("up -> ")).unwrap();
        assert!(
            row.trim_start_matches(['"', ' ']).starts_with(time),
            "{text}"
        );
        assert!(row.contains("shop-2"), "{text}");
    }
}

//! Draws the [`Model`] of `watchfire top`. Colour only repeats what symbols and text already show.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Cell, Clear, Paragraph, Row, Table, TableState, Wrap};
use watchfire_api::MemberStatus;
use watchfire_table::{Flags, TableVerdict};

use super::model::{ConnectionState, Details, Focus, Model, Pane, is_member_unhealthy};
use super::names::shorten;
use crate::cli::text::{count_with_noun, format_flags, list_member_conditions};

/// The row limit of an inactive pane in a small window, excluding the header row. In a larger
/// window, the limit is the window's height divided by `INACTIVE_PANE_DIVISOR`.
const INACTIVE_PANE_ROWS: u16 = 4;
const INACTIVE_PANE_DIVISOR: u16 = 7;

const ALARM: Style = Style::new().red().bold();

const HELP: [&str; 16] = [
    "Up, Down, k, j   Move by one row (PgUp, PgDn: by ten rows)",
    "g, G             Go to the first or the last row",
    "Tab              Switch pane: origins, members, transitions",
    "Enter            Show an origin's details, or a member's origins",
    "Esc              Go back, or clear the search",
    "/                Search by name, by pattern (shop-*), or with",
    "                 owner:edge-1  reason:timeout  is:down  is:forced",
    "a                Show all origins, or only those that need attention",
    "s                Sort by severity, time of change, name or owner",
    "r                Refresh an origin's details",
    "q, Ctrl-C        Quit",
    "",
    "● up   ✕ down   ? unknown or suspect   ◐ draining   ! cannot probe",
    "OWNED            Number of origins whose verdict the member decided",
    "LAST ACK         Time since the member last answered this agent's ping",
    "delay p99        99th percentile of the scheduling delay of probes",
];

/// Draws the whole screen of `watchfire top` for `model` into `frame`.
pub(super) fn draw_screen(model: &Model, frame: &mut Frame<'_>) {
    let alarms = overview_lines(model, usize::from(frame.area().height / 6).max(3));
    let alarm_rows = u16::try_from(alarms.len()).unwrap_or(0);
    let [head, alarm, members, origins, events, help] = {
        let small = INACTIVE_PANE_ROWS.max(frame.area().height / INACTIVE_PANE_DIVISOR);
        let rows = |pane, count: usize| {
            let count = u16::try_from(count).unwrap_or(u16::MAX);
            match model.pane == pane {
                true => Constraint::Fill(3),
                false if pane == Pane::Origins => Constraint::Fill(1),
                false => Constraint::Length(count.clamp(1, small) + 1),
            }
        };
        Layout::vertical([
            Constraint::Length(2),
            Constraint::Length(alarm_rows),
            rows(Pane::Members, model.pop.members.len()),
            rows(Pane::Origins, model.shown.len()),
            rows(Pane::Events, model.events.len()),
            Constraint::Length(1),
        ])
        .areas(frame.area())
    };
    frame.render_widget(Paragraph::new(header_lines(model)), head);
    frame.render_widget(Paragraph::new(alarms), alarm);
    draw_members(model, frame, members);
    draw_origins(model, frame, origins);
    draw_events(model, frame, events);
    frame.render_widget(Paragraph::new(help_line(model)), help);
    match &model.focus {
        Focus::Pane | Focus::Search => {}
        Focus::Details(details) => draw_details(details, frame),
        Focus::Help => draw_help(frame),
    }
}

fn draw_help(frame: &mut Frame<'_>) {
    let lines: Vec<Line<'_>> = HELP.map(Line::raw).into();
    let area = centered_rect(frame.area(), 74, 18);
    frame.render_widget(Clear, area);
    let block = Block::bordered().title(" Keyboard shortcuts (press any key to close) ");
    frame.render_widget(Paragraph::new(lines).block(block), area);
}

fn header_lines(model: &Model) -> Vec<Line<'static>> {
    let [unknown, up, down, draining] = model.overview.origins;
    let pop = &model.pop;
    let link = match &model.link {
        ConnectionState::Connecting => Span::raw("connecting to the agent"),
        ConnectionState::Live => Span::styled("live", Color::Green),
        ConnectionState::Lost(0, why) => {
            let why = sanitize_for_terminal(why);
            Span::styled(format!("DISCONNECTED: {why}"), ALARM)
        }
        ConnectionState::Lost(since_ms, _) => {
            let since = format_past_time(*since_ms, watchfire_daemon::clock::wall_ms());
            Span::styled(format!("DISCONNECTED since {since}; retrying"), ALARM)
        }
    };
    let title = Line::from(vec![
        Span::styled("watchfire ", Style::new().add_modifier(Modifier::BOLD)),
        Span::raw(format!("{}  ", sanitize_for_terminal(&pop.node))),
        link,
        Span::raw(format!(
            "  {} UTC  {}, {}",
            format_time_of_day(model.now_ms),
            count_with_noun(pop.members.len(), "member"),
            count_with_noun(pop.checks, "check")
        )),
    ]);
    let of = match model.left_out {
        0 => String::new(),
        left => format!(" (plus {left} up, not listed)"),
    };
    let origins = count_with_noun(unknown + up + down + draining, "origin");
    let mut counts = vec![Span::raw(format!("{origins}{of}:"))];
    let each = [
        (TableVerdict::Up, up),
        (TableVerdict::Down, down),
        (TableVerdict::Unknown, unknown),
        (TableVerdict::Draining, draining),
    ];
    for (verdict, count) in each {
        let text = format!("  {} {count} {verdict}", verdict_symbol(verdict));
        counts.push(Span::styled(text, verdict_color(verdict)));
    }
    let given: usize = pop.overrides.in_force.values().sum();
    if given > 0 {
        counts.push(Span::raw(format!("  overrides: {given}")));
    }
    if model.lateness.count > 0 {
        let delay = format_us_as_ms(model.lateness.p99_us);
        counts.push(Span::raw(format!("  delay p99 {delay}")));
    }
    vec![title, Line::from(counts)]
}

/// Returns the lines about problems and proxies. Each of the two lists takes at most `rows` rows.
fn overview_lines(model: &Model, rows: usize) -> Vec<Line<'static>> {
    if model.link == ConnectionState::Connecting || model.pop.node.is_empty() {
        return Vec::new();
    }
    let mut alarms = Vec::new();
    if !model.is_table_fresh {
        alarms.push("the table is STALE: its heartbeat has not been updated recently".to_owned());
    }
    for problem in &model.overview.problems {
        // The pane of the origins lists these two kinds.
        if !matches!(&*problem.label, "DOWN" | "UNKNOWN") {
            let text = problem.text.lines().next().unwrap_or_default();
            alarms.push(format!("{}: {text}", problem.label));
        }
    }
    if model.pop.draining {
        alarms.push("this agent is draining".to_owned());
    }
    let proxies = model.overview.proxies.clone();
    let mut lines = Vec::new();
    for (mut texts, style) in [(alarms, ALARM), (proxies, Style::new())] {
        if texts.len() > rows {
            let rest = texts.split_off(rows - 1).len();
            texts.push(format!(
                "{rest} more lines, which `watchfire status --all` shows"
            ));
        }
        for text in texts {
            lines.push(Line::styled(sanitize_for_terminal(&text), style));
        }
    }
    lines
}

fn draw_members(model: &Model, frame: &mut Frame<'_>, area: Rect) {
    let load = model.origin_counts_by_owner();
    let most = load.values().copied().max().unwrap_or(0).max(1);
    let rows = model.pop.members.iter().map(|member| {
        let decided = load.get(member.name.as_str()).copied().unwrap_or(0);
        let style = match is_member_unhealthy(member) {
            true => Style::new().red(),
            false => Style::new(),
        };
        let last_ack = match member.answered_ms_ago {
            _ if member.name == model.pop.node => "(this agent)".to_owned(),
            Some(ms) => format!("{} ago", format_duration(ms)),
            None => "never".to_owned(),
        };
        let off = member.clock_off_ms;
        let state = [vec![member.state.as_str()], list_member_conditions(member)].concat();
        Row::new([
            sanitize_for_terminal(&member.name),
            format!("{} {}", member_symbol(member), state.join(", ")),
            format!("{decided:>7} {}", "▪".repeat(decided * 8 / most)),
            last_ack,
            off.map_or_else(String::new, |ms| format!("{ms} ms")),
        ])
        .style(style)
    });
    let widths = [
        Constraint::Fill(2),
        Constraint::Fill(2),
        Constraint::Length(17),
        Constraint::Length(12),
        Constraint::Length(10),
    ];
    let head = ["MEMBER", "STATE", "OWNED", "LAST ACK", "CLOCK SKEW"];
    let table = Table::new(rows, widths);
    draw_table(model, Pane::Members, &head, table, frame, area);
}

fn draw_origins(model: &Model, frame: &mut Frame<'_>, area: Rect) {
    let which = match (model.all, model.search.is_empty()) {
        (_, false) => "Origins that match the search",
        (true, true) => "All origins",
        (false, true) => "Origins that need attention",
    };
    let groups = model.shown.iter().filter(|it| model.groups.contains(*it));
    let count = match groups.count() {
        0 => model.shown.len().to_string(),
        groups => {
            let origins = model.shown.len() - groups;
            format!("{origins}, and {}", count_with_noun(groups, "group"))
        }
    };
    let title = format!("{which}: {count} ({})", model.sort.label());
    let [above, area] = Layout::vertical([Constraint::Length(1), Constraint::Fill(1)]).areas(area);
    frame.render_widget(Line::raw(title), above);
    let visible = usize::from(area.height.max(1) - 1);
    let first = first_visible_row(model, Pane::Origins, visible);
    let names = Vec::from_iter(model.shown.iter().skip(first).take(visible).map(|it| &**it));
    let origins = || names.iter().filter_map(|name| model.origins.get(*name));
    let flags = origins().map(|it| format_flags(it.flags).len()).max();
    let reason = origins().map(|it| it.reason.len()).max();
    let owner = origins().map(|it| it.owner.chars().count()).max();
    let mut columns = [
        0,
        10 + flags.unwrap_or(0),
        8,
        8,
        reason.unwrap_or(0).max(6),
        owner.unwrap_or(0).max(5),
    ];
    // Long names displace the latency and the owner, which the details show.
    let longest = names.iter().map(|it| it.chars().count()).max().unwrap_or(0);
    let room = |columns: &[usize]| {
        usize::from(area.width).saturating_sub(columns.iter().sum::<usize>() + 7)
    };
    for optional in [3, 5] {
        if room(&columns) < longest {
            columns[optional] = 0;
        }
    }
    columns[0] = room(&columns);
    let rows = names.iter().filter_map(|name| {
        let it = model.origins.get(*name)?;
        let flags = match it.flags {
            Flags::NONE => String::new(),
            flags => format!(" {}", format_flags(flags)),
        };
        let held = match it.since_ms {
            0 => "-".to_owned(),
            since_ms => format_duration(model.now_ms.saturating_sub(since_ms)),
        };
        let verdict = format!("{} {}{flags}", verdict_symbol(it.verdict), it.verdict);
        Some(Row::new([
            Cell::from(sanitize_for_terminal(&shorten(name, &names, columns[0]))),
            Cell::from(verdict).style(verdict_color(it.verdict)),
            Cell::from(held),
            Cell::from(format_us_as_ms(u64::from(it.latency_us))),
            Cell::from(it.reason.to_string()),
            Cell::from(sanitize_for_terminal(&it.owner)),
        ]))
    });
    let table = Table::new(rows, columns.map(to_length));
    let head = ["ORIGIN", "VERDICT", "AGE", "LATENCY", "REASON", "OWNER"];
    draw_table(model, Pane::Origins, &head, table, frame, area);
}

fn draw_events(model: &Model, frame: &mut Frame<'_>, area: Rect) {
    let visible = usize::from(area.height.max(1) - 1);
    let first = first_visible_row(model, Pane::Events, visible);
    let rows = model.events.iter().rev().skip(first).take(visible);
    let names = Vec::from_iter(rows.clone().map(|it| &*it.origin));
    let times = rows
        .clone()
        .map(|it| format_past_time(it.since_ms, model.now_ms).len());
    let time_width = times.fold("TRANSITIONS".len(), usize::max);
    let name_width = usize::from(area.width).saturating_sub(27 + time_width) * 3 / 5;
    let rows = rows.map(|it| {
        let to = parse_verdict(&it.to);
        let change = format!("{} -> {} {}", it.from, verdict_symbol(to), it.to);
        let name = shorten(&it.origin, &names, name_width);
        Row::new([
            Cell::from(format_past_time(it.since_ms, model.now_ms)),
            Cell::from(sanitize_for_terminal(&name)),
            Cell::from(change).style(verdict_color(to)),
            Cell::from(sanitize_for_terminal(&it.reason)),
            Cell::from(sanitize_for_terminal(&it.owner)),
        ])
    });
    let widths = [
        to_length(time_width),
        to_length(name_width),
        Constraint::Length(21),
        Constraint::Fill(2),
        Constraint::Fill(1),
    ];
    let head = ["TRANSITIONS", "ORIGIN", "CHANGE", "REASON", "OWNER"];
    let table = Table::new(rows, widths);
    draw_table(model, Pane::Events, &head, table, frame, area);
}

fn to_length(columns: usize) -> Constraint {
    Constraint::Length(u16::try_from(columns).unwrap_or(u16::MAX))
}

/// Returns the index of the first row of `pane` to draw, so that the cursor is among the `visible`
/// rows.
fn first_visible_row(model: &Model, pane: Pane, visible: usize) -> usize {
    match model.pane == pane {
        true => (model.cursor + 1).saturating_sub(visible.max(1)),
        false => 0,
    }
}

fn draw_table<'a>(
    model: &Model,
    pane: Pane,
    head: &[&'a str],
    table: Table<'a>,
    frame: &mut Frame<'_>,
    area: Rect,
) {
    let active = model.pane == pane;
    let bar = match active {
        true => Modifier::REVERSED,
        false => Modifier::UNDERLINED,
    };
    let visible = usize::from(area.height.max(1) - 1);
    let cursor = match pane {
        Pane::Members => model.cursor,
        // These panes pass only their visible rows, so the cursor is relative to the first one.
        Pane::Origins | Pane::Events => {
            model.cursor - first_visible_row(model, pane, visible).min(model.cursor)
        }
    };
    let table = table
        .header(Row::new(head.iter().copied()).style(Style::new().add_modifier(bar)))
        .row_highlight_style(Style::new().add_modifier(Modifier::BOLD))
        .highlight_symbol("> ")
        .column_spacing(1);
    let mut state = TableState::new().with_selected(active.then_some(cursor));
    frame.render_stateful_widget(table, area, &mut state);
}

fn help_line(model: &Model) -> Line<'static> {
    let search = sanitize_for_terminal(&model.search);
    if model.focus == Focus::Search {
        return Line::raw(format!("search: {search}_   Enter apply  Esc cancel"));
    }
    let search = match search.as_str() {
        "" => String::new(),
        search => format!("  [{search}]"),
    };
    Line::raw(format!(
        "q quit  ? help  / search  a all  s sort  Tab pane  Enter details{search}"
    ))
}

fn draw_details(details: &Details, frame: &mut Frame<'_>) {
    let area = frame.area();
    frame.render_widget(Clear, area);
    let name = sanitize_for_terminal(&details.name);
    let title = format!(" {name}   Esc back  r refresh  Up/Down scroll ");
    let lines: Vec<Line<'_>> = match &details.lines {
        None => vec![Line::raw("loading")],
        Some(lines) => lines
            .iter()
            .skip(details.scroll)
            .take(usize::from(area.height))
            .map(|line| Line::raw(sanitize_for_terminal(line)))
            .collect(),
    };
    let text = Paragraph::new(lines)
        .wrap(Wrap { trim: false })
        .block(Block::bordered().title(title));
    frame.render_widget(text, area);
}

fn centered_rect(area: Rect, width: u16, height: u16) -> Rect {
    let (width, height) = (width.min(area.width), height.min(area.height));
    Rect {
        x: area.x + (area.width - width) / 2,
        y: area.y + (area.height - height) / 2,
        width,
        height,
    }
}

fn member_symbol(member: &MemberStatus) -> char {
    match member.state.as_str() {
        "suspect" => '?',
        "dead" => '✕',
        "left" => '–',
        _ if !member.prober_healthy => '!',
        _ if member.draining => '◐',
        _ => '●',
    }
}

const fn verdict_symbol(verdict: TableVerdict) -> char {
    match verdict {
        TableVerdict::Up => '●',
        TableVerdict::Down => '✕',
        TableVerdict::Unknown => '?',
        TableVerdict::Draining => '◐',
    }
}

fn parse_verdict(word: &str) -> TableVerdict {
    let all = [TableVerdict::Up, TableVerdict::Down, TableVerdict::Draining];
    let found = all.into_iter().find(|it| it.as_str() == word);
    found.unwrap_or(TableVerdict::Unknown)
}

const fn verdict_color(verdict: TableVerdict) -> Color {
    match verdict {
        TableVerdict::Up => Color::Green,
        TableVerdict::Down => Color::Red,
        TableVerdict::Unknown => Color::Yellow,
        TableVerdict::Draining => Color::Magenta,
    }
}

/// Formats the Unix time `ms`, in milliseconds, as a UTC time of day (`HH:MM:SS`).
fn format_time_of_day(ms: u64) -> String {
    let s = ms / 1_000 % 86_400;
    format!("{:02}:{:02}:{:02}", s / 3_600, s / 60 % 60, s % 60)
}

/// Formats the Unix time `ms` in UTC. The date is included unless it is that of `now_ms`, and its
/// year only if that differs too.
fn format_past_time(ms: u64, now_ms: u64) -> String {
    let [then, now] = [ms, now_ms].map(watchfire_daemon::clock::format_rfc3339_seconds);
    let shared_prefix = ["YYYY-MM-DDT", "YYYY-"]
        .map(str::len)
        .into_iter()
        .find(|len| then.get(..*len) == now.get(..*len));
    let rest = then.get(shared_prefix.unwrap_or(0)..).unwrap_or_default();
    rest.trim_end_matches('Z').replace('T', " ")
}

/// Formats a duration of `ms` milliseconds in at most ten characters, such as `3m 20s`.
fn format_duration(ms: u64) -> String {
    match ms / 1_000 {
        s @ 0..60 => format!("{s}s"),
        s @ 60..3_600 => format!("{}m {}s", s / 60, s % 60),
        s @ 3_600..86_400 => format!("{}h {}m", s / 3_600, s / 60 % 60),
        s => format!("{}d {}h", s / 86_400, s / 3_600 % 24),
    }
}

fn format_us_as_ms(us: u64) -> String {
    format!("{}.{} ms", us / 1_000, us / 100 % 10)
}

/// Replaces control characters and invisible or bidirectional formatting characters in `text` with
/// U+FFFD, so that the text cannot manipulate the terminal.
fn sanitize_for_terminal(text: &str) -> String {
    let hidden = |c: char| {
        c.is_control()
            || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
    };
    let shown = text.chars().map(|c| if hidden(c) { '\u{fffd}' } else { c });
    shown.collect()
}

#[cfg(test)]
mod tests;

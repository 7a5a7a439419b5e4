//! The state of `watchfire top` and its transitions. This module performs no I/O.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use ratatui::crossterm::event::KeyCode;
use watchfire_api::{AgentSummary, Latency, MemberStatus, Overview, Record, Screen};
use watchfire_table::EntryName;

use super::filter::Filter;
use super::origin::OriginDetail;

/// The maximum number of transitions that the model keeps. The oldest are dropped first.
const MAX_EVENTS: usize = 500;

/// The maximum length of the search text, in characters. Further input is ignored.
const MAX_SEARCH_CHARS: usize = 200;

/// The state of the connection between `watchfire top` and the agent.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum ConnectionState {
    /// The first request to the agent has not completed yet.
    #[default]
    Connecting,
    Live,
    /// The agent is unreachable. Holds the agent's time in its last response (0 if there was none)
    /// and the error message.
    Lost(u64, String),
}

/// The sort order of the origins pane.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Sort {
    #[default]
    Worst,
    Changed,
    Name,
    Owner,
}

impl Sort {
    const fn next(self) -> Self {
        match self {
            Self::Worst => Self::Changed,
            Self::Changed => Self::Name,
            Self::Name => Self::Owner,
            Self::Owner => Self::Worst,
        }
    }

    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Worst => "worst first",
            Self::Changed => "most recently changed first",
            Self::Name => "sorted by name",
            Self::Owner => "sorted by owner",
        }
    }
}

/// One of the three lists on the screen, in which the cursor can move.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Pane {
    #[default]
    Origins,
    Members,
    Events,
}

impl Pane {
    const fn next(self) -> Self {
        match self {
            Self::Origins => Self::Members,
            Self::Members => Self::Events,
            Self::Events => Self::Origins,
        }
    }
}

/// The part of the user interface that receives key presses.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum Focus {
    /// Keys move the cursor in the active pane or run commands.
    #[default]
    Pane,
    /// Keys edit the search text.
    Search,
    /// Keys scroll or close the full-screen view of one origin's details.
    Details(Details),
    /// The list of keyboard shortcuts is open, and any key closes it.
    Help,
}

/// The full-screen view of one origin, which shows its `watchfire why` explanation or the error
/// from requesting it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Details {
    pub(super) name: String,
    /// The text to show, or `None` while the request to the agent is pending.
    pub(super) lines: Option<Vec<String>>,
    /// The index of the first visible line.
    pub(super) scroll: usize,
}

/// The complete state of `watchfire top`: the latest data from the agent and the state of the user
/// interface.
#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub(super) link: ConnectionState,
    pub(super) pop: AgentSummary,
    pub(super) overview: Overview,
    pub(super) lateness: Latency,
    pub(super) now_ms: u64,
    pub(super) is_table_fresh: bool,
    pub(super) left_out: usize,
    pub(super) origins: BTreeMap<String, OriginDetail>,
    /// The names in `origins` that belong to groups of service discovery.
    pub(super) groups: HashSet<String>,
    pub(super) events: VecDeque<Record>,
    instance: String,
    pub(super) sort: Sort,
    /// Whether to list healthy origins as well as those that need attention.
    pub(super) all: bool,
    pub(super) search: String,
    pub(super) focus: Focus,
    pub(super) pane: Pane,
    pub(super) cursor: usize,
    /// The names of the origins that pass the current filter, in display order.
    pub(super) shown: Vec<String>,
}

/// An input that changes the [`Model`]: a response from the agent, a connection error or a key
/// press.
#[derive(Debug)]
pub(super) enum UiEvent {
    /// The agent sent a full snapshot or the changes since its last response.
    Screen(Box<Screen>),
    /// A request to the agent failed with this error message.
    Lost(String),
    /// The details of an origin arrived. Holds the origin's name and the lines to show.
    Details(String, Vec<String>),
    Key(KeyCode),
    /// The user pressed Ctrl-C to quit.
    Interrupt,
}

/// A side effect that the main loop must perform after an update of the [`Model`].
#[derive(Clone, Debug, PartialEq)]
pub(super) enum UiAction {
    Quit,
    /// Request the details of the named origin from the agent.
    Details(String),
}

/// Returns `true` if `member` is dead, suspect or unable to probe.
pub(super) fn is_member_unhealthy(member: &MemberStatus) -> bool {
    matches!(member.state.as_str(), "dead" | "suspect") || !member.prober_healthy
}

impl Model {
    /// Applies `event`, and returns the action that the main loop must perform, if any.
    pub(super) fn update(&mut self, event: UiEvent) -> Option<UiAction> {
        match event {
            UiEvent::Screen(screen) => self.apply_screen(*screen),
            UiEvent::Lost(why) => {
                if !matches!(self.link, ConnectionState::Lost(..)) {
                    self.link = ConnectionState::Lost(self.now_ms, why);
                }
            }
            UiEvent::Details(name, lines) => {
                if let Focus::Details(details) = &mut self.focus
                    && details.name == name
                {
                    details.lines = Some(lines);
                }
            }
            UiEvent::Key(key) => return self.handle_key(key),
            UiEvent::Interrupt => return Some(UiAction::Quit),
        }
        None
    }

    fn apply_screen(&mut self, screen: Screen) {
        self.link = ConnectionState::Live;
        if screen.is_complete {
            self.groups.clear();
        }
        if screen.instance != self.instance {
            self.events.clear();
            self.instance.clone_from(&screen.instance);
        }
        // The rows share a few reasons and owners.
        let mut texts = BTreeMap::<&str, Arc<str>>::new();
        let mut share = |text| Arc::clone(texts.entry(text).or_insert_with(|| text.into()));
        let rows = screen.origins.iter().map(|row| {
            let origin = OriginDetail {
                verdict: row.verdict,
                flags: row.flags,
                reason: share(row.reason),
                owner: share(row.owner),
                since_ms: row.since_ms,
                latency_us: row.latency_us,
            };
            self.groups.remove(row.name);
            (row.name.to_owned(), origin)
        });
        match screen.is_complete {
            true => self.origins = rows.collect(),
            false => self.origins.extend(rows),
        }
        self.groups.extend(screen.pop.local.groups.iter().cloned());
        for name in &screen.removed {
            self.origins.remove(name);
            self.groups.remove(name);
        }
        // If the user has scrolled to an older transition, keep the cursor on that transition.
        if self.pane == Pane::Events && self.cursor > 0 {
            self.cursor += screen.events.len();
        }
        self.events.extend(screen.events);
        while self.events.len() > MAX_EVENTS {
            self.events.pop_front();
        }
        self.overview = screen.pop.local.overview.clone().unwrap_or_default();
        // The rows are more recent than the overview.
        self.overview.origins = self.verdict_counts();
        self.update_members(screen.pop);
        self.lateness = screen.lateness;
        self.now_ms = screen.now_ms;
        self.is_table_fresh = screen.is_table_fresh;
        self.left_out = screen.left_out;
        self.rebuild_shown_origins();
    }

    /// Replaces the POP summary with `pop`, and keeps the cursor on the same member. Unhealthy
    /// members are sorted first, because the pane shows only a few rows.
    fn update_members(&mut self, mut pop: AgentSummary) {
        pop.members
            .sort_by_key(|member| !is_member_unhealthy(member));
        let at = self.pop.members.get(self.cursor);
        let at = at.filter(|_| self.pane == Pane::Members);
        let moved = at.and_then(|at| pop.members.iter().position(|it| it.name == at.name));
        self.cursor = moved.unwrap_or(self.cursor);
        self.pop = pop;
    }

    /// Filters and sorts the origins into `shown`. Keeps the cursor on the same origin, unless it
    /// is on the first row.
    fn rebuild_shown_origins(&mut self) {
        let at = match self.pane {
            Pane::Origins => self.shown.get(self.cursor).cloned(),
            Pane::Members | Pane::Events => None,
        };
        let filter = Filter::parse(&self.search);
        let mut shown: Vec<(&String, &OriginDetail)> = self
            .origins
            .iter()
            .filter(|(_, origin)| self.all || !filter.is_empty() || origin.needs_attention())
            .filter(|(name, origin)| filter.matches_origin(name, origin))
            .collect();
        // The map yields the origins sorted by name, and the sorts below are stable.
        match self.sort {
            Sort::Name => {}
            Sort::Worst => shown.sort_by_key(|(_, it)| it.severity_rank()),
            Sort::Changed => shown.sort_by_key(|(_, it)| std::cmp::Reverse(it.since_ms)),
            Sort::Owner => shown.sort_by(|(_, a), (_, b)| a.owner.cmp(&b.owner)),
        }
        self.shown = shown.into_iter().map(|(name, _)| name.clone()).collect();
        if self.cursor > 0
            && let Some(place) = at.and_then(|at| self.shown.iter().position(|it| *it == at))
        {
            self.cursor = place;
        }
        self.cursor = self.cursor.min(self.last_row());
    }

    /// Returns the highest index that the cursor can have.
    fn last_row(&self) -> usize {
        self.active_pane_row_count().saturating_sub(1)
    }

    /// Returns the number of rows in the pane that has the cursor.
    fn active_pane_row_count(&self) -> usize {
        match self.pane {
            Pane::Origins => self.shown.len(),
            Pane::Members => self.pop.members.len(),
            Pane::Events => self.events.len(),
        }
    }

    fn handle_key(&mut self, key: KeyCode) -> Option<UiAction> {
        match &mut self.focus {
            Focus::Pane => return self.handle_pane_key(key),
            Focus::Search => self.handle_search_key(key),
            Focus::Details(details) => {
                let last = details.lines.as_ref().map_or(0, Vec::len).saturating_sub(1);
                match key {
                    KeyCode::Esc | KeyCode::Enter | KeyCode::Char('q') => self.focus = Focus::Pane,
                    KeyCode::Char('r') => {
                        details.lines = None;
                        return Some(UiAction::Details(details.name.clone()));
                    }
                    _ => details.scroll = move_cursor(details.scroll, key, last),
                }
            }
            Focus::Help => self.focus = Focus::Pane,
        }
        None
    }

    fn handle_pane_key(&mut self, key: KeyCode) -> Option<UiAction> {
        match key {
            KeyCode::Char('q') => return Some(UiAction::Quit),
            KeyCode::Char('?' | 'h') => self.focus = Focus::Help,
            KeyCode::Char('/') => self.focus = Focus::Search,
            KeyCode::Char('s') => {
                self.sort = self.sort.next();
                self.cursor = 0;
                self.rebuild_shown_origins();
            }
            KeyCode::Char('a') => {
                self.all = !self.all;
                self.rebuild_shown_origins();
            }
            KeyCode::Esc => {
                self.search.clear();
                self.rebuild_shown_origins();
            }
            KeyCode::Tab => {
                self.pane = self.pane.next();
                self.cursor = 0;
            }
            KeyCode::Enter => return self.open_selected_row(),
            _ => self.cursor = move_cursor(self.cursor, key, self.last_row()),
        }
        None
    }

    fn handle_search_key(&mut self, key: KeyCode) {
        match key {
            KeyCode::Enter => self.focus = Focus::Pane,
            KeyCode::Esc => {
                self.focus = Focus::Pane;
                self.search.clear();
            }
            KeyCode::Backspace => drop(self.search.pop()),
            KeyCode::Char(c) if self.search.chars().count() < MAX_SEARCH_CHARS => {
                self.search.push(c)
            }
            _ => {}
        }
        self.pane = Pane::Origins;
        self.cursor = 0;
        self.rebuild_shown_origins();
    }

    /// Handles the Enter key. Opens the details of the selected origin or transition, or lists the
    /// origins that the selected member owns.
    fn open_selected_row(&mut self) -> Option<UiAction> {
        let name = match self.pane {
            Pane::Origins => self.shown.get(self.cursor)?.clone(),
            Pane::Events => self.events.iter().rev().nth(self.cursor)?.origin.clone(),
            Pane::Members => {
                let member = &self.pop.members.get(self.cursor)?.name;
                self.search = format!("owner:{member}");
                self.pane = Pane::Origins;
                self.cursor = 0;
                self.rebuild_shown_origins();
                return None;
            }
        };
        self.focus = Focus::Details(Details {
            name: name.clone(),
            ..Details::default()
        });
        Some(UiAction::Details(name))
    }

    fn origins_without_groups(&self) -> impl Iterator<Item = (&String, &OriginDetail)> {
        let origins = self.origins.iter();
        origins.filter(|(name, _)| !self.groups.contains(*name))
    }

    /// Returns the numbers of origins that are Unknown, Up, Down and Draining, in that order.
    pub(super) fn verdict_counts(&self) -> [usize; 4] {
        let mut counts = [0; 4];
        for (name, origin) in self.origins_without_groups() {
            let is_address = EntryName::parse(name.as_bytes()).is_some_and(|name| {
                !self.groups.contains(name.origin) && self.origins.contains_key(name.origin)
            });
            counts[origin.verdict as usize] += usize::from(!is_address);
        }
        counts
    }

    /// Returns the number of origins whose verdict each member decided, keyed by member name.
    pub(super) fn origin_counts_by_owner(&self) -> HashMap<&str, usize> {
        let mut load = HashMap::new();
        for (_, origin) in self.origins_without_groups() {
            *load.entry(&*origin.owner).or_default() += 1;
        }
        load
    }
}

/// Returns the row to which `key` moves the cursor from row `at`. The result is at most `last`, the
/// index of the last row.
fn move_cursor(at: usize, key: KeyCode, last: usize) -> usize {
    const PAGE: usize = 10;
    let to = match key {
        KeyCode::Up | KeyCode::Char('k') => at.saturating_sub(1),
        KeyCode::Down | KeyCode::Char('j') => at + 1,
        KeyCode::PageUp => at.saturating_sub(PAGE),
        KeyCode::PageDown => at + PAGE,
        KeyCode::Home | KeyCode::Char('g') => 0,
        KeyCode::End | KeyCode::Char('G') => last,
        _ => at,
    };
    to.min(last)
}

#[cfg(test)]
mod tests {
    use watchfire_api::Braked;

    use super::super::fixtures::{
        apply_event, model_with_three_origins, press_keys, screen_response, transition_record,
    };
    use super::*;

    #[test]
    fn worst_origins_come_first_and_healthy_ones_are_shown_on_request() {
        let model = model_with_three_origins();
        assert_eq!(model.shown, ["shop-2", "api-1"]);
        assert_eq!(model.verdict_counts(), [1, 1, 1, 0]);
        let model = press_keys(model, "a");
        assert_eq!(model.shown, ["shop-2", "api-1", "shop-1"]);
        let model = press_keys(model, "ss");
        assert_eq!(model.shown, ["api-1", "shop-1", "shop-2"], "by name");
        let model = press_keys(model, "s");
        assert_eq!(model.shown, ["api-1", "shop-1", "shop-2"], "by owner");
    }

    #[test]
    fn search_finds_origins_with_any_verdict() {
        let model = press_keys(model_with_three_origins(), "/shop-*");
        assert_eq!(model.shown, ["shop-2", "shop-1"]);
        assert_eq!(
            model.focus,
            Focus::Search,
            "keys are still typed into the search"
        );
        let model = press_keys(model, "\n");
        assert!(model.focus == Focus::Pane && model.search == "shop-*");
        let model = press_keys(model, "\u{1b}");
        assert_eq!(model.shown.len(), 2);
        // Pressing Enter on a member lists the origins that it owns.
        let model = press_keys(model, "\t\n");
        assert_eq!(model.search, "owner:edge-2");
        assert_eq!(model.shown, ["shop-2"]);
    }

    #[test]
    fn updates_keep_the_cursor_on_the_same_origin() {
        use watchfire_table::TableVerdict::{Down, Up};
        let model = press_keys(model_with_three_origins(), "j");
        assert_eq!(model.shown[model.cursor], "api-1");
        let mut next = screen_response(2, &[("shop-1", Down, "edge-1")]);
        next.removed = vec!["shop-2".into()];
        next.events = vec![transition_record("shop-1", "down")];
        let model = apply_event(model, UiEvent::Screen(Box::new(next)));
        assert_eq!(model.shown, ["shop-1", "api-1"]);
        assert_eq!(model.shown[model.cursor], "api-1");
        assert_eq!(model.origins.len(), 2);
        // A restarted agent sends a full snapshot, which replaces all earlier data.
        let mut other = screen_response(1, &[("new", Up, "edge-1")]);
        other.instance = "2".into();
        let model = apply_event(model, UiEvent::Screen(Box::new(other)));
        assert_eq!((model.origins.len(), model.events.len()), (1, 0));
        assert_eq!(model.cursor, 0);
    }

    fn expect_details(model: &Model) -> &Details {
        match &model.focus {
            Focus::Details(details) => details,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn details_view_opens_scrolls_and_closes() {
        let mut model = model_with_three_origins();
        let action = model.update(UiEvent::Key(KeyCode::Enter));
        assert_eq!(action, Some(UiAction::Details("shop-2".into())));
        let late = UiEvent::Details("other".into(), vec!["x".into()]);
        let model = apply_event(model, late);
        assert_eq!(
            expect_details(&model).lines,
            None,
            "details of another origin are ignored"
        );
        let response = UiEvent::Details("shop-2".into(), vec!["is down".into(); 30]);
        let mut model = press_keys(apply_event(model, response), "jj");
        assert_eq!(expect_details(&model).scroll, 2);
        let action = model.update(UiEvent::Key(KeyCode::Char('q')));
        assert_eq!(
            (action, model.focus),
            (None, Focus::Pane),
            "q closes the details view"
        );
    }

    #[test]
    fn disconnection_keeps_its_first_error_until_the_agent_responds() {
        let model = apply_event(
            model_with_three_origins(),
            UiEvent::Lost("no agent answers".into()),
        );
        let model = apply_event(model, UiEvent::Lost("still none".into()));
        assert_eq!(
            model.link,
            ConnectionState::Lost(61_000, "no agent answers".into())
        );
        assert_eq!(model.origins.len(), 3, "the last known origins are kept");
        let mut model = apply_event(model, UiEvent::Screen(Box::new(screen_response(2, &[]))));
        assert_eq!(model.link, ConnectionState::Live);
        let action = model.update(UiEvent::Interrupt);
        assert_eq!(action, Some(UiAction::Quit));
    }

    #[test]
    fn lists_are_bounded_and_the_cursor_stays_in_range() {
        let mut many = screen_response(2, &[]);
        many.events = vec![transition_record("a", "down"); MAX_EVENTS + 7];
        many.pop.braked = Some(Braked { for_s: 3, held: 9 });
        let mut model = apply_event(model_with_three_origins(), UiEvent::Screen(Box::new(many)));
        assert_eq!(model.events.len(), MAX_EVENTS);
        for pane in [Pane::Origins, Pane::Members, Pane::Events] {
            model.pane = pane;
            for key in [
                KeyCode::End,
                KeyCode::Down,
                KeyCode::PageDown,
                KeyCode::Home,
                KeyCode::Up,
            ] {
                model = apply_event(model, UiEvent::Key(key));
                assert!(model.cursor < model.active_pane_row_count());
            }
        }
        let long = "x".repeat(2 * MAX_SEARCH_CHARS);
        assert_eq!(
            press_keys(model, &format!("/{long}")).search.len(),
            MAX_SEARCH_CHARS
        );
        let none = press_keys(Model::default(), "jG\n\t\nk\t\n");
        assert_eq!(none.cursor, 0);
    }
}

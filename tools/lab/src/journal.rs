//! Follows the log files while a scenario runs. The origins' access log records which agent probed
//! which origin, and when. The agents' logs are a secondary source that records membership events.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::analysis::lines::{self, LogLine, MemberEvent};
use crate::analysis::probes::LoggedProbe;
use crate::clock::{self, Micros, SECOND};

/// The pause between two reads of the log files.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum difference between a membership event's timestamp and the lab's clock. Beyond it,
/// the agent's clock is assumed to be wrong, and the lab's time is used instead.
const CLOCK_SKEW_MAX: Micros = 5 * SECOND;

/// The data that has been parsed from the access log and the agents' logs so far.
#[derive(Debug, Default)]
pub(crate) struct ParsedLogs {
    /// All probes, in the order in which nginx responded to them.
    pub(crate) probes: Vec<LoggedProbe>,
    /// The most recent prober of each origin, or `None` if the origin has not been probed.
    pub(crate) last: Vec<Option<LastProber>>,
    /// The range of origins whose checks a `configure` step with `changed = true` has redefined on
    /// all agents, or `None` if the agents' check definitions differ.
    pub(crate) changed: Option<Range<usize>>,
    /// The membership events that the agents have logged.
    pub(crate) member_events: Vec<MemberLine>,
    /// Each agent's view of the other members.
    pub(crate) views: Vec<AgentView>,
    /// The number of transitions to Down that the agents have logged.
    pub(crate) downs_logged: u64,
}

/// The agent that probed an origin most recently.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastProber {
    /// The index of the agent.
    pub(crate) agent: u16,
    /// The start of the period in which this agent has been the origin's only prober, without a
    /// restart or a change of the check definition.
    pub(crate) since: Micros,
    /// The time of the agent's most recent probe of the origin.
    pub(crate) last: Micros,
    /// Whether the latest probe used the alternative request path, which a `configure` step with
    /// `changed = true` sets.
    pub(crate) changed: bool,
}

/// A membership event that one agent logged about another.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberLine {
    /// The time of the event.
    pub(crate) at: Micros,
    /// The index of the agent that logged the event.
    pub(crate) by: usize,
    /// The index of the agent whose state changed.
    pub(crate) of: usize,
    /// The kind of state change.
    pub(crate) what: MemberEvent,
}

/// An agent's view of the other members, reconstructed from its log.
#[derive(Clone, Debug, Default)]
pub(crate) struct AgentView {
    /// For each other agent, the time at which this agent saw it join, or `None` if this agent does
    /// not consider it a member.
    pub(crate) member: Vec<Option<Micros>>,
    /// The members that the agent currently suspects.
    pub(crate) suspects: BTreeSet<usize>,
    /// The time of the most recent membership event in this view.
    pub(crate) changed: Micros,
    /// The time at which the agent last reloaded its configuration.
    pub(crate) reloaded: Micros,
    /// The time of the agent's last start. Earlier membership events are ignored.
    pub(crate) from: Micros,
}

/// A thread that follows the log files, and the data that it has parsed.
pub(crate) struct LogReader {
    record: Arc<Mutex<ParsedLogs>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl LogReader {
    /// Starts following nginx's `access_log` and the agents' `logs`. The files need not exist yet.
    pub(crate) fn start(access_log: PathBuf, logs: Vec<PathBuf>, origins: usize) -> Self {
        let agents = logs.len();
        let record = Arc::new(Mutex::new(ParsedLogs {
            last: vec![None; origins],
            changed: Some(0..0),
            views: vec![AgentView::new(agents, 0); agents],
            ..ParsedLogs::default()
        }));
        let stop = Arc::new(AtomicBool::new(false));
        let thread = {
            let (record, stop) = (record.clone(), stop.clone());
            thread::spawn(move || follow_logs(access_log, logs, &record, &stop))
        };
        Self {
            record,
            stop,
            thread: Some(thread),
        }
    }

    /// Locks and returns the data that has been parsed so far.
    pub(crate) fn lock_parsed_logs(&self) -> MutexGuard<'_, ParsedLogs> {
        self.record.lock().expect("the reader does not panic")
    }

    /// Clears the membership view of `agent`, which restarts at the time `at`.
    pub(crate) fn reset_view(&self, agent: usize, at: Micros) {
        let mut record = self.lock_parsed_logs();
        let agents = record.views.len();
        record.views[agent] = AgentView::new(agents, at);
    }
}

impl Drop for LogReader {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread returns no result.
            let _ = thread.join();
        }
    }
}

impl AgentView {
    fn new(agents: usize, from: Micros) -> Self {
        Self {
            member: vec![None; agents],
            from,
            ..Self::default()
        }
    }
}

impl ParsedLogs {
    /// Discards the probes and membership events that precede `at`.
    pub(crate) fn discard_before(&mut self, at: Micros) {
        self.probes.retain(|probe| probe.at >= at);
        self.member_events.retain(|event| event.at >= at);
    }

    /// Returns whether the agent of `prober` has restarted since its last probe.
    pub(crate) fn has_restarted(&self, prober: LastProber) -> bool {
        (self.views.get(usize::from(prober.agent))).is_some_and(|view| prober.last < view.from)
    }

    fn record_probe(&mut self, probe: LoggedProbe) {
        let origin = probe.origin as usize;
        if let Some(&last) = self.last.get(origin) {
            self.last[origin] = Some(match last.filter(|&it| !self.has_restarted(it)) {
                Some(before) if (before.agent, before.changed) == (probe.agent, probe.changed) => {
                    LastProber {
                        last: probe.at,
                        ..before
                    }
                }
                _ => LastProber {
                    agent: probe.agent,
                    since: probe.at,
                    last: probe.at,
                    changed: probe.changed,
                },
            });
        }
        self.probes.push(probe);
    }

    fn record_member_event(&mut self, event: MemberLine) {
        let Some(view) = self
            .views
            .get_mut(event.by)
            .filter(|view| event.at >= view.from)
        else {
            return;
        };
        if event.of >= view.member.len() {
            return;
        }
        match event.what {
            MemberEvent::Joined => view.member[event.of] = Some(event.at),
            MemberEvent::Died | MemberEvent::Left => view.member[event.of] = None,
            MemberEvent::Suspected | MemberEvent::Refuted => {}
        }
        if event.what == MemberEvent::Suspected {
            view.suspects.insert(event.of);
        } else {
            view.suspects.remove(&event.of);
        }
        view.changed = view.changed.max(event.at);
        self.member_events.push(event);
    }
}

/// Parses new lines of all log files into `record` until `stop` is set.
fn follow_logs(
    access_log: PathBuf,
    logs: Vec<PathBuf>,
    record: &Mutex<ParsedLogs>,
    stop: &AtomicBool,
) {
    let mut access = Tail::new(access_log);
    let mut texts: Vec<Tail> = logs.into_iter().map(Tail::new).collect();
    loop {
        // The files are read once more after `stop` is set, so that no line is missed.
        let last = stop.load(Ordering::Relaxed);
        read_probes(&mut access, record);
        for (agent, text) in texts.iter_mut().enumerate() {
            read_agent_log(agent, text, record);
        }
        if last {
            return;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn read_probes(access: &mut Tail, record: &Mutex<ParsedLogs>) {
    let probes: Vec<LoggedProbe> = access
        .read_new_lines()
        .lines()
        .filter_map(lines::parse_probe_line)
        .collect();
    if !probes.is_empty() {
        let mut record = record.lock().expect("mutex is not poisoned");
        for probe in probes {
            record.record_probe(probe);
        }
    }
}

fn read_agent_log(agent: usize, text: &mut Tail, record: &Mutex<ParsedLogs>) {
    let read = text.read_new_lines();
    if read.is_empty() {
        return;
    }
    let now = clock::now();
    let mut record = record.lock().expect("mutex is not poisoned");
    for line in read.lines() {
        match lines::parse_agent_line(line) {
            Some(LogLine::Member { at, of, what }) => {
                let at = if at.abs_diff(now) > CLOCK_SKEW_MAX {
                    now
                } else {
                    at
                };
                record.record_member_event(MemberLine {
                    at,
                    by: agent,
                    of,
                    what,
                });
            }
            Some(LogLine::Reloaded { at }) => record.views[agent].reloaded = at,
            Some(LogLine::Down) => record.downs_logged += 1,
            None => {}
        }
    }
}

/// Reads the lines that are appended to a file, like `tail -f`.
struct Tail {
    path: PathBuf,
    file: Option<File>,
    /// The start of a line whose newline has not been written yet.
    rest: Vec<u8>,
}

impl Tail {
    const fn new(path: PathBuf) -> Self {
        Self {
            path,
            file: None,
            rest: Vec::new(),
        }
    }

    /// Returns the complete lines that were appended since the previous call.
    fn read_new_lines(&mut self) -> String {
        if self.file.is_none() {
            self.file = File::open(&self.path).ok();
        }
        let Some(file) = &mut self.file else {
            return String::new();
        };
        let mut bytes = std::mem::take(&mut self.rest);
        if file.read_to_end(&mut bytes).is_err() {
            return String::new();
        }
        let end = bytes
            .iter()
            .rposition(|&byte| byte == b'\n')
            .map_or(0, |at| at + 1);
        self.rest = bytes.split_off(end);
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_agent_is_a_new_prober() {
        let probe = |at| LoggedProbe {
            at,
            origin: 0,
            agent: 0,
            status: 200,
            changed: false,
            ipv6: false,
            https: false,
        };
        let mut logs = ParsedLogs {
            last: vec![None],
            views: vec![AgentView::new(1, 0)],
            ..ParsedLogs::default()
        };
        let state = |logs: &ParsedLogs| logs.last[0].map(|it| (it.since, logs.has_restarted(it)));
        logs.record_probe(probe(10));
        logs.record_probe(probe(20));
        assert_eq!(state(&logs), Some((10, false)));

        logs.views[0] = AgentView::new(1, 30);
        // The log is read with a delay, so a probe of the old process can follow the restart.
        logs.record_probe(probe(25));
        assert_eq!(state(&logs), Some((25, true)));

        logs.record_probe(probe(40));
        logs.record_probe(probe(50));
        assert_eq!(state(&logs), Some((40, false)));
    }
}

//! The `churn` step, in which verdicts and origins files change constantly while agents crash.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result};
use watchfire_table::TableVerdict;

use super::background::{Background, LEARNING};
use super::causes::CauseCounts;
use super::lifecycle::crash_agents;
use super::measure::{Snapshot, record_resource_usage};
use crate::action::{Churn, OriginFailure};
use crate::analysis::deciding::Pace;
use crate::analysis::lines::MemberEvent;
use crate::analysis::span::TimeSpan;
use crate::clock::{self, Micros, SECOND};
use crate::lab::{Lab, Wait};
use crate::observe::OriginState;
use crate::{dropped_probes, procs};

/// The time after a crash in which the victim's last probes can still arrive.
const CRASH_MARGIN: Micros = SECOND;

/// The time before and after a logged suspicion or death in which other members may probe the
/// member's checks, in order to take them over.
const TAKEOVER_MARGINS: (Micros, Micros) = (SECOND, 3 * SECOND);

/// The number of random origins that the step tries in order to find a healthy one.
const PICK_TRIES: usize = 100;

/// The maximum number of origins with several probers that are logged for each period between crashes.
const LOGGED_MAX: usize = 5;

/// The number of the slowest changes that are logged.
const SLOWEST_LOGGED: usize = 30;

/// A failure or a recovery of an origin that has reached every table.
struct Change {
    origin: u32,
    is_failure: bool,
    at: Micros,
    shown_at: Micros,
}

#[derive(Default)]
struct Record {
    /// The time of each change that some table does not show yet, by origin.
    pending: BTreeMap<usize, Micros>,
    done: Vec<Change>,
    failures: u64,
    background: Background,
    /// The origins that are dead or flaky throughout.
    broken: BTreeSet<usize>,
    /// The files whose first origin was edited. These origins never fail.
    edited: BTreeSet<usize>,
    edits: u64,
    crashes: Vec<(usize, Micros)>,
}

pub(super) fn run_churn(lab: &mut Lab, name: &str, spec: &Churn) -> Result<()> {
    // The first recoveries become visible after two intervals.
    let warm_up = Duration::from_micros(2 * lab.check_interval());
    let mut record = Record::default();
    dropped_probes::start(&lab.net)?;
    record.break_origins(lab, spec)?;
    record.background = Background::start(lab, spec.background_percent)?;
    if spec.background_percent > 0 {
        lab.log(format!(
            "{name}: reporting a background of errors for {LEARNING:?}"
        ));
        lab.wait_until(LEARNING.max(warm_up), |lab| {
            record.background.advance(lab);
            Ok(Wait::<()>::Pending)
        })?;
    } else if !record.broken.is_empty() {
        lab.log(format!("{name}: breaking {} origins", record.broken.len()));
        lab.sleep(warm_up)?;
    }
    let causes = CauseCounts::capture(lab)?;
    let begun = clock::now();
    lab.log(format!("{name}: warming up for {warm_up:?}"));
    lab.wait_until(warm_up, |lab| record.advance(lab, spec, begun))?;
    lab.log(format!("{name}: measuring for {}", spec.length));
    let from = Snapshot::capture(lab)?;
    for part in 0..=spec.crashes {
        if part > 0 {
            let running = lab.agents.running_indices();
            let victim = running[lab.random_below(running.len())];
            record
                .crashes
                .push((victim, crash_agents(lab, &[victim], true)?));
            lab.log(format!("killed n{victim}"));
        }
        let length = spec.length.0 / (spec.crashes as u32 + 1);
        lab.wait_until(length, |lab| record.advance(lab, spec, begun))?;
    }
    let to = Snapshot::capture(lab)?;
    lab.record_metric(name, "reports_per_s", record.background.reports_per_s());
    lab.record_metric(
        name,
        "available_mb",
        procs::available_memory_bytes()? as f64 / 1e6,
    );
    lab.wait_until(2 * warm_up, |lab| {
        record.collect_visible_changes(lab)?;
        Ok(match record.pending.is_empty() {
            true => Wait::Done(()),
            false => Wait::Pending,
        })
    })?;
    (lab.observer.lock_observations()).track_change(&[], TableVerdict::Up);
    let later_causes = CauseCounts::capture(lab)?;
    lab.wait_for_access_log()?;
    let dropped = dropped_probes::read(&lab.net, lab.scenario.pop.timeout.0)?;
    lab.journal.lock_parsed_logs().probes.extend(dropped);
    lab.last_action_at = clock::now();
    record_resource_usage(lab, name, &from, &to);
    let span = TimeSpan {
        from: from.at,
        to: to.at,
    };
    record.record_changes(lab, name, span);
    record.record_probers(lab, name, span);
    record.record_deaths(lab, name, begun);
    let whole = TimeSpan {
        from: begun,
        to: clock::now() - lab.check_interval(),
    };
    causes.reconcile(&later_causes, lab, name, whole, &record.broken);
    Ok(())
}

/// Returns the periods in which a member was suspected or declared dead.
fn find_takeovers(lab: &Lab) -> Vec<TimeSpan> {
    let logs = lab.journal.lock_parsed_logs();
    let events = logs.member_events.iter();
    let events = events.filter(|it| matches!(it.what, MemberEvent::Suspected | MemberEvent::Died));
    let spans = events.map(|it| TimeSpan {
        from: it.at - TAKEOVER_MARGINS.0,
        to: it.at + TAKEOVER_MARGINS.1,
    });
    TimeSpan::merge_overlapping(&Vec::from_iter(spans))
}

/// Returns the mode of the failure with the given `number`.
fn failure_mode(spec: &Churn, number: usize) -> OriginFailure {
    number
        .checked_rem(spec.how.len())
        .map_or(OriginFailure::Status, |index| spec.how[index])
}

impl Record {
    /// Makes the requested shares of the origins dead and flaky.
    fn break_origins(&mut self, lab: &mut Lab, spec: &Churn) -> Result<()> {
        let [dead, flaky] = [spec.dead_percent, spec.flaky_percent]
            .map(|percent| lab.scenario.pop.checks * usize::from(percent) / 100);
        for number in 0..dead + flaky {
            let origin = self
                .pick_healthy(lab)
                .context("too few origins can fail: lower pop.files")?;
            let how = if number < dead {
                failure_mode(spec, number)
            } else {
                OriginFailure::Flaky
            };
            self.broken.insert(origin);
            lab.observer.lock_observations().truth[origin].good = false;
            lab.origins.set_failure(origin, Some(how))?;
        }
        Ok(())
    }

    fn pick_healthy(&self, lab: &mut Lab) -> Option<usize> {
        let files = lab.scenario.pop.files.unwrap_or(1);
        let pick = |_| {
            let file = lab.random_below(files);
            let origins = lab.scenario.pop.origins_of_file(file);
            origins.start + 1 + lab.random_below(origins.len() - 1)
        };
        (0..PICK_TRIES)
            .map(pick)
            .find(|origin| !self.pending.contains_key(origin) && !self.broken.contains(origin))
    }

    /// Makes the changes that are due.
    fn advance(&mut self, lab: &mut Lab, spec: &Churn, begun: Micros) -> Result<Wait<()>> {
        self.background.advance(lab);
        self.collect_visible_changes(lab)?;
        let (elapsed, files) = (clock::now() - begun, lab.scenario.pop.files.unwrap_or(1));
        while self.failures < elapsed * u64::from(spec.changes_per_s) / (2 * SECOND) {
            self.failures += 1;
            if let Some(origin) = self.pick_healthy(lab) {
                self.change_origin(
                    lab,
                    origin,
                    Some(failure_mode(spec, self.failures as usize)),
                )?;
            }
        }
        if self.edits < elapsed / clock::to_micros(spec.edit_every.0) {
            self.edits += 1;
            let file = lab.random_below(files);
            if self.edited.insert(file) {
                lab.agents.dirs.write_shared_file(file, true)?;
            }
        }
        Ok(Wait::Pending)
    }

    fn change_origin(
        &mut self,
        lab: &mut Lab,
        origin: usize,
        how: Option<OriginFailure>,
    ) -> Result<()> {
        let mut board = lab.observer.lock_observations();
        board.truth[origin] = OriginState {
            configured: true,
            good: how.is_none(),
            settled: false,
        };
        let to = if how.is_some() {
            TableVerdict::Down
        } else {
            TableVerdict::Up
        };
        board.track_another_change(origin, to);
        drop(board);
        self.pending
            .insert(origin, lab.origins.set_failure(origin, how)?);
        Ok(())
    }

    /// Records the changes that every table shows, and lets the failed origins among them recover.
    fn collect_visible_changes(&mut self, lab: &mut Lab) -> Result<()> {
        let mut board = lab.observer.lock_observations();
        let visible: Vec<_> = board
            .awaited
            .extract_if(.., |it| it.last.is_some())
            .collect();
        (visible.iter()).for_each(|it| board.truth[it.origin as usize].settled = true);
        drop(board);
        for awaited in visible {
            let (origin, is_failure) = (awaited.origin as usize, awaited.to == TableVerdict::Down);
            let times = self.pending.remove(&origin).zip(awaited.last);
            self.done.extend(times.map(|(at, shown_at)| Change {
                origin: awaited.origin,
                is_failure,
                at,
                shown_at,
            }));
            if is_failure {
                self.change_origin(lab, origin, None)?;
            }
        }
        Ok(())
    }

    fn record_changes(&self, lab: &mut Lab, name: &str, span: TimeSpan) {
        let (log, pop) = (lab.access_log(), lab.scenario.pop.clone());
        let changes: Vec<_> = self
            .done
            .iter()
            .filter(|it| span.contains(it.shown_at))
            .collect();
        let pace = Pace {
            fast_interval: clock::to_micros(pop.fast_interval.0),
            timeout: clock::to_micros(pop.timeout.0),
        };
        let find_delay = |it: &&Change| {
            let count = if it.is_failure { pop.fall } else { pop.rise };
            // The access log truncates its times to whole milliseconds.
            let from = it.at - 1_000;
            let probes = &log.by_origin()[it.origin as usize];
            let probes = &probes[probes.partition_point(|probe| probe.at < from)..];
            // Late probes have no regular pace. If the owner crashed, no agent may have made all
            // of the probes. Both fallbacks overstate the delay.
            let candidates = [
                pace.find_deciding_probe(probes, count, it.is_failure),
                log.deciding_probe_time(it.origin, from, count, it.is_failure),
            ];
            let mut candidates = candidates.into_iter().flatten();
            TimeSpan {
                from: candidates.find(|at| *at <= it.shown_at).unwrap_or(it.at),
                to: it.shown_at,
            }
        };
        let delays = Vec::from_iter(changes.iter().map(find_delay));
        let delays_ms = |includes: &dyn Fn(&Change, &TimeSpan) -> bool| -> Vec<f64> {
            let included = changes
                .iter()
                .zip(&delays)
                .filter(|it| includes(it.0, it.1));
            Vec::from_iter(included.map(|(_, delay)| delay.length() as f64 / 1_000.0))
        };
        self.log_slowest(lab, name, &delays);
        let takeovers = find_takeovers(lab);
        let settled = delays_ms(&|_, delay| {
            takeovers
                .iter()
                .all(|it| delay.to < it.from || it.to < delay.from)
        });
        lab.record_sample(name, "settled.from_decision_ms", &settled);
        lab.record_sample(name, "from_decision_ms", &delays_ms(&|_, _| true));
        lab.record_sample(
            name,
            "down.from_decision_ms",
            &delays_ms(&|it, _| it.is_failure),
        );
        lab.record_sample(
            name,
            "up.from_decision_ms",
            &delays_ms(&|it, _| !it.is_failure),
        );
        let per_s = changes.len() as f64 / clock::seconds(span.length());
        lab.record_metric(name, "changes_per_s", per_s);
        lab.record_metric(name, "missed", self.pending.len() as f64);
        let logs = lab.journal.lock_parsed_logs();
        let first_origins = self.edited.iter().map(|it| pop.origins_of_file(*it).start);
        let applied = first_origins
            .filter(|it| logs.last[*it].is_some_and(|it| it.changed))
            .count();
        drop(logs);
        lab.record_metric(name, "edits", self.edited.len() as f64);
        lab.record_metric(
            name,
            "edits_unapplied",
            (self.edited.len() - applied) as f64,
        );
    }

    /// Logs the longest of the `delays` from a decision to the last table, to show whether crashes cause them.
    fn log_slowest(&self, lab: &mut Lab, name: &str, delays: &[TimeSpan]) {
        let mut delays = delays.to_vec();
        delays.sort_by_key(|it| std::cmp::Reverse(it.length()));
        for delay in delays.iter().take(SLOWEST_LOGGED) {
            let crash = self.crashes.iter().rfind(|it| it.1 <= delay.to);
            let when = crash.map_or("before the first crash".to_owned(), |it| {
                format!("{:.1} s after a crash", clock::seconds(delay.to - it.1))
            });
            let delay_ms = delay.length() / 1_000;
            lab.log(format!(
                "{name}: a verdict took {delay_ms} ms, and reached the last table {when}"
            ));
        }
    }

    /// Records the gaps between probes, and the checks with several probers between two crashes.
    /// Edited origins have a new check and are omitted. So are failed ones from the second figure,
    /// because they get second opinions.
    fn record_probers(&self, lab: &mut Lab, name: &str, span: TimeSpan) {
        let (mut log, pop) = (lab.access_log(), &lab.scenario.pop);
        let edited = || self.edited.iter().map(|it| pop.origins_of_file(*it).start);
        let new_checks: BTreeSet<_> = edited().collect();
        let gaps = log.longest_gaps(span).into_iter();
        let gaps = gaps.filter(|it| !new_checks.contains(&(it.origin as usize)));
        let beyond_s = |gap: Micros| clock::seconds(gap) - clock::seconds(lab.check_interval());
        let gaps: Vec<_> = gaps.map(|it| beyond_s(it.span.length())).collect();
        log.forget(edited().chain(self.done.iter().map(|it| it.origin as usize)));
        log.forget(self.broken.iter().copied());
        let crashes = self.crashes.iter().map(|&(_, from)| TimeSpan {
            from,
            to: from + CRASH_MARGIN,
        });
        let parts = span.subtract(&Vec::from_iter(crashes));
        let all = parts.iter().map(|part| log.count_multiply_probed(*part));
        lab.record_metric(name, "by_two_with_takeovers", all.sum::<u64>() as f64);
        let takeovers = find_takeovers(lab);
        let settled: Micros = span.subtract(&takeovers).iter().map(|it| it.length()).sum();
        lab.record_metric(name, "takeovers_s", clock::seconds(span.length() - settled));
        log.forget_spans(&takeovers);
        let mut by_two = 0;
        for part in parts {
            by_two += log.count_multiply_probed(part);
            for line in log.describe_multiply_probed(part, LOGGED_MAX) {
                lab.log(format!("{name}: {line}"));
            }
        }
        lab.record_metric(name, "by_two", by_two as f64);
        lab.record_sample(name, "gap_s", &gaps);
    }

    fn record_deaths(&self, lab: &mut Lab, name: &str, begun: Micros) {
        let logs = lab.journal.lock_parsed_logs();
        let deaths = logs.member_events.iter();
        let deaths = deaths.filter(|it| it.what == MemberEvent::Died && it.at >= begun);
        let (mut detected_s, mut wrong) = (Vec::new(), BTreeSet::new());
        for death in deaths {
            match (self.crashes.iter()).find(|it| it.0 == death.of && it.1 <= death.at) {
                Some((_, at)) => detected_s.push(clock::seconds(death.at - at)),
                None => _ = wrong.insert(death.of),
            }
        }
        drop(logs);
        lab.record_metric(name, "crashes", self.crashes.len() as f64);
        lab.record_sample(name, "each_knows_s", &detected_s);
        lab.record_metric(name, "false_deaths", wrong.len() as f64);
    }
}

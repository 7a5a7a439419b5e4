//! Runs the loop of the reports thread: reads datagrams, matches them to origins and sends batches.

use std::fmt;
use std::io::ErrorKind;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, ppoll};
use watchfire_table::{Finding, Lookup, Reader, Server, Severity};

use super::batch::Batcher;
use super::counters::{Count, IntakeCounters};
use super::datagram::{self, Datagram};
use crate::clock;
use crate::gossip::command::{Command, CommandSender};
use crate::limits::{
    REPORT_COST_BYTES, REPORT_DATAGRAM_BYTES, REPORT_LOG_BYTES, REPORT_LOG_INTERVAL,
    REPORT_READ_WINDOW, REPORTS_PER_READ_WINDOW,
};

/// The state of the thread that reads the proxies' failure reports from the socket.
pub(super) struct Receiver {
    table: Reader,
    gossip: CommandSender,
    counters: Arc<IntakeCounters>,
    batcher: Batcher,
    /// The number of reports that the rate limit still allows the thread to read before
    /// `window_end`.
    budget: usize,
    window_end: Instant,
    /// The causes of dropped reports that were logged recently, each with the time at which it may
    /// be logged again.
    muted: Vec<(Count, Instant)>,
}

impl Receiver {
    pub(super) fn new(table: Reader, gossip: CommandSender, counters: Arc<IntakeCounters>) -> Self {
        let now = Instant::now();
        Self {
            table,
            gossip,
            counters,
            batcher: Batcher::new(now),
            budget: 0,
            window_end: now,
            muted: Vec::new(),
        }
    }

    /// Reads the non-blocking `socket` until `is_stopped` is set.
    pub(super) fn run(mut self, socket: &UnixDatagram, is_stopped: &AtomicBool) {
        // The extra byte shows that the kernel truncated a datagram.
        let mut buffer = [0; REPORT_DATAGRAM_BYTES + 1];
        while !is_stopped.load(Ordering::Acquire) {
            let now = Instant::now();
            self.send_due_batch(now);
            if now >= self.window_end {
                (self.budget, self.window_end) =
                    (REPORTS_PER_READ_WINDOW, now + REPORT_READ_WINDOW);
            }
            let due_in = self.batcher.due_at().map(|at| at.duration_since(now));
            if self.budget == 0 {
                std::thread::sleep((self.window_end - now).min(due_in.unwrap_or(Duration::MAX)));
                continue;
            }
            match socket.recv(&mut buffer) {
                Ok(length) => {
                    let reports = self.handle_datagram(now, &buffer[..length]);
                    let cost = reports.max(length.div_ceil(REPORT_COST_BYTES)).max(1);
                    self.budget = self.budget.saturating_sub(cost);
                    self.counters
                        .add(Count::Pause, usize::from(self.budget == 0));
                    self.counters.add(Count::Datagram, 1);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    let mut readable = [PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
                    // If a signal interrupts the wait, the next iteration waits again.
                    let _ = ppoll(&mut readable, due_in.map(Into::into), None);
                }
                Err(error) => {
                    self.budget = 0;
                    if self.try_acquire_log_permit(now, Count::Pause) {
                        tracing::warn!("failed to read the reports socket: {error}; retrying");
                    }
                }
            }
        }
    }

    fn send_due_batch(&mut self, now: Instant) {
        if let Some(names) = self.batcher.take_due(now) {
            let count = names.len();
            if !self.gossip.try_send_low_priority(Command::Failures(names)) {
                self.counters.add(Count::Limit, count);
            }
        }
    }

    /// Handles one datagram, and returns the number of reports in it.
    fn handle_datagram(&mut self, now: Instant, bytes: &[u8]) -> usize {
        if bytes.len() > REPORT_DATAGRAM_BYTES {
            let cause = format_args!("it is longer than {REPORT_DATAGRAM_BYTES} bytes");
            self.drop_report(now, Count::Oversized, bytes, cause);
            return 0;
        }
        // The table comes first, because an origin's name may look like a syslog line.
        let (name, now_ns) = (datagram::strip_newline(bytes), clock::now_ns());
        if !matches!(self.table.get(name, now_ns), Lookup::NotInTable { .. }) {
            self.queue_report(now, name, Finding::of_responses(Severity::Uncounted));
            return 1;
        }
        match datagram::parse(bytes) {
            Ok(Datagram::Name) => {
                let cause = format_args!("no origin has this name");
                self.drop_report(now, Count::UnknownName, bytes, cause);
                1
            }
            Ok(Datagram::Line(line)) => {
                let mut reports = 0;
                line.for_each_failure(|server, is_connect_failure| {
                    reports += 1;
                    let mut finding = Finding::of_responses(line.severity());
                    finding.is_connect_failure = is_connect_failure;
                    match self.table.find_server_origin(server, now_ns) {
                        Some((name, _)) => self.queue_report(now, name.as_bytes(), finding),
                        None => {
                            let candidates = format_candidates(server);
                            let cause = format_args!("no origin is named {candidates}");
                            self.drop_report(now, Count::UnknownName, bytes, cause);
                        }
                    }
                });
                self.counters
                    .add(Count::NoFailure, usize::from(reports == 0));
                reports
            }
            Err(error) => {
                self.drop_report(now, Count::Malformed, bytes, format_args!("{error}"));
                0
            }
        }
    }

    fn queue_report(&mut self, now: Instant, name: &[u8], finding: Finding) {
        if let Err(cause) = self.batcher.push(now, name, finding) {
            self.counters.add(cause, 1);
        }
    }

    /// Increments the counter `count` for a dropped report. Also logs the report, unless one with
    /// the same counter was logged recently.
    fn drop_report(&mut self, now: Instant, count: Count, bytes: &[u8], cause: fmt::Arguments<'_>) {
        self.counters.add(count, 1);
        if self.try_acquire_log_permit(now, count) {
            let excerpt = &bytes[..bytes.len().min(REPORT_LOG_BYTES)];
            tracing::warn!(
                datagram = %excerpt.escape_ascii(),
                "dropped a failure report: {cause}; compare the sender's configuration with \
                 proxies/reports.md (logged at most once in {REPORT_LOG_INTERVAL:?})"
            );
        }
    }

    fn try_acquire_log_permit(&mut self, now: Instant, count: Count) -> bool {
        self.muted.retain(|(_, until)| now < *until);
        let is_muted = self.muted.iter().any(|(muted, _)| *muted == count);
        if !is_muted {
            self.muted.push((count, now + REPORT_LOG_INTERVAL));
        }
        !is_muted
    }
}

/// Formats the origin names that could match a reported backend server, escaped for the log.
fn format_candidates(server: &Server<'_>) -> impl fmt::Display {
    fmt::from_fn(move |f| {
        for (index, name) in server.candidate_names().enumerate() {
            let separator = if index == 0 { "" } else { " or " };
            write!(f, "{separator}\"{}\"", name.as_bytes().escape_ascii())?;
        }
        Ok(())
    })
}

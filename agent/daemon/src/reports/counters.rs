//! Counts the datagrams on the reports socket, and the outcome of each report.

use std::sync::atomic::{AtomicU64, Ordering};

use watchfire_core::counters::Counter;

/// Identifies one counter of the failure reports socket. The variants must be in the same order as
/// [`DESCRIPTIONS`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Count {
    Datagram,
    Oversized,
    Malformed,
    NoFailure,
    UnknownName,
    Duplicate,
    Limit,
    Pause,
}

/// The name and the help text of each [`Count`].
const DESCRIPTIONS: [(&str, &str); 8] = [
    (
        "report_socket_datagrams",
        "Datagrams read from the reports socket, including those that were then dropped.",
    ),
    (
        "report_socket_dropped_oversized",
        "Datagrams on the reports socket that were dropped because they exceed the size limit.",
    ),
    (
        "report_socket_dropped_malformed",
        "Datagrams on the reports socket that were dropped because they are neither a name nor a \
         syslog line in the documented format.",
    ),
    (
        "report_socket_dropped_no_failure",
        "Syslog lines on the reports socket that were dropped because they describe no failure of \
         a server, such as a request that the client aborted.",
    ),
    (
        "report_socket_dropped_unknown",
        "Reports on the reports socket that were dropped because they match no origin.",
    ),
    (
        "report_socket_dropped_duplicate",
        "Reports on the reports socket that were dropped because the same origin had just been \
         reported.",
    ),
    (
        "report_socket_dropped_limit",
        "Reports on the reports socket that were dropped because the batch or the queue to the \
         gossip thread was full.",
    ),
    (
        "report_socket_pauses",
        "Times that the agent paused reading the reports socket at its rate limit. During a pause, \
         the kernel rejects datagrams once the socket's queue is full, and they are not counted.",
    ),
];

/// The counters that the reports thread writes and the control thread reads.
#[derive(Debug, Default)]
pub(crate) struct IntakeCounters([AtomicU64; DESCRIPTIONS.len()]);

impl IntakeCounters {
    pub(super) fn add(&self, count: Count, amount: usize) {
        self.0[count as usize].fetch_add(amount as u64, Ordering::Relaxed);
    }

    /// Returns the current value, name and help text of each counter.
    pub(crate) fn snapshot(&self) -> impl Iterator<Item = Counter> {
        let counters = DESCRIPTIONS.iter().zip(&self.0);
        counters.map(|((name, help), it)| Counter::new(name, help, it.load(Ordering::Relaxed)))
    }
}

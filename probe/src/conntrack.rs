//! Detects a full connection tracking table on this host.
//!
//! When the table is full, netfilter drops the first packet of a new connection. TCP reports
//! no error for that, so the probe times out exactly as if the origin were gone.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use watchfire_wire::Time;

use crate::host::{sum_statistics, warn_once};
use crate::limits::{CONNTRACK_POLL, CONNTRACK_PRESSURE_PERCENT, FAULT_LOG_EVERY};

/// The usage of the connection tracking table in this network namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conntrack {
    /// The number of entries in the table (`net.netfilter.nf_conntrack_count`).
    pub count: u64,
    /// The maximum number of entries (`net.netfilter.nf_conntrack_max`), or 0 if there is no limit.
    pub max: u64,
}

impl Conntrack {
    /// Reads the current usage. Returns `None` if connection tracking is not loaded.
    ///
    /// # Errors
    ///
    /// Fails if `/proc/sys/net` is hidden from this process or cannot be read.
    pub fn read() -> io::Result<Option<Self>> {
        let number = |path| -> io::Result<u64> {
            let text = fs::read_to_string(path)?;
            text.trim().parse().map_err(io::Error::other)
        };
        match number("/proc/sys/net/netfilter/nf_conntrack_count") {
            Ok(count) => Ok(Some(Self {
                count,
                max: number("/proc/sys/net/netfilter/nf_conntrack_max")?,
            })),
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    && Path::new("/proc/sys/net").exists() =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns whether the table is so full that the kernel may be dropping new connections.
    #[must_use]
    pub const fn is_under_pressure(self) -> bool {
        self.max > 0 && self.count * 100 >= self.max * CONNTRACK_PRESSURE_PERCENT
    }
}

/// Polls the conntrack table on behalf of one probe thread.
#[derive(Debug, Default)]
pub(crate) struct ConntrackMonitor {
    next_poll: Time,
    /// The kernel's count of dropped connections at the last poll, if the table was nearly full.
    losses: Option<u64>,
}

impl ConntrackMonitor {
    /// Polls the conntrack table if a poll is due. If the table is full, returns the time of the
    /// next poll. The caller must assume that the table stays full until then.
    pub(crate) fn poll(&mut self, now: Time) -> Option<Time> {
        if now < self.next_poll {
            return None;
        }
        self.next_poll = now + CONNTRACK_POLL;
        let table = Conntrack::read().inspect_err(log_read_error);
        let table = table.ok().flatten()?;
        self.is_full(table, read_drop_count).then(|| {
            log_table_full(table, now);
            self.next_poll
        })
    }

    /// Returns whether `table` is full. A table just below its limit counts as full if
    /// `read_losses` shows newly dropped connections, or if there is no earlier count to compare
    /// with.
    fn is_full(&mut self, table: Conntrack, read_losses: impl FnOnce() -> Option<u64>) -> bool {
        let before = self.losses.take();
        if !table.is_under_pressure() {
            return false;
        }
        self.losses = read_losses();
        table.count >= table.max || before.is_none() || self.losses != before
    }
}

/// Reads how many connections the kernel has dropped or evicted for lack of room. The file
/// exists only with `CONFIG_NF_CONNTRACK_PROCFS`.
fn read_drop_count() -> Option<u64> {
    sum_drop_counters(&fs::read_to_string("/proc/net/stat/nf_conntrack").ok()?)
}

fn sum_drop_counters(statistics: &str) -> Option<u64> {
    sum_statistics(statistics, &["drop", "early_drop"])
}

fn log_read_error(error: &io::Error) {
    warn_once!(
        "failed to read /proc/sys/net/netfilter/nf_conntrack_count: {error}; if the conntrack \
         table fills up, healthy origins may be reported Down. Make /proc/sys readable \
         (systemd: remove ProcSubset=pid)"
    );
}

fn log_table_full(Conntrack { count, max }: Conntrack, now: Time) {
    static NEXT_LINE: Mutex<Time> = Mutex::new(Time::ZERO);
    let mut next_line = NEXT_LINE.lock().unwrap_or_else(PoisonError::into_inner);
    if now >= *next_line {
        *next_line = now + FAULT_LOG_EVERY;
        tracing::warn!(
            "the conntrack table is full ({count} of {max} entries); probes that time out are \
             reported as not measured (out_of_buffers). Raise net.netfilter.nf_conntrack_max, \
             or exempt traffic with a notrack rule"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn just_below_the_limit_only_new_losses_make_the_table_full() {
        let mut monitor = ConntrackMonitor::default();
        for (count, max, losses, is_full) in [
            (940, 1_000, Some(1), false),
            (960, 1_000, Some(2), true),
            (960, 1_000, Some(2), false),
            (960, 1_000, Some(3), true),
            (1_000, 1_000, Some(3), true),
            (960, 1_000, None, true),
            (960, 1_000, None, true),
            (960, 0, None, false),
        ] {
            let found = monitor.is_full(Conntrack { count, max }, || losses);
            assert_eq!(found, is_full, "{count} of {max}, {losses:?}");
        }
    }

    #[test]
    fn losses_are_summed_over_all_cpus() {
        let statistics = "entries insert_failed drop early_drop icmp_error\n\
                          000000ff 00000007 0000000a 00000001 00000009\n\
                          000000ff 00000007 00000010 00000000 00000009\n";
        assert_eq!(sum_drop_counters(statistics), Some(27));
        assert_eq!(sum_drop_counters(""), None);
    }
}

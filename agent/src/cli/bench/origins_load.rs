//! Measures the rate and the CPU use of the test origins.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The cumulative counters of the test origins at one instant.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct OriginsSample {
    at_us: u64,
    pub(super) received: u64,
    /// The nanoseconds for which each thread has run and has waited for a CPU, by its name.
    threads: BTreeMap<String, (u64, u64)>,
}

/// The load of the test origins between two samples.
#[derive(Clone, Serialize)]
pub(super) struct OriginsLoad {
    /// The number of probes per second that the origins counted.
    pub(super) rate_per_s: f64,
    pub(super) per_thread: Vec<CpuUse>,
}

/// The shares of the time, from 0 to 1, in which a thread ran and in which it waited for a CPU.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct CpuUse {
    pub(super) cpu: f64,
    pub(super) run_queue: f64,
}

impl CpuUse {
    /// Returns the share of the time in which the thread had work to do.
    pub(super) fn demand(self) -> f64 {
        self.cpu + self.run_queue
    }

    /// Returns the element of `threads` with the highest demand.
    pub(super) fn find_busiest(threads: impl IntoIterator<Item = Self>) -> Self {
        let busiest = threads
            .into_iter()
            .max_by(|a, b| a.demand().total_cmp(&b.demand()));
        busiest.unwrap_or_default()
    }
}

impl OriginsSample {
    /// Samples the origins of this process, which have counted `received` probes.
    pub(super) fn take(received: u64) -> Self {
        let tasks = fs::read_dir("/proc/self/task").into_iter().flatten();
        let threads = tasks.filter_map(|it| read_origin_thread(&it.ok()?.path()));
        Self {
            at_us: watchfire_origin::now_us(),
            received,
            threads: threads.collect(),
        }
    }

    pub(super) fn load_since(&self, earlier: &Self) -> OriginsLoad {
        let elapsed_ns = self.at_us.saturating_sub(earlier.at_us).max(1) as f64 * 1e3;
        let per_ns = |now: u64, before: u64| now.saturating_sub(before) as f64 / elapsed_ns;
        let per_thread = self.threads.iter().map(|(name, now)| {
            let before = earlier.threads.get(name).copied().unwrap_or_default();
            CpuUse {
                cpu: per_ns(now.0, before.0).min(1.0),
                run_queue: per_ns(now.1, before.1).min(1.0),
            }
        });
        OriginsLoad {
            rate_per_s: per_ns(self.received, earlier.received) * 1e9,
            per_thread: per_thread.collect(),
        }
    }
}

impl OriginsLoad {
    pub(super) fn busiest(&self) -> CpuUse {
        CpuUse::find_busiest(self.per_thread.iter().copied())
    }
}

fn read_origin_thread(task: &Path) -> Option<(String, (u64, u64))> {
    let name = fs::read_to_string(task.join("comm")).ok()?;
    let name = name.trim().strip_prefix("origin-")?;
    let text = fs::read_to_string(task.join("schedstat")).ok()?;
    let mut fields = text.split(' ').map(|it| it.parse().ok());
    Some((name.to_owned(), (fields.next()??, fields.next()??)))
}

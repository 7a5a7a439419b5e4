//! Names the resource that limited a run. The diagnosis is a pure function of measurements.

use std::collections::BTreeMap;

use serde::Serialize;
use watchfire_probe::BenchReport;
use watchfire_wire::{Cause, Unmeasured};

use super::origins_load::CpuUse;
use crate::cli::text::count_with_noun;

/// The share of the probes that may be lost, and of the time that the schedule may lose, in a run
/// that is sustained.
const TOLERANCE: f64 = 0.01;
/// The share of the time from which a thread that runs or waits for a CPU is saturated.
const SATURATED: f64 = 0.85;
/// The share of the time in the run queue from which a thread is short of a CPU.
const CONTENDED: f64 = 0.2;
/// The CPU use below which a thread is too idle to be the limit, however long it waits for a CPU.
const IDLE: f64 = 0.05;
/// The ratio of the median latency to the lowest, from which probes are queuing somewhere.
const QUEUING: u64 = 3;

/// The kind of resource that limited a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Resource {
    /// The run sustained its requested rate.
    None,
    ProbeCpu,
    MachineCpu,
    Origins,
    Slots,
    Ports,
    OpenFiles,
    Conntrack,
    /// Another fault of this host prevented probes.
    LocalError,
    Unknown,
}

/// The limit of a run, with the evidence for it and the remedy.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Limit {
    pub(super) name: Resource,
    pub(super) message: String,
}

/// The measurements from which the limit is derived.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// The interval of the checks, or `None` in a closed loop.
    pub(super) interval_us: Option<u64>,
    pub(super) passed: u64,
    pub(super) skipped: u64,
    pub(super) failed: BTreeMap<&'static str, u64>,
    pub(super) not_measured: BTreeMap<&'static str, u64>,
    /// The highest share of the time by which a thread postponed its schedule.
    pub(super) postponed: f64,
    /// The highest share of the samples in which a thread had probes waiting for a slot.
    pub(super) slot_wait: f64,
    pub(super) latency_us_lowest: u64,
    pub(super) latency_us_p50: u64,
    pub(super) latency_us_p99: u64,
    /// The real number of slots per thread.
    pub(super) slots: u32,
    /// The requested number of slots per thread.
    pub(super) in_flight: u32,
    pub(super) probers: Vec<CpuUse>,
    /// The threads of the origins, if they are built in.
    pub(super) origins: Option<Vec<CpuUse>>,
    pub(super) is_conntrack_full: bool,
    /// The number of CPU cores that the benchmark may use.
    pub(super) cores: usize,
}

/// Returns the CPU use of each probe thread.
pub(super) fn list_cpu_use(report: &BenchReport) -> Vec<CpuUse> {
    let threads = report.per_thread.iter();
    Vec::from_iter(threads.map(|it| CpuUse {
        cpu: it.cpu,
        run_queue: it.run_queue,
    }))
}

impl Facts {
    /// Returns the facts that the probe threads know. The others have their defaults.
    pub(super) fn from_report(report: &BenchReport) -> Self {
        let threads = || report.per_thread.iter();
        Self {
            interval_us: report.setup.interval_us,
            passed: report.ok,
            skipped: report.skipped,
            failed: report.failed_by_reason.clone(),
            not_measured: report.not_measured_by_reason.clone(),
            postponed: threads()
                .map(|it| it.postponed_s / report.elapsed_s)
                .fold(0.0, f64::max),
            slot_wait: threads().map(|it| it.slot_wait).fold(0.0, f64::max),
            latency_us_lowest: report.latency_us_lowest,
            latency_us_p50: report.latency_us_p50,
            latency_us_p99: report.latency_us_p99,
            slots: report.setup.slots,
            probers: list_cpu_use(report),
            ..Self::default()
        }
    }

    /// Returns whether the run had a schedule and kept it, and nearly all of its probes passed.
    pub(super) fn is_sustained(&self) -> bool {
        let lost = self.attempts() - self.passed + self.skipped;
        self.interval_us.is_some()
            && self.passed > 0
            && self.postponed <= TOLERANCE
            && self.share(lost) <= TOLERANCE
    }

    /// Returns the limit. Errors are the strongest evidence, followed by saturated threads. Full
    /// slots come last, because every other limit fills them too.
    pub(super) fn diagnose(&self) -> Limit {
        let (name, message) = if self.is_sustained() {
            let text = "none. The schedule was kept; raise --rate, or use --sweep.";
            (Resource::None, text.to_owned())
        } else if self.attempts() == 0 {
            let text = "unknown. No probe finished; lengthen --duration.";
            (Resource::Unknown, text.to_owned())
        } else {
            (self.find_local_error())
                .or_else(|| self.find_failures(0.5))
                .or_else(|| self.find_saturated_thread())
                .or_else(|| self.find_failures(TOLERANCE))
                .or_else(|| self.find_full_slots())
                .or_else(|| self.find_slow_responses())
                .or_else(|| self.find_contention())
                .unwrap_or_else(|| {
                    let text = "unknown. No thread was saturated, and the slots were not full; \
                                repeat the run with a longer --duration on an idle machine.";
                    (Resource::Unknown, text.to_owned())
                })
        };
        Limit { name, message }
    }

    fn attempts(&self) -> u64 {
        let others = self.failed.values().chain(self.not_measured.values());
        self.passed + others.sum::<u64>()
    }

    fn share(&self, count: u64) -> f64 {
        count as f64 / self.attempts().max(1) as f64
    }

    fn find_local_error(&self) -> Option<(Resource, String)> {
        // These reasons are symptoms of another limit.
        let symptoms = [Unmeasured::Late.key(), Unmeasured::InFlightFull.key()];
        let reasons = self.not_measured.iter();
        let errors = reasons.filter(|it| !symptoms.contains(it.0));
        let (key, count) = errors.max_by_key(|it| it.1)?;
        let share = self.share(*count);
        let share = (share > TOLERANCE).then(|| percent(share))?;
        let cause = Cause::from_key(key)?;
        Some(match cause.unmeasured()? {
            Unmeasured::OutOfPorts => (
                Resource::Ports,
                format!(
                    "local ports. {share} of the attempts found no free port; widen \
                     net.ipv4.ip_local_port_range, or probe more addresses."
                ),
            ),
            Unmeasured::OutOfFiles => (
                Resource::OpenFiles,
                format!(
                    "open files. {share} of the attempts got no file descriptor; raise the hard \
                     limit (ulimit -Hn) or fs.file-max."
                ),
            ),
            Unmeasured::OutOfBuffers if self.is_conntrack_full => (
                Resource::Conntrack,
                format!(
                    "conntrack. The table was full, and {share} of the attempts were lost; raise \
                     net.netfilter.nf_conntrack_max, or exempt probes with a notrack rule."
                ),
            ),
            _ => (
                Resource::LocalError,
                format!(
                    "this host. {share} of the attempts were not measured because {}; run \
                     `watchfire doctor`.",
                    cause.words()
                ),
            ),
        })
    }

    /// Blames the origins if more than the share `threshold` of the probes failed.
    fn find_failures(&self, threshold: f64) -> Option<(Resource, String)> {
        let share = self.share(self.failed.values().sum());
        let most_frequent = self.failed.iter().max_by_key(|it| it.1);
        let (key, _) = most_frequent.filter(|_| share > threshold)?;
        let remedy = if key.ends_with("timeout") {
            "raise --timeout, or add capacity to the origins"
        } else {
            "examine a target with `watchfire check`"
        };
        let share = percent(share);
        let text =
            format!("the origins. {share} of the probes failed, mostly with {key}; {remedy}.");
        Some((Resource::Origins, text))
    }

    fn origin_threads(&self) -> impl Iterator<Item = CpuUse> {
        self.origins.iter().flatten().copied()
    }

    fn all_threads(&self) -> impl Iterator<Item = CpuUse> {
        self.origin_threads().chain(self.probers.iter().copied())
    }

    fn find_saturated_thread(&self) -> Option<(Resource, String)> {
        let is_saturated = |it: &CpuUse| it.demand() >= SATURATED && it.cpu >= IDLE;
        let prober = CpuUse::find_busiest(self.probers.iter().copied().filter(is_saturated));
        let origin = CpuUse::find_busiest(self.origin_threads().filter(is_saturated));
        let busiest = Some(CpuUse::find_busiest([origin, prober])).filter(is_saturated)?;
        let used: f64 = self.all_threads().map(|it| it.cpu).sum();
        let is_machine_full = used >= SATURATED * self.cores as f64;
        let are_both_saturated = is_saturated(&prober) && is_saturated(&origin);
        let is_contended = busiest.run_queue >= CONTENDED;
        // A further probe thread would have no core.
        let has_thread_per_core = is_saturated(&prober) && self.probers.len() >= self.cores.max(2);
        if is_contended && (is_machine_full || are_both_saturated || has_thread_per_core) {
            return self.find_contention();
        }
        let (resource, subject, option) = if prober.demand() >= origin.demand() {
            (Resource::ProbeCpu, "a probe thread's CPU. It", "--threads")
        } else {
            (
                Resource::Origins,
                "the origins. Their busiest thread",
                "--origin-threads",
            )
        };
        let remedy = if is_contended {
            let waited = percent(busiest.run_queue);
            format!(" and waited for a CPU for {waited}; free a core, or raise {option}")
        } else if has_thread_per_core {
            ", and every core has a probe thread; add cores".to_owned()
        } else if are_both_saturated {
            ", and both sides were saturated; raise --threads and --origin-threads".to_owned()
        } else {
            format!("; raise {option}")
        };
        let ran = percent(busiest.cpu);
        let text = format!("{subject} ran for {ran} of the time{remedy}.");
        Some((resource, text))
    }

    fn find_contention(&self) -> Option<(Resource, String)> {
        let working = self.all_threads().filter(|it| it.cpu >= IDLE);
        let waited = working.map(|it| it.run_queue).fold(0.0, f64::max);
        let remedy = match &self.origins {
            Some(threads) => format!(
                "move the origins, which used {} of a core, to another machine (bench origins)",
                percent(threads.iter().map(|it| it.cpu).sum())
            ),
            None => "use at most one thread per core".to_owned(),
        };
        let text = format!(
            "this machine's CPUs. With {}, a thread waited for a CPU for {} of the time; stop \
             other programs, or {remedy}.",
            count_with_noun(self.cores, "core"),
            percent(waited)
        );
        (waited >= CONTENDED).then_some((Resource::MachineCpu, text))
    }

    fn find_full_slots(&self) -> Option<(Resource, String)> {
        let abandoned = self.not_measured.get(Unmeasured::InFlightFull.key());
        let are_full = self.interval_us.is_none()
            || self.slot_wait >= 0.5
            || self.share(abandoned.copied().unwrap_or(0)) > TOLERANCE;
        if !are_full {
            return None;
        }
        let (slots, in_flight) = (self.slots, self.in_flight);
        if slots < in_flight {
            let text = format!(
                "open files. Their limit allows only {slots} of the {in_flight} slots per thread; \
                 raise the hard limit (ulimit -Hn)."
            );
            return Some((Resource::OpenFiles, text));
        }
        let is_queuing = self.latency_us_p50 > QUEUING * self.latency_us_lowest;
        if is_queuing && let Some(contention) = self.find_contention() {
            return Some(contention);
        }
        let [median, lowest] = [self.latency_us_p50, self.latency_us_lowest].map(milliseconds);
        Some(if is_queuing && self.origins.is_none() {
            let text = format!(
                "the origins or the network. The latency rose from {lowest} to a median of \
                 {median}, which filled the slots; add capacity to the origins (bench origins \
                 --threads), or raise --in-flight if they are idle."
            );
            (Resource::Origins, text)
        } else {
            let text = format!(
                "the concurrency slots. At a median latency of {median}, {in_flight} per thread \
                 were too few; raise --in-flight."
            );
            (Resource::Slots, text)
        })
    }

    fn find_slow_responses(&self) -> Option<(Resource, String)> {
        let interval_us = self.interval_us.filter(|it| self.latency_us_p99 >= *it)?;
        let text = format!(
            "the origins. Their p99 latency of {} exceeds the interval of {}; raise --interval.",
            milliseconds(self.latency_us_p99),
            milliseconds(interval_us)
        );
        Some((Resource::Origins, text))
    }
}

/// Formats `share`, which is 1 for the whole, as a percentage.
pub(super) fn percent(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}

/// Formats `us` microseconds as milliseconds, with about three significant digits.
pub(super) fn milliseconds(us: u64) -> String {
    let decimals = match us {
        0..1_000 => 3,
        1_000..10_000 => 2,
        10_000..100_000 => 1,
        _ => 0,
    };
    format!("{:.decimals$} ms", us as f64 / 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn thread(cpu: f64, run_queue: f64) -> Vec<CpuUse> {
        vec![CpuUse { cpu, run_queue }]
    }

    /// Returns the limit of a healthy and nearly idle run at a fixed rate, after `change`.
    fn diagnose(change: impl FnOnce(&mut Facts)) -> Resource {
        let mut facts = Facts {
            interval_us: Some(1_000_000),
            passed: 1_000,
            latency_us_lowest: 900,
            latency_us_p50: 1_000,
            latency_us_p99: 2_000,
            slots: 256,
            in_flight: 256,
            probers: thread(0.1, 0.0),
            cores: 2,
            ..Facts::default()
        };
        change(&mut facts);
        facts.diagnose().name
    }

    #[test]
    fn a_kept_schedule_has_no_limit_and_an_unexplained_delay_is_unknown() {
        assert_eq!(
            diagnose(|it| it.probers = thread(0.95, 0.0)),
            Resource::None
        );
        assert_eq!(diagnose(|it| it.postponed = 0.02), Resource::Unknown);
        assert_eq!(diagnose(|it| it.skipped = 20), Resource::Unknown);
        assert_eq!(diagnose(|it| it.passed = 0), Resource::Unknown);
    }

    #[test]
    fn errors_outrank_the_thread_that_they_keep_busy() {
        for (key, is_conntrack_full, expected) in [
            ("out_of_ports", false, Resource::Ports),
            ("out_of_files", false, Resource::OpenFiles),
            ("out_of_buffers", true, Resource::Conntrack),
            ("out_of_buffers", false, Resource::LocalError),
            ("late", false, Resource::ProbeCpu),
        ] {
            let found = diagnose(|it| {
                it.not_measured.insert(key, 100);
                (it.probers, it.is_conntrack_full) = (thread(1.0, 0.0), is_conntrack_full);
            });
            assert_eq!(found, expected, "{key}");
        }
        let refused = |it: &mut Facts| {
            (it.passed, it.probers) = (0, thread(1.0, 0.0));
            it.failed.insert("connect_refused", 1_000);
        };
        assert_eq!(diagnose(refused), Resource::Origins);
    }

    #[test]
    fn the_thread_that_always_wants_a_cpu_is_the_limit() {
        for (prober, origin, expected) in [
            ((0.99, 0.0), (0.6, 0.0), Resource::ProbeCpu),
            ((0.4, 0.6), (0.0, 0.0), Resource::ProbeCpu),
            ((0.5, 0.0), (0.99, 0.0), Resource::Origins),
            ((0.2, 0.1), (0.3, 0.7), Resource::Origins),
            ((0.5, 0.45), (0.4, 0.5), Resource::MachineCpu),
            ((0.3, 0.4), (0.2, 0.4), Resource::MachineCpu),
            ((0.3, 0.0), (0.2, 0.0), Resource::Slots),
        ] {
            let found = diagnose(|it| {
                (it.interval_us, it.latency_us_p50) = (None, 10_000);
                it.probers = thread(prober.0, prober.1);
                it.origins = Some(thread(origin.0, origin.1));
            });
            assert_eq!(found, expected, "{prober:?} {origin:?}");
        }
        let crowded =
            |it: &mut Facts| (it.postponed, it.probers) = (0.5, thread(0.3, 0.7).repeat(2));
        assert_eq!(diagnose(crowded), Resource::MachineCpu);
    }

    #[test]
    fn full_slots_are_the_limit_unless_files_or_a_queue_explain_them() {
        let full = |change: fn(&mut Facts)| {
            diagnose(|it| {
                (it.postponed, it.slot_wait) = (0.5, 1.0);
                change(it);
            })
        };
        assert_eq!(full(|_| {}), Resource::Slots);
        assert_eq!(full(|it| it.probers = thread(0.01, 0.9)), Resource::Slots);
        assert_eq!(full(|it| it.slots = 16), Resource::OpenFiles);
        assert_eq!(full(|it| it.latency_us_p50 = 50_000), Resource::Origins);
    }
}

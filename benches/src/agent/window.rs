//! Measures the probe rate at the origins and the CPU time of a prober.

use std::fmt;
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_getcpuclockid};
use nix::unistd::{Pid, SysconfVar, sysconf};

use super::Result;
use super::core_meter::CoreMeter;
use super::origins::Origins;

/// The share of the offered probes that must arrive for a prober to be on schedule.
const ON_SCHEDULE_SHARE: f64 = 0.98;
/// The ratio of arrived to offered probes above which a prober is considered to be catching up, or
/// still probing removed checks.
const CATCHING_UP_SHARE: f64 = 1.05;
/// The CPU usage of unrelated processes, as a share of one core, above which a measurement is
/// reported as disturbed.
pub(super) const DISTURBED_UTILIZATION: f64 = 0.15;
/// The share of a metered core's busy time that other processes may cause without a repetition of
/// the measurement.
const FOREIGN_SHARE_CLEAN: f64 = 0.05;
/// The share above which the measurement is invalid, because its ratios would approach 1.
const FOREIGN_SHARE_MAX: f64 = 0.25;
/// The error of a running thread's CPU time, which is one timer tick, in seconds.
const CPU_CLOCK_ERROR_S: f64 = 0.004;
const ATTEMPTS_MAX: usize = 3;
/// The number of samples per second in a [`Timeline`].
const SAMPLES_PER_S: usize = 4;
/// The time for which a prober must stay on schedule to count as recovered, in seconds.
const STEADY_S: usize = 3;
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(1_000 / SAMPLES_PER_S as u64);

/// The probe rate and CPU utilization during one measurement period.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    /// Probes per second that arrived at the origins.
    pub(super) rate: f64,
    /// The prober's CPU time, as a share of one core. That is the whole busy time of its core if
    /// the origins are behind a link, and otherwise the time of its process.
    pub(super) prober_utilization: f64,
    /// The share of the time in which the origins' core was not idle.
    pub(super) origin_utilization: f64,
    /// The CPU time that unrelated processes and the hypervisor took from the prober's and the
    /// origins' cores, as a share of one core.
    pub(super) other_utilization: f64,
    /// The share of a metered core's busy time that went to other processes, to kernel threads or
    /// to the hypervisor. It is 0 without a meter.
    foreign_share: f64,
}

impl Window {
    /// Measures the probe rate at `origins` and the CPU usage of the prober process `pid` while
    /// `wait` runs.
    pub(super) fn measure(
        origins: &mut Origins,
        pid: u32,
        wait: impl FnOnce() -> Result<()>,
    ) -> Result<Self> {
        let probes_before = origins.count_probes()?;
        let started = Instant::now();
        let before = CpuTimes::read(origins, pid)?;
        wait()?;
        let probes = origins.count_probes()? - probes_before;
        let seconds = started.elapsed().as_secs_f64();
        let after = CpuTimes::read(origins, pid)?;
        let share = |time: fn(&CpuTimes) -> f64| (time(&after) - time(&before)) / seconds;
        let own = share(|it| it.prober + it.benchmark);
        let accounted = own + share(|it| it.server + it.prober_core_idle + it.origin_core_idle);
        let prober_utilization = share(|it| it.prober_core_busy.unwrap_or(it.prober));
        // The meter's thread belongs to this process, and leaves its core no idle time.
        let foreign = (after.prober_core_busy).map(|_| 1.0 - own - CPU_CLOCK_ERROR_S / seconds);
        Ok(Self {
            rate: probes as f64 / seconds,
            prober_utilization,
            foreign_share: foreign.map_or(0.0, |it| (it / prober_utilization).max(0.0)),
            origin_utilization: (1.0 - share(|it| it.origin_core_idle)).max(0.0),
            other_utilization: (2.0 - accounted).max(0.0),
        })
    }

    /// Measures the probe rate at `origins` and the CPU usage of the prober process `pid` for
    /// `duration`.
    pub(super) fn measure_for(origins: &mut Origins, pid: u32, duration: Duration) -> Result<Self> {
        Self::measure(origins, pid, || {
            std::thread::sleep(duration);
            Ok(())
        })
    }

    /// Measures like [`Self::measure_for`], and again if other processes have used a metered core.
    pub(super) fn measure_alone(
        origins: &mut Origins,
        pid: u32,
        duration: Duration,
    ) -> Result<Self> {
        let mut best = Self::measure_for(origins, pid, duration)?;
        for _ in 1..ATTEMPTS_MAX {
            if best.foreign_share <= FOREIGN_SHARE_CLEAN {
                break;
            }
            let next = Self::measure_for(origins, pid, duration)?;
            if next.foreign_share < best.foreign_share {
                best = next;
            }
        }
        if best.foreign_share > FOREIGN_SHARE_MAX {
            return Err(format!(
                "the measurement is invalid because other processes caused {:.0} % of the busy \
                 time of the prober's core; use an idle machine",
                best.foreign_share * 100.0
            )
            .into());
        }
        Ok(best)
    }

    pub(super) fn cpu_us_per_probe(&self) -> f64 {
        self.prober_utilization * 1e6 / self.rate
    }

    pub(super) fn is_on_schedule(&self, offered: u32) -> bool {
        self.rate >= f64::from(offered) * ON_SCHEDULE_SHARE
    }

    /// Fails if `prober` was behind schedule, because its cost then belongs to another load.
    pub(super) fn require_schedule(self, offered: u32, prober: &str) -> Result<Self> {
        if self.is_on_schedule(offered) {
            return Ok(self);
        }
        Err(format!(
            "the measurement is invalid because {prober} sent only {:.0} of {offered} probes per \
             second; use a release build on an idle machine",
            self.rate
        )
        .into())
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.0}/s, {:.1} us per probe, CPU {:.0} %, origins' core {:.0} %",
            self.rate,
            self.cpu_us_per_probe(),
            self.prober_utilization * 100.0,
            self.origin_utilization * 100.0
        )?;
        if self.foreign_share > FOREIGN_SHARE_CLEAN {
            let percent = self.foreign_share * 100.0;
            write!(f, " ({percent:.0} % of the CPU time is not the prober's)")?;
        }
        if self.other_utilization > DISTURBED_UTILIZATION {
            write!(
                f,
                " (other processes {:.0} %)",
                self.other_utilization * 100.0
            )?;
        }
        Ok(())
    }
}

/// A snapshot of cumulative CPU and idle times, in seconds.
struct CpuTimes {
    /// The CPU time of the prober, unless that is a thread of this process.
    prober: f64,
    prober_core_busy: Option<f64>,
    /// The CPU time of this process.
    benchmark: f64,
    server: f64,
    prober_core_idle: f64,
    origin_core_idle: f64,
}

impl CpuTimes {
    fn read(origins: &Origins, prober_pid: u32) -> Result<Self> {
        let server = origins.server_pid().map_or(Ok(0.0), cpu_seconds)?;
        Ok(Self {
            prober: if prober_pid == std::process::id() {
                0.0
            } else {
                cpu_seconds(prober_pid)?
            },
            prober_core_busy: origins.prober_core_meter().map(CoreMeter::busy_seconds),
            benchmark: cpu_seconds(std::process::id())?,
            server,
            prober_core_idle: idle_seconds(origins.core - 1)?,
            origin_core_idle: idle_seconds(origins.core)?,
        })
    }
}

/// Returns the user and kernel time of all threads of the process `pid`.
fn cpu_seconds(pid: u32) -> Result<f64> {
    let time = clock_getcpuclockid(Pid::from_raw(pid.cast_signed()))
        .and_then(ClockId::now)
        .map_err(|error| format!("failed to read the CPU time of process {pid}: {error}"))?;
    Ok(Duration::from(time).as_secs_f64())
}

/// Returns the time that `core` has spent idle or waiting for I/O since boot.
fn idle_seconds(core: usize) -> Result<f64> {
    let stat = std::fs::read_to_string("/proc/stat")?;
    let prefix = format!("cpu{core} ");
    let line = (stat.lines().find_map(|line| line.strip_prefix(&prefix)))
        .ok_or_else(|| format!("/proc/stat does not list core {core}"))?;
    let idle_fields = line.split_ascii_whitespace().skip(3).take(2);
    let ticks: std::result::Result<u64, _> = idle_fields.map(str::parse::<u64>).sum();
    let ticks_per_s = sysconf(SysconfVar::CLK_TCK)?.ok_or("the clock tick is unknown")?;
    Ok(ticks? as f64 / ticks_per_s as f64)
}

/// Periodic samples of the origins' probe counter after an event such as a reload or a failover.
pub(super) struct Timeline {
    event: Instant,
    /// The samples, each with the seconds since the event and the probe count at that time.
    samples: Vec<(f64, u64)>,
}

impl Timeline {
    /// Creates a timeline for an event that happens now.
    pub(super) fn start() -> Self {
        Self {
            event: Instant::now(),
            samples: Vec::new(),
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.event.elapsed()
    }

    /// Records a sample and waits until the next one is due.
    pub(super) fn sample(&mut self, origins: &mut Origins) -> Result<()> {
        let probes = origins.count_probes()?;
        self.samples.push((self.elapsed().as_secs_f64(), probes));
        let next = SAMPLE_INTERVAL * self.samples.len() as u32;
        std::thread::sleep(next.saturating_sub(self.elapsed()));
        Ok(())
    }

    /// Returns the seconds from the timeline's start until the probe rate first matched `offered`
    /// for [`STEADY_S`] consecutive seconds, measured to the beginning of that period.
    pub(super) fn seconds_until_on_schedule(&self, offered: u32) -> Option<f64> {
        let is_on_schedule = |second: &[(f64, u64)]| {
            let (first, last) = (second[0], second[SAMPLES_PER_S]);
            let share = (last.1 - first.1) as f64 / (last.0 - first.0) / f64::from(offered);
            (ON_SCHEDULE_SHARE..=CATCHING_UP_SHARE).contains(&share)
        };
        let mut spans = self.samples.windows(STEADY_S * SAMPLES_PER_S + 1);
        let steady = spans.find(|span| {
            let mut seconds = span.windows(SAMPLES_PER_S + 1).step_by(SAMPLES_PER_S);
            seconds.all(is_on_schedule)
        });
        steady.map(|span| span[0].0)
    }

    /// Formats the probe rate in each second of the timeline as a space-separated list.
    pub(super) fn format_rates(&self) -> String {
        let seconds = self
            .samples
            .windows(SAMPLES_PER_S + 1)
            .step_by(SAMPLES_PER_S);
        let rates = seconds.map(|second| {
            let (first, last) = (second[0], second[SAMPLES_PER_S]);
            format!("{:.0}", (last.1 - first.1) as f64 / (last.0 - first.0))
        });
        rates.collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recovery(rates: &[u64]) -> Option<f64> {
        let mut timeline = Timeline::start();
        let mut probes = 0;
        timeline.samples.push((0.0, 0));
        for rate in rates.iter().flat_map(|rate| [rate; SAMPLES_PER_S]) {
            probes += rate / SAMPLES_PER_S as u64;
            let seconds = timeline.samples.len() as f64 / SAMPLES_PER_S as f64;
            timeline.samples.push((seconds, probes));
        }
        timeline.seconds_until_on_schedule(1_000)
    }

    #[test]
    fn recovery_requires_three_steady_seconds_at_the_offered_rate() {
        assert_eq!(recovery(&[1_000, 1_000, 1_000]), Some(0.0));
        assert_eq!(recovery(&[500, 500, 1_000, 1_000, 1_000]), Some(2.0));
        assert_eq!(recovery(&[1_400, 1_000, 1_000, 1_000]), Some(1.0));
        assert_eq!(recovery(&[1_000, 1_000, 500, 1_000, 1_000]), None);
    }
}

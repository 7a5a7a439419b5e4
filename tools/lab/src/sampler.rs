//! Samples the gossip traffic and CPU time of every agent once per second, for peak values and
//! plots.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::unistd::{Pid, gettid};

use crate::clock::{self, Micros};
use crate::packets::{Packets, Traffic};
use crate::{procs, shell};

/// The pause between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// A snapshot of the cumulative traffic and CPU counters of all agents.
#[derive(Clone, Debug)]
pub(crate) struct UsageSample {
    /// The time at which the sample was taken.
    pub(crate) at: Micros,
    /// The cumulative gossip traffic, indexed by agent.
    pub(crate) traffic: Vec<Traffic>,
    /// The cumulative CPU time of each agent in nanoseconds, or `None` if the agent is not running.
    pub(crate) cpu_ns: Vec<Option<u64>>,
    /// The process id of each agent. A changed id means that the agent restarted, which resets its
    /// CPU time.
    pub(crate) pids: Vec<Option<u32>>,
}

/// The current process id of each agent, shared between the run and the sampler thread.
pub(crate) type Pids = Arc<Mutex<Vec<Option<u32>>>>;

/// A thread that takes a [`UsageSample`] every second until this value is dropped.
pub(crate) struct Sampler {
    samples: Arc<Mutex<Vec<UsageSample>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    thread_id: Pid,
}

impl Sampler {
    /// Starts the sampler thread, which reads the counters in `packets` and the CPU time of `pids`.
    pub(crate) fn start(packets: Packets, pids: Pids) -> Self {
        let samples = Arc::new(Mutex::new(Vec::new()));
        let stop = Arc::new(AtomicBool::new(false));
        let (id_sender, id) = mpsc::channel();
        let thread = {
            let (samples, stop) = (samples.clone(), stop.clone());
            thread::spawn(move || {
                id_sender
                    .send(gettid())
                    .expect("the spawning thread waits for the thread id");
                while !stop.load(Ordering::Relaxed) {
                    thread::park_timeout(SAMPLE_INTERVAL);
                    if let Some(sample) = take_sample(&packets, &pids) {
                        samples.lock().expect("mutex is not poisoned").push(sample);
                    }
                }
            })
        };
        Self {
            samples,
            stop,
            thread: Some(thread),
            thread_id: id.recv().expect("the thread sends its id first"),
        }
    }

    /// Moves the sampler thread to `SCHED_IDLE` if `is_idle` is set, and back to `SCHED_OTHER`
    /// otherwise.
    ///
    /// Sampling 168 agents occupies a CPU for as long as a verdict takes to reach them all, so at
    /// normal priority the sampler would distort that measurement.
    pub(crate) fn set_idle_priority(&self, is_idle: bool) {
        let policy = if is_idle { "--idle" } else { "--other" };
        // If the policy cannot be changed, the measured propagation times are too high.
        let _ = shell::run(&["chrt", policy, "-p", "0", &self.thread_id.to_string()]);
    }

    /// Returns a copy of all samples taken so far.
    pub(crate) fn samples(&self) -> Vec<UsageSample> {
        self.samples.lock().expect("mutex is not poisoned").clone()
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // The thread returns no result.
            let _ = thread.join();
        }
    }
}

fn take_sample(packets: &Packets, pids: &Pids) -> Option<UsageSample> {
    // If the counters cannot be read, the sample is skipped and the plots lack one point.
    let traffic = packets.read_traffic().ok()?;
    let at = clock::now();
    let pids = pids.lock().expect("mutex is not poisoned").clone();
    let cpu_ns = pids.iter().map(|pid| pid.and_then(procs::cpu_ns)).collect();
    Some(UsageSample {
        at,
        traffic,
        cpu_ns,
        pids,
    })
}

/// The per-second rates between two consecutive samples.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageRates {
    /// The time of the later sample.
    pub(crate) at: Micros,
    /// The gossip datagrams that each agent sent per second.
    pub(crate) packets: Vec<f64>,
    /// The bytes of gossip datagrams that each agent sent per second.
    pub(crate) bytes: Vec<f64>,
    /// The bytes of bulk (TCP) transfers that each agent sent per second.
    pub(crate) bulk: Vec<f64>,
    /// The CPU use, in percent of a core, of each agent whose process appears in both samples.
    pub(crate) cpu: Vec<f64>,
}

/// Returns the rates between each pair of consecutive `samples`.
pub(crate) fn rates_per_second(samples: &[UsageSample]) -> Vec<UsageRates> {
    let pairs = samples.windows(2);
    pairs
        .map(|pair| rates_between(&pair[0], &pair[1]))
        .collect()
}

/// Returns the highest mean datagram rate of any agent over ten consecutive entries of `seconds`.
/// If there are fewer than ten entries, the mean covers all of them.
pub(crate) fn peak_ten_second_packet_rate(seconds: &[UsageRates]) -> f64 {
    let agents = seconds
        .iter()
        .map(|second| second.packets.len())
        .min()
        .unwrap_or(0);
    let length = seconds.len().clamp(1, 10);
    let means = (0..agents).flat_map(|agent| {
        seconds.windows(length).map(move |ten| {
            ten.iter().map(|second| second.packets[agent]).sum::<f64>() / length as f64
        })
    });
    means.fold(0.0, f64::max)
}

fn rates_between(from: &UsageSample, to: &UsageSample) -> UsageRates {
    let length = clock::seconds(to.at.saturating_sub(from.at)).max(0.001);
    let rate = |of: fn(&Traffic) -> u64| -> Vec<f64> {
        let pairs = from.traffic.iter().zip(&to.traffic);
        pairs
            .map(|(from, to)| of(to).saturating_sub(of(from)) as f64 / length)
            .collect()
    };
    let agents = 0..from.cpu_ns.len().min(to.cpu_ns.len());
    let cpu = agents
        .filter(|&agent| from.pids[agent] == to.pids[agent])
        .filter_map(|agent| {
            let used = to.cpu_ns[agent]?.saturating_sub(from.cpu_ns[agent]?);
            Some(used as f64 / 1e9 / length * 100.0)
        })
        .collect();
    UsageRates {
        at: to.at,
        packets: rate(|traffic| traffic.udp_out.packets),
        bytes: rate(|traffic| traffic.udp_out.bytes),
        bulk: rate(|traffic| traffic.tcp_out.bytes),
        cpu,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packets::Count;

    fn make_sample(at_s: u64, packets: u64, cpu_ns: u64, pid: u32) -> UsageSample {
        let udp_out = Count {
            packets,
            bytes: packets * 100,
        };
        UsageSample {
            at: at_s * clock::SECOND,
            traffic: vec![Traffic {
                udp_out,
                ..Traffic::default()
            }],
            cpu_ns: vec![Some(cpu_ns)],
            pids: vec![Some(pid)],
        }
    }

    #[test]
    fn rates_are_counter_increases_per_second() {
        let series =
            rates_per_second(&[make_sample(1, 10, 0, 5), make_sample(3, 30, 200_000_000, 5)]);
        assert_eq!(series[0].packets, [10.0]);
        assert_eq!(series[0].cpu, [10.0]);
    }

    #[test]
    fn the_peak_ten_second_rate_is_a_mean() {
        let burst: Vec<UsageRates> = (0..12)
            .map(|at| UsageRates {
                packets: vec![if at == 5 { 100.0 } else { 10.0 }],
                ..UsageRates::default()
            })
            .collect();
        assert_eq!(peak_ten_second_packet_rate(&burst), 19.0);
        assert_eq!(peak_ten_second_packet_rate(&[]), 0.0);
    }

    #[test]
    fn a_restarted_process_has_no_cpu_rate() {
        let series = rates_per_second(&[make_sample(1, 10, 900, 5), make_sample(2, 30, 5, 6)]);
        assert!(series[0].cpu.is_empty());
    }
}

//! The metrics of the probe threads.

use watchfire_probe::HostFault;
use watchfire_wire::{Reason, Unmeasured};

use super::Page;
use crate::gossip::status::{list_phase_histograms, probe_thread_counters};
use crate::metrics::writer::{EncodeResult, FamilyWriter};

impl Page {
    pub(super) fn encode_probe_stats(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let stats = &self.inspector.statistics.sum();
        let mut outcomes = Vec::new();
        for (&reason, &count) in Reason::ALL.iter().zip(&stats.by_reason) {
            let result = reason.cause().outcome_key();
            outcomes.push(([("result", result), ("outcome", reason.key())], count));
        }
        for (&reason, &count) in Unmeasured::ALL.iter().zip(&stats.by_unmeasured) {
            let labels = [("result", "not_measured"), ("outcome", reason.key())];
            outcomes.push((labels, count));
        }
        writer.write_labelled_counter(
            "probes",
            "Probes that this agent has finished. The `result` label is `pass`, `fail` or \
             `not_measured`, and the `outcome` label is the reason key, such as `connect_refused`.",
            outcomes,
        )?;
        for counter in probe_thread_counters(stats) {
            writer.write_counter(counter.name, counter.help, counter.count)?;
        }
        let gauge = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
        writer.write_gauges(&[
            (
                "probe_slots",
                "Number of concurrency slots in use by running probes, closing connections and \
                 idle keep-alive connections.",
                gauge(stats.slots),
            ),
            (
                "probe_connections_kept",
                "Number of idle keep-alive connections that are held open for the next probe.",
                gauge(stats.parked),
            ),
            (
                "probes_waiting",
                "Number of checks that are due and are waiting for a free concurrency slot.",
                gauge(stats.waiting),
            ),
        ])?;
        self.encode_host_faults(writer)?;
        writer.write_gauge(
            "probe_interval_stretch_ratio",
            "Factor by which this agent currently stretches all probe intervals because it is \
             overloaded. The value is 1 while the agent is on schedule.",
            f64::from(self.status.interval_stretch_percent) / 100.0,
        )?;
        writer.write_cpu_time(
            "probe_cpu",
            "CPU time used by the probe threads, in seconds.",
            self.inspector.statistics.cpu_us(),
        )?;
        writer.write_histograms(
            "probe_lateness",
            "Delay between the scheduled and the actual start of each probe, in seconds.",
            [(Vec::<(&str, &str)>::new(), &stats.lateness_us)],
        )?;
        let phases = list_phase_histograms(stats).filter(|(.., times)| !times.is_empty());
        writer.write_histograms(
            "probe_duration",
            "Time from the start of a probe to the end of each of its phases, in seconds. The \
             `kind` label is the check's kind, and the `phase` label is `connect`, `tls`, \
             `first_byte` or `total`.",
            phases.map(|(kind, phase, times)| ([("kind", kind), ("phase", phase)], times)),
        )
    }

    fn encode_host_faults(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let faults = &self.status.local.host_faults;
        let active = faults.iter().map(|it| (&*it.cause, &*it.subject, 1));
        let is_absent = |key: &&&str| faults.iter().all(|it| it.cause != **key);
        let absent = HostFault::KEYS
            .iter()
            .filter(is_absent)
            .map(|key| (*key, "", 0));
        let series = (active.chain(absent))
            .map(|(cause, subject, value)| ([("cause", cause), ("subject", subject)], value));
        writer.write_labelled_gauge(
            "host_fault",
            "1 if a fault of this server prevents measurements, otherwise 0. The `cause` label is \
             `conntrack_table_full`, `neighbour_table_full` or `link_lost`, and the `subject` label \
             names the table or the interface.",
            series,
        )
    }
}

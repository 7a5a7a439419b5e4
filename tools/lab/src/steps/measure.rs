//! The `measure` and `coverage` steps, which compare the probe rate with the expected rate and
//! record each agent's traffic, CPU time and memory.

use std::collections::BTreeMap;

use anyhow::Result;

use super::STALL_EXTENSION_FACTOR;
use crate::analysis::span::TimeSpan;
use crate::clock::{self, Micros, SECOND};
use crate::faults::relay::Relay;
use crate::lab::{Lab, Wait};
use crate::packets::Traffic;
use crate::procs::{self, ProcessUsage};
use crate::values::Length;

/// The time after a machine stall that is also excluded from measurements, so that takeovers caused
/// by the stall can finish.
const STALL_RECOVERY: Micros = 3 * SECOND;

/// The traffic and resource counters that are read at the start and at the end of a measurement.
pub(super) struct Snapshot {
    pub(super) at: Micros,
    pub(super) traffic: Vec<Traffic>,
    usage: BTreeMap<usize, (u32, ProcessUsage)>,
    observer_ns: u64,
    own_ns: u64,
    nginx_ns: u64,
    delay_line_ns: Option<u64>,
}

impl Snapshot {
    pub(super) fn capture(lab: &Lab) -> Result<Self> {
        let usage = lab
            .agents
            .running_indices()
            .into_iter()
            .filter_map(|agent| {
                let pid = lab.agents.pid(agent)?;
                Some((agent, (pid, ProcessUsage::read_from_proc(pid)?)))
            });
        Ok(Self {
            usage: usage.collect(),
            observer_ns: lab.observer.cpu_ns(),
            own_ns: procs::current_process_cpu_ns(),
            nginx_ns: procs::cpu_ns(lab.origins.pid()).unwrap_or(0),
            delay_line_ns: (lab.distance.as_ref()).and_then(|path| procs::cpu_ns(path.pid())),
            traffic: lab.packets.read_traffic()?,
            at: clock::now(),
        })
    }
}

pub(super) fn measure_probes_and_usage(lab: &mut Lab, name: &str, length: Length) -> Result<()> {
    lab.log(format!("{name}: measuring for {length}"));
    let from = Snapshot::capture(lab)?;
    let enough = lab.wait_until(length.0 * STALL_EXTENSION_FACTOR as u32, |lab| {
        let so_far = TimeSpan {
            from: from.at,
            to: clock::now(),
        };
        let enough = total_length(&stall_free_spans(lab, so_far)) >= clock::to_micros(length.0);
        Ok(if enough {
            Wait::Done(())
        } else {
            Wait::Pending
        })
    })?;
    let to = Snapshot::capture(lab)?;
    lab.wait_for_access_log()?;
    let span = TimeSpan {
        from: from.at,
        to: to.at,
    };
    if enough.is_some() {
        record_probe_metrics(lab, name, span);
    } else {
        lab.mark_step_stalled(name);
    }
    record_resource_usage(lab, name, &from, &to);
    let pids = to.usage.values().map(|(pid, _)| *pid);
    let without = pids.filter(|&pid| !procs::has_io_uring(pid)).count();
    lab.record_metric(name, "agents_without_io_uring", without as f64);
    if let Some((relayed, lost)) = lab
        .faults
        .relay
        .as_ref()
        .map(Relay::forwarded_and_dropped_counts)
    {
        lab.record_metric(name, "relayed", relayed as f64);
        lab.record_metric(name, "relay_lost", lost as f64);
    }
    let format_metric = |lab: &Lab, what: &str| {
        let value = lab.metrics.get(&format!("{name}.{what}"));
        value.map_or("?".to_owned(), |value| format!("{value:.4}"))
    };
    let line = format!(
        "{name}: {} of the probes expected, {} checks by two, {} % of a core, {} packets/s, {} B/s \
         per agent (medians)",
        format_metric(lab, "ratio"),
        format_metric(lab, "by_two"),
        format_metric(lab, "cpu_percent.p50"),
        format_metric(lab, "packets_per_s.p50"),
        format_metric(lab, "bytes_per_s.p50"),
    );
    lab.log(line);
    Ok(())
}

/// Measures for `length` how many agents probe each of `checks` checks, starting at the index
/// `first`.
pub(super) fn measure_coverage(
    lab: &mut Lab,
    name: &str,
    first: usize,
    checks: usize,
    length: Length,
) -> Result<()> {
    let from = clock::now();
    lab.sleep(length.0)?;
    let span = TimeSpan {
        from,
        to: clock::now(),
    };
    lab.wait_for_access_log()?;
    let log = lab.access_log().restrict_to_origins(first..first + checks);
    lab.record_metric(name, "unprobed", log.count_unprobed(span) as f64);
    lab.record_metric(
        name,
        "most_probers",
        log.max_probers_per_origin(span) as f64,
    );
    lab.record_metric(name, "by_two", log.count_multiply_probed(span) as f64);
    lab.log(format!(
        "{name}: {} of {checks} checks unprobed",
        log.count_unprobed(span)
    ));
    Ok(())
}

/// The maximum number of origins to list in the log for being probed by several agents. The limit
/// applies to each period between machine stalls.
const MULTIPLY_PROBED_LOGGED_MAX: usize = 5;

/// Returns the parts of `span` that lie outside machine stalls and the recovery time after them.
fn stall_free_spans(lab: &Lab, span: TimeSpan) -> Vec<TimeSpan> {
    let voids = lab.canary.stalls();
    let voids: Vec<TimeSpan> = voids
        .iter()
        .map(|it| it.extend_ends(0, STALL_RECOVERY))
        .collect();
    span.subtract(&TimeSpan::merge_overlapping(&voids))
}

fn total_length(parts: &[TimeSpan]) -> Micros {
    parts.iter().map(|part| part.length()).sum()
}

/// Records the probe metrics for `span`, excluding machine stalls.
fn record_probe_metrics(lab: &mut Lab, name: &str, span: TimeSpan) {
    let left = stall_free_spans(lab, span);
    let measured = total_length(&left);
    let voided = span.length() - measured;
    lab.voided += u64::from(voided > 0);
    lab.record_metric(name, "voided_s", clock::seconds(voided));
    let log = lab.access_log();
    let configured = {
        let board = lab.observer.lock_observations();
        board.truth.iter().filter(|truth| truth.configured).count() as f64
    };
    let count: u64 = left.iter().map(|part| log.count_probes(*part)).sum();
    let expected = configured * measured as f64 / lab.check_interval() as f64;
    lab.record_metric(name, "probes", count as f64);
    lab.record_metric(name, "expected", expected);
    lab.record_metric(name, "ratio", count as f64 / expected);
    let by_two: u64 = left
        .iter()
        .map(|part| log.count_multiply_probed(*part))
        .sum();
    lab.record_metric(name, "by_two", by_two as f64);
    let named: Vec<String> = (left.iter())
        .flat_map(|part| log.describe_multiply_probed(*part, MULTIPLY_PROBED_LOGGED_MAX))
        .collect();
    let most = left
        .iter()
        .map(|part| log.max_probers_per_origin(*part))
        .max();
    lab.record_metric(name, "most_probers", most.unwrap_or(0) as f64);
    let unprobed = log.count_unprobed(span) as f64 - (lab.scenario.pop.checks as f64 - configured);
    lab.record_metric(name, "unprobed", unprobed);
    lab.record_metric(
        name,
        "https_percent",
        log.percent_probed(span, |it| it.https),
    );
    lab.record_metric(name, "ipv6_percent", log.percent_probed(span, |it| it.ipv6));
    let per_second = configured * SECOND as f64 / lab.check_interval() as f64;
    let seconds = left.iter().flat_map(|part| log.probes_per_second(*part));
    let worst = seconds.max().unwrap_or(0) as f64 / per_second;
    lab.record_metric(name, "worst_second", worst);
    // Finds the peak over a ten-second window that slides by one second.
    let tens = left.iter().filter_map(|part| {
        let seconds = log.probes_per_second(*part);
        let sums = seconds.windows(10).map(|ten| ten.iter().sum::<u64>());
        sums.max()
    });
    if let Some(worst) = tens.max() {
        lab.record_metric(name, "worst_ten_seconds", worst as f64 / per_second / 10.0);
    }
    for line in named {
        lab.log(format!("{name}: {line}"));
    }
}

/// Records the CPU use and traffic between the snapshots `from` and `to`, and the memory,
/// descriptors and threads at `to`.
pub(super) fn record_resource_usage(lab: &mut Lab, name: &str, from: &Snapshot, to: &Snapshot) {
    let length = clock::seconds(to.at - from.at);
    let mut by_thread: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    let mut total = Vec::new();
    let mut traffic = Vec::new();
    let mut held: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for (&agent, (pid, after)) in &to.usage {
        let Some((_, before)) = from.usage.get(&agent).filter(|(before, _)| before == pid) else {
            continue;
        };
        let percent = |ns: u64| ns as f64 / 1e9 / length * 100.0;
        total.push(percent(
            after.cpu_total_ns().saturating_sub(before.cpu_total_ns()),
        ));
        for (kind, ns) in &after.cpu_ns {
            let used = ns.saturating_sub(before.cpu_ns.get(kind).copied().unwrap_or(0));
            by_thread.entry(kind).or_default().push(percent(used));
        }
        traffic.push(to.traffic[agent].increase_since(from.traffic[agent]));
        held.entry("rss_mb")
            .or_default()
            .push(after.rss_bytes as f64 / 1e6);
        held.entry("heap_mb")
            .or_default()
            .push(after.heap_bytes as f64 / 1e6);
        held.entry("files").or_default().push(after.files as f64);
        held.entry("threads")
            .or_default()
            .push(after.threads as f64);
    }
    lab.record_sample(name, "cpu_percent", &total);
    for (kind, sample) in by_thread {
        lab.record_sample(name, &format!("cpu_percent.{kind}"), &sample);
    }
    for (what, sample) in held {
        lab.record_sample(name, what, &sample);
    }
    let rate = |of: fn(&Traffic) -> u64| -> Vec<f64> {
        traffic
            .iter()
            .map(|traffic| of(traffic) as f64 / length)
            .collect()
    };
    lab.record_sample(name, "packets_per_s", &rate(|t| t.udp_out.packets));
    lab.record_sample(name, "bytes_per_s", &rate(|t| t.udp_out.bytes));
    lab.record_sample(name, "packets_in_per_s", &rate(|t| t.udp_in.packets));
    lab.record_sample(name, "bytes_in_per_s", &rate(|t| t.udp_in.bytes));
    lab.record_sample(name, "bulk_bytes_per_s", &rate(|t| t.tcp_out.bytes));
    let percent = |from: u64, to: u64| to.saturating_sub(from) as f64 / 1e9 / length * 100.0;
    lab.record_metric(
        name,
        "observer_percent",
        percent(from.observer_ns, to.observer_ns),
    );
    lab.record_metric(name, "lab_percent", percent(from.own_ns, to.own_ns));
    lab.record_metric(name, "nginx_percent", percent(from.nginx_ns, to.nginx_ns));
    if let Some((from, to)) = from.delay_line_ns.zip(to.delay_line_ns) {
        lab.record_metric(name, "delay_line_percent", percent(from, to));
    }
}

//! Sets the client traffic, and measures the probes, tries and gossip that result from it.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::analysis::connections::{Packet, PacketKind, filter_by_kind, max_count_in_window};
use crate::analysis::span::TimeSpan;
use crate::clock::{self, Micros, SECOND};
use crate::lab::Lab;
use crate::proxies::{ClientState, POOL_SIZE};
use crate::sampler;
use crate::values::Length;

/// The time at the start of a `provoke` step in which agents are still backing off the probes that
/// failure reports trigger. Probes in this period are counted separately.
const BACKOFF_GRACE: Micros = 10 * SECOND;

/// The corresponding time for the local probes of the other agents.
const LOCAL_BACKOFF_GRACE: Micros = 60 * SECOND;

pub(super) fn set_request_rate(lab: &mut Lab, per_origin: f64) -> Result<()> {
    let per_s = per_origin * lab.scenario.pop.checks as f64;
    lab.proxies()?.clients.lock_state().per_s = per_s;
    lab.log(format!("clients send {per_s} requests per second"));
    lab.last_action_at = clock::now();
    Ok(())
}

/// Waits for `length`, and records the traffic since the start of the previous step. That step is
/// included because its effects begin before it ends.
pub(super) fn measure_traffic(lab: &mut Lab, name: &str, length: Length) -> Result<()> {
    let window = TrafficMeasurement::start(lab, lab.previous_step_at)?;
    lab.sleep(length.0)?;
    window.finish(lab, name).map(drop)
}

/// Makes clients send, through every proxy and for `length`, requests that the healthy `origin`
/// answers with 503. Records how many probes the origin receives meanwhile.
pub(super) fn provoke_errors(
    lab: &mut Lab,
    name: &str,
    origin: usize,
    length: Length,
) -> Result<()> {
    let from = clock::now();
    let window = TrafficMeasurement::start(lab, from)?;
    lab.log(format!("clients provoke errors from o{origin}"));
    lab.proxies()?.clients.lock_state().provoked = Some((origin, origin / POOL_SIZE));
    lab.sleep(length.0)?;
    lab.proxies()?.clients.lock_state().provoked = None;
    lab.last_action_at = clock::now();
    let mut packets = window.finish(lab, name)?;
    packets.retain(|it| it.origin == origin);
    let errors = filter_by_kind(&packets, PacketKind::FailedTry);
    let servers: BTreeSet<usize> = errors.map(|it| it.server).collect();
    lab.record_metric(name, "servers_with_errors", servers.len() as f64);
    let probes = || filter_by_kind(&packets, PacketKind::Probe);
    let settled_at = from + LOCAL_BACKOFF_GRACE;
    let seconds = clock::seconds(lab.last_action_at.saturating_sub(settled_at));
    let settled = probes().filter(|it| it.at >= settled_at).count();
    lab.record_metric(name, "settled_per_s", settled as f64 / seconds);
    let probes_of = |server| probes().filter(move |it| it.server == server);
    let busiest = (0..lab.scenario.pop.agents).max_by_key(|it| probes_of(*it).count());
    let times = busiest.into_iter().flat_map(probes_of).map(|it| it.at);
    let (early, late): (Vec<Micros>, Vec<Micros>) =
        times.partition(|&at| at < from + BACKOFF_GRACE);
    let seconds = clock::seconds(lab.last_action_at.saturating_sub(from + BACKOFF_GRACE));
    lab.record_metric(name, "early_probes", early.len() as f64);
    lab.record_metric(name, "late_probes", late.len() as f64);
    lab.record_metric(name, "late_per_5s", late.len() as f64 * 5.0 / seconds);
    lab.record_metric(
        name,
        "late_worst_5s",
        max_count_in_window(&late, 5 * SECOND) as f64,
    );
    Ok(())
}

/// A traffic measurement that is in progress.
pub(super) struct TrafficMeasurement {
    from: Micros,
    clients: ClientState,
}

impl TrafficMeasurement {
    pub(super) fn start(lab: &Lab, from: Micros) -> Result<Self> {
        let clients = *lab.proxies()?.clients.lock_state();
        Ok(Self { from, clients })
    }

    /// Records the metrics of the step `name`, and returns the captured packets.
    pub(super) fn finish(self, lab: &mut Lab, name: &str) -> Result<Vec<Packet>> {
        let (before, after) = (self.clients, *lab.proxies()?.clients.lock_state());
        let (from, to) = (self.from, clock::now());
        let span = TimeSpan { from, to };
        lab.wait_for_access_log()?;
        let packets = lab.proxies()?.capture.packets_in_span(span)?;
        let seconds = clock::seconds(span.length());
        let origin_seconds = seconds * lab.scenario.pop.checks as f64;
        let count = |kind| filter_by_kind(&packets, kind).count() as f64;
        let probes: Vec<Micros> = filter_by_kind(&packets, PacketKind::Probe)
            .map(|it| it.at)
            .collect();
        let mut per_origin = vec![0.0; lab.scenario.pop.checks];
        for probe in filter_by_kind(&packets, PacketKind::Probe) {
            per_origin[probe.origin] += 1.0;
        }
        lab.record_sample(name, "probes_per_origin", &per_origin);
        let tries = filter_by_kind(&packets, PacketKind::Try);
        let pairs: BTreeSet<_> = tries.map(|it| (it.server, it.origin)).collect();
        let mut gossip = sampler::rates_per_second(&lab.sampler.samples());
        gossip.retain(|second| span.contains(second.at));
        let datagrams = gossip.iter().flat_map(|it| it.packets.iter().copied());
        let bytes = gossip.iter().flat_map(|it| it.bytes.iter().copied());
        for (what, value) in [
            ("seconds", seconds),
            ("probes", count(PacketKind::Probe)),
            ("probes_per_s", count(PacketKind::Probe) / seconds),
            (
                "probes_per_origin_s",
                count(PacketKind::Probe) / origin_seconds,
            ),
            (
                "probes_worst_s",
                max_count_in_window(&probes, SECOND) as f64,
            ),
            ("probes_logged", lab.access_log().count_probes(span) as f64),
            ("tries", count(PacketKind::Try)),
            ("tries_per_s", count(PacketKind::Try) / seconds),
            (
                "tries_per_origin_s",
                count(PacketKind::Try) / origin_seconds,
            ),
            ("tries_failed", count(PacketKind::FailedTry)),
            ("tried_pairs", pairs.len() as f64),
            ("requests_ok", (after.succeeded - before.succeeded) as f64),
            ("requests_failed", (after.failed - before.failed) as f64),
            ("requests_unsent", (after.unsent - before.unsent) as f64),
            ("packets_worst_s", datagrams.fold(0.0, f64::max)),
            (
                "packets_worst_ten",
                sampler::peak_ten_second_packet_rate(&gossip),
            ),
            ("bytes_worst_s", bytes.fold(0.0, f64::max)),
        ] {
            lab.record_metric(name, what, value);
        }
        lab.log(format!(
            "{name}: {:.1} probes and {:.0} tries per second",
            count(PacketKind::Probe) / seconds,
            count(PacketKind::Try) / seconds
        ));
        Ok(packets)
    }
}

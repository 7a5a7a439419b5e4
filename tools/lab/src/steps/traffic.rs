//! Sets the client traffic, and measures the probes, tries and gossip that result from it.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::analysis::connections::{Packet, PacketKind, of_kind, peak};
use crate::analysis::span::Stretch;
use crate::clock::{self, SECOND, Us};
use crate::lab::Lab;
use crate::proxies::{ClientState, POOL_SIZE};
use crate::sampler;
use crate::words::Length;

/// The time that the backoff of a provoked origin is given before its probes are counted.
const BACKOFF_GRACE: Us = 10 * SECOND;

pub(super) fn set_rate(lab: &mut Lab, per_origin: f64) -> Result<()> {
    let per_s = per_origin * lab.scenario.pop.checks as f64;
    lab.proxies()?.clients.state().per_s = per_s;
    lab.log(format!("clients send {per_s} requests per second"));
    lab.acted = clock::now();
    Ok(())
}

/// Measures for `length`, and includes the previous step, whose effects begin before it ends.
pub(super) fn capture(lab: &mut Lab, name: &str, length: Length) -> Result<()> {
    let window = Window::open(lab, lab.previous_step_at)?;
    lab.pass(length.0)?;
    window.close(lab, name).map(drop)
}

/// Makes clients provoke errors from the healthy `origin` on all proxies for `length`.
pub(super) fn provoke(lab: &mut Lab, name: &str, origin: usize, length: Length) -> Result<()> {
    let from = clock::now();
    let window = Window::open(lab, from)?;
    lab.log(format!("clients provoke errors from o{origin}"));
    lab.proxies()?.clients.state().provoked = Some((origin, origin / POOL_SIZE));
    lab.pass(length.0)?;
    lab.proxies()?.clients.state().provoked = None;
    lab.acted = clock::now();
    let mut packets = window.close(lab, name)?;
    packets.retain(|it| it.origin == origin);
    let errors = of_kind(&packets, PacketKind::FailedTry);
    let servers: BTreeSet<usize> = errors.map(|it| it.server).collect();
    lab.metric(name, "servers_with_errors", servers.len() as f64);
    let probes = of_kind(&packets, PacketKind::Probe).map(|it| it.at);
    let (early, late): (Vec<Us>, Vec<Us>) = probes.partition(|&at| at < from + BACKOFF_GRACE);
    let seconds = clock::seconds(lab.acted.saturating_sub(from + BACKOFF_GRACE));
    lab.metric(name, "early_probes", early.len() as f64);
    lab.metric(name, "late_probes", late.len() as f64);
    lab.metric(name, "late_per_5s", late.len() as f64 * 5.0 / seconds);
    lab.metric(name, "late_worst_5s", peak(&late, 5 * SECOND) as f64);
    Ok(())
}

/// A measurement of the traffic that is in progress.
pub(super) struct Window {
    from: Us,
    clients: ClientState,
}

impl Window {
    pub(super) fn open(lab: &Lab, from: Us) -> Result<Self> {
        let clients = *lab.proxies()?.clients.state();
        Ok(Self { from, clients })
    }

    /// Records the metrics of the step `name`, and returns the captured packets.
    pub(super) fn close(self, lab: &mut Lab, name: &str) -> Result<Vec<Packet>> {
        let (before, after) = (self.clients, *lab.proxies()?.clients.state());
        let (from, to) = (self.from, clock::now());
        let span = Stretch { from, to };
        lab.let_the_log_catch_up()?;
        let packets = lab.proxies()?.capture.packets(span)?;
        let seconds = clock::seconds(span.length());
        let origin_seconds = seconds * lab.scenario.pop.checks as f64;
        let count = |kind| of_kind(&packets, kind).count() as f64;
        let probes: Vec<Us> = of_kind(&packets, PacketKind::Probe)
            .map(|it| it.at)
            .collect();
        let mut per_origin = vec![0.0; lab.scenario.pop.checks];
        for probe in of_kind(&packets, PacketKind::Probe) {
            per_origin[probe.origin] += 1.0;
        }
        lab.sample(name, "probes_per_origin", &per_origin);
        let tries = of_kind(&packets, PacketKind::Try);
        let pairs: BTreeSet<_> = tries.map(|it| (it.server, it.origin)).collect();
        let mut gossip = sampler::seconds(&lab.sampler.samples());
        gossip.retain(|second| span.holds(second.at));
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
            ("probes_worst_s", peak(&probes, SECOND) as f64),
            ("probes_logged", lab.access_log().count(span) as f64),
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
            ("packets_worst_ten", sampler::worst_ten(&gossip)),
            ("bytes_worst_s", bytes.fold(0.0, f64::max)),
        ] {
            lab.metric(name, what, value);
        }
        lab.log(format!(
            "{name}: {:.1} probes and {:.0} tries per second",
            count(PacketKind::Probe) / seconds,
            count(PacketKind::Try) / seconds
        ));
        Ok(packets)
    }
}

//! The metrics of origins and overrides.

use super::Page;
use crate::clock;
use crate::metrics::series::OriginSeries;
use crate::metrics::writer::{EncodeResult, FamilyWriter, ms_to_seconds};

impl Page {
    pub(super) fn encode_origin_counts(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let status = &self.status;
        writer.write_gauges(&[
            (
                "origins",
                "Number of origins that are configured on this agent.",
                status.origins,
            ),
            (
                "checks",
                "Number of distinct checks that are configured on this agent. Origins with \
                 identical definitions share one check.",
                status.checks,
            ),
            (
                "checks_probed",
                "Number of checks that this agent currently probes.",
                status.checks_probed,
            ),
            (
                "checks_announced",
                "Number of checks of the local proxies' addresses, which can differ between agents.",
                status.local.checks_announced,
            ),
            (
                "checks_announced_probed",
                "Number of checks of the local proxies' addresses that this agent currently probes.",
                status.local.checks_announced_probed,
            ),
            (
                "checks_denied",
                "Number of checks that this agent cannot probe, because its address policy denies \
                 them or its host lacks a required interface, address or permission.",
                status.checks_refused,
            ),
            (
                "names",
                "Number of distinct host names that the configured checks use.",
                status.names.names,
            ),
            (
                "names_without_address",
                "Number of host names that this agent needs to resolve but has no IP address for. \
                 This agent cannot probe the checks that use these names.",
                status.names.without_address,
            ),
            (
                "names_idle",
                "Number of host names that this agent resolves only on demand, because other \
                 members are responsible for probing them.",
                status.names.idle,
            ),
            (
                "names_failing",
                "Number of host names whose last DNS lookup failed. The agent continues to use \
                 their previous addresses.",
                status.names.failing,
            ),
            (
                "origin_series_left_out",
                "Number of origins that are omitted from the per-origin metrics because this agent \
                 has reached its limit on exported origins.",
                self.origins.left_out,
            ),
            (
                "origin_series_left_out_not_up",
                "Number of origins in `watchfire_origin_series_left_out` that are not Up.",
                self.origins.not_up_left_out,
            ),
        ])?;
        self.encode_verdict_counts(writer)
    }

    fn encode_verdict_counts(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let status = &self.status;
        let label = |(verdict, count)| ([("verdict", verdict)], count);
        let verdicts = [
            ("up", status.up),
            ("down", status.down),
            ("unknown", status.unknown),
            ("draining", status.origins_draining),
        ];
        writer.write_labelled_gauge(
            "origins_by_verdict",
            "Number of origins with each verdict in this agent's table. The `verdict` label is \
             `up`, `down`, `unknown` or `draining`.",
            verdicts.map(label),
        )?;
        let groups = &self.group_counts;
        let verdicts = [
            ("up", groups.up),
            ("down", groups.down),
            ("unknown", groups.unknown),
            ("draining", groups.draining),
        ];
        writer.write_labelled_gauge(
            "origin_groups_by_verdict",
            "Number of table entries of service discovery groups with each `verdict`. A group can \
             have a series in `watchfire_origin_verdict`, but does not count as an origin.",
            verdicts.map(label),
        )
    }

    /// Encodes the series of the origins that are not Up or that match `metrics.origins`.
    pub(super) fn encode_per_origin_series(
        &self,
        writer: &mut FamilyWriter<'_, '_>,
    ) -> EncodeResult {
        let status = &self.status;
        let shown = &self.origins.shown;
        writer.write_labelled_gauge(
            "origin_verdict",
            "The POP's verdict of an origin that is not Up or that matches `metrics.origins`, with a \
             constant value of 1. The labels are the origin's name, its verdict and the reason \
             key. Normally only the member that decided the verdict exports the series.",
            verdict_series("origin", shown),
        )?;
        let tenants = shown.iter().filter_map(|it| {
            let tenant = self.inspector.recorder.labels().tenant(&it.name)?;
            Some(([("origin", it.name.clone()), ("tenant", tenant)], 1))
        });
        writer.write_labelled_gauge(
            "origin_tenant",
            "The `tenant` of each `origin` in `watchfire_origin_verdict`, with a constant value of 1.",
            tenants,
        )?;
        writer.write_labelled_gauge(
            "reference_verdict",
            "Current verdict of a reference address, which the POP probes to test its own uplink, \
             with a constant value of 1. The labels are the reference address's name, its verdict \
             and the reason key. Only the member that probes the address exports the series.",
            verdict_series("reference", &self.origins.references),
        )?;
        let by_origin = || shown.iter().map(|it| ([("origin", &it.name)], it));
        writer.write_labelled_seconds_gauge(
            "origin_since_timestamp",
            "Unix time at which the origin's verdict last changed, for each origin in \
             `watchfire_origin_verdict`. The `origin` label is the origin's name.",
            by_origin().map(|(labels, it)| (labels, it.since_s)),
        )?;
        writer.write_labelled_seconds_gauge(
            "origin_probe_latency",
            "Duration of the probe that last updated the origin's table entry, in seconds, for \
             each origin in `watchfire_origin_verdict`. The `origin` label is the origin's name.",
            by_origin().map(|(labels, it)| (labels, it.latency_s)),
        )?;
        let certificates = status.certificates.iter();
        writer.write_labelled_seconds_gauge(
            "origin_certificate_expiry_timestamp",
            "Unix time at which the origin's TLS certificate expires, according to the last full \
             handshake. The `origin` label is the origin's name. Each agent exports the origins \
             that it probes, starting with the earliest expiry.",
            certificates.map(|(origin, &ends_ms)| ([("origin", origin)], ms_to_seconds(ends_ms))),
        )?;
        writer.write_gauges(&[(
            "origin_certificates_left_out",
            "Number of checks whose certificate expiry is not exported because this agent has \
             reached its limit on exported origins.",
            status.certificates_left_out,
        )])
    }

    pub(super) fn encode_overrides(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let overrides = &self.status.overrides;
        let active = overrides.in_force.iter();
        writer.write_labelled_gauge(
            "overrides",
            "Number of active overrides of origins in the POP. The `op` label is the state that \
             the override sets: `up`, `down` or `drain`.",
            active.map(|(op, &count)| ([("op", op)], count)),
        )?;
        writer.write_gauges(&[
            (
                "origins_forced",
                "Number of origins on this agent whose verdict is set by an operator's override.",
                self.status.origins_forced,
            ),
            (
                "origins_forced_over_down",
                "Number of origins that an override marks Up although their checks report Down.",
                self.status.origins_forced_over_down,
            ),
            (
                "frozen",
                "1 if an operator has frozen the POP so that probe results change no verdict, \
                 otherwise 0.",
                usize::from(overrides.frozen.is_some()),
            ),
            (
                "pop_time_clocks",
                "Number of server clocks from which this agent computes the POP's time, which \
                 determines when overrides expire. At least three clocks are needed to detect a \
                 wrong one.",
                overrides.clocks,
            ),
        ])?;
        let now_ms = overrides.pop_ms.unwrap_or_else(clock::wall_ms);
        let oldest = overrides.oldest_ms;
        writer.write_seconds_gauge(
            "override_oldest_age",
            "Age of the oldest active override or freeze, in seconds, or 0 if none is active.",
            ms_to_seconds(oldest.map_or(0, |at| now_ms.saturating_sub(at))),
        )?;
        // The series is absent if no override expires.
        let left_ms = overrides.next_end_ms.map(|end| end.saturating_sub(now_ms));
        writer.write_labelled_seconds_gauge(
            "override_end",
            "Time until the next override, freeze or eviction expires, in seconds. The `of` label \
             is always `next`. The series is absent if nothing has an expiry time.",
            left_ms.map(|ms| ([("of", "next")], ms_to_seconds(ms))),
        )
    }
}

type VerdictSeries<'a> = Vec<([(&'a str, &'a str); 3], i64)>;

/// Returns one series with the value 1 for each origin in `all`. Its labels are the origin's name
/// (under the key `name_label`), verdict and reason.
fn verdict_series<'a>(name_label: &'a str, all: &'a [OriginSeries]) -> VerdictSeries<'a> {
    let labels = |it: &'a OriginSeries| {
        let name = (name_label, it.name.as_str());
        [name, ("verdict", it.verdict), ("reason", it.reason)]
    };
    all.iter().map(|it| (labels(it), 1)).collect()
}

//! The metrics of the sources that the agent polls for origins, and of the integrations.

use watchfire_api::{FollowedProxy, SourceStatus, Status, SyncStatus};
use watchfire_table::ReturnReason;

use crate::metrics::writer::{EncodeResult, FamilyWriter, ms_to_seconds, saturating_i64};

pub(super) fn encode_sources(
    sources: &[SourceStatus],
    writer: &mut FamilyWriter<'_, '_>,
) -> EncodeResult {
    writer.write_labelled_gauge(
        "source_origins",
        "Number of active origins that came from a polled source. The `source` label is `remote` \
         for the control plane, or the kind and socket of a followed proxy.",
        &series_per_source(sources, |it| saturating_i64(it.origins)),
    )?;
    writer.write_labelled_gauge(
        "source_targets_skipped",
        "Number of targets or servers in the last valid response of a polled source that did not \
         become origins. `watchfire status` shows the causes.",
        &series_per_source(sources, |it| saturating_i64(it.skipped)),
    )?;
    writer.write_labelled_seconds_gauge(
        "source_fetched_timestamp",
        "Unix time of the last successful fetch from a polled source, or 0 if no fetch has \
         succeeded since the agent started.",
        &series_per_source(sources, |it| ms_to_seconds(it.answered_ms.unwrap_or(0))),
    )
}

pub(super) fn encode_sync_processes(
    processes: &[SyncStatus],
    writer: &mut FamilyWriter<'_, '_>,
) -> EncodeResult {
    let running = processes.iter().filter(|it| it.state != "stopped");
    let series = running.map(|it| {
        (
            [("socket", it.socket.as_str())],
            i64::from(it.state == "working"),
        )
    });
    writer.write_labelled_gauge(
        "sync_working",
        "1 if the `watchfire sync` process for the proxy's `socket` applies the verdicts, and 0 if \
         it fails, hangs or has crashed. An orderly stop removes the series.",
        &series.collect::<Vec<_>>(),
    )
}

pub(super) fn encode_proxies(status: &Status, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
    writer.write_labelled_gauge(
        "integration_absent",
        "1 if a followed proxy is not in a trial, and no integration reports for it, otherwise 0.",
        &series_per_proxy(status, |proxy| i64::from(proxy.state == "absent")),
    )?;
    writer.write_labelled_gauge(
        "proxy_in_trial",
        "1 if Watchfire steers nothing in a followed proxy because of a trial, otherwise 0.",
        &series_per_proxy(status, |proxy| i64::from(proxy.state == "trial")),
    )?;
    let age = |since_ms| ms_to_seconds(crate::clock::wall_ms().saturating_sub(since_ms));
    writer.write_labelled_seconds_gauge("staged_edit_age", "Time for which a followed proxy's files have differed from the version that it has loaded, \
         in seconds, or 0.", &series_per_proxy(status, |proxy| proxy.staged_ms.map_or(0.0, age)))?;
    let count_pools = |reason: ReturnReason| {
        let pools = status
            .integrations
            .iter()
            .flat_map(|integration| &integration.returned);
        let count = pools.filter(|pool| pool.reason == reason.as_str()).count();
        ([("reason", reason.as_str())], saturating_i64(count))
    };
    writer.write_labelled_gauge(
        "pools_with_returned_servers",
        "Pools of the local proxies that have taken removed servers back within the last 10 s. The `reason` is \
         `strained` if a remaining server is unusually late or failing, or `unavailable` if none is left.",
        &ReturnReason::ALL.map(count_pools),
    )?;
    let steering = status
        .integrations
        .iter()
        .filter(|integration| !integration.dry_run && !integration.standby);
    let unmatched =
        steering.map(|integration| integration.servers.saturating_sub(integration.matched));
    writer.write_gauges(&[
        ("servers_unmatched", "Servers of the local proxies to which no origin's verdict applies, outside a trial.", unmatched.fold(0, usize::saturating_add)),
        ("servers_uncovered", "Servers of the followed proxies that get no origin, usually because they have no check.", status.local.followed.iter().map(|proxy| proxy.uncovered).sum()),
    ])
}

fn series_per_proxy<V>(
    status: &Status,
    value: impl Fn(&FollowedProxy) -> V,
) -> Vec<([(&'static str, &str); 1], V)> {
    let proxies = status.local.followed.iter();
    proxies
        .map(|proxy| ([("source", proxy.source.as_str())], value(proxy)))
        .collect()
}

fn series_per_source<V>(
    sources: &[SourceStatus],
    value: impl Fn(&SourceStatus) -> V,
) -> Vec<([(&'static str, &str); 1], V)> {
    let series = sources.iter().map(|it| {
        // A URL can have a secret in its path or query.
        let is_url = it.kind == "remote";
        let label = if is_url { &it.kind } else { &it.source };
        ([("source", label.as_str())], value(it))
    });
    series.collect()
}

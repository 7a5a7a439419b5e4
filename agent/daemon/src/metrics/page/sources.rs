//! The metrics of the sources that the agent polls for origins, and of the integrations.

use watchfire_api::{SourceStatus, Status, SyncStatus};
use watchfire_table::ReturnReason;

use crate::metrics::writer::{EncodeResult, FamilyWriter, ms_to_seconds};

pub(super) fn encode_sources(
    sources: &[SourceStatus],
    writer: &mut FamilyWriter<'_, '_>,
) -> EncodeResult {
    let labelled = || {
        // A URL can have a secret in its path or query.
        sources.iter().map(|it| match &*it.kind {
            "remote" => ([("source", &it.kind)], it),
            _ => ([("source", &it.source)], it),
        })
    };
    writer.write_labelled_gauge(
        "source_origins",
        "Number of active origins that came from a polled source. The `source` label is `remote` \
         for the control plane, or the kind and socket of a followed proxy.",
        labelled().map(|(labels, it)| (labels, it.origins)),
    )?;
    writer.write_labelled_gauge(
        "source_targets_skipped",
        "Number of targets or servers in the last valid response of a polled source that did not \
         become origins. `watchfire status` shows the causes.",
        labelled().map(|(labels, it)| (labels, it.skipped)),
    )?;
    writer.write_labelled_seconds_gauge(
        "source_fetched_timestamp",
        "Unix time of the last successful fetch from a polled source, or 0 if no fetch has \
         succeeded since the agent started.",
        labelled().map(|(labels, it)| (labels, ms_to_seconds(it.answered_ms.unwrap_or(0)))),
    )
}

pub(super) fn encode_sync_processes(
    processes: &[SyncStatus],
    writer: &mut FamilyWriter<'_, '_>,
) -> EncodeResult {
    let running = processes.iter().filter(|it| it.state != "stopped");
    writer.write_labelled_gauge(
        "sync_working",
        "1 if the `watchfire sync` process for the proxy's `socket` applies the verdicts, and 0 if \
         it fails, hangs or has crashed. An orderly stop removes the series.",
        running.map(|it| ([("socket", &it.socket)], i64::from(it.state == "working"))),
    )
}

pub(super) fn encode_proxies(status: &Status, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
    let proxies = &status.local.followed;
    let labelled = || proxies.iter().map(|it| ([("source", &it.source)], it));
    writer.write_labelled_gauge(
        "integration_absent",
        "1 if a followed proxy is not in a trial, and no integration reports for it, otherwise 0.",
        labelled().map(|(labels, it)| (labels, i64::from(it.state == "absent"))),
    )?;
    writer.write_labelled_gauge(
        "proxy_in_trial",
        "1 if Watchfire steers nothing in a followed proxy because of a trial, otherwise 0.",
        labelled().map(|(labels, it)| (labels, i64::from(it.state == "trial"))),
    )?;
    let age = |since_ms| ms_to_seconds(crate::clock::wall_ms().saturating_sub(since_ms));
    writer.write_labelled_seconds_gauge(
        "staged_edit_age",
        "Time for which a followed proxy's files have differed from the version that it has \
         loaded, in seconds, or 0.",
        labelled().map(|(labels, it)| (labels, it.staged_ms.map_or(0.0, age))),
    )?;
    let count_pools = |reason: ReturnReason| {
        let pools = status.integrations.iter().flat_map(|it| &it.returned);
        let count = pools.filter(|pool| pool.reason == reason.as_str()).count();
        ([("reason", reason.as_str())], count)
    };
    writer.write_labelled_gauge(
        "pools_with_returned_servers",
        "Pools of the local proxies that have taken removed servers back within the last 10 s. The `reason` is \
         `strained` if a remaining server is unusually late or failing, or `unavailable` if none is left.",
        ReturnReason::ALL.map(count_pools),
    )?;
    let integrations = status.integrations.iter();
    let steering = integrations.filter(|it| !it.dry_run && !it.standby);
    let unmatched = steering.map(|it| it.servers.saturating_sub(it.matched));
    writer.write_gauges(&[
        ("servers_unmatched", "Servers of the local proxies to which no origin's verdict applies, outside a trial.", unmatched.fold(0, usize::saturating_add)),
        ("servers_uncovered", "Servers of the followed proxies that get no origin, usually because they have no check.", status.local.followed.iter().map(|proxy| proxy.uncovered).sum()),
    ])
}

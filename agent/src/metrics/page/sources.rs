//! The metrics of the control plane and the proxies that the agent polls for origins.

use watchfire_api::SourceStatus;

use crate::metrics::put::{Done, Put, integer, milliseconds};

pub(super) fn encode(sources: &[SourceStatus], put: &mut Put<'_, '_>) -> Done {
    put.labelled(
        "source_origins",
        "Number of active origins that came from a polled source. The `source` label is `remote` \
         for the control plane, or the kind and socket of a followed proxy.",
        &series(sources, |it| integer(it.origins)),
    )?;
    put.labelled(
        "source_targets_skipped",
        "Number of targets or servers in the last valid response of a polled source that did not \
         become origins. `watchfire status` shows the causes.",
        &series(sources, |it| integer(it.skipped)),
    )?;
    put.labelled_seconds(
        "source_fetched_timestamp",
        "Unix time of the last successful fetch from a polled source, or 0 if no fetch has \
         succeeded since the agent started.",
        &series(sources, |it| milliseconds(it.answered_ms.unwrap_or(0))),
    )
}

fn series<V>(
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

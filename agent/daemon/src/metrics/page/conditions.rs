//! The metrics of duplicate names and of the state directory.

use watchfire_api::LocalStatus;

use crate::metrics::writer::{EncodeResult, FamilyWriter};

pub(super) fn encode(local: &LocalStatus, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
    writer.write_gauges(&[(
        "state_directory_slow",
        "1 if a write to the state directory has taken at least 2 s and no later test write was \
         faster, otherwise 0.",
        usize::from(local.slow_write.is_some()),
    ), (
        "history_problem",
        "1 if the agent cannot write its history, or if a damaged one has not been deleted yet, otherwise 0.",
        usize::from(local.history_problem.is_some()),
    )])?;
    let series = local.duplicate_names.iter().map(|it| {
        let labels = [
            ("member", &it.name),
            ("address", &it.address),
            ("other_address", &it.other_address),
        ];
        (labels, 1)
    });
    writer.write_labelled_gauge(
        "members_duplicate_name",
        "1 for each `member` at `address` whose name an agent at `other_address` has used in the \
         last minute. An agent exports at most 16 of these series.",
        series,
    )
}

//! Describes the origins that this server cannot probe.

use watchfire_api::{LocalDown, LocalStatus, Problem};

use crate::phrases::{is_missing_route, suggest_probe_remedy};

/// The runbook's section for an origin whose local probes are not measured.
pub(crate) const UNMEASURED_LOCALLY: &str = "WatchfireOriginUnmeasuredLocally";

/// Returns a problem for each of at most `limit` unmeasured origins.
pub(super) fn describe(local: &LocalStatus, limit: usize) -> Vec<Problem> {
    let listed = local.unmeasured.iter().take(limit).map(|entry| {
        format!(
            "this server cannot probe {} ({}): {}, so the verdict is not current here; {}",
            entry.origin,
            entry.address,
            entry.reason,
            suggest_probe_remedy(&entry.reason, &entry.address)
        )
    });
    let rest = local.unmeasured.len().saturating_sub(limit);
    let rest = (rest > 0).then(|| format!("{rest} more, which `watchfire status --all` lists"));
    let create = |text| Problem::new("UNMEASURED", text, UNMEASURED_LOCALLY);
    listed.chain(rest).map(create).collect()
}

/// Returns the text that follows the reason of `down`, which is empty unless the route is missing.
pub(super) fn format_remedy_suffix(down: &LocalDown) -> String {
    match is_missing_route(&down.reason) {
        true => format!("; {}", suggest_probe_remedy(&down.reason, &down.address)),
        false => String::new(),
    }
}

/// Returns the runbook's section for `down`.
pub(crate) fn select_section(down: &LocalDown) -> &'static str {
    match is_missing_route(&down.reason) {
        true => UNMEASURED_LOCALLY,
        false => "WatchfireOriginDownLocally",
    }
}

//! Describes and logs the origins that this server cannot probe, although its proxy has reported them.

use std::sync::Arc;

use watchfire_api::{LocalStatus, UnmeasuredOrigin};
use watchfire_wire::{Cause, CheckId};

use super::driver::GossipDriver;
use crate::phrases::suggest_probe_remedy;

/// Returns the IP address and the port that `check` probes.
pub(super) fn format_target(driver: &GossipDriver, check: CheckId) -> String {
    let spec = driver.host.catalogue().unpack_spec(check);
    spec.map(|spec| spec.target.to_string()).unwrap_or_default()
}

/// Logs that the local probes of `check` are not measured for `cause`, or that this state has ended.
pub(super) fn log_change(driver: &mut GossipDriver, check: CheckId, cause: Option<Cause>) {
    let Some(unlogged) = driver.unmeasured_log.admit() else {
        return;
    };
    let mut origins = driver.host.catalogue().origins_using_check(check);
    let origin = origins.next().map(|name| &**name);
    let address = format_target(driver, check);
    match cause {
        Some(cause) => tracing::warn!(
            origin,
            address,
            reason = cause.key(),
            unlogged,
            "this server cannot probe a reported origin, so its verdict is not current and the \
             proxy's own check decides; {}",
            suggest_probe_remedy(cause.key(), &address)
        ),
        None => tracing::info!(
            origin,
            address,
            unlogged,
            "origin is no longer unmeasured on this server"
        ),
    }
}

/// Adds the unmeasured checks to `status`, with at most `limit` origins that `is_wanted` selects.
pub(super) fn describe(
    driver: &GossipDriver,
    status: &mut LocalStatus,
    limit: usize,
    is_wanted: impl Fn(&Arc<str>) -> bool,
) {
    for (check, cause) in driver.host.unmeasured_checks() {
        status.checks_unmeasured += 1;
        let origins = driver.host.catalogue().origins_using_check(check);
        let room = limit - status.unmeasured.len();
        for name in origins.filter(|name| is_wanted(name)).take(room) {
            let entry = UnmeasuredOrigin {
                origin: name.to_string(),
                address: format_target(driver, check),
                reason: cause.cause().key().to_owned(),
            };
            status.unmeasured.push(entry);
        }
    }
    status.unmeasured.sort_by(|a, b| a.origin.cmp(&b.origin));
}

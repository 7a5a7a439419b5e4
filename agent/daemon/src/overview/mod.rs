//! Derives the summary that `watchfire status`, `watchfire top` and the status page share. This
//! module does no IO.

mod census;
mod conditions;
pub mod coverage;
mod gossip;
mod problems;
mod proxies;
mod unmeasured;

use std::collections::HashSet;

use watchfire_api::{FollowedProxy, Overview, RowRef, Status};

use self::census::Census;
pub use self::conditions::{
    describe_duplicate_name, describe_history_problem, describe_slow_write,
};
pub use self::gossip::{UPGRADE_MEMBER, describe_gossip_faults, describe_unsupported_members};
pub(crate) use self::problems::describe_action;
pub use self::problems::{NO_ORIGIN_REACHABLE, describe_dispute, describe_local_view, is_alone};
pub(crate) use self::unmeasured::{UNMEASURED_LOCALLY, select_section};

/// The default number of origins, files or members that are listed for each kind of problem.
pub const LISTED: usize = 5;

/// The uptime by which every running integration has sent a heartbeat.
const FIRST_HEARTBEAT_S: u64 = 5;

/// Summarizes `status` and the table's entries `origins`, with at most `limit` items in each list.
/// `groups` names the entries that belong to groups of service discovery.
pub fn summarize<'a>(
    status: &Status,
    origins: impl Iterator<Item = RowRef<'a>>,
    groups: &HashSet<&str>,
    limit: usize,
) -> Overview {
    let census = Census::new(origins, groups);
    Overview {
        problems: problems::find(status, &census, limit),
        proxies: proxies::describe(status, limit),
        origins: census.counts,
    }
}

/// Returns the followed proxies that should have an integration, and have none.
pub fn absent_proxies(status: &Status) -> impl Iterator<Item = &FollowedProxy> {
    status.local.followed.iter().filter(|proxy| {
        // A failing integration is reported with its cause instead.
        let is_failing = status.integrations.iter().any(|integration| {
            integration.kind.as_ref() == Some(&proxy.kind) && integration.problem.is_some()
        });
        proxy.state == "absent" && !is_failing && status.uptime_s >= FIRST_HEARTBEAT_S
    })
}

//! Lists the pools that have early avoidance, and the setting that turns it off in the others.

use std::collections::{BTreeMap, HashSet};

use serde::Serialize;
use watchfire_api::UncoveredServer;
use watchfire_config::proxy_source::PoolTemplate;
use watchfire_convert::{Converted, ConvertedOrigin};
use watchfire_daemon::sources::follow::pools::PoolIndex;

use super::Import;
use super::coverage::print_names;
use crate::cli::transcript::escape_for_terminal;

#[derive(Serialize)]
pub(super) struct Pool {
    pool: String,
    /// Whether at least one of the pool's servers can be avoided.
    enabled: bool,
    /// The reason why none can, worded to follow "because".
    cause: Option<String>,
    /// The way to accept that cause, if there is one.
    help: Option<&'static str>,
    /// Whether the pool is covered and has several primary servers. The text omits any other.
    #[serde(skip)]
    is_candidate: bool,
}

/// Each Varnish backend is a pool.
fn pool_of(origin: &ConvertedOrigin) -> &str {
    if origin.server.pool.is_empty() {
        &origin.name
    } else {
        &origin.server.pool
    }
}

/// Removes the obstacles that `move_clients` in the pools' `settings` accepts.
pub(super) fn accept_moved_clients(converted: &mut Converted, settings: &[PoolTemplate]) {
    let pools = PoolIndex::new(settings);
    for origin in &mut converted.origins {
        if origin.server.is_avoidable_by_moving_clients()
            && pools
                .find(pool_of(origin))
                .is_some_and(|index| settings[index].move_clients)
        {
            origin.server.avoidance_obstacle = None;
        }
    }
}

pub(super) fn list_pools(import: &Import, uncovered: &[UncoveredServer]) -> Vec<Pool> {
    let uncovered = HashSet::<_>::from_iter(uncovered.iter().map(|server| &server.server));
    let help = if import.is_snapshot {
        "to accept that, set `avoid = true` in a pool's origins"
    } else {
        "to accept that, set `move_clients = true` for a pool in [[origins.follow.pool]]"
    };
    let origins = import.converted.origins.iter();
    let origins = origins.filter(|origin| origin.disabled_reason.is_none());
    let mut pools = Vec::from_iter(origins.map(|origin| {
        let server = &origin.server;
        Pool {
            pool: pool_of(origin).to_owned(),
            enabled: server.avoidance_obstacle.is_none(),
            cause: server.describe_avoidance_obstacle(),
            help: server.is_avoidable_by_moving_clients().then_some(help),
            is_candidate: server.has_alternative() && !uncovered.contains(&origin.name),
        }
    }));
    // The server that is closest to avoidance represents its pool.
    pools.sort_by_cached_key(|pool| {
        (
            pool.pool.clone(),
            !pool.enabled,
            !pool.is_candidate,
            pool.help.is_none(),
        )
    });
    pools.dedup_by(|later, first| later.pool == first.pool);
    pools
}

pub(super) fn print(pools: &[Pool]) {
    let mut by_cause = BTreeMap::<_, Vec<&str>>::new();
    for pool in pools.iter().filter(|pool| pool.is_candidate) {
        let names = by_cause.entry((&pool.cause, pool.help)).or_default();
        names.push(&pool.pool);
    }
    for ((cause, help), names) in by_cause {
        match cause.as_ref().map(escape_for_terminal) {
            None => outln!("Early avoidance is on for:"),
            Some(cause) => outln!("Early avoidance is off, because {cause}:"),
        }
        print_names(&names);
        if let Some(help) = help {
            outln!("  help: {help}");
        }
    }
}

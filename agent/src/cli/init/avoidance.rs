//! Lists the pools that have early avoidance, and the setting that turns it off in the others.

use std::collections::BTreeMap;

use serde::Serialize;
use watchfire_convert::Converted;

use super::coverage::print_names;
use crate::cli::transcript::escape_for_terminal;

#[derive(Serialize)]
pub(super) struct Pool {
    pool: String,
    /// Whether at least one of the pool's servers can be avoided.
    enabled: bool,
    /// The reason why none can, worded to follow "because".
    cause: Option<String>,
}

pub(super) fn list_pools(converted: &Converted) -> Vec<Pool> {
    let mut causes = BTreeMap::<&str, Option<String>>::new();
    for origin in converted
        .origins
        .iter()
        .filter(|origin| origin.off.is_none())
    {
        // Each Varnish backend is a pool.
        let pool = if origin.server.pool.is_empty() {
            &origin.name
        } else {
            &origin.server.pool
        };
        match origin.server.describe_avoidance_obstacle() {
            None => _ = causes.insert(pool, None),
            cause => _ = causes.entry(pool).or_insert(cause),
        }
    }
    let describe = |(pool, cause): (&str, Option<String>)| Pool {
        pool: pool.to_owned(),
        enabled: cause.is_none(),
        cause,
    };
    causes.into_iter().map(describe).collect()
}

pub(super) fn print(pools: &[Pool]) {
    let mut by_cause = BTreeMap::<_, Vec<&str>>::new();
    for pool in pools {
        by_cause.entry(&pool.cause).or_default().push(&pool.pool);
    }
    for (cause, names) in by_cause {
        match cause {
            None => outln!("Early avoidance is on for:"),
            Some(cause) => outln!(
                "Early avoidance is off, because {}:",
                escape_for_terminal(cause.as_bytes())
            ),
        }
        print_names(&names);
    }
}

//! Finds the servers that cannot be avoided early, for the reasons that all proxies share.

use std::collections::HashMap;
use std::net::IpAddr;

use crate::converted::Converted;

pub(super) const HASHING: &str = "the pool's hashing is not consistent";
pub(super) const AFFINITY: &str = "clients would move to another server";
pub(super) const SLOW_START: &str = "the server's slow start would begin again";

const BACKUP: &str = "the server is a backup";
const SINGLE: &str = "the pool has only one primary server";
pub(super) const ALONE_IN_POOL: &str = "the backend shares its `watchfire.pool()` with no other";
pub(super) const ALONE_IN_DIRECTORS: &str = "no other backend belongs to the same directors";

/// Returns whether the operator can accept the obstacle `reason` with `move_clients`.
pub(super) fn only_moves_clients(reason: &str) -> bool {
    matches!(reason, AFFINITY | HASHING)
}

impl crate::ProxyServer {
    /// Returns whether early avoidance could move this server's requests to another server.
    pub fn has_alternative(&self) -> bool {
        !self.is_only_primary
            && !matches!(
                self.avoidance_obstacle,
                Some(ALONE_IN_POOL | ALONE_IN_DIRECTORS)
            )
    }
}

/// The reason why a pool must not be avoided early, and the proxy's setting that causes it.
#[derive(Clone, Debug)]
pub(super) struct Obstacle {
    pub(super) reason: &'static str,
    pub(super) setting: String,
}

impl Obstacle {
    pub(super) fn new(reason: &'static str, setting: &str) -> Self {
        let setting = crate::remark::printable(&format!("{setting:.80}"));
        Self { reason, setting }
    }

    /// Returns the first of `obstacles` that the operator cannot accept, or else the first.
    pub(super) fn strongest(obstacles: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        obstacles
            .into_iter()
            .flatten()
            .min_by_key(|obstacle| only_moves_clients(obstacle.reason))
    }

    /// Returns the obstacle for a `setting` that is on no list of safe ones.
    pub(super) fn unknown(setting: &str) -> Self {
        Self::new("a setting is not known to be safe", setting)
    }
}

impl Converted {
    /// Records the obstacle of each backup, and of each server that is alone in its pool.
    pub(super) fn find_avoidance_obstacles(&mut self) {
        let mut primaries = HashMap::<String, usize>::new();
        for server in self.origins.iter().map(|origin| &origin.server) {
            let is_many = server.has_several_addresses
                && server
                    .host
                    .trim_matches(['[', ']'])
                    .parse::<IpAddr>()
                    .is_err();
            let count = primaries.entry(server.pool.clone()).or_default();
            if !server.is_backup && !server.is_disabled {
                // Only the difference between one server and several matters.
                *count += if is_many { 2 } else { 1 };
            }
        }
        for server in self.origins.iter_mut().map(|origin| &mut origin.server) {
            server.is_only_primary = primaries[&server.pool] < 2;
            let reason = match server.obstacle {
                None if server.is_backup => Some(BACKUP),
                None if server.is_only_primary => Some(SINGLE),
                obstacle => obstacle,
            };
            server.set_avoidance_obstacle(reason.map(|reason| Obstacle::new(reason, "")).as_ref());
        }
    }

    /// Sets the key `avoid` of every origin: to `true`, unless its server has an obstacle.
    pub fn enable_avoidance(&mut self) {
        for origin in &mut self.origins {
            origin
                .keys
                .set("avoid", origin.server.avoidance_obstacle.is_none());
        }
    }
}

#[cfg(test)]
mod tests;

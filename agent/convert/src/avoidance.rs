//! Finds the servers that cannot be avoided early, for the reasons that all proxies share.

use std::collections::HashMap;
use std::net::IpAddr;

use super::proxy_server::Obstacle;
use crate::converted::Converted;

pub(super) const SLOW_START: &str = "the server's slow start would begin again";

const BACKUP: &str = "the server is a backup";
const SINGLE: &str = "the pool has only one primary server";
pub(super) const ALONE_IN_POOL: &str = "the backend shares its `watchfire.pool()` with no other";
pub(super) const ALONE_IN_DIRECTORS: &str = "no other backend belongs to the same directors";

impl crate::ProxyServer {
    /// Returns whether early avoidance could move this server's requests to another server.
    pub fn has_alternative(&self) -> bool {
        let obstacle = self.avoidance_obstacle;
        !self.is_only_primary && !matches!(obstacle, Some(ALONE_IN_POOL | ALONE_IN_DIRECTORS))
    }
}

impl Converted {
    /// Records the obstacle of each backup, and of each server that is alone in its pool.
    pub(super) fn find_avoidance_obstacles(&mut self) {
        let mut primaries = HashMap::<String, usize>::new();
        for server in self.origins.iter().map(|origin| &origin.server) {
            let host = server.host.trim_matches(['[', ']']);
            let is_many = server.has_several_addresses && host.parse::<IpAddr>().is_err();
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

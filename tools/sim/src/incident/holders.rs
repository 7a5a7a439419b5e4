//! Draws the pools whose addresses only some servers have, because DNS gives them different answers.

use watchfire_testkit::SeededRng;

use super::Incident;
use super::event::Fault;
use super::site::Site;

/// The share of the pools whose proxies announce the addresses.
const ANNOUNCED_SHARE: f64 = 0.5;

/// The share of the faults of single servers that are moved to servers with the affected pool.
const AIMED_SHARE: f64 = 0.75;

impl Incident {
    /// Gives some pools announced addresses, which one, two, a few or all servers have.
    #[must_use]
    pub fn with_partial_holders(mut self) -> Self {
        let rng = &mut SeededRng::new(self.seed).fork(14);
        let site = &mut self.site;
        for pool in &mut site.pools {
            if !rng.chance(ANNOUNCED_SHARE) {
                continue;
            }
            let count = [1, 2, 3 + rng.index(4), site.servers][rng.index(4)];
            let holders = rng.sample(site.servers, count.min(site.servers));
            pool.holders = Some(holders.iter().map(|server| 1 << server).sum());
            for origin in &mut site.origins[pool.origins.clone()] {
                origin.has_host_name = true;
            }
        }
        let mut faults = self.events.iter_mut().map(|event| &mut event.fault);
        let affected = faults.find_map(|fault| fault.origins_mut()?.first().copied());
        let pool = &site.pools[site.pool_of(affected.unwrap_or(0))];
        let holders = Vec::from_iter((0..site.servers).filter(|&server| pool.is_on_server(server)));
        for event in &mut self.events {
            if !rng.chance(AIMED_SHARE) {
                continue;
            }
            match &mut event.fault {
                Fault::Blocked { servers, .. } | Fault::Agents { servers, .. }
                    if servers.len() <= holders.len() =>
                {
                    let indices = rng.sample(holders.len(), servers.len());
                    *servers = indices.into_iter().map(|index| holders[index]).collect();
                }
                Fault::Gossip { server, .. } | Fault::NoRoute { server, .. } => {
                    *server = holders[rng.index(holders.len())]
                }
                _ => {}
            }
        }
        self
    }
}

impl Site {
    /// Returns a line about the servers that have the pool with `index`, if its addresses are announced.
    pub(super) fn describe_holders(&self, index: usize) -> Option<String> {
        let pool = &self.pools[index];
        pool.holders?;
        let holders = (0..self.servers).filter(|&server| pool.is_on_server(server));
        let names = Vec::from_iter(holders.map(|server| format!("edge-{server}")));
        Some(format!(
            "The pool's addresses are announced on {}.",
            names.join(", ")
        ))
    }
}

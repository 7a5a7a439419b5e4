//! Shrinks an incident that violates the bound to a story that a person can follow.

use super::event::Fault;
use super::{Incident, Violation};
use crate::clock::SECOND_US;
use crate::trace::History;

/// The maximum number of smaller incidents that are tried.
const ATTEMPTS: usize = 60;

impl Incident {
    /// Returns the violation that is most worth fixing, which is one that the brake does not cause.
    fn main_violation(&self) -> Option<Violation> {
        let (outcome, _) = self.run(History::default());
        (outcome.violations.into_iter()).min_by_key(|it| it.is_due_to_brake)
    }

    /// Returns a smaller incident with a violation of the same cause, and that violation. Returns
    /// `None` if this incident keeps the bound.
    #[must_use]
    pub fn shrink(&self) -> Option<(Self, Violation)> {
        let mut smallest = (self.clone(), self.main_violation()?);
        let mut candidates = self.simplifications(&smallest.1);
        for _ in 0..ATTEMPTS {
            let Some(candidate) = candidates.pop() else {
                break;
            };
            let is_alike = |it: &Violation| it.is_due_to_brake == smallest.1.is_due_to_brake;
            if let Some(violation) = candidate.main_violation().filter(is_alike) {
                candidates = candidate.simplifications(&violation);
                smallest = (candidate, violation);
            }
        }
        Some(smallest)
    }

    /// Returns the incidents that are simpler by one step, with the greatest simplification last.
    fn simplifications(&self, violation: &Violation) -> Vec<Self> {
        let mut all = Vec::new();
        let mut add = |edit: &dyn Fn(&mut Self)| {
            let mut candidate = self.clone();
            edit(&mut candidate);
            all.extend((candidate != *self).then_some(candidate));
        };
        for index in 0..self.events.len() {
            add(&|it| {
                let event = &mut it.events[index];
                let half_us = (event.end_us - event.start_us) / 2 / SECOND_US * SECOND_US;
                event.end_us -= half_us;
            });
        }
        add(&|it| it.site.ipv6_networks = 0);
        add(&|it| {
            for pool in &mut it.site.pools {
                pool.holders = None;
            }
            for origin in &mut it.site.origins {
                origin.has_host_name = false;
            }
        });
        add(&|it| {
            it.site
                .pools
                .iter_mut()
                .for_each(|pool| pool.has_quota = false)
        });
        add(&Self::repair_background);
        add(&|it| it.keep_servers(it.site.servers.div_ceil(2)));
        add(&|it| it.keep_pools(|pool| pool == violation.pool || pool % 2 == 1));
        add(&|it| it.keep_pools(|pool| pool == violation.pool));
        for index in (0..self.events.len()).filter(|_| self.events.len() > 1) {
            add(&|it| drop(it.events.remove(index)));
        }
        all
    }

    fn keep_servers(&mut self, count: usize) {
        for holders in self
            .site
            .pools
            .iter_mut()
            .flat_map(|pool| &mut pool.holders)
        {
            let servers = (0..self.site.servers).filter(|server| *holders >> server & 1 == 1);
            *holders = servers.fold(0, |bits, server| bits | 1 << (server % count));
        }
        self.site.servers = count;
        for event in &mut self.events {
            match &mut event.fault {
                Fault::Blocked { servers, .. } | Fault::Agents { servers, .. } => {
                    servers.iter_mut().for_each(|server| *server %= count);
                    servers.sort_unstable();
                    servers.dedup();
                }
                Fault::Gossip { server, .. } | Fault::NoRoute { server, .. } => *server %= count,
                _ => {}
            }
        }
    }

    fn keep_pools(&mut self, is_kept: impl Fn(usize) -> bool) {
        let old = self.site.clone();
        (self.site.pools, self.site.origins) = (Vec::new(), Vec::new());
        let mut kept = Vec::new();
        for (_, pool) in old
            .pools
            .iter()
            .enumerate()
            .filter(|(index, _)| is_kept(*index))
        {
            kept.extend(pool.origins.clone());
            (self.site).add_pool(old.origins[pool.origins.clone()].to_vec(), pool.has_quota);
            if let Some(added) = self.site.pools.last_mut() {
                added.holders = pool.holders;
            }
        }
        for origins in self
            .events
            .iter_mut()
            .filter_map(|event| event.fault.origins_mut())
        {
            *origins = origins
                .iter()
                .filter_map(|old| kept.binary_search(old).ok())
                .collect();
        }
    }
}

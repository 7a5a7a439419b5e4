//! Learns each pool's servers from the health requests, and applies the pool rule to them.
//!
//! A request names one server, but panic mode depends on the whole pool. A pool therefore consists
//! of the servers that were recently requested with its name.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use watchfire_table::{Changes, PoolRule, Reader, Tracker, Usage};

use crate::limits::SERVE_SERVERS;
use crate::request::ServerId;

#[derive(Default)]
pub(crate) struct Pools {
    /// The pools, keyed by name. Servers that belong to no pool are stored under the empty name.
    by_name: HashMap<Vec<u8>, Pool>,
    servers: usize,
    /// The number of requests whose server was not tracked because [`SERVE_SERVERS`] servers
    /// already were.
    pub(crate) untracked_requests: u64,
}

#[derive(Default)]
struct Pool {
    members: HashMap<ServerId, Member>,
    tracker: Tracker,
    /// Whether `panic` and each member's `usage` were computed for the current members.
    is_evaluated: bool,
    panic: bool,
    has_usable_member: bool,
}

/// The result of the pool rule for one server.
pub(crate) struct Route {
    pub(crate) usage: Usage,
    pub(crate) panic: bool,
    /// Whether the pool has a server with [`Usage::Use`].
    pub(crate) has_better_server: bool,
}

struct Member {
    last_request: Instant,
    is_matched: bool,
    usage: Usage,
}

impl Pools {
    /// Records a health request for `server`. Returns `true` if all servers of its pool can be
    /// assumed to be known.
    ///
    /// That holds from the second request for `server`, because the proxy has by then checked the
    /// other servers too. Any earlier, a single Down server could look like a whole pool and
    /// trigger panic mode.
    pub(crate) fn record_request(
        &mut self,
        server: &ServerId,
        is_matched: bool,
        now: Instant,
    ) -> bool {
        let pool = self.by_name.get_mut(&server.pool);
        if let Some(member) = pool.and_then(|pool| pool.members.get_mut(server)) {
            (member.last_request, member.is_matched) = (now, is_matched);
            return !server.pool.is_empty();
        }
        if self.servers >= SERVE_SERVERS {
            self.untracked_requests += 1;
            return false;
        }
        let member = Member {
            last_request: now,
            is_matched,
            usage: Usage::Use,
        };
        let pool = self.by_name.entry(server.pool.clone()).or_default();
        pool.members.insert(server.clone(), member);
        pool.is_evaluated = false;
        self.servers += 1;
        false
    }

    /// Returns whether the proxy should use `server`, given the health of its whole pool.
    pub(crate) fn route(
        &mut self,
        server: &ServerId,
        table: &Reader,
        rule: &PoolRule,
        now_ns: u64,
    ) -> Option<Route> {
        let pool = self.by_name.get_mut(&server.pool)?;
        if !pool.is_evaluated {
            (pool.tracker).watch(0, pool.members.keys().map(ServerId::as_server));
        }
        if pool.tracker.poll(table, now_ns, drop) != Changes::None || !pool.is_evaluated {
            let servers = Vec::from_iter(pool.members.keys().map(ServerId::as_server));
            let mut usages = vec![Usage::Use; servers.len()];
            pool.panic = table.route_servers(&servers, now_ns, rule, &mut usages);
            pool.has_usable_member = usages.contains(&Usage::Use);
            pool.is_evaluated = true;
            for (member, usage) in pool.members.values_mut().zip(usages) {
                member.usage = usage;
            }
        }
        Some(Route {
            usage: pool.members.get(server)?.usage,
            panic: pool.panic,
            has_better_server: pool.has_usable_member,
        })
    }

    /// Removes the servers that were not requested within `max_age`, and discards cached results.
    pub(crate) fn expire(&mut self, max_age: Duration, now: Instant) {
        self.by_name.retain(|_, pool| {
            pool.is_evaluated = false;
            let members = &mut pool.members;
            members.retain(|_, it| now.duration_since(it.last_request) <= max_age);
            !members.is_empty()
        });
        self.servers = self.by_name.values().map(|pool| pool.members.len()).sum();
    }

    pub(crate) const fn server_count(&self) -> usize {
        self.servers
    }

    /// Returns the servers that matched no origin at their last request, in sorted order.
    pub(crate) fn unmatched(&self) -> Vec<&ServerId> {
        let members = self.by_name.values().flat_map(|pool| &pool.members);
        let unmatched = members.filter(|(_, member)| !member.is_matched);
        let mut servers: Vec<_> = unmatched.map(|(server, _)| server).collect();
        servers.sort_unstable();
        servers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_beyond_the_limit_are_counted_until_others_expire() {
        let server = |number: usize| ServerId {
            pool: b"shop".to_vec(),
            name: number.to_string().into_bytes(),
            ..ServerId::default()
        };
        let (mut pools, start, second) = (Pools::default(), Instant::now(), Duration::from_secs(1));
        for number in 0..=SERVE_SERVERS {
            assert!(!pools.record_request(&server(number), false, start));
        }
        assert!(!pools.record_request(&server(SERVE_SERVERS), false, start));
        assert_eq!(pools.untracked_requests, 2);
        assert_eq!(pools.unmatched().len(), SERVE_SERVERS);

        assert!(pools.record_request(&server(0), true, start + second));
        pools.expire(second, start + 2 * second);
        assert!(!pools.record_request(&server(SERVE_SERVERS), false, start + 2 * second));
        assert_eq!(pools.server_count(), 2);
        assert_eq!(pools.unmatched(), [&server(SERVE_SERVERS)]);
    }
}

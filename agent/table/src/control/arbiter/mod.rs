//! Decides whether a verdict or the proxy's own check controls a server. This module does no IO.
//!
//! An integration describes the servers of a pool as [`Candidate`]s, and applies the [`Ruling`] of each.
//! A decision adds its memory of each server, compares the results of both sides
//! (`trust.rs`), and then moves each server to its next state (`state.rs`). If Down verdicts empty a
//! pool, the proxy verifies them, with a growing gap.

mod candidate;
mod state;
#[cfg(test)]
mod tests;
mod trust;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

pub use self::candidate::{Candidate, Found};
use self::state::{Memory, Server, State, Supply};
use self::trust::Trust;
use crate::connection::link::Link;
use crate::limits::VERIFICATION_GAPS_MS;
use crate::storage::layout::hash_name;

/// The side that controls a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ruling {
    /// The proxy's own check runs and decides.
    #[default]
    Proxy,
    /// The verdict applies, and the proxy's own check pauses.
    Watchfire,
    /// The server is marked down, and the proxy's own check runs.
    Verify,
    /// The server is marked up, and the proxy's own check runs.
    Restore,
}

/// The remaining milliseconds of a timer, if it has started. Unlike deadlines, such timers give the
/// arbiter a finite number of states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Countdown(Option<u64>);

impl Countdown {
    fn or_start(self, length_ms: u32) -> Self {
        Self(self.0.or(Some(length_ms.into())))
    }

    fn advance(&mut self, elapsed_ms: u64) {
        self.0 = self.0.map(|left_ms| left_ms.saturating_sub(elapsed_ms));
    }

    fn has_expired(self) -> bool {
        self.0 == Some(0)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Pool {
    /// The servers by their ID, in ascending order.
    servers: Vec<(u64, Memory)>,
    /// The converted checks by their fingerprint.
    checks: BTreeMap<u64, Trust>,
    /// The number of verifications since the pool has last served for long.
    verifications: usize,
    /// The gap before the next verification, plus the longest gap. At 0, `verifications` is reset.
    reset_in_ms: u64,
    decided_ms: u64,
    is_seen: bool,
}

/// The state of all servers of one proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Arbiter {
    seed: u64,
    pools: BTreeMap<u64, Pool>,
    /// The tokens of the servers whose checks Watchfire may replace.
    agreed: BTreeSet<u64>,
    /// The sum of the tokens that were last saved.
    saved_sum: u64,
}

impl Arbiter {
    /// Creates an arbiter. `seed` determines the jitter, and should differ between proxies.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }

    /// Returns the arbiter of a later process that has restored this one's agreements.
    #[must_use]
    pub fn restarted(self) -> Self {
        Self {
            pools: BTreeMap::new(),
            ..self
        }
    }

    /// Records that the proxy has loaded its servers again, with their initial states.
    pub fn record_reload(&mut self) {
        for (_, memory) in self.pools.values_mut().flat_map(|pool| &mut pool.servers) {
            memory.has_evidence_since_load = false;
        }
    }

    /// Adopts the agreements of an earlier process, if `link` has just received them.
    pub fn restore(&mut self, link: &mut Link) {
        let text = link.recall("agreed").unwrap_or_default();
        for token in text
            .split(' ')
            .flat_map(|token| u64::from_str_radix(token, 16))
        {
            self.agreed.insert(token);
            self.saved_sum = self.saved_sum.wrapping_add(token);
        }
    }

    /// Passes the agreements to `link` if they have changed.
    pub fn save(&mut self, link: &mut Link) {
        let sum = self.agreed.iter().copied().fold(0, u64::wrapping_add);
        if link.is_settled() && std::mem::replace(&mut self.saved_sum, sum) != sum {
            let mut text = String::from(" ");
            for token in &self.agreed {
                let _ = write!(text, "{token:x} ");
            }
            link.remember("agreed", &text);
        }
    }

    /// Forgets the pools and servers that no decision has included since the last call.
    pub fn forget_unused(&mut self) {
        self.pools
            .retain(|_, pool| std::mem::take(&mut pool.is_seen));
        let servers = self.pools.values().flat_map(|pool| &pool.servers);
        let tokens = servers.map(|(_, memory)| memory.token);
        self.agreed = tokens.filter(|token| self.agreed.contains(token)).collect();
    }

    /// Sets the ruling of each of the `servers` of `pool`. `is_serving` means that the pool has a
    /// usable primary server regardless of them.
    ///
    /// Returns the time at which to decide again even if the table does not change. That is `now_ms`
    /// while a decision waits for the proxy's results, which the caller should then poll.
    pub fn decide(
        &mut self,
        pool: &[u8],
        servers: &mut [Candidate],
        is_serving: bool,
        now_ms: u64,
    ) -> Option<u64> {
        let key = hash_name(self.seed, pool);
        let pool = self.pools.entry(key).or_default();
        pool.is_seen = true;
        let elapsed_ms = now_ms.saturating_sub(std::mem::replace(&mut pool.decided_ms, now_ms));
        pool.reset_in_ms = pool.reset_in_ms.saturating_sub(elapsed_ms);
        if pool.reset_in_ms == 0 {
            pool.verifications = 0;
        }
        let inherited = servers.iter().filter(|server| server.check.is_agreed);
        self.agreed.extend(inherited.map(Candidate::token));
        let permits_differences = trust::permits_differences(servers, &self.agreed);
        let mut servers = Vec::from_iter(servers.iter_mut().map(|facts| {
            let memory = pool.find_memory(facts.id);
            Server::recall(facts, memory, permits_differences, elapsed_ms)
        }));
        pool.update_trust(&mut servers, &mut self.agreed, elapsed_ms);

        let next = |server: &Server, supply| server.memory.state.next(server, supply);
        let serves = |server: &Server| {
            server.facts.is_primary && next(server, Supply::Serving).serves(server)
        };
        let serves_safely = |server: &Server| server.facts.verdict != Some(false) && serves(server);
        let is_verifiable = |server: &Server| {
            let is_down = matches!(next(server, Supply::Empty), State::Down | State::Verifying);
            is_down && !server.may_differ()
        };
        if !is_serving && !servers.iter().any(serves_safely) {
            for server in &mut servers {
                server.facts.is_needed = true;
            }
        }
        let mut supply = Supply::Serving;
        let mut due_ms = None;
        if !is_serving && !servers.iter().any(serves) {
            supply = Supply::Empty;
            if servers.iter().any(is_verifiable) {
                if pool.start_verification_if_due(key) {
                    supply = Supply::Doubted;
                }
                due_ms = Some(now_ms + pool.verification_in_ms());
            }
        }
        pool.servers.clear();
        for server in &mut servers {
            server.conclude(next(server, supply));
            if server.memory.state.is_waiting(server) {
                due_ms = Some(now_ms);
            }
            pool.servers.push((server.facts.id, server.memory));
        }
        pool.servers.sort_unstable_by_key(|(id, _)| *id);
        due_ms
    }
}

const LONGEST_GAP_MS: u64 = VERIFICATION_GAPS_MS[VERIFICATION_GAPS_MS.len() - 1];

impl Pool {
    /// Returns the memory of the server `id` from the previous decision.
    fn find_memory(&self, id: u64) -> Memory {
        let index = self.servers.binary_search_by_key(&id, |(id, _)| *id);
        index.map(|index| self.servers[index].1).unwrap_or_default()
    }

    fn update_trust(
        &mut self,
        servers: &mut [Server],
        agreed: &mut BTreeSet<u64>,
        elapsed_ms: u64,
    ) {
        let fingerprint = |server: &Server| server.facts.check.fingerprint;
        let mut converted = Vec::from_iter(
            servers
                .iter_mut()
                .filter(|server| server.facts.is_converted),
        );
        converted.sort_by_key(|server| fingerprint(server));
        let known = std::mem::take(&mut self.checks);
        for group in converted.chunk_by_mut(|a, b| fingerprint(a) == fingerprint(b)) {
            let fingerprint = fingerprint(group[0]);
            let mut trust = known.get(&fingerprint).copied().unwrap_or_default();
            trust.update(group, agreed, elapsed_ms);
            self.checks.insert(fingerprint, trust);
        }
    }

    const fn verification_in_ms(&self) -> u64 {
        self.reset_in_ms.saturating_sub(LONGEST_GAP_MS)
    }

    /// Returns `true` if the proxy must now verify the verdicts that leave the pool empty.
    fn start_verification_if_due(&mut self, seed: u64) -> bool {
        if self.verification_in_ms() > 0 {
            return false;
        }
        let random = hash_name(seed, &self.verifications.to_le_bytes());
        let gap_ms = *VERIFICATION_GAPS_MS
            .get(self.verifications)
            .unwrap_or(&LONGEST_GAP_MS);
        self.reset_in_ms = gap_ms - random % (gap_ms / 5) + LONGEST_GAP_MS;
        self.verifications += 1;
        true
    }
}

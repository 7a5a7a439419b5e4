//! Decides whether a verdict or the proxy's own check controls a server. This module does no IO.
//!
//! A converted check can be wrong, so it must earn its authority:
//!
//! - It replaces a server's check after both sides have passed it, on that server or on another one
//!   of the pool, and while the results for the server agree.
//! - If its Down verdicts empty a pool, the proxy verifies them, with a growing gap.
//! - If the results differ for longer than Watchfire's probes need to change a verdict, the check is
//!   disputed. Its servers belong to the proxy until the results agree again.

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};
use std::fmt::Write as _;

use crate::layout::hash_name;
use crate::limits::VERIFICATION_GAPS_MS;
use crate::link::{ConvertedCheck, Link};
use crate::{Flags, ServerMatch, TableVerdict};

/// The side that controls a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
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

/// A server that has its own check and a converted origin.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Candidate {
    /// A hash of the names of the pool and of the server.
    id: u64,
    check: ConvertedCheck,
    /// Whether the origin is Up, or `None` without a current verdict or under an override.
    pub verdict: Option<bool>,
    /// Whether the verdict may come from an earlier version of the check.
    is_carried: bool,
    /// Whether the proxy's last probe passed, or `None` if it has sent none since its check resumed.
    pub own_result: Option<bool>,
    /// Whether the server is up in the proxy.
    pub is_up: bool,
    /// Whether the proxy would balance requests to the server if it were up, unlike a backup.
    pub is_primary: bool,
    /// The decision of [`Arbiter::decide`].
    pub ruling: Ruling,
    /// Whether that call found the server's check disputed, and its results different.
    pub is_disputed: bool,
}

impl Candidate {
    /// Describes the server `name`, which includes its pool and has matched `found`. Returns `None` if
    /// the origin was not converted.
    #[must_use]
    pub fn new(link: &Link, name: &[u8], found: &ServerMatch) -> Option<Self> {
        let check = link.converted_check(found.origin.as_bytes())?;
        let is_current = found.lookup.freshness().fresh && !found.is_unverified;
        let entry = found.lookup.entry().filter(|entry| {
            is_current
                && !entry.flags.contains(Flags::FORCED)
                && entry.verdict != TableVerdict::Unknown
        });
        Some(Self {
            id: hash_name(0, name),
            check,
            verdict: entry.map(|entry| entry.verdict == TableVerdict::Up),
            is_carried: !link.is_settled()
                || entry.is_some_and(|entry| entry.flags.contains(Flags::CARRIED)),
            is_primary: true,
            ..Self::default()
        })
    }

    /// Makes the server share agreements and disputes with the pool's other servers in `group`, although
    /// their checks differ.
    pub(crate) fn join_group(&mut self, group: u64) {
        self.id = self.token();
        self.check.fingerprint = group;
    }

    /// Returns the server's converted check.
    #[must_use]
    pub const fn check(&self) -> &ConvertedCheck {
        &self.check
    }

    /// Returns the value that records an agreement on this server and this version of its check.
    fn token(&self) -> u64 {
        hash_name(self.id, &self.check.fingerprint.to_le_bytes())
    }

    /// Returns the verdict, if it is known to come from the loaded check.
    fn measured(&self) -> Option<bool> {
        self.verdict
            .filter(|_| !self.is_carried && !self.check.is_unconfirmed)
    }

    /// Returns Watchfire's result and the proxy's, if they can be compared.
    fn results(&self) -> Option<(bool, bool)> {
        self.measured()
            .zip(self.own_result)
            .filter(|_| !self.check.is_adjusted)
    }

    /// Returns whether the server is out of service, so that no result can be expected.
    fn is_idle(&self) -> bool {
        !self.is_primary && self.verdict.is_none()
    }

    fn agrees(&self) -> Option<bool> {
        self.results().map(|(ours, own)| ours == own)
    }
}

#[derive(Debug, Default)]
struct ServerState {
    token: u64,
    /// The time since which the results have differed.
    differs_since_ms: Option<u64>,
    /// Whether the last comparison showed a difference, even if there is no result now.
    objects: bool,
    /// Whether both sides fail a check that has never passed.
    fails_on_both: bool,
    is_verifying: bool,
    /// Whether a verdict has marked the server down, and it has not been up since.
    is_held_down: bool,
    /// Whether the proxy's own check has failed since then.
    has_failed: bool,
    /// Whether the check that marked the server down is no longer known to be loaded.
    is_down_outdated: bool,
    /// Whether the server was marked up without a result, so that its first failure is decisive.
    is_on_probation: bool,
    is_seen: bool,
}

/// The state of one check within a pool.
#[derive(Debug, Default)]
struct CheckState {
    /// The time at which the check first passed on both sides, while it has replaced no server's.
    passed_ms: Option<u64>,
    has_differed: bool,
    is_disputed: bool,
    was_disputed: bool,
    /// The time since which all results of a disputed check have agreed.
    agrees_since_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct PoolState {
    checks: HashMap<u64, CheckState>,
    verifications: usize,
    next_verification_ms: u64,
    is_seen: bool,
}

/// The agreements and disputes of one proxy.
#[derive(Debug, Default)]
pub struct Arbiter {
    seed: u64,
    pools: HashMap<u64, PoolState>,
    servers: HashMap<u64, ServerState>,
    /// The tokens of the servers whose checks Watchfire may replace.
    agreed: BTreeSet<u64>,
    has_unsaved_changes: bool,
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

    /// Adopts the agreements of an earlier process, if `link` has just received them.
    pub fn restore(&mut self, link: &mut Link) {
        let text = link.recall("agreed").unwrap_or_default();
        self.agreed.extend(
            text.split(' ')
                .flat_map(|token| u64::from_str_radix(token, 16)),
        );
    }

    /// Passes the agreements to `link` if they have changed.
    pub fn save(&mut self, link: &mut Link) {
        if link.is_settled() && std::mem::take(&mut self.has_unsaved_changes) {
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
        self.servers
            .retain(|_, server| std::mem::take(&mut server.is_seen));
        let tokens = self.servers.values().map(|server| server.token);
        let used = BTreeSet::from_iter(tokens.filter(|token| self.agreed.contains(token)));
        self.has_unsaved_changes |= used.len() != self.agreed.len();
        self.agreed = used;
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
        let mut pool = self.pools.remove(&key).unwrap_or_default();
        pool.is_seen = true;
        servers
            .iter()
            .for_each(|server| self.observe(server, now_ms));
        let mut sorted = Vec::from_iter(&*servers);
        sorted.sort_by_key(|server| server.check.fingerprint);
        let mut known = std::mem::take(&mut pool.checks);
        for group in sorted.chunk_by(|a, b| a.check.fingerprint == b.check.fingerprint) {
            let fingerprint = group[0].check.fingerprint;
            let mut check = known.remove(&fingerprint).unwrap_or_default();
            self.update_dispute(&mut check, group, now_ms);
            self.update_agreements(&mut check, group, now_ms);
            pool.checks.insert(fingerprint, check);
        }

        let is_usable = |server: &Candidate| {
            let fails = self.servers[&server.id].fails_on_both;
            server.is_primary
                && self
                    .agreed_verdict(server)
                    .unwrap_or(server.is_up && !fails)
        };
        let is_empty = !is_serving && !servers.iter().any(is_usable);
        for server in &mut *servers {
            let check = &pool.checks[&server.check.fingerprint];
            let is_provisional =
                is_empty && !check.was_disputed && self.servers[&server.id].fails_on_both;
            server.ruling = match is_provisional || self.agreed_verdict(server).is_some() {
                true => Ruling::Watchfire,
                false => Ruling::Proxy,
            };
            server.is_disputed = check.is_disputed && self.servers[&server.id].objects;
        }
        let needs_verification = |server: &Candidate| {
            let is_down = server.ruling == Ruling::Watchfire && server.verdict == Some(false);
            is_down && !server.check.is_adjusted
        };
        let is_emptied = is_empty && servers.iter().any(needs_verification);
        let starts = is_emptied && pool.start_verification_if_due(key, now_ms);
        let mut is_waiting = false;
        for server in servers {
            let state = self.servers.entry(server.id).or_default();
            // The first restored server must not end the verification of the others.
            state.is_verifying = (state.is_verifying || starts)
                && needs_verification(server)
                && server.own_result.is_none();
            server.ruling = state.refine(server, is_empty);
            let is_pending = server.measured().is_some()
                || state.is_held_down && !state.has_failed
                || state.is_on_probation;
            is_waiting |= server.ruling != Ruling::Watchfire && is_pending;
        }
        let due_ms = is_waiting
            .then_some(now_ms)
            .or(is_emptied.then_some(pool.next_verification_ms));
        self.pools.insert(key, pool);
        due_ms
    }

    /// Returns the verdict of `server`, if it may replace the proxy's check.
    fn agreed_verdict(&self, server: &Candidate) -> Option<bool> {
        let state = &self.servers[&server.id];
        let applies = self.agreed.contains(&state.token) && !state.objects;
        server
            .verdict
            .filter(|_| applies && !server.check.is_unconfirmed)
    }

    fn observe(&mut self, server: &Candidate, now_ms: u64) {
        let state = self.servers.entry(server.id).or_default();
        if state.token != server.token() {
            self.has_unsaved_changes |= self.agreed.remove(&state.token);
            *state = ServerState {
                token: server.token(),
                is_held_down: state.is_held_down,
                is_down_outdated: true,
                ..ServerState::default()
            };
        }
        state.is_seen = true;
        state.is_down_outdated |= server.check.is_unconfirmed;
        state.has_failed |= server.own_result == Some(false);
        state.fails_on_both &= server.verdict == Some(false) && !server.check.is_unconfirmed;
        if server.verdict.is_none() {
            state.differs_since_ms = None;
            state.objects &= !server.is_idle();
        }
        if let Some((ours, own)) = server.results() {
            state.objects = ours != own;
            state.differs_since_ms = state
                .objects
                .then(|| state.differs_since_ms.unwrap_or(now_ms));
            state.fails_on_both = !ours && !own;
        }
    }

    fn update_dispute(&mut self, check: &mut CheckState, group: &[&Candidate], now_ms: u64) {
        let differs_for_long = |server: &&Candidate| {
            let delay_ms = match server.results() {
                Some((false, true)) => server.check.rise_ms,
                Some((true, false)) => server.check.fall_ms,
                _ => return false,
            };
            let since_ms = self.servers[&server.id].differs_since_ms;
            since_ms.is_some_and(|since_ms| now_ms >= since_ms + u64::from(delay_ms))
        };
        if group.iter().any(differs_for_long) {
            *check = CheckState {
                is_disputed: true,
                was_disputed: true,
                ..CheckState::default()
            };
            for server in group {
                self.has_unsaved_changes |= self.agreed.remove(&server.token());
            }
        }
        let differs = group.iter().any(|server| self.servers[&server.id].objects);
        if check.is_disputed {
            // During a failover, a role check can pass on two servers for a moment.
            check.agrees_since_ms = (!differs).then(|| check.agrees_since_ms.unwrap_or(now_ms));
            let hold_ms = u64::from(group[0].check.fall_ms);
            check.is_disputed = check
                .agrees_since_ms
                .is_none_or(|since_ms| now_ms < since_ms + hold_ms);
        } else {
            // Only a verdict that is too lenient can hide behind an agreement on another server.
            check.has_differed |= group
                .iter()
                .any(|server| server.results() == Some((true, false)));
        }
    }

    fn update_agreements(&mut self, check: &mut CheckState, group: &[&Candidate], now_ms: u64) {
        if check.is_disputed {
            return;
        }
        let mut is_proven = group
            .iter()
            .any(|server| self.agreed.contains(&server.token()));
        if !is_proven
            && group
                .iter()
                .any(|server| server.results() == Some((true, true)))
        {
            // A dispute about another server must have time to arise first.
            let times = group[0].check;
            let wait_ms = u64::from(times.interval_ms) + u64::from(times.fall_ms);
            let is_complete = group
                .iter()
                .all(|server| server.agrees() == Some(true) || server.is_idle());
            is_proven = is_complete && !check.has_differed
                || now_ms >= *check.passed_ms.get_or_insert(now_ms) + wait_ms;
        }
        for server in group {
            let is_exempt = server.check.is_adjusted && server.measured().is_some();
            if is_exempt || is_proven && server.agrees() == Some(true) {
                self.has_unsaved_changes |= self.agreed.insert(server.token());
            }
        }
    }
}

impl PoolState {
    /// Returns `true` if the proxy must now verify the verdicts that leave the pool empty.
    fn start_verification_if_due(&mut self, seed: u64, now_ms: u64) -> bool {
        let [.., longest_ms] = VERIFICATION_GAPS_MS;
        if now_ms > self.next_verification_ms + longest_ms {
            self.verifications = 0;
        }
        if now_ms < self.next_verification_ms {
            return false;
        }
        let gap_ms = *VERIFICATION_GAPS_MS
            .get(self.verifications)
            .unwrap_or(&longest_ms);
        let jitter_ms = hash_name(seed, &now_ms.to_le_bytes()) % (gap_ms / 5);
        self.next_verification_ms = now_ms + gap_ms - jitter_ms;
        self.verifications += 1;
        true
    }
}

impl ServerState {
    /// Returns the final ruling for `server`, whose present one only selects the side.
    fn refine(&mut self, server: &Candidate, is_pool_empty: bool) -> Ruling {
        if server.ruling == Ruling::Watchfire {
            self.is_held_down = server.verdict == Some(false);
            self.has_failed &= self.is_held_down;
            self.is_down_outdated = false;
            self.is_on_probation = false;
            return if self.is_verifying {
                Ruling::Verify
            } else {
                Ruling::Watchfire
            };
        }
        if server.own_result.is_some()
            && std::mem::take(&mut self.is_on_probation)
            && self.has_failed
        {
            return Ruling::Verify;
        }
        self.is_held_down &= !server.is_up;
        // If the proxy has seen the failure too, its own threshold decides about the recovery.
        let restores = self.is_held_down
            && match server.own_result {
                Some(passed) => passed && (!self.has_failed || server.is_disputed),
                None => self.is_down_outdated && is_pool_empty,
            };
        if !restores {
            return Ruling::Proxy;
        }
        self.has_failed = false;
        self.is_on_probation = server.own_result.is_none();
        Ruling::Restore
    }
}

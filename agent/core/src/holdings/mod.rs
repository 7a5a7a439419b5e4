//! Tracks which of this node's checks each other member has configured.
//!
//! Each member advertises the hash of its set of checks ([`Profile::checks`]). Equal hashes mean
//! equal sets, and hash 0 means the empty set. This node remembers the content of its own recent
//! sets. It resolves any other hash once, by querying one of the members that advertise it. The
//! request carries the hash of each bucket, and the replies list the checks in the buckets that
//! differ.
//!
//! Until a member's set is resolved, the member is assumed to have every check, so a missing reply
//! never excludes it. No requests are sent while all hashes are equal.
//!
//! A resolved set is stored as its difference from this node's current set, and is updated whenever
//! that set changes.
//!
//! [`Profile::checks`]: watchfire_wire::message::swim::Profile::checks

mod set;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::hash::BuildHasherDefault;

use watchfire_wire::message::replica::Replica;
use watchfire_wire::timing::{Backoff, TokenBucket};
use watchfire_wire::{CheckId, NodeId, Time};

use self::set::{OwnSet, bucket_index};
use crate::hasher::CheckHasher;
use crate::limits::{
    SET_ANSWERS_BURST, SET_ANSWERS_PER_S, SET_BUCKETS, SET_CHANGES_WITHIN, SETS_OWN, SETS_PREFIXES,
    SETS_REQUESTED,
};

/// The delay from a change of this node's set until its new hash is advertised. Further changes
/// within the delay are batched.
const ADVERTISE_DELAY: Duration = Duration::from_millis(150);

/// The time that this node waits, after a member advertises an unknown hash of its checks, before
/// it requests that member's list of checks.
const QUERY_DELAY: Duration = Duration::from_millis(300);

/// The delay between a partial reply and the request for the next part of the same set.
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

/// The timeouts of successive requests for a member's set of checks.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));

/// Tracks this node's set of configured checks, and how each other member's set differs from it.
#[derive(Clone, Debug)]
pub struct Holdings {
    me: NodeId,
    own: OwnSet,
    /// The set hash that this node currently advertises. It is updated at `advertise_at`.
    advertised: u64,
    advertise_at: Time,
    /// The deadline for the next batch of a configuration change that is in progress. Until the
    /// change is complete, this node neither advertises a new hash nor sends requests.
    changing_until: Time,
    /// The set hash that each other live member advertises.
    members: BTreeMap<NodeId, u64>,
    /// The number of other live members whose hash differs from that of this node's current set.
    differing_members: usize,
    /// Whether all members' sets have become identical since the last `take_became_identical`.
    became_identical: bool,
    known: BTreeMap<u64, Difference>,
    /// The hashes in `known` that belong to this node's own previous sets, oldest first.
    own_previous: VecDeque<u64>,
    queries: BTreeMap<u64, SetQuery>,
    answers: TokenBucket,
    /// The hashes of the known check sets that a member has newly adopted. The checks that such a
    /// set lacks must be ranked again. Many members adopt the same set at once, so this work is
    /// tracked per set and not per member.
    moved: BTreeSet<u64>,
    all_moved: bool,
    out: Vec<(NodeId, Replica)>,
    pub(crate) counters: HoldingsCounters,
}

crate::counters::counters! {
    /// Counts the requests and replies about members' sets of configured checks since the start.
    pub struct HoldingsCounters as "" {
        /// Requests sent to find out which checks a member with a different configuration has.
        pub questions: u64 as "set_questions",
        /// Replies sent to members that requested this agent's set of configured checks.
        pub answers: u64 as "set_answers",
        /// Requests for this agent's set of configured checks that were dropped by the rate limit.
        pub answers_withheld: u64 as "set_answers_withheld",
        /// Lists of another member's configured checks that this agent requested and received.
        pub resolved: u64 as "sets_resolved",
        /// Lists of another member's configured checks that were discarded because they differ too
        /// much from this agent's list. Such a member is assumed to have every check.
        pub given_up: u64 as "sets_given_up",
    }
}

/// The difference between a member's set of checks and this node's current set, as check ID
/// prefixes.
#[derive(Clone, Debug, Default)]
struct Difference {
    lacks: Prefixes,
    extra: Prefixes,
}

type Prefixes = HashSet<u64, BuildHasherDefault<CheckHasher>>;

impl Difference {
    fn len(&self) -> usize {
        self.lacks.len() + self.extra.len()
    }

    fn on_own_check_added(&mut self, prefix: u64) {
        if !self.extra.remove(&prefix) {
            self.lacks.insert(prefix);
        }
    }

    fn on_own_check_removed(&mut self, prefix: u64) {
        if !self.lacks.remove(&prefix) {
            self.extra.insert(prefix);
        }
    }
}

/// The state of a query for the content of another member's set of checks.
#[derive(Clone, Debug)]
struct SetQuery {
    next: Time,
    tries: u32,
    /// The first check ID prefix that the replies have not covered yet.
    from: u64,
    /// The hash of this node's set when the query started. The query restarts if that set changes.
    base: u64,
    found: Difference,
}

impl Holdings {
    /// Creates the tracker for the node `me`, with no configured checks and no other members.
    #[must_use]
    pub(crate) fn new(me: NodeId) -> Self {
        Self {
            me,
            own: OwnSet::default(),
            advertised: 0,
            advertise_at: Time::NEVER,
            changing_until: Time::ZERO,
            members: BTreeMap::new(),
            differing_members: 0,
            became_identical: false,
            known: BTreeMap::new(),
            own_previous: VecDeque::new(),
            queries: BTreeMap::new(),
            answers: TokenBucket::new(SET_ANSWERS_PER_S, SET_ANSWERS_BURST),
            moved: BTreeSet::new(),
            all_moved: false,
            out: Vec::new(),
            counters: HoldingsCounters::default(),
        }
    }

    /// Returns the hash of this node's set of checks to advertise at `now`. After a change, returns
    /// the previous hash until the batching delay has passed.
    #[must_use]
    pub(crate) fn advertised_hash(&mut self, now: Time) -> u64 {
        if self.advertised != 0 && now < self.changing_until {
            return self.advertised;
        }
        // Advertise the first set immediately, because a node with hash 0 cannot own any check.
        if self.advertise_at <= now || self.advertised == 0 {
            self.advertised = self.own.hash();
            self.advertise_at = Time::NEVER;
        }
        self.advertised
    }

    /// Returns whether every live member has the same set of checks as this node.
    #[must_use]
    pub(crate) const fn are_all_sets_identical(&self) -> bool {
        self.differing_members == 0
    }

    /// Returns `false` if `node` is known not to have `check` configured, and `true` otherwise.
    /// `check` must be configured on this node.
    #[must_use]
    pub(crate) fn may_have_check(&self, node: NodeId, check: CheckId) -> bool {
        if node == self.me {
            return true;
        }
        let Some(&hash) = self.members.get(&node) else {
            return true;
        };
        if hash == 0 {
            return false;
        }
        self.known
            .get(&hash)
            .is_none_or(|set| !set.lacks.contains(&check.prefix()))
    }

    /// Returns whether `node` is known to have `check` configured. `check` must be configured on
    /// this node.
    #[must_use]
    pub(crate) fn is_known_to_have_check(&self, node: NodeId, check: CheckId) -> bool {
        let hash = self.members.get(&node).copied().unwrap_or(0);
        let known = hash == self.own.hash() || self.known.contains_key(&hash);
        known && self.may_have_check(node, check)
    }

    /// Returns the members whose sets are known to include `check`, which this node's set does not.
    pub(crate) fn members_listing(&self, check: CheckId) -> impl Iterator<Item = NodeId> {
        let sets = self
            .known
            .iter()
            .take_while(|_| !self.are_all_sets_identical());
        sets.filter(move |(_, set)| set.extra.contains(&check.prefix()))
            .flat_map(|(&listing, _)| self.members_with_set(listing))
    }

    fn members_with_set(&self, set: u64) -> impl Iterator<Item = NodeId> {
        let members = self.members.iter();
        members.filter_map(move |(&node, &hash)| (hash == set).then_some(node))
    }

    /// Returns whether a member has adopted a known set since the checks were last ranked.
    pub(crate) fn has_new_sets(&self) -> bool {
        !self.moved.is_empty()
    }

    /// Sets whether `more` batches will follow the next change of this node's checks. The new hash
    /// is not advertised while more batches are expected.
    pub(crate) fn set_more_changes_expected(&mut self, now: Time, more: bool) {
        self.changing_until = if more {
            now + SET_CHANGES_WITHIN
        } else {
            Time::ZERO
        };
    }

    /// Adds the checks in `add` to this node's set, and removes those in `remove`.
    pub(crate) fn update_own_checks(&mut self, now: Time, add: &[CheckId], remove: &[CheckId]) {
        let before = self.own.hash();
        // Remember the previous set only if it was advertised, which skips intermediate states.
        if before != 0 && before == self.advertised && !self.known.contains_key(&before) {
            self.known.insert(before, Difference::default());
            self.own_previous.push_back(before);
        }
        for &check in remove {
            if self.own.remove(check) {
                let prefix = check.prefix();
                self.known
                    .values_mut()
                    .for_each(|set| set.on_own_check_removed(prefix));
            }
        }
        for &check in add {
            if self.own.insert(check) {
                let prefix = check.prefix();
                self.known
                    .values_mut()
                    .for_each(|set| set.on_own_check_added(prefix));
            }
        }
        self.own.repack_after_bulk_insert(add.len());
        if self.own.hash() == before {
            return;
        }
        while self.own_previous.len() > SETS_OWN {
            self.own_previous
                .pop_front()
                .map(|hash| self.known.remove(&hash));
        }
        self.enforce_prefix_limit();
        self.advertise_at = self.advertise_at.min(now + ADVERTISE_DELAY);
        let own = self.own.hash();
        self.set_differing_members(self.members.values().filter(|&&hash| hash != own).count());
        self.schedule_unknown_set_queries(now);
    }

    /// Records the set `hash` that the live member `node` advertises, or removes the member if
    /// `hash` is `None`.
    pub(crate) fn set_member_hash(&mut self, now: Time, node: NodeId, hash: Option<u64>) {
        if node == self.me {
            return;
        }
        let before = match hash {
            Some(hash) => self.members.insert(node, hash),
            None => self.members.remove(&node),
        };
        if before == hash {
            return;
        }
        let differs = |hash: Option<u64>| usize::from(hash.is_some_and(|it| it != self.own.hash()));
        self.set_differing_members(self.differing_members + differs(hash) - differs(before));
        let Some(hash) = hash else { return };
        // A new member without checks changes no ranking. A member that loses all of its checks can
        // change the ranking of every check.
        self.all_moved |= hash == 0 && before.is_some();
        if self.known.contains_key(&hash) {
            self.moved.insert(hash);
        } else if hash != self.own.hash() && !self.queries.contains_key(&hash) {
            self.schedule_unknown_set_queries(now);
        }
    }

    /// Returns the checks that some member has been found to lack since the last call, so that they
    /// can be ranked again. Returns `None` if all checks must be ranked again.
    pub(crate) fn take_checks_to_rerank(&mut self) -> Option<Vec<CheckId>> {
        let moved = core::mem::take(&mut self.moved);
        if core::mem::take(&mut self.all_moved) {
            return None;
        }
        let sets = moved.iter().filter_map(|hash| self.known.get(hash));
        let lacks = sets.flat_map(|set| &set.lacks);
        let mut checks: Vec<CheckId> = lacks
            .filter_map(|&it| self.own.find_by_prefix(it))
            .collect();
        // Sort the checks so that the simulation stays deterministic.
        checks.sort_unstable();
        checks.dedup();
        Some(checks)
    }

    /// Returns whether all members' sets of checks have become identical since the last call.
    pub(crate) const fn take_became_identical(&mut self) -> bool {
        core::mem::replace(&mut self.became_identical, false)
    }

    /// Removes and returns the queued messages, each with its destination.
    pub(crate) fn take_outgoing_messages(&mut self) -> Vec<(NodeId, Replica)> {
        core::mem::take(&mut self.out)
    }

    /// Returns the time at which `tick` is due or a new hash must be advertised.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        let next_request = self.queries.values().map(|query| query.next).min();
        let next = next_request.unwrap_or(Time::NEVER).min(self.advertise_at);
        next.max(self.changing_until)
    }

    /// Queues the set requests that are due, and forgets the sets that no member advertises any
    /// more.
    pub(crate) fn tick(&mut self, now: Time) {
        if now < self.changing_until {
            return;
        }
        let advertised_hashes: BTreeSet<u64> = self.members.values().copied().collect();
        let own = self.own.hash();
        self.queries
            .retain(|hash, _| advertised_hashes.contains(hash) && *hash != own);
        let own_previous = &self.own_previous;
        self.known
            .retain(|hash, _| advertised_hashes.contains(hash) || own_previous.contains(hash));
        let due: Vec<u64> = self
            .queries
            .iter()
            .filter(|(_, query)| query.next <= now)
            .map(|(&hash, _)| hash)
            .collect();
        for hash in due {
            self.send_set_request(now, hash);
        }
    }

    fn send_set_request(&mut self, now: Time, set: u64) {
        let holders: Vec<NodeId> = self.members_with_set(set).collect();
        let base = self.own.hash();
        let Some(query) = self.queries.get_mut(&set) else {
            return;
        };
        if query.base != base {
            query.base = base;
            query.from = 0;
            query.found = Difference::default();
        }
        // Spread the requesters over the members that have the set, and rotate on each retry.
        let at = (self.me.0 as usize).wrapping_add(query.tries as usize) % holders.len().max(1);
        let Some(&holder) = holders.get(at) else {
            return;
        };
        query.next = now + RETRY_BACKOFF.delay(query.tries.min(8));
        query.tries += 1;
        let from = query.from;
        self.counters.questions += 1;
        let sums = self.own.bucket_sums().to_vec();
        self.out
            .push((holder, Replica::SetRequest { set, from, sums }));
    }

    /// Replies to a request from the member `by` for this node's `set`. The reply lists up to
    /// `max_prefixes` check ID prefixes, starting at `from`, from the buckets whose hashes differ
    /// from `sums`. The requester sends another request for the rest.
    pub(crate) fn on_set_request(
        &mut self,
        now: Time,
        by: NodeId,
        set: u64,
        from: u64,
        sums: &[u64],
        max_prefixes: usize,
    ) {
        // Ignore a request for a set that this node no longer has. The requester will receive the
        // new hash.
        if set != self.own.hash() || sums.len() != SET_BUCKETS {
            return;
        }
        if !self.answers.try_acquire(now) {
            self.counters.answers_withheld += 1;
            return;
        }
        let mut differ = 0_u64;
        for (bucket, (&theirs, &ours)) in sums.iter().zip(self.own.bucket_sums()).enumerate() {
            differ |= u64::from(theirs != ours) << bucket;
        }
        let mut prefixes = Vec::new();
        let mut last = u64::MAX;
        for number in bucket_index(from)..SET_BUCKETS {
            if differ & (1 << number) == 0 {
                continue;
            }
            let (low, high) = bucket_prefix_range(number);
            prefixes.extend(
                self.own
                    .prefixes_in_range(low.max(from), high)
                    .take(max_prefixes + 1 - prefixes.len()),
            );
            if prefixes.len() > max_prefixes {
                prefixes.truncate(max_prefixes);
                last = prefixes.last().copied().unwrap_or(from);
                break;
            }
        }
        self.counters.answers += 1;
        let part = Replica::SetPart {
            set,
            from,
            last,
            differ,
            prefixes,
        };
        self.out.push((by, part));
    }

    /// Handles a reply that describes `set` for the prefixes from `from` to `last` inclusive.
    /// `differ` is a bitmap of the buckets that differ, and `prefixes` lists the set's checks in
    /// those buckets.
    pub(crate) fn on_set_reply(
        &mut self,
        now: Time,
        set: u64,
        from: u64,
        last: u64,
        differ: u64,
        prefixes: &[u64],
    ) {
        let base = self.own.hash();
        let Some(query) = self.queries.get_mut(&set) else {
            return;
        };
        if query.base != base || query.from != from || last < from {
            return;
        }
        let theirs: BTreeSet<u64> = prefixes
            .iter()
            .copied()
            .filter(|&prefix| prefix >= from && prefix <= last)
            .collect();
        for number in bucket_index(from)..=bucket_index(last) {
            if differ & (1 << number) == 0 {
                continue;
            }
            let (low, high) = bucket_prefix_range(number);
            let ours = self.own.prefixes_in_range(low.max(from), high.min(last));
            query
                .found
                .lacks
                .extend(ours.filter(|prefix| !theirs.contains(prefix)));
        }
        let own = &self.own;
        let extra = theirs.into_iter().filter(|&prefix| !own.contains(prefix));
        query.found.extra.extend(extra);
        if query.found.len() > SETS_PREFIXES {
            query.next = Time::NEVER;
            query.found = Difference::default();
            self.counters.given_up += 1;
            return;
        }
        if last < u64::MAX {
            query.from = last + 1;
            query.tries = 0;
            query.next = now + REQUEST_INTERVAL;
            return;
        }
        if let Some(query) = self.queries.remove(&set) {
            self.moved.insert(set);
            self.known.insert(set, query.found);
            self.counters.resolved += 1;
            self.enforce_prefix_limit();
        }
    }

    fn set_differing_members(&mut self, differing_members: usize) {
        let before = core::mem::replace(&mut self.differing_members, differing_members);
        self.became_identical = differing_members == 0 && (self.became_identical || before > 0);
    }

    /// Schedules a query for each advertised hash whose set is unknown.
    fn schedule_unknown_set_queries(&mut self, now: Time) {
        let own = self.own.hash();
        for &hash in self.members.values() {
            let open = hash != 0 && hash != own && !self.known.contains_key(&hash);
            if open && self.queries.len() < SETS_REQUESTED && !self.queries.contains_key(&hash) {
                let query = SetQuery {
                    next: now + QUERY_DELAY,
                    tries: 0,
                    from: 0,
                    base: own,
                    found: Difference::default(),
                };
                self.queries.insert(hash, query);
            }
        }
    }

    /// Discards the stored sets that differ most, until the total number of prefixes is at most
    /// [`SETS_PREFIXES`].
    fn enforce_prefix_limit(&mut self) {
        while self.known.values().map(Difference::len).sum::<usize>() > SETS_PREFIXES {
            let most = self.known.iter().max_by_key(|(_, set)| set.len());
            let Some((&hash, _)) = most else { return };
            self.known.remove(&hash);
            self.own_previous
                .retain(|&own_previous| own_previous != hash);
            self.counters.given_up += 1;
        }
    }
}

/// Returns the first and the last check ID prefix of the bucket with index `number`.
const fn bucket_prefix_range(number: usize) -> (u64, u64) {
    let shift = u64::BITS - SET_BUCKETS.trailing_zeros();
    let low = (number as u64) << shift;
    (low, low | ((1 << shift) - 1))
}

#[cfg(test)]
mod tests;

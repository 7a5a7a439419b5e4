//! Stores and replicates operators' overrides, which the code calls *decisions*.
//!
//! Overrides are stored in a last-writer-wins [map](Map), keyed by the name of their target: an
//! origin, a member or the POP. The map is separate from the replication logs, so an override
//! outlives the agent that accepted it.
//!
//! A new override is pushed along the broadcast tree that replication also uses. The map's digest
//! is mixed into the digest on every ping, which detects lost pushes. Overrides cause no traffic
//! while all members agree.

mod map;
mod push;
mod repair;

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rkyv::rancor::Failure;
use watchfire_wire::limits::{AUTHOR_BYTES, REASON_BYTES};
use watchfire_wire::message::overrides::{
    ArchivedOverridesBody, Override as WireOverride, OverridesBody as Body,
};
use watchfire_wire::{Actor, Time};

pub use self::map::Map;
pub(crate) use self::map::MergeResult;
pub(crate) use self::push::OutgoingMessage;
use self::repair::Repair;
use crate::budget::Class;
use crate::io::{Action, Event, Output};
use crate::limits::{
    COUNTER_AHEAD_MS, EARLY_OVERRIDES, HOPS, NAMES_PER_OVERRIDE, OVERRIDE_BUCKETS,
    OVERRIDE_DATAGRAMS, OVERRIDE_DURATION_MAX,
};
use crate::mutations::Mutations;
pub use crate::override_record::{
    AcceptedOverride, Op, Override, OverrideError, OverrideId, OverrideRequest, POP,
    PersistedOverrides, member_key, member_name_from_key,
};
pub use crate::pop_clock::{MIN_CLOCKS, PopClock, Wall};
use crate::replica::output::Peer;
use crate::rng::Rng;

/// The minimum interval between two writes of received overrides to disk.
const PERSIST_INTERVAL: Duration = Duration::from_secs(1);

crate::counters::counters! {
    /// Counts the overrides that a node has accepted, received and dropped since it started.
    pub struct OverrideCounters as "overrides_" {
        /// Overrides and other operator commands that were submitted to this agent for replication
        /// to the POP.
        pub given: u64,
        /// Override records that this agent accepted from other agents, one for each affected name.
        pub heard: u64,
        /// Times that this agent compared its overrides with a peer's to repair differences.
        pub compared: u64,
        /// Overrides received from other agents that were dropped as invalid.
        pub refused: u64,
        /// Override records that were rejected or discarded because the limit on stored overrides
        /// was reached.
        pub forgotten: u64,
    }
}

/// An override that was accepted before this node had a trusted clock. Its timestamps are corrected
/// once POP time is known.
#[derive(Clone, Debug)]
struct EarlyOverride {
    record: Arc<Override>,
    names: Vec<Arc<str>>,
    given: Time,
}

/// One node's copy of the operators' overrides, and the state needed to replicate, expire and
/// persist them.
#[derive(Clone, Debug)]
pub struct Overrides {
    map: Map,
    pub(crate) clock: PopClock,
    pushes: push::OverridePushes,
    peers: Vec<Peer>,
    datagram_bytes: usize,
    repair: Repair,
    /// Whether the map has changed since it was last persisted.
    is_dirty: bool,
    next_persist: Time,
    version: u64,
    /// Whether the active overrides without an expiry time have been published to the caller.
    published_untimed: bool,
    /// Whether all active overrides have been published to the caller. This requires POP time if
    /// any of them has an expiry time.
    published_all: bool,
    /// The keys of the members whose overrides have changed since the last `take_member_changes`.
    members: Vec<Arc<str>>,
    early: Vec<EarlyOverride>,
    rng: Rng,
    /// The messages that are queued for other members.
    pub(crate) out: Vec<OutgoingMessage>,
    pub(crate) counters: OverrideCounters,
}

impl Overrides {
    /// Creates the state of a node that starts at `now`, from the persisted overrides `persisted` and
    /// the node's `own` wall clock.
    #[must_use]
    pub(crate) fn new(
        persisted: &PersistedOverrides,
        own: Wall,
        datagram_bytes: usize,
        mutations: Mutations,
        now: Time,
        rng: Rng,
    ) -> Self {
        let mut map = Map::new(mutations);
        map.observe_counter(persisted.counter);
        for (record, names) in &persisted.records {
            for name in names.iter().filter(|name| record.is_valid_target(name)) {
                map.merge_override(name, record, None);
            }
        }
        Self {
            clock: PopClock::new(own, now),
            pushes: push::OverridePushes::default(),
            peers: Vec::new(),
            datagram_bytes,
            repair: Repair::new(now),
            is_dirty: false,
            next_persist: now,
            version: 0,
            published_untimed: false,
            published_all: false,
            members: map
                .iter()
                .map(|(name, _, _)| Arc::clone(name))
                .filter(|name| member_name_from_key(name).is_some())
                .collect(),
            map,
            early: Vec::new(),
            rng,
            out: Vec::new(),
            counters: OverrideCounters::default(),
        }
    }

    /// Returns the map that holds the latest override for each target.
    #[must_use]
    pub const fn map(&self) -> &Map {
        &self.map
    }

    /// Returns this node's estimate of POP time, by which overrides expire.
    #[must_use]
    pub const fn clock(&self) -> &PopClock {
        &self.clock
    }

    /// Returns a hash of all stored overrides, or 0 if there are none.
    #[must_use]
    pub(crate) fn digest(&self) -> u64 {
        self.map.digest()
    }

    /// Returns a snapshot of the overrides for writing to disk.
    #[must_use]
    pub(crate) fn snapshot_for_disk(&self) -> PersistedOverrides {
        let by_record = group_by_record(self.map.iter().map(|(name, record, _)| (name, record)));
        PersistedOverrides {
            version: self.version,
            counter: self.map.max_counter(),
            records: by_record.into_iter().collect(),
        }
    }

    /// Returns the members whose overrides have changed or expired since the last call. Each entry
    /// has the member's key, its latest override and whether that override is active.
    pub(crate) fn take_member_changes(&mut self) -> Vec<(Arc<str>, Arc<Override>, bool)> {
        let changed = core::mem::take(&mut self.members);
        let with = |name: Arc<str>| {
            let (record, is_active) = self.map.latest_override(&name)?;
            Some((name, Arc::clone(record), is_active))
        };
        changed.into_iter().filter_map(with).collect()
    }

    /// Builds the message that notifies the member with map key `key` of the override `record`
    /// about it.
    #[must_use]
    pub(crate) fn build_member_notice(
        &self,
        key: &Arc<str>,
        record: &Arc<Override>,
    ) -> Option<Body> {
        let names = core::slice::from_ref(key);
        let bodies =
            push::pack_into_messages([(record, names)].into_iter(), HOPS, self.datagram_bytes);
        bodies.into_iter().next()
    }

    /// Sets the other live members. `peers` must be sorted by node ID.
    pub(crate) fn set_peers(&mut self, peers: Vec<Peer>) {
        self.peers = peers;
        let peers = &self.peers;
        let is_alive = |node| peers.binary_search_by_key(&node, |peer| peer.actor.node);
        self.clock
            .retain_live_members(|node| is_alive(node).is_ok());
    }

    /// Validates and applies an operator's override `request` on this node, whose agent instance is
    /// `me`. The override is then persisted and replicated.
    ///
    /// # Errors
    /// Returns an error if the request is invalid or the map is full. Nothing is changed in that
    /// case.
    pub(crate) fn apply_request(
        &mut self,
        now: Time,
        me: Actor,
        request: OverrideRequest,
        out: &mut VecDeque<Output>,
    ) -> Result<AcceptedOverride, OverrideError> {
        let OverrideRequest {
            op,
            mut names,
            duration_ms,
            author,
            reason,
        } = request;
        names.sort_unstable();
        names.dedup();
        if duration_ms.is_some_and(|lasts| Duration::from_millis(lasts) > OVERRIDE_DURATION_MAX) {
            return Err(OverrideError::DurationTooLong);
        }
        let pop_ms = self.clock.now_or_local_ms(now);
        let trusted_ms = self.clock.trusted_now_ms(now);
        let record = Override {
            id: OverrideId {
                counter: self.next_counter(trusted_ms),
                by: me,
            },
            op,
            at_ms: pop_ms,
            until_ms: duration_ms.map(|lasts| pop_ms.saturating_add(lasts)),
            author: truncate_to_printable(&author, AUTHOR_BYTES).into(),
            reason: reason.as_str().into(),
        };
        if names.is_empty() {
            return Err(OverrideError::NoTargets);
        }
        if names.len() > NAMES_PER_OVERRIDE {
            return Err(OverrideError::TooManyTargets(names.len()));
        }
        if let Some(name) = names.iter().find(|name| !record.is_valid_target(name)) {
            return Err(OverrideError::InvalidName(name.to_string()));
        }
        if reason.len() > REASON_BYTES {
            return Err(OverrideError::ReasonTooLong(reason.len()));
        }
        if reason.chars().any(char::is_control) {
            return Err(OverrideError::UnprintableReason);
        }
        if !self.map.has_room_for(names.iter()) {
            return Err(OverrideError::Full);
        }
        self.counters.given += 1;
        let record = Arc::new(record);
        if trusted_ms.is_none() && self.early.len() < EARLY_OVERRIDES {
            self.early.push(EarlyOverride {
                record: Arc::clone(&record),
                names: names.clone(),
                given: now,
            });
        }
        self.merge_and_forward(now, &record, names, 0, out);
        self.persist_overrides(now, out);
        Ok(AcceptedOverride {
            record,
            clocks: self.clock.source_clock_count().max(1),
            version: self.version,
        })
    }

    /// Returns the hybrid logical clock value for a new override. It exceeds every counter that
    /// this node has seen and is at least `pop_ms`. A new override thus also supersedes earlier
    /// ones that this node missed while offline, or lost in a crash.
    fn next_counter(&self, pop_ms: Option<u64>) -> u64 {
        let after = self.map.max_counter().saturating_add(1);
        after.max(pop_ms.unwrap_or(0))
    }

    /// Reissues the overrides that were accepted before POP time was known, with timestamps in POP
    /// time. Each gets a new ID above those of all such overrides.
    fn restamp_early_overrides(&mut self, now: Time, me: Actor, out: &mut VecDeque<Output>) {
        let counters = self.early.iter().map(|early| early.record.id.counter);
        let given = counters.max().unwrap_or(0);
        let mut last = given;
        for early in core::mem::take(&mut self.early) {
            let (record, names) = (early.record, early.names);
            let Some(at_ms) = self.clock.now_ms(early.given).filter(|ms| *ms > given) else {
                continue;
            };
            last = at_ms.max(last + 1);
            let lasts = |until: u64| until.saturating_sub(record.at_ms);
            let stamped = Override {
                id: OverrideId {
                    counter: last,
                    by: me,
                },
                at_ms,
                until_ms: record
                    .until_ms
                    .map(|until| at_ms.saturating_add(lasts(until))),
                ..Override::clone(&record)
            };
            self.merge_and_forward(now, &Arc::new(stamped), names, 0, out);
        }
    }

    /// Handles an override message from the live member `from`. The caller must have verified that
    /// it came from that member's address.
    pub(crate) fn handle_message(
        &mut self,
        now: Time,
        from: Peer,
        body: &ArchivedOverridesBody,
        out: &mut VecDeque<Output>,
    ) {
        match body {
            ArchivedOverridesBody::Digest { digest } => {
                if digest.to_native() != self.map.digest()
                    && self.repair.try_acquire_reply_permit(now)
                {
                    self.send_bucket_hashes(from, false);
                }
            }
            ArchivedOverridesBody::Compare { sums, answer } => {
                if sums.len() == OVERRIDE_BUCKETS {
                    let theirs = core::array::from_fn(|bucket| sums[bucket].to_native());
                    self.on_bucket_hashes_received(now, from, &theirs, *answer);
                }
            }
            ArchivedOverridesBody::Records { hops, records } => {
                let Ok(records) = rkyv::deserialize::<Vec<WireOverride>, Failure>(records) else {
                    return;
                };
                for wire_record in records {
                    self.on_override_received(now, &wire_record, *hops, out);
                }
            }
        }
    }

    /// Handles the state digest of the live member `from`; `equal` is whether it matches this
    /// node's. Starts a comparison of overrides if the digests have differed for long enough.
    pub(crate) fn on_peer_digest(&mut self, now: Time, from: Peer, equal: bool) {
        if self.repair.on_peer_digest(now, equal) {
            self.counters.compared += 1;
            let digest = self.map.digest();
            self.queue_message(Class::Pull, from.addr, Body::Digest { digest });
        }
    }

    /// Returns the time at which `tick` must be called next.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        let end = self.map.next_expiry_ms();
        let ends = end.map_or(Time::NEVER, |end| self.clock.to_monotonic_time(end));
        let waits = end.map_or(Time::NEVER, |_| self.clock.fallback_deadline());
        let keeps = if self.is_dirty {
            self.next_persist
        } else {
            Time::NEVER
        };
        self.pushes.next_timeout().min(ends).min(waits).min(keeps)
    }

    /// Expires, publishes, persists and pushes the overrides that are due. `others` is the number
    /// of other live members, or `None` while this node is still joining.
    pub(crate) fn tick(
        &mut self,
        now: Time,
        me: Actor,
        others: Option<usize>,
        out: &mut VecDeque<Output>,
    ) {
        self.clock.fall_back_to_available_clocks(now, others);
        if let Some(pop_ms) = self.clock.now_ms(now) {
            self.restamp_early_overrides(now, me, out);
            self.expire_overrides(pop_ms, out);
        }
        self.publish_initial_overrides(out);
        if self.is_dirty && now >= self.next_persist {
            self.persist_overrides(now, out);
        }
        if self.pushes.next_timeout() <= now {
            let bytes = self.datagram_bytes;
            let (peers, rng) = (&self.peers, &mut self.rng);
            self.pushes
                .send_due_pushes(now, me.node, peers, bytes, rng, &mut self.out);
        }
    }

    /// Validates and applies `wire_record`, an override received from a peer after `hops` hops.
    pub(crate) fn on_override_received(
        &mut self,
        now: Time,
        wire_record: &WireOverride,
        hops: u8,
        out: &mut VecDeque<Output>,
    ) {
        let bound = self
            .clock
            .now_or_local_ms(now)
            .saturating_add(COUNTER_AHEAD_MS);
        let plausible = wire_record.counter <= bound;
        let record = Override::from_wire(wire_record).filter(|_| plausible);
        let Some(record) = record.map(Arc::new) else {
            self.counters.refused += 1;
            return;
        };
        let names = wire_record.names.iter().map(String::as_str);
        let suits = |name: &&str| record.is_valid_target(name);
        let names: Vec<Arc<str>> = names.filter(suits).map(Into::into).collect();
        self.merge_and_forward(now, &record, names, hops, out);
    }

    /// Merges `record` into the map for each of `names`. Publishes the entries that changed, and
    /// queues them for forwarding.
    fn merge_and_forward(
        &mut self,
        now: Time,
        record: &Arc<Override>,
        names: Vec<Arc<str>>,
        hops: u8,
        out: &mut VecDeque<Output>,
    ) {
        let pop_ms = self.clock.now_ms(now);
        let mut taken = Vec::new();
        for name in names {
            match self.map.merge_override(&name, record, pop_ms) {
                MergeResult::Known => continue,
                MergeResult::Full => self.counters.forgotten += 1,
                MergeResult::Taken(gone) => {
                    self.counters.forgotten += u64::from(gone.is_some());
                    if let Some(gone) = gone {
                        self.publish_override(&gone, out);
                    }
                    self.publish_override(&name, out);
                    taken.push(name);
                }
            }
        }
        if taken.is_empty() {
            return;
        }
        self.is_dirty = true;
        self.version += 1;
        self.counters.heard += if hops > 0 { taken.len() as u64 } else { 0 };
        self.repair.expedite_next_comparison(now);
        // Do not report an override that has already ended if it arrives through a repair.
        if hops < HOPS || !record.is_inactive(pop_ms) {
            out.push_back(Output::Event(Event::OverrideSubmitted {
                record: Arc::clone(record),
                names: taken.clone(),
            }));
        }
        self.pushes.queue_push(now, record, taken, hops);
    }

    /// Publishes the active override for `name` to `out`, unless it has an expiry time and POP time
    /// is unknown. If `name` is a member's key, queues it for `take_member_changes` instead.
    fn publish_override(&mut self, name: &Arc<str>, out: &mut VecDeque<Output>) {
        if member_name_from_key(name).is_some() {
            self.members.push(Arc::clone(name));
            return;
        }
        let record = self.map.active_override(name).cloned();
        let timed = record
            .as_ref()
            .is_some_and(|record| record.until_ms.is_some());
        if timed && self.clock.source_clock_count() == 0 {
            // Without POP time, this node cannot determine whether the override has expired.
            self.published_all = false;
            return;
        }
        let name = Arc::clone(name);
        out.push_back(Output::Override { name, record });
    }

    /// Expires the overrides that end at or before `pop_ms`, and publishes the changes.
    fn expire_overrides(&mut self, pop_ms: u64, out: &mut VecDeque<Output>) {
        let ended = self.map.expire_overrides(pop_ms);
        for (name, _) in &ended {
            self.publish_override(name, out);
        }
        for (record, names) in group_by_record(ended.iter().map(|(name, record)| (name, record))) {
            out.push_back(Output::Event(Event::OverrideExpired { record, names }));
        }
    }

    /// Publishes all active overrides of origins and of the POP after startup. Overrides with an
    /// expiry time are published once POP time is known.
    fn publish_initial_overrides(&mut self, out: &mut VecDeque<Output>) {
        let unknown = self.clock.source_clock_count() == 0;
        let waits = unknown && self.map.next_expiry_ms().is_some();
        if self.published_all || waits && self.published_untimed {
            return;
        }
        let of_origins = |name: &Arc<str>| member_name_from_key(name).is_none();
        for (name, record, is_active) in self.map.iter().filter(|it| of_origins(it.0)) {
            let known = record.until_ms.is_none() || !unknown;
            if is_active && known {
                out.push_back(Output::Override {
                    name: Arc::clone(name),
                    record: Some(Arc::clone(record)),
                });
            }
        }
        self.published_untimed = true;
        if !waits {
            self.published_all = true;
            out.push_back(Output::OverridesSettled);
        }
    }

    fn persist_overrides(&mut self, now: Time, out: &mut VecDeque<Output>) {
        self.is_dirty = false;
        self.next_persist = now + PERSIST_INTERVAL;
        out.push_back(Action::PersistOverrides(Arc::new(self.snapshot_for_disk())).into());
    }

    fn queue_message(&mut self, class: Class, to: SocketAddr, body: Body) {
        self.out.push(OutgoingMessage { class, to, body });
    }

    pub(crate) const fn set_slowdown(&mut self, slowdown: u32) {
        self.repair.slowdown = slowdown;
    }

    fn send_bucket_hashes(&mut self, to: Peer, answer: bool) {
        let sums = self.map.bucket_hashes().to_vec();
        self.queue_message(Class::Pull, to.addr, Body::Compare { sums, answer });
    }

    /// Handles the bucket hashes `theirs` of the peer `from`, and sends it the overrides in the
    /// buckets that differ. Unless the message was itself an `answer`, also sends this node's
    /// bucket hashes.
    fn on_bucket_hashes_received(
        &mut self,
        now: Time,
        from: Peer,
        theirs: &[u64; OVERRIDE_BUCKETS],
        answer: bool,
    ) {
        let differs = |bucket: usize| theirs[bucket] != self.map.bucket_hashes()[bucket];
        if !(0..OVERRIDE_BUCKETS).any(differs) {
            return;
        }
        if !answer {
            if !self.repair.try_acquire_reply_permit(now) {
                return;
            }
            self.send_bucket_hashes(from, true);
        }
        let bytes = self.datagram_bytes;
        for body in pack_differing_buckets(&self.map, theirs, bytes, &mut self.rng) {
            self.queue_message(Class::Pull, from.addr, body);
        }
    }
}

/// Groups the target names in `entries` by their override.
fn group_by_record<'a>(
    entries: impl Iterator<Item = (&'a Arc<str>, &'a Arc<Override>)>,
) -> BTreeMap<Arc<Override>, Vec<Arc<str>>> {
    let mut by_record: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (name, record) in entries {
        let names = by_record.entry(Arc::clone(record)).or_default();
        names.push(Arc::clone(name));
    }
    by_record
}

/// Returns `text` without control characters, truncated to `max_bytes` bytes.
fn truncate_to_printable(text: &str, max_bytes: usize) -> String {
    let mut printed = text.replace(char::is_control, "");
    printed.truncate(printed.floor_char_boundary(max_bytes));
    printed
}

/// Packs the overrides of all buckets whose hashes differ from `theirs` into at most
/// [`OVERRIDE_DATAGRAMS`] messages. The starting point is random, so that repeated calls eventually
/// cover what does not fit.
fn pack_differing_buckets(
    map: &Map,
    theirs: &[u64; OVERRIDE_BUCKETS],
    datagram_bytes: usize,
    rng: &mut Rng,
) -> Vec<Body> {
    let first = rng.random_below(OVERRIDE_BUCKETS);
    let rank = |bucket: usize| (bucket + OVERRIDE_BUCKETS - first) % OVERRIDE_BUCKETS;
    let all = map
        .iter()
        .map(|(name, record, _)| (Map::bucket_index(name), name, record));
    let mut names: Vec<_> = all
        .filter(|(bucket, _, _)| theirs[*bucket] != map.bucket_hashes()[*bucket])
        .collect();
    names.sort_unstable_by_key(|(bucket, _, _)| rank(*bucket));
    // Each name takes at least 8 bytes, so more names than this cannot fit.
    names.truncate(OVERRIDE_DATAGRAMS * datagram_bytes / 8);
    let by_record = group_by_record(names.into_iter().map(|(_, name, record)| (name, record)));
    let all = by_record
        .iter()
        .map(|(record, names)| (record, names.as_slice()));
    let mut bodies = push::pack_into_messages(all, HOPS, datagram_bytes);
    let first = rng.random_below(bodies.len().max(1));
    bodies.rotate_left(first);
    bodies.truncate(OVERRIDE_DATAGRAMS);
    bodies
}

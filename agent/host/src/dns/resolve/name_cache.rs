//! A deprecated DNS cache that schedules lookups per host name. It remains for API compatibility;
//! the agent uses [`dns::Cache`](crate::dns::Cache).

// The deprecated type is implemented and tested here.
#![allow(deprecated)]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::HostName;
use watchfire_wire::Time;

use super::resolution::{
    NameChange, NameTenants, PersistedAddresses, QueryCounters, RETRY_DELAY_MAX, Resolution,
    ResolveConfig, keep_lowest_addresses,
};
use crate::dns::fair_queue::QuestionQueue;

/// The minimum interval between two lookups.
const PACE: Duration = Duration::from_millis(10);

/// The result of a DNS query for one address family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FamilyAnswer {
    /// The addresses and their TTL. The list is empty if the name has no such address or does not
    /// exist. Servers confuse those two cases (RFC 4074), so the other family's answer still
    /// applies.
    Answered(Vec<SocketAddr>, Duration),
    /// The query timed out or returned an error, with a description of the cause.
    Failed(Arc<str>),
}

impl FamilyAnswer {
    /// Merges `more`, the addresses of another SRV target of the same service, into this answer. If
    /// either query failed, the result is a failure, because the address list would be incomplete.
    #[doc(alias = "merge")]
    pub fn join(&mut self, more: Self) {
        match (&mut *self, more) {
            (Self::Answered(all, answer_ttl), Self::Answered(more, more_ttl)) => {
                all.extend(more);
                *answer_ttl = (*answer_ttl).min(more_ttl);
            }
            (Self::Answered(..), failed) => *self = failed,
            (Self::Failed(_), _) => {}
        }
    }
}

/// Resolves every wanted name, one lookup of both address families at a time.
#[deprecated(note = "use `dns::Cache`")]
#[derive(Debug)]
pub struct NameCache {
    config: ResolveConfig,
    names: BTreeMap<HostName, State>,
    /// The scheduled lookups and those in flight.
    queue: QuestionQueue<HostName>,
    next_query: Time,
    counters: QueryCounters,
    persisted: PersistedAddresses,
}

#[derive(Debug)]
struct State {
    tenant: Arc<str>,
    known: Resolution,
    /// The time of the next lookup, or `None` while a lookup is in flight.
    due: Option<Time>,
    /// The last TTL, which determines the retry delay after a failed lookup.
    ttl: Duration,
}

impl NameCache {
    /// Creates an empty cache.
    #[must_use]
    pub fn new(config: ResolveConfig) -> Self {
        Self {
            config,
            names: BTreeMap::new(),
            queue: QuestionQueue::default(),
            next_query: Time::ZERO,
            counters: QueryCounters::default(),
            persisted: PersistedAddresses::new(),
        }
    }

    /// Sets the addresses from a previous run, which are used until DNS answers arrive.
    #[doc(alias = "with_persisted_addresses")]
    #[must_use]
    pub fn remembering(mut self, persisted: PersistedAddresses) -> Self {
        self.persisted = persisted;
        self
    }

    /// Replaces the set of names to resolve with `wanted`. Names that remain keep their cached
    /// addresses.
    #[doc(alias = "set_names")]
    pub fn want(&mut self, now: Time, wanted: &NameTenants) {
        let kept = |name: &HostName, state: &State| wanted.get(name) == Some(&state.tenant);
        let other = self.names.iter().filter(|(name, state)| !kept(name, state));
        let other: Vec<_> = other.map(|(name, _)| name.clone()).collect();
        for name in other {
            let Some(mut state) = self.names.remove(&name) else {
                continue;
            };
            if let Some(due) = state.due {
                self.queue.unschedule(&state.tenant, due, name.clone());
            }
            // The name has moved to another tenant.
            if let Some(tenant) = wanted.get(&name) {
                state.tenant = Arc::clone(tenant);
                if let Some(due) = state.due {
                    self.queue.schedule(tenant, due, name.clone());
                }
                self.names.insert(name, state);
            }
        }
        for (name, tenant) in wanted {
            if !self.names.contains_key(name) {
                let state = State {
                    tenant: Arc::clone(tenant),
                    known: Resolution::from_persisted(self.persisted.remove(name)),
                    due: None,
                    ttl: Duration::ZERO,
                };
                self.names.insert(name.clone(), state);
                self.schedule_query(name, now);
            }
        }
    }

    /// Returns the next name to look up, if one is due and the rate and concurrency limits allow
    /// it.
    pub fn poll_query(&mut self, now: Time) -> Option<HostName> {
        if self.next_query > now {
            return None;
        }
        let name = self.queue.start_due_query(now)?;
        if let Some(state) = self.names.get_mut(&name) {
            state.due = None;
        }
        self.next_query = now + PACE;
        self.counters.queries += 1;
        Some(name)
    }

    /// Returns the earliest time at which [`poll_query`](Self::poll_query) may return a name.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        let due = self.queue.next_due();
        due.map_or(Time::NEVER, |due| due.max(self.next_query))
    }

    /// Returns the counters of queries and their results.
    #[doc(alias = "counters")]
    #[must_use]
    pub const fn asked(&self) -> QueryCounters {
        self.counters
    }

    /// Applies the IPv4 and IPv6 answers for `host_name`. Returns the new resolution if it is the first
    /// or has changed.
    #[doc(alias = "handle_answer")]
    pub fn answered(
        &mut self,
        now: Time,
        name: &HostName,
        v4: FamilyAnswer,
        v6: FamilyAnswer,
    ) -> Option<NameChange> {
        self.queue.finish_query(name);
        // Ignore the answer if the name was removed during the lookup, even if it was added again.
        let state = self.names.get_mut(name).filter(|it| it.due.is_none())?;
        let before = state.known.clone();
        let (ttl, found) = combine_families(&before.addresses, v4, v6);
        let known = &mut state.known;
        let delay = match found {
            LookupResult::Addresses(addresses) => {
                let (addresses, left_out) = keep_lowest_addresses(addresses);
                known.left_out = left_out;
                (known.missing, known.failing) = (None, None);
                if *addresses != *known.addresses {
                    self.counters.changed += u64::from(!known.addresses.is_empty());
                    known.addresses = addresses.into();
                    known.since = now;
                }
                state.ttl = ttl.clamp(self.config.ttl_min, self.config.ttl_max);
                state.ttl
            }
            LookupResult::Missing => {
                self.counters.missing += 1;
                known.failing = None;
                let since = *known.missing.get_or_insert(now);
                let over = now.since(since) >= self.config.missing_after;
                if over && !known.addresses.is_empty() {
                    known.addresses = Arc::default();
                    known.since = now;
                }
                ttl.clamp(
                    self.config.ttl_min,
                    self.config.ttl_max.min(RETRY_DELAY_MAX),
                )
            }
            LookupResult::Failed(why) => {
                self.counters.failed += 1;
                known.failing = Some(why);
                // Retry within one TTL, so that a new address is found soon after the resolver
                // recovers.
                state.ttl.clamp(
                    self.config.ttl_min,
                    self.config.ttl_max.min(RETRY_DELAY_MAX),
                )
            }
        };
        let known = state.known.clone();
        self.schedule_query(name, now + delay);
        (known != before || before == Resolution::default()).then(|| NameChange {
            name: name.clone(),
            known,
        })
    }

    fn schedule_query(&mut self, name: &HostName, at: Time) {
        if let Some(state) = self.names.get_mut(name) {
            state.due = Some(at);
            self.queue.schedule(&state.tenant, at, name.clone());
        }
    }
}

enum LookupResult {
    Addresses(Vec<SocketAddr>),
    Missing,
    Failed(Arc<str>),
}

/// Combines the IPv4 and IPv6 answers into a TTL and a result. An address family whose query failed
/// keeps its addresses from `before`, so that a partial answer does not change the address at which
/// a check is probed.
fn combine_families(
    before: &[SocketAddr],
    v4: FamilyAnswer,
    v6: FamilyAnswer,
) -> (Duration, LookupResult) {
    let mut addresses = Vec::new();
    let mut ttl = Duration::MAX;
    let mut failed = None;
    for (family, is_v4) in [(v4, true), (v6, false)] {
        match family {
            FamilyAnswer::Answered(found, answer_ttl) => {
                ttl = ttl.min(answer_ttl);
                addresses.extend(found);
            }
            FamilyAnswer::Failed(why) => {
                addresses.extend(before.iter().filter(|address| address.is_ipv4() == is_v4));
                failed.get_or_insert(why);
            }
        }
    }
    let found = match failed {
        Some(why) if ttl == Duration::MAX || addresses.is_empty() => LookupResult::Failed(why),
        _ if addresses.is_empty() => LookupResult::Missing,
        _ => LookupResult::Addresses(addresses),
    };
    (ttl, found)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::dns::resolve::{ADDRESSES, IN_FLIGHT};

    const SECOND: Duration = Duration::from_secs(1);
    const CONFIG: ResolveConfig = ResolveConfig {
        ttl_min: SECOND,
        ttl_max: Duration::from_secs(300),
        missing_after: Duration::from_secs(30),
    };

    fn host_name(text: &str) -> HostName {
        HostName::parse(text).unwrap()
    }

    fn at_second(seconds: u64) -> Time {
        Time::from_millis(1_000 * seconds)
    }

    fn answer_with(addresses: &[&str], ttl_s: u64) -> FamilyAnswer {
        let addresses = addresses
            .iter()
            .map(|text| SocketAddr::new(text.parse().unwrap(), 0));
        FamilyAnswer::Answered(addresses.collect(), Duration::from_secs(ttl_s))
    }

    fn failed_answer() -> FamilyAnswer {
        FamilyAnswer::Failed("timeout".into())
    }

    fn empty_answer() -> FamilyAnswer {
        FamilyAnswer::Answered(Vec::new(), Duration::MAX)
    }

    /// Assigns all `names` to the same tenant.
    fn names_of_one_tenant(names: impl IntoIterator<Item = HostName>) -> NameTenants {
        names.into_iter().map(|name| (name, "a".into())).collect()
    }

    fn cache_with_one_name() -> NameCache {
        let mut names = NameCache::new(CONFIG);
        names.want(at_second(0), &names_of_one_tenant([host_name("a.example")]));
        names
    }

    /// Answers the query that is due at `second`. Returns the name's addresses if its resolution
    /// changed.
    fn answer_due_query(
        names: &mut NameCache,
        second: u64,
        v4: FamilyAnswer,
        v6: FamilyAnswer,
    ) -> Option<Vec<String>> {
        let asked = names.poll_query(at_second(second)).expect("a query is due");
        let change = names.answered(at_second(second), &asked, v4, v6)?;
        Some(
            change
                .known
                .addresses
                .iter()
                .map(|address| address.ip().to_string())
                .collect(),
        )
    }

    /// Answers the due query with one A record and no AAAA record.
    fn answer_ipv4_only(
        names: &mut NameCache,
        second: u64,
        address: &str,
        ttl_s: u64,
    ) -> Option<Vec<String>> {
        let (v4, v6) = (answer_with(&[address], ttl_s), answer_with(&[], ttl_s));
        answer_due_query(names, second, v4, v6)
    }

    #[test]
    fn an_answer_is_cached_for_its_clamped_ttl() {
        for (ttl_s, next) in [(0, 1), (2, 2), (86_400, 300)] {
            let mut names = cache_with_one_name();
            let change = answer_due_query(
                &mut names,
                5,
                answer_with(&["192.0.2.1"], ttl_s),
                answer_with(&[], 900),
            );
            assert_eq!(change.unwrap(), ["192.0.2.1"]);
            assert_eq!(names.next_timeout(), at_second(5 + next));
            assert_eq!(names.poll_query(at_second(4 + next)), None);
            assert!(names.poll_query(at_second(5 + next)).is_some());
        }
    }

    #[test]
    fn the_order_of_records_does_not_matter() {
        let mut names = cache_with_one_name();
        let first = answer_due_query(
            &mut names,
            0,
            answer_with(&["192.0.2.9", "192.0.2.1"], 1),
            answer_with(&["::5"], 1),
        );
        assert_eq!(first.unwrap(), ["192.0.2.1", "192.0.2.9", "::5"]);
        let again = answer_with(&["192.0.2.1", "192.0.2.9", "192.0.2.9"], 1);
        assert_eq!(
            answer_due_query(&mut names, 1, again, answer_with(&["::5"], 1)),
            None
        );
        assert_eq!(names.asked().changed, 0);
        let other = answer_due_query(
            &mut names,
            2,
            answer_with(&["192.0.2.9"], 1),
            answer_with(&["::5"], 1),
        );
        assert_eq!(other.unwrap(), ["192.0.2.9", "::5"]);
        assert_eq!(names.asked().changed, 1);
    }

    #[test]
    fn a_failed_lookup_keeps_the_addresses_and_is_retried_within_a_ttl() {
        let mut names = cache_with_one_name();
        answer_ipv4_only(&mut names, 0, "192.0.2.1", 2);
        let change = answer_due_query(&mut names, 2, failed_answer(), failed_answer());
        assert_eq!(
            change.unwrap(),
            ["192.0.2.1"],
            "the first failure is reported"
        );
        for second in (4..3_600).step_by(2) {
            assert_eq!(
                answer_due_query(&mut names, second, failed_answer(), failed_answer()),
                None
            );
        }
        let change = answer_ipv4_only(&mut names, 3_600, "192.0.2.2", 2);
        assert_eq!(change.unwrap(), ["192.0.2.2"]);
    }

    #[test]
    fn a_failed_address_family_keeps_its_addresses() {
        let mut names = cache_with_one_name();
        answer_due_query(
            &mut names,
            0,
            answer_with(&["192.0.2.1"], 2),
            answer_with(&["2001:db8::1"], 2),
        );
        assert_eq!(
            answer_due_query(
                &mut names,
                2,
                answer_with(&["192.0.2.1"], 2),
                failed_answer()
            ),
            None
        );
        assert_eq!(
            answer_due_query(
                &mut names,
                4,
                failed_answer(),
                answer_with(&["2001:db8::1"], 2)
            ),
            None
        );
        // A failed family does not matter if the name never had an address of that family.
        let mut names = cache_with_one_name();
        let change = answer_due_query(
            &mut names,
            0,
            answer_with(&["192.0.2.1"], 2),
            failed_answer(),
        );
        assert_eq!(change.unwrap(), ["192.0.2.1"]);
        let mut names = cache_with_one_name();
        let asked = names.poll_query(at_second(0)).unwrap();
        let change = names
            .answered(at_second(0), &asked, answer_with(&[], 2), failed_answer())
            .unwrap();
        assert!(change.known.failing.is_some() && change.known.missing.is_none());
    }

    #[test]
    fn a_missing_name_keeps_its_addresses_until_missing_after() {
        let mut names = cache_with_one_name();
        answer_ipv4_only(&mut names, 0, "192.0.2.1", 2);
        let change = answer_due_query(&mut names, 2, empty_answer(), empty_answer());
        assert_eq!(
            change.unwrap(),
            ["192.0.2.1"],
            "the missing name is reported"
        );
        assert_eq!(
            answer_due_query(&mut names, 12, empty_answer(), empty_answer()),
            None
        );
        // A failed lookup in between does not affect the grace period.
        answer_due_query(&mut names, 22, failed_answer(), failed_answer());
        let change = answer_due_query(&mut names, 32, empty_answer(), empty_answer());
        assert!(change.unwrap().is_empty());
        let change = answer_ipv4_only(&mut names, 42, "192.0.2.1", 2);
        assert_eq!(change.unwrap(), ["192.0.2.1"]);
        // A name that never had an address gets no grace period.
        let mut names = cache_with_one_name();
        assert!(
            answer_due_query(&mut names, 0, empty_answer(), empty_answer())
                .unwrap()
                .is_empty()
        );
    }

    #[test]
    fn excess_addresses_are_dropped_and_counted() {
        let many: Vec<SocketAddr> = (0..10_000_u32)
            .map(|n| (std::net::Ipv4Addr::from_bits(0x0a00_0000 + n), 0).into())
            .collect();
        let mut names = cache_with_one_name();
        let asked = names.poll_query(at_second(0)).unwrap();
        let all = FamilyAnswer::Answered(many.into_iter().rev().collect(), SECOND);
        let known = names
            .answered(at_second(0), &asked, all, answer_with(&[], 1))
            .unwrap()
            .known;
        assert_eq!(known.addresses.len(), ADDRESSES);
        assert_eq!(known.left_out, 10_000 - ADDRESSES);
        assert_eq!(known.addresses[0].ip().to_string(), "10.0.0.0");
    }

    #[test]
    fn queries_are_paced_limited_and_sent_once_per_name() {
        let all: BTreeSet<_> = (0..1_000)
            .map(|n| host_name(&format!("n{n}.example")))
            .collect();
        let mut names = NameCache::new(CONFIG);
        names.want(at_second(0), &names_of_one_tenant(all.clone()));
        names.want(at_second(0), &names_of_one_tenant(all.clone()));
        let mut now = at_second(0);
        let mut asked = BTreeSet::new();
        while let Some(one) = names.poll_query(now) {
            assert_eq!(names.poll_query(now), None, "the pace");
            assert!(asked.insert(one), "once");
            now += PACE;
        }
        assert_eq!(asked.len(), IN_FLIGHT);
        assert_eq!(names.next_timeout(), Time::NEVER);
        // Answers free concurrency slots, and names that are removed are forgotten.
        let mut left = asked.clone();
        while asked.len() < all.len() {
            for one in std::mem::take(&mut left) {
                names.answered(
                    now,
                    &one,
                    answer_with(&["192.0.2.1"], 100),
                    answer_with(&[], 100),
                );
            }
            while let Some(one) = names.poll_query(now) {
                assert!(asked.insert(one.clone()), "once");
                left.insert(one);
                now += PACE;
            }
        }
        assert!(now.since(at_second(0)) >= PACE * 1_000);
        names.want(now, &NameTenants::new());
        for one in left {
            assert_eq!(
                names.answered(now, &one, answer_with(&[], 1), answer_with(&[], 1)),
                None
            );
        }
        assert_eq!(names.next_timeout(), Time::NEVER);
        assert_eq!(names.queue.next_due(), None);
    }

    #[test]
    fn a_cached_answer_survives_a_reload_that_keeps_the_name() {
        let mut names = cache_with_one_name();
        answer_ipv4_only(&mut names, 0, "192.0.2.1", 60);
        names.want(
            at_second(1),
            &names_of_one_tenant([host_name("a.example"), host_name("b.example")]),
        );
        let asked = names.poll_query(at_second(1)).unwrap();
        assert_eq!(asked, host_name("b.example"));
        assert_eq!(names.next_timeout(), at_second(60));
    }
}

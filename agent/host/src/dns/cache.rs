//! Caches the addresses of all configured host names, and refreshes those that are in demand.
//!
//! A resolver failure never removes a known address. A name that no longer exists keeps its
//! addresses for `missing_after`, because a negative answer may be a transient error too.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::HostName;
use watchfire_wire::Time;

use super::demand::NameDemand;
use super::family::AddressFamily;
use super::lookup::{LookupInputs, NameLookup, evaluate_name};
use super::records::{DnsAnswer, DnsQuestion};
use super::resolve::{
    ADDRESSES, NameChange, NameTenants, QueryCounters, RETRY_DELAY_MAX, Resolution, ResolveConfig,
    keep_lowest_addresses,
};
use super::schedule::Questions;
use super::system::{Hosts, ResolvConf};

/// Selects which host names are resolved with this server's hosts file and DNS search list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LocalNames {
    /// The hosts file and the search list apply only to host names that the operator configured;
    /// see [`HostName::is_trusted`].
    #[default]
    Operator,
    /// The hosts file and the search list apply to all host names, including those of tenants.
    All,
    /// The hosts file and the search list are never used.
    None,
}

/// The settings of a [`Cache`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheConfig {
    /// The limits on how long answers are cached.
    pub times: ResolveConfig,
    /// The maximum number of queries per second. At the limit, due queries wait and are served
    /// round-robin by tenant.
    pub queries_per_s: u32,
    /// The names to which the hosts file and the search list apply.
    pub local_names: LocalNames,
}

impl CacheConfig {
    /// Returns the default settings, with the cache time limits in `times`.
    #[must_use]
    pub const fn new(times: ResolveConfig) -> Self {
        Self {
            times,
            queries_per_s: 5_000,
            local_names: LocalNames::Operator,
        }
    }
}

/// A sans-IO DNS cache that schedules the queries for the configured host names and derives their
/// addresses from the answers.
#[derive(Debug)]
pub struct Cache {
    config: CacheConfig,
    conf: ResolvConf,
    hosts: Hosts,
    names: BTreeMap<HostName, NameState>,
    questions: Questions,
    /// Names whose resolution changed since [`take_changes`](Self::take_changes).
    changed: BTreeSet<HostName>,
    counters: QueryCounters,
}

#[derive(Debug, Default)]
struct NameState {
    tenant: Arc<str>,
    demand: NameDemand,
    family: AddressFamily,
    known: Resolution,
    /// The DNS questions whose answers determine this host name's addresses, sorted.
    questions: Vec<DnsQuestion>,
    /// The smallest TTL among the name's most recent records.
    ttl: Duration,
    /// The time since which the host name has failed to resolve or has had no address, or `None` if
    /// it resolves.
    unresolved_since: Option<Time>,
}

impl Cache {
    /// Creates a cache without names, hosts file or search list.
    #[must_use]
    pub fn new(config: CacheConfig) -> Self {
        Self {
            config,
            conf: ResolvConf::default(),
            hosts: Hosts::default(),
            names: BTreeMap::new(),
            questions: Questions::new(config.times, config.queries_per_s),
            changed: BTreeSet::new(),
            counters: QueryCounters::default(),
        }
    }

    /// Replaces the resolv.conf settings and the hosts file, and recomputes the addresses of every
    /// host name that is not idle.
    pub fn set_system_config(&mut self, now: Time, conf: ResolvConf, hosts: Hosts) {
        (self.conf, self.hosts) = (conf, hosts);
        for name in self.names.keys().cloned().collect::<Vec<_>>() {
            self.reevaluate_name(now, &name);
        }
    }

    /// Replaces the set of host names with `wanted`. A new name starts with the resolution
    /// `initial(name)`, and is not queried until `set_demand` marks it as needed.
    pub fn set_names(&mut self, wanted: &NameTenants, initial: impl Fn(&HostName) -> Resolution) {
        let names: Vec<_> = self.names.keys().cloned().collect();
        self.replace_names(&names, wanted, initial);
    }

    /// Acts like [`set_names`](Self::set_names), but removes only names that are in `before`.
    pub fn replace_names(
        &mut self,
        before: &[HostName],
        wanted: &NameTenants,
        initial: impl Fn(&HostName) -> Resolution,
    ) {
        for name in before.iter().filter(|it| !wanted.contains_key(*it)) {
            for question in self.names.remove(name).iter().flat_map(|it| &it.questions) {
                self.questions.unsubscribe(question, name);
            }
            self.changed.remove(name);
        }
        for (name, tenant) in wanted {
            let state = self.names.entry(name.clone()).or_insert_with(|| NameState {
                known: initial(name),
                ..NameState::default()
            });
            state.tenant = Arc::clone(tenant);
        }
    }

    /// Omits the queries for `name` whose answers `family` would ignore.
    pub fn set_family(&mut self, now: Time, name: &HostName, family: AddressFamily) {
        if let Some(state) = self.names.get_mut(name)
            && std::mem::replace(&mut state.family, family) != family
        {
            self.reevaluate_name(now, name);
        }
    }

    /// Forgets the `failing` addresses that the recent answers of a rotating server have lacked. The
    /// rollback of a deployment resembles a rotation, and its retired addresses must not stay Down.
    pub fn forget_withdrawn(&mut self, now: Time, failing: &BTreeSet<IpAddr>) {
        for name in self.questions.forget_withdrawn(now, failing) {
            self.reevaluate_name(now, &name);
        }
    }

    /// Sets how urgently `name` is needed. A higher demand schedules the name's queries, and
    /// [`NameDemand::Idle`] cancels them.
    pub fn set_demand(&mut self, now: Time, name: &HostName, demand: NameDemand) {
        let Some(state) = self.names.get_mut(name) else {
            return;
        };
        let before = std::mem::replace(&mut state.demand, demand);
        if demand > before {
            self.reevaluate_name(now, name);
        } else if demand == NameDemand::Idle {
            for question in std::mem::take(&mut state.questions) {
                self.questions.unsubscribe(&question, name);
            }
            // The addresses remain as a fallback, in case the next lookup fails.
            let known = &mut state.known;
            (known.missing, known.failing, state.unresolved_since) = (None, None, None);
            if !std::mem::replace(&mut known.is_idle, true) {
                self.changed.insert(name.clone());
            }
        }
    }

    /// Returns the next DNS query to send. The caller must pass its result to
    /// [`handle_answer`](Self::handle_answer).
    pub fn poll_query(&mut self, now: Time) -> Option<DnsQuestion> {
        let question = self.questions.poll_query(now)?;
        self.counters.queries += 1;
        Some(question)
    }

    /// Returns when [`poll_query`](Self::poll_query) may have another query.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        self.questions.next_timeout()
    }

    /// Applies `answer` to `question`, and updates the names that depend on that question.
    pub fn handle_answer(&mut self, now: Time, question: &DnsQuestion, answer: DnsAnswer) {
        let has_failed = matches!(answer, DnsAnswer::Error(_) | DnsAnswer::NoResponse(_));
        self.counters.failed += u64::from(has_failed);
        // Cache a negative answer, such as "no AAAA record", at least as long as the name's other
        // records.
        let state = self.questions.get(question);
        let first_user = state.and_then(|it| self.names.get(it.users.first()?));
        let healthy_user = first_user.filter(|state| state.unresolved_since.is_none());
        let negative_ttl_min = healthy_user.map_or(Duration::ZERO, |state| state.ttl);
        let is_negative = match &answer {
            DnsAnswer::Records(records, _) => records.is_empty(),
            other => matches!(other, DnsAnswer::NoSuchName(_)),
        };
        if !self
            .questions
            .apply_answer(now, question, answer, negative_ttl_min)
        {
            return;
        }
        let users = self.questions.get(question).map(|it| it.users.clone());
        for name in users.unwrap_or_default() {
            self.reevaluate_name(now, &name);
            let is_missing = self.names[&name].known.missing.is_some();
            self.counters.missing += u64::from(is_negative && is_missing);
        }
    }

    /// Removes and returns up to `limit` names whose resolution has changed.
    pub fn take_changes(&mut self, limit: usize) -> Vec<NameChange> {
        let names = std::iter::from_fn(|| self.changed.pop_first()).take(limit);
        let change = |name| NameChange {
            known: self.names[&name].known.clone(),
            name,
        };
        names.map(change).collect()
    }

    /// Returns whether any name's resolution has changed since the last call to
    /// [`take_changes`](Self::take_changes).
    #[must_use]
    pub fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns whether no names are configured.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns the query counters, accumulated since the cache was created.
    #[must_use]
    pub const fn counters(&self) -> QueryCounters {
        self.counters
    }

    /// Recomputes the resolution of `name` and schedules the queries that it needs. Does nothing if
    /// the name is idle.
    fn reevaluate_name(&mut self, now: Time, name: &HostName) {
        let state = self.names.get_mut(name);
        let Some(state) = state.filter(|state| state.demand != NameDemand::Idle) else {
            return;
        };
        let is_local = match self.config.local_names {
            LocalNames::Operator => name.is_trusted(),
            LocalNames::All => true,
            LocalNames::None => false,
        };
        let inputs = LookupInputs {
            questions: &self.questions,
            conf: &self.conf,
            family: state.family,
            hosts: is_local.then_some(&self.hosts),
        };
        let mut lookup = evaluate_name(name, inputs);
        let needed = std::mem::take(&mut lookup.questions);
        state.set_dependencies(now, name, needed, &mut self.questions);
        state.ttl = lookup.ttl.unwrap_or(state.ttl);

        let before = state.known.clone();
        let times = self.config.times;
        let has_result = update_resolution(&mut state.known, now, name, lookup, times);
        let known = &state.known;
        if has_result && (*known != before || before == Resolution::default()) {
            let has_moved = known.addresses != before.addresses
                && !(known.addresses.is_empty() || before.addresses.is_empty())
                && !before.is_pending;
            self.counters.changed += u64::from(has_moved);
            self.changed.insert(name.clone());
        }
        state.schedule_retry(now, times, &mut self.questions);
    }
}

impl NameState {
    /// Subscribes `name` to the DNS questions in `needed`, and unsubscribes it from all others.
    fn set_dependencies(
        &mut self,
        now: Time,
        name: &HostName,
        mut needed: Vec<DnsQuestion>,
        all: &mut Questions,
    ) {
        needed.sort_unstable();
        needed.dedup();
        needed.shrink_to_fit();
        let due = if self.demand == NameDemand::Needed {
            Time::ZERO
        } else {
            now
        };
        for question in &needed {
            if self.questions.binary_search(question).is_err() {
                all.subscribe(question, name, &self.tenant, due);
            } else if all.get(question).is_some_and(|state| state.is_pending) {
                all.expedite_query(question, due);
            }
        }
        for question in &self.questions {
            if needed.binary_search(question).is_err() {
                all.unsubscribe(question, name);
            }
        }
        self.questions = needed;
    }

    /// Schedules an early retry if the host name failed to resolve or has no address. With
    /// [`NameDemand::Fallback`], the delay grows over time, because every member of the POP may be
    /// querying that name.
    fn schedule_retry(&mut self, now: Time, times: ResolveConfig, all: &mut Questions) {
        if self.known.failing.is_none() && self.known.missing.is_none() {
            self.unresolved_since = None;
            return;
        }
        let unresolved_for =
            now.saturating_duration_since(*self.unresolved_since.get_or_insert(now));
        let is_missing = self.known.missing.is_some();
        let delay = match self.demand {
            NameDemand::Fallback => unresolved_for.max(RETRY_DELAY_MAX),
            _ if is_missing => RETRY_DELAY_MAX,
            _ => self.ttl.min(RETRY_DELAY_MAX),
        };
        let due = now + delay.min(times.ttl_max).max(times.ttl_min);
        for question in &self.questions {
            if is_missing || all.get(question).is_some_and(|it| it.failure.is_some()) {
                all.expedite_query(question, due);
            }
        }
    }
}

/// Updates the cached resolution `known` with the result in `lookup`. Returns `false`, and changes
/// nothing, if the update must wait for outstanding DNS answers.
fn update_resolution(
    known: &mut Resolution,
    now: Time,
    name: &HostName,
    mut lookup: NameLookup,
    times: ResolveConfig,
) -> bool {
    let is_v6 = |address: &SocketAddr| usize::from(address.is_ipv6());
    let has_family = |of: &SocketAddr| lookup.addresses.iter().any(|it| is_v6(it) == is_v6(of));
    let loses_family = !known.is_idle && !known.addresses.iter().all(has_family);
    if lookup.is_pending && (lookup.addresses.is_empty() || loses_family) {
        return false;
    }
    let was_idle = std::mem::take(&mut known.is_idle);
    known.is_pending = lookup.is_pending;
    known.unresolved_target = lookup.unresolved_target;
    known.failing = lookup.failure;
    if lookup.addresses.is_empty() {
        if known.failing.is_none() {
            let since = *known.missing.get_or_insert(now);
            let has_expired =
                was_idle || now.saturating_duration_since(since) >= times.missing_after;
            if has_expired && !known.addresses.is_empty() {
                (known.addresses, known.backups) = Default::default();
                (known.since, known.source) = (now, None);
            }
        }
        return true;
    }
    if name.service_of().is_none() {
        let is_unanswered = |address: &&SocketAddr| lookup.unanswered[is_v6(address)];
        let retained = known.addresses.iter().filter(is_unanswered);
        lookup.addresses.extend(retained);
    }
    let (addresses, left_out) = keep_lowest_addresses(lookup.addresses);
    let mut seen: HashSet<_> = addresses.iter().copied().collect();
    lookup.backups.retain(|address| seen.insert(*address));
    known.left_out = lookup.left_out + left_out + lookup.backups.len().saturating_sub(ADDRESSES);
    lookup.backups.truncate(ADDRESSES);
    if *addresses != *known.addresses {
        (known.addresses, known.since) = (addresses.into(), now);
    }
    known.backups = lookup.backups.into();
    (known.missing, known.source) = (None, lookup.source);
    true
}

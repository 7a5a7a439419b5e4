//! Adds the pools that the local proxy has declared to the configured origins.
//!
//! A server has the entry `POOL/ADDRESS`, unless the operator defines that name. While workers declare different
//! checks for one server, each further check has an entry with a [tag](EntryName::tagged), which its workers read
//! first. A check that the configuration has too is added once, and stays until neither uses it.

mod definitions;
mod remembered;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;

use watchfire_probe_core::check::{CheckPacker, CheckSpec};
use watchfire_table::EntryName;
use watchfire_wire::{CheckId, Time};

use self::definitions::{Definition, Definitions, Presence};
use self::remembered::Remembered;
use super::change::{OriginChange, Refusal};
use super::combine::OriginChecks;
use super::records::Records;
use crate::limits::REPLACED_CHECK_LINGER;

/// The servers of a pool in all workers of the proxy.
#[derive(Clone, Debug)]
pub struct DeclaredPool {
    /// The pool's name.
    pub name: Arc<str>,
    /// The servers, with the older versions of the pool first. Without any, the pool is closed.
    pub servers: Vec<DeclaredServer>,
    /// Whether the first probes have priority over those of pools that change all the time.
    pub is_prompt: bool,
}

/// One server with the checks of one version of its pool.
#[derive(Clone, Debug)]
pub struct DeclaredServer {
    /// The address to which the proxy connects.
    pub address: SocketAddr,
    /// The tag under which the proxy looks for these checks.
    pub tag: NonZeroU32,
    /// The tenant of the checks.
    pub tenant: Arc<str>,
    /// The IDs of the checks.
    pub checks: OriginChecks,
    /// The definitions in the order of the IDs, each with the reason why this agent does not probe it.
    pub specs: Vec<(Arc<CheckSpec>, Option<Refusal>)>,
}

#[derive(Clone, Debug)]
struct Server {
    address: SocketAddr,
    tag: NonZeroU32,
    checks: OriginChecks,
    entry: Entry,
}

/// The table entry that shows a server's checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    /// The server has none of its own, and reads the plain name.
    None,
    Plain,
    Tagged,
}

/// The source that configures a name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Owner {
    Operator,
    /// A tenant's file must not decide for another customer's pool.
    Tenant,
}

/// The work that a change leaves to the host, besides the change itself.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The names that declarations have set.
    pub(crate) opened: Vec<Arc<str>>,
    /// The names that have lost their declaration. Their entries stay in the table.
    pub(crate) closed: Vec<Arc<str>>,
    /// The tagged names that must leave the table after the change, because their workers read another entry.
    pub(crate) obsolete: Vec<Arc<str>>,
    /// The checks whose use by declarations or by the configuration has changed.
    pub(crate) checks: BTreeSet<CheckId>,
}

#[derive(Debug, Default)]
pub(crate) struct Declarations {
    /// The servers of each pool, sorted by address.
    pools: HashMap<Arc<str>, Box<[Server]>>,
    definitions: Definitions,
    packer: CheckPacker,
    pub(crate) remembered: Remembered,
    /// The replaced checks that count as used until their time, in its order.
    lingering: VecDeque<(Time, CheckId)>,
}

/// The arguments that all steps of one change share.
struct Step<'a> {
    records: &'a Records,
    change: &'a mut OriginChange,
    /// The declared names that the configuration sets or removes in this change.
    owners: BTreeMap<Arc<str>, Option<Owner>>,
    effects: Effects,
}

impl Declarations {
    pub(crate) fn is_empty(&self) -> bool {
        self.definitions.is_empty() && self.remembered.is_empty()
    }

    /// Returns the time at which [`apply`](Self::apply) must be called, even without a change.
    pub(crate) fn next_timeout(&self) -> Time {
        let first = self.lingering.front().map_or(Time::NEVER, |(at, _)| *at);
        first.min(self.remembered.next_expiry())
    }

    /// Keeps the checks that `pool` is about to lose for a while, if `is_probed` accepts them.
    ///
    /// The same change is probably on its way to the other members. If the owner released a check at once, several
    /// of them would take it over in turn, and each handover would be gossiped to all.
    pub(super) fn linger(
        &mut self,
        now: Time,
        pool: &DeclaredPool,
        records: &Records,
        is_probed: impl Fn(CheckId) -> bool,
    ) {
        let kept = BTreeSet::from_iter(pool.servers.iter().flat_map(|it| it.checks.ids()));
        let before = self.pools.get(&pool.name).into_iter().flatten();
        for id in before.flat_map(|server| server.checks.ids()) {
            if !kept.contains(id)
                && is_probed(*id)
                && let Some(definition) = self.definitions.get_mut(*id, records)
            {
                definition.servers += 1;
                definition.entries += 1;
                self.lingering.push_back((now + REPLACED_CHECK_LINGER, *id));
            }
        }
    }

    pub(crate) fn contains_pool(&self, name: &str) -> bool {
        self.pools.contains_key(name)
    }

    /// Returns whether the host has the check `id` only because it is declared.
    pub(crate) fn is_only_declared(&self, id: CheckId) -> bool {
        self.definitions.is_only_declared(id)
    }

    /// Returns the name whose override also applies to the entry `name`.
    pub(crate) fn override_parent_of<'a>(&self, name: &'a str) -> Option<&'a str> {
        if self.is_empty() {
            return None;
        }
        let pool = || Some(EntryName::parse(name)?.origin).filter(|it| self.contains_pool(it));
        EntryName::strip_tag(name).or_else(pool)
    }

    /// Returns the entries to which an override of the pool or the server `name` applies, parents first.
    pub(crate) fn list_children(&self, name: &str) -> Vec<Arc<str>> {
        let server = EntryName::parse(name).filter(|_| !self.contains_pool(name));
        let pool = server.map_or(name, |server| server.origin);
        let servers = self.pools.get(pool).into_iter().flatten();
        let servers = servers.filter(|it| server.is_none_or(|server| server.address == it.address));
        let names = BTreeSet::from_iter(servers.filter_map(|server| server.name(pool)));
        Vec::from_iter(names.into_iter().filter(|child| **child != *name))
    }

    /// Replaces `pools`, and extends `change` accordingly. That is a change of the configuration, whose
    /// templates are already expanded. `records` is the state before it, and the `expired` names have just
    /// left the table.
    pub(super) fn apply(
        &mut self,
        now: Time,
        pools: &[DeclaredPool],
        expired: &[Arc<str>],
        change: &mut OriginChange,
        records: &Records,
    ) -> Effects {
        let mut step = Step {
            owners: self.find_owners(change, records),
            records,
            change,
            effects: Effects::default(),
        };
        let names = step.owners.keys().chain(expired);
        let names = names.filter_map(|name| EntryName::parse(&**name));
        let affected = names.filter_map(|name| Some(self.pools.get_key_value(name.origin)?.0));
        for name in BTreeSet::from_iter(affected.cloned()) {
            let servers = self.pools[&name].clone();
            self.replace_servers(&name, servers.into(), &mut step);
        }
        for pool in pools {
            let servers = pool.servers.iter();
            let servers = servers.map(|server| self.define(server, records));
            let mut servers = Vec::from_iter(servers);
            servers.sort_by_key(|server| server.address);
            self.replace_servers(&pool.name, servers, &mut step);
        }
        while let Some((_, id)) = self.lingering.pop_front_if(|(at, _)| *at <= now) {
            if let Some(definition) = self.definitions.get_mut(id, records) {
                definition.servers -= 1;
                definition.entries -= 1;
                step.effects.checks.insert(id);
            }
        }
        self.withhold_shared_checks(&mut step);
        for &id in &step.effects.checks {
            self.reconcile_check(id, step.change, records);
        }
        // An entry that passes from the configuration to a declaration keeps its verdict.
        let opened = BTreeSet::from_iter(&step.effects.opened);
        let removed = &mut step.change.names_removed;
        removed.retain(|name| !opened.contains(name));
        step.effects
    }

    /// Returns the new owner of each name in `change` that a declaration has or had.
    fn find_owners(
        &mut self,
        change: &OriginChange,
        records: &Records,
    ) -> BTreeMap<Arc<str>, Option<Owner>> {
        let added = HashMap::<_, _>::from_iter(change.checks_added.iter().map(|it| (it.0, &it.1)));
        let set = change.names_set.iter().map(|(name, checks)| {
            self.remembered.remove(name);
            let owner = match added.get(&checks.ids()[0]) {
                Some(spec) => Owner::of(spec),
                None => Owner::of_checks(checks, records),
            };
            (name, Some(owner))
        });
        let all = (change.names_removed.iter().map(|name| (name, None))).chain(set);
        let is_declared = |name: &str| {
            EntryName::parse(name).is_some_and(|name| self.pools.contains_key(name.origin))
        };
        let declared = all.filter(|(name, _)| is_declared(name));
        declared
            .map(|(name, owner)| (name.clone(), owner))
            .collect()
    }

    /// Stores the definitions of `server`, and returns it without an entry.
    fn define(&mut self, server: &DeclaredServer, records: &Records) -> Server {
        for (&id, (spec, refusal)) in server.checks.ids().iter().zip(&server.specs) {
            let definition = self.definitions.get_or_insert(id, records, || Definition {
                spec: self.packer.pack(spec),
                tenant: Arc::clone(&server.tenant),
                refusal: None,
                servers: 0,
                entries: 0,
                configured: records
                    .get(id)
                    .map(|it| it.refusal().cloned().map(Box::new)),
            });
            definition.refusal = refusal.clone().map(Box::new);
            // A check that several pools have belongs to the first.
            if definition.servers <= 1 {
                definition.tenant = Arc::clone(&server.tenant);
            }
        }
        Server {
            address: server.address,
            tag: server.tag,
            checks: server.checks.clone(),
            entry: Entry::None,
        }
    }

    /// Makes `servers` those of `pool`, and adds the differences between their entries to the change.
    fn replace_servers(&mut self, pool: &Arc<str>, mut servers: Vec<Server>, step: &mut Step<'_>) {
        let before = self.pools.remove(pool).unwrap_or_default();
        for versions in servers.chunk_by_mut(|one, next| one.address == next.address) {
            let start = before.partition_point(|server| server.address < versions[0].address);
            let mut earlier = before[start..].iter();
            let plain = earlier.find(|server| server.entry == Entry::Plain);
            let plain = plain.filter(|server| server.address == versions[0].address);
            self.assign_entries(pool, versions, plain, step);
        }
        let list_entries = |servers: &[Server]| -> BTreeMap<_, _> {
            let entry = |server: &Server| Some((server.name(pool)?, server.checks.clone()));
            servers.iter().filter_map(entry).collect()
        };
        let (old, new) = (list_entries(&before), list_entries(&servers));
        let is_configured = |name| step.owners.get(name).is_some_and(Option::is_some);
        let closed = old
            .keys()
            .filter(|name| !new.contains_key(*name) && !is_configured(*name));
        step.effects.closed.extend(closed.cloned());
        for server in servers.iter().filter(|it| it.entry != Entry::Tagged) {
            let name = EntryName::new(pool, server.address).tagged(server.tag);
            if (old.contains_key(&*name) || self.remembered.contains(&name))
                && !new.contains_key(&*name)
            {
                step.effects.obsolete.push(name.into());
            }
        }
        for (name, checks) in new {
            if old.get(&name) != Some(&checks) {
                self.remembered.remove(&name);
                step.effects.opened.push(Arc::clone(&name));
                step.change.names_set.push((name, checks));
            }
        }
        self.count_uses(&servers, 1, step);
        self.count_uses(&before, -1, step);
        if !servers.is_empty() {
            self.pools.insert(Arc::clone(pool), servers.into());
        }
    }

    /// Decides which entry each of the `versions` of one server has. `plain` has had the plain name.
    fn assign_entries(
        &self,
        pool: &str,
        versions: &mut [Server],
        plain: Option<&Server>,
        step: &Step<'_>,
    ) {
        let entry = EntryName::new(pool, versions[0].address);
        let name = entry.to_string();
        let owner = step.owners.get(&*name).copied().unwrap_or_else(|| {
            let checks = step.records.checks_of(&name).filter(|_| plain.is_none());
            checks.map(|checks| Owner::of_checks(checks, step.records))
        });
        // After a restart, a worker whose entry was tagged must not displace one that has not connected yet.
        let was_tagged = |server: &Server| {
            let tagged = entry.tagged(server.tag);
            self.remembered.contains(&tagged) || step.records.checks_of(&tagged).is_some()
        };
        let may_take = |server: &Server| !(self.remembered.contains(&name) && was_tagged(server));
        let mut all = versions.iter();
        let holder = all.position(|it| plain.is_some_and(|plain| plain.checks == it.checks));
        let holder = holder.or_else(|| versions.iter().position(may_take));
        let holder = holder.filter(|_| owner.is_none());
        for index in 0..versions.len() {
            let server = &versions[index];
            let is_repeated =
                |other: &Server| other.tag == server.tag && other.entry != Entry::None;
            versions[index].entry = match holder {
                _ if owner == Some(Owner::Operator) => Entry::None,
                Some(holder) if holder == index => Entry::Plain,
                Some(holder) if versions[holder].checks == server.checks => Entry::None,
                _ if versions[..index].iter().any(is_repeated) => Entry::None,
                _ => Entry::Tagged,
            };
        }
    }

    /// Adds `count` uses of the checks of `servers`.
    fn count_uses(&mut self, servers: &[Server], count: i32, step: &mut Step<'_>) {
        for server in servers {
            for id in server.checks.ids() {
                let Some(definition) = self.definitions.get_mut(*id, step.records) else {
                    continue;
                };
                definition.servers = definition.servers.strict_add_signed(count);
                if server.entry != Entry::None {
                    definition.entries = definition.entries.strict_add_signed(count);
                }
                step.effects.checks.insert(*id);
            }
        }
    }

    /// Records the configuration's requests for the checks that are declared too, and removes them from the change.
    fn withhold_shared_checks(&mut self, step: &mut Step<'_>) {
        // The configuration's definition shows the owner of its file.
        for (id, spec) in &step.change.checks_added {
            if let Some(definition) = self.definitions.get_mut(*id, step.records) {
                definition.spec = self.packer.pack(spec);
                let existing = step.records.get(*id).map(|_| (*id, Arc::clone(spec)));
                step.change.retargeted.extend(existing);
            }
        }
        let mut request = |id: &CheckId, state: Option<Presence>| {
            let Some(definition) = self.definitions.get_mut(*id, step.records) else {
                return true;
            };
            definition.configured = state;
            step.effects.checks.insert(*id);
            false
        };
        let change = &mut *step.change;
        change
            .checks_added
            .retain(|(id, _)| request(id, Some(None)));
        change.accepted.retain(|id| request(id, Some(None)));
        (change.refused).retain(|(id, refusal)| request(id, Some(Some(refusal.clone().into()))));
        change.checks_removed.retain(|id| request(id, None));
    }

    /// Extends `change` so that the host has the check `id` in the state that its users request.
    fn reconcile_check(&mut self, id: CheckId, change: &mut OriginChange, records: &Records) {
        let Some(definition) = self.definitions.get_mut(id, records) else {
            return;
        };
        let wanted = match &definition.configured {
            configured if definition.entries == 0 => configured.as_ref(),
            // A tenant's file is denied addresses that a declaration may use.
            Some(Some(refusal)) if !refusal.accepts_peer_verdicts() => Some(&definition.refusal),
            configured => configured.as_ref().or(Some(&definition.refusal)),
        };
        let record = records.get(id);
        let before = record.and_then(|record| record.refusal());
        match (wanted, record) {
            (None, None) => {}
            (None, Some(_)) => change.checks_removed.push(id),
            (Some(_), None) => change.checks_added.push((id, definition.spec.unpack())),
            (Some(None), Some(_)) if before.is_some() => change.accepted.push(id),
            (Some(_), Some(_)) => {}
        }
        if let Some(Some(refusal)) = wanted.filter(|wanted| wanted.as_deref() != before) {
            change.refused.push((id, Refusal::clone(refusal)));
        }
        if definition.is_only_declared() {
            change.tenants.push((id, Arc::clone(&definition.tenant)));
        }
        self.definitions.compact(id);
    }
}

impl Server {
    fn name(&self, pool: &str) -> Option<Arc<str>> {
        let name = EntryName::new(pool, self.address);
        match self.entry {
            Entry::None => None,
            Entry::Plain => Some(name.to_string().into()),
            Entry::Tagged => Some(name.tagged(self.tag).into()),
        }
    }
}

impl Owner {
    fn of(spec: &CheckSpec) -> Self {
        match spec.tenant_uid {
            Some(_) => Self::Tenant,
            None => Self::Operator,
        }
    }

    fn of_checks(checks: &OriginChecks, records: &Records) -> Self {
        let record = records.get(checks.ids()[0]);
        record.map_or(Self::Operator, |record| Self::of(record.spec().template()))
    }
}

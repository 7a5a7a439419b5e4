//! Applies resolved host names to checks. Each check with a host name gets either addresses that it
//! may probe or a [`Refusal`].

mod selection;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use watchfire_probe_core::{CheckSpec, HostName};
use watchfire_wire::{CheckId, Time, Unmeasured};

use self::selection::select_permitted;
use super::AddressFamily;
use super::demand::NameDemand;
use super::resolve::{NameChange, NameTenants, Resolution};
pub use crate::origins::addresses::PROBED_ADDRESSES;
use crate::origins::change::{OriginChange, Origins, Refusal};
use crate::origins::per_address::ENTRIES;

/// The maximum number of host names that one agent resolves. The agent refuses the checks of
/// further names, and reports the limit as the reason.
pub const NAMES: usize = 128_000;

/// The maximum number of host names that a status report lists. Further names are only counted.
pub const NAMES_SHOWN: usize = 10;

/// The minimum interval between log lines about address changes of one host name. The addresses of
/// a large pool can change with every answer.
const CHANGE_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Tracks the resolution of every host name that a check uses, and assigns the resolved addresses
/// to those checks.
#[derive(Debug, Default)]
pub struct CheckAddresses {
    checks: BTreeMap<HostName, SmallVec<CheckId, 1>>,
    known: BTreeMap<HostName, Resolution>,
    /// The names that are not resolved because they exceed [`NAMES`].
    left_out: BTreeSet<HostName>,
    /// The names whose last DNS query failed.
    failing: BTreeSet<HostName>,
    persisted: BTreeMap<HostName, Resolution>,
    /// How urgently each check needs its host name resolved, as last passed to `set_demand`.
    demands: HashMap<CheckId, NameDemand>,
    /// The time of the last logged address change of each name.
    change_logged_at: BTreeMap<HostName, Time>,
    /// The templates whose addresses a proxy may announce.
    sources: HashMap<CheckId, AddressSource>,
}

/// A function that returns the reason why this agent must not probe a check, or `None` if the agent
/// may probe it.
pub type ProbePolicy<'a> = &'a dyn Fn(&CheckSpec) -> Option<Refusal>;

/// The configuration change that new addresses or refusals cause, if any, and the lines to log.
type Reassignment = (Option<OriginChange>, Vec<String>);

/// The resolved addresses of a check's host name that the agent is permitted to probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressSelection {
    /// The addresses that are probed regularly: one, or up to [`PROBED_ADDRESSES`].
    pub active: Vec<SocketAddr>,
    /// The addresses, with ports, that are tried if the active ones fail. For a check with
    /// `addresses = "each"` (a [template](crate::per_address)), these are all the addresses to
    /// probe.
    pub alternates: Vec<SocketAddr>,
}

/// The knowledge about the addresses that the local proxy uses for a template.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressSource {
    /// The announced addresses by descending priority, or `None` if DNS supplies the addresses.
    pub announced: Option<Arc<[SocketAddr]>>,
    /// The announced addresses to which this server has no route.
    pub unroutable: Box<[IpAddr]>,
    /// Whether DNS queries wait for an imminent announcement.
    pub is_awaited: bool,
    /// The addresses that the proxy would use from a DNS answer.
    pub family: AddressFamily,
}

impl AddressSource {
    fn select_announced(
        &self,
        spec: &CheckSpec,
        policy: ProbePolicy<'_>,
    ) -> Option<Result<AddressSelection, Refusal>> {
        // The proxy uses an address without an entry, so an unroutable one needs an entry too.
        let policy = |check: &CheckSpec| {
            policy(check).filter(|refusal| {
                refusal.reason == Unmeasured::Denied
                    || !self.unroutable.contains(&check.target.ip())
            })
        };
        let selection = select_permitted(spec, [self.announced.as_ref()?, &[]], &policy);
        Some(selection.and_then(|selection| {
            let because = "the proxy has no address for this name";
            let mut selection =
                selection.ok_or_else(|| Refusal::new(Unmeasured::NameNotFound, because))?;
            selection.alternates.sort_unstable();
            Ok(selection)
        }))
    }
}

impl CheckAddresses {
    /// Creates an instance that uses the resolutions of a previous run until DNS answers arrive.
    ///
    /// If `persisted` lacks a trusted (operator-configured) host name, the entry of the untrusted
    /// name with the same text is used. An untrusted name never uses a trusted name's entry.
    #[must_use]
    pub fn with_persisted_resolutions(persisted: BTreeMap<HostName, Resolution>) -> Self {
        Self {
            persisted,
            ..Self::default()
        }
    }

    /// Registers the host names of the newly loaded `origins`, and applies the addresses that are
    /// already known to their checks. Returns the names that the resolver must look up.
    pub fn load_origins(&mut self, origins: &mut Origins, policy: ProbePolicy<'_>) -> NameTenants {
        let names: Vec<_> = self.checks.keys().cloned().collect();
        self.replace_names(&names, origins, policy)
    }

    /// Acts like [`load_origins`](Self::load_origins) for a part of the origins, which used the host
    /// names `before`. `origins` must contain every check that uses one of its host names or one of
    /// `before`. If the names of all origins exceed [`NAMES`], it must contain all checks.
    pub fn replace_names(
        &mut self,
        before: &[HostName],
        origins: &mut Origins,
        policy: ProbePolicy<'_>,
    ) -> NameTenants {
        let mut checks: BTreeMap<_, SmallVec<_, _>> = BTreeMap::new();
        for (id, spec) in &origins.checks {
            if let Some(name) = &spec.name {
                checks.entry(name.clone()).or_default().push(*id);
            }
        }
        for (id, _) in origins.templates() {
            // Every member needs the addresses to write the address entries.
            self.demands.insert(*id, NameDemand::Standby);
        }
        let (wanted, left_out) = self.allocate_name_quota(&checks, origins);
        self.left_out = left_out;
        for name in before {
            let ids = self.checks.remove(name).into_iter().flatten();
            for id in ids.filter(|id| !origins.checks.contains_key(id)) {
                self.demands.remove(&id);
            }
            if !wanted.contains_key(name) {
                self.known.remove(name);
                self.failing.remove(name);
                self.change_logged_at.remove(name);
            }
        }
        let persisted = core::mem::take(&mut self.persisted);
        for name in wanted.keys().take_while(|_| !persisted.is_empty()) {
            let untrusted = || persisted.get(&name.with_trust(false));
            if let Some(known) = persisted.get(name).or_else(untrusted) {
                self.known.entry(name.clone()).or_insert(known.clone());
            }
        }
        for id in checks.values().flatten() {
            self.assign_addresses(*id, origins, policy);
        }
        if self.checks.is_empty() {
            self.checks = checks;
        } else {
            self.checks.extend(checks);
        }
        wanted
    }

    /// Records how urgently each check in `changes` needs its host name. Returns the resulting
    /// demand for each affected name.
    pub fn set_demand(
        &mut self,
        changes: &[(CheckId, NameDemand)],
        origins: &Origins,
    ) -> Vec<(HostName, NameDemand)> {
        let mut names = BTreeSet::new();
        for (id, demand) in changes {
            if let Some(name) = origins.checks.get(id).and_then(|spec| spec.name.as_ref()) {
                self.demands.insert(*id, *demand);
                names.insert(name);
            }
        }
        let demand = |name: &HostName| Some((name.clone(), self.demand_for(name)?));
        names.into_iter().filter_map(demand).collect()
    }

    /// Returns how urgently the host name `name` must be resolved, which is the highest demand
    /// among the checks that use it. Returns `None` if no demand was reported.
    #[must_use]
    pub fn demand_for(&self, name: &HostName) -> Option<NameDemand> {
        let checks = self.checks.get(name)?.iter();
        checks.filter_map(|id| self.demands.get(id).copied()).max()
    }

    /// Divides the limit of [`NAMES`] between the tenants. Returns the names to resolve and the
    /// names that exceed the limit.
    ///
    /// Each tenant gets an equal share, or all its names if it has fewer. Within a tenant, names
    /// that are already resolved take priority over new ones.
    fn allocate_name_quota(
        &self,
        checks: &BTreeMap<HostName, SmallVec<CheckId, 1>>,
        origins: &Origins,
    ) -> (NameTenants, BTreeSet<HostName>) {
        let no_tenant: Arc<str> = "".into();
        let tenant = |id| origins.tenants.get(id).unwrap_or(&no_tenant);
        let mut names_by_tenant: BTreeMap<&Arc<str>, BTreeSet<(bool, &HostName)>> = BTreeMap::new();
        for (name, ids) in checks {
            let sort_key = (!self.known.contains_key(name), name);
            for id in ids {
                names_by_tenant
                    .entry(tenant(id))
                    .or_default()
                    .insert(sort_key);
            }
        }
        // A shared name is charged to the tenant with the fewest names, so that it is never dropped
        // because a larger tenant also uses it.
        let mut tenants: Vec<_> = names_by_tenant.into_iter().collect();
        tenants.sort_by_key(|(_, names)| names.len());
        let mut seen = BTreeSet::new();
        let mut all = Vec::new();
        for (tenant, names) in tenants {
            let own = names.into_iter().filter(|(_, name)| seen.insert(*name));
            all.extend(
                own.enumerate()
                    .map(|(turn, (_, name))| (turn, name, tenant)),
            );
        }
        all.sort_by_key(|(turn, ..)| *turn);
        let left_out = all.iter().skip(NAMES).map(|(_, name, _)| (*name).clone());
        let wanted = all.iter().take(NAMES);
        let wanted = wanted.map(|(_, name, tenant)| ((*name).clone(), Arc::clone(tenant)));
        (wanted.collect(), left_out.collect())
    }

    /// Applies the resolver's `changes` to the checks in `origins`.
    pub fn apply_name_changes(
        &mut self,
        changes: Vec<NameChange>,
        origins: &mut Origins,
        policy: ProbePolicy<'_>,
    ) -> Reassignment {
        let mut lines = Vec::new();
        let mut ids = Vec::new();
        for NameChange { name, known } in changes {
            let Some(checks) = self.checks.get(&name) else {
                continue;
            };
            ids.extend(checks.iter().copied());
            let failed = self.failing.len();
            match &known.failing {
                Some(reason) if self.failing.insert(name.clone()) && failed == 0 => {
                    lines.push(format!(
                        "failed to resolve {name}: {reason}; names that fail to resolve keep \
                     their previous addresses, and `watchfire status` shows how many are \
                     failing"
                    ))
                }
                None if self.failing.remove(&name) && failed == 1 && !known.is_idle => {
                    lines.push("all host names resolve again".to_owned());
                }
                _ => {}
            }
            let before = self.known.insert(name.clone(), known);
            let known = &self.known[&name];
            let before = before.unwrap_or_default();
            let logged_at = self.change_logged_at.get(&name);
            let is_throttled = logged_at.is_some_and(|logged_at| {
                known.since.saturating_duration_since(*logged_at) < CHANGE_LOG_INTERVAL
            });
            let was_complete = !before.addresses.is_empty() && !before.is_pending;
            if known.addresses != before.addresses && was_complete && !is_throttled {
                self.change_logged_at.insert(name.clone(), known.since);
                lines.push(format!(
                    "the addresses of {name} changed from {} to {}{}",
                    format_address_list(&before.addresses),
                    format_address_list(&known.addresses),
                    match known.left_out {
                        0 => String::new(),
                        more => format!("; {more} more addresses exceed the limit and are ignored"),
                    }
                ));
            }
            if known.missing.is_some() && before.missing.is_none() && !known.addresses.is_empty() {
                lines.push(format!(
                    "DNS no longer has an address for {name}; keeping {} until \
                     resolver.missing_after expires",
                    format_address_list(&known.addresses)
                ));
            }
        }
        let (change, more_lines) = self.assign_addresses_and_diff(&ids, origins, policy);
        lines.extend(more_lines);
        (change, lines)
    }

    /// Applies `policy` again to the checks that have both a host name and egress settings, because
    /// this server may have gained or lost their source address or interface.
    pub fn reevaluate_egress_checks(
        &mut self,
        origins: &mut Origins,
        policy: ProbePolicy<'_>,
    ) -> Reassignment {
        self.reevaluate_checks(origins, policy, |spec| spec.egress.is_some())
    }

    /// Applies `policy` again to all checks with a host name, because this server may have gained
    /// or lost IPv4 or IPv6 connectivity.
    pub fn reevaluate_all_checks(
        &mut self,
        origins: &mut Origins,
        policy: ProbePolicy<'_>,
    ) -> Reassignment {
        self.reevaluate_checks(origins, policy, |_| true)
    }

    fn reevaluate_checks(
        &self,
        origins: &mut Origins,
        policy: ProbePolicy<'_>,
        is_affected: impl Fn(&CheckSpec) -> bool,
    ) -> Reassignment {
        let ids = self.checks.values().flatten().copied();
        let ids = Vec::from_iter(ids.filter(|id| is_affected(&origins.checks[id])));
        self.assign_addresses_and_diff(&ids, origins, policy)
    }

    fn assign_addresses_and_diff(
        &self,
        ids: &[CheckId],
        origins: &mut Origins,
        policy: ProbePolicy<'_>,
    ) -> Reassignment {
        let mut lines = Vec::new();
        let mut change = OriginChange {
            references: origins.references.clone(),
            ..OriginChange::default()
        };
        for &id in ids {
            let was = Arc::clone(&origins.checks[&id]);
            let refused = origins.refused.get(&id).cloned();
            let alternates = origins.alternates.get(&id).cloned();
            self.assign_addresses(id, origins, policy);
            if origins.alternates.get(&id) != alternates.as_ref() {
                let alternates = origins.alternates.get(&id).cloned();
                change.alternates.push((id, alternates.unwrap_or_default()));
                lines.extend(self.entry_limit_warning(id, origins));
            }
            let spec = &origins.checks[&id];
            if spec.has_moved(&was) {
                change.retargeted.push((id, Arc::clone(spec)));
            }
            let now = origins.refused.get(&id);
            if now == refused.as_ref() {
                continue;
            }
            match now {
                Some(refusal) => {
                    let (authority, cause) = (spec.authority(), &refusal.because);
                    lines.push(format!("{authority}: not probed: {cause}"));
                    change.refused.push((id, refusal.clone()));
                }
                None => {
                    if spec.has_address() {
                        lines.push(format!("{}: probing is now enabled", spec.authority()));
                    }
                    change.accepted.push(id);
                }
            }
        }
        ((!change.is_empty()).then_some(change), lines)
    }

    /// Returns a warning to log if the check `id` uses `addresses = "each"` and its host name
    /// resolves to more than [`ENTRIES`] addresses.
    fn entry_limit_warning(&self, id: CheckId, origins: &Origins) -> Option<String> {
        let spec = origins.template(id)?;
        let known = self.known.get(spec.name.as_ref()?)?;
        let count = known.addresses.len() + known.backups.len() + known.left_out;
        (origins.alternates.get(&id)?.len() == ENTRIES && count > ENTRIES).then(|| {
            format!(
                "{} has {count} addresses, but addresses = \"each\" checks at most {ENTRIES}; \
                 the others have no table entry, so divide them between several names",
                spec.authority()
            )
        })
    }

    /// Updates the check `id` in `origins` with the addresses to probe, or with the reason why it
    /// cannot be probed.
    fn assign_addresses(&self, id: CheckId, origins: &mut Origins, policy: ProbePolicy<'_>) {
        let Some(spec) = origins.checks.get_mut(&id) else {
            return;
        };
        let Some(name) = &spec.name else { return };
        let source = self.sources.get(&id);
        let announced = source.and_then(|source| source.select_announced(spec, policy));
        let found = announced.unwrap_or_else(|| {
            if self.left_out.contains(name) {
                let because = format!(
                    "{name} is not resolved because this agent has reached its limit of {NAMES} host names"
                );
                return Err(Refusal::new(Unmeasured::Unsupported, because));
            }
            // A check with neither an address nor a refusal waits for its name, and keeps its rank.
            let Some(known) = self.known.get(name).filter(|known| !known.is_idle) else {
                return Ok(AddressSelection::default());
            };
            let family = source.map(|source| source.family).unwrap_or_default();
            match select_addresses(spec, &family.restrict(known), policy) {
                Err(_) if known.is_pending => Ok(AddressSelection::default()),
                selection => selection,
            }
        });
        let (selection, refusal) = match found {
            Ok(selection) => (selection, None),
            Err(refusal) => (AddressSelection::default(), Some(refusal)),
        };
        let addresses = selection.active;
        if selection.alternates.is_empty() {
            origins.alternates.remove(&id);
        } else {
            let announced = source.and_then(|source| source.announced.clone());
            let shared = announced.filter(|announced| **announced == selection.alternates);
            origins
                .alternates
                .insert(id, shared.unwrap_or_else(|| selection.alternates.into()));
        }
        let moved = spec.with_addresses(&addresses).build();
        let moved = moved.expect("each address was validated, and a named check needs no address");
        if moved.has_moved(spec) {
            *spec = Arc::new(moved);
        }
        match refusal {
            Some(refusal) => origins.refused.insert(id, refusal),
            None => origins.refused.remove(&id),
        };
    }

    /// Returns the current resolution of `name`, or an empty one if the name has not been resolved.
    #[must_use]
    pub fn resolution(&self, name: &HostName) -> Resolution {
        self.known.get(name).cloned().unwrap_or_default()
    }

    /// Returns every name that has a resolution.
    pub fn resolutions(&self) -> impl Iterator<Item = (&HostName, &Resolution)> {
        self.known.iter()
    }

    /// Returns all host names that the configured checks use.
    pub fn host_names(&self) -> impl Iterator<Item = &HostName> {
        self.checks.keys()
    }
}

/// Replaces DNS with the addresses that a proxy has announced.
impl CheckAddresses {
    /// Sets or clears the source of `template`, and returns the previous one. It applies when the
    /// template is next loaded or [reassigned](Self::reassign).
    pub fn replace_source(
        &mut self,
        template: CheckId,
        source: Option<AddressSource>,
    ) -> Option<AddressSource> {
        match source {
            Some(source) => self.sources.insert(template, source),
            None => self.sources.remove(&template),
        }
    }

    /// Returns the source of `template`, if a proxy may announce its addresses.
    #[must_use]
    pub fn source(&self, template: CheckId) -> Option<&AddressSource> {
        self.sources.get(&template)
    }

    /// Applies the sources of `templates`, which must be in `origins`.
    pub fn reassign(
        &mut self,
        templates: &[CheckId],
        origins: &mut Origins,
        policy: ProbePolicy<'_>,
    ) -> Reassignment {
        for name in templates.iter().flat_map(|id| &origins.checks[id].name) {
            if self.is_announced(name) {
                self.known.remove(name);
                self.failing.remove(name);
            }
        }
        self.assign_addresses_and_diff(templates, origins, policy)
    }

    /// Returns whether all checks of `name` have announced addresses.
    #[must_use]
    pub fn is_announced(&self, name: &HostName) -> bool {
        self.sources_of(name)
            .all(|source| source.is_some_and(|source| source.announced.is_some()))
    }

    /// Returns the family in which `name` must be resolved, or `None` if it needs no query.
    #[must_use]
    pub fn family_to_resolve(&self, name: &HostName) -> Option<AddressFamily> {
        let families = self.sources_of(name).filter_map(|source| match source {
            Some(source) => {
                (source.announced.is_none() && !source.is_awaited).then_some(source.family)
            }
            None => Some(AddressFamily::Any),
        });
        if self.left_out.contains(name) {
            return None;
        }
        families.reduce(AddressFamily::union)
    }

    fn sources_of(&self, name: &HostName) -> impl Iterator<Item = Option<&AddressSource>> {
        let ids = self.checks.get(name).into_iter().flatten();
        ids.map(|id| self.sources.get(id))
    }
}

/// Selects the addresses in `known` at which `policy` permits probing the check `spec`. Members
/// with the same DNS answer and the same policy select the same addresses.
///
/// # Errors
///
/// Returns a [`Refusal`] if the host name has no permitted address.
pub fn select_addresses(
    spec: &CheckSpec,
    known: &Resolution,
    policy: ProbePolicy<'_>,
) -> Result<AddressSelection, Refusal> {
    let name = spec.name.as_ref().map(HostName::as_str).unwrap_or_default();
    let selection = select_permitted(spec, [&known.addresses, &known.backups], policy)?;
    selection.ok_or_else(|| match (&known.failing, known.missing) {
        (Some(reason), None) => Refusal::new(
            Unmeasured::NameUnresolved,
            format!("{name} has never resolved successfully: {reason}"),
        ),
        _ => Refusal::new(
            Unmeasured::NameNotFound,
            not_found_message(spec, name, known),
        ),
    })
}

fn not_found_message(spec: &CheckSpec, name: &str, known: &Resolution) -> String {
    let is_trusted = spec.name.as_ref().is_some_and(HostName::is_trusted);
    let detail = match &known.unresolved_target {
        Some(target) => format!(" ({target})"),
        None if is_trusted => String::new(),
        None => " (the hosts file and the search list do not apply, because the origin has a \
                 tenant or its file is owned by neither root nor the agent's user; change the \
                 owner, or set resolver.local_names = \"all\")"
            .to_owned(),
    };
    format!("DNS has no address for {name}{detail}")
}

/// Formats the first four `addresses` for a log line, followed by the number of the remaining ones.
fn format_address_list(addresses: &[SocketAddr]) -> String {
    let shown = Vec::from_iter(addresses.iter().take(4).copied().map(format_address));
    match addresses.len().checked_sub(4) {
        _ if addresses.is_empty() => "no address".to_owned(),
        None | Some(0) => shown.join(", "),
        Some(more) => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Formats `address` for display, omitting the port if it is 0.
#[must_use]
pub fn format_address(address: SocketAddr) -> String {
    match address.port() {
        0 => address.ip().to_string(),
        _ => address.to_string(),
    }
}

//! Resolves the host names of origins. This module connects the resolver thread, the announcements, the checks and
//! the state directory; the caching and scheduling logic is in [`watchfire_host::dns`].

mod announced;
mod join;
mod lock;
mod resolver;
mod servers;
mod status;
mod subscriptions;
mod system;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::oneshot;
use watchfire_config::AgentConfig;
use watchfire_host::dns::check_addresses::CheckAddresses;
use watchfire_host::resolve::{NameTenants, QueryCounters};
use watchfire_host::{NameDemand, OriginChange, Origins};
use watchfire_probe::Families;
use watchfire_probe_core::HostName;
use watchfire_wire::CheckId;

use self::announced::Announced;
pub(crate) use self::announced::TemplateMarks;
pub use self::join::{resolve_join_name, resolve_join_version};
use self::lock::lock_ignoring_poison;
use self::resolver::SharedCache;
pub use self::resolver::resolve_once;
pub(crate) use self::status::{address_entry_name_status, name_status, summarize_names};
pub(crate) use self::subscriptions::Subscription;
use crate::clock;
use crate::limits::NAME_CHANGES_PER_TURN;
use crate::links::Links;
use crate::state::names::ResolvedNamesFile;

/// Resolves and persists the host names of an agent's origins. Dropping it ends the resolver
/// thread.
pub(crate) struct Names {
    view: NamesView,
    /// Ends the resolver thread when it is dropped.
    _stop: oneshot::Sender<()>,
    announced: Announced,
    names_file: ResolvedNamesFile,
    /// Whether the resolved addresses may differ from the persisted ones.
    is_dirty: bool,
    /// The IP address families that this server could use when the resolved addresses were last
    /// validated.
    families: Families,
}

/// A read-only handle to the resolved addresses of host names and to the DNS query counters.
#[derive(Clone)]
pub(crate) struct NamesView {
    address_cache: Arc<Mutex<CheckAddresses>>,
    cache: Arc<SharedCache>,
}

impl Names {
    /// Starts the resolver thread, with the addresses that the previous run persisted.
    pub(crate) fn start(config: &AgentConfig, links: Links) -> std::io::Result<Self> {
        let (names_file, remembered) = ResolvedNamesFile::load(&config.state_dir, &config.name);
        let addresses = CheckAddresses::with_persisted_resolutions(remembered);
        let (cache, stop) = resolver::start(&config.resolver)?;
        Ok(Self {
            view: NamesView {
                address_cache: Arc::new(Mutex::new(addresses)),
                cache,
            },
            _stop: stop,
            announced: Announced::load(config, links),
            names_file,
            is_dirty: false,
            families: Families::detect(),
        })
    }

    pub(crate) fn view(&self) -> NamesView {
        self.view.clone()
    }

    /// Assigns the already resolved addresses to the checks in `origins`, and passes the checks'
    /// host names to the resolver in place of those of `previous`.
    pub(crate) fn register_origins(
        &mut self,
        previous: &Origins,
        origins: &mut Origins,
        agent: &AgentConfig,
    ) {
        let policy = agent.refusal_checker();
        let mut addresses = self.view.lock_resolutions();
        let before = Vec::from_iter(previous.checks.values().filter_map(|it| it.name.clone()));
        self.announced.register(previous, origins, &mut addresses);
        let wanted = addresses.replace_names(&before, origins, &policy);
        self.announced
            .log_unchecked(origins.alternates.keys(), origins, &addresses);
        self.is_dirty = true;
        self.replace_resolved_names(&before, wanted, &addresses);
    }

    /// Makes the resolver drop the names `before`, and resolve those of `wanted` that need DNS.
    fn replace_resolved_names(
        &self,
        before: &[HostName],
        mut wanted: NameTenants,
        addresses: &CheckAddresses,
    ) {
        wanted.retain(|name, _| addresses.family_to_resolve(name).is_some());
        self.view.cache.update(|cache| {
            cache.replace_names(before, &wanted, |name| addresses.resolution(name));
            let now = clock::now();
            for name in wanted.keys() {
                let family = addresses.family_to_resolve(name).unwrap_or_default();
                cache.set_family(now, name, family);
                if let Some(demand) = addresses.demand_for(name) {
                    cache.set_demand(now, name, demand);
                }
            }
        });
    }

    /// Sets the followed servers that have a host name. Call it before registering their origins.
    pub(crate) fn subscribe(&mut self, servers: Vec<Arc<[Subscription]>>) {
        self.announced.subscriptions.set_followed(servers);
        self.announced.links.address_events.notify_one();
    }

    pub(crate) fn has_subscriptions(&self) -> bool {
        !self.announced.subscriptions.is_empty()
    }

    pub(crate) fn tick(&mut self) {
        self.announced.tick(&self.view.lock_resolutions());
    }

    /// Returns the marks that the gossip thread must receive before the next change of the origins.
    pub(crate) fn take_marks(&mut self) -> TemplateMarks {
        std::mem::take(&mut self.announced.marks)
    }

    /// Applies new announcements to the checks in `origins`, and returns the resulting change, if any.
    pub(crate) fn apply_announcements(
        &mut self,
        origins: &mut Origins,
        agent: &AgentConfig,
    ) -> Option<OriginChange> {
        let mut addresses = self.view.lock_resolutions();
        let changed = self.announced.refresh(origins, &mut addresses);
        changed.first()?;
        let names = NameTenants::from_iter(changed.iter().filter_map(|id| {
            let tenant = origins.tenants.get(id).cloned().unwrap_or_default();
            Some((origins.checks[id].name.clone()?, tenant))
        }));
        self.replace_resolved_names(&Vec::from_iter(names.keys().cloned()), names, &addresses);
        let reassigned = addresses.reassign(&changed, origins, &agent.refusal_checker());
        let mut change = log_warnings(reassigned).unwrap_or_default();
        self.announced
            .log_unchecked(changed.iter(), origins, &addresses);
        // A mark takes effect when the template's addresses are listed.
        let marked = self.announced.marks.keys();
        change
            .alternates
            .extend(marked.filter_map(|id| Some((*id, origins.alternates.get(id)?.clone()))));
        change.references.clone_from(&origins.references);
        (!change.is_empty()).then_some(change)
    }

    /// See [`Cache::forget_withdrawn`](watchfire_host::dns::Cache::forget_withdrawn).
    pub(crate) fn forget_withdrawn(&self, failing: &BTreeSet<IpAddr>) {
        self.view
            .cache
            .update(|cache| cache.forget_withdrawn(clock::now(), failing));
    }

    /// Applies `changes`, which specify for each check whether the resolver must keep its host name
    /// resolved.
    pub(crate) fn set_demand(&self, changes: &[(CheckId, NameDemand)], origins: &Origins) {
        let names = self.view.lock_resolutions().set_demand(changes, origins);
        self.view.cache.update(|cache| {
            let now = clock::now();
            for (name, demand) in &names {
                cache.set_demand(now, name, *demand);
            }
        });
    }

    /// Applies new DNS results to the checks in `origins`, and returns the resulting change, if
    /// any.
    pub(crate) fn apply_changes(
        &mut self,
        origins: &mut Origins,
        agent: &AgentConfig,
    ) -> Option<OriginChange> {
        let changes = self.view.cache.take_changes(NAME_CHANGES_PER_TURN);
        self.is_dirty = true;
        let policy = agent.refusal_checker();
        let mut addresses = self.view.lock_resolutions();
        log_warnings(addresses.apply_name_changes(changes, origins, &policy))
    }

    /// Validates the resolved addresses again, because this server may have gained or lost an
    /// address family, source address or interface. Returns the resulting change of `origins`, if
    /// any.
    pub(crate) fn revalidate_egress(
        &mut self,
        origins: &mut Origins,
        agent: &AgentConfig,
    ) -> Option<OriginChange> {
        let (here, policy) = (Families::detect(), agent.refusal_checker());
        let same = std::mem::replace(&mut self.families, here) == here;
        let mut address_cache = self.view.lock_resolutions();
        log_warnings(match same {
            true => address_cache.reevaluate_egress_checks(origins, &policy),
            false => address_cache.reevaluate_all_checks(origins, &policy),
        })
    }

    /// Persists the resolved addresses for the next start, if they may have changed.
    pub(crate) fn persist_addresses(&mut self) {
        self.announced.links.expire_announcements();
        self.announced.persist();
        if std::mem::take(&mut self.is_dirty) {
            self.names_file.store(&self.view.lock_resolutions());
        }
    }
}

impl NamesView {
    pub(crate) fn lock_resolutions(&self) -> MutexGuard<'_, CheckAddresses> {
        lock_ignoring_poison(&self.address_cache)
    }

    /// Returns the counters of DNS queries and their outcomes.
    pub(crate) fn query_counters(&self) -> QueryCounters {
        self.cache.counters()
    }

    /// Waits until the resolver has results for [`Names::apply_changes`].
    pub(crate) async fn wait_for_change(&self) {
        self.cache.wait_for_change().await;
    }
}

/// Logs each of `lines` as a warning, and returns `change`.
fn log_warnings((change, lines): (Option<OriginChange>, Vec<String>)) -> Option<OriginChange> {
    for line in lines {
        tracing::warn!("{line}");
    }
    change
}

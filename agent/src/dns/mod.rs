//! Resolves the host names of origins. This module connects the resolver thread, the checks and
//! the state directory; the caching and scheduling logic is in [`watchfire_host::dns`].

mod join;
mod lock;
mod resolver;
mod servers;
mod status;
mod system;

use std::sync::{Arc, Mutex, MutexGuard};

use watchfire_config::AgentConfig;
use watchfire_host::dns::check_addresses::{CheckAddresses, ProbePolicy};
use watchfire_host::resolve::QueryCounters;
use watchfire_host::{NameDemand, OriginChange, Origins};
use watchfire_probe::Families;
use watchfire_wire::CheckId;

pub(crate) use self::join::{resolve_join_name, resolve_join_version};
use self::lock::lock_ignoring_poison;
pub(crate) use self::resolver::resolve_once;
use self::resolver::{Resolver, SharedCache};
pub(crate) use self::status::{address_entry_name_status, name_status, summarize_names};
use crate::clock;
use crate::limits::NAME_CHANGES_PER_TURN;
use crate::state::names::ResolvedNamesFile;

/// Resolves and persists the host names of an agent's origins. Dropping it ends the resolver
/// thread.
pub(crate) struct Names {
    address_cache: Arc<Mutex<CheckAddresses>>,
    resolver: Resolver,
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
    pub(crate) fn start(config: &AgentConfig) -> std::io::Result<Self> {
        let (names_file, remembered) = ResolvedNamesFile::load(&config.state_dir, &config.name);
        Ok(Self {
            address_cache: Arc::new(Mutex::new(CheckAddresses::with_persisted_resolutions(
                remembered,
            ))),
            resolver: Resolver::start(&config.resolver)?,
            names_file,
            is_dirty: false,
            families: Families::here(),
        })
    }

    pub(crate) fn view(&self) -> NamesView {
        NamesView {
            address_cache: Arc::clone(&self.address_cache),
            cache: Arc::clone(self.resolver.cache()),
        }
    }

    /// Assigns the already resolved addresses to the checks in `origins`, and passes the checks'
    /// host names to the resolver in place of those of `previous`.
    pub(crate) fn register_origins(
        &mut self,
        previous: &Origins,
        origins: &mut Origins,
        probe_policy: ProbePolicy<'_>,
    ) {
        let mut address_cache = lock_ignoring_poison(&self.address_cache);
        let before: Vec<_> = previous
            .checks
            .values()
            .filter_map(|it| it.name.clone())
            .collect();
        let wanted = address_cache.replace_names(&before, origins, probe_policy);
        self.is_dirty = true;
        self.resolver.cache().update(|cache| {
            cache.replace_names(&before, &wanted, |name| address_cache.resolution(name));
            let now = clock::now();
            for name in wanted.keys() {
                if let Some(demand) = address_cache.demand_for(name) {
                    cache.set_demand(now, name, demand);
                }
            }
        });
    }

    /// Applies `changes`, which specify for each check whether the resolver must keep its host name
    /// resolved.
    pub(crate) fn set_demand(&self, changes: &[(CheckId, NameDemand)], origins: &Origins) {
        let names = lock_ignoring_poison(&self.address_cache).set_demand(changes, origins);
        self.resolver.cache().update(|cache| {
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
        probe_policy: ProbePolicy<'_>,
    ) -> Option<OriginChange> {
        let changes = self.resolver.cache().take_changes(NAME_CHANGES_PER_TURN);
        self.is_dirty = true;
        log_warnings(
            lock_ignoring_poison(&self.address_cache).apply_name_changes(
                changes,
                origins,
                probe_policy,
            ),
        )
    }

    /// Validates the resolved addresses again, because this server may have gained or lost an
    /// address family, source address or interface. Returns the resulting change of `origins`, if
    /// any.
    pub(crate) fn revalidate_egress(
        &mut self,
        origins: &mut Origins,
        probe_policy: ProbePolicy<'_>,
    ) -> Option<OriginChange> {
        let here = Families::here();
        let same = std::mem::replace(&mut self.families, here) == here;
        let mut address_cache = lock_ignoring_poison(&self.address_cache);
        log_warnings(match same {
            true => address_cache.reevaluate_egress_checks(origins, probe_policy),
            false => address_cache.reevaluate_all_checks(origins, probe_policy),
        })
    }

    /// Persists the resolved addresses for the next start, if they may have changed.
    pub(crate) fn persist_addresses(&mut self) {
        if std::mem::take(&mut self.is_dirty) {
            self.names_file
                .store(&lock_ignoring_poison(&self.address_cache));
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

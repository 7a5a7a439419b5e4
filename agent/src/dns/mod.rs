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
use watchfire_host::book::{Book, Judge};
use watchfire_host::resolve::Queries;
use watchfire_host::{NameDemand, OriginChange, Origins};
use watchfire_probe::Families;
use watchfire_wire::CheckId;

pub(crate) use self::join::resolve_join_name;
use self::lock::lock;
pub(crate) use self::resolver::once;
use self::resolver::{Resolver, SharedCache};
pub(crate) use self::status::{entry_status, name_status, names_status};
use crate::clock;
use crate::limits::NAME_CHANGES_PER_TURN;
use crate::state::names::KeptNames;

/// The names of an agent's origins. Dropping it ends the resolver thread.
pub(crate) struct Names {
    book: Arc<Mutex<Book>>,
    resolver: Resolver,
    kept: KeptNames,
    /// The book may differ from the file.
    is_dirty: bool,
    /// The address families that this server had when addresses were last validated.
    families: Families,
}

/// Read access to the resolutions and the resolver's counters.
#[derive(Clone)]
pub(crate) struct NamesView {
    book: Arc<Mutex<Book>>,
    cache: Arc<SharedCache>,
}

impl Names {
    /// Starts the resolver thread, with the addresses that the previous run persisted.
    pub(crate) fn start(config: &AgentConfig) -> std::io::Result<Self> {
        let (kept, remembered) = KeptNames::load(&config.state_dir, &config.name);
        Ok(Self {
            book: Arc::new(Mutex::new(Book::restoring(remembered))),
            resolver: Resolver::start(&config.resolver)?,
            kept,
            is_dirty: false,
            families: Families::here(),
        })
    }

    pub(crate) fn view(&self) -> NamesView {
        NamesView {
            book: Arc::clone(&self.book),
            cache: Arc::clone(self.resolver.cache()),
        }
    }

    /// Gives the checks in `origins` their known addresses, and passes their names to the resolver.
    pub(crate) fn open(&mut self, origins: &mut Origins, judge: Judge<'_>) {
        let mut book = lock(&self.book);
        let wanted = book.open(origins, judge);
        self.is_dirty = true;
        self.resolver.cache().update(|cache| {
            cache.set_names(&wanted, |name| book.known(name));
            let now = clock::now();
            for name in wanted.keys() {
                if let Some(demand) = book.demand_for(name) {
                    cache.set_demand(now, name, demand);
                }
            }
        });
    }

    /// Sets which checks' names the resolver keeps fresh.
    pub(crate) fn set_demand(&self, changes: &[(CheckId, NameDemand)], origins: &Origins) {
        let names = lock(&self.book).set_demand(changes, origins);
        self.resolver.cache().update(|cache| {
            let now = clock::now();
            for (name, demand) in &names {
                cache.set_demand(now, name, *demand);
            }
        });
    }

    /// Applies the resolver's results to `origins`, and returns the difference.
    pub(crate) fn apply_changes(
        &mut self,
        origins: &mut Origins,
        judge: Judge<'_>,
    ) -> Option<OriginChange> {
        let changes = self.resolver.cache().take_changes(NAME_CHANGES_PER_TURN);
        self.is_dirty = true;
        told(lock(&self.book).hear(changes, origins, judge))
    }

    /// Judges addresses again where this server has gained or lost what checks need of it.
    pub(crate) fn look_at_ways(
        &mut self,
        origins: &mut Origins,
        judge: Judge<'_>,
    ) -> Option<OriginChange> {
        let here = Families::here();
        let same = std::mem::replace(&mut self.families, here) == here;
        let mut book = lock(&self.book);
        told(match same {
            true => book.look_at_ways(origins, judge),
            false => book.look_at_all(origins, judge),
        })
    }

    /// Keeps the addresses for the next start.
    pub(crate) fn keep(&mut self) {
        if std::mem::take(&mut self.is_dirty) {
            self.kept.store(&lock(&self.book));
        }
    }
}

impl NamesView {
    pub(crate) fn book(&self) -> MutexGuard<'_, Book> {
        lock(&self.book)
    }

    /// What was asked and answered until now.
    pub(crate) fn asked(&self) -> Queries {
        self.cache.counters()
    }

    /// Waits until there is something for [`Names::apply_changes`].
    pub(crate) async fn changed(&self) {
        self.cache.changed().await;
    }
}

/// Says in the log what a person should know of a change.
fn told((change, lines): (Option<OriginChange>, Vec<String>)) -> Option<OriginChange> {
    for line in lines {
        tracing::warn!("{line}");
    }
    change
}

//! Origins by name: the thread that asks for them, what answers make of checks, and what is
//! shown of them. What is decided about them is [`watchfire_host::book`]'s.

mod kept;
mod resolver;
mod shown;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::mpsc;
use watchfire_host::book::{Book, Judge};
use watchfire_host::resolve::{NameChange, Queries};
use watchfire_host::{OriginChange, Origins};
use watchfire_probe::Families;

use self::kept::KeptNames;
use self::resolver::Resolver;
pub(crate) use self::resolver::once;
pub(crate) use self::shown::{AddressStatus, NameStatus, NamesStatus};
use crate::config::AgentConfig;

/// The names of an agent's origins. Dropping it ends the thread that asks for them.
pub(crate) struct Names {
    book: Arc<Mutex<Book>>,
    resolver: Resolver,
    kept: KeptNames,
    /// Which families of addresses this server had when names were judged last.
    families: Families,
}

/// What is known of names and how asking goes, for whoever shows it.
#[derive(Clone)]
pub(crate) struct NamesView {
    book: Arc<Mutex<Book>>,
    asked: Arc<Mutex<Queries>>,
}

impl Names {
    /// Starts the thread, with what an earlier start of this node kept. What becomes known
    /// comes by the receiver and is for [`hear`](Self::hear).
    pub(crate) fn start(
        config: &AgentConfig,
    ) -> std::io::Result<(Self, mpsc::Receiver<Vec<NameChange>>)> {
        let (kept, remembered) = KeptNames::load(&config.state_dir, &config.name);
        let (resolver, news) = Resolver::start(&config.resolver, remembered.clone())?;
        let names = Self {
            book: Arc::new(Mutex::new(Book::remembering(remembered))),
            resolver,
            kept,
            families: Families::here(),
        };
        Ok((names, news))
    }

    pub(crate) fn view(&self) -> NamesView {
        NamesView {
            book: Arc::clone(&self.book),
            asked: self.resolver.asked(),
        }
    }

    /// Gives checks of names the addresses that are known already, and lets the rest be
    /// asked for.
    pub(crate) fn open(&self, origins: &mut Origins, judge: Judge<'_>) {
        let wanted = lock(&self.book).open(origins, judge);
        self.resolver.want(wanted);
    }

    /// Takes what became known, and says what of the origins changed by it.
    pub(crate) fn hear(
        &self,
        news: Vec<NameChange>,
        origins: &mut Origins,
        judge: Judge<'_>,
    ) -> Option<OriginChange> {
        told(lock(&self.book).hear(news, origins, judge))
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
        self.kept.store(&lock(&self.book));
    }
}

impl NamesView {
    pub(crate) fn book(&self) -> MutexGuard<'_, Book> {
        lock(&self.book)
    }

    /// What was asked and answered until now.
    pub(crate) fn asked(&self) -> Queries {
        *lock(&self.asked)
    }
}

/// Says in the log what a person should know of a change.
fn told((change, lines): (Option<OriginChange>, Vec<String>)) -> Option<OriginChange> {
    for line in lines {
        tracing::warn!("{line}");
    }
    change
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

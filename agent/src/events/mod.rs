//! Events on their way to others: each destination has a spool on disk and a thread of
//! its own, which tries until everything has arrived, in order.
//!
//! Who decides a transition sends it, and so does who takes the check over when that
//! member dies. An event's id is the same whoever sends it, and one that may have come
//! before says `"again":true`. What is delivered late may come after what another member
//! sent since: then that is sent again, so that the last event of an origin is its newest.

mod carrier;
#[cfg(feature = "nats")]
mod nats;
mod spool;
mod webhook;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use serde::Deserialize;
use tokio::sync::Notify;

use self::carrier::Carrier;
use self::spool::Spool;
use crate::config::{Destination, EventsConfig};
use crate::limits::{DELIVERY_GOODBYE, DELIVERY_RETRY, DELIVERY_RETRY_MOST};

/// One destination, for who has events.
#[derive(Clone, Debug)]
pub(crate) struct Post {
    /// What it is called in metrics and in the log.
    pub(crate) name: &'static str,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    spool: Mutex<Spool>,
    /// Something was pushed, or the agent ends.
    news: Notify,
    /// The agent ends.
    ends: AtomicBool,
    ending: Notify,
    delivered: AtomicU64,
}

/// The thread of a destination. Dropping it ends it: what cannot be delivered at once
/// is for the next start.
#[derive(Debug)]
pub(crate) struct Posting {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Posting {
    fn drop(&mut self) {
        self.shared.ends.store(true, Ordering::Relaxed);
        self.shared.news.notify_one();
        self.shared.ending.notify_one();
        if let Some(thread) = self.thread.take() {
            // Its panic was printed when it happened.
            let _ = thread.join();
        }
    }
}

/// Starts to deliver to each destination that is configured, from where the last start
/// of this agent stopped. `arrived` hears of which origins something has come there.
pub(crate) fn start(
    node: &str,
    state_dir: &Path,
    events: &EventsConfig,
    arrived: &(impl Fn(BTreeSet<String>) + Clone + Send + 'static),
) -> std::io::Result<(Vec<Post>, Vec<Posting>)> {
    let begin = |to: &Destination| {
        let name = to.name();
        let folder = state_dir.join(format!("{node}.{name}"));
        let shared = Arc::new(Shared {
            spool: Mutex::new(Spool::open(folder, to.spool_bytes())),
            news: Notify::new(),
            ends: AtomicBool::new(false),
            ending: Notify::new(),
            delivered: AtomicU64::new(0),
        });
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (to, known, arrived) = (to.clone(), Arc::clone(&shared), arrived.clone());
        let thread = std::thread::Builder::new()
            .name(name.into())
            .spawn(move || match to {
                Destination::Webhook(to) => {
                    runtime.block_on(known.serve(name, webhook::Webhook::new(to), arrived));
                }
                #[cfg(feature = "nats")]
                Destination::Nats(to) => {
                    runtime.block_on(known.serve(name, nats::Nats::new(to), arrived));
                }
            })?;
        let post = Post {
            name,
            shared: Arc::clone(&shared),
        };
        let thread = Some(thread);
        Ok((post, Posting { shared, thread }))
    };
    let started: std::io::Result<Vec<_>> = events.to.iter().map(begin).collect();
    Ok(started?.into_iter().unzip())
}

impl Post {
    /// Takes an event: one line of JSON without its end.
    pub(crate) fn push(&self, event: String) {
        self.shared.spool().push(event);
    }

    /// Writes what was pushed to the disk and has it delivered.
    pub(crate) fn flush(&self) {
        let mut spool = self.shared.spool();
        if spool.has_unwritten() {
            spool.flush();
            self.shared.news.notify_one();
        }
    }

    /// Whether all that was pushed is on the disk, or delivered.
    pub(crate) fn is_written(&self) -> bool {
        !self.shared.spool().has_unwritten()
    }

    /// Events that were delivered, that wait, and that had to give way.
    pub(crate) fn counts(&self) -> (u64, u64, u64) {
        let spool = self.shared.spool();
        let delivered = self.shared.delivered.load(Ordering::Relaxed);
        (delivered, spool.len(), spool.lost)
    }
}

impl Shared {
    fn spool(&self) -> MutexGuard<'_, Spool> {
        self.spool.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Delivers until the agent ends, and what is left for a moment longer.
    async fn serve(
        &self,
        name: &'static str,
        carrier: impl Carrier,
        arrived: impl Fn(BTreeSet<String>),
    ) {
        let end = async {
            self.ending.notified().await;
            tokio::time::sleep(DELIVERY_GOODBYE).await;
        };
        tokio::select! {
            () = self.deliver(name, carrier, arrived) => {}
            () = end => {}
        }
    }

    async fn deliver(
        &self,
        name: &'static str,
        mut carrier: impl Carrier,
        arrived: impl Fn(BTreeSet<String>),
    ) {
        // So many of the first that wait may have arrived: whoever was killed does not
        // know.
        let mut tried = if self.spool().len() > 0 {
            usize::MAX
        } else {
            0
        };
        let mut retry = DELIVERY_RETRY;
        let mut failing = false;
        loop {
            let mut batch = self.spool().batch();
            if batch.is_empty() {
                if self.ends.load(Ordering::Relaxed) {
                    return;
                }
                tried = 0;
                self.news.notified().await;
                continue;
            }
            for event in batch.iter_mut().take(tried) {
                mark_again(event);
            }
            match carrier.carry(&batch).await {
                Ok(()) => {
                    self.spool().delivered();
                    self.delivered
                        .fetch_add(batch.len() as u64, Ordering::Relaxed);
                    arrived(origins_of(&batch));
                    if std::mem::take(&mut failing) {
                        tracing::info!(to = name, "events are delivered again");
                    }
                    (tried, retry) = (0, DELIVERY_RETRY);
                }
                Err(error) => {
                    self.spool().keep();
                    if !std::mem::replace(&mut failing, true) {
                        tracing::warn!(
                            to = name, %error,
                            "events cannot be delivered: they wait on disk and are tried again"
                        );
                    }
                    tried = batch.len();
                    // Not all servers of a POP at once, when it is back.
                    let some = getrandom::u32().map_or(0, |random| random % 512);
                    tokio::time::sleep(retry * (256 + some) / 512).await;
                    retry = (retry * 2).min(DELIVERY_RETRY_MOST);
                }
            }
        }
    }
}

/// Whose events these are, each once.
fn origins_of(batch: &[String]) -> BTreeSet<String> {
    #[derive(Deserialize)]
    struct Of {
        origin: String,
    }
    let events = batch.iter();
    let read = events.filter_map(|event| serde_json::from_str::<Of>(event).ok());
    read.map(|of| of.origin).collect()
}

/// Says in an event that it may have come before.
pub(crate) fn mark_again(event: &mut String) {
    const AGAIN: &str = ",\"again\":true}";
    if !event.ends_with(AGAIN) && event.pop().is_some() {
        event.push_str(AGAIN);
    }
}

//! Delivers events to webhooks and NATS. Each destination has a spool on disk and a thread that
//! retries until every event has been delivered in order.
//!
//! The owner of a check sends its transitions. If the owner dies, the member that takes over sends
//! the recent ones again. An event has the same ID on every member, and a possible duplicate has
//! `"again":true`. If a late delivery arrives after another member's newer event, the newer event
//! is sent again, so that the last event of an origin is always its newest.

#[cfg(feature = "nats")]
mod nats;
mod retry;
mod spool;
mod transport;
mod webhook;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use tokio::sync::Notify;
use watchfire_config::{Destination, EventsConfig};

use self::retry::RetryState;
use self::spool::Spool;
pub(crate) use self::transport::mark_as_possible_duplicate;
use self::transport::{DeliveryFailure, EventKey, Rejection, SizeFault, Transport};
use crate::limits::{DELIVERY_SHUTDOWN_GRACE, STATE_FLUSH_TIMEOUT};

/// The queue of the events for one destination, which its delivery thread shares.
#[derive(Debug)]
pub(crate) struct DeliveryQueue {
    /// The name of the destination in metrics and logs.
    pub(crate) name: &'static str,
    spool: Mutex<Spool>,
    /// Wakes the delivery loop when events were queued or the agent is stopping.
    wakeup: Notify,
    /// Whether the agent is stopping.
    is_stopping: AtomicBool,
    shutdown: Notify,
    delivered: AtomicU64,
    /// The numbers of pending and dropped events. A scrape reads this copy, because the spool is
    /// locked during IO.
    counts: [AtomicU64; 2],
}

/// The delivery thread of one destination. Dropping it stops the thread after a short grace period,
/// and undelivered events stay in the spool for the next start.
#[derive(Debug)]
pub(crate) struct DeliveryThread {
    queue: Arc<DeliveryQueue>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for DeliveryThread {
    fn drop(&mut self) {
        self.queue.is_stopping.store(true, Ordering::Relaxed);
        self.queue.wakeup.notify_one();
        self.queue.shutdown.notify_one();
        if let Some(thread) = self.thread.take() {
            crate::threads::join_within(thread, DELIVERY_SHUTDOWN_GRACE + STATE_FLUSH_TIMEOUT);
        }
    }
}

/// Starts a delivery thread for each configured destination. Each thread first delivers the events
/// that the previous run left on disk. `on_delivered` is called with the origin names of each
/// delivered batch.
pub(crate) fn start_delivery_threads(
    node: &str,
    state_dir: &Path,
    events: &EventsConfig,
    on_delivered: &(impl Fn(BTreeSet<String>) + Clone + Send + 'static),
) -> std::io::Result<(Vec<Arc<DeliveryQueue>>, Vec<DeliveryThread>)> {
    let begin = |to: &Destination| -> std::io::Result<_> {
        let name = to.name();
        let folder = state_dir.join(format!("{node}.{name}"));
        let queue = Arc::new(DeliveryQueue {
            name,
            spool: Mutex::new(Spool::open(folder.clone(), to.spool_bytes())),
            wakeup: Notify::new(),
            is_stopping: AtomicBool::new(false),
            shutdown: Notify::new(),
            delivered: AtomicU64::new(0),
            counts: Default::default(),
        });
        queue.with_spool(|_| {});
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (to, shared, on_delivered) = (to.clone(), Arc::clone(&queue), on_delivered.clone());
        let run = move || {
            match to {
                Destination::Webhook(to) => {
                    let webhook = webhook::Webhook(Arc::new(to));
                    runtime.block_on(shared.deliver_until_shutdown(webhook, on_delivered));
                }
                #[cfg(feature = "nats")]
                Destination::Nats(to) => {
                    let nats = nats::Nats::new(to, &folder);
                    runtime.block_on(shared.deliver_until_shutdown(nats, on_delivered));
                }
            }
            // Dropping the runtime would wait for a blocking request to time out.
            runtime.shutdown_background();
        };
        let thread = Some(std::thread::Builder::new().name(name.into()).spawn(run)?);
        Ok((Arc::clone(&queue), DeliveryThread { queue, thread }))
    };
    events.to.iter().map(begin).collect()
}

impl DeliveryQueue {
    /// Queues `event`, which is one line of JSON without the trailing newline.
    pub(crate) fn push(&self, event: String) {
        self.with_spool(|spool| spool.push(event));
    }

    /// Writes the queued events to the spool's files and wakes the delivery thread.
    pub(crate) fn flush(&self) {
        if !self.is_written() {
            self.with_spool(Spool::flush);
            self.wakeup.notify_one();
        }
    }

    /// Returns whether every queued event has been written to disk or delivered.
    pub(crate) fn is_written(&self) -> bool {
        !self.with_spool(|spool| spool.has_unwritten())
    }

    /// Returns the numbers of delivered, pending and dropped events, in this order.
    pub(crate) fn event_counts(&self) -> (u64, u64, u64) {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let [pending, lost] = self.counts.each_ref().map(read);
        (read(&self.delivered), pending, lost)
    }

    fn with_spool<T>(&self, action: impl FnOnce(&mut Spool) -> T) -> T {
        let mut spool = self.spool.lock().unwrap_or_else(PoisonError::into_inner);
        let result = action(&mut spool);
        for (count, value) in self.counts.iter().zip([spool.len(), spool.lost]) {
            count.store(value, Ordering::Relaxed);
        }
        result
    }

    /// Delivers events until the agent stops, and then for a short grace period.
    async fn deliver_until_shutdown(
        &self,
        transport: impl Transport,
        on_delivered: impl Fn(BTreeSet<String>),
    ) {
        let end = async {
            self.shutdown.notified().await;
            tokio::time::sleep(DELIVERY_SHUTDOWN_GRACE).await;
        };
        tokio::select! {
            () = self.run_delivery_loop(transport, on_delivered) => {}
            () = end => {}
        }
    }

    async fn run_delivery_loop(
        &self,
        mut transport: impl Transport,
        on_delivered: impl Fn(BTreeSet<String>),
    ) {
        let mut retry = RetryState::new(self.with_spool(|spool| spool.len() > 0));
        // The reason that was logged last, while delivery fails.
        let mut logged = None;
        // A long backlog is split again whenever the batch limit has grown.
        let mut has_split = false;
        loop {
            let lines = self.with_spool(|spool| spool.peek_batch(retry.batch_limit));
            let count = lines.len();
            if count == 0 {
                if self.is_stopping.load(Ordering::Relaxed) {
                    return;
                }
                (retry, has_split) = (RetryState::new(false), false);
                self.wakeup.notified().await;
                continue;
            }
            let mut batch = Batch::parse(lines, retry.in_doubt);
            match batch.send(&mut transport).await {
                Ok(delivered) => {
                    for rejection in &batch.rejected {
                        self.store_rejected_event(rejection);
                    }
                    self.with_spool(Spool::acknowledge_batch);
                    self.delivered.fetch_add(delivered, Ordering::Relaxed);
                    on_delivered(batch.origins);
                    retry.record_success(count);
                    if delivered > 0 && logged.take().is_some() {
                        tracing::info!(to = self.name, "event delivery succeeds again");
                    }
                }
                Err(failure) => {
                    self.with_spool(Spool::requeue_batch);
                    let random = getrandom::u32().unwrap_or_default();
                    let delay = retry.record_failure(count, &failure, random);
                    let splits = failure.size == SizeFault::Certain && count > 1;
                    let is_new = match &logged {
                        Some(reason) => *reason != failure.reason,
                        None => !(splits && has_split),
                    };
                    has_split |= splits;
                    if is_new {
                        let remedy = if splits {
                            "splitting the batch"
                        } else {
                            "retrying"
                        };
                        tracing::warn!(
                            to = self.name, error = %failure.reason, events = count,
                            "failed to deliver events; {remedy}"
                        );
                        logged = Some(failure.reason);
                    }
                    tokio::time::sleep(delay).await;
                }
            }
        }
    }

    /// Appends an undeliverable event to the file of rejected events. Logs the whole event instead
    /// if that write fails.
    fn store_rejected_event(&self, Rejection { event, reason }: &Rejection) {
        match self.with_spool(|spool| spool.store_rejected_event(event)) {
            Ok(file) => tracing::error!(
                to = self.name, error = %reason, bytes = event.len(), file = %file.display(),
                "an event is permanently undeliverable and was moved to the file of rejected \
                 events"
            ),
            Err(file_error) => tracing::error!(
                to = self.name, error = %reason, %file_error, event,
                "dropped a permanently undeliverable event because writing it to the file of \
                 rejected events failed"
            ),
        }
    }
}

/// The events of one delivery attempt, parsed from the spool's lines.
#[derive(Default)]
struct Batch {
    events: Vec<String>,
    origins: BTreeSet<String>,
    rejected: Vec<Rejection>,
}

impl Batch {
    /// Builds a batch from the spool's `lines`, and marks the first `in_doubt` of them as possible
    /// duplicates. Rejects each line that is not a valid event, because it would invalidate the
    /// whole batch.
    fn parse(lines: Vec<String>, in_doubt: usize) -> Self {
        let mut batch = Self::default();
        for (index, mut event) in lines.into_iter().enumerate() {
            match serde_json::from_str::<EventKey>(&event) {
                Ok(key) => {
                    if index < in_doubt {
                        mark_as_possible_duplicate(&mut event);
                    }
                    batch.origins.insert(key.origin);
                    batch.events.push(event);
                }
                Err(error) => {
                    let reason = format!("the event's line in the spool is corrupt: {error}");
                    batch.rejected.push(Rejection { event, reason });
                }
            }
        }
        batch
    }

    /// Sends the batch's events and returns how many the destination accepted. Adds the permanently
    /// rejected events to `self.rejected`.
    async fn send(&mut self, transport: &mut impl Transport) -> Result<u64, DeliveryFailure> {
        if self.events.is_empty() {
            return Ok(0);
        }
        let rejected = transport.send_batch(&self.events).await?;
        let accepted = self.events.len() - rejected.len();
        self.rejected.extend(rejected);
        Ok(accepted as u64)
    }
}

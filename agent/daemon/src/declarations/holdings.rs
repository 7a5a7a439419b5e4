//! Tracks which pools each worker has. Workers that have the same content of a bucket share one copy.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use watchfire_table::link::pools::{Content, escape};
use watchfire_table::link::{append_record, parse_records};

use super::pools::Pools;
use super::record::{Record, Rights};
use crate::limits::BUCKET_REQUEST_TIMEOUT;

/// The reasons for which pools are refused, sorted by the hashes of their records.
type Problems = Arc<[(u64, Arc<str>)]>;

#[derive(Default)]
pub(super) struct Holdings {
    /// The contents by their digests.
    buckets: HashMap<(Rights, u64), Bucket>,
    workers: BTreeMap<usize, Worker>,
}

#[derive(Default)]
struct Bucket {
    /// The pools, sorted by their hashes.
    records: Box<[Arc<Record>]>,
    workers: u32,
}

#[derive(Default)]
struct Worker {
    rights: Rights,
    /// The digest of each bucket's last known content, by the bucket's index.
    held: BTreeMap<u8, u64>,
    /// The buckets whose present content is unknown.
    awaited: BTreeMap<u8, Awaited>,
    /// The problems that the worker has received, and the buckets in which they may have changed.
    reported: BTreeMap<u8, Problems>,
    unreported: BTreeSet<u8>,
}

#[derive(Default)]
struct Awaited {
    digest: u64,
    requested_at: Option<Instant>,
}

/// A `bucket` record, with the records that follow it.
struct Update<'a> {
    index: u8,
    digest: u64,
    content: Content,
    dropped: Vec<u64>,
    added: Vec<(u64, &'a str)>,
}

/// Returns the updates in `message` and its texts, or `None` if it is malformed.
fn parse(message: &str) -> Option<(Vec<Update<'_>>, HashMap<u64, &str>)> {
    let (mut updates, mut texts) = (Vec::new(), HashMap::new());
    let hex = |text| u64::from_str_radix(text, 16).ok();
    for record in parse_records(message) {
        let [kind, key, value] = record?;
        match kind {
            "bucket" => {
                let (digest, content) = value.split_once(' ')?;
                updates.push(Update {
                    index: key.parse().ok()?,
                    digest: hex(digest)?,
                    content: *Content::ALL.get(content.parse::<usize>().ok()?)?,
                    dropped: Vec::new(),
                    added: Vec::new(),
                });
            }
            "drop" => updates.last_mut()?.dropped.push(hex(key)?),
            "pool" => updates.last_mut()?.added.push((hex(key)?, value)),
            "text" => _ = texts.insert(hex(key)?, value),
            _ => {}
        }
    }
    Some((updates, texts))
}

impl Holdings {
    pub(super) fn add_worker(&mut self, id: usize, rights: Rights) {
        self.workers.entry(id).or_default().rights = rights;
    }

    pub(super) fn remove_worker(&mut self, id: usize, pools: &mut Pools, now: Instant) {
        if let Some(worker) = self.workers.remove(&id) {
            for digest in worker.held.into_values() {
                self.release((worker.rights, digest), true, pools, now);
            }
        }
    }

    /// Applies a `message` of the worker `id`. Returns `None` if it is malformed or exceeds a limit.
    pub(super) fn apply(
        &mut self,
        id: usize,
        message: &str,
        pools: &mut Pools,
        now: Instant,
    ) -> Option<()> {
        let (updates, texts) = parse(message)?;
        for mut update in updates {
            let worker = self.workers.get_mut(&id)?;
            let (rights, index, digest) = (worker.rights, update.index, update.digest);
            if !self.buckets.contains_key(&(rights, digest)) {
                let base = match update.content {
                    Content::Whole => None,
                    Content::Changes if !worker.awaited.contains_key(&index) => {
                        worker.held.get(&index)
                    }
                    _ => {
                        worker.awaited.entry(index).or_default().digest = digest;
                        continue;
                    }
                };
                update.dropped.sort_unstable();
                let base = base.map(|base| &self.buckets[&(rights, *base)].records);
                let kept = base.into_iter().flatten().cloned();
                let kept =
                    kept.filter(|record| update.dropped.binary_search(&record.hash).is_err());
                let added = update.added.iter();
                let added =
                    added.map(|&(hash, fields)| pools.read_record(rights, hash, fields, &texts));
                let mut records = kept.map(Some).chain(added).collect::<Option<Box<[_]>>>()?;
                records.sort_unstable_by_key(|record| record.hash);
                records.iter().for_each(|record| pools.acquire(record));
                self.buckets.entry((rights, digest)).or_default().records = records;
            }
            self.adopt(id, index, digest, pools, now);
        }
        Some(())
    }

    /// Makes the known content `digest` that of the bucket `index` of the worker `id`.
    fn adopt(&mut self, id: usize, index: u8, digest: u64, pools: &mut Pools, now: Instant) {
        if let Some(worker) = self.workers.get_mut(&id)
            && let Some(bucket) = self.buckets.get_mut(&(worker.rights, digest))
        {
            bucket.workers += 1;
            worker.awaited.remove(&index);
            worker.unreported.insert(index);
            if let Some(previous) = worker.held.insert(index, digest) {
                let key = (worker.rights, previous);
                self.release(key, false, pools, now);
            }
        }
    }

    fn release(&mut self, key: (Rights, u64), is_lost: bool, pools: &mut Pools, now: Instant) {
        let Some(bucket) = self.buckets.get_mut(&key) else {
            return;
        };
        bucket.workers -= 1;
        if bucket.workers == 0 {
            for record in &bucket.records {
                pools.release(record, is_lost, now);
            }
            self.buckets.remove(&key);
        }
    }

    /// Gives each worker the awaited contents that another one has sent.
    pub(super) fn adopt_awaited(&mut self, pools: &mut Pools, now: Instant) {
        let mut known = Vec::new();
        for (&id, worker) in &self.workers {
            let awaited = worker.awaited.iter();
            let awaited =
                awaited.filter(|(_, it)| self.buckets.contains_key(&(worker.rights, it.digest)));
            known.extend(awaited.map(|(&index, it)| (id, index, it.digest)));
        }
        for (id, index, digest) in known {
            self.adopt(id, index, digest, pools, now);
        }
    }

    /// Returns the next message for each worker that needs one and `is_idle`. It requests each unknown content
    /// from one worker, and reports the problems that have changed.
    pub(super) fn take_replies(
        &mut self,
        pools: &mut Pools,
        now: Instant,
        is_idle: impl Fn(usize) -> bool,
    ) -> Vec<(usize, String)> {
        let changed = std::mem::take(&mut pools.buckets_with_new_problems);
        let mut requested = HashSet::new();
        for worker in self.workers.values_mut() {
            worker.unreported.extend(&changed);
            let is_pending = |it: &&Awaited| {
                it.requested_at
                    .is_some_and(|at| now < at + BUCKET_REQUEST_TIMEOUT)
            };
            let pending = worker.awaited.values().filter(is_pending);
            requested.extend(pending.map(|it| (worker.rights, it.digest)));
        }
        let (mut replies, mut lists) = (Vec::new(), HashMap::new());
        for (&id, worker) in &mut self.workers {
            if worker.awaited.is_empty() && worker.unreported.is_empty() || !is_idle(id) {
                continue;
            }
            let mut reply = String::new();
            for (index, awaited) in &mut worker.awaited {
                // A worker that has not answered gets no second request, so another one is asked.
                if awaited.requested_at.is_none()
                    && requested.insert((worker.rights, awaited.digest))
                {
                    awaited.requested_at = Some(now);
                    append_record(&mut reply, "send", &index.to_string(), "");
                }
            }
            for index in std::mem::take(&mut worker.unreported) {
                if let Some(&digest) = worker.held.get(&index) {
                    let key = (worker.rights, digest);
                    let list = || pools.list_problems(&self.buckets[&key].records);
                    worker.report(index, lists.entry(key).or_insert_with(list), &mut reply);
                }
            }
            replies.extend((!reply.is_empty()).then_some((id, reply)));
        }
        replies
    }
}

impl Worker {
    /// Appends the records to `reply` that make `problems` those of the bucket `index`.
    fn report(&mut self, index: u8, problems: &Problems, reply: &mut String) {
        let before = match problems.is_empty() {
            true => self.reported.remove(&index),
            false => self.reported.insert(index, Arc::clone(problems)),
        };
        let before = before.as_deref().unwrap_or_default();
        for (hash, _) in before {
            if problems.binary_search_by_key(hash, |it| it.0).is_err() {
                append_record(reply, "refused", &format!("{hash:x}"), "");
            }
        }
        for (hash, reason) in problems
            .iter()
            .filter(|it| before.binary_search(it).is_err())
        {
            append_record(reply, "refused", &format!("{hash:x}"), escape(reason));
        }
    }
}

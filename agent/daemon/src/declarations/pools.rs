//! The versions of each declared pool, and the results of their validation.

mod evaluation;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use smallvec::SmallVec;
use watchfire_api::{DeclaredPools, RefusedPool};
use watchfire_config::TenantUsage;
use watchfire_host::limits::DECLARED_VERDICT_MEMORY;
use watchfire_table::link::pools::{Declaration, Value, escape, unescape};

pub(crate) use self::evaluation::Batch;
pub(super) use self::evaluation::Settings;
use super::demands::Demands;
use super::last_valid::{self, LastValid};
use super::queue::{Lane, Queue};
use super::record::{Record, Rights, tenant_of};
use crate::limits::{DECLARATION_BYTES, DECLARATION_LINGER, REFUSED_POOLS_LISTED};

#[derive(Default)]
pub(super) struct Pools {
    pools: HashMap<Arc<str>, Pool>,
    queue: Queue,
    /// The pools that have lost their last version, with the time: until their probes stop, and until they are
    /// forgotten.
    closing: [VecDeque<(Instant, Arc<str>)>; 2],
    /// The long values, which the records share.
    texts: HashMap<(Rights, u64), Arc<str>>,
    /// The size of all versions and texts.
    bytes: usize,
    pub(super) tenants: HashMap<Arc<str>, TenantUsage>,
    /// The number of pools that have checks, and the number of those checks.
    active_pools: usize,
    active_checks: u64,
    refused: BTreeMap<Arc<str>, Refused>,
    pub(super) buckets_with_new_problems: BTreeSet<u8>,
    pub(super) demands: Demands,
    /// Whether the last valid checks of the refused pools have changed since their export.
    is_unsaved: bool,
}

#[derive(Default)]
struct Pool {
    /// The versions that workers have, oldest first.
    versions: SmallVec<Version, 1>,
    last_valid: Option<LastValid>,
    load: Option<Load>,
    closed_at: Option<Instant>,
    /// Whether the last version has ended with its worker's link.
    is_lost: bool,
    has_announcement: bool,
}

struct Version {
    record: Arc<Record>,
    /// The number of distinct buckets that contain it.
    buckets: u32,
    /// Whether it has been within its quota. A lowered quota applies only to later versions.
    is_accepted: bool,
    problem: Option<Arc<str>>,
}

/// A pool's part of its tenant's quota.
struct Load {
    tenant: Arc<str>,
    usage: TenantUsage,
}

#[derive(PartialEq)]
struct Refused {
    status: RefusedPool,
    /// Whether the result can change without a change of the pool or of the configuration.
    is_temporary: bool,
}

impl Pool {
    fn find_version(&self, rights: Rights, hash: u64) -> Option<usize> {
        let is_same = |it: &Version| (it.record.rights, it.record.hash) == (rights, hash);
        self.versions.iter().position(is_same)
    }
}

impl Pools {
    /// Returns the record with `fields`, or `None` if they are malformed. `texts` are those of its message.
    pub(super) fn read_record(
        &mut self,
        rights: Rights,
        hash: u64,
        fields: &str,
        texts: &HashMap<u64, &str>,
    ) -> Option<Arc<Record>> {
        let mut declaration = Declaration::parse(fields)?;
        let known = self.pools.get_key_value(&*declaration.name);
        if let Some((_, pool)) = known
            && let Some(index) = pool.find_version(rights, hash)
        {
            return Some(Arc::clone(&pool.versions[index].record));
        }
        let name = known.map_or_else(|| (*declaration.name).into(), |(name, _)| Arc::clone(name));
        let mut fields = Box::from(fields);
        if self.bytes > 2 * DECLARATION_BYTES {
            return None;
        } else if self.bytes > DECLARATION_BYTES {
            let (name, tenant) = (escape(&name), escape(tenant_of(&declaration)));
            let check_hash = declaration.check_hash.unwrap_or_default();
            let excess =
                format!("all declarations together exceed {DECLARATION_BYTES} bytes; close pools");
            fields = format!("n{name}\tt{tenant}\tc{check_hash:x}\tx{excess}").into();
            declaration.keys.clear();
        }
        let mut shared = Vec::new();
        for (_, value) in &declaration.keys {
            if let &Value::Shared(id) = value {
                let text = texts.get(&id)?;
                let text = self.texts.entry((rights, id)).or_insert_with(|| {
                    self.bytes += unescape(text).len();
                    unescape(text).into()
                });
                shared.push((id, Arc::clone(text)));
            }
        }
        Some(Arc::new(Record {
            rights,
            hash,
            name,
            fields,
            texts: shared.into(),
        }))
    }

    /// Notes that a further bucket contains `record`.
    pub(super) fn acquire(&mut self, record: &Arc<Record>) {
        let pool = self.pools.entry(Arc::clone(&record.name)).or_default();
        if let Some(index) = pool.find_version(record.rights, record.hash) {
            pool.versions[index].buckets += 1;
            return;
        }
        pool.closed_at = None;
        pool.versions.push(Version {
            record: Arc::clone(record),
            buckets: 1,
            is_accepted: false,
            problem: None,
        });
        self.bytes += record.fields.len();
        (self.queue).push_change(&record.name, tenant_of(&record.parse()));
    }

    /// Reverses [`acquire`](Self::acquire). `is_lost` means that the bucket's last worker has disconnected.
    pub(super) fn release(&mut self, record: &Record, is_lost: bool, now: Instant) {
        let Some(pool) = self.pools.get_mut(&record.name) else {
            return;
        };
        let Some(index) = pool.find_version(record.rights, record.hash) else {
            return;
        };
        pool.versions[index].buckets -= 1;
        if pool.versions[index].buckets > 0 {
            return;
        }
        self.bytes -= pool.versions.remove(index).record.fields.len();
        pool.versions.shrink_to_fit();
        if pool.versions.is_empty() {
            (pool.closed_at, pool.is_lost) = (Some(now), is_lost);
            self.closing[0].push_back((now, Arc::clone(&record.name)));
        } else {
            self.queue.push(&record.name, Lane::Bulk);
        }
    }

    pub(super) fn has_work(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Handles the closed pools whose time has come.
    pub(super) fn advance(&mut self, now: Instant) {
        self.queue.advance(now);
        let [lingering, stopped] = &mut self.closing;
        while let Some((at, name)) = lingering.pop_front_if(|it| now >= it.0 + DECLARATION_LINGER) {
            if self.pools.get(&name).and_then(|pool| pool.closed_at) == Some(at) {
                self.queue.push(&name, Lane::Bulk);
                stopped.push_back((at, name));
            }
        }
        while let Some((at, name)) =
            stopped.pop_front_if(|it| now >= it.0 + DECLARED_VERDICT_MEMORY)
        {
            match self.pools.get(&name).filter(|it| it.closed_at == Some(at)) {
                // The pool still waits for its last evaluation.
                Some(pool) if pool.load.is_some() || pool.has_announcement => {
                    stopped.push_front((at, name));
                    break;
                }
                Some(_) => {
                    self.pools.remove(&name);
                    self.is_unsaved |= self.refused.remove(&name).is_some();
                }
                None => {}
            }
        }
    }

    /// Queues the pools whose refusal may have ended, and releases unused texts. Returns whether there are any.
    pub(super) fn review(&mut self) -> bool {
        let unused = self
            .texts
            .extract_if(|_, text| Arc::strong_count(text) == 1);
        self.bytes -= unused.map(|(_, text)| text.len()).sum::<usize>();
        let temporary = self.refused.iter().filter(|(_, it)| it.is_temporary);
        temporary.fold(false, |_, (name, _)| {
            self.queue.push(name, Lane::Review);
            true
        })
    }

    /// Queues all pools, because the agent's settings have changed.
    pub(super) fn review_all(&mut self) {
        for name in self.pools.keys() {
            self.queue.push(name, Lane::Review);
        }
    }

    /// Returns the hashes of those `records` that have a problem, with the reasons.
    pub(super) fn list_problems(&self, records: &[Arc<Record>]) -> Arc<[(u64, Arc<str>)]> {
        let refused = records
            .iter()
            .filter(|it| self.refused.contains_key(&it.name));
        let problems = refused.filter_map(|record| {
            let pool = self.pools.get(&record.name)?;
            let version = &pool.versions[pool.find_version(record.rights, record.hash)?];
            Some((record.hash, version.problem.clone()?))
        });
        problems.collect()
    }

    pub(super) fn find_tenant(&self, pool: &str) -> Option<&Arc<str>> {
        Some(&self.pools.get(pool)?.load.as_ref()?.tenant)
    }

    pub(super) fn summarize(&self) -> Option<DeclaredPools> {
        let refused = self.refused.values().take(REFUSED_POOLS_LISTED);
        (self.active_pools > 0 || !self.refused.is_empty()).then(|| DeclaredPools {
            pools: self.active_pools,
            pools_refused: self.refused.len(),
            refused: refused.map(|refused| refused.status.clone()).collect(),
        })
    }

    /// Returns the last valid checks of the refused pools, if they may have changed since the last call.
    pub(super) fn export(&mut self) -> Option<Vec<u8>> {
        let pools = self.refused.keys().filter_map(|name| self.pools.get(name));
        let encode = || last_valid::encode(pools.filter_map(|pool| pool.last_valid.as_ref()));
        std::mem::take(&mut self.is_unsaved).then(encode)
    }

    /// Adopts the exported `checks` of the previous run, as those of closed pools.
    pub(super) fn import(&mut self, checks: Vec<LastValid>, now: Instant) {
        for last_valid in checks {
            let name = Arc::clone(&last_valid.check.name);
            self.closing[1].push_back((now, Arc::clone(&name)));
            let pool = self.pools.entry(name).or_default();
            (pool.last_valid, pool.closed_at) = (Some(last_valid), Some(now));
        }
    }
}

//! Holds the active set of origins, and releases the memory that only a reload needs.
//!
//! Between reloads, only checks that can change by themselves stay in the set, such as those with
//! a host name. A reload restores the others from the compressed files.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_blocking};
use watchfire_config::{OriginSet, QuotaUsage, Quotas};
use watchfire_host::{Origins, TriggerQuota};
use watchfire_probe::{Crowds, Tenant, heap};
use watchfire_probe_core::check::CheckPacker;
use watchfire_probe_core::crowd::{Demand, Limits};

use super::files::StoredFile;
use crate::limits::HEAP_TRIM_DELAYS;

pub(super) struct ActiveOrigins {
    /// The merged origins. After [`compact`](Self::compact), the set lacks the fixed checks (those
    /// that can change only through a reload) and most origin names.
    pub(super) set: OriginSet,
    /// The files that `set` was merged from, in order.
    files: Vec<Arc<StoredFile>>,
    fixed: Option<FixedSummary>,
    packer: Arc<Mutex<CheckPacker>>,
    compaction: Option<JoinHandle<()>>,
}

/// A summary of the fixed checks (those that only a reload can change), which is kept after the
/// checks themselves are dropped to save memory.
struct FixedSummary {
    /// The total number of origins, including those whose checks were dropped from memory.
    origins: usize,
    /// The probe load that the fixed checks put on each destination. This list and `tenants` are
    /// empty if no check has a host name, because only a DNS change makes the agent recompute its
    /// rate limits between reloads.
    demands: Vec<Demand>,
    tenants: Vec<Arc<str>>,
}

impl ActiveOrigins {
    pub(super) fn new(set: OriginSet, files: Vec<Arc<StoredFile>>) -> Self {
        Self {
            set,
            files,
            fixed: None,
            packer: Arc::default(),
            compaction: None,
        }
    }

    /// Replaces the active origins with `set`, which was merged from `files`. An unchanged check
    /// keeps its existing `Arc`, so that its memory stays shared with the gossip thread.
    pub(super) fn replace(&mut self, mut set: OriginSet, files: Vec<Arc<StoredFile>>) {
        for (id, previous) in &self.set.origins.checks {
            if let Some(spec) = set.origins.checks.get_mut(id)
                && spec == previous
            {
                *spec = Arc::clone(previous);
            }
        }
        self.fixed = None;
        let previous_set = std::mem::replace(&mut self.set, set);
        let previous_files = std::mem::replace(&mut self.files, files);
        // Freeing them takes tens of milliseconds, which would delay the reply to the reload.
        spawn_blocking(move || drop((previous_set, previous_files)));
    }

    pub(super) fn origin_count(&self) -> usize {
        let fixed = self.fixed.as_ref();
        fixed.map_or(self.set.origins.names.len(), |fixed| fixed.origins)
    }

    /// Returns all origins, restoring those that compaction has removed from the set.
    pub(super) fn all_origins(&self) -> Cow<'_, Origins> {
        if self.fixed.is_none() {
            return Cow::Borrowed(&self.set.origins);
        }
        let files: Vec<_> = self.files.iter().map(|file| file.origins()).collect();
        let files: Vec<_> = files.iter().map(Arc::as_ref).collect();
        Cow::Owned(self.set.restore(&files))
    }

    /// Returns each tenant's quota for probes that failure reports trigger: the part of `quotas`
    /// that its scheduled probes leave unused.
    pub(super) fn trigger_quotas(&self, quotas: &Quotas) -> BTreeMap<Tenant, TriggerQuota> {
        if quotas.is_empty() {
            return BTreeMap::new();
        }
        let mut usage = QuotaUsage::default();
        for file in &self.files {
            for origin in &file.origins().origins {
                quotas.add_usage(&mut usage, origin);
            }
        }
        quotas.for_triggered_probes(&usage)
    }

    /// Returns the destinations whose checks exceed `limits`.
    pub(super) fn rate_limited_destinations(&self, limits: &Limits) -> Crowds {
        let variable = self.set.origins.destination_demands();
        let fixed = self.fixed.iter().flat_map(|fixed| &fixed.demands);
        Crowds::of(fixed.chain(&variable).copied(), limits)
    }

    /// Returns every tenant that can appear in the result of `rate_limited_destinations`. A tenant
    /// may be returned more than once.
    pub(super) fn tenants(&self) -> impl Iterator<Item = &Arc<str>> {
        let fixed = self.fixed.iter().flat_map(|fixed| &fixed.tenants);
        fixed.chain(self.set.origins.tenants.values())
    }

    /// Saves memory by dropping the checks that only a reload can change. Unless another call
    /// follows within `delay`, a background task then compresses the stored origins files and
    /// returns the freed memory to the operating system.
    pub(super) fn compact(&mut self, delay: Duration) {
        let removed = self.fixed.is_none().then(|| self.take_fixed_checks());
        let (files, packer) = (self.files.clone(), Arc::clone(&self.packer));
        let task = tokio::spawn(async move {
            let _ = spawn_blocking(move || drop(removed)).await;
            tokio::time::sleep(delay).await;
            let compaction = spawn_blocking(move || {
                let mut packer = packer.lock().unwrap_or_else(PoisonError::into_inner);
                files.iter().for_each(|file| file.compact(&mut packer));
                heap::release_free_pages();
            });
            let _ = compaction.await;
            for delay in HEAP_TRIM_DELAYS {
                tokio::time::sleep(delay).await;
                let _ = spawn_blocking(heap::release_free_pages).await;
            }
        });
        if let Some(previous) = self.compaction.replace(task) {
            previous.abort();
        }
    }

    fn take_fixed_checks(&mut self) -> Origins {
        let mut summary = FixedSummary {
            origins: self.origin_count(),
            demands: Vec::new(),
            tenants: Vec::new(),
        };
        let fixed = self.set.take_fixed();
        let mut remaining = self.set.origins.checks.values();
        if remaining.any(|spec| spec.name.is_some()) {
            let tenants: BTreeSet<_> = fixed.tenants.values().collect();
            summary.tenants = tenants.into_iter().cloned().collect();
            summary.demands = fixed.destination_demands();
        }
        self.fixed = Some(summary);
        fixed
    }
}

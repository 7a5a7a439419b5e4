//! Counts the origins of a polled list, in which a host name counts as the addresses that it has.

use std::sync::Arc;

use watchfire_host::per_address::{ENTRIES, is_template};
use watchfire_probe_core::CheckSpec;

use super::{QuotaUsage, Quotas, max_probes_per_s};
use crate::origins::{FileOrigin, StoredOrigins};

/// The part of its tenant's quota that one listed origin uses.
#[derive(Clone, Debug)]
pub struct Charge {
    pub tenant: Arc<str>,
    pub checks: u64,
    pub probes_per_s: f64,
}

impl Charge {
    /// Returns the charge with which the reader of the files counts `origin` of `file`. That reader does
    /// not know the addresses of a listed host name, so it assumes one.
    pub fn in_file(file: &StoredOrigins, origin: &FileOrigin) -> Self {
        Self::new(
            origin,
            if file.departed().is_some() {
                1
            } else {
                ENTRIES
            },
        )
    }

    /// Returns the charge for `origin`, if its host name has that many `addresses`.
    pub fn new(origin: &FileOrigin, addresses: usize) -> Self {
        let specs = origin.specs().iter();
        let counted = specs.map(|spec| (spec, count_checks(spec, addresses)));
        Self {
            tenant: Arc::clone(&origin.tenant),
            checks: counted.clone().map(|(_, count)| count as u64).sum(),
            probes_per_s: counted
                .map(|(spec, count)| max_probes_per_s(spec, count))
                .sum(),
        }
    }
}

fn count_checks(spec: &CheckSpec, addresses: usize) -> usize {
    if is_template(spec) {
        addresses.max(1)
    } else {
        1
    }
}

impl QuotaUsage {
    /// Adds `charge`, whatever its tenant's quota is.
    pub fn add(&mut self, charge: &Charge) {
        let used = self.0.entry(Arc::clone(&charge.tenant)).or_default();
        used.checks += charge.checks;
        used.probes_per_s += charge.probes_per_s;
    }

    /// Subtracts `charge`, which was added earlier.
    pub fn subtract(&mut self, charge: &Charge) {
        let Some(used) = self.0.get_mut(&charge.tenant) else {
            return;
        };
        used.checks = used.checks.saturating_sub(charge.checks);
        used.probes_per_s -= charge.probes_per_s;
        if used.checks == 0 {
            self.0.remove(&charge.tenant);
        }
    }
}

impl Quotas {
    /// Acts like [`add_usage`](Self::add_usage), but adds the [`Charge`] for `origin` and `addresses`.
    pub fn add_listed(
        &self,
        usage: &mut QuotaUsage,
        origin: &FileOrigin,
        addresses: usize,
    ) -> Option<String> {
        let specs = origin.specs().iter();
        let over = specs.map(|spec| {
            self.count_check(usage, &origin.tenant, spec, count_checks(spec, addresses))
        });
        over.fold(None, Option::or)
    }
}

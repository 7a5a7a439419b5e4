//! The checks of a run, with their IDs, definitions and origin names.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::time::Duration;

use watchfire_core::replica::CheckHasher;
use watchfire_probe_core::{CheckDraft, CheckSpec};
use watchfire_wire::CheckId;

use crate::options::Options;
use crate::world::addresses::origin_addr;
use crate::world::dns;

/// All checks of a run, indexed by check number.
#[derive(Debug)]
pub(crate) struct Catalog {
    pub(crate) ids: Vec<CheckId>,
    numbers: HashMap<CheckId, u32, BuildHasherDefault<CheckHasher>>,
    /// The definition of each check, as configured on the agents.
    pub(crate) specs: Vec<Arc<CheckSpec>>,
    /// The definition of each check for the probe engines. The target is always an address that
    /// encodes the check's index, even if the origin has a DNS name. Each host tracks the resolved
    /// address separately.
    pub(crate) engine_specs: Vec<Arc<CheckSpec>>,
    /// The origin names. Several checks can share one name.
    names: Vec<Arc<str>>,
}

impl Catalog {
    pub(crate) fn new(options: &Options) -> Self {
        let origin = |i| format!("origin-{i}");
        let ids: Vec<CheckId> = (0..options.checks as u32).map(check_id).collect();
        Self {
            numbers: ids.iter().copied().zip(0..).collect(),
            ids,
            specs: build_specs(options),
            engine_specs: build_specs(&Options {
                by_name: false,
                ..*options
            }),
            names: (0..options.name_count())
                .map(|i| origin(i).into())
                .collect(),
        }
    }

    /// Creates the catalog of `checks`, each with its origin's name. They keep their real IDs.
    pub(crate) fn from_specs(checks: impl Iterator<Item = (Arc<str>, Arc<CheckSpec>)>) -> Self {
        let (names, specs): (Vec<_>, Vec<_>) = checks.unzip();
        let ids: Vec<CheckId> = specs.iter().map(|spec| spec.id()).collect();
        Self {
            numbers: ids.iter().copied().zip(0..).collect(),
            ids,
            engine_specs: specs.clone(),
            specs,
            names,
        }
    }

    /// Returns the ID of the check with the index `check`.
    pub(crate) fn check_id(&self, check: u32) -> CheckId {
        self.ids[check as usize]
    }

    /// Returns the index of the check with the ID `id`.
    pub(crate) fn check_index(&self, id: CheckId) -> u32 {
        self.numbers[&id]
    }

    /// Returns the name of the origin of `check`.
    pub(crate) fn origin_name(&self, check: u32) -> &Arc<str> {
        &self.names[check as usize % self.names.len()]
    }
}

/// Returns the ID of the check with the index `check`.
pub fn check_id(check: u32) -> CheckId {
    CheckId::from_canonical_bytes(format!("origin-{check}").as_bytes())
}

/// Builds the definition of every check from `options`.
fn build_specs(options: &Options) -> Vec<Arc<CheckSpec>> {
    let spec = |check: usize| {
        let target = origin_addr(check as u32, options);
        let mut spec = if options.uses_http() {
            CheckDraft::http(target, "/health")
        } else {
            CheckDraft::tcp(target)
        };
        spec.interval = Duration::from_micros(options.interval_us);
        spec.timeout = Duration::from_micros(options.check_timeout_us(check as u32));
        spec.fast_interval = options.fast_us.map(Duration::from_micros);
        if options.by_name {
            spec.name = Some(dns::origin_host_name(check as u32));
            spec = spec.with_target(([0; 4], 0).into());
        }
        Arc::new(
            spec.build()
                .expect("the options have valid intervals and timeouts"),
        )
    };
    (0..options.checks).map(spec).collect()
}

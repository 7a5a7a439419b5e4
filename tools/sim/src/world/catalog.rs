//! What is probed in a run, and what it is called.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::time::Duration;

use watchfire_core::replica::CheckHasher;
use watchfire_probe_core::{CheckDraft, CheckSpec};
use watchfire_wire::CheckId;

use crate::options::Options;
use crate::world::dns;
use crate::world::places::origin_addr;

/// All checks, by number.
#[derive(Debug)]
pub(crate) struct Catalog {
    pub(crate) ids: Vec<CheckId>,
    numbers: HashMap<CheckId, u32, BuildHasherDefault<CheckHasher>>,
    /// What each one is.
    pub(crate) specs: Vec<Arc<CheckSpec>>,
    /// The same as engines have them: by an address that says which one it is, also where it has
    /// a name. Where that leads at a time is the host's to remember.
    pub(crate) probed: Vec<Arc<CheckSpec>>,
    /// What origins are called: fewer, perhaps, than there are checks.
    names: Vec<Arc<str>>,
}

impl Catalog {
    pub(crate) fn new(options: &Options) -> Self {
        let origin = |i| format!("origin-{i}");
        let ids: Vec<CheckId> = (0..options.checks)
            .map(|i| CheckId::of_canonical(origin(i).as_bytes()))
            .collect();
        Self {
            numbers: ids.iter().copied().zip(0..).collect(),
            ids,
            specs: specs(options),
            probed: specs(&Options {
                by_name: false,
                ..*options
            }),
            names: (0..options.name_count()).map(|i| origin(i).into()).collect(),
        }
    }

    /// The id of a check.
    pub(crate) fn id(&self, check: u32) -> CheckId {
        self.ids[check as usize]
    }

    /// The check that has this id.
    pub(crate) fn number(&self, id: CheckId) -> u32 {
        self.numbers[&id]
    }

    /// What its origin is called.
    pub(crate) fn name(&self, check: u32) -> &Arc<str> {
        &self.names[check as usize % self.names.len()]
    }
}

/// What each check is.
fn specs(options: &Options) -> Vec<Arc<CheckSpec>> {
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
            spec.name = Some(dns::name(check as u32));
            spec = spec.at(([0; 4], 0).into());
        }
        Arc::new(
            spec.build()
                .expect("the options' times are those of a check"),
        )
    };
    (0..options.checks).map(spec).collect()
}

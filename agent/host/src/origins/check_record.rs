//! The catalogue's record of one check. Every agent has one for each check of the POP, so fields
//! that few checks use are stored in a separate allocation.

use std::sync::{Arc, OnceLock};

use watchfire_core::io::Published;
use watchfire_probe_core::check::{CheckSpec, PackedCheck};
use watchfire_wire::{CheckId, NodeId, Verdict};

use super::change::Refusal;
use super::combine::OriginChecks;

/// The definition and verdict of one check, and the origins that use the check.
#[derive(Debug)]
pub(crate) struct CheckRecord {
    /// The check's ID, stored as `OriginChecks` so that the catalogue can return a reference to it
    /// for each origin in `names`.
    checks: OriginChecks,
    spec: PackedCheck,
    names: Names,
    /// The POP's current verdict on the check, if there is one.
    pub(crate) published: Option<Published>,
    pub(super) tenant: Option<Arc<Arc<str>>>,
    rare: OnceLock<Box<RareFields>>,
}

/// The names of the origins that use only this check, in the order in which they were added.
#[derive(Debug)]
enum Names {
    One(Arc<str>),
    #[expect(clippy::box_collection, reason = "keeps the enum at two words")]
    Other(Option<Box<Vec<Arc<str>>>>),
}

#[derive(Debug, Default)]
struct RareFields {
    multi_check_origins: Vec<Arc<str>>,
    refused: Option<Refusal>,
    /// The time at which this agent refused to probe the check, in milliseconds since 1970.
    refused_ms: u64,
    unpacked: OnceLock<Arc<CheckSpec>>,
}

impl CheckRecord {
    pub(super) fn new(id: CheckId, spec: PackedCheck) -> Self {
        Self {
            checks: id.into(),
            spec,
            names: Names::Other(None),
            published: None,
            tenant: None,
            rare: OnceLock::new(),
        }
    }

    pub(super) fn id(&self) -> CheckId {
        self.checks.ids()[0]
    }

    pub(super) const fn as_checks(&self) -> &OriginChecks {
        &self.checks
    }

    pub(super) const fn spec(&self) -> &PackedCheck {
        &self.spec
    }

    /// Unpacks the definition, and caches the result until the definition changes.
    pub(super) fn cached_spec(&self) -> &Arc<CheckSpec> {
        let rare = self.rare.get_or_init(Box::default);
        rare.unpacked.get_or_init(|| self.spec.unpack())
    }

    pub(super) fn set_spec(&mut self, spec: PackedCheck) {
        self.spec = spec;
        self.update_rare_fields(|rare| rare.unpacked = OnceLock::new());
    }

    /// Returns the names of the origins that use only this check.
    pub(crate) fn single_check_origins(&self) -> &[Arc<str>] {
        match &self.names {
            Names::One(name) => std::slice::from_ref(name),
            Names::Other(Some(names)) => names,
            Names::Other(None) => &[],
        }
    }

    pub(super) fn push_name(&mut self, name: Arc<str>) {
        match &mut self.names {
            Names::Other(None) => self.names = Names::One(name),
            Names::Other(Some(names)) => names.push(name),
            Names::One(first) => {
                self.names = Names::Other(Some(Box::new(vec![Arc::clone(first), name])));
            }
        }
    }

    pub(super) fn remove_name(&mut self, name: &str) {
        match &mut self.names {
            Names::One(only) if **only == *name => self.names = Names::Other(None),
            Names::Other(Some(names)) => names.retain(|other| **other != *name),
            Names::One(_) | Names::Other(None) => {}
        }
    }

    /// Returns the names of the origins that use this check together with other checks.
    pub(crate) fn multi_check_origins(&self) -> &[Arc<str>] {
        self.rare
            .get()
            .map_or(&[], |rare| &rare.multi_check_origins)
    }

    pub(super) fn update_multi_check_origins(&mut self, change: impl FnOnce(&mut Vec<Arc<str>>)) {
        self.update_rare_fields(|rare| {
            // Most of these checks belong to one origin.
            let origins = &mut rare.multi_check_origins;
            origins.reserve_exact(usize::from(origins.is_empty()));
            change(origins);
        });
    }

    /// Returns the reason why this agent does not probe the check, if there is one.
    pub(crate) fn refusal(&self) -> Option<&Refusal> {
        self.rare.get()?.refused.as_ref()
    }

    pub(crate) fn set_refusal(&mut self, refusal: Option<Refusal>, wall_ms: u64) {
        self.update_rare_fields(|rare| (rare.refused, rare.refused_ms) = (refusal, wall_ms));
    }

    fn update_rare_fields(&mut self, change: impl FnOnce(&mut RareFields)) {
        let mut rare = self.rare.take().unwrap_or_default();
        change(&mut rare);
        if !rare.multi_check_origins.is_empty()
            || rare.refused.is_some()
            || rare.unpacked.get().is_some()
        {
            self.rare = rare.into();
        }
    }

    /// Returns the verdict of an origin that has only this check.
    pub(crate) fn verdict(&self) -> Verdict {
        match self.published {
            Some(what) if !what.is_undecided() => what.verdict,
            _ if self.refusal().is_some() => Verdict::Unknown,
            _ => self.spec.template().rule.initial(),
        }
    }

    /// Returns the POP's verdict on the check. If there is none and this agent (`me`) refuses the
    /// check, returns an Unknown verdict with the reason for the refusal.
    pub(super) fn published_or_refusal(&self, me: NodeId) -> Option<Published> {
        let refused = || {
            let rare = self.rare.get()?;
            Some(Published {
                verdict: Verdict::Unknown,
                reason: rare.refused.as_ref()?.reason.cause(),
                since_ms: rare.refused_ms,
                latency_us: 0,
                owner: me,
                frozen: false,
            })
        };
        self.published.or_else(refused)
    }
}

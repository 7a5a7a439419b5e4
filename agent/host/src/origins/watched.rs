//! The catalogue's record of one check. Every agent has one for each check of the POP, so fields
//! that few checks use are stored in a separate allocation.

use std::sync::{Arc, OnceLock};

use watchfire_core::io::Published;
use watchfire_probe_core::check::{CheckSpec, PackedCheck};
use watchfire_wire::{CheckId, NodeId, Verdict};

use super::change::Refusal;
use super::combine::OriginChecks;

/// One check and the origins that use it.
#[derive(Debug)]
pub(crate) struct Watched {
    /// The check's ID, in the form that the catalogue returns for each of `names`.
    checks: OriginChecks,
    spec: PackedCheck,
    names: Names,
    /// The POP's verdict.
    pub(crate) published: Option<Published>,
    pub(super) tenant: Option<Arc<Arc<str>>>,
    rare: OnceLock<Box<Rare>>,
}

/// The origins that have no other check, in the order in which they were added.
#[derive(Debug)]
enum Names {
    One(Arc<str>),
    #[expect(clippy::box_collection, reason = "keeps the enum at two words")]
    Other(Option<Box<Vec<Arc<str>>>>),
}

#[derive(Debug, Default)]
struct Rare {
    joint: Vec<Arc<str>>,
    refused: Option<Refusal>,
    /// When `refused` was set, in milliseconds since 1970.
    refused_ms: u64,
    unpacked: OnceLock<Arc<CheckSpec>>,
}

impl Watched {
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
        self.change_rare(|rare| rare.unpacked = OnceLock::new());
    }

    /// Returns the origins that have no other check.
    pub(crate) fn names(&self) -> &[Arc<str>] {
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

    /// Returns the origins that combine this check with others.
    pub(crate) fn joint(&self) -> &[Arc<str>] {
        self.rare.get().map_or(&[], |rare| &rare.joint)
    }

    pub(super) fn change_joint(&mut self, change: impl FnOnce(&mut Vec<Arc<str>>)) {
        self.change_rare(|rare| change(&mut rare.joint));
    }

    /// Returns why this agent does not probe the check.
    pub(crate) fn refused(&self) -> Option<&Refusal> {
        self.rare.get()?.refused.as_ref()
    }

    pub(crate) fn set_refused(&mut self, refusal: Option<Refusal>, wall_ms: u64) {
        self.change_rare(|rare| (rare.refused, rare.refused_ms) = (refusal, wall_ms));
    }

    fn change_rare(&mut self, change: impl FnOnce(&mut Rare)) {
        let mut rare = self.rare.take().unwrap_or_default();
        change(&mut rare);
        if !rare.joint.is_empty() || rare.refused.is_some() || rare.unpacked.get().is_some() {
            self.rare = rare.into();
        }
    }

    /// Returns the verdict of an origin that has only this check.
    pub(crate) fn verdict(&self) -> Verdict {
        match self.published {
            Some(what) if !what.is_undecided() => what.verdict,
            _ if self.refused().is_some() => Verdict::Unknown,
            _ => self.spec.template().rule.initial(),
        }
    }

    /// Returns the POP's verdict, or else the reason why this agent, `me`, has none.
    pub(super) fn held(&self, me: NodeId) -> Option<Published> {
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

//! The catalogue's record of one check. Every agent has one for each check of the POP, so fields
//! that few checks use are stored in a separate allocation.

use std::sync::Arc;

use watchfire_core::io::Published;
use watchfire_probe_core::check::PackedCheck;
use watchfire_wire::{CheckId, NodeId, Verdict};

use super::change::Refusal;
use super::combine::OriginChecks;

/// The definition and verdict of one check, and the origins that use the check.
#[derive(Debug)]
pub(crate) struct CheckRecord {
    /// The check's ID, stored as `OriginChecks` so that the catalogue can return a reference to it
    /// for each origin in `names`.
    pub(super) checks: OriginChecks,
    pub(super) spec: PackedCheck,
    pub(super) names: Names,
    /// The POP's current verdict on the check, if there is one.
    pub(crate) published: Option<Published>,
    pub(super) tenant: Option<Arc<Arc<str>>>,
    rare: Option<Box<RareFields>>,
}

/// The names of origins, in the order in which they were added.
#[derive(Debug)]
pub(super) enum Names {
    One(Arc<str>),
    #[expect(clippy::box_collection, reason = "keeps the enum at two words")]
    Other(Option<Box<Vec<Arc<str>>>>),
}

impl Default for Names {
    fn default() -> Self {
        Self::Other(None)
    }
}

impl Names {
    pub(super) fn as_slice(&self) -> &[Arc<str>] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Other(Some(names)) => names,
            Self::Other(None) => &[],
        }
    }

    pub(super) fn push(&mut self, name: Arc<str>) {
        match self {
            Self::Other(None) => *self = Self::One(name),
            Self::Other(Some(names)) => names.push(name),
            Self::One(first) => *self = Self::Other(Some(Box::new(vec![Arc::clone(first), name]))),
        }
    }

    pub(super) fn remove(&mut self, name: &str) {
        match self {
            Self::One(only) if **only == *name => *self = Self::default(),
            Self::Other(Some(names)) => names.retain(|other| **other != *name),
            Self::One(_) | Self::Other(None) => {}
        }
    }
}

#[derive(Debug, Default)]
struct RareFields {
    multi_check_origins: Names,
    /// This agent's refusal to probe the check, and its time in milliseconds since 1970.
    refused: Option<Box<(Refusal, u64)>>,
}

impl CheckRecord {
    pub(super) fn new(id: CheckId, spec: PackedCheck) -> Self {
        Self {
            checks: id.into(),
            spec,
            names: Names::default(),
            published: None,
            tenant: None,
            rare: None,
        }
    }

    pub(super) fn id(&self) -> CheckId {
        self.checks.ids()[0]
    }

    pub(crate) const fn spec(&self) -> &PackedCheck {
        &self.spec
    }

    /// Returns the names of the origins that use only this check.
    pub(crate) fn single_check_origins(&self) -> &[Arc<str>] {
        self.names.as_slice()
    }

    /// Returns the names of the origins that use this check together with other checks.
    pub(crate) fn multi_check_origins(&self) -> &[Arc<str>] {
        self.rare
            .as_ref()
            .map_or(&[], |rare| rare.multi_check_origins.as_slice())
    }

    pub(super) fn push_multi_check_origin(&mut self, name: Arc<str>) {
        self.update_rare_fields(|rare| rare.multi_check_origins.push(name));
    }

    pub(super) fn remove_multi_check_origin(&mut self, name: &str) {
        self.update_rare_fields(|rare| rare.multi_check_origins.remove(name));
    }

    /// Returns the reason why this agent does not probe the check, if there is one.
    pub(crate) fn refusal(&self) -> Option<&Refusal> {
        Some(&self.rare.as_ref()?.refused.as_ref()?.0)
    }

    pub(crate) fn set_refusal(&mut self, refusal: Option<Refusal>, wall_ms: u64) {
        self.update_rare_fields(|rare| {
            rare.refused = refusal.map(|refusal| Box::new((refusal, wall_ms)))
        });
    }

    fn update_rare_fields(&mut self, change: impl FnOnce(&mut RareFields)) {
        let mut rare = self.rare.take().unwrap_or_default();
        change(&mut rare);
        if !rare.multi_check_origins.as_slice().is_empty() || rare.refused.is_some() {
            self.rare = Some(rare);
        }
    }

    /// Returns the verdict of an origin that has only this check.
    pub(crate) fn verdict(&self) -> Verdict {
        match self.published {
            Some(published) if !published.is_undecided() => published.verdict,
            _ if self.refusal().is_some() => Verdict::Unknown,
            _ => self.spec.template().rule.initial(),
        }
    }

    /// Returns the POP's verdict on the check. If there is none and this agent (`me`) refuses the
    /// check, returns an Unknown verdict with the reason for the refusal.
    pub(super) fn published_or_refusal(&self, me: NodeId) -> Option<Published> {
        let refused = || {
            let (refusal, since_ms) = self.rare.as_ref()?.refused.as_deref()?;
            Some(Published {
                verdict: Verdict::Unknown,
                reason: refusal.reason.cause(),
                since_ms: *since_ms,
                latency_us: 0,
                owner: me,
                frozen: false,
            })
        };
        self.published.or_else(refused)
    }
}

//! From what the POP holds of checks to what the table says of names.
//!
//! The core speaks of checks; the proxy asks by origin name. One check may
//! stand behind many names, and several behind one ([`CombinedVerdict`]). A name may change its
//! checks: then it keeps the old verdict, marked carried, until the new ones have one.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use smallvec::SmallVec;
use watchfire_core::io::{Carried, Output, Published};
use watchfire_core::overrides::{Decision, POP};
use watchfire_core::prefetch::{BATCH, prefetch};
use watchfire_table::{Entry, Flags, Home, TableVerdict, Writer};
use watchfire_wire::{CheckId, NodeId, Reason, Unmeasured, Verdict};

use super::tally::Tally;
use super::written::Written;
use crate::effect::JointTransition;
use crate::origins::catalogue::Catalogue;
use crate::origins::change::{OriginChange, Refusal};
use crate::origins::combine::{OriginChecks, CombinedVerdict};
use crate::origins::group;
use crate::origins::check_record::CheckRecord;

/// The table, and what it is to say.
#[derive(Debug)]
pub struct Publisher<H: Home> {
    pub(crate) written: Written<H>,
    catalogue: Catalogue,
    me: NodeId,
    turned: Vec<JointTransition>,
    /// Address entries and group members that show the override of their parent.
    inheriting: BTreeSet<Arc<str>>,
    /// Groups whose verdict must be recomputed, each with the time of its last change.
    deferred: BTreeMap<Arc<str>, u64>,
}

impl<H: Home> Publisher<H> {
    /// A publisher into this table, of the node of this name.
    pub(crate) fn new(table: Writer<H>, name: &str) -> Self {
        let me = NodeId::of_name(name);
        let mut publisher = Self {
            written: Written::new(table),
            catalogue: Catalogue::default(),
            me,
            turned: Vec::new(),
            inheriting: BTreeSet::new(),
            deferred: BTreeMap::new(),
        };
        publisher.written.name_node(me, name);
        publisher
    }

    /// See [`Catalogue::expand_templates`].
    pub(crate) fn expand_templates(&mut self, change: &OriginChange) -> Option<OriginChange> {
        self.catalogue.expand_templates(change)
    }

    /// Takes a changed set of origins. The caller tells the core afterwards.
    pub(crate) fn configure(&mut self, change: &OriginChange, wall_ms: u64) {
        for (id, spec) in &change.checks_added {
            self.catalogue.add_check(*id, spec);
        }
        for (id, spec) in &change.retargeted {
            self.catalogue.set_spec(*id, spec);
        }
        for (id, tenant) in &change.tenants {
            self.catalogue.set_tenant(*id, tenant);
        }
        self.catalogue.set_references(&change.references);
        for (id, refusal) in &change.refused {
            self.refuse(*id, Some(refusal.clone()), wall_ms);
        }
        for id in &change.accepted {
            self.refuse(*id, None, wall_ms);
        }
        let mut members = Vec::new();
        for name in &change.names_removed {
            members.extend(self.catalogue.group_members_and_entries(name));
            self.catalogue.remove_origin(name);
            self.written.remove(name);
            if self.inheriting.remove(name) {
                self.written.decide(name, None);
            }
        }
        for (name, checks) in &change.names_set {
            let has_other_override = self.inherit_override(name);
            members.extend(self.catalogue.group_members_and_entries(name));
            self.set_origin_checks(name, checks, wall_ms);
            members.extend(self.catalogue.group_members_and_entries(name));
            if has_other_override {
                self.show_anew(name, wall_ms);
            }
            if let Some(group) = self.catalogue.group_of(name) {
                self.deferred.insert(Arc::clone(group), wall_ms);
            }
        }
        for name in &members {
            if self.catalogue.contains_origin(name) && self.inherit_override(name) {
                self.show_anew(name, wall_ms);
            }
        }
        self.show_deferred_groups();
        for id in &change.checks_removed {
            self.catalogue.remove_check(*id);
        }
        if change.first {
            let catalogue = &self.catalogue;
            self.written.forget_others(|name| catalogue.contains_origin(name));
        }
    }

    /// What is to be published among these will be soon, see [`prefetch`].
    pub(crate) fn prefetch<'a>(&self, outputs: impl Iterator<Item = &'a Output>) {
        let names = outputs.filter_map(|output| match output {
            Output::Publish { check, .. } => self.catalogue.single_check_origins_of(*check).first(),
            _ => None,
        });
        let names: SmallVec<[_; BATCH]> = names.collect();
        prefetch(&names, |name| name.bytes().next());
        prefetch(&names, |name| self.written.shown(name).is_some());
    }

    /// Takes what the POP holds of a check.
    pub(crate) fn publish(&mut self, id: CheckId, what: Option<Published>, wall_ms: u64) {
        let me = self.me;
        let Some(record) = self.catalogue.check_record_mut(id) else {
            return;
        };
        if record.refusal().is_some_and(|refusal| !refusal.accepts_peer_verdicts()) {
            return;
        }
        let before = std::mem::replace(&mut record.published, what);
        // `Effect::Published` shows a transition only if the check has a verdict before or after.
        let has_verdict =
            |it: Option<Published>| it.is_some_and(|it| it.verdict != Verdict::Unknown);
        let is_observed = has_verdict(what) || (what.is_some() && has_verdict(before));
        // Measured but not yet decided: what the table holds from before this
        // definition or this start is better than nothing.
        let undecided = what.is_some_and(|what| what.is_undecided());
        let entry = told(me, record, wall_ms);
        let multi_check_origins = record.multi_check_origins().to_vec();
        for name in record.single_check_origins() {
            if undecided && self.written.shows_a_verdict(name) {
                continue;
            }
            if !is_observed {
                self.turned
                    .extend(transition(&self.written, name, id, entry));
            }
            self.written.show(name, entry);
        }
        for name in &multi_check_origins {
            self.show_or_defer(name, wall_ms);
        }
    }

    /// Writes the combined verdict of `name`. A large group is deferred, because the cost of
    /// recomputing it for every member would be quadratic.
    fn show_or_defer(&mut self, name: &Arc<str>, wall_ms: u64) {
        match self.catalogue.group_checks(name) {
            Some(it) if it.checks.len() > group::IMMEDIATE_CHECKS => {
                self.deferred.insert(Arc::clone(name), wall_ms);
            }
            _ => self.show_together(name, wall_ms),
        }
    }

    /// Writes the verdicts of the groups that have changed since the previous call.
    pub(crate) fn show_deferred_groups(&mut self) {
        while let Some((name, wall_ms)) = self.deferred.pop_first() {
            self.show_together(&name, wall_ms);
        }
    }

    /// Returns the verdict that stays in the table while nobody has an address for a check. Down
    /// stays, because Unknown would send requests to an origin that was last seen dead. Up stays
    /// only if the resolver has failed, which says nothing about the origin.
    pub(crate) fn retained(&self, id: CheckId) -> Option<Published> {
        let record = self.catalogue.check_record(id)?;
        let refusal = record.refusal().filter(|it| it.lacks_address())?;
        let carried = || {
            let entry = self.written.verdict_shown(record.single_check_origins().first()?)?;
            Some(published_of(entry, entry.owner.unwrap_or(self.me)))
        };
        match record.published {
            Some(last) if last.verdict == Verdict::Up => {
                let reason = refusal.reason.cause();
                (refusal.reason == Unmeasured::NameUnresolved)
                    .then_some(Published { reason, ..last })
            }
            last => last
                .or_else(carried)
                .filter(|it| it.verdict == Verdict::Down),
        }
    }

    /// An operator's override of a name begins or ends; of an empty name, the
    /// freeze of the POP.
    pub(crate) fn decide(&mut self, name: &Arc<str>, what: Option<Arc<Decision>>, wall_ms: u64) {
        if &**name != POP {
            self.inheriting.remove(name);
            self.written.decide(name, what);
            let mut heirs = self.catalogue.group_members_and_entries(name);
            heirs.extend(self.catalogue.entries_of(name).cloned());
            self.inherit_override(name);
            for name in heirs.iter().chain([name]) {
                self.inherit_override(name);
                self.show_anew(name, wall_ms);
            }
            return;
        }
        self.written.freeze(what);
        let names: Vec<_> = self.catalogue.origin_names().cloned().collect();
        for name in names {
            self.show_anew(&name, wall_ms);
        }
    }

    /// Applies the override of the [parent](Catalogue::parent_of) of `name`, unless `name` has an
    /// override of its own. Returns `true` if `name` inherits an override, or did before.
    fn inherit_override(&mut self, name: &Arc<str>) -> bool {
        let decisions = self.written.decisions();
        let inherited_before = self.inheriting.remove(name);
        let origin = self.catalogue.parent_of(name);
        let inherited = origin.and_then(|origin| decisions.of(origin)).cloned();
        if !inherited_before && (inherited.is_none() || decisions.of(name).is_some()) {
            return false;
        }
        if inherited.is_some() {
            self.inheriting.insert(Arc::clone(name));
        }
        self.written.decide(name, inherited);
        true
    }

    /// Returns whether `name` shows the override of its [parent](Catalogue::parent_of).
    #[must_use]
    pub fn inherits_override(&self, name: &str) -> bool {
        self.inheriting.contains(name)
    }

    /// All that operators decided and that is in force was told.
    pub(crate) fn settle_decisions(&mut self, wall_ms: u64) {
        self.written.settle_decisions();
        for name in self.written.decisions().covered() {
            self.show_anew(&name, wall_ms);
        }
    }

    /// What is configured.
    pub(crate) const fn catalogue(&self) -> &Catalogue {
        &self.catalogue
    }

    /// Verdicts by number of origins.
    #[must_use]
    pub fn tally(&self) -> Tally {
        Tally::of(&self.catalogue, &self.written, self.me)
    }

    /// What a name shows from before its checks had a verdict.
    #[must_use]
    pub fn carried_by(&self, name: &str) -> Option<Entry> {
        self.written.carried_by(name)
    }

    /// Writes that the table refused.
    #[must_use]
    pub const fn failed_writes(&self) -> u64 {
        self.written.failed
    }

    /// Names with several checks whose verdict has changed since the last time.
    pub(crate) fn take_turned(&mut self) -> impl Iterator<Item = JointTransition> + '_ {
        self.turned.drain(..)
    }

    /// What the checks of a name say together; nothing if it has one or none.
    #[must_use]
    pub fn combined_verdict(&self, name: &str) -> Option<CombinedVerdict> {
        match self.catalogue.checks_of(name)? {
            OriginChecks::Several(several) => Some(self.catalogue.combined_verdict(name, several, self.me)),
            OriginChecks::One(_) => None,
        }
    }

    /// Writes what the checks of a name say together.
    fn show_together(&mut self, name: &Arc<str>, wall_ms: u64) {
        let Some(OriginChecks::Several(several)) = self.catalogue.checks_of(name).cloned() else {
            return;
        };
        let (place, what) = match self.catalogue.combined_verdict(name, &several, self.me) {
            CombinedVerdict::Is(place, what) => (place, what),
            CombinedVerdict::NotYet => {
                if !self.written.shows_a_verdict(name) {
                    self.written
                        .show(name, unknown(self.me, Unmeasured::NotYet, wall_ms));
                }
                return;
            }
        };
        self.written.show(name, entry_of(what, false));
        if let Some(from) = self.catalogue.replace_reported_verdict(name, what.verdict) {
            self.turned.push(JointTransition {
                origin: Arc::clone(name),
                check: several.checks[place],
                from,
                what,
            });
        }
    }

    fn set_origin_checks(&mut self, name: &Arc<str>, checks: &OriginChecks, wall_ms: u64) {
        let before = self.catalogue.checks_of(name).cloned();
        if before.as_ref() == Some(checks) {
            return;
        }
        let is_new = before.is_none() && !self.written.shows_a_verdict(name);
        // What it shows stays, marked, until its new checks have a verdict; so does what
        // an adopted table holds from before a restart.
        let carried = match before {
            Some(OriginChecks::One(id)) => {
                let published = self.catalogue.check_record(id).and_then(|it| it.published);
                published.map(|what| entry_of(what, true))
            }
            _ => None,
        };
        let carried = carried.or_else(|| self.written.carried(name));
        self.catalogue.set_origin_checks(name, checks);
        let record = match checks {
            OriginChecks::One(id) => self.catalogue.check_record(*id),
            OriginChecks::Several(_) => None,
        };
        let waits = |it: &CheckRecord| it.published.is_none() && it.refusal().is_none_or(waits);
        let stays_down = |entry: &Entry, it: &CheckRecord| {
            let lacks_address = it.refusal().is_some_and(Refusal::lacks_address);
            entry.verdict == TableVerdict::Down && it.published.is_none() && lacks_address
        };
        let carried =
            carried.filter(|entry| record.is_none_or(|it| waits(it) || stays_down(entry, it)));
        let known_verdict = record
            .and_then(|it| it.published)
            .filter(|what| what.verdict != Verdict::Unknown);
        let entry = carried.unwrap_or_else(|| match record {
            Some(record) => told(self.me, record, wall_ms),
            None => unknown(self.me, Unmeasured::NotYet, wall_ms),
        });
        if let (false, OriginChecks::One(check)) = (is_new, checks) {
            self.turned
                .extend(transition(&self.written, name, *check, entry));
        }
        self.written.show(name, entry);
        // Of one that joins others nobody tells by itself what is known already.
        let known = known_verdict.filter(|_| is_new);
        if let (Some(what), OriginChecks::One(check)) = (known, checks) {
            self.turned.push(JointTransition {
                origin: Arc::clone(name),
                check: *check,
                from: Verdict::Unknown,
                what,
            });
        }
        if matches!(checks, OriginChecks::Several(_)) {
            // What was told of it until now is no news.
            let _ = self.catalogue.replace_reported_verdict(name, measured_verdict(entry.verdict));
            self.show_together(name, wall_ms);
        }
    }

    /// Sets or clears the reason why this agent does not probe a check. If the table keeps
    /// following the other members, the caller publishes their verdict afterwards.
    fn refuse(&mut self, id: CheckId, refusal: Option<Refusal>, wall_ms: u64) {
        let Some(record) = self.catalogue.check_record_mut(id) else {
            return;
        };
        record.set_refusal(refusal, wall_ms);
        if record.refusal().is_some_and(Refusal::accepts_peer_verdicts) {
            return;
        }
        record.published = None;
        let waits = record.refusal().is_none_or(waits);
        let entry = told(self.me, record, wall_ms);
        let multi_check_origins = record.multi_check_origins().to_vec();
        for name in record.single_check_origins().to_vec() {
            let carried = self.written.carried(&name).filter(|_| waits);
            let entry = carried.unwrap_or(entry);
            self.turned
                .extend(transition(&self.written, &name, id, entry));
            self.written.show(&name, entry);
        }
        for name in multi_check_origins {
            self.show_or_defer(&name, wall_ms);
        }
    }

    /// The verdict from before that an origin of this check shows, the oldest of them.
    pub(crate) fn carries(&self, id: CheckId) -> Option<Carried> {
        // The combined verdict of all addresses says nothing about one of them.
        let is_own = |name: &&Arc<str>| {
            let group = self.catalogue.group_checks(name);
            self.catalogue.templates_of(name).is_none()
                && group.is_none_or(|it| it.checks.len() == 1)
        };
        let names = self.catalogue.origins_using_check(id).filter(is_own);
        let carried = names.filter_map(|name| {
            let shown = self.written.verdict_shown(name)?;
            Some(Carried {
                verdict: measured_verdict(shown.verdict),
                since_ms: shown.since_ms,
            })
        });
        carried.min_by_key(|it| it.since_ms)
    }

    /// Writes what a name shows now that operators have decided.
    fn show_anew(&mut self, name: &Arc<str>, wall_ms: u64) {
        if self.catalogue.contains_origin(name) {
            let not_yet = || unknown(self.me, Unmeasured::NotYet, wall_ms);
            let measured = self.written.measured(name).unwrap_or_else(not_yet);
            self.written.show(name, measured);
        }
    }
}

/// This agent takes part as soon as it knows where: until then what was known stays.
fn waits(refusal: &Refusal) -> bool {
    refusal.reason == Unmeasured::NotYet
}

/// Returns the transition that writing `entry` causes, if it replaces an Up or a Down.
fn transition<H: Home>(
    written: &Written<H>,
    name: &Arc<str>,
    check: CheckId,
    entry: Entry,
) -> Option<JointTransition> {
    let before = written.measured(name)?;
    let from = measured_verdict(before.verdict);
    let is_measured = entry.reason.reason().is_some();
    // If nobody measured `entry`, the previous owner delivers the event for the whole POP.
    let owner = if is_measured {
        entry.owner
    } else {
        before.owner
    };
    (from != Verdict::Unknown && before.verdict != entry.verdict).then_some(JointTransition {
        origin: Arc::clone(name),
        check,
        from,
        what: published_of(entry, owner?),
    })
}

const fn published_of(entry: Entry, owner: NodeId) -> Published {
    Published {
        verdict: measured_verdict(entry.verdict),
        reason: entry.reason,
        since_ms: entry.since_ms,
        latency_us: entry.latency_us,
        owner,
        frozen: false,
    }
}

fn entry_of(what: Published, carried: bool) -> Entry {
    let carried = if carried { Flags::CARRIED } else { Flags::NONE };
    let frozen = if what.frozen {
        Flags::FROZEN
    } else {
        Flags::NONE
    };
    let is_degraded = what.verdict == Verdict::Up && what.reason == Reason::Degraded.cause();
    let degraded = if is_degraded {
        Flags::DEGRADED
    } else {
        Flags::NONE
    };
    Entry {
        verdict: what.verdict.into(),
        flags: carried | frozen | degraded,
        reason: what.reason,
        since_ms: what.since_ms,
        latency_us: what.latency_us,
        owner: Some(what.owner),
    }
}

/// What was measured, as a table shows it without an operator's word.
const fn measured_verdict(shown: TableVerdict) -> Verdict {
    match shown {
        TableVerdict::Up => Verdict::Up,
        TableVerdict::Down => Verdict::Down,
        TableVerdict::Unknown | TableVerdict::Draining => Verdict::Unknown,
    }
}

/// What is told of an origin with this one check: what the POP holds, why there is
/// nothing, or what its rule says until there is.
fn told(me: NodeId, record: &CheckRecord, wall_ms: u64) -> Entry {
    match record.published {
        Some(what) if what.verdict == record.verdict() => return entry_of(what, false),
        _ => {}
    }
    let refused = record.refusal().map(|refusal| refusal.reason);
    Entry {
        verdict: record.verdict().into(),
        ..unknown(me, refused.unwrap_or(Unmeasured::NotYet), wall_ms)
    }
}

fn unknown(me: NodeId, reason: Unmeasured, wall_ms: u64) -> Entry {
    Entry {
        verdict: TableVerdict::Unknown,
        flags: Flags::NONE,
        reason: reason.cause(),
        since_ms: wall_ms,
        latency_us: 0,
        owner: Some(me),
    }
}

//! The set of configured origins, and the difference between two such sets.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::BuildHasherDefault;
use std::net::SocketAddr;
use std::sync::Arc;

use watchfire_core::replica::CheckHasher;
use watchfire_probe_core::check::CheckSpec;
use watchfire_wire::{CheckId, Unmeasured};

use super::combine::OriginChecks;
use super::per_address::ENTRIES;

/// The configured origins and their checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origins {
    /// The checks of each origin, by origin name.
    pub names: BTreeMap<Arc<str>, OriginChecks>,
    /// The definition of each check.
    pub checks: BTreeMap<CheckId, Arc<CheckSpec>>,
    /// The checks that this agent does not probe, each with the reason.
    pub refused: BTreeMap<CheckId, Refusal>,
    /// The checks of reference addresses, which test the POP's uplink.
    pub references: BTreeSet<CheckId>,
    /// The tenant of each check, if known. A check that several tenants define belongs to the first
    /// of them.
    pub tenants: BTreeMap<CheckId, Arc<str>>,
    /// The additional addresses of each check's host name, which are tried before the check is
    /// reported Down. For a check with `addresses = "each"` (a [template](crate::per_address)),
    /// these are all the addresses to probe.
    pub alternates: BTreeMap<CheckId, Arc<[SocketAddr]>>,
    /// The backends and clusters whose origins were generated from a proxy's list of servers.
    pub followed_pools: Arc<BTreeSet<String>>,
}

/// The reason why this agent does not probe a check. Other members treat the agent as if it did not
/// have the check configured, so they neither wait for it nor hand the check over to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The reason code that the verdict table shows.
    pub reason: Unmeasured,
    /// An explanation for the operator, including the remedy.
    pub because: Arc<str>,
}

impl Refusal {
    /// Creates a refusal from its `reason` code and the explanation `because`.
    pub fn new(reason: Unmeasured, because: impl Into<Arc<str>>) -> Self {
        let because = because.into();
        Self { reason, because }
    }

    /// Returns whether this agent shows other members' verdicts for the check that it does not
    /// probe. The result is `true` if this server is merely unable to probe the check, and `false`
    /// if the address policy denies the check.
    #[must_use]
    pub fn accepts_peer_verdicts(&self) -> bool {
        self.reason != Unmeasured::Denied
    }

    /// Returns whether the check is refused because its host name has no address.
    pub(crate) const fn lacks_address(&self) -> bool {
        matches!(
            self.reason,
            Unmeasured::NameNotFound | Unmeasured::NameUnresolved
        )
    }
}

/// The difference between two sets of origins. It can be computed outside the gossip thread, so
/// that the host only has to apply it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OriginChange {
    /// Whether this is the first configuration since the agent started. If so, table entries for
    /// any other origins are obsolete.
    pub first: bool,
    /// The origins that are new or whose checks changed.
    pub names_set: Vec<(Arc<str>, OriginChecks)>,
    /// The names of the origins that were removed.
    pub names_removed: Vec<Arc<str>>,
    /// The checks that no origin used before this change.
    pub checks_added: Vec<(CheckId, Arc<CheckSpec>)>,
    /// The existing checks whose host name resolves to a different address.
    pub retargeted: Vec<(CheckId, Arc<CheckSpec>)>,
    /// The checks whose [alternate addresses](Origins::alternates) changed. An empty list removes
    /// the alternates.
    pub alternates: Vec<(CheckId, Arc<[SocketAddr]>)>,
    /// The checks that no origin uses after this change.
    pub checks_removed: Vec<CheckId>,
    /// The new or existing checks that this agent must not probe, each with the reason. Lists only
    /// refusals that are new or have changed.
    pub refused: Vec<(CheckId, Refusal)>,
    /// The existing checks that this agent may probe again after a refusal, and those that were
    /// added to or removed from `references`.
    pub accepted: Vec<CheckId>,
    /// The complete set of reference checks after this change.
    pub references: BTreeSet<CheckId>,
    /// The checks whose tenant is new or changed. A check that is already being probed keeps its
    /// previous tenant until probing restarts.
    pub tenants: Vec<(CheckId, Arc<str>)>,
    /// The complete set of [followed pools](Origins::followed_pools), if it has changed.
    pub followed_pools: Option<Arc<BTreeSet<String>>>,
    /// Whether this is one step of a larger change, and further steps follow. Other members are
    /// notified of the new configuration only after the last step.
    pub more: bool,
}

impl OriginChange {
    /// Computes the change from `old` to `new`. Pass `None` as `old` for the first configuration
    /// after startup.
    #[must_use]
    pub fn between(old: Option<&Origins>, new: &Origins) -> Self {
        let nothing = Origins::default();
        let first = old.is_none();
        let old = old.unwrap_or(&nothing);
        Self {
            first,
            more: false,
            names_set: changed_entries(&old.names, &new.names),
            names_removed: removed_keys(&old.names, &new.names).cloned().collect(),
            checks_added: left_join(&new.checks, &old.checks)
                .filter(|(.., before)| before.is_none())
                .map(|(id, spec, _)| (*id, spec.clone()))
                .collect(),
            retargeted: left_join(&new.checks, &old.checks)
                .filter(|(_, spec, before)| before.is_some_and(|before| spec.has_moved(before)))
                .map(|(id, spec, _)| (*id, spec.clone()))
                .collect(),
            alternates: removed_keys(&old.alternates, &new.alternates)
                .filter(|id| new.checks.contains_key(id))
                .map(|id| (*id, Arc::default()))
                .chain(changed_entries(&old.alternates, &new.alternates))
                .collect(),
            checks_removed: removed_keys(&old.checks, &new.checks).copied().collect(),
            refused: changed_entries(&old.refused, &new.refused),
            accepted: removed_keys(&old.refused, &new.refused)
                .chain(
                    old.references
                        .symmetric_difference(&new.references)
                        .filter(|id| old.checks.contains_key(id) && !new.refused.contains_key(id)),
                )
                .filter(|id| new.checks.contains_key(id))
                .copied()
                .collect(),
            references: new.references.clone(),
            tenants: changed_entries(&old.tenants, &new.tenants),
            followed_pools: (old.followed_pools != new.followed_pools)
                .then(|| Arc::clone(&new.followed_pools)),
        }
    }

    /// Splits the change into steps of about `max_weight` origins and checks each, because the host
    /// cannot answer other members while it applies a step.
    ///
    /// The configuration is consistent after every step: a check is added with the first origin
    /// that uses it, and removed with the last origin of `old` that used it.
    #[must_use]
    pub fn split_into_steps(self, old: &Origins, max_weight: usize) -> Vec<Self> {
        if self.first {
            return vec![self];
        }
        let added: BTreeSet<_> = self.added_templates().map(|(id, _)| *id).collect();
        let mut steps = StepBuilder {
            steps: Vec::new(),
            room: 0,
            max_weight,
            references: self.references,
            step_by_check: StepByCheck::default(),
        };
        let mut last_use = StepByCheck::default();
        // A template is weighted as the checks and table entries of all its addresses.
        let expanded = |ids: &[CheckId]| {
            let is_old = |id: &CheckId| old.template(*id).is_some();
            let templates = ids.iter().filter(|id| added.contains(*id) || is_old(id));
            ENTRIES * templates.count()
        };
        let old_checks_of =
            |name: &Arc<str>| old.names.get(name).map_or(&[][..], OriginChecks::ids);
        for name in self.names_removed {
            let old_ids = old_checks_of(&name);
            let at = steps.reserve_step(1 + old_ids.len() + expanded(old_ids));
            last_use.extend(old_ids.iter().map(|id| (*id, at)));
            steps.steps[at].names_removed.push(name);
        }
        for (name, checks) in self.names_set {
            let old_ids = old_checks_of(&name);
            let weight = 1 + old_ids.len() + checks.ids().len();
            let at = steps.reserve_step(weight + expanded(old_ids) + expanded(checks.ids()));
            last_use.extend(old_ids.iter().map(|id| (*id, at)));
            for id in checks.ids() {
                steps.step_by_check.entry(*id).or_insert(at);
            }
            steps.steps[at].names_set.push((name, checks));
        }
        // All changes to one check go into the same step.
        for (id, spec) in self.checks_added {
            steps.step_for_check(id).checks_added.push((id, spec));
        }
        for (id, spec) in self.retargeted {
            steps.step_for_check(id).retargeted.push((id, spec));
        }
        for (id, alternates) in self.alternates {
            steps.step_for_check(id).alternates.push((id, alternates));
            steps.room = steps.room.saturating_sub(expanded(&[id]));
        }
        for (id, refusal) in self.refused {
            steps.step_for_check(id).refused.push((id, refusal));
        }
        for id in self.accepted {
            steps.step_for_check(id).accepted.push(id);
        }
        for (id, tenant) in self.tenants {
            steps.step_for_check(id).tenants.push((id, tenant));
        }
        for id in self.checks_removed {
            let at = last_use.get(&id).copied();
            let at = at.unwrap_or_else(|| steps.reserve_step(1));
            steps.steps[at].checks_removed.push(id);
        }
        if self.followed_pools.is_some() {
            steps.reserve_step(0);
            steps.steps[0].followed_pools = self.followed_pools;
        }
        for step in steps.steps.iter_mut().rev().skip(1) {
            step.more = true;
        }
        steps.steps
    }

    /// Returns whether applying this change would have no effect.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.names_set.is_empty()
            && self.names_removed.is_empty()
            && self.refused.is_empty()
            && self.accepted.is_empty()
            && self.retargeted.is_empty()
            && self.alternates.is_empty()
            && self.tenants.is_empty()
            && self.followed_pools.is_none()
            && !self.first
    }
}

type StepByCheck = HashMap<CheckId, usize, BuildHasherDefault<CheckHasher>>;

/// Accumulates the steps into which an [`OriginChange`] is split.
struct StepBuilder {
    steps: Vec<OriginChange>,
    /// The number of origins and checks that still fit into the last step.
    room: usize,
    max_weight: usize,
    references: BTreeSet<CheckId>,
    /// The index of the step that handles each check of the new configuration.
    step_by_check: StepByCheck,
}

impl StepBuilder {
    fn step_for_check(&mut self, id: CheckId) -> &mut OriginChange {
        let at = self.step_by_check.get(&id).copied();
        let at = at.unwrap_or_else(|| self.reserve_step(1));
        self.step_by_check.insert(id, at);
        &mut self.steps[at]
    }

    /// Reserves room for `weight` origins and checks in the last step, after starting a new step if
    /// that one is full. Returns the index of the step.
    fn reserve_step(&mut self, weight: usize) -> usize {
        if self.room == 0 {
            self.room = self.max_weight;
            self.steps.push(OriginChange {
                references: self.references.clone(),
                ..OriginChange::default()
            });
        }
        self.room = self.room.saturating_sub(weight);
        self.steps.len() - 1
    }
}

fn removed_keys<'a, K: Ord, V, W>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, W>,
) -> impl Iterator<Item = &'a K> {
    left_join(old, new).filter_map(|(key, _, after)| after.is_none().then_some(key))
}

/// Returns the entries of `new` that are absent from `old` or have a different value there.
fn changed_entries<K: Ord + Clone, V: PartialEq + Clone>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> Vec<(K, V)> {
    left_join(new, old)
        .filter(|&(_, value, before)| before != Some(value))
        .map(|(key, value, _)| (key.clone(), value.clone()))
        .collect()
}

/// Pairs each entry of `one` with the value that `other` has for the same key, in a single pass
/// over both maps.
fn left_join<'a, K: Ord, V, W>(
    one: &'a BTreeMap<K, V>,
    other: &'a BTreeMap<K, W>,
) -> impl Iterator<Item = (&'a K, &'a V, Option<&'a W>)> {
    let mut other = other.iter().peekable();
    one.iter().map(move |(key, value)| {
        while other.next_if(|&(other_key, _)| other_key < key).is_some() {}
        let matching = other.next_if(|&(matching, _)| matching == key);
        (key, value, matching.map(|(_, value)| value))
    })
}

#[cfg(test)]
mod tests {
    use watchfire_probe_core::CheckDraft;

    use super::*;

    fn tcp_origins(names_and_ports: &[(&str, u16)]) -> Origins {
        let mut origins = Origins::default();
        for &(name, port) in names_and_ports {
            let spec = CheckDraft::tcp(([127, 0, 0, 1], port).into())
                .build()
                .unwrap();
            origins.names.insert(name.into(), spec.id().into());
            origins.checks.insert(spec.id(), Arc::new(spec));
        }
        origins
    }

    #[test]
    fn a_check_stays_as_long_as_one_name_has_it() {
        let (both, one) = (
            tcp_origins(&[("a", 80), ("b", 80)]),
            tcp_origins(&[("a", 80)]),
        );
        let first = OriginChange::between(None, &both);
        assert!(first.first);
        assert_eq!((first.names_set.len(), first.checks_added.len()), (2, 1));
        let change = OriginChange::between(Some(&both), &one);
        assert_eq!(change.names_removed, ["b".into()]);
        assert_eq!(change.checks_removed, []);
        assert!(OriginChange::between(Some(&both), &both).is_empty());
    }

    #[test]
    fn adding_or_clearing_a_refusal_is_a_change() {
        let allowed = tcp_origins(&[("a", 80)]);
        let mut refused = allowed.clone();
        let id = refused.names["a"].ids()[0];
        let refusal = Refusal {
            reason: Unmeasured::Denied,
            because: "no".into(),
        };
        refused.refused.insert(id, refusal.clone());
        let first = OriginChange::between(None, &refused);
        assert_eq!(first.refused, [(id, refusal)]);
        assert_eq!(first.checks_added.len(), 1);
        let comes = OriginChange::between(Some(&allowed), &refused);
        assert!(!comes.is_empty() && comes.checks_added.is_empty());
        let goes = OriginChange::between(Some(&refused), &allowed);
        assert_eq!((goes.is_empty(), goes.accepted), (false, vec![id]));
        assert!(OriginChange::between(Some(&refused), &refused).is_empty());
        let gone = OriginChange::between(Some(&refused), &Origins::default());
        assert_eq!((gone.accepted, gone.checks_removed), (vec![], vec![id]));
    }

    #[test]
    fn steps_reach_the_same_configuration_and_each_is_consistent() {
        let names = |range: std::ops::Range<u16>| -> Vec<(String, u16)> {
            range.map(|n| (format!("o{n}"), n)).collect()
        };
        let set = |names: &[(String, u16)], port: &dyn Fn(u16) -> u16| {
            let names = names.iter().map(|(name, n)| (name.as_str(), 1 + port(*n)));
            tcp_origins(&names.collect::<Vec<_>>())
        };
        // The change covers shared, removed, added, modified and denied checks.
        let old = set(&names(0..60), &|n| n / 3);
        let mut new = set(&names(20..90), &|n| {
            if n < 40 { n / 3 } else { 100 + n / 4 }
        });
        let denied = new.names["o80"].ids()[0];
        let refusal = Refusal {
            reason: Unmeasured::Denied,
            because: "no".into(),
        };
        new.refused.insert(denied, refusal);
        let change = OriginChange::between(Some(&old), &new);
        let steps = change.clone().split_into_steps(&old, 10);
        assert!(steps.len() > 5, "{}", steps.len());
        let (last, earlier) = steps.split_last().unwrap();
        assert!(!last.more && earlier.iter().all(|step| step.more));
        let (mut names, mut checks) = (old.names.clone(), old.checks.clone());
        for step in steps {
            assert!(step.names_set.len() + step.names_removed.len() <= 10);
            let adds = step.checks_added.iter().any(|(id, _)| *id == denied);
            assert_eq!(adds, !step.refused.is_empty(), "refused in the adding step");
            checks.extend(step.checks_added);
            for name in step.names_removed {
                names.remove(&name);
            }
            names.extend(step.names_set);
            for id in step.checks_removed {
                assert!(checks.remove(&id).is_some());
            }
            let used: BTreeSet<_> = names.values().flat_map(|it| it.ids()).collect();
            assert!(
                used.into_iter().eq(checks.keys()),
                "exactly the checks in use are configured"
            );
        }
        assert_eq!((names, checks), (new.names, new.checks));
        assert_eq!(change.clone().split_into_steps(&old, 1_000), [change]);
    }

    #[test]
    fn a_changed_definition_is_another_check_under_the_same_name() {
        let (before, after) = (tcp_origins(&[("a", 80)]), tcp_origins(&[("a", 81)]));
        let change = OriginChange::between(Some(&before), &after);
        assert_eq!(change.names_set.len(), 1);
        assert_eq!(
            (change.checks_added.len(), change.checks_removed.len()),
            (1, 1)
        );
    }
}

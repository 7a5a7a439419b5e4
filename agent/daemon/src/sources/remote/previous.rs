//! The active version of the list, from which a target gets its last valid definition.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use watchfire_config::generated::{GeneratedFile, fingerprint};
use watchfire_config::{Charge, QuotaUsage, Scope, StoredOrigins};

use super::entries::Entries;
use super::groups::{PoolId, Pools};

/// The list's active content, and the usage of the quotas by all active origins.
#[derive(Clone, Default)]
pub(super) struct ActiveList {
    pub(super) content: Option<Arc<StoredOrigins>>,
    pub(super) usage: QuotaUsage,
}

/// A target of the active list.
#[derive(Clone)]
pub(super) struct ActiveTarget {
    pub(super) target: String,
    /// The name of its origin in the file, which is that of the group for an only target.
    pub(super) origin: Arc<str>,
    pub(super) is_per_address: bool,
    pub(super) fingerprint: u64,
    pub(super) charge: Charge,
    /// The time at which the control plane stopped listing the target, in Unix milliseconds.
    pub(super) departed_ms: Option<u64>,
}

#[derive(Default)]
pub(super) struct Previous {
    content: Option<Arc<StoredOrigins>>,
    /// The targets of each pool, in ascending order.
    pub(super) pools: BTreeMap<PoolId, Vec<ActiveTarget>>,
    /// The usage of the quotas by the origins of other sources.
    pub(super) other_usage: QuotaUsage,
}

impl Previous {
    /// Lists the active targets for which `is_needed` returns `true`.
    pub(super) fn new(
        ActiveList { content, mut usage }: ActiveList,
        entries: &Entries,
        is_needed: impl Fn(&PoolId, &str) -> bool,
    ) -> Self {
        let mut pools = BTreeMap::<_, Vec<_>>::new();
        if let Some(content) = &content {
            let groups = content.list_groups();
            let members = groups.iter().flat_map(|(group, members)| {
                members.iter().map(move |member| (&**member, &**group))
            });
            let group_of: HashMap<_, _> = members.collect();
            let nothing = Scope::default();
            for origin in content.parts_outside(&nothing).flat_map(|it| it.origins) {
                let (group, name) = match groups.get_key_value(&*origin.name) {
                    Some((group, members)) if members.len() == 1 => (Some(&**group), &*members[0]),
                    _ => (group_of.get(&*origin.name).copied(), &*origin.name),
                };
                let target = group.and_then(|group| name.strip_prefix(group)?.strip_prefix('/'));
                let (id, target) = match group.zip(target) {
                    Some((group, target)) => (PoolId::Named(group.to_owned()), target),
                    None => (PoolId::Target(name.to_owned()), name),
                };
                if !is_needed(&id, target) {
                    continue;
                }
                let is_per_address = origin.is_per_address();
                let addresses = is_per_address.then(|| entries.of_addresses(name).len());
                usage.subtract(&Charge::in_file(content, &origin));
                let targets = pools.entry(id).or_default();
                targets.reserve_exact(usize::from(targets.is_empty()));
                targets.push(ActiveTarget {
                    target: target.to_owned(),
                    origin: Arc::clone(&origin.name),
                    is_per_address,
                    fingerprint: fingerprint(&origin),
                    charge: Charge::new(&origin, addresses.unwrap_or(1)),
                    departed_ms: content.departed().and_then(|it| it.get(name).copied()),
                });
            }
        }
        for targets in pools.values_mut() {
            targets.sort_by(|a, b| a.target.cmp(&b.target));
            targets.dedup_by(|a, b| a.target == b.target);
        }
        Self {
            content,
            pools,
            other_usage: usage,
        }
    }

    pub(super) fn targets(&self) -> impl Iterator<Item = (&PoolId, &ActiveTarget)> {
        let pools = self.pools.iter();
        pools.flat_map(|(id, targets)| targets.iter().map(move |target| (id, target)))
    }

    /// Returns the targets of the pool `id` that have not departed.
    pub(super) fn listed(&self, id: &PoolId) -> impl Iterator<Item = &ActiveTarget> + Clone {
        let targets = self.pools.get(id).into_iter().flatten();
        targets.filter(|target| target.departed_ms.is_none())
    }

    /// Adds the active definitions of `targets` to `pools`, which must lack them. Omits one that is no
    /// longer valid in `file`, for example because a file that it names was deleted.
    pub(super) fn restore(
        &self,
        targets: &[(&PoolId, &ActiveTarget)],
        pools: &mut Pools,
        file: &GeneratedFile<'_>,
    ) {
        let Some(content) = self.content.as_ref().filter(|_| !targets.is_empty()) else {
            return;
        };
        let mut wanted: HashMap<_, _> = targets.iter().map(|it| (&*it.1.origin, it)).collect();
        for (name, keys) in content.read_definitions(targets.iter().map(|it| &*it.1.origin)) {
            if let Some((id, active)) = wanted.remove(&*name)
                && let Ok(origin) = file.validate(&keys)
            {
                pools.insert((*id).clone(), (active.target.clone(), origin));
            }
        }
        pools.sort();
    }
}

//! Keeps the targets that leave the list while they are Down or have an override.
//!
//! A proxy uses a server that has no entry, and it may keep the server for longer than the list
//! does. For example, a control plane that restarts can omit a pool from one response.

use std::collections::BTreeMap;

use watchfire_config::generated::GeneratedFile;
use watchfire_table::{Entry, Flags, TableVerdict};
use watchfire_wire::Unmeasured;

use super::entries::Entries;
use super::groups::{PoolId, Pools, name_entry};
use super::previous::{ActiveTarget, Previous};
use crate::limits::{DEPARTED_DOWN_RETENTION, DEPARTED_TARGETS};
use crate::sources::notices::Notices;

/// The targets that are kept although the list no longer has them.
#[derive(Default)]
pub(super) struct Departed(Vec<(PoolId, ActiveTarget)>);

/// The reason for keeping a target. At the limit, the first reason has priority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    Override,
    Verdict,
}

impl Departed {
    /// Adds the targets of `previous` to `pools` that those lack, and that must stay in the table.
    pub(super) fn retain(
        pools: &mut Pools,
        previous: &Previous,
        entries: &Entries,
        file: &GeneratedFile<'_>,
        now_ms: u64,
    ) -> Self {
        // The limit on removals keeps all origins of a list that has become empty.
        if pools.by_id.values().all(Vec::is_empty) {
            return Self::default();
        }
        let absent = previous.targets();
        let absent = absent.filter(|(id, active)| !pools.contains(id, &active.target));
        let mut kept = Vec::from_iter(absent.filter_map(|(id, active)| {
            let reason = find_reason(id, active, entries, now_ms)?;
            Some(((reason, active.departed_ms.unwrap_or(now_ms)), (id, active)))
        }));
        kept.sort_by_key(|(priority, _)| *priority);
        let kept = Vec::from_iter(kept.into_iter().take(DEPARTED_TARGETS).map(|it| it.1));
        previous.restore(&kept, pools, file);
        let restored = kept.into_iter();
        let restored = restored.filter(|(id, active)| pools.contains(id, &active.target));
        Self(Vec::from_iter(restored.map(|(id, active)| {
            let mut active = active.clone();
            active.departed_ms.get_or_insert(now_ms);
            (id.clone(), active)
        })))
    }

    /// Returns the time of departure of each target, and of each of `pools` that has no other target,
    /// by the names of their entries.
    pub(super) fn list_entries(
        &self,
        pools: &Pools,
        notices: &mut Notices,
    ) -> BTreeMap<String, u64> {
        let (mut names, mut counts) = (BTreeMap::new(), BTreeMap::<_, usize>::new());
        for (id, active) in &self.0 {
            let name = name_entry(id.group(), &active.target);
            let since_ms = active.departed_ms.unwrap_or(0);
            notices.record_warning(&format!(
                "{name:?} has left the list, but keeps its entry while it is Down or has an override"
            ));
            names.insert(name, since_ms);
            let count = counts.entry(id).or_default();
            *count += 1;
            if *count == pools.by_id[id].len() {
                names.insert(id.name().to_owned(), since_ms);
            }
        }
        names
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether one of the targets no longer needs its entry.
    pub(super) fn has_expired_target(&self, entries: &Entries, now_ms: u64) -> bool {
        (self.0.iter()).any(|(id, active)| find_reason(id, active, entries, now_ms).is_none())
    }
}

fn find_reason(
    id: &PoolId,
    active: &ActiveTarget,
    entries: &Entries,
    now_ms: u64,
) -> Option<Reason> {
    let name = name_entry(id.group(), &active.target);
    let mut all = Vec::from_iter(entries.get(&name));
    if active.is_per_address {
        // An only target also has entries under the name of its group.
        for origin in [&*name, &*active.origin] {
            all.extend(entries.get(origin));
            all.extend(entries.of_addresses(origin));
        }
    }
    if all.iter().any(|entry| entry.flags.contains(Flags::FORCED)) {
        return Some(Reason::Override);
    }
    let is_kept = match active.departed_ms {
        None => all.iter().any(|entry| entry.verdict == TableVerdict::Down),
        // After a reboot, the table does not show the verdict or the override yet.
        Some(_) if all.iter().all(is_pending) => true,
        Some(since_ms) => {
            u128::from(now_ms.abs_diff(since_ms)) < DEPARTED_DOWN_RETENTION.as_millis()
                && all.iter().any(|entry| entry.verdict != TableVerdict::Up)
        }
    };
    is_kept.then_some(Reason::Verdict)
}

fn is_pending(entry: &Entry) -> bool {
    entry.verdict == TableVerdict::Unknown && entry.reason == Unmeasured::NotYet.cause()
}

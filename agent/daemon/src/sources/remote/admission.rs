//! Applies the tenants' quotas to each pool of a list separately.

use watchfire_config::generated::GeneratedFile;
use watchfire_config::{Charge, QuotaUsage, Quotas};

use super::entries::Entries;
use super::groups::{PoolId, Pools, Targets, name_entry};
use super::previous::Previous;
use crate::sources::notices::Notices;

const REMEDY: &str = "remove targets, lengthen their intervals, or raise the tenant's quota under \
                      [tenants] in agent.toml";

pub(super) struct Admission<'a> {
    pub(super) quotas: &'a Quotas,
    pub(super) previous: &'a Previous,
    pub(super) entries: &'a Entries,
    pub(super) file: &'a GeneratedFile<'a>,
}

impl Admission<'_> {
    /// Replaces each of `pools` whose change exceeds a quota with its active version. An unchanged pool
    /// is never withdrawn, so a lowered quota applies only to later changes.
    pub(super) fn refuse_over_quota(&self, pools: &mut Pools, notices: &mut Notices) {
        if self.quotas.is_empty() {
            return;
        }
        let mut usage = self.previous.other_usage.clone();
        let mut changed = Vec::new();
        for (id, targets) in &pools.by_id {
            let active = self.previous.listed(id);
            active.clone().for_each(|it| usage.add(&it.charge));
            let listed = targets.iter().map(|it| (&it.0, it.1.fingerprint));
            if !active.map(|it| (&it.target, it.fingerprint)).eq(listed) {
                changed.push((id, targets));
            }
        }
        // A later pool may free the room that an earlier one needs, so each gets a second attempt.
        changed.retain(|(id, targets)| self.admit(id, targets, &mut usage).is_err());
        let mut refused = Vec::new();
        for (id, targets) in changed {
            if let Err(cause) = self.admit(id, targets, &mut usage) {
                notices.record_refused_pool(id.name(), targets.len(), &cause, REMEDY);
                refused.push(id.clone());
            }
        }
        let mut restored = Vec::new();
        for id in &refused {
            pools.by_id.remove(id);
            restored.extend(self.previous.listed(id).map(|target| (id, target)));
        }
        self.previous.restore(&restored, pools, self.file);
    }

    /// Replaces the active version of the pool `id` with `targets` in `usage`, or returns why it cannot.
    fn admit(&self, id: &PoolId, targets: &Targets, usage: &mut QuotaUsage) -> Result<(), String> {
        let before = Vec::from_iter(self.previous.listed(id).map(|it| it.charge.clone()));
        before.iter().for_each(|charge| usage.subtract(charge));
        let (mut after, mut own_usage) = (Vec::new(), QuotaUsage::default());
        let (mut excess, mut own_excess) = (None, None);
        for (target, definition) in targets {
            let Some(origin) = self.file.load(definition) else {
                continue;
            };
            let addresses = match origin.is_per_address() {
                true => (self.entries.of_addresses(&name_entry(id.group(), target))).len(),
                false => 1,
            };
            let add_to = |usage: &mut QuotaUsage| {
                let message = self.quotas.add_listed(usage, &origin, addresses)?;
                Some(format!("tenant {:?} {message}", origin.tenant))
            };
            excess = excess.or(add_to(usage));
            own_excess = add_to(&mut own_usage);
            after.push(Charge::new(&origin, addresses));
            if own_excess.is_some() {
                break;
            }
        }
        // A tenant whose names have gained addresses must still be able to replace a server.
        let Some(cause) = own_excess.or(excess.filter(|_| grows(&before, &after))) else {
            return Ok(());
        };
        after.iter().for_each(|charge| usage.subtract(charge));
        before.iter().for_each(|charge| usage.add(charge));
        Err(cause)
    }
}

/// Returns whether some tenant may use more with the charges `after` than with those `before`.
fn grows(before: &[Charge], after: &[Charge]) -> bool {
    let checks = |charges: &[Charge]| charges.iter().map(|it| it.checks).sum::<u64>();
    let rate = |charges: &[Charge]| charges.iter().map(|it| it.probes_per_s).sum::<f64>();
    let mut tenants = before.iter().chain(after).map(|it| &it.tenant);
    let first = tenants.next();
    tenants.any(|tenant| Some(tenant) != first)
        || checks(after) > checks(before)
        || rate(after) > rate(before) + 1e-6
}

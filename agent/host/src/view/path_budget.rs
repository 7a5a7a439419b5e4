//! Rate-limits this member's probes of the path to its share of the POP's limits per destination.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use watchfire_probe_core::demand::Limits;
use watchfire_wire::Time;

/// For each recently probed address (`false`) and prefix (`true`), the time at which its budget is full again.
#[derive(Debug, Default)]
pub(super) struct PathBudget(BTreeMap<(IpAddr, bool), Time>);

impl PathBudget {
    /// Charges one probe of `ip`, unless that exceeds the `limits`. A burst may use the POP's budget for one second.
    pub(super) fn try_acquire(
        &mut self,
        now: Time,
        ip: IpAddr,
        limits: &Limits,
        members: usize,
    ) -> bool {
        self.0.retain(|_, full_at| *full_at > now);
        let burst = Duration::from_secs(members as u64);
        let charge = |key, limit: Option<u32>| {
            let cost = burst / limit?.max(1);
            Some((key, self.0.get(&key).copied().unwrap_or(now) + cost))
        };
        let charged = [
            charge((ip, false), limits.per_address),
            charge((limits.prefix(ip), true), limits.per_prefix),
        ];
        let is_allowed = charged
            .iter()
            .flatten()
            .all(|(_, full_at)| *full_at <= now + burst);
        // A probe that one limit rejects is charged to neither.
        if is_allowed {
            self.0.extend(charged.into_iter().flatten());
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_gets_one_burst_and_then_its_share() {
        let limits = Limits {
            per_address: Some(1),
            per_prefix: Some(2),
            len_v4: 24,
            len_v6: 48,
        };
        for (addresses, expected) in [(1, 15), (9, 31)] {
            let mut budget = PathBudget::default();
            let sent = (0..600).filter(|tenth| {
                let ip = IpAddr::from([192, 0, 2, (tenth % addresses) as u8]);
                budget.try_acquire(Time::from_millis(tenth * 100), ip, &limits, 4)
            });
            assert_eq!(sent.count(), expected);
        }
    }
}

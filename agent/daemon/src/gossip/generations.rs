//! Groups the members by configuration digest, and records when each digest first appeared.

use std::collections::BTreeMap;

use watchfire_api::Generation;
use watchfire_wire::Time;

/// Tracks how long each configuration digest has been in use in the POP.
#[derive(Debug, Default)]
pub(super) struct Generations {
    /// The time at which each digest of a living member was first seen. There is at most one entry
    /// per member.
    appeared: BTreeMap<u64, Time>,
}

impl Generations {
    /// Records the current `digests` of the living members, and forgets digests no longer in use.
    pub(super) fn record_digests(&mut self, now: Time, digests: impl IntoIterator<Item = u64>) {
        let before = std::mem::take(&mut self.appeared);
        for digest in digests {
            let since = before.get(&digest).copied().unwrap_or(now);
            self.appeared.insert(digest, since);
        }
    }

    /// Groups the member names in `digests` by configuration digest, with the newest digest first.
    pub(super) fn group_by_digest(&self, now: Time, digests: &[(String, u64)]) -> Vec<Generation> {
        let mut by_digest: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for (name, digest) in digests {
            by_digest.entry(*digest).or_default().push(name.clone());
        }
        let mut all = Vec::from_iter(by_digest.into_iter().map(|(digest, mut members)| {
            members.sort_unstable();
            let since = self.appeared.get(&digest).copied().unwrap_or(now);
            Generation {
                // The upper 32 bits are enough to distinguish digests.
                digest: format!("{:08x}", digest >> 32),
                for_s: now.saturating_duration_since(since).as_secs(),
                members,
            }
        }));
        // If two digests are equally old, the one with more members comes first.
        all.sort_by_key(|it| (it.for_s, usize::MAX - it.members.len()));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_grouped_by_digest_with_its_age() {
        let mut generations = Generations::default();
        let at = Time::from_millis;
        let (old, new) = (1 << 32, 2 << 32);
        generations.record_digests(at(0), [old; 3]);
        generations.record_digests(at(10_000), [new, old, old]);
        generations.record_digests(at(20_000), [new, new, old]);
        let names = |digests: [u64; 3]| ["a", "b", "c"].map(str::to_owned).into_iter().zip(digests);
        let digests: Vec<_> = names([new, new, old]).collect();
        let groups = generations.group_by_digest(at(51_000), &digests);
        assert_eq!(groups.len(), 2);
        assert_eq!(
            (groups[0].digest.as_str(), groups[0].for_s),
            ("00000002", 41)
        );
        assert_eq!(groups[0].members, ["a", "b"]);
        assert_eq!(
            (groups[1].for_s, &groups[1].members[..]),
            (51, &["c".to_owned()][..])
        );
        // The age of a digest restarts from zero when it reappears.
        generations.record_digests(at(60_000), [new; 3]);
        generations.record_digests(at(70_000), [old; 3]);
        let digests: Vec<_> = names([old; 3]).collect();
        assert_eq!(
            generations.group_by_digest(at(70_000), &digests)[0].for_s,
            0
        );
    }
}

//! Tracks the certificate expiry time of each check that this agent probes, as seen in the check's
//! last full TLS handshake.

use std::collections::HashMap;

use watchfire_wire::CheckId;

/// The certificate expiry time of each check, in seconds since 1970. The size is bounded by the
/// number of checks that this agent probes.
#[derive(Debug, Default)]
pub(crate) struct CertificateExpiries(HashMap<CheckId, u64>);

impl CertificateExpiries {
    /// Records that the certificate of `check` expires at `not_after_s`, in seconds since 1970.
    pub(crate) fn insert(&mut self, check: CheckId, not_after_s: u64) {
        self.0.insert(check, not_after_s);
    }

    /// Drops the expiry time of `check`, which this agent no longer probes.
    pub(crate) fn remove(&mut self, check: CheckId) {
        self.0.remove(&check);
    }

    pub(crate) fn get(&self, check: CheckId) -> Option<u64> {
        self.0.get(&check).copied()
    }

    /// Returns up to `limit` of the earliest expiry times in ascending order, each with its check.
    pub(crate) fn earliest_expiries(&self, limit: usize) -> Vec<(u64, CheckId)> {
        let all = self.0.iter();
        let mut all: Vec<_> = all.map(|(check, end_s)| (*end_s, *check)).collect();
        if limit == 0 {
            return Vec::new();
        }
        if all.len() > limit {
            all.select_nth_unstable(limit - 1);
            all.truncate(limit);
        }
        all.sort_unstable();
        all
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_expiries_are_returned_in_order_up_to_the_limit() {
        let check = |n: u8| CheckId([n; 16]);
        let mut all = CertificateExpiries::default();
        for (n, end_s) in [(1, 50), (2, 10), (3, 40), (4, 30)] {
            all.insert(check(n), end_s);
        }
        all.insert(check(1), 20);
        assert_eq!(all.earliest_expiries(2), [(10, check(2)), (20, check(1))]);
        assert_eq!(all.earliest_expiries(9).len(), 4);
        assert_eq!(all.earliest_expiries(0), []);
        all.remove(check(2));
        assert_eq!((all.get(check(2)), all.get(check(1))), (None, Some(20)));
        assert_eq!(all.count(), 3);
    }
}

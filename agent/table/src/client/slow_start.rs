//! Raises the share of a server that returns to its pool in steps, one with each evaluation.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64};
use std::time::Duration;

use crate::Rank;
use crate::routing::ranking;

/// The percentage of its usual requests that a server skips at first.
const FIRST_SKIPPED_PERCENT: u64 = 90;

/// The values of [`Ramp::returned_ns`] for a server that has its full share, and for one that is not in use.
const SETTLED: u64 = 0;
const REMOVED: u64 = u64::MAX;

/// The slow start of one server. Only an evaluation writes to it.
#[derive(Debug, Default)]
pub(super) struct Ramp {
    returned_ns: AtomicU64,
    skipped_percent: AtomicU8,
}

impl Ramp {
    /// Returns the percentage of its turns that the server passes on to the others.
    #[inline]
    pub(super) fn skipped_percent(&self) -> u8 {
        self.skipped_percent.load(Relaxed)
    }

    /// Continues the slow start of the same server in the `previous` list.
    pub(super) fn inherit(&self, previous: &Self) {
        let returned_ns = previous.returned_ns.load(Relaxed);
        self.returned_ns.store(returned_ns, Relaxed);
    }

    /// Applies the server's current `rank`. A `duration` of zero ends the slow start.
    pub(super) fn update(&self, rank: Rank, duration: Duration, now_ns: u64) {
        let duration_ms = duration.as_millis().min(u32::MAX.into()) as u64;
        let returned_ns = self.returned_ns.load(Relaxed);
        let elapsed_ms = now_ns.saturating_sub(returned_ns) / 1_000_000;
        let (returned_ns, skipped_percent) = match duration_ms.saturating_sub(elapsed_ms) {
            _ if !matches!(rank, Rank::Preferred | Rank::Backup) => (REMOVED, 0),
            remaining_ms if remaining_ms > 0 && returned_ns != SETTLED => (
                returned_ns.min(now_ns),
                (FIRST_SKIPPED_PERCENT * remaining_ms).div_ceil(duration_ms),
            ),
            _ => (SETTLED, 0),
        };
        self.returned_ns.store(returned_ns, Relaxed);
        self.skipped_percent.store(skipped_percent as u8, Relaxed);
    }
}

/// Returns whether other servers with the best rank can take the requests that the starting ones skip.
pub(super) fn can_skip<'a>(
    servers: impl Iterator<Item = (&'a Ramp, &'a ranking::Member)> + Clone,
) -> bool {
    let best = servers.clone().map(|(_, ranked)| ranked.rank).min();
    let others = servers.filter(|(ramp, it)| Some(it.rank) == best && ramp.skipped_percent() == 0);
    let mut others = others.peekable();
    others.peek().is_some() && others.all(|(_, ranked)| !ranked.try_state.is_unusual())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_rises_linearly_and_starts_again_after_a_removal() {
        let ramp = Ramp::default();
        for (second, rank, expected) in [
            (1, Rank::Preferred, 0),
            (2, Rank::Unused, 0),
            (10, Rank::Preferred, 90),
            (15, Rank::Preferred, 45),
            (16, Rank::TryLast, 0),
            (20, Rank::Preferred, 90),
            (29, Rank::Preferred, 9),
            (30, Rank::Preferred, 0),
        ] {
            ramp.update(rank, Duration::from_secs(10), second * 1_000_000_000);
            assert_eq!(ramp.skipped_percent(), expected, "{second}");
        }
    }
}

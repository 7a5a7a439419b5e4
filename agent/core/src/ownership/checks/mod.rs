//! The table of configured checks, and the state that this node keeps for each of them.

mod probed;
mod probing;
mod state;
mod streak;
mod stretch;
mod witnesses;

use core::ops::{Index, IndexMut, Range};
use core::time::Duration;

use watchfire_wire::{Actor, CheckId, Time, Verdict};

use self::probed::Probed;
pub(crate) use self::probing::{
    Basis, Delay, LastResult, Measured, Probing, Request, Review, UnmeasuredStreak,
};
pub use self::state::CheckIx;
pub(crate) use self::state::{Backoff, Check, Presence, Role, Standby};
use self::state::{Meta, SharedMeta};
pub(crate) use self::streak::Streak;
pub(crate) use self::stretch::ProbeLoad;
pub use self::stretch::Stretch;
pub(crate) use self::witnesses::family_of;
use self::witnesses::{WitnessStatus, Witnesses};
use super::config::OwnershipConfig;
use crate::compact::{self, CheckIndex, Interner};
use crate::io::{Carried, CheckMeta, Published};
use crate::prefetch::prefetch;

/// The minimum number of probes that can show that this node's network works.
const REACHING_PROBES: u64 = 3;

/// The configured checks, by ID and by index. Indices are dense and are reused. The entry at a free
/// index is left over from a removed check.
#[derive(Clone, Debug, Default)]
pub struct Checks {
    all: Vec<Check>,
    by_id: CheckIndex,
    metas: Interner<SharedMeta>,
    free: Vec<CheckIx>,
    probed: Probed,
    /// One bit for each check whose last standby state was not idle. Few checks have it, and a scan
    /// of all checks would cost milliseconds.
    waiting: Vec<u64>,
    /// The checks of reference addresses, which show whether the POP's uplink works.
    references: Vec<CheckIx>,
    /// The number of checks that have no published verdict.
    unpublished: usize,
    pub(crate) witnesses: Witnesses,
    /// The load of the threads that probe these checks.
    pub(crate) load: ProbeLoad,
}

impl Index<CheckIx> for Checks {
    type Output = Check;

    fn index(&self, ix: CheckIx) -> &Check {
        &self.all[ix as usize]
    }
}

impl IndexMut<CheckIx> for Checks {
    fn index_mut(&mut self, ix: CheckIx) -> &mut Check {
        &mut self.all[ix as usize]
    }
}

impl Checks {
    /// Returns the number of configured checks.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the index of the check `id`, or `None` if it is not configured.
    #[must_use]
    pub(crate) fn index_of(&self, id: CheckId) -> Option<CheckIx> {
        self.by_id.get(id, |ix| self[ix].id)
    }

    /// Returns the indices of the checks in `ids`, skipping those that are not configured.
    pub(crate) fn indices_of(&self, ids: &[CheckId]) -> Vec<CheckIx> {
        let mut indices = Vec::with_capacity(ids.len());
        indices.extend(ids.iter().filter_map(|&id| self.index_of(id)));
        indices
    }

    /// Loads the checks at `indices` into the CPU cache.
    pub(crate) fn prefetch(&self, indices: &[CheckIx]) {
        prefetch(indices, |&ix| {
            let check = &self[ix];
            (
                check.configured,
                check.is_probed(),
                check.is_down(),
                check.meta.network,
                check.added_at,
            )
        });
    }

    /// Returns the metadata of the check `id`, or `None` if it is not configured.
    #[must_use]
    pub(crate) fn meta(&self, id: CheckId) -> Option<CheckMeta> {
        Some(self[self.index_of(id)?].to_meta())
    }

    /// Returns the verdict that was last published to the table for the check `id`.
    #[must_use]
    pub(crate) fn published_verdict(&self, id: CheckId) -> Option<Published> {
        self[self.index_of(id)?].published
    }

    /// Returns whether the check `id` is configured and this node is able to probe it.
    #[must_use]
    pub(crate) fn can_probe(&self, id: CheckId) -> bool {
        self.index_of(id).is_some_and(|ix| self[ix].meta.able)
    }

    /// Returns whether this node currently probes the check `id`.
    #[must_use]
    pub(crate) fn is_probed(&self, id: CheckId) -> bool {
        self.index_of(id).is_some_and(|ix| self[ix].is_probed())
    }

    /// Returns the checks that this node probes, in index order.
    pub(crate) fn probed_checks(&self) -> impl Iterator<Item = &Check> {
        self.probed.all().map(|ix| &self[ix])
    }

    /// Returns a bounded sample of the checks that this node probes.
    pub(crate) fn sample_probed_checks(&self) -> impl Iterator<Item = &Check> {
        self.probed.sample().into_iter().map(|ix| &self[ix])
    }

    /// Returns the probed checks that fail without a response and are not Down, in index order.
    pub(crate) fn silently_failing_checks(&self) -> impl Iterator<Item = &Check> {
        let silent = self.probed.silent().map(|ix| &self[ix]);
        silent.filter(|check| check.is_failing_silently())
    }

    /// Sets the streak of the probed check at `ix`, and returns the previous one.
    pub(crate) fn replace_streak(&mut self, ix: CheckIx, streak: Option<Streak>) -> Option<Streak> {
        let check = &mut self.all[ix as usize];
        let previous = core::mem::replace(&mut check.probing_mut()?.streak, streak);
        self.probed.update_silent(check);
        previous
    }

    /// Returns the number of probes per second that this node's checks are scheduled for.
    pub(crate) fn probe_rate(&self) -> u32 {
        self.probed.probes_per_second()
    }

    /// Applies `change` to the check at `ix`, and updates the set of probed checks to match.
    pub(crate) fn change_role(&mut self, ix: CheckIx, change: impl FnOnce(&mut Check)) {
        let check = &mut self.all[ix as usize];
        self.probed.remove(check);
        change(check);
        self.probed.insert(check);
    }

    /// Sets the state of the check at `ix`, which this node does not probe.
    pub(crate) fn set_standby(&mut self, ix: CheckIx, standby: Standby) {
        self[ix].role = Role::Standby(standby);
        let (word, bit) = (ix as usize / 64, ix % 64);
        compact::extend_to_len(&mut self.waiting, word + 1, 0);
        self.waiting[word] &= !(1 << bit);
        self.waiting[word] |= u64::from(standby != Standby::Idle) << bit;
    }

    /// Returns the checks that this node may have to take over, and whose state satisfies `is_selected`.
    pub(crate) fn waiting_checks(
        &self,
        is_selected: fn(Standby) -> bool,
    ) -> impl Iterator<Item = CheckIx> {
        let words = (0..).zip(&self.waiting).filter(|(_, bits)| **bits != 0);
        let marked = words.flat_map(|(word, bits): (CheckIx, _)| {
            (0..64).filter_map(move |bit| (bits >> bit & 1 == 1).then_some(64 * word + bit))
        });
        marked.filter(move |&ix| matches!(self[ix].role, Role::Standby(it) if is_selected(it)))
    }

    /// Returns all indices that were ever allocated, including free ones.
    pub(crate) fn indices(&self) -> Range<CheckIx> {
        0..to_check_index(self.all.len())
    }

    /// Returns all entries, including those of removed checks.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Check> {
        self.all.iter()
    }

    pub(crate) fn is_configured(&self, ix: CheckIx) -> bool {
        let check = self.all.get(ix as usize);
        check.is_some_and(|check| check.configured)
    }

    pub(crate) fn reference_checks(&self) -> impl Iterator<Item = &Check> {
        self.references.iter().map(|&ix| &self[ix])
    }

    /// Adds a check and returns its index. `outdated` identifies, by author and term, a verdict
    /// record that is left over from an earlier configuration of the check. See
    /// [`Check::is_outdated`].
    pub(crate) fn insert(
        &mut self,
        now: Time,
        id: CheckId,
        meta: CheckMeta,
        outdated: Option<(Actor, u64)>,
    ) -> CheckIx {
        let free = self.free.pop();
        let ix = free.unwrap_or_else(|| to_check_index(self.all.len()));
        let mut check = Check::new(id, ix, Meta::new(meta, &mut self.metas), now);
        check.update_rare_state(|rare| (rare.carried, rare.outdated) = (meta.carried, outdated));
        if free.is_some() {
            check.generation = self[ix].generation;
            self[ix] = check;
        } else {
            compact::push_with_small_growth(&mut self.all, check);
        }
        self.by_id.insert(ix, |ix| self.all[ix as usize].id);
        if meta.reference {
            self.references.push(ix);
        }
        self.unpublished += 1;
        self.witnesses.update(None, &self.all[ix as usize]);
        ix
    }

    pub(crate) fn set_meta(&mut self, ix: CheckIx, meta: CheckMeta) {
        let before = WitnessStatus::of(&self[ix]);
        let shared = Meta::new(meta, &mut self.metas);
        self.change_role(ix, |check| check.meta = shared);
        self[ix].update_rare_state(|rare| rare.carried = meta.carried);
        self.witnesses.update(Some(before), &self.all[ix as usize]);
        self.references.retain(|&other| other != ix);
        if meta.reference {
            self.references.push(ix);
        }
    }

    /// Removes the check at `ix` and frees its index. Probing must already have stopped.
    pub(crate) fn remove(&mut self, ix: CheckIx) {
        let check = &mut self.all[ix as usize];
        let before = WitnessStatus::of(check);
        self.by_id.remove(check.id, ix);
        check.configured = false;
        if check.published.take().is_none() {
            self.unpublished -= 1;
        }
        check.role = Role::Standby(Standby::Idle);
        self.witnesses.update(Some(before), check);
        self.references.retain(|&other| other != ix);
        self.free.push(ix);
    }

    /// Records the published verdict of the check at `ix`. Returns `true` if it has changed.
    pub(crate) fn set_published(&mut self, ix: CheckIx, published: Option<Published>) -> bool {
        let check = &mut self.all[ix as usize];
        let before = WitnessStatus::of(check);
        if published.is_some() {
            check.update_rare_state(|rare| rare.outdated = None);
        }
        if published.is_some_and(|published| published.verdict != Verdict::Unknown) {
            // From here on, the check's own slots record since when the verdict has held.
            check.update_rare_state(|rare| rare.carried = None);
        } else if let Some(before) = check.published
            && before.verdict != Verdict::Unknown
            && published.is_some_and(|published| published.is_undecided())
        {
            // A second prober has overwritten the verdict with its first result, but the table
            // keeps that verdict.
            let (verdict, since_ms) = (before.verdict, before.since_ms);
            check.update_rare_state(|rare| rare.carried = Some(Carried { verdict, since_ms }));
        }
        if check.published == published {
            self.witnesses.update(Some(before), check);
            return false;
        }
        if check.published.is_none() {
            self.unpublished -= 1;
        } else if published.is_none() {
            self.unpublished += 1;
        }
        check.published = published;
        check.was_down |= check.is_down();
        check.was_up |= published.is_some_and(|published| published.verdict == Verdict::Up);
        self.witnesses.update(Some(before), check);
        true
    }

    /// Returns the time over which to spread the first probes of checks that have no verdict yet.
    pub(crate) fn spread_window(&self, interval: Duration, config: &OwnershipConfig) -> Duration {
        let many = u32::try_from(self.unpublished).unwrap_or(u32::MAX);
        let paced = config.pace.saturating_mul(many);
        interval.min(config.first_within.max(paced))
    }

    /// Returns whether at least a few probes have run after `since`, and most got a response. Passes
    /// are not reported, so each check is assumed to have been probed once per interval.
    pub(crate) fn can_reach_origins(&self, now: Time, since: Time) -> bool {
        let is_measured = |check: &&Check| check.measured().is_some();
        let (mut probed, mut failed) = (0, 0);
        for check in self.sample_probed_checks().filter(is_measured) {
            if !check.is_down() && !check.is_silent_pass() {
                // Only probes that started at least one timeout ago are known to have ended.
                let ended_us = now
                    .saturating_duration_since(since)
                    .saturating_sub(check.meta.timeout)
                    .as_micros();
                let interval = self.load.stretch.apply(check.meta.interval);
                let interval_us = interval.as_micros().max(1);
                probed += (ended_us * 1_000 / interval_us).min(1_000) as u64;
                failed += 1_000
                    * u64::from(
                        check
                            .streak()
                            .is_some_and(|streak| streak.started_at >= since),
                    );
            }
        }
        probed >= 1_000 * REACHING_PROBES && 2 * failed <= probed
    }
}

fn to_check_index(at: usize) -> CheckIx {
    CheckIx::try_from(at).expect("the limit on checks is below 2^32")
}

//! Selects the active content of each origins file. A file keeps its last valid content if its new
//! content exceeds a quota or conflicts with another file. If it removes too many origins, it keeps
//! those. Other files are not affected.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use watchfire_config::delayed::size_before_delayed_removals;
use watchfire_config::{
    AgentConfig, ConfigError, OriginSet, QuotaUsage, Quotas, Scope, StoredOrigins, merge,
};
use watchfire_host::Refusal;
use watchfire_probe_core::CheckSpec;
use xxhash_rust::xxh3::xxh3_128;

use super::candidate::{Candidate, ValidContent};
use super::quota;

const ALLOW_REMOVALS: &str = "if the removal is intended, run `watchfire reload --allow-removals`";

/// The merged origins, and the outcome for each file.
pub(super) struct Selection {
    pub(super) set: OriginSet,
    pub(super) candidates: Vec<Candidate>,
    /// The totals of all selected origins, including those that are not in the scope.
    pub(super) totals: Totals,
}

/// The sums over origins that the quotas and the limit on removals refer to.
#[derive(Clone, Default)]
pub(super) struct Totals {
    names: usize,
    pub(super) usage: QuotaUsage,
}

impl Totals {
    /// Returns the totals of the origins of `files` that are not in `scope`, or `None` if they exceed
    /// one of the `quotas`.
    pub(super) fn outside<'a>(
        scope: &Scope,
        files: impl Iterator<Item = &'a StoredOrigins>,
        quotas: &Quotas,
    ) -> Option<Self> {
        let mut totals = Self::default();
        for file in files {
            totals.names += file.count_outside(scope);
            if !quotas.is_empty() {
                let mut origins = file.parts_outside(scope).flat_map(|it| it.origins);
                if origins.any(|it| quotas.add_usage(&mut totals.usage, &it).is_some()) {
                    return None;
                }
            }
        }
        Some(totals)
    }

    /// Returns these totals without the last valid origins of `candidates`.
    pub(super) fn without(&self, candidates: &[Candidate]) -> Self {
        let old = candidates.iter().map(|it| it.old.as_ref());
        let mut usage = self.usage.clone();
        for content in old.clone() {
            quota::subtract_usage(&mut usage, content);
        }
        let names = self.names - count_names(old);
        Self { names, usage }
    }
}

/// Returns the number of distinct origin names in `contents`.
fn count_names<'a>(contents: impl Iterator<Item = Option<&'a ValidContent>>) -> usize {
    let names = contents.flatten().flat_map(ValidContent::names);
    let mut hashes: Vec<_> = names.map(|name| xxh3_128(name.as_bytes())).collect();
    hashes.sort_unstable();
    hashes.dedup();
    hashes.len()
}

/// Selects the content of every file and merges the origins. Each error rejects only one file.
/// `allow_removals` disables the limits on removals. `outside` covers the origins that are not in the
/// scope.
pub(super) fn select_contents(
    mut candidates: Vec<Candidate>,
    agent: &AgentConfig,
    outside: Totals,
    allow_removals: bool,
) -> Selection {
    let refusal_for = agent.refusal_checker();
    quota::reject_over_quota(&mut candidates, &agent.quotas, &outside.usage);
    let mut set = merge_resolving_conflicts(&mut candidates, &refusal_for);
    for delay in [delay_pool_removals, delay_origin_removals] {
        if !allow_removals && delay(&mut candidates, &set, outside.names, agent) {
            quota::reject_over_quota(&mut candidates, &agent.quotas, &outside.usage);
            set = merge_resolving_conflicts(&mut candidates, &refusal_for);
        }
    }
    let (selected, mut totals) = (candidates.iter().map(Candidate::selected_content), outside);
    totals.names += count_names(selected.clone());
    for content in selected.filter(|_| !agent.quotas.is_empty()) {
        quota::add_usage(&mut totals.usage, content, &agent.quotas);
    }
    Selection {
        set,
        candidates,
        totals,
    }
}

/// Merges the files, and rejects one file for each conflict. The file that already defined the
/// conflicting name wins, even if it has changed too.
fn merge_resolving_conflicts(
    candidates: &mut [Candidate],
    refusal_for: &dyn Fn(&CheckSpec) -> Option<Refusal>,
) -> OriginSet {
    loop {
        let (indices, files): (Vec<_>, Vec<_>) = candidates
            .iter()
            .enumerate()
            .filter_map(|(index, one)| Some((index, Arc::clone(&one.selected_content()?.origins))))
            .unzip();
        let files: Vec<_> = files.iter().map(Arc::as_ref).collect();
        let conflict = match merge(&files, refusal_for) {
            Ok(set) => return set,
            Err(conflict) => conflict,
        };
        let [later, earlier] = conflict.files.map(|file| indices[file]);
        let priority = |at: usize, side: usize| {
            candidates[at].name_priority(conflict.names.as_ref().map(|names| &names[side]))
        };
        let [of_later, of_earlier] = *conflict.errors;
        let (index, error) = if priority(later, 0) > priority(earlier, 1) {
            (earlier, of_earlier)
        } else {
            (later, of_later)
        };
        let one = &mut candidates[index];
        // Without new content, either two last valid contents conflict or there are too many
        // origins, so the file is excluded completely.
        one.is_excluded = one.new.is_none();
        one.reject(vec![error]);
    }
}

/// Returns the size to which the limit on the removals of `candidate` refers. While removals are
/// delayed, that is the size before them, so that the additions cannot bring them under the limit.
fn size_before_removals(candidate: &Candidate, size: usize) -> usize {
    let text = candidate
        .old
        .as_ref()
        .filter(|_| candidate.has_accepted_change());
    let before = text.and_then(|old| size_before_delayed_removals(&old.stored.text()));
    before.unwrap_or(size)
}

/// Keeps the pools that have left a proxy's server list or followed configuration, if they are all
/// of the proxy's pools or more than `origins.removals_max_percent` allows. Returns whether any
/// removal was delayed.
fn delay_pool_removals(
    candidates: &mut [Candidate],
    set: &OriginSet,
    _: usize,
    agent: &AgentConfig,
) -> bool {
    fn pool_names(content: Option<&ValidContent>) -> Option<&BTreeSet<String>> {
        content?.origins.pools()
    }
    let mut held = false;
    for index in 0..candidates.len() {
        let candidate = &candidates[index];
        let Some(old) =
            pool_names(candidate.old.as_ref()).filter(|_| candidate.has_accepted_change())
        else {
            continue;
        };
        // If the proxy's socket changes in `agent.toml`, its pools move to another file.
        let successors = match candidate.is_removed {
            true => &*candidates,
            false => std::slice::from_ref(candidate),
        };
        let successors = successors.iter().map(Candidate::selected_content);
        let successors: Vec<_> = successors.filter_map(pool_names).collect();
        // A pool is not lost if other files define all of its origins.
        let names = || candidate.old.iter().flat_map(ValidContent::names);
        let missing = names().filter(|it| !set.origins.names.contains_key(*it));
        let incomplete: HashSet<_> = missing.flat_map(|it| possible_pools(it)).collect();
        let is_lost = |pool: &&String| {
            incomplete.contains(pool.as_str()) && successors.iter().all(|it| !it.contains(*pool))
        };
        let lost: Vec<_> = old.iter().filter(is_lost).collect();
        let percent = usize::from(agent.removals_max_percent);
        let had = size_before_removals(candidate, old.len());
        if lost.is_empty() || (lost.len() * 100 <= had * percent && lost.len() < had) {
            continue;
        }
        let message = format!(
            "the change would remove all servers from {} of the proxy's {had} pools, such as {:?}, \
             but origins.removals_max_percent allows {percent}% and at least one pool must remain",
            lost.len(),
            lost[0]
        );
        let error = ConfigError::for_file(&candidate.path, message, ALLOW_REMOVALS);
        let is_in_lost_pool = |name: &&Arc<str>| {
            possible_pools(name)
                .any(|pool| lost.binary_search_by(|it| it.as_str().cmp(pool)).is_ok())
        };
        let kept: Vec<_> = names().filter(is_in_lost_pool).cloned().collect();
        candidates[index].delay_removals(&kept, had, error, &agent.defaults);
        held = true;
    }
    held
}

/// Returns the names of the pools to which the origin `name` can belong.
fn possible_pools(name: &str) -> impl Iterator<Item = &str> {
    (name.match_indices('/').map(|(at, _)| &name[..at])).chain([name])
}

/// Delays removals that are probably accidental. Returns whether it delayed any.
///
/// A file that has become empty, or lacks its final newline, keeps its origins. If the total removals exceed
/// `origins.removals_max_percent`, so does each file that loses more than that share of its own
/// origins. Smaller removals still apply, unless no origin would remain.
fn delay_origin_removals(
    candidates: &mut [Candidate],
    set: &OriginSet,
    names_outside: usize,
    agent: &AgentConfig,
) -> bool {
    let lost_of = |candidate: &Candidate| -> Vec<Arc<str>> {
        let old = candidate.old.as_ref().map(|it| &it.origins);
        let Some(old) = old.filter(|it| !candidate.has_explicit_removals && it.pools().is_none())
        else {
            return Vec::new();
        };
        let new = candidate.new.iter();
        let replaced: HashSet<_> = new
            .flat_map(|new| old.replaced_members(&new.origins))
            .collect();
        let is_lost = |name: &&Arc<str>| {
            // A departed origin counts when it leaves its list, and not when it leaves the table.
            let departs = (candidate.new.iter()).any(|new| new.origins.has_departed(name));
            (departs || !set.origins.names.contains_key(*name))
                && !old.has_departed(name)
                && !replaced.contains(&***name)
        };
        let names = candidate.old.iter().flat_map(ValidContent::names);
        names.filter(is_lost).cloned().collect()
    };
    let size_of = |it: &Candidate| it.old.as_ref().map_or(0, |old| old.stored.origin_count());
    let lost: HashSet<_> = candidates.iter().flat_map(&lost_of).collect();
    if lost.is_empty() {
        return false;
    }
    let all = names_outside + count_names(candidates.iter().map(|it| it.old.as_ref()));
    let added = |it: &Candidate| size_of(it).saturating_sub(size_before_removals(it, size_of(it)));
    let all = all.saturating_sub(candidates.iter().map(added).sum());
    let share_of = |all: usize| all * usize::from(agent.removals_max_percent) / 100;
    let is_empty = set.origins.names.is_empty() && names_outside == 0;
    let too_many = lost.len() > share_of(all) || is_empty;
    let mut held = false;
    for candidate in candidates {
        let kept = lost_of(candidate);
        let own = kept.len();
        let had = size_before_removals(candidate, size_of(candidate));
        if own == 0 || !candidate.has_accepted_change() {
            continue;
        }
        if candidate.is_unterminated {
            let message = format!(
                "the file ends in the middle of a line and would lose {own} of its {had} origins, so it may be truncated"
            );
            let hint = "if the file is complete, end it with a newline";
            candidate.reject(vec![ConfigError::for_file(&candidate.path, message, hint)]);
            held = true;
            continue;
        }
        let message = if too_many && (own > share_of(had) || is_empty) {
            format!(
                "the reload would remove {} of {all} origins ({own} from this file), but \
                 origins.removals_max_percent allows {}% and at least one origin must remain",
                lost.len(),
                agent.removals_max_percent
            )
        } else if let Some(new) = &candidate.new
            && new.stored.origin_count() == 0
        {
            format!("the reload would remove all {had} origins of this file")
        } else {
            continue;
        };
        let error = ConfigError::for_file(&candidate.path, message, ALLOW_REMOVALS);
        candidate.delay_removals(&kept, had, error, &agent.defaults);
        held = true;
    }
    held
}

//! Selects the active content of each origins file. A file keeps its last valid content if its new
//! content exceeds a quota, conflicts with another file or removes too many origins. Other files
//! are not affected.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use watchfire_config::{AgentConfig, ConfigError, OriginSet, merge};
use watchfire_host::Refusal;
use watchfire_probe_core::CheckSpec;

use super::candidate::Candidate;
use super::content::Good;
use super::quota;

const ALLOW_REMOVALS: &str = "if the removal is intended, run `watchfire reload --allow-removals`";

/// The set, and what became of each file.
pub(super) struct Selection {
    pub(super) set: OriginSet,
    pub(super) candidates: Vec<Candidate>,
}

/// Decides about all files. Each error holds one file; `judge` says why a check is
/// not probed here. Origins may leave, however many, if somebody said so.
pub(super) fn decide(
    mut candidates: Vec<Candidate>,
    agent: &AgentConfig,
    allow_removals: bool,
    judge: &dyn Fn(&CheckSpec) -> Option<Refusal>,
) -> Selection {
    quota::hold(&mut candidates, &agent.quotas);
    let mut set = settle_conflicts(&mut candidates, judge);
    if !allow_removals && guard_pools(&mut candidates, agent) {
        set = settle_conflicts(&mut candidates, judge);
    }
    if !allow_removals && guard(&mut candidates, &set, agent) {
        set = settle_conflicts(&mut candidates, judge);
    }
    Selection { set, candidates }
}

/// Puts the files together. Of two that contradict each other the one that had the
/// name keeps it, though it has changed too, and the other gives way.
fn settle_conflicts(
    candidates: &mut [Candidate],
    judge: &dyn Fn(&CheckSpec) -> Option<Refusal>,
) -> OriginSet {
    loop {
        let (places, files): (Vec<_>, Vec<_>) = candidates
            .iter()
            .enumerate()
            .filter_map(|(place, one)| Some((place, Arc::clone(&one.in_force()?.origins))))
            .unzip();
        let files: Vec<_> = files.iter().map(Arc::as_ref).collect();
        let conflict = match merge(&files, judge) {
            Ok(set) => return set,
            Err(conflict) => conflict,
        };
        let [later, earlier] = conflict.files.map(|file| places[file]);
        let claim = |place: usize| candidates[place].claim(conflict.name.as_ref());
        let [of_later, of_earlier] = *conflict.errors;
        let (place, error) = if claim(later) > claim(earlier) {
            (earlier, of_earlier)
        } else {
            (later, of_later)
        };
        let one = &mut candidates[place];
        // Two last good contents never agreed, or there are too many origins.
        one.out = one.new.is_none();
        one.hold(vec![error]);
    }
}

/// Holds each followed proxy's file that loses too many of its pools, or all of them. A pool is
/// lost when it has no server left. Returns whether any file was held.
fn guard_pools(candidates: &mut [Candidate], agent: &AgentConfig) -> bool {
    fn pools(content: Option<&Good>) -> Option<&BTreeSet<String>> {
        content?.origins.pools()
    }
    let mut held = false;
    for index in 0..candidates.len() {
        let candidate = &candidates[index];
        let Some(old) = pools(candidate.old.as_ref()).filter(|_| candidate.is_news()) else {
            continue;
        };
        // If the proxy's socket changes in `agent.toml`, its pools move to another file.
        let successors = match candidate.gone {
            true => &*candidates,
            false => std::slice::from_ref(candidate),
        };
        let successors: Vec<_> =
            (successors.iter().filter_map(|it| pools(it.in_force()))).collect();
        let is_lost = |pool: &&String| successors.iter().all(|it| !it.contains(*pool));
        let lost: Vec<_> = old.iter().filter(is_lost).collect();
        let percent = usize::from(agent.removals_max_percent);
        if lost.is_empty() || (lost.len() * 100 <= old.len() * percent && lost.len() < old.len()) {
            continue;
        }
        let what = format!(
            "the change would remove all servers from {} of the proxy's {} pools, such as {:?}, \
             but origins.removals_max_percent allows {percent}% and at least one pool must remain",
            lost.len(),
            old.len(),
            lost[0]
        );
        let error = ConfigError::of_file(&candidate.path, what, ALLOW_REMOVALS);
        candidates[index].hold(vec![error]);
        held = true;
    }
    held
}

/// Holds files that took away more than anybody means by accident: those that are
/// empty now, and, if more than the share of the whole would leave, those that lose more
/// than that share of their own. Who takes away less hurts nobody, whatever others do.
/// Says whether it did.
fn guard(candidates: &mut [Candidate], set: &OriginSet, agent: &AgentConfig) -> bool {
    let lost_of = |candidate: &Candidate| -> Vec<Arc<str>> {
        let old = candidate.old.iter().filter(|_| !candidate.by_name);
        let old = old.filter(|old| old.origins.pools().is_none());
        let old = old.flat_map(|old| &old.origins.origins);
        old.map(|entry| &entry.name)
            .filter(|name| !set.origins.names.contains_key(*name))
            .cloned()
            .collect()
    };
    let lost: HashSet<_> = candidates.iter().flat_map(&lost_of).collect();
    if lost.is_empty() {
        return false;
    }
    let all: HashSet<_> = candidates
        .iter()
        .filter_map(|one| one.old.as_ref())
        .flat_map(|old| old.origins.origins.iter().map(|entry| &entry.name))
        .collect();
    let all = all.len();
    let share_of = |all: usize| all * usize::from(agent.removals_max_percent) / 100;
    let is_empty = set.origins.names.is_empty();
    let too_many = lost.len() > share_of(all) || is_empty;
    let mut held = false;
    for candidate in candidates {
        let own = lost_of(candidate).len();
        let had = candidate
            .old
            .as_ref()
            .map_or(0, |old| old.origins.origins.len());
        if own == 0 || !candidate.is_news() {
            continue;
        }
        let what = if too_many && (own > share_of(had) || is_empty) {
            format!(
                "the reload would remove {} of {all} origins ({own} from this file), but \
                 origins.removals_max_percent allows {}% and at least one origin must remain",
                lost.len(),
                agent.removals_max_percent
            )
        } else if candidate
            .new
            .as_ref()
            .is_some_and(|new| new.origins.origins.is_empty())
        {
            format!("the reload would remove all {had} origins of this file")
        } else {
            continue;
        };
        let error = ConfigError::of_file(&candidate.path, what, ALLOW_REMOVALS);
        candidate.hold(vec![error]);
        held = true;
    }
    held
}

//! Selects the active content of each origins file. A file keeps its last valid content if its new
//! content exceeds a quota, conflicts with another file or removes too many origins. Other files
//! are not affected.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use watchfire_config::{AgentConfig, ConfigError, OriginSet, merge};
use watchfire_host::Refusal;
use watchfire_probe_core::CheckSpec;

use super::candidate::Candidate;
use super::content::ValidContent;
use super::quota;

const ALLOW_REMOVALS: &str = "if the removal is intended, run `watchfire reload --allow-removals`";

/// The merged origins, and the outcome for each file.
pub(super) struct Selection {
    pub(super) set: OriginSet,
    pub(super) candidates: Vec<Candidate>,
}

/// Selects the content of every file and merges the origins. Each error rejects only one file.
/// `refusal_for` returns the reason why this agent cannot probe a check, if any. `allow_removals`
/// disables the limits on removals.
pub(super) fn select_contents(
    mut candidates: Vec<Candidate>,
    agent: &AgentConfig,
    allow_removals: bool,
    refusal_for: &dyn Fn(&CheckSpec) -> Option<Refusal>,
) -> Selection {
    quota::reject_over_quota(&mut candidates, &agent.quotas);
    let mut set = merge_resolving_conflicts(&mut candidates, refusal_for);
    if !allow_removals && reject_excessive_pool_removals(&mut candidates, agent) {
        set = merge_resolving_conflicts(&mut candidates, refusal_for);
    }
    if !allow_removals && reject_excessive_removals(&mut candidates, &set, agent) {
        set = merge_resolving_conflicts(&mut candidates, refusal_for);
    }
    Selection { set, candidates }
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
        let claim = |at: usize| candidates[at].name_priority(conflict.name.as_ref());
        let [of_later, of_earlier] = *conflict.errors;
        let (index, error) = if claim(later) > claim(earlier) {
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

/// Rejects the new server list of an `[[origins.proxy]]` source if the list would empty all of the
/// proxy's pools, or more of them than `origins.removals_max_percent` allows. Returns whether any
/// file was rejected.
fn reject_excessive_pool_removals(candidates: &mut [Candidate], agent: &AgentConfig) -> bool {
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
        let successors = match candidate.gone {
            true => &*candidates,
            false => std::slice::from_ref(candidate),
        };
        let successors: Vec<_> = (successors
            .iter()
            .filter_map(|it| pool_names(it.selected_content())))
        .collect();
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
        let error = ConfigError::for_file(&candidate.path, what, ALLOW_REMOVALS);
        candidates[index].reject(vec![error]);
        held = true;
    }
    held
}

/// Rejects changes whose removals are probably accidental. Returns whether any file was rejected.
///
/// A file that has become empty is rejected. If the total removals exceed
/// `origins.removals_max_percent`, so is each file that loses more than that share of its own
/// origins. Smaller removals still apply, unless no origin would remain.
fn reject_excessive_removals(
    candidates: &mut [Candidate],
    set: &OriginSet,
    agent: &AgentConfig,
) -> bool {
    let lost_of = |candidate: &Candidate| -> Vec<Arc<str>> {
        let old = candidate
            .old
            .iter()
            .filter(|_| !candidate.has_explicit_removals);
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
        if own == 0 || !candidate.has_accepted_change() {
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
        let error = ConfigError::for_file(&candidate.path, what, ALLOW_REMOVALS);
        candidate.reject(vec![error]);
        held = true;
    }
    held
}

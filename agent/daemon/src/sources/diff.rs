//! Computes the changes that a reload would make.

use std::sync::Arc;

use watchfire_api::Diff;
use watchfire_config::AgentConfig;
use watchfire_host::OriginChange;

use super::active::ActiveOrigins;
use super::loader::Reading;
use super::restart;

/// Returns the changes that applying `reading` would make to the `active` origins.
pub(super) fn compute_diff(agent: &AgentConfig, active: &ActiveOrigins, reading: &Reading) -> Diff {
    let Some(read) = &reading.read else {
        return Diff::default();
    };
    let origins = &active.select(&read.scope, &read.files).origins;
    let (old, new) = (&origins.names, &read.origins.origins.names);
    let change = OriginChange::between(Some(origins), &read.origins.origins);
    let set = change.names_set.iter().map(|(name, _)| name);
    let (changed, added): (Vec<_>, Vec<_>) = set.partition(|name| old.contains_key(*name));
    let unwritten = &reading.unwritten;
    let names = |names: Vec<&Arc<str>>, more: &[String]| {
        let names = names.into_iter().map(ToString::to_string);
        names.chain(more.iter().cloned()).collect()
    };
    let held = reading.held.iter().chain(&read.held);
    let waiting = read.waiting.iter();
    let waiting =
        waiting.map(|file| format!("{}: the file is still being written", file.display()));
    debug_assert!(
        change
            .names_removed
            .iter()
            .all(|name| !new.contains_key(name))
    );
    Diff {
        added: names(added, &unwritten.added),
        changed: names(changed, &unwritten.changed),
        removed: names(change.names_removed.iter().collect(), &unwritten.removed),
        refused: held
            .flat_map(|held| held.errors.iter().map(ToString::to_string))
            .chain(waiting)
            .collect(),
        after_restart: restart::keys_needing_restart(agent, &reading.agent)
            .into_iter()
            .map(str::to_owned)
            .collect(),
    }
}

//! Turns the changed files into the next active state, and examines only the origins that the
//! changes can affect.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use watchfire_config::{
    AgentConfig, ConfigError, ConfigErrors, OriginSet, Quotas, Scope, Source, StoredOrigins,
};
use watchfire_probe_core::policy::Policy;

use super::candidate::{Candidate, ValidContent};
use super::select::{Selection, Totals, select_contents};
use super::{FileState, HeldFile, OriginsFileReader, PendingChange};

/// The settings and the totals of the last read. While these settings stay the same, the
/// next read need not examine the unchanged origins again.
pub(super) struct Baseline {
    policy: Policy,
    quotas: Quotas,
    tls_roots: Option<PathBuf>,
    totals: Totals,
    /// The origins that every read includes: reference addresses and shadowed names, whose complete
    /// lists it returns, and checks that this host may become able to probe.
    always: Scope,
}

impl Baseline {
    fn new(selection: &Selection, agent: &AgentConfig) -> Self {
        let mut baseline = Self {
            policy: agent.policy.clone(),
            quotas: agent.quotas.clone(),
            tls_roots: agent.probe.tls_roots.clone(),
            totals: selection.totals.clone(),
            always: Scope::default(),
        };
        baseline.always_examine(&selection.set);
        baseline
    }

    /// Adds those origins of `set` to `always` that belong there.
    pub(super) fn always_examine(&mut self, set: &OriginSet) {
        let refused = set.origins.refused.iter();
        let unable = refused.filter(|it| it.1.accepts_peer_verdicts());
        for id in unable.map(|it| it.0).chain(&set.origins.references) {
            self.always.add_check(id);
        }
        (set.shadowed.iter()).for_each(|it| self.always.add_name(&it.name));
    }

    fn holds_for(&self, agent: &AgentConfig) -> bool {
        (&self.policy, &self.quotas, &self.tls_roots)
            == (&agent.policy, &agent.quotas, &agent.probe.tls_roots)
    }
}

/// Adds the likely cause to those `errors` that are in an unterminated last line of `source`.
fn mention_truncation(source: &Source, mut errors: Vec<ConfigError>) -> Vec<ConfigError> {
    let last_line = source.text().lines().count();
    for error in errors
        .iter_mut()
        .filter(|error| source.is_unterminated() && error.line == Some(last_line))
    {
        error.message += "; the file ends in the middle of a line, and may be truncated";
    }
    errors
}

impl OriginsFileReader {
    /// Parses the `stable` changes, and returns a candidate for each of those files and for each file
    /// that was `reparsed` with new defaults.
    pub(super) fn parse_changes(
        &mut self,
        stable: Vec<(PathBuf, PendingChange)>,
        reparsed: BTreeMap<PathBuf, Arc<StoredOrigins>>,
        agent: &AgentConfig,
    ) -> BTreeMap<PathBuf, Candidate> {
        let unselected = |it: &Arc<StoredOrigins>| ValidContent::new(it, &Scope::default());
        let mut changed = BTreeMap::new();
        for (path, stored) in reparsed {
            let mut candidate = self.unchanged_candidate(&path);
            candidate.old = Some(unselected(&stored));
            changed.insert(path, candidate);
        }
        let by_name = self.sources.select_generated(agent, false);
        for (path, pending) in stable {
            let candidate = changed
                .entry(path)
                .or_insert_with_key(|it| self.unchanged_candidate(it));
            let known = self.known.get(&candidate.path);
            candidate.has_explicit_removals = by_name.contains(&candidate.path);
            candidate.is_whole = known.is_none_or(|it| it.predates_quotas);
            (candidate.seen, candidate.held) = (Some(pending.stamp), None);
            match pending.source {
                None => candidate.is_removed = true,
                Some(Err(error)) => candidate.reject(vec![error]),
                Some(Ok(source)) => {
                    candidate.is_unterminated = source.is_unterminated();
                    let [old, _] = candidate.versions();
                    // At startup, most files equal their persisted copy and need no second parse.
                    if old.is_some_and(|old| old.is_equivalent_to(&source)) {
                        candidate.new = candidate.old.clone();
                    } else {
                        match StoredOrigins::parse(&source, &agent.defaults, old, &mut self.packer)
                        {
                            Ok(new) => candidate.new = Some(unselected(&Arc::new(new))),
                            Err(errors) => candidate.reject(mention_truncation(&source, errors)),
                        }
                    }
                    candidate.named = Some(source.referenced_files());
                }
            }
        }
        changed
    }

    fn unchanged_candidate(&self, path: &Path) -> Candidate {
        let known = self.known.get(path);
        let old =
            known.and_then(|it| Some(ValidContent::new(it.good.as_ref()?, &Scope::default())));
        Candidate::unchanged(path.to_owned(), old, known.and_then(|it| it.held.clone()))
    }

    /// Selects the content of the `changed` files, and merges the origins that they affect. Returns
    /// the result and its scope.
    pub(super) fn select_changes(
        &self,
        mut changed: BTreeMap<PathBuf, Candidate>,
        agent: &AgentConfig,
        allow_removals: bool,
    ) -> (Selection, Scope) {
        let holds = |it: &&Baseline| it.holds_for(agent) && self.defaults == agent.defaults;
        let baseline = self.baseline.as_ref().filter(holds);
        let mut scope = baseline.map_or_else(Scope::everything, |it| it.always.clone());
        let defers = self.defers && baseline.is_none();
        if defers {
            scope = Scope::of_related(self.next_contents(&changed));
            // Without any last valid content, no limit on removals needs the new files.
            (changed.values_mut()).for_each(|it| it.is_whole &= !self.known.is_empty());
        }
        // Each repetition makes at least one more file whole.
        loop {
            let all = self.find_affected(&changed, &mut scope);
            let outside = match baseline {
                Some(it) => Some(it.totals.without(&all)),
                None => Totals::outside(&scope, self.next_contents(&changed), &agent.quotas),
            };
            let Some(outside) = outside else {
                scope = Scope::everything();
                continue;
            };
            let selection = select_contents(all, agent, outside, allow_removals);
            let partial = Vec::from_iter(selection.candidates.iter().filter(|it| it.needs_whole));
            if partial.is_empty() {
                return (selection, scope);
            }
            if defers {
                scope = Scope::everything();
            }
            for Candidate { path, .. } in partial {
                let entry = changed.entry(path.clone());
                entry
                    .or_insert_with_key(|it| self.unchanged_candidate(it))
                    .is_whole = true;
            }
        }
    }

    /// Returns the content that each file has if all `changed` files are accepted.
    fn next_contents<'a>(
        &'a self,
        changed: &'a BTreeMap<PathBuf, Candidate>,
    ) -> impl Iterator<Item = &'a StoredOrigins> {
        let new = changed.values().filter_map(Candidate::selected_content);
        let others = self
            .known
            .iter()
            .filter(|(path, _)| !changed.contains_key(*path));
        (others.filter_map(|(_, known)| known.good.as_deref())).chain(new.map(|it| &*it.stored))
    }

    /// Adds the origins that the `changed` files affect to `scope`. Returns those files and the others
    /// that have origins in the scope, sorted by path.
    fn find_affected(
        &self,
        changed: &BTreeMap<PathBuf, Candidate>,
        scope: &mut Scope,
    ) -> Vec<Candidate> {
        for candidate in changed.values() {
            match candidate.versions() {
                both if candidate.is_whole || candidate.is_removed => {
                    both.into_iter().flatten().for_each(|it| scope.add_file(it));
                }
                [Some(old), Some(new)] => new.add_changes_since(old, scope),
                [None, Some(new)] if !self.known.is_empty() => scope.add_file(new),
                _ => {}
            }
        }
        let versions: Vec<_> = changed.values().map(Candidate::versions).collect();
        let is_changed = |file: &StoredOrigins| changed.contains_key(file.path());
        let related = self
            .index
            .close_scope(scope, &versions, is_changed)
            .into_iter();
        let related = related.map(|file| self.unchanged_candidate(file.path()).within(scope));
        let mut all = Vec::from_iter(changed.values().map(|it| it.within(scope)).chain(related));
        all.sort_by(|a, b| a.path.cmp(&b.path));
        all
    }

    /// Returns the files that are rejected if `candidates` are applied.
    pub(super) fn held_files(&self, candidates: &[Candidate]) -> Vec<HeldFile> {
        let is_other =
            |path: &&PathBuf| candidates.binary_search_by(|it| it.path.cmp(path)).is_err();
        let others = self.unwatched.iter().filter(is_other);
        let others = others.filter_map(|path| self.known.get(path)?.held.clone());
        let mut held: Vec<_> = others
            .chain(candidates.iter().filter_map(|it| it.held.clone()))
            .collect();
        held.sort_by(|a, b| a.file.cmp(&b.file));
        held
    }

    /// Stores `selection` in the cache, persists the valid contents and logs rejections.
    pub(super) fn commit_selection(&mut self, selection: &Selection, agent: &AgentConfig) {
        let previous = self.baseline.replace(Baseline::new(selection, agent));
        let has_new_quotas = previous.is_none_or(|it| it.quotas != agent.quotas);
        self.defaults = agent.defaults.clone();
        for candidate in &selection.candidates {
            let path = &candidate.path;
            let before = self.known.remove(path).unwrap_or_default();
            log_rejection_change(candidate, before.held.as_ref());
            let active = (candidate.selected_content()).map(|good| Arc::clone(&good.stored));
            self.index.replace(before.good.as_ref(), active.as_ref());
            self.unwatched.remove(path);
            match active.as_ref().and_then(|it| it.converted_from()) {
                Some(source) => self.converted.insert(path.clone(), source.into()),
                None => self.converted.remove(path),
            };
            if let Some(last_good) = &self.last_good {
                match (&active, &before.good) {
                    (Some(new), Some(old)) if new.has_text_of(old) => {}
                    (Some(new), _) => {
                        let new = Arc::clone(new);
                        last_good.store(path, move || new.text());
                    }
                    (None, Some(_)) => last_good.remove(path),
                    (None, None) => {}
                }
            }
            if candidate.is_removed && candidate.held.is_none() {
                continue;
            }
            // Changed defaults can change the referenced files of a file that was not read again.
            let of_good = active.as_ref().filter(|_| candidate.held.is_none());
            let named = of_good.map_or(before.named, |good| good.referenced_files().clone());
            let named = candidate.named.clone().unwrap_or(named);
            self.writers.watch_parent_directories(named.paths());
            let known = FileState {
                seen: candidate.seen.or(before.seen),
                named,
                good: active,
                held: candidate.held.clone(),
                predates_quotas: (has_new_quotas || before.predates_quotas)
                    && candidate.new.is_none()
                    && !agent.quotas.is_empty(),
                is_symlink: candidate
                    .seen
                    .map_or(before.is_symlink, |_| path.is_symlink()),
            };
            if known.is_symlink || known.needs_reread_on_reload() {
                self.unwatched.insert(path.clone());
            }
            self.known.insert(path.clone(), known);
        }
    }
}

/// Logs if the file was newly rejected, has different errors than `before`, or was corrected.
fn log_rejection_change(candidate: &Candidate, before: Option<&HeldFile>) {
    match (&candidate.held, before) {
        (Some(held), Some(before)) if before.errors == held.errors => {}
        (Some(held), _) => {
            let errors = ConfigErrors(held.errors.clone());
            if candidate.new.is_some() {
                tracing::error!("kept origins that an origins file no longer has: {errors}");
            } else if held.has_last_good {
                tracing::error!(
                    "rejected an origins file and kept its last valid content: {errors}"
                );
            } else {
                tracing::error!(
                    "skipped an invalid origins file; no earlier valid content can replace it: \
                     {errors}"
                );
            }
        }
        (None, Some(_)) => {
            tracing::info!(
                file = %candidate.path.display(),
                "a previously rejected origins file has been corrected or removed"
            );
        }
        (None, None) => {}
    }
}

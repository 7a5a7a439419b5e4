//! Tracks which content of an origins file may become active: the new content, the last valid
//! content, or none.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use watchfire_config::delayed::{self, FileVersion};
use watchfire_config::{
    ConfigError, FileOrigins, FileStamp, OriginDefaults, ReferencedFiles, Scope, Source,
    StoredOrigins,
};
use watchfire_probe_core::check::CheckPacker;

use super::HeldFile;

/// The content of an origins file that was parsed without errors.
#[derive(Clone, Debug)]
pub(super) struct ValidContent {
    pub(super) stored: Arc<StoredOrigins>,
    /// The origins that are in the scope of the current reload.
    pub(super) origins: Arc<FileOrigins>,
}

impl ValidContent {
    pub(super) fn new(stored: &Arc<StoredOrigins>, scope: &Scope) -> Self {
        Self {
            stored: Arc::clone(stored),
            origins: Arc::new(stored.select(scope)),
        }
    }

    /// Returns the names of the origins in the scope.
    pub(super) fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.origins.origins.iter().map(|origin| &origin.name)
    }
}

/// Parses `text` as the origins file at `path`, applying `defaults`.
pub(super) fn parse_text(
    path: &Path,
    text: String,
    defaults: &OriginDefaults,
    packer: &mut CheckPacker,
) -> Result<Arc<StoredOrigins>, Vec<ConfigError>> {
    let source = Source::from_text(path, text);
    StoredOrigins::parse(&source, defaults, None, packer).map(Arc::new)
}

/// The new and the last valid content of one origins file, between which a reload chooses.
#[derive(Clone, Default)]
pub(super) struct Candidate {
    pub(super) path: PathBuf,
    /// The file's metadata stamp, if the file was examined in this read.
    pub(super) seen: Option<FileStamp>,
    /// The files that this file refers to, if it was parsed in this read.
    pub(super) named: Option<ReferencedFiles>,
    /// The new content, if the file has changed and has not been rejected.
    pub(super) new: Option<ValidContent>,
    /// The content of the file that was last accepted as valid, if any.
    pub(super) old: Option<ValidContent>,
    /// Whether the file was removed, so that no source lists it any more.
    pub(super) is_removed: bool,
    /// Whether origins are removed from this file only on an operator's explicit request, which
    /// exempts the file from `origins.removals_max_percent`.
    pub(super) has_explicit_removals: bool,
    /// Whether the new content lacks its final newline.
    pub(super) is_unterminated: bool,
    /// The reason why the file's current content is rejected, if it is.
    pub(super) held: Option<HeldFile>,
    /// The errors for which the file was already rejected before this read, if any.
    previous_rejection: Option<HeldFile>,
    /// Whether the file is left out entirely, so that not even its last valid content is used.
    pub(super) is_excluded: bool,
    /// Whether all origins of the file are in the scope, which a rejection requires.
    pub(super) is_whole: bool,
    /// Whether the file was rejected in this read, although it is not whole.
    pub(super) needs_whole: bool,
}

impl Candidate {
    pub(super) fn unchanged(
        path: PathBuf,
        old: Option<ValidContent>,
        held: Option<HeldFile>,
    ) -> Self {
        Self {
            path,
            old,
            previous_rejection: held.clone(),
            held,
            ..Self::default()
        }
    }

    /// Returns this file with the origins that are in `scope`.
    pub(super) fn within(&self, scope: &Scope) -> Self {
        let select = |it: &ValidContent| ValidContent::new(&it.stored, scope);
        let old = self.old.as_ref().map(select);
        let same = |new: &ValidContent| {
            old.clone()
                .filter(|it| Arc::ptr_eq(&it.stored, &new.stored))
        };
        Self {
            new: (self.new.as_ref()).map(|it| same(it).unwrap_or_else(|| select(it))),
            old,
            is_whole: self.is_whole || scope.is_everything(),
            needs_whole: false,
            ..self.clone()
        }
    }

    /// Returns the last valid and the new content.
    pub(super) fn versions(&self) -> [Option<&StoredOrigins>; 2] {
        [&self.old, &self.new].map(|it| it.as_ref().map(|it| &*it.stored))
    }

    /// Returns the content that will be active: the new content, or else the last valid content.
    /// Returns `None` if the file is excluded or its deletion was accepted.
    pub(super) fn selected_content(&self) -> Option<&ValidContent> {
        let content = self.new.as_ref().or(self.old.as_ref());
        content.filter(|_| !self.is_gone())
    }

    /// Returns the last valid content, unless the file is excluded or its deletion was accepted.
    pub(super) fn retained_content(&self) -> Option<&ValidContent> {
        self.old.as_ref().filter(|_| !self.is_gone())
    }

    const fn is_gone(&self) -> bool {
        self.is_excluded || self.is_removed && self.held.is_none()
    }

    /// Returns whether the file was already rejected before this read.
    pub(super) const fn was_rejected_before(&self) -> bool {
        self.previous_rejection.is_some()
    }

    /// Returns this file's priority in a conflict over the origin `name`; the higher value wins. The
    /// operator's files precede the tenants'. Within each class, a
    /// file without new content ranks first, then one that already defined `name`, and a previously
    /// rejected file ranks last.
    pub(super) fn name_priority(&self, name: Option<&Arc<str>>) -> u8 {
        let first = self
            .selected_content()
            .and_then(|content| content.origins.origins.first());
        let seniority = match &self.old {
            _ if self.new.is_none() => 3,
            Some(old) if !self.is_excluded && old.names().any(|it| Some(it) == name) => 2,
            _ if !self.was_rejected_before() => 1,
            _ => 0,
        };
        // Any file of the operator outranks every tenant's.
        match first {
            Some(origin) if !origin.is_in_tenant_file() => 4 + seniority,
            _ => seniority,
        }
    }

    /// Rejects the file's change because of `errors`, so that its last valid content, if any, stays
    /// active.
    pub(super) fn reject(&mut self, errors: Vec<ConfigError>) {
        let previous = self.previous_rejection.as_ref();
        let same = previous.filter(|held| held.errors == errors);
        let has_last_good = self.old.is_some() && !self.is_excluded;
        self.held = Some(HeldFile::new(&self.path, errors, has_last_good, same));
        self.new = None;
        self.needs_whole = !self.is_whole;
    }

    /// Reports `error`, and keeps the origins named in `kept` although the new content lacks them.
    /// The file's other changes apply, unless the kept origins depend on settings that have changed.
    /// `size` is the size of the file to which the limit on removals refers.
    pub(super) fn delay_removals(
        &mut self,
        kept: &[Arc<str>],
        size: usize,
        mut error: ConfigError,
        defaults: &OriginDefaults,
    ) {
        let kept: HashSet<&str> = kept.iter().map(|name| &**name).collect();
        let merge = |(old, new): (&ValidContent, &ValidContent)| {
            let texts = [old.stored.text(), new.stored.text()];
            let [before, after] =
                [(&texts[0], old), (&texts[1], new)].map(|(text, it)| FileVersion {
                    text,
                    origins: &it.origins,
                });
            let text = delayed::delay_removals(before, after, &kept, size)?;
            let merged =
                parse_text(&self.path, text, defaults, &mut CheckPacker::default()).ok()?;
            let merged = ValidContent::new(&merged, &Scope::everything());
            let (was, now) = (&old.origins.origins, &merged.origins.origins);
            let by_name: HashMap<_, _> = now.iter().map(|it| (&it.name, it)).collect();
            let is_intact = was.iter().filter(|it| kept.contains(&*it.name)).all(|it| {
                let now = by_name.get(&it.name);
                now.is_some_and(|now| now.has_definition_of(it))
            });
            is_intact.then_some(merged)
        };
        let new = self
            .new
            .as_ref()
            .filter(|it| self.is_whole && it.stored.origin_count() > 0);
        let merged = self.old.as_ref().zip(new).and_then(merge);
        if merged.is_some() {
            error.message += "; only the removals are delayed";
        }
        self.reject(vec![error]);
        if let Some(held) = &mut self.held {
            held.only_delays_removals = merged.is_some();
        }
        self.new = merged;
    }

    pub(super) fn has_accepted_change(&self) -> bool {
        self.new.is_some() || self.is_removed && self.held.is_none()
    }
}
